//! The reduce phase. If the data is in memory, each group of keys is reduced into a piece of a part. If it was spilled,
//! the runs are merged and reduced one whole part at a time.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use super::Pipeline;
use super::outputs::Outputs;
use super::shared::Shared;
use crate::error::Error;
use crate::exec::{Exec, Inline};
use crate::output::commit::part_name;
use crate::output::pieces::Pieces;
use crate::output::{Output, Ranked, Top};
use crate::report::Phase;
use crate::sort::scatter::Group;
use crate::spill::runs::Merged;
use crate::sync::lock;

/// The highest-scoring records of each piece, keyed by part and piece. Only for apps that keep just their top records.
pub(super) type Best = Mutex<BTreeMap<(usize, usize), Vec<Ranked>>>;

impl Pipeline<'_> {
    /// Reduces the spilled runs, with one thread per part.
    pub(super) fn reduce_runs(&self, outputs: &Outputs<'_>) -> Result<(), Error> {
        let reduce: &ReducePart<'_> =
            &|merged, out, check| self.app.reduce_merge(self.combines_only, merged, out, check);
        self.shared.reduce_runs(outputs, reduce)
    }
}

/// Called between keys; fails if reducing the part should be aborted.
pub(super) type Check<'f> = dyn FnMut() -> Result<(), Error> + 'f;
/// Reduces the keys of a group into a piece of a part.
pub(super) type ReduceGroup<'f, T> = dyn Fn(&mut Group<'_, T>, &mut Output<'_>) + Sync + 'f;
/// Reduces all keys of a part.
type ReducePart<'f> = dyn Fn(Merged, &mut Output<'_>, &mut Check<'_>) -> Result<(), Error> + Sync + 'f;

impl Shared<'_> {
    /// Reduces groups of keys on all threads, each into a piece of its part.
    pub(super) fn reduce_pieces<T: Copy + Send>(
        &self,
        groups: Vec<Group<'_, T>>,
        outputs: &Outputs<'_>,
        best: &Best,
        reduce: &ReduceGroup<'_, T>,
    ) -> Result<(), Error> {
        let mut pieces = vec![0; self.parts as usize];
        let mut numbered = Vec::with_capacity(groups.len());
        for group in groups {
            let piece = pieces[group.part];
            pieces[group.part] += 1;
            numbered.push((piece, Mutex::new(group)));
        }
        self.each_task(&pieces, outputs, &|task, (): &mut ()| {
            let (piece, group) = &numbered[task];
            let mut group = lock(group);
            self.piece(group.part, *piece, outputs, best, &mut |out| reduce(&mut group, out))
        })
    }

    /// Runs numbered tasks on all threads; `counts` is the number of tasks for each part. Each thread has its own state
    /// of type `L`, which it reuses from task to task.
    pub(super) fn each_task<L: Default>(
        &self,
        counts: &[usize],
        outputs: &Outputs<'_>,
        task: &(dyn Fn(usize, &mut L) -> Result<(), Error> + Sync),
    ) -> Result<(), Error> {
        let tasks = counts.iter().sum();
        let pieces = if outputs.store.in_order() { Pieces::new(&[tasks]) } else { Pieces::new(counts) };
        let exec = self.context.exec;
        exec.run(exec.threads().min(tasks), &|_| {
            let mut last_part = None;
            let mut local = L::default();
            while !self.stopped() {
                let Some((part, task_number)) = pieces.claim(last_part) else { break };
                last_part = Some(part);
                self.guarded("reduce", &|| part_name(part, None), &mut || {
                    task(task_number, &mut local)?;
                    self.context.observer.advance(1);
                    Ok(())
                });
            }
        });
        self.outcome()
    }

    /// Reduces into a piece of a part. Pieces that finish out of order wait in memory. That is affordable, because
    /// pieces are used only if the whole map output fits in memory.
    pub(super) fn piece(
        &self,
        part: usize,
        piece: usize,
        outputs: &Outputs<'_>,
        best: &Best,
        reduce: &mut dyn FnMut(&mut Output<'_>),
    ) -> Result<(), Error> {
        let mut failed = None;
        let mut flush = |buf: &mut Vec<u8>| {
            let bytes = std::mem::take(buf);
            if let Err(e) = outputs.submit(part, piece, bytes, None, &self.spare) {
                failed.get_or_insert(e);
            }
            *buf = self.spare.get();
        };
        let mut out = self.output().flushing(&mut flush);
        reduce(&mut out);

        self.collect(part, &mut out)?;
        if self.top.is_some() {
            lock(best).insert((part, piece), out.into_ranked());
            return Ok(());
        }

        let bytes = std::mem::take(&mut out.buf);
        let records = out.records;
        drop(out);
        if let Some(e) = failed {
            return Err(e);
        }
        outputs.submit(part, piece, bytes, Some(records), &self.spare)
    }

    /// If the app keeps only its top records, selects them from the candidates of all pieces and writes them.
    pub(super) fn write_best(&self, best: Best, outputs: &Outputs<'_>) -> Result<(), Error> {
        let best = best.into_inner().unwrap_or_else(PoisonError::into_inner);
        self.write_top(best.into_values().flatten().collect(), outputs)
    }

    /// If the app keeps only its top records, selects them from `ranked` and writes them.
    fn write_top(&self, ranked: Vec<Ranked>, outputs: &Outputs<'_>) -> Result<(), Error> {
        let Some(limit) = self.top else { return Ok(()) };
        let mut top = Top::new(limit);
        for candidate in ranked {
            top.add(candidate);
        }
        let best = top.into_best();

        let part = 0;
        let piece = 0;
        outputs.expect(part, 1)?;
        let bytes = best.iter().flat_map(|candidate| candidate.record.iter().copied()).collect();
        outputs.submit(part, piece, bytes, Some(best.len() as u64), &self.spare)
    }

    /// Begins the reduce phase. `pieces` has the number of pieces of each part, and `total` is the amount of work for
    /// progress reports.
    pub(super) fn begin_reduce(&self, outputs: &Outputs<'_>, pieces: &[usize], total: usize) -> Result<(), Error> {
        self.context.observer.phase(Phase::Reduce, total as u64);
        for (part, &count) in pieces.iter().enumerate() {
            outputs.expect(part, count)?;
        }
        Ok(())
    }

    fn each_part(&self, exec: &dyn Exec, work: &(dyn Fn(usize) -> Result<(), Error> + Sync)) -> Result<(), Error> {
        self.each(exec, self.parts as usize, "reduce", &|part| part_name(part, None), work)
    }

    fn reduce_runs(&self, outputs: &Outputs<'_>, reduce: &ReducePart<'_>) -> Result<(), Error> {
        self.context.observer.phase(Phase::Shuffle, 1);
        let exec: &dyn Exec = if outputs.store.in_order() { &Inline } else { self.context.exec };
        let merges = exec.threads().min(self.parts as usize);
        let merge_memory = self.share() * self.context.exec.threads() / merges;
        self.runs.reduce_to_fan_in(merge_memory, &|| self.stopped())?;

        let one_piece_each = vec![1; self.parts as usize];
        self.begin_reduce(outputs, &one_piece_each, self.parts as usize)?;
        self.each_part(exec, &|part| self.reduce_part(part, outputs, reduce))
    }

    fn reduce_part(&self, part: usize, outputs: &Outputs<'_>, reduce: &ReducePart<'_>) -> Result<(), Error> {
        let merged = self.runs.merge(part as u32)?;
        let failed = std::cell::RefCell::new(None);
        let mut flush = |buf: &mut Vec<u8>| {
            if let Err(e) = outputs.append(part, buf) {
                failed.borrow_mut().get_or_insert(e);
            }
            buf.clear();
        };

        let mut out = self.output().flushing(&mut flush);
        let mut check = || {
            if let Some(error) = failed.take() {
                return Err(error);
            }
            if self.stopped() { Err(Error::Interrupted) } else { Ok(()) }
        };
        reduce(merged, &mut out, &mut check)?;

        self.collect(part, &mut out)?;
        let bytes = std::mem::take(&mut out.buf);
        let records = out.records;
        if self.top.is_some() {
            return self.write_top(out.into_ranked(), outputs);
        }

        drop(out);
        if let Some(e) = failed.into_inner() {
            return Err(e);
        }

        outputs.append(part, &bytes)?;
        outputs.count(part, records)?;
        self.context.observer.advance(1);
        Ok(())
    }
}
