//! Drives the operations of a job other than its tasks: plan, publish, retire (store the history and delete scratch
//! objects) and archive. A job runs one operation at a time, and the replicated state determines which one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use gristmill_engine::knob;
use gristmill_engine::steps::Progress;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action;
use gristmill_proto::v1::{JobError, Phase, job_error::Reason};

use super::outbox::{Outbox, Proposal};
use super::scheduler::Scheduler;
use super::{Config, Effect, EffectError, Now, Plan};
use crate::control::commit::Publication;
use crate::control::ids::Digest;
use crate::control::job::{Job, JobState};
use crate::control::limits;
use crate::control::message::job_error;
use crate::control::state::State;

/// Maximum number of times that a retry delay is doubled.
const MAX_DOUBLINGS: u32 = 6;

/// An operation of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    ProposePass,
    Plan,
    ProposePlan,
    LoadPlan,
    Judge,
    Publish,
    ProposePublished,
    ProposeInterrupted,
    Retire,
    ProposeArchive,
    ProposeFailure,
}

/// Facts outside of a job's record that determine its next operation.
#[derive(Clone, Copy)]
struct Situation {
    /// The job is active, but this leader has not loaded its plan.
    lacks_plan: bool,
    /// The job has a pass that is not archived.
    has_pass: bool,
}

/// An error with which a job must fail.
#[derive(Clone, Debug)]
struct Fatal {
    error: JobError,
    /// Whether the job is committing but its output cannot be published.
    unpublishable: bool,
}

impl Fatal {
    /// A committing job fails only if its output cannot be published.
    fn can_fail(&self, job: &Job) -> bool {
        match job.state {
            JobState::Committing => self.unpublishable,
            _ => !job.has_ended(),
        }
    }
}

/// The operations of one job: the current one, and the results of earlier ones.
#[derive(Debug, Default)]
pub(super) struct Lifecycle {
    current: Option<Operation>,
    under_way: bool,
    /// Earliest time at which the current operation may start again.
    retry_at: Duration,
    /// Number of times that the current operation has failed.
    failures: u32,
    /// When the current operation first failed with a temporary error, and the latest such error.
    error: Option<(Duration, String)>,
    /// The plan that was created or loaded. It is kept here until the `ActiveJob` takes it.
    pub(super) plan: Option<Arc<Plan>>,
    fatal: Option<Fatal>,
    /// For a retry of a job with steps: the progress of the failed job, from which the retry resumes.
    pub(super) resumed: Option<Progress>,
    published: bool,
    /// What was running when the job failed or was cancelled.
    pub(super) interrupted: Option<wire::NoteInterrupted>,
    /// Digest of the stored history.
    history: Option<Digest>,
}

impl Lifecycle {
    /// Why the job is waiting; `None` unless an operation is being retried.
    pub(super) fn waits_for(&self) -> Option<String> {
        self.error.as_ref().map(|(_, why)| format!("retrying: {why}"))
    }

    /// What was running at the job's end, unless the state has recorded it.
    pub(super) fn unrecorded(&self, job: &Job) -> Option<&wire::NoteInterrupted> {
        self.interrupted.as_ref().filter(|note| !job.has_recorded(note))
    }

    /// The operation that the job needs now.
    fn needed(&self, job: &Job, situation: Situation) -> Option<Operation> {
        if self.fatal.as_ref().is_some_and(|fatal| fatal.can_fail(job)) {
            return Some(Operation::ProposeFailure);
        }
        let Situation { lacks_plan, has_pass } = situation;
        if has_pass {
            return None;
        }

        let has_steps = job.passes.is_some();
        let is_retry_with_steps = has_steps && job.retry_of != 0;
        match job.state {
            JobState::Queued if is_retry_with_steps && self.plan.is_none() => Some(Operation::Plan),
            JobState::Queued | JobState::Mapping if has_steps => Some(Operation::ProposePass),
            JobState::Queued if self.plan.is_some() => Some(Operation::ProposePlan),
            JobState::Queued => Some(Operation::Plan),
            JobState::Committing if self.published => Some(Operation::ProposePublished),
            JobState::Committing => Some(Operation::Publish),
            _ if self.unrecorded(job).is_some() => Some(Operation::ProposeInterrupted),
            _ if job.has_ended() && self.history.is_some() => Some(Operation::ProposeArchive),
            _ if job.has_ended() => Some(Operation::Retire),
            _ if job.has_too_many_bad_records() => Some(Operation::Judge),
            _ if lacks_plan => Some(Operation::LoadPlan),
            _ => None,
        }
    }

    /// Starts the operation that the job needs now. Returns `None` if there is none, if the operation is already
    /// running, or if its retry delay has not passed.
    fn start(&mut self, job: &Job, situation: Situation, now: Duration) -> Option<Operation> {
        if job.has_ended() {
            // An ended job does not need its plan. Free it, since it may list the inputs of 100,000 maps.
            self.plan = None;
        }

        let needed = self.needed(job, situation);
        if needed != self.current {
            self.current = needed;
            self.under_way = false;
            self.retry_at = Duration::ZERO;
            self.failures = 0;
            self.error = None;
        }

        let operation = needed?;
        if self.under_way || now < self.retry_at {
            return None;
        }

        self.under_way = true;
        Some(operation)
    }

    /// Ends the current operation. If the job still needs it, it starts again after a delay, which doubles with each
    /// failure.
    fn end(&mut self, succeeded: bool, now: Duration, retry: Duration) {
        self.under_way = false;
        let doublings = self.failures.min(knob!(MAX_DOUBLINGS, 1, 3));
        self.retry_at = now + retry * (1 << doublings);
        if !succeeded {
            self.failures += 1;
        }
    }

    /// Records a temporary error of the current operation. Returns for how long the operation has been failing.
    fn record_error(&mut self, why: String, now: Duration) -> Duration {
        let since = self.error.as_ref().map_or(now, |(since, _)| *since);
        self.error = Some((since, why));
        now.saturating_sub(since)
    }

    /// The command that an operation proposes.
    fn command(&self, job: u64, operation: Operation) -> Option<Action> {
        match operation {
            Operation::ProposePlan => self.plan.as_ref().map(|plan| {
                Action::PlanJob(wire::PlanJob {
                    job,
                    plan: bytes::Bytes::copy_from_slice(&plan.digest),
                    maps: u32::try_from(plan.maps.len()).unwrap_or(u32::MAX),
                    reduces: plan.reduces,
                    survey: plan.survey,
                    input_bytes: plan.input_bytes,
                })
            }),
            Operation::ProposePublished => Some(Action::JobPublished(wire::JobPublished { job })),
            Operation::ProposeInterrupted => self.interrupted.clone().map(Action::NoteInterrupted),
            Operation::ProposeArchive => self.history.map(|history| {
                Action::ArchiveJob(wire::ArchiveJob { job, history: bytes::Bytes::copy_from_slice(&history) })
            }),
            Operation::ProposeFailure => self.fatal.clone().map(|Fatal { error, unpublishable }| {
                Action::FailJob(wire::FailJob { job, error: Some(error), unpublishable })
            }),
            Operation::ProposePass
            | Operation::Plan
            | Operation::LoadPlan
            | Operation::Judge
            | Operation::Publish
            | Operation::Retire => None,
        }
    }
}

/// Checks that a new plan is within the limits on the numbers of tasks and parts.
fn check_plan(plan: &Plan, phase: Phase) -> Result<(), JobError> {
    let maps = plan.maps.len();
    let reduces = plan.reduces;
    let error = |reason: Reason, message: String, next_step: &str| Err(job_error(reason, message, next_step));
    if reduces == 0 && phase != Phase::Unspecified {
        return error(Reason::Arguments, "a map-only job cannot be split into phases".into(), "leave --phase out");
    }

    if reduces == 0 && maps > limits::PARTS as usize {
        let message = format!("the output would have {maps} parts, one for each map task");
        return error(Reason::Input, message, "make map tasks larger, or use fewer inputs: at most 10000 parts");
    }

    if maps > limits::MAPS as usize || reduces > limits::PARTS {
        let message = format!("the job would need {maps} map tasks and {reduces} reducers");
        return error(Reason::Input, message, "make map tasks larger, or use at most 10000 reducers");
    }
    Ok(())
}

/// Starts the operations of jobs, and handles their results.
pub(super) struct Operations<'m> {
    pub(super) config: &'m Config,
    pub(super) now: Now,
    pub(super) state: &'m State,
    pub(super) scheduler: &'m Scheduler,
    pub(super) lifecycles: &'m mut BTreeMap<u64, Lifecycle>,
    pub(super) outbox: &'m mut Outbox,
}

impl Operations<'_> {
    /// Starts the next operation of a job, unless the operation is already running or its retry delay has not passed.
    pub(super) fn run_next_step(&mut self, id: u64) {
        let Some(job) = self.state.job(id).cloned() else {
            self.lifecycles.remove(&id);
            return;
        };
        let lacks_plan = self.scheduler.job(id).is_some_and(|job| job.plan.is_none());
        let lifecycle = self.lifecycles.entry(id).or_default();
        let situation = Situation { lacks_plan, has_pass: self.state.pass_of(&job).is_some() };
        let Some(operation) = lifecycle.start(&job, situation, self.now.mono) else { return };

        match operation {
            Operation::ProposePass => match job.next_pass(self.state.cluster(), lifecycle.resumed.as_ref()) {
                Ok(pass) => self.outbox.propose(self.now, Proposal::Operation(id), Action::StartPass(pass)),
                Err(message) => {
                    let error = JobError { reason: Reason::Arguments.into(), message, ..Default::default() };
                    self.fail(id, error);
                }
            },
            Operation::Plan => self.outbox.add(Effect::Plan(job)),
            Operation::LoadPlan => self.outbox.add(Effect::LoadPlan(job)),
            Operation::Judge => self.outbox.add(Effect::Judge(job)),
            Operation::Publish => {
                if let Some(publication) = Publication::of(self.state.cluster(), &job) {
                    self.outbox.add(Effect::Publish(publication));
                }
            }
            Operation::Retire => self.outbox.add(Effect::Retire(job)),
            Operation::ProposePlan
            | Operation::ProposePublished
            | Operation::ProposeInterrupted
            | Operation::ProposeArchive
            | Operation::ProposeFailure => {
                if let Some(action) = lifecycle.command(id, operation) {
                    self.outbox.propose(self.now, Proposal::Operation(id), action);
                }
            }
        }
    }

    /// Ends the current operation of a job, and starts the next one.
    pub(super) fn end_step(&mut self, job: u64, succeeded: bool) {
        let Some(lifecycle) = self.lifecycles.get_mut(&job) else { return };
        lifecycle.end(succeeded, self.now.mono, self.config.retry);
        self.run_next_step(job);
    }

    /// Handles a failed operation of a job. A permanent error fails the job. After a temporary error, the job's status
    /// shows the error, and the operation is retried for at most [`Config::outage`](super::Config::outage).
    fn step_failed(&mut self, job: u64, operation: Operation, error: EffectError) {
        let unpublishable = operation == Operation::Publish;
        let why = match error {
            EffectError::Never(error) => return self.set_fatal(job, Fatal { error, unpublishable }),
            EffectError::Later(why) => why,
        };

        let outage = self.config.outage;
        let Some(lifecycle) = self.lifecycles.get_mut(&job) else { return };
        let failing_for = lifecycle.record_error(why.clone(), self.now.mono);
        if failing_for >= outage {
            let message = format!("retried for {} minutes: {why}", outage.as_secs() / 60);
            let next_step = "correct the cause, then retry the job".to_string();
            let reason = if unpublishable { Reason::Output } else { Reason::Input };
            let error = job_error(reason, message, next_step);
            self.set_fatal(job, Fatal { error, unpublishable });
        }
    }

    /// Makes a job fail with this error.
    pub(super) fn fail(&mut self, job: u64, error: JobError) {
        self.set_fatal(job, Fatal { error, unpublishable: false });
    }

    /// Records why a job must fail, unless it already has such an error.
    fn set_fatal(&mut self, job: u64, fatal: Fatal) {
        let lifecycle = self.lifecycles.entry(job).or_default();
        lifecycle.fatal.get_or_insert(fatal);
        self.run_next_step(job);
    }

    pub(super) fn planned(&mut self, id: u64, result: Result<Plan, EffectError>) {
        let succeeded = result.is_ok();
        match result {
            Ok(plan) => self.keep_plan(id, plan),
            Err(error) => self.step_failed(id, Operation::Plan, error),
        }
        self.end_step(id, succeeded);
    }

    /// Keeps a plan, unless the state records another one. Fails the job if the plan exceeds the limits.
    fn keep_plan(&mut self, id: u64, plan: Plan) {
        let job = self.state.job(id);
        let phase = job.map_or(Phase::Unspecified, |job| job.phase());
        if let Err(error) = check_plan(&plan, phase) {
            return self.fail(id, error);
        }

        let agreed = job.and_then(|job| job.plan.as_ref());
        let is_agreed = agreed.is_none_or(|agreed| *agreed.plan == plan.digest);
        if is_agreed && let Some(lifecycle) = self.lifecycles.get_mut(&id) {
            lifecycle.plan = Some(Arc::new(plan));
        }
    }

    pub(super) fn judged(&mut self, job: u64, result: Result<JobError, EffectError>) {
        let succeeded = result.is_ok();
        match result {
            Ok(error) => self.fail(job, error),
            Err(error) => self.step_failed(job, Operation::Judge, error),
        }
        self.end_step(job, succeeded);
    }

    pub(super) fn published(&mut self, job: u64, result: Result<(), EffectError>) {
        let succeeded = result.is_ok();
        match result {
            Ok(()) => {
                if let Some(lifecycle) = self.lifecycles.get_mut(&job) {
                    lifecycle.published = true;
                }
            }
            Err(error) => self.step_failed(job, Operation::Publish, error),
        }
        self.end_step(job, succeeded);
    }

    pub(super) fn retired(&mut self, job: u64, result: Result<Digest, EffectError>) {
        let history = result.ok();
        if let Some(lifecycle) = self.lifecycles.get_mut(&job) {
            lifecycle.history = lifecycle.history.or(history);
        }
        self.end_step(job, history.is_some());
    }
}
