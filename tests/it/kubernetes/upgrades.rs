//! Restarts, upgrades and changes of the number of masters, while clients and jobs go on.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use super::harness::{ALL, Installation};
use super::namespace::{NEXT, name, uid, until};
use crate::program::{Ended, ended, long};

/// Interval between the calls of the polling client.
const ASKING: Duration = Duration::from_millis(200);

/// Sets a flag when it is dropped, also by a panic.
struct Over<'f>(&'f AtomicBool);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Prints the longest time without an answer, which includes any time without a leader. With `GRISTMILL_LONG=1`, runs
/// ten restarts and five upgrades.
#[test]
#[ignore = "needs Kubernetes: run k8s/tests/cluster/test"]
fn no_call_and_no_job_fails_while_masters_restart_and_are_upgraded() {
    let mut cluster = Installation::of("--set masters.replicas=3,poolDefaults.min=2,poolDefaults.idle=5m");
    cluster.texts(4, 1_000);
    cluster.registers(2);
    let expected = cluster.folder.out("run wordcount books -q");
    let (restarts, upgrades) = if long() { (10, 5) } else { (1, 1) };
    let (cluster, over) = (&cluster, &AtomicBool::new(false));
    let run = |arguments: &str| ended(cluster.command(arguments).output().unwrap());
    let (calls, jobs) = scope(|scope| {
        let asking = scope.spawn(move || {
            let mut calls = Vec::new();
            while !over.load(Relaxed) {
                calls.push(scope.spawn(move || (run("jobs AT"), Instant::now())));
                sleep(ASKING);
            }
            Vec::from_iter(calls.into_iter().map(|call| call.join().unwrap()))
        });
        let submitting = scope.spawn(move || {
            let outputs = (0..).take_while(|_| !over.load(Relaxed)).inspect(|_| sleep(ASKING));
            Vec::from_iter(
                outputs.map(|n| run(&format!("submit wordcount admin/books/ -o admin/out/{n} --reducers 1 AT"))),
            )
        });
        let over = Over(over);
        for _ in 0..restarts {
            cluster.kubectl("rollout restart statefulset/mill");
            cluster.rolled_out();
        }
        for tag in [NEXT, env!("CARGO_PKG_VERSION")].into_iter().cycle().take(upgrades) {
            cluster.upgrade(&format!("--set image.tag={tag}"));
        }
        drop(over);
        (asking.join().unwrap(), submitting.join().unwrap())
    });
    let mut answers: Vec<Instant> = calls.iter().filter(|(call, _)| call.code == Some(0)).map(|(_, at)| *at).collect();
    answers.sort();
    let silence = answers.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default();
    println!(
        "{restarts} restarts, {upgrades} upgrades, {} calls, {} jobs: at most {silence:.2?} without an answer",
        calls.len(),
        jobs.len()
    );
    let failed: Vec<&Ended> =
        calls.iter().map(|(call, _)| call).chain(&jobs).filter(|one| one.code != Some(0)).collect();
    assert!(failed.is_empty(), "{} calls or jobs failed: {:#?}", failed.len(), &failed[..failed.len().min(10)]);
    assert_eq!(run("data get admin/out/ got AT").code, Some(0));
    assert!((0..jobs.len()).all(|n| cluster.folder.read(&format!("got/{n}/part-00000")) == expected));
}

/// Like the harness's mapper, it blocks on an input file until the test releases it. A local run does not block.
const PYTHON: &str = "import os, time
def map(key, value):
    while not may_pass(int(value.split()[-1])):
        time.sleep(0.3)
    yield value.split()[0], 1
def may_pass(text):
    try:
        return text < os.path.getsize('/srv/gristmill/admin/pace')
    except OSError:
        return not os.path.isdir('/srv/gristmill')
def reduce(key, values):
    return sum(values)
";

#[test]
#[ignore = "needs Kubernetes: run k8s/tests/cluster/test"]
fn a_python_job_ends_rightly_if_its_workers_are_deleted_after_an_upgrade() {
    let mut cluster = Installation::of("--set masters.replicas=3,poolDefaults.min=2,poolDefaults.max=2");
    cluster.texts(8, 8_000);
    cluster.folder.file("job.py", PYTHON);
    cluster.registers(2);
    let job = cluster.submit("python job.py admin/books/ --map-task-size 64KiB --reducers 1 -o admin/out");
    cluster.pass(4);
    cluster.mapped(&job, 1);
    cluster.upgrade(&format!("--set image.tag={NEXT}"));
    assert!(cluster.goes_on(&job));
    let pods = cluster.pods("worker");
    let old = pods.iter().filter(|pod| !pod["spec"]["containers"][0]["image"].as_str().unwrap().ends_with(NEXT));
    let old: Vec<&str> = old.map(name).collect();
    cluster.kubectl(&format!("delete pod {} --grace-period 1", old.join(" ")));
    cluster.shows(&job, "has build");
    cluster.pass(ALL);
    cluster.ends(&job);
    assert_eq!(cluster.done(&format!("job result {job}")), cluster.folder.out("run python job.py books -q"));
    assert_eq!(cluster.events(&job, "restarted").len(), 1);
}

#[test]
#[ignore = "needs Kubernetes: run k8s/tests/cluster/test"]
fn masters_are_added_without_a_restart_and_any_of_them_transfers_the_leadership() {
    let mut cluster = Installation::of("");
    let first = uid(&cluster.get("pod/mill-0"));
    cluster.upgrade("--set masters.replicas=3");
    until("three masters", || cluster.json("cluster status")["masters"].as_array().unwrap().len() == 3);
    assert_eq!(uid(&cluster.get("pod/mill-0")), first, "the first master was restarted");
    let leader = cluster.leader();
    let (_forward, port) = cluster.port_forward(if leader == "mill-1" { "mill-2" } else { "mill-1" }, 7070);
    let transfer = cluster.command(&format!("raft transfer --at localhost:{port} --tls-ca ca.pem")).output().unwrap();
    assert!(transfer.status.success(), "{:?}", ended(transfer));
    until("another leader", || cluster.leader() != leader);
}
