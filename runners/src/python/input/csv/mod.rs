//! Parses the blocks of a CSV input into rows. `header` knows the columns of a file. If the rows are needed as a batch,
//! `columns` builds it directly.

mod columns;
mod header;

use std::borrow::Cow;

use std::sync::LazyLock;

use gristmill_engine::error::Advice;
use gristmill_engine::format::chunk::{Csv, Table};
use gristmill_engine::row::{Batch, Value};
use gristmill_engine::runner::BadRecord;

use self::header::Header;
use super::router::Router;
use super::rows::frame;
use super::views;
use crate::python::codec::pickle::Pickler;
use crate::python::frame::Down;
use crate::python::plan::{Read, Takes};

static LOST_CELLS: LazyLock<String> = LazyLock::new(|| {
    let loss = "a CSV input has cells under names that its header repeats or leaves empty, and each row keeps only the \
                last of them";
    format!("{loss}; {}", Advice::NameColumnsOnce)
});

/// Turns the blocks of a task into frames.
pub(crate) struct CsvRows {
    csv: Csv,
    read: Read,
    header: Option<Header>,
    /// Number of bad rows that may be skipped. One more fails the job, so reading stops there.
    skip: u64,
    /// Total size in bytes of the records that the task has read so far.
    bytes_read: usize,
    pub(crate) bad: Vec<BadRecord>,
    /// A note for the user.
    pub(crate) note: Option<&'static str>,
}

impl CsvRows {
    pub(crate) fn new(csv: Csv, read: Read, skip: u64) -> Self {
        Self { csv, read, header: None, skip, bytes_read: 0, bad: Vec::new(), note: None }
    }

    /// Starts another file, whose first record is its header.
    pub(crate) fn next_input(&mut self) {
        self.header = None;
    }

    /// Parses the first record of a file, which takes `len` bytes of the input.
    fn push_header(&mut self, record: &[u8], len: usize, router: &mut Router, out: &mut Vec<u8>) -> Result<(), String> {
        let table = Table::new(self.csv, record);
        let header = self.header.insert(Header::new(table, &self.read)?);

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
    pub(crate) fn push(&mut self, record: &[u8], router: &mut Router, out: &mut Vec<u8>) -> Result<(), String> {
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
        if !has_failed
            && takes_batches(&self.read, router)
            && let Some((batch, offsets)) = header.batch(record)
        {
            let is_routed = route(&batch, &offsets, len, router, out)?;
            if is_routed {
                return Ok(());
            }
        }

        // If the router may accept typed rows, buffer the rows and their surplus cells. Otherwise pickle each row
        // immediately.
        let mut rows = Vec::new();
        let mut held_surplus = Vec::new();
        let mut cells = Vec::new();
        let mut offsets = Vec::new();
        let mut content = Vec::new();
        let mut pickled = Pickler::new(&mut content);

        let has_names = header.table.names().is_some();
        let Header { width, is_strict, .. } = *header;
        let text_columns = if is_strict || router.takes_values() { None } else { header.table.names() };

        let mut split = header.table.split(record);
        while let Some(offset) = split.next_row(&mut cells) {
            if self.bad.len() as u64 > self.skip {
                break;
            }

            let is_lost = |(first, later): &(usize, usize)| {
                let Some(cell) = cells.get(*first) else { return false };
                !cell.is_empty() && cells.get(*later) != Some(cell)
            };
            if header.duplicates.iter().any(is_lost) {
                self.note.get_or_insert(LOST_CELLS.as_str());
            }

            if let Some(names) = text_columns
                && names.len() == cells.len()
            {
                offsets.push(offset as u32);
                pickle_texts(names, &cells, &mut pickled);
                continue;
            }

            let is_rejected = is_strict && header.is_shifted(&cells);
            let surplus = cells.split_off(width.min(cells.len()));
            let row = if is_rejected {
                Err(format!("it has {} cells, but the header has {width}", width + surplus.len()))
            } else {
                header.row(&mut cells)
            };
            match row {
                Ok(row) => {
                    offsets.push(offset as u32);
                    let surplus = if is_strict { Vec::new() } else { surplus };
                    if router.takes_values() {
                        rows.push(row);
                        held_surplus.push(surplus);
                    } else {
                        pickle(&row, &surplus, &mut pickled)?;
                    }
                }
                Err(reason) => {
                    let next_row = header.table.rows(&record[offset..]).nth(1);
                    let end = next_row.map_or(record.len(), |(row_len, _)| offset + row_len);
                    self.bad.push(BadRecord {
                        at: bytes_read + offset,
                        reason,
                        record: record[offset..end].trim_ascii_end().into(),
                    });
                }
            }
        }

        let has_surplus = held_surplus.iter().any(|surplus| !surplus.is_empty());
        let fit_the_header = has_names && header.duplicates.is_empty() && !has_surplus;
        let is_text = || {
            str::from_utf8(record).is_ok() && header.columns.iter().all(|column| str::from_utf8(&column.name).is_ok())
        };
        if router.takes_values() && fit_the_header && is_text() {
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

        for (row, surplus) in rows.iter().zip(&held_surplus) {
            pickle(row, surplus, &mut pickled)?;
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
fn route(batch: &Batch, offsets: &[u32], len: usize, router: &mut Router, out: &mut Vec<u8>) -> Result<bool, String> {
    if router.takes != Takes::Views {
        return router.parsed(batch, len, out);
    }

    router.held.push(batch);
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

/// Appends a row. As with `csv.DictReader`, surplus cells form a list under the key `None`.
fn pickle(row: &Value<'_>, surplus: &[Cow<'_, [u8]>], pickler: &mut Pickler<'_>) -> Result<(), String> {
    pickler.next_row();
    pickler.value(row)?;
    if !surplus.is_empty() {
        pickler.none();
        let texts = surplus.iter().map(|cell| Value::text(cell)).collect();
        pickler.value(&Value::List(texts))?;
        pickler.set_item();
    }
    Ok(())
}
