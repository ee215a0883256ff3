//! Adds each master's log and snapshot sizes to `Cluster.Status`. A master knows only its own sizes, so the leader asks
//! all the others.

use std::time::Duration;

use gristmill_cluster::node::master::ApiError;
use gristmill_proto::internal::v1::NodeStatus;
use gristmill_proto::v1 as api;
use tokio::task::JoinSet;

use super::{Master, ReceivedCall};
use crate::api::admin;

/// Timeout for asking another master, so that a dead master does not hold up the cluster's status.
const ANSWER_WITHIN: Duration = Duration::from_millis(300);

impl Master {
    /// The cluster's status, as the leader sees it. The log and snapshot sizes of a master that does not respond are
    /// left unset.
    pub(super) async fn cluster(&self, received: &ReceivedCall) -> Result<api::ClusterStatus, ApiError> {
        let mut status = self.node.status().await?;
        let mut answers = JoinSet::new();
        for (index, master) in status.masters.iter().enumerate().filter(|(_, master)| !master.leader) {
            let client = admin::Client::new(self.channels.clone(), &master.address, ANSWER_WITHIN);
            let client = client.with_bearer(received.bearer.clone());
            answers.spawn(async move {
                let node_status = client.status().await.ok()?;
                Some((index, node_status))
            });
        }

        while let Some(answer) = answers.join_next().await {
            let Ok(Some((index, node_status))) = answer else { continue };
            let NodeStatus { id, log_bytes, log_entries, snapshot_bytes, .. } = node_status;
            // Check the id, because another node may have taken over the address.
            if let Some(master) = status.masters.get_mut(index)
                && master.id == format!("{id:016x}")
            {
                master.log_bytes = log_bytes;
                master.log_entries = log_entries;
                master.snapshot_bytes = snapshot_bytes;
            }
        }
        Ok(status)
    }
}
