//! Partition columns, whose values come from the names of the folders above a file. Folder names have no types, so our
//! writer also stores the typed values in the file's metadata.

use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use arrow_schema::{Field, Metadata, Schema};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::{Batch, NULLABLE};
use crate::row::{FolderColumn, Value};

/// Metadata key of the partition values. They are stored as a batch of one row, in Arrow's IPC format and base64.
pub(super) const KEY: &str = "gristmill.partition";

pub(super) fn encoded(row: &Batch) -> Result<String, String> {
    let mut row = row.clone();
    let mut bytes = Vec::new();
    row.arrow.schema_metadata_mut().clear();
    row.write_arrow(&mut bytes)?;
    Ok(STANDARD.encode(bytes))
}

/// The typed partition values from a file's metadata.
#[derive(Clone, Default)]
pub(super) struct Partition {
    row: Option<Batch>,
}

impl Partition {
    pub(super) fn of(metadata: &Metadata) -> Self {
        let bytes = metadata.get(KEY).and_then(|text| STANDARD.decode(text).ok());
        let batch = bytes.and_then(|bytes| Batch::read_arrow(&bytes).ok());
        Self { row: batch.filter(|batch| batch.len() == 1) }
    }

    pub(super) fn row(&self) -> Option<&Batch> {
        self.row.as_ref()
    }

    /// The partition columns, each as a separate batch of one row.
    pub(super) fn columns(&self) -> Vec<Batch> {
        let Some(row) = &self.row else { return Vec::new() };
        let columns = (0..row.arrow.num_columns()).filter_map(|n| row.arrow.project(&[n]).ok());
        columns.map(Batch::new).collect()
    }

    /// The index and the stored value of a partition column. `None` if no value is stored, or if it differs from the
    /// folder name because the file was moved.
    fn find(&self, folder: &FolderColumn) -> Option<(usize, Value<'_>)> {
        let (name, value, _) = folder;
        let row = self.row.as_ref()?;
        let n = row.names().iter().position(|column| column == name)?;
        let stored = row.cells(n).ok()?.pop()?;
        let mut text = Vec::new();
        stored.plain(&mut text).ok()?;
        let is_same = match value {
            Value::Int(number) => str::from_utf8(&text).ok()?.parse() == Ok(*number),
            Value::Text(folder_text) => **folder_text == text,
            _ => text.is_empty(),
        };
        if is_same { Some((n, stored)) } else { None }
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
            && let Some(row) = &self.row
            && let Ok(stored) = row.arrow.project(&[n])
        {
            return Batch::new(stored);
        }
        untyped(folder)
    }
}

/// A partition column as a batch of one row, with the integer or the text from the folder name.
pub(super) fn untyped(folder: &FolderColumn) -> Batch {
    let (name, value, is_number) = folder;
    let array: ArrayRef = match value {
        Value::Int(n) => {
            let cell = i64::try_from(*n).ok();
            Arc::new(Int64Array::from(vec![cell]))
        }
        Value::Text(text) => {
            let cell = str::from_utf8(text).ok();
            Arc::new(StringArray::from(vec![cell]))
        }
        _ if *is_number => Arc::new(Int64Array::new_null(1)),
        _ => Arc::new(StringArray::new_null(1)),
    };

    let field = Field::new(name, array.data_type().clone(), NULLABLE);
    let schema = Arc::new(Schema::new(vec![field]));
    let row = RecordBatch::try_new(schema.clone(), vec![array]);
    Batch::new(row.unwrap_or_else(|_| RecordBatch::new_empty(schema)))
}
