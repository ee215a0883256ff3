//! The life cycle of each attempt and worker, reconstructed from messages, and the notes of all nodes. At the end of a
//! run, invariants compare the leader's decisions and reports with this timeline.

mod events;
mod leaders;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use gristmill_cluster::node::env::Note;
use gristmill_proto::internal::v1::task_report::End;
use gristmill_proto::internal::v1::{self as wire, Stage};
use gristmill_proto::v1::JobSpec;
use prost::Message as _;

use crate::attempts::{AttemptId, id};
use crate::cluster::{Cluster, Machine};
use crate::observation::Observation;
use crate::runtime::{NodeId, here, now};
use leaders::{Known, Leadership};

pub(crate) use leaders::SAME_INSTANT;

/// The time of an event that has not happened.
pub(crate) const NEVER: Duration = Duration::MAX;

/// Job, stage and partition.
pub(crate) type TaskId = (u64, Stage, u32);

#[derive(Default)]
pub(crate) struct Timeline {
    pub(crate) attempts: BTreeMap<AttemptId, Attempt>,
    /// The attempts of each task, in the order in which they were seen.
    pub(crate) tasks: BTreeMap<TaskId, Vec<AttemptId>>,
    /// The workers, by incarnation.
    pub(crate) workers: BTreeMap<u64, Worker>,
    pub(crate) notes: Vec<(Duration, NodeId, Note)>,
    /// All leaderships, in the order in which they began.
    leaderships: Vec<Leadership>,
}

pub(crate) struct Attempt {
    pub(crate) id: AttemptId,
    pub(crate) task: TaskId,
    /// Its task, job, step and worker, for people to read.
    label: String,
    /// The leadership that assigned it.
    pub(crate) leadership: Leadership,
    /// When each leadership is known to have regarded it as running.
    known: BTreeMap<Leadership, Known>,
    pub(crate) epoch: u32,
    pub(crate) assignment: wire::Assignment,
    pub(crate) spec: JobSpec,
    /// The incarnation of its worker.
    pub(crate) worker: u64,
    /// Sequence number of the poll whose answer assigned it.
    sequence: u64,
    pub(crate) assigned: Duration,
    /// When its worker first reported `end`.
    pub(crate) reported: Duration,
    pub(crate) end: Option<End>,
    /// When its worker first listed it as complete and without a share, as it does if the report does not fit a poll.
    pub(crate) released_share: Duration,
    /// When the leader accepted its reported end.
    pub(crate) accepted: Duration,
    /// When it became void: it was cancelled or discarded, its worker lost it, or its segments were reported missing.
    pub(crate) void: Duration,
    /// When its worker first reported that its segments are in the store.
    pub(crate) moved: Duration,
    /// Each increase in the attempt's reported progress: when it was reported, and the new value in parts per million.
    pub(crate) progress: Vec<(Duration, u32)>,
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "attempt {} ({})", self.name(), self.label)
    }
}

impl Attempt {
    /// Its name in histories and logs.
    pub(crate) fn name(&self) -> String {
        let (term, counter) = self.id;
        format!("{term}.{counter}")
    }

    /// The name of its task in histories and logs.
    pub(crate) fn task_name(&self) -> String {
        events::task_name(self.task)
    }

    pub(crate) fn job(&self) -> u64 {
        let (job, ..) = self.task;
        job
    }

    pub(crate) fn stage(&self) -> Stage {
        let (_, stage, _) = self.task;
        stage
    }

    pub(crate) fn partition(&self) -> u32 {
        let (.., partition) = self.task;
        partition
    }

    /// The counter in its id.
    pub(crate) fn counter(&self) -> u64 {
        let (_, counter) = self.id;
        counter
    }

    /// The number of the job that a user submitted: the parent, if the attempt belongs to a pass.
    pub(crate) fn submitted_job(&self) -> u64 {
        if self.assignment.parent == 0 { self.job() } else { self.assignment.parent }
    }

    /// Whether another attempt of the same task has the same epoch and spec.
    pub(crate) fn has_same_work(&self, other: &Self) -> bool {
        self.epoch == other.epoch && self.assignment.spec == other.assignment.spec
    }

    pub(crate) fn is_running(&self) -> bool {
        self.ran_until() == NEVER
    }

    pub(crate) fn is_accepted(&self) -> bool {
        self.accepted != NEVER
    }

    pub(crate) fn is_void(&self) -> bool {
        self.void != NEVER
    }

    pub(crate) fn has_accepted_failure(&self) -> bool {
        self.failure().is_some() && self.is_accepted()
    }

    pub(crate) fn done(&self) -> Option<&wire::Done> {
        if let Some(End::Done(done)) = &self.end { Some(done) } else { None }
    }

    pub(crate) fn failure(&self) -> Option<&wire::Failure> {
        if let Some(End::Failure(failure)) = &self.end { Some(failure) } else { None }
    }

    /// The highest progress that its worker has reported, in parts per million.
    pub(crate) fn progress_ppm(&self) -> u32 {
        self.progress.last().map_or(0, |(_, ppm)| *ppm)
    }

    /// When the attempt was reported as ended or became void, whichever came first. `NEVER` while it is still running.
    pub(crate) fn ran_until(&self) -> Duration {
        self.reported.min(self.void)
    }
}

#[derive(Default)]
pub(crate) struct Worker {
    /// `None` if the worker never received the answer to its registration.
    pub(crate) node: Option<NodeId>,
    pub(crate) apps: Vec<wire::AppOffer>,
    /// Its newest poll.
    pub(crate) poll: wire::Poll,
    /// When that poll last arrived at a master. A worker that looks for the leader sends one poll to several masters.
    pub(crate) polled: Duration,
    /// Until when each leadership is known to have regarded it as registered.
    known_until: BTreeMap<Leadership, Duration>,
    /// History of the worker's availability. Each entry says whether it had a free slot from that time until the next
    /// entry.
    free: Vec<(Duration, bool)>,
    /// Its attempts that the leader has not settled.
    open: BTreeSet<AttemptId>,
    /// When the leader reported that its drain was complete.
    pub(crate) drained: Option<Duration>,
}

impl Worker {
    pub(crate) fn first_poll(&self) -> Duration {
        self.free.first().map_or(Duration::ZERO, |(at, _)| *at)
    }

    /// Whether it had a free slot during the whole interval.
    pub(crate) fn was_free(&self, from: Duration, to: Duration) -> bool {
        let first = self.free.partition_point(|(at, _)| *at < from);
        let after = self.free.partition_point(|(at, _)| *at < to);
        if first == 0 {
            return false;
        }

        // The entry before `first` describes the start of the interval.
        self.free[first - 1..after].iter().all(|(_, is_free)| *is_free)
    }
}

/// Whether an answer tells its worker that it is drained or fenced.
fn ends_incarnation(answer: &wire::PollAnswer) -> bool {
    answer.drained || !answer.fenced.is_empty()
}

impl Timeline {
    pub(crate) fn observe(&mut self, observation: &Observation, cluster: &Cluster) {
        match observation {
            Observation::Registered(worker, apps) => self.workers.entry(*worker).or_default().apps.clone_from(apps),
            Observation::Poll(poll) => self.polled(poll),
            Observation::Answer(worker, answer) => self.answered(*worker, answer, cluster),
            Observation::Note(node, note) => {
                if let Note::Registered { incarnation } = note {
                    self.workers.entry(*incarnation).or_default().node = Some(*node);
                }
                if let Note::Leads { .. } = note {
                    self.leaderships.push(Leadership { since: now(), master: *node });
                }
                self.notes.push((now(), *node, note.clone()));
            }
            _ => {}
        }
    }

    /// The machine of an incarnation, if the incarnation still runs and its scratch has lost nothing.
    pub(crate) fn intact<'c>(&self, incarnation: u64, cluster: &'c Cluster) -> Option<&'c Machine> {
        let node = self.workers.get(&incarnation)?.node?;
        let machine = cluster.machine(node);
        if machine.is_intact(incarnation) { Some(machine) } else { None }
    }

    /// The attempt that a message names, if it was observed.
    pub(crate) fn attempt_of(&self, task: Option<wire::Task>) -> Option<&Attempt> {
        let attempt = task?.attempt?;
        self.attempts.get(&id(attempt))
    }

    /// The attempts with lower ids than this one.
    pub(crate) fn attempts_before(&self, attempt: &Attempt) -> impl Iterator<Item = &Attempt> {
        self.attempts.range(..attempt.id).map(|(_, earlier)| earlier)
    }

    /// The attempts of a task.
    pub(crate) fn of_task(&self, task: TaskId) -> impl Iterator<Item = &Attempt> {
        self.tasks.get(&task).into_iter().flatten().map(|id| &self.attempts[id])
    }

    /// The attempts of a job.
    pub(crate) fn of_job(&self, job: u64) -> impl Iterator<Item = &Attempt> {
        let tasks = self.tasks.range((job, Stage::Unspecified, 0)..=(job, Stage::Reduce, u32::MAX));
        tasks.flat_map(|(_, ids)| ids).map(|id| &self.attempts[id])
    }

    fn make_void(&mut self, ids: impl IntoIterator<Item = AttemptId>) {
        for id in ids {
            if let Some(attempt) = self.attempts.get_mut(&id) {
                attempt.void = attempt.void.min(now());
            }
        }
    }

    fn polled(&mut self, poll: &wire::Poll) {
        let attempt_of = |task: Option<wire::Task>| task.and_then(|task| task.attempt).map(id).unwrap_or_default();
        for report in &poll.reports {
            match self.attempts.get_mut(&attempt_of(report.task)) {
                Some(attempt) if matches!(report.end, Some(End::Moved(_))) => attempt.moved = attempt.moved.min(now()),
                Some(attempt) if attempt.end.is_none() => {
                    attempt.reported = now();
                    attempt.end = report.end.clone();
                }
                _ => {}
            }
        }

        for running in &poll.running {
            let Some(attempt) = self.attempts.get_mut(&attempt_of(running.task)) else { continue };
            if running.progress_ppm > attempt.progress_ppm() {
                attempt.progress.push((now(), running.progress_ppm));
            }
            if running.progress_ppm == 1_000_000 && running.share == 0 {
                attempt.released_share = attempt.released_share.min(now());
            }
        }

        self.make_void(poll.missing.iter().filter_map(|missing| missing.attempt).map(id));
        let worker = self.workers.entry(poll.incarnation).or_default();
        if poll.sequence >= worker.poll.sequence {
            worker.polled = now();
        }
        if poll.sequence <= worker.poll.sequence {
            return;
        }

        worker.poll = poll.clone();
        let has_free_slot = poll.free_slots > 0 && !poll.draining;
        worker.free.push((now(), has_free_slot));

        let running = poll.running.iter().map(|running| attempt_of(running.task));
        let reported = poll.reports.iter().map(|report| attempt_of(report.task));
        let named: BTreeSet<AttemptId> = running.chain(reported).collect();
        let is_lost = |id: &AttemptId| self.attempts[id].sequence < poll.sequence && !named.contains(id);
        let lost: Vec<AttemptId> = worker.open.extract_if(.., is_lost).collect();
        self.make_void(lost);
        self.record_named(&named);
    }

    fn answered(&mut self, incarnation: u64, answer: &wire::PollAnswer, cluster: &Cluster) {
        self.record_held(incarnation, answer);
        let worker = self.workers.entry(incarnation).or_default();
        if answer.drained && worker.drained.is_none() {
            worker.drained = Some(now());
        }

        let is_full = answer.assignments.len() >= worker.poll.free_slots as usize;
        if ends_incarnation(answer) || is_full {
            worker.free.push((now(), false));
        }

        for settled in &answer.settled {
            worker.open.remove(&id(*settled));
            if let Some(attempt) = self.attempts.get_mut(&id(*settled))
                && !answer.discard.contains(settled)
            {
                attempt.accepted = attempt.accepted.min(now());
            }
        }

        let is_dropped = |id: &AttemptId| answer.drop_jobs.contains(&self.attempts[id].job());
        let dropped = worker.open.iter().copied().filter(is_dropped);
        let stopped = answer.cancel.iter().chain(&answer.discard).copied().map(id);
        let void: Vec<AttemptId> = dropped.chain(stopped).collect();
        self.make_void(void);

        for assignment in &answer.assignments {
            self.assigned(incarnation, answer.sequence, assignment, cluster);
        }
    }

    fn assigned(&mut self, worker: u64, sequence: u64, assignment: &wire::Assignment, cluster: &Cluster) {
        let Some(wire_task) = assignment.task else { return };
        let wire::Task { job, epoch, partition, attempt, .. } = wire_task;
        let Some(id) = attempt.map(id) else { return };
        let Ok(spec) = JobSpec::decode(assignment.spec.clone()) else { return };
        if self.attempts.contains_key(&id) {
            return;
        }

        let task = (job, wire_task.stage(), partition);
        let is_gone = |earlier: &&Attempt| self.intact(earlier.worker, cluster).is_none();
        let gone = Vec::from_iter(self.of_task(task).filter(is_gone).map(|earlier| earlier.id));
        self.make_void(gone);

        let leadership = self.leadership_of(here());
        let assignee = self.workers.entry(worker).or_default();
        assignee.open.insert(id);
        let label = events::label(task, assignment.parent, &spec, assignee.node, cluster);

        // A worker ignores the answer to a poll that it has abandoned.
        let void = if sequence < assignee.poll.sequence { now() } else { NEVER };
        let attempt = Attempt {
            id,
            task,
            label,
            leadership,
            known: [(leadership, Known::since_now())].into(),
            epoch,
            assignment: assignment.clone(),
            spec,
            worker,
            sequence,
            assigned: now(),
            reported: NEVER,
            end: None,
            released_share: NEVER,
            accepted: NEVER,
            void,
            moved: NEVER,
            progress: Vec::new(),
        };
        self.tasks.entry(task).or_default().push(id);
        self.attempts.insert(id, attempt);
    }
}
