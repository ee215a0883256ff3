//! Passes. A pass is one run of map and reduce. Each step of a job runs as one or more passes.

use serde::{Deserialize, Serialize};

use super::MAX_SOURCES;

/// The extra field of [`Pass::tracing_flag`].
const TRACES: &str = "traces_inputs";

/// One run of map and reduce, which performs all or part of a step. Workers receive it as JSON in the `--pass` flag.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pass {
    /// Number of the step, from 0.
    pub step: usize,
    /// Number of the round, from 1. It is 0 for a pass that belongs to no round, such as the one-time map of a repeated
    /// join's constant source.
    #[serde(default)]
    pub round: u64,
    /// The part of the step that the pass performs.
    pub work: Work,
    /// Index of the step's source that the pass maps.
    pub source: usize,
    /// Names of the folders of the datasets that it reads. See also [`Pass::reads_input`].
    pub reads: Vec<String>,
    /// The kind of output that it writes.
    pub writes: Writes,
    /// [`Graph::checksum`](super::Graph::checksum) of the job's steps, so that a worker can detect that its copy of the
    /// code defines different steps.
    #[serde(default)]
    pub graph: Option<u32>,
}

/// The part of a step that a pass does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Work {
    /// Maps one source, without a shuffle.
    Map,
    /// Maps the step's single source, and reduces. The map function may look up keys in a second source.
    MapReduce,
    /// Reduces the pairs of datasets without mapping them. With several datasets, this is a join.
    Reduce,
    /// Writes a record for each key whose values differ between two datasets.
    Compare,
    /// Writes a dataset as text.
    Write,
    /// Joins two sources without a shuffle: reads one, and looks up its keys in the other.
    Probe,
}

impl Work {
    /// Whether its map tasks call a function of the step.
    pub fn maps(self) -> bool {
        matches!(self, Self::Map | Self::MapReduce | Self::Probe)
    }

    /// Whether it has a shuffle.
    pub fn shuffles(self) -> bool {
        !matches!(self, Self::Map | Self::Probe)
    }
}

/// The kind of output that a pass writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Writes {
    /// A dataset for later passes.
    Dataset,
    /// The result of a step as text, for `--keep-steps`.
    Kept,
    /// The output of the job.
    Output,
}

impl Pass {
    /// The index in [`Pass::reads`] of the dataset that contains the part with this path.
    pub fn dataset_of(&self, part: &str) -> Option<usize> {
        let folder = part.rsplit('/').nth(1)?;
        self.reads.iter().position(|name| name == folder)
    }

    /// Whether it reads an input of the job. A [`Work::Probe`] then also reads the dataset in which it looks up keys.
    pub fn reads_input(&self) -> bool {
        self.reads.len() == usize::from(self.work == Work::Probe)
    }

    /// The index of the step's source that is looked up, if the pass is a [`Work::Probe`]. Unless the pass
    /// [reads an input](Pass::reads_input), that is also its index in [`Pass::reads`].
    pub fn broadcast(&self) -> Option<usize> {
        if self.work != Work::Probe {
            return None;
        }
        Some(if self.source == 0 { 1 } else { 0 })
    }

    /// Whether the pass is the job's only one, apart from a conversion.
    pub fn is_only(&self) -> bool {
        self.step == 0 && self.reads.is_empty() && self.writes == Writes::Output
    }

    /// Like [`Pass::flag`], with a field that asks a worker to trace the inputs. Apps and earlier releases ignore it.
    pub fn tracing_flag(&self) -> String {
        let mut json = serde_json::json!(self);
        json[TRACES] = true.into();
        format!("--pass={json}")
    }

    /// Whether an app's flag has come from [`Pass::tracing_flag`].
    pub fn is_tracing_flag(flag: &str) -> bool {
        let Some(json) = flag.strip_prefix("--pass=") else { return false };
        serde_json::from_str::<serde_json::Value>(json).is_ok_and(|pass| pass[TRACES] == true)
    }

    /// The flag that makes an app build the job of this pass.
    pub fn flag(&self) -> String {
        format!("--pass={}", serde_json::json!(self))
    }
}

impl std::str::FromStr for Pass {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let pass: Self = serde_json::from_slice(text.as_bytes()).map_err(|e| e.to_string())?;
        if pass.reads.len() > MAX_SOURCES {
            return Err(format!("a pass reads at most {MAX_SOURCES} datasets"));
        }
        Ok(pass)
    }
}
