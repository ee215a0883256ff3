//! The leader's logic, as a state machine that takes inputs and the current time, and returns effects to carry out.
//!
//! A [`Master`] does no I/O and has no clock. A node creates it on becoming leader and drops it when deposed. It turns
//! the workers' reports into commands for the log, assigns tasks, and requests the planning, publishing and retiring of
//! jobs. It is level-triggered: all its actions are derived from the [`State`] and the workers' latest polls. So a lost
//! effect is requested again, and a new leader continues where the old one stopped. Every effect is safe to carry out
//! any number of times.
//!
//! The leader has four parts, each with its own fields: the `scheduler` (active jobs and their running attempts), the
//! `fleet` (workers, and the next answer to each), the `lifecycle` (planning, publishing and archiving of jobs), and
//! the `outbox` (effects and proposals). Each subject that spans parts has a handler, which borrows only the fields
//! that it needs: `sync` (state changes), `poll` (open polls and their answers), `reports` (the content of polls),
//! `assign` (task assignment), `attempts` (ending attempts), `leave` (departing workers), `deaths` (tasks that kill
//! workers), `timeouts` (jobs that wait too long) and `notices` (why jobs wait). `helpers` forwards requests for help
//! with slow attempts, and `interrupted` saves the attempts that a job's end stops. [`Master`] builds the handlers
//! (`handlers`), passes each input to them (`inputs`), and answers read-only `queries`.

mod assign;
mod attempts;
mod config;
mod deaths;
mod fleet;
mod handlers;
mod helpers;
mod inputs;
mod interrupted;
mod leave;
mod lifecycle;
mod missing_segments;
mod notices;
mod outbox;
mod poll;
pub mod pool;
mod queries;
mod remotes;
mod reports;
mod scheduler;
mod sync;
mod timeouts;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use gristmill_engine::steps::Progress;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::JobError;

use super::apply::Change;
use super::commit::Publication;
use super::ids::Digest;
use super::job::Job;
use super::state::State;
use deaths::Departures;
use fleet::Fleet;
use lifecycle::Lifecycle;
use missing_segments::MissingSegments;
use outbox::Outbox;
use scheduler::Scheduler;

pub use config::Config;
pub use queries::{ClusterMetrics, WorkerView, Workers};
pub use scheduler::{Backups, Plan};

/// One uninterrupted period in which a node acts as leader. A term can have several, if the node steps down and then
/// resumes leading without a new election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    /// Number of earlier leaderships of this node in the same term.
    pub earlier: u64,
    /// Number of attempts that the node assigned during those earlier leaderships.
    pub assigned_before: u64,
}

impl Leadership {
    /// Initial version number of each job's list of map outputs. It differs between leaderships, so that workers notice
    /// that the list was rebuilt and read it from the start.
    fn first_list(self) -> u64 {
        // From the highest bits to the lowest: the term, the leadership within it, and the number of rebuilds.
        (self.term << 32) + (self.earlier << 16)
    }
}

impl From<u64> for Leadership {
    /// The first leadership of a term.
    fn from(term: u64) -> Self {
        Self { term, ..Self::default() }
    }
}

/// The time at which an input arrives, on both the monotonic clock and the wall clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// Monotonic, from an arbitrary start. Leases and timeouts use only this.
    pub mono: Duration,
    /// The wall clock in milliseconds since 1970. Used to timestamp commands.
    pub wall_ms: u64,
}

/// An input of the leader.
#[expect(clippy::large_enum_variant, reason = "inputs are handled one at a time and never stored")]
#[derive(Clone, Debug)]
pub enum Input {
    /// Commands were applied on this node, no matter who proposed them. Pass these inputs in log order; one input may
    /// cover several commands.
    Applied {
        /// The state after the commands.
        state: State,
        /// The parts of the state that the commands changed.
        changes: Vec<Change>,
    },
    /// A worker polls. Exactly one [`Effect::Answer`] with the same sequence number follows, at once or later.
    Poll(wire::Poll),
    /// The worker no longer waits for the answer to this poll.
    PollClosed {
        incarnation: u64,
        /// Sequence number of the poll.
        sequence: u64,
    },
    /// The result of [`Effect::Plan`] or [`Effect::LoadPlan`]. On success, the plan is already in the store.
    Planned {
        job: u64,
        /// The plan.
        result: Result<Plan, EffectError>,
    },
    /// The result of [`Effect::Judge`].
    Judged {
        job: u64,
        /// The error that ends the job. It names the first bad record beyond the limit.
        result: Result<JobError, EffectError>,
    },
    /// The result of [`Effect::Publish`].
    Published {
        job: u64,
        /// `Ok` if the whole output is published.
        result: Result<(), EffectError>,
    },
    /// The result of [`Effect::Retire`].
    Retired {
        job: u64,
        /// The digest of the stored history.
        result: Result<Digest, EffectError>,
    },
    /// The result of [`Effect::Propose`].
    Proposed {
        /// Ticket of the proposal.
        ticket: u64,
        outcome: Proposed,
    },
    /// News from the code that manages the pods of workers.
    Pools(pool::News),
    /// Sent every [`Config::tick`], to check timeouts.
    Tick,
}

/// The outcome of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proposed {
    /// The command was applied. Its reply may still be an error.
    Applied,
    /// The command was not applied and never will be.
    Refused,
    /// The command may have been applied, or may still be applied later.
    Unknown,
    NotLeader,
}

/// Why an operation of a job failed.
#[derive(Clone, Debug, PartialEq)]
pub enum EffectError {
    /// A temporary error: the operation is retried.
    Later(String),
    /// A permanent error: the job fails. Publishing fails permanently only if another object already has the output's
    /// name, or if the target table rejects the commit.
    Never(JobError),
}

/// An effect to carry out for the leader. All effects except answers may be carried out late, twice, or after the
/// leader was deposed.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Propose a command to the log and report the outcome.
    Propose {
        /// Identifies the proposal. Pass it back in [`Input::Proposed`].
        ticket: u64,
        command: Box<wire::Command>,
        /// Minimum delay before the outcome is reported. This delays the next batch, so that it collects more task
        /// changes.
        pause: Duration,
    },
    /// Answer a worker's poll.
    Answer {
        incarnation: u64,
        /// The answer, with the sequence number of the poll.
        answer: wire::PollAnswer,
    },
    /// List a job's inputs, split them, and put the plan into the store. A retried job with steps needs no plan: call
    /// [`Master::resume`] instead, and then report a dummy plan.
    Plan(Arc<Job>),
    /// Read a job's plan from the store.
    LoadPlan(Arc<Job>),
    /// Find the first bad record that exceeds the job's limit, and build the job's error from it.
    Judge(Arc<Job>),
    /// Publish the output of a committing job.
    Publish(Publication),
    /// Store a job's history, then delete the scratch objects of its attempts.
    Retire(Arc<Job>),
    /// Delete objects that stale attempts wrote to the store after their jobs were retired. Covers the scratch objects
    /// of all jobs with ids up to `upto`, except the jobs in `keep`.
    Sweep {
        /// The newest job whose objects may be deleted.
        upto: u64,
        /// Jobs that are not archived.
        keep: BTreeSet<u64>,
    },
    /// This node no longer leads: drop the master.
    StepDown,
}

/// The leader of a cluster.
#[derive(Debug)]
pub struct Master {
    config: Config,
    leadership: Leadership,
    /// Number of the last attempt that was assigned in this term.
    last_attempt: u64,
    now: Now,
    state: State,
    fleet: Fleet,
    scheduler: Scheduler,
    lifecycles: BTreeMap<u64, Lifecycle>,
    missing_segments: MissingSegments,
    departures: Departures,
    /// Current problems of the pools of workers.
    pool_notices: Vec<pool::Notices>,
    /// When the store was last swept.
    swept_at: Option<Duration>,
    outbox: Outbox,
}

impl Master {
    /// Starts to lead. `state` must include every command that was committed in earlier terms: the node waits until the
    /// first entry of this term has been applied.
    pub fn lead(now: Now, leadership: impl Into<Leadership>, state: State, config: Config) -> (Self, Vec<Effect>) {
        let leadership = leadership.into();
        let mut master = Self {
            config,
            leadership,
            last_attempt: leadership.assigned_before,
            now,
            state,
            fleet: Fleet::default(),
            scheduler: Scheduler::default(),
            lifecycles: BTreeMap::new(),
            missing_segments: MissingSegments::default(),
            departures: Departures::default(),
            pool_notices: Vec::new(),
            swept_at: None,
            outbox: Outbox::default(),
        };

        let workers: Vec<u64> = master.state.workers().map(|worker| worker.incarnation).collect();
        let jobs: Vec<u64> = master.state.jobs().map(|job| job.id).collect();
        for worker in workers {
            master.sync_worker(worker);
        }

        for job in jobs {
            master.job_sync().sync_job(job);
        }

        // Attempts that the previous leader assigned may still run. Start no tasks until all workers have polled or a
        // lease has passed.
        for id in master.scheduler.job_ids() {
            if let Some(job) = master.scheduler.job_mut(id) {
                job.held_until = now.mono + master.config.lease;
            }
            master.scheduler.update_runnable(id, now.mono);
        }

        let effects = master.finish();
        (master, effects)
    }

    /// Handles an input and returns the effects to carry out.
    pub fn handle(&mut self, now: Now, input: Input) -> Vec<Effect> {
        self.now = Now { mono: self.now.mono.max(now.mono), wall_ms: now.wall_ms };
        match input {
            Input::Applied { state, changes } => self.applied(state, &changes),
            Input::Poll(poll) => self.poll(&poll),
            Input::PollClosed { incarnation, sequence } => self.polls().poll_closed(incarnation, sequence),
            Input::Planned { job, result } => {
                self.operations().planned(job, result);
                self.job_sync().sync_job(job);
            }
            Input::Judged { job, result } => self.operations().judged(job, result),
            Input::Published { job, result } => self.operations().published(job, result),
            Input::Retired { job, result } => self.operations().retired(job, result),
            Input::Proposed { ticket, outcome } => {
                if let Some(job) = self.outbox.proposed(ticket, outcome) {
                    self.operations().end_step(job, outcome == Proposed::Applied);
                }
            }
            Input::Pools(news) => self.pool_news(news),
            Input::Tick => self.tick(),
        }
        self.finish()
    }

    /// Assigns tasks, and returns the effects that the last input caused.
    fn finish(&mut self) -> Vec<Effect> {
        for (job, error) in self.departures.take_doomed_jobs(&self.outbox) {
            self.operations().fail(job, error);
        }

        self.assigner().assign_tasks();
        let has_backlog = || self.scheduler.has_backlog(self.fleet.slots(), self.now.mono);
        self.outbox.propose_changes(self.now, has_backlog);
        self.polls().send_answers();
        self.outbox.take_effects()
    }

    /// Sets the progress from which a retried job with steps resumes. With `None`, it starts at its first step.
    pub fn resume(&mut self, job: u64, progress: Option<Progress>) {
        if let Some(lifecycle) = self.lifecycles.get_mut(&job) {
            lifecycle.resumed = progress;
        }
    }

    /// Records that the reader of a stream has asked for a part of this job.
    pub(crate) fn reader_asked(&mut self, job: u64) {
        if let Some(job) = self.scheduler.job_mut(job) {
            job.read_at = Some(self.now.mono);
        }
    }

    /// The `Leadership` to use if this node leads the same term again.
    pub fn next_leadership(&self) -> Leadership {
        let Leadership { term, earlier, .. } = self.leadership;
        Leadership { term, earlier: earlier + 1, assigned_before: self.last_attempt }
    }
}
