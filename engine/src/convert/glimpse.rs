//! The columns and the first rows of a part, as text for people.

use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;

use crate::error::Error;
use crate::format::Format;
use crate::input::decode::ReadOptions;
use crate::input::load::Content;
use crate::options::Options;
use crate::output::commit::decompressed;
use crate::row::{Batch, OutputFormat, ReadAt, Value};

/// Maximum bytes that are read from the start of a text file. The same limit applies after decompression.
const MAX_TEXT_BYTES: u64 = 1 << 20;
/// Maximum characters of a cell.
const MAX_CELL_CHARS: usize = 200;
/// Maximum number of columns.
const MAX_COLUMNS: usize = 500;

/// The beginning of a part.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Glimpse {
    /// The name and the type of each column. Only Parquet has types.
    pub columns: Vec<(String, String)>,
    /// The cells of each row. `None` is a missing value. A row may lack its last cells.
    pub rows: Vec<Vec<Option<String>>>,
}

impl Glimpse {
    /// Reads at most `max_rows` rows of a part of `len` bytes. `name` is its path within its output, and `read` fills a
    /// buffer from an offset.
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

        let mut glimpse = Self::default();
        if format == Some(OutputFormat::Csv) {
            glimpse.add_csv(&text, max_rows);
            return Ok(glimpse);
        }
        for line in text.split_inclusive(|byte| *byte == b'\n').take(max_rows) {
            match format.and_then(|_| Value::of_json(line).ok()) {
                Some(row) => glimpse.add_row(&row),
                None => glimpse.add_row(&Value::text(line.trim_ascii_end())),
            }
        }
        Ok(glimpse)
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
            Ok(_) | Err(Error::Interrupted) => Ok(glimpse),
            Err(error) => Err(error),
        }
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
        self.columns = header.iter().take(MAX_COLUMNS).map(|name| (shortened(name), String::new())).collect();

        for record in records.take(max_rows) {
            self.rows.push(record.iter().take(MAX_COLUMNS).map(|cell| Some(shortened(cell))).collect());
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
        let position = self.columns.iter().position(|(other, _)| other == name).unwrap_or(self.columns.len());
        if position >= MAX_COLUMNS {
            return;
        }
        if position == self.columns.len() {
            self.columns.push((name.into(), String::new()));
        }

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
