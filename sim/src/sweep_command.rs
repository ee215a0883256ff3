//! `gristmill-sim sweep`: searches the scenarios for failures, lists their operations, or repeats one run.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::process::ExitCode;
use std::time::Duration;

use gristmill_sim::sweep::{Failed, Run, Scenario, Search, Strike, Tally, scenarios};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Scenarios to sweep; default: all
    #[arg(value_name = "SCENARIO")]
    names: Vec<String>,
    /// List the scenarios, or the operations of those that are named
    #[arg(long, conflicts_with = "at")]
    list: bool,
    /// Run one scenario with this fault, such as 37:crash, and print what happens; can be repeated
    #[arg(long, value_name = "OPERATION:MISHAP")]
    at: Vec<Strike>,
    /// Run one scenario without faults, and print what happens
    #[arg(long, conflicts_with_all = ["at", "list"])]
    no_faults: bool,
    /// Add a second fault to each run, at a random later operation
    #[arg(long, conflicts_with = "at")]
    pairs: bool,
    /// Start no run after this much processor time
    #[arg(long, value_name = "N")]
    minutes: Option<f64>,
    /// Start no run after the first failure
    #[arg(long)]
    fail_fast: bool,
    /// Chooses the order of the runs, and the second fault of each pair
    #[arg(long, value_name = "SEED", default_value_t = 0)]
    order: u64,
    /// Chooses the timing of all runs
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Concurrent runs; default: one for each core
    #[arg(long, value_name = "N")]
    threads: Option<usize>,
}

pub(crate) fn run(options: &Options) -> Result<ExitCode, String> {
    let mut search = Search::new(scenarios_named(&options.names)?);
    search.seed = options.seed;
    search.order = options.order;
    search.has_pairs = options.pairs;
    search.threads = options.threads.unwrap_or(search.threads);

    if options.list {
        list(&search, options.names.is_empty());
        return Ok(ExitCode::SUCCESS);
    }
    if options.no_faults || !options.at.is_empty() {
        let [scenario] = &search.scenarios[..] else { return Err("name one scenario to run".into()) };
        return explain(scenario, options.seed, &options.at);
    }
    Ok(sweep(&search, options))
}

/// The scenarios with these names; all of them if there is no name.
pub(crate) fn scenarios_named(names: &[String]) -> Result<Vec<Scenario>, String> {
    let mut all = scenarios();
    let known: Vec<&str> = all.iter().map(Scenario::name).collect();
    if let Some(name) = names.iter().find(|name| !known.contains(&name.as_str())) {
        return Err(format!("unknown scenario '{name}'; choose from {}", known.join(", ")));
    }

    all.retain(|scenario| names.is_empty() || names.iter().any(|name| name == scenario.name()));
    Ok(all)
}

fn list(search: &Search, is_brief: bool) {
    for (scenario, run) in search.scenarios.iter().zip(search.runs_without_faults()) {
        println!("{}: {} operations, {} faults", scenario.name(), run.operations.len(), run.strikes().count());
        if is_brief {
            continue;
        }

        for (number, operation) in run.operations.iter().enumerate() {
            let mishaps: Vec<String> = operation.mishaps.iter().map(ToString::to_string).collect();
            println!("{number:5} {} ({})", operation.what, mishaps.join(", "));
        }
    }
}

fn explain(scenario: &Scenario, seed: u64, strikes: &[Strike]) -> Result<ExitCode, String> {
    let run = scenario.run(seed, strikes);
    if let Some(strike) = strikes.iter().find(|strike| !run.strikes().any(|possible| possible == **strike)) {
        let name = scenario.name();
        return Err(format!("the run has no fault {strike}; see `gristmill-sim sweep {name} --list --seed {seed}`"));
    }

    for event in &run.outcome.events {
        println!("{event}");
    }
    println!("{}", super::summary(seed, &run.outcome));
    Ok(super::exit_code(&run.outcome))
}

fn sweep(search: &Search, options: &Options) -> ExitCode {
    let budget = options.minutes.and_then(|minutes| Duration::try_from_secs_f64(minutes.max(0.0) * 60.0).ok());
    let mut printed = BTreeSet::new();

    let Tally { faults, tried, failed, .. } = search.run(|tally, failure| {
        if let Some(failure) = failure
            && printed.insert(kind_of(&failure))
        {
            print_failure(&failure, options.seed);
        }

        let is_out_of_time = budget.is_some_and(|budget| processor_time() >= budget);
        let has_failed_fast = options.fail_fast && tally.failed > 0;
        if is_out_of_time || has_failed_fast { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });

    let seconds = processor_time().as_secs();
    let pairs = if options.pairs { ", each with a second one," } else { "" };
    let scenarios = search.scenarios.len();
    println!(
        "tried {tried} of {faults} faults in {scenarios} scenarios{pairs} in {seconds} CPU seconds; {failed} failed"
    );
    if failed > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Only one failure is printed for each scenario, kind of last fault, and first broken invariant.
fn kind_of(Failed { scenario, strikes, run, .. }: &Failed) -> impl Ord + use<> {
    let mishap = strikes.last().map(|strike| strike.mishap);
    let invariant = run.outcome.violations.first().map(|violation| violation.invariant);
    (*scenario, mishap, invariant)
}

fn print_failure(Failed { scenario, strikes, run, .. }: &Failed, seed: u64) {
    let Run { outcome, operations, .. } = run;
    println!("scenario {scenario} fails");

    let mut command = format!("gristmill-sim sweep {scenario} --seed {seed}");
    for strike in strikes {
        println!("  {} as {}", strike.mishap, operations[strike.operation].what);
        command += &format!(" --at {strike}");
    }
    if strikes.is_empty() {
        command += " --no-faults";
    }

    for violation in &outcome.violations {
        println!("  invariant {}: {}", violation.invariant, violation.what);
    }
    println!("  see what happens with: {command}");
}

/// Processor time of all threads.
fn processor_time() -> Duration {
    super::time_of(rustix::time::ClockId::ProcessCPUTime)
}
