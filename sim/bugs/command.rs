//! Plants bugs, and counts the runs until the simulator finds each one. A bug is found when an invariant breaks that
//! its patch names. Compiled into `gristmill-sim` only in the copies of the sources that `plant` makes.

use std::ops::ControlFlow;
use std::process::ExitCode;

use gristmill_sim::case::{Case, broken_invariants};
use gristmill_sim::sweep::Search;
use gristmill_sim::world;

use super::{cpu_time, sweep_command};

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
    /// The scenario whose sweep finds it; `None` if random runs do.
    scenario: Option<&'static str>,
}

/// All bugs, or the one with this name.
fn bugs(only: Option<&str>) -> Result<Vec<Bug>, String> {
    // A line is `NAME.patch:Invariants: 1, 7`, or `NAME.patch:Invariants: 28 in append`.
    let read = |line: &'static str| {
        let (name, finders) = line.split_once(".patch:Invariants: ")?;
        let (invariants, scenario) = match finders.split_once(" in ") {
            Some((invariants, scenario)) => (invariants, Some(scenario)),
            None => (finders, None),
        };
        let invariants = invariants.split(", ").filter_map(|number| number.parse().ok()).collect();
        Some(Bug { name, invariants, scenario })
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

/// Looks for a bug that is planted. Campaigns with different numbers try different runs, or try them in another order.
fn campaign(bug: &Bug, number: u64, seeds: u64) -> Result<Found, String> {
    match bug.scenario {
        Some(scenario) => sweep(bug, scenario, number),
        None => Ok(random_runs(bug, number * APART, seeds)),
    }
}

fn sweep(bug: &Bug, scenario: &str, order: u64) -> Result<Found, String> {
    let mut search = Search::new(sweep_command::scenarios_named(&[scenario.into()])?);
    search.order = order;
    search.threads = 1;

    let mut found = Found { runs: None, seconds: 0.0, others: Vec::new() };
    search.run(|tally, failed| {
        // The search has a new thread, so this is the time of its runs.
        found.seconds = if tally.tried == 0 { 0.0 } else { cpu_time().as_secs_f64() };
        let broken = failed.map(|failed| broken_invariants(&failed.run.outcome)).unwrap_or_default();
        if broken.iter().any(|number| bug.invariants.contains(number)) {
            found.runs = Some(1 + tally.tried as u64);
            return ControlFlow::Break(());
        }
        found.others.extend(broken);
        ControlFlow::Continue(())
    });
    Ok(found)
}

fn random_runs(bug: &Bug, from: u64, seeds: u64) -> Found {
    let begun = cpu_time();
    let mut others = Vec::new();
    for run in 1..=seeds {
        let broken = broken_invariants(&Case::from_seed(from + run, true, false).run());
        if broken.iter().any(|number| bug.invariants.contains(number)) {
            return Found { runs: Some(run), seconds: (cpu_time() - begun).as_secs_f64(), others };
        }
        others.extend(broken);
    }
    Found { runs: None, seconds: (cpu_time() - begun).as_secs_f64(), others }
}

/// Plants the bugs whose names are separated by commas, and removes all others.
pub(crate) fn plant(names: &str) -> Result<(), String> {
    let mut planted = Vec::new();
    for name in names.split(',') {
        planted.extend(bugs(Some(name))?.iter().map(|bug| bug.name));
    }
    gristmill_raft::plant(planted, world::wall_of_here);
    Ok(())
}

/// Measures one bug or all and prints a table. The exit code is 1 if the median campaign of a bug did not find it.
pub(crate) fn measure(options: &Options) -> Result<ExitCode, String> {
    let bugs = bugs(options.only.as_deref())?;
    println!("| bug | broken invariant | runs until found: median (all) | CPU seconds, median |");
    println!("|---|---|---|---|");
    let mut missed = false;

    for bug in &bugs {
        plant(bug.name)?;
        let found: Result<Vec<Found>, String> = std::thread::scope(|scope| {
            let start = |number| scope.spawn(move || campaign(bug, number, options.seeds));
            let threads: Vec<_> = (0..options.campaigns).map(start).collect();
            threads.into_iter().filter_map(|thread| thread.join().ok()).collect()
        });
        let mut found = found?;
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

    /// All bugs of scenarios, and one each in the log, the control plane and the masters that a few random runs find.
    /// This is one test, because bugs are planted in all threads.
    #[test]
    fn planted_bugs_are_found() {
        let quickly_found = ["VoteNotWritten", "AttemptIdsReused", "ClearedBeforeHistory"];
        for bug in bugs(None).unwrap() {
            if bug.scenario.is_some() || quickly_found.contains(&bug.name) {
                plant(bug.name).unwrap();
                assert!(campaign(&bug, 0, 50).unwrap().runs.is_some(), "{}", bug.name);
            }
        }
    }
}
