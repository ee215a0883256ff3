//! Refuses to append only new files with a job that looks across rows, such as `distinct`. It would not see the rows of
//! earlier runs, so the table would differ from the output of one job over all files.
//!
//! This knows the built-in app, joins, and the operations of Rust's Datasets. The Python package checks its own plans,
//! and the meaning of a reducer that a user has written is unknown.

use std::collections::BTreeSet;

use gristmill_engine::error::{Advice, Error, Message};
use gristmill_engine::steps::{Graph, Join, Step};

use super::flags::{ALL_INPUTS, AppendFlags};
use super::output::Failure;

/// The operations that give one record for each key. A Dataset names its steps after them, as in `distinct-2`.
const BY_KEY: [&str; 8] = [
    "distinct",
    "count_by_value",
    "count_by_key",
    "group_by_key",
    "reduce_by_key",
    "sum_by_key",
    "min_by_key",
    "max_by_key",
];

pub(crate) fn check_app(flags: &AppendFlags, app: &str) -> Result<(), Failure> {
    if is_checked(flags) && app == "distinct" { Err(misses_rows(app)) } else { Ok(()) }
}

pub(crate) fn check_steps(flags: &AppendFlags, graph: &Graph) -> Result<(), Failure> {
    if !is_checked(flags) {
        return Ok(());
    }

    let grows = |input: &&str| flags.only_new.iter().any(|name| name == ALL_INPUTS || name == input);
    let mut growing: BTreeSet<&str> = graph.inputs.iter().map(|input| input.name.as_str()).filter(grows).collect();
    for step in &graph.steps {
        let sides: Vec<bool> = step.sources.iter().map(|source| growing.contains(source.name.as_str())).collect();
        if !sides.contains(&true) {
            continue;
        }

        check_step(step, &sides)?;
        growing.insert(&step.name);
    }
    Ok(())
}

/// `sides` says for each source of the step whether it grows.
fn check_step(step: &Step, sides: &[bool]) -> Result<(), Failure> {
    let operation = step.name.rsplit_once('-').map_or("", |(operation, _)| operation);
    if BY_KEY.contains(&operation) {
        return Err(misses_rows(operation));
    }

    let repeats_rows = match (step.join, operation, sides) {
        (Some(_), _, [true, true]) | (_, "full_join", [true, true]) => {
            return Err(misses_rows("a join of two sides that grow"));
        }
        (Some(Join::Left), _, [false, _]) | (Some(Join::Right), _, [_, false]) => true,
        (_, "full_join" | "union" | "concat", _) => sides.contains(&false),
        _ => false,
    };
    if repeats_rows {
        let step = &step.name;
        return Err(refusal(&format!("step {step} would add rows of the side that does not grow again in each run")));
    }
    Ok(())
}

fn is_checked(flags: &AppendFlags) -> bool {
    flags.append && !flags.only_new.is_empty() && !flags.per_run
}

fn misses_rows(operation: &str) -> Failure {
    refusal(&format!("{operation} would see only the new files, and not the rows of earlier runs"))
}

fn refusal(problem: &str) -> Failure {
    Error::Setting(Message::advised(problem, Advice::RebuildOrPerRun)).into()
}
