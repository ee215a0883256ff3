//! The calls about the cluster as a whole: its status and its backups.

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use gristmill_proto::v1 as api;

use crate::control::rights::Principal;
use crate::node::master::{ApiError, MasterEnv, MasterNode};

impl<E: MasterEnv> MasterNode<E> {
    /// Initializes the cluster if it is not initialized yet.
    ///
    /// # Errors
    /// Fails if this master does not lead or the outcome is unknown.
    pub async fn init(&self, cluster: u64) -> Result<(), ApiError> {
        self.inner.cluster().init(cluster).await
    }

    /// Index of the last command applied on this master.
    pub fn applied(&self) -> u64 {
        self.inner.cluster().applied()
    }

    /// Index of the last applied command and a digest of the state. All masters have the same digest at the same
    /// index. Encodes the whole state, so it is for tests only.
    pub fn fingerprint(&self) -> (u64, [u8; 16]) {
        self.inner.cluster().fingerprint()
    }

    /// `Cluster.Status`. Log and snapshot sizes are set for this master only; other masters report their own.
    ///
    /// # Errors
    /// Fails if this master does not lead.
    pub async fn status(&self) -> Result<api::ClusterStatus, ApiError> {
        self.inner.cluster().status().await
    }

    /// `Cluster.Workers`.
    ///
    /// # Errors
    /// Fails if this master does not lead.
    pub async fn workers(&self) -> Result<api::WorkersResponse, ApiError> {
        let pools = self.inner.pools().pools_of_pods();
        self.inner.cluster().workers(&pools).await
    }

    /// `Cluster.Drain`.
    ///
    /// # Errors
    /// Fails if there is no such worker or this master does not lead.
    pub async fn drain(&self, who: &Principal, name: &str) -> Result<(), ApiError> {
        self.inner.cluster().drain(who, name).await
    }

    /// `Cluster.Backup`. The backup contains everything that was acknowledged before this call.
    ///
    /// # Errors
    /// Fails if the name is invalid or taken, another backup is being taken, the store or the disk fails, or this
    /// master does not lead.
    pub fn backup<'s>(
        &'s self,
        who: &'s Principal,
        request: api::BackupRequest,
    ) -> BoxFuture<'s, Result<api::BackupInfo, ApiError>> {
        // Box the future, because the compiler cannot resolve its nested types otherwise.
        async move { self.inner.backups().take(who, request).await }.boxed()
    }

    /// `Cluster.Backups`.
    ///
    /// # Errors
    /// Fails if the backups cannot be listed at the moment, or this master does not lead.
    pub async fn backups(&self) -> Result<api::BackupsResponse, ApiError> {
        self.inner.backups().list().await
    }
}
