//! The outline of a message: its states, times, sizes and workers, without any text that a user's code or data can have
//! shaped. `visible` decides who gets only the outline.
//!
//! Each function builds a new message from the fields that are known to be harmless. A new field is withheld, or does
//! not compile, until it is named here.

use gristmill_proto::v1 as api;
use gristmill_proto::v1::job_error::Reason;
use gristmill_proto::v1::job_event::{Cause, Kind};

/// Replaces a text.
const WITHHELD: &str = "(withheld)";
/// The value of `JobStatus.withheld`.
const EXPLANATION: &str =
    "the job's flags, file names, messages, logs, counters and keys are withheld: they need the right data.read.any";
/// Beginnings of the notices that describe only the cluster. The leader writes the first words of every notice.
const CLUSTER_NOTICES: [&str; 6] =
    ["pool ", "pools: ", "worker ", "no worker ", "the job needs a worker ", "its reader is at part "];
/// Beginnings of the audited actions whose targets and refusals name no file.
const ACTIONS_WITHOUT_FILES: [&str; 8] =
    ["Access/", "Apps/", "Cluster/", "Pools/", "Users/", "Jobs/Cancel", "Jobs/Logs", "Jobs/Result"];

/// The outline of a job.
pub fn status(job: api::JobStatus) -> api::JobStatus {
    let heavy_key =
        |heavy: &api::HeavyKey| api::HeavyKey { key: WITHHELD.into(), values: heavy.values, part: heavy.part };
    api::JobStatus {
        withheld: EXPLANATION.into(),
        id: job.id,
        principal: job.principal,
        retry_of: job.retry_of,
        next: job.next,
        parent: job.parent,
        state: job.state,
        submitted_ms: job.submitted_ms,
        started_ms: job.started_ms,
        ended_ms: job.ended_ms,
        maps: job.maps,
        reduces: job.reduces,
        shuffle_ppm: job.shuffle_ppm,
        input_bytes: job.input_bytes,
        output_records: job.output_records,
        output_bytes: job.output_bytes,
        bad_records: job.bad_records,
        spec: job.spec.map(spec),
        error: job.error.map(error),
        notices: job.notices.into_iter().map(notice).collect(),
        heaviest: job.heaviest.iter().map(heavy_key).collect(),
        pass: job.pass.map(|latest| pass(latest, &job.steps)),
        steps: steps(&job.steps),
        functions: job.functions.iter().enumerate().map(|(index, figures)| function(index, figures)).collect(),
        ..Default::default()
    }
}

fn spec(spec: api::JobSpec) -> api::JobSpec {
    api::JobSpec {
        app: spec.app.map(app),
        reducers: spec.reducers,
        map_task_bytes: spec.map_task_bytes,
        skip_bad_records: spec.skip_bad_records,
        priority: spec.priority,
        max_attempts: spec.max_attempts,
        phase: spec.phase,
        no_backups: spec.no_backups,
        max_running_tasks: spec.max_running_tasks,
        read_ahead: spec.read_ahead,
        concurrency: spec.concurrency,
        // Administrators choose the names of capabilities and secrets.
        requires: spec.requires,
        remote_needs: spec.remote_needs,
        secrets: spec.secrets,
        ..Default::default()
    }
}

/// Leaves out the digests of the app's files, because a digest is enough to fetch or run a file.
fn app(app: api::App) -> api::App {
    api::App { name: app.name, build: app.build, pushed: app.pushed, ..Default::default() }
}

fn error(error: api::JobError) -> api::JobError {
    let message = match error.reason() {
        // The error of a pass begins with the name of its step instead.
        Reason::NoWorker if error.message.starts_with("no worker ") => {
            return api::JobError { fields: None, next_step_fields: None, ..error };
        }
        Reason::NoWorker => "no worker offers what the job needs",
        Reason::TaskFailed => "a task failed",
        Reason::BadRecord => "the input has a bad record",
        Reason::Input => "the inputs cannot be used",
        Reason::Output => "the output cannot be written",
        Reason::Arguments => "the app rejects its flags",
        Reason::Cancelled => cancelled_by(&error.message),
        Reason::Unspecified => "the job failed",
    };
    let next_step = "the full message needs the right data.read.any".into();
    api::JobError { reason: error.reason, message: message.into(), next_step, fields: None, next_step_fields: None }
}

/// Cuts the reason off "cancelled by USER: REASON".
fn cancelled_by(message: &str) -> &str {
    let (head, _reason) = message.split_once(':').unwrap_or((message, ""));
    if head.starts_with("cancelled by ") { head } else { "cancelled" }
}

fn notice(notice: String) -> String {
    if CLUSTER_NOTICES.iter().any(|beginning| notice.starts_with(beginning)) {
        return notice;
    }

    match notice.split_once(": ") {
        Some((head, message)) if head.starts_with("retrying") => format!("{head}: {}", os_error(message)),
        _ => WITHHELD.into(),
    }
}

/// The system's own words for the error that a message quotes, such as "No space left on device (os error 28)". The
/// rest of the message may name files.
fn os_error(message: &str) -> String {
    let number = || {
        let (_, rest) = message.rsplit_once("(os error ")?;
        let (number, _) = rest.split_once(')')?;
        number.parse::<u8>().ok()
    };
    match number() {
        Some(number) => std::io::Error::from_raw_os_error(number.into()).to_string(),
        None => WITHHELD.into(),
    }
}

/// Numbers replace the names of the steps.
fn steps(steps: &[api::StepStatus]) -> Vec<api::StepStatus> {
    let source = |source: &api::StepSource| {
        let name = match steps.iter().position(|step| step.name == source.name) {
            Some(index) => (index + 1).to_string(),
            None => "input".into(),
        };
        api::StepSource { name, bytes: source.bytes }
    };
    let step = |(index, step): (usize, &api::StepStatus)| api::StepStatus {
        name: (index + 1).to_string(),
        sources: step.sources.iter().map(source).collect(),
        done: step.done,
        rounds: step.rounds,
        records: step.records,
        bytes: step.bytes,
        duration_ms: step.duration_ms,
        job: step.job.clone(),
        ..Default::default()
    };
    steps.iter().enumerate().map(step).collect()
}

fn pass(pass: api::PassStatus, steps: &[api::StepStatus]) -> api::PassStatus {
    let label = match steps.iter().position(|step| step.job == pass.job) {
        Some(index) => format!("step {}", index + 1),
        None => WITHHELD.into(),
    };
    api::PassStatus { job: pass.job, label, started_ms: pass.started_ms }
}

fn function(index: usize, figures: &api::FunctionFigures) -> api::FunctionFigures {
    let kind = if figures.step == 0 { "other work" } else { "function" };
    api::FunctionFigures {
        name: format!("{kind} {}", index + 1),
        step: figures.step,
        position: figures.position,
        rows_in: figures.rows_in,
        rows_out: figures.rows_out,
        calls: figures.calls,
        reused: figures.reused,
        retried: figures.retried,
        failed: figures.failed,
        busy_ms: figures.busy_ms,
        starved_ms: figures.starved_ms,
        blocked_ms: figures.blocked_ms,
        is_dedicated: figures.is_dedicated,
        duration_ms: figures.duration_ms,
        ..Default::default()
    }
}

/// The outline of an event of a job.
pub(super) fn event(event: api::JobEvent) -> api::JobEvent {
    let kind = event.kind();
    let cause = event.cause();
    let (what, detail) = match kind {
        // The leader words these from the state of the cluster.
        Kind::Submitted
        | Kind::Planned
        | Kind::Given
        | Kind::Done
        | Kind::Stopped
        | Kind::Gone
        | Kind::Lost
        | Kind::Moved
        | Kind::Epoch
        | Kind::WorkerLost
        | Kind::WorkerLeaves
        | Kind::Committed
        | Kind::Completed
        | Kind::LeftOut
        | Kind::Restarted => (event.what, event.detail),
        Kind::Failed => (event.what, failure(cause, &event.detail)),
        Kind::FailedJob => (event.what, WITHHELD.into()),
        Kind::Cancelled => (event.what, cancelled_by(&event.detail).into()),
        Kind::Pass => ("pass started".into(), event.detail),
        Kind::Unspecified => (WITHHELD.into(), String::new()),
    };

    api::JobEvent {
        what,
        detail,
        fields: None,
        time_ms: event.time_ms,
        kind: event.kind,
        cause: event.cause,
        worker: event.worker,
        attempt: event.attempt,
        task: event.task,
        given_ms: event.given_ms,
        backup: event.backup,
        input_bytes: event.input_bytes,
        output_records: event.output_records,
        output_bytes: event.output_bytes,
        spilled_bytes: event.spilled_bytes,
        fetched_after_ms: event.fetched_after_ms,
    }
}

/// Describes a failed attempt by its cause.
fn failure(cause: Cause, message: &str) -> String {
    let kind = match cause {
        Cause::Worker => return format!("the worker's disk, the store or the network failed: {}", os_error(message)),
        Cause::App => "the job's code or input is at fault",
        Cause::Record => "a record cannot be mapped",
        Cause::Limit => "the job's code took too much memory or time",
        Cause::Returned => "the worker gave the attempt back",
        Cause::InputChanged => "an input was changed or removed",
        Cause::Unspecified => "the attempt failed",
    };
    format!("{kind}: {WITHHELD}")
}

/// The outline of a version of an app.
pub(super) fn pushed_app(pushed: api::PushedApp) -> api::PushedApp {
    api::PushedApp {
        name: pushed.name,
        version: pushed.version,
        pushed_ms: pushed.pushed_ms,
        owner: pushed.owner,
        app: pushed.app.map(app),
    }
}

/// The outline of an event of the audit log. Of a file's name, only the top folder remains, which tells its owner.
pub(super) fn audit_event(event: api::AuditEvent) -> api::AuditEvent {
    let action = event.action.as_str();
    let names_no_file = ACTIONS_WITHOUT_FILES.iter().any(|beginning| action.starts_with(beginning));
    // The guard rejects a call before it reads the request. But a submission without an output still has inputs.
    let is_of_guard = event.target.is_empty() && action != "Jobs/Submit";
    let is_harmless = names_no_file || is_of_guard;

    let keeps_target = is_harmless || action == "Jobs/Retry" || event.target.is_empty();
    let target = if keeps_target { event.target } else { top_folder(&event.target) };
    let refused = if is_harmless || event.refused.is_empty() { event.refused } else { WITHHELD.into() };
    api::AuditEvent {
        target,
        refused,
        id: event.id,
        time_ms: event.time_ms,
        user: event.user,
        session: event.session,
        from: event.from,
        action: event.action,
        times: event.times,
    }
}

/// "ann/(withheld)" for "ann/day=3/a.txt", and "s3://lake/(withheld)" for "s3://lake/a.txt".
fn top_folder(name: &str) -> String {
    let (first, rest) = name.split_once('/').unwrap_or_default();
    match rest.strip_prefix('/') {
        Some(url_path) if first.ends_with(':') => {
            let (bucket, _) = url_path.split_once('/').unwrap_or((url_path, ""));
            format!("{first}//{bucket}/{WITHHELD}")
        }
        _ if first.is_empty() => WITHHELD.into(),
        _ => format!("{first}/{WITHHELD}"),
    }
}

/// A store's error for a master's log. Withholds the values in the names of partition folders, which are cells of rows.
pub fn store_error(message: &str) -> String {
    let Some((folders, rest)) = message.rsplit_once('/') else { return message.into() };
    let mut outline = String::new();
    for folder in folders.split('/') {
        // A URL escapes the equals sign.
        match folder.split_once('=').or_else(|| folder.split_once("%3D")) {
            Some((column, _value)) => outline += &format!("{column}={WITHHELD}/"),
            None => outline += &format!("{folder}/"),
        }
    }
    outline + rest
}
