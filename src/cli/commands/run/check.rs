//! `check`: takes the arguments of `run python` or `run streaming`, and looks for mistakes in the job instead of writing its
//! result. `gristmill_runners::check` does the search.

use clap::builder::{EnumValueParser, TypedValueParser as _};
use clap::{Arg, ArgAction, ArgMatches, Args as _, Command, value_parser};
use gristmill_engine::input::Input;
use gristmill_engine::job::{Context, Options, Target};
use gristmill_engine::registry::Entry;
use gristmill_engine::row::OutputFormat;
use gristmill_engine::sizes::counted;
use gristmill_engine::steps::local::LocalJob;
use gristmill_runners::check::{Allowed, Check, DEFAULT_LIMIT, Verdict};

use super::{PreparedJob, UnlistedJob, announce_if_slow, or_interrupted};
use crate::cli::flags::JobFlags;
use crate::cli::output::progress::ProgressObserver;
use crate::cli::output::{Failure, say, stdout};
use crate::cli::{app_of, signals, tree};

/// The exit code if the job has a mistake.
const MISTAKE: u8 = 6;
const LIMIT: &str = "job.limit";
const ALLOW: &str = "job.allow";
/// Flags of `run` that `check --help` hides. `check` still accepts them, except for `--explain`, `--json` and `--ui`.
const HIDDEN: &str = "output overwrite append replace-partitions only-new allow-empty compress sync threads chunk-size keep-steps checkpoint split-by-key attempts debug explain json ui";

const ABOUT: &str = "Find mistakes that make a job's result depend on how it is run";
const DETAILS: &str = "Takes the arguments of run, and writes no output. Runs the job over the first records of its input \
    with other splits, other orders of values, repeated tasks and other calls of combine. If two results differ, prints the \
    function at fault and the smallest input that shows it, and exits with 6. See docs/guides/checking.md for all details.";

pub(crate) fn command(program: &str) -> Result<Command, Failure> {
    let mut check = Command::new("check").about(ABOUT).long_about(format!("{ABOUT}\n\n{DETAILS}"));
    let mut examples = String::from("Examples:");
    let arguments = ["job.py books/", "-input logs/ -mapper map.py -reducer reduce.py"];
    for (entry, arguments) in Check::new(&signals::STOP).apps().iter().zip(arguments) {
        let example = format!("\n  {program} check {} {arguments}", entry.name());
        check = check.subcommand(app(entry)?.after_help(format!("Example:{example}")));
        examples += &example;
    }

    let check = check.after_help(examples).subcommand_value_name("APP").subcommand_help_heading("Apps");
    Ok(check.subcommand_required(true).arg_required_else_help(true))
}

fn app(entry: &Entry) -> Result<Command, Failure> {
    let limit = Arg::new(LIMIT).long("limit").value_name("N").value_parser(value_parser!(u64).range(1..));
    let limit = limit.help(format!("Check with the first N records of each named input [default: {DEFAULT_LIMIT}]"));
    let allow = Arg::new(ALLOW).long("allow").value_name("WHAT").help("Let the result depend on this");
    let allow = allow.value_parser(value_parser!(Allowed)).value_delimiter(',').action(ArgAction::Append);
    let mut command = tree::with_common_flags(entry, JobFlags::augment_args(Command::new("ours")))?;
    if command.get_arguments().all(|flag| flag.get_id() != LIMIT) {
        command = command.arg(limit.clone());
    }

    let command = command.mut_args(|flag| match flag.get_long() {
        Some("limit") => limit.clone().help_heading("Checking"),
        // Always use JSON Lines, because results are compared line by line.
        Some("output-format") => flag.value_parser(EnumValueParser::<OutputFormat>::new().map(|_| OutputFormat::Jsonl)),
        Some(long) if HIDDEN.split(' ').any(|hidden| hidden == long) => flag.hide(true),
        _ => flag,
    });
    let about = format!("Check a job of run {}", entry.name());
    Ok(command.arg(allow.help_heading("Checking")).long_about(format!("{about}\n\n{DETAILS}")).about(about))
}

pub(crate) fn check(program: &str, matches: &ArgMatches) -> Result<(), Failure> {
    let check = Check::new(&signals::STOP);
    let apps = check.apps();
    let Some((entry, matches)) = app_of(&apps, matches) else { return Ok(()) };
    let mut job = UnlistedJob::new(entry, matches)?;
    if job.flags.wants_own_report() {
        return Err(Failure::Usage("check has no --explain, --json or --ui; use these with run".into()));
    }

    job.flags.output = None;
    job.flags.compress = None;
    job.flags.sync = false;
    job.flags.threads = Some(1);
    let job = job.list()?;
    let limit = matches.get_one(LIMIT).copied().unwrap_or(DEFAULT_LIMIT);
    let allowed: Vec<_> = matches.get_many::<Allowed>(ALLOW).into_iter().flatten().copied().collect();

    let verdict = announce_if_slow(&job.flags, "checking the job", || verdict(program, &check, &job, limit, &allowed));
    match verdict.map_err(or_interrupted)? {
        Verdict::Mistake(report) => {
            // Ignore a write error: the exit code must report the mistake even if the reader has closed the pipe.
            let _ = stdout::print(report);
            Err(Failure::Reported(MISTAKE))
        }
        Verdict::Passed { records, runs, lines } => {
            let runs = counted(runs, "run");
            let records = counted(records, "record");
            let result = match lines {
                0 => "the result is empty, so this shows little; raise --limit, or use another input".into(),
                _ => format!("the result has {}", counted(lines, "line")),
            };
            if job.flags.is_verbose() {
                say(&format!("{program}: found no mistake in {runs} over {records}; {result}"));
            }
            Ok(())
        }
    }
}

fn verdict(
    program: &str,
    check: &Check,
    prepared: &PreparedJob,
    limit: u64,
    allowed: &[Allowed],
) -> Result<Verdict, Failure> {
    let PreparedJob { app, flags, job, listing, named, options, .. } = prepared;
    signals::listen().map_err(|e| Failure::System("install signal handlers", e))?;
    let exec = prepared.exec()?;
    let observer = ProgressObserver::new(program, flags.is_verbose());
    let context = Context { exec: &exec, observer: &observer, stop: &signals::STOP };
    let steps = prepared.steps(&context)?;
    let options = &Options { write_behind: false, ..options.clone() };
    let inputs = match &steps {
        Some(steps) => steps.graph.assign(named.clone(), listing.inputs.clone()).map_err(Failure::Usage)?,
        None => vec![listing.inputs.clone()],
    };

    let run = |inputs: Vec<Vec<Input>>, target: Target, context: &Context<'_>| match &steps {
        Some(steps) => LocalJob { app, steps, inputs, options, keep: None }.run(target, context).map(drop),
        None => job.run(app, inputs.concat(), options, target, context).map(drop),
    };
    Ok(check.run(&run, inputs, (limit, allowed), &context)?)
}
