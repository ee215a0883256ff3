//! Failures that batch systems on Kubernetes are known for. Each test shows that Gristmill avoids one of them. Excess
//! rights are tested in `installation`, and submissions that slow down with the number of jobs in `k8s/tests/operator`.

use std::time::Duration;

use serde_json::{Value, json};

use super::harness::{ALL, Choice, IMAGE, Installation, NAMESPACE, Watched, is_ready, name, until};

/// The pods of workers that are ready and not being deleted.
fn standing(cluster: &Installation) -> Vec<Value> {
    cluster.workers().into_iter().filter(is_ready).collect()
}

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

#[tokio::test(flavor = "multi_thread")]
async fn no_worker_outlives_a_cancelled_or_failed_job_or_its_cluster() {
    let times = "election=300,lease=60000,pause=1000,alone=3000";
    let mut cluster = Installation::of(Choice { times, ..Choice::SMALL }).await;
    cluster.texts(12, 10);
    let job = cluster.slow("cancelled");
    cluster.registers(3);
    cluster.done(&format!("job cancel {job}"));
    cluster.settles();
    cluster.folder.file("fails.sh", "#!/bin/sh\nexit 3\n");
    let fails = "streaming -input admin/books -mapper fails.sh -file fails.sh -reducer NONE -output admin/failed \
                 -D mapreduce.map.maxattempts=1";
    let job = cluster.submit(fails);
    until("the job to fail", || cluster.job(&job)["state"] == "failed");
    cluster.settles();
    cluster.slow("forgotten");
    cluster.registers(3);
    cluster.delete("/apis/apps/v1/namespaces/mill/statefulsets/gristmill");
    // A master without a successor must not wait for its whole grace period, which is longer than this test waits.
    until("all pods to be gone", || cluster.ready_masters() == 0 && cluster.workers().is_empty());
}

/// The MapReduceJob must not stay in phase "Running" either.
#[tokio::test(flavor = "multi_thread")]
async fn a_job_survives_the_loss_of_the_leader() {
    let mut cluster = Installation::of(Choice { masters: 3, ..Choice::LOSING }).await;
    cluster.texts(8, 10);
    cluster.operates("slow");
    cluster.server.apply_yaml(&cluster.object("words", "slow"), NAMESPACE).unwrap();
    until("the job to run", || cluster.phase("words") == "Running");
    let leader = cluster.leader();
    cluster.kubelet.kill(NAMESPACE, &leader);
    cluster.pass(ALL);
    until("the job to complete", || cluster.phase("words") == "Completed");
    let object = cluster.server.get("mapreducejobs", NAMESPACE, "words").unwrap();
    let job = object["status"]["jobId"].as_str().unwrap().to_string();
    assert_eq!(cluster.job(&job)["state"], "completed");
    let jobs = cluster.json("jobs");
    assert_eq!(jobs.as_array().unwrap().len(), 1, "the job must be submitted once: {jobs}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_reports_image_errors_and_continues_once_they_are_fixed() {
    let mut cluster = Installation::of(Choice { start_within: "5s", ..Choice::SMALL }).await;
    cluster.texts(2, 3);
    cluster.kubelet.bad_image(IMAGE);
    let job = cluster.slow("out");
    until("ImagePullBackOff on the job", || cluster.job(&job)["notices"].to_string().contains("ImagePullBackOff"));
    until("StartTooSlow on the pool", || {
        cluster.json("worker pool ls")[0]["notices"].to_string().contains("StartTooSlow")
    });
    // Pods do not pile up, and are not recreated too often.
    let stay = cluster.workers().into_iter().filter(|pod| pod["metadata"]["deletionTimestamp"].is_null());
    assert!(stay.count() <= 3);
    // A worker may need more than 5 s to start.
    cluster.start_within("1m");
    cluster.kubelet.good_image(IMAGE);
    cluster.complete(&job, "out");
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_complete_despite_missed_watch_events() {
    let mut cluster = Installation::of(Choice::LOSING).await;
    cluster.texts(12, 10);
    let job = cluster.slow("out");
    for by_status in [false, true] {
        let workers = cluster.registers(3);
        cluster.server.gone_by_status(by_status);
        cluster.server.stop();
        for worker in workers {
            cluster.kubelet.kill(NAMESPACE, &worker);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.server.compact();
        cluster.server.start_again().await;
    }
    cluster.complete(&job, "out");
    cluster.settles();
}

/// Idle workers are released while the job still runs. Their segments are moved first, so that no map runs again.
#[tokio::test(flavor = "multi_thread")]
async fn idle_workers_are_released_without_losing_segments() {
    let mut cluster = Installation::of(Choice { max: 6, idle: "1s", ..Choice::SMALL }).await;
    // One text takes longer than all others.
    cluster.texts(12, 5);
    cluster.folder.file("books/99.txt", "the longest of 99\n");
    cluster.done("data put books/99.txt admin/books/99.txt");
    let job = cluster.submit(
        "streaming -input admin/books -mapper slow.sh -file slow.sh -reducer cat -numReduceTasks 2 --require scripts \
         -output admin/out -D mapreduce.job.reduce.slowstart.completedmaps=1.0 -D mapreduce.map.speculative=false",
    );
    cluster.registers(6);
    cluster.pass(12);
    until("idle workers to be released while the job runs", || standing(&cluster).len() <= 4);
    assert!(cluster.goes_on(&job));
    cluster.complete(&job, "out");
    nothing_was_done_twice(&mut cluster, &job);
    assert_ne!(cluster.events(&job, "moved").len(), 0, "released workers must move their segments to the store");
    cluster.settles();
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_workers_finish_their_tasks_before_a_pool_shrinks() {
    let mut cluster = Installation::of(Choice { max: 4, ..Choice::SMALL }).await;
    cluster.texts(16, 10);
    let job = cluster.slow("out");
    cluster.registers(4);
    cluster.pass(8);
    cluster.mapped(&job, 2);
    cluster.done("worker pool set default --max 1");
    until("three workers to drain", || cluster.json("worker pool ls")[0]["draining"].as_u64() >= Some(3));
    // Draining workers finish their tasks. Only the map of the last text still waits, on the remaining worker.
    cluster.pass(15);
    until("three workers to end", || cluster.workers().len() == 1);
    assert!(cluster.goes_on(&job));
    cluster.complete(&job, "out");
    nothing_was_done_twice(&mut cluster, &job);
}

#[tokio::test(flavor = "multi_thread")]
async fn preempted_pods_are_replaced() {
    let mut cluster = Installation::of(Choice::SMALL).await;
    let watched = Watched::of(&cluster);
    cluster.texts(12, 10);
    let job = cluster.slow("out");
    let before = cluster.registers(3);
    let uid = |pod: &Value| pod["metadata"]["uid"].clone();
    let old: Vec<Value> = cluster.workers().iter().map(uid).collect();
    for worker in &before {
        cluster.kubelet.preempt(NAMESPACE, worker);
    }
    until("new pods in place of the preempted ones", || standing(&cluster).iter().any(|pod| !old.contains(&uid(pod))));
    cluster.complete(&job, "out");
    assert_eq!(cluster.events(&job, "failed").len(), 0, "a preemption must not count as a failed attempt");
    watched.most();
}

/// Five jobs share a single worker.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_jobs_do_not_deadlock() {
    let mut cluster = Installation::of(Choice { max: 1, ..Choice::SMALL }).await;
    cluster.texts(2, 2);
    let jobs: Vec<(String, String)> = (0..5).map(|n| format!("out-{n}")).map(|to| (cluster.slow(&to), to)).collect();
    for (job, to) in jobs {
        cluster.complete(&job, &to);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_of_a_job_with_many_tasks_stays_small() {
    let mut cluster = Installation::of(Choice::SMALL).await;
    cluster.texts(60, 1);
    cluster.operates("slow");
    cluster.pass(ALL);
    cluster.server.forget_calls();
    cluster.server.apply_yaml(&cluster.object("words", "slow"), NAMESPACE).unwrap();
    until("the job to complete", || cluster.phase("words") == "Completed");
    let mut object = cluster.server.get("mapreducejobs", NAMESPACE, "words").unwrap();
    // `managedFields` is the server's own record of who wrote which field.
    object["metadata"]["managedFields"] = Value::Null;
    let (size, told) = (object.to_string().len(), cluster.server.calls());
    let told = told.iter().filter(|call| call.resource == "mapreducejobs" && call.subresource == "status").count();
    println!("60 tasks: the object has {size} bytes after {told} status updates");
    assert!(size < 4_096, "{size}: {object}");
}

#[tokio::test(flavor = "multi_thread")]
async fn job_logs_include_the_last_lines_of_a_lost_pod() {
    let mut cluster = Installation::of(Choice::SMALL).await;
    cluster.texts(8, 10);
    let job = cluster.slow("out");
    cluster.registers(3);
    let worker = cluster.busy();
    let mut said = String::new();
    // The worker may register before its first log line appears.
    until("the worker's first log line", || {
        said = cluster.kubelet.logs(NAMESPACE, &worker, "worker");
        said.contains('\n')
    });
    let said = said.lines().next().unwrap_or_default();
    let uid = cluster.server.get("pods", NAMESPACE, &worker).unwrap()["metadata"]["uid"].clone();
    cluster.kubelet.kill(NAMESPACE, &worker);
    until("the pod to be gone", || !cluster.workers().iter().any(|pod| pod["metadata"]["uid"] == uid));
    cluster.complete(&job, "out");
    let kept = cluster.done(&format!("job logs {job}"));
    assert!(kept.contains(&format!("pod {worker}")) && kept.contains(said), "{said:?} in {kept}");
}

/// The job shows the eviction for too much disk use. No task counts it as a failure.
#[tokio::test(flavor = "multi_thread")]
async fn evictions_by_disk_use_do_not_fail_jobs() {
    let mut cluster = Installation::of(Choice::SMALL).await;
    cluster.texts(12, 10);
    let job = cluster.slow("out");
    cluster.registers(3);
    let full = "Pod ephemeral local storage usage exceeds the total limit of containers 12Gi.";
    for pod in cluster.workers().iter().map(|pod| name(pod).to_string()) {
        cluster.kubelet.evict(NAMESPACE, &pod, full);
    }
    cluster.complete(&job, "out");
    let gone = json!(cluster.events(&job, "gone")).to_string();
    assert!(gone.contains("Evicted") && gone.contains(full), "{gone}");
    assert_eq!(cluster.events(&job, "failed").len(), 0, "an eviction must not count as a failed attempt");
}
