//! The feature level of the cluster. The leader raises it once every master supports a higher one, so that a rolling
//! upgrade needs no downtime. The level is not raised while any master is unreachable or too old to report its level.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_raft::runtime::{AsyncRuntime as _, Select2};
use prost::Message as _;
use wire::command::Action;

use super::consensus::Consensus;
use super::driver::Driver;
use super::{Log, MasterEnv};
use crate::control::rights::Principal;
use crate::node::rpc::{Method, Net as _};
use crate::node::signal::Signal;

/// Timeout of a call to another master.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Raises the feature level.
pub(super) struct FeatureLevel<'n, E: MasterEnv> {
    pub(super) env: &'n E,
    pub(super) log: &'n Log<E>,
    pub(super) consensus: &'n Consensus<E>,
    pub(super) driver: &'n Arc<Driver<E>>,
    pub(super) stop: &'n Signal<E::Rt>,
}

impl<E: MasterEnv> FeatureLevel<'_, E> {
    /// Checks at intervals whether the level can be raised, until the node ends.
    pub(super) async fn maintain(&self) {
        let mut stop = self.stop.listen();
        let interval = self.driver.config.level_interval;
        while self.log.ended().is_none() {
            if let Select2::First(()) = <E::Rt>::select2(stop.wait(), <E::Rt>::sleep(interval)).await {
                return;
            }

            let current = self.consensus.state().level();
            let is_initialized = current > 0;
            let may_rise = is_initialized && current < self.env.level();
            if self.driver.leading().is_none() || !may_rise {
                continue;
            }

            if let Some(level) = self.common_level().await
                && level > current
            {
                // If this fails, the next check tries again.
                let raise = Action::RaiseLevel(wire::RaiseLevel { level });
                let _ = self.consensus.propose(&Principal::system(), raise).await;
            }
        }
    }

    /// The highest feature level that all masters support; `None` if one of them does not answer.
    async fn common_level(&self) -> Option<u32> {
        let metrics = self.log.metrics();
        let this_node = self.log.identity().node;
        let mut lowest = self.env.level();

        for peer in metrics.voters.iter().chain(&metrics.learners).filter(|peer| peer.id != this_node) {
            let request = Bytes::from(wire::LevelRequest {}.encode_to_vec());
            let timeout = knob!(CALL_TIMEOUT, 100, 1000);
            let answer = self.env.net().call(&peer.address, Method::Level, request, timeout).await.ok()?;
            let answer = wire::LevelAnswer::decode(answer).ok()?;
            lowest = lowest.min(answer.level);
        }
        Some(lowest)
    }
}
