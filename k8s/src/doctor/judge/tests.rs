//! Tables of API server responses and the expected findings.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::super::Verdict::{self, Bad, Good, Warning};
use super::*;
use crate::crd;

fn of<T: DeserializeOwned>(value: &Value) -> T {
    serde_json::from_value(value.clone()).unwrap()
}

/// Checks the verdict and the text, and that a finding has a next step if and only if it is a warning or a failure.
fn check(found: &Finding, verdict: Verdict, part: &str) {
    assert_eq!(found.verdict, verdict, "{found:?}");
    assert!(found.what.contains(part), "{found:?} lacks {part:?}");
    assert_eq!(found.verdict == Good, found.next_step.is_empty(), "{found:?}");
    assert!(!found.what.contains('\n') && !found.next_step.contains('\n'));
}

#[test]
fn versions_are_compared_as_numbers() {
    let judge = |major: &str, minor: &str| {
        let info = Info {
            major: major.into(),
            minor: minor.into(),
            git_version: format!("v{major}.{minor}"),
            ..Info::default()
        };
        version(&info)
    };
    check(&judge("1", "36"), Good, "v1.36");
    check(&judge("1", "32"), Good, "");
    check(&judge("1", "32+"), Good, "");
    check(&judge("1", "100"), Good, "");
    check(&judge("2", "0"), Good, "");
    check(&judge("1", "31"), Bad, "v1.31");
    check(&judge("1", "9"), Bad, "");
    check(&judge("", "x"), Warning, "unknown version");
}

#[test]
fn clocks_may_differ_by_two_seconds() {
    // 784111777 s after the epoch.
    let date = Some("Sun, 06 Nov 1994 08:49:37 GMT");
    let at = |ms: i64| Timestamp::from_millisecond(784_111_777_000 + ms).unwrap();
    for (begun, ended, verdict) in [
        (0, 10, Good),
        (990, 1_010, Good),
        (2_900, 2_910, Good),
        (3_100, 3_110, Warning),
        (-1_900, -1_890, Good),
        (-2_200, -2_100, Warning),
        (-10_000, 10_000, Good),
        (3_600_000, 3_600_010, Warning),
    ] {
        check(&clock(date, at(begun), at(ended)), verdict, "API server");
    }
    check(&clock(Some("yesterday"), at(0), at(0)), Warning, "does not report");
    check(&clock(None, at(0), at(0)), Warning, "does not report");
}

#[test]
fn a_missing_right_is_named() {
    let right = |verb: &str| Right {
        verb: verb.into(),
        group: String::new(),
        resource: "pods".into(),
        subresource: String::new(),
    };
    let judge = |is_current_user, may: [Lookup<bool>; 2]| {
        let reviews = [right("create"), right("delete")].into_iter().zip(may).collect();
        rights(&Rights { is_current_user, account: "gm-master".into(), reviews }, "gm")
    };
    let (yes, no) = (Lookup::Found(true), Lookup::Found(false));
    check(&judge(false, [yes.clone(), yes.clone()]), Good, "service account gm-master has all 2");
    check(&judge(false, [yes.clone(), no.clone()]), Bad, "gm-master may not delete pods");
    check(&judge(true, [yes.clone(), no.clone()]), Warning, "this user may not delete pods");
    check(&judge(false, [yes, Lookup::Unknown("x".into())]), Warning, "1 of 2");
}

#[test]
fn masters_have_the_rights_that_their_flags_need() {
    let set = |args: &[&str], account: Option<&str>| {
        let pod = json!({"serviceAccountName": account, "containers": [{"name": "master", "args": args}]});
        let spec = json!({"selector": {}, "serviceName": "x", "template": {"spec": pod}});
        Needs::of(&Lookup::Found(of(&json!({ "spec": spec }))), "gm")
    };
    let needed = |needs: &Needs| {
        let all = super::super::rights::of_masters().into_iter().filter(|right| needs.has(right));
        all.map(|right| right.resource).collect::<std::collections::BTreeSet<_>>().into_iter().collect::<Vec<_>>()
    };
    assert_eq!(needed(&Needs::of(&Lookup::Forbidden, "gm")), ["events", "mapreducejobs", "pods"]);
    assert_eq!(Needs::of(&Lookup::Missing, "gm").account, "gm-master");
    assert_eq!(needed(&set(&["master", "--pools=/etc", "--operator"], None)), ["events", "mapreducejobs", "pods"]);
    assert_eq!(needed(&set(&["master", "--pools=/etc"], None)), ["events", "pods"]);
    assert_eq!(needed(&set(&["master", "--operator"], None)), ["events", "mapreducejobs"]);
    let none = set(&["master", "--pool-prefix=x"], Some("given"));
    assert_eq!((needed(&none), none.account.as_str()), (vec![], "given"));
    check(
        &rights(&Rights { is_current_user: false, account: none.account, reviews: Vec::new() }, "gm"),
        Good,
        "need no rights",
    );
}

#[test]
fn the_definition_is_installed_and_has_the_schema_of_this_version() {
    let wanted = crd::crd();
    let mut other = wanted.clone();
    other.spec.versions[0].schema = None;
    // Fields that the API server adds do not count as a difference.
    let mut kept = wanted.clone();
    kept.spec.names.list_kind = Some("MapReduceJobList".into());
    check(&definition(Lookup::Found(wanted.clone()), None, &wanted), Good, "");
    check(&definition(Lookup::Found(kept), None, &wanted), Good, "");
    check(&definition(Lookup::Found(other), None, &wanted), Warning, "differs");
    check(&definition(Lookup::Missing, None, &wanted), Bad, "not installed");
    check(&definition(Lookup::Forbidden, Some(Lookup::Found(())), &wanted), Good, "serves");
    check(&definition(Lookup::Forbidden, Some(Lookup::Missing), &wanted), Bad, "not installed");
    check(
        &definition(Lookup::Forbidden, Some(Lookup::Forbidden), &wanted),
        Warning,
        "cannot read the MapReduceJob CRD",
    );
}

#[test]
fn a_namespace_should_enforce_the_restricted_level() {
    let judge = |labels: Value| namespace(Lookup::Found(of(&json!({"name": "batch", "labels": labels}))));
    check(&judge(json!({LEVEL_LABEL: "restricted"})), Good, "restricted");
    check(&judge(json!({LEVEL_LABEL: "baseline"})), Warning, "baseline");
    check(&judge(json!({})), Good, "default level");
    assert!(judge(json!({LEVEL_LABEL: "baseline"})).next_step.contains("namespace batch "));
    check(&namespace(Lookup::Missing), Bad, "no such namespace");
    check(&namespace(Lookup::Forbidden), Warning, "lacks permission");
}

fn claim(name: &str, mode: &str, class: Value, phase: &str) -> PersistentVolumeClaim {
    of(&json!({
        "metadata": {"name": name}, "spec": {"accessModes": [mode], "storageClassName": class}, "status": {"phase": phase},
    }))
}

fn classes() -> Lookup<Vec<StorageClass>> {
    let class = |name: &str, provisioner: &str, is_default: &str| {
        let annotations = json!({DEFAULT_CLASS: is_default});
        of(&json!({"metadata": {"name": name, "annotations": annotations}, "provisioner": provisioner}))
    };
    Lookup::Found(vec![
        class("disk", "ebs.csi.aws.com", "true"),
        class("longhorn", "driver.longhorn.io", "false"),
        class("odd", "example.com/odd", "false"),
    ])
}

#[test]
fn the_store_needs_a_volume_that_many_nodes_can_write() {
    let (rwx, rwo) = ("ReadWriteMany", "ReadWriteOnce");
    let table = [
        (rwx, json!("longhorn"), "Bound", Good, "is bound"),
        (rwo, json!("longhorn"), "Bound", Bad, "only one node can write"),
        (rwx, json!("disk"), "Pending", Bad, "ebs.csi.aws.com has no volumes"),
        (rwx, Value::Null, "Pending", Bad, "ebs.csi.aws.com has no volumes"),
        (rwx, json!("odd"), "Bound", Good, "is bound"),
        (rwx, json!("odd"), "Pending", Warning, "is Pending"),
        (rwx, json!("longhorn"), "Pending", Warning, "is Pending"),
        (rwx, json!("longhorn"), "Lost", Bad, "lost its volume"),
        (rwx, json!("none"), "Pending", Bad, "no storage class none"),
        (rwx, json!(""), "Bound", Good, "is bound"),
    ];
    for (mode, class, phase, verdict, part) in table {
        let found = volumes(Lookup::Found(vec![claim("gm-store", mode, class, phase)]), classes(), "gm");
        assert_eq!((found.len(), found[0].check), (1, "store"));
        check(&found[0], verdict, part);
    }
    let nobody_says =
        volumes(Lookup::Found(vec![claim("gm-store", rwx, Value::Null, "Bound")]), Lookup::Forbidden, "gm");
    check(&nobody_says[0], Good, "is bound");
    let mut of_a_node = claim("gm-store", rwx, json!("standard"), "Bound");
    of_a_node.metadata.annotations = Some(BTreeMap::from([(PROVISIONER.into(), "k8s.io/minikube-hostpath".into())]));
    check(&volumes(Lookup::Found(vec![of_a_node]), classes(), "gm")[0], Warning, "only one node can use");
    let no_default =
        volumes(Lookup::Found(vec![claim("gm-store", rwx, Value::Null, "Pending")]), Lookup::Found(vec![]), "gm");
    check(&no_default[0], Bad, "has no default class");
}

/// With manually created volumes, the storage class need not exist. Its name is empty, or only matches claims to
/// volumes.
#[test]
fn a_bound_claim_needs_no_class() {
    for class in [json!("by-hand"), json!("disk"), json!(""), Value::Null] {
        for (name, mode) in [("gm-store", "ReadWriteMany"), ("data-gm-0", "ReadWriteOnce")] {
            let bound = claim(name, mode, class.clone(), "Bound");
            check(&volumes(Lookup::Found(vec![bound]), Lookup::Found(vec![]), "gm")[0], Good, "is bound");
        }
        let store = claim("gm-store", "ReadWriteMany", class, "Bound");
        check(&volumes(Lookup::Found(vec![store]), classes(), "gm")[0], Good, "is bound");
    }
}

#[test]
fn claims_of_masters_are_checked() {
    let data = |phase: &str, class: &str| claim("data-gm-0", "ReadWriteOnce", json!(class), phase);
    let judge = |one| volumes(Lookup::Found(vec![one]), classes(), "gm");
    let found = judge(data("Bound", "disk"));
    check(&found[0], Good, "data-gm-0 is bound");
    check(&found[1], Good, "buckets");
    check(&judge(data("Pending", "disk"))[0], Warning, "is Pending");
    check(&judge(data("Pending", "gone"))[0], Bad, "no storage class gone");
    check(&volumes(Lookup::Forbidden, classes(), "gm")[0], Warning, "cannot read PersistentVolumeClaims");
}

#[test]
fn a_service_of_masters_needs_a_ready_endpoint() {
    let there = || Lookup::Found(Service::default());
    let slices = |ready: &[Value]| {
        let endpoint = |ready: &Value| json!({"addresses": ["10.0.0.1"], "conditions": {"ready": ready}});
        let endpoints: Vec<Value> = ready.iter().map(endpoint).collect();
        Lookup::Found(vec![of::<EndpointSlice>(&json!({"addressType": "IPv4", "endpoints": endpoints}))])
    };
    let yes = [json!(true), json!(null), json!(false)];
    check(&service("gm-masters", there(), slices(&yes), "gm"), Good, "2 ready endpoints");
    check(&service("gm-masters", there(), slices(&[json!(false)]), "gm"), Bad, "no ready endpoint");
    check(&service("gm", there(), Lookup::Found(vec![]), "gm"), Bad, "no ready endpoint");
    check(&service("gm-workers", there(), Lookup::Found(vec![]), "gm"), Good, "0 ready endpoints");
    check(&service("gm", there(), slices(&[json!(true)]), "gm"), Good, "has 1 ready endpoint");
    check(&service("gm", Lookup::Missing, slices(&yes), "gm"), Bad, "no Service gm");
    check(&service("gm", Lookup::Forbidden, slices(&yes), "gm"), Warning, "cannot read Service gm");
    check(&service("gm", there(), Lookup::Forbidden, "gm"), Warning, "cannot read the endpoints");
    check(&dns("h", Ok(3)), Good, "3 addresses");
    check(&dns("h", Ok(0)), Bad, "no address");
    check(&dns("h", Err("no such name".into())), Bad, "no such name");
}

#[test]
fn missing_network_policies_are_warned_about() {
    let judge = |of: Lookup<()>| network(BTreeMap::from([("a".to_string(), Lookup::Found(())), ("b".to_string(), of)]));
    check(&judge(Lookup::Found(())), Good, "exist");
    check(&judge(Lookup::Missing), Warning, "no NetworkPolicy b:");
    check(&judge(Lookup::Forbidden), Warning, "cannot read NetworkPolicy b");
}

#[test]
fn masters_need_a_ready_majority() {
    let judge = |wanted: i32, ready: Option<i32>| {
        let spec = json!({"replicas": wanted, "selector": {}, "serviceName": "x", "template": {}});
        let mut set: StatefulSet = of(&json!({"spec": spec, "status": {"replicas": wanted}}));
        set.status.as_mut().unwrap().ready_replicas = ready;
        masters(Lookup::Found(set), "gm")
    };
    check(&judge(3, Some(3)), Good, "3 of 3");
    check(&judge(3, Some(2)), Warning, "2 of 3");
    check(&judge(3, Some(1)), Bad, "not a majority");
    check(&judge(5, Some(3)), Warning, "3 of 5");
    check(&judge(1, None), Bad, "0 of 1");
    check(&masters(Lookup::Missing, "gm"), Bad, "no StatefulSet gm");
}

#[test]
fn unhealthy_pods_are_reported_with_their_reason() {
    let pod = |name: &str, status: Value| of::<Pod>(&json!({"metadata": {"name": name}, "status": status}));
    let ready = |ready: &str| json!({"phase": "Running", "conditions": [{"type": "Ready", "status": ready}]});
    let waits = json!({"phase": "Pending", "conditions": [
        {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "0/3 nodes are available"},
    ]});
    let judge = |all: Vec<Pod>| pods(Lookup::Found(all));
    check(&judge(vec![pod("a", ready("True"))])[0], Good, "in 1 pod");
    let found = judge(vec![pod("a", ready("False")), pod("b", waits), pod("c", ready("True"))]);
    assert_eq!(found.len(), 2);
    check(&found[0], Warning, "pod a is running but not ready");
    check(&found[1], Warning, "0/3 nodes");
    let many = judge((0..30).map(|i| pod(&format!("p{i}"), ready("False"))).collect());
    assert_eq!(many.len(), MAX_NAMED + 1);
    check(&many[MAX_NAMED], Warning, "20 more pods with problems");
}

#[test]
fn nearly_used_quotas_are_warned_about() {
    let judge = |hard: Value, used: Value| {
        let one = of::<ResourceQuota>(&json!({"metadata": {"name": "q"}, "status": {"hard": hard, "used": used}}));
        quota(Lookup::Found(vec![one]))
    };
    check(&judge(json!({"pods": "10"}), json!({"pods": "3"})), Good, "nearly used up");
    check(&judge(json!({"pods": "10"}), json!({"pods": "10"})), Bad, "10 of 10 pods");
    check(
        &judge(json!({"pods": "10", "requests.cpu": "4"}), json!({"pods": "1", "requests.cpu": "3700m"})),
        Warning,
        "3700m of 4",
    );
    check(&judge(json!({"requests.memory": "1Ti"}), json!({"requests.memory": "1000Gi"})), Warning, "1000Gi of 1Ti");
    check(&judge(json!({"pods": "10"}), json!({})), Good, "nearly used up");
    check(&quota(Lookup::Found(vec![])), Good, "no quota");
    check(&quota(Lookup::Forbidden), Warning, "cannot read quotas");
    for (text, wanted) in [("100m", 0.1), ("4Gi", 4_294_967_296.0), ("1e3", 1_000.0), ("2k", 2_000.0), ("1.5", 1.5)] {
        assert_eq!(number(&Quantity(text.into())), Some(wanted), "{text}");
    }
    assert_eq!(number(&Quantity("4Zi".into())), None);
}
