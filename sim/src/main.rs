//! `gristmill-sim`: runs simulated clusters, checks invariants, and saves, shrinks and explains the runs that break
//! one.

mod sweep_command;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use clap::{Parser, Subcommand};
use gristmill_sim::case::{Case, broken_invariants};
use gristmill_sim::marks::Reached;
use gristmill_sim::paper;
use gristmill_sim::run::Outcome;
use serde::{Deserialize, Serialize};

#[derive(Parser)]
#[command(name = "gristmill-sim", about = "Run whole clusters in a simulation, with faults", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run one or more seeds and print the hash of each trace
    Run {
        /// Seed of the first run
        #[arg(long)]
        seed: u64,
        /// Number of consecutive seeds to run
        #[arg(long, value_name = "N", default_value_t = 1, conflicts_with = "save")]
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        count: u64,
        /// Use the plan of this case instead of the one that the seed generates
        #[arg(long, value_name = "FILE")]
        plan: Option<PathBuf>,
        /// Give each run about a third of all kinds of faults
        #[arg(long)]
        swarm: bool,
        /// Give each run three masters, eight workers and 20 simulated seconds of faults
        #[arg(long)]
        large: bool,
        /// Save the run as a case
        #[arg(long, value_name = "FILE")]
        save: Option<PathBuf>,
    },
    /// Run many seeds and save the cases that fail
    Campaign(Campaign),
    /// Run small scenarios again and again, with each possible fault at each of their operations
    Sweep(sweep_command::Options),
    /// Run a large cluster with faults, and print the processor time of its leader
    Scale {
        /// Number of workers, with two slots each; 1,000 take about 8 minutes and 4 GiB
        #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
        workers: u32,
        /// Number of map tasks in all 20 jobs; default: 100 for each worker
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(20..=MAX_TASKS as i64))]
        tasks: Option<u32>,
        /// Chooses the faults
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Run a case again
    Replay {
        /// File of the case
        file: PathBuf,
    },
    /// Remove faults, jobs and machines from a case as long as it still breaks one of the same invariants
    Shrink {
        /// File of the case
        file: PathBuf,
        /// File for the smaller case; default: NAME.small.json beside the case
        #[arg(long, short, value_name = "FILE")]
        output: Option<PathBuf>,
        /// Stop after this time
        #[arg(long, value_name = "N", default_value_t = 2.0)]
        minutes: f64,
    },
    /// Run the MapReduce paper's experiments with the real scheduler on modelled machines
    Paper(Paper),
    /// Estimate how long a job takes on a cluster, how much data it moves, and what a failure costs
    Plan(Plan),
    /// Run a case and print its events: leaders, faults, and the fate of each job
    Explain {
        /// File of the case
        file: PathBuf,
    },
}

#[derive(clap::Args)]
struct Paper {
    /// Folder for the figures
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Seed for the differences between machines
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Seconds until 200 workers are killed, in the run with killed workers
    #[arg(long, value_name = "S", default_value_t = 300.0)]
    killed_at: f64,
    /// Also vary the seed and each parameter that the paper leaves open, and print the ranges of the results
    #[arg(long)]
    sweep: bool,
    /// Set a parameter of the machines, such as disk=20; can be repeated
    #[arg(long, value_name = "NAME=NUMBER")]
    set: Vec<String>,
}

#[derive(clap::Args)]
struct Plan {
    /// Size of the input, such as 10TB or 500GiB
    #[arg(long, value_parser = gristmill_sim::paper::size)]
    input: u64,
    /// Number of machines
    #[arg(long)]
    workers: u32,
    /// App: wordcount, grep or sort
    #[arg(long)]
    app: String,
    /// Tasks that a machine runs at the same time
    #[arg(long, default_value_t = 8)]
    slots: u32,
    /// Number of reduce tasks; 0: one per slot
    #[arg(long, default_value_t = 0)]
    reducers: u32,
    /// Input per map task
    #[arg(long, value_parser = gristmill_sim::paper::size, default_value = "64MiB")]
    split: u64,
    /// Bandwidth of a machine's link, in Gb/s
    #[arg(long, default_value_t = 10.0)]
    nic: f64,
    /// Disk bandwidth of a machine for reads and writes together, in MB/s
    #[arg(long, default_value_t = 1000.0)]
    disk: f64,
    /// Map speed of a slot, in MB/s; 0: default of the app
    #[arg(long, value_name = "MB/S", default_value_t = 0.0)]
    map_speed: f64,
}

#[derive(clap::Args)]
struct Campaign {
    /// Number of runs
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// Seed of the first run
    #[arg(long, value_name = "SEED", default_value_t = 0)]
    from: u64,
    /// Start no run after this time
    #[arg(long, value_name = "N")]
    minutes: Option<f64>,
    /// Give each run about a third of all kinds of faults
    #[arg(long)]
    swarm: bool,
    /// Give each run three masters, eight workers and 20 simulated seconds of faults
    #[arg(long)]
    large: bool,
    /// Skip the seeds that have no job with steps: two of three
    #[arg(long)]
    steps: bool,
    /// Concurrent runs
    #[arg(long, value_name = "N", default_value_t = std::thread::available_parallelism().map_or(1, usize::from))]
    threads: usize,
    /// Folder for cases that fail
    #[arg(long, value_name = "DIR", default_value = "sim-failures")]
    keep: PathBuf,
    /// Save the progress in this file, and continue from it if it exists
    #[arg(long, value_name = "FILE")]
    resume: Option<PathBuf>,
}

/// Progress of a campaign, saved for `--resume`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Progress {
    /// The next seed.
    next: u64,
    runs: u64,
    failed: u64,
    simulated_seconds: f64,
    cpu_seconds: f64,
    /// How many runs reached each mark.
    #[serde(default)]
    reached: Reached,
}

/// A campaign with at least this many runs fails if it never reached some mark.
const RUNS_FOR_ALL_MARKS: u64 = 5_000;

/// Maximum number of map tasks of `scale`. Beyond 20,000 tasks in one job, the engine would make the tasks larger.
const MAX_TASKS: u32 = 400_000;

fn summary(seed: u64, outcome: &Outcome) -> String {
    let (jobs, completed) = outcome.jobs;
    let mut text = format!(
        "seed {seed}: trace {:016x}, {:.1} simulated seconds, {completed} of {jobs} jobs completed, {} restarts",
        outcome.hash,
        outcome.time.as_secs_f64(),
        outcome.restarts,
    );
    for violation in &outcome.violations {
        text += &format!("\n  invariant {}: {}", violation.invariant, violation.what);
    }
    text
}

/// Command that repeats this run.
fn repeat_command(case: &Case) -> String {
    let swarm = if case.swarm { " --swarm" } else { "" };
    let large = if case.large { " --large" } else { "" };
    format!("gristmill-sim run --seed {}{swarm}{large}", case.seed)
}

/// Exit code 1 if an invariant was broken.
fn exit_code(outcome: &Outcome) -> ExitCode {
    if outcome.violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// CPU time of this thread.
fn cpu_time() -> Duration {
    time_of(rustix::time::ClockId::ThreadCPUTime)
}

fn time_of(clock: rustix::time::ClockId) -> Duration {
    let time = rustix::time::clock_gettime(clock);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}

/// Saves a case that broke an invariant in `folder`, and prints how to repeat it.
fn save_failure(mut case: Case, outcome: &Outcome, folder: &Path) -> Result<(), String> {
    case.invariants = broken_invariants(outcome);
    std::fs::create_dir_all(folder).map_err(|e| format!("cannot create folder {}: {e}", folder.display()))?;
    let file = folder.join(format!("{}.json", case.seed));
    case.write(&file)?;

    println!(
        "{}\n  repeat it with: {}\n  saved as {}",
        summary(case.seed, outcome),
        repeat_command(&case),
        file.display()
    );
    Ok(())
}

fn save_progress(progress: &Progress, file: &Path) -> Result<(), String> {
    let text = serde_json::to_string_pretty(progress).map_err(|e| e.to_string())?;

    // Replace the file by renaming, so that killing the campaign never leaves it half written.
    let new = file.with_extension("new");
    let cannot_write = |e: std::io::Error| format!("cannot write {}: {e}", file.display());
    std::fs::write(&new, text).map_err(cannot_write)?;
    std::fs::rename(&new, file).map_err(cannot_write)
}

fn campaign(args: &Campaign) -> Result<ExitCode, String> {
    let before: Progress = match &args.resume {
        Some(file) if file.exists() => {
            let read = std::fs::read(file).map_err(|e| format!("cannot read {}: {e}", file.display()))?;
            serde_json::from_slice(&read)
                .map_err(|e| format!("{} is not the progress of a campaign: {e}", file.display()))?
        }
        _ => Progress { next: args.from, ..Progress::default() },
    };

    let begun = Instant::now();
    let last = before.next.saturating_add(args.seeds);
    let until = args.minutes.map(|minutes| begun + Duration::from_secs_f64(minutes.max(0.0) * 60.0));
    let next = AtomicU64::new(before.next);
    let progress = Mutex::new(before);
    let has_failures = AtomicBool::new(false);
    let work = || -> Result<(), String> {
        loop {
            if until.is_some_and(|until| Instant::now() >= until) {
                return Ok(());
            }

            let seed = next.fetch_add(1, Relaxed);
            if seed >= last {
                return Ok(());
            }

            let case = Case::from_seed(seed, args.swarm, args.large);
            let begun = cpu_time();
            if args.steps && !case.plan.steps {
                continue;
            }

            let outcome = case.run();
            let mut progress = progress.lock().map_err(|e| e.to_string())?;
            progress.next = progress.next.max(seed + 1);
            progress.runs += 1;
            progress.simulated_seconds += outcome.time.as_secs_f64();
            progress.cpu_seconds += (cpu_time() - begun).as_secs_f64();
            progress.reached.add(outcome.marks.iter().copied());
            if !outcome.violations.is_empty() {
                has_failures.store(true, Relaxed);
                progress.failed += 1;
                save_failure(case, &outcome, &args.keep)?;
            }

            if let Some(file) = &args.resume {
                save_progress(&progress, file)?;
            }
        }
    };

    let ended: Vec<Result<(), String>> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..args.threads.max(1)).map(|_| scope.spawn(work)).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|_| Err("the simulator panicked".into())))
            .collect()
    });
    ended.into_iter().collect::<Result<(), String>>()?;
    let Progress { next, runs, failed, simulated_seconds, cpu_seconds, reached } =
        progress.into_inner().map_err(|e| e.to_string())?;
    println!(
        "{runs} runs up to seed {}, {failed} failed; {:.2} simulated hours in {cpu_seconds:.0} CPU seconds, {:.1} runs per CPU second",
        next.saturating_sub(1),
        simulated_seconds / 3600.0,
        runs as f64 / cpu_seconds.max(1e-9),
    );
    let unreached = reached.unreached();
    if let Some((mark, runs)) = reached.rarest() {
        println!("marks never reached: {unreached:?}; rarest mark: '{mark}', in {runs} runs");
    }

    let lacks_coverage = runs >= RUNS_FOR_ALL_MARKS && !unreached.is_empty();
    if has_failures.into_inner() || lacks_coverage { Ok(ExitCode::FAILURE) } else { Ok(ExitCode::SUCCESS) }
}

fn scale(seed: u64, workers: u32, tasks: u32) -> ExitCode {
    let (outcome, leader) = gristmill_sim::scale::run(seed, workers, tasks, cpu_time);
    println!("{}", summary(seed, &outcome));
    println!(
        "{workers} workers, {tasks} map tasks: {:.1?} of CPU time, {leader:.1?} of it in the leader, {:.0?} for each task",
        cpu_time(),
        leader / tasks
    );
    exit_code(&outcome)
}

fn shrink(file: &Path, output: Option<PathBuf>, minutes: f64) -> Result<ExitCode, String> {
    let until = Instant::now() + Duration::from_secs_f64(minutes.max(0.0) * 60.0);
    let case = Case::read(file)?;
    let mut runs = 0;
    let mut is_out_of_time = false;
    let small = case.shrink(|faults| {
        runs += 1;
        eprint!("\r{runs} runs, {faults} faults left ");
        let _ = std::io::stderr().flush();
        is_out_of_time = Instant::now() >= until;
        !is_out_of_time
    })?;

    eprintln!();
    let output = output.unwrap_or_else(|| file.with_extension("small.json"));
    small.write(&output)?;
    println!("{} faults instead of {}: {}", small.plan.faults.len(), case.plan.faults.len(), output.display());
    if is_out_of_time {
        println!("the time ran out; go on with: gristmill-sim shrink {0} --output {0}", output.display());
    }
    Ok(ExitCode::SUCCESS)
}

fn explain(file: &Path) -> Result<ExitCode, String> {
    let case = Case::read(file)?;
    let outcome = case.run();
    let plan = &case.plan;
    println!(
        "{} masters, {} workers with {} slots each, {} users with {} jobs each; outputs are published by {}",
        plan.masters,
        plan.workers,
        plan.slots,
        plan.users,
        plan.jobs,
        if plan.copies { "copying" } else { "renaming" }
    );
    for event in &outcome.events {
        println!("{event}");
    }

    println!("{}", summary(case.seed, &outcome));
    Ok(exit_code(&outcome))
}

fn paper(args: &Paper) -> Result<ExitCode, String> {
    let mut machines = paper::MACHINES;
    for set in &args.set {
        machines.set(set)?;
    }
    let Paper { seed, killed_at, sweep, .. } = *args;
    paper::reproduce(&paper::Request { machines, killed_at, seed, out: args.out.as_deref(), sweep })?;
    Ok(ExitCode::SUCCESS)
}

fn estimate(args: Plan) -> Result<ExitCode, String> {
    let Plan { input, workers, app, slots, reducers, split, nic: nic_gbps, disk: disk_mbps, map_speed: map_mbps } =
        args;
    paper::estimate(&paper::PlannedJob { input, workers, slots, app, reducers, split, nic_gbps, disk_mbps, map_mbps })?;
    Ok(ExitCode::SUCCESS)
}

fn run_seeds(
    seeds: std::ops::Range<u64>,
    plan: Option<&Path>,
    swarm: bool,
    large: bool,
    save: Option<&Path>,
) -> Result<ExitCode, String> {
    let mut code = ExitCode::SUCCESS;
    for seed in seeds {
        let mut case = Case::from_seed(seed, swarm, large);
        if let Some(file) = plan {
            case.plan = Case::read(file)?.plan;
        }

        let outcome = case.run();
        println!("{}", summary(seed, &outcome));
        if !outcome.violations.is_empty() {
            code = ExitCode::FAILURE;
        }

        if let Some(file) = save {
            case.invariants = broken_invariants(&outcome);
            case.write(file)?;
        }
    }
    Ok(code)
}

fn main() -> ExitCode {
    // Print nothing on a panic. Panics of nodes are reported with their run, and panics of the simulator itself are
    // reported where they are caught.
    std::panic::set_hook(Box::new(|_| {}));
    let cli = Cli::parse();
    let done = match cli.command {
        Command::Run { seed, count, plan, swarm, large, save } => {
            let seeds = seed..seed.saturating_add(count);
            run_seeds(seeds, plan.as_deref(), swarm, large, save.as_deref())
        }
        Command::Campaign(args) => campaign(&args),
        Command::Sweep(options) => sweep_command::run(&options),
        Command::Scale { workers, tasks, seed } => {
            let default_tasks = MAX_TASKS.min(100 * workers);
            Ok(scale(seed, workers, tasks.unwrap_or(default_tasks)))
        }
        Command::Replay { file } => Case::read(&file).map(|case| {
            let outcome = case.run();
            println!("{}", summary(case.seed, &outcome));
            exit_code(&outcome)
        }),
        Command::Shrink { file, output, minutes } => shrink(&file, output, minutes),
        Command::Explain { file } => explain(&file),
        Command::Paper(args) => paper(&args),
        Command::Plan(args) => estimate(args),
    };

    done.unwrap_or_else(|e: String| {
        eprintln!("gristmill-sim: {e}");
        ExitCode::from(2)
    })
}
