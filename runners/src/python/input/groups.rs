//! Packs the input of a reducer into frames for the interpreter: collects the sorted records of a key into a group, and
//! splits a large group across several frames.
//!
//! In a join, a group has one list of values per source, called a side. It is sent as a tuple of these lists.

use gristmill_engine::runner::packed::Records;

use super::probe::KeyTypes;
use crate::python::codec::key;
use crate::python::codec::marshal::{begin, mark};
use crate::python::codec::values::Values;
use crate::python::frame::{self, CACHED, Down};

/// A group with more bytes of values than this is split across several frames.
const LARGE: usize = 4 << 20;

/// Collects records into groups.
#[derive(Default)]
pub(super) struct Groups {
    records: Records,
    /// The encoded key of the current group.
    key: Option<Vec<u8>>,
    /// The same key in marshal's format.
    marshalled: Vec<u8>,
    /// The values of the current group that were not sent yet.
    sides: Vec<Side>,
    /// Whether the current group is split across frames, and its first frame was already sent.
    is_large: bool,
    /// Complete groups for the next frame, and their number `n`.
    batch: Vec<u8>,
    n: usize,
    /// Whether the values of these groups come in runs.
    in_runs: bool,
    /// The source of the current group's first value.
    first_side: usize,
    pub(super) types: KeyTypes,
}

/// The values of a key from one source.
#[derive(Clone, Default)]
struct Side {
    values: Vec<u8>,
    runs: Vec<Run>,
}

/// A run of consecutive values: its end offset in `Side::values`, the number of values, and whether they are one
/// pickled list.
#[derive(Clone, Copy)]
struct Run {
    end: usize,
    n: usize,
    pickled: bool,
}

impl Side {
    fn add(&mut self, Values { n, pickled, bytes, .. }: Values<'_>) {
        self.values.extend_from_slice(bytes);

        // Plain values extend a plain run.
        let extended = self.runs.pop_if(|last| !last.pickled && !pickled);
        let earlier_values = extended.map_or(0, |run| run.n);
        self.runs.push(Run { end: self.values.len(), n: earlier_values + n, pickled });
    }

    /// Moves the values into `out`: as a list of runs if `in_runs` is set, or else as one flat list. A flat list
    /// requires that no run is pickled.
    fn take(&mut self, in_runs: bool, out: &mut Vec<u8>) {
        if in_runs || self.runs.is_empty() {
            begin(mark::LIST, self.runs.len(), out);
        }

        let mut start = 0;
        for run in self.runs.drain(..) {
            if !run.pickled {
                begin(mark::LIST, run.n, out);
            }
            out.extend_from_slice(&self.values[start..run.end]);
            start = run.end;
        }
        self.values.clear();
    }
}

/// Moves the values of all sides into `out`.
fn take(sides: &mut [Side], in_runs: bool, out: &mut Vec<u8>) {
    if sides.len() > 1 {
        begin(mark::TUPLE, sides.len(), out);
    }
    for side in sides {
        side.take(in_runs, out);
    }
}

impl Groups {
    /// `sides` is the number of sources: 1, or more for a join.
    pub(super) fn new(sides: usize) -> Self {
        Self { sides: vec![Side::default(); sides], ..Self::default() }
    }

    /// Adds packed records, and appends the frames that are complete. `None` if the records are damaged.
    pub(super) fn push(&mut self, bytes: &[u8], frames: &mut Vec<u8>) -> Option<()> {
        let mut records = std::mem::take(&mut self.records);
        let done = records.push_each(bytes, |key, value| self.add(key, value, frames).ok_or(()));
        self.records = records;
        done.ok()
    }

    /// Appends the last frames.
    pub(super) fn finish(&mut self, frames: &mut Vec<u8>) {
        self.close(frames);
        self.flush(frames);
    }

    fn add(&mut self, key: &[u8], value: &[u8], frames: &mut Vec<u8>) -> Option<()> {
        let value = Values::read(value)?;
        if self.key.as_deref() != Some(key) {
            self.close(frames);
            let current = self.key.get_or_insert_default();
            current.clear();
            current.extend_from_slice(key);
            self.marshalled.clear();
            self.first_side = value.side;
            match value.key {
                Some(key) => self.marshalled.extend_from_slice(key),
                None => key::decode(key, &mut self.marshalled)?,
            }
        }

        if self.sides.len() > 1 {
            let is_matched = value.side != self.first_side;
            self.types.add(value.side, &self.marshalled, is_matched);
        }

        self.sides.get_mut(value.side)?.add(value);
        let buffered_bytes: usize = self.sides.iter().map(|side| side.values.len()).sum();
        if buffered_bytes > LARGE {
            self.flush(frames);
            self.flush_large(frames);
        }
        Some(())
    }

    /// Appends a frame with the buffered values of a large group. The group's first frame also has the key.
    fn flush_large(&mut self, frames: &mut Vec<u8>) {
        let mut payload = Vec::new();
        if !self.is_large {
            begin(mark::TUPLE, 2, &mut payload);
            payload.extend_from_slice(&self.marshalled);
        }

        let in_runs = true;
        take(&mut self.sides, in_runs, &mut payload);

        let kind = if self.is_large { Down::MoreValues } else { Down::LargeGroup };
        frame::append(kind, &[&payload], frames);
        self.is_large = true;
    }

    /// Ends the current group.
    fn close(&mut self, frames: &mut Vec<u8>) {
        if self.key.is_none() {
            return;
        }

        if self.is_large {
            self.flush_large(frames);
            frame::append(Down::GroupEnd, &[], frames);
            self.is_large = false;
            return;
        }

        let in_runs = self.sides.iter().flat_map(|side| &side.runs).any(|run| run.pickled);
        if in_runs != self.in_runs || self.batch.len() > CACHED {
            self.flush(frames);
        }

        self.in_runs = in_runs;
        begin(mark::TUPLE, 2, &mut self.batch);
        self.batch.extend_from_slice(&self.marshalled);
        take(&mut self.sides, in_runs, &mut self.batch);
        self.n += 1;
    }

    /// Appends a frame with the complete groups.
    fn flush(&mut self, frames: &mut Vec<u8>) {
        if self.n > 0 {
            let mut head = Vec::new();
            begin(mark::LIST, self.n, &mut head);
            let kind = if self.in_runs { Down::GroupsInRuns } else { Down::Groups };
            frame::append(kind, &[&head, &self.batch], frames);
            self.batch.clear();
            self.n = 0;
        }
    }
}
