//! Invariants that must hold in every run, one file each. They check the answers to users, the objects in the store and
//! the reports of nodes. They cannot see a node's internal state, except for a digest of it and the sizes of its
//! tables.

mod backed_up;
mod calls;
mod causes;
mod cheap_drain;
mod claims;
mod commit_stays;
mod equal_output;
mod equal_replicas;
mod fetchable;
mod forward_only;
mod given_back;
mod kept;
mod linear_reads;
mod no_loss;
mod no_panic;
mod no_phantoms;
mod no_regress;
mod one_epoch;
mod refusals;
mod reports;
mod scheduling;
mod tokens_end;
mod whole_output;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use gristmill_cluster::store::{Memory, Name, Store as _, list_all};
use serde::{Deserialize, Serialize};

pub(crate) use no_loss::UNSERVED;
pub(crate) use no_phantoms::number_of_history;
pub(crate) use reports::{is_plausible, same};

use crate::assignments::Assignments;
use crate::attempts::Attempts;
use crate::cluster::Cluster;
use crate::harness::Expected;
use crate::observation::Observation;
use crate::runtime::{Ended, NodeId, OUTSIDE, now};
use crate::store::Change;
use crate::timeline::Timeline;
use crate::workload::{Users, tables};

/// A broken invariant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// The invariant's number, as listed in the simulator's `README.md`.
    pub invariant: u8,
    /// Human-readable description of the violation.
    pub what: String,
}

/// State at the end of a run, when all faults are healed and every job should have ended.
pub(crate) struct FinishedRun<'s> {
    pub(crate) users: &'s Users,
    pub(crate) cluster: &'s Arc<Cluster>,
}

impl FinishedRun<'_> {
    pub(crate) fn store(&self) -> &Memory {
        self.cluster.store.memory()
    }
}

/// Invariants that are checked during the run.
#[derive(Default)]
pub(crate) struct Watches {
    whole_output: whole_output::Watch,
    commit_stays: commit_stays::Watch,
    equal_replicas: equal_replicas::Watch,
    no_regress: no_regress::Watch,
    fetchable: fetchable::Watch,
    cheap_drain: cheap_drain::Watch,
    kept: kept::Watch,
    calls: calls::Watch,
    datasets: given_back::datasets::Watch,
    quiet: given_back::quiet::Watch,
    tables: tables::Watch,
    attempts: Attempts,
    timeline: Timeline,
    pub(crate) assignments: Assignments,
    found: Vec<Violation>,
    /// When each violation in `found` was noticed, for those that were noticed during the run.
    found_at: Vec<Duration>,
}

impl Watches {
    /// Checks a message between two nodes.
    pub(crate) fn observe(&mut self, observation: &Observation, cluster: &Arc<Cluster>) {
        self.assignments.observe(observation, cluster);
        let uncaused = causes::observe(observation, cluster);
        let misscheduled = scheduling::observe(observation, &self.timeline);
        self.found.extend(uncaused.or(misscheduled));

        self.timeline.observe(observation, cluster);
        self.datasets.observe(observation, cluster);
        self.quiet.observe(observation);

        self.found.extend(self.calls.observe(observation, &self.timeline, cluster));
        self.found.extend(self.attempts.observe(observation));
        self.found.extend(self.no_regress.observe(observation));
        self.found.extend(self.fetchable.observe(observation, now()));
        self.found.extend(self.cheap_drain.observe(observation, &self.attempts, cluster.store.memory()));
        self.found.extend(self.kept.observe(observation, &self.timeline, cluster));
        self.record_time();
    }

    /// Called when all faults are healed.
    pub(crate) fn healed(&mut self) {
        self.fetchable.healed();
    }

    /// Checks a change of the store. `happened` is false if the attempt failed.
    pub(crate) fn changed(&mut self, change: &Change, happened: bool, store: &Memory) {
        if let Change::Copied { from, to } = change {
            let head = if happened { store.head(to).now_or_never() } else { None };
            let bytes = head.and_then(Result::ok).map(|meta| meta.len);
            self.found.extend(self.attempts.copied(from.as_str(), bytes));
            self.record_time();
        }

        if !happened {
            return;
        }

        self.calls.changed(change, store);
        self.quiet.changed();

        self.found.extend(self.whole_output.changed(change, store));
        self.found.extend(self.commit_stays.changed(change, store));
        self.found.extend(self.kept.changed(change));
        self.found.extend(backed_up::changed(change, store));
        self.found.extend(self.tables.changed(change, store));
        self.record_time();
    }

    /// Checks the current state of all masters.
    pub(crate) fn inspect(&mut self, cluster: &Cluster) {
        self.found.extend(self.equal_replicas.inspect(cluster));
        self.found.extend(self.no_regress.inspect(cluster));
        self.record_time();
    }

    fn record_time(&mut self) {
        self.found_at.resize(self.found.len(), now());
    }

    /// Events that explain the violations of a run: when they were noticed, and what the attempts did that they name.
    /// `violations` must begin with those that [`Watches::end`] has returned.
    pub(crate) fn events(&self, violations: &[Violation], cluster: &Cluster) -> Vec<(Duration, NodeId, String)> {
        let mut events = self.timeline.events(violations, cluster);
        for (at, violation) in self.found_at.iter().zip(violations) {
            events.push((*at, OUTSIDE, format!("invariant {} is broken: {}", violation.invariant, violation.what)));
        }
        events
    }

    /// Whether the cluster is quiet, and all resources of ended jobs are released.
    pub(crate) fn is_clean(&self, run: &FinishedRun<'_>) -> bool {
        self.quiet.activity().is_none() && given_back::leftovers(run, &self.timeline).is_empty()
    }

    /// Returns the violations found during the run, plus those found by the watches' end-of-run checks.
    pub(crate) fn end(&mut self, run: &FinishedRun<'_>) -> Vec<Violation> {
        self.found.extend(claims::check(run, self.kept.histories()));
        self.found.extend(causes::check(run, &self.timeline));
        self.found.extend(scheduling::check(run, &self.timeline));
        self.found.extend(self.calls.check(run.cluster, &self.timeline));
        self.found.extend(reports::check(run, &self.timeline));
        self.found.extend(given_back::check(run, &self.timeline, &self.quiet));
        self.found.extend(self.datasets.check(run));
        if let Some(what) = run.users.lost_file() {
            self.found.push(violation(27, what));
        }

        std::mem::take(&mut self.found)
    }
}

/// Checks the invariants that need a finished run.
pub(crate) fn check(run: &FinishedRun<'_>, ended: &Ended) -> Vec<Violation> {
    let mut found = Vec::new();
    found.extend(no_loss::check(run));
    found.extend(equal_output::check(run));
    found.extend(commit_stays::check(run));
    found.extend(tables::check(run));
    found.extend(one_epoch::check(run));
    found.extend(forward_only::check(run));
    found.extend(linear_reads::check(run));
    found.extend(no_phantoms::check(run));
    found.extend(refusals::check(run));
    found.extend(tokens_end::check(run));
    found.extend(no_regress::check(run));
    found.extend(no_panic::check(ended));
    found
}

pub(crate) fn violation(invariant: u8, what: impl Into<String>) -> Violation {
    Violation { invariant, what: what.into() }
}

/// Succeeds if `check` passes for any of a job's acceptable results, or if there is none. Otherwise returns the first
/// error.
fn is_one_of(candidates: &[Arc<Expected>], check: impl Fn(&Expected) -> Result<(), String>) -> Result<(), String> {
    let mut results: Vec<_> = candidates.iter().map(|expected| check(expected)).collect();
    if results.is_empty() || results.iter().any(Result::is_ok) {
        return Ok(());
    }
    results.remove(0)
}

/// The job number at the end of an id.
pub(crate) fn number_of(job: &str) -> Option<u64> {
    let (_, number) = job.rsplit_once('-')?;
    number.parse().ok()
}

/// All objects whose names start with `prefix`, with their content.
pub(crate) fn objects(store: &Memory, prefix: &str) -> BTreeMap<String, Vec<u8>> {
    let names = list_all(store, prefix).now_or_never().and_then(Result::ok).unwrap_or_default();
    let bytes = |name: &Name, len| store.get(name, 0..len).now_or_never().and_then(Result::ok).unwrap_or_default();
    names.into_iter().map(|(name, meta)| (name.as_str().to_string(), bytes(&name, meta.len))).collect()
}

/// The names of all objects.
pub(crate) fn names(store: &Memory) -> Vec<String> {
    let all = list_all(store, "").now_or_never().and_then(Result::ok).unwrap_or_default();
    all.into_iter().map(|(name, _)| name.to_string()).collect()
}

/// The jobs whose outputs are visible.
fn published(store: &Memory) -> impl Iterator<Item = String> {
    let manifests =
        names(store).into_iter().filter(|name| name.ends_with(SUCCESS) && whole_output::output_of(name).is_some());
    manifests.filter_map(|name| {
        let contents = objects(store, &name);
        let manifest: Manifest = serde_json::from_slice(contents.get(&name)?).ok()?;
        Some(manifest.job)
    })
}

/// Content of an output's `_SUCCESS` object: the job, and the name and length of each part.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Manifest {
    job: String,
    app: String,
    records: u64,
    bytes: u64,
    bad_records: u64,
    counters: BTreeMap<String, i64>,
    segments: bool,
    parts: Vec<ManifestPart>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct ManifestPart {
    name: String,
    /// Size before compression. The checksum also covers the uncompressed bytes.
    bytes: u64,
    crc32c: u32,
    records: u64,
}

const SUCCESS: &str = "_SUCCESS";

/// Deadline for everything that must happen "in bounded time", measured from the moment when all faults are healed.
pub(crate) const BOUND: Duration = Duration::from_secs(90);
