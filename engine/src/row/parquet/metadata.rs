//! Preserves schema metadata, such as that of GeoParquet, which describes a table as a whole.
//!
//! Blocks omit this metadata. Instead, each task sends it through the shuffle once, in a batch that has [only
//! metadata](Batch::only_metadata). If a column's own metadata is large, it is moved into an entry of that batch too.
//! Until the output is written, the column holds only the key of that entry.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::{Field, FieldRef, Fields, Metadata, Schema};

use super::batch::assembled;
use super::{Batch, class_labels, geo};
use crate::mem::hash::stable_hash;

/// Large column metadata is moved to a schema entry whose key begins with this prefix. The column's metadata then has
/// just this key, whose value names that entry. Metadata of up to `MAX_COLUMN_BYTES` bytes stays with the column.
const COLUMN_KEY: &str = "gristmill.column";
const MAX_COLUMN_BYTES: usize = 512;
/// Prefixes of the keys under which writers describe their own file. These entries are dropped: a job may change the
/// columns, and readers would trust the outdated description over the actual columns.
const WRITER_PREFIXES: [&str; 10] = [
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
pub(super) fn kept(metadata: &Metadata) -> Metadata {
    let mut kept = metadata.clone();
    kept.retain(|key, _| key.starts_with(COLUMN_KEY) || !describes_file(key));
    match kept.get(geo::KEY).and_then(|text| geo::without_bounds(text)) {
        Some(text) => kept.with(geo::KEY, text),
        None => kept,
    }
}

/// Whether a writer describes its own file under this key.
fn describes_file(key: &str) -> bool {
    key == "pandas" || WRITER_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
}

impl Batch {
    pub(super) fn metadata(&self) -> Metadata {
        kept(&self.arrow.schema_ref().metadata)
    }

    /// A batch with its metadata, but without rows and columns. `None` if it has no metadata.
    pub fn only_metadata(&self) -> Option<Self> {
        let mut metadata = self.metadata();
        // Another input may give the output a column that this one has dropped.
        class_labels::retain(&mut metadata, |name| self.fields().find(name).is_some());
        metadata.extend(self.fields().iter().filter_map(|field| entry_of(field)));
        if metadata.is_empty() {
            return None;
        }

        let schema = Schema::empty().with_metadata(metadata);
        Some(Self::new(RecordBatch::new_empty(Arc::new(schema))))
    }

    /// Whether the batch has metadata, but no rows and no columns.
    pub fn is_only_metadata(&self) -> bool {
        let is_bare = self.arrow.num_columns() == 0 && self.is_empty();
        is_bare && !self.metadata().is_empty()
    }

    /// The same batch without the metadata that [`Batch::only_metadata`] extracts.
    pub fn without_metadata(&self) -> Self {
        let abridged = |field: &FieldRef| match entry_of(field) {
            Some((key, _)) => {
                let reference = Metadata::new().with(COLUMN_KEY, key);
                Field::clone(field).with_metadata(reference).into()
            }
            None => field.clone(),
        };
        let fields: Fields = self.fields().iter().map(abridged).collect();
        let schema = Schema::new(fields);
        match assembled(schema.into(), self.arrow.columns().into(), self.len()) {
            Ok(batch) => Self::new(batch),
            Err(_) => self.clone(),
        }
    }
}

/// The schema entry that holds a column's metadata, if the metadata is large. `None` for an extension type, which
/// cannot be interpreted without its metadata.
fn entry_of(field: &Field) -> Option<(String, String)> {
    let bytes: usize = field.metadata().iter().map(|(key, value)| key.len() + value.len()).sum();
    if bytes <= MAX_COLUMN_BYTES || field.extension_type_name().is_some() {
        return None;
    }

    let entries = BTreeMap::from(field.metadata().clone());
    let json = serde_json::json!(entries).to_string();
    let key = format!("{COLUMN_KEY}.{:016x}", stable_hash(json.as_bytes()));
    Some((key, json))
}

/// Builds a schema, and moves large metadata back to its columns. `Results` in `_client/arrow_results.py` does the
/// same.
pub(super) fn restored(fields: Vec<FieldRef>, mut metadata: Metadata) -> Schema {
    let restore = |field: FieldRef| {
        let json = field.metadata().get(COLUMN_KEY).and_then(|key| metadata.get(key));
        match json.and_then(|json| serde_json::from_str::<BTreeMap<String, String>>(json).ok()) {
            Some(entries) => Field::clone(&field).with_metadata(Metadata::from(entries)).into(),
            None => field,
        }
    };
    let fields: Fields = fields.into_iter().map(restore).collect();
    metadata.retain(|key, _| !key.starts_with(COLUMN_KEY));
    Schema::new_with_metadata(fields, metadata)
}
