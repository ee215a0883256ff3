//! `hadoop`: a replacement for Hadoop's own `hadoop` program, so that scripts and tools made for Hadoop run without it.
//!
//! `fs` has the commands for files, and `jar` runs jobs. `paths` maps HDFS paths to a folder on this machine.

mod counters;
mod files;
mod fs;
mod glob;
mod jar;
mod log;
mod owners;
mod paths;
mod time;

use clap::{Arg, ArgAction, ArgMatches, Command};
use gristmill_engine::registry::Entry;

use crate::cli::output::{Failure, say, stdout};
use paths::Hdfs;

/// The Hadoop release whose commands are imitated. Tools choose their flags by this version.
const VERSION: &str = "3.4.1";

const LONG: &str = "\
Run scripts and tools that were made for Hadoop

Takes the command line of Hadoop's own program: commands for files, and jobs of Hadoop Streaming, which run on this \
machine. A folder stands for HDFS: $GRISTMILL_HDFS, or gristmill/hdfs in $XDG_DATA_HOME or ~/.local/share. It is \
created when it is needed. Relative paths begin at /user/$USER in it.";

pub(crate) fn command(program: &str) -> Command {
    // As in Hadoop, all words after a command are passed to it. clap therefore handles `--help` only if it comes first.
    let command = |name: &'static str, about: &'static str, example: &str| {
        let help = Arg::new("help").long("help").action(ArgAction::Help).help("Print help");
        let example = format!("Example:\n  {program} hadoop {name} {example}");
        Command::new(name).about(about).after_help(example.trim_end().to_string()).disable_help_flag(true).arg(help)
    };
    let rest = |name: &'static str| {
        Arg::new("rest").value_name(name).num_args(0..).trailing_var_arg(true).allow_hyphen_values(true)
    };

    let jar = Arg::new("jar").value_name("JAR").required(true);
    let jar = jar.help("Jar of Hadoop Streaming: any name with 'streaming', or any jar with -mapper; need not exist");
    let job = "-input in -output out -mapper map.py -file map.py";
    Command::new("hadoop")
        .about("Run scripts and tools that were made for Hadoop")
        .long_about(LONG)
        .after_help(format!(
            "Examples:\n  {program} hadoop fs -put books in\n  {program} hadoop jar hadoop-streaming.jar {job}\n  \
             {program} hadoop fs -cat 'out/part-*'"
        ))
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(
            command("fs", "Work with files of HDFS; -help lists the commands", "-ls /")
                .arg(rest("COMMAND"))
                .visible_alias("dfs"),
        )
        .subcommand(
            command("jar", "Run a job of Hadoop Streaming", &format!("hadoop-streaming.jar {job}"))
                .args([jar, rest("FLAGS")]),
        )
        .subcommand(command("streaming", "Run a job of Hadoop Streaming; the same as jar", job).arg(rest("FLAGS")))
        .subcommand(command("version", "Print the version of Hadoop whose commands these are", ""))
        .subcommand(
            command("classpath", "Print an empty class path, as there are no jars", "").arg(rest("FLAGS").hide(true)),
        )
}

/// Runs a `hadoop` subcommand. `tree` is the whole program's command tree, which is used to parse the flags of jobs.
pub(crate) fn hadoop(program: &str, tree: &mut Command, apps: &[Entry], matches: &ArgMatches) -> Result<(), Failure> {
    let Some((name, matches)) = matches.subcommand() else { return Ok(()) };
    let rest = || matches.get_many::<String>("rest").unwrap_or_default().cloned().collect::<Vec<_>>();
    match name {
        "fs" => fs::run(&Hdfs::open()?, &rest()),
        "jar" => match matches.get_one::<String>("jar") {
            Some(name) if !jar::is_streaming(name, &rest()) => {
                // mrjob reports a line that begins with "Not a valid JAR" as the cause of the failure
                // (`_NOT_A_VALID_JAR_RE` in its `logs/step.py`).
                say(&format!(
                    "Not a valid JAR: {name}: only jobs of Hadoop Streaming run here, with -mapper; '{program} apps' \
                     lists other jobs"
                ));
                Err(Failure::Reported(255))
            }
            _ => jar::run(program, tree, apps, &Hdfs::open()?, &rest()),
        },
        "streaming" => jar::run(program, tree, apps, &Hdfs::open()?, &rest()),
        "version" => stdout::print(format!("Hadoop {VERSION}\nCommands by {program} {}\n", env!("CARGO_PKG_VERSION"))),
        _ => stdout::print("\n"),
    }
}
