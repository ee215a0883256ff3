//! Stories of the replicated log. They number each message between the masters, and each operation on their disks.

use crate::causes::Cause;
use crate::cluster::Cluster;
use crate::faults::inject;
use crate::plan::{Death, Fault};
use crate::runtime::{NodeId, OUTSIDE, spawn_on};
use crate::sweep::Scenario;
use crate::workload::Stage;

pub(super) fn all() -> Vec<Scenario> {
    vec![compaction(), election(), truncation(), snapshot(), replacement()]
}

/// Keeps the log from taking snapshots.
fn without_snapshots(scenario: Scenario) -> Scenario {
    scenario.knob("SNAPSHOT_AFTER_ENTRIES", 10_000).knob("SNAPSHOT_BYTES", 1 << 30)
}

fn follower(cluster: &Cluster) -> Option<NodeId> {
    let leader = cluster.leader()?;
    cluster.masters().map(|master| master.node).find(|master| *master != leader)
}

/// Commands are committed. Each master then takes a snapshot, purges its log, and rebuilds its database.
fn compaction() -> Scenario {
    let story = |stage: Stage| async move {
        let mut administrator = stage.administrator().await;
        stage.begin_with_log();
        administrator.put_empty_role("first").await;
        administrator.put_empty_role("second").await;
    };

    let scenario = Scenario::new("compaction", story).knob("SNAPSHOT_AFTER_ENTRIES", 2).knob("KEPT_ENTRIES", 1);
    scenario.knob("usual.rebuild_above_bytes", 1).knob("REBUILD_FACTOR", 1)
}

/// The leader loses power. The others elect one of them, and the old leader follows it.
fn election() -> Scenario {
    let story = |stage: Stage| async move {
        let mut administrator = stage.administrator().await;
        administrator.put_empty_role("before").await;
        let Some(leader) = stage.cluster.leader() else { return };

        stage.begin_with_log();
        inject(&stage.cluster, Fault::Kill { who: stage.cluster.target_of(leader), death: Death::Power, down: 600 });
        stage.cluster.await_recovery(leader).await;
        stage.end();
        administrator.put_empty_role("after").await;
    };
    without_snapshots(Scenario::new("election", story)).reaches("the leader changes")
}

/// A leader appends entries that nobody receives. It returns after another has committed others, and truncates its log.
fn truncation() -> Scenario {
    let story = |stage: Stage| async move {
        let cluster = &stage.cluster;
        let mut administrator = stage.administrator().await;
        let Some(old) = cluster.leader() else { return };
        let last_index = || cluster.handle(old).and_then(|master| master.log().metrics().last);

        let agreed = last_index();
        let others = || cluster.masters().map(|master| master.node).filter(|master| *master != old);
        cluster.causes.add(Cause::Silence);
        for other in others() {
            cluster.network.set_cut(old, other, true);
            cluster.network.set_cut(other, old, true);
        }
        for _ in 0..3 {
            let cluster = cluster.clone();
            drop(spawn_on(OUTSIDE, async move { cluster.propose_noop(old).await }));
        }

        let leads = |node| cluster.handle(node).is_some_and(|master| master.log().leadership().here);
        stage.wait_until(|| others().any(leads)).await;
        stage.expect(14, "the old leader has entries of its own", last_index() > agreed, true);
        administrator.put_empty_role("meanwhile").await;

        stage.begin_with_log();
        cluster.network.restore_links();
        cluster.await_recovery(old).await;
    };
    without_snapshots(Scenario::new("truncation", story))
}

/// A follower has missed entries that the leader has purged, and receives a snapshot in several chunks.
fn snapshot() -> Scenario {
    let story = |stage: Stage| async move {
        let cluster = &stage.cluster;
        let mut administrator = stage.administrator().await;
        let Some(follower) = follower(cluster) else { return };

        cluster.causes.add(Cause::Master);
        cluster.stop(follower, Death::Process);
        for number in 0..10 {
            administrator.put_empty_role(&format!("role{number}")).await;
        }

        stage.begin_with_log();
        cluster.start(follower);
        cluster.await_recovery(follower).await;
    };
    let scenario = Scenario::new("snapshot", story).knob("KEPT_ENTRIES", 1).plan(|plan| plan.piece = 250);
    scenario.reaches("a snapshot has several chunks")
}

/// A follower loses its disk. The operator removes its member, and adds it again with an empty folder.
fn replacement() -> Scenario {
    let story = |stage: Stage| async move {
        let cluster = &stage.cluster;
        let Some(follower) = follower(cluster) else { return };

        stage.begin_with_log();
        inject(cluster, Fault::Wipe { who: cluster.target_of(follower), down: 1 });
        cluster.await_recovery(follower).await;
    };
    Scenario::new("replacement", story).knob("KEPT_ENTRIES", 1).reaches("a master's folder is replaced")
}
