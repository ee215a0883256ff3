//! What an installation offers besides jobs: MapReduceJobs, metrics, its own test, and the manifests without Helm.

use serde_json::{Value, json};

use super::harness::{ALL, Installation};
use super::namespace::{IMAGE, NEXT, Namespace, name, until};
use crate::cluster::api::http;

#[test]
#[ignore = "needs Kubernetes: run k8s/tests/cluster/test"]
fn map_reduce_jobs_run_with_the_rights_of_the_chart() {
    let mut cluster = Installation::of("");
    cluster.texts(30, 1);
    cluster.operate("words");
    let worker = cluster.registers(3).remove(0);
    for (pod, metric) in [
        ("mill-0", "gristmill_pool_workers{pool=\"default\",state=\"ready\"} 3\n"),
        (&worker, "gristmill_worker_slots 1\n"),
    ] {
        let (_forward, port) = cluster.port_forward(pod, 7072);
        until(metric, || http(&format!("127.0.0.1:{port}"), "GET", "/metrics", "", "").1.contains(metric));
    }
    cluster.pass(ALL);
    let status = cluster.reaches("words", "Completed");
    assert!(status.to_string().len() < 2_048, "the status must not grow with the tasks: {status}");
    until("the event Completed", || {
        !cluster.list("events --field-selector involvedObject.name=words,reason=Completed").is_empty()
    });
    // One job is deleted automatically once it has ended, and another by a user while it runs.
    cluster.create("short", "ttlSecondsAfterFinished: 0");
    until("the job `short` to be deleted", || cluster.get("mrj/short").is_null());
    cluster.pass(0);
    cluster.create("deleted", "");
    cluster.reaches("deleted", "Running");
    cluster.kubectl("delete mrj deleted --timeout 2m");
    let jobs = cluster.json("jobs");
    let states: Vec<&Value> = jobs.as_array().unwrap().iter().map(|job| &job["state"]).collect();
    assert_eq!(states, ["cancelled", "completed", "completed"]);
    // A MapReduceJob outlives its installation, so its status may come from another cluster. Some releases wrote this
    // all-zero id for every cluster in its first term.
    cluster.create("held", "suspend: true");
    let own = cluster.reaches("held", "Suspended");
    let left = json!({"status": {"cluster": "0000000000000000", "term": 99, "phase": "Pending"}});
    cluster.kubectl(&format!("patch mrj held --subresource status --type merge -p {left}"));
    assert_eq!(cluster.reaches("held", "Suspended")["cluster"], own["cluster"]);
}

#[test]
#[ignore = "needs Kubernetes: run k8s/tests/cluster/test"]
fn helm_test_has_no_warning_and_leaves_no_pod() {
    let mut cluster = Installation::of("--set poolDefaults.min=1,tests.tokenSecret=token,tests.prefix=admin/test");
    cluster.kubectl(&format!("create secret generic token --from-literal token={}", cluster.token));
    cluster.settles(1);
    cluster.upgrade("--set networkPolicy.enabled=true");
    let said = Namespace::done(&cluster, "helm", "test mill --logs", "");
    assert!(said.contains("good  dns") && said.contains("good  certificates") && !said.contains("warning "), "{said}");
    until("the test's pods to be gone", || cluster.list("pods -l app.kubernetes.io/component=test").is_empty());
}

#[test]
#[ignore = "needs Kubernetes: run k8s/tests/cluster/test"]
fn the_manifests_are_installed_and_upgraded_without_helm() {
    let namespace = Namespace::new();
    for tag in [env!("CARGO_PKG_VERSION"), NEXT] {
        let flags = format!("--namespace {} --image {IMAGE}:{tag} --masters 1", namespace.name);
        namespace.kubectl("delete job gristmill-init --ignore-not-found");
        namespace.apply(&namespace.folder.out(&format!("k8s manifests {flags}")));
        namespace.kubectl("rollout status statefulset/gristmill --timeout 3m");
        let master = namespace.pods("master").remove(0);
        assert_eq!(
            (name(&master), &master["spec"]["containers"][0]["image"]),
            ("gristmill-0", &json!(format!("{IMAGE}:{tag}")))
        );
    }
}
