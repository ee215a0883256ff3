//! The calls that create jobs: `Jobs.Submit` and `Jobs.Retry`. They check rights and flags before they propose a
//! command. `admission` checks the job against the store.

use std::sync::Arc;
use std::time::Duration;

use gristmill_engine::convert::check_codec;
use gristmill_engine::error::{Advice, Message, Place};
use gristmill_engine::knob;
use gristmill_engine::registry::Files;
use gristmill_engine::steps::Graph;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_proto::v1 as api;
use gristmill_raft::runtime::Instant as _;

use super::MasterEnv;
use super::admission::{Admission, invalid_input};
use super::audit::Audit;
use super::consensus::Consensus;
use super::driver::Driver;
use super::error::{ApiError, Code, refused};
use super::gate::files::FileRights;
use super::jobs::Jobs;
use crate::control::commit;
use crate::control::ids::job_name;
use crate::control::passes::Steps;
use crate::control::rights::{Principal, Right};
use crate::control::spec::folders;
use crate::node::point::Point;
use crate::node::{clock, spec};
use crate::store::Pattern;

/// How long a submission waits for a completed job to be archived, if that job still claims the same output.
const MAX_ARCHIVE_WAIT: Duration = Duration::from_secs(10);
/// Interval at which a waiting submission checks again if no change is signalled.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Checks new jobs, and proposes them.
pub(super) struct Submissions<'n, E: MasterEnv> {
    pub(super) env: &'n E,
    pub(super) consensus: &'n Consensus<E>,
    pub(super) driver: &'n Arc<Driver<E>>,
    pub(super) jobs: Jobs<'n, E>,
    pub(super) files: FileRights<'n, E>,
    pub(super) admission: Admission<'n, E>,
    pub(super) audit: Audit<'n, E>,
}

impl<E: MasterEnv> Submissions<'_, E> {
    /// Checks that all inputs are valid names or patterns, and that `who` may submit jobs, read all inputs, write the output and
    /// use the secrets.
    fn may_run(&self, who: &Principal, spec: &api::JobSpec) -> Result<(), ApiError> {
        if !who.rights.has(Right::JobsSubmit) {
            return Err(refused(Code::Denied, "submitting jobs needs the right jobs.submit", "ask an administrator"));
        }

        let denied = |verb: &str, name: &str| {
            let message = Message::from(format!("you may not {verb} {name}")).at(Place::of_path(name));
            refused(Code::Denied, message, self.files.advice(who, name))
        };
        for input in &spec.inputs {
            // An invalid glob, such as `a[`, may be the name of a file.
            let pattern =
                Pattern::new(input).or_else(|e| Pattern::literal(input).map_err(|_| invalid_input(input, e)))?;
            // Checking the prefix is enough, because every name that matches the pattern begins with it.
            if !self.files.may_read(who, pattern.prefix()) {
                return Err(denied("read", input));
            }
        }

        for folder in folders(spec) {
            let name = if folder == spec.output { folder.to_string() } else { format!("{folder}/") };
            if !self.files.may_write(who, &name) {
                return Err(denied("write", folder));
            }
            if let Some(locked) = self.files.locked_within(who, folder) {
                let message = format!("you may not write {locked}, which is inside {folder}");
                return Err(refused(Code::Denied, message, "choose another folder"));
            }
        }

        for name in &spec.secrets {
            let secret = self.env.apps().secret(name);
            let may_use = secret
                .is_some_and(|secret| who.rights.has(Right::UsersManage) || self.files.has_role(who, &secret.roles));
            if !may_use {
                let message = format!("the cluster has no secret {name} for the role {}", who.role);
                return Err(refused(Code::Denied, message, "ask an administrator to provide it (--secret)"));
            }
        }
        Ok(())
    }

    /// `Jobs.Submit`.
    pub(super) async fn submit(
        &self,
        who: &Principal,
        request: api::SubmitRequest,
    ) -> Result<api::SubmitResponse, ApiError> {
        let mut spec = request.spec.ok_or_else(|| refused(Code::Invalid, "the submission has no job", ""))?;
        let mut next = Some(&mut spec);
        while let Some(job) = next {
            self.may_run(who, job).map_err(|error| self.audit.audited(who, "Jobs/Submit", &job.output, error))?;
            self.complete_spec(job).await?;
            next = job.then.as_deref_mut();
        }

        self.consensus.confirm().await?;
        self.wait_until_archived(&spec.output).await;

        // Check the store only for a new submission whose output is unclaimed. If another job claims the output, the
        // proposal below is rejected with a better error, which names that job.
        let is_new = || self.consensus.state().job_of_key(&who.name, &request.key).is_none();
        if is_new() && self.consensus.state().claim(&spec.output).is_none() {
            let checked = self.admission.check_store(&spec).await;
            // Check the key again: an earlier request with the same key may have been accepted meanwhile, and its job
            // may have written the output. Then the error does not apply.
            if let Err(error) = checked
                && is_new()
            {
                return Err(self.audit.audited(who, "Jobs/Submit", &spec.output, error));
            }
        }

        let submit = wire::SubmitJob { key: request.key, spec: Some(spec), retry_of: 0 };
        self.propose_job(who, Action::SubmitJob(submit)).await
    }

    /// If a completed job still claims an overlapping output, waits up to [`MAX_ARCHIVE_WAIT`] for that job to be
    /// archived. If it is not archived in time, the submission is later rejected with an error that names the job.
    async fn wait_until_archived(&self, output: &str) {
        let begun = clock::now::<E::Rt>();
        while begun.elapsed() < knob!(MAX_ARCHIVE_WAIT, 0, 500) {
            let state = self.consensus.state();
            let holder = state.overlapping_claim(output).and_then(|job| state.job(job));
            let awaits_archiving = holder.is_some_and(|job| job.has_ended());
            if !awaits_archiving {
                return;
            }
            self.driver.changed(knob!(CHECK_INTERVAL, 10, 100)).await;
        }
    }

    /// Fills in the fields that the app determines: the codec of the output, the job's steps and its remote functions.
    /// Rejects jobs that are certain to fail: invalid options, flags or steps, reserved names, an unknown app.
    async fn complete_spec(&self, job: &mut api::JobSpec) -> Result<(), ApiError> {
        let app = job.app.clone().unwrap_or_default();
        let advice = Advice::SeeAppHelp.with_text(format!("see `gristmill run {} --help`", app.name));
        let invalid = |e: String| refused(Code::Invalid, e, &advice);
        let any_task_memory = 1 << 30;
        spec::options(job, any_task_memory).map_err(invalid)?;

        let is_reserved = |name: &str| name.starts_with(commit::ROOT);
        let inputs = job.inputs.iter().map(String::as_str);
        if inputs.chain(folders(job)).any(is_reserved) {
            let message = format!("{}/ is reserved for the cluster", commit::ROOT);
            return Err(refused(Code::Invalid, message, "choose another folder"));
        }

        // The leader must have the app, because it runs the app's code to split the inputs into tasks.
        if !self.env.apps().has(&app.name) {
            let message = format!("the leader's build has no app '{}'", app.name);
            return Err(refused(Code::Invalid, message, Advice::SeeApps));
        }

        if !job.secrets.is_empty() && !self.env.apps().takes_variables(&app.name) {
            let message = format!("the app '{}' cannot use secrets; scripts and Python can", app.name);
            return Err(refused(Code::Invalid, message, "remove --secret"));
        }

        // Parsing the flags runs the app's own code, which may panic.
        let env = self.env.clone();
        let build = move || {
            let built = env.apps().job(&app.name, &app.arguments, Files::Elsewhere);
            built.map(|job| (job.compression(), job.graph(), job.output_format(), job.remote_requires()))
        };
        let built = self.env.blocking(build).await;
        let built = built.unwrap_or_else(|| Err("the app panicked while it read its flags".into()));
        let (compression, graph, format, remotes) = built.map_err(invalid)?;
        job.remote_needs = remotes.into_iter().map(|requires| api::RemoteNeeds { requires }).collect();

        if let (api::Compression::Unspecified, Some(kind)) = (job.compress(), compression) {
            job.set_compress(spec::codec(kind));
        }
        if let Some(graph) = graph {
            job.app.get_or_insert_default().steps = graph.to_string();
        }
        if format.is_some() && job.read_ahead > 0 {
            return Err(refused(Code::Invalid, "a stream cannot have an output format", "convert what you read"));
        }

        let codec = spec::compression(job.compress());
        if let (Some(format), Some(app)) = (format, &mut job.app) {
            check_codec(format, codec).map_err(|e| refused(Code::Invalid, e.message(), ""))?;
            let graph = if app.steps.is_empty() { Ok(Graph::of_whole_job()) } else { app.steps.parse() };
            app.steps = graph.map_err(invalid)?.with_conversion(format).to_string();
        }

        Steps::of(job).map(drop).map_err(|e| refused(Code::Invalid, e, ""))
    }

    /// The job that `who` submitted with this key in the last 24 hours.
    pub(super) async fn job_of_key(&self, who: &Principal, key: &str) -> Result<Option<String>, ApiError> {
        self.consensus.confirm().await?;
        let state = self.consensus.state();
        Ok(state.job_of_key(&who.name, key).map(|job| job_name(state.cluster(), job)))
    }

    async fn propose_job(&self, who: &Principal, action: Action) -> Result<api::SubmitResponse, ApiError> {
        match self.consensus.propose(who, action).await? {
            Outcome::Submitted(submitted) => {
                self.env.reached(Point::Submitted);
                let job = job_name(self.consensus.state().cluster(), submitted.job);
                Ok(api::SubmitResponse { job, existed: submitted.already })
            }
            Outcome::Refused(refusal) => Err(refusal.into()),
            _ => {
                Err(refused(Code::Unknown, "unexpected reply to the command", "submit the job again with the same key"))
            }
        }
    }

    /// See [`Job::needs_submitter`](gristmill_engine::job::Job::needs_submitter).
    async fn needs_submitter(&self, job: &api::JobStatus) -> bool {
        let Some(app) = job.spec.as_ref().and_then(|spec| spec.app.clone()) else { return false };
        let env = self.env.clone();
        let ask = move || {
            let built = env.apps().job(&app.name, &app.arguments, Files::Elsewhere);
            built.is_ok_and(|job| job.needs_submitter())
        };
        self.env.blocking(ask).await.unwrap_or(false)
    }

    /// `Jobs.Retry`.
    pub(super) async fn retry(&self, who: &Principal, job: &str, key: String) -> Result<api::SubmitResponse, ApiError> {
        let audited = |error| self.audit.audited(who, "Jobs/Retry", job, error);
        let status = self.jobs.changeable(who, job).await.map_err(audited)?;
        if !status.parent.is_empty() {
            let message = format!("job {job} is a pass of job {}", status.parent);
            return Err(refused(Code::State, message, "retry that job"));
        }

        // The caller would see the flags of the new job, and whatever its code prints.
        if *who.name != status.principal {
            self.jobs.require_data_right(who, &status, "Jobs/Retry", "retrying it")?;
        }

        // The new job belongs to the caller, who needs the rights to run it.
        for spec in std::iter::successors(status.spec.as_ref(), |spec| spec.then.as_deref()) {
            self.may_run(who, spec).map_err(audited)?;
        }

        if self.needs_submitter(&status).await {
            let message = format!("job {job} writes to a sink, which only the program that submitted it can commit");
            return Err(refused(Code::State, message, "run that program again"));
        }

        let number = self.jobs.number(job)?;
        if self.consensus.state().job(number).is_some() {
            let retry = wire::RetryJob { job: number, key: key.clone() };
            match self.propose_job(who, Action::RetryJob(retry)).await {
                // The job was archived in the meantime.
                Err(ApiError::Refused { code: Code::NotFound, .. }) => {}
                result => return result,
            }
        }

        // The spec of an archived job exists only in its history, so submit it from there.
        if !matches!(status.state(), api::JobState::Failed | api::JobState::Cancelled) {
            let advice = "submit it again with another output";
            return Err(refused(Code::State, format!("job {job} has neither failed nor been cancelled"), advice));
        }

        let mut spec = status.spec.unwrap_or_default();
        crate::control::spec::forget_builds(&mut spec);
        let submit = wire::SubmitJob { key, spec: Some(spec), retry_of: number };
        self.propose_job(who, Action::SubmitJob(submit)).await
    }
}
