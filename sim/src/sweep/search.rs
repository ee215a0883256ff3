//! Runs the sweeps of many scenarios on several threads. The order is shuffled, so that a search which is stopped early
//! has tried a fair share of each.

use std::ops::ControlFlow;
use std::sync::Mutex;

use gristmill_engine::sync::lock;
use rand_pcg::Pcg64Mcg;

use super::{Run, Scenario, Strike};
use crate::parallel;
use crate::random::{Stream, below, stream};

/// A search for failures in the sweeps of some scenarios.
#[derive(Clone)]
pub struct Search {
    pub scenarios: Vec<Scenario>,
    /// Determines the timing of all runs.
    pub seed: u64,
    /// Determines the order of the runs, and the second fault of each pair.
    pub order: u64,
    /// Adds a second fault to each run, at a random later operation.
    pub has_pairs: bool,
    pub threads: usize,
}

/// A run that broke an invariant.
#[derive(Debug, Clone)]
pub struct Failed {
    pub scenario: &'static str,
    pub strikes: Vec<Strike>,
    pub run: Run,
}

/// How far a search has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    /// The number of single faults in all scenarios.
    pub faults: usize,
    /// How many of them were tried.
    pub tried: usize,
    pub failed: usize,
}

impl Search {
    /// A search of all single faults, on all cores.
    pub fn new(scenarios: Vec<Scenario>) -> Self {
        Self { scenarios, seed: 0, order: 0, has_pairs: false, threads: parallel::cores() }
    }

    /// Runs the search. After each fault that it tries, and for a scenario that fails without any, it calls `report`
    /// with the tally and the failure, if there was one. `report` can stop the search.
    pub fn run(&self, report: impl FnMut(Tally, Option<Failed>) -> ControlFlow<()> + Send) -> Tally {
        let progress = Mutex::new((Tally::default(), report));
        let record = |tried: usize, failed: Option<Failed>| {
            let (tally, report) = &mut *lock(&progress);
            tally.tried += tried;
            tally.failed += usize::from(failed.is_some());
            report(*tally, failed)
        };

        let mut faults = Vec::new();
        for (scenario, run) in self.scenarios.iter().zip(self.runs_without_faults()) {
            if !run.has_failed() {
                faults.extend(run.strikes().map(|strike| (scenario, strike)));
                continue;
            }

            let failed = Failed { scenario: scenario.name(), strikes: Vec::new(), run };
            if record(0, Some(failed)).is_break() {
                return lock(&progress).0;
            }
        }

        shuffle(&mut faults, &mut stream(self.order, Stream::Sweep, 0));
        lock(&progress).0.faults = faults.len();
        parallel::visit(faults.into_iter(), self.threads, |(scenario, strike)| {
            record(1, self.try_fault(scenario, strike))
        });
        lock(&progress).0
    }

    /// The run of each scenario without faults, in the order of the scenarios.
    pub fn runs_without_faults(&self) -> Vec<Run> {
        let runs = Mutex::new(Vec::new());
        parallel::visit(self.scenarios.iter().enumerate(), self.threads, |(position, scenario)| {
            let run = scenario.run(self.seed, &[]);
            lock(&runs).push((position, run));
            ControlFlow::Continue(())
        });

        let mut runs = std::mem::take(&mut *lock(&runs));
        runs.sort_by_key(|(position, _)| *position);
        runs.into_iter().map(|(_, run)| run).collect()
    }

    fn try_fault(&self, scenario: &Scenario, first: Strike) -> Option<Failed> {
        let mut strikes = vec![first];
        let mut run = scenario.run(self.seed, &strikes);

        // The second fault is drawn from the run of the first, so that it can hit the recovery from the first.
        if self.has_pairs && !run.has_failed() {
            let mut later: Vec<Strike> = run.strikes().filter(|second| second.operation > first.operation).collect();
            let number = ((first.operation as u64) << 8) | first.mishap as u64;
            shuffle(&mut later, &mut stream(self.order, Stream::Sweep, 1 + number));
            strikes.push(later.pop()?);
            run = scenario.run(self.seed, &strikes);
        }

        if !run.has_failed() {
            return None;
        }
        Some(Failed { scenario: scenario.name(), strikes, run })
    }
}

/// Fisher and Yates' shuffle. That of `rand` may change between its releases.
fn shuffle<T>(items: &mut [T], random: &mut Pcg64Mcg) {
    for last in (1..items.len()).rev() {
        let other = below(random, last as u64 + 1) as usize;
        items.swap(last, other);
    }
}
