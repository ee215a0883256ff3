//! Invariant 25, continued: The stored history of a job agrees with the messages that were observed between the nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use gristmill_cluster::control::commit::ROOT;
use gristmill_proto::internal::v1::{HistoryFile, Stage};
use gristmill_proto::v1::job_event::Kind;
use gristmill_proto::v1::{JobEvent, JobState, JobStatus};
use prost::Message as _;

use super::same;
use crate::causes::{Cause, LEADER_FAULTS, NODE_FAULTS};
use crate::invariants::{FinishedRun, number_of, number_of_history, objects};
use crate::timeline::{Attempt, NEVER, Timeline};

/// Maximum time that a leader needs to process a worker's report when there are no faults.
const SETTLED: Duration = Duration::from_millis(300);

pub(super) fn check(run: &FinishedRun<'_>, timeline: &Timeline) -> Result<(), String> {
    for (name, bytes) in objects(run.store(), &format!("{ROOT}/")) {
        let Some(job) = number_of_history(&name) else { continue };
        let HistoryFile { status, events } = HistoryFile::decode(&bytes[..]).map_err(|e| format!("{name}: {e}"))?;
        let mut events_by_attempt = BTreeMap::<_, Vec<_>>::new();
        for event in &events {
            events_by_attempt.entry(&*event.attempt).or_default().push(event);
        }

        let attempts = timeline.of_job(job).map(|attempt| (attempt.name(), attempt)).collect();
        let history = History {
            run,
            timeline,
            job,
            status: status.unwrap_or_default(),
            events: &events,
            attempts,
            events_by_attempt,
        };
        history.check().map_err(|why| format!("the history of job {job} is wrong: {why}"))?;
    }
    Ok(())
}

struct History<'h> {
    run: &'h FinishedRun<'h>,
    timeline: &'h Timeline,
    job: u64,
    status: JobStatus,
    events: &'h [JobEvent],
    /// The job's attempts and their events, by attempt name.
    attempts: BTreeMap<String, &'h Attempt>,
    events_by_attempt: BTreeMap<&'h str, Vec<&'h JobEvent>>,
}

impl History<'_> {
    fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &JobEvent> {
        self.events.iter().filter(move |event| event.kind() == kind)
    }

    fn about(&self, attempt: &Attempt, kind: Kind) -> impl Iterator<Item = &JobEvent> {
        let events = self.events_by_attempt.get(&*attempt.name()).into_iter().flatten();
        events.copied().filter(move |event| event.kind() == kind)
    }

    /// Whether a fault of these kinds has touched an attempt, or the commit of its end.
    fn is_touched(&self, attempt: &Attempt, kinds: &[Cause]) -> bool {
        let settled = attempt.accepted.min(attempt.void).saturating_add(SETTLED);
        self.run.cluster.causes.touch(kinds, attempt.assigned, settled)
    }

    fn times(&self, kind: Kind) -> Vec<u64> {
        self.of_kind(kind).map(|event| event.time_ms).collect()
    }

    fn check(&self) -> Result<(), String> {
        same!(self.events.is_sorted_by_key(|event| event.time_ms), true);
        same!(self.events.iter().find(|event| event.what.is_empty() || event.kind() == Kind::Unspecified), None);
        let is_of_worker = |event: &&JobEvent| matches!(event.kind(), Kind::WorkerLost | Kind::WorkerLeaves);
        same!(self.events.iter().filter(is_of_worker).find(|event| event.worker.is_empty()), None);
        same!(self.of_kind(Kind::Pass).find(|event| number_of(&event.detail) <= Some(self.job)), None);
        self.check_life_cycle()?;
        for event in self.events.iter().filter(|event| !event.attempt.is_empty()) {
            self.check_event(event).map_err(|why| format!("{why}, in {event:?}"))?;
        }

        if self.times(Kind::LeftOut).is_empty() {
            for attempt in self.timeline.of_job(self.job) {
                self.check_end(attempt)?;
            }
        }
        Ok(())
    }

    fn check_life_cycle(&self) -> Result<(), String> {
        let status = &self.status;
        let end = match status.state() {
            JobState::Completed => Kind::Completed,
            JobState::Cancelled => Kind::Cancelled,
            _ => Kind::FailedJob,
        };
        same!(self.times(Kind::Submitted), [status.submitted_ms]);
        same!(self.times(end), [status.ended_ms]);
        let says = |kind, text: &str| self.of_kind(kind).all(|event| event.detail.contains(text));
        same!(says(Kind::Submitted, &status.principal) && says(Kind::Submitted, &status.retry_of), true);
        same!(says(end, status.error.as_ref().map_or(&status.next, |error| &error.message)), true);
        if !status.steps.is_empty() {
            let has_passes = self.times(Kind::Pass).len() + self.times(Kind::LeftOut).len() > 0;
            same!(has_passes || end != Kind::Completed, true);
            return Ok(());
        }

        let maps = status.maps.unwrap_or_default();
        let reduces = status.reduces.unwrap_or_default();
        let done = |stage: &str| self.of_kind(Kind::Done).filter(|event| event.task.starts_with(stage)).count() as u32;
        if let Some(attempt) = self.timeline.of_job(self.job).next() {
            same!(maps.total, attempt.assignment.maps);
            same!(self.times(Kind::Planned), [status.started_ms]);
        }

        if end == Kind::Completed {
            same!((done("map"), done("reduce")), (maps.total, reduces.total));
            same!(self.times(Kind::Committed).len(), 1);
        }

        if self.times(Kind::LeftOut).is_empty() && self.times(Kind::Restarted).is_empty() {
            let failed = self.of_kind(Kind::Failed).filter(|event| event.task != "survey").count();
            same!((maps.failures + reduces.failures) as usize, failed);
        }
        Ok(())
    }

    /// Checks an event about an attempt.
    fn check_event(&self, event: &JobEvent) -> Result<(), String> {
        let Some(attempt) = self.attempts.get(&event.attempt) else {
            // The worker never saw this attempt, because it had abandoned the poll whose answer assigned it.
            same!(matches!(event.kind(), Kind::Given | Kind::Gone | Kind::Stopped), true);
            return Ok(());
        };
        same!(event.task, attempt.task_name());
        same!(event.what.contains(&event.task), true);
        let worker = self.timeline.workers[&attempt.worker].node.map(|node| &self.run.cluster.machine(node).address);

        // These events come after the attempt's end, so any later fault may have touched them.
        let is_late = matches!(event.kind(), Kind::Lost | Kind::Moved | Kind::Epoch);
        let causes = &self.run.cluster.causes;
        let is_touched =
            |kinds| self.is_touched(attempt, kinds) || is_late && causes.touch(kinds, attempt.assigned, NEVER);
        if !event.worker.is_empty() || !is_touched(&NODE_FAULTS) {
            same!(Some(&event.worker), worker);
        }

        if !is_touched(&LEADER_FAULTS) && event.kind() != Kind::Moved {
            // If the leader gave up on an attempt and its worker still reports the end, that event may lack a start
            // time.
            let may_lack_start = attempt.is_void() && event.given_ms == 0;
            let given_ms = if may_lack_start { 0 } else { attempt.assignment.given_ms };
            same!(event.given_ms, given_ms);
            same!(causes.touch_now(&[Cause::Clock]) || event.time_ms >= given_ms, true);
        }

        let given = self.about(attempt, Kind::Given).next().is_some();
        // If an abandoned or stopped attempt reports its end late, that event has no start time. The `Gone` or
        // `Stopped` event has it instead.
        let abandoned = self.about(attempt, Kind::Gone).chain(self.about(attempt, Kind::Stopped));
        let has_start = abandoned.chain([event]).any(|event| event.given_ms > 0);
        match (event.kind(), attempt.done(), attempt.failure()) {
            (Kind::Done, Some(done), _) => {
                let bytes = if attempt.stage() == Stage::Reduce { done.output_bytes } else { done.length };
                same!((event.input_bytes, event.output_records), (done.input_bytes, done.output_records));
                same!((event.output_bytes, event.fetched_after_ms), (bytes, done.fetched_after_ms));
                same!((event.spilled_bytes > 0, given), (done.spilled_bytes > 0, has_start));
            }
            (Kind::Failed, _, Some(failure)) => {
                let compared_len = event.detail.len().min(100);
                let is_its_message = failure.message.starts_with(&event.detail[..compared_len]);
                same!((is_its_message, event.detail.is_empty(), given), (true, false, has_start));
            }
            (Kind::Lost | Kind::Moved | Kind::Epoch, Some(_), _) | (Kind::Given | Kind::Gone | Kind::Stopped, ..) => {}
            _ => return Err(format!("the attempt has ended as {:?}", attempt.end)),
        }
        Ok(())
    }

    /// Checks that the history records how an attempt ended: that it failed, that its segments were moved, or that it
    /// was stopped because another attempt of its task finished first.
    fn check_end(&self, attempt: &Attempt) -> Result<(), String> {
        let has = |kind| self.about(attempt, kind).next().is_some();
        if attempt.has_accepted_failure() && !has(Kind::Failed) {
            return Err(format!("it lacks the failure of {attempt}"));
        }

        let causes = &self.run.cluster.causes;
        let settled_at = attempt.moved.saturating_add(SETTLED);
        let ends_after_move = |other: &Attempt| settled_at < other.reported && other.is_accepted();
        let is_moved = !attempt.is_void() && attempt.moved < NEVER;
        let leader_saw_move = is_moved && self.timeline.of_job(self.job).any(ends_after_move);
        let may_miss_move = causes.touch(&[Cause::Master, Cause::Silence, Cause::Worker], attempt.assigned, settled_at);
        if leader_saw_move && !may_miss_move && !has(Kind::Moved) {
            return Err(format!("it does not say that the segments of {attempt} were moved"));
        }

        let running_period = attempt.assigned..attempt.ran_until();
        let has_won = |rival: &Attempt| {
            let has_succeeded = rival.done().is_some() && rival.is_accepted();
            has_succeeded && running_period.contains(&rival.reported)
        };
        let was_overtaken = attempt.end.is_none() && self.timeline.of_task(attempt.task).any(has_won);
        let records_stop = has(Kind::Stopped) || has(Kind::Gone);
        if was_overtaken && !self.is_touched(attempt, &NODE_FAULTS) && !records_stop {
            return Err(format!("it does not say that {attempt} was stopped"));
        }
        Ok(())
    }
}
