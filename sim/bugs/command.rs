//! Plants bugs, and counts the runs until the simulator finds each one. A bug is found when an invariant breaks that
//! its patch names. Compiled into `gristmill-sim` only in the copies of the sources that `plant` makes.

use std::process::ExitCode;

use gristmill_sim::case::{Case, broken_invariants};
use gristmill_sim::world;

use super::cpu_time;

/// Distance between the first seeds of two campaigns, so that no two campaigns use the same seed.
const APART: u64 = 1_000_000;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Only this bug, such as AppendBeforeSync
    #[arg(long)]
    only: Option<String>,
    /// Campaigns per bug; the result is their median
    #[arg(long, default_value_t = 5)]
    campaigns: u64,
    /// Maximum number of runs per campaign
    #[arg(long, default_value_t = 2000)]
    seeds: u64,
}

/// A planted bug.
struct Bug {
    name: &'static str,
    /// The bug is found when one of these invariants breaks.
    invariants: Vec<u8>,
}

/// All bugs, or the one with this name.
fn bugs(only: Option<&str>) -> Result<Vec<Bug>, String> {
    // A line is `NAME.patch:Invariants: 1, 7`.
    let read = |line: &'static str| {
        let (name, invariants) = line.split_once(".patch:Invariants: ")?;
        let invariants = invariants.split(", ").filter_map(|number| number.parse().ok()).collect();
        Some(Bug { name, invariants })
    };
    let all: Vec<Bug> = include_str!("list").lines().filter_map(read).collect();
    let names: Vec<&str> = all.iter().map(|bug| bug.name).collect();
    match only {
        Some(only) if !names.contains(&only) => {
            Err(format!("unknown bug '{only}'; choose one of {}", names.join(", ")))
        }
        only => Ok(all.into_iter().filter(|bug| only.is_none_or(|only| bug.name == only)).collect()),
    }
}

/// Result of one campaign: runs until an expected invariant broke, CPU seconds, and other invariants that broke before.
struct Found {
    runs: Option<u64>,
    seconds: f64,
    others: Vec<u8>,
}

fn campaign(bug: &Bug, from: u64, seeds: u64) -> Found {
    let begun = cpu_time();
    let mut others = Vec::new();
    for run in 1..=seeds {
        gristmill_raft::plant(Some(bug.name), world::wall_of_here);
        let broken = broken_invariants(&Case::from_seed(from + run, true, false).run());
        gristmill_raft::plant(None, || 0);
        if broken.iter().any(|number| bug.invariants.contains(number)) {
            return Found { runs: Some(run), seconds: (cpu_time() - begun).as_secs_f64(), others };
        }
        others.extend(broken);
    }
    Found { runs: None, seconds: (cpu_time() - begun).as_secs_f64(), others }
}

/// Plants a bug in this thread.
pub(crate) fn plant(name: &str) -> Result<(), String> {
    for bug in bugs(Some(name))? {
        gristmill_raft::plant(Some(bug.name), world::wall_of_here);
    }
    Ok(())
}

/// Measures one bug or all and prints a table. The exit code is 1 if the median campaign of a bug did not find it.
pub(crate) fn measure(options: &Options) -> Result<ExitCode, String> {
    let bugs = bugs(options.only.as_deref())?;
    println!("| bug | broken invariant | runs until found: median (all) | CPU seconds, median |");
    println!("|---|---|---|---|");
    let mut missed = false;

    for bug in &bugs {
        let mut found: Vec<Found> = std::thread::scope(|scope| {
            let start = |n| scope.spawn(move || campaign(bug, n * APART, options.seeds));
            let threads: Vec<_> = (0..options.campaigns).map(start).collect();
            threads.into_iter().filter_map(|thread| thread.join().ok()).collect()
        });
        found.sort_by_key(|found| found.runs.unwrap_or(u64::MAX));
        let Some(median) = found.get(found.len() / 2) else { return Err("a campaign panicked".into()) };
        missed |= median.runs.is_none();
        println!("{}", row(bug, &found, median));
    }
    Ok(ExitCode::from(u8::from(missed)))
}

/// The row of the table for one bug.
fn row(bug: &Bug, found: &[Found], median: &Found) -> String {
    let text = |runs: Option<u64>| runs.map_or("none".into(), |runs| runs.to_string());
    let runs: Vec<String> = found.iter().map(|found| text(found.runs)).collect();
    let mut others: Vec<u8> = found.iter().flat_map(|found| found.others.iter().copied()).collect();
    others.sort_unstable();
    others.dedup();
    let also = if others.is_empty() { String::new() } else { format!(" (earlier also {others:?})") };
    let name = bug.name;
    let invariants = &bug.invariants;
    let seconds = median.seconds;
    format!("| {name} | {invariants:?}{also} | {} ({}) | {seconds:.1} |", text(median.runs), runs.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One bug each in the log, the control plane and the masters. A few runs are enough to find them.
    #[test]
    fn planted_bugs_are_found() {
        for name in ["VoteNotWritten", "AttemptIdsReused", "ClearedBeforeHistory"] {
            for bug in bugs(Some(name)).unwrap() {
                assert!(campaign(&bug, 0, 50).runs.is_some(), "{name}");
            }
        }
    }
}
