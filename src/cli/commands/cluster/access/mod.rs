//! Commands for logging in and out, users, tokens for machines, roles, signing keys and the audit log.
//!
//! Each topic has its own file. Secrets are read from the terminal or from standard input (`terminal`), never from
//! arguments, which other users of the machine can see. A secret is printed to standard output only if it is the
//! command's result.

mod audit;
mod keys;
mod login;
mod roles;
pub(super) mod terminal;
mod tokens;
mod users;

use clap::{Arg, ArgAction, ArgMatches, Args as _, Command};
use gristmill_proto::v1::access_client::AccessClient;
use gristmill_proto::v1::users_client::UsersClient;
use serde_json::Value;

use crate::cli::client::{Client, ClusterArgs, channel, done};
use crate::cli::commands::cluster::json_array;
use crate::cli::output::{Failure, format, stdout, table};
use crate::client::request;

/// Adds the access commands to `root`.
pub(super) fn commands(program: &str, root: Command) -> Command {
    let mut commands = Vec::from(login::commands(program));
    commands.extend([users::command(program), tokens::command(program), roles::command(program)]);
    commands.extend(keys::commands(program));
    commands.push(audit::command(program));
    root.subcommands(commands.into_iter().map(ClusterArgs::augment_args))
}

/// Runs an access command. Returns `None` for any other command.
pub(super) fn command(program: &str, name: &str, matches: &ArgMatches) -> Option<Result<(), Failure>> {
    Some(match name {
        "login" => login::login(program, matches),
        "logout" => login::logout(program, matches),
        "whoami" => login::whoami(matches),
        "passwd" => login::passwd(program, matches),
        "register" => login::register(program, matches),
        "user" => users::run(program, matches),
        "token" => tokens::run(program, matches),
        "role" => roles::run(program, matches),
        "key" => keys::key(program, matches),
        "policy" => keys::policy(matches),
        "audit" => audit::audit(matches),
        _ => return None,
    })
}

/// A command that only groups subcommands.
fn group(name: &'static str, about: &'static str) -> Command {
    Command::new(name).about(about).subcommand_required(true).arg_required_else_help(true)
}

/// A required positional argument.
fn required_arg(id: &'static str, shown: &'static str, help: &'static str) -> Arg {
    Arg::new(id).value_name(shown).required(true).help(help)
}

/// The flag `--output` for commands that print either a table or JSON.
fn plain_output() -> Arg {
    let output = Arg::new("output").long("output").short('o').value_name("FORMAT").default_value("table");
    output.value_parser(["table", "json"]).help("Output format")
}

fn password_stdin(help: &'static str) -> Arg {
    Arg::new("password-stdin").long("password-stdin").action(ArgAction::SetTrue).help(help)
}

fn text(matches: &ArgMatches, id: &str) -> String {
    matches.get_one::<String>(id).cloned().unwrap_or_default()
}

fn access(matches: &ArgMatches) -> Result<AccessClient<Client>, Failure> {
    Ok(AccessClient::new(channel(matches)?))
}

fn users(matches: &ArgMatches) -> Result<UsersClient<Client>, Failure> {
    Ok(UsersClient::new(channel(matches)?))
}

/// Prints a listing in the format of `--output`. The first cell of a row is the name. Only the first `narrow_columns`
/// are shown without `-o wide`.
fn list<T>(
    matches: &ArgMatches,
    items: &[T],
    head: &[&str],
    narrow_columns: usize,
    row: impl Fn(&T) -> Vec<String>,
    json: impl Fn(&T) -> Value,
) -> Result<(), Failure> {
    stdout::print(match format(matches) {
        "json" => json_array(items.iter().map(json)),
        "name" => {
            let first_cell = |item| row(item).into_iter().next().unwrap_or_default();
            items.iter().map(|item| first_cell(item) + "\n").collect()
        }
        format => {
            let columns = if format == "wide" { head.len() } else { narrow_columns };
            let mut rows = vec![head.iter().map(ToString::to_string).collect::<Vec<_>>()];
            rows.extend(items.iter().map(row));
            for row in &mut rows {
                row.truncate(columns);
            }
            table(&rows)
        }
    })
}

/// Prints a single record in the format of `--output`. The table leaves out empty values.
fn show(matches: &ArgMatches, name: &str, rows: Vec<(&str, String)>, json: &Value) -> Result<(), Failure> {
    stdout::print(match format(matches) {
        "json" => format!("{json}\n"),
        "name" => format!("{name}\n"),
        _ => {
            let filled = rows.into_iter().filter(|(_, value)| !value.is_empty());
            let cells: Vec<_> = filled.map(|(name, value)| vec![name.to_string(), value]).collect();
            table(&cells)
        }
    })
}

fn yes_or_empty(flag: bool) -> String {
    if flag { "yes".into() } else { String::new() }
}
