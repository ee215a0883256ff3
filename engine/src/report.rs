//! What the caller of a job sees: the plan before it runs, progress while it runs, and the report at its end.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use crate::error::Message;
use crate::exec::Exec;
use crate::graph::{Graph, Progress, StepReport};
use crate::output::PartSummary;
use crate::stats::heavy::HeavyKey;

/// A phase of a job's run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Phase {
    /// Reading, mapping, combining, and spilling.
    Map,
    /// Grouping keys.
    Shuffle,
    /// Sorting, reducing, writing.
    Reduce,
    /// Publishing the output.
    Commit,
}

/// The current counters of user code while a job runs, and the most recent status message of any task. A task that is
/// retried is counted only once.
#[derive(Clone, Debug, Default)]
pub struct LiveCounters {
    tasks: BTreeMap<String, BTreeMap<String, i64>>,
    /// The most recent status message, as (task name, message).
    pub status: Option<(String, String)>,
}

impl LiveCounters {
    /// Records what a task reports. The counters of a new attempt replace the counters of the previous attempt.
    pub fn update(&mut self, task: &str, counters: &BTreeMap<String, i64>, status: Option<&str>) {
        self.tasks.insert(task.into(), counters.clone());
        if let Some(status) = status {
            self.status = Some((task.into(), status.into()));
        }
    }

    /// Sums of the counters, by name.
    pub fn counters(&self) -> BTreeMap<String, i64> {
        let mut sums = BTreeMap::new();
        for (name, n) in self.tasks.values().flatten() {
            let sum: &mut i64 = sums.entry(name.clone()).or_default();
            *sum = sum.saturating_add(*n);
        }
        sums
    }
}

/// Stores the partial results of a task's attempts, so that a later attempt can reuse them. The entries are opaque to
/// the engine.
pub trait Journal: Send + Sync {
    /// The file with the entries of earlier attempts. It may be missing.
    fn earlier(&self) -> &Path;
    /// Adds an entry.
    ///
    /// # Errors
    /// Fails if the entry cannot be stored.
    fn append(&self, entry: &[u8]) -> std::io::Result<()>;
    /// Stores the entries so far without waiting for more. Call it after work that is dearer than a write.
    fn hurry(&self) {}
}

/// The folder of a cluster's store that holds a job's checkpoint. Names are relative to it. All methods block.
pub trait CheckpointStore: Send + Sync {
    /// The sorted names of the objects that begin with `prefix`.
    ///
    /// # Errors
    /// Fails if the store does.
    fn list(&self, prefix: &str) -> std::io::Result<Vec<String>>;

    /// Copies an object to `out`.
    ///
    /// # Errors
    /// Fails with `NotFound` if there is no such object.
    fn read(&self, name: &str, out: &mut dyn std::io::Write) -> std::io::Result<()>;

    /// Creates an object. Returns `false` if the name is taken.
    ///
    /// # Errors
    /// Fails if the store does.
    fn create(&self, name: &str, content: Vec<u8>) -> std::io::Result<bool>;

    /// Removes an object, if it exists.
    ///
    /// # Errors
    /// Fails if the store does.
    fn remove(&self, name: &str) -> std::io::Result<()>;
}

/// Receives progress events while a job runs. Called from many threads.
pub trait Observer: Sync {
    /// Called when a pass of a job with steps begins. `label` names the pass's step and round. Calls to `phase` follow.
    fn step(&self, label: &str) {
        let _ = label;
    }

    /// Called when a job with steps begins, and after each of its passes.
    #[doc(hidden)]
    fn steps(&self, graph: &Graph, progress: &Progress) {
        let _ = (graph, progress);
    }

    /// Called when a phase begins. The phase has about `total` units of work, which are bytes of input or groups of
    /// keys.
    fn phase(&self, phase: Phase, total: u64) {
        let _ = (phase, total);
    }

    /// Called when `n` more units of the current phase's work are done.
    fn advance(&self, n: u64) {
        let _ = n;
    }

    /// Called when user code has finished with `n` more bytes of a map phase's input. [`advance`](Self::advance) counts
    /// them as soon as the code receives them. Only Python reports this.
    #[doc(hidden)]
    fn processed(&self, n: u64) {
        let _ = n;
    }

    /// Reports the fraction of its input, 0 to 1, with which the user code of a reduce task has finished.
    #[doc(hidden)]
    fn reduced(&self, task: &str, fraction: f64) {
        let _ = (task, fraction);
    }

    /// A message for the user.
    fn note(&self, message: &str) {
        let _ = message;
    }

    /// A note whose advice an observer may put into its own words.
    fn advise(&self, message: &Message) {
        self.note(message);
    }

    /// A line that the user code of a task wrote to standard error.
    #[doc(hidden)]
    fn log(&self, task: &str, line: &str) {
        let _ = (task, line);
    }

    /// Called when user code issues a warning. `text` is the message for the user. `data` is a machine-readable form
    /// for the program that started the job.
    #[doc(hidden)]
    fn warning(&self, text: &str, data: &str) {
        let _ = data;
        self.note(text);
    }

    /// Called when the user code of a task fails with an exception. `earlier` is the number of previous attempts at the
    /// task on this machine. `data` is a machine-readable form of the exception for the program that started the job.
    #[doc(hidden)]
    fn exception(&self, task: &str, earlier: u32, data: &str) {
        let _ = (task, earlier, data);
    }

    /// Reports that the user code of a task has processed `records` records so far. `share` is the fraction of the
    /// whole job's input that these records make up, if known.
    #[doc(hidden)]
    fn records(&self, task: &str, records: u64, share: Option<f64>) {
        let _ = (task, records, share);
    }

    /// Reports what the functions of a Dataset have done in a task so far.
    #[doc(hidden)]
    fn functions(&self, task: &str, figures: crate::stats::functions::Figures) {
        let _ = (task, figures);
    }

    /// Reports the current counters and the latest status message of a running task's user code. The final counters are
    /// in the job's report.
    #[doc(hidden)]
    fn so_far(&self, task: &str, counters: &BTreeMap<String, i64>, status: Option<&str>) {
        let _ = (task, counters, status);
    }

    /// The journal of the task, if it runs on a cluster and its job has a checkpoint.
    #[doc(hidden)]
    fn journal(&self) -> Option<Arc<dyn Journal>> {
        None
    }

    /// The whole checkpoint, if the task has a [`journal`](Self::journal).
    #[doc(hidden)]
    fn checkpoint_store(&self) -> Option<Arc<dyn CheckpointStore>> {
        None
    }

    /// For a map task on a cluster, its share of the job's `concurrency` limit, as (units assigned to this task, total
    /// units of the job).
    #[doc(hidden)]
    fn share(&self) -> Option<(u32, u32)> {
        None
    }
}

impl Observer for () {}

/// The environment of a job's run.
pub struct Context<'c> {
    /// Runs CPU work on threads.
    pub exec: &'c dyn Exec,
    /// Receives progress and messages.
    pub observer: &'c dyn Observer,
    /// Set this flag to stop the job as soon as possible.
    pub stop: &'c AtomicBool,
}

/// The result of a job.
#[derive(Clone, Debug, Default, serde::Serialize)]
pub struct Report {
    /// Number of inputs.
    pub inputs: u64,
    /// Bytes mapped, after decompression.
    pub input_bytes: u64,
    /// Number of pairs emitted.
    pub emitted: u64,
    /// Records written.
    pub output_records: u64,
    /// Bytes written, before compression.
    pub output_bytes: u64,
    /// Summary of each part.
    pub parts: Vec<PartSummary>,
    /// The app's counters.
    pub counters: BTreeMap<String, i64>,
    /// Number of bad records that were skipped.
    pub bad_records: u64,
    /// Runs spilled to scratch.
    pub spilled_runs: u64,
    /// Bytes spilled to scratch space because memory was short. Includes sorted runs and the output of user code.
    pub spilled_bytes: u64,
    /// The keys for which a reducer received the most values, in descending order of that number. Empty for a folding
    /// job that ran on one machine without spilling, because its reducers get one value per key.
    pub heaviest: Vec<HeavyKey>,
    /// The result of each step; empty for a job without steps.
    pub steps: Vec<StepReport>,
}

/// What a job will do, for display.
#[derive(Clone, Debug, serde::Serialize)]
pub struct Plan {
    /// Number of inputs.
    pub inputs: usize,
    /// Total size in bytes of the inputs whose size is known. For a compressed input, the compressed size is used.
    pub input_bytes: u64,
    /// Number of inputs that cannot be split: compressed files and pipes.
    pub streams: usize,
    /// Number of units of work. A unit is a chunk, a group of small files, or a stream.
    pub units: u64,
    /// Number of parts of the output.
    pub parts: u32,
    /// Format of the inputs' records.
    pub format: String,
    /// How values are grouped: `fold`, `group` or `sort`.
    pub shuffle: String,
    /// Bytes of memory that the engine may hold.
    pub memory: u64,
    /// Number of threads.
    pub threads: usize,
    /// Instruction set.
    pub isa: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_sum_over_tasks_but_not_over_attempts() {
        let counted = |n: i64| BTreeMap::from([("lines".to_string(), n)]);
        let mut so_far = LiveCounters::default();
        so_far.update("map task 0", &counted(5), Some("half"));
        so_far.update("combine task 0", &counted(2), None);
        assert_eq!(so_far.counters(), counted(7));
        // Another attempt at the map task begins.
        so_far.update("map task 0", &counted(1), None);
        assert_eq!(so_far.counters(), counted(3));
        assert_eq!(so_far.status, Some(("map task 0".into(), "half".into())));
    }
}
