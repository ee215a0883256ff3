//! Sweeps: their scenarios tell their stories, the faults that once exposed bugs do no harm, and a failure can be
//! repeated. `gristmill-sim sweep` tries all faults.

use std::collections::BTreeSet;
use std::process::{Command, Output};

use gristmill_sim::sweep::{Mishap, Run, Scenario, Search, scenarios};
use regex::Regex;

fn scenario(name: &str) -> Scenario {
    scenarios().into_iter().find(|scenario| scenario.name() == name).expect("the scenario exists")
}

/// Lets a mishap befall each operation of a scenario whose description has this text. Asserts that there is one, and
/// that no invariant breaks.
fn survives(name: &str, mishap: Mishap, text: &str) -> Vec<Run> {
    let scenario = scenario(name);
    let calm = scenario.run(0, &[]);
    let mut runs = Vec::new();

    for strike in calm.strikes() {
        if strike.mishap == mishap && calm.operations[strike.operation].what.contains(text) {
            let run = scenario.run(0, &[strike]);
            assert_eq!(run.outcome.violations, [], "again: gristmill-sim sweep {name} --at {strike}");
            assert_eq!(run.operations[..=strike.operation], calm.operations[..=strike.operation]);
            runs.push(run);
        }
    }

    assert!(!runs.is_empty(), "{mishap} befalls no operation with '{text}'");
    runs
}

fn sweep(arguments: &str) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_gristmill-sim"));
    let Output { status, stdout, stderr } = command.arg("sweep").args(arguments.split(' ')).output().unwrap();
    (status.code(), String::from_utf8([stdout, stderr].concat()).unwrap())
}

#[test]
fn each_scenario_tells_its_story_without_faults() {
    let search = Search::new(scenarios());
    for (scenario, run) in search.scenarios.iter().zip(search.runs_without_faults()) {
        let name = scenario.name();
        assert_eq!(run.outcome.violations, [], "again: gristmill-sim sweep {name} --no-faults");
        for mark in scenario.marks() {
            assert!(run.outcome.marks.contains(mark), "in {name}, it no longer happens that {mark}");
        }
    }
}

/// The last column of some tables in `PROMISES.md` lists scenarios.
#[test]
fn the_promises_name_all_scenarios_and_no_others() {
    let page = include_str!("../../PROMISES.md");
    let rows = page.lines().map(|line| Vec::from_iter(line.split(" | ")));
    let cells: Vec<&str> = rows.filter_map(|cells| cells.get(2).copied()).collect();

    let name = Regex::new("`([^`]+)`").unwrap();
    let named: BTreeSet<String> = name.captures_iter(&cells.join(" ")).map(|found| found[1].to_string()).collect();
    let existing: BTreeSet<String> = scenarios().iter().map(|scenario| scenario.name().to_string()).collect();
    assert_eq!(named, existing);
}

#[test]
fn a_deposed_leader_adds_nothing_to_the_output_of_a_later_job() {
    survives("overwrite", Mishap::NewLeader, "answer to list out/daily");
}

#[test]
fn a_master_exits_if_its_disk_fails_while_no_write_waits() {
    for run in survives("compaction", Mishap::Error, "rebuilds its database") {
        assert!(run.outcome.events.iter().any(|event| event.what.starts_with("has exited")));
    }
}

#[test]
fn a_race_places_the_second_user_within_an_operation_of_the_first() {
    let runs = survives("login", Mishap::Race, "has hashed a password");
    let operations = Vec::from_iter(runs[0].operations.iter().map(|operation| operation.what.as_str()));
    let position = |text: &str| operations.iter().position(|what| what.ends_with(text)).expect(text);

    assert!(position("has hashed a password") < position("answers Access/ChangePassword"), "{operations:#?}");
    assert!(position("answers Access/ChangePassword") < position("answers Access/Login"), "{operations:#?}");
}

#[test]
fn the_command_lists_operations_and_repeats_a_run() {
    let (code, listed) = sweep("login --list");
    assert_eq!(code, Some(0), "{listed}");
    let line = listed.lines().find(|line| line.contains("has hashed a password")).unwrap();
    let number = line.split_whitespace().next().unwrap();

    let (code, events) = sweep(&format!("login --at {number}:crash"));
    assert_eq!(code, Some(0), "{events}");
    assert!(events.contains(&format!("fault {number}:crash, as m1 has hashed a password")), "{events}");

    let refusals =
        [("logins", "unknown scenario"), ("login --at 9999:crash", "has no fault"), ("--at 0:error", "one scenario")];
    for (arguments, message) in refusals {
        let (code, text) = sweep(arguments);
        assert_eq!((code, text.contains(message)), (Some(2), true), "{text}");
    }
}
