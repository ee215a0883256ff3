//! Repeats the experiments of the MapReduce paper (Dean and Ghemawat, "MapReduce: Simplified Data Processing on Large
//! Clusters", OSDI 2004, section 5) with the real scheduler on modelled machines.
//!
//! `control::Master` and `control::State` are the real code, and handle every poll, assignment, command and backup
//! task. Disks, links and processors are modelled (`model`). Racks and the page cache are left out. All reads are
//! local, as most were in the paper (section 3.4), although this scheduler does not optimise for locality. Parameters
//! that the paper does not give were fitted to its grep run and its normal sort run; the other two runs use them
//! unchanged.

mod estimate;
mod figures;
mod lead;
mod model;

use std::path::Path;
use std::time::Instant;

pub use estimate::{PlannedJob, estimate, size};
use model::TASK_SECONDS;
pub use model::{Kill, Machines, Rates, RunResult, Work, run};

/// Megabytes of input: 10^10 records of 100 bytes.
const INPUT: f64 = 1e6;
/// Map tasks, each of 64 MiB of input.
const MAPS: u32 = 15_000;
/// Reduce tasks of the sort.
const REDUCES: u32 = 4_000;
/// Number of workers that the paper's failure experiment kills, out of about 1,746.
const KILLED: u32 = 200;

/// The paper's machines. Values that the paper does not give were fitted to its results.
pub const MACHINES: Machines = Machines {
    count: 1_800,
    slots: 2,
    disk: 20.4,
    nic: 125.0,
    core: 18_750.0,
    map: 20.4,
    spill: 1.35,
    fetch: 2.0,
    sort: 10.0,
    write: 1.25,
    local: true,
    copies: 2,
    start: 69.0,
    ramp: 60.0,
    task: TASK_SECONDS,
    spread: 0.1,
    bad: 0.005,
    badness: 5.5,
};

/// One of the paper's runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Experiment {
    /// Section 5.2, Figure 2.
    Grep,
    /// Section 5.3, Figure 3 (a).
    Sort,
    /// Section 5.4, Figure 3 (b).
    NoBackups,
    /// Section 5.5, Figure 3 (c).
    Killed,
}

impl Experiment {
    pub(crate) const ALL: [Self; 4] = [Self::Grep, Self::Sort, Self::NoBackups, Self::Killed];

    /// File name of the experiment's figure, without the extension.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Grep => "figure-2-grep",
            Self::Sort => "figure-3a-sort",
            Self::NoBackups => "figure-3b-no-backups",
            Self::Killed => "figure-3c-killed",
        }
    }

    /// Running time in the paper, in seconds.
    pub(crate) fn published(self) -> f64 {
        match self {
            Self::Grep => 150.0,
            Self::Sort => 891.0,
            Self::NoBackups => 1_283.0,
            Self::Killed => 933.0,
        }
    }

    /// Whether parameters were fitted to this run.
    pub(crate) fn is_calibrated(self) -> bool {
        matches!(self, Self::Grep | Self::Sort)
    }

    fn work(self) -> Work {
        let sort = Work { input: INPUT, maps: MAPS, reduces: REDUCES, shuffled: 1.0, written: 1.0, backups: true };
        match self {
            // The paper's grep pattern occurs in 92,337 of the 10^10 records.
            Self::Grep => Work { reduces: 1, shuffled: 92_337.0 / 1e10, written: 92_337.0 / 1e10, ..sort },
            Self::Sort | Self::Killed => sort,
            Self::NoBackups => Work { backups: false, ..sort },
        }
    }

    /// Runs the experiment. [`Self::Killed`] kills workers after `killed_at` seconds; the others ignore it.
    pub(crate) fn run(self, machines: &Machines, killed_at: f64, seed: u64) -> RunResult {
        let kill = (self == Self::Killed).then_some(Kill { at: killed_at, workers: KILLED });
        run(machines, &self.work(), kill, seed)
    }
}

impl Machines {
    /// Sets one parameter, as in `disk=20`.
    ///
    /// # Errors
    /// A one-line message if the name or the number is invalid.
    pub fn set(&mut self, text: &str) -> Result<(), String> {
        let (name, number) = text.split_once('=').ok_or_else(|| format!("'{text}' is not NAME=NUMBER"))?;
        let number = number.parse::<f64>().ok().filter(|n| n.is_finite() && *n >= 0.0);
        let number = number.ok_or_else(|| format!("'{text}': the value must be a number of at least 0"))?;

        let Some((_, field, _)) = OPEN_PARAMETERS.iter().find(|(known, ..)| *known == name) else {
            let names = OPEN_PARAMETERS.map(|(name, ..)| name).join(", ");
            return Err(format!("unknown parameter '{name}'; choose one of {names}"));
        };
        *field(self) = number;
        Ok(())
    }
}

/// A parameter's name, an accessor for its field, and the factors by which its true value is assumed to differ at most,
/// downwards and upwards.
type OpenParameter = (&'static str, fn(&mut Machines) -> &mut f64, [f64; 2]);

/// The parameters that the paper does not give. A sweep varies each of them.
const OPEN_PARAMETERS: [OpenParameter; 13] = [
    ("start", |m| &mut m.start, [0.8, 1.2]),
    ("task", |m| &mut m.task, [0.0, 10.0]),
    ("core", |m| &mut m.core, [0.67, 1.33]),
    ("map", |m| &mut m.map, [0.9, 1.1]),
    ("disk", |m| &mut m.disk, [0.9, 1.1]),
    ("spill", |m| &mut m.spill, [0.75, 1.25]),
    ("fetch", |m| &mut m.fetch, [0.8, 1.25]),
    ("sort", |m| &mut m.sort, [0.5, 2.0]),
    ("write", |m| &mut m.write, [0.9, 1.1]),
    ("ramp", |m| &mut m.ramp, [0.7, 1.3]),
    ("spread", |m| &mut m.spread, [0.5, 2.0]),
    ("bad", |m| &mut m.bad, [0.5, 2.0]),
    ("badness", |m| &mut m.badness, [0.5, 2.0]),
];

/// Options of [`reproduce`].
#[derive(Debug, Clone)]
pub struct Request<'r> {
    pub machines: Machines,
    /// Seconds until workers are killed.
    pub killed_at: f64,
    /// Seed for the random differences between machines, such as their speed.
    pub seed: u64,
    /// Folder for the figures.
    pub out: Option<&'r Path>,
    /// Whether to also vary the seed and each parameter that the paper does not give, one at a time.
    pub sweep: bool,
}

/// Runs the paper's experiments, draws the figures, and prints the results beside the published ones.
///
/// # Errors
/// A one-line message if a figure cannot be written.
pub fn reproduce(request: &Request<'_>) -> Result<(), String> {
    println!(
        "{:?}; {KILLED} workers are killed after {} s; seed {}",
        request.machines, request.killed_at, request.seed
    );
    println!(
        "| run | published, s | ours, s | | maps done, s | fetched, s | peaks: read, shuffled, written, GB/s | second attempts | CPU, s |"
    );
    println!("|---|---|---|---|---|---|---|---|---|");
    let mut overhead = 0.0;

    for experiment in Experiment::ALL {
        let begun = Instant::now();
        let result = experiment.run(&request.machines, request.killed_at, request.seed);
        let peak = |rate: fn(&Rates) -> f64| result.rates.iter().map(rate).fold(0.0, f64::max) / 1000.0;
        println!(
            "| {} | {:.0} | {:.0} ({:+.0} %) | {} | {:.0} | {:.0} | {:.1}, {:.1}, {:.1} | {} | {:.1} |",
            experiment.name(),
            experiment.published(),
            result.total,
            (result.total / experiment.published() - 1.0) * 100.0,
            if experiment.is_calibrated() { "calibrated" } else { "predicted" },
            result.mapped,
            result.fetched,
            peak(|rates| rates.input),
            peak(|rates| rates.shuffle),
            peak(|rates| rates.output),
            result.again,
            begun.elapsed().as_secs_f64()
        );
        if let Some(out) = request.out {
            figures::draw(out, experiment, &result)?;
        }
        if experiment == Experiment::Sort {
            overhead = overhead_share(&request.machines, &experiment.work(), result.total);
        }
    }

    println!("\nTasks, segments and requests take {:.2} % of the time of all slots in the sort.", overhead * 100.0);
    if request.sweep {
        sweep(request);
    }
    Ok(())
}

/// The fraction of all slot time that is spent on overhead, in a run of this many seconds.
fn overhead_share(machines: &Machines, work: &Work, seconds: f64) -> f64 {
    let (map_overhead, reduce_overhead) = work.overhead(machines);
    let overhead = f64::from(work.maps) * map_overhead + f64::from(work.reduces) * reduce_overhead;
    overhead / (seconds * f64::from(machines.count * machines.slots))
}

/// The arguments of one run of a sweep.
#[derive(Clone, Copy)]
struct Variant {
    machines: Machines,
    killed_at: f64,
    seed: u64,
}

/// The lowest and the highest of no values.
const EMPTY_RANGE: (f64, f64) = (f64::MAX, 0.0);

/// Runs all variants in parallel. Returns the shortest and the longest total time.
fn range_of_totals(experiment: Experiment, variants: &[Variant]) -> (f64, f64) {
    let total = |variant: &Variant| experiment.run(&variant.machines, variant.killed_at, variant.seed).total;
    let totals: Vec<f64> = std::thread::scope(|scope| {
        let threads: Vec<_> = variants.iter().map(|variant| scope.spawn(move || total(variant))).collect();
        threads.into_iter().filter_map(|thread| thread.join().ok()).collect()
    });
    totals.into_iter().fold(EMPTY_RANGE, |(low, high), total| (low.min(total), high.max(total)))
}

/// Prints the range of each run's total time while one parameter varies.
fn sweep(request: &Request<'_>) {
    println!("\n| varied | from, to | grep, s | sort, s | no backups, s | killed, s |");
    println!("|---|---|---|---|---|---|");
    let mut overall = [EMPTY_RANGE; 4];
    let mut row = |parameter: &str, variation: String, variants: &[Variant]| {
        let ranges = Experiment::ALL.map(|experiment| range_of_totals(experiment, variants));
        let cells = ranges.map(|(low, high)| format!("{low:.0} to {high:.0}"));
        println!("| {parameter} | {variation} | {} |", cells.join(" | "));

        for ((overall_low, overall_high), (low, high)) in overall.iter_mut().zip(ranges) {
            *overall_low = overall_low.min(low);
            *overall_high = overall_high.max(high);
        }
    };

    let Request { machines, killed_at, seed, .. } = *request;
    let usual = Variant { machines, killed_at, seed };
    let seeds: Vec<_> = (1..5).map(|offset| Variant { seed: seed + offset, ..usual }).collect();
    row("seed", "four others".into(), &seeds);
    let times = [0.7, 1.3].map(|factor| Variant { killed_at: killed_at * factor, ..usual });
    row("time of the kill", "0.7, 1.3 times".into(), &times);

    for (name, field, factors) in OPEN_PARAMETERS {
        let variants = factors.map(|factor| {
            let mut variant = usual;
            *field(&mut variant.machines) *= factor;
            variant
        });
        row(name, format!("{}, {} times", factors[0], factors[1]), &variants);
    }

    let cells = overall.map(|(low, high)| format!("{low:.0} to {high:.0}"));
    println!("| all | | {} |", cells.join(" | "));
}

#[cfg(test)]
mod tests;
