//! The command line: parses the arguments, runs a command and returns its exit code.
//!
//! `commands` implements the commands, `client` makes their calls to a cluster, and `output` prints their results and
//! errors. The files here parse arguments: `tree` assembles the clap commands, and `flags` and `inputs` handle the
//! arguments that all jobs share. All data processing is in the engine.

mod across_rows;
#[cfg(feature = "objects")]
mod buckets;
#[cfg(feature = "cluster")]
mod client;
mod commands;
mod dashes;
#[cfg(feature = "cluster")]
mod durations;
mod flags;
mod inputs;
mod location;
mod output;
mod signals;
mod suggest;
mod tree;

use std::ffi::OsString;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::process::ExitCode;

use clap::ArgMatches;
use gristmill_engine::registry::Entry;
#[cfg(feature = "scripts")]
use gristmill_runners::{python, streaming, streaming::mrjob};

#[cfg(feature = "scripts")]
use commands::hadoop;
use commands::{apps, cat, completions, man, run};
#[cfg(feature = "cluster")]
use commands::{cluster, raft};
use output::{Failure, panics};

/// Runs the command in the program's arguments and returns the exit code.
pub(crate) fn main(apps: Vec<Entry>) -> ExitCode {
    #[cfg(feature = "scripts")]
    if let Some(code) = gristmill_runners::process::supervisor::run_if_requested(std::env::args_os()) {
        return code;
    }

    panics::install_hook();
    let program = program();
    let result = catch_unwind(AssertUnwindSafe(|| run_command(&program, &apps, arguments())));
    match result.unwrap_or_else(|_| Err(Failure::Bug(panics::last()))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.print(&program),
    }
}

/// The name under which the user started this program, for messages.
fn program() -> String {
    invoked_name().filter(|name| !is_hadoop(name)).unwrap_or_else(|| env!("CARGO_PKG_NAME").into())
}

/// The program's name and arguments. If the program was started through a link named after a Hadoop tool, such as
/// `hdfs`, inserts the subcommand `hadoop`.
fn arguments() -> Vec<OsString> {
    let mut arguments: Vec<OsString> = std::env::args_os().collect();
    if invoked_name().is_some_and(|name| is_hadoop(&name)) {
        arguments.insert(1, "hadoop".into());
    }
    arguments
}

fn invoked_name() -> Option<String> {
    let path = std::env::args_os().next()?;
    Path::new(&path).file_name().map(|name| name.to_string_lossy().into_owned())
}

fn is_hadoop(name: &str) -> bool {
    cfg!(feature = "scripts") && ["hadoop", "hdfs", "mapred", "yarn"].contains(&name)
}

/// Parses the arguments, the first of which is the program's name, and runs the command.
fn run_command(program: &str, own_apps: &[Entry], arguments: Vec<OsString>) -> Result<(), Failure> {
    let entries = with_code_apps(own_apps);
    #[cfg(feature = "scripts")]
    if let [_, command, folder] = &arguments[..]
        && command == commands::session::COMMAND
    {
        let entries = [entries, vec![Entry::care()]].concat();
        return commands::session::session(program, &entries, folder.into());
    }

    #[cfg(feature = "cluster")]
    let (arguments, pushed) = cluster::expand_pushed_app(&entries, cluster::run_to_submit(arguments))?;
    let arguments = normalised(arguments);

    let mut command = tree::for_arguments(program, own_apps, &entries, &arguments)?;
    dashes::check(&command, &arguments)?;
    let matches = command.try_get_matches_from_mut(&arguments);
    let matches = matches.map_err(|e| suggest::for_parse_error(&command, &entries, &arguments, e))?;
    #[cfg(feature = "cluster")]
    if !cluster::starts_node(&matches) {
        let program = program.to_string();
        output::library_log::install(move |level, line| output::say(&format!("{program}: {level} {line}")));
    }

    match matches.subcommand() {
        Some(("run", matches)) => {
            let Some((entry, flags)) = app_of(&entries, matches) else { return Ok(()) };
            let repeated = tree::repeated(&command, entry.name(), &arguments);
            run::then::run(program, &entries, entry, flags, repeated)
                .map_err(|failure| suggest::for_run_failure(&arguments, failure))
        }
        Some(("cat", matches)) => cat::cat(matches),
        Some(("table", matches)) => commands::table::table(program, matches),
        Some(("apps", _)) => apps::apps(&entries),
        #[cfg(feature = "scripts")]
        Some(("check", matches)) => run::check::check(program, matches),
        #[cfg(feature = "scripts")]
        Some(("hadoop", matches)) => hadoop::hadoop(program, &mut command, &entries, matches),
        #[cfg(feature = "cluster")]
        Some(("raft", matches)) => raft::raft(program, matches),
        #[cfg(feature = "cluster")]
        Some(("admin", matches)) => {
            cluster::admin(program, &command, matches, &|arguments| run_command(program, own_apps, arguments))
        }
        #[cfg(feature = "cluster")]
        Some((name, matches)) if let Some(result) = cluster::command(program, &entries, pushed, name, matches) => {
            result
        }
        Some(("completions", matches)) => completions::completions(program, &mut command, matches),
        Some(("man", matches)) => man::man(command, matches),
        _ => Ok(()),
    }
}

/// Rewrites the flags of apps that follow another tool's conventions into the form that clap parses.
fn normalised(arguments: Vec<OsString>) -> Vec<OsString> {
    #[cfg(feature = "scripts")]
    if let [_, command, app, ..] = &arguments[..] {
        let starts_job = command == "run" || command == "submit";
        if starts_job && app == mrjob::NAME {
            return mrjob::with_arguments(arguments);
        }
    }
    gristmill_engine::runner::normalise_flags::command_line(arguments)
}

/// All apps that this program can run: the apps in `apps`, and the apps for user code, such as `streaming`.
fn with_code_apps(apps: &[Entry]) -> Vec<Entry> {
    #[cfg_attr(not(any(feature = "scripts", feature = "wasm")), expect(unused_mut, reason = "features add apps"))]
    let mut entries = apps.to_vec();
    #[cfg(feature = "scripts")]
    entries.extend([streaming::entry(None), python::entry(None), mrjob::entry(None)]);
    #[cfg(feature = "wasm")]
    entries.push(gristmill_runners::wasm::entry(None));
    entries
}

/// The app that the user named after `run`, with its flags.
fn app_of<'a>(apps: &'a [Entry], run: &'a ArgMatches) -> Option<(&'a Entry, &'a ArgMatches)> {
    let (name, flags) = run.subcommand()?;
    apps.iter().find(|entry| entry.name() == name).map(|entry| (entry, flags))
}
