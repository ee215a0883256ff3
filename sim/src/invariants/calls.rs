//! Invariant 26: Calls of user functions may cost money, so their results must reach the checkpoint within seconds, and
//! a call whose result is saved must not be repeated. Concurrent calls stay within the job's limit and the user's
//! quota, and a job's calls within its rate. Idle slots take over calls from slow tasks, except on a worker that runs a *suspect*: a task that may have
//! killed workers. A remote function runs only on workers with its capability, each of which holds few of its calls.
//! Its results are saved at once, and its tasks read no further while it is behind.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gristmill_cluster::node::env::Note;
use gristmill_cluster::store::Memory;
use gristmill_proto::internal::v1::Stage;

use super::scheduling::suits;
use super::{Violation, objects, violation};
use crate::apps::calls::{CALL_INTERVAL, FLAKY, LONG, REMOTE_PIECES, result_of};
use crate::attempts::AttemptId;
use crate::causes::{Cause, LEADER_FAULTS, MACHINE_FAULTS, NODE_FAULTS};
use crate::cluster::{Cluster, LARGE};
use crate::marks::sometimes;
use crate::observation::{Call, CallEvent, Observation};
use crate::runtime::{NodeId, here, now};
use crate::store::Change;
use crate::timeline::{Attempt, NEVER, Timeline};

/// Deadline for saving a result to the checkpoint: 2 s plus a margin.
const SAVED_WITHIN: Duration = Duration::from_millis(2_500);
/// The same for a remote function.
const REMOTE_SAVED_WITHIN: Duration = Duration::from_millis(600);
/// Deadline for an idle worker to start taking over calls from a slow task.
const HELPED_WITHIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Watch {
    running: Vec<RunningCall>,
    /// The calls that helpers have begun.
    helped: Vec<Call>,
    /// The jobs that have a remote function.
    remote_jobs: BTreeSet<u64>,
    /// The lines that each attempt with a remote function has read, and whose results it lacks.
    held: BTreeMap<AttemptId, BTreeSet<String>>,
    /// The results that each attempt has received, and when it received them.
    kept: BTreeMap<AttemptId, Vec<(String, Duration)>>,
    /// When each result first reached the store, by the task's checkpoint folder and the result.
    saved: BTreeMap<(String, String), Duration>,
    /// For each job with a rate: when its calls began, and for which attempts.
    paced: BTreeMap<u64, Vec<(Duration, AttemptId)>>,
}

struct RunningCall {
    call: Call,
    node: NodeId,
    /// Whether a helper makes the call, rather than the task itself.
    by_helper: bool,
}

/// The attempt that needs a call's result. Calls carry only the attempt's counter, so this is `None` if attempts of two
/// terms share that counter.
fn attempt_of<'t>(call: &Call, timeline: &'t Timeline) -> Option<&'t Attempt> {
    let attempts = timeline.of_task((call.job, Stage::Map, call.map));
    let mut found = attempts.filter(|attempt| attempt.counter() == u64::from(call.attempt));
    let first = found.next()?;
    if found.next().is_some() {
        return None;
    }
    Some(first)
}

fn is_remote(attempt: &Attempt) -> bool {
    !attempt.spec.remote_needs.is_empty()
}

impl Watch {
    pub(super) fn changed(&mut self, change: &Change, store: &Memory) {
        let name = change.name().as_str();
        if !name.contains("saved/") {
            return;
        }

        let Some((folder, _)) = name.rsplit_once('/') else { return };
        let files = objects(store, name);
        let texts = files.values().filter_map(|bytes| str::from_utf8(bytes).ok());
        for result in texts.flat_map(str::lines) {
            self.saved.entry((folder.into(), result.into())).or_insert_with(now);
        }
    }

    pub(super) fn observe(
        &mut self,
        observation: &Observation,
        timeline: &Timeline,
        cluster: &Cluster,
    ) -> Option<Violation> {
        let wrong = match observation {
            Observation::Call(call, CallEvent::Begins { is_helper }) => {
                self.running.push(RunningCall { call: call.clone(), node: here(), by_helper: *is_helper });
                if timeline.of_task((call.job, Stage::Map, call.map)).any(is_remote) {
                    self.remote_jobs.insert(call.job);
                }

                let attempt = attempt_of(call, timeline);
                if let Some(attempt) = attempt
                    && attempt.spec.concurrency > 0
                    && attempt.is_running()
                {
                    self.paced.entry(call.job).or_default().push((now(), attempt.id));
                }

                let wrong = attempt.and_then(|attempt| self.begins(call, attempt, *is_helper, timeline, cluster));
                if *is_helper {
                    self.helped.push(call.clone());
                }
                let (attempt, why) = attempt.zip(wrong)?;
                Some(format!("{attempt} begins its call for '{}' at {:?}, but {why}", call.line, now()))
            }
            Observation::Call(call, CallEvent::Ends { is_helper }) => {
                let is_this_call = |running: &RunningCall| {
                    running.call == *call && running.node == here() && running.by_helper == *is_helper
                };
                let ended = self.running.iter().position(is_this_call);
                if let Some(index) = ended {
                    self.running.remove(index);
                }
                None
            }
            Observation::Call(call, CallEvent::IsSubmitted) => self.hold(call, attempt_of(call, timeline)?),
            Observation::Call(call, CallEvent::IsKept) => {
                let attempt = attempt_of(call, timeline)?;
                self.held.entry(attempt.id).or_default().remove(&call.line);
                self.kept.entry(attempt.id).or_default().push((result_of(&call.line), now()));
                None
            }
            Observation::Poll(poll) => poll.reports.iter().find_map(|report| {
                let attempt = timeline.attempt_of(report.task)?;
                // A failing store is no excuse, because an attempt waits for it.
                self.unsaved(attempt, Duration::ZERO)
            }),
            _ => None,
        };
        wrong.map(|what| violation(26, what))
    }

    /// Describes an attempt that reads a line although its lane is full. A lane always has room for two.
    fn hold(&mut self, call: &Call, attempt: &Attempt) -> Option<String> {
        if !is_remote(attempt) {
            return None;
        }

        let held = self.held.entry(attempt.id).or_default();
        let bytes: usize = held.iter().map(String::len).sum();
        if held.len() > 1 && bytes > gristmill_dispatch::max_lane_bytes() {
            return Some(format!("{attempt} reads '{}', but {bytes} bytes wait for its remote function", call.line));
        }
        held.insert(call.line.clone());
        None
    }

    fn saved_at(&self, attempt: &Attempt, result: &str) -> Duration {
        let folder = format!("{}/map-{}", attempt.spec.checkpoint, attempt.partition());
        self.saved.get(&(folder, result.into())).copied().unwrap_or(NEVER)
    }

    /// Describes a result that is at least `age` old and is still missing from the attempt's checkpoint.
    fn unsaved(&self, attempt: &Attempt, age: Duration) -> Option<String> {
        if attempt.spec.checkpoint.is_empty() {
            return None;
        }

        let kept = self.kept.get(&attempt.id)?;
        let is_overdue = |result: &str, at: Duration| at + age <= now() && self.saved_at(attempt, result) == NEVER;
        let (result, at) = kept.iter().find(|(result, at)| is_overdue(result, *at))?;
        Some(format!("{attempt} has not saved '{result}', which it got at {at:?}"))
    }

    /// Like [`Watch::begins`], for a remote function.
    fn begins_remotely(&self, call: &Call, attempt: &Attempt, cluster: &Cluster) -> Option<String> {
        if !cluster.capabilities(here()).iter().any(|word| word == LARGE) {
            return Some("its worker lacks the function's capability".into());
        }
        if self.saved_at(attempt, &result_of(&call.line)) < attempt.assigned {
            return Some("its result was saved".into());
        }

        // The calls of a worker's earlier life may not have ended yet.
        let causes = &cluster.causes;
        let here_count = self.running.iter().filter(|other| other.node == here() && other.call.job == call.job).count();
        if here_count > REMOTE_PIECES && !causes.touch(&NODE_FAULTS, Duration::ZERO, now()) {
            return Some("its worker holds too many of the function's calls".into());
        }
        if self.helped.contains(call) && !causes.touch(&NODE_FAULTS, attempt.assigned, now()) {
            return Some("a worker has made it, and nothing has failed".into());
        }

        if causes.touch(&MACHINE_FAULTS, attempt.assigned, now()) {
            return None;
        }
        self.unsaved(attempt, REMOTE_SAVED_WITHIN)
    }

    /// Returns the rule that is broken when this call begins, if any.
    fn begins(
        &self,
        call: &Call,
        attempt: &Attempt,
        is_helper: bool,
        timeline: &Timeline,
        cluster: &Cluster,
    ) -> Option<String> {
        if is_remote(attempt) {
            return self.begins_remotely(call, attempt, cluster);
        }

        let limit = attempt.spec.max_running_tasks;
        let causes = &cluster.causes;
        let is_repeated = !call.line.contains(FLAKY) && self.helped.contains(call);
        if is_repeated {
            sometimes("a piece returns from a silent helper");
        }
        if is_helper && limit > 0 {
            sometimes("a job with a limit gets helpers");
        }

        let is_touched = |attempt: &Attempt| causes.touch(&NODE_FAULTS, attempt.assigned, now());
        let exceeds = |bound: u32, shares_bound: &dyn Fn(&Attempt) -> bool| {
            let callers = self.running.iter().filter_map(|running| attempt_of(&running.call, timeline));
            let callers = callers.filter(|other| !is_remote(other));
            let counted = callers.filter(|other| other.is_running() && !is_touched(other) && shares_bound(other));
            bound > 0 && counted.count() > bound as usize
        };
        let takes_slot = |running: &&RunningCall| running.by_helper && !self.remote_jobs.contains(&running.call.job);
        let helpers_here = self.running.iter().filter(|running| running.node == here()).filter(takes_slot).count();

        if self.saved_at(attempt, &result_of(&call.line)) < attempt.assigned {
            return Some("its result was saved".into());
        }
        if helpers_here > cluster.slots as usize {
            return Some("its worker has more helpers than slots".into());
        }
        if is_helper && runs_suspect(timeline, cluster) {
            return Some("a suspect should be alone on its worker".into());
        }
        if is_helper && attempt.assignment.alone {
            return Some("a suspect should make its calls itself".into());
        }

        if is_repeated && !is_touched(attempt) {
            return Some("a helper has made it, and nothing has failed".into());
        }
        if exceeds(limit, &|other| other.job() == call.job) {
            return Some("its job runs as many calls as it may".into());
        }

        let has_same_user = |other: &Attempt| other.assignment.principal == attempt.assignment.principal;
        if !causes.touch_now(&[Cause::Removal]) && exceeds(cluster.cores, &has_same_user) {
            return Some("its user runs as many calls as the quota allows".into());
        }

        if causes.touch(&MACHINE_FAULTS, attempt.assigned, now()) {
            return None;
        }
        let could_be_offered = !is_helper && !call.line.contains(LONG);
        if could_be_offered && self.lacks_help(attempt, timeline, cluster) {
            return Some("an idle worker should help".into());
        }
        self.unsaved(attempt, SAVED_WITHIN)
    }

    /// Checks the rates at the end of a run. Only then is it known which calls came from attempts that the leader had
    /// given up, and whose shares it had passed on.
    pub(super) fn check(&self, cluster: &Cluster, timeline: &Timeline) -> Option<Violation> {
        for (job, calls) in &self.paced {
            let calls = calls.iter().map(|(at, id)| (*at, &timeline.attempts[id]));
            let calls: Vec<_> = calls.filter(|(at, attempt)| timeline.is_running_at(attempt, *at, cluster)).collect();
            if let Some(why) = (1..=calls.len()).find_map(|count| exceeds_rate(&calls[..count])) {
                return Some(violation(26, format!("job {job} {why}")));
            }
        }
        None
    }

    fn lacks_help(&self, attempt: &Attempt, timeline: &Timeline, cluster: &Cluster) -> bool {
        let Some((_, first_result_at)) = self.kept.get(&attempt.id).and_then(|kept| kept.first()) else { return false };
        let is_due = attempt.is_running() && *first_result_at + HELPED_WITHIN < now();
        let is_limited = attempt.spec.max_running_tasks > 0 || attempt.spec.concurrency > 0 || cluster.cores > 0;
        let has_had_help = !self.helped.is_empty();
        if !is_due || is_limited || has_had_help {
            return false;
        }

        let mut idle = timeline.workers.iter().filter(|(_, worker)| worker.was_free(attempt.assigned, now()));
        let can_help = |id: u64| timeline.intact(id, cluster).is_some() && suits(cluster, timeline, id, attempt);
        idle.any(|(id, _)| *id != attempt.worker && can_help(*id) && !may_be_set_aside(*id, timeline))
    }
}

/// Whether the leader may avoid a worker, because an attempt has failed on it.
fn may_be_set_aside(worker: u64, timeline: &Timeline) -> bool {
    timeline.attempts.values().any(|attempt| attempt.worker == worker && attempt.failure().is_some())
}

/// Describes a span of time, up to the last of these calls, in which more calls have begun than the rate allows.
fn exceeds_rate(calls: &[(Duration, &Attempt)]) -> Option<String> {
    let (end, last_caller) = calls.last()?;
    let mut assigned = BTreeMap::new();

    for (index, (start, caller)) in calls.iter().rev().enumerate() {
        assigned.insert(caller.id, caller.assigned);

        // An attempt that was running at the start may have waited for its first call before the span.
        let head_starts = assigned.values().filter(|at| *at <= start).count();
        if head_starts > 1 {
            sometimes("maps divide a rate");
        }

        let span = end.saturating_sub(*start);
        let allowed = span.as_millis().div_ceil(CALL_INTERVAL.as_millis()) as usize + head_starts;
        let count = index + 1;
        if count > allowed {
            let last = format!("the last by {last_caller} at {end:?}");
            return Some(format!("has begun {count} calls in {span:?}, {last}, but its rate allows {allowed}"));
        }
    }
    None
}

/// Whether the worker on the current node is running a suspect: its last poll lists an attempt that must run alone, and
/// no attempt has ended there since that one was assigned.
fn runs_suspect(timeline: &Timeline, cluster: &Cluster) -> bool {
    let workers = timeline.workers.iter().filter(|(id, _)| cluster.machine(here()).is_intact(**id));
    let running =
        workers.flat_map(|(_, worker)| &worker.poll.running).filter_map(|running| timeline.attempt_of(running.task));
    let has_ended_any = |since| {
        let mut later = timeline.notes.iter().rev().take_while(|(at, ..)| *at >= since);
        later.any(|(_, node, note)| *node == here() && matches!(note, Note::AttemptEnded { .. }))
    };

    let mut suspects = running.filter(|attempt| attempt.assignment.alone && attempt.is_running());
    // A new leader does not know which tasks are suspects.
    let is_forgotten = |attempt: &Attempt| cluster.causes.touch(&LEADER_FAULTS, attempt.assigned, now());
    suspects.any(|attempt| !is_forgotten(attempt) && !has_ended_any(attempt.assigned))
}
