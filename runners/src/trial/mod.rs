//! The state that `gristmill check` shares with the job under test: the job's functions, and how the current run calls
//! them.
//!
//! `runner` wraps the job's own runner, and gives it records of the `sample`.

mod runner;
pub(crate) mod sample;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use gristmill_engine::error::Message;
use gristmill_engine::mem::digest::Digest;
use gristmill_engine::row::Batch;
use gristmill_engine::sync::lock;
use serde::{Deserialize, Serialize};

pub(crate) use runner::vary;
use sample::{Sample, Task};

/// Encodes Parquet rows one by one, so that any subset of them can be sent to an interpreter.
#[derive(Clone, Copy)]
pub(crate) struct RowCodec {
    /// Appends each row of a batch, prefixed with its length.
    pub(crate) encode: fn(&Batch, &mut Vec<u8>) -> Result<(), Message>,
    /// Builds a mapper's input from encoded rows.
    pub(crate) frame: fn(&[u8]) -> Vec<u8>,
}

/// The role of a function. A join function has the kind `Reduce`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    Map,
    Combine,
    Reduce,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FunctionId {
    pub(crate) kind: Kind,
    /// Number of its step, from 0.
    pub(crate) step: usize,
    /// For a map function, the number of the source that it maps; otherwise 0.
    pub(crate) source: usize,
}

/// A user function or script.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Function {
    pub(crate) id: FunctionId,
    /// Its name in messages.
    pub(crate) name: String,
    /// Whether it maps files that the engine may split at any record.
    pub(crate) reads_splits: bool,
}

/// How a run differs from an ordinary one. `_job_file/check.py` reads it as JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Variation {
    /// The varied function. `combining` and `order` apply to its step, or to all steps if this is `None`.
    pub(crate) function: Option<FunctionId>,
    pub(crate) combining: Combining,
    pub(crate) order: Order,
    pub(crate) tasks: Tasks,
}

/// How the values of a key go through `combine` in a map task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Combining {
    Never,
    Once,
    /// One call combines the first value, and a second call combines the remaining values.
    Apart,
    /// The values are combined, and the output is then combined again.
    Twice,
}

/// The order in which `combine` and `reduce` get the values of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Order {
    Input,
    Reversed,
    /// The first value comes last.
    Rotated,
}

/// How the tasks of the varied function run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Tasks {
    Once,
    /// Each task runs twice in the same interpreter. Only the second output is used.
    Repeated,
    /// Each task is cut into splits, and each split gets a new process.
    Split,
}

impl Variation {
    pub(crate) const PLAIN: Self =
        Self { function: None, combining: Combining::Once, order: Order::Input, tasks: Tasks::Once };
}

/// One run of the job over records of the sample.
pub(crate) struct Run {
    pub(crate) variation: Variation,
    /// The map tasks of each named input.
    pub(crate) tasks: Vec<Vec<Task>>,
    /// A digest of the output of each finished task, in order.
    pub(crate) outputs: Mutex<Vec<(FunctionId, Digest)>>,
}

/// The state that is shared between a check, its job's runner, and the job's Python `File`.
pub(crate) struct Trial {
    pub(crate) stop: &'static AtomicBool,
    pub(crate) functions: OnceLock<Vec<Function>>,
    pub(crate) sample: Mutex<Sample>,
    /// The current run. `None` during the first run, which only fills the sample.
    pub(crate) run: Mutex<Option<Arc<Run>>>,
    pub(crate) needs_new_interpreter: AtomicBool,
}

impl Trial {
    /// Registers the job's functions, in the order of their steps.
    pub(crate) fn define(&self, functions: Vec<Function>) {
        self.functions.get_or_init(|| functions);
    }

    pub(crate) fn variation(&self) -> Variation {
        lock(&self.run).as_ref().map_or(Variation::PLAIN, |run| run.variation)
    }

    /// Whether the next task needs a fresh interpreter. Clears the flag.
    pub(crate) fn take_restart(&self) -> bool {
        self.needs_new_interpreter.swap(false, Ordering::Relaxed)
    }
}
