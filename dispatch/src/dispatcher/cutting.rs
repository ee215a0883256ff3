//! Chooses the next attempts for an interpreter or a helper, and cuts them into calls. The oldest go first, so a retry
//! does not wait behind later records.

use std::time::Duration;

use super::{Dispatcher, Interpreter, Running};
use crate::call::{Attempt, Call, CallId, LaneId, Payload, Position, Step};
use crate::estimates::TARGET_BYTES;

/// Until a function with `max_failures` has succeeded, a gate has at most this many records in progress.
const TRIAL_RECORDS: usize = 10;
const FIRST: Position = (0, 0);

/// What an interpreter gets.
pub struct Work<P> {
    pub calls: Vec<Call<P>>,
    /// When to ask again, even if nothing is submitted or reported until then.
    pub wake_at: Option<Duration>,
    /// The lane whose next call waits only for a thread.
    pub lacks_threads: Option<LaneId>,
}

impl<P> Work<P> {
    fn wake_by(&mut self, time: Duration) {
        self.wake_at = Some(self.wake_at.map_or(time, |earlier| earlier.min(time)));
    }
}

impl<P: Payload> Dispatcher<P> {
    /// Adds an interpreter that has built the function.
    pub fn join(&mut self, interpreter: usize) {
        self.interpreters.insert(interpreter, Interpreter::default());
    }

    /// The attempts that wait, for an interpreter or for their time.
    pub fn waiting_count(&self) -> usize {
        self.lanes.values().map(|lane| lane.waiting_count()).sum()
    }

    /// The interpreters that have no call.
    pub fn idle_count(&self) -> usize {
        self.interpreters.values().filter(|interpreter| interpreter.calls == 0).count()
    }

    /// Returns all calls that an interpreter should begin now.
    pub fn next_calls(&mut self, interpreter: usize, now: Duration) -> Work<P> {
        let mut work = Work { calls: Vec::new(), wake_at: None, lacks_threads: None };
        for lane in self.lanes.values_mut() {
            if let Some(due) = lane.release_retries(now) {
                work.wake_by(due);
            }
        }
        if self.interpreters.get(&interpreter).is_none_or(|interpreter| interpreter.unstarted > 0) {
            return work;
        }

        let capacity = self.capacity();
        while let Some((lane, first)) = self.choose(now, self.may_go_ahead(interpreter), &mut work) {
            let Interpreter { calls, has_suspect, .. } = self.interpreters[&interpreter];
            let has_room = calls < capacity || self.may_go_ahead(interpreter);
            if !has_room || has_suspect || (first.crashes.is_some() && calls > 0) {
                break;
            }
            if self.settings.max_threads.is_some_and(|threads| calls >= threads) {
                work.lacks_threads = Some(lane);
                break;
            }

            let attempts = self.cut(lane, first.position());
            work.calls.push(self.begin(lane, Some(interpreter), attempts, now));
        }
        work
    }

    /// The calls that one interpreter may have: its part of all that may be in flight.
    fn capacity(&self) -> usize {
        if !self.settings.is_concurrent {
            return 1;
        }

        let shares = self.gates.iter().filter(|(lane, _)| lane.is_some());
        let total = shares.map(|(_, gate)| gate.limit).reduce(usize::saturating_add);
        total.unwrap_or(self.gates[&None].limit).div_ceil(self.max_interpreters.max(1))
    }

    /// Whether an interpreter that has one call may get the next already. It does not if another interpreter might
    /// then run out of calls, or if a limit counts the calls in flight.
    fn may_go_ahead(&self, interpreter: usize) -> bool {
        let settings = &self.settings;
        let is_limited = settings.concurrency.is_some() || settings.is_paced() || settings.max_failures.is_some();
        if !settings.looks_ahead || !settings.is_batched || settings.is_concurrent || is_limited {
            return false;
        }

        let Interpreter { calls, has_stumbled, .. } = self.interpreters[&interpreter];
        let has_retries = self.lanes.values().any(|lane| lane.delayed_count() > 0);
        calls == 1 && !has_stumbled && !has_retries && self.waiting_count() >= self.max_interpreters
    }

    /// The oldest attempt that its gate admits. One that goes ahead needs no slot.
    fn choose(&self, now: Duration, is_ahead: bool, work: &mut Work<P>) -> Option<(LaneId, &Attempt<P>)> {
        let firsts = self.lanes.iter().filter_map(|(id, lane)| Some((*id, lane.allowed(FIRST).next()?)));
        let mut firsts = Vec::from_iter(firsts);
        firsts.sort_by_key(|(_, attempt)| attempt.position());

        // A cheap call must not overtake a dear one at the same gate, or that might never start.
        let mut asked_gates = Vec::new();
        for (lane, attempt) in firsts {
            let gate = self.gate_id(lane);
            if asked_gates.contains(&gate) {
                continue;
            }
            asked_gates.push(gate);
            if !is_ahead && !self.has_slot(lane) {
                continue;
            }

            let ready_at = match attempt.step {
                Step::Call => self.gate(lane).ready_at(attempt.cost.unwrap_or(0.0)).max(self.paused_until),
                Step::Price | Step::Join(_) => now,
            };
            if ready_at <= now {
                return Some((lane, attempt));
            }
            work.wake_by(ready_at);
        }
        None
    }

    /// A waiting retry keeps its slot if calls are made in turn, so that they stay in order. It also does while the
    /// function is on trial, because a new record would only fail too.
    fn has_slot(&self, lane: LaneId) -> bool {
        let gate = self.gate(lane);
        let mut limit = gate.limit;
        if self.failures.is_on_trial() {
            limit = limit.min(TRIAL_RECORDS);
        } else if self.settings.is_concurrent {
            return gate.running < limit;
        }
        if !self.settings.is_concurrent {
            limit = limit.min(self.interpreters.len());
        }

        let neighbours = self.lanes.iter().filter(|(other, _)| self.gate_id(**other) == self.gate_id(lane));
        let retries: usize = neighbours.map(|(_, lane)| lane.delayed_count()).sum();
        let ahead = self.interpreters.values().filter(|interpreter| interpreter.calls > 1).count();
        let running = if self.settings.is_concurrent { gate.running } else { gate.running.saturating_sub(ahead) };
        running + retries < limit
    }

    /// Removes the attempts of one call from a lane: those of consecutive items, from `first` on.
    fn cut(&mut self, lane_id: LaneId, first: Position) -> Vec<Attempt<P>> {
        let positions = self.positions_of_call(lane_id, first);
        let Some(lane) = self.lanes.get_mut(&lane_id) else { return Vec::new() };
        let mut attempts = Vec::from_iter(positions.into_iter().filter_map(|position| lane.remove(position)));

        // Suspects go one by one. Halving would need more crashes, and repeat the calls before each.
        if let [suspect @ Attempt { crashes: Some(_), .. }] = &mut attempts[..]
            && !self.settings.is_batched
            && let Some(rest) = suspect.split_off(1)
        {
            lane.push(rest, None);
        }
        attempts
    }

    fn positions_of_call(&self, lane_id: LaneId, first: Position) -> Vec<Position> {
        let mut positions = vec![first];
        let settings = &self.settings;
        if settings.is_concurrent || settings.is_paced() || self.failures.is_on_trial() {
            return positions;
        }

        let lane = &self.lanes[&lane_id];
        let max_calls = self.estimates.calls_at_once(lane.helpers);
        let mut calls = 0;
        let mut bytes = 0.0;
        let mut previous: Option<&Attempt<P>> = None;
        for attempt in lane.allowed(first) {
            if let Some(previous) = previous {
                let follows = attempt.item == previous.item + 1 && attempt.may_leave == previous.may_leave;
                if !follows || is_single(previous) || is_single(attempt) || calls >= max_calls || bytes > TARGET_BYTES {
                    break;
                }
                positions.push(attempt.position());
            }

            let own_calls = settings.calls_for(attempt.row_count());
            calls += own_calls as usize;
            bytes += attempt.argument.size() as f64 + f64::from(own_calls) * self.estimates.result_bytes;
            previous = Some(attempt);
        }
        positions
    }

    fn begin(&mut self, lane: LaneId, number: Option<usize>, attempts: Vec<Attempt<P>>, now: Duration) -> Call<P> {
        let id = CallId(self.call_count);
        self.call_count += 1;
        let gate_id = self.gate_id(lane);

        let mut unstarted_cost = None;
        let mut is_ahead = false;
        if let Some(interpreter) = number.and_then(|number| self.interpreters.get_mut(&number))
            && let Some(gate) = self.gates.get_mut(&gate_id)
            && let Some(first) = attempts.first()
        {
            if self.settings.is_paced() && matches!(first.step, Step::Call) {
                let cost = first.cost.unwrap_or(0.0);
                gate.send(cost, now);
                interpreter.unstarted += 1;
                unstarted_cost = Some(cost);
            }
            if self.settings.is_concurrent && interpreter.calls == 0 {
                interpreter.silent_since = Some(now);
            }
            is_ahead = interpreter.calls > 0 && !self.settings.is_concurrent;
            gate.running += 1;
            interpreter.calls += 1;
            interpreter.has_suspect = first.crashes.is_some();
        }

        let running = Running {
            lane,
            gate: gate_id,
            interpreter: number,
            attempts: attempts.clone().into(),
            unstarted_cost,
            made: 0,
            result_bytes: 0,
        };
        self.calls.insert(id, running);

        let needs_start = self.settings.timeout.is_some() && !self.settings.is_concurrent;
        let max_skips = u32::try_from(self.failures.spare() / self.max_interpreters.max(1) as u64).unwrap_or(u32::MAX);
        Call { id, lane, is_timed: unstarted_cost.is_some() || needs_start, is_ahead, max_skips, attempts }
    }
}

/// The methods through which [`Helpers`](crate::Helpers) offers a lane's calls to idle interpreters.
impl<P: Payload> Dispatcher<P> {
    pub(crate) fn set_helpers(&mut self, lane: LaneId, helpers: usize) {
        if let Some(lane) = self.lanes.get_mut(&lane) {
            lane.helpers = helpers;
        }
    }

    /// The attempts of a lane beyond those that this machine's interpreters get next.
    fn backlog(&self, lane: LaneId) -> impl Iterator<Item = &Attempt<P>> {
        let lane = self.lanes.get(&lane);
        let helpers = lane.map_or(0, |lane| lane.helpers);
        let mut reserved = self.max_interpreters * self.estimates.calls_at_once(helpers);

        lane.into_iter().flat_map(|lane| lane.allowed(FIRST)).skip_while(move |attempt| {
            let is_reserved = reserved > 0;
            reserved = reserved.saturating_sub(self.settings.calls_for(attempt.row_count()) as usize);
            is_reserved
        })
    }

    /// Whether this machine's interpreters would get this item next, if it were in its lane's queue.
    pub(crate) fn is_next(&self, lane_id: LaneId, item: u64) -> bool {
        let Some(lane) = self.lanes.get(&lane_id) else { return false };
        let earlier = lane.allowed(FIRST).take_while(|attempt| attempt.item < item);
        let calls: usize = earlier.map(|attempt| self.settings.calls_for(attempt.row_count()) as usize).sum();
        calls < self.max_interpreters * self.estimates.calls_at_once(lane.helpers)
    }

    pub(crate) fn next_call_for_helper(&mut self, lane: LaneId, now: Duration) -> Option<Call<P>> {
        if now < self.paused_until {
            return None;
        }

        let first = self.backlog(lane).find(|attempt| attempt.may_leave)?.position();
        let attempts = self.cut(lane, first);
        Some(self.begin(lane, None, attempts, now))
    }
}

fn is_single<P>(attempt: &Attempt<P>) -> bool {
    attempt.crashes.is_some() || !matches!(attempt.step, Step::Call)
}
