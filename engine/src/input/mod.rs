//! From the inputs that the user names to chunks of records.
//!
//! [`list()`] finds the files. `load` opens, cuts and decompresses them with the help of `decode`, as the `source` of a
//! pipeline. `spans` divides them among threads, and `sample` serves sorting jobs.

pub(crate) mod decode;
mod list;
pub(crate) mod load;
pub(crate) mod parquet;
pub(crate) mod sample;
pub(crate) mod source;
pub(crate) mod spans;

pub use list::*;
