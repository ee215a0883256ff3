//! Handles what becomes of calls: results, errors, crashes and time limits.

use std::time::Duration;

use super::{Dispatcher, Running};
use crate::call::{Attempt, CallId, Failure, LaneId, LastResort, Outcome, Part, Payload, Report, Step};

impl<P: Payload> Dispatcher<P> {
    /// A report that fits no call, or no attempt of its call, is ignored.
    pub fn report(&mut self, id: CallId, report: Report<P>, now: Duration) {
        let Some(mut call) = self.calls.remove(&id) else { return };
        self.note_start(&mut call, now);
        if let Some(interpreter) = call.interpreter.and_then(|number| self.interpreters.get_mut(&number)) {
            let is_timed = self.settings.is_concurrent || matches!(report, Report::Started);
            interpreter.silent_since = if is_timed { Some(now) } else { None };
            interpreter.is_stuck |= matches!(report, Report::Stuck);

            let is_unfinished = matches!(report, Report::Ended { .. }) && !call.attempts.is_empty();
            interpreter.has_stumbled |= is_unfinished || matches!(report, Report::Failed { .. });
        }

        match report {
            Report::Started | Report::Returned | Report::Stuck => {}
            Report::Priced(cost) => self.set_cost(&mut call, cost),
            Report::More(result) => self.add_results(&mut call, result),
            Report::Done { rows, result } => self.succeed(&mut call, rows, result),
            Report::Failed { asked, then } => self.fail(&mut call, asked, then, now),
            Report::Ended { seconds } => return self.end(call, seconds),
        }
        self.calls.insert(id, call);
    }

    /// Whether an interpreter has overrun a time limit, and so must be killed.
    pub fn is_overdue(&self, interpreter: usize, now: Duration) -> bool {
        let Some(interpreter) = self.interpreters.get(&interpreter) else { return false };
        let Some(since) = interpreter.silent_since else { return false };
        let Some(max_silence) = self.settings.max_silence(interpreter.calls) else { return false };
        interpreter.is_stuck || (interpreter.calls > 0 && now.saturating_sub(since) > max_silence)
    }

    /// Removes an interpreter. Others get its unfinished attempts.
    pub fn leave(&mut self, interpreter: usize, now: Duration) {
        for call in self.remove_interpreter(interpreter, now) {
            for attempt in call.attempts {
                self.discard_results(call.lane, &attempt);
                self.enqueue(call.lane, attempt, None);
            }
        }
    }

    /// Removes an interpreter that has died. Its attempts become suspects, and only one that crashes an interpreter
    /// alone gets `error` as its outcome. Returns the lanes that have new suspects.
    pub fn crash(&mut self, interpreter: usize, error: &P, reason: &str, now: Duration) -> Vec<LaneId> {
        let mut lanes = Vec::new();
        for call in self.remove_interpreter(interpreter, now) {
            for attempt in call.attempts {
                if attempt.crashes.is_none() && !lanes.contains(&call.lane) {
                    lanes.push(call.lane);
                }
                self.blame(call.lane, attempt, error, reason);
            }
        }
        lanes
    }

    fn remove_interpreter(&mut self, number: usize, now: Duration) -> Vec<Running<P>> {
        let its_calls = self.calls.extract_if(.., |_, call| call.interpreter == Some(number));
        let mut calls = Vec::from_iter(its_calls.map(|(_, call)| call));
        for call in &mut calls {
            self.note_start(call, now);
            self.free_slot(call);
        }

        self.interpreters.remove(&number);
        calls
    }

    fn blame(&mut self, lane: LaneId, mut attempt: Attempt<P>, error: &P, reason: &str) {
        if let Step::Join(_) = attempt.step {
            return self.release(lane, &attempt);
        }
        if !self.discard_results(lane, &attempt) {
            return self.fail_task(lane, attempt, Outcome::Crashed(error.clone()));
        }

        attempt.may_leave = false;
        let crashes = attempt.crashes.map_or(0, |earlier| earlier + 1);
        if crashes <= self.settings.retries {
            attempt.crashes = Some(crashes);
            return self.enqueue(lane, attempt, None);
        }

        match attempt.last_resort {
            LastResort::Fail => self.fail_task(lane, attempt, Outcome::Crashed(error.clone())),
            LastResort::Skip => self.skip(lane, attempt, Outcome::Crashed(error.clone()), reason),
            LastResort::Halve => {
                attempt.crashes = Some(0);
                attempt.retries = 0;
                attempt.cost = None;
                if let Some(back) = attempt.split_off(attempt.row_count() / 2) {
                    self.enqueue(lane, back, None);
                }
                self.enqueue(lane, attempt, None);
            }
        }
    }

    /// Enters a paced call into the period of its rates.
    fn note_start(&mut self, call: &mut Running<P>, now: Duration) {
        let Some(cost) = call.unstarted_cost.take() else { return };
        if let Some(gate) = self.gates.get_mut(&call.gate) {
            gate.start(cost, now);
        }
        if let Some(interpreter) = call.interpreter.and_then(|number| self.interpreters.get_mut(&number)) {
            interpreter.unstarted -= 1;
        }
    }

    fn free_slot(&mut self, call: &Running<P>) {
        let Some(number) = call.interpreter else { return };
        if let Some(gate) = self.gates.get_mut(&call.gate) {
            gate.running -= 1;
        }
        if let Some(interpreter) = self.interpreters.get_mut(&number) {
            interpreter.calls -= 1;
            interpreter.has_suspect = false;
            interpreter.has_stumbled &= interpreter.calls > 0;
        }
    }

    fn set_cost(&mut self, call: &mut Running<P>, cost: f64) {
        let Some(mut attempt) = call.attempts.pop_front() else { return };
        attempt.cost = Some(cost.max(0.0));
        self.enqueue(call.lane, attempt, None);
    }

    fn add_results(&mut self, call: &mut Running<P>, result: P) {
        let Some(attempt) = call.attempts.front() else { return };
        call.result_bytes += result.size();

        let row = attempt.rows.start;
        if let Some(lane) = self.lanes.get_mut(&call.lane) {
            lane.add_part(attempt.item, Part { rows: row..row, outcome: Outcome::More(result) });
        }
    }

    fn succeed(&mut self, call: &mut Running<P>, rows: u32, result: P) {
        if let Some(join) = call.attempts.pop_front_if(|attempt| matches!(attempt.step, Step::Join(_))) {
            return self.release(call.lane, &join);
        }

        let Some(attempt) = call.take_rows(rows) else { return };
        call.made += self.settings.calls_for(attempt.row_count());
        call.result_bytes += result.size();
        self.failures.succeeded = self.failures.succeeded.saturating_add(attempt.row_count().into());
        self.finish(call.lane, attempt, Outcome::Done(result));
    }

    fn fail(&mut self, call: &mut Running<P>, asked: f64, then: Failure<P>, now: Duration) {
        self.paused_until = self.paused_until.max(now.saturating_add(self.settings.pause(asked)));

        // A helper has halved a batch itself before it skips a row.
        let is_skipped = match then {
            Failure::Skipped { .. } => true,
            Failure::Crashed(_) => self.settings.skips,
            Failure::Retry | Failure::Halves(..) | Failure::Fatal(_) => false,
        };
        let is_one_row = !self.settings.is_batched || is_skipped;
        let Some(mut attempt) = call.take_rows(if is_one_row { 1 } else { u32::MAX }) else { return };
        let lane = call.lane;
        if let Step::Join(_) = attempt.step {
            return self.release(lane, &attempt);
        }

        call.made += 1;
        attempt.may_leave = false;
        match then {
            Failure::Retry => {
                let delay = self.settings.backoff(attempt.retries, asked, (self.seed, attempt.position(), now));
                attempt.retries += 1;
                attempt.cost = None;
                self.enqueue(lane, attempt, Some(now.saturating_add(delay)));
            }
            Failure::Halves(front, back) => self.halve(lane, &attempt, [front, back]),
            Failure::Skipped { result, reason } => {
                let outcome = Outcome::Skipped { result, reason: reason.clone() };
                self.skip(lane, attempt, outcome, &reason);
            }
            Failure::Fatal(error) => self.fail_task(lane, attempt, Outcome::Failed(error)),
            Failure::Crashed(error) if is_skipped => self.finish(lane, attempt, Outcome::Crashed(error)),
            Failure::Crashed(error) => self.fail_task(lane, attempt, Outcome::Crashed(error)),
        }
    }

    fn halve(&mut self, lane_id: LaneId, attempt: &Attempt<P>, arguments: [P; 2]) {
        let Some(lane) = self.lanes.get_mut(&lane_id) else { return };
        lane.hold(attempt);

        let middle = attempt.rows.start + attempt.row_count() / 2;
        let halves = [attempt.rows.start..middle, middle..attempt.rows.end];
        for (rows, argument) in halves.into_iter().zip(arguments) {
            if !rows.is_empty() {
                self.enqueue(lane_id, Attempt::new(attempt.item, rows, argument), None);
            }
        }
    }

    fn skip(&mut self, lane: LaneId, attempt: Attempt<P>, outcome: Outcome<P>, reason: &str) {
        self.failures.count(reason, self.calls.len());
        if self.failures.stop.is_none() {
            return self.finish(lane, attempt, outcome);
        }

        // From now on, `enqueue` stops each attempt.
        self.enqueue(lane, attempt, None);
        let waiting = Vec::from_iter(self.lanes.iter_mut().map(|(id, lane)| (*id, lane.remove_all())));
        for (lane, attempts) in waiting {
            for attempt in attempts {
                self.enqueue(lane, attempt, None);
            }
        }
    }

    fn end(&mut self, call: Running<P>, seconds: f64) {
        self.free_slot(&call);
        if call.made > 0 {
            self.estimates.measure(call.made, seconds, call.result_bytes);
        }

        let is_helper = call.interpreter.is_none() && !self.settings.is_remote;
        for mut attempt in call.attempts {
            self.discard_results(call.lane, &attempt);
            attempt.may_leave &= !is_helper;
            if is_helper && self.max_interpreters == 0 {
                self.finish(call.lane, attempt, Outcome::Own);
            } else {
                self.enqueue(call.lane, attempt, None);
            }
        }
    }

    fn finish(&mut self, lane: LaneId, attempt: Attempt<P>, outcome: Outcome<P>) {
        if let Some(lane) = self.lanes.get_mut(&lane) {
            lane.add_part(attempt.item, Part { rows: attempt.rows, outcome });
        }
    }

    fn fail_task(&mut self, lane_id: LaneId, attempt: Attempt<P>, outcome: Outcome<P>) {
        if let Some(lane) = self.lanes.get_mut(&lane_id) {
            lane.fail_at(attempt.position());
        }
        self.finish(lane_id, attempt, outcome);
    }

    /// Ends a [`Step::Join`], whether or not it has saved its item.
    fn release(&mut self, lane: LaneId, join: &Attempt<P>) {
        if let Some(lane) = self.lanes.get_mut(&lane) {
            lane.release(join.item);
        }
    }

    /// Returns `false` if some results of the attempt have been taken.
    fn discard_results(&mut self, lane: LaneId, attempt: &Attempt<P>) -> bool {
        if let Step::Join(_) = attempt.step {
            return true;
        }
        self.lanes.get_mut(&lane).is_none_or(|lane| lane.discard_results(attempt))
    }
}

impl<P: Payload> Running<P> {
    /// Removes the first rows, but no more than those of one attempt.
    fn take_rows(&mut self, rows: u32) -> Option<Attempt<P>> {
        let mut attempt = self.attempts.pop_front()?;
        if let Some(rest) = attempt.split_off(rows.max(1)) {
            self.attempts.push_front(rest);
        }
        Some(attempt)
    }
}
