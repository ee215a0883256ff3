//! Sets up the job of each pass of a chain: which functions it calls, what it looks up, and how it writes its pairs.

use std::sync::Arc;

use super::apps::{Functions, Grouping, Mapper, Reduce, Sorting};
use super::lookup::{self, Table};
use super::pairs::{IsValid, Writer};
use super::rounds::IsStable;
use super::source::Origin;
use super::{Chain, Code, Reducer, dataset};
use crate::app::{Chunk, Output};
use crate::error::Error;
use crate::error::{Advice, Message};
use crate::job::map_only::MapJob;
use crate::job::{AppJob, Job};
use crate::runner::RunnerJob;
use crate::sizes::Size;
use crate::steps::{Load, LookupJob, Pass, Work, Writes};

/// The dataset in which a pass looks up keys.
struct LookedUp {
    /// Its index among the datasets that the pass reads.
    dataset: usize,
    is_valid: IsValid,
    /// For `map_with`, the name of the step that produced the dataset. The error for a dataset that is too large
    /// includes it. `None` for a broadcast join, whose small side always fits.
    step: Option<String>,
}

impl Chain {
    /// The job of a pass.
    pub(super) fn job(self: &Arc<Self>, pass: &Pass) -> Result<Box<dyn Job>, String> {
        let unloaded = self.job_with(pass, Table::EMPTY);
        let unloaded = unloaded.ok_or("the app has no such step here; run the same program on all machines")?;
        let Some(LookedUp { dataset, is_valid, step }) = self.looked_up(pass) else { return Ok(unloaded) };
        let chain = self.clone();
        let owned_pass = pass.clone();
        let load: Load = Box::new(move |parts, options, exec| {
            let slices = dataset::slices(parts);
            // Limit the table to a third of the pass's memory. Stored datasets use at most a quarter of the job's
            // memory and the pass gets the rest, so this limit is at least a quarter of the job's memory.
            let max_bytes = lookup::MAX_BYTES.min(options.memory / 3);
            if let Some(step) = &step
                && Table::size(&slices) > max_bytes
            {
                return Err(too_large(step, Size(max_bytes)));
            }

            let table = Table::read(&slices, is_valid, exec);
            Ok(table.and_then(|table| chain.job_with(&owned_pass, table)))
        });
        Ok(Box::new(LookupJob::new(pass, dataset, unloaded, load)))
    }

    fn looked_up(&self, pass: &Pass) -> Option<LookedUp> {
        let code = self.steps.get(pass.step)?;
        if !pass.work.maps() {
            return None;
        }

        if let Some(dataset) = pass.broadcast() {
            let (_, is_valid) = *code.sides().get(dataset)?;
            return Some(LookedUp { dataset, is_valid, step: None });
        }

        // The dataset for lookups is the one without a source.
        let dataset = code.reads().position(|(_, source)| source.is_none())?;
        let (origin, _) = code.reads().nth(dataset)?;
        let Origin::Step(step) = origin else { return None };
        let Code { name, result, .. } = self.steps.get(step)?;
        Some(LookedUp { dataset, is_valid: result.is_valid, step: Some(name.clone()) })
    }

    /// The job of a pass whose map function looks up keys in `table`. `None` if the chain has no such pass.
    fn job_with(&self, pass: &Pass, table: Table) -> Option<Box<dyn Job>> {
        let code = self.steps.get(pass.step)?;
        let writer = if pass.writes == Writes::Dataset { Writer::Dataset } else { Writer::Text(code.result) };
        let mut mapper = Mapper::new(pass, table);
        match pass.work {
            Work::Map | Work::MapReduce => {
                let (_, source) = code.reads().nth(pass.source)?;
                let source = source?;
                mapper.map = Some(source.map.clone()?);
                mapper.takes_batches = source.takes_batches;
            }
            Work::Probe => {
                let (side, _) = *code.sides().get(pass.source)?;
                mapper.map = Some(code.probes.get(side)?.clone());
            }
            Work::Reduce => mapper.sides = code.sides(),
            Work::Compare | Work::Write => mapper.sides = vec![(0, code.result.is_valid), (1, code.result.is_valid)],
        }

        let reduce = match (pass.work, &code.reducer) {
            (Work::Map | Work::Probe, _) => return Some(only_mapping(mapper, writer)),
            (Work::Write, _) => passing_on(),
            (Work::Compare, _) => {
                let repeat = code.repeat.as_ref()?;
                comparing(repeat.is_stable.clone()?)
            }
            (_, Reducer::Group(reduce)) => reduce.clone(),
            (_, Reducer::Fold(job)) => return Some(job(mapper, writer)),
            (_, Reducer::Concat) => return Some(Box::new(RunnerJob::concatenating(pass, None))),
            (_, Reducer::None) => return None,
        };

        let functions = Functions { mapper, reduce, writer };
        if pass.work.maps() {
            return Some(Box::new(AppJob(Grouping(functions))));
        }
        Some(Box::new(AppJob(Sorting(functions))))
    }
}

impl Code {
    /// See [`Mapper::sides`].
    pub(super) fn sides(&self) -> Vec<(usize, IsValid)> {
        let mut sides = Vec::new();
        for source in self.reads().filter_map(|(_, source)| source) {
            let side = if source.origin == self.sources[0].origin { 0 } else { 1 };
            sides.push((side, source.is_valid));
        }
        sides
    }
}

fn too_large(step: &str, max_bytes: Size) -> Error {
    Error::Setting(Message::advised(
        format!(
            "the result of step {step} is too large to look up keys in: it needs more than {max_bytes}, a third of the \
         pass's memory and at most 4 GiB"
        ),
        Advice::RaiseMemoryOrJoin,
    ))
}

fn only_mapping(mapper: Mapper, writer: Writer) -> Box<dyn Job> {
    let format = mapper.format();
    let takes_batches = mapper.takes_batches;
    let map =
        move |chunk: &Chunk<'_>, out: &mut Output<'_>| writer.write(out, Some(chunk), |out| mapper.map(chunk, out));
    Box::new(MapJob { format, map: Box::new(map), is_hidden: matches!(writer, Writer::Dataset), takes_batches })
}

fn passing_on() -> Reduce {
    Arc::new(|key, [values, _], mut out| {
        for value in values {
            out.destination.emit(key, value);
        }
    })
}

/// Emits the keys whose values differ between the two sides.
fn comparing(is_stable: IsStable) -> Reduce {
    Arc::new(move |key, [before, after], mut out| {
        let mut pairs = before.iter().zip(after);
        let has_converged = before.len() == after.len() && pairs.all(|(old, new)| is_stable(old, new));
        if !has_converged {
            out.destination.emit(key, &[]);
        }
    })
}
