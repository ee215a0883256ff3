//! Writes the rows of several parts, in order, as one part of the same format and codec.

use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::Path;
use std::sync::atomic::Ordering;

use crate::codec::{Compression, Encoder};
use crate::convert::table::Checksummed;
use crate::error::Error;
use crate::job::Context;
use crate::output::PartSummary;
use crate::output::commit::decompressed;
use crate::output::side_files::SideFiles;
use crate::row::ReadAt;
use crate::row::columns::Columns;
use crate::row::parquet::{Layout, Reader, Writer};

/// Bytes that are read or written in one call.
const BLOCK: usize = 1 << 20;

/// A part of the table.
pub(super) struct Part<'p> {
    pub(super) name: String,
    pub(super) len: u64,
    pub(super) open: Box<dyn Fn() -> io::Result<ReadAt> + 'p>,
}

impl Part<'_> {
    fn unreadable(&self, source: io::Error) -> Error {
        Error::Open { name: self.name.clone(), source }
    }

    fn parquet(&self) -> Result<Reader, Error> {
        (self.open)().and_then(|read| Reader::open(read, self.len)).map_err(|e| self.unreadable(e))
    }

    /// Opens a part of text, and reads its header if it has one.
    fn text(&self, is_csv: bool) -> Result<Text, Error> {
        let open = || {
            let bytes = InOrder { read: (self.open)()?, offset: 0, len: self.len };
            let bytes = decompressed(Path::new(&self.name), Box::new(BufReader::with_capacity(BLOCK, bytes)))?;
            let mut text = Text { rest: Box::new(BufReader::with_capacity(BLOCK, bytes)), is_csv, header: Vec::new() };
            if is_csv {
                let mut header = Vec::new();
                text.read_row(&mut header)?;
                text.header = header;
            }
            Ok(text)
        };
        open().map_err(|e| self.unreadable(e))
    }
}

/// Reads a file from its start to its end.
struct InOrder {
    read: ReadAt,
    offset: u64,
    len: u64,
}

impl Read for InOrder {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = (self.len - self.offset).min(buffer.len() as u64) as usize;
        (self.read)(&mut buffer[..len], self.offset)?;
        self.offset += len as u64;
        Ok(len)
    }
}

/// An open part of text.
struct Text {
    rest: Box<dyn BufRead>,
    is_csv: bool,
    header: Vec<u8>,
}

impl Text {
    /// Replaces `row` with the next row, including its line feed. It is empty at the end of the part.
    fn read_row(&mut self, row: &mut Vec<u8>) -> io::Result<()> {
        row.clear();
        let mut is_quoted = false;
        loop {
            let start = row.len();
            if self.rest.read_until(b'\n', row)? == 0 {
                break;
            }

            if self.is_csv {
                is_quoted ^= memchr::memchr_iter(b'"', &row[start..]).count() % 2 == 1;
            }
            if !is_quoted {
                break;
            }
        }

        if is_quoted || row.last().is_some_and(|last| *last != b'\n') {
            return Err(io::Error::other("it does not end with a whole line, so it cannot be merged"));
        }
        Ok(())
    }
}

/// Parts that are merged.
pub(super) struct Group<'g> {
    pub(super) parts: &'g [Part<'g>],
    /// The name of each file that is written, by its number.
    pub(super) name: &'g dyn Fn(usize) -> String,
    pub(super) output: &'g dyn SideFiles,
    pub(super) context: &'g Context<'g>,
}

impl Group<'_> {
    /// Writes one file, with these columns and their types.
    pub(super) fn write_parquet(&self, columns: &Columns) -> Result<(), Error> {
        let Some(first) = self.parts.first() else { return Ok(()) };
        let layout = Layout::of(columns).map_err(|why| first.unreadable(io::Error::other(why)))?;
        let first = first.parquet()?;

        let codec = None;
        self.add_file(&(self.name)(0), codec, &mut |file| {
            let mut writer = Writer::new(layout.clone(), first.compression(), file)?;
            if let Some(values) = first.partition_values() {
                writer.set_partition(values)?;
            }

            let mut rows = 0;
            for part in self.parts {
                let unreadable = |e| io::Error::other(part.unreadable(e));
                let reader = part.parquet().map_err(io::Error::other)?;
                for batch in reader.groups(0..part.len).iter().flat_map(|group| reader.batches(group)) {
                    let batch = batch.map_err(unreadable)?;
                    let fitted = layout.fit(&batch).map_err(|(_, why)| unreadable(io::Error::other(why)))?;
                    writer.write(&fitted)?;
                    rows += batch.len() as u64;
                }
                self.end_part(part)?;
            }

            writer.finish()?;
            Ok(rows)
        })
    }

    /// Writes one file, and another wherever the header of CSV changes.
    pub(super) fn write_text(&self, is_csv: bool) -> Result<(), Error> {
        let mut parts = self.parts;
        let mut number = 0;
        while let Some(first) = parts.first() {
            let header = first.text(is_csv)?.header;
            let codec = Compression::of(Path::new(&first.name));
            self.add_file(&(self.name)(number), codec, &mut |file| {
                file.write_all(&header)?;
                let mut rows = 0;
                while let Some((part, later)) = parts.split_first() {
                    let mut text = part.text(is_csv).map_err(io::Error::other)?;
                    if text.header != header {
                        break;
                    }

                    rows += copy_rows(part, &mut text, file)?;
                    self.end_part(part)?;
                    parts = later;
                }
                Ok(rows)
            })?;
            number += 1;
        }
        Ok(())
    }

    fn end_part(&self, part: &Part<'_>) -> io::Result<()> {
        self.context.observer.advance(part.len);
        if self.context.stop.load(Ordering::Relaxed) {
            return Err(io::Error::other(Error::Interrupted));
        }
        Ok(())
    }

    /// Adds a part to the output. `write` returns its number of rows. It reports a failure to read as an [`Error`] that
    /// is wrapped in an `io::Error`.
    fn add_file(&self, name: &str, codec: Option<Compression>, write: &mut WriteRows<'_>) -> Result<(), Error> {
        let mut write_counted = |writer: &mut (dyn Write + Send)| -> io::Result<PartSummary> {
            let mut file = BufWriter::with_capacity(BLOCK, Checksummed { writer, summary: PartSummary::default() });
            let records = write(&mut file)?;
            file.flush()?;
            Ok(PartSummary { records, ..file.get_ref().summary })
        };

        let mut read_failure = None;
        let added = self.output.add(name, &mut |file| {
            let written = match codec {
                None => write_counted(file),
                Some(codec) => {
                    let mut file = Encoder::new(codec, file)?;
                    write_counted(&mut file).and_then(|part| file.finish().map(|_| part))
                }
            };
            written.map(Some).map_err(|e| match e.downcast() {
                Ok(cause) => crate::convert::parts::save_error(cause, &mut read_failure),
                Err(e) => e,
            })
        });
        read_failure.map_or(added, Err)
    }
}

type WriteRows<'w> = dyn FnMut(&mut (dyn Write + Send)) -> io::Result<u64> + 'w;

/// Copies the rest of a part, and returns its number of rows.
fn copy_rows(part: &Part<'_>, text: &mut Text, file: &mut dyn Write) -> io::Result<u64> {
    let mut row = Vec::new();
    let mut rows = 0;
    loop {
        text.read_row(&mut row).map_err(|e| io::Error::other(part.unreadable(e)))?;
        if row.is_empty() {
            return Ok(rows);
        }
        file.write_all(&row)?;
        rows += 1;
    }
}
