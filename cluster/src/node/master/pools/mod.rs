//! Manages the worker pools while this node leads. The work is done in rounds: `round` observes the pods and passes
//! them to `control::pools::decide`, and `calls` carries out the resulting actions through [`Pods`]. This module also
//! serves the clients' requests about pools.

mod calls;
mod round;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use gristmill_engine::error::Advice;
use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action as Command;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_proto::v1 as api;
use gristmill_raft::runtime::{AsyncRuntime, Select2};

use super::consensus::Consensus;
use super::driver::Driver;
use super::error::refused;
use super::{ApiError, Code, Log, MasterEnv};
use crate::control::master::Input;
use crate::control::master::pool::{News, PodWorker};
use crate::control::pools::decide::PoolStatus;
use crate::control::rights::Principal;
use crate::node::pods::Pods;
use crate::node::signal::Signal;
use round::{Round, RoundState};

/// Time between two rounds if nothing changes.
const MAX_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum time between two rounds, so that one round handles a burst of changes.
const MIN_INTERVAL: Duration = Duration::from_millis(50);

/// The latest status of the pools, for serving clients. Maintained only while this node leads.
#[derive(Debug, Default)]
pub(super) struct PublishedPools {
    pub(super) statuses: Vec<PoolStatus>,
    /// An error that affects all pools.
    trouble: Option<String>,
}

/// Manages the pools, and serves the calls about them.
pub(super) struct Pools<'n, E: MasterEnv> {
    pub(super) env: &'n E,
    pub(super) log: &'n Log<E>,
    pub(super) consensus: &'n Consensus<E>,
    pub(super) driver: &'n Arc<Driver<E>>,
    pub(super) stop: &'n Signal<E::Rt>,
    pub(super) pods: Option<&'n dyn Pods>,
    pub(super) published: &'n Mutex<PublishedPools>,
}

impl<E: MasterEnv> Pools<'_, E> {
    /// `Pools.List`.
    pub(super) async fn list(&self) -> Result<Vec<api::Pool>, ApiError> {
        self.consensus.confirm().await?;
        if self.pods.is_none() {
            let message = "this cluster has no worker pools";
            return Err(refused(Code::State, message, "start the masters with --pools; see k8s/README.md"));
        }

        let published = self.published.lock().unwrap_or_else(PoisonError::into_inner);
        let pools = published.statuses.iter().map(|status| pool_message(status, published.trouble.as_ref()));
        Ok(pools.map(|pool| self.with_new_limits(pool)).collect())
    }

    /// Updates `pool` with the current limits, which may have changed since the last round.
    fn with_new_limits(&self, pool: api::Pool) -> api::Pool {
        let files = self.pods.and_then(|pods| pods.pools().ok()).unwrap_or_default();
        let Some(file) = files.iter().find(|file| file.name == pool.name) else { return pool };

        let limits = file.limits(self.consensus.state().pool(&pool.name));
        let api::Pool { min, max, idle_ms, set, .. } = pool_message(&limits, None);
        api::Pool { min, max, idle_ms, set, ..pool }
    }

    async fn pool(&self, name: &str) -> Result<api::Pool, ApiError> {
        let found = self.list().await?.into_iter().find(|pool| pool.name == name);
        found.ok_or_else(|| no_pool(name))
    }

    /// `Pools.Set`.
    pub(super) async fn set_pool(&self, who: &Principal, set: api::SetPoolRequest) -> Result<api::Pool, ApiError> {
        let pool = self.pool(&set.name).await?;

        let mut record = wire::SetPool { name: set.name.clone(), min: set.min, max: set.max, idle_ms: set.idle_ms };
        if let Some(before) = self.consensus.state().pool(&set.name)
            && !set.reset
        {
            record.min = set.min.or(before.min);
            record.max = set.max.or(before.max);
            record.idle_ms = set.idle_ms.or(before.idle_ms);
        }

        // If the maximum is not overridden, it comes from the pool's file, which `apply` cannot see. So check the
        // minimum against it here.
        let keeps_file_max = record.max.is_none() && !set.reset;
        if let Some(min) = record.min
            && keeps_file_max
            && min > pool.max
        {
            let message = format!("pool {} cannot have at least {min} workers: its maximum is {}", pool.name, pool.max);
            return Err(refused(Code::Invalid, message, "raise the maximum with --max"));
        }

        match self.consensus.propose(who, Command::SetPool(record)).await? {
            Outcome::Refused(refusal) => Err(refusal.into()),
            _ => Ok(self.with_new_limits(pool)),
        }
    }

    /// `Pools.Add`.
    pub(super) async fn add_workers(
        &self,
        who: &Principal,
        add: &api::AddWorkersRequest,
    ) -> Result<api::Pool, ApiError> {
        if !(1..=1000).contains(&add.count) {
            return Err(refused(Code::Invalid, "1 to 1000 workers can be added at once", ""));
        }

        let pool = self.pool(&add.pool).await?;
        let min = pool.min.saturating_add(add.count);
        let max = if min > pool.max { Some(min) } else { None };
        let request = api::SetPoolRequest { name: add.pool.clone(), min: Some(min), max, ..Default::default() };
        self.set_pool(who, request).await
    }

    /// The name of each pod's pool, by the pod's UID. Empty while the pods are unknown.
    pub(super) fn pools_of_pods(&self) -> BTreeMap<String, String> {
        let pods = self.pods.and_then(|pods| pods.pods().ok()).unwrap_or_default();
        pods.into_iter().filter_map(|pod| Some((pod.uid, pod.seat?.pool))).collect()
    }

    /// `Pools.Remove`.
    pub(super) async fn remove_worker(&self, who: &Principal, name: &str) -> Result<api::Pool, ApiError> {
        self.consensus.confirm().await?;
        let no_worker = || refused(Code::NotFound, format!("worker {name} does not exist"), Advice::SeeWorkers);
        let pod_workers: Vec<PodWorker> =
            self.driver.leading().as_ref().map(|leading| leading.master.pod_workers().collect()).unwrap_or_default();
        let worker = pod_workers.iter().find(|worker| worker.name == name).ok_or_else(no_worker)?;

        let pools = self.pools_of_pods();
        let pool_of = |uid: &str| pools.get(uid).map(String::as_str);
        let without_pool = || refused(Code::State, format!("worker {name} belongs to no pool"), Advice::DrainWorker);

        let pool_name = pool_of(&worker.uid).ok_or_else(without_pool)?;
        let pool = self.pool(pool_name).await?;
        let stays = |other: &&PodWorker| !other.draining && pool_of(&other.uid) == Some(pool.name.as_str());
        let others = pod_workers.iter().filter(stays).filter(|other| other.uid != worker.uid).count();
        let mut changed_pool = pool.clone();
        if pool.min as usize > others {
            let min = Some(u32::try_from(others).unwrap_or(pool.min));
            let request = api::SetPoolRequest { name: pool.name, min, ..Default::default() };
            changed_pool = self.set_pool(who, request).await?;
        }

        // Retire the worker at once, so that the pool does not choose another one to reach its new minimum.
        let incarnation = worker.incarnation;
        self.driver.handle_input(Input::Pools(News::Retire { incarnation }));

        // The drain outlasts this leader. It is refused only if the worker has already left.
        let drain = wire::DrainWorker { incarnation, ..Default::default() };
        self.consensus.propose(who, Command::DrainWorker(drain)).await?;
        Ok(changed_pool)
    }

    /// Manages the pools whenever this node leads, until the node ends.
    pub(super) async fn maintain(&self, pods: &dyn Pods) {
        let mut stop = self.stop.listen();
        let mut changed = self.driver.changed.listen();
        let mut round_state: Option<RoundState> = None;

        while self.log.ended().is_none() {
            // Pods are labelled with the cluster's id. A new cluster gets its id only after its first election, so wait
            // until then.
            let cluster = self.consensus.state().cluster();
            let term = match self.driver.leading().as_ref() {
                Some(leading) if cluster != 0 => Some(leading.master.term()),
                _ => None,
            };

            if round_state.as_ref().map(|round_state| round_state.term) != term {
                round_state = term.map(|term| RoundState::new(term, self.driver.config.pool_pause));
                pods.lead(cluster, term);
                *self.published.lock().unwrap_or_else(PoisonError::into_inner) = PublishedPools::default();
            }

            if let Some(round_state) = &mut round_state {
                let round = Round {
                    env: self.env,
                    log: self.log,
                    consensus: self.consensus,
                    driver: self.driver,
                    published: self.published,
                    pods,
                    round_state,
                };
                round.run().await;
            }

            let pods_or_leader = E::Rt::select2(pods.changed(), changed.wait());
            let timeout = E::Rt::sleep(knob!(MAX_INTERVAL, 50, 90));
            let next_round = E::Rt::select2(pods_or_leader, timeout);
            if let Select2::First(()) = E::Rt::select2(stop.wait(), next_round).await {
                break;
            }
            E::Rt::sleep(knob!(MIN_INTERVAL, 10, 40)).await;
        }
        let no_cluster = 0;
        pods.lead(no_cluster, None);
    }
}

fn no_pool(name: &str) -> ApiError {
    refused(Code::NotFound, format!("pool {name} does not exist"), Advice::SeePools)
}

fn pool_message(status: &PoolStatus, trouble: Option<&String>) -> api::Pool {
    let max_notices = 16;
    let notices = trouble.into_iter().chain(&status.notices);

    api::Pool {
        name: status.name.clone(),
        min: status.min,
        max: status.max,
        idle_ms: u64::try_from(status.idle.as_millis()).unwrap_or(u64::MAX),
        set: status.decided,
        wanted: status.wanted,
        pending: status.pending,
        ready: status.ready,
        draining: status.ending,
        slots: status.slots,
        capabilities: status.capabilities.clone(),
        notices: notices.take(max_notices).cloned().collect(),
    }
}
