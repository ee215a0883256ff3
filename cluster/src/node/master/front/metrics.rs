//! The metrics that the leader exports for the cluster, and for the pools if it manages any. It reads them from memory,
//! without calls to other nodes.

use std::sync::PoisonError;

use crate::control::master::ClusterMetrics;
use crate::control::pools::decide::PoolStatus;
use crate::node::master::{MasterEnv, MasterNode};

impl<E: MasterEnv> MasterNode<E> {
    /// Metrics of the cluster and the state of its pools, as last observed; `None` while this node does not lead.
    pub fn metrics(&self) -> Option<(ClusterMetrics, Vec<PoolStatus>)> {
        let metrics = self.inner.driver.leading().as_ref().map(|leading| leading.master.metrics())?;
        let pools = self.inner.published_pools.lock().unwrap_or_else(PoisonError::into_inner).statuses.clone();
        Some((metrics, pools))
    }

    /// The name and size of each in-memory collection in which the leader keeps data about jobs. Used to check for
    /// leaks: all sizes are 0 once all jobs are archived.
    pub fn collection_sizes(&self) -> Vec<(&'static str, usize)> {
        let Some(leading) = &*self.inner.driver.leading() else { return Vec::new() };

        let mut sizes: Vec<_> = leading.master.collection_sizes().into_iter().collect();
        sizes.push(("started jobs", leading.started_jobs.len()));
        sizes
    }
}
