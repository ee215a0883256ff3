//! Reads the records of a dataset for a mapper: pairs, batches, blocks, or totals.

use gristmill_engine::error::Message;
use gristmill_engine::format::records;
use gristmill_engine::order::{Block, Piece};
use gristmill_engine::row::Batch;
use gristmill_engine::totals::{Finished, Results};

use super::probe::Probe;
use super::router::Router;
use crate::python::codec::marshal::{begin, mark};
use crate::python::codec::pairs::{self, DAMAGED};
use crate::python::codec::tags;
use crate::python::frame::{self, BATCH, CACHED, Down};
use crate::python::plan::Takes;

#[derive(Default)]
pub(crate) struct DatasetRows {
    reader: records::Reader,
    /// The lookup of a broadcast join.
    pub(crate) probe: Option<Probe>,
    /// The pairs of the next frame, and their number.
    pairs: Vec<u8>,
    pair_count: usize,
    /// Set if the dataset holds totals.
    results: Option<Results>,
}

impl DatasetRows {
    pub(crate) fn new(probe: Option<Probe>) -> Self {
        Self { probe, ..Self::default() }
    }

    pub(crate) fn of_totals(results: Results) -> Self {
        Self { results: Some(results), ..Self::default() }
    }

    /// Returns how many bytes were consumed. A join returns early once it has produced `BATCH` bytes of frames, because
    /// a single pair may have many matches.
    pub(crate) fn push(&mut self, bytes: &[u8], router: &mut Router, out: &mut Vec<u8>) -> Result<usize, Message> {
        let mut taken = 0;
        let mut prefetched = 0;
        let before = router.frames.len();
        let mut reader = std::mem::take(&mut self.reader);
        let mut failure = None;

        while taken < bytes.len() && router.frames.len() < before + BATCH {
            if let Some(probe) = &mut self.probe
                && taken >= prefetched
            {
                prefetched += probe.look_ahead(&bytes[taken..]);
            }
            let block = if self.probe.is_some() { records::first(&bytes[taken..]) } else { bytes };
            let read = reader.push(block, |record| {
                let added = self.add(record, router, out);
                added.map_err(|reason| failure = Some(reason)).ok()
            });
            if read.is_none() {
                return Err(failure.unwrap_or_else(|| DAMAGED.into()));
            }
            taken += block.len();
        }

        self.reader = reader;
        Ok(taken)
    }

    #[inline]
    pub(super) fn add(&mut self, record: &[u8], router: &mut Router, out: &mut Vec<u8>) -> Result<(), Message> {
        if let Some(results) = &mut self.results {
            results.push(record)?;
            return if results.is_full() { self.flush_results(router, out) } else { Ok(()) };
        }

        if Batch::is_stored(record) {
            self.add_batch(&Batch::of_stored(record)?, router, out)
        } else if Block::is_stored(record) {
            self.add_block(&Block::read(record)?, router, out)
        } else {
            self.add_pair(record, router, out)
        }
    }

    fn add_batch(&mut self, batch: &Batch, router: &mut Router, out: &mut Vec<u8>) -> Result<(), Message> {
        self.flush_pairs(router, out)?;
        router.batch(batch, out)
    }

    pub(super) fn add_block(&mut self, block: &Block, router: &mut Router, out: &mut Vec<u8>) -> Result<(), Message> {
        let sends_batches = self.probe.is_none() && matches!(router.takes, Takes::Rows | Takes::Tables);
        if sends_batches
            && let Some(batch) = block.whole_batch()
            && !batch.shares_values()
            && !batch.has_objects()
        {
            return self.add_groups(batch, block.marks(), router, out);
        }

        let mut start = 0;
        for end in block.marks() {
            self.add_pieces(block.pieces(start..*end, router.merges())?, router, out)?;
            self.add_pair(pairs::KEY_MARK, router, out)?;
            start = *end;
        }
        self.add_pieces(block.pieces(start..block.row_count(), router.merges())?, router, out)
    }

    /// Sends one batch for all its groups, which begin at the rows `marks`. A batch for each small group would take much
    /// longer to build and parse than its few rows.
    fn add_groups(
        &mut self,
        batch: &Batch,
        mut marks: &[usize],
        router: &mut Router,
        out: &mut Vec<u8>,
    ) -> Result<(), Message> {
        if let [0, later_marks @ ..] = marks {
            self.add_pair(pairs::KEY_MARK, router, out)?;
            marks = later_marks;
        }

        // The interpreter applies marks to the next batch that it gets, so send all earlier rows first.
        self.flush_pairs(router, out)?;
        if !marks.is_empty() {
            let rows: Vec<_> = marks.iter().flat_map(|row| (*row as u32).to_le_bytes()).collect();
            frame::append(Down::Marks, &[&rows], router.frames_for_interpreter());
        }
        router.batch(batch, out)
    }

    fn add_pieces(&mut self, pieces: Vec<Piece<'_>>, router: &mut Router, out: &mut Vec<u8>) -> Result<(), Message> {
        pieces.into_iter().try_for_each(|piece| match piece {
            Piece::Batch(batch) => self.add_batch(&batch, router, out),
            Piece::Record(pair) => self.add_pair(pair, router, out),
        })
    }

    #[inline]
    fn add_pair(&mut self, record: &[u8], router: &mut Router, out: &mut Vec<u8>) -> Result<(), Message> {
        let (key, value) = pairs::split(record).ok_or(DAMAGED)?;
        match &mut self.probe {
            Some(probe) => {
                let is_kept = probe.join(key, value, &mut self.pairs);
                if is_kept {
                    self.pair_count += 1;
                }
            }
            None => {
                self.pairs.extend_from_slice(record);
                self.pair_count += 1;
            }
        }

        let frame_size = if router.is_bypassing() { BATCH } else { CACHED };
        if self.pairs.len() >= frame_size {
            self.flush_pairs(router, out)?;
        }
        Ok(())
    }

    fn flush_pairs(&mut self, router: &mut Router, out: &mut Vec<u8>) -> Result<(), Message> {
        let mut needs_interpreter = self.pair_count > 0;
        if needs_interpreter && self.probe.is_none() {
            let is_taken = router.take_pairs(&self.pairs, out)?;
            needs_interpreter = !is_taken;
        }

        if needs_interpreter {
            let mut head = Vec::new();
            let (kind, items_per_pair) = if self.probe.is_some() { (Down::Matches, 3) } else { (Down::Pairs, 2) };
            begin(mark::LIST, items_per_pair * self.pair_count, &mut head);
            frame::append(kind, &[&head, &self.pairs], router.frames_for_interpreter());
        }
        self.pairs.clear();
        self.pair_count = 0;
        Ok(())
    }

    /// Routes the totals so far. Without any, it passes on their columns.
    fn flush_results(&mut self, router: &mut Router, out: &mut Vec<u8>) -> Result<(), Message> {
        let Some(results) = &mut self.results else { return Ok(()) };
        match results.finished()? {
            Finished::Batch(batch) => router.batch(&batch, out)?,
            Finished::Rows(rows) => {
                for row in &rows {
                    self.pairs.push(mark::NONE);
                    tags::write(row, mark::LIST, &mut self.pairs);
                }
                self.pair_count += rows.len();
            }
        }

        results.clear();
        self.flush_pairs(router, out)
    }

    /// Flushes the buffered records. Fails if the dataset ends in the middle of a record.
    pub(crate) fn finish(&mut self, router: &mut Router, out: &mut Vec<u8>) -> Result<(), Message> {
        if !self.reader.is_complete() {
            return Err(DAMAGED.into());
        }
        self.flush_results(router, out)?;
        self.flush_pairs(router, out)
    }
}
