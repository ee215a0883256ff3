//! Failures that batch systems on Kubernetes are known for. Each test shows that Gristmill avoids one of them. Faults of the
//! API server are tested in `k8s/tests/api_server`.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;

use super::harness::{ALL, Installation};
use super::namespace::{Namespace, until};
use crate::stores::Emulator;

/// Checks that each task was completed once, and that no worker was lost.
fn nothing_was_done_twice(cluster: &mut Installation, job: &str) {
    for kind in ["lost", "gone", "failed", "worker_lost", "epoch"] {
        let events = cluster.events(job, kind);
        assert_eq!(events, Vec::<Value>::new(), "{kind}");
    }
    let mut tasks: Vec<String> =
        cluster.events(job, "done").iter().map(|event| event["task"].as_str().unwrap().into()).collect();
    tasks.sort();
    let number = tasks.len();
    tasks.dedup();
    assert_eq!(tasks.len(), number, "{tasks:?}");
}

#[test]
#[ignore = "needs Kubernetes: run k8s/tests/cluster/test"]
fn no_worker_outlives_a_cancelled_or_failed_job_or_its_cluster() {
    let mut cluster =
        Installation::of("--set poolDefaults.env[0].name=GRISTMILL_TIMES,poolDefaults.env[0].value=alone=3000");
    cluster.texts(12, 10);
    let job = cluster.slow("cancelled");
    cluster.registers(3);
    cluster.done(&format!("job cancel {job}"));
    cluster.settles(0);
    let fails =
        "streaming -input admin/books -mapper false -reducer NONE -output admin/failed -D mapreduce.map.maxattempts=1";
    let job = cluster.submit(fails);
    until("the job to fail", || cluster.job(&job)["state"] == "failed");
    cluster.settles(0);
    cluster.slow("forgotten");
    cluster.registers(3);
    cluster.kubectl("delete statefulset mill");
    // No pod may wait for its whole grace period, which is longer than this test waits.
    until("all pods to be gone", || cluster.list("pods").is_empty());
}

/// The MapReduceJob must not stay in phase "Running" either.
#[test]
#[ignore = "needs Kubernetes: run k8s/tests/cluster/test"]
fn a_job_survives_the_loss_of_the_leader_and_of_a_worker() {
    let mut cluster = Installation::of("--set masters.replicas=3");
    cluster.texts(8, 10);
    cluster.operate("words");
    cluster.reaches("words", "Running");
    let (leader, worker) = (cluster.leader(), cluster.busy());
    cluster.signal(&leader, Signal::KILL);
    cluster.signal(&worker, Signal::KILL);
    cluster.pass(ALL);
    let status = cluster.reaches("words", "Completed");
    assert_eq!(status["progress"], "map 100% reduce 100%");
    let jobs = cluster.json("jobs");
    assert_eq!(jobs.as_array().unwrap().len(), 1, "the job must be submitted once: {jobs}");
    assert_eq!(
        cluster.events(status["jobId"].as_str().unwrap(), "failed").len(),
        0,
        "lost nodes must not count as failed attempts"
    );
    cluster.settles(0);
}

/// Idle workers are released while the job still runs. Their segments are moved first, so that no map runs again.
#[test]
#[ignore = "needs Kubernetes: run k8s/tests/cluster/test"]
fn idle_workers_are_released_without_losing_segments() {
    let mut cluster = Installation::of("--set poolDefaults.max=5");
    // One text takes longer than all others.
    cluster.texts(12, 5);
    cluster.folder.file("books/99.txt", "the longest of 99\n");
    cluster.done("data put books/99.txt admin/books/99.txt");
    let job = cluster.submit(
        "streaming -input admin/books -mapper slow.sh -file slow.sh -reducer cat -numReduceTasks 2 --require scripts \
         -output admin/out -D mapreduce.job.reduce.slowstart.completedmaps=1.0 -D mapreduce.map.speculative=false",
    );
    cluster.registers(5);
    cluster.pass(12);
    until("idle workers to be released while the job runs", || cluster.pods("worker").len() <= 3);
    assert!(cluster.goes_on(&job));
    cluster.complete(&job, "out");
    nothing_was_done_twice(&mut cluster, &job);
    assert_ne!(cluster.events(&job, "moved").len(), 0, "released workers must move their segments to the store");
}

#[test]
#[ignore = "needs Kubernetes: run k8s/tests/cluster/test"]
fn busy_workers_finish_their_tasks_before_a_pool_shrinks() {
    let mut cluster = Installation::of("");
    cluster.texts(16, 10);
    let job = cluster.slow("out");
    cluster.registers(3);
    cluster.pass(8);
    cluster.mapped(&job, 2);
    cluster.done("worker pool set default --max 1");
    until("two workers to drain", || cluster.json("worker pool ls")[0]["draining"].as_u64() >= Some(2));
    // Draining workers finish their tasks. The last input file stays blocked, and keeps the remaining worker busy.
    cluster.pass(15);
    until("two workers to end", || cluster.pods("worker").len() == 1);
    assert!(cluster.goes_on(&job));
    cluster.complete(&job, "out");
    nothing_was_done_twice(&mut cluster, &job);
    // Five jobs share the single worker without a deadlock.
    let jobs: Vec<(String, String)> = (0..5).map(|n| format!("out-{n}")).map(|to| (cluster.slow(&to), to)).collect();
    for (job, to) in jobs {
        cluster.complete(&job, &to);
    }
}

#[test]
#[ignore = "needs Kubernetes: run k8s/tests/cluster/test"]
fn a_job_over_a_bucket_outlasts_a_minute_without_it() {
    let mut bucket = Emulator::reachable_from(Namespace::new().node());
    let variables = bucket
        .variables(bucket.address)
        .into_iter()
        .map(|(name, value)| format!(" --set-string store.env.{name}={value}"));
    let mut cluster =
        Installation::of(&format!("--set store.url={}{}", bucket.url("mill"), String::from_iter(variables)));
    cluster.texts(12, 1);
    cluster.folder.file("slow.sh", "#!/bin/sh\nsleep 3; cat\n");
    let job = cluster.slow("out");
    cluster.mapped(&job, 2);
    bucket.kill();
    let back = Instant::now() + Duration::from_secs(60);
    cluster.shows(&job, &bucket.address.to_string());
    std::thread::sleep(back.saturating_duration_since(Instant::now()));
    assert!(cluster.goes_on(&job));
    bucket.restart();
    cluster.complete(&job, "out");
}
