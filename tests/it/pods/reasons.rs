//! Reasons why workers do not start or have ended. Each is shown on the job that waits for them, and does not count as
//! a failure of a task.

use std::time::Duration;

use serde_json::Value;

use super::harness::{Choice, IMAGE, Installation, NAMESPACE, measured};

/// Waits until a job shows this text, and returns how long that took. Users are promised two seconds; machines that run
/// tests may be slower.
fn shown(cluster: &mut Installation, job: &str, word: &str) -> Duration {
    let mut last = Value::Null;
    let took = measured(&format!("{word} on the job"), || {
        last = cluster.job(job)["notices"].clone();
        last.to_string().contains(word)
    });
    println!("{word} is shown on the job after {:.2} s: {last}", took.as_secs_f64());
    took
}

/// Waits until a job's history has an event of this kind with this text, and returns the event.
fn told(cluster: &mut Installation, job: &str, kind: &str, word: &str) -> Value {
    let mut found = Value::Null;
    let took = measured(&format!("{word} in the job's history"), || {
        let events = cluster.events(job, kind).into_iter();
        found = events.filter(|event| event["detail"].to_string().contains(word)).collect();
        found[0].is_object()
    });
    println!("{word} is in the job's history after {:.2} s: {}", took.as_secs_f64(), found[0]["detail"]);
    found[0].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_show_why_pods_do_not_start() {
    let mut cluster = Installation::of(Choice::SMALL).await;
    cluster.texts(2, 3);
    cluster.kubelet.unschedulable("app.kubernetes.io/component=worker", "0/3 nodes are available: 3 Insufficient cpu.");
    let job = cluster.slow("out");
    shown(&mut cluster, &job, "Unschedulable: 0/3 nodes are available: 3 Insufficient cpu.");
    cluster.kubelet.bad_image(IMAGE);
    cluster.kubelet.schedulable();
    shown(&mut cluster, &job, "ErrImagePull");
    shown(&mut cluster, &job, "ImagePullBackOff");
    cluster.kubelet.good_image(IMAGE);
    cluster.complete(&job, "out");
    cluster.settles();
    // The master's own pod uses up this quota.
    cluster.server.quota(Some(1));
    let job = cluster.slow("more");
    shown(&mut cluster, &job, "exceeded quota");
    cluster.server.quota(None);
    cluster.complete(&job, "more");
    assert_eq!(cluster.job(&job)["notices"], Value::Array(Vec::new()));
}

#[tokio::test(flavor = "multi_thread")]
async fn ended_pods_show_their_reason_and_do_not_count_as_failed_tasks() {
    let mut cluster = Installation::of(Choice::SMALL).await;
    cluster.texts(12, 15);
    let job = cluster.slow("out");
    cluster.registers(3);
    let worker = cluster.busy();
    cluster.kubelet.oom(NAMESPACE, &worker);
    assert_eq!(told(&mut cluster, &job, "gone", "OOMKilled")["worker"], *worker);
    let worker = cluster.busy();
    cluster.kubelet.evict(NAMESPACE, &worker, "The node was low on resource: ephemeral-storage.");
    let evicted = told(&mut cluster, &job, "gone", "Evicted");
    assert!(evicted["detail"].to_string().contains("ephemeral-storage"), "{evicted}");
    let worker = cluster.busy();
    // Pause the worker until its master has heard why the pod ends. If the worker drained earlier, no reason would be
    // recorded.
    cluster.kubelet.stall(NAMESPACE, &worker);
    cluster.kubelet.preempt(NAMESPACE, &worker);
    assert_eq!(told(&mut cluster, &job, "worker_leaves", "PreemptionByScheduler")["worker"], *worker);
    cluster.kubelet.go_on(NAMESPACE, &worker);
    cluster.complete(&job, "out");
    let shown = cluster.job(&job);
    assert_eq!((&shown["maps"]["failures"], &shown["reduces"]["failures"]), (&0.into(), &0.into()), "{shown}");
}
