//! The columns of a table. They come from the footer of a Parquet part, the header of a CSV part, or the first rows of
//! a JSON part.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, Read};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use crate::format::csv::written::without_apostrophe;
use crate::format::records;
use crate::output::commit::decompressed;
use crate::row::columns::Columns;
use crate::row::parquet::{Layout, Reader, Writer};
use crate::row::schema::{Fields, MAX_FIELDS};
use crate::row::{Batch, OutputFormat, Value, Widened, text};

/// Sizes of the reads, in bytes, that are tried in turn until one contains a part's whole footer or header.
const WINDOWS: [u64; 3] = [64 << 10, 4 << 20, 256 << 20];
/// Maximum number of rows of a JSON part whose keys are recorded.
const SAMPLED_ROWS: usize = 1000;

/// The columns of a table. Empty for tables of plain text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schema {
    #[serde(default)]
    columns: Vec<String>,
    /// For Parquet: a batch without rows, in Arrow's IPC format and base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    arrow: Option<String>,
    /// For JSON Lines, which has no columns: the keys in the first rows of each commit. They serve to notice a renamed
    /// key, and are shown to people.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    keys: BTreeSet<String>,
}

impl Schema {
    /// Whether it has no columns.
    pub fn is_empty(&self) -> bool {
        self.columns.is_empty() && self.keys.is_empty()
    }

    pub(super) fn names(&self) -> &[String] {
        &self.columns
    }

    pub(super) fn keys(&self) -> &BTreeSet<String> {
        &self.keys
    }

    /// The name and the type of each column. Only Parquet has types.
    pub(super) fn types(&self) -> Vec<(String, String)> {
        let types = self.batch().ok().flatten().map(|batch| batch.type_names()).unwrap_or_default();
        let types = types.into_iter().chain(std::iter::repeat(String::new()));
        self.columns.iter().cloned().zip(types).collect()
    }

    /// The byte ranges to read, from smallest to largest, to find the schema of a part of `len` bytes. Pass the bytes
    /// of each to [`Schema::of_part`] until it returns a schema.
    pub fn windows(name: &str, len: u64) -> [Range<u64>; 3] {
        let is_parquet = OutputFormat::of_part(name) == Some(OutputFormat::Parquet);
        WINDOWS.map(|size| if is_parquet { len.saturating_sub(size)..len } else { 0..len.min(size) })
    }

    /// The schema of a part of `len` bytes. `None` if the window is too small for it, or the part is damaged.
    pub fn of_part(name: &str, len: u64, window: Vec<u8>) -> Option<Self> {
        match OutputFormat::of_part(name)? {
            OutputFormat::Parquet => Self::of_footer(len, window),
            OutputFormat::Csv => Self::of_header(name, window),
            OutputFormat::Jsonl => Self::of_first_rows(name, len, window),
        }
    }

    /// The error message for a part in which [`Schema::of_part`] finds no schema.
    pub fn missing_in(name: &str) -> String {
        format!("the columns of its part {name} cannot be read")
    }

    fn of_footer(len: u64, tail: Vec<u8>) -> Option<Self> {
        let start = len.checked_sub(tail.len() as u64)?;
        let read = move |out: &mut [u8], offset: u64| {
            let rest = offset.checked_sub(start).and_then(|offset| tail.get(offset as usize..));
            rest.unwrap_or_default().read_exact(out)
        };
        let reader = Reader::open(Arc::new(read), len).ok()?;
        Self::of_batch(&reader.all_columns()?).ok()
    }

    fn of_header(name: &str, head: Vec<u8>) -> Option<Self> {
        let mut text = Vec::new();
        // Ignore the error: decompressing a truncated window always ends with one.
        let _ = text_of(name, head)?.read_to_end(&mut text);

        let mut rows = csv::Reader::from_reader(&text[..]);
        let plain = |name: &str| String::from_utf8_lossy(without_apostrophe(name.as_bytes())).into_owned();
        let columns = rows.headers().ok()?.iter().map(plain).collect();

        // The header is known to be complete only if more text follows it. Otherwise the window may have truncated it.
        let is_complete = rows.position().byte() < text.len() as u64;
        if is_complete { Some(Self { columns, ..Self::default() }) } else { None }
    }

    fn of_first_rows(name: &str, len: u64, head: Vec<u8>) -> Option<Self> {
        let is_whole_part = head.len() as u64 == len;
        let lines = BufReader::new(text_of(name, head)?).split(b'\n').map_while(Result::ok);

        let mut keys = BTreeSet::new();
        let mut has_row = false;
        for line in lines.take(SAMPLED_ROWS) {
            // The window may have truncated the line.
            let Ok(row) = serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(&line) else { break };
            keys.extend(row.into_keys());
            has_row = true;
        }
        if has_row || is_whole_part { Some(Self { keys, ..Self::default() }) } else { None }
    }

    fn of_batch(batch: &Batch) -> Result<Self, String> {
        let mut bytes = Vec::new();
        batch.write_arrow(&mut bytes)?;
        let columns = batch.names().into_iter().map(String::from).collect();
        Ok(Self { columns, arrow: Some(STANDARD.encode(bytes)), ..Self::default() })
    }

    fn batch(&self) -> Result<Option<Batch>, String> {
        let Some(base64) = &self.arrow else { return Ok(None) };
        let unreadable = |reason: String| format!("its schema cannot be read: {reason}");

        let bytes = STANDARD.decode(base64).map_err(|e| unreadable(e.to_string()))?;
        let batch = Batch::read_arrow(&bytes).map_err(unreadable)?;
        Ok(Some(batch))
    }

    /// Merges two schemas as one job over the rows of both would: the columns of `self`, followed by the columns that
    /// only `later` has.
    pub(super) fn with(&self, later: &Self) -> Result<Self, String> {
        if self.is_empty() || self == later {
            return Ok(later.clone());
        }
        if let (Some(earlier), Some(later)) = (self.batch()?, later.batch()?) {
            return Self::of_batch(&earlier.written_with(&later)?);
        }

        let known: BTreeSet<_> = self.columns.iter().collect();
        let added = later.columns.iter().filter(|name| !known.contains(name));
        let columns = self.columns.iter().chain(added).cloned().collect();
        let keys = self.keys.union(&later.keys).take(MAX_FIELDS).cloned().collect();
        Ok(Self { columns, arrow: self.arrow.clone(), keys })
    }

    /// Whether parts that have these columns must be rewritten for `next`, which [`Schema::with`] has returned. Other
    /// tools take the columns of one file for those of all.
    pub(super) fn outdates_parts(&self, next: &Self) -> bool {
        match (self.batch(), next.batch()) {
            (Ok(Some(earlier)), Ok(Some(later))) => !earlier.has_columns_of(&later),
            _ => !self.columns.is_empty() && self.columns != next.columns,
        }
    }

    /// The columns that have a wider type in `later`, which [`Schema::with`] has returned.
    pub(super) fn widened_in(&self, later: &Self) -> Result<Vec<Widened>, String> {
        if self.arrow == later.arrow {
            return Ok(Vec::new());
        }
        let both = self.batch()?.zip(later.batch()?);
        Ok(both.map(|(earlier, later)| earlier.widened_in(&later)).unwrap_or_default())
    }

    /// The content of a file with these columns and no rows.
    pub(super) fn file_without_rows(&self, format: OutputFormat) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::new();
        match format {
            OutputFormat::Parquet => {
                let compression = None;
                let writer = Writer::new(Layout::of(&self.to_columns())?, compression, &mut bytes);
                writer.and_then(Writer::finish).map_err(|e| e.to_string())?;
            }
            OutputFormat::Csv => {
                let names: Vec<_> = self.columns.iter().map(|name| Value::text(name.as_bytes())).collect();
                let escapes_formulas = true;
                text::csv_row(&Vec::from_iter(&names), escapes_formulas, &mut bytes)?;
            }
            OutputFormat::Jsonl => {}
        }
        Ok(bytes)
    }

    /// The table's columns, which the conversion to the output format starts from before it sees new rows. An
    /// unreadable Arrow schema is ignored here, because the commit rejects it.
    pub(crate) fn to_columns(&self) -> Columns {
        if let Ok(Some(batch)) = self.batch() {
            return batch.typed_columns();
        }
        let names = self.columns.iter().chain(&self.keys);
        let example = names.map(|name| (name.as_bytes().into(), Value::Null)).collect();
        let mut fields = Fields::default();
        fields.add(&Value::Struct(example), false);
        Columns::of_rows(fields)
    }

    /// Encodes these columns as a part file of `columns`, the dataset in which the conversion to the output format
    /// collects columns. A cluster passes the schema to its tasks in this form.
    pub fn to_part(&self) -> Vec<u8> {
        let mut record = Vec::new();
        let mut part = Vec::new();
        self.to_columns().to_value().encode(&mut record);
        records::write(&record, &mut part);
        part
    }
}

/// Decompresses the head of the part `name`, up to the size of the largest window.
fn text_of(name: &str, head: Vec<u8>) -> Option<impl Read + use<>> {
    let [.., largest_window] = WINDOWS;
    let decoder = decompressed(Path::new(name), Box::new(io::Cursor::new(head))).ok()?;
    Some(decoder.take(largest_window))
}
