//! Runs jobs that sort: collects references to the input's records in sort buffers, sorts them, and writes parts in
//! total order. `survey` finds the first key of each part. `tables` runs the jobs that fold or group.

use std::sync::Mutex;

use super::Pipeline;
use super::any_app::SortingApp;
use super::outputs::Outputs;
use super::survey::Survey;
use crate::error::Error;
use crate::input::load::Loader;
use crate::report::Phase;
use crate::sort::buffer::{Entry, ShapeTable, Shapes, SortBuffer};
use crate::sort::compact;
use crate::sort::copy_fixed::copy_entries;
use crate::sort::radix::Sorter;
use crate::sort::work::{Division, Task};
use crate::spill::reduce::spill_sort_buffer;
use crate::spill::runs::Order;
use crate::stats::Tally;
use crate::sync::lock;

impl Pipeline<'_> {
    /// Maps all input into sort buffers, sorts and reduces them, in memory if they fit.
    pub(super) fn with_sort_buffers(&self, app: &dyn SortingApp, outputs: &Outputs<'_>) -> Result<(), Error> {
        let survey = self.survey(app)?;
        let shapes = Shapes::default();
        let finished: Mutex<Vec<(u64, SortBuffer)>> = Mutex::default();
        let exec = self.shared.context.exec;
        exec.run(exec.threads(), &|thread| {
            self.shared.guarded("map", &|| "between chunks".into(), &mut || {
                self.map_into_buffers(app, thread, &shapes, &survey, &finished)
            });
        });

        self.shared.outcome()?;
        let mut buffers = std::mem::take(&mut *lock(&finished));
        compact::sort_by(&mut buffers, |(a_start, _), (b_start, _)| a_start.cmp(b_start));
        let shape_table = shapes.known();
        if !self.shared.runs.is_empty() {
            self.shared.each(exec, buffers.len(), "map", &|_| "spilling".into(), &|i| {
                let (start, buffer) = &buffers[i];
                let after_all_spills = (*start, u64::MAX);
                self.spill_buffer(buffer, &survey, &shape_table, after_all_spills)
            })?;
            drop(buffers);
            self.shared.source.release_pinned();
            return self.reduce_runs(outputs);
        }

        self.shared.context.observer.phase(Phase::Shuffle, 1);
        let division = Division::new(exec, buffers.iter().map(|(_, buffer)| buffer));
        let tasks = division.tasks(&survey.ranges, &survey.splitters);
        self.reduce_tasks(app, tasks, &survey.splitters, &shape_table, outputs)
    }

    /// Sorts and reduces the tasks on all threads. A task writes one piece to each part that its keys may belong to.
    fn reduce_tasks(
        &self,
        app: &dyn SortingApp,
        tasks: Vec<Task<'_>>,
        splitters: &[Vec<u8>],
        shape_table: &ShapeTable,
        outputs: &Outputs<'_>,
    ) -> Result<(), Error> {
        let mut counts = vec![0; self.shared.parts as usize];
        let mut pieces = vec![0; self.shared.parts as usize];
        let mut first_pieces = Vec::with_capacity(tasks.len());
        for task in &tasks {
            // Schedule a task that spans several parts as the first task of the last of these parts. It then starts
            // early, so the earlier parts do not wait long for their final pieces.
            counts[*task.parts.end()] += 1;
            first_pieces.push(pieces[*task.parts.start()]);
            for part in task.parts.clone() {
                pieces[part] += 1;
            }
        }
        self.shared.begin_reduce(outputs, &pieces, tasks.len())?;
        let best = Mutex::default();
        let writes_all_as_text = self.shared.top.is_none() && self.shared.columns.is_none();
        let is_identity = app.is_identity() && writes_all_as_text;
        let may_copy = is_identity && !self.combines_only;
        self.shared.each_task(&counts, outputs, &|i, sorter: &mut Sorter<Entry>| {
            let task = &tasks[i];
            // SAFETY: sort buffers and input are alive.
            let mut rest: &[Entry] = unsafe { shape_table.sort(sorter, &task.blocks, task.skip) };
            for part in task.parts.clone() {
                let is_in_part = |entry: &Entry| {
                    let Some(next_part_start) = splitters.get(part) else { return true };
                    // SAFETY: as above.
                    let key = unsafe { shape_table.key(entry) };
                    key < next_part_start.as_slice()
                };
                let len = if part == *task.parts.end() { rest.len() } else { near_partition_point(rest, is_in_part) };
                let (entries, later) = rest.split_at(len);

                // In every part but its first, this task writes piece 0, because no earlier task has keys in those
                // parts.
                let piece = if part == *task.parts.start() { first_pieces[i] } else { 0 };
                self.shared.piece(part, piece, outputs, &best, &mut |out| {
                    if may_copy {
                        // SAFETY: as above.
                        let was_copied = unsafe { copy_entries(entries, shape_table, out) };
                        if was_copied {
                            return;
                        }
                    }
                    app.reduce_entries(self.combines_only, entries, shape_table, out);
                })?;
                rest = later;
            }
            Ok(())
        })?;
        self.shared.write_best(best, outputs)
    }

    fn spill_buffer(
        &self,
        buffer: &SortBuffer,
        survey: &Survey<'_>,
        shape_table: &ShapeTable,
        order: Order,
    ) -> Result<(), Error> {
        spill_sort_buffer(buffer, &survey.ranges, shape_table, &survey.splitters, &self.shared.runs, order)
    }

    /// The work of one thread: maps spans of units into sort buffers.
    fn map_into_buffers(
        &self,
        app: &dyn SortingApp,
        thread: usize,
        shapes: &Shapes,
        survey: &Survey<'_>,
        finished: &Mutex<Vec<(u64, SortBuffer)>>,
    ) -> Result<(), Error> {
        let mut loader = Loader::default();
        let mut current: Option<(u64, SortBuffer)> = None;

        // `referred`: bytes of input that this thread's sort buffers point into. `held`: bytes charged for its finished
        // buffers. `spills`: how often the current buffer was spilled.
        let mut referred = 0;
        let mut held = 0;
        let mut spills = 0;
        let is_cached = self.shared.is_cached();

        while !self.shared.stopped() {
            let is_first = current.is_none();
            let Some(claim) = self.shared.spans.claim(thread, is_first) else { break };
            if claim.fresh
                && let Some((start, buffer)) = current.take()
            {
                held += 2 * buffer.bytes();
                lock(finished).push((start, buffer));
            }

            if current.is_none() {
                spills = 0;
            }
            let (start, buffer) = current.get_or_insert_with(|| (claim.unit, SortBuffer::new(&survey.ranges)));
            self.shared.map_unit(claim.unit, &mut loader, &mut |loaded| {
                let mut tally = Tally::default();
                app.map_into_buffer(buffer, &mut tally, &survey.ranges, shapes, loaded);
                if !is_cached {
                    referred += loaded.chunk.bytes().len();
                }
                let budget = self.shared.share().saturating_sub(held).max(self.shared.share() / 4);

                // The buffer's size is doubled, because sorting a very large range copies its entries.
                let buffer_bytes = 2 * buffer.bytes();
                if buffer_bytes + referred > budget {
                    // If a run already exists, every buffer will be spilled after the map phase anyway. So do not spill
                    // a small buffer yet: releasing the input's pages frees enough memory.
                    let is_large = buffer_bytes > budget / 4;
                    if self.shared.runs.is_empty() || is_large {
                        self.spill_buffer(buffer, survey, &shapes.known(), (*start, spills))?;
                        spills += 1;
                        *buffer = SortBuffer::new(&survey.ranges);
                    }
                    referred = 0;
                    self.shared.source.release_pinned();
                }
                Ok(tally)
            })?;
        }

        if let Some(last) = current {
            lock(finished).push(last);
        }
        Ok(())
    }
}

/// Like `partition_point`, but uses an exponential search, because the point is usually near the start. Each key that
/// the search reads is a cache miss, but keys near the start are about to be read for output anyway.
fn near_partition_point(entries: &[Entry], is_before: impl Fn(&Entry) -> bool) -> usize {
    let mut end = 16;
    while entries.get(end).is_some_and(&is_before) {
        end *= 2;
    }
    entries[..end.min(entries.len())].partition_point(is_before)
}
