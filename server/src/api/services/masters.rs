//! Adds the sizes of each master's log and snapshot to `Cluster.Status`. Only the master itself knows them, so the leader
//! asks all other masters.

use std::time::Duration;

use gristmill_cluster::node::master::ApiError;
use gristmill_proto::internal::v1::NodeStatus;
use gristmill_proto::v1 as api;
use tokio::task::JoinSet;

use super::{Master, ReceivedCall};
use crate::api::admin;

/// Time limit for the answer of another master, so that a dead master does not delay the cluster's status.
const ANSWER_WITHIN: Duration = Duration::from_millis(300);

impl Master {
    /// The cluster's status, as the leader knows it. If a master does not answer, these sizes stay unknown.
    pub(super) async fn cluster(&self, received: &ReceivedCall) -> Result<api::ClusterStatus, ApiError> {
        let mut status = self.node.status().await?;
        let mut answers = JoinSet::new();
        for (at, master) in status.masters.iter().enumerate().filter(|(_, master)| !master.leader) {
            let client = admin::Client::new(self.channels.clone(), &master.address, ANSWER_WITHIN);
            let client = client.showing(received.bearer.clone());
            answers.spawn(async move { Some((at, client.status().await.ok()?)) });
        }
        while let Some(answer) = answers.join_next().await {
            let Ok(Some((at, NodeStatus { id, log_bytes, log_entries, snapshot_bytes, .. }))) = answer else {
                continue;
            };
            // Check the id, because another node may have taken over the address.
            if let Some(master) = status.masters.get_mut(at).filter(|master| master.id == format!("{id:016x}")) {
                let known = master.clone();
                *master = api::MasterStatus { log_bytes, log_entries, snapshot_bytes, ..known };
            }
        }
        Ok(status)
    }
}
