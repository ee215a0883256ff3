//! One run: starts a cluster, lets users work while faults happen, heals everything, waits until all jobs have ended,
//! and checks the invariants.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft_rt::AsyncRuntime as _;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::harness::Test;
use crate::invariants::{self, BOUND, FinishedRun, Violation, Watches};
use crate::observation::Observation;
use crate::plan::Plan;
use crate::runtime::{NodeId, OUTSIDE, SimRuntime, Simulation, here, now, record, spawn_on};
use crate::workload::{Users, Workload};
use crate::{faults, knobs};
use gristmill_engine::sync::lock;

/// Interval between checks of all masters.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Result of a run.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// Hash of the trace. Equal runs have the same hash.
    pub hash: u64,
    /// Broken invariants.
    pub violations: Vec<Violation>,
    /// Simulated time that the run took.
    pub time: Duration,
    /// Number of times that a task was polled.
    pub polls: u64,
    /// Accepted jobs, and how many of them completed.
    pub jobs: (usize, usize),
    /// Processes restarted after they ended by themselves.
    pub restarts: u32,
    /// Marks that the run reached: see [`crate::marks`].
    pub marks: BTreeSet<&'static str>,
    /// Events for people to read, in the order in which they happened.
    pub events: Vec<Event>,
}

/// An event of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// True time since the start.
    pub at: Duration,
    /// Name of the node; empty outside the cluster.
    pub at_node: String,
    /// Description of the event, one line.
    pub what: String,
}

impl std::fmt::Display for Event {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:10.4} {:>3} {}", self.at.as_secs_f64(), self.at_node, self.what)
    }
}

/// Runs a plan. The seed determines all random choices that the plan does not fix.
#[cfg(feature = "campaigns")]
pub fn run(seed: u64, plan: &Plan) -> Outcome {
    run_workload(seed, plan, &crate::apps::workload(seed, plan))
}

pub(crate) fn run_workload(seed: u64, plan: &Plan, workload: &Workload) -> Outcome {
    let bytes = workload.tests().map(Test::bytes).max().unwrap_or(0);
    let knob_seed = plan.knobs.then_some(seed);
    let (mut outcome, shrunk) = knobs::with(knob_seed, bytes, || simulate(seed, plan, workload));
    if plan.knobs {
        let what = format!("small bounds: {}", shrunk.join(", "));
        outcome.events.insert(0, Event { at: Duration::ZERO, at_node: String::new(), what });
    }
    outcome
}

pub(crate) fn simulate(seed: u64, plan: &Plan, workload: &Workload) -> Outcome {
    let simulation = Simulation::new(seed);
    let watches: Arc<Mutex<Watches>> = Arc::default();
    let store = Arc::new(Mutex::new(None));
    let store_watches = watches.clone();
    let shared_store = store.clone();
    let cluster = Cluster::new(seed, plan, workload, move |change, happened| {
        if let Some(store) = &*lock(&shared_store) {
            lock(&store_watches).changed(change, happened, store);
        }
    });

    let network_watches = watches.clone();
    let weak_cluster = Arc::downgrade(&cluster);
    cluster.network.set_observer(move |observation| {
        let Some(cluster) = weak_cluster.upgrade() else { return };
        lock(&network_watches).observe(observation, &cluster);
        match observation {
            Observation::Promised(asked, _) => cluster.on_promise(here(), asked.is_vote),
            Observation::Fetch(worker) => cluster.on_fetch(*worker),
            Observation::Piece(worker) => cluster.on_piece_sent(*worker),
            _ => {}
        }
    });

    *lock(&store) = Some(cluster.store.memory().clone());
    let users = Users::new(cluster.clone(), seed, plan, workload);
    simulation.block_on(drive(&cluster, &users, plan, workload, &watches));
    let run = FinishedRun { users: &users, cluster: &cluster };
    let mut violations = lock(&watches).end(&run);
    let ended = simulation.ended();
    violations.extend(invariants::check(&run, &ended));
    let name = |node: NodeId| match node {
        OUTSIDE => String::new(),
        node => cluster.machine(node).address.clone(),
    };

    let event =
        |(at, node, what): &(Duration, NodeId, String)| Event { at: *at, at_node: name(*node), what: what.clone() };
    let explanations = lock(&watches).events(&violations, &cluster);
    let mut events: Vec<Event> = ended.events.iter().chain(&explanations).map(event).collect();
    events.sort_by_key(|event| event.at);

    let ledger = users.ledger();
    let completed = ledger.jobs.values().filter(|job| job.state == gristmill_proto::v1::JobState::Completed).count();
    let jobs = (ledger.jobs.len(), completed);
    drop(ledger);
    let hash = ended.hash;
    let time = ended.time;
    let polls = ended.polls;
    let restarts = cluster.restarts();

    // Break reference cycles, which would leak memory: tasks hold handles that refer to each other, and stopping the
    // machines drops the tasks.
    for machine in &cluster.machines {
        cluster.stop(machine.node, crate::plan::Death::Process);
    }

    *lock(&store) = None;
    Outcome { hash, violations, time, polls, jobs, restarts, marks: ended.marks, events }
}

/// Runs until every job has ended and is cleaned up, or until the time limit after healing expires.
async fn drive(cluster: &Arc<Cluster>, users: &Users, plan: &Plan, workload: &Workload, watches: &Arc<Mutex<Watches>>) {
    users.put_files().await;
    cluster.begin().await;
    let inspected_cluster = cluster.clone();
    let inspecting_watches = watches.clone();
    drop(spawn_on(OUTSIDE, async move {
        loop {
            SimRuntime::sleep(CHECK_INTERVAL).await;
            lock(&inspecting_watches).inspect(&inspected_cluster);
        }
    }));

    users.begin(plan);
    let end = now() + Duration::from_millis(plan.time.into());
    faults::inflict(cluster, plan).await;
    while now() < end {
        let is_done_early = workload.is_calm && users.ledger().busy == 0;
        if is_done_early {
            break;
        }
        SimRuntime::sleep(CHECK_INTERVAL.min(end - now())).await;
    }

    if workload.story.is_some() && users.ledger().busy > 0 {
        users.ledger().contradictions.push((1, format!("the story has not ended after {} s", plan.time / 1000)));
    }

    faults::heal(cluster);
    lock(watches).healed();
    let healed = now();
    let is_at_rest = || users.ledger().busy == 0 && lock(watches).is_clean(&FinishedRun { users, cluster });

    // The time limit restarts with each new job or pass, and with each trial of a task that may kill its workers.
    let deadline = || {
        let last_assigned = lock(watches).assignments.newest;
        let last_accepted = users.ledger().jobs.values().map(|job| job.since).max().unwrap_or_default();
        healed.max(last_assigned).max(last_accepted) + BOUND
    };

    while now() < deadline() {
        if users.ledger().busy == 0
            && let Some(kubernetes) = &cluster.kubernetes
        {
            kubernetes.remove_spot();
        }

        // Call `is_at_rest` again at the end: a delayed write can reach the store while the job list is fetched, and
        // its object then stays until the next sweep.
        let is_confirmed = is_at_rest() && users.check_job_list().await && users.take_census().await;
        if is_confirmed && is_at_rest() {
            record("all jobs have ended and are cleaned up");
            users.ledger().has_rested = true;
            return users.restore().await;
        }
        SimRuntime::sleep(CHECK_INTERVAL).await;
    }
    record("the run exceeds its time limit");
}
