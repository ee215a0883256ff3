//! What this program knows of a Dataset of the Python package: its steps, and how their passes differ from those of a job's
//! file. The functions are in the job's script, which only interpreters unpickle. `_client/planner.py` writes both.

use std::collections::BTreeMap;

use gristmill_engine::runner::{Division, RunnerJob};
use gristmill_engine::steps::{Graph, Pass, Writes};
use serde::Deserialize;

/// The value of `--plan`.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Plan {
    pub(super) graph: Graph,
    /// How each of the graph's inputs is read.
    reads: Vec<Read>,
    /// The numbers of the steps that sort; `true` for descending order.
    sorts: BTreeMap<usize, bool>,
    /// The argument of `take`: maps may stop after this many records.
    take: Option<u64>,
    /// Whether the Dataset has generators of random numbers that are seeded with the task's number, as that of `sample` is.
    pub(super) samples: bool,
    /// See [`Defined::fingerprints`](super::session::Defined::fingerprints).
    pub(super) fingerprints: BTreeMap<String, String>,
    pub(super) dependencies: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Read {
    /// Whether the input is a cache or a list, stored as the pairs of a dataset.
    pub(super) is_stored: bool,
    /// Whether the input's first function takes batches of Arrow.
    pub(super) arrow: bool,
    /// Whether the input is the output of a job, whose folders add no columns.
    pub(super) is_output: bool,
    columns: Vec<String>,
    encoding: Option<String>,
}

impl std::str::FromStr for Plan {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let plan: Self = serde_json::from_str(text).map_err(|e| e.to_string())?;
        for name in plan.reads.iter().filter_map(|read| read.encoding.as_ref()) {
            name.parse::<gristmill_engine::codec::charset::Encoding>()?;
        }
        Ok(plan)
    }
}

impl Plan {
    /// How a pass reads, if it reads an input of the job.
    pub(super) fn read(&self, pass: &Pass) -> Option<&Read> {
        let source = self.graph.steps.get(pass.step)?.sources.get(pass.source).filter(|_| pass.reads.is_empty())?;
        self.reads.get(self.graph.inputs.iter().position(|input| input.name == source.name)?)
    }

    /// Whether a pass sorts in reverse.
    pub(super) fn descends(&self, pass: &Pass) -> bool {
        self.sorts.get(&pass.step) == Some(&true)
    }

    /// The number of records after which the maps of a pass may stop.
    pub(super) fn limit(&self, pass: &Pass) -> Option<u64> {
        self.take.filter(|_| pass.writes == Writes::Output && !pass.work.shuffles())
    }

    /// Sets the task size, the parts and the input settings of a pass.
    pub(super) fn set_up(&self, job: &mut RunnerJob, pass: &Pass) {
        (job.division, job.has_even_tasks, job.parts_by_size) = (Division::default(), true, true);
        job.parts = self.sorts.contains_key(&pass.step).then_some(1);
        if let Some(read) = self.read(pass) {
            (job.reads_records, job.columns) = (read.is_stored, read.columns.clone());
            job.encoding = read.encoding.as_ref().and_then(|name| name.parse().ok());
        }
    }
}
