//! Reasons why workers do not start or have ended. Each is shown on the job that waits for them, and does not count as
//! a failure of a task.

use rustix::process::Signal;
use serde_json::{Value, json};

use super::harness::Installation;
use super::namespace::{IMAGE, uid, until};

/// Waits until a job's history has an event of this kind about this worker, with this text.
fn told(cluster: &mut Installation, job: &str, kind: &str, worker: &str, text: &str) {
    let is_wanted = |event: &Value| event["worker"] == worker && event["detail"].to_string().contains(text);
    let mut seen = Vec::new();
    until(&format!("{text} in the job's history"), || {
        let events = cluster.events(job, kind);
        events.iter().filter(|event| !seen.contains(*event)).for_each(|event| println!("{event}"));
        seen = events;
        seen.iter().any(is_wanted)
    });
}

#[test]
#[ignore = "needs Kubernetes: run k8s/tests/cluster/test"]
fn jobs_show_why_pods_do_not_start() {
    let mut cluster = Installation::of("--set poolDefaults.nodeSelector.disk=none");
    cluster.texts(2, 3);
    let (job, master) = (cluster.slow("out"), uid(&cluster.get("pod/mill-0")));
    cluster.shows(&job, "Unschedulable: 0/");
    cluster.upgrade(
        "--set poolDefaults.nodeSelector=null,poolDefaults.image.repository=localhost/none,poolDefaults.startWithin=8s",
    );
    cluster.shows(&job, "ImagePull");
    until("StartTooSlow on the pool", || {
        cluster.json("worker pool ls")[0]["notices"].to_string().contains("StartTooSlow")
    });
    let staying = cluster.pods("worker").into_iter().filter(|pod| pod["metadata"]["deletionTimestamp"].is_null());
    assert!(staying.count() <= 3, "pods must not pile up");
    cluster.upgrade(&format!("--set poolDefaults.image.repository={IMAGE}-python,poolDefaults.startWithin=5m"));
    cluster.complete(&job, "out");
    assert_eq!(uid(&cluster.get("pod/mill-0")), master, "a changed pool restarts no master");
    cluster.settles(0);
    // The master's own pod uses up this quota.
    cluster.kubectl("create quota few --hard pods=1");
    let job = cluster.slow("more");
    cluster.shows(&job, "exceeded quota");
    cluster.kubectl("delete quota few");
    cluster.complete(&job, "more");
    assert_eq!(cluster.job(&job)["notices"], json!([]));
}

#[test]
#[ignore = "needs Kubernetes: run k8s/tests/cluster/test"]
fn ended_pods_show_their_reason_and_do_not_count_as_failed_tasks() {
    let mut cluster = Installation::of("--set poolDefaults.tmpSize=1Mi,poolDefaults.max=1");
    cluster.texts(4, 3);
    let job = cluster.slow("out");
    let worker = cluster.busy();
    cluster.kubectl(&format!("wait pod/{worker} --for condition=Ready"));
    let said = cluster.kubectl(&format!("logs {worker}"));
    cluster.signal(&worker, Signal::KILL);
    told(&mut cluster, &job, "gone", &worker, "137");
    let worker = cluster.busy();
    cluster.kubectl(&format!("wait pod/{worker} --for condition=Ready"));
    cluster.kubectl(&format!("exec {worker} -- dd if=/dev/zero of=/tmp/full bs=1M count=2"));
    // The kubelet stops the worker with SIGTERM, and names the reason only afterwards.
    told(&mut cluster, &job, "gone", &worker, "Evicted");
    cluster.complete(&job, "out");
    let shown = cluster.job(&job);
    assert_eq!((&shown["maps"]["failures"], &shown["reduces"]["failures"]), (&0.into(), &0.into()), "{shown}");
    let kept = cluster.done(&format!("job logs {job}"));
    assert!(kept.contains(said.lines().next().unwrap()), "the last lines of a lost pod are kept: {said:?} in {kept}");
}

#[test]
#[ignore = "needs Kubernetes: run k8s/tests/cluster/test"]
fn a_task_whose_workers_keep_dying_fails_with_the_last_reason() {
    let mut cluster = Installation::of("--set poolDefaults.max=1");
    cluster.texts(1, 3);
    let job = cluster.slow("out");
    for _ in 0..5 {
        let worker = cluster.busy();
        let deaths = cluster.events(&job, "gone").len();
        cluster.signal(&worker, Signal::KILL);
        until("the death", || cluster.events(&job, "gone").len() > deaths);
    }
    until("the job to fail", || !cluster.goes_on(&job));
    let error = cluster.job(&job)["error"].to_string();
    assert!(error.contains("keeps killing its workers") && error.contains("137"), "{error}");
}
