//! Initializes the cluster, reports the status of its masters and workers, and drains workers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gristmill_engine::error::Advice;
use gristmill_engine::registry::CARE_APP;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_proto::v1 as api;
use gristmill_raft::net::Peer;

use super::consensus::Consensus;
use super::driver::Driver;
use super::error::refused;
use super::{ApiError, Code, Log, MasterEnv};
use crate::control::ids::job_name;
use crate::control::job::Job;
use crate::control::rights::Principal;

/// Serves the calls about the cluster as a whole.
pub(super) struct Cluster<'n, E: MasterEnv> {
    pub(super) env: &'n E,
    pub(super) log: &'n Log<E>,
    pub(super) consensus: &'n Consensus<E>,
    pub(super) driver: &'n Arc<Driver<E>>,
}

impl<E: MasterEnv> Cluster<'_, E> {
    /// Initializes the cluster if it is not initialized yet.
    pub(super) async fn init(&self, cluster: u64) -> Result<(), ApiError> {
        let init = wire::InitCluster { cluster, level: self.env.level() };
        self.consensus.propose(&Principal::system(), Action::InitCluster(init)).await?;
        Ok(())
    }

    /// Index of the last command applied on this master.
    pub(super) fn applied(&self) -> u64 {
        self.consensus.state().applied()
    }

    /// Index of the last applied command and a digest of the state. All masters have the same digest at the same
    /// index. Encodes the whole state, so it is for tests only.
    pub(super) fn fingerprint(&self) -> (u64, [u8; 16]) {
        let state = self.consensus.state();
        (state.applied(), state.digest())
    }

    /// `Cluster.Status`. Log and snapshot sizes are set for this master only; other masters report their own.
    pub(super) async fn status(&self) -> Result<api::ClusterStatus, ApiError> {
        self.consensus.confirm().await?;
        let metrics = self.log.metrics();
        let state = self.consensus.state();
        let this_node = self.log.identity().node;

        let status_of = |peer: &Peer| {
            let leader = peer.id == this_node;
            let matched = metrics.matched.get(&peer.id).copied().unwrap_or(0);
            let id = format!("{:016x}", peer.id);
            let address = peer.address.clone();

            let mut status = api::MasterStatus { id, address, leader, matched, ..Default::default() };
            if leader {
                status.log_bytes = metrics.log_bytes;
                status.log_entries = metrics.log_entries;
                status.snapshot_bytes = metrics.snapshot_bytes;
            }
            status
        };

        let voters = metrics.voters.iter().map(|peer| api::MasterStatus { voter: true, ..status_of(peer) });
        let learners = metrics.learners.iter().map(status_of);
        let masters = voters.chain(learners).collect();

        let jobs = || state.jobs().filter(|job| job.pass.is_none());
        let queued = |job: &&Arc<Job>| job.state == api::JobState::Queued;
        let slots = state.workers().filter_map(|worker| worker.info.as_ref()).map(|info| info.slots).sum();
        let busy = self.driver.leading().as_ref().map_or(0, |leading| leading.master.running().count());

        Ok(api::ClusterStatus {
            cluster: format!("{:016x}", state.cluster()),
            masters,
            term: metrics.leadership.term,
            applied: metrics.applied.unwrap_or(0),
            workers: state.workers().count() as u32,
            slots,
            busy_slots: busy as u32,
            queued_jobs: jobs().filter(queued).count() as u32,
            running_jobs: jobs().filter(|job| !queued(job) && !job.has_ended()).count() as u32,
            state_digest: hex::encode(state.digest()),
            version: env!("CARGO_PKG_VERSION").into(),
            feature_level: state.level(),
        })
    }

    /// `Cluster.Workers`. `pools` has the name of each pod's pool, by the pod's UID.
    pub(super) async fn workers(&self, pools: &BTreeMap<String, String>) -> Result<api::WorkersResponse, ApiError> {
        self.consensus.confirm().await?;
        let state = self.consensus.state();

        let cluster = state.cluster();
        let mut busy = BTreeMap::<u64, u32>::new();
        let mut jobs = BTreeMap::<u64, BTreeSet<u64>>::new();
        if let Some(leading) = self.driver.leading().as_ref() {
            for (_, task, worker, _) in leading.master.running() {
                *busy.entry(worker).or_default() += 1;
                let parent = state.job(task.job).and_then(|job| job.parent());
                jobs.entry(worker).or_default().insert(parent.unwrap_or(task.job));
            }
        }

        let worker = |record: &wire::WorkerRecord| {
            let info = record.info.clone().unwrap_or_default();
            let view = self.driver.leading().as_ref().and_then(|leading| leading.master.worker(record.incarnation));
            let load = self.driver.leading().as_ref().and_then(|leading| leading.master.load_of(record.incarnation));
            let own_jobs = jobs.get(&record.incarnation).into_iter().flatten();
            let state = if record.draining {
                "draining"
            } else if view.is_some_and(|view| view.set_aside) {
                "set aside"
            } else {
                "ready"
            };

            api::Worker {
                name: info.name,
                address: info.address,
                incarnation: record.incarnation,
                slots: info.slots,
                busy_slots: busy.get(&record.incarnation).copied().unwrap_or(0),
                state: state.into(),
                apps: info.apps.into_iter().map(|app| app.name).filter(|name| name != CARE_APP).collect(),
                silent_ms: view.map_or(0, |view| u64::try_from(view.silent.as_millis()).unwrap_or(u64::MAX)),
                capabilities: info.capabilities,
                tasks_done: view.map_or(0, |view| view.done),
                tasks_failed: view.map_or(0, |view| view.failed),
                load,
                pool: pools.get(&info.uid).cloned().unwrap_or_default(),
                jobs: own_jobs.map(|job| job_name(cluster, *job)).collect(),
            }
        };

        let mut workers: Vec<api::Worker> = state.workers().map(worker).collect();
        workers.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(api::WorkersResponse { workers })
    }

    /// `Cluster.Drain`.
    pub(super) async fn drain(&self, who: &Principal, name: &str) -> Result<(), ApiError> {
        self.consensus.confirm().await?;
        let state = self.consensus.state();
        let named = |worker: &&wire::WorkerRecord| worker.info.as_ref().is_some_and(|info| info.name == name);
        let Some(worker) = state.workers().find(named) else {
            return Err(refused(Code::NotFound, format!("worker {name} does not exist"), Advice::SeeWorkers));
        };

        let drain = wire::DrainWorker { incarnation: worker.incarnation, ..Default::default() };
        match self.consensus.propose(who, Action::DrainWorker(drain)).await? {
            Outcome::Refused(refusal) => Err(refusal.into()),
            _ => Ok(()),
        }
    }
}
