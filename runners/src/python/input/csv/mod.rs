//! Parses the blocks of a CSV input into rows. `header` knows the columns of a file. If the rows are needed as a batch,
//! `columns` builds it directly.

mod columns;
mod header;

use std::borrow::Cow;

use gristmill_engine::codec::charset::check_utf8;
use gristmill_engine::error::Message;
use gristmill_engine::format::chunk::{Csv, Table};
use gristmill_engine::row::{Batch, Value};
use gristmill_engine::runner::BadRecord;

use self::header::Header;
use super::partition::Partition;
use super::router::Router;
use super::rows::frame;
use super::views;
use crate::python::codec::pickle::Pickler;
use crate::python::frame::Down;
use crate::python::plan::{Read, Takes};

/// Turns the blocks of a task into frames.
pub(crate) struct CsvRows {
    csv: Csv,
    read: Read,
    header: Option<Header>,
    pub(crate) partition: Partition,
    /// Number of bad rows that may be skipped. One more fails the job, so reading stops there.
    skip: u64,
    /// Total size in bytes of the records that the task has read so far.
    bytes_read: usize,
    pub(crate) bad: Vec<BadRecord>,
}

impl CsvRows {
    pub(crate) fn new(csv: Csv, read: Read, skip: u64) -> Self {
        Self { csv, read, header: None, partition: Partition::default(), skip, bytes_read: 0, bad: Vec::new() }
    }

    /// Starts another file, whose first record is its header.
    pub(crate) fn next_input(&mut self) {
        self.header = None;
    }

    /// Parses the first record of a file, which takes `len` bytes of the input.
    fn push_header(
        &mut self,
        record: &[u8],
        len: usize,
        router: &mut Router,
        out: &mut Vec<u8>,
    ) -> Result<(), Message> {
        let table = Table::new(self.csv, record);
        let header = self.header.insert(Header::new(table, &self.read, &self.partition)?);

        let has_header = !header.table.names().is_some_and(|names| names.iter().all(Vec::is_empty));
        if has_header && let Some(census) = router.census() {
            census.rows(&[header.example()]);
        }

        // Pass on the header's columns, so that the output has them even if no row follows.
        let keeps_columns = router.is_direct() || (router.takes == Takes::Views && router.keeps_tables);
        if keeps_columns
            && takes_batches(&self.read, router)
            && let Some(batch) = header.with_empty_columns(&[])
        {
            let is_routed = route(&batch, &[], len, router, out)?;
            if is_routed {
                return Ok(());
            }
        }

        router.skip(len);
        Ok(())
    }

    /// Parses the task's next record and routes its rows. `record` excludes the length prefix of 4 bytes.
    pub(crate) fn push(&mut self, record: &[u8], router: &mut Router, out: &mut Vec<u8>) -> Result<(), Message> {
        let len = 4 + record.len();
        let bytes_read = self.bytes_read;
        self.bytes_read += len;
        let Some(header) = &self.header else {
            return self.push_header(record, len, router, out);
        };

        if let Some(inference) = &mut router.outlet.inference {
            header.infer(record, inference);
            router.skip(len);
            return Ok(());
        }

        let has_failed = self.bad.len() as u64 > self.skip;
        let is_utf8 = check_utf8(record).is_ok();
        if !has_failed
            && is_utf8
            && takes_batches(&self.read, router)
            && let Some((batch, offsets)) = header.batch(record)
        {
            let is_routed = route(&batch, &offsets, len, router, out)?;
            if is_routed {
                return Ok(());
            }
        }

        // If the router may accept typed rows, buffer the rows. Otherwise pickle each row immediately.
        let mut rows = Vec::new();
        let mut cells = Vec::new();
        let mut offsets = Vec::new();
        let mut content = Vec::new();
        let mut pickled = Pickler::new(&mut content);

        let has_names = header.table.names().is_some();
        let has_plain_cells = !self.read.has_column_options() && !header.has_partition;
        let may_pickle_texts = is_utf8 && has_plain_cells && !router.takes_values();
        let text_columns = if may_pickle_texts { header.table.names() } else { None };

        let row_at = |offset: usize| {
            let next_row = header.table.rows(&record[offset..]).nth(1);
            let end = next_row.map_or(record.len(), |(row_len, _)| offset + row_len);
            record[offset..end].trim_ascii_end()
        };

        let mut split = header.table.split(record);
        while let Some(offset) = split.next_row(&mut cells) {
            if self.bad.len() as u64 > self.skip {
                break;
            }

            if let Some(names) = text_columns
                && names.len() == cells.len()
            {
                offsets.push(offset as u32);
                pickle_texts(names, &cells, &mut pickled);
                continue;
            }

            let row = if !is_utf8 && let Err(error) = check_utf8(row_at(offset)) {
                Err(error.to_string())
            } else if header.is_shifted(&cells) {
                Err(format!("it has {} cells, but the header has {}", cells.len(), header.width))
            } else {
                cells.truncate(header.width);
                header.row(&mut cells)
            };
            match row {
                Ok(row) => {
                    offsets.push(offset as u32);
                    if router.takes_values() {
                        rows.push(row);
                    } else {
                        pickle(&row, &mut pickled)?;
                    }
                }
                Err(reason) => {
                    self.bad.push(BadRecord { at: bytes_read + offset, reason, record: row_at(offset).into() });
                }
            }
        }

        if router.takes_values() && has_names {
            if router.merges()
                && !rows.is_empty()
                && let Some(batch) = header.with_empty_columns(&rows)
            {
                let is_routed = router.parsed(&batch, len, out)?;
                if is_routed {
                    return Ok(());
                }
            }

            let is_routed = router.rows(&rows, len, out)?;
            if is_routed {
                return Ok(());
            }
        }

        for row in &rows {
            pickle(row, &mut pickled)?;
        }
        pickled.finish();
        frame(Down::Rows, Some(len), &offsets, router.frames_for_interpreter(), |out| out.extend_from_slice(&content));
        Ok(())
    }
}

/// Whether rows should be routed as a batch if they can be.
fn takes_batches(read: &Read, router: &mut Router) -> bool {
    let is_probe = router.census().is_some() || router.outlet.inference.is_some();
    if read.is_table && !is_probe {
        return router.takes_values() || router.takes == Takes::Views;
    }
    router.takes_values() && (router.merges() || router.outlet.totals.is_some())
}

/// Routes the batch of `len` bytes of input, whose rows begin at `offsets`. Returns `false` if the caller must route
/// its rows instead.
fn route(batch: &Batch, offsets: &[u32], len: usize, router: &mut Router, out: &mut Vec<u8>) -> Result<bool, Message> {
    if router.takes != Takes::Views {
        return router.parsed(batch, len, out);
    }

    let is_taken = router.take_batch(batch, out)?;
    if is_taken {
        router.skip(len);
        return Ok(true);
    }

    let reads = router.reads.clone();
    let as_arrow = false;
    let describe = |out: &mut Vec<u8>| views::describe(batch, reads.as_deref(), as_arrow, out);
    frame(Down::View, Some(len), offsets, router.frames_for_interpreter(), describe)?;
    Ok(true)
}

/// Fast path for a row with exactly one text cell per name: pickles it without building a `Value`.
fn pickle_texts(names: &[Vec<u8>], cells: &[Cow<'_, [u8]>], pickler: &mut Pickler<'_>) {
    pickler.next_row();
    pickler.begin_dict();
    for (name, cell) in names.iter().zip(cells) {
        pickler.name(name);
        pickler.text(cell);
    }
    pickler.end_dict();
}

fn pickle(row: &Value<'_>, pickler: &mut Pickler<'_>) -> Result<(), String> {
    pickler.next_row();
    pickler.value(row)
}
