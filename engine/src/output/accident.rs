//! Decides whether the result of a finished job is an [`Accident`], for one machine and for clusters alike. Callers ask
//! before they publish an output or commit to a table.
//!
//! A result that is empty because the job's own functions dropped every record is no accident.

use std::collections::BTreeMap;

use crate::error::Accident;
use crate::stats::Counters;
use crate::stats::intake::Intake;

/// A task reports on each function that may skip records with a counter: this prefix, the function's number and name,
/// [`SEPARATOR`], and an error, which is empty if a call has succeeded (`python/gristmill/_calls/verdicts.py`).
const VERDICT: &str = "gristmill:calls of function ";
const SEPARATOR: &str = " -> ";

/// The accident of a job that has these counters, and has written this many records. The caller must ignore one that
/// [needs rows at stake](Accident::needs_rows_at_stake), unless the job would replace rows.
pub fn find(counters: &Counters, records: u64, allows_empty: bool) -> Option<Accident> {
    if let Some(accident) = failed_function(counters) {
        return Some(accident);
    }
    if allows_empty {
        return None;
    }

    match Intake::of(counters) {
        Intake::Unreadable => Some(Accident::Unreadable),
        Intake::Empty => Some(Accident::EmptyInput),
        // An empty list of exceptions, or one empty branch of a union, is common. It is suspect only if nothing is left.
        Intake::Partial if records == 0 => Some(Accident::EmptyInput),
        Intake::Partial | Intake::Records => None,
    }
}

/// The first function that has failed in some task, and has succeeded in none.
fn failed_function(counters: &Counters) -> Option<Accident> {
    let mut errors: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for verdict in counters.keys().filter_map(|name| name.strip_prefix(VERDICT)) {
        if let Some((function, error)) = verdict.split_once(SEPARATOR) {
            errors.entry(function).or_default().push(error);
        }
    }

    let (function, errors) = errors.into_iter().find(|(_, errors)| !errors.contains(&""))?;
    let (_number, name) = function.split_once(' ')?;
    // Most tasks report only the class of their error.
    let example = errors.into_iter().max_by_key(|error| error.len())?;
    Some(Accident::CallsFailed { function: name.into(), example: example.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_function_needs_one_success_in_any_task() {
        let accident = |verdicts: &[&str]| {
            let counters = verdicts.iter().map(|verdict| (format!("{VERDICT}{verdict}"), 1)).collect();
            let allows_empty = true;
            find(&counters, 7, allows_empty).map(|accident| accident.to_string())
        };
        assert_eq!(accident(&["0 ask -> ", "0 ask -> KeyError"]), None);
        let failed = accident(&["0 ask -> ", "1 ask -> KeyError", "1 ask -> KeyError: a -> b"]);
        assert_eq!(failed.as_deref(), Some("all calls of ask have failed, as with KeyError: a -> b"));
    }
}
