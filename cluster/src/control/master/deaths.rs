//! Finds the tasks that kill their workers.
//!
//! Each death of a worker counts against all tasks that ran there. A task with [`SUSPECT`] deaths then runs alone, and only the
//! deaths that follow can fail its job, so its neighbours are not blamed. A worker that was deleted or reclaimed has not died.
//! Kubernetes may name the cause only after the worker has left, so the leader remembers its attempts for a while.
//!
//! A new leader counts from 0.

use std::collections::BTreeMap;
use std::time::Duration;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::task_change::What;
use gristmill_proto::v1::{JobError, job_error::Reason};

use super::Master;
use crate::control::history::task_name;
use crate::control::ids::{AttemptId, TaskId};
use crate::control::limits::{FAILURES, TEAMS_LEVEL};

/// Number of deaths after which a task runs alone.
const SUSPECT: u32 = 2;
/// The blame for a crash of the worker's container, and for a worker that has only fallen silent, as a lost machine does too.
pub(super) const CRASH: u32 = 2;
pub(super) const SILENCE: u32 = 1;
/// The blame at which a task fails its job.
const MAX_BLAME: u32 = 3 * CRASH;
/// How long the attempts of a worker are remembered after it has left.
const REMEMBERED: Duration = Duration::from_secs(60);

/// The deaths of the workers on which one task has run.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Deaths {
    count: u32,
    /// The sum for those at which it ran alone.
    blame: u32,
    pub(super) last: Duration,
}

impl Deaths {
    pub(super) fn is_suspect(&self) -> bool {
        self.count >= SUSPECT
    }
}

/// A worker that has ended, or is ending, without finishing some attempts.
#[derive(Debug, Default)]
pub(super) struct Departure {
    name: String,
    uid: String,
    at: Duration,
    /// Each attempt, with the blame that it has got for this worker.
    attempts: Vec<(wire::Task, u32)>,
    was_alone: bool,
    was_signalled: bool,
    is_explained: bool,
}

impl Master {
    /// Remembers attempts that end with their worker. Call it before they are given up.
    pub(super) fn note_departure(&mut self, id: u64, attempts: &[AttemptId]) {
        let running = attempts.iter().filter_map(|attempt| Some((*attempt, self.scheduler.attempt(*attempt)?)));
        let unfinished = running.filter(|(_, running)| !running.reported);
        let tasks =
            Vec::from_iter(unfinished.map(|(attempt, running)| (running.task.write(attempt, running.epoch), 0)));
        let Some(worker) = self.fleet.get(id).filter(|_| !tasks.is_empty()) else { return };
        let departure = self.departures.entry(id).or_default();
        (departure.name, departure.uid, departure.at) = (worker.name.clone(), worker.uid.clone(), self.now.mono);
        departure.was_alone |= worker.runs_suspect();
        departure.was_signalled = worker.was_signalled;
        departure.attempts.extend(tasks);
    }

    pub(super) fn forget_old_departures(&mut self) {
        self.departures.retain(|_, departure| self.now.mono < departure.at + knob!(REMEMBERED, 1000, 5000));
    }

    /// The workers that have left attempts for a reason that is not known yet, by the UIDs of their pods. Each comes with
    /// whether a signal has ended it.
    pub(crate) fn unexplained(&self) -> BTreeMap<String, (u64, bool)> {
        let open = self.departures.iter().filter(|(_, departure)| !departure.is_explained);
        open.map(|(id, departure)| (departure.uid.clone(), (*id, departure.was_signalled))).collect()
    }

    /// Puts the reason why a worker has ended into the histories of its attempts, and blames their tasks.
    pub(super) fn explain_departure(&mut self, id: u64, why: &str, blame: u32) {
        let Some(departure) = self.departures.get_mut(&id) else { return };
        departure.is_explained = true;
        let gone = wire::Gone { why: format!("its worker is gone: {why}"), worker: departure.name.clone() };
        let tasks = Vec::from_iter(departure.attempts.iter().map(|(task, _)| *task));
        if self.state.level() >= TEAMS_LEVEL {
            tasks.into_iter().for_each(|task| self.propose_change(task, id, What::Gone(gone.clone())));
        }
        self.blame(id, why, blame);
    }

    /// Raises the blame that the attempts of a worker have got for its end.
    pub(super) fn blame(&mut self, id: u64, why: &str, blame: u32) {
        let Some(departure) = self.departures.get_mut(&id) else { return };
        let mut killers = Vec::new();
        for (attempt, before) in departure.attempts.iter_mut().filter(|(_, before)| *before < blame) {
            let Some((task, attempt, _)) = TaskId::read(attempt) else { continue };
            let Some(job) = self.scheduler.job_mut(task.job) else { continue };
            let deaths = job.deaths.entry((task.stage, task.partition)).or_default();
            deaths.count += u32::from(*before == 0);
            deaths.blame += if departure.was_alone { blame - *before } else { 0 };
            (deaths.last, *before) = (self.now.mono, blame);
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
            let next_step = "give the workers more memory or disk, or fewer slots, or the job smaller tasks".into();
            self.killers
                .insert(attempt, (task.job, JobError { reason: Reason::TaskFailed.into(), message, next_step }));
        }
    }

    /// Fails the jobs of killing tasks once their last deaths are in the log. The history of a failed job takes no more events.
    pub(super) fn fail_killers(&mut self) {
        let recorded = Vec::from_iter(self.killers.extract_if(.., |attempt, _| !self.outbox.has_gone(*attempt)));
        recorded.into_iter().for_each(|(_, (job, error))| self.fail(job, error, false));
    }
}
