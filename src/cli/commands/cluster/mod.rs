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
#[cfg(feature = "scripts")]
mod isolation;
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
pub(crate) mod table;

use std::ffi::OsString;

use clap::{Arg, Command};
use gristmill_engine::registry::Entry;

use crate::cli::output::Failure;
pub(crate) use shell::RunCommand;
pub(crate) use submit::{Pushed, command as submit_command, expand_pushed_app};

/// Adds the cluster's commands to `root`.
pub(crate) fn commands(program: &str, apps: &[Entry], root: Command) -> Result<Command, Failure> {
    let root = root
        .subcommand(nodes::serve_command(program))
        .subcommand(nodes::master_command(program))
        .subcommand(nodes::worker_command(program))
        .subcommand(submit::command(program, apps)?);
    let root = query::commands(program, root).subcommand(context::command(program)).subcommand(certs::command(program));
    #[cfg(feature = "kubernetes")]
    let root = root.subcommand(k8s::command(program));
    Ok(access::commands(program, root).subcommand(shell::command(program)))
}

/// The flag `--context` of `run`, which submits the job to a cluster instead of running it on this machine.
pub(crate) fn context_flag() -> Arg {
    let flag = Arg::new("job.context").long("context").value_name("NAME");
    flag.help("Run the job on the cluster with this name, with files from its store; same as submit --context NAME")
}

/// Turns `run --context NAME` into `submit --context NAME` before clap parses the arguments, because the two commands
/// have different flags.
pub(crate) fn run_to_submit(mut arguments: Vec<OsString>) -> Vec<OsString> {
    let flags = arguments.iter().skip(2).take_while(|argument| *argument != "--");
    let mut flags = flags.map(|argument| argument.as_encoded_bytes());
    let has_context = flags.any(|flag| flag == b"--context" || flag.starts_with(b"--context="));
    if has_context && arguments[1] == "run" {
        arguments[1] = "submit".into();
    }
    arguments
}

/// Whether the command starts a node. Nodes set up their own logging.
pub(crate) fn starts_node(matches: &clap::ArgMatches) -> bool {
    matches!(matches.subcommand(), Some(("serve" | "master" | "worker", node)) if node.subcommand().is_none())
}

/// Runs a cluster command. Returns `None` for any other command.
pub(crate) fn command(
    program: &str,
    apps: &[Entry],
    pushed: Option<Pushed>,
    name: &str,
    matches: &clap::ArgMatches,
) -> Option<Result<(), Failure>> {
    Some(match name {
        "worker" => match pool::command(matches) {
            Some(result) => result,
            None => nodes::run(program, name, apps, matches),
        },
        "serve" | "master" => nodes::run(program, name, apps, matches),
        "submit" => submit::submit(program, apps, pushed, matches),
        "app" => app::run(program, apps, matches),
        "jobs" => query::jobs(matches),
        "job" => query::job(program, matches),
        "workers" => query::workers(matches),
        "cluster" => query::cluster(matches),
        "context" => context::context(matches),
        "certs" => certs::certs(program, matches),
        #[cfg(feature = "kubernetes")]
        "k8s" => k8s::run(program, matches),
        "data" => data::run(program, matches),
        "debug-task" => debug::run(program, apps, matches),
        _ => return access::command(program, name, matches),
    })
}

/// Opens the interactive shell for the commands in `tree`. `run_command` runs each command.
pub(crate) fn admin(
    program: &str,
    tree: &Command,
    matches: &clap::ArgMatches,
    run_command: RunCommand<'_>,
) -> Result<(), Failure> {
    shell::admin(program, tree, matches, run_command)
}

/// Formats the values as a JSON array on one line.
fn json_array(values: impl Iterator<Item = serde_json::Value>) -> String {
    let array = serde_json::Value::Array(values.collect());
    format!("{array}\n")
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
            let arguments = run_to_submit(given.split(' ').map(OsString::from).collect());
            assert_eq!(arguments.get(1).map_or("", |command| command.to_str().unwrap()), becomes, "{given}");
        }
    }
}
