//! Checks of worker pods: they are created once, deleted by UID and watched, and failures are classified as temporary
//! or permanent.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use gristmill_cluster::node::pods::{Phase, Pods as _, Refusal};
use gristmill_k8s::pod;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Pod, PodStatus};
use kube::ResourceExt as _;
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, PostParams};
use serde_json::json;

use crate::world::{CLUSTER, PREFIX, WITHIN, World, lead, object, other_pod, pool, seat, seen, until};

/// A UID that no object has.
const NO_UID: &str = "00000000-0000-4000-8000-000000000000";

/// Whether the failure is temporary, and its reason.
pub(crate) fn word(result: Result<(), Refusal>) -> (bool, String) {
    match result {
        Err(Refusal::Later(reason, _)) => (true, reason.word),
        Err(Refusal::Never(reason)) => (false, reason.word),
        Ok(()) => (false, "created".into()),
    }
}

pub(crate) fn later(word: &str) -> (bool, String) {
    (true, word.into())
}

pub(crate) fn never(word: &str) -> (bool, String) {
    (false, word.into())
}

pub(crate) async fn a_seat_gets_one_pod_even_if_its_creation_is_repeated(world: &World) {
    let masters = world.stateful_set("masters").await;
    let launcher = world.launcher_with(world.client.clone(), "a", &pool(""), |options| {
        options.owner = Some(("StatefulSet".into(), "masters".into()));
    });
    assert_eq!(lead(&launcher, 7).await, []);
    let seat = seat(&launcher, 2);
    for _ in 0..3 {
        assert_eq!(launcher.make(&seat, 7).await, Ok(()));
    }
    let pod = seen(&launcher, "the pod", WITHIN, |pods| !pods.is_empty()).await;
    let [pod] = &pod[..] else { panic!("{pod:?}") };
    assert_eq!((pod.seat.as_ref(), pod.term, pod.phase, pod.leaving), (Some(&seat), 7, Phase::Pending, false));
    assert!(pod.created_ms > 1_700_000_000_000, "{pod:?}");
    let name = pod::name(PREFIX, &seat).expect("the name is valid");
    let made = world.api::<Pod>().get(&name).await.expect("the object exists");
    assert_eq!((pod.name.as_str(), Some(&pod.uid)), (name.as_str(), made.metadata.uid.as_ref()));
    let generation = format!("{:08x}", seat.generation);
    for (label, value) in [
        (pod::CLUSTER, "000000000000feed"),
        (pod::TERM, "7"),
        (pod::POOL_LABEL, "a"),
        (pod::GENERATION, generation.as_str()),
        (pod::INDEX_LABEL, "2"),
        ("app.kubernetes.io/managed-by", "gristmill"),
    ] {
        assert_eq!(made.labels().get(label).map(String::as_str), Some(value), "{label}");
    }
    let [owner] = made.owner_references() else { panic!("{:?}", made.owner_references()) };
    assert_eq!((owner.kind.as_str(), Some(&owner.uid)), ("StatefulSet", masters.metadata.uid.as_ref()));
    let spec = made.spec.expect("the pod has a spec");
    assert_eq!((spec.hostname.as_deref(), spec.restart_policy.as_deref()), (Some(name.as_str()), Some("Never")));
    assert_eq!(spec.automount_service_account_token, Some(false));
    // No service account's token is mounted.
    assert!(spec.containers.iter().all(|container| container.volume_mounts.as_deref().unwrap_or_default().is_empty()));
}

pub(crate) async fn foreign_pods_are_not_accepted_as_workers(world: &World) {
    let launcher = world.launcher(&pool(""));
    lead(&launcher, 1).await;
    for (index, labels, owner) in [
        (0, json!({}), "a pod that no Gristmill cluster created"),
        (
            1,
            json!({"gristmill.dev/cluster": "0000000000000001", "gristmill.dev/pool": "a"}),
            "a pod of cluster 0000000000000001",
        ),
    ] {
        let seat = seat(&launcher, index);
        let name = pod::name(PREFIX, &seat).expect("the name is valid");
        let other = other_pod(&name, json!({"labels": labels}));
        world.api::<Pod>().create(&PostParams::default(), &other).await.expect("the pod is created");
        let Err(Refusal::Never(why)) = launcher.make(&seat, 1).await else { panic!("{name} was accepted as a worker") };
        assert_eq!(why.word, "AlreadyExists");
        assert!(why.text.starts_with(&format!("the name {name} is taken by {owner}: ")), "{why}");
    }
    // The watch ignores the pods created above, because they do not have this cluster's label.
    launcher.make(&seat(&launcher, 2), 1).await.expect("the pod is created");
    let pods = seen(&launcher, "the created pod", WITHIN, |pods| !pods.is_empty()).await;
    assert_eq!(pods.len(), 1, "{pods:?}");
}

pub(crate) async fn pods_are_deleted_only_by_uid(world: &World) {
    let launcher = world.launcher(&pool(""));
    lead(&launcher, 1).await;
    launcher.make(&seat(&launcher, 0), 1).await.expect("the pod is created");
    let pod = seen(&launcher, "the pod", WITHIN, |pods| pods.len() == 1).await.remove(0);
    assert_eq!(launcher.delete(&pod.name, NO_UID).await, Ok(()));
    let there = world.api::<Pod>().get(&pod.name).await.expect("the pod still exists");
    assert_eq!((there.metadata.uid.as_ref(), &there.metadata.deletion_timestamp), (Some(&pod.uid), &None));
    assert_eq!(launcher.delete(&pod.name, &pod.uid).await, Ok(()));
    // The pod was never on a node, so the API server removes it at once.
    seen(&launcher, "the deletion", WITHIN, <[_]>::is_empty).await;
    assert_eq!(launcher.delete(&pod.name, &pod.uid).await, Ok(()));
    assert_eq!(launcher.delete("nobody", NO_UID).await, Ok(()));
    // The seat is free again, and its new pod has another UID.
    launcher.make(&seat(&launcher, 0), 1).await.expect("the pod is created again");
    let again = seen(&launcher, "the new pod", WITHIN, |pods| pods.len() == 1).await.remove(0);
    assert_eq!(again.name, pod.name);
    assert_eq!(launcher.delete(&pod.name, &pod.uid).await, Ok(()));
    let there = world.api::<Pod>().get(&pod.name).await.expect("the new pod exists");
    assert_eq!(there.metadata.uid, Some(again.uid));
}

pub(crate) async fn the_watch_reports_changes_of_pods(world: &World) {
    let launcher = world.launcher(&pool(""));
    lead(&launcher, 1).await;
    let api = world.api::<Pod>();
    for index in 0..3 {
        launcher.make(&seat(&launcher, index), 1).await.expect("the pod is created");
    }
    let pods = seen(&launcher, "the three pods", WITHIN, |pods| pods.len() == 3).await;
    let (first, second) = (&pods[0].name, &pods[1].name);
    let running = Patch::Strategic(json!({"status": {"phase": "Running"}}));
    api.patch_status(first, &PatchParams::default(), &running).await.expect("the status is updated");
    seen(&launcher, "the phase Running", WITHIN, |pods| {
        pods.iter().any(|pod| pod.name == *first && pod.phase == Phase::Running)
    })
    .await;
    api.delete(second, &DeleteParams::default()).await.expect("the object exists");
    seen(&launcher, "the deletion", WITHIN, |pods| pods.iter().all(|pod| pod.name != *second)).await;
    // A pod whose cluster label changes no longer belongs to this cluster.
    let label = Patch::Merge(json!({"metadata": {"labels": {pod::CLUSTER: "0000000000000001"}}}));
    api.patch(&pods[2].name, &PatchParams::default(), &label).await.expect("the label can be removed");
    let left = seen(&launcher, "one pod with this cluster's label", WITHIN, |pods| pods.len() == 1).await;
    assert_eq!(left[0].name, *first);
    // Pods of other clusters in the same namespace are not visible.
    let others = world.launcher(&pool(""));
    others.lead(CLUSTER + 1, Some(1));
    let theirs = seen(&others, "another cluster's list", WITHIN, |_| true).await;
    assert_eq!(theirs, []);
}

pub(crate) async fn a_new_leader_sees_the_pods_of_earlier_leaders(world: &World) {
    let (one, two) = (world.launcher(&pool("")), world.launcher(&pool("")));
    assert_eq!(word(one.make(&seat(&one, 0), 5).await), later("NotLeading"));
    lead(&one, 5).await;
    assert_eq!(word(one.make(&seat(&one, 0), 4).await), later("NotLeading"));
    one.make(&seat(&one, 0), 5).await.expect("the pod is created");
    assert_eq!(two.pods().expect_err("this launcher does not lead").word, "NotLeading");
    let pods = lead(&two, 6).await;
    assert_eq!(pods.iter().map(|pod| pod.term).collect::<Vec<_>>(), [5], "the list is incomplete: {pods:?}");
    one.lead(CLUSTER, None);
    assert_eq!(one.pods().expect_err("this launcher no longer leads").word, "NotLeading");
    assert_eq!(word(one.make(&seat(&one, 1), 5).await), later("NotLeading"));
    two.make(&seat(&two, 1), 6).await.expect("the pod is created");
    seen(&two, "both pods", WITHIN, |pods| pods.len() == 2).await;
    assert_eq!(one.pods().expect_err("this launcher no longer leads").word, "NotLeading");
    let pods = lead(&one, 7).await;
    let mut terms: Vec<u64> = pods.iter().map(|pod| pod.term).collect();
    terms.sort_unstable();
    assert_eq!(terms, [5, 6]);
}

pub(crate) async fn two_leaders_create_one_pod_for_each_seat(world: &World) {
    const SEATS: u32 = 12;
    let (one, two) = (world.launcher(&pool("")), world.launcher(&pool("")));
    lead(&one, 5).await;
    lead(&two, 6).await;
    let seats: Vec<_> = (0..SEATS).map(|index| seat(&one, index)).collect();
    assert_eq!(seats[0], seat(&two, 0), "equal pool files must have the same generation");
    let (by_one, by_two) = (seats.iter().map(|seat| one.make(seat, 5)), seats.iter().map(|seat| two.make(seat, 6)));
    for made in join_all(by_one.zip(by_two).flat_map(|(one, two)| [one, two])).await {
        assert_eq!(made, Ok(()));
    }
    let all = world
        .api::<Pod>()
        .list(&ListParams::default().labels(&pod::selector(CLUSTER)))
        .await
        .expect("the objects can be listed");
    let mut by_seat = BTreeMap::new();
    for pod in &all.items {
        *by_seat.entry(pod::seat(pod).expect("the pod has a seat").index).or_insert(0) += 1;
        assert!(["5", "6"].contains(&pod.labels()[pod::TERM].as_str()), "{:?}", pod.labels());
    }
    assert_eq!(by_seat, (0..SEATS).map(|index| (index, 1)).collect());
    let there = usize::try_from(SEATS).expect("the number is small");
    let sees_one = seen(&one, "all pods", WITHIN, |pods| pods.len() == there).await;
    let sees_two = seen(&two, "all pods", WITHIN, |pods| pods.len() == there).await;
    assert_eq!(sees_one, sees_two);
}

pub(crate) async fn failures_are_classified_as_temporary_or_permanent(world: &World) {
    // A pod that every server rejects as invalid.
    let wrong = world.launcher(&pool("").replace("gristmill.invalid/none:1", " "));
    lead(&wrong, 1).await;
    assert_eq!(word(wrong.make(&seat(&wrong, 0), 1).await), never("Invalid"));
    // Service accounts and owners may be created a little later, in the same installation.
    let early = world.launcher_with(world.client.clone(), "a", &pool("serviceAccountName: late"), |options| {
        options.owner = Some(("ConfigMap".into(), "late".into()));
    });
    lead(&early, 1).await;
    let make = async || word(early.make(&seat(&early, 1), 1).await);
    assert_eq!(make().await, later("NoOwner"));
    let owner: ConfigMap = object(json!({"metadata": {"name": "late"}}));
    let owner = world.api().create(&PostParams::default(), &owner).await.expect("the owner is created");
    assert_eq!(make().await, later("NoServiceAccount"));
    world.account_in(&world.namespace, "late").await;
    until("the pod is created", WITHIN, async || {
        early.make(&seat(&early, 1), 1).await.map_err(|refusal| format!("{refusal:?}"))
    })
    .await;
    let name = pod::name(PREFIX, &seat(&early, 1)).expect("the name is valid");
    let made = world.api::<Pod>().get(&name).await.expect("the object exists");
    assert_eq!(made.owner_references()[0].uid, owner.metadata.uid.expect("the object has a UID"));
    assert_eq!(made.spec.expect("the pod has a spec").service_account_name.as_deref(), Some("late"));
    // A missing namespace is a permanent failure.
    let nowhere = world.launcher_with(world.client.clone(), "a", &pool(""), |options| {
        options.namespace = format!("{}-none", options.namespace);
    });
    lead(&nowhere, 1).await;
    assert_eq!(word(nowhere.make(&seat(&nowhere, 0), 1).await), never("NotFound"));
    // Neither a pod that never ran nor a missing pod has logs.
    assert_eq!(early.last_output(&name, made.metadata.uid.as_deref().unwrap_or_default(), 1_000).await, "");
    assert_eq!(early.last_output("nobody", NO_UID, 1_000).await, "");
    assert_eq!(made.status.as_ref().and_then(|status: &PodStatus| status.phase.as_deref()), Some("Pending"));
}

pub(crate) async fn a_terminating_namespace_rejects_pods(world: &World) {
    let ends = world.another(json!({})).await;
    // The finalizer keeps the namespace in Terminating. Otherwise it would be gone at once where controllers run.
    let holds = json!({"metadata": {"name": "holds", "finalizers": ["gristmill.dev/conformance"]}});
    let maps: Api<ConfigMap> = Api::namespaced(world.client.clone(), &ends);
    maps.create(&PostParams::default(), &object(holds)).await.expect("the ConfigMap is created");
    let launcher =
        world.launcher_with(world.client.clone(), "a", &pool(""), |options| options.namespace = ends.clone());
    lead(&launcher, 1).await;
    let namespaces: Api<Namespace> = Api::all(world.client.clone());
    namespaces.delete(&ends, &DeleteParams::default()).await.expect("the object exists");
    until("the namespace rejects pods", WITHIN, async || match word(launcher.make(&seat(&launcher, 0), 1).await) {
        refused if refused == never("NamespaceTerminating") => Ok(()),
        (_, other) => Err(other),
    })
    .await;
}
