//! Runs jobs that fold or group: maps the input into hash tables, then sorts and reduces their keys. Tables that do not
//! fit in memory are spilled and merged. `sorting` runs the jobs that sort.

use std::sync::Mutex;

use super::Pipeline;
use super::outputs::Outputs;
use super::reduce::{Best, ReduceGroup};
use crate::app::{App, Shuffle};
use crate::combine::emit::Mapper;
use crate::combine::gather::{Gather, Kept, Keys, reduce_group, scatter_tables};
use crate::combine::key_sort::Item;
use crate::error::Error;
use crate::input::load::Loader;
use crate::input::spans::Claim;
use crate::knob;
use crate::reduce::{CombineOnly, Reducer};
use crate::report::Phase;
use crate::sort::compact;
use crate::spill::reduce::TableSpill;
use crate::sync::lock;

/// Number of keys that are reduced into one piece of a part.
const PIECE_KEYS: usize = 1 << 14;
/// Minimum number of keys that are gathered at a time.
const BATCH_KEYS: usize = 1 << 20;

impl Pipeline<'_> {
    /// Maps all input into tables and reduces them, in memory if they fit.
    pub(super) fn with_tables<'j, A: App, M>(
        &'j self,
        app: &'j A,
        slots: &(dyn Fn() -> M + Sync),
        outputs: &Outputs<'_>,
    ) -> Result<(), Error>
    where
        M: Gather<A> + Send + 'j,
    {
        let finished: Mutex<Vec<(u64, Mapper<'j, A, M>)>> = Mutex::default();
        let exec = self.shared.context.exec;
        exec.run(exec.threads(), &|thread| {
            self.shared
                .guarded("map", &|| "between chunks".into(), &mut || self.map_tables(app, thread, slots, &finished));
        });

        self.shared.outcome()?;
        let mut mappers = std::mem::take(&mut *lock(&finished));
        compact::sort_by(&mut mappers, |(a_start, _), (b_start, _)| a_start.cmp(b_start));
        let held: usize = mappers.iter().map(|(_, mapper)| mapper.bytes()).sum();
        let exceeds_memory = held as u64 > self.shared.options.memory * 8 / 10;
        let any_is_reseeded = mappers.iter().any(|(_, mapper)| mapper.table.is_reseeded());
        let needs_merge = exceeds_memory || any_is_reseeded;
        let has_spilled = !self.shared.runs.is_empty();
        if has_spilled || needs_merge {
            let n = mappers.len();
            let waiting = Mutex::new(mappers.into_iter());
            self.shared.each(exec, n, "map", &|_| "spilling".into(), &|_| {
                let Some((_, mut mapper)) = lock(&waiting).next() else { return Ok(()) };
                mapper.spill();
                match mapper.error {
                    Some(e) => Err(e),
                    None => Ok(()),
                }
            })?;
            return self.reduce_runs(outputs);
        }

        let tables: Vec<_> = mappers.iter().map(|(_, mapper)| (&mapper.table, &mapper.drained)).collect();
        let slots: Vec<&M> = mappers.iter().map(|(_, mapper)| &mapper.slots).collect();
        self.reduce_tables(&tables, outputs, &|group, out| {
            if self.combines_only {
                reduce_group(app, CombineOnly(app), group, &slots, out);
            } else {
                reduce_group(app, Reducer(app), group, &slots, out);
            }
        })
    }

    /// Gathers the keys of tables in memory, and reduces them in groups.
    fn reduce_tables<S: Copy + Send + Sync, K: Kept<S>>(
        &self,
        tables: &[Keys<'_, S>],
        outputs: &Outputs<'_>,
        reduce: &ReduceGroup<'_, Item<K>>,
    ) -> Result<(), Error> {
        let exec = self.shared.context.exec;
        self.shared.context.observer.phase(Phase::Shuffle, 1);
        let scatter = scatter_tables(exec, tables, self.shared.parts as usize);
        let piece_keys = knob!(PIECE_KEYS, 4, 256);
        let mut pieces = scatter.groups(piece_keys);
        let total = pieces.iter().sum();
        if outputs.store.closes_late() {
            // A part that expects this many pieces is never closed by its last piece.
            pieces.fill(usize::MAX);
        }

        self.shared.begin_reduce(outputs, &pieces, total)?;
        let best = Best::default();

        // Each batch has at least as many parts as there are threads, so that threads write to different files.
        let batches = scatter.batches(exec.threads(), knob!(BATCH_KEYS, 1, 256));
        let mut room = scatter.room(&batches);
        for parts in batches {
            let mut scattered = scatter.place(exec, parts, room);
            let groups = scattered.groups(piece_keys);
            self.shared.reduce_pieces(groups, outputs, &best, reduce)?;
            room = scattered.into_room();
        }
        self.shared.write_best(best, outputs)
    }

    /// The work of one thread: maps spans of units into tables.
    fn map_tables<'j, A: App, M: Gather<A> + Send + 'j>(
        &'j self,
        app: &'j A,
        thread: usize,
        slots: &dyn Fn() -> M,
        finished: &Mutex<Vec<(u64, Mapper<'j, A, M>)>>,
    ) -> Result<(), Error> {
        let mut loader = Loader::default();
        let mut current: Option<(u64, Mapper<'j, A, M>)> = None;
        let mut held = 0;
        let is_cached = self.shared.is_cached();

        // Once all units are claimed, idle threads help with the units that several threads can load at once
        // (compressed files). Each thread starts with a different one.
        let mut shared_units = self.shared.source.shared_units();
        let first = shared_units.len() * thread / self.shared.context.exec.threads();
        shared_units.rotate_left(first);
        let mut shared_claims = shared_units.into_iter().map(|unit| Claim { unit, fresh: false });

        while !self.shared.stopped() {
            let is_first = current.is_none();
            let span_claim = self.shared.spans.claim(thread, is_first);
            let Some(claim) = span_claim.or_else(|| shared_claims.next()) else { break };

            // Folding does not depend on order, so one table is enough for all spans.
            let needs_new_table = claim.fresh && A::SHUFFLE != Shuffle::Fold;
            if needs_new_table && let Some((start, mut mapper)) = current.take() {
                if held + mapper.bytes() > self.shared.share() / 2 {
                    mapper.spill();
                }
                held += mapper.bytes();
                lock(finished).push((start, mapper));
            }

            let (_, mapper) = current.get_or_insert_with(|| {
                let spill =
                    TableSpill::<A> { runs: &self.shared.runs, parts: self.shared.parts, order: (claim.unit, 0), app };
                let budget = self.shared.share().saturating_sub(held).max(self.shared.share() / 4);
                let isa = self.shared.options.isa;
                let mut mapper = Mapper::new(app, slots(), isa, self.shared.parts, budget, Box::new(spill));
                mapper.fails_at_bad_record = self.shared.options.skip_bad_records == 0;
                (claim.unit, mapper)
            });

            mapper.done = self.shared.spans.done();
            // If most keys are distinct, keep the input mapped, so that keys can point into it. Copies of the keys
            // would take nearly as much memory as the input.
            loader.pin = is_cached && mapper.drained.len() > 0;
            self.shared.map_unit(claim.unit, &mut loader, &mut |loaded| {
                mapper.map(&loaded.chunk, loaded.stable);
                match mapper.error.take() {
                    Some(e) => Err(e),
                    None => Ok(std::mem::take(&mut mapper.tally)),
                }
            })?;
        }

        if let Some(last) = current {
            lock(finished).push(last);
        }
        Ok(())
    }
}
