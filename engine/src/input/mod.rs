//! Turns the inputs that the user names into chunks of records.
//!
//! [`list()`] finds the files. `load` opens, cuts and decompresses them with the help of `decode`, as the `source` of a
//! pipeline. `spans` divides them among threads, and `sample` serves sorting jobs. `parquet` reads rows, to which
//! `partitions` adds columns, and `table_logs` refuses tables that cannot be read as plain files.

pub(crate) mod decode;
mod list;
pub(crate) mod load;
pub(crate) mod parquet;
pub(crate) mod partitions;
pub(crate) mod sample;
pub(crate) mod source;
pub(crate) mod spans;
mod table_logs;

pub use list::*;
pub use table_logs::{refuse_tables, table_of_log, table_refusal};
