//! Kills or pauses a node at each critical step of its work, by failpoints. Accepted jobs complete with the output of a
//! local run, no reader sees a partial output, and no temporary file is left.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::cluster::nodes::{Cluster, Node, parts, run_local, texts};
use crate::cluster::outputs::Watch;
use crate::program::{BRIEF, Folder, until};
use crate::share::share;

/// Failpoints of a leader, in the order of a job.
const LEADER: [&str; 18] = [
    "submitted",
    "planning",
    "plan-stored",
    "map-assigned",
    "map-assigned@3",
    "map-reported",
    "map-reported@3",
    "reduce-assigned",
    "reduce-assigned@2",
    "reduce-reported",
    "reduce-reported@3",
    "publishing",
    "publish-put",
    "publish-copy",
    "publish-copy@2",
    "publish-last",
    "published",
    "cleared",
];

/// Failpoints of a worker.
const WORKER: [&str; 4] = ["mapped", "mapped@2", "fetched", "uploaded"];

const JOB: &str = "index books/ --reducers 3 --map-task-size 1MiB";

/// Timeout, after a job's end, for a node to reach its failpoint. The test then runs another job.
const AFTER: Duration = Duration::from_secs(20);
/// Maximum number of jobs for one failpoint.
const MAX_JOBS: usize = 5;

fn cluster() -> Cluster {
    let cluster = Cluster::on(Folder::timed(BRIEF), None, 3, 3);
    texts(&cluster.folder, 6_000);
    run_local(&cluster.folder, "run index books/ --reducers 3 -q -o ../ref");
    cluster
}

/// Runs jobs until a node dies at this failpoint. Each node counts its own hits, so if the leader changes during a job,
/// it is possible that no node reaches `@3`. The counts carry over to the next job.
fn dies_at(cluster: &mut Cluster, point: &str) {
    eprintln!("at {point}");
    cluster.arm(point, "kill");
    let folder = cluster.folder.path().to_path_buf();
    let mut jobs = 0;
    while cluster.nodes().all(Node::is_up) {
        assert!(jobs < MAX_JOBS, "no node reached {point} in {jobs} jobs");
        let output = format!("out/{point}-{jobs}");
        let job = cluster.submit(&format!("{JOB} -o {output}"));
        cluster.complete(&job);
        let (got, want) = (parts(&folder.join("store").join(output)), parts(&folder.join("ref")));
        assert!(got == want, "after a crash at {point}, the output differs from a local run");
        let ended = Instant::now();
        while ended.elapsed() < AFTER && cluster.nodes().all(Node::is_up) {
            std::thread::sleep(Duration::from_millis(10));
        }
        jobs += 1;
    }
    let mut died = 0;
    for node in cluster.nodes() {
        if !node.is_up() {
            assert_eq!(node.wait(), Some(-9), "{} at {point}", node.name);
            node.begin(&folder);
            died += 1;
        }
    }
    assert_eq!(died, 1, "exactly one node must die at {point}");
}

#[test]
#[ignore = "slow"]
fn jobs_complete_if_a_leader_dies_at_any_failpoint() {
    let mut cluster = cluster();
    let watch = Watch::of(cluster.folder.path().join("store/out"));
    for point in share(LEADER) {
        dies_at(&mut cluster, point);
    }
    cluster.wait_until_cleared();
    watch.end();
}

#[test]
fn jobs_complete_if_a_worker_dies_at_any_failpoint() {
    let mut cluster = cluster();
    let watch = Watch::of(cluster.folder.path().join("store/out"));
    for point in share(WORKER) {
        dies_at(&mut cluster, point);
    }
    cluster.wait_until_cleared();
    watch.end();
}

/// A leader is paused while it publishes. When it resumes, a later job has taken the name of the output, which must not
/// change.
#[test]
#[ignore = "slow"]
fn a_resumed_leader_does_not_change_later_outputs() {
    let mut cluster = cluster();
    let watch = Watch::of(cluster.folder.path().join("store/out"));
    let points =
        ["publishing", "publish-put", "publish-copy@2", "publish-last", "published", "history-stored", "cleared"];
    for point in share(points) {
        eprintln!("at {point}");
        cluster.arm(point, "stop");
        let job = cluster.submit(&format!("{JOB} -o out/same --overwrite"));
        until(&format!("a node to reach {point}"), || cluster.has_fired());
        cluster.avoid_stopped();
        cluster.complete(&job);
        let after = cluster.submit("wordcount books/ --reducers 2 -o out/same --overwrite");
        cluster.complete(&after);
        let output = cluster.folder.path().join("store/out/same");
        let before = parts(&output);
        assert_eq!(before.len(), 2);
        cluster.masters.iter().for_each(|master| master.signal(Signal::CONT));
        // By the end of another job, the resumed leader has finished its pending work.
        let job = cluster.submit("wordcount books/0.txt --reducers 1 -o out/other --overwrite");
        cluster.complete(&job);
        assert!(parts(&output) == before, "the leader paused at {point} changed the output of a later job");
    }
    // Paused leaders may have written files too late. A new leader deletes them at once, the old one only every ten
    // minutes.
    cluster.elect_anew();
    cluster.wait_until_cleared();
    watch.end();
}
