//! Turns the inputs that the user names into chunks of records.
//!
//! [`list()`] finds the files. `load` opens them, decompresses them with `decode`, and cuts them into chunks. It
//! implements the trait in `source`, through which a pipeline reads its input. `spans` assigns units of input to
//! threads. `sample` samples records, from which a sorting job chooses its key ranges. `parquet` reads the rows of
//! Parquet files, and `partitions` finds the columns in folder names. `table_logs` rejects tables that cannot be
//! read as plain files. `expansion` measures the compression ratio of a stream, for estimates of the time left.

pub(crate) mod decode;
mod expansion;
mod list;
pub(crate) mod load;
pub(crate) mod parquet;
pub(crate) mod partitions;
pub(crate) mod sample;
pub(crate) mod source;
pub(crate) mod spans;
mod table_logs;

pub use list::*;
pub use partitions::PartitionCell;
pub use table_logs::{refuse_tables, table_of_log, table_refusal};
