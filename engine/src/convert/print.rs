//! Prints all parts of an output as one text stream. CSV is printed with a single header, and Parquet as JSON Lines.
//!
//! The header of a later CSV part is printed only if it differs from the previous header, for example because the table
//! has gained columns. `Printer::with_header` instead fills the rows of narrower parts with empty fields.

#![expect(clippy::disallowed_types, reason = "a part is buffered in a temporary file")]

use std::fs::File;
use std::io::{self, BufRead, Write};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use crate::error::Error;
use crate::format::Format;
use crate::input::decode::ReadOptions;
use crate::options::Options;
use crate::row::OutputFormat;

/// Prints the parts of an output one after another. The caller must decompress them first.
#[derive(Debug)]
pub struct Printer<W> {
    writer: W,
    format: Option<OutputFormat>,
    /// While a CSV header is being read: its bytes so far, and whether a quote is open.
    header: Option<(Vec<u8>, bool)>,
    /// The header that was printed last.
    printed: Vec<u8>,
    /// The header that stands for all parts, if there is one.
    common_header: Option<Vec<u8>>,
    /// The number of empty fields that each row of the current part gets.
    missing_fields: usize,
    /// Whether a quote is open in the current row. Only tracked while fields are missing.
    is_quoted: bool,
    /// A temporary file with the current Parquet part, and its length. The part is buffered because Parquet is read
    /// from its end.
    parquet: Option<(File, u64)>,
}

impl<W: Write> Printer<W> {
    /// Creates a printer for parts of `format`. If that is `None`, parts are printed unchanged.
    pub fn new(writer: W, format: Option<OutputFormat>) -> Self {
        Self {
            writer,
            format,
            header: header_of(format),
            printed: Vec::new(),
            common_header: None,
            missing_fields: 0,
            is_quoted: false,
            parquet: None,
        }
    }

    /// Prints this header of CSV for all parts whose columns are its first ones.
    #[must_use]
    pub fn with_header(mut self, header: Vec<u8>) -> Self {
        self.common_header = Some(header);
        self
    }

    /// Takes the next bytes of a part.
    ///
    /// # Errors
    /// Fails if the destination or the temporary folder cannot be written.
    pub fn push(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        if self.format == Some(OutputFormat::Parquet) {
            return self.buffer_parquet(bytes).map_err(Error::write("keep a part in", std::env::temp_dir()));
        }

        while let Some((header, is_quoted)) = &mut self.header
            && let Some(byte) = bytes.split_off_first()
        {
            header.push(*byte);
            *is_quoted ^= *byte == b'"';
            if *byte == b'\n' && !*is_quoted {
                let header = std::mem::take(header);
                self.header = None;
                self.print_header(header).map_err(Error::Stdout)?;
            }
        }
        self.print_rows(bytes).map_err(Error::Stdout)
    }

    fn print_header(&mut self, mut header: Vec<u8>) -> io::Result<()> {
        self.missing_fields = 0;
        if let Some(common) = &self.common_header
            && let Some(count) = added_columns(&header, common)
        {
            self.missing_fields = count;
            header.clone_from(common);
        }

        if header != self.printed {
            self.writer.write_all(&header)?;
            self.printed = header;
        }
        Ok(())
    }

    fn print_rows(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.missing_fields == 0 {
            return self.writer.write_all(bytes);
        }

        let mut filled = Vec::with_capacity(bytes.len());
        for &byte in bytes {
            self.is_quoted ^= byte == b'"';
            if byte == b'\n' && !self.is_quoted {
                filled.resize(filled.len() + self.missing_fields, b',');
            }
            filled.push(byte);
        }
        self.writer.write_all(&filled)
    }

    fn buffer_parquet(&mut self, bytes: &[u8]) -> io::Result<()> {
        let (mut file, len) = match self.parquet.take() {
            Some(buffered) => buffered,
            None => (tempfile::tempfile()?, 0),
        };
        file.write_all(bytes)?;
        self.parquet = Some((file, len + bytes.len() as u64));
        Ok(())
    }

    /// Ends a part and flushes the destination. `name` is its path in the output. Folders such as `year=2026` in it add
    /// their columns to the rows of Parquet.
    ///
    /// # Errors
    /// Fails if the destination cannot be written, or the part is damaged.
    pub fn end_part(&mut self, name: &str) -> Result<(), Error> {
        self.header = header_of(self.format);
        if let Some((file, len)) = self.parquet.take() {
            let reading = ReadOptions::new(Format::Json, &Options::default());
            let read = move |out: &mut [u8], offset| file.read_exact_at(out, offset);
            let input_id = 0;
            let file = reading.open_parquet(input_id, &[name.into()], Arc::new(read), len)?;
            reading.load_parquet((input_id, name), &file, 0..len, &mut |rows| {
                self.writer.write_all(rows.chunk.bytes()).map_err(Error::Stdout)
            })?;
        }
        self.writer.flush().map_err(Error::Stdout)
    }
}

/// The initial value of `Printer::header` for a new part.
fn header_of(format: Option<OutputFormat>) -> Option<(Vec<u8>, bool)> {
    if format == Some(OutputFormat::Csv) { Some((Vec::new(), false)) } else { None }
}

/// Reads the header of a part of CSV, with its line end.
///
/// # Errors
/// Fails if the part cannot be read.
pub fn read_header(mut part: impl BufRead) -> io::Result<Vec<u8>> {
    let mut header = Vec::new();
    while part.read_until(b'\n', &mut header)? > 0 {
        let is_quoted = header.iter().fold(false, |is_quoted, byte| is_quoted ^ (*byte == b'"'));
        if !is_quoted {
            break;
        }
    }
    Ok(header)
}

/// The number of columns that the header `wider` has after those of `header`. `None` if it begins with other columns.
fn added_columns(header: &[u8], wider: &[u8]) -> Option<usize> {
    let added = wider.strip_prefix(header.strip_suffix(b"\n")?)?;
    if !added.starts_with(b",") {
        return None;
    }

    let unquoted_pieces = added.split(|byte| *byte == b'"').step_by(2);
    Some(unquoted_pieces.flatten().filter(|byte| **byte == b',').count())
}
