//! Finds the tasks that kill their workers.
//!
//! When a worker dies, the death is recorded for every task that was running on it. After `SUSPECT` deaths, a task
//! becomes a suspect and runs alone on a worker. Each death of a worker on which it runs alone adds to the task's blame
//! score, and a high score fails the job. So tasks that merely shared a worker with the culprit are not blamed. A
//! worker whose pod is deleted or preempted does not count as a death. Kubernetes may report the cause only after the
//! worker has left, so the leader remembers the worker's attempts for a while.
//!
//! The counts are not replicated, so a new leader starts from 0.

use std::collections::BTreeMap;
use std::time::Duration;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::task_change::What;
use gristmill_proto::v1::{JobError, job_error::Reason};

use super::Now;
use super::fleet::Fleet;
use super::outbox::Outbox;
use super::scheduler::Scheduler;
use crate::control::history::task_name;
use crate::control::ids::{AttemptId, TaskId};
use crate::control::limits::FAILURES;
use crate::control::message::job_error;

/// Blame score for one death. A container crash scores higher than a worker that just stops polling (`SILENCE`), whose
/// machine may have failed for unrelated reasons.
pub(super) const CRASH: u32 = 2;
pub(super) const SILENCE: u32 = 1;
/// Total blame score at which a task fails its job.
const MAX_BLAME: u32 = 3 * CRASH;
/// How long the attempts of a worker are remembered after it has left.
const REMEMBERED: Duration = Duration::from_secs(60);

/// An attempt that a departed worker did not finish.
#[derive(Debug)]
struct Unfinished {
    task: wire::Task,
    /// The blame that the attempt has received for this departure so far.
    blame: u32,
}

/// A worker that has ended, or is ending, without finishing some attempts.
#[derive(Debug, Default)]
struct Departure {
    name: String,
    uid: String,
    left_at: Duration,
    attempts: Vec<Unfinished>,
    was_alone: bool,
    was_signalled: bool,
    is_explained: bool,
}

/// Recent departures of workers, and the tasks that were found to cause them.
#[derive(Debug, Default)]
pub(super) struct Departures {
    /// Workers that recently left with unfinished attempts, by incarnation.
    workers: BTreeMap<u64, Departure>,
    /// Tasks that keep killing their workers. The key is the task's last attempt. The value is the job's id and the
    /// error with which the job will fail.
    killers: BTreeMap<AttemptId, (u64, JobError)>,
}

impl Departures {
    pub(super) fn forget_old(&mut self, now: Duration) {
        self.workers.retain(|_, departure| now < departure.left_at + knob!(REMEMBERED, 1000, 5000));
    }

    /// See [`Master::unexplained`](super::Master::unexplained).
    pub(super) fn unexplained(&self) -> BTreeMap<String, (u64, bool)> {
        let unexplained = self.workers.iter().filter(|(_, departure)| !departure.is_explained);
        unexplained.map(|(id, departure)| (departure.uid.clone(), (*id, departure.was_signalled))).collect()
    }

    /// Takes the jobs whose tasks keep killing workers, each with the error that must fail it. Waits until the last
    /// worker death has been written to the log, because no events can be added to the history of a failed job.
    pub(super) fn take_doomed_jobs(&mut self, outbox: &Outbox) -> Vec<(u64, JobError)> {
        let recorded = self.killers.extract_if(.., |attempt, _| !outbox.has_gone(*attempt));
        recorded.map(|(_, failure)| failure).collect()
    }
}

/// Blames the deaths of workers on the tasks that they ran.
pub(super) struct Blamer<'m> {
    pub(super) now: Now,
    pub(super) fleet: &'m Fleet,
    pub(super) scheduler: &'m mut Scheduler,
    pub(super) departures: &'m mut Departures,
    pub(super) outbox: &'m mut Outbox,
}

impl Blamer<'_> {
    /// Remembers the unfinished attempts of a departing worker. Must be called before `give_up` removes them.
    pub(super) fn note_departure(&mut self, id: u64, attempts: &[AttemptId]) {
        let mut tasks = Vec::new();
        for attempt in attempts {
            if let Some(running) = self.scheduler.attempt(*attempt)
                && !running.reported
            {
                let task = running.task.write(*attempt, running.epoch);
                tasks.push(Unfinished { task, blame: 0 });
            }
        }
        if tasks.is_empty() {
            return;
        }

        let Some(worker) = self.fleet.get(id) else { return };
        let departure = self.departures.workers.entry(id).or_default();
        departure.name = worker.name.clone();
        departure.uid = worker.uid.clone();
        departure.left_at = self.now.mono;
        departure.was_alone |= worker.runs_suspect();
        departure.was_signalled = worker.was_signalled;
        departure.attempts.extend(tasks);
    }

    /// Adds the reason why a worker ended to the histories of the affected jobs, and adds blame to the tasks that the
    /// worker was running.
    pub(super) fn explain_departure(&mut self, id: u64, why: &str, blame: u32) {
        let Some(departure) = self.departures.workers.get_mut(&id) else { return };
        departure.is_explained = true;
        let gone = wire::Gone { why: format!("its worker is gone: {why}"), worker: departure.name.clone() };
        for unfinished in &departure.attempts {
            let change = self.scheduler.task_change(unfinished.task, id, What::Gone(gone.clone()));
            self.outbox.add_change(change);
        }
        self.blame(id, why, blame);
    }

    /// Raises the blame of each unfinished attempt of a departed worker to at least `blame`.
    pub(super) fn blame(&mut self, id: u64, why: &str, blame: u32) {
        let Some(departure) = self.departures.workers.get_mut(&id) else { return };
        let mut killers = Vec::new();
        for unfinished in &mut departure.attempts {
            if unfinished.blame >= blame {
                continue;
            }
            let Some((task, attempt, _)) = TaskId::read(&unfinished.task) else { continue };
            let Some(job) = self.scheduler.job_mut(task.job) else { continue };
            let deaths = job.deaths.entry((task.stage, task.partition)).or_default();
            if unfinished.blame == 0 {
                deaths.count += 1;
            }
            if departure.was_alone {
                deaths.blame += blame - unfinished.blame;
            }
            deaths.last = self.now.mono;
            unfinished.blame = blame;

            if deaths.blame >= MAX_BLAME || deaths.count as usize >= FAILURES {
                killers.push((task, attempt, deaths.count));
            }
            if deaths.is_suspect() {
                self.scheduler.suspects.insert(task);
            }
        }

        let worker = departure.name.clone();
        for (task, attempt, count) in killers {
            let name = task_name(task.stage, task.partition);
            let message = format!("{name} keeps killing its workers: {count} have died under it, last {worker}: {why}");
            let next_step = "give the workers more memory or disk, or fewer slots, or the job smaller tasks";
            let error = job_error(Reason::TaskFailed, message, next_step);
            self.departures.killers.insert(attempt, (task.job, error));
        }
    }
}
