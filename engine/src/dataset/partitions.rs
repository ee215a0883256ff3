//! Adds the columns of folders such as `day=1` to the rows of CSV and JSON. A column that a row stores itself keeps its
//! stored value, as in Parquet.

use serde_json::Value;

use super::{Record, fields};
use crate::app::Chunk;
use crate::input::{PartitionCell, partitions};

/// The cells of a chunk's folders that a `T` has room for.
pub(super) fn cells_for<T: Record>(chunk: &Chunk<'_>) -> Vec<PartitionCell> {
    let path = chunk.below_table;
    let mut cells = partitions::cells(path, &partitions::texts(&[path]));

    // A struct may reject unknown fields. Maps name no fields, and take all cells.
    let fields = fields::names::<T>();
    if !fields.is_empty() {
        cells.retain(|cell| fields.contains(&cell.column.as_str()));
    }
    cells
}

/// The cells that the rows of a CSV file lack.
pub(super) struct CsvPartition {
    /// The number of columns that the file stores.
    width: usize,
    cells: Vec<PartitionCell>,
}

impl CsvPartition {
    /// Appends the names of the missing columns to the file's `names`.
    pub(super) fn new<T: Record>(chunk: &Chunk<'_>, names: Option<&mut csv::ByteRecord>) -> Self {
        let Some(names) = names.filter(|names| !names.is_empty()) else {
            return Self { width: 0, cells: Vec::new() };
        };

        let width = names.len();
        let mut cells = cells_for::<T>(chunk);
        cells.retain(|cell| names.iter().all(|name| name != cell.column.as_bytes()));
        names.extend(cells.iter().map(|cell| &cell.column));
        Self { width, cells }
    }

    /// Inserts the missing cells after the stored columns of a row. Surplus cells stay at its end.
    #[inline]
    pub(super) fn complete(&self, row: &mut csv::ByteRecord) {
        if self.cells.is_empty() {
            return;
        }

        let surplus: Vec<Vec<u8>> = row.iter().skip(self.width).map(Vec::from).collect();
        row.truncate(self.width);
        while row.len() < self.width {
            row.push_field(b"");
        }

        row.extend(self.cells.iter().map(|cell| cell.text.as_deref().unwrap_or_default()));
        row.extend(surplus);
    }
}

/// Deserializes a JSON value. An object first gets the `cells` that it lacks.
#[inline]
pub(super) fn json_row<T: Record>(record: &[u8], cells: &[PartitionCell]) -> serde_json::Result<T> {
    if cells.is_empty() || !record.trim_ascii_start().starts_with(b"{") {
        return serde_json::from_slice(record);
    }

    let stored: serde_json::Map<String, Value> = serde_json::from_slice(record)?;
    let completed = |value_of: fn(&PartitionCell) -> Value| {
        let mut row = stored.clone();
        for cell in cells {
            row.entry(&cell.column).or_insert_with(|| value_of(cell));
        }
        serde_json::from_value(Value::Object(row))
    };

    // A folder's name has no type, so `id=7` also suits a field of text.
    completed(typed_value).or_else(|error| completed(text_value).map_err(|_| error))
}

fn typed_value(cell: &PartitionCell) -> Value {
    match cell.number() {
        Some(number) => number.into(),
        None => text_value(cell),
    }
}

fn text_value(cell: &PartitionCell) -> Value {
    cell.text.clone().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::Format;

    fn chunk() -> Chunk<'static> {
        let mut chunk = Chunk::new(b"", Format::Json, 0, "");
        chunk.below_table = "day=7/shop=12/part-0";
        chunk
    }

    #[test]
    fn json_objects_get_the_fields_that_they_lack() {
        let row: Value = json_row(br#"{"shop": null}"#, &cells_for::<Value>(&chunk())).unwrap();
        assert_eq!(row, serde_json::json!({"day": 7, "shop": null}));
    }

    #[test]
    fn short_csv_rows_get_the_cells_under_the_right_names() {
        let mut names = csv::ByteRecord::from(vec!["shop", "sold"]);
        let mut row = csv::ByteRecord::from(vec!["mill"]);
        CsvPartition::new::<Value>(&chunk(), Some(&mut names)).complete(&mut row);
        assert_eq!(names, vec!["shop", "sold", "day"]);
        assert_eq!(row, vec!["mill", "", "7"]);
    }
}
