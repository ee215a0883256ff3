//! Invariant 24: The leader assigns tasks as the manual says. It respects capabilities, slots and limits. Where
//! no fault interferes, it also leaves no slot idle, and serves users and jobs in the right order (see `order`).

mod needs;
mod order;

use std::collections::BTreeSet;
use std::time::Duration;

use gristmill_cluster::control::ids::job_name;
use gristmill_cluster::node::env::Note;
use gristmill_proto::internal::v1::{Stage, failure};

use super::{FinishedRun, Violation, violation};
use crate::attempts::id;
use crate::causes::Cause;
use crate::cluster::{CLUSTER, Cluster, settings};
use crate::marks::sometimes;
use crate::observation::Observation;
use crate::timeline::{Attempt, NEVER, SAME_INSTANT, Timeline};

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
    let poll = &timeline.workers.get(worker)?.poll;
    if poll.sequence != answer.sequence {
        return None;
    }

    // The leader treats the slot of an attempt that it has given up as free, even though the attempt is still running.
    let given_up = poll.running.iter().filter_map(|running| running.task).filter(|task| {
        let Some(attempt) = task.attempt else { return false };
        let is_void = timeline.attempts.get(&id(attempt)).is_none_or(|known| known.is_void());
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
    // For up to a minute, the leader avoids a worker whose attempts fail, and keeps workers empty for a suspect.
    let failures = timeline.attempts.values().filter(|attempt| attempt.failure().is_some());
    let suspects = timeline.attempts.values().filter(|attempt| attempt.assignment.alone);
    let troubles = failures.map(|attempt| attempt.reported).chain(suspects.map(|attempt| attempt.assigned));
    let calm_until = troubles.min().unwrap_or(NEVER);
    let stride = stride(timeline.attempts.len());

    for (index, new) in timeline.attempts.values().enumerate() {
        let is_sampled = index.is_multiple_of(stride);
        if let Some(why) = broken_rule(run, timeline, new, is_sampled, calm_until) {
            let what = format!("{new} was assigned at {:?}, but {why}", new.assigned);
            return Some(violation(24, what));
        }
    }
    leaves_too_early(run.cluster, timeline).map(|what| violation(24, what))
}

/// Describes a rule that the assignment of `new` breaks. The costly rules apply only if it `is_sampled`.
fn broken_rule(
    run: &FinishedRun<'_>,
    timeline: &Timeline,
    new: &Attempt,
    is_sampled: bool,
    calm_until: Duration,
) -> Option<String> {
    let cluster = run.cluster;
    if !suits(cluster, timeline, new.worker, new) {
        let requires = &new.spec.requires;
        return Some(format!("its worker is reserved, or lacks its build or a capability of {requires:?}"));
    }
    if let Some(why) = needs::ignored(run, new) {
        return Some(why);
    }
    if is_beyond_its_reader(run, new) {
        return Some("the reader of its stream never came so far".into());
    }
    if !is_sampled {
        return None;
    }

    if timeline.is_from_newest_leader(new) && has_failed_too_often(timeline, new) {
        return Some("its task has failed too often".into());
    }
    if let Some(why) = exceeded_limit(cluster, timeline, new) {
        return Some(why);
    }
    if let Some(why) = is_too_early(cluster, timeline, new) {
        return Some(why);
    }

    if cluster.cores > 0 {
        return None;
    }
    order::check(cluster, timeline, new, calm_until)
}

/// Checks the job's limit of running tasks, its concurrency, and the user's quota.
fn exceeded_limit(cluster: &Cluster, timeline: &Timeline, new: &Attempt) -> Option<String> {
    let has_quota = !cluster.causes.touch(&[Cause::Removal], new.assigned, new.assigned);
    let quota = if has_quota { cluster.cores } else { 0 };
    let has_same_job = |other: &Attempt| other.job() == new.job();
    let has_same_user = |other: &Attempt| other.assignment.principal == new.assignment.principal;

    if let Some(running) = exceeds(cluster, timeline, new, new.spec.max_running_tasks, has_same_job) {
        return Some(format!("its job has reached its limit of running tasks with {running}"));
    }
    if let Some(running) = exceeds(cluster, timeline, new, quota, has_same_user) {
        return Some(format!("its user has reached the quota of running tasks with {running}"));
    }
    needs::exceeds_concurrency(cluster, timeline, new)
}

/// Whether the task that writes a stream's part started more than `read_ahead` parts ahead of the reader.
fn is_beyond_its_reader(run: &FinishedRun<'_>, new: &Attempt) -> bool {
    let last_stage = if new.assignment.reduces == 0 { Stage::Map } else { Stage::Reduce };
    if new.spec.read_ahead == 0 || new.stage() != last_stage {
        return false;
    }

    let job = job_name(CLUSTER, new.submitted_job());
    let read = run.users.ledger().jobs.get(&job).map_or(0, |job| job.parts.len() as u32);
    new.partition() >= read + new.spec.read_ahead
}

/// Checks a reducer that starts before its maps are done: the slow start must be over, and early reducers must stay
/// within their share of the slots.
fn is_too_early(cluster: &Cluster, timeline: &Timeline, new: &Attempt) -> Option<String> {
    let maps_done = |reducer: &Attempt| {
        let done = timeline.of_job(reducer.job()).filter(|map| map.stage() == Stage::Map && map.done().is_some());
        let reported_in_time = done.filter(|map| map.reported <= reducer.assigned);
        let tasks: BTreeSet<_> = reported_in_time.map(|map| map.task).collect();
        tasks.len() as u32
    };
    let is_early = |attempt: &Attempt| attempt.stage() == Stage::Reduce && maps_done(attempt) < attempt.assignment.maps;
    if !is_early(new) {
        return None;
    }

    sometimes("a reducer begins early");
    let config = settings::leader();
    let slots = cluster.workers().count() as u64 * u64::from(cluster.slots);
    if maps_done(new) * 100 < new.assignment.maps * config.slow_start_percent {
        return Some("too few maps were done".into());
    }

    let limit = (slots * config.early_percent / 100) as u32;
    if limit == 0 {
        return Some("no reducer may begin early".into());
    }

    // A new leader does not know which reducers began early.
    let takes_share = |other: &Attempt| other.leadership == new.leadership && is_early(other);
    let running = exceeds(cluster, timeline, new, limit, takes_share)?;
    Some(format!("early reducers have reached their share of the slots with {running}"))
}

/// Checks that, without faults, a pool drains a worker only after its idle timeout.
fn leaves_too_early(cluster: &Cluster, timeline: &Timeline) -> Option<String> {
    let faults = [Cause::Master, Cause::Silence, Cause::Worker, Cause::Drain];
    // The replicated state remembers a limited number of drained workers, and a knob may make that number small. A
    // worker that was forgotten is fenced, and registers again from its terminating pod. So stop checking at the first
    // fencing.
    let fenced = timeline.notes.iter().filter(|(_, _, note)| matches!(note, Note::Fenced { .. }));
    let first_fenced = fenced.map(|(at, ..)| *at).min().unwrap_or(NEVER);
    timeline.workers.iter().find_map(|(id, worker)| {
        let drained = worker.drained?;
        if drained >= first_fenced || cluster.causes.touch(&faults, worker.first_poll(), drained) {
            return None;
        }

        let attempts: Vec<_> = timeline.attempts.values().filter(|attempt| attempt.worker == *id).collect();
        // The worker may get tasks while the leader decides to drain it, so accept any idle period that is long enough.
        let mut idle_starts = attempts.iter().map(|attempt| attempt.ran_until()).chain([worker.first_poll()]);
        let stays_idle = |from: Duration| {
            let to = from.saturating_add(settings::pool().idle * 3 / 4);
            let is_outside = |attempt: &&Attempt| attempt.assigned >= to || attempt.ran_until() <= from;
            to < drained && attempts.iter().all(is_outside)
        };
        if idle_starts.any(stays_idle) {
            return None;
        }
        Some(format!("incarnation {id} was drained at {drained:?} without being idle"))
    })
}

/// Whether a worker may run the tasks of this attempt's job.
pub(super) fn suits(cluster: &Cluster, timeline: &Timeline, worker: u64, attempt: &Attempt) -> bool {
    let worker = &timeline.workers[&worker];
    let Some(app) = &attempt.spec.app else { return false };
    let offers_app = worker.apps.iter().any(|offer| offer.name == app.name && offer.build == app.build);
    if !offers_app {
        return false;
    }

    let Some(node) = worker.node else { return true };
    let capabilities = cluster.capabilities(node);
    let required = &attempt.spec.requires;
    if required.is_empty() {
        let is_reserved = capabilities.iter().any(|capability| capability == "reserved");
        return !is_reserved;
    }
    required.iter().all(|capability| capabilities.contains(capability))
}

fn has_failed_too_often(timeline: &Timeline, new: &Attempt) -> bool {
    let is_charged = |old: &&Attempt| {
        let is_app_failure = old.failure().is_some_and(|failure| failure.cause() == failure::Cause::App);
        old.has_same_work(new) && old.is_accepted() && is_app_failure
    };
    let limit = if new.spec.max_attempts == 0 { ATTEMPTS } else { new.spec.max_attempts as usize };
    let is_earlier = |old: &&Attempt| old.accepted <= new.assigned.saturating_add(SAME_INSTANT) && old.id < new.id;
    let failures = timeline.of_task(new.task).filter(is_charged).filter(is_earlier).count();
    failures >= limit
}

/// Lists the attempts that share a limit and were running when `new` was assigned, if they had reached it. 0 means no
/// limit.
fn exceeds(
    cluster: &Cluster,
    timeline: &Timeline,
    new: &Attempt,
    limit: u32,
    shares_limit: impl Fn(&Attempt) -> bool,
) -> Option<String> {
    if limit == 0 {
        return None;
    }

    let counts = |other: &&Attempt| timeline.is_running_beside(other, new, cluster) && shares_limit(other);
    let running: Vec<&Attempt> = timeline.attempts_before(new).filter(counts).collect();
    if running.len() < limit as usize {
        return None;
    }
    Some(listed(&running))
}

fn listed(attempts: &[&Attempt]) -> String {
    let names: Vec<String> = attempts.iter().map(ToString::to_string).collect();
    names.join(" and ")
}
