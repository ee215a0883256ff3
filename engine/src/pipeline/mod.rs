//! Runs an app over an input source and writes finished parts. All jobs run here: native apps and user code, local jobs
//! and the tasks of a cluster.
//!
//! [`Pipeline::run`] is the driver. Its callers pass an [`InputSource`] to read from and a [`Store`] to write parts to:
//!
//! | caller | source | store |
//! |---|---|---|
//! | `job::local` | files | a folder or standard output |
//! | `task::map` | byte ranges of objects | a file of segments |
//! | `task::reduce` | none, as segments are runs already | the file of a part |
//! | `runner` | mappers, which read one of the above | reducers, which write to one of the above |
//!
//! Each thread maps spans of the input into its own table or sort buffer, and spills it when memory is short. If
//! nothing was spilled, keys are grouped in memory; else the remaining tables are spilled too and all runs are merged.
//! `map_only` is the driver for native code without a shuffle. `any_app` erases the app's type, so that the drivers are
//! compiled only once.

mod any_app;
mod bad;
mod map_only;
mod outputs;
mod reduce;
pub(crate) mod seen;
mod shared;
mod sorting;
mod survey;
mod tables;

use std::sync::Arc;

use crate::app::Shuffle;
use crate::error::Error;
use crate::input::source::InputSource;
use crate::knob;
use crate::options::{MAX_PARTS, MIN_MEMORY, Options};
use crate::output::PartSummary;
use crate::report::{Context, Phase, Report};
use crate::row::Rows;
use crate::scratch::Scratch;
use crate::stats::MAX_BAD;
pub(crate) use any_app::AnyApp;
pub(crate) use bad::error_of as bad_record_error;
pub(crate) use map_only::MapChunk;
use outputs::Outputs;
pub(crate) use outputs::{Store, write_error};
pub(crate) use shared::Shared;
pub(crate) use survey::splitters;

/// Bytes of input per part, if the user sets no number of parts. It does not depend on the number of threads, so that
/// the parts are the same on every machine.
const PART_BYTES: u64 = 128 << 20;
/// Data beyond this many bytes is spilled even if memory is available. In-memory grouping indexes items with 32 bits,
/// and the smallest item takes 16 bytes, so the limit must stay below 64 GiB.
const MAX_IN_MEMORY: u64 = 60 << 30;
/// Beyond this many parts, a larger input makes the parts larger instead of adding parts, until each has
/// [`LARGE_PART_BYTES`] of input.
const MANY_PARTS: u64 = 256;
const LARGE_PART_BYTES: u64 = 256 << 20;
/// Upper limit for the number of parts that the engine chooses itself. A local job keeps all parts open, and some
/// systems allow a process only 4,096 files.
const MAX_CHOSEN_PARTS: u64 = 3_800;

/// One run of an app over its input.
pub(crate) struct Pipeline<'r> {
    app: &'r dyn AnyApp,
    /// Combine values but do not reduce them: a cluster's reduce tasks do that.
    combines_only: bool,
    pub(crate) shared: Shared<'r>,
}

/// The result of a run whose parts are complete.
pub(crate) struct Finished {
    pub(crate) report: Report,
    /// The skipped bad records, one per line, in input order.
    pub(crate) bad: Vec<u8>,
}

pub(crate) fn check(app: &dyn AnyApp, options: &Options) -> Result<(), Error> {
    if let Some(reducers) = options.reducers {
        if reducers > 1 && app.top().is_some() {
            return Err(Error::Usage("this app writes its top records to a single part; leave --reducers out".into()));
        }
        if reducers == 0 || reducers > MAX_PARTS {
            return Err(Error::Usage(format!("the number of reducers must be 1 to {MAX_PARTS}, not {reducers}")));
        }
    }

    if options.memory < MIN_MEMORY {
        return Err(Error::Usage(format!("a job needs at least {} MiB of memory", MIN_MEMORY >> 20)));
    }
    check_skipping(options)
}

pub(crate) fn check_skipping(options: &Options) -> Result<(), Error> {
    let requested = options.skip_bad_records;
    if requested > MAX_BAD as u64 {
        return Err(Error::Usage(format!("at most {MAX_BAD} bad records can be skipped, not {requested}")));
    }
    Ok(())
}

pub(crate) fn parts(app: &dyn AnyApp, options: &Options, bytes: u64) -> u32 {
    if app.top().is_some() {
        return 1;
    }

    let part_bytes = knob!(PART_BYTES, input / 4);
    options.reducers.unwrap_or_else(|| parts_by_size(bytes, part_bytes))
}

/// Bytes of input per map task or per part, for an input of `total` bytes. It does not depend on the machine,
/// so that code which keeps state within a task gives the same result everywhere.
pub(crate) fn even_share(total: u64) -> u64 {
    const WANTED_TASKS: u64 = 32;
    const MIN_BYTES: u64 = 4 << 20;
    const MAX_BYTES: u64 = 64 << 20;
    (total / WANTED_TASKS).clamp(MIN_BYTES, MAX_BYTES)
}

/// Number of parts for an input of this size, if each should have about `part_bytes` bytes of it.
pub(crate) fn parts_by_size(bytes: u64, part_bytes: u64) -> u32 {
    let preferred = bytes.div_ceil(part_bytes).min(knob!(MANY_PARTS, 2, 4));
    let required = bytes.div_ceil(LARGE_PART_BYTES);
    preferred.max(required).clamp(1, MAX_CHOSEN_PARTS) as u32
}

/// Whether memory-mapped input is released after use, and whether it stays mapped.
pub(crate) struct MappingPolicy {
    /// Whether to return the input's pages to the system once they have been read.
    pub(crate) release: bool,
    /// Whether to keep the input mapped, so that references into it stay valid.
    pub(crate) pin: bool,
}

impl MappingPolicy {
    pub(crate) fn new(app: &dyn AnyApp, mapped: u64, options: &Options) -> Self {
        // Release pages only if the input exceeds a quarter of the memory limit.
        let release = mapped > options.memory / 4;
        let values_can_refer = app.values_refer() && mapped <= options.memory / 3;
        let pin = app.shuffle() == Shuffle::Sort || values_can_refer;
        Self { release, pin }
    }
}

impl<'r> Pipeline<'r> {
    pub(crate) fn new(
        app: &'r dyn AnyApp,
        options: &'r Options,
        context: &'r Context<'r>,
        source: &'r dyn InputSource,
        parts: u32,
        scratch: Arc<dyn Scratch>,
    ) -> Self {
        Self { app, combines_only: false, shared: Shared::new(options, context, source, parts, app.top(), scratch) }
    }

    /// Configures the pipeline as a map task of a cluster's job. Pairs are combined but not reduced, and the limit on
    /// bad records is left to the job. A sorting app divides its keys among parts by `splitters`, instead of by its own
    /// sample.
    pub(crate) fn of_map_task(mut self, splitters: &'r [Vec<u8>]) -> Self {
        self.combines_only = true;
        self.shared.splitters = Some(splitters);
        self.shared.top = None;
        self.of_task()
    }

    /// Makes this a task of a cluster's job. The job then enforces the limit on bad records, not the task.
    pub(crate) fn of_task(self) -> Self {
        Self { shared: self.shared.of_task(), ..self }
    }

    /// Makes the app write rows in place of text, if the job asks for them.
    pub(crate) fn with_rows(mut self, rows: &Rows) -> Self {
        self.shared.columns = if rows.writes { Some(self.app.columns()) } else { None };
        self
    }

    /// Maps all input and reduces the result into parts.
    pub(crate) fn run(&self, store: &dyn Store) -> Result<Finished, Error> {
        let outputs = &Outputs::open(store, self.shared.parts)?;
        self.shared.context.observer.phase(Phase::Map, self.shared.source.known_bytes());
        self.app.run(self, outputs)?;
        self.shared.source.check_pinned()?;
        let parts = self.shared.complete(self.shared.parts as usize, "reduce", &|part| outputs.finish(part))?;
        self.shared.context.observer.phase(Phase::Commit, 1);
        self.shared.finished(parts)
    }

    /// Writes one part for each unit of the source, for map-only jobs. `write(n)` writes the part of unit `n`.
    pub(crate) fn run_units(
        &self,
        write: &(dyn Fn(usize) -> Result<PartSummary, Error> + Sync),
    ) -> Result<Finished, Error> {
        let parts = self.map_units(write)?;
        self.shared.context.observer.phase(Phase::Commit, 1);
        self.shared.finished(parts)
    }

    /// Calls `map` for each unit of the source, on all threads.
    pub(crate) fn map_units(
        &self,
        map: &(dyn Fn(usize) -> Result<PartSummary, Error> + Sync),
    ) -> Result<Vec<PartSummary>, Error> {
        self.shared.context.observer.phase(Phase::Map, self.shared.source.known_bytes());
        self.shared.complete(self.shared.source.units() as usize, "map", &|unit| {
            let written = map(unit);
            self.shared.take_bad_records(unit as u64);
            written
        })
    }

    /// Calls `write` for each part, on all threads. It follows [`Pipeline::map_units`], if the caller has shuffled.
    pub(crate) fn reduce_parts(
        &self,
        write: &(dyn Fn(usize) -> Result<PartSummary, Error> + Sync),
    ) -> Result<Finished, Error> {
        self.shared.context.observer.phase(Phase::Reduce, self.shared.parts.into());
        let parts = self.shared.complete(self.shared.parts as usize, "reduce", write)?;
        self.shared.context.observer.phase(Phase::Commit, 1);
        self.shared.finished(parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_parts_follows_the_size_of_the_input() {
        let gigabytes = [0, 1, 30, 60, 100, 1000, 100_000];
        assert_eq!(gigabytes.map(|n| parts_by_size(n * 1_000_000_000, PART_BYTES)), [1, 8, 224, 256, 373, 3726, 3800]);
    }
}
