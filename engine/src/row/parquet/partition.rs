//! Partition columns, whose values come from the names of the folders above a file. Folder names have no types, so our
//! writer also stores the typed values in the file's metadata.

use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use arrow_schema::{Field, Metadata, Schema};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::Batch;
use crate::row::{FolderColumn, Value};

/// Metadata key of the partition values. They are stored as a batch of one row, in Arrow's IPC format and base64.
pub(super) const KEY: &str = "gristmill.partition";

pub(super) fn encoded(row: &Batch) -> Result<String, String> {
    let mut row = row.clone();
    let mut bytes = Vec::new();
    row.0.schema_metadata_mut().clear();
    row.write_arrow(&mut bytes)?;
    Ok(STANDARD.encode(bytes))
}

/// The typed partition values from a file's metadata.
#[derive(Clone, Default)]
pub(super) struct Partition(Option<Batch>);

impl Partition {
    pub(super) fn of(metadata: &Metadata) -> Self {
        let bytes = metadata.get(KEY).and_then(|text| STANDARD.decode(text).ok());
        Self(bytes.and_then(|bytes| Batch::read_arrow(&bytes).ok()).filter(|row| row.len() == 1))
    }

    /// The partition columns, each as a separate batch of one row.
    pub(super) fn columns(&self) -> impl Iterator<Item = Batch> {
        self.0.iter().flat_map(|row| (0..row.0.num_columns()).filter_map(|n| row.0.project(&[n]).ok())).map(Batch::new)
    }

    /// The index and the stored value of a partition column. `None` if no value is stored, or if it differs from the
    /// folder name because the file was moved.
    fn find(&self, (name, value, _): &FolderColumn) -> Option<(usize, Value<'_>)> {
        let row = self.0.as_ref()?;
        let n = row.names().iter().position(|column| column == name)?;
        let stored = row.cells(n).ok()?.pop()?;
        let mut text = Vec::new();
        stored.plain(&mut text).ok()?;
        let is_same = match value {
            Value::Int(number) => str::from_utf8(&text).ok()?.parse() == Ok(*number),
            Value::Text(folder_text) => **folder_text == text,
            _ => text.is_empty(),
        };
        is_same.then_some((n, stored))
    }

    /// A partition column with its stored, typed value if there is one, otherwise with the value from the folder name.
    pub(super) fn typed<'p>(&'p self, folder: &FolderColumn) -> (String, Value<'p>, bool) {
        let (name, untyped, is_number) = folder;
        let value = match self.find(folder) {
            Some((_, stored)) => stored,
            None => untyped.clone(),
        };
        (name.clone(), value, *is_number)
    }

    /// Like `typed`, but returns a batch of one row.
    pub(super) fn column(&self, folder: &FolderColumn) -> Batch {
        if let Some((n, _)) = self.find(folder)
            && let Some(row) = &self.0
            && let Ok(stored) = row.0.project(&[n])
        {
            return Batch::new(stored);
        }
        untyped(folder)
    }
}

/// A partition column as a batch of one row, with the integer or the text from the folder name.
pub(super) fn untyped((name, value, is_number): &FolderColumn) -> Batch {
    let array: ArrayRef = match value {
        Value::Int(n) => Arc::new(Int64Array::from(vec![i64::try_from(*n).ok()])),
        Value::Text(text) => Arc::new(StringArray::from(vec![str::from_utf8(text).ok()])),
        _ if *is_number => Arc::new(Int64Array::new_null(1)),
        _ => Arc::new(StringArray::new_null(1)),
    };
    let schema = Arc::new(Schema::new(vec![Field::new(name, array.data_type().clone(), true)]));
    Batch::new(RecordBatch::try_new(schema.clone(), vec![array]).unwrap_or_else(|_| RecordBatch::new_empty(schema)))
}
