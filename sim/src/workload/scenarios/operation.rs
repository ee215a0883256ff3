//! Stories of running a cluster: drains, pools, upgrades, backups, and what expires.

use std::time::Duration;

use gristmill_proto::v1 as api;
use openraft_rt::AsyncRuntime as _;

use super::{sleep_ms, with_maps};
use crate::apps::reference;
use crate::causes::Cause;
use crate::invariants::names;
use crate::runtime::{SimRuntime, is_alive};
use crate::sweep::Scenario;
use crate::workload::Stage;
use crate::workload::expect::As::Me;
use crate::workload::files::old_job;

pub(super) fn all() -> Vec<Scenario> {
    vec![drain(), pool(), upgrade(), backup(), retention(), audit_log()]
}

/// A worker drains with a finished map, whose segments a later reducer reads from the store.
fn drain() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let mut administrator = stage.administrator().await;
        let mut submission = stage.submission(0, "out/counts");
        submission.max_running = 1;
        submission.reducers = 1;

        let Some(job) = user.start("job", &submission).await else { return };
        let with_output = || stage.cluster.workers().find(|worker| !worker.outputs().is_empty());
        stage.wait_until(|| with_output().is_some()).await;
        let Some(worker) = with_output() else { return };

        stage.begin();
        stage.cluster.causes.add(Cause::Drain);
        stage.cluster.causes.allow_exit(worker.node);
        let _ = administrator.insist(&Me, api::DrainRequest { worker: worker.address.clone() }).await;
        user.follow(job, submission).await;
    };
    let scenario = Scenario::new("drain", story).job(with_maps(reference::word_count(), 2));
    scenario.reaches("segments are moved to the store")
}

/// An empty pool grows for a job, and shrinks once its pods are idle.
fn pool() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let submission = stage.submission(0, "out/found");

        let Some(job) = user.start("job", &submission).await else { return };
        stage.begin();
        user.follow(job, submission).await;
        stage.wait_until(|| !stage.cluster.workers().any(|worker| is_alive(worker.node))).await;
    };
    let scenario = Scenario::new("pool", story).job(with_maps(reference::grep("the"), 1));
    scenario.plan(|plan| plan.pool = true).knob("IDLE", 1_000).reaches("a pod starts")
}

/// The last master and the worker are upgraded while a job runs. The feature level rises, and the job begins again.
fn upgrade() -> Scenario {
    let story = |stage: Stage| async move {
        let cluster = &stage.cluster;
        let Some(leader) = cluster.leader() else { return };
        for follower in cluster.masters().filter(|master| master.node != leader) {
            cluster.upgrade(follower.node);
            sleep_ms(500).await;
        }

        let mut user = stage.user(0).await;
        let submission = stage.submission(0, "out/counts");
        let Some(job) = user.start("job", &submission).await else { return };
        stage.wait_until(|| cluster.workers().any(|worker| !worker.outputs().is_empty())).await;

        stage.begin();
        for machine in &cluster.machines {
            cluster.upgrade(machine.node);
        }
        user.follow(job, submission).await;
    };

    let scenario = Scenario::new("upgrade", story).job(with_maps(reference::word_count(), 2)).plan(|plan| {
        plan.is_old = true;
        plan.workers = 1;
    });
    scenario.reaches("a job begins again on another build")
}

/// A new backup replaces the only old one, and a second operator takes one too. The newest must be restorable.
fn backup() -> Scenario {
    let story = |stage: Stage| async move {
        let mut operator = stage.administrator().await;
        let mut other = stage.administrator().await;
        let request = api::BackupRequest { name: String::new(), keep: 1 };
        stage.users.ledger().has_backup = operator.insist(&Me, request.clone()).await.is_ok();

        stage.begin();
        let other_request = request.clone();
        let backing_up = stage.race(async move { other.insist(&Me, other_request).await });
        let taken = operator.insist(&Me, request).await;
        stage.end();
        let _ = backing_up.await;

        let applied = taken.map_or(0, |backup| backup.applied);
        let listed = operator.insist(&Me, api::BackupsRequest {}).await.unwrap_or_default().backups;
        let is_covered = listed.iter().any(|backup| backup.applied >= applied);
        stage.expect(22, "a backup is as new as the acknowledged one", is_covered, true);
    };
    Scenario::new("backup", story).reaches("a backup is restored")
}

/// The history and the log of an old job expire, and so do the files of a dead program.
fn retention() -> Scenario {
    let story = |stage: Stage| async move {
        let is_expired = |name: &String| old_job().contains(name) || name.contains("/dead/");
        let has_expired_files = || names(stage.cluster.store.memory()).iter().any(is_expired);

        // The leader's first sweep has deleted them already.
        stage.users.put_files().await;
        stage.begin();
        // If files stay, invariant 15 names them.
        let _ = SimRuntime::timeout(Duration::from_secs(5), stage.wait_until(|| !has_expired_files())).await;
    };
    Scenario::new("retention", story).with_old_files().knob("SWEEP_INTERVAL", 1_000).reaches("an old history expires")
}

/// The audit log grows beyond what the masters keep, and its older events move to the store.
fn audit_log() -> Scenario {
    let story = |stage: Stage| async move {
        let mut administrator = stage.administrator().await;
        for number in 0..8 {
            if number == 4 {
                stage.begin();
            }
            administrator.put_empty_role(&format!("role{number}")).await;
        }
        let has_archive = || names(stage.cluster.store.memory()).iter().any(|name| name.contains("/audit/"));
        stage.wait_until(has_archive).await;
    };
    Scenario::new("audit-log", story).knob("AUDIT / 2", 8).knob("AUDIT_FILE", 4)
}
