//! How commands and nodes reach a cluster, and what they say if they cannot.
//!
//! `starting` tests clusters that are not up yet, `mistakes` tests wrong addresses and certificates, `contexts` tests
//! masters that die, and `submitting` tests the messages of `submit` about inputs and Ctrl-C.

mod contexts;
mod mistakes;
mod starting;
mod submitting;

use std::process::Command;

use crate::cluster::nodes::free_port;
use crate::program::{Ended, Folder, PATIENCE, Running};

/// The first password of `admin` and its replacement, for `login --password-stdin`.
const PASSWORDS: &str = "the first password\nthe second password\n";

/// An address at which nothing listens yet.
fn address() -> String {
    format!("127.0.0.1:{}", free_port())
}

/// A command with its own config file for contexts. It waits long enough for its cluster even on a slow machine.
fn patient(folder: &Folder, arguments: &str) -> Command {
    let mut command = folder.gristmill(arguments);
    command.env("GRISTMILL_WAIT", PATIENCE.as_secs().to_string());
    command.env("GRISTMILL_CONFIG", folder.path().join("config.json"));
    command.env_remove("GRISTMILL_MASTER").env_remove("GRISTMILL_CONTEXT");
    command
}

fn fed(command: Command, input: &str) -> Ended {
    let mut running = Running::start(command);
    running.feed(input);
    running.wait()
}

/// Runs a `patient` command, which must succeed, and returns what it printed.
fn out(folder: &Folder, arguments: &str, input: &str) -> String {
    let ended = fed(patient(folder, arguments), input);
    assert_eq!(ended.code, Some(0), "{arguments}: {ended:?}");
    ended.out
}

/// Checks that a command failed with this code, and with one line that has all these parts.
#[track_caller]
fn fails(ended: &Ended, code: i32, parts: &[&str]) {
    let is_complete = parts.iter().all(|part| ended.err.contains(part));
    assert!(ended.code == Some(code) && is_complete && ended.err.lines().count() == 1, "{parts:?}: {ended:?}");
}
