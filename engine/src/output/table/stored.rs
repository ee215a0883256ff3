//! Reads and writes the files of parts, for a commit that rewrites them and for a job that merges them.

use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::Path;

use percent_encoding::percent_decode_str;

use super::listed::folder_of;
use crate::codec::{Compression, Encoder};
use crate::output::PartSummary;
use crate::output::commit::decompressed;
use crate::row::columns::Columns;
use crate::row::parquet::{Layout, Reader, Writer};
use crate::row::{OutputFormat, ReadAt};

/// Bytes that are read or written in one call.
const BLOCK: usize = 1 << 20;

/// Writes the rows of a part, and returns their number.
pub(crate) type WriteRows<'w> = dyn FnMut(&mut (dyn Write + Send)) -> io::Result<u64> + 'w;

/// Writes a part to `file`, compressed with the codec that its name has.
pub(crate) fn write_part(
    name: &str,
    file: &mut (dyn Write + Send),
    write: &mut WriteRows<'_>,
) -> io::Result<PartSummary> {
    let mut write_counted = |writer: &mut (dyn Write + Send)| -> io::Result<PartSummary> {
        let mut file = BufWriter::with_capacity(BLOCK, Checksummed { writer, summary: PartSummary::default() });
        let records = write(&mut file)?;
        file.flush()?;
        Ok(PartSummary { records, ..file.get_ref().summary })
    };

    let Some(codec) = Compression::of(Path::new(name)) else { return write_counted(file) };
    let mut file = Encoder::new(codec, file)?;
    let summary = write_counted(&mut file)?;
    file.finish()?;
    Ok(summary)
}

/// Begins the Parquet part `name` of a table with these columns. It gets the codec and the partition of `example`.
pub(crate) fn begin_parquet<W: Write + Send>(
    name: &str,
    columns: &Columns,
    example: &Reader,
    file: W,
) -> io::Result<Writer<W>> {
    let folders = folder_of(name).split('/').filter_map(|folder| folder.split_once('='));
    let decoded = |(column, _): (&str, &str)| percent_decode_str(column).decode_utf8_lossy().into_owned();
    let [_, stored_columns] = columns.split(&Vec::from_iter(folders.map(decoded)));

    let layout = Layout::of(&stored_columns).map_err(io::Error::other)?;
    let mut writer = Writer::new(layout, example.compression(), file)?;
    if let Some(values) = example.partition_values() {
        writer.set_partition(values)?;
    }
    Ok(writer)
}

/// A writer that counts and checksums its bytes.
pub(crate) struct Checksummed<'s> {
    pub(crate) writer: &'s mut (dyn Write + Send),
    pub(crate) summary: PartSummary,
}

impl Write for Checksummed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let n = self.writer.write(bytes)?;
        self.summary.bytes += n as u64;
        self.summary.crc32c = crc32c::crc32c_append(self.summary.crc32c, &bytes[..n]);
        Ok(n)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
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

/// An open part of CSV, JSON Lines or plain text.
pub(crate) struct Text {
    rest: Box<dyn BufRead>,
    is_csv: bool,
    /// The first row of CSV, and otherwise empty.
    pub(crate) header: Vec<u8>,
}

impl Text {
    /// Opens the part `name`, whose file has `len` bytes.
    pub(crate) fn open(name: &str, read: ReadAt, len: u64) -> io::Result<Self> {
        let stored = BufReader::with_capacity(BLOCK, InOrder { read, offset: 0, len });
        let rest = BufReader::with_capacity(BLOCK, decompressed(Path::new(name), Box::new(stored))?);
        let is_csv = OutputFormat::of_part(name) == Some(OutputFormat::Csv);
        let mut text = Self { rest: Box::new(rest), is_csv, header: Vec::new() };
        if is_csv {
            let mut header = Vec::new();
            text.read_row(&mut header)?;
            text.header = header;
        }
        Ok(text)
    }

    /// Replaces `row` with the next row, including its line feed. It is empty at the end of the part.
    pub(crate) fn read_row(&mut self, row: &mut Vec<u8>) -> io::Result<()> {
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
            return Err(io::Error::other("it does not end with a whole line"));
        }
        Ok(())
    }
}
