//! Sweeps: a [`Scenario`] is run once, and its operations on the store, the disks and the network are numbered. It is
//! then run again for each operation and each [`Mishap`] that can befall it. All invariants apply to each run.
//!
//! SQLite tests its handling of I/O errors in this way ("How SQLite Is Tested", §3.2). A run is deterministic until its
//! first fault, so a number names the same operation in all runs of a scenario and seed.

#[cfg(feature = "campaigns")]
mod search;

use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

pub use crate::moments::{Mishap, Operation, Strike};
#[cfg(feature = "campaigns")]
pub use crate::workload::scenarios::all as scenarios;
#[cfg(feature = "campaigns")]
pub use search::{Failed, Search, Tally};

use crate::harness::Test;
use crate::knobs;
use crate::moments::Moments;
use crate::plan::Plan;
use crate::run::{Outcome, simulate};
use crate::workload::{Stage, Story, Workload};

/// Input of one map task, in bytes, unless a scenario sets another size.
pub(crate) const TASK_BYTES: u64 = 128;

/// The cluster of a scenario, unless the scenario changes it. A task takes about 30 ms.
const PLAN: Plan = Plan {
    masters: 3,
    workers: 2,
    slots: 1,
    speed: 2_000,
    piece: 1 << 20,
    age: 0,
    copies: false,
    users: 1,
    jobs: 1,
    quota: 0,
    cores: 0,
    rivals: false,
    steps: false,
    knobs: false,
    is_old: false,
    pool: false,
    writer: false,
    auditor: false,
    time: 60_000,
    faults: Vec::new(),
};

/// The knobs of a scenario, unless it sets them. Short timeouts (in milliseconds) keep the runs short.
const KNOBS: [(&str, u64); 12] = [
    ("TASK_BYTES", TASK_BYTES),
    ("CHUNK", TASK_BYTES),
    ("PAUSE", 10),
    ("MAX_PAUSE", 200),
    ("NETWORK_DELAY", 1_000),
    ("REGISTER_WITHIN", 1_000),
    ("STALL_TIMEOUT", 1_000),
    ("LEASE", 1_500),
    ("SET_ASIDE", 500),
    ("SWEEP_INTERVAL", 3_000),
    // A master that restarts then reads most of its state from a snapshot.
    ("SNAPSHOT_AFTER_ENTRIES", 4),
    // Heartbeats take most of the processor time of an idle cluster.
    ("LOG_HEARTBEAT", 150),
];

pub(crate) type Tell = Arc<dyn Fn(Stage) -> BoxFuture<'static, ()> + Send + Sync>;

/// A small story of one protocol, with its cluster and its jobs.
#[derive(Clone)]
pub struct Scenario {
    name: &'static str,
    tell: Tell,
    plan: Plan,
    tests: Vec<Test>,
    knobs: Vec<(&'static str, u64)>,
    root: &'static str,
    marks: Vec<&'static str>,
    has_only_races: bool,
    has_old_files: bool,
}

/// One run of a scenario.
#[derive(Debug, Clone)]
pub struct Run {
    pub outcome: Outcome,
    /// The operations, by their numbers.
    pub operations: Vec<Operation>,
}

impl Run {
    /// Each mishap at each operation.
    pub fn strikes(&self) -> impl Iterator<Item = Strike> + '_ {
        let numbered = self.operations.iter().enumerate();
        numbered.flat_map(|(operation, it)| it.mishaps.iter().map(move |&mishap| Strike { operation, mishap }))
    }

    pub fn has_failed(&self) -> bool {
        !self.outcome.violations.is_empty()
    }
}

impl Scenario {
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// The [marks](crate::marks) that its run without faults must reach. Otherwise it no longer tells its story.
    pub fn marks(&self) -> &[&'static str] {
        &self.marks
    }

    /// Runs the scenario with these faults. The seed determines all timing.
    pub fn run(&self, seed: u64, strikes: &[Strike]) -> Run {
        let moments = Moments::new(strikes);
        let story = Story { tell: self.tell.clone(), moments: moments.clone(), has_old_files: self.has_old_files };
        let workload = Workload::of_story(story, self.tests.clone(), self.root);
        let outcome = knobs::with_values(self.knobs.clone(), || simulate(seed, &self.plan, &workload));

        let mut operations = moments.operations();
        if self.has_only_races {
            for operation in &mut operations {
                operation.mishaps.retain(|mishap| *mishap == Mishap::Race);
            }
        }
        Run { outcome, operations }
    }

    pub(crate) fn new<F>(name: &'static str, tell: impl Fn(Stage) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        Self {
            name,
            tell: Arc::new(move |stage| tell(stage).boxed()),
            plan: PLAN,
            tests: Vec::new(),
            knobs: KNOBS.into(),
            root: "",
            marks: Vec::new(),
            has_only_races: false,
            has_old_files: false,
        }
    }

    /// Adds a job that the story can submit.
    pub(crate) fn job(mut self, test: Test) -> Self {
        self.tests.push(test);
        self
    }

    pub(crate) fn plan(mut self, change: impl FnOnce(&mut Plan)) -> Self {
        change(&mut self.plan);
        self
    }

    pub(crate) fn knob(mut self, name: &'static str, value: u64) -> Self {
        self.knobs.push((name, value));
        self
    }

    /// Keeps the inputs below `shared/`, and confines users to their own files.
    pub(crate) fn confined(self) -> Self {
        Self { root: "shared/", ..self }
    }

    pub(crate) fn reaches(mut self, mark: &'static str) -> Self {
        self.marks.push(mark);
        self
    }

    /// For a story whose first user does what another scenario already strikes with all faults.
    pub(crate) fn only_races(self) -> Self {
        Self { has_only_races: true, ..self }
    }

    /// Lets the store have expired files.
    pub(crate) fn with_old_files(self) -> Self {
        Self { has_old_files: true, ..self }
    }
}
