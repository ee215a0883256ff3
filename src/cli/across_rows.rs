//! Refuses to append only new files with a job that looks across rows, such as `distinct`. It would not see the rows of
//! earlier runs, so the table would differ from the output of one job over all files.
//!
//! This knows the built-in app and the operations of Rust's Datasets. The Python package checks its own plans, and the
//! meaning of a reducer that a user has written is unknown.

use std::collections::BTreeSet;

use gristmill_engine::error::Advice;
use gristmill_engine::steps::Graph;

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
    if is_checked(flags) && app == "distinct" { Err(refusal(app)) } else { Ok(()) }
}

pub(crate) fn check_steps(flags: &AppendFlags, graph: &Graph) -> Result<(), Failure> {
    if !is_checked(flags) {
        return Ok(());
    }

    let grows = |input: &&str| flags.only_new.iter().any(|name| name == ALL_INPUTS || name == input);
    let mut growing: BTreeSet<&str> = graph.inputs.iter().map(|input| input.name.as_str()).filter(grows).collect();
    for step in &graph.steps {
        let growing_sources = step.sources.iter().filter(|source| growing.contains(source.name.as_str())).count();
        if growing_sources == 0 {
            continue;
        }

        if step.join.is_some() && growing_sources > 1 {
            return Err(refusal("a join of two sides that grow"));
        }
        if let Some((operation, _)) = step.name.rsplit_once('-')
            && BY_KEY.contains(&operation)
        {
            return Err(refusal(operation));
        }
        growing.insert(&step.name);
    }
    Ok(())
}

fn is_checked(flags: &AppendFlags) -> bool {
    flags.append && !flags.only_new.is_empty() && !flags.per_run
}

fn refusal(operation: &str) -> Failure {
    let advice = Advice::RebuildOrPerRun;
    Failure::Usage(format!("{operation} would see only the new files, and not the rows of earlier runs; {advice}"))
}
