//! The metadata of a schema, such as that of GeoParquet. It belongs to a table as a whole.
//!
//! Packed rows leave it out. It passes a shuffle once for each task, in a batch that has [only metadata](Batch::only_metadata).

use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::{Metadata, Schema};

use super::Batch;

/// The key that marks [`Batch::has_own_rows`].
pub(super) const OWN_ROWS: &str = "gristmill.own_rows";
/// How the keys begin with which writers describe their own file. Readers trust these above its columns, which a job changes.
const OF_WRITERS: [&str; 10] = [
    "ARROW:",
    "avro.",
    "com.databricks.",
    "gristmill.",
    "iceberg.",
    "org.apache.",
    "parquet.",
    "pig.",
    "thrift.",
    "writer.",
];

/// The entries that an output keeps.
pub(super) fn kept(all: &Metadata) -> Metadata {
    let mut kept = all.clone();
    kept.retain(|key, _| key != "pandas" && !OF_WRITERS.iter().any(|start| key.starts_with(start)));
    kept
}

/// The same with the mark of a batch that [has its own rows](Batch::has_own_rows), if it has.
pub(super) fn marked(metadata: Metadata, has_own_rows: bool) -> Metadata {
    if has_own_rows { metadata.with(OWN_ROWS, "") } else { metadata }
}

impl Batch {
    /// Whether the code that has made it would turn it into other rows than [`Batch::rows`] does, such as with time zones.
    pub fn has_own_rows(&self) -> bool {
        self.0.schema_ref().metadata.contains_key(OWN_ROWS)
    }

    pub(super) fn metadata(&self) -> Metadata {
        kept(&self.0.schema_ref().metadata)
    }

    /// A batch with its metadata, but without rows and columns. `None` if it has no metadata.
    pub fn only_metadata(&self) -> Option<Self> {
        let metadata = Some(self.metadata()).filter(|own| !own.is_empty())?;
        Some(Self(RecordBatch::new_empty(Arc::new(Schema::empty().with_metadata(metadata)))))
    }

    /// Whether it is such a batch.
    pub fn is_only_metadata(&self) -> bool {
        self.0.num_columns() == 0 && self.is_empty() && !self.metadata().is_empty()
    }

    /// The same rows without metadata.
    pub fn without_metadata(&self) -> Self {
        let mut batch = self.0.clone();
        *batch.schema_metadata_mut() = marked(Metadata::new(), self.has_own_rows());
        Self(batch)
    }
}
