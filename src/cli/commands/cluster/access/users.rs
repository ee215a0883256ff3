//! `user`: manages users, with their roles, quotas and sessions. The `token` command reuses the code that lists and
//! ends sessions, because each token has a session.

use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command, value_parser};
use gristmill_proto::v1 as api;
use serde_json::{Value, json};

use super::terminal::Passwords;
use super::{done, group, list, password_stdin, request, required_arg, show, text, users, yes_or_empty};
use crate::cli::output::{Failure, output, say, stdout};
use gristmill_engine::sizes::Size;
use gristmill_server::dates::date;

/// Names of the flags that set a quota.
const QUOTA: [&str; 4] = ["jobs", "cores", "stored", "submissions-per-minute"];
/// Users fetched in one request.
const PAGE: u32 = 1000;

/// Parses a size in bytes. Accepts 0 as well, which means no limit.
fn bytes(text: &str) -> Result<u64, String> {
    if text == "0" { Ok(0) } else { text.parse::<Size>().map(|size| size.0) }
}

fn quota_flags(command: Command) -> Command {
    let number = |name: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_name("N").value_parser(value_parser!(u32)).help(help)
    };
    command
        .arg(number(
            "jobs",
            "Maximum number of unfinished jobs; for this and the other quotas, 0 means no limit but the cluster's",
        ))
        .arg(number("cores", "Maximum number of tasks running at the same time"))
        .arg(
            Arg::new("stored")
                .long("stored")
                .value_name("SIZE")
                .value_parser(bytes)
                .help("Maximum size of the user's files in the store, such as 100GiB"),
        )
        .arg(number("submissions-per-minute", "Maximum number of jobs submitted per minute"))
}

fn account() -> Arg {
    let account = Arg::new("service-account").long("service-account").value_name("NAMESPACE/NAME");
    account.help("Kubernetes service account whose tokens log in this user; masters must run with --kubernetes-tokens")
}

fn prefix() -> Arg {
    let prefix = Arg::new("prefix").long("prefix").value_name("PREFIX");
    prefix.help("Prefix of the user's own files in the store; for a new user by default NAME/")
}

pub(super) fn command(program: &str) -> Command {
    let name = || required_arg("name", "NAME", "The user's name");
    let user_command = |verb: &'static str, about: &'static str| {
        Command::new(verb).about(about).arg(name()).after_help(format!("Example:\n  {program} user {verb} ann"))
    };
    let add = user_command("add", "Create a user; a password is generated and printed, unless one is given")
        .arg(
            Arg::new("role")
                .long("role")
                .value_name("ROLE")
                .help("Role of the user; a user without a role has no rights"),
        )
        .arg(password_stdin("Read the password from the first line of standard input"))
        .arg(
            Arg::new("keep-password")
                .long("keep-password")
                .action(ArgAction::SetTrue)
                .requires("password-stdin")
                .help("Do not require a new password at the first login"),
        )
        .arg(prefix())
        .arg(Arg::new("inherit").long("inherit").action(ArgAction::SetTrue).help(
            "Give the user the files that are already below the prefix, and the jobs and apps of an earlier user of this name",
        ))
        .arg(account());
    let role = Arg::new("role").value_name("ROLE").required(true);
    let set_role = user_command("set-role", "Give a user another role; its sessions and tokens end")
        .arg(role.help("The role; '' for none"))
        .after_help(format!("Example:\n  {program} user set-role ann user"));
    let account = Arg::new("account").value_name("NAMESPACE/NAME").required(true);
    let set_account =
        user_command("set-account", "Bind a user to a service account of Kubernetes; its sessions and tokens end")
            .arg(account.help("The service account; '' for none"))
            .after_help(format!("Example:\n  {program} user set-account loader batch/loader"));
    let quota_group = ArgGroup::new("changed").args(QUOTA).arg("prefix").multiple(true).required(true);
    let set_quota =
        quota_flags(user_command("set-quota", "Change a user's quotas; quotas without a flag stay as they are"))
            .arg(prefix());
    let set_quota = set_quota
        .group(quota_group)
        .after_help(format!("Example:\n  {program} user set-quota ann --jobs 10 --stored 100GiB"));
    let reset =
        user_command("reset-password", "Set a new password, to be changed at the next login; sessions and tokens end")
            .arg(password_stdin(
                "Read the password from the first line of standard input; by default one is generated and printed",
            ));
    group("user", "Manage users: their roles, quotas, passwords and sessions")
        .subcommand(quota_flags(add).after_help(format!(
            "Examples:\n  {program} user add ann --role user\n  {program} user add ann --role user --jobs 10 --stored 100GiB"
        )))
        .subcommand(user_command("rm", "Remove a user, but not the user's jobs, files and apps; a new user gets them only with --inherit"))
        .subcommand(ls(program))
        .subcommand(user_command("show", "Show a user").arg(output()))
        .subcommand(set_role)
        .subcommand(set_account)
        .subcommand(set_quota)
        .subcommand(user_command("disable", "Refuse a user's logins; its sessions and tokens end"))
        .subcommand(user_command("enable", "Allow a user's logins again"))
        .subcommand(reset)
        .subcommand(sessions_command(program))
        .subcommand(end_session_command(program))
        .after_help(format!("Example:\n  {program} user add ann --role user"))
}

fn ls(program: &str) -> Command {
    let ls = Command::new("ls").visible_alias("list").about("List users").arg(output());
    ls.after_help(format!("Example:\n  {program} user ls -o wide"))
}

fn sessions_command(program: &str) -> Command {
    Command::new("sessions")
        .about("List a user's sessions and tokens")
        .arg(Arg::new("name").value_name("NAME").help("The user; by default yourself"))
        .arg(output())
        .after_help(format!("Example:\n  {program} user sessions ann"))
}

fn end_session_command(program: &str) -> Command {
    Command::new("end-session")
        .about("End a session or token")
        .arg(required_arg("session", "SESSION", "Id of the session, as user sessions shows it"))
        .after_help(format!("Example:\n  {program} user end-session 2a"))
}

pub(super) fn run(program: &str, matches: &ArgMatches) -> Result<(), Failure> {
    let Some((subcommand, matches)) = matches.subcommand() else { return Ok(()) };
    let name = matches.try_get_one::<String>("name").ok().flatten().cloned().unwrap_or_default();
    let change = api::ChangeUserRequest { name: name.clone(), ..Default::default() };
    match subcommand {
        "add" => add(program, name, matches),
        "ls" => list_users(matches),
        "show" => show_user(&name, matches),
        "set-role" => {
            let role = text(matches, "role");
            let outcome = if role.is_empty() { "now has no role".into() } else { format!("now has the role {role}") };
            change_user(program, matches, api::ChangeUserRequest { role: Some(role), ..change }, &outcome)
        }
        "set-account" => {
            let account = text(matches, "account");
            let outcome = if account.is_empty() {
                "now has no service account".to_string()
            } else {
                format!("now has the service account {account}")
            };
            change_user(program, matches, api::ChangeUserRequest { service_account: Some(account), ..change }, &outcome)
        }
        "set-quota" => {
            let quota = if has_quota_flag(matches) {
                let before = find(&name, matches)?.quota.unwrap_or_default();
                Some(quota(matches, before))
            } else {
                None
            };
            let prefix = matches.get_one::<String>("prefix").cloned();
            change_user(program, matches, api::ChangeUserRequest { quota, prefix, ..change }, "was updated")
        }
        "disable" => change_user(
            program,
            matches,
            api::ChangeUserRequest { disabled: Some(true), ..change },
            "can no longer log in",
        ),
        "enable" => change_user(
            program,
            matches,
            api::ChangeUserRequest { disabled: Some(false), ..change },
            "can log in again",
        ),
        "reset-password" => reset(program, name, matches),
        "rm" => {
            done(users(matches)?.remove(request(api::RemoveUserRequest { name: name.clone() })))?;
            say(&format!("{program}: removed user {name}"));
            Ok(())
        }
        "sessions" => {
            let mut client = users(matches)?;
            let reply = done(client.sessions(request(api::SessionsRequest { user: name })))?;
            list_sessions(matches, &reply.sessions)
        }
        _ => end_session(program, matches),
    }
}

/// Whether a flag sets any part of the quota.
fn has_quota_flag(matches: &ArgMatches) -> bool {
    QUOTA.into_iter().any(|flag| matches.contains_id(flag))
}

/// Builds a quota from the flags. Limits that no flag sets keep their value from `before`.
fn quota(matches: &ArgMatches, before: api::Quota) -> api::Quota {
    let number = |name: &str, before: u32| matches.get_one::<u32>(name).copied().unwrap_or(before);
    api::Quota {
        jobs: number("jobs", before.jobs),
        cores: number("cores", before.cores),
        stored_bytes: matches.get_one::<u64>("stored").copied().unwrap_or(before.stored_bytes),
        submissions_a_minute: number("submissions-per-minute", before.submissions_a_minute),
    }
}

/// A quota as text; empty if nothing is limited.
pub(super) fn quota_text(quota: Option<&api::Quota>) -> String {
    let quota = quota.copied().unwrap_or_default();
    let counts =
        [(quota.jobs, "jobs"), (quota.cores, "tasks at a time"), (quota.submissions_a_minute, "submissions a minute")];

    let mut limits = Vec::new();
    for (count, unit) in counts {
        if count > 0 {
            limits.push(format!("{count} {unit}"));
        }
    }
    if quota.stored_bytes > 0 {
        limits.push(format!("{} stored", Size(quota.stored_bytes)));
    }
    limits.join(", ")
}

pub(super) fn quota_json(quota: Option<&api::Quota>) -> Value {
    let quota = quota.copied().unwrap_or_default();
    json!({
        "jobs": quota.jobs, "cores": quota.cores, "stored_bytes": quota.stored_bytes,
        "submissions_a_minute": quota.submissions_a_minute,
    })
}

/// The password from standard input with `--password-stdin`; otherwise empty, so that the cluster generates one.
fn password_from_stdin(matches: &ArgMatches) -> Result<String, Failure> {
    let passwords = Passwords::of(matches);
    if !passwords.is_stdin() {
        return Ok(String::new());
    }
    Ok(passwords.read_existing("")?.to_string())
}

/// Prints the password if the cluster generated one.
fn print_generated(password: String) -> Result<(), Failure> {
    if password.is_empty() { Ok(()) } else { stdout::print(password + "\n") }
}

fn add(program: &str, name: String, matches: &ArgMatches) -> Result<(), Failure> {
    let user = api::AddUserRequest {
        name: name.clone(),
        role: text(matches, "role"),
        password: password_from_stdin(matches)?,
        keep_password: matches.get_flag("keep-password"),
        quota: if has_quota_flag(matches) { Some(quota(matches, api::Quota::default())) } else { None },
        prefix: text(matches, "prefix"),
        service_account: text(matches, "service-account"),
        inherit: matches.get_flag("inherit"),
    };

    let reply = done(users(matches)?.add(request(user)))?;
    say(&format!("{program}: added user {name}"));
    print_generated(reply.password)
}

fn reset(program: &str, name: String, matches: &ArgMatches) -> Result<(), Failure> {
    let reset = api::ResetPasswordRequest { name: name.clone(), password: password_from_stdin(matches)? };
    let reply = done(users(matches)?.reset_password(request(reset)))?;
    say(&format!("{program}: {name} has a new password, and must change it at the next login"));
    print_generated(reply.password)
}

fn change_user(
    program: &str,
    matches: &ArgMatches,
    change: api::ChangeUserRequest,
    outcome: &str,
) -> Result<(), Failure> {
    let name = change.name.clone();
    done(users(matches)?.change(request(change)))?;
    say(&format!("{program}: {name} {outcome}"));
    Ok(())
}

fn as_json(user: &api::User) -> Value {
    json!({
        "name": user.name, "role": user.role, "disabled": user.disabled, "must_change": user.must_change,
        "created_ms": user.created_ms, "prefix": user.prefix, "quota": quota_json(user.quota.as_ref()),
        "sessions": user.sessions, "jobs": user.jobs, "service_account": user.service_account,
    })
}

fn state(user: &api::User) -> &'static str {
    match (user.disabled, user.must_change) {
        (true, _) => "disabled",
        (false, true) => "must change the password",
        (false, false) => "active",
    }
}

fn list_users(matches: &ArgMatches) -> Result<(), Failure> {
    let mut client = users(matches)?;
    let mut accounts = Vec::new();
    let mut page_token = String::new();
    loop {
        let page = api::ListUsersRequest { name: String::new(), page_size: PAGE, page_token };
        let page = done(client.list(request(page)))?;
        accounts.extend(page.users);
        page_token = page.next_page_token;
        if page_token.is_empty() {
            break;
        }
    }

    let head = ["USER", "ROLE", "STATE", "JOBS", "SESSIONS", "FILES", "QUOTA", "CREATED", "ACCOUNT"];
    let row = |user: &api::User| {
        vec![
            user.name.clone(),
            user.role.clone(),
            state(user).into(),
            user.jobs.to_string(),
            user.sessions.to_string(),
            user.prefix.clone(),
            quota_text(user.quota.as_ref()),
            date(user.created_ms),
            user.service_account.clone(),
        ]
    };
    let narrow_columns = 5;
    list(matches, &accounts, &head, narrow_columns, row, as_json)
}

/// Fetches one user by name.
fn find(name: &str, matches: &ArgMatches) -> Result<api::User, Failure> {
    let query = api::ListUsersRequest { name: name.into(), ..Default::default() };
    let found = done(users(matches)?.list(request(query)))?.users;
    let not_found = || Failure::Cluster(format!("user {name} does not exist; list users with user ls"));
    found.into_iter().next().ok_or_else(not_found)
}

fn show_user(name: &str, matches: &ArgMatches) -> Result<(), Failure> {
    let user = find(name, matches)?;
    let rows = vec![
        ("user", user.name.clone()),
        ("role", user.role.clone()),
        ("state", state(&user).into()),
        ("files", user.prefix.clone()),
        ("quota", quota_text(user.quota.as_ref())),
        ("jobs", user.jobs.to_string()),
        ("sessions", user.sessions.to_string()),
        ("created", date(user.created_ms)),
        ("account", user.service_account.clone()),
    ];
    show(matches, &user.name, rows, &as_json(&user))
}

pub(super) fn list_sessions(matches: &ArgMatches, sessions: &[api::Session]) -> Result<(), Failure> {
    let head = ["SESSION", "USER", "TOKEN", "LABEL", "ENDS", "ROLE", "CREATED", "USED"];
    let row = |session: &api::Session| {
        let api::Session { id, user, token, label, role, created_ms, used_ms, expires_ms } = session.clone();
        vec![id, user, yes_or_empty(token), label, date(expires_ms), role, date(created_ms), date(used_ms)]
    };
    let json = |session: &api::Session| {
        json!({
            "session": session.id, "user": session.user, "token": session.token, "label": session.label,
            "role": session.role, "created_ms": session.created_ms, "used_ms": session.used_ms,
            "expires_ms": session.expires_ms,
        })
    };
    let narrow_columns = 5;
    list(matches, sessions, &head, narrow_columns, row, json)
}

pub(super) fn end_session(program: &str, matches: &ArgMatches) -> Result<(), Failure> {
    let session = text(matches, "session");
    done(users(matches)?.end_session(request(api::EndSessionRequest { session: session.clone() })))?;
    say(&format!("{program}: ended session {session}"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> ArgMatches {
        let command = quota_flags(Command::new("q").no_binary_name(true));
        command.try_get_matches_from(line.split_whitespace()).unwrap()
    }

    #[test]
    fn quota_values_without_a_flag_are_kept() {
        let before = api::Quota { jobs: 1, cores: 2, stored_bytes: 3, submissions_a_minute: 4 };
        assert!(!has_quota_flag(&parsed("")));
        assert_eq!(quota(&parsed(""), before), before);
        let said = parsed("--jobs 0 --stored 1GiB");
        assert!(has_quota_flag(&said));
        assert_eq!(quota(&said, before), api::Quota { jobs: 0, stored_bytes: 1 << 30, ..before });
        assert_eq!((bytes("0"), bytes("1k")), (Ok(0), Ok(1024)));
    }

    #[test]
    fn quotas_are_shown_as_text() {
        let quota = api::Quota { jobs: 10, stored_bytes: 100 << 30, ..Default::default() };
        assert_eq!(quota_text(Some(&quota)), "10 jobs, 100 GiB stored");
        assert_eq!(quota_text(None), "");
    }

    #[test]
    fn clap_accepts_the_commands() {
        command("g").debug_assert();
    }
}
