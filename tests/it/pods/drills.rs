//! The drills of the pages in `k8s`, step by step: an upgrade while a job runs, and a restore after all masters have
//! lost their volumes.

use serde_json::Value;

use super::harness::{Choice, IMAGE, Installation, NAMESPACE, NEXT_IMAGE, name, until};

/// A new leader assigns tasks once it has heard from all workers, or after a lease: 10 s in these tests, not a minute.
const TIMES: &str = "election=300,lease=10000,pause=1000";

fn images(pods: &[Value]) -> Vec<&str> {
    pods.iter().map(|pod| pod["spec"]["containers"][0]["image"].as_str().unwrap()).collect()
}

fn masters(cluster: &Installation) -> Vec<Value> {
    let pods = cluster.server.list("pods", Some(NAMESPACE)).into_iter();
    pods.filter(|pod| pod["metadata"]["labels"]["app.kubernetes.io/component"] == "master").collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_survives_an_upgrade() {
    let mut cluster = Installation::of(Choice { masters: 3, min: 1, max: 3, times: TIMES, ..Choice::SMALL }).await;
    cluster.texts(16, 15);
    let job = cluster.slow("out");
    cluster.registers(3);
    // Half of the job runs while masters are replaced, and the rest with the new ones.
    cluster.pass(8);
    cluster.done("cluster backup");
    cluster.upgrade(NEXT_IMAGE, 3, None);
    until("new masters, one after the other", || {
        let ready = cluster.ready_masters();
        assert!(ready >= 2, "{ready} masters are ready");
        ready == 3 && images(&masters(&cluster)) == [NEXT_IMAGE; 3]
    });
    cluster.complete(&job, "out");
    until("a new worker in place of the old ones", || images(&cluster.workers()) == [NEXT_IMAGE]);
    cluster.settles();
    for kind in ["failed", "worker_lost"] {
        assert_eq!(cluster.events(&job, kind), Vec::<Value>::new(), "{kind}");
    }
    // Back to the old version.
    cluster.upgrade(IMAGE, 3, None);
    until("three masters of the old version", || {
        cluster.ready_masters() == 3 && images(&masters(&cluster)) == [IMAGE; 3]
    });
    let job = cluster.slow("again");
    cluster.complete(&job, "again");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_restored_from_its_backup() {
    let mut cluster = Installation::of(Choice { masters: 3, times: TIMES, ..Choice::SMALL }).await;
    cluster.texts(8, 10);
    let before = cluster.slow("before");
    cluster.complete(&before, "before");
    let running = cluster.slow("running");
    // Workers prefer texts that they have read before, so any three texts are mapped first. The mapper holds back at most
    // two of them.
    cluster.pass(6);
    cluster.mapped(&running, 1);
    cluster.done("cluster backup");
    // All volumes are lost.
    cluster.scale(0);
    until("masters to be gone", || masters(&cluster).is_empty());
    for worker in cluster.workers() {
        cluster.delete(&format!("/api/v1/namespaces/{NAMESPACE}/pods/{}?gracePeriodSeconds=0", name(&worker)));
    }
    for n in 0..3 {
        cluster.delete(&format!("/api/v1/namespaces/{NAMESPACE}/persistentvolumeclaims/data-gristmill-{n}"));
    }
    cluster.upgrade(IMAGE, 1, Some("--restore"));
    until("one master", || cluster.ready_masters() == 1);
    // Sessions from before the backup are still valid, and the job that was running is resumed.
    assert_eq!(cluster.job(&before)["state"], "completed");
    cluster.complete(&running, "running");
    cluster.upgrade(IMAGE, 3, None);
    until("three masters", || cluster.ready_masters() == 3);
    let status = cluster.json("cluster status");
    assert_eq!(status["masters"].as_array().unwrap().len(), 3, "{status}");
    let after = cluster.slow("after");
    cluster.complete(&after, "after");
}
