//! The columns and the first rows of an output, as text for people.

use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;

use crate::error::Error;
use crate::format::Format;
use crate::format::csv::written::without_apostrophe;
use crate::input::decode::ReadOptions;
use crate::input::load::Content;
use crate::input::partitions;
use crate::options::Options;
use crate::output::commit::decompressed;
use crate::row::{Batch, OutputFormat, ReadAt, Value};

/// Maximum bytes that are read from the start of a text file. The same limit applies after decompression.
const MAX_TEXT_BYTES: u64 = 1 << 20;
/// Maximum characters of a cell.
const MAX_CELL_CHARS: usize = 200;
/// Maximum number of columns.
const MAX_COLUMNS: usize = 500;

/// The beginning of one or several parts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Glimpse {
    /// The name and the type of each column. Only Parquet has types.
    pub columns: Vec<(String, String)>,
    /// The cells of each row. `None` is a missing value. A row may lack its last cells.
    pub rows: Vec<Vec<Option<String>>>,
    /// Whether rows of JSON were left unread, which may have further keys.
    pub may_lack_columns: bool,
}

impl Glimpse {
    /// Reads at most `max_rows` rows of a part of `len` bytes. `name` is its path within its output, and `read` fills a
    /// buffer from an offset. The columns of JSON are the keys of all rows in its first MiB.
    ///
    /// # Errors
    /// Fails, with the reason, if the part cannot be read.
    pub fn of(
        name: &str,
        read: impl Fn(&mut [u8], u64) -> std::io::Result<()> + Send + Sync + 'static,
        len: u64,
        max_rows: usize,
    ) -> Result<Self, String> {
        let format = OutputFormat::of_part(name);
        if format == Some(OutputFormat::Parquet) {
            return Self::of_parquet(name, Arc::new(read), len, max_rows).map_err(|e| e.to_string());
        }

        let mut head = vec![0; len.min(MAX_TEXT_BYTES) as usize];
        read(&mut head, 0).map_err(|e| e.to_string())?;
        let decoder = decompressed(Path::new(name), Box::new(std::io::Cursor::new(head))).map_err(|e| e.to_string())?;
        let mut text = Vec::new();
        // Ignore the error: decompressing the beginning of a file always ends with one.
        let _ = decoder.take(MAX_TEXT_BYTES).read_to_end(&mut text);

        // Stop at the end of a line, unless the first one is longer than the text.
        let is_cut = len > MAX_TEXT_BYTES || text.len() as u64 == MAX_TEXT_BYTES;
        if is_cut && let Some(last_newline) = text.iter().rposition(|byte| *byte == b'\n') {
            text.truncate(last_newline + 1);
        }

        let mut glimpse = Self::default();
        let lines = text.split_inclusive(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end);
        match format {
            Some(OutputFormat::Csv) => glimpse.add_csv(&text, max_rows),
            Some(_) => {
                glimpse.add_json(lines, max_rows);
                glimpse.may_lack_columns = is_cut;
            }
            None => {
                for line in lines.take(max_rows) {
                    glimpse.add_row(&Value::text(line));
                }
            }
        }
        Ok(glimpse)
    }

    /// Adds the columns and the rows of a later part. Cells are matched by the names of their columns.
    pub fn append(&mut self, later: Self) {
        let positions: Vec<_> = later.columns.iter().map(|(name, kind)| self.add_column(name, kind)).collect();
        for row in later.rows {
            let mut cells = vec![None; self.columns.len()];
            for (cell, position) in row.into_iter().zip(&positions) {
                if let Some(position) = position {
                    cells[*position] = cell;
                }
            }
            self.rows.push(cells);
        }
        self.may_lack_columns |= later.may_lack_columns;
    }

    /// Adds a column unless it exists, and returns its position. `None` if there are too many.
    pub fn add_column(&mut self, name: &str, type_name: &str) -> Option<usize> {
        let position = self.columns.iter().position(|(other, _)| other == name);
        if position.is_some() || self.columns.len() >= MAX_COLUMNS {
            return position;
        }

        self.columns.push((name.into(), type_name.into()));
        Some(self.columns.len() - 1)
    }

    fn of_parquet(name: &str, read: ReadAt, len: u64, max_rows: usize) -> Result<Self, Error> {
        let reading = ReadOptions::new(Format::Json, &Options::default()).taking_batches(true);
        let input_id = 0;
        let file = reading.open_parquet(input_id, &[name.into()], read, len)?;

        let mut glimpse = Self::default();
        let loaded = reading.load_parquet((input_id, name), &file, 0..len, &mut |loaded| {
            if let Content::Batch(batch) = loaded.content {
                glimpse.add_batch(batch, max_rows);
            }
            if glimpse.rows.len() < max_rows { Ok(()) } else { Err(Error::Interrupted) }
        });
        match loaded {
            Ok(_) | Err(Error::Interrupted) => {}
            Err(error) => return Err(error),
        }

        glimpse.add_partition_cells(name);
        Ok(glimpse)
    }

    /// Parquet has the values of partition columns only in the names of its folders.
    fn add_partition_cells(&mut self, path: &str) {
        let mut rows = std::mem::take(&mut self.rows);
        for cell in partitions::cells(path, &partitions::texts(&[path])) {
            for row in &mut rows {
                self.set_cell(row, &cell.column, &cell.value());
            }
        }
        self.rows = rows;
    }

    fn add_batch(&mut self, batch: &Batch, max_rows: usize) {
        let names = batch.names().into_iter().map(String::from);
        self.columns = names.zip(batch.type_names()).take(MAX_COLUMNS).collect();
        for row in batch.rows().take(max_rows - self.rows.len()).flatten() {
            self.add_row(&row);
        }
    }

    fn add_csv(&mut self, text: &[u8], max_rows: usize) {
        let mut reader = csv::ReaderBuilder::new().has_headers(false).flexible(true).from_reader(text);
        let mut records = reader.byte_records().flatten();
        let header = records.next().unwrap_or_default();
        let column = |name| (String::from_utf8_lossy(without_apostrophe(name)).into_owned(), String::new());
        self.columns = header.iter().take(MAX_COLUMNS).map(column).collect();

        for record in records.take(max_rows) {
            let cells = record.iter().take(MAX_COLUMNS).map(without_apostrophe);
            self.rows.push(cells.map(|cell| Some(shortened(cell))).collect());
        }
    }

    fn add_json<'t>(&mut self, lines: impl Iterator<Item = &'t [u8]>, max_rows: usize) {
        for line in lines {
            let row = Value::of_json(line).unwrap_or_else(|_| Value::text(line));
            if self.rows.len() < max_rows {
                self.add_row(&row);
            } else if let Value::Struct(fields) = &row {
                for (name, _) in fields {
                    self.add_column(&String::from_utf8_lossy(name), "");
                }
            }
        }
    }

    fn add_row(&mut self, row: &Value<'_>) {
        let mut cells = Vec::new();
        match row {
            Value::Struct(fields) => {
                for (name, value) in fields {
                    self.set_cell(&mut cells, &String::from_utf8_lossy(name), value);
                }
            }
            value => self.set_cell(&mut cells, "value", value),
        }
        self.rows.push(cells);
    }

    fn set_cell(&mut self, cells: &mut Vec<Option<String>>, name: &str, value: &Value<'_>) {
        let Some(position) = self.add_column(name, "") else { return };

        let mut text = Vec::new();
        cells.resize(cells.len().max(position + 1), None);
        cells[position] = match value {
            Value::Null => None,
            Value::Bytes(bytes) => Some(format!("<{} bytes>", bytes.len())),
            _ if value.plain(&mut text).is_ok() => Some(shortened(&text)),
            _ => Some(value.excerpt()),
        };
    }
}

fn shortened(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    match text.char_indices().nth(MAX_CELL_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.into_owned(),
    }
}
