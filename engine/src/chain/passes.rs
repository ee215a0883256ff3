//! Sets up the job of each pass of a chain: which functions it calls, and how it writes its pairs.

use std::sync::Arc;

use super::apps::{Functions, Grouping, Mapper, Reduce, Sorting};
use super::lookup::Table;
use super::pairs::{IsValid, Writer};
use super::rounds::IsStable;
use super::{Chain, Code, Reducer};
use crate::app::{Chunk, Output};
use crate::job::{AppJob, Job};
use crate::map_only::MapJob;
use crate::steps::{Pass, Work, Writes};

impl Chain {
    /// The job of a pass, whose map function looks into `table`. `None` if the chain has no such pass.
    pub(super) fn job(&self, pass: &Pass, table: Table) -> Option<Box<dyn Job>> {
        let code = self.steps.get(pass.step)?;
        let writer = if pass.writes == Writes::Dataset { Writer::Dataset } else { Writer::Text(code.result) };
        let mut mapper = Mapper::new(pass, table);
        match pass.work {
            Work::Map | Work::MapReduce => mapper.map = Some(code.reads().nth(pass.source)?.1?.map.clone()?),
            Work::Reduce => mapper.sides = code.sides(),
            Work::Compare | Work::Write => mapper.sides = vec![(0, code.result.is_valid), (1, code.result.is_valid)],
        }
        let reduce = match (pass.work, &code.reducer) {
            (Work::Map, _) => return Some(only_mapping(mapper, writer)),
            (Work::Write, _) => passing_on(),
            (Work::Compare, _) => comparing(code.repeat.as_ref()?.is_stable.clone()?),
            (_, Reducer::Group(reduce)) => reduce.clone(),
            (_, Reducer::Fold(job)) => return Some(job(mapper, writer)),
            (_, Reducer::None) => return None,
        };
        let functions = Functions { mapper, reduce, writer };
        Some(if pass.work.maps() {
            Box::new(AppJob(Grouping(functions)))
        } else {
            Box::new(AppJob(Sorting(functions)))
        })
    }
}

impl Code {
    /// See [`Mapper::sides`].
    fn sides(&self) -> Vec<(usize, IsValid)> {
        let sources = self.reads().filter_map(|(_, source)| source);
        sources.map(|source| (usize::from(source.origin != self.sources[0].origin), source.is_valid)).collect()
    }
}

fn only_mapping(mapper: Mapper, writer: Writer) -> Box<dyn Job> {
    let format = mapper.format();
    let map =
        move |chunk: &Chunk<'_>, out: &mut Output<'_>| writer.write(out, Some(chunk), |out| mapper.map(chunk, out));
    Box::new(MapJob { format, map: Box::new(map), is_hidden: matches!(writer, Writer::Dataset) })
}

fn passing_on() -> Reduce {
    Arc::new(|key, [values, _], mut out| values.iter().for_each(|value| out.to.emit(key, value)))
}

/// Emits the keys whose values differ between the two sides.
fn comparing(is_stable: IsStable) -> Reduce {
    Arc::new(move |key, [before, after], mut out| {
        if before.len() != after.len() || !before.iter().zip(after).all(|(before, after)| is_stable(before, after)) {
            out.to.emit(key, &[]);
        }
    })
}
