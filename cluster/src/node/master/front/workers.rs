//! The calls that workers make, and those of `gristmill.v1.Pools`.

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1 as api;

use crate::control::rights::Principal;
use crate::node::master::{ApiError, MasterEnv, MasterNode};
use crate::node::rpc::CallError;

impl<E: MasterEnv> MasterNode<E> {
    /// Registers a worker.
    ///
    /// # Errors
    /// [`CallError::NotLeader`], or [`CallError::Unknown`] if the outcome is not known.
    pub async fn register(&self, request: wire::Register) -> Result<wire::Registered, CallError> {
        self.inner.workers().register(request).await
    }

    /// Answers a worker's long poll as soon as there are orders for the worker, or when the poll times out.
    ///
    /// # Errors
    /// [`CallError::NotLeader`] if this node is not the leader, or believes that it is but has no quorum.
    pub async fn poll(&self, poll: wire::Poll) -> Result<wire::PollAnswer, CallError> {
        self.inner.workers().poll(poll).await
    }

    /// `Pools.List`.
    ///
    /// # Errors
    /// Fails if this master does not lead or manages no pools.
    pub async fn pools(&self) -> Result<Vec<api::Pool>, ApiError> {
        self.inner.pools().list().await
    }

    /// `Pools.Set`.
    ///
    /// # Errors
    /// Fails if there is no such pool, the limits are invalid, or this master does not lead.
    pub async fn set_pool(&self, who: &Principal, set: api::SetPoolRequest) -> Result<api::Pool, ApiError> {
        self.inner.pools().set_pool(who, set).await
    }

    /// `Pools.Add`.
    ///
    /// # Errors
    /// Same as [`MasterNode::set_pool`].
    pub async fn add_workers(&self, who: &Principal, add: &api::AddWorkersRequest) -> Result<api::Pool, ApiError> {
        self.inner.pools().add_workers(who, add).await
    }

    /// `Pools.Remove`.
    ///
    /// # Errors
    /// Fails if there is no such worker, it belongs to no pool, or this master does not lead.
    pub async fn remove_worker(&self, who: &Principal, name: &str) -> Result<api::Pool, ApiError> {
        self.inner.pools().remove_worker(who, name).await
    }
}
