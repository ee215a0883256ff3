//! Runs map-only jobs of native code. Each part holds the output of consecutive input units. It is written in pieces,
//! and each piece is written by one thread.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use super::Finished;
use super::outputs::{Outputs, Store};
use super::shared::Shared;
use crate::app::{Chunk, Output};
use crate::error::Error;
use crate::input::load::Loader;
use crate::output::commit::part_name;
use crate::report::Phase;
use crate::scratch::Spool;
use crate::sync::lock;

/// Appends bytes to a piece. The last call passes the piece's number of records.
type WritePiece<'w> = dyn FnMut(Vec<u8>, Option<u64>) -> Result<(), Error> + 'w;

/// A map function that writes the output records for one chunk of input.
pub(crate) type MapChunk = dyn Fn(&Chunk<'_>, &mut Output<'_>) + Send + Sync;

/// Consecutive units of input, whose output is piece `number` of a part.
#[derive(Clone)]
struct Piece {
    part: usize,
    number: usize,
    units: Range<u64>,
}

impl Shared<'_> {
    /// Maps all input into parts. With `shares_parts`, each unit is a piece, and its output is buffered until the
    /// earlier pieces are written. The buffers share a quarter of the memory equally, and overflow to scratch. Without
    /// `shares_parts`, each part is a single piece.
    pub(crate) fn map_only(&self, store: &dyn Store, map: &MapChunk, shares_parts: bool) -> Result<Finished, Error> {
        let outputs = &Outputs::open(store, self.parts)?;
        self.context.observer.phase(Phase::Map, self.source.known_bytes());
        let first_unit = |part: usize| self.source.units() * part as u64 / u64::from(self.parts);
        let mut pieces = Vec::new();

        for part in 0..self.parts as usize {
            let units = first_unit(part)..first_unit(part + 1);
            let ranges = if shares_parts { units.map(|unit| unit..unit + 1).collect() } else { vec![units] };
            outputs.expect(part, ranges.len())?;
            for (number, units) in ranges.into_iter().enumerate() {
                pieces.push(Piece { part, number, units });
            }
        }

        let bytes_per_piece = self.options.memory as usize / 4 / pieces.len().max(1);
        let overflows = Mutex::new(BTreeMap::new());
        let spilled = Arc::<AtomicU64>::default();
        let place = |i: usize| part_name(pieces[i].part, None);
        self.each(self.context.exec, pieces.len(), "map", &place, &|i| {
            let Piece { part, number, units } = pieces[i].clone();
            let mut room = if number == 0 { usize::MAX } else { bytes_per_piece };
            let memory_limit = 0;
            let mut overflow = Spool::new(self.runs.scratch.clone(), memory_limit, spilled.clone());
            let mut unsubmitted_records = None;
            self.map_piece(units, map, &mut |bytes, records| {
                if overflow.len() == 0 && bytes.len() <= room {
                    room -= bytes.len();
                    return outputs.submit(part, number, bytes, records, &self.spare);
                }
                unsubmitted_records = records;
                overflow.write(&bytes)?;
                self.spare.put(bytes);
                Ok(())
            })?;

            if let Some(records) = unsubmitted_records {
                lock(&overflows).insert((part, number), (overflow, records));
            }
            Ok(())
        })?;

        let overflows = std::mem::take(&mut *lock(&overflows));
        for ((part, number), (overflow, records)) in overflows {
            overflow.blocks(|block| outputs.submit(part, number, block.to_vec(), None, &self.spare))?;
            outputs.submit(part, number, Vec::new(), Some(records), &self.spare)?;
        }

        self.context.observer.phase(Phase::Commit, 1);
        let parts = (0..self.parts as usize).map(|part| outputs.finish(part));
        let summaries = parts.collect::<Result<_, _>>()?;
        let mut finished = self.finished(summaries)?;
        finished.report.spilled_bytes += spilled.load(Ordering::Relaxed);
        Ok(finished)
    }

    fn map_piece(&self, units: Range<u64>, map: &MapChunk, write: &mut WritePiece<'_>) -> Result<(), Error> {
        let failed = RefCell::new(None);
        let mut flush = |buf: &mut Vec<u8>| {
            let bytes = std::mem::take(buf);
            if let Err(e) = write(bytes, None) {
                failed.borrow_mut().get_or_insert(e);
            }
            *buf = self.spare.get();
        };
        let mut out = self.output().flushing(&mut flush);
        let mut loader = Loader::default();

        for unit in units {
            self.map_unit(unit, &mut loader, &mut |loaded| {
                let before = out.records;
                map(&loaded.chunk, &mut out);
                out.tally.emitted = out.records - before;

                let tally = std::mem::take(&mut out.tally);
                match failed.take() {
                    Some(e) => Err(e),
                    None => Ok(tally),
                }
            })?;
        }

        let rest = std::mem::take(&mut out.buf);
        let records = out.records;
        drop(out);
        write(rest, Some(records))
    }
}
