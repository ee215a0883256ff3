//! Pod statuses in Kubernetes' format, and the expected phase and reason.

use serde_json::{Value, json};

use super::*;

fn standing_of(metadata: Value, status: Value) -> (Phase, bool, Option<String>) {
    let container = json!({"name": "worker", "resources": {"limits": {"memory": "4Gi"}}});
    let pod = json!({"metadata": metadata, "spec": {"containers": [container]}, "status": status});
    let pod: Pod = serde_json::from_value(pod).expect("the JSON is a valid pod");
    let (phase, leaving, reason) = standing(&pod);
    (phase, leaving, reason.map(|reason| reason.to_string()))
}

/// Container statuses with the worker in this state.
fn worker(state: Value) -> Value {
    json!([{"name": "worker", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state}])
}

fn disrupted(word: &str) -> Value {
    json!([{"type": "DisruptionTarget", "status": "True", "reason": word, "message": "it goes"}])
}

#[test]
fn pending_pods_name_the_reason_of_their_container() {
    for (word, says) in [
        ("ImagePullBackOff", Some("ImagePullBackOff: it said so")),
        ("ErrImagePull", Some("ErrImagePull: it said so")),
        ("ErrImageNeverPull", Some("ErrImageNeverPull: it said so")),
        ("InvalidImageName", Some("InvalidImageName: it said so")),
        ("CreateContainerConfigError", Some("CreateContainerConfigError: it said so")),
        ("CreateContainerError", Some("CreateContainerError: it said so")),
        ("CrashLoopBackOff", Some("CrashLoopBackOff: it said so")),
        ("ContainerCreating", None),
        ("PodInitializing", None),
    ] {
        let state = worker(json!({"waiting": {"reason": word, "message": "it\nsaid so"}}));
        let found = standing_of(json!({}), json!({"phase": "Pending", "containerStatuses": state}));
        assert_eq!(found, (Phase::Pending, false, says.map(String::from)), "{word}");
    }
}

#[test]
fn unscheduled_pods_report_the_schedulers_message() {
    let lacks = |word: &str| {
        let condition =
            json!({"type": "PodScheduled", "status": "False", "reason": word, "message": "0/3 nodes are available"});
        standing_of(json!({}), json!({"phase": "Pending", "conditions": [condition]}))
    };
    let says = |text: &str| (Phase::Pending, false, Some(text.to_string()));
    assert_eq!(lacks("Unschedulable"), says("Unschedulable: 0/3 nodes are available"));
    assert_eq!(lacks("SchedulingGated"), says("SchedulingGated: 0/3 nodes are available"));
    let scheduled = json!({"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "True"}]});
    assert_eq!(standing_of(json!({}), scheduled), (Phase::Pending, false, None));
    assert_eq!(standing_of(json!({}), json!({})), (Phase::Pending, false, None));
}

#[test]
fn reasons_name_containers_other_than_the_worker() {
    let other = |state: Value| json!([{"name": "fetch", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state}]);
    let waits = other(json!({"waiting": {"reason": "ErrImagePull", "message": "no such image"}}));
    let worker_status = worker(json!({"waiting": {"reason": "PodInitializing"}}));
    let status = json!({"phase": "Pending", "initContainerStatuses": waits, "containerStatuses": worker_status});
    let says = Some("ErrImagePull: container fetch: no such image".to_string());
    assert_eq!(standing_of(json!({}), status), (Phase::Pending, false, says));
    let failed = other(json!({"terminated": {"exitCode": 3, "reason": "Error"}}));
    let status = json!({"phase": "Failed", "initContainerStatuses": failed, "containerStatuses": worker_status});
    let says = Some("Error: container fetch: exit code 3".to_string());
    assert_eq!(standing_of(json!({}), status), (Phase::Ended, false, says));
    // The pod has ended once the worker has exited, even if a sidecar is still running.
    let ends = |state: &str| {
        let both = json!([
            worker(json!({"terminated": {"exitCode": 0, "reason": "Completed"}}))[0],
            other(json!({state: {}}))[0]
        ]);
        standing_of(json!({}), json!({"phase": "Running", "containerStatuses": both}))
    };
    assert_eq!(ends("running"), (Phase::Ended, false, Some("Completed: exit code 0".into())));
}

#[test]
fn running_pods_have_a_reason_only_if_their_node_is_lost() {
    let runs = json!({"phase": "Running", "containerStatuses": worker(json!({"running": {}}))});
    assert_eq!(standing_of(json!({}), runs), (Phase::Running, false, None));
    let lost = json!({"phase": "Unknown", "reason": "NodeLost", "message": "node a is unresponsive"});
    let says = Some("NodeLost: node a is unresponsive".to_string());
    assert_eq!(standing_of(json!({}), lost), (Phase::Running, false, says));
    // Another container runs, so the pod is `Running`, but the worker has not started.
    let half = json!({"phase": "Running", "containerStatuses": worker(json!({"waiting": {"reason": "ErrImagePull"}}))});
    assert_eq!(standing_of(json!({}), half), (Phase::Pending, false, Some("ErrImagePull".into())));
}

#[test]
fn ended_pods_report_the_most_specific_cause() {
    let killed = json!({"terminated": {"exitCode": 137, "reason": "OOMKilled"}});
    let error = json!({"terminated": {"exitCode": 137, "reason": "Error"}});
    for (status, says) in [
        (
            json!({"phase": "Failed", "containerStatuses": worker(killed.clone())}),
            "OOMKilled: exit code 137, its memory limit is 4Gi",
        ),
        (
            json!({"phase": "Running", "containerStatuses": worker(killed.clone())}),
            "OOMKilled: exit code 137, its memory limit is 4Gi",
        ),
        // An out-of-memory kill takes precedence over a disruption, and an eviction over the killed container's exit
        // code.
        (
            json!({"phase": "Failed", "containerStatuses": worker(killed.clone()), "conditions": disrupted("PreemptionByScheduler")}),
            "OOMKilled: exit code 137, its memory limit is 4Gi",
        ),
        (
            json!({"phase": "Failed", "reason": "Evicted", "message": "The node was low on resource: ephemeral-storage.",
                "containerStatuses": worker(error.clone()), "conditions": disrupted("TerminationByKubelet")}),
            "Evicted: The node was low on resource: ephemeral-storage.",
        ),
        (json!({"phase": "Failed", "reason": "DeadlineExceeded", "message": "too long"}), "DeadlineExceeded: too long"),
        (
            json!({"phase": "Failed", "reason": "Preempting", "message": "for a critical pod"}),
            "Preempting: for a critical pod",
        ),
        (json!({"phase": "Failed", "reason": "OutOfcpu"}), "OutOfcpu"),
        (
            json!({"phase": "Failed", "containerStatuses": worker(error.clone()), "conditions": disrupted("PreemptionByScheduler")}),
            "PreemptionByScheduler: it goes",
        ),
        (json!({"phase": "Failed", "containerStatuses": worker(error)}), "Error: exit code 137"),
        (
            json!({"phase": "Failed", "containerStatuses": worker(json!({"terminated": {"exitCode": 128, "signal": 9, "reason": "StartError", "message": "no such file"}}))}),
            "StartError: exit code 128, signal 9: no such file",
        ),
        (
            json!({"phase": "Succeeded", "containerStatuses": worker(json!({"terminated": {"exitCode": 0, "reason": "Completed"}}))}),
            "Completed: exit code 0",
        ),
    ] {
        let leaving = status["conditions"] != Value::Null;
        assert_eq!(standing_of(json!({}), status.clone()), (Phase::Ended, leaving, Some(says.to_string())), "{status}");
    }
    assert_eq!(standing_of(json!({}), json!({"phase": "Failed"})), (Phase::Ended, false, None));
}

#[test]
fn out_of_memory_reports_the_limit_in_force() {
    let mut state = worker(json!({"terminated": {"exitCode": 137, "reason": "OOMKilled"}}));
    state[0]["resources"] = json!({"limits": {"memory": "6Gi"}});
    let says = standing_of(json!({}), json!({"phase": "Failed", "containerStatuses": state})).2;
    assert_eq!(says.as_deref(), Some("OOMKilled: exit code 137, its memory limit is 6Gi"));
}

#[test]
fn disrupted_and_deleted_pods_are_leaving_with_a_reason() {
    let running = worker(json!({"running": {}}));
    for word in [
        "PreemptionByScheduler",
        "DeletionByTaintManager",
        "EvictionByEvictionAPI",
        "DeletionByPodGC",
        "TerminationByKubelet",
    ] {
        let status = json!({"phase": "Running", "containerStatuses": running, "conditions": disrupted(word)});
        assert_eq!(standing_of(json!({}), status), (Phase::Running, true, Some(format!("{word}: it goes"))));
    }
    // Kubernetes has reset the condition to `False`, so the pod will not be deleted.
    let back = json!([{"type": "DisruptionTarget", "status": "False", "reason": "PreemptionByScheduler"}]);
    let status = json!({"phase": "Running", "containerStatuses": running, "conditions": back});
    assert_eq!(standing_of(json!({}), status), (Phase::Running, false, None));
    let deleted = json!({"deletionTimestamp": "2026-01-02T03:04:05Z"});
    let status = json!({"phase": "Running", "containerStatuses": running});
    let says = Some("Deleted: it is being deleted and has until 2026-01-02T03:04:05Z to exit".to_string());
    assert_eq!(standing_of(deleted.clone(), status), (Phase::Running, true, says));
    let status = json!({"phase": "Pending", "conditions": disrupted("DeletionByTaintManager")});
    assert_eq!(standing_of(deleted, status), (Phase::Pending, true, Some("DeletionByTaintManager: it goes".into())));
}

#[test]
fn reasons_are_cut_to_their_maximum_length() {
    let long = reason(&"W".repeat(100), &format!("{}é", "x".repeat(255)));
    assert_eq!((long.word.len(), long.text.len()), (64, 255));
}
