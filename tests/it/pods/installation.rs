//! From manifests to the result of a job. On the way, each account uses exactly the rights that it has: none is
//! missing, and none is unused.

use std::collections::BTreeSet;

use serde_json::Value;

use super::harness::{ALL, Choice, Installation, NAMESPACE, until};
use crate::cluster::api::http;

/// The manifests grant no right that is missing or unused.
#[tokio::test(flavor = "multi_thread")]
async fn accounts_have_exactly_the_rights_that_they_use() {
    let mut cluster = Installation::of(Choice::SMALL).await;
    // The job of the installation generates the Secret that is missing: the password of the first user.
    until("the job gristmill-init to succeed", || {
        cluster.server.get("jobs.batch", NAMESPACE, "gristmill-init").unwrap()["status"]["succeeded"] == 1
    });
    cluster.texts(8, 10);
    cluster.operates("slow");
    cluster.server.apply_yaml(&cluster.object("words", "slow"), NAMESPACE).unwrap();
    let worker = cluster.registers(3).remove(0);
    // Masters and workers serve metrics at the port that their Services name.
    let tells = |pod: &str, what: &str| {
        let at = format!("{}:7072", cluster.kubelet.address(NAMESPACE, pod));
        until(what, || http(&at, "GET", "/metrics", "", "").1.contains(what));
    };
    tells("gristmill-0", "gristmill_pool_workers{pool=\"default\",state=\"ready\"} 3\n");
    tells(&worker, "gristmill_worker_slots 1\n");
    // After the loss of a worker, the master uses its right to read logs.
    cluster.kubelet.kill(NAMESPACE, &worker);
    cluster.pass(ALL);
    until("the job to complete", || cluster.phase("words") == "Completed");
    until("the event Completed", || cluster.events_of("words").iter().any(|event| event["reason"] == "Completed"));
    let object = cluster.server.get("mapreducejobs", NAMESPACE, "words").unwrap();
    assert_eq!(object["status"]["progress"], "map 100% reduce 100%");
    cluster.done("data get kubernetes/words/ got");
    assert_ne!(cluster.folder.names("got").len(), 0);
    // One job is deleted automatically once it has ended, and another by a user while it runs.
    let short = cluster.object("short", "slow").replace("spec:", "spec:\n  ttlSecondsAfterFinished: 0");
    cluster.server.apply_yaml(&short, NAMESPACE).unwrap();
    until("the job `short` to be deleted", || cluster.server.get("mapreducejobs", NAMESPACE, "short").is_none());
    cluster.pass(0);
    cluster.server.apply_yaml(&cluster.object("deleted", "slow"), NAMESPACE).unwrap();
    until("the job `deleted` to run", || cluster.phase("deleted") == "Running");
    cluster.delete(&format!("/apis/gristmill.dev/v1alpha1/namespaces/{NAMESPACE}/mapreducejobs/deleted"));
    until("the job `deleted` to be deleted", || cluster.server.get("mapreducejobs", NAMESPACE, "deleted").is_none());
    let jobs = cluster.json("jobs");
    let states: Vec<&Value> = jobs.as_array().unwrap().iter().map(|job| &job["state"]).collect();
    assert_eq!(states, ["cancelled", "completed", "completed"]);
    cluster.settles();
    // An event that repeats an earlier one is counted, not created again.
    let job = cluster.slow("again");
    until("an event to be counted", || cluster.used("gristmill-master").contains("patch events.k8s.io events"));
    cluster.done(&format!("job cancel {job}"));
    for account in ["gristmill-master", "gristmill-init"] {
        let (used, given) = (cluster.used(account), cluster.given(account));
        let unused: Vec<&String> = given.difference(&used).collect();
        let missing: Vec<&String> = used.difference(&given).collect();
        assert_eq!((unused, missing), (Vec::new(), Vec::new()), "{account} used {used:#?}");
    }
    // Workers have no token, so they never call the API server.
    assert!(cluster.server.calls().iter().all(|call| !call.user.contains("gristmill-worker")));
}

/// MapReduceJobs outlive an installation. The cluster id in their status tells the next installation that the terms in
/// it belong to another cluster.
#[tokio::test(flavor = "multi_thread")]
async fn a_first_leader_takes_over_jobs_of_an_earlier_installation() {
    let mut cluster = Installation::of(Choice::SMALL).await;
    let held = cluster.object("words", "slow").replace("spec:", "spec:\n  suspend: true");
    cluster.server.apply_yaml(&held, NAMESPACE).unwrap();
    until("the job to be suspended", || cluster.phase("words") == "Suspended");
    let server = cluster.server.clone();
    let status = || server.get("mapreducejobs", NAMESPACE, "words").unwrap()["status"].clone();
    let (own, id) = (status(), cluster.json("cluster status")["cluster"].clone());
    assert_eq!(own["cluster"], id);
    // In a first term, earlier versions wrote this id for every cluster.
    let left = r#"{"status": {"cluster": "0000000000000000", "term": 99, "phase": "Pending"}}"#;
    let path = format!("/apis/gristmill.dev/v1alpha1/namespaces/{NAMESPACE}/mapreducejobs/words/status");
    assert_eq!(cluster.call("PATCH", &path, left).0, 200);
    until("the new leader to take over the job", || status()["term"] == own["term"]);
    assert_eq!((cluster.phase("words").as_str(), &status()["cluster"]), ("Suspended", &id));
}

impl Installation {
    /// The calls that an account has made, as verb, group and resource.
    fn used(&self, account: &str) -> BTreeSet<String> {
        let user = format!("system:serviceaccount:{NAMESPACE}:{account}");
        let calls = self.server.calls().into_iter().filter(|call| call.user == user && !call.resource.is_empty());
        let right = |resource: &str, sub: &str| match sub {
            "" => resource.to_string(),
            sub => format!("{resource}/{sub}"),
        };
        calls.map(|call| format!("{} {} {}", call.verb, call.group, right(&call.resource, &call.subresource))).collect()
    }

    /// The calls that the account's Role allows.
    fn given(&self, account: &str) -> BTreeSet<String> {
        let role = self.server.get("roles.rbac.authorization.k8s.io", NAMESPACE, account).unwrap();
        let mut rights = BTreeSet::new();
        for rule in role["rules"].as_array().unwrap() {
            let of = |field: &str| rule[field].as_array().unwrap().iter().map(|word| word.as_str().unwrap());
            for verb in of("verbs") {
                for group in of("apiGroups") {
                    rights.extend(of("resources").map(|resource| format!("{verb} {group} {resource}")));
                }
            }
        }
        rights
    }
}
