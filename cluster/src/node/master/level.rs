//! The feature level of the cluster. The leader raises it once every master supports a higher one, so that a rolling
//! upgrade from the previous release needs no downtime.
//!
//! Nodes of older releases never work together with this one. Their state is *outdated*: no master leads it until its
//! workers have been removed and its level has been raised. A master that meets such a peer stops instead.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_raft::runtime::AsyncRuntime as _;
use prost::Message as _;
use wire::command::Action;

use super::consensus::Consensus;
use super::driver::Driver;
use super::{Log, MasterEnv};
use crate::control::rights::Principal;
use crate::control::state::State;
use crate::node::env::Env;
use crate::node::rpc::{Method, Net as _};

/// Timeout of a call to another master.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Another master runs a release that is older than the previous one.
#[derive(Debug, thiserror::Error)]
#[error(
    "the master at {address} has feature level {level}, but a rolling upgrade to this release needs {needed}; \
     stop all masters and workers, upgrade them, and start them again"
)]
pub(super) struct OldMaster {
    address: String,
    level: u32,
    needed: u32,
}

/// The feature level of the release before this node's.
fn previous_level(env: &impl Env) -> u32 {
    env.level().saturating_sub(1)
}

/// Whether a release older than the previous one has left this state.
pub(super) fn is_outdated(state: &State, env: &impl Env) -> bool {
    let is_initialized = state.level() > 0;
    is_initialized && state.level() < previous_level(env)
}

/// Raises the feature level.
pub(super) struct FeatureLevel<'n, E: MasterEnv> {
    pub(super) env: &'n E,
    pub(super) log: &'n Log<E>,
    pub(super) consensus: &'n Consensus<E>,
    pub(super) driver: &'n Arc<Driver<E>>,
}

impl<E: MasterEnv> FeatureLevel<'_, E> {
    /// Checks at intervals whether the level can be raised. Returns only if this master must stop.
    pub(super) async fn maintain(&self) -> OldMaster {
        let config = &self.driver.config;
        loop {
            let level = self.consensus.state().level();
            if is_outdated(&self.consensus.state(), self.env) {
                if let Err(old_master) = self.leave_outdated_level().await {
                    return old_master;
                }
            } else if level > 0 && level < self.env.level() && self.driver.leading().is_some() {
                self.raise_to_common_level().await;
            }

            // An outdated state may appear at any moment while the log is replayed, and the cluster then waits for this.
            let interval = if level < previous_level(self.env) { config.tick } else { config.level_interval };
            <E::Rt>::sleep(interval).await;
        }
    }

    /// Checks the other masters, and on the leader of the log raises the level of an outdated state.
    async fn leave_outdated_level(&self) -> Result<(), OldMaster> {
        let level = self.common_level().await?;
        if !self.log.has_quorum() {
            return Ok(());
        }

        // An old worker that was left running must register again, which is where its release is checked. The level
        // rises last, so that the next attempt, or the next leader, removes the rest.
        let old_workers: Vec<u64> = self.consensus.state().workers().map(|worker| worker.incarnation).collect();
        for incarnation in old_workers {
            let why = "the cluster was upgraded".into();
            if !self.propose(Action::RemoveWorker(wire::RemoveWorker { incarnation, why })).await {
                return Ok(());
            }
        }

        self.propose(Action::RaiseLevel(wire::RaiseLevel { level })).await;
        Ok(())
    }

    async fn raise_to_common_level(&self) {
        // An old master cannot follow a cluster that is not outdated, so it stops by itself.
        let Ok(level) = self.common_level().await else { return };
        if level > self.consensus.state().level() {
            self.propose(Action::RaiseLevel(wire::RaiseLevel { level })).await;
        }
    }

    /// Proposes a command once. Returns whether it is known to have been applied.
    async fn propose(&self, action: Action) -> bool {
        self.consensus.propose(&Principal::system(), action).await.is_ok()
    }

    /// The highest feature level that all masters support. One that does not answer counts as the previous release.
    async fn common_level(&self) -> Result<u32, OldMaster> {
        let metrics = self.log.metrics();
        let this_node = self.log.identity().node;
        let needed = previous_level(self.env);
        let mut lowest = self.env.level();

        for peer in metrics.voters.iter().chain(&metrics.learners).filter(|peer| peer.id != this_node) {
            let level = self.ask_level(&peer.address).await.unwrap_or(needed);
            if level < needed {
                return Err(OldMaster { address: peer.address.clone(), level, needed });
            }
            lowest = lowest.min(level);
        }
        Ok(lowest)
    }

    async fn ask_level(&self, address: &str) -> Option<u32> {
        let request = Bytes::from(wire::LevelRequest {}.encode_to_vec());
        let timeout = knob!(CALL_TIMEOUT, 100, 1000);
        let answer = self.env.net().call(address, Method::Level, request, timeout).await.ok()?;
        Some(wire::LevelAnswer::decode(answer).ok()?.level)
    }
}
