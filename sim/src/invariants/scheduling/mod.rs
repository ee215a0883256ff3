//! Invariant 24: The leader assigns tasks as the manual says. It respects capabilities, slots and limits. Until the
//! first fault, it also leaves no slot idle, and serves users and jobs in the right order (see `order`).

mod needs;
mod order;

use std::collections::BTreeSet;
use std::time::Duration;

use gristmill_cluster::control::ids::job_name;
use gristmill_cluster::node::env::Note;
use gristmill_proto::internal::v1::{Stage, failure};

use super::{FinishedRun, Violation, violation};
use crate::attempts::id;
use crate::causes::{Cause, OF_MACHINES, OF_NODES};
use crate::cluster::{CLUSTER, Cluster, settings};
use crate::marks::sometimes;
use crate::observation::Observation;
use crate::timeline::{Attempt, NEVER, Timeline};

/// Tolerance for comparing times: all answers that result from one decision of the leader are observed within this
/// interval.
pub(super) const SAME_INSTANT: Duration = Duration::from_millis(20);
/// Number of tasks of small jobs that a worker may be assigned in addition to its free slots.
const EXTRA_TASKS: usize = 2;
/// Default number of failed attempts of a task after which its job fails.
const ATTEMPTS: usize = 4;
/// Approximate budget of pairwise comparisons. Some rules compare each attempt with all others, so in large runs they
/// check only a sample of the attempts.
const COMPARISONS: usize = 4_000_000;

/// Sampling interval for `count` attempts: one attempt in this many is compared with all others.
fn stride(count: usize) -> usize {
    1 + count * count / COMPARISONS
}

/// Checks that the answer to a poll does not assign more tasks than the worker has room for.
pub(super) fn observe(observation: &Observation, timeline: &Timeline) -> Option<Violation> {
    let Observation::Answer(worker, answer) = observation else { return None };
    let poll = &timeline.workers.get(worker).filter(|worker| worker.poll.sequence == answer.sequence)?.poll;

    // The leader treats the slot of an attempt that it has given up as free, even though the attempt is still running.
    let given_up = poll.running.iter().filter_map(|running| running.task).filter(|task| {
        let Some(attempt) = task.attempt else { return false };
        let is_void = timeline.attempts.get(&id(attempt)).is_none_or(|known| known.void != NEVER);
        is_void || answer.cancel.contains(&attempt) || answer.drop_jobs.contains(&task.job)
    });
    let tasks = answer.assignments.len();
    let free = poll.free_slots as usize + given_up.count();
    if tasks > free + EXTRA_TASKS {
        return Some(violation(24, format!("a worker with {free} free slots gets {tasks} tasks")));
    }
    None
}

pub(super) fn check(run: &FinishedRun<'_>, timeline: &Timeline) -> Option<Violation> {
    let causes = &run.cluster.causes;
    let cores = run.cluster.cores;
    let limits = |new: &Attempt| {
        let quota = if new.assigned < causes.first(&[Cause::Removal]) { cores } else { 0 };
        exceeds(timeline, new, new.spec.max_running_tasks, |other| other.task.0 == new.task.0)
            .or_else(|| needs::exceeds_concurrency(timeline, new))
            .or_else(|| exceeds(timeline, new, quota, |other| other.assignment.principal == new.assignment.principal))
    };

    let failures = timeline.attempts.values().filter(|attempt| attempt.failure().is_some());
    let calm = failures.map(|attempt| attempt.reported).fold(causes.first(&OF_MACHINES), Duration::min);
    let wrong = timeline.attempts.values().enumerate().find_map(|(n, new)| {
        let mut why = if !suits(run.cluster, timeline, new.worker, new) {
            Some("its worker does not suit it".into())
        } else if needs::are_ignored(run, new) {
            Some("it lacks what its step needs".into())
        } else if is_beyond_its_reader(run, new) {
            Some("the reader of its stream never came so far".into())
        } else if n % stride(timeline.attempts.len()) > 0 {
            return None;
        } else if new.assigned >= causes.first(&OF_NODES) {
            None
        } else if has_failed_too_often(timeline, new) {
            Some("its task has failed too often".into())
        } else {
            limits(new).or_else(|| is_too_early(run.cluster, timeline, new))
        };

        if why.is_none() && cores == 0 {
            why = order::check(run.cluster, timeline, new, calm);
        }

        let why = why?;
        Some(format!("attempt {:?} of {:?} was assigned at {:?}, but {why}", new.id, new.task, new.assigned))
    });
    wrong.or_else(|| leaves_too_early(run.cluster, timeline)).map(|what| violation(24, what))
}

/// Whether the task that writes a stream's part started more than `read_ahead` parts ahead of the reader.
fn is_beyond_its_reader(run: &FinishedRun<'_>, new: &Attempt) -> bool {
    let last_stage = if new.assignment.reduces == 0 { Stage::Map } else { Stage::Reduce };
    if new.spec.read_ahead == 0 || new.task.1 != last_stage {
        return false;
    }
    let job = job_name(CLUSTER, if new.assignment.parent == 0 { new.task.0 } else { new.assignment.parent });
    let read = run.users.ledger().jobs.get(&job).map_or(0, |job| job.parts.len() as u32);
    new.task.2 >= read + new.spec.read_ahead
}

/// Checks a reducer that starts before its maps are done: the slow start must be over, and early reducers must stay
/// within their share of the slots.
fn is_too_early(cluster: &Cluster, timeline: &Timeline, new: &Attempt) -> Option<String> {
    let maps_done = |reducer: &Attempt| {
        let done = timeline.of_job(reducer.task.0).filter(|map| map.task.1 == Stage::Map && map.done().is_some());
        BTreeSet::from_iter(done.filter(|map| map.reported <= reducer.assigned).map(|map| map.task)).len() as u32
    };
    let is_early = |attempt: &Attempt| attempt.task.1 == Stage::Reduce && maps_done(attempt) < attempt.assignment.maps;
    if !is_early(new) {
        return None;
    }

    sometimes("a reducer begins early");
    let config = settings::leader();
    let slots = cluster.workers().count() as u64 * u64::from(cluster.slots);
    if maps_done(new) * 100 < new.assignment.maps * config.slow_start_percent {
        return Some("too few maps were done".into());
    }

    match (slots * config.early_percent / 100) as u32 {
        0 => Some("no reducer may begin early".into()),
        limit => exceeds(timeline, new, limit, is_early),
    }
}

/// Checks that, without faults, a pool drains a worker only after its idle timeout.
fn leaves_too_early(cluster: &Cluster, timeline: &Timeline) -> Option<String> {
    let disturbed = cluster.causes.first(&[Cause::Master, Cause::Silence, Cause::Worker, Cause::Drain]);
    // The replicated state remembers a limited number of drained workers, and a knob may make that number small. A
    // worker that was forgotten is fenced, and registers again from its terminating pod. So stop checking at the first
    // fencing.
    let fenced = timeline.notes.iter().filter(|(_, _, note)| matches!(note, Note::Fenced { .. }));
    let disturbed = fenced.map(|(at, ..)| *at).fold(disturbed, Duration::min);
    timeline.workers.iter().find_map(|(id, worker)| {
        let drained = worker.drained.filter(|at| *at < disturbed)?;
        let attempts: Vec<_> = timeline.attempts.values().filter(|attempt| attempt.worker == *id).collect();
        // The worker may get tasks while the leader decides to drain it, so accept any idle period that is long enough.
        let mut pauses = attempts.iter().map(|attempt| attempt.ran_until()).chain([worker.first_poll()]);
        let lasts = |from: Duration| {
            let to = from.saturating_add(settings::pool().idle * 3 / 4);
            to < drained && attempts.iter().all(|attempt| attempt.assigned >= to || attempt.ran_until() <= from)
        };
        if pauses.any(lasts) {
            return None;
        }
        Some(format!("incarnation {id} was drained at {drained:?} without being idle"))
    })
}

/// Whether a worker may run the tasks of this attempt's job.
pub(super) fn suits(cluster: &Cluster, timeline: &Timeline, worker: u64, attempt: &Attempt) -> bool {
    let worker = &timeline.workers[&worker];
    let app = attempt.spec.app.as_ref();
    if !worker.apps.iter().any(|offer| app.is_some_and(|app| (&offer.name, &offer.build) == (&app.name, &app.build))) {
        return false;
    }
    let Some(node) = worker.node else { return true };
    let has = cluster.capabilities(node);
    let needs = &attempt.spec.requires;
    needs.iter().all(|word| has.contains(word)) && !(needs.is_empty() && has.iter().any(|word| word == "reserved"))
}

fn has_failed_too_often(timeline: &Timeline, new: &Attempt) -> bool {
    let is_charged = |old: &&Attempt| {
        let is_same = (old.epoch, &old.assignment.spec) == (new.epoch, &new.assignment.spec);
        is_same && old.accepted < NEVER && old.failure().is_some_and(|failure| failure.cause() == failure::Cause::App)
    };
    let limit = if new.spec.max_attempts == 0 { ATTEMPTS } else { new.spec.max_attempts as usize };
    let is_earlier = |old: &&Attempt| old.accepted <= new.assigned.saturating_add(SAME_INSTANT) && old.id < new.id;
    let failures = timeline.of_task(new.task).filter(is_charged).filter(is_earlier).count();
    failures >= limit
}

/// Returns an error text if `limit` attempts that share the limit were already running when `new` was assigned. 0
/// means no limit.
fn exceeds(timeline: &Timeline, new: &Attempt, limit: u32, shares: impl Fn(&Attempt) -> bool) -> Option<String> {
    let runs = |(_, other): &(_, &Attempt)| shares(other) && other.ran_until() > new.assigned + SAME_INSTANT;
    if limit > 0 && timeline.attempts.range(..new.id).filter(runs).count() >= limit as usize {
        return Some(format!("{limit} attempts ran, which is the limit"));
    }
    None
}
