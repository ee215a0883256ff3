//! Opens data that earlier releases stored. `released/` has a sample for each format version: the folder of a node, its
//! store, an output and a login. Samples are never changed, and stay for every later release.
//!
//! The sample of format version 1 was created by `serve --name stone-1 --processes isolated` at 127.0.0.1:20101 in December 2026.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

use serde_json::Value;

use super::nodes::{Node, answered};
use crate::program::{CLOCK, Ended, Folder, ended};

/// When the sample was created, in milliseconds since 1970.
const MADE_MS: i64 = 1_797_721_000_000;
/// Where the sample's node listened.
const ADDRESS: &str = "127.0.0.1:20101";
/// Flags of the sample's node.
const FLAGS: &str = "--name stone-1 --processes isolated --password-cost 8KiB,1";

/// Unpacks the sample, and sets the clock back to its time, because its tokens have expired since.
fn unpacked() -> Folder {
    let folder = Folder::new();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/cluster/released/1.tar.gz");
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(archive).args(["--strip-components=1", "-C"]).arg(folder.path());
    assert!(tar.status().unwrap().success());
    fs::rename(folder.path().join("files"), folder.path().join("store")).unwrap();
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis() as i64;
    folder.file(CLOCK, (MADE_MS - now).to_string());
    folder
}

/// Runs a command, which must succeed, and returns what it printed.
fn out(folder: &Folder, arguments: &str) -> String {
    let ended = answered(|| folder.run(arguments));
    assert_eq!(ended.code, Some(0), "{arguments}: {ended:?}");
    ended.out
}

fn json(folder: &Folder, arguments: &str) -> Value {
    serde_json::from_str(&out(folder, &format!("{arguments} -o json"))).unwrap()
}

fn login(folder: &Folder, user: &str, password: &str, at: &str) -> Ended {
    answered(|| folder.fed(&format!("login {user} --password-stdin {at}"), format!("{password}\n")))
}

/// Whether `now` contains all values of `then`. A later release may add fields.
fn includes(now: &Value, then: &Value) -> bool {
    match (now, then) {
        (Value::Object(now), Value::Object(then)) => {
            then.iter().all(|(name, value)| now.get(name).is_some_and(|now| includes(now, value)))
        }
        (Value::Array(now), Value::Array(then)) => {
            now.len() == then.len() && now.iter().zip(then).all(|(a, b)| includes(a, b))
        }
        _ => now == then,
    }
}

#[test]
fn a_node_of_format_1_starts_and_runs_jobs() {
    let folder = unpacked();
    let _node = Node::start_at(&folder, ADDRESS, "", "serve", "node", FLAGS);
    let at = format!("--at {ADDRESS}");

    // Sessions from before the upgrade are still valid.
    let mut then: Value = serde_json::from_str(&folder.read("jobs.json")).unwrap();
    // That release listed only these fields of an archived job, and left the others empty.
    let listed = ["id", "app", "state", "user", "submitted_ms", "ended_ms"];
    for job in then.as_array_mut().unwrap().iter_mut().filter(|job| job["maps"].is_null()) {
        job.as_object_mut().unwrap().retain(|field, _| listed.contains(&field.as_str()));
    }
    let now = json(&folder, &format!("jobs {at}"));
    assert!(includes(&now, &then), "after the upgrade:\n{now:#}\nbefore it:\n{then:#}");
    let mut by_token = folder.gristmill(&format!("jobs {at} -o json"));
    by_token.env("GRISTMILL_TOKEN", folder.read("token").trim());
    by_token.env("GRISTMILL_CREDENTIALS", folder.path().join("none"));
    assert_eq!(answered(|| ended(by_token.output().unwrap())).code, Some(0));

    // Passwords, roles and quotas.
    for (user, password) in [("ann", "compat-ann-password-1"), ("admin", "compat-admin-password-2")] {
        let ended = login(&folder, user, password, &at);
        assert_eq!(ended.code, Some(0), "{ended:?}");
    }
    let users = json(&folder, &format!("user list {at}")).to_string();
    assert!(users.contains("\"ann\"") && users.contains("\"admin\""), "{users}");
    assert!(out(&folder, &format!("role list {at}")).contains("loader"));

    // Histories and logs of jobs that ended.
    for job in then.as_array().unwrap() {
        let id = job["id"].as_str().unwrap();
        assert_eq!(json(&folder, &format!("job report {id} {at}"))["state"], job["state"]);
    }
    let failed = then.as_array().unwrap().iter().find(|job| job["state"] == "failed").unwrap();
    let log = out(&folder, &format!("job logs {} {at}", failed["id"].as_str().unwrap()));
    assert!(!log.is_empty());

    // A pushed app runs, and the output of a `--phase map` job can be reduced.
    out(&folder, &format!("submit words@1 books/ -o out/again {at}"));
    assert_eq!(folder.read("store/out/again/part-00000"), folder.read("store/out/pywords/part-00000"));
    out(&folder, &format!("submit wordcount out/half/ --phase reduce -o out/whole {at}"));
    assert_eq!(folder.read("store/out/whole/part-00000"), folder.read("store/out/words/part-00000"));
}

#[test]
fn a_backup_and_an_output_of_format_1_are_readable() {
    let folder = unpacked();
    assert_eq!(folder.out("cat local-words"), folder.read("local-words/part-00000"));
    let node = Node::start(&folder, "serve", "restored", &format!("{FLAGS} --restore"));
    let at = format!("--at {}", node.address);
    let ended = login(&folder, "ann", "compat-ann-password-1", &at);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    let then: Value = serde_json::from_str(&folder.read("jobs.json")).unwrap();
    let ended = login(&folder, "admin", "compat-admin-password-2", &at);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert_eq!(json(&folder, &format!("jobs {at}")).as_array().unwrap().len(), then.as_array().unwrap().len());
}
