//! Measures a cluster: small jobs, and the master's load in a large job. Prints figures,
//! and asserts only that the jobs complete. Real measurements (`benches/README.md`) need a text in `GRISTMILL_TEXT`,
//! and a release build in `GRISTMILL_PROGRAM`. Without them everything runs once with little
//! data, so that this code keeps working.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use super::nodes::{Cluster, Node, texts};
use crate::program::{Folder, long, until};

/// Numbers of jobs and tasks in the measurements.
struct Scale {
    /// Duration of the measurement of small jobs, and number of concurrent jobs in it.
    small_jobs: (Duration, usize),
    /// Map tasks of the large job, of 1 MiB each.
    tasks: u64,
}

const MEASURED: Scale = Scale { small_jobs: (Duration::from_secs(60), 4), tasks: 10_000 };
const SMALL: Scale = Scale { small_jobs: (Duration::from_millis(500), 2), tasks: 50 };

fn named_text() -> Option<PathBuf> {
    std::env::var_os("GRISTMILL_TEXT").map(PathBuf::from)
}

fn scale() -> Scale {
    if named_text().is_some() { MEASURED } else { SMALL }
}

/// Starts a master, and workers with one slot each. The folder may contain a store, but no data of nodes.
fn cluster(folder: Folder, workers: usize) -> Cluster {
    let mut cluster = Cluster::on(folder, None, 1, 0);
    let master = cluster.masters[0].address.clone();
    for n in 1..=workers {
        let arguments = format!("--masters {master} --name w{n} --slots 1");
        cluster.workers.push(Node::worker(&cluster.folder, &format!("w{n}"), &arguments));
    }
    cluster
}

/// Runs the program, which must succeed, and returns the seconds that it took.
fn seconds(folder: &Folder, arguments: &str) -> f64 {
    let begun = Instant::now();
    let ended = folder.run(arguments);
    assert_eq!(ended.code, Some(0), "{arguments}: {ended:?}");
    begun.elapsed().as_secs_f64()
}

/// Puts a text into the store several times: the file that `GRISTMILL_TEXT` names, or a small text of a few words.
pub(crate) fn text(folder: &Folder, times: usize) {
    let Some(named) = named_text() else {
        return texts(folder, times * 1_000);
    };
    fs::create_dir_all(folder.path().join("store/books")).unwrap();
    for n in 0..times {
        let there = folder.path().join(format!("store/books/{n}.txt"));
        fs::hard_link(&named, &there).or_else(|_| fs::copy(&named, &there).map(drop)).unwrap();
    }
}

#[test]
fn measure_small_jobs() {
    let folder = Folder::new();
    folder.file("store/small", "the mill grinds the corn\n");
    let cluster = cluster(folder, 2);
    let (folder, at) = (&cluster.folder, &cluster.masters[0].address);
    let Scale { small_jobs, .. } = scale();
    let (begun, next) = (Instant::now(), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        for _ in 0..small_jobs.1 {
            scope.spawn(|| {
                while begun.elapsed() < small_jobs.0 {
                    let n = next.fetch_add(1, Relaxed);
                    seconds(folder, &format!("submit wordcount small --at {at} -o out/small-{n}"));
                }
            });
        }
    });
    let minutes = begun.elapsed().as_secs_f64() / 60.0;
    println!("small jobs, {} at a time: {:.0} a minute", small_jobs.1, next.into_inner() as f64 / minutes);
}

/// CPU time of a process in seconds, and its peak memory in MiB.
fn used(process: &Node) -> (f64, u64) {
    let of = |file: &str| {
        let path = Path::new("/proc").join(process.pid().as_raw_nonzero().to_string()).join(file);
        fs::read_to_string(path).unwrap()
    };
    let stat = of("stat");
    // proc_pid_stat(5): fields 14 and 15, in hundredths of a second on Linux.
    let fields: Vec<&str> = stat.rsplit_once(')').unwrap().1.split_whitespace().collect();
    let ticks: u64 = fields[11..=12].iter().map(|ticks| ticks.parse::<u64>().unwrap()).sum();
    let status = of("status");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    (ticks as f64 / 100.0, peak.trim().trim_end_matches(" kB").parse::<u64>().unwrap() >> 10)
}

#[test]
fn measure_the_master_with_many_tasks() {
    let folder = Folder::new();
    // A sparse file, which workers read at almost no cost.
    let zeros = File::create(folder.file("store/zeros", "")).unwrap();
    let number = scale().tasks;
    zeros.set_len(number << 20).unwrap();
    let cluster = cluster(folder, 2);
    let master = &cluster.masters[0];
    let (before, begun) = (used(master).0, Instant::now());
    let job = format!(
        "submit distinct zeros --input-format fixed:1024 --map-task-size 1MiB --reducers 4 --at {} -o out",
        master.address
    );
    seconds(&cluster.folder, &job);
    let (seconds, (after, peak)) = (begun.elapsed().as_secs_f64(), used(master));
    let tasks = number as f64;
    println!(
        "{number} tasks in {seconds:.1} s, {:.0} a second: the master used at most {peak} MiB and {:.2} s of CPU time, {:.1} % of a core for each 100 tasks a second",
        tasks / seconds,
        after - before,
        100.0 * (after - before) / (tasks / 100.0)
    );
}

/// Three masters with the default timeouts. With `GRISTMILL_LONG=1`, idles for a minute and kills the leader 100 times.
#[test]
#[ignore = "slow"]
fn measure_idle_masters_and_the_loss_of_their_leader() {
    let mut cluster = Cluster::on(Folder::timed("lease=10000"), None, 3, 1);
    let (idle, kills) = if long() { (60, 100) } else { (1, 2) };
    let cpu = |cluster: &Cluster| Vec::from_iter(cluster.masters.iter().map(|master| used(master).0));
    let before = cpu(&cluster);
    std::thread::sleep(Duration::from_secs(idle));
    let shares = cpu(&cluster).into_iter().zip(before).map(|(after, before)| (after - before) * 100.0 / idle as f64);
    println!("idle masters, in percent of a core: {:.2?}", Vec::from_iter(shares));
    let mut times = Vec::new();
    for round in 0..kills {
        let status: serde_json::Value = serde_json::from_str(&cluster.ask("cluster status -o json").out).unwrap();
        let leads = |master: &Node| {
            let is_it = |one: &serde_json::Value| one["role"] == "leader" && one["address"] == *master.address;
            status["masters"].as_array().unwrap().iter().any(is_it)
        };
        let Some(leader) = cluster.masters.iter().position(leads) else { continue };
        cluster.masters[leader].kill();
        let (killed, at) = (Instant::now(), &cluster.masters[(leader + 1) % 3].address);
        let write = format!("role put role-{} jobs.read --at {at}", round % 10);
        until("a write", || cluster.folder.run(&write).code == Some(0));
        times.push(killed.elapsed());
        cluster.masters[leader].begin(cluster.folder.path());
    }
    times.sort();
    let [p50, p99] = [50, 99].map(|percent| times.get((times.len() * percent).div_ceil(100).saturating_sub(1)));
    println!("{} leaders killed: the next write after {p50:.2?} (p50), {p99:.2?} (p99)", times.len());
}
