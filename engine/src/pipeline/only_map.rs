//! Runs native code that only maps. Each part is a run of consecutive units, and is written in pieces, each by one thread.

use std::cell::RefCell;
use std::ops::Range;

use super::Finished;
use super::outputs::{Outputs, Store};
use super::shared::Shared;
use crate::data::commit::part_name;
use crate::data::source::Loader;
use crate::error::Error;
use crate::map_only::MapChunk;
use crate::options::Phase;

impl Shared<'_> {
    /// Maps all input into parts. With `shares_parts`, each unit is a piece, whose output waits in memory for those before
    /// it. Otherwise a part is one piece.
    pub(crate) fn only_map(&self, store: &dyn Store, map: &MapChunk, shares_parts: bool) -> Result<Finished, Error> {
        let outputs = &Outputs::open(store, self.parts)?;
        self.context.observer.phase(Phase::Map, self.source.known_bytes());
        let first_unit = |part: usize| self.source.units() * part as u64 / u64::from(self.parts);
        let mut pieces: Vec<((usize, usize), Range<u64>)> = Vec::new();
        for part in 0..self.parts as usize {
            let units = first_unit(part)..first_unit(part + 1);
            let own = if shares_parts { Vec::from_iter(units.map(|unit| unit..unit + 1)) } else { vec![units] };
            outputs.expect(part, own.len())?;
            pieces.extend(own.into_iter().enumerate().map(|(piece, units)| ((part, piece), units)));
        }
        self.each((self.context.exec, pieces.len()), "map", &|i| part_name(pieces[i].0.0, None), &|i| {
            self.map_piece(pieces[i].0, pieces[i].1.clone(), outputs, map)
        })?;
        self.context.observer.phase(Phase::Commit, 1);
        self.finished((0..self.parts as usize).map(|part| outputs.finish(part)).collect::<Result<_, _>>()?)
    }

    fn map_piece(
        &self,
        at: (usize, usize),
        units: Range<u64>,
        outputs: &Outputs<'_>,
        map: &MapChunk,
    ) -> Result<(), Error> {
        let failed = RefCell::new(None);
        let mut flush = |buf: &mut Vec<u8>| {
            if let Err(e) = outputs.submit(at, std::mem::take(buf), None, &self.spare) {
                failed.borrow_mut().get_or_insert(e);
            }
            *buf = self.spare.get();
        };
        let (mut out, mut loader) = (self.output().flushing(&mut flush), Loader::default());
        for unit in units {
            self.map_unit(unit, &mut loader, &mut |loaded| {
                let before = out.records;
                map(&loaded.chunk, &mut out);
                out.tally.emitted = out.records - before;
                failed.take().map_or(Ok(std::mem::take(&mut out.tally)), Err)
            })?;
        }
        outputs.submit(at, std::mem::take(&mut out.buf), Some(out.records), &self.spare)
    }
}
