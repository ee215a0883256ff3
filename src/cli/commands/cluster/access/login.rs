//! `login`, `logout`, `whoami`, `passwd` and `register`: the commands with which users manage their own account.
//! `credentials` stores the session between commands.

use std::io::IsTerminal as _;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches as _};
use gristmill_proto::v1 as api;
use gristmill_proto::v1::access_client::AccessClient;
use gristmill_raft::net::Error as Outcome;
use serde_json::json;
use tonic::Code;

use super::terminal::{self, Passwords, Secret};
use super::users::{quota_json, quota_text};
use super::{access, done, password_stdin, request, required_arg, show, text, yes_or_empty};
use crate::cli::client::{Client, ClusterArgs, WITHIN, block_on, deadline, finish};
use crate::cli::output::{Failure, output, say};
use crate::client::credentials::{Entry, Store};
use crate::client::{bearer, masters};
use gristmill_engine::sizes::counted;
use gristmill_server::dates::{date, now_ms};
use gristmill_server::net::grpc_status;

pub(super) fn commands(program: &str) -> [Command; 5] {
    let login = Command::new("login")
        .about("Log in to the cluster; later commands run as this user")
        .long_about(
            "Log in to the cluster; later commands run as this user\n\n\
             The session is valid at all masters of the cluster. It is stored in a file that only you can read: \
             $GRISTMILL_CREDENTIALS, or credentials.json beside the contexts file. A token in GRISTMILL_TOKEN, or \
             in the file that GRISTMILL_TOKEN_FILE names, takes precedence.",
        )
        .arg(Arg::new("user").value_name("USER").help("Name of the user; by default login asks for it"))
        .arg(password_stdin("Read the password from the first line of standard input, and a new one from the second, if it must be changed"))
        .after_help(format!(
            "Examples:\n  {program} login ann\n  {program} login ann --password-stdin < secret --at m1:7070 --tls-ca ca.pem"
        ));
    let logout = Command::new("logout")
        .about("Log out: end the session; all masters reject its tokens within a second")
        .arg(Arg::new("all").long("all").action(ArgAction::SetTrue).help("End all sessions and tokens of the user"))
        .arg(
            Arg::new("forget")
                .long("forget")
                .action(ArgAction::SetTrue)
                .help("Remove the session's tokens from this machine even if the cluster cannot be reached"),
        )
        .after_help(format!("Example:\n  {program} logout"));
    let whoami = Command::new("whoami")
        .about("Show your user, role and rights")
        .arg(output())
        .after_help(format!("Example:\n  {program} whoami"));
    let passwd = Command::new("passwd")
        .about("Change your password; your other sessions and tokens end")
        .arg(password_stdin("Read the old password and the new one from two lines of standard input"))
        .after_help(format!("Example:\n  {program} passwd"));
    let register = Command::new("register")
        .about("Register as a new user, if the cluster allows it; an administrator then gives you a role")
        .arg(required_arg("user", "USER", "Name of the new user: lower-case letters, digits, '-', '_' and '.'"))
        .arg(password_stdin("Read the password from the first line of standard input"))
        .after_help(format!("Example:\n  {program} register ann"));
    [login, logout, whoami, passwd, register]
}

pub(super) fn login(program: &str, matches: &ArgMatches) -> Result<(), Failure> {
    let (address, channel) = ClusterArgs::from_arg_matches(matches)?.open()?;
    let store = Store::new()?;
    let passwords = Passwords::of(matches);
    if !passwords.is_stdin() && std::io::stdin().is_terminal() {
        // Make a cheap call first, so that a wrong address is reported before the user types a password.
        done(AccessClient::new(channel.clone()).jwks(request(api::JwksRequest {})))?;
    }

    let user = match matches.get_one::<String>("user") {
        Some(user) => user.clone(),
        None if passwords.is_stdin() => {
            return Err(Failure::Usage("--password-stdin needs a user name: login USER --password-stdin".into()));
        }
        None => terminal::read_echoed("user: ", "pass the user name and the password: login USER --password-stdin")?,
    };
    let password = passwords.read_existing(&format!("password of {user} at {address}: "))?;
    let answer = finish(channel.begin_session(&user, &password))?;
    let must_change = answer.must_change;
    let entry = Entry::of(answer);
    finish(store.keep(&address, Some(entry.clone())))?;

    let user = &entry.user;
    let until = date(entry.session_expires_ms);
    say(&format!("{program}: logged in to {address} as {user} until {until} UTC"));

    let channel = channel.with_token(&entry.access_token)?;
    finish(masters::learn(&address, &channel))?;
    if bearer::from_environment()?.is_some() {
        say(&format!(
            "{program}: the token from the environment takes precedence over this login; unset it to act as {user}"
        ));
    }

    if must_change {
        change_first(program, &passwords, &channel, &password)?;
    }
    Ok(())
}

/// Asks for a new password, when the cluster requires a change before any other request. If standard input has no new
/// password, the session is kept, and a message advises running `passwd`.
fn change_first(program: &str, passwords: &Passwords, channel: &Client, old: &Secret) -> Result<(), Failure> {
    let reminder = format!("{program}: change your password before you continue");
    let new = if passwords.is_stdin() {
        terminal::line()?.filter(|line| !line.is_empty())
    } else {
        say(&reminder);
        Some(passwords.read_new("new password: ")?)
    };

    match new {
        Some(new) => change(program, channel, old, &new),
        None => {
            say(&format!("{reminder}: {program} passwd"));
            Ok(())
        }
    }
}

fn change(program: &str, channel: &Client, old: &Secret, new: &Secret) -> Result<(), Failure> {
    finish(channel.change_password(old, new))?;
    say(&format!("{program}: changed the password, and ended your other sessions and tokens"));
    Ok(())
}

pub(super) fn passwd(program: &str, matches: &ArgMatches) -> Result<(), Failure> {
    let channel = ClusterArgs::from_arg_matches(matches)?.channel()?;
    let passwords = Passwords::of(matches);
    let old = passwords.read_existing("old password: ")?;
    let new = passwords.read_new("new password: ")?;
    change(program, &channel, &old, &new)
}

pub(super) fn register(program: &str, matches: &ArgMatches) -> Result<(), Failure> {
    let (address, channel) = ClusterArgs::from_arg_matches(matches)?.open()?;
    let user = text(matches, "user");
    let password = Passwords::of(matches).read_new(&format!("password for {user} at {address}: "))?;
    let register = api::RegisterRequest { user: user.clone(), password: password.to_string() };
    done(AccessClient::new(channel).register(request(register)))?;
    say(&format!(
        "{program}: registered {user} at {address}, without a role; ask an administrator to run \
         {program} user set-role {user} ROLE"
    ));
    Ok(())
}

/// Outcome of a logout.
enum Ended {
    /// The number of sessions that ended.
    Now(u32),
    /// The session had already ended.
    Before,
    /// The request failed with this error, so the session may still be valid.
    Failed(Outcome),
}

fn end(channel: Client, all: bool) -> Result<Ended, Failure> {
    let mut client = AccessClient::new(channel);
    let call = client.logout(request(api::LogoutRequest { all }));
    let reply = block_on(async { Ok(tokio::time::timeout(deadline(WITHIN)?, call).await) })?;
    Ok(match reply {
        Ok(Ok(answer)) => Ended::Now(answer.into_inner().sessions),
        Ok(Err(status)) if status.code() == Code::Unauthenticated => Ended::Before,
        Ok(Err(status)) => Ended::Failed(grpc_status::outcome(&status)),
        Err(_) => Ended::Failed(Outcome::Unknown(format!("no answer within {WITHIN:?}"))),
    })
}

pub(super) fn logout(program: &str, matches: &ArgMatches) -> Result<(), Failure> {
    let (address, channel) = ClusterArgs::from_arg_matches(matches)?.open()?;
    let environment_token = bearer::from_environment()?;

    // A token from an environment variable is not in the credentials file, so leave that file alone.
    let store = if environment_token.is_some() { None } else { Store::new().ok() };
    let login_address = match &store {
        Some(store) => finish(masters::login_address(store, &address, &channel))?,
        None => address.clone(),
    };
    let saved_entry = match &store {
        Some(store) => store.get(&login_address)?,
        None => None,
    };
    if environment_token.is_none() && saved_entry.is_none() {
        say(&format!("{program}: not logged in to {address}"));
        return Ok(());
    }

    let channel = finish(channel.with_saved_login(&login_address))?;
    let ended = end(channel, matches.get_flag("all"))?;

    let until = saved_entry.as_ref().map_or(0, |entry| entry.session_expires_ms);
    let still_valid = match until {
        0 => "the session is still valid".to_string(),
        until => format!("the session is still valid until {} UTC", date(until)),
    };
    let message = match ended {
        Ended::Now(sessions) => format!("logged out of {address}: {} ended", counted(sessions.into(), "session")),
        Ended::Before => format!("logged out of {address}: the session had already ended"),
        Ended::Failed(_) if matches.get_flag("forget") => format!("forgot the session with {address}; {still_valid}"),
        Ended::Failed(why) => {
            let advice = format!("; {still_valid}; use --forget to remove its tokens from this machine anyway");
            return Err(Failure::of_call(&why, &advice));
        }
    };

    if let Some(store) = store {
        finish(store.keep(&login_address, None))?;
    }

    say(&format!("{program}: {message}"));
    Ok(())
}

pub(super) fn whoami(matches: &ArgMatches) -> Result<(), Failure> {
    let me = done(access(matches)?.who_am_i(request(api::WhoAmIRequest {})))?;
    let json = json!({
        "user": me.user, "role": me.role, "rights": me.rights, "session": me.session, "expires_ms": me.expires_ms,
        "must_change": me.must_change, "prefix": me.prefix, "quota": quota_json(me.quota.as_ref()),
    });
    let remaining = Duration::from_millis(me.expires_ms.saturating_sub(now_ms()));
    let expires = match me.expires_ms {
        0 => String::new(),
        ms => format!("{} UTC, in {} min", date(ms), remaining.as_secs() / 60),
    };

    let rows = vec![
        ("user", me.user.clone()),
        ("role", me.role),
        ("rights", me.rights.join(" ")),
        ("session", me.session),
        ("token expires", expires),
        ("must change the password", yes_or_empty(me.must_change)),
        ("files", me.prefix),
        ("quota", quota_text(me.quota.as_ref())),
    ];
    show(matches, &me.user, rows, &json)
}
