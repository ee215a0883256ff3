//! Follows the rows of each input into the files of the output, for a table that records its inputs.
//!
//! A task ends its stored rows with a [`Trailer`]. The pass that finds the columns stops there, and a [`Tracer`] hides it
//! from the pass that writes the files.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};

use super::folders::Folders;
use crate::error::Error;
use crate::format::records;
use crate::output::side_files::{Content, SideFiles};
use crate::output::table::{Cursor, Origins, Ranges};
use crate::row::Batch;
use crate::scratch::Mapping;
use crate::sync::lock;

/// The first byte of a trailer. No other stored record begins with it.
const TRAILER: u8 = b'O';

/// Which inputs have given the output of a task.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Trailer {
    /// The task's inputs in order, in groups whose rows cannot be told apart.
    pub(crate) groups: Vec<Vec<String>>,
    /// The length of the output at the end of each group but the last.
    pub(crate) ends: Vec<u64>,
}

impl Trailer {
    pub(crate) fn to_record(&self) -> Vec<u8> {
        let mut record = Vec::new();
        let json = serde_json::json!(self).to_string();
        records::write_fields([&[TRAILER], json.as_bytes(), &[], &[]], &mut record);
        record
    }

    /// The trailer of a part, and the number of bytes before it.
    pub(super) fn of_part(bytes: &[u8]) -> Option<(Self, usize)> {
        let record = records::last(bytes);
        if record.first() != Some(&TRAILER) {
            return None;
        }

        let mut trailer = None;
        records::read(record, |record| {
            trailer = serde_json::from_slice(record.get(1..)?).ok();
            Some(())
        })?;
        Some((trailer?, bytes.len() - record.len()))
    }

    /// Appends the groups of a task whose output follows this many rows.
    pub(super) fn extend(&mut self, later: Self, rows: u64) {
        if !self.groups.is_empty() {
            self.ends.push(rows);
        }
        self.ends.extend(later.ends.iter().map(|end| end.saturating_add(rows)));
        self.groups.extend(later.groups);
    }

    /// The range of each group, by its position. The last range has no end.
    pub(crate) fn ranges(&self) -> Ranges {
        let mut ranges = Ranges::default();
        let mut start = 0;
        for (group, end) in (0..).zip(self.ends.iter().copied().chain([u64::MAX])) {
            ranges.push(group, end.saturating_sub(start));
            start = end;
        }
        ranges
    }
}

/// A part of stored rows, without its trailer.
struct Shortened {
    part: Arc<dyn Mapping>,
    len: usize,
}

impl Mapping for Shortened {
    fn bytes(&self) -> &[u8] {
        &self.part.bytes()[..self.len]
    }

    fn is_intact(&self) -> bool {
        self.part.is_intact()
    }

    fn release(&self, range: Range<usize>) {
        self.part.release(range);
    }
}

/// Passes the files of one part to the output, and notes the ranges of each.
pub(super) struct Tracer<'t> {
    trailer: Trailer,
    output: &'t dyn SideFiles,
    /// The ranges of each folder that no file has yet.
    unwritten: Mutex<BTreeMap<String, Cursor>>,
    written: Mutex<BTreeMap<String, Ranges>>,
}

impl<'t> Tracer<'t> {
    /// Returns the stored rows of a part, and a tracer if the part has a trailer.
    pub(super) fn of(part: Arc<dyn Mapping>, output: &'t dyn SideFiles) -> (Arc<dyn Mapping>, Option<Self>) {
        let Some((trailer, len)) = Trailer::of_part(part.bytes()) else { return (part, None) };
        let tracer = Self { trailer, output, unwritten: Mutex::default(), written: Mutex::default() };
        (Arc::new(Shortened { part, len }), Some(tracer))
    }

    /// Notes that the stored rows in `bytes` go to these folders.
    pub(super) fn divide(&self, bytes: &[u8], folders: &Folders) {
        if self.trailer.ends.is_empty() {
            return;
        }

        // No record has rows of two groups.
        let mut offsets = Vec::new();
        let mut records = each_record(bytes, 0..bytes.len());
        let mut rows = 0;
        let mut offset = 0;
        for end in &self.trailer.ends {
            while rows < *end
                && let Some((record, count)) = records.next()
            {
                rows += count;
                offset = record.end;
            }
            offsets.push(offset);
        }

        let mut unwritten = lock(&self.unwritten);
        for (folder, pieces) in folders {
            let mut ranges = Ranges::default();
            for (record, count) in pieces.iter().flat_map(|piece| each_record(bytes, piece.clone())) {
                let group = offsets.partition_point(|end| *end <= record.start);
                ranges.push(group as u64, count);
            }
            unwritten.insert(folder.clone(), ranges.cursor());
        }
    }

    /// Adds the report about all files to the output. `number` is that of the part.
    pub(super) fn finish(self, number: usize) -> Result<(), Error> {
        let parts = std::mem::take(&mut *lock(&self.written));
        Origins { groups: self.trailer.groups, parts }.write(number, self.output)
    }
}

impl SideFiles for Tracer<'_> {
    fn add(&self, name: &str, content: &mut Content<'_>) -> Result<(), Error> {
        let mut rows = 0;
        self.output.add(name, &mut |file| {
            let summary = content(file)?;
            rows = summary.map_or(0, |summary| summary.records);
            Ok(summary)
        })?;

        let folder = &name[..name.rfind('/').map_or(0, |slash| slash + 1)];
        let mut unwritten = lock(&self.unwritten);
        let cursor = unwritten.entry(folder.into()).or_insert_with(|| self.trailer.ranges().cursor());
        lock(&self.written).insert(name.into(), cursor.take(rows));
        Ok(())
    }
}

/// Number of rows in stored rows and batches.
pub(super) fn count_rows(bytes: &[u8]) -> u64 {
    each_record(bytes, 0..bytes.len()).map(|(_, rows)| rows).sum()
}

/// The position and the number of rows of each stored row or batch within a range of `bytes`.
fn each_record(bytes: &[u8], mut within: Range<usize>) -> impl Iterator<Item = (Range<usize>, u64)> + '_ {
    std::iter::from_fn(move || {
        let record = records::first(bytes.get(within.clone())?);
        if record.is_empty() {
            return None;
        }

        let start = within.start;
        within.start += record.len();
        let mut rows = 1;
        if Batch::is_stored(record) {
            records::read(record, |stored| {
                rows = Batch::of_stored(stored).ok()?.len() as u64;
                Some(())
            })?;
        }
        Some((start..within.start, rows))
    })
}
