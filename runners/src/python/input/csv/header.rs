//! The header of a CSV file, with the columns that are read from it and their types.

use std::borrow::Cow;

use gristmill_engine::format::chunk::Table;
use gristmill_engine::input::PartitionCell;
use gristmill_engine::row::{Batch, Value};

use crate::python::codec::parser::Parser;
use crate::python::input::partition;
use crate::python::plan::Read;

/// The parsed header of a file.
pub(super) struct Header {
    pub(super) table: Table,
    /// The columns to read. Empty if the file has no column names.
    pub(super) columns: Vec<Column>,
    /// The number of names; unlimited if there are none.
    pub(super) width: usize,
    /// Whether folders add columns that the file lacks.
    pub(super) has_partition: bool,
    null_values: Vec<String>,
}

pub(super) struct Column {
    pub(super) name: Vec<u8>,
    /// Its position in the file. No row reaches that of a column which a folder adds.
    index: usize,
    /// The cell of each row, if a folder adds the column.
    folder_cell: Option<Cow<'static, [u8]>>,
    pub(super) parser: Parser,
}

impl Column {
    pub(super) fn shown_name(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.name)
    }
}

impl Header {
    pub(super) fn new(table: Table, read: &Read, partition: &[PartitionCell]) -> Result<Self, String> {
        let mut names = table.names().unwrap_or_default().to_vec();
        let stored_columns = names.len();
        let added = partition::absent_from(partition, &names);
        let has_partition = !added.is_empty();
        names.extend(added.iter().map(|cell| cell.column.clone().into_bytes()));

        let number = |name: &String| {
            names.iter().rposition(|column| column == name.as_bytes()).ok_or_else(|| {
                let shown: Vec<_> = names.iter().map(|name| String::from_utf8_lossy(name)).collect();
                let listed = shown.join(", ");
                format!("the file has no column {name}; its columns are {listed}")
            })
        };

        // Check the requested columns only if there is a header. An empty file has none.
        let mut numbers: Vec<_> = (0..names.len()).collect();
        if names.iter().any(|name| !name.is_empty()) {
            for name in read.types.keys() {
                number(name)?;
            }
            if !read.columns.is_empty() {
                numbers = read.columns.iter().map(number).collect::<Result<_, _>>()?;
            }
        }

        let mut columns = Vec::new();
        for index in numbers {
            let name = names[index].clone();
            let parser = read.parser(&String::from_utf8_lossy(&name));
            let (index, folder_cell) = match index.checked_sub(stored_columns) {
                Some(number) => (usize::MAX, partition::csv_cell(added[number], &parser)),
                None => (index, None),
            };
            columns.push(Column { name, index, folder_cell, parser });
        }

        let width = table.names().map_or(usize::MAX, <[_]>::len);
        Ok(Self { table, columns, width, has_partition, null_values: read.null_values.clone() })
    }

    /// Whether a row has values beyond the header. An unquoted separator may then have shifted cells into the wrong
    /// columns.
    #[inline]
    pub(super) fn is_shifted(&self, cells: &[Cow<'_, [u8]>]) -> bool {
        cells.iter().skip(self.width).any(|cell| !cell.is_empty())
    }

    /// A column's cell in a row, unless the row is too short or the cell is one of the null values.
    #[inline]
    pub(super) fn cell<'r, 'b>(&self, column: &'r Column, cells: &'r [Cow<'b, [u8]>]) -> Option<&'r Cow<'b, [u8]>> {
        let cell = cells.get(column.index).or(column.folder_cell.as_ref())?;
        let is_null = self.null_values.iter().any(|null| null.as_bytes() == cell.trim_ascii());
        if is_null { None } else { Some(cell) }
    }

    /// Takes a column's cell from a row, and parses it.
    pub(super) fn value<'b>(&self, column: &Column, cells: &mut [Cow<'b, [u8]>]) -> Result<Value<'b>, String> {
        if self.cell(column, cells).is_none() {
            return Ok(Value::Null);
        }

        let text = match cells.get_mut(column.index) {
            Some(cell) => std::mem::take(cell),
            None => column.folder_cell.clone().unwrap_or_default(),
        };
        column.parser.value(text).map_err(|reason| format!("column {}: {reason}", column.shown_name()))
    }

    /// Builds a row as `csv.DictReader` does: missing cells are `None`. Without column names, the row is a list.
    pub(super) fn row<'b>(&'b self, cells: &mut [Cow<'b, [u8]>]) -> Result<Value<'b>, String> {
        if self.table.names().is_none() {
            let texts = cells.iter_mut().map(std::mem::take).map(Value::Text);
            return Ok(Value::List(texts.collect()));
        }

        let mut fields = Vec::with_capacity(self.columns.len());
        for column in &self.columns {
            let value = self.value(column, cells)?;
            fields.push((Cow::from(&column.name), value));
        }
        Ok(Value::Struct(fields))
    }

    /// A row with a value of each column's declared type. Without column names, a row that has no fields.
    pub(super) fn example(&self) -> Value<'_> {
        let fields = self.columns.iter().map(|column| (Cow::from(&column.name), column.parser.example()));
        Value::Struct(fields.collect())
    }

    /// Builds a batch from `rows`, in which each all-null column gets its declared type. `None` if no column is all
    /// null.
    pub(super) fn with_empty_columns<'b>(&'b self, rows: &[Value<'b>]) -> Option<Batch> {
        let is_null = |row: &Value<'_>, n: usize| row.fields().get(n).is_none_or(|(_, cell)| *cell == Value::Null);
        let is_empty = |n: usize| rows.iter().all(|row| is_null(row, n));
        let mut named_columns = self.columns.iter().enumerate().filter(|(_, column)| !column.name.is_empty());
        if !named_columns.any(|(n, _)| is_empty(n)) {
            return None;
        }

        let mut fields = Vec::with_capacity(self.columns.len());
        for (n, Column { name, parser, .. }) in self.columns.iter().enumerate() {
            let cell = if is_empty(n) { parser.example() } else { Value::Null };
            fields.push((name.into(), cell));
        }

        let example = Value::Struct(fields);
        let batch = Batch::of_rows(&[rows, &[example]].concat())?;
        let without_example: Vec<_> = (0..rows.len() as u32).collect();
        batch.only(&without_example).ok()
    }
}
