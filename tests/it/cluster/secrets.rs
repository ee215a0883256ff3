//! Checks that docs/reference/rights.md is up to date, and that `RUST_LOG` never exposes a secret in a log.

use gristmill_cluster::control::rights::{BUILT_IN, CALLS, Needs, RIGHTS, Right};
use serde_json::json;

use super::access::{PASSWORD, ask, login, user};
use super::api::http;
use super::nodes::{REGISTERED, answered, logged_in, texts, users};
use crate::process::Process;
use crate::program::{Folder, until};

/// The rights that a call needs, as text for the document.
fn told(needs: Needs) -> String {
    let right = |right: Right| format!("`{}`", right.name());
    match needs {
        Needs::Nothing => "nothing".into(),
        Needs::Token => "a token".into(),
        Needs::Right(of_all) => right(of_all),
        Needs::Own(own, any) => format!("{}, or {}", right(own), right(any)),
        Needs::Self_(any) => format!("a token; for other users {}", right(any)),
        Needs::Master => "to be a master".into(),
        Needs::Worker => "to be a worker".into(),
        Needs::Node => "to be a master or a worker".into(),
        Needs::MasterOr(any) => format!("to be a master, or {}", right(any)),
    }
}

#[test]
fn the_list_of_rights_in_docs_is_up_to_date() {
    let mut text = String::from(
        "# Rights\n\nAll rights, the roles that have them, and the right that each call requires. This page is generated from \
         `cluster/src/control/rights/mod.rs`.\nCalls that are not listed are denied to everybody.\nRights that end in `.any` apply to \
         the resources of all users, the others to the user's own ([Manage users](../guides/users.md)).\nSome rights [lead to all others](../guides/users.md#rights-that-reach-further), so read that before you grant `operator` or `users.manage`.\n\
         A job's messages, logs, flags and keys can quote records, so they [need the right to its user's data](../guides/users.md#who-sees-a-record).\n\n## Roles\n\n| right | allows |",
    );
    BUILT_IN.iter().for_each(|(role, _)| text += &format!(" {role} |"));
    text += "\n|---|---|";
    text += &"---|".repeat(BUILT_IN.len());
    for (right, name, about) in RIGHTS {
        text += &format!("\n| `{name}` | {about} |");
        BUILT_IN.iter().for_each(|(_, rights)| text += if rights.has(*right) { " x |" } else { " |" });
    }
    text += "\n\nCreate other roles with `gristmill role put NAME RIGHT…`. Users without a role can only log in, see their own name and \
             change their password.\n\n## Calls\n\n[openapi.json](openapi.json) lists the JSON routes of these calls.\n\n\
             | call | requires |\n|---|---|\n";
    CALLS.iter().for_each(|(call, needs)| text += &format!("| {call} | {} |\n", told(*needs)));
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/rights.md");
    if std::env::var_os("GRISTMILL_UPDATE_DOCS").is_some() {
        std::fs::write(&path, &text).unwrap();
    }
    let kept = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        kept == text,
        "rights have changed: run this test with GRISTMILL_UPDATE_DOCS=1 and look at docs/reference/rights.md"
    );
}

/// Runs the program with the logs of all its libraries, at the highest level of detail.
#[test]
fn detailed_logs_contain_no_secret() {
    let folder = Folder::new();
    texts(&folder, 50);
    let arguments = format!("serve --data data --store store --listen 127.0.0.1:0{}", users(&folder));
    let mut command = folder.gristmill(&arguments);
    command.env("RUST_LOG", "trace");
    let mut node = Process::of(command, folder.path().join("traced.log"));
    let at = node.ready();
    node.says(REGISTERED);
    let admin = logged_in(&folder, &format!("--at {at}"));
    let token = user(&at, &admin, "ann", "user");
    let other = login(&at, "ann");
    let told = ask(&at, "", "POST", "/v1/auth/login", json!({"user": "ann", "password": PASSWORD}), 200);
    let refresh = told["refresh_token"].as_str().unwrap().to_string();
    ask(&at, "", "POST", "/v1/auth/refresh", json!({"refresh_token": refresh}), 200);
    let wrong = json!({"user": "ann", "password": "a wrong canary of a password"});
    ask(&at, "", "POST", "/v1/auth/login", wrong, 401);
    ask(&at, &admin, "POST", "/v1/keys/rotate", json!({}), 200);
    ask(&at, &token, "POST", "/v1/auth/validate", json!({"token": other}), 200);
    // Over HTTP/2 as well.
    let job = answered(|| folder.run(&format!("submit wordcount books/ -o out --at {at}")));
    assert_eq!(job.code, Some(0), "{job:?}");
    assert_eq!(http(&at, "GET", "/v1/cluster", "Authorization: Bearer canary-of-a-bearer\r\n", "").0, 401);
    until("more than 1000 lines in the log", || node.said().lines().count() > 1000);
    let said = node.said();
    for library in ["openraft::", "h2::"] {
        assert!(said.contains(library), "the log has no line of {library}");
    }
    let credentials = folder.read("credentials.json");
    let kept: serde_json::Value = serde_json::from_str(&credentials).unwrap();
    let of_session = kept.to_string();
    let words = of_session.split('"').filter(|word| word.len() > 40);
    for secret in [PASSWORD, &token, &other, &refresh, &admin, "canary", "$argon2"].into_iter().chain(words) {
        assert!(
            !said.contains(secret),
            "the log contains the secret {secret}: {}",
            said.lines().find(|line| line.contains(secret)).unwrap()
        );
    }
}

#[test]
fn events_of_libraries_follow_the_format_of_the_log() {
    let folder = Folder::new();
    let mut command =
        folder.gristmill("serve --no-login --data data --store store --listen 127.0.0.1:0 --log-format json");
    command.env("RUST_LOG", "openraft=info");
    let node = Process::of(command, folder.path().join("node.log"));
    until("the node is ready", || node.said().contains(r#""message":"ready""#));
    let said = node.said();
    let whole = said.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    let lines: Vec<serde_json::Value> = whole.map(|line| serde_json::from_str(line).unwrap()).collect();
    let events: Vec<_> = lines.iter().filter(|line| line["message"] == "library").collect();
    assert!(events.iter().any(|line| line["level"] == "info"), "{said}");
    assert!(events.iter().all(|line| line["level"] != "debug" && line["event"].to_string().contains("openraft")));
}

#[test]
fn an_invalid_rust_log_is_reported_and_ignored() {
    let folder = Folder::new();
    let done = crate::program::ended(folder.gristmill("apps").env("RUST_LOG", "h2=loud").output().unwrap());
    assert!(done.code == Some(0) && done.err.contains("RUST_LOG is ignored"), "{done:?}");
}
