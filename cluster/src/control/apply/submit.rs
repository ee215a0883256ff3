//! Creates jobs: on submission, on a retry, or when the previous job of a sequence completes. Also creates a job's task
//! records once the job is planned.

use std::sync::Arc;

use gristmill_engine::error::Advice;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::refused::Code;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_proto::v1::{JobSpec, Phase};
use prost::Message as _;

use super::{ACCEPTED, ALREADY, ApplyContext, Change};
use crate::control::accounts::Access;
use crate::control::ids::{Digest, digest};
use crate::control::job::{Job, JobState};
use crate::control::jobs::{Jobs, Key, Keys};
use crate::control::limits;
use crate::control::refusal::{Decision, no_job, refused, session_ended};
use crate::control::spec;
use crate::control::state::State;
use crate::control::task::TaskRecord;
use crate::control::workers::Workers;

/// Length of the window for a user's submission rate limit.
const MINUTE_MS: u64 = 60_000;

impl State {
    pub(super) fn submit(&mut self, cx: &mut ApplyContext, submit: wire::SubmitJob) -> Decision<Outcome> {
        let Some(spec) = submit.spec else {
            return Err(refused(Code::Invalid, "the submission has no job".into(), ""));
        };
        self.submit_spec(cx, &submit.key, spec, submit.retry_of)
    }

    pub(super) fn retry(&mut self, cx: &mut ApplyContext, retry: &wire::RetryJob) -> Decision<Outcome> {
        let job = self.jobs.unarchived.get(&retry.job).ok_or_else(|| no_job(retry.job))?;
        if !matches!(job.state, JobState::Failed | JobState::Cancelled) {
            let message = format!("job {} has neither failed nor been cancelled", job.id);
            return Err(refused(Code::State, message, "submit it again with another output"));
        }
        let mut spec = JobSpec::clone(&job.spec);
        // The builds pinned for the old job may no longer be offered by any worker.
        spec::forget_builds(&mut spec);
        self.submit_spec(cx, &retry.key, spec, retry.job)
    }

    fn submit_spec(&mut self, cx: &mut ApplyContext, key: &str, mut spec: JobSpec, retry_of: u64) -> Decision<Outcome> {
        if key.is_empty() || key.len() > limits::LONG_NAME_BYTES {
            let message = format!("a submission's key must have 1 to {} bytes", limits::LONG_NAME_BYTES);
            return Err(refused(Code::Invalid, message, ""));
        }

        let key = digest(&[cx.principal.as_bytes(), key.as_bytes()]);
        let content = digest(&[&spec.encode_to_vec(), &retry_of.to_be_bytes()]);
        self.jobs.keys.forget_old(cx.now_ms);
        if let Some(job) = self.jobs.keys.earlier_job(key, content)? {
            return Ok(Outcome::Submitted(wire::Submitted { job, already: true }));
        }

        spec::check(&spec)?;
        self.access.check_quota(cx, self.jobs.live_of(&cx.principal))?;
        self.jobs.check_limits(cx)?;
        self.jobs.check_unclaimed(&spec)?;
        let names_build = spec::sequence(&spec).any(has_build);
        self.workers.pin_builds(cx.level, &mut spec)?;
        self.access.count_submission(cx);
        self.jobs.keys.remember(key, Key { spec: content, job: cx.index, at_ms: cx.now_ms });
        let mut job = Job::new(cx.index, cx.principal.clone(), Arc::new(spec), cx.now_ms);
        job.retry_of = retry_of;

        // A replay of a log from below `RESTART_LEVEL` must leave `keeps_build` unset, as its masters did.
        let must_keep_build = names_build || job.is_stream();
        job.keeps_build = must_keep_build && self.level >= limits::RESTART_LEVEL;
        self.jobs.enter(&job);
        self.jobs.insert(cx, job);
        Ok(Outcome::Submitted(wire::Submitted { job: cx.index, already: false }))
    }
}

impl Keys {
    /// The job that was submitted earlier with this idempotency key, if any. Fails if that submission had different
    /// content.
    fn earlier_job(&self, key: Digest, content: Digest) -> Decision<Option<u64>> {
        match self.by_digest.get(&key) {
            Some(row) if row.spec == content => Ok(Some(row.job)),
            Some(row) => {
                let message = format!("the key was used for another job, {}, in the last 24 hours", row.job);
                Err(refused(Code::Conflict, message, "use a new key for each job"))
            }
            None => Ok(None),
        }
    }
}

impl Workers {
    /// Pins the app builds of a job and of its follow-up jobs. If no worker offers one of the apps, the submission is
    /// rejected right away, instead of failing later when that job starts.
    fn pin_builds(&self, level: u32, spec: &mut JobSpec) -> Decision<()> {
        self.pin_build(level, spec)?;
        if let Some(then) = spec.then.as_deref_mut() {
            self.pin_builds(level, then)?;
        }
        Ok(())
    }

    fn pin_build(&self, level: u32, spec: &mut JobSpec) -> Decision<()> {
        let mut app = spec.app.take().unwrap_or_default();
        // The first iteration chooses the build. Later iterations check that workers with that build also meet each
        // step's requirements.
        for requires in spec::requirements(spec) {
            let Some(build) = self.build_of(level, &app.name, &app.build, requires) else {
                let in_build = if app.build.is_empty() { String::new() } else { format!(" in build {}", app.build) };
                let with_capabilities = if requires.is_empty() {
                    String::new()
                } else {
                    format!(" with the capabilities {}", requires.join(", "))
                };
                let message = format!("no worker offers app {:?}{in_build}{with_capabilities}", app.name);
                let advice = if requires.is_empty() {
                    "start a worker that has it, or correct the name"
                } else {
                    "start a worker that has the app and these capabilities, or require others"
                };
                return Err(refused(Code::Unavailable, message, Advice::StartWorker.with_text(advice)));
            };
            app.build = build;
        }

        spec.app = Some(app);
        Ok(())
    }
}

impl Jobs {
    fn check_limits(&self, cx: &ApplyContext) -> Decision<()> {
        let unfinished = self.live_of(&cx.principal);
        let limits = [
            (unfinished < limits::JOBS_OF_A_USER, format!("you already have {unfinished} unfinished jobs")),
            (self.unarchived.len() < limits::JOBS, format!("the cluster already has {} jobs", self.unarchived.len())),
            (self.keys.by_digest.len() < limits::KEYS, "too many jobs were submitted in the last 24 hours".into()),
        ];
        match limits.into_iter().find(|(holds, _)| !holds) {
            Some((_, message)) => Err(refused(Code::Limit, message, "try again later")),
            None => Ok(()),
        }
    }

    /// Checks that no other job has claimed the output of this job or of any of its follow-up jobs.
    pub(super) fn check_unclaimed(&self, spec: &JobSpec) -> Decision<()> {
        for spec in spec::sequence(spec) {
            if let Some((taken, job)) = self.overlapping(spec::output(spec)) {
                let message = format!("output {:?} overlaps with {taken:?} of job {job}", spec.output);
                let advice = "choose another folder, or wait until that job has ended";
                return Err(refused(Code::Conflict, message, advice));
            }
        }
        Ok(())
    }

    pub(super) fn insert(&mut self, cx: &mut ApplyContext, job: Job) {
        cx.changes.push(Change::Job(job.id));
        self.unarchived.insert(job.id, Arc::new(job));
    }

    /// Starts the next job of a sequence. Its id is the log index of the command that completed the previous job. It
    /// starts even if its user was removed after submitting the sequence.
    pub(super) fn begin_next(&mut self, cx: &mut ApplyContext, before: &Job) {
        let Some(spec) = before.spec.then.as_deref() else { return };
        let mut spec = spec.clone();
        if spec.inputs.is_empty() {
            spec.inputs.push(format!("{}/", spec::output(&before.spec)));
        }

        // Unlike on submission, there is no check for a suitable worker. If none offers the app, the job waits.
        let mut job = Job::new(cx.index, before.principal.clone(), Arc::new(spec), cx.now_ms);
        job.keeps_build = before.keeps_build;
        self.enter(&job);
        self.insert(cx, job);
    }

    pub(super) fn plan(&mut self, cx: &mut ApplyContext, plan: wire::PlanJob) -> Decision<Outcome> {
        let job = self.get_mut(plan.job).ok_or_else(|| no_job(plan.job))?;
        if job.state != JobState::Queued || job.passes.is_some() {
            return Ok(ALREADY);
        }

        let max_maps = if job.phase() == Phase::Reduce { 0 } else { limits::MAPS };
        let maps_are_valid = plan.maps <= max_maps;
        let digest_is_valid = plan.plan.len() == size_of::<Digest>();
        let parts_are_valid = match plan.reduces {
            // One part for each map task, as the job has no reducers.
            0 => job.phase() == Phase::Unspecified && !plan.survey && plan.maps <= limits::PARTS,
            parts => parts <= limits::PARTS,
        };
        let is_valid = maps_are_valid && digest_is_valid && parts_are_valid;
        if !is_valid {
            return Err(refused(Code::Invalid, format!("the plan of job {} is invalid", plan.job), ""));
        }

        job.maps = (0..plan.maps).map(|_| TaskRecord::default()).collect();
        if job.phase() != Phase::Map {
            job.reduces = (0..plan.reduces).map(|_| TaskRecord::default()).collect();
        }

        let has_survey = plan.survey && plan.maps > 0;
        job.survey = if has_survey { Some(TaskRecord::default()) } else { None };
        job.plan = Some(plan);
        job.started_ms = cx.now_ms;
        job.recount();
        job.set_state(JobState::Mapping);
        job.advance(cx.now_ms);
        cx.changes.push(Change::Job(job.id));
        Ok(ACCEPTED)
    }
}

impl Access {
    /// Checks the user's quota, and that the user and the session still exist. `unfinished` is the number of the user's
    /// jobs that have not ended.
    fn check_quota(&self, cx: &ApplyContext, unfinished: u32) -> Decision<()> {
        if !self.is_active_user(&cx.principal) {
            let message = format!("user {} no longer exists", cx.principal);
            return Err(refused(Code::Denied, message, "ask an administrator"));
        }

        // The session may have ended after the call was authorized.
        if cx.session != 0 && self.principal(cx.session, cx.now_ms).is_err() {
            return Err(session_ended());
        }

        let quota = self.quota(&cx.principal);
        if quota.jobs > 0 && unfinished >= quota.jobs {
            let message = format!("your quota is {} unfinished jobs", quota.jobs);
            return Err(refused(Code::Limit, message, "wait until one has ended, or ask an administrator for more"));
        }

        let this_minute = self.user(&cx.principal).map_or(0, |user| submissions(user, cx.now_ms));
        if quota.submissions_a_minute > 0 && this_minute >= quota.submissions_a_minute {
            let message = format!("your quota is {} submissions a minute", quota.submissions_a_minute);
            return Err(refused(Code::Limit, message, "wait a minute, or ask an administrator for more"));
        }
        Ok(())
    }

    fn count_submission(&mut self, cx: &ApplyContext) {
        let Some(user) = self.users.get(&cx.principal).filter(|user| user.quota.is_some()) else { return };
        let before = submissions(user, cx.now_ms);
        let mut user = wire::UserRecord::clone(user);
        if before == 0 {
            user.minute_ms = cx.now_ms;
        }
        user.submissions = before + 1;
        self.users.insert(cx.principal.clone(), Arc::new(user));
    }
}

fn has_build(spec: &JobSpec) -> bool {
    spec.app.as_ref().is_some_and(|app| !app.build.is_empty())
}

/// Number of jobs that a user has submitted in the current one-minute window.
fn submissions(user: &wire::UserRecord, now_ms: u64) -> u32 {
    if user.minute_ms.saturating_add(MINUTE_MS) > now_ms { user.submissions } else { 0 }
}
