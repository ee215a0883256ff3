//! `submit`: sends a job to a cluster, and follows it to its end. An app is either built into this program or was
//! pushed to the cluster.

mod follow;
mod local;
mod needs;
pub(crate) mod notes;
mod run_flags;
pub(crate) mod then;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args as _, Command, FromArgMatches as _, value_parser};
use gristmill_cluster::control::passes::Steps;
use gristmill_cluster::node;
use gristmill_engine::app::Format;
use gristmill_engine::codec::charset::Encoding;
use gristmill_engine::job::{MAX_PARTS, parts};
use gristmill_engine::output::table::{Changed, Choices, Dropped};
use gristmill_engine::registry::{Entry, Files};
use gristmill_engine::steps::flags::Request;
use gristmill_proto::v1 as api;
use gristmill_raft::net::Error as Outcome;
use tokio::signal::unix::Signal;

use crate::cli::client::{Client, ClusterArgs, block_on, interrupts};
use crate::cli::flags::{AppendFlags, Codec, ShowProgress};
use crate::cli::output::{Failure, stdout};
use crate::cli::tree;
use crate::client::ErrorKind;
use crate::client::error::Cause;
use crate::client::jobs::key;
#[cfg(feature = "scripts")]
pub(super) use follow::bad_records;
pub(super) use follow::watch;
use gristmill_engine::sizes::Size;
use run_flags::Reporting;

/// Clap id of the option that adds inputs, which only some apps have.
const MORE_INPUT: &str = "job.more-input";

// Not a doc comment, because clap would use it as the help text of every app. Ids begin with `job.`, so that they
// cannot clash with an app's field names.
#[derive(Debug, clap::Args)]
struct SubmitFlags {
    /// Files, globs, or folders (ending in /) in the store; `data put` uploads files of this machine
    #[arg(id = "job.input", value_name = "INPUT")]
    input: Vec<String>,
    /// Folder in the store to create for the result
    #[arg(id = "job.output", long = "output", short = 'o', value_name = "DIR")]
    output: String,
    /// Replace the output of an earlier job
    #[arg(id = "job.overwrite", long = "overwrite")]
    overwrite: bool,
    #[command(flatten)]
    table: AppendFlags,
    /// Number of parts of the result; by default one for each 128 MiB of input
    #[arg(id = "job.reducers", long = "reducers", value_name = "N")]
    #[arg(value_parser = value_parser!(u32).range(1..=i64::from(MAX_PARTS)))]
    reducers: Option<u32>,
    /// Size of the input of each map task; by default 64MiB. Apps with few keys, such as wordcount, get up to 1GiB by
    /// default, as long as each slot of the cluster gets a task
    #[arg(id = "job.map-task-size", long = "map-task-size", value_name = "SIZE")]
    map_task_size: Option<Size>,
    /// How to split inputs into records: lines, csv (rows; options as in csv:;,header=none,quote=none), json (values),
    /// xml:NAME (elements), whole (one per file), fixed:N (N bytes each), nul (each ends in a NUL) or delimiter:STRING,
    /// as in 'delimiter:\n\n'
    #[arg(id = "job.input-format", long = "input-format", value_name = "FORMAT")]
    input_format: Option<Format>,
    /// Encoding of text that does not begin with a byte order mark, such as latin-1; by default UTF-8
    #[arg(id = "job.encoding", long = "encoding", value_name = "NAME")]
    encoding: Option<Encoding>,
    /// Compress the parts of the result
    #[arg(id = "job.compress", long = "compress", value_name = "CODEC")]
    compress: Option<Codec>,
    /// Skip up to N bad records in the whole job, and keep them in _bad/ of the output; at most 100000
    #[arg(id = "job.skip-bad-records", long = "skip-bad-records", value_name = "N", default_value_t = 0)]
    #[arg(value_parser = value_parser!(u64).range(..=100_000))]
    skip_bad_records: u64,
    /// Run only one phase of the job: map writes sorted segments as its output; reduce, with the same app and flags,
    /// takes these as input and writes the result
    #[arg(id = "job.phase", long = "phase", value_name = "HALF", value_parser = ["map", "reduce"])]
    phase: Option<String>,
    /// Priority among the jobs of the same user, -100 to 100; the highest runs first
    #[arg(
        id = "job.priority",
        long = "priority",
        value_name = "N",
        default_value_t = 0,
        allow_negative_numbers = true
    )]
    #[arg(value_parser = value_parser!(i32).range(-100..=100))]
    priority: i32,
    /// Run the job only on workers with this capability (see worker --capability); may be given up to 16 times
    #[arg(id = "job.require", long = "require", value_name = "WORD", value_parser = super::nodes::capability)]
    require: Vec<String>,
    /// Run this step only on workers with this capability, instead of those of --require; may be given several times.
    /// run --explain lists the names of the steps
    #[arg(id = "job.step-require", long = "step-require", value_name = "STEP=WORD", value_parser = needs::capability)]
    step_require: Vec<api::StepNeeds>,
    #[arg(id = "job.step-concurrency", long = "step-concurrency", hide = true, value_parser = needs::concurrency)]
    step_concurrency: Vec<api::StepNeeds>,
    /// Give the job's scripts or functions this secret of the cluster, as an environment variable; may be given up to 16
    /// times
    #[arg(id = "job.secret", long = "secret", value_name = "NAME", value_parser = super::nodes::job_secrets::name)]
    secrets: Vec<String>,
    /// Maximum number of attempts of a task before the job fails, 1 to 16 [default: 4]
    #[arg(id = "job.max-attempts", long = "max-attempts", value_name = "N")]
    #[arg(value_parser = value_parser!(u32).range(1..=16))]
    max_attempts: Option<u32>,
    /// Submit another job when this one has completed, such as 'top --k 10 -o out/top'. Its default input is the output
    /// of this job. May be given several times, for jobs that run one after the other
    #[arg(id = "job.then", long = "then", value_name = "JOB")]
    then: Vec<String>,
    /// Do not start backup attempts of tasks that take much longer than others
    #[arg(id = "job.no-backups", long = "no-backups")]
    no_backups: bool,
    /// Run at most N tasks at a time, as for a service that they call
    #[arg(id = "job.max-running-tasks", long = "max-running-tasks", value_name = "N")]
    #[arg(value_parser = value_parser!(u32).range(1..))]
    max_running_tasks: Option<u32>,
    /// Key of this submission; submitting again with the same key does not create a second job
    #[arg(id = "job.submission-key", long = "submission-key", value_name = "KEY")]
    submission_key: Option<String>,
    /// Print the job's id, and do not wait for the job to end
    #[arg(id = "job.detach", long = "detach")]
    detach: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(crate) fn command(program: &str, apps: &[Entry]) -> Result<Command, Failure> {
    let app = apps.first().map_or("APP", Entry::name);
    let mut submit = Command::new("submit")
        .about("Run an app on a cluster, over files in its store")
        .after_help(format!("Example:\n  {program} submit {app} books/ -o out/words"))
        .subcommand_value_name("APP")
        .subcommand_help_heading("Apps")
        .subcommand_required(true)
        .arg_required_else_help(true);

    for entry in apps {
        let mut job_flags = SubmitFlags::augment_args(Command::new("ours").args(run_flags::all()));
        // `--key` is an alias of `--submission-key`, unless the app has its own flag `--key`.
        if !entry.command().get_arguments().any(|flag| flag.get_long() == Some("key")) {
            job_flags = job_flags.mut_arg("job.submission-key", |arg| arg.visible_alias("key"));
        }

        let example = format!("Example:\n  {program} submit {} {}", entry.name(), entry.example());
        submit = submit.subcommand(tree::with_common_flags(entry, job_flags)?.after_help(example));
    }
    Ok(submit)
}

/// Reconstructs the app's own flags and values from the parsed command line.
fn arguments(entry: &Entry, matches: &ArgMatches) -> Vec<String> {
    let mut flags = Vec::new();
    let mut values = Vec::new();

    // Skip flags that the app defines but that configure the job, such as those that name inputs.
    for arg in entry.command().get_arguments().filter(|arg| !arg.get_id().as_str().starts_with("job.")) {
        let name = arg.get_id().as_str();
        if matches.value_source(name) != Some(ValueSource::CommandLine) {
            continue;
        }

        let occurrences = matches.get_raw_occurrences(name).into_iter().flatten();
        let texts = occurrences.flatten().map(|value| value.to_string_lossy().into_owned());
        match (arg.get_long(), arg.get_short()) {
            (None, Some(short)) => flags.extend(texts.map(|value| format!("-{short}{value}"))),
            (None, None) => values.extend(texts),
            (Some(long), _) if arg.get_action().takes_values() => {
                flags.extend(texts.map(|value| format!("--{long}={value}")));
            }
            (Some(long), _) => flags.push(format!("--{long}")),
        }
    }

    if !values.is_empty() {
        flags.push("--".into());
        flags.extend(values);
    }
    flags
}

/// An app that was pushed and is submitted by its name.
#[derive(Debug)]
pub(crate) struct Pushed {
    /// Its name and version.
    full_name: String,
    files: Vec<api::AppFile>,
    /// Its own flags.
    flags: Vec<String>,
    /// The graph of its steps as JSON; empty if it has none.
    steps: String,
}

/// If NAME is a pushed app, rewrites `submit NAME` to `submit KIND FLAGS` before clap parses the arguments.
pub(crate) fn expand_pushed_app(
    entries: &[Entry],
    mut arguments: Vec<OsString>,
) -> Result<(Vec<OsString>, Option<Pushed>), Failure> {
    let name = match (arguments.get(1), arguments.get(2).and_then(|name| name.to_str())) {
        (Some(command), Some(name)) if command == "submit" => name.to_string(),
        _ => return Ok((arguments, None)),
    };
    let is_built_in = entries.iter().any(|entry| entry.name() == name);
    if is_built_in || name == "help" || name.starts_with('-') {
        return Ok((arguments, None));
    }

    // The app is not built in, so only the cluster flags can be parsed at this point.
    let Some(cluster) = ClusterArgs::from_arguments(&arguments[3..]) else { return Ok((arguments, None)) };
    let Some(pushed) = super::app::find(cluster, &name)? else { return Ok((arguments, None)) };
    let app = pushed.app.unwrap_or_default();
    let full_name = format!("{}@{}", pushed.name, pushed.version);

    // Validate the stored flags again. The app's author must not be able to redirect the job, or to upload files from
    // this machine.
    let files: Vec<&str> = app.files.iter().map(|file| file.path.as_str()).collect();
    let flags = super::app::checked_flags(entries, &app.name, app.arguments, &files);
    let flags = flags.map_err(|e| Failure::Usage(format!("{full_name} cannot be run: {}; push it again", e.line())))?;
    let mut kind_and_flags = vec![OsString::from(app.name)];
    kind_and_flags.extend(flags.iter().map(OsString::from));
    // Replace the app's name, which follows the program and `submit`.
    arguments.splice(2..3, kind_and_flags);
    Ok((arguments, Some(Pushed { full_name, files: app.files, flags, steps: app.steps })))
}

pub(super) fn submit(
    program: &str,
    apps: &[Entry],
    pushed: Option<Pushed>,
    matches: &ArgMatches,
) -> Result<(), Failure> {
    let Some((name, matches)) = matches.subcommand() else { return Ok(()) };
    let Some(entry) = apps.iter().find(|entry| entry.name() == name) else { return Ok(()) };
    let flags = SubmitFlags::from_arg_matches(matches)?;
    let mut reporting = Reporting::of(matches);
    let mut spec = spec(entry, matches, &flags, pushed, &mut reporting)?;
    spec.then = then::follow(program, apps, &flags.then, &flags.cluster, &mut reporting)?.map(Box::new);
    let key = flags.submission_key.unwrap_or_else(key);
    submit_spec(program, flags.cluster, &key, spec, flags.detach, reporting)
}

/// A job that a Python program has submitted.
#[cfg(feature = "scripts")]
pub(super) struct Submitted {
    pub(super) job: String,
    pub(super) is_detached: bool,
    pub(super) notes: Vec<String>,
}

/// Submits a job to a session's cluster, without printing anything. If `read_ahead` is not 0, the job is a stream.
#[cfg(feature = "scripts")]
pub(super) fn for_session(
    program: &str,
    apps: &[Entry],
    matches: &ArgMatches,
    cluster: ClusterArgs,
    read_ahead: u32,
) -> Result<Submitted, Failure> {
    let (entry, matches) =
        crate::cli::app_of(apps, matches).ok_or_else(|| Failure::Usage("a job needs an app".into()))?;
    let flags = SubmitFlags { cluster, ..SubmitFlags::from_arg_matches(matches)? };
    let mut reporting = Reporting { is_verbose: false, ..Reporting::WATCH };
    let mut spec = api::JobSpec { read_ahead, ..spec(entry, matches, &flags, None, &mut reporting)? };
    spec.then = then::follow(program, apps, &flags.then, &flags.cluster, &mut reporting)?.map(Box::new);

    let channel = flags.cluster.channel()?;
    let key = flags.submission_key.unwrap_or_else(key);
    let reply = block_on(send(program, &channel, &key, spec))?;
    Ok(Submitted { job: reply.job, is_detached: flags.detach, notes: reporting.notes })
}

/// The spec of the submitted job, without the follow-up jobs. Uploads the files of the job's app.
fn spec(
    entry: &Entry,
    matches: &ArgMatches,
    flags: &SubmitFlags,
    pushed: Option<Pushed>,
    reporting: &mut Reporting,
) -> Result<api::JobSpec, Failure> {
    // Report wrong flags before anything is sent.
    run_flags::check(matches)?;
    flags.table.check(flags.overwrite)?;
    let job = entry.job(matches, if pushed.is_some() { Files::Elsewhere } else { Files::Here })?;
    parts::check(&*job, flags.reducers).map_err(|e| Failure::Usage(e.to_string()))?;
    for note in &job.notes() {
        reporting.note(note);
    }

    let list = matches.get_one::<PathBuf>("job.inputs-from");
    let has_inputs = !flags.input.is_empty() || list.is_some();
    let request = Request::new(matches, has_inputs).map_err(Failure::Usage)?;
    let mut app = api::App { name: entry.name().into(), arguments: arguments(entry, matches), ..Default::default() };

    // Loading an mrjob script adds a flag that lists the files it needs. Those files must be uploaded too, so the
    // arguments are parsed again into `with_steps`.
    let mut with_steps = None;
    if let Some(pushed) = pushed {
        app.flags = app.arguments.iter().filter(|word| !pushed.flags.contains(word)).cloned().collect();
        // Remove a trailing `--` that no arguments follow.
        app.flags.pop_if(|last| last == "--");
        app.pushed = pushed.full_name;
        app.files = pushed.files;
        app.steps = pushed.steps;
    } else {
        // Only load apps that were not pushed: a pushed app's flags must not make this machine run or upload anything.
        if let Some(steps) = super::steps::load(entry, matches, reporting.is_verbose)? {
            app.steps = steps.graph.to_string();
            app.arguments.splice(..0, steps.flags);
            with_steps = Some(entry.command().no_binary_name(true).try_get_matches_from(&app.arguments)?);
        }
        let on_note = &mut |note: &str| reporting.note(note);
        app.files =
            super::code::make_portable(&flags.cluster, &flags.require, entry, matches, &mut app.arguments, on_note)?;
    }

    crate::cli::across_rows::check_app(&flags.table, entry.name())?;
    if app.steps.is_empty() {
        request.without_steps().map_err(Failure::Usage)?;
    } else if let Ok(graph) = app.steps.parse() {
        flags.table.check_joins(&graph)?;
    }

    app.files =
        super::app::upload_named_files(&flags.cluster, entry, with_steps.as_ref().unwrap_or(matches), app.files)?;

    let mut input_names = Vec::new();
    let mut inputs = Vec::new();
    for (name, paths) in &request.inputs {
        for path in paths {
            input_names.push(name.clone());
            inputs.push(path.clone());
        }
    }
    inputs.extend_from_slice(&flags.input);
    if let Some(list) = list {
        let is_stdin = list.as_os_str() == "-";
        let listed = crate::cli::inputs::read_list(list, is_stdin)?;
        inputs.extend(listed.iter().map(|input| input.to_string_lossy().into_owned()));
    }

    if let Ok(Some(more)) = matches.try_get_many::<OsString>(MORE_INPUT) {
        let more = more.flat_map(|list| crate::cli::inputs::split_list(list));
        inputs.extend(more.map(|input| input.to_string_lossy().into_owned()));
    }

    let compress = flags.compress.map(|codec| node::codec(codec.into())).unwrap_or_default();
    let phase = match flags.phase.as_deref() {
        Some("map") => api::Phase::Map,
        Some(_) => api::Phase::Reduce,
        None => api::Phase::Unspecified,
    };
    let choices = flags.table.choices();
    let spec = api::JobSpec {
        app: Some(app),
        inputs,
        input_names,
        keep_steps: request.keep.unwrap_or_default(),
        output: flags.output.trim_end_matches('/').into(),
        reducers: flags.reducers.unwrap_or(0),
        map_task_bytes: flags.map_task_size.as_ref().map_or(0, |size| size.0),
        format: flags.input_format.map(|format| format.to_string()).unwrap_or_default(),
        encoding: flags.encoding.map(|encoding| encoding.to_string()).unwrap_or_default(),
        compress: compress.into(),
        phase: phase.into(),
        overwrite: flags.overwrite && !choices.rebuilds,
        append: flags.table.append || choices.rebuilds,
        table: table_choices(&choices),
        replace_partitions: flags.table.replace_partitions,
        only_new: flags.table.only_new.clone(),
        allow_empty: flags.table.allow_empty,
        mark: flags.table.mark.clone().unwrap_or_default(),
        skip_bad_records: flags.skip_bad_records,
        priority: flags.priority,
        max_attempts: flags.max_attempts.or(job.attempts()).unwrap_or(0),
        no_backups: flags.no_backups,
        max_running_tasks: flags.max_running_tasks.unwrap_or(0),
        checkpoint: run_flags::checkpoint(matches).unwrap_or_default(),
        requires: flags.require.clone(),
        step_needs: needs::merged(flags.step_require.iter().chain(&flags.step_concurrency)),
        secrets: flags.secrets.clone(),
        ..Default::default()
    };

    Steps::of(&spec).map_err(Failure::Usage)?;
    Ok(spec)
}

/// `None` if the user has chosen nothing, so that the job also runs on a cluster of an earlier release.
fn table_choices(choices: &Choices) -> Option<api::TableChoices> {
    let answers = api::TableChoices {
        rebuild: choices.rebuilds,
        redo_changed: choices.changed.map(|changed| changed == Changed::Redo),
        moved: choices.moved,
        restore_dropped: choices.dropped.map(|dropped| dropped == Dropped::Restore),
        since: choices.since,
        already_added: choices.already_added,
        drop_deleted: choices.drops_deleted,
        new_partitions: choices.needs_new_partitions,
        mirror: choices.mirror.map(|mirror| mirror.script),
        mixes_inputs: choices.mirror.is_some_and(|mirror| mirror.mixes_inputs),
        undo: choices.undoes,
    };
    if answers == api::TableChoices::default() { None } else { Some(answers) }
}

/// Builds the spec of a `--then` job, whose arguments are those of `submit`.
fn follower(
    apps: &[Entry],
    matches: &ArgMatches,
    cluster: &ClusterArgs,
    reporting: &mut Reporting,
) -> Result<api::JobSpec, Failure> {
    let no_app = || Failure::Usage("--then must begin with the name of an app".into());
    let (name, matches) = matches.subcommand().ok_or_else(no_app)?;
    let entry = apps.iter().find(|entry| entry.name() == name).ok_or_else(no_app)?;
    let mut flags = SubmitFlags::from_arg_matches(matches)?;
    let outer_flags = ["job.then", "job.detach", "job.submission-key", "cluster.at", "cluster.insecure"];
    if outer_flags.into_iter().any(|id| matches.value_source(id) == Some(ValueSource::CommandLine)) {
        let text = "put --then, --detach, --submission-key and cluster flags outside of the quoted arguments of --then";
        return Err(Failure::Usage(text.into()));
    }

    if run_flags::REPORTING.into_iter().any(|id| matches.value_source(id) == Some(ValueSource::CommandLine)) {
        return Err(Failure::Usage(
            "put --quiet, --json and --progress outside of the quoted arguments of --then".into(),
        ));
    }

    flags.cluster = cluster.clone();
    spec(entry, matches, &flags, None, reporting)
}

/// Submits a job, and waits for it. Prints only its failure.
pub(super) fn submit_quietly(program: &str, cluster: ClusterArgs, spec: api::JobSpec) -> Result<(), Failure> {
    let reporting = Reporting { is_verbose: false, progress: ShowProgress::Never, ..Reporting::WATCH };
    let detach = false;
    submit_spec(program, cluster, &key(), spec, detach, reporting)
}

/// Submits a job, and follows it to its end unless `detach` is set.
fn submit_spec(
    program: &str,
    cluster: ClusterArgs,
    key: &str,
    spec: api::JobSpec,
    detach: bool,
    mut reporting: Reporting,
) -> Result<(), Failure> {
    let channel = cluster.channel()?;
    let mut interrupts = interrupts()?;
    let reply = send_interruptibly(program, &channel, key, spec, &mut interrupts)?;
    if detach {
        let line = match (reporting.json, &reporting.notes[..]) {
            (false, _) => reply.job,
            (true, []) => serde_json::json!({"job": reply.job}).to_string(),
            (true, notes) => serde_json::json!({"job": reply.job, "notes": notes}).to_string(),
        };
        return stdout::print(line + "\n");
    }

    let outcome = if reply.existed { "was already submitted" } else { "submitted" };
    reporting.log(&format!("job {} {outcome}", reply.job));
    follow::follow(program, &channel, &reply.job, &mut reporting, &mut interrupts)
}

/// Submits a job. Ctrl-C aborts the wait for the answer.
fn send_interruptibly(
    program: &str,
    channel: &Client,
    key: &str,
    spec: api::JobSpec,
    interrupts: &mut Signal,
) -> Result<api::SubmitResponse, Failure> {
    block_on(async {
        tokio::select! {
            reply = send(program, channel, key, spec) => reply,
            _ = interrupts.recv() => Err(Failure::Detached(format!("`{program} jobs` shows whether the job was submitted"))),
        }
    })
}

/// Submits a job with its idempotency key. Adds advice about flags and commands to errors.
async fn send(program: &str, channel: &Client, key: &str, spec: api::JobSpec) -> Result<api::SubmitResponse, Failure> {
    let error = match channel.submit_with_key(key, spec.clone()).await {
        Ok(reply) => return Ok(reply),
        Err(error) => error,
    };
    let runs_code = spec.app.is_some_and(|app| ["streaming", "python", "mrjob"].contains(&app.name.as_str()));
    Err(match (error.kind(), &error.cause) {
        (ErrorKind::OutputExists, _) => Failure::Refused(ErrorKind::OutputExists, error.message()),
        (ErrorKind::NoWorker, _) if runs_code => Failure::Rejected(format!(
            "{error}; workers run streaming and python apps only if started with --processes"
        )),
        (ErrorKind::NoWorker, _) => Failure::Rejected(error.to_string()),
        (kind, Cause::Call(Outcome::Refused(_))) => {
            let why = error.message();
            let local = local::explain(program, channel.clone(), &spec.inputs, &why).await;
            Failure::Refused(kind, local.map_or(why, Into::into))
        }
        (kind, Cause::Call(outcome)) if kind != ErrorKind::Unreachable => {
            Failure::of_call(outcome, &format!("; to retry without running the job twice, add --submission-key {key}"))
        }
        _ => error.into(),
    })
}
