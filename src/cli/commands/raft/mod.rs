//! `raft`: inspects a folder of the replicated log, and changes the members of its cluster. Inspection needs a stopped
//! node; membership changes need a running one.

mod inspect;
mod members;

use std::future::Future;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Args as _, Command, FromArgMatches as _, value_parser};

use crate::cli::client::{ClusterArgs, finish, report_wait};
use crate::cli::output::Failure;
use gristmill_server::api::admin::Client;
use gristmill_server::client::Finder;
use gristmill_server::net::channels::Channels;

pub(crate) fn command(program: &str) -> Command {
    Command::new("raft")
        .about("Inspect the replicated log, and change the members of its cluster")
        .after_help(format!("Example:\n  {program} raft members --at 127.0.0.1:7070"))
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(inspect::command(program))
        .subcommand(members::members_command(program))
        .subcommand(members::remove_command(program))
        .subcommand(members::transfer_command(program))
}

pub(crate) fn raft(program: &str, matches: &ArgMatches) -> Result<(), Failure> {
    match matches.subcommand() {
        Some(("inspect", matches)) => inspect::inspect(program, matches),
        Some(("members", matches)) => members::members(matches),
        Some(("remove", matches)) => members::remove(matches),
        Some(("transfer", matches)) => members::transfer(matches),
        _ => Ok(()),
    }
}

/// A command that sends a request to a running node.
fn remote_command(name: &'static str) -> Command {
    let timeout = Arg::new("timeout").long("timeout").value_name("SECONDS").default_value("30");
    let timeout =
        timeout.value_parser(value_parser!(u64).range(1..=3600)).help("Time to wait for an answer, 1 to 3600 seconds");
    ClusterArgs::augment_args(Command::new(name).arg(timeout))
}

fn json() -> Arg {
    Arg::new("json").long("json").action(ArgAction::SetTrue)
}

/// Sends a request to a node, and waits for the answer.
fn ask<T, F>(matches: &ArgMatches, ask: impl FnOnce(Client) -> F) -> Result<T, Failure>
where
    F: Future<Output = Result<T, gristmill_server::api::admin::Error>>,
{
    let (address, finder) = ClusterArgs::from_arg_matches(matches)?.finder()?;
    let wire = &finder.connector.wire;
    for address in &finder.named {
        wire.check(address).map_err(gristmill_server::api::admin::Error::from)?;
    }

    // Do not wait for a leader, because these commands are also used to repair a cluster that has none.
    let finder = Finder { wants_leader: false, ..finder };
    let (_, anonymous) = ClusterArgs::from_arg_matches(matches)?.open()?;
    let logged_in = finish(anonymous.with_saved_login(&address))?;
    let bearer = logged_in.bearer.value();
    drop(logged_in);
    let within = Duration::from_secs(matches.get_one("timeout").copied().unwrap_or(30));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| Failure::System("start network threads", e))?;
    runtime.block_on(async {
        let late = |_| Err(format!("{address} did not answer within {within:?}; check the address"));
        let found = tokio::time::timeout(finder.wait + within, finder.find(report_wait)).await;
        let master = found.unwrap_or_else(late).map_err(Failure::Cluster)?;
        let client = Client::new(Channels::new(finder.connector), &master, within);
        Ok(ask(client.with_bearer(bearer)).await?)
    })
}

/// Parses a node's id, written in hexadecimal.
fn parse_id(text: &str) -> Result<u64, String> {
    let id = u64::from_str_radix(text, 16).ok().filter(|id| *id > 0);
    id.ok_or_else(|| "a node's id has 16 hexadecimal digits, as raft members shows them".to_string())
}

/// Formats a node's id for people, in 16 hexadecimal digits.
fn id_text(id: u64) -> String {
    format!("{id:016x}")
}
