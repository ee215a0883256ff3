//! Runs native code that only maps. Each part is a run of consecutive units, which one thread maps and writes.

use std::cell::RefCell;

use super::Finished;
use super::outputs::{Outputs, Store};
use super::shared::Shared;
use crate::data::source::Loader;
use crate::error::Error;
use crate::map_only::MapChunk;
use crate::options::Phase;

impl Shared<'_> {
    /// Maps all input into parts.
    pub(crate) fn only_map(&self, store: &dyn Store, map: &MapChunk) -> Result<Finished, Error> {
        let outputs = &Outputs::open(store, self.parts)?;
        self.context.observer.phase(Phase::Map, self.source.known_bytes());
        let parts = self.complete(self.parts as usize, "map", &|part| {
            self.map_part(part, outputs, map)?;
            outputs.finish(part)
        })?;
        self.context.observer.phase(Phase::Commit, 1);
        self.finished(parts)
    }

    fn map_part(&self, part: usize, outputs: &Outputs<'_>, map: &MapChunk) -> Result<(), Error> {
        let failed = RefCell::new(None);
        let mut flush = |buf: &mut Vec<u8>| {
            if let Err(e) = outputs.append(part, buf) {
                failed.borrow_mut().get_or_insert(e);
            }
            buf.clear();
        };
        let (mut out, mut loader) = (self.output().flushing(&mut flush), Loader::default());
        let first_unit = |part: usize| self.source.units() * part as u64 / u64::from(self.parts);
        for unit in first_unit(part)..first_unit(part + 1) {
            self.map_unit(unit, &mut loader, &mut |loaded| {
                let before = out.records;
                map(&loaded.chunk, &mut out);
                out.tally.emitted = out.records - before;
                failed.take().map_or(Ok(std::mem::take(&mut out.tally)), Err)
            })?;
        }
        outputs.append(part, &out.buf)?;
        outputs.count(part, out.records)
    }
}
