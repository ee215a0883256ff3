//! The census: at the end of a run, checks that the leader's view of the cluster matches the simulated machines. The
//! two must agree in bounded time (invariant 25).

use std::time::Duration;

use gristmill_cluster::control::master::ClusterMetrics;
use gristmill_cluster::control::rights::Principal;
use gristmill_cluster::node::master::{ApiError, MasterNode};
use gristmill_proto::v1 as api;

use super::{Users, requests};
use crate::cluster::Cluster;
use crate::invariants::same;
use crate::runtime::{NodeId, is_alive};
use crate::world::World;

/// Timeout of the census. It is long because reading the whole audit log may take hundreds of store calls.
const TIMEOUT: Duration = Duration::from_secs(30);

struct Census {
    status: api::ClusterStatus,
    workers: Vec<api::Worker>,
    pools: Vec<api::Pool>,
    audit: Vec<api::AuditEvent>,
}

impl Users {
    /// Checks the leader's answers, and records any mismatch in the ledger. Returns whether they are right. Call it
    /// once all jobs have ended.
    pub(crate) async fn take_census(&self) -> bool {
        let Some(leader) = self.cluster.leader() else { return false };
        let answer = self.cluster.network.ask(leader, TIMEOUT, |master: MasterNode<World>| async move {
            let status = master.status().await?;
            let workers = master.workers().await?.workers;
            let pools = master.pools().await.unwrap_or_default();
            let audit = requests::audit(&master, &Principal::system(), 0).await?;
            let metrics = master.metrics().map(|(metrics, _)| metrics);
            Ok::<_, ApiError>((Census { status, workers, pools, audit }, metrics))
        });

        let checked = match answer.await {
            None => Err("the leader does not answer".to_string()),
            Some(Err(e)) => Err(e.to_string()),
            Some(Ok((_, None))) => Err("the leader has no metrics".to_string()),
            Some(Ok((census, Some(metrics)))) => self.check_census(&census, &metrics, leader),
        };
        self.ledger().wrong_census = checked.clone().err();
        checked.is_ok()
    }

    fn check_census(&self, census: &Census, metrics: &ClusterMetrics, leader: NodeId) -> Result<(), String> {
        same!((metrics.jobs.len(), metrics.running.len(), metrics.waiting), (0, 0, 0));
        same!((metrics.slots, metrics.workers.draining), (u64::from(census.status.slots), 0));
        same!(metrics.workers.ready + metrics.workers.set_aside, u64::from(census.status.workers));

        let has_apps = self.workload.tests().next().is_some();
        same!(census.workers.iter().find(|worker| worker.apps.is_empty() == has_apps), None);

        self.check_audit(&census.audit)?;
        census.is_right(&self.cluster, &self.cluster.machine(leader).address)
    }
}

impl Census {
    fn is_right(&self, cluster: &Cluster, leader: &str) -> Result<(), String> {
        let Self { status, workers, pools, .. } = self;
        let mut alive = Vec::from_iter(cluster.workers().filter(|machine| is_alive(machine.node)));
        alive.sort_by_key(|machine| &machine.address);
        same!((status.queued_jobs, status.running_jobs, status.busy_slots), (0, 0, 0));
        same!((status.workers as usize, status.slots), (alive.len(), alive.len() as u32 * cluster.slots));
        same!(status.feature_level, gristmill_cluster::control::limits::LEVEL);
        let mut voters: Vec<_> = status
            .masters
            .iter()
            .filter(|master| master.voter)
            .map(|master| (&*master.address, master.leader))
            .collect();
        voters.sort_unstable();
        let masters = cluster.masters().map(|machine| (&*machine.address, machine.address == leader));
        same!(voters, masters.collect::<Vec<_>>());
        same!(status.masters.iter().all(|master| master.matched > 0) && status.term > 0 && status.applied > 0, true);
        let own = status.masters.iter().find(|master| master.leader).cloned().unwrap_or_default();
        same!((own.log_bytes > 0, own.log_entries < status.applied), (true, own.snapshot_bytes > 0));
        same!(workers.len(), alive.len());

        for (worker, machine) in workers.iter().zip(&alive) {
            same!((&worker.name, &worker.address), (&machine.address, &machine.address));
            same!((worker.slots, worker.busy_slots), (cluster.slots, 0));
            same!(
                cluster.worker(machine.node).map(|own| (own.load(), own.is_idle())),
                Some(((0, cluster.slots), true))
            );
            same!(worker.capabilities, cluster.capabilities(machine.node));
            same!(worker.state != "draining" && worker.silent_ms < 2_000, true);
        }

        let Some(kubernetes) = &cluster.kubernetes else { return Ok(()) };
        same!(pools.iter().map(|pool| pool.ready as usize).sum::<usize>(), alive.len());
        for pool in pools {
            let own =
                Vec::from_iter(cluster.workers().filter(|machine| kubernetes.pool_of(machine.node).name == pool.name));
            same!(Some(pool.capabilities.clone()), own.first().map(|machine| cluster.capabilities(machine.node)));
            // An idle pool shrinks to its minimum. But the auditor may have raised the minimum above the number of
            // machines, in which case the extra pods cannot be placed.
            let placed = pool.min.min(own.len() as u32);
            same!((pool.pending > pool.min - placed, pool.draining), (false, 0));
            same!((pool.ready, pool.wanted, pool.slots), (placed, pool.min, cluster.slots));
        }
        Ok(())
    }
}
