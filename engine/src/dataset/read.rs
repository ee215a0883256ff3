//! Datasets that read files: as lines, as tokens of lines, or as rows that are deserialized into structs.

use std::any::Any;
use std::path::Path;
use std::sync::Arc;

use simdutf8::basic::from_utf8;

use super::partitions::{self, CsvPartition};
use super::plan::{Next, Node, Operation, Out, Planner, Stage};
use super::types::fail;
use super::{Dataset, Item, Record, fields};
use crate::app::{ByteSet, Chunk, Csv, Format};
use crate::codec::charset::check_utf8;
use crate::format::records;
use crate::row::Batch;

/// The input name for a path in an app: the path itself if it is a valid name, otherwise a name made from its checksum.
pub fn input_name(path: &Path) -> String {
    match path.to_str().filter(|word| crate::graph::is_name(word)) {
        Some(word) => word.into(),
        None => {
            let checksum = crc32c::crc32c(path.as_os_str().as_encoded_bytes());
            format!("path-{checksum:08x}")
        }
    }
}

/// The lines of a file, a folder or a glob, without their line endings. Compressed files are decompressed. A line that
/// is not UTF-8 is a bad record.
///
/// In an [app](crate::registry::Entry::dataset), `path` is the name of an input, whose files the user chooses.
#[track_caller]
pub fn read_text(path: impl AsRef<Path>) -> Dataset<str> {
    let lines = input::<str>(Operation::here("read_text"), path.as_ref(), Format::Lines, |chunk, out, next| {
        each_line(chunk, out, |line, out| next(line, out));
    });
    Dataset { lines_of: Some(path.as_ref().into()), ..lines }
}

/// The values of JSON Lines, or the items of one JSON array. `path` is as for [`read_text`].
#[track_caller]
pub fn read_json<T: Record>(path: impl AsRef<Path>) -> Dataset<T> {
    read_rows(path, Format::Json)
}

/// The rows of CSV files, without the header. `path` is as for [`read_text`]. Struct fields are filled from the columns
/// of the same name, and tuples from the first columns. An empty cell becomes `None` in an `Option`.
#[track_caller]
pub fn read_csv<T: Record>(path: impl AsRef<Path>) -> Dataset<T> {
    read_rows(path, Format::Csv(Csv::default()))
}

/// The rows of Parquet files. Each row is deserialized as if it were JSON. So a date, a time, a decimal or a UUID can
/// be read as a `String`, or as a type that parses a string, such as the types of `chrono` and `rust_decimal`. Bytes
/// become Base64 strings, and NaN becomes `None`.
#[track_caller]
pub fn read_parquet<T: Record>(path: impl AsRef<Path>) -> Dataset<T> {
    read_rows(path, Format::Json)
}

/// Like [`read_csv`], but with a given format, such as `"csv:;,header=none".parse()?`. If the format is not CSV, each
/// record must be a JSON value.
#[track_caller]
pub fn read_rows<T: Record>(path: impl AsRef<Path>, format: Format) -> Dataset<T> {
    input::<T>(Operation::here("read_rows"), path.as_ref(), format, |chunk, out, next| {
        if let Format::Csv(csv) = chunk.format() {
            csv_rows::<T>(csv, chunk, out, next);
            return;
        }

        let batch = chunk.typed.and_then(|rows| (rows as &dyn Any).downcast_ref::<Batch>());
        if let Some(batch) = batch {
            // The chunk of a batch has one placeholder byte for each row.
            let placeholders = chunk.bytes().chunks(1);
            for (row, placeholder) in batch.rows().zip(placeholders) {
                out.record = placeholder;
                let row = row.map_err(|why| String::from(why.worded(super::messages::words_of)));
                let record = row.and_then(|row| fields::record::<T>(&row));
                out.decoded(record, |row, out| next(row, out));
            }
            return;
        }

        let partition = partitions::cells_for::<T>(chunk);
        for record in chunk.records().filter(|record| !record.trim_ascii().is_empty()) {
            out.record = record;
            out.decoded(blaming_encoding(partitions::json_row(record, &partition), record), |row, out| next(row, out));
        }
    })
}

/// The records that `parse` finds in the chunks of an input.
pub(super) fn input<T: Item + ?Sized>(
    operation: Operation,
    path: &Path,
    format: Format,
    parse: impl for<'c> Fn(&Chunk<'c>, &mut Out<'c, '_>, &Next<T>) + Send + Sync + 'static,
) -> Dataset<T> {
    let path = path.to_owned();
    let parse = Arc::new(parse);
    let lower = move |planner: &mut Planner, next: Next<T>| {
        let input = planner.input(&path, format);
        let parse = parse.clone();
        let source = input.map(move |chunk, pairs| parse(chunk, &mut Out::new(pairs, chunk.bytes()), &next));
        Stage::Source(source.taking_batches(format == Format::Json))
    };

    let node = Arc::new(Node { operation, sources: Vec::new() });
    Dataset { node, lower: Arc::new(lower), settings: None, lines_of: None, allows_empty: false }
}

/// Reads the records that `cache`, `from_iter` or `limit` stored at `path`.
pub(super) fn stored<T: Item + ?Sized>(operation: Operation, path: &Path) -> Dataset<T> {
    input::<T>(operation, path, records::FORMAT, |chunk, out, next| {
        let decoded = |record: &[u8]| {
            out.decoded(T::decode(record), |record, out| next(record, out));
            Some(())
        };
        let read = records::read(chunk.bytes(), decoded);
        if read.is_none() {
            out.fail(records::DAMAGED);
        }
    })
}

fn csv_rows<'c, T: Record>(csv: Csv, chunk: &Chunk<'c>, out: &mut Out<'c, '_>, next: &Next<T>) {
    if let Err(error) = chunk.check_header(csv) {
        return chunk.refuse(error);
    }

    let mut names = csv.names(chunk.header()).map(csv::ByteRecord::from);
    let partition = CsvPartition::new::<T>(chunk, names.as_mut());
    let mut cells = csv::ByteRecord::new();
    if let Some(names) = &names
        && chunk.begins_input()
    {
        check_columns::<T>(names, chunk);
    }

    for row in chunk.records().filter(|row| chunk.follows_header(row) && !csv.is_blank(row)) {
        out.record = row;
        cells.clear();
        cells.extend(csv.cells(row));
        partition.complete(&mut cells);
        out.decoded(blaming_encoding(csv_row(&cells, names.as_ref()), row), |row, out| next(row, out));
    }
}

/// Fails the job if a struct field has no column, and looks like a misspelling of an unused one.
fn check_columns<T: Record>(names: &csv::ByteRecord, chunk: &Chunk<'_>) {
    let fields = fields::names::<T>();
    if names.is_empty() {
        return;
    }

    let is_unused = |name: &&[u8]| !fields.iter().any(|field| field.as_bytes() == *name);
    for field in fields {
        if names.iter().any(|name| name == field.as_bytes()) {
            continue;
        }

        let is_similar = |name: &&[u8]| may_be_misspelt(name, field.as_bytes());
        if let Some(name) = names.iter().filter(is_unused).find(is_similar) {
            let input = chunk.input_name();
            let name = String::from_utf8_lossy(name);
            let type_ = std::any::type_name::<T>();
            fail(format!(
                "{input} has the column {name}, but {type_} has the field {field}; add #[serde(alias = {name:?})]"
            ));
        }
    }
}

/// Whether two names differ only in case, spaces, underscores or hyphens, or by one letter that is added or moved.
fn may_be_misspelt(column: &[u8], field: &[u8]) -> bool {
    /// Shorter names that differ by a letter, such as `day` and `days`, often mean different things.
    const MIN_LEN: usize = 5;

    let [column, field] = [column, field].map(|name| {
        let mut letters = name.to_ascii_lowercase();
        letters.retain(|byte| !b" _-".contains(byte));
        letters
    });
    if column == field {
        return true;
    }
    if column.len().min(field.len()) < MIN_LEN || column.len().abs_diff(field.len()) > 1 {
        return false;
    }

    let is_one_longer = |long: &[u8], short: &[u8]| {
        let is_added = |n: usize| long[n].is_ascii_alphabetic() && [&long[..n], &long[n + 1..]].concat() == short;
        (0..long.len()).any(is_added)
    };
    let is_swapped = |n: usize| {
        let mut swapped = field.clone();
        swapped.swap(n - 1, n);
        swapped == column
    };
    is_one_longer(&column, &field) || is_one_longer(&field, &column) || (1..field.len()).any(is_swapped)
}

fn csv_row<T: Record>(cells: &csv::ByteRecord, names: Option<&csv::ByteRecord>) -> Result<T, String> {
    // Reject extra cells: an unquoted separator shifts all later cells into the wrong columns.
    if let Some(names) = names
        && cells.iter().skip(names.len()).any(|cell| !cell.is_empty())
    {
        return Err(format!("it has {} cells, but the header has {}", cells.len(), names.len()));
    }

    cells.deserialize(names).map_err(|e| {
        let csv::ErrorKind::Deserialize { err, .. } = e.kind() else { return e.to_string() };
        let column = match (err.field(), names) {
            (Some(field), Some(names)) => names.get(field as usize),
            _ => None,
        };
        match column {
            Some(name) => format!("column {}: {}", String::from_utf8_lossy(name), err.kind()),
            None => err.to_string(),
        }
    })
}

/// If a record that cannot be parsed is not UTF-8, gives that as the reason.
#[inline(always)]
fn blaming_encoding<T>(parsed: Result<T, impl ToString>, record: &[u8]) -> Result<T, String> {
    parsed.map_err(|error| match check_utf8(record) {
        Ok(_) => error.to_string(),
        Err(not_utf8) => not_utf8.to_string(),
    })
}

#[inline(always)]
fn each_line<'c>(chunk: &Chunk<'c>, out: &mut Out<'c, '_>, f: impl Fn(&str, &mut Out<'c, '_>)) {
    // Validating the whole chunk as UTF-8 is several times as fast as validating each line.
    let text = from_utf8(chunk.bytes()).unwrap_or_default();
    for line in chunk.records() {
        out.record = line;
        let start = line.as_ptr().addr() - chunk.bytes().as_ptr().addr();
        let validated = text.get(start..start + line.len());
        match validated.map_or_else(|| check_utf8(line), Ok) {
            Ok(line) => f(line, out),
            Err(error) => out.fail(error),
        }
    }
}

impl Dataset<str> {
    /// Splits each record at the characters for which `is_separator` is true, and drops empty pieces. Nothing is
    /// copied.
    #[track_caller]
    pub fn split(&self, is_separator: impl Fn(char) -> bool + Send + Sync + 'static) -> Self {
        let operation = Operation::here("split");
        let set = ByteSet::new(|byte| byte.is_ascii() && !is_separator(byte.into()));
        let split = move |text: &str, out: &mut Out<'_, '_>, next: &Next<str>| {
            for piece in text.split(&is_separator).filter(|piece| !piece.is_empty()) {
                next(piece, out);
            }
        };
        let Some(path) = &self.lines_of else { return self.fused::<str>(operation, split) };
        let pieces = input::<str>(operation, path, Format::Lines, move |chunk, out, next| {
            let mut rest = chunk.bytes();
            while !rest.is_empty() {
                let (ascii, line, after) = ascii_lines(rest);
                rest = after;

                // Fast path: split many ASCII lines at once with SIMD instructions.
                match next.under_keys {
                    Some(value) => out.pairs.emit_under_tokens(&chunk.part(ascii), &set, value),
                    None => {
                        let text = from_utf8(ascii).unwrap_or_default();
                        chunk.part(ascii).tokens(&set, |token| {
                            out.record = token;
                            let start = token.as_ptr().addr() - ascii.as_ptr().addr();
                            next(&text[start..][..token.len()], out);
                        });
                    }
                }
                each_line(&chunk.part(line), out, |line, out| split(line, out, next));
            }
        });
        Self { settings: self.settings.clone(), ..pieces }
    }
}

/// Splits `lines` into the leading ASCII lines, the first line that is not ASCII, and the rest.
fn ascii_lines(lines: &[u8]) -> (&[u8], &[u8], &[u8]) {
    const BLOCK: usize = 64;
    let (blocks, _) = lines.as_chunks::<BLOCK>();
    let ascii_blocks = blocks.iter().take_while(|block| block.is_ascii()).count();
    let skipped = ascii_blocks * BLOCK;
    let Some(offset) = lines[skipped..].iter().position(|byte| !byte.is_ascii()) else {
        return (lines, &[], &[]);
    };

    let non_ascii = skipped + offset;
    let start = memchr::memrchr(b'\n', &lines[..non_ascii]).map_or(0, |end| end + 1);
    let end = memchr::memchr(b'\n', &lines[non_ascii..]).map_or(lines.len(), |end| non_ascii + end + 1);
    (&lines[..start], &lines[start..end], &lines[end..])
}
