//! Measures what a slow worker costs a job, with and without backup attempts. Prints figures, and asserts only that the
//! jobs complete. As in `figures`, real measurements need a text in `GRISTMILL_TEXT`, whose words are counted ten
//! times.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::cluster::figures::text;
use crate::cluster::nodes::Cluster;

/// Longest duration of a job.
const PATIENCE: Duration = Duration::from_secs(600);
/// Run time of the slow worker between two pauses: a twentieth of the whole time.
const RUNS: Duration = Duration::from_millis(5);
/// Duration of each pause of the slow worker.
const STOPS: Duration = Duration::from_millis(95);

/// Pauses a process most of the time.
struct Slow {
    over: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Slow {
    fn down(pid: Pid) -> Self {
        let over: Arc<AtomicBool> = Arc::default();
        let until = over.clone();
        let thread = std::thread::spawn(move || {
            while !until.load(Relaxed) {
                for (signal, pause) in [(Signal::STOP, STOPS), (Signal::CONT, RUNS)] {
                    let _ = kill_process(pid, signal);
                    std::thread::sleep(pause);
                }
            }
        });
        Self { over, thread: Some(thread) }
    }
}

impl Drop for Slow {
    fn drop(&mut self) {
        self.over.store(true, Relaxed);
        let _ = self.thread.take().map(std::thread::JoinHandle::join);
    }
}

#[test]
fn measure_a_straggler() {
    let mut cluster = Cluster::of(1, 4);
    text(&cluster.folder, 10);
    let mut n = 0;
    let mut time = |cluster: &mut Cluster, flags: &str| {
        n += 1;
        let begun = Instant::now();
        let job = cluster.submit(&format!("wordcount books/ --reducers 4 -o out/{n} {flags}"));
        cluster.client().complete(&job, PATIENCE);
        begun.elapsed().as_secs_f64()
    };
    let _ = time(&mut cluster, "");
    let even = time(&mut cluster, "");
    let slow = Slow::down(cluster.workers[0].pid());
    let (with, without) = (time(&mut cluster, ""), time(&mut cluster, "--no-backups"));
    drop(slow);
    println!(
        "no straggler: {even:.1} s; one of 4 workers 20 times slower: {with:.1} s with backups, {without:.1} s without"
    );
}
