//! Follows all task attempts from outside: through the messages between masters and workers, and through the objects
//! that are copied to their published names. Reports attempts that break invariants 3, 4 or 5.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gristmill_cluster::control::commit::ROOT;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::Stage;
use gristmill_proto::internal::v1::task_report::End;

use crate::invariants::{Violation, violation};
use crate::marks::sometimes;
use crate::observation::Observation;
use crate::runtime::now;

/// Term and counter of an attempt.
pub(crate) type AttemptId = (u64, u64);

/// The task and worker that the leader assigned to an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Assignment {
    pub(crate) job: u64,
    pub(crate) stage: Stage,
    epoch: u32,
    pub(crate) partition: u32,
    /// Incarnation of the worker.
    pub(crate) incarnation: u64,
}

/// The outcome of an attempt, as reported by its worker.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Ended {
    Done { digest: Vec<u8>, length: u64 },
    Failed,
}

/// All observations of task attempts.
#[derive(Debug, Default)]
pub(crate) struct Attempts {
    assignments: BTreeMap<AttemptId, Assignment>,
    ended: BTreeMap<AttemptId, Ended>,
    /// For each attempt: the number of polls that reported it as ended, and the sequence number and time of the last
    /// such poll.
    reported: BTreeMap<AttemptId, (u32, u64, Duration)>,
    /// Jobs without reduce tasks. Their map tasks write the parts.
    only_map: BTreeSet<u64>,
    /// The accepted attempt of each task that writes a part, by job, epoch and partition.
    accepted: BTreeMap<(u64, u32, u32), AttemptId>,
    /// Attempts that finished too late: their worker first reported them in a poll that the leader answered by fencing
    /// the worker. They must never be accepted.
    fenced: BTreeSet<AttemptId>,
    /// The attempt whose output was published, by job name and partition.
    published: BTreeMap<(String, u32), AttemptId>,
}

pub(crate) fn id(attempt: wire::Attempt) -> AttemptId {
    (attempt.term, attempt.counter)
}

/// Parses the object name of an attempt's part: job, partition and attempt.
fn part_of(name: &str) -> Option<(String, u32, AttemptId)> {
    let (job, file) = name.strip_prefix(ROOT)?.rsplit_once('/')?;
    let (_, job) = job.rsplit_once('/')?;
    let (part, attempt) = file.strip_prefix("part-")?.split_once('.')?;
    let (term, counter) = attempt.split_once('-')?;
    let attempt = (term.parse().ok()?, counter.parse().ok()?);
    Some((job.into(), part.parse().ok()?, attempt))
}

impl Attempts {
    /// Checks a message between nodes.
    pub(crate) fn observe(&mut self, observation: &Observation) -> Vec<Violation> {
        match observation {
            Observation::Poll(poll) => {
                poll.reports.iter().filter_map(|report| self.report(poll.sequence, report)).collect()
            }
            Observation::Answer(incarnation, answer) => {
                for assignment in &answer.assignments {
                    if let Some(task) = &assignment.task
                        && task.stage() == Stage::Map
                        && assignment.reduces == 0
                    {
                        self.only_map.insert(task.job);
                    }
                }

                let tasks = answer.assignments.iter().filter_map(|assignment| assignment.task.as_ref());
                let mut found: Vec<Violation> = tasks.filter_map(|task| self.assign(*incarnation, task)).collect();
                found.extend(accepted_in(answer).filter_map(|attempt| self.accept(attempt)));

                let places = answer.segments.iter().flat_map(|update| &update.places);
                found.extend(places.filter_map(|place| self.place(id(place.attempt?))));

                if !answer.fenced.is_empty() {
                    self.fence(*incarnation, answer.sequence);
                }
                found
            }
            _ => Vec::new(),
        }
    }

    /// The task and worker that an attempt was assigned to.
    pub(crate) fn assignment(&self, attempt: AttemptId) -> Option<Assignment> {
        self.assignments.get(&attempt).copied()
    }

    fn assign(&mut self, incarnation: u64, task: &wire::Task) -> Option<Violation> {
        let attempt = id(task.attempt?);
        let wire::Task { job, epoch, partition, .. } = *task;
        let assigned = Assignment { job, stage: task.stage(), epoch, partition, incarnation };
        if epoch > 0 {
            sometimes("a task is assigned in a later epoch");
        }

        let is_concurrent = |(other, known): (&AttemptId, &Assignment)| {
            let is_same_stage = known.job == job && known.stage == assigned.stage;
            let is_same_task = is_same_stage && known.epoch == epoch && known.partition == partition;
            let is_elsewhere = known.incarnation != incarnation && *other != attempt;
            is_same_task && is_elsewhere && !self.ended.contains_key(other)
        };
        let mut recent = self.assignments.iter().rev().take(64);
        if recent.any(is_concurrent) {
            sometimes("a task has two attempts at once");
        }

        let before = *self.assignments.entry(attempt).or_insert(assigned);
        if before == assigned {
            return None;
        }

        let what = format!("attempt {attempt:?} is assigned as {assigned:?}, but was assigned as {before:?}");
        Some(violation(5, what))
    }

    /// The stage whose tasks write the parts of a job.
    fn last_stage(&self, job: u64) -> Stage {
        if self.only_map.contains(&job) { Stage::Map } else { Stage::Reduce }
    }

    fn is_failed_or_fenced(&self, attempt: AttemptId) -> bool {
        self.fenced.contains(&attempt) || matches!(self.ended.get(&attempt), Some(Ended::Failed))
    }

    /// Checks that the leader may accept this attempt.
    fn accept(&mut self, attempt: AttemptId) -> Option<Violation> {
        let assigned = self.assignment(attempt)?;
        if self.is_failed_or_fenced(attempt) {
            let what = format!("the leader accepts a failed or fenced attempt: {attempt:?}, {assigned:?}");
            return Some(violation(4, what));
        }

        if assigned.stage != self.last_stage(assigned.job) {
            // A finished map may run again, so several of its attempts can be accepted.
            return None;
        }

        let first = *self.accepted.entry((assigned.job, assigned.epoch, assigned.partition)).or_insert(attempt);
        if first == attempt {
            return None;
        }

        let what = format!("the leader accepts two attempts, {first:?} and {attempt:?}, of one task: {assigned:?}");
        Some(violation(3, what))
    }

    /// Checks that the leader may send reducers to this attempt's segments.
    fn place(&self, attempt: AttemptId) -> Option<Violation> {
        if !self.is_failed_or_fenced(attempt) {
            return None;
        }
        Some(violation(4, format!("reducers are to read segments of a failed or fenced attempt: {attempt:?}")))
    }

    /// Handles an answer that fences a worker. The leader must never accept attempts whose end was first reported in
    /// the poll being answered. This holds only if the answer came at once: otherwise the worker may have been removed
    /// after its report was accepted.
    fn fence(&mut self, incarnation: u64, sequence: u64) {
        let is_on_worker = |attempt: &AttemptId| {
            self.assignments.get(attempt).is_some_and(|assigned| assigned.incarnation == incarnation)
        };
        let first_report = (1, sequence, now());
        let just_reported = self.reported.iter().filter(|(_, reported)| **reported == first_report);
        let dead: Vec<AttemptId> = just_reported.map(|(attempt, _)| *attempt).filter(is_on_worker).collect();
        self.fenced.extend(dead);
    }

    fn report(&mut self, sequence: u64, report: &wire::TaskReport) -> Option<Violation> {
        let attempt = id(report.task.as_ref()?.attempt?);
        let ended = match report.end.as_ref()? {
            End::Done(done) => Ended::Done { digest: done.digest.to_vec(), length: done.length },
            End::Failure(_) => {
                sometimes("an attempt fails");
                Ended::Failed
            }
            End::Moved(_) => {
                sometimes("segments are moved to the store");
                return None;
            }
        };

        let reported = self.reported.entry(attempt).or_default();
        let (earlier_polls, ..) = *reported;
        *reported = (earlier_polls + 1, sequence, now());

        let before = self.ended.entry(attempt).or_insert_with(|| ended.clone());
        if *before == ended {
            return None;
        }

        let what = format!("attempt {attempt:?} was reported as {before:?} and is now reported as {ended:?}");
        Some(violation(5, what))
    }

    /// Checks the copy of an object to its published name. `bytes` is the length of the copy, or `None` if copying
    /// failed.
    pub(crate) fn copied(&mut self, from: &str, bytes: Option<u64>) -> Option<Violation> {
        let (job, part, attempt) = part_of(from)?;
        let Some(assigned) = self.assignments.get(&attempt) else {
            return Some(violation(4, format!("{from} is published, but its attempt was never assigned")));
        };
        let number = job.rsplit_once('-').and_then(|(_, number)| number.parse().ok());
        let is_same_task = number == Some(assigned.job) && assigned.partition == part;
        if !is_same_task || assigned.stage != self.last_stage(assigned.job) {
            return Some(violation(4, format!("{from} is published, but its attempt was assigned as {assigned:?}")));
        }
        if self.fenced.contains(&attempt) {
            return Some(violation(4, format!("{from} is published, but its worker was fenced before it was done")));
        }

        match self.ended.get(&attempt) {
            Some(Ended::Done { length, .. }) if bytes.is_none_or(|bytes| bytes == *length) => {}
            ended => {
                let what = format!("{from} is published with {bytes:?} bytes, but its attempt is {ended:?}");
                return Some(violation(3, what));
            }
        }

        if let Some(counted) = self.accepted.get(&(assigned.job, assigned.epoch, part))
            && *counted != attempt
        {
            return Some(violation(3, format!("{from} is published, but the leader accepted attempt {counted:?}")));
        }

        let first = *self.published.entry((job, part)).or_insert(attempt);
        if first == attempt {
            return None;
        }
        Some(violation(3, format!("{from} is published, but attempt {first:?} was published before")))
    }
}

/// The attempts that the leader accepts in this answer: those listed as settled but not as discarded.
pub(crate) fn accepted_in(answer: &wire::PollAnswer) -> impl Iterator<Item = AttemptId> {
    answer.settled.iter().filter(|attempt| !answer.discard.contains(attempt)).map(|attempt| id(*attempt))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::Simulation;

    fn task(partition: u32, counter: u64) -> wire::Task {
        let attempt = Some(wire::Attempt { term: 1, counter });
        wire::Task { job: 7, stage: Stage::Reduce.into(), epoch: 0, partition, attempt }
    }

    fn give(attempts: &mut Attempts, incarnation: u64, task: wire::Task) -> Vec<Violation> {
        let assignments = vec![wire::Assignment { task: Some(task), ..Default::default() }];
        attempts.observe(&Observation::Answer(incarnation, wire::PollAnswer { assignments, ..Default::default() }))
    }

    fn end(attempts: &mut Attempts, task: wire::Task, length: u64) -> Vec<Violation> {
        let end = Some(End::Done(wire::Done { length, ..Default::default() }));
        let reports = vec![wire::TaskReport { task: Some(task), end, given_ms: 0 }];
        attempts.observe(&Observation::Poll(wire::Poll { reports, ..Default::default() }))
    }

    fn name(part: u32, counter: u64) -> String {
        format!("{ROOT}/00000000000000aa/00000000000000aa-7/part-{part:05}.1-{counter}")
    }

    fn broken(found: Option<Violation>) -> Option<u8> {
        found.map(|violation| violation.invariant)
    }

    #[test]
    fn only_one_finished_attempt_per_part_is_published() {
        let _simulation = Simulation::new(0);
        let mut attempts = Attempts::default();
        assert_eq!(broken(attempts.copied(&name(0, 1), Some(3))), Some(4), "the attempt was never assigned");
        assert!(give(&mut attempts, 5, task(0, 1)).is_empty() && give(&mut attempts, 5, task(0, 1)).is_empty());
        assert_eq!(give(&mut attempts, 6, task(0, 1))[0].invariant, 5, "the attempt belongs to another worker");
        assert_eq!(broken(attempts.copied(&name(0, 1), Some(3))), Some(3), "the attempt has not ended");
        assert!(end(&mut attempts, task(0, 1), 3).is_empty());
        assert_eq!(broken(attempts.copied(&name(0, 1), Some(4))), Some(3), "the length differs from the report");
        assert_eq!(broken(attempts.copied(&name(1, 1), Some(3))), Some(4), "the attempt belongs to another part");
        assert_eq!(attempts.copied(&name(0, 1), Some(3)), None);
        assert_eq!(attempts.copied(&name(0, 1), None), None, "copies may be repeated");
        give(&mut attempts, 6, task(0, 2));
        end(&mut attempts, task(0, 2), 3);
        assert_eq!(broken(attempts.copied(&name(0, 2), None)), Some(3), "the part has two attempts");
    }

    fn answer(attempts: &mut Attempts, answer: wire::PollAnswer) -> Option<u8> {
        broken(attempts.observe(&Observation::Answer(5, answer)).pop())
    }

    #[test]
    fn only_one_attempt_per_part_is_accepted_and_removed_workers_are_rejected() {
        let _simulation = Simulation::new(0);
        let mut attempts = Attempts::default();
        let settled = |counter, discard| wire::PollAnswer {
            settled: vec![wire::Attempt { term: 1, counter }],
            discard: Vec::from_iter(discard),
            ..Default::default()
        };
        for counter in 1..=4 {
            give(&mut attempts, 5, task(u32::from(counter > 2), counter));
            end(&mut attempts, task(u32::from(counter > 2), counter), 3);
        }
        assert_eq!(answer(&mut attempts, settled(1, None)), None);
        assert_eq!(answer(&mut attempts, settled(1, None)), None, "answers may be repeated");
        let void = Some(wire::Attempt { term: 1, counter: 2 });
        assert_eq!(answer(&mut attempts, settled(2, void)), None, "the leader discards the attempt");
        assert_eq!(broken(attempts.copied(&name(0, 2), Some(3))), Some(3), "the leader accepted attempt 1");
        assert_eq!(answer(&mut attempts, settled(2, None)), Some(3));
        end(&mut attempts, task(0, 1), 3);
        end(&mut attempts, task(1, 3), 3);
        assert_eq!(answer(&mut attempts, wire::PollAnswer { fenced: "dead".into(), ..Default::default() }), None);
        assert_eq!(answer(&mut attempts, settled(3, None)), None, "an earlier poll reported the attempt");
        assert_eq!(answer(&mut attempts, settled(4, None)), Some(4));
        assert_eq!(broken(attempts.copied(&name(1, 4), Some(3))), Some(4));
        let places = |counter| {
            let attempt = Some(wire::Attempt { term: 1, counter });
            let places = vec![wire::SegmentPlace { attempt, ..Default::default() }];
            vec![wire::SegmentUpdate { places, ..Default::default() }]
        };
        assert_eq!(answer(&mut attempts, wire::PollAnswer { segments: places(1), ..Default::default() }), None);
        assert_eq!(answer(&mut attempts, wire::PollAnswer { segments: places(4), ..Default::default() }), Some(4));
    }
}
