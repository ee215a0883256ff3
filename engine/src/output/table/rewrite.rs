//! Copies a part without the rows of some batches, and with the table's current columns. A commit does so to correct or
//! remove an input, and when it changes the columns. Lists of bad records are copied in the same way.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write};
use std::sync::Arc;

use super::Schema;
use super::ranges::Ranges;
use super::stored::{Text, begin_parquet, write_part};
use crate::error::Message;
use crate::output::PartSummary;
use crate::row::parquet::Reader;
use crate::row::{OutputFormat, ReadAt};

const MISCOUNTED: &str = "it does not have the rows that _SUCCESS records";

/// The file that is copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Original {
    /// A file of the table, by its path in the table.
    InTable(String),
    /// A part of the job's output, by its position in the manifest.
    OfJob(usize),
}

/// A file that a commit must write before it changes the table.
#[derive(Clone, Debug)]
pub struct Rewrite {
    /// The file that it is made of.
    pub original: Original,
    /// Its path in the table.
    pub name: String,
    /// The ranges of the original.
    pub(super) ranges: Ranges,
    /// The batches that are left out.
    pub(super) lost: BTreeSet<u64>,
    /// Number of rows of the original.
    pub(super) records: u64,
    pub(super) schema: Arc<Schema>,
}

impl Rewrite {
    /// Returns the content and the summary of the file, given the content of its original.
    ///
    /// # Errors
    /// Fails, with the reason, if the original is damaged, or has a value that the table's columns cannot hold.
    pub fn of_bytes(&self, original: Vec<u8>) -> Result<(Vec<u8>, PartSummary), Message> {
        let len = original.len() as u64;
        let read =
            move |out: &mut [u8], offset: u64| original.get(offset as usize..).unwrap_or_default().read_exact(out);
        let mut bytes = Vec::new();
        let summary = self.write(Arc::new(read), len, &mut bytes).map_err(|e| self.refusal(e.to_string()))?;
        Ok((bytes, summary))
    }

    /// The error message for a failure to read or to convert the original.
    pub fn refusal(&self, cause: impl Into<Message>) -> Message {
        let problem = match &self.original {
            Original::InTable(name) => format!("its part {name} must be rewritten, which fails: "),
            Original::OfJob(_) => "the job's rows cannot get the table's columns: ".into(),
        };
        Message::from(problem) + cause
    }

    /// Writes the file. `read` reads the `len` bytes of its original.
    pub(super) fn write(&self, read: ReadAt, len: u64, file: &mut (dyn Write + Send)) -> io::Result<PartSummary> {
        write_part(&self.name, file, &mut |file| match OutputFormat::of_part(&self.name) {
            Some(OutputFormat::Parquet) => self.write_parquet(&Reader::open(read.clone(), len)?, len, file),
            format => self.write_text(Text::open(&self.name, read.clone(), len)?, format, file),
        })
    }

    fn write_parquet(&self, reader: &Reader, len: u64, file: &mut (dyn Write + Send)) -> io::Result<u64> {
        let mut writer = begin_parquet(&self.name, &self.schema.to_columns(), reader, file)?;
        let mut ranges = self.ranges.cursor();
        let mut written = 0;
        for rows in reader.groups(0..len).iter().flat_map(|group| reader.batches(group)) {
            let rows = rows?;
            let mut start = 0;
            let kept = Ranges::from_iter(ranges.take(rows.len() as u64).iter().map(|range| self.as_kept(range)));
            for (is_kept, count) in kept.iter() {
                let piece = rows.slice(start, count as usize);
                start += piece.len();
                if is_kept != 0 {
                    let fitted = writer.layout().fit(&piece).map_err(|(_, why)| io::Error::other(why))?;
                    writer.write(&fitted)?;
                    written += count;
                }
            }

            if start < rows.len() {
                return Err(io::Error::other(MISCOUNTED));
            }
        }

        if ranges.take_one(1).is_some() {
            return Err(io::Error::other(MISCOUNTED));
        }
        writer.finish()?;
        Ok(written)
    }

    /// A range with 1 in place of its batch if it is kept, and otherwise 0. Neighbours that are kept then join.
    fn as_kept(&self, (batch, len): (u64, u64)) -> (u64, u64) {
        (u64::from(!self.lost.contains(&batch)), len)
    }

    fn write_text(&self, mut text: Text, format: Option<OutputFormat>, file: &mut dyn Write) -> io::Result<u64> {
        let positions = if format == Some(OutputFormat::Csv) { self.moved_cells(&text.header)? } else { None };
        match positions {
            Some(_) => file.write_all(&self.schema.file_without_rows(OutputFormat::Csv).map_err(io::Error::other)?)?,
            None => file.write_all(&text.header)?,
        }

        let counts_bytes = format.is_none();
        let mut row = Vec::new();
        let mut written = 0;
        for (batch, mut remaining) in self.ranges.iter() {
            let is_kept = !self.lost.contains(&batch);
            while remaining > 0 {
                text.read_row(&mut row)?;
                let len = if counts_bytes { row.len() as u64 } else { 1 };
                if row.is_empty() || len > remaining {
                    return Err(io::Error::other(MISCOUNTED));
                }

                remaining -= len;
                if is_kept {
                    write_row(&row, positions.as_deref(), file)?;
                    written += 1;
                }
            }
        }

        text.read_row(&mut row)?;
        if row.is_empty() { Ok(written) } else { Err(io::Error::other(MISCOUNTED)) }
    }

    /// For each column of the table, its position in a part with this header. `None` if the part has the same columns.
    fn moved_cells(&self, header: &[u8]) -> io::Result<Option<Vec<Option<usize>>>> {
        // A header counts as complete only if text follows it.
        let head = [header, b"\"\"\n"].concat();
        let own = Schema::of_part("part-00000.csv", head.len() as u64, head).unwrap_or_default();
        let columns = self.schema.names();
        if own.names() == columns {
            return Ok(None);
        }

        if own.is_empty() || own.names().iter().any(|name| !columns.contains(name)) {
            return Err(io::Error::other("it does not have the columns that _SUCCESS records"));
        }
        let position_of = |column: &String| own.names().iter().position(|name| name == column);
        Ok(Some(columns.iter().map(position_of).collect()))
    }
}

/// Writes a row as it is, or the cells of a CSV row that are at these positions. Their quotes stay as they are.
fn write_row(row: &[u8], positions: Option<&[Option<usize>]>, file: &mut dyn Write) -> io::Result<()> {
    let Some(positions) = positions else { return file.write_all(row) };
    let mut is_quoted = false;
    let is_separator = |byte: &u8| {
        is_quoted ^= *byte == b'"';
        *byte == b',' && !is_quoted
    };
    let cells: Vec<&[u8]> = row.strip_suffix(b"\n").unwrap_or(row).split(is_separator).collect();

    for (column, position) in positions.iter().enumerate() {
        if column > 0 {
            file.write_all(b",")?;
        }
        if let Some(cell) = position.and_then(|position| cells.get(position)) {
            file.write_all(cell)?;
        }
    }
    file.write_all(b"\n")
}
