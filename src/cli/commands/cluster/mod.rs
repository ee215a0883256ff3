//! The commands that run the nodes of a cluster, and the commands that send requests to a cluster. Each group of
//! commands has its own module; this file puts them together.

mod access;
mod app;
mod backup;
mod certs;
mod code;
mod context;
mod data;
mod debug;
#[cfg(feature = "scripts")]
mod environments;
mod history;
#[cfg(feature = "kubernetes")]
mod k8s;
mod nodes;
mod pool;
mod query;
mod report;
mod result;
#[cfg(feature = "scripts")]
pub(crate) mod session;
mod shell;
mod steps;
mod submit;

use std::ffi::OsString;

use clap::{Arg, Command};
use gristmill_engine::registry::Entry;

use crate::cli::output::Failure;
pub(crate) use shell::RunCommand;
pub(crate) use submit::{Pushed, command as submit_command, of_pushed};

/// Adds the cluster's commands to `all`.
pub(crate) fn commands(program: &str, apps: &[Entry], all: Command) -> Result<Command, Failure> {
    let all = all.subcommand(nodes::serve_command(program)).subcommand(nodes::master_command(program));
    let all = all.subcommand(nodes::worker_command(program)).subcommand(submit::command(program, apps)?);
    let all = query::commands(program, all).subcommand(context::command(program));
    let all = all.subcommand(certs::command(program));
    #[cfg(feature = "kubernetes")]
    let all = all.subcommand(k8s::command(program));
    Ok(access::commands(program, all).subcommand(shell::command(program)))
}

/// The flag `--context` of `run`, which submits the job to a cluster instead of running it on this machine.
pub(crate) fn context_flag() -> Arg {
    let flag = Arg::new("job.context").long("context").value_name("NAME");
    flag.help("Run the job on the cluster with this name, with files from its store; same as submit --context NAME")
}

/// Turns `run --context NAME` into `submit --context NAME` before clap parses the arguments, because the two commands
/// have different flags.
pub(crate) fn of_context(mut arguments: Vec<OsString>) -> Vec<OsString> {
    let ours = arguments.iter().skip(2).take_while(|argument| *argument != "--");
    let mut flags = ours.map(|argument| argument.as_encoded_bytes());
    let named = flags.any(|flag| flag == b"--context" || flag.starts_with(b"--context="));
    if let Some(command) = arguments.get_mut(1).filter(|command| named && **command == *"run") {
        *command = "submit".into();
    }
    arguments
}

/// Whether the command starts a node. Nodes set up their own logging.
pub(crate) fn starts_node(matches: &clap::ArgMatches) -> bool {
    matches!(matches.subcommand(), Some(("serve" | "master" | "worker", of)) if of.subcommand().is_none())
}

/// Runs a cluster command. Returns `None` for any other command.
pub(crate) fn command(
    program: &str,
    apps: &[Entry],
    pushed: Option<Pushed>,
    (name, of): (&str, &clap::ArgMatches),
) -> Option<Result<(), Failure>> {
    Some(match name {
        "worker" if let Some(done) = pool::command(of) => done,
        "serve" | "master" | "worker" => nodes::run(program, name, apps, of),
        "submit" => submit::submit(program, apps, pushed, of),
        "app" => app::run(program, apps, of),
        "jobs" => query::jobs(of),
        "job" => query::job(program, of),
        "workers" => query::workers(of),
        "cluster" => query::cluster(of),
        "context" => context::context(of),
        "certs" => certs::certs(program, of),
        #[cfg(feature = "kubernetes")]
        "k8s" => k8s::run(program, of),
        "data" => data::run(program, of),
        "debug-task" => debug::run(program, apps, of),
        _ => return access::command(program, (name, of)),
    })
}

/// Opens the interactive shell for the commands in `tree`. `does` runs each command.
pub(crate) fn admin(program: &str, tree: &Command, of: &clap::ArgMatches, does: RunCommand<'_>) -> Result<(), Failure> {
    shell::admin(program, tree, of, does)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_with_a_context_submits_the_job() {
        for (given, becomes) in [
            ("g run wordcount a -o b --context prod", "submit"),
            ("g run wordcount --context=prod a", "submit"),
            ("g run grep -- --context a", "run"),
            ("g run wordcount a", "run"),
            ("g jobs --context prod", "jobs"),
            ("g", ""),
        ] {
            let arguments = of_context(given.split(' ').map(OsString::from).collect());
            assert_eq!(arguments.get(1).map_or("", |command| command.to_str().unwrap()), becomes, "{given}");
        }
    }
}
