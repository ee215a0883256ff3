//! Records what happens in a test, and panics when an invariant is broken. Messages begin with the number of the
//! invariant, as in `sim/README.md`.

use std::collections::{BTreeMap, BTreeSet};

use gristmill_cluster::control::commit::{self, Publication};
use gristmill_cluster::control::ids::{AttemptId, Digest};
use gristmill_cluster::control::job::{Job, JobState};
use gristmill_cluster::control::state::State;
use gristmill_proto::internal::v1 as wire;
use wire::command::Action;
use wire::reply::Outcome;
use wire::task_change::What;

use super::CLUSTER;

#[derive(Default)]
pub struct Ledger {
    /// Acknowledged jobs, with their last known state.
    jobs: BTreeMap<u64, JobState>,
    /// Task of each attempt: job, stage, epoch, partition.
    attempts: BTreeMap<AttemptId, (u64, i32, u32, u32)>,
    counted: BTreeSet<AttemptId>,
    failed: BTreeSet<AttemptId>,
    /// Digests of the maps that each reduce attempt read.
    reads: BTreeMap<AttemptId, Vec<Digest>>,
    /// The attempts that produced the parts of each decided job.
    decided: BTreeMap<u64, Vec<AttemptId>>,
    published: BTreeMap<u64, Publication>,
}

impl Ledger {
    pub fn read(&mut self, attempt: AttemptId, maps: Vec<Digest>) {
        self.reads.insert(attempt, maps);
    }

    pub fn assigned(&mut self, task: &wire::Task) {
        let attempt = task.attempt.unwrap().into();
        let of = (task.job, task.stage, task.epoch, task.partition);
        assert_eq!(self.attempts.insert(attempt, of), None, "5: {attempt:?} was assigned twice");
    }

    pub fn check(&mut self, before: &State, after: &State, command: &wire::Command, outcome: &Outcome) {
        if let Outcome::Submitted(submitted) = outcome {
            let news = !self.jobs.contains_key(&submitted.job);
            assert_eq!(news, !submitted.already, "11: the reply must say whether job {} is new", submitted.job);
            self.jobs.entry(submitted.job).or_insert(JobState::Queued);
        }
        if let (Some(Action::TaskChanges(changes)), Outcome::Changes(counted)) = (&command.action, outcome) {
            assert_eq!(changes.changes.len(), counted.verdicts.len());
            for (change, verdict) in changes.changes.iter().zip(counted.verdicts()) {
                if verdict == wire::Verdict::Counted {
                    self.count(before, change);
                }
            }
        }
        for job in after.jobs() {
            self.check_job(job);
        }
        // A pass leaves no row in the archive.
        let is_archived = |pass: &Job| pass.parent().is_some() && pass.has_ended() && after.job(pass.id).is_none();
        self.jobs.retain(|job, _| !before.job(*job).is_some_and(|job| is_archived(job)));
        for (job, state) in &self.jobs {
            let kept = after.job(*job).is_some() || after.archived(*job).is_some();
            assert!(kept, "1: job {job} is lost; its last state was {state:?}");
        }
    }

    fn count(&mut self, before: &State, change: &wire::TaskChange) {
        let task = change.task.as_ref().unwrap();
        let attempt = AttemptId::from(task.attempt.unwrap());
        let of = (task.job, task.stage, task.epoch, task.partition);
        let live = before.worker(change.worker).is_some();
        match change.what.as_ref().unwrap() {
            What::Done(_) => {
                assert_eq!(
                    self.attempts.get(&attempt),
                    Some(&of),
                    "4: the result of {attempt:?} was accepted for another task"
                );
                assert!(live, "4: the result of {attempt:?} was accepted from a dead worker");
                assert!(!self.failed.contains(&attempt), "5: {attempt:?} failed, but its result was accepted");
                assert!(self.counted.insert(attempt), "3: the result of {attempt:?} was accepted twice");
            }
            What::Failure(_) => {
                assert!(!self.counted.contains(&attempt), "5: {attempt:?} failed after its result was accepted");
                self.failed.insert(attempt);
            }
            _ => {}
        }
    }

    fn check_job(&mut self, job: &Job) {
        let seen = self.jobs.entry(job.id).or_insert(JobState::Queued);
        let forward = *seen as i32 <= job.state as i32;
        let ended = matches!(seen, JobState::Completed | JobState::Failed | JobState::Cancelled);
        assert!(forward && (!ended || *seen == job.state), "11: job {} went from {seen:?} to {:?}", job.id, job.state);
        let decided = *seen == JobState::Committing;
        assert!(
            !decided || matches!(job.state, JobState::Committing | JobState::Completed),
            "8: a decided job was cancelled or failed"
        );
        *seen = job.state;
        if !matches!(job.state, JobState::Committing | JobState::Completed) {
            return;
        }
        let last = if job.is_map_only() { &job.maps } else { &job.reduces };
        let parts: Vec<AttemptId> = last.iter().map(|part| part.result.as_ref().unwrap().attempt).collect();
        let first = self.decided.entry(job.id).or_insert_with(|| parts.clone());
        assert_eq!(*first, parts, "3: the parts of decided job {} changed", job.id);
        let mut reads = parts.iter().map(|attempt| self.reads.get(attempt));
        let one = reads.next();
        assert!(reads.all(|read| Some(read) == one), "6: parts of job {} read different outputs of its maps", job.id);
    }

    pub fn publish(&mut self, state: &State, store: &BTreeMap<String, Digest>, publication: &Publication) {
        let id = publication.job;
        let decided = self.jobs.get(&id);
        assert!(
            matches!(decided, Some(JobState::Committing | JobState::Completed)),
            "9: job {id} is published before its output is decided"
        );
        let first = self.published.entry(id).or_insert_with(|| publication.clone());
        assert_eq!(first, publication, "8: job {id} is published again with different content");
        if let Some(job) = state.job(id).filter(|job| job.is_map_only()) {
            assert_eq!(publication.objects.len(), job.maps.len(), "3: job {id} must publish one part for each map");
            assert!(!publication.segments, "3: job {id} publishes segments instead of parts");
        }
        let retired = state.job(id).is_none_or(|job| job.has_ended());
        for object in &publication.objects {
            match store.get(&object.from) {
                Some(digest) => assert_eq!(*digest, object.digest, "3: the content of {} has changed", object.from),
                None => assert!(retired, "3: {} is missing", object.from),
            }
        }
    }

    /// Checks the invariants that hold once all faults have ended and all jobs are archived.
    pub fn check_end(&self, state: &State, store: &BTreeMap<String, Digest>) {
        for job in self.jobs.keys() {
            let row = state.archived(*job).unwrap();
            let completed = row.state() == JobState::Completed;
            assert_eq!(
                completed,
                self.published.contains_key(job),
                "1: job {job} must be completed exactly if it was published"
            );
        }
        let left = store.keys().find(|key| key.starts_with(&commit::scratch_root(CLUSTER)));
        assert_eq!(left, None, "15: the store still has a scratch object of an ended job");
    }
}
