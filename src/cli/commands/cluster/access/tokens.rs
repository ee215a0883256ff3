//! `token`: manages the tokens with which machines, such as build servers, authenticate. A token has at most the rights
//! of the user who creates it.

use clap::{Arg, ArgMatches, Command};
use gristmill_proto::v1 as api;
use serde_json::json;

use super::users::{end_session, list_sessions};
use super::{done, group, plain_output, request, required_arg, text, users};
use crate::cli::durations;
use crate::cli::output::{Failure, format, output, say, stdout};
use gristmill_server::dates::date;

pub(super) fn command(program: &str) -> Command {
    let create = Command::new("create")
        .about("Create a token, and print it; it cannot be shown again")
        .long_about(
            "Create a token, and print it; it cannot be shown again\n\n\
             Programs pass it in GRISTMILL_TOKEN, or in a file that only its owner can read and that \
             GRISTMILL_TOKEN_FILE names.",
        )
        .arg(
            Arg::new("ttl")
                .long("ttl")
                .value_name("TIME")
                .default_value("30d")
                .value_parser(durations::seconds)
                .help("How long the token is valid, such as 12h or 90d: 1 minute to 366 days"),
        )
        .arg(Arg::new("role").long("role").value_name("ROLE").help("Role of the token; by default yours"))
        .arg(Arg::new("label").long("label").value_name("TEXT").help("Name of the token in lists"))
        .arg(plain_output())
        .after_help(format!("Example:\n  {program} token create --ttl 90d --role reader --label nightly > token"));
    group("token", "Manage tokens, with which programs log in")
        .subcommand(create)
        .subcommand(
            Command::new("ls")
                .visible_alias("list")
                .about("List your tokens")
                .arg(output())
                .after_help(format!("Example:\n  {program} token ls")),
        )
        .subcommand(
            Command::new("rm")
                .about("Revoke a token")
                .arg(required_arg("session", "SESSION", "Session id of the token, as token ls shows it"))
                .after_help(format!("Example:\n  {program} token rm 2a")),
        )
        .after_help(format!("Example:\n  {program} token create --label nightly"))
}

pub(super) fn run(program: &str, matches: &ArgMatches) -> Result<(), Failure> {
    let Some((subcommand, matches)) = matches.subcommand() else { return Ok(()) };
    match subcommand {
        "create" => create(program, matches),
        "ls" => {
            let query = api::SessionsRequest { user: String::new() };
            let mut sessions = done(users(matches)?.sessions(request(query)))?.sessions;
            sessions.retain(|session| session.token);
            list_sessions(matches, &sessions)
        }
        _ => end_session(program, matches),
    }
}

fn create(program: &str, matches: &ArgMatches) -> Result<(), Failure> {
    let ttl_s = matches.get_one::<u64>("ttl").copied().unwrap_or(0);
    let create = api::CreateTokenRequest { label: text(matches, "label"), ttl_s, role: text(matches, "role") };
    let created = done(users(matches)?.create_token(request(create)))?;
    if format(matches) == "json" {
        let json = json!({"token": created.token, "session": created.session, "expires_ms": created.expires_ms});
        return stdout::print(format!("{json}\n"));
    }
    say(&format!("{program}: token {} is valid until {} UTC", created.session, date(created.expires_ms)));
    stdout::print(created.token + "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_sets_how_long_a_token_is_valid() {
        let ttl = |line: &str| {
            let matches = command("g").no_binary_name(true).try_get_matches_from(line.split(' '));
            matches.map(|matches| matches.subcommand().and_then(|(_, matches)| matches.get_one::<u64>("ttl").copied()))
        };
        assert_eq!(ttl("create").unwrap(), Some(30 * 24 * 3600));
        assert_eq!(ttl("create --ttl 12h").unwrap(), Some(12 * 3600));
        assert!(ttl("create --ttl long").is_err());
        command("g").debug_assert();
    }
}
