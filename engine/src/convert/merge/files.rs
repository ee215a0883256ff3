//! Writes the rows of several parts, in order, as one part of the same format and codec.

use std::io::{self, Write};
use std::sync::atomic::Ordering;

use crate::error::Error;
use crate::job::Context;
use crate::output::side_files::SideFiles;
use crate::output::table::stored::{Text, WriteRows, begin_parquet, write_part};
use crate::row::ReadAt;
use crate::row::columns::Columns;
use crate::row::parquet::Reader;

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

    fn text(&self) -> Result<Text, Error> {
        (self.open)().and_then(|read| Text::open(&self.name, read, self.len)).map_err(|e| self.unreadable(e))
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
    /// Writes one file, with the table's columns and their types.
    pub(super) fn write_parquet(&self, columns: &Columns) -> Result<(), Error> {
        let Some(first) = self.parts.first() else { return Ok(()) };
        let first = first.parquet()?;
        let name = (self.name)(0);

        self.add_file(&name, &mut |file| {
            let mut writer = begin_parquet(&name, columns, &first, file)?;
            let mut rows = 0;
            for part in self.parts {
                let unreadable = |e| io::Error::other(part.unreadable(e));
                let reader = part.parquet().map_err(io::Error::other)?;
                for batch in reader.groups(0..part.len).iter().flat_map(|group| reader.batches(group)) {
                    let batch = batch.map_err(unreadable)?;
                    let fitted = writer.layout().fit(&batch).map_err(|(_, why)| unreadable(io::Error::other(why)))?;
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
    pub(super) fn write_text(&self) -> Result<(), Error> {
        let mut parts = self.parts;
        let mut number = 0;
        while let Some(first) = parts.first() {
            let header = first.text()?.header;
            self.add_file(&(self.name)(number), &mut |file| {
                file.write_all(&header)?;
                let mut rows = 0;
                while let Some((part, later)) = parts.split_first() {
                    let mut text = part.text().map_err(io::Error::other)?;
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
    fn add_file(&self, name: &str, write: &mut WriteRows<'_>) -> Result<(), Error> {
        let mut read_failure = None;
        let added = self.output.add(name, &mut |file| {
            let written = write_part(name, file, write);
            written.map(Some).map_err(|e| match e.downcast() {
                Ok(cause) => crate::convert::parts::save_error(cause, &mut read_failure),
                Err(e) => e,
            })
        });
        read_failure.map_or(added, Err)
    }
}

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
