//! The launcher with the rights of a master: injected faults, and the requests that it sends.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use gristmill_cluster::node::pods::{Event, Pod, Pods, Refusal};
use gristmill_k8s::pods::Launcher;
use k8s_openapi::api::core::v1::Pod as Object;
use kube::api::PostParams;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::faults::{Fault, Faults};
use crate::pods::{later, never, word};
use crate::world::{CLUSTER, WITHIN, World, lead, other_pod, pool, publish_in_time, seat, seen, until};

/// A launcher with one pool, in a pod of the StatefulSet `gm`.
struct Master {
    launcher: Arc<Launcher>,
    faults: Faults,
    pools: PathBuf,
    /// The uid of the StatefulSet.
    owner: Option<String>,
}

impl Master {
    async fn new(world: &World) -> Self {
        let owner = world.stateful_set("gm").await.metadata.uid;
        // Not named `gm-0`: the StatefulSet has no replicas, so its controller would delete that pod.
        let owners = json!([{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "gm", "uid": owner}]);
        let pod = other_pod("master", json!({"ownerReferences": owners}));
        world.api().create(&PostParams::default(), &pod).await.expect("the master's pod is created");
        let (faults, mut pools) = (Faults::default(), PathBuf::new());
        let launcher = world.launcher_with(faults.client(world.master().await), "a", &pool(""), |options| {
            (options.owner, options.pod) = (Some(("StatefulSet".into(), "gm".into())), Some("master".into()));
            pools.clone_from(&options.folder);
        });
        Self { launcher, faults, pools, owner }
    }

    async fn leading(world: &World) -> Self {
        let master = Self::new(world).await;
        lead(&master.launcher, 1).await;
        master.watches().await;
        master
    }

    /// Waits until the watch has started, so that its requests do not mix with those of the test.
    async fn watches(&self) {
        let started = async || (self.faults.calls("watch", "/pods") > 0).then_some(()).ok_or(String::new());
        until("the watch starts", WITHIN, started).await;
    }

    async fn make(&self, index: u32, term: u64) -> Result<(), Refusal> {
        self.launcher.make(&seat(&self.launcher, index), term).await
    }

    async fn sees(&self, number: usize) -> Vec<Pod> {
        seen(&self.launcher, &format!("{number} pods"), WITHIN, |pods| pods.len() == number).await
    }
}

/// A master has no right to read StatefulSets.
pub(crate) async fn the_owner_is_read_from_the_masters_own_pod(world: &World) {
    let master = Master::leading(world).await;
    assert_eq!(master.make(2, 1).await, Ok(()));
    let made = world.api::<Object>().get(&master.sees(1).await[0].name).await.expect("the pod exists");
    let owner = made.metadata.owner_references.unwrap_or_default().remove(0);
    assert_eq!((owner.name.as_str(), Some(owner.uid)), ("gm", master.owner));
}

pub(crate) async fn failures_tell_whether_a_retry_can_succeed(world: &World) {
    let master = Master::leading(world).await;
    assert_eq!(master.make(1, 1).await, Ok(()));
    master.faults.inject(Fault::Status(403));
    assert_eq!(word(master.make(0, 1).await), never("Forbidden"));
    master.faults.forget_calls();
    master.faults.inject(Fault::Status(429));
    let Err(Refusal::Later(reason, wait)) = master.make(0, 1).await else { panic!("a rate limit is temporary") };
    assert_eq!((reason.word.as_str(), wait), ("TooManyRequests", Some(Duration::from_secs(1))));
    assert_eq!(master.faults.calls("post", "/pods"), 1, "the engine retries, not the launcher");
    for fault in [Fault::Outage, Fault::Silence] {
        master.faults.inject(fault);
        let (made, deleted) = tokio::join!(master.make(0, 1), master.launcher.delete("a", "b"));
        assert_eq!([word(made), word(deleted)], [later("Unreachable"), later("Unreachable")], "{fault:?}");
    }
    master.faults.inject(Fault::None);
    assert_eq!(master.make(0, 1).await, Ok(()));
    let old = seat(&master.launcher, 0);
    let invalid = pool("").replace("gristmill.invalid/none:1", " ");
    std::fs::write(master.pools.join("a.yaml"), invalid).expect("the file can be written");
    seen(&master.launcher, "the changed file", WITHIN, |_| seat(&master.launcher, 0) != old).await;
    assert_eq!(word(master.launcher.make(&old, 1).await), later("PoolChanged"));
    assert_eq!(word(master.make(0, 1).await), never("Invalid"));
}

pub(crate) async fn the_watch_survives_breaks_expired_versions_and_outages(world: &World) {
    let master = Master::leading(world).await;
    for (index, fault) in (0..).zip([Fault::None, Fault::Expired, Fault::Gone]) {
        master.faults.inject(fault);
        assert_eq!(master.make(index, 1).await, Ok(()));
        master.sees(index as usize + 1).await;
    }
    master.faults.inject(Fault::Outage);
    let missed = master.sees(3).await.remove(0).name;
    world.api::<Object>().delete(&missed, &<_>::default()).await.expect("the pod is deleted");
    sleep(Duration::from_secs(1)).await;
    assert_eq!(master.launcher.pods().map(|pods| pods.len()), Ok(3), "the last known pods stay valid");
    master.faults.inject(Fault::Expired);
    master.sees(2).await;
}

pub(crate) async fn only_the_leader_creates_and_watches_pods(world: &World) {
    let master = Master::new(world).await;
    let launcher = &master.launcher;
    assert_eq!(word(master.make(0, 1).await), later("NotLeading"));
    assert_eq!(launcher.pods().expect_err("this launcher does not lead yet").word, "NotLeading");
    lead(launcher, 5).await;
    assert_eq!(word(master.make(0, 4).await), later("NotLeading"));
    assert_eq!(master.make(0, 5).await, Ok(()));
    master.sees(1).await;
    master.watches().await;
    assert_eq!(master.faults.calls("get", "/pods"), 1);
    launcher.lead(CLUSTER, None);
    assert_eq!(launcher.pods().expect_err("this launcher no longer leads").word, "NotLeading");
    assert_eq!(word(master.make(0, 5).await), later("NotLeading"));
    master.faults.forget_calls();
    master.faults.inject(Fault::None);
    sleep(Duration::from_secs(2)).await;
    assert_eq!(master.faults.calls("", "/pods"), 0);
    assert_eq!(lead(launcher, 9).await[0].term, 5);
}

pub(crate) async fn events_are_published_on_pods_and_their_owner(world: &World) {
    let master = Master::leading(world).await;
    assert_eq!(master.make(0, 1).await, Ok(()));
    let pod = master.sees(1).await.remove(0);
    let event = |pod: Option<&Pod>, text: String| Event {
        pod: pod.map(|pod| (pod.name.clone(), pod.uid.clone())),
        reason: "ScaledUp".into(),
        text,
        warning: pod.is_some(),
    };
    let round = publish_in_time(async |round| {
        for (about, text) in [(Some(&pod), "one"), (None, "all")] {
            master.launcher.publish_event(&event(about, format!("{text} {round}"))).await;
        }
    });
    let (round, events) = (round.await, world.events().await);
    let of =
        |text: &str| events.iter().find(|event| event["message"] == format!("{text} {round}")).unwrap_or(&Value::Null);
    assert_eq!([&of("one")["involvedObject"]["uid"], &of("one")["type"]], [pod.uid.as_str(), "Warning"]);
    assert_eq!([&of("all")["involvedObject"]["kind"], &of("all")["involvedObject"]["name"]], ["StatefulSet", "gm"]);
    // Only four events may be in flight; further ones are dropped at once. `join_all` starts all of them before the first
    // response arrives.
    publish_in_time(async |round| {
        master.faults.forget_calls();
        let events: Vec<_> = (0..20).map(|at| event(Some(&pod), format!("{at} {round}"))).collect();
        join_all(events.iter().map(|event| master.launcher.publish_event(event))).await;
    })
    .await;
    assert_eq!(master.faults.calls("post", "/events"), 4);
}

pub(crate) async fn missing_pods_have_no_logs(world: &World) {
    let master = Master::leading(world).await;
    for fault in [Fault::None, Fault::Outage] {
        master.faults.inject(fault);
        assert_eq!(master.launcher.last_output("nobody", "none", 1_000).await, "");
    }
}
