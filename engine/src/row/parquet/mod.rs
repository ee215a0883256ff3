//! Batches of Arrow and Parquet files, by the crates `arrow-*` and `parquet`. Without the feature `parquet`, `absent` stands here.
//!
//! `read` gives the row groups of a file as a `batch` each. `values` turns cells into values, and `build` values into arrays. `layout` gives
//! batches the columns of an output, which `write` encodes, a dictionary column as its own `chunk`. `categories` ends a row group before a
//! dictionary outgrows its indices.
//! `packed` takes a batch apart into rows that can be sorted, `groups` divides it by keys, and `edit` makes batches of others.
//! `dictionary`, `metadata` and `partition` keep what a table has besides its cells, `evolve` adds columns to it, and `moments` parses dates.

mod batch;
mod build;
mod categories;
mod chunk;
mod dictionary;
mod edit;
mod evolve;
mod groups;
mod layout;
mod metadata;
mod moments;
mod packed;
mod partition;
mod read;
mod values;
mod write;

pub use batch::Batch;
pub(crate) use layout::{Declared, Layout};
pub(crate) use moments::moment;
pub use packed::Unpacker;
pub(crate) use read::Reader;
pub(crate) use write::Writer;

/// Whether this build reads and writes Parquet.
pub(crate) fn check_feature() -> Result<(), &'static str> {
    Ok(())
}
