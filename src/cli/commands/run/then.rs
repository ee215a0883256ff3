//! `--then`: jobs that run one after the other, each reading the output of the previous one. The flag's value is an app
//! with its arguments, quoted as in a shell. This file parses that value, and runs such jobs on this machine.

use std::ffi::OsString;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};
use gristmill_engine::error::flags_problem;
use gristmill_engine::registry::Entry;
use gristmill_engine::scratch::TempFolder;

use super::UnlistedJob;
use super::destination::Destination;
use crate::cli::commands::run;
use crate::cli::output::{Failure, one_line, stdout};
use crate::cli::{dashes, signals, tree};

const ID: &str = "job.then";

/// The `--then` flag of `run`.
pub(crate) fn flag() -> Arg {
    Arg::new(ID).long("then").value_name("JOB").action(ArgAction::Append).help_heading("Output").help(
        "Run another job over the result, such as 'sort --field 2 -o out'; may be given several times. A job without -o \
         only passes its result on; the last one prints it",
    )
}

/// Parses the value of a `--then` as arguments of `command`, which is `run` or `submit`.
pub(crate) fn parse(command: &Command, text: &str) -> Result<ArgMatches, Failure> {
    let words = shlex::split(text).filter(|words| !words.is_empty());
    let words = words.ok_or_else(|| {
        Failure::Usage(format!("--then {text:?}: a quote is not closed, or the name of the app is missing"))
    })?;
    let usage_error = |e: clap::Error| Failure::Usage(format!("--then {text:?}: {}", flags_problem(&e.to_string())));

    // `normalised` expects a whole command line, so lend it a program name.
    let mut command_line = vec![OsString::new(), command.get_name().into()];
    command_line.extend(words.into_iter().map(OsString::from));
    let command_line = crate::cli::normalised(command_line);
    let words = &command_line[1..];
    dashes::check(command, words)?;
    command.clone().try_get_matches_from(words).map_err(usage_error)
}

/// Runs an app, and the jobs after it. `repeated` is a flag that was given several times.
pub(crate) fn run(
    program: &str,
    apps: &[Entry],
    entry: &Entry,
    matches: &ArgMatches,
    mut repeated: Option<String>,
) -> Result<(), Failure> {
    let mut jobs = vec![UnlistedJob::new(entry, matches)?];
    let texts: Vec<&String> = match matches.try_get_many(ID) {
        Ok(Some(texts)) => texts.collect(),
        _ => Vec::new(),
    };
    if !texts.is_empty() {
        let command = tree::run(program, apps)?;
        for text in &texts {
            let matches = parse(&command, text)?;
            let job = follower(apps, &matches, &jobs[0])?;
            jobs.push(job);
        }
    }

    if jobs[0].flags.explain {
        let is_json = jobs[0].flags.json;
        let first = jobs.swap_remove(0).list()?;
        run::run_prepared(program, first, None)?;

        let mut lines = String::new();
        if !is_json {
            for text in &texts {
                lines += &format!("{:14}{}\n", "then", one_line(text));
            }
        }
        return stdout::print(lines);
    }

    let _intermediate = if texts.is_empty() { None } else { Some(connect(&mut jobs)?) };
    let mut temporary = None;
    for job in jobs {
        let output = if job.is_passed_on { job.flags.output.clone() } else { None };
        run::run_prepared(program, job.list()?, repeated.take())?;
        if let Some(consumed) = temporary {
            // Errors are ignored: leftovers are removed with the whole temporary folder.
            let _ = std::fs::remove_dir_all(consumed);
        }
        temporary = output;
    }
    Ok(())
}

/// The job of a `--then`. It inherits the first job's flags for resources and reporting, unless it sets its own.
fn follower(apps: &[Entry], matches: &ArgMatches, first: &UnlistedJob) -> Result<UnlistedJob, Failure> {
    let (entry, matches) = crate::cli::app_of(apps, matches)
        .ok_or_else(|| Failure::Usage("--then must begin with the name of an app".into()))?;
    let is_given = |id: &str| {
        matches.try_contains_id(id).unwrap_or(false) && matches.value_source(id) == Some(ValueSource::CommandLine)
    };
    if is_given(ID) || is_given("job.explain") {
        return Err(Failure::Usage("put --then and --explain outside of the quoted arguments of --then".into()));
    }

    let mut job = UnlistedJob::new(entry, matches)?;
    let flags = &mut job.flags;
    let first = &first.flags;
    #[cfg(feature = "ui")]
    if flags.ui.or(first.ui).is_some() {
        return Err(Failure::Usage("--ui shows one job; leave it out, or run the jobs of --then on their own".into()));
    }

    flags.threads = flags.threads.or(first.threads);
    flags.memory = flags.memory.or(first.memory);
    flags.temp_dir = flags.temp_dir.take().or_else(|| first.temp_dir.clone());
    flags.quiet = flags.quiet || first.quiet;
    flags.json = flags.json || first.json;
    if !is_given("job.progress") {
        flags.progress = first.progress;
    }
    Ok(job)
}

/// Makes the output of each job the input of the next, and checks all outputs before any work is done. Returns the
/// temporary folder for intermediate results.
fn connect(jobs: &mut [UnlistedJob]) -> Result<TempFolder, Failure> {
    for (n, job) in jobs.iter().enumerate() {
        Destination::check(&job.flags)?;
        if let Some(folder) = job.flags.folder()
            && jobs[..n].iter().any(|earlier| earlier.flags.folder() == Some(folder))
        {
            return Err(Failure::Usage(format!(
                "two jobs write to {}; give each a folder of its own",
                folder.display()
            )));
        }
    }

    // Install the signal handlers first, so that a signal cannot end the process before it removes the temporary
    // folder.
    signals::listen().map_err(|message| Failure::System("install signal handlers", message))?;
    let path = jobs[0].flags.options().scratch;
    let intermediate = TempFolder::new(&path, "then");
    let intermediate = intermediate.map_err(|source| Failure::File { action: "create a folder in", path, source })?;
    let prints_result = jobs.last().is_some_and(|last| last.flags.folder().is_none());

    for n in 1..jobs.len() {
        let [job, next] = &mut jobs[n - 1..=n] else { continue };
        job.is_passed_on = job.flags.folder().is_none();
        if job.is_passed_on && next.has_inputs() {
            let message = format!(
                "job {} names its own inputs, so nothing reads the result before it; give that job -o DIR",
                n + 1
            );
            return Err(Failure::Usage(message));
        }

        if job.is_passed_on {
            job.flags.output = Some(intermediate.path().join(n.to_string()));
        }

        // Suppress the JSON report of an intermediate job if it has no output folder, or if it would be mixed into the
        // final result on standard output.
        let suppresses_report = job.is_passed_on || prints_result;
        if job.flags.json && suppresses_report {
            job.flags.json = false;
            job.flags.quiet = true;
        }

        if !next.has_inputs()
            && let Some(output) = &job.flags.output
        {
            next.flags.input.push(output.into());
        }
    }
    Ok(intermediate)
}
