//! Arrow batches and Parquet files, built on the `arrow-*` and `parquet` crates. Without the `parquet` feature,
//! `absent` replaces this module.
//!
//! `read` decodes the row groups of a file into batches (`batch`), and `write` encodes them. `values` converts cells to
//! values, and `build` converts values to arrays. `layout` converts batches to the schema of an output. `opaque` has
//! the columns without a type, `template` the categories of a batch, and `description` its schema in few bytes.
//! `groups` splits a batch by key, and `gather` and `edit` build batches from other batches.
//! `dictionary`, `metadata` and `partition` preserve a table's dictionaries, metadata and partition values. `evolve`
//! adds columns to a table. `geo` knows the metadata of GeoParquet, and `outline` finds the columns of rows. `typed`
//! builds columns whose types are given. `annotations` keeps the logical types that Arrow lacks, `extensions` gives
//! tensors their shape, and `class_labels` keeps the class names of Hugging Face with their column. `lists` unites the
//! kinds of lists, and `depth` bounds their nesting. `nested` and `cast` are kernels of [`crate::operators`], and
//! `planned` knows the types of a plan.

mod annotations;
mod batch;
mod build;
mod cast;
mod class_labels;
mod depth;
mod description;
mod dictionary;
mod edit;
mod evolve;
mod extensions;
mod gather;
pub(crate) mod geo;
mod groups;
mod layout;
mod leaves;
mod lists;
mod metadata;
mod nested;
mod opaque;
mod outline;
mod partition;
mod planned;
mod read;
mod template;
mod typed;
mod values;
mod write;

pub use batch::Batch;
pub(crate) use gather::Source;
pub(crate) use layout::{Declared, Layout};
pub(crate) use read::Reader;
pub(crate) use write::Writer;

pub(crate) use super::iso::parse_moment;

/// The last argument of Arrow's `Field::new`, for a field that may hold nulls.
const NULLABLE: bool = true;

/// Whether this build reads and writes Parquet.
pub(crate) fn check_feature() -> Result<(), &'static str> {
    Ok(())
}
