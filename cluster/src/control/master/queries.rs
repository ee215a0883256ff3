//! Read-only queries to the leader: the status of jobs, the cluster's metrics, the leader's view of the workers, and
//! the demand for more workers.

use std::collections::BTreeMap;
use std::time::Duration;

use gristmill_proto::v1::{JobEvent, JobStatus, WorkerLoad};

use super::Master;
use super::pool::{Demand, PodWorker};
use super::remotes;
use crate::control::history;
use crate::control::ids::{AttemptId, Stage, TaskId};
use crate::control::job::JobState;
use crate::control::state::State;
use crate::control::task::AttemptInfo;

/// Metrics of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterMetrics {
    /// Jobs that have not been archived, by state.
    pub jobs: BTreeMap<JobState, u64>,
    /// Running attempts, by stage.
    pub running: BTreeMap<Stage, u64>,
    /// Tasks that could start at once if there were free slots, within the quotas of their users.
    pub waiting: u64,
    pub workers: Workers,
    /// Total number of slots of all workers.
    pub slots: u64,
}

/// Numbers of workers, by availability.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Workers {
    /// Workers that take tasks.
    pub ready: u64,
    /// Workers that are draining or about to drain.
    pub draining: u64,
    /// Workers that get no tasks for now, because too many tasks failed on them.
    pub set_aside: u64,
}

/// The leader's own knowledge about a worker. It is not replicated, so a new leader starts from scratch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerView {
    /// Whether the worker gets no tasks for now, because too many tasks failed on it.
    pub set_aside: bool,
    /// Time since the worker's last poll.
    pub silent: Duration,
    /// Number of attempts that succeeded on the worker.
    pub done: u64,
    /// Number of attempts that failed on the worker.
    pub failed: u64,
}

impl Master {
    pub(crate) fn term(&self) -> u64 {
        self.leadership.term
    }

    /// The latest state that was passed in.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// The status of a job, including its running tasks and the reasons why it waits.
    pub fn status(&self, id: u64) -> Option<JobStatus> {
        let job = &self.job(id)?;
        let pass = self.state.pass_of(job).and_then(|pass| self.status(pass.id));
        let mut status = job.status_during(self.state.cluster(), pass);
        if job.passes.is_none() {
            self.scheduler.add_progress(job, self.now.wall_ms, &mut status);
            self.scheduler.add_time_left(id, self.now.mono, &mut status);
        }
        status.notices.extend(self.explainer().notices(id, self.lifecycles.get(&id)));
        Some(status)
    }

    /// Attempts that run, as far as the leader knows: id, task, worker, progress in parts per million.
    pub fn running(&self) -> impl Iterator<Item = (AttemptId, TaskId, u64, u32)> + '_ {
        self.scheduler.attempts().map(|(id, running)| (id, running.task, running.worker, running.progress_ppm))
    }

    /// Assignment events of the job's running attempts, from `from_ms` on. Running attempts are not replicated, so the
    /// history that is derived from the state lacks these events.
    pub fn assignment_events(&self, job: u64, from_ms: u64) -> Vec<JobEvent> {
        let Some(job) = self.scheduler.job(job) else { return Vec::new() };
        let mut events = Vec::new();
        for attempt in job.all_attempts() {
            let Some(running) = self.scheduler.attempt(attempt) else { continue };
            if running.given_ms < from_ms {
                continue;
            }

            let worker = self.fleet.get(running.worker).map(|worker| worker.name.as_str().into()).unwrap_or_default();
            let info = AttemptInfo { worker, given_ms: running.given_ms, ended_ms: 0, backup: running.backup };
            if let Some(event) = history::assigned(running.task.stage, running.task.partition, attempt, &info) {
                events.push(event);
            }
        }
        events
    }

    /// The leader's own knowledge about a worker.
    pub fn worker(&self, incarnation: u64) -> Option<WorkerView> {
        let worker = self.fleet.get(incarnation)?;
        let polled_at = worker.lease_until.saturating_sub(self.config.lease);
        Some(WorkerView {
            set_aside: worker.is_set_aside(self.now.mono),
            silent: self.now.mono.saturating_sub(polled_at),
            done: worker.done,
            failed: worker.failed,
        })
    }

    /// The load that a worker has reported in its latest poll.
    pub(crate) fn load_of(&self, incarnation: u64) -> Option<WorkerLoad> {
        self.fleet.get(incarnation)?.load
    }

    /// Metrics as of the last input. The cost grows with the number of unarchived jobs, workers and running attempts,
    /// but not with archived jobs.
    pub fn metrics(&self) -> ClusterMetrics {
        let mut metrics = ClusterMetrics { slots: self.fleet.slots(), ..ClusterMetrics::default() };
        for job in self.state.jobs().filter(|job| job.pass.is_none()) {
            *metrics.jobs.entry(job.state).or_default() += 1;
        }

        for (_, running) in self.scheduler.attempts() {
            *metrics.running.entry(running.task.stage).or_default() += 1;
        }

        metrics.waiting = self.demand().iter().map(|demand| demand.waiting).fold(0, u64::saturating_add);
        for (_, worker) in self.fleet.iter() {
            if worker.draining || worker.retiring {
                metrics.workers.draining += 1;
            } else if worker.is_set_aside(self.now.mono) {
                metrics.workers.set_aside += 1;
            } else {
                metrics.workers.ready += 1;
            }
        }
        metrics
    }

    /// The name and size of each in-memory collection in which the leader keeps data about jobs. Used to check for
    /// leaks.
    pub(crate) fn collection_sizes(&self) -> Vec<(&'static str, usize)> {
        let worker_entries = self.fleet.iter().map(|(_, worker)| worker.attempts.len() + worker.lists_read.len()).sum();
        let sizes = [
            ("claimed outputs", self.state.jobs.outputs.len()),
            ("users with unfinished jobs", self.state.jobs.live_of_user.len()),
            ("lifecycles", self.lifecycles.len()),
            ("missing segments", self.missing_segments.len()),
            ("attempts and lists of workers", worker_entries),
            ("task changes", self.outbox.changes()),
        ];
        sizes.into_iter().chain(self.scheduler.collection_sizes()).collect()
    }

    /// Tasks that wait for slots or for a remote function, by job. Tasks beyond a user's quota of running tasks are left out.
    pub fn demand(&self) -> Vec<Demand> {
        let max_early_reducers = self.fleet.max_early_reducers(self.config.early_percent);
        let mut demand = self.scheduler.demand(self.state.access(), max_early_reducers, self.now.mono);
        demand.extend(remotes::demand(&self.scheduler, &self.fleet));
        demand
    }

    /// Workers that run in pods.
    pub(crate) fn pod_workers(&self) -> impl Iterator<Item = PodWorker> + '_ {
        let in_pods = self.fleet.iter().filter(|(_, worker)| !worker.uid.is_empty());
        in_pods.map(|(incarnation, worker)| PodWorker {
            incarnation,
            name: worker.name.clone(),
            uid: worker.uid.clone(),
            slots: worker.slots,
            busy: worker.busy_slots(),
            draining: worker.draining || worker.retiring,
            idle: worker.idle_time(self.now.mono),
        })
    }

    /// Departed workers whose reason for leaving is not known yet. The key is the pod's UID. The value is the worker's
    /// incarnation, and whether a signal stopped the worker.
    pub(crate) fn unexplained(&self) -> BTreeMap<String, (u64, bool)> {
        self.departures.unexplained()
    }
}
