//! `key`: manages the keys that sign access tokens. `policy`: sets whether users may register themselves. The keys are
//! stored in the cluster's state.

use clap::{Arg, ArgAction, ArgMatches, Command};
use gristmill_proto::v1 as api;
use serde_json::json;

use super::{done, group, list, plain_output, request, show, text, users};
use crate::cli::output::{Failure, output, say};
use gristmill_server::dates::date;

pub(super) fn commands(program: &str) -> [Command; 2] {
    let at_once = Arg::new("at-once").long("at-once").action(ArgAction::SetTrue);
    let key = group("key", "Manage the keys that sign access tokens")
        .subcommand(
            Command::new("ls")
                .visible_alias("list")
                .about("List keys")
                .arg(output())
                .after_help(format!("Example:\n  {program} key ls")),
        )
        .subcommand(
            Command::new("rotate")
                .about("Replace the key that signs new tokens")
                .arg(at_once.help(
                    "Reject tokens of earlier keys at once, for example after a leak; by default they stay valid until \
                     they expire",
                ))
                .after_help(format!("Example:\n  {program} key rotate")),
        )
        .after_help(format!("Example:\n  {program} key rotate"));
    let registration = Arg::new("registration").long("registration").value_name("WHETHER").required(true);
    let policy = group("policy", "Show or set who may register")
        .subcommand(
            Command::new("show")
                .about("Show the policy")
                .arg(plain_output())
                .after_help(format!("Example:\n  {program} policy show")),
        )
        .subcommand(
            Command::new("set")
                .about("Change the policy")
                .arg(registration.value_parser(["open", "closed"]).help(
                    "open: anyone who can reach a master may create a user, which has no role at first; \
                     closed: nobody may",
                ))
                .after_help(format!("Example:\n  {program} policy set --registration closed")),
        )
        .after_help(format!("Example:\n  {program} policy show"));
    [key, policy]
}

pub(super) fn key(program: &str, matches: &ArgMatches) -> Result<(), Failure> {
    let Some((subcommand, matches)) = matches.subcommand() else { return Ok(()) };
    let mut client = users(matches)?;
    if subcommand == "ls" {
        let keys = done(client.keys(request(api::KeysRequest {})))?.keys;
        return ls(matches, &keys);
    }

    let at_once = matches.get_flag("at-once");
    let kid = done(client.rotate_keys(request(api::RotateKeysRequest { at_once })))?.kid;
    let earlier = if at_once { "are rejected from now on" } else { "stay valid until they expire" };
    say(&format!("{program}: key {kid} now signs new tokens; tokens of earlier keys {earlier}"));
    Ok(())
}

fn ls(matches: &ArgMatches, keys: &[api::SigningKey]) -> Result<(), Failure> {
    let row = |key: &api::SigningKey| {
        let state = match key.expires_ms {
            0 => "signing".to_string(),
            until => format!("valid until {}", date(until)),
        };
        vec![key.kid.clone(), date(key.created_ms), state]
    };
    let json =
        |key: &api::SigningKey| json!({"kid": key.kid, "created_ms": key.created_ms, "expires_ms": key.expires_ms});
    let head = ["KEY", "CREATED", "STATE"];
    list(matches, keys, &head, head.len(), row, json)
}

pub(super) fn policy(matches: &ArgMatches) -> Result<(), Failure> {
    let Some((subcommand, matches)) = matches.subcommand() else { return Ok(()) };
    let mut client = users(matches)?;
    if subcommand == "set" {
        let registration = text(matches, "registration") == "open";
        return done(client.set_policy(request(api::AccessPolicy { registration }))).map(drop);
    }
    let open = done(client.policy(request(api::PolicyRequest {})))?.registration;
    let word = if open { "open" } else { "closed" };
    show(matches, word, vec![("registration", word.into())], &json!({ "registration": word }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_accepts_the_commands() {
        commands("g").into_iter().for_each(Command::debug_assert);
    }
}
