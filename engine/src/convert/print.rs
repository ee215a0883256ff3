//! Prints all parts of an output as one text stream. CSV is printed with a single header, and Parquet as JSON Lines.
//!
//! The header of a later CSV part is printed only if it differs from the previous header, for example because the table
//! has gained columns.

#![expect(clippy::disallowed_types, reason = "a part is buffered in a temporary file")]

use std::fs::File;
use std::io::{self, Write};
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
    /// A temporary file with the current Parquet part, and its length. The part is buffered because Parquet is read
    /// from its end.
    parquet: Option<(File, u64)>,
}

impl<W: Write> Printer<W> {
    /// Creates a printer for parts of `format`. If that is `None`, parts are printed unchanged.
    pub fn new(writer: W, format: Option<OutputFormat>) -> Self {
        Self { writer, format, header: header_of(format), printed: Vec::new(), parquet: None }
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
                if *header != self.printed {
                    self.writer.write_all(header).map_err(Error::Stdout)?;
                    self.printed = std::mem::take(header);
                }
                self.header = None;
            }
        }
        self.writer.write_all(bytes).map_err(Error::Stdout)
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

    /// Ends a part and flushes the destination. `name` identifies the part in errors.
    ///
    /// # Errors
    /// Fails if the destination cannot be written, or the part is damaged.
    pub fn end_part(&mut self, name: &str) -> Result<(), Error> {
        self.header = header_of(self.format);
        if let Some((file, len)) = self.parquet.take() {
            let reading = ReadOptions::new(Format::Json, &Options::default());
            let read = move |out: &mut [u8], offset| file.read_exact_at(out, offset);
            // Pass only the file name, because folder names such as `year=2026` would add partition columns.
            let file_name = name.rsplit('/').next().unwrap_or(name);
            let input_id = 0;
            let file = reading.open_parquet(input_id, &[file_name.into()], Arc::new(read), len)?;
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
