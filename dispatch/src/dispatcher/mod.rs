//! The dispatcher, and what tasks ask of it. `cutting` makes calls, and `reports` handles what becomes of them.

mod cutting;
mod reports;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde::Serialize;

use crate::call::{Attempt, CallId, Item, LaneId, Outcome, Part, Payload, Step};
use crate::estimates::Estimates;
use crate::failures::Failures;
use crate::gate::Gate;
use crate::lane::{Lane, Results, max_lane_bytes};
use crate::settings::{Settings, Share};
pub use cutting::Work;

/// A lane is full when it has enough calls to supply each interpreter this many times. Helpers need a longer queue,
/// because their calls may cross the network.
const ROUNDS: usize = 4;
const ROUNDS_WITH_HELPERS: usize = 16;
/// The same for concurrent calls, of which later ones go on while one is retried. It is smaller until the size of a
/// result is known.
const CONCURRENT_ROUNDS: usize = 64;
const FIRST_CONCURRENT_ROUNDS: usize = 4;
/// What interpreters get at once is submitted in at least this many steps if it is concurrent, and otherwise in this
/// many runs.
const MIN_STEPS: usize = 8;
const MAX_CONCURRENT_STEP: usize = 64;
const MAX_RUN_ROWS: usize = 128;

/// Calls one function for the tasks of one machine.
pub struct Dispatcher<P> {
    settings: Settings,
    max_interpreters: usize,
    seed: u64,
    estimates: Estimates,
    failures: Failures,
    paused_until: Duration,

    lanes: BTreeMap<LaneId, Lane<P>>,
    /// The gates of the lanes that have a share. The key `None` has that of all others.
    gates: BTreeMap<Option<LaneId>, Gate>,
    interpreters: BTreeMap<usize, Interpreter>,
    calls: BTreeMap<CallId, Running<P>>,
    lane_count: u64,
    item_count: u64,
    call_count: u64,
}

#[derive(Default)]
struct Interpreter {
    calls: usize,
    /// Its paced calls that have not started. It gets no more until then, or they would all start together.
    unstarted: usize,
    has_suspect: bool,
    /// Set when one of its calls fails or ends unfinished. It then gets no batch in advance until it is idle again.
    has_stumbled: bool,
    /// Set while a time limit runs.
    silent_since: Option<Duration>,
    is_stuck: bool,
}

/// A call that has not ended.
struct Running<P> {
    lane: LaneId,
    gate: Option<LaneId>,
    /// `None` for a helper.
    interpreter: Option<usize>,
    /// What has no outcome yet.
    attempts: VecDeque<Attempt<P>>,
    /// Set until a paced call has started.
    unstarted_cost: Option<f64>,
    /// How often it has called the function, and the bytes of these results.
    made: u32,
    result_bytes: usize,
}

/// How a task should go on.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Demand {
    /// Whether it must take results before it submits more.
    pub is_full: bool,
    /// The records or batches to submit together.
    pub step: usize,
    /// The records that may be one item.
    pub run_rows: usize,
    /// Estimates for one call of the function.
    pub seconds: f64,
    pub argument_bytes: f64,
    pub result_bytes: f64,
}

impl<P: Payload> Dispatcher<P> {
    /// `seed` decides the jitter of retries.
    pub fn new(settings: Settings, seed: u64) -> Self {
        Self {
            max_interpreters: 0,
            seed,
            estimates: Estimates::new(),
            failures: Failures::new(settings.max_failures),
            paused_until: Duration::ZERO,
            lanes: BTreeMap::new(),
            gates: BTreeMap::from([(None, Gate::whole(&settings))]),
            interpreters: BTreeMap::new(),
            calls: BTreeMap::new(),
            lane_count: 0,
            item_count: 0,
            call_count: 0,
            settings,
        }
    }

    /// Says how many interpreters may join. With none, a task makes the calls that no helper makes.
    pub fn set_max_interpreters(&mut self, count: usize) {
        self.max_interpreters = count;
    }

    pub fn max_interpreters(&self) -> usize {
        self.max_interpreters
    }

    /// Starts from what a task has measured itself, for one call.
    pub fn assume(&mut self, seconds: f64, result_bytes: f64) {
        if !self.estimates.is_measured {
            self.estimates.seconds = seconds;
            self.estimates.result_bytes = result_bytes;
        }
    }

    pub fn open(&mut self, share: Option<Share>, now: Duration) -> LaneId {
        let id = LaneId(self.lane_count);
        self.lane_count += 1;
        self.lanes.insert(id, Lane::new());
        if let Some(share) = share {
            self.gates.insert(Some(id), Gate::of_share(&self.settings, share, now));
        }
        id
    }

    /// Drops all items of a lane. Its calls in flight may still be reported.
    pub fn close(&mut self, lane: LaneId) {
        self.lanes.remove(&lane);
        self.gates.remove(&Some(lane));
    }

    pub fn submit(&mut self, lane_id: LaneId, mut item: Item<P>) {
        let Some(lane) = self.lanes.get_mut(&lane_id) else { return };
        item.rows = item.rows.max(1);
        let calls = self.settings.calls_for(item.rows);
        self.estimates.argument_bytes = item.argument.size() as f64 / f64::from(calls);

        let mut attempt = Attempt::new(self.item_count, 0..item.rows, item.argument.clone());
        attempt.may_leave = true;
        lane.add(self.item_count, item, calls as usize);
        self.item_count += 1;
        self.enqueue(lane_id, attempt, None);
    }

    /// Counts rows whose calls a checkpoint has saved as successes.
    pub fn count_reused(&mut self, rows: u64) {
        self.failures.succeeded = self.failures.succeeded.saturating_add(rows);
    }

    /// Whether the lane has items whose results have not been taken.
    pub fn has_items(&self, lane: LaneId) -> bool {
        self.lanes.get(&lane).is_some_and(|lane| lane.len() > 0)
    }

    /// Whether a task that waits for its next `items` should take results now.
    pub fn is_ready(&self, lane: LaneId, items: usize) -> bool {
        self.lanes.get(&lane).is_none_or(|lane| lane.is_ready(items))
    }

    pub fn take_results(&mut self, lane: LaneId) -> Results<P> {
        self.lanes.get_mut(&lane).map_or(Results { parts: Vec::new(), items: 0 }, Lane::take_results)
    }

    /// The bytes of all results that have not been taken.
    pub fn result_bytes(&self) -> usize {
        self.lanes.values().map(|lane| lane.result_bytes).sum()
    }

    pub fn demand(&self, lane_id: LaneId) -> Demand {
        let estimates = &self.estimates;
        let lane = self.lanes.get(&lane_id);
        let helpers = lane.map_or(0, |lane| lane.helpers);
        let (step, max_calls) = if self.settings.is_concurrent {
            self.concurrent_sizes(self.gate(lane_id).limit)
        } else {
            self.serial_sizes(helpers)
        };

        let is_full = lane.is_some_and(|lane| {
            let expected_bytes = (lane.calls as f64 * estimates.result_bytes) as usize;
            let bytes = lane.argument_bytes.saturating_add(expected_bytes.max(lane.result_bytes));
            lane.calls >= max_calls || (lane.len() > 1 && bytes > max_lane_bytes())
        });

        // The rows of a run are neither paced nor timed.
        let settings = &self.settings;
        let has_runs = !(settings.is_concurrent || settings.is_paced() || settings.timeout.is_some());
        let run_rows = if has_runs { (step / MIN_STEPS).clamp(1, MAX_RUN_ROWS) } else { 1 };

        let Estimates { seconds, argument_bytes, result_bytes, .. } = *estimates;
        Demand { is_full, step, run_rows, seconds, argument_bytes, result_bytes }
    }

    /// The calls of a step, and of a full lane.
    fn serial_sizes(&self, helpers: usize) -> (usize, usize) {
        let step = self.estimates.calls_at_once(helpers);
        let rounds = if !self.estimates.is_measured {
            1
        } else if helpers > 0 {
            ROUNDS_WITH_HELPERS
        } else {
            ROUNDS
        };
        (step, step * rounds * (self.max_interpreters.max(1) + helpers))
    }

    /// Like [`Dispatcher::serial_sizes`], for so many calls in flight.
    fn concurrent_sizes(&self, limit: usize) -> (usize, usize) {
        let estimates = &self.estimates;
        let mut step = limit / MIN_STEPS;
        let mut rounds = FIRST_CONCURRENT_ROUNDS;
        if estimates.is_measured {
            step = step.max(estimates.calls_in_time(limit as f64) as usize);
            rounds = CONCURRENT_ROUNDS;
        }

        let step = step.min(estimates.calls_in_size() as usize);
        (step.clamp(1, MAX_CONCURRENT_STEP), limit.saturating_mul(rounds))
    }

    fn gate_id(&self, lane: LaneId) -> Option<LaneId> {
        if self.gates.contains_key(&Some(lane)) { Some(lane) } else { None }
    }

    fn gate(&self, lane: LaneId) -> &Gate {
        &self.gates[&self.gate_id(lane)]
    }

    /// Has an attempt wait for an interpreter, and before that until it is `due`.
    fn enqueue(&mut self, lane_id: LaneId, mut attempt: Attempt<P>, due: Option<Duration>) {
        let Some(lane) = self.lanes.get_mut(&lane_id) else { return };
        if let Step::Join(_) = attempt.step {
            return lane.push(attempt, None);
        }
        if let Some(stop) = &self.failures.stop {
            lane.fail_at(attempt.position());
            return lane.add_part(attempt.item, Part { rows: attempt.rows, outcome: Outcome::Stopped(stop.clone()) });
        }

        let lacks_cost = self.settings.cost_rate.is_some() && attempt.cost.is_none();
        attempt.step = if lacks_cost { Step::Price } else { Step::Call };
        attempt.may_retry = attempt.retries < self.settings.retries;
        attempt.last_resort = self.settings.last_resort(attempt.row_count());
        lane.push(attempt, due);
    }
}
