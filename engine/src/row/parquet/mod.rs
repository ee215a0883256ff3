//! Parquet files, by the crate `parquet`. `read` gives the row groups of a file as Arrow batches, fetched through `bytes`;
//! `values` converts their cells. `write` builds batches from rows. Without the feature `parquet`, `absent` stands here.

mod bytes;
mod read;
mod values;
mod write;

pub(crate) use read::Reader;
pub use values::Batch;
pub(crate) use write::Writer;

/// Whether this build reads and writes Parquet.
pub(crate) fn check_feature() -> Result<(), &'static str> {
    Ok(())
}
