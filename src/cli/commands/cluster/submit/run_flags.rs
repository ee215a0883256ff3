//! The flags of `run` that are not part of a job's spec. `submit` accepts those about inputs and reporting, and rejects
//! the others with an explanation.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args as _, Command};

use crate::cli::flags::{JobFlags, ShowProgress};
use crate::cli::output::Failure;

/// Ids of the flags that `submit` accepts, each with a replacement help text if `submit` needs a different one.
const ACCEPTED: [(&str, Option<&str>); 5] = [
    ("job.inputs-from", None),
    ("job.quiet", None),
    ("job.sync", Some("Has no effect: a cluster always syncs the result before it appears")),
    ("job.progress", Some("Whether to show progress on standard error; auto: bars on a terminal, else new states")),
    (
        "job.json",
        Some(
            "Print a report of the job as one line of JSON, with the fields job, app, output, output_records, \
             output_bytes, counters, bad_records, seconds, notes and steps; with --detach only job",
        ),
    ),
];

/// Ids of the flags that `submit` refuses, each with the reason.
const REFUSED: [(&str, &str); 10] = [
    ("job.checkpoint", "it repeats only the tasks of a lost worker; --keep-steps keeps the results of steps"),
    ("job.debug", "use `run --debug` over files of this machine"),
    ("job.limit", "use `run --limit` over files of this machine"),
    ("job.attach", "only a job on this machine can run in its caller"),
    ("job.threads", "tasks run in the slots of workers; see `worker --slots`"),
    ("job.memory", "each task gets a share of `worker --memory`"),
    ("job.chunk-size", "workers choose it; --map-task-size sets the input of each task"),
    ("job.temp-dir", "workers spill to their own folder, `worker --data`"),
    ("job.explain", "the masters plan the job once it is submitted; use `run --explain` over files of this machine"),
    ("job.ui", "each master serves a page about the job at its own address"),
];

/// Ids of the flags that apply to a whole sequence of jobs.
pub(super) const REPORTING: [&str; 3] = ["job.quiet", "job.json", "job.progress"];

/// The flags, with the names and values that they have for `run`.
pub(super) fn all() -> Vec<Arg> {
    let for_submit = |arg: &Arg| match ACCEPTED.iter().find(|(id, _)| arg.get_id() == id) {
        Some((_, Some(help))) => Some(arg.clone().help(*help).long_help(None::<&str>)),
        Some(_) => Some(arg.clone()),
        None if REFUSED.iter().any(|(id, _)| arg.get_id() == id) => Some(arg.clone().hide(true)),
        None => None,
    };
    let run = JobFlags::augment_args(Command::new("run"));
    // List these flags after `submit`'s own in the help.
    let last = |arg: Arg| arg.help_heading(None::<&str>).display_order(100);
    run.get_arguments().filter_map(for_submit).map(last).collect()
}

/// The checkpoint of a Dataset, as a folder of the store.
pub(super) fn checkpoint(matches: &ArgMatches) -> Option<String> {
    let Ok(Some(folder)) = matches.try_get_one::<std::path::PathBuf>("job.checkpoint") else { return None };
    let is_dataset = matches.try_contains_id("plan").ok()?;
    if is_dataset { Some(folder.to_string_lossy().into_owned()) } else { None }
}

/// Fails if a flag is given that applies only to local runs.
pub(super) fn check(matches: &ArgMatches) -> Result<(), Failure> {
    // Check that the id exists before asking for its source, because a build without web pages has no `--ui`.
    let is_given =
        |id: &str| matches.ids().any(|given| given == id) && matches.value_source(id) == Some(ValueSource::CommandLine);

    for (id, why) in REFUSED {
        let is_dataset_checkpoint = id == "job.checkpoint" && checkpoint(matches).is_some();
        if !is_given(id) || is_dataset_checkpoint {
            continue;
        }
        let flag = &id["job.".len()..];
        return Err(Failure::Usage(format!("--{flag} does not apply to a cluster: {why}")));
    }
    Ok(())
}

/// What to print about a job.
pub(super) struct Reporting {
    /// Whether to print human-readable messages to standard error.
    pub(super) is_verbose: bool,
    pub(super) json: bool,
    pub(super) progress: ShowProgress,
    /// Notes collected for the next JSON report.
    pub(super) notes: Vec<String>,
}

impl Reporting {
    /// The settings of `job watch`, which prints every update.
    pub(super) const WATCH: Self =
        Self { is_verbose: true, json: false, progress: ShowProgress::Always, notes: Vec::new() };

    pub(super) fn of(matches: &ArgMatches) -> Self {
        let json = matches.get_flag("job.json");
        let is_verbose = !json && !matches.get_flag("job.quiet");
        let progress = match matches.get_one("job.progress").copied() {
            Some(ShowProgress::Auto) if !is_verbose => ShowProgress::Never,
            Some(progress) => progress,
            None => ShowProgress::Never,
        };
        Self { is_verbose, json, progress, notes: Vec::new() }
    }

    /// Prints a note about the job, and keeps it for the report.
    pub(super) fn note(&mut self, note: &str) {
        self.log(note);
        self.notes.push(note.into());
    }

    /// Prints a message to standard error if `is_verbose` is set.
    pub(super) fn log(&self, line: &str) {
        if self.is_verbose {
            crate::cli::output::say(&format!("{}: {line}", crate::cli::program()));
        }
    }
}
