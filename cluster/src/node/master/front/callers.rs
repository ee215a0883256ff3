//! The calls that find out who a caller is, and which files they may use.

use crate::control::rights::Principal;
use crate::node::master::{ApiError, MasterEnv, MasterNode};
use crate::node::rpc::CallError;

impl<E: MasterEnv> MasterNode<E> {
    /// Index up to which a master must apply the log to see every change acknowledged before this call.
    ///
    /// # Errors
    /// [`CallError::NotLeader`].
    pub async fn read_index(&self) -> Result<u64, CallError> {
        self.inner.consensus.read_index().await
    }

    /// The user who owns this token.
    ///
    /// # Errors
    /// [`Code::Unauthenticated`](crate::node::master::Code::Unauthenticated): the token is invalid, expired or revoked;
    /// [`Code::Unavailable`](crate::node::master::Code::Unavailable): this master cannot refresh its state.
    pub async fn authenticate(&self, bearer: &str) -> Result<Principal, ApiError> {
        self.inner.gate.authenticate(bearer).await
    }

    /// Like [`MasterNode::authenticate`], but linearizable: sees every change acknowledged before this call.
    /// `authenticate` may miss a right granted in the last half second.
    ///
    /// # Errors
    /// Same as [`MasterNode::authenticate`].
    pub async fn authenticate_fresh(&self, bearer: &str) -> Result<Principal, ApiError> {
        self.inner.gate.authenticate_fresh(bearer).await
    }

    /// The user who is bound to a service account, given as `NAMESPACE/NAME`. The caller must have verified that the
    /// request comes from that account.
    ///
    /// # Errors
    /// Same as [`MasterNode::authenticate`].
    pub async fn authenticate_account(&self, account: &str) -> Result<Principal, ApiError> {
        self.inner.gate.authenticate_account(account).await
    }

    /// Like [`MasterNode::authenticate_fresh`], for a service account.
    ///
    /// # Errors
    /// Same as [`MasterNode::authenticate`].
    pub async fn authenticate_account_anew(&self, account: &str) -> Result<Principal, ApiError> {
        self.inner.gate.authenticate_account_anew(account).await
    }

    /// Checks that a caller who was authenticated earlier is still valid: the session or service account still exists,
    /// and has lost no rights.
    ///
    /// # Errors
    /// Same as [`MasterNode::authenticate`].
    pub async fn check_still_valid(&self, who: &Principal) -> Result<(), ApiError> {
        self.inner.gate.check_still_valid(who).await
    }

    /// Whether the caller may read the file `name`, or, if `name` is a prefix, all files that begin with it.
    pub fn may_read(&self, who: &Principal, name: &str) -> bool {
        self.inner.file_rights().may_read(who, name)
    }

    /// Whether the caller may write or remove this file. For a folder, also check [`MasterNode::locked_within`].
    pub fn may_write(&self, who: &Principal, name: &str) -> bool {
        self.inner.file_rights().may_write(who, name)
    }

    /// If `folder` contains an attached bucket prefix that the caller may not write, returns the URL of that prefix.
    pub fn locked_within(&self, who: &Principal, folder: &str) -> Option<&str> {
        self.inner.file_rights().locked_within(who, folder)
    }

    /// Advice to show to a caller who is denied access to `name`.
    pub fn advice(&self, who: &Principal, name: &str) -> String {
        self.inner.file_rights().advice(who, name)
    }
}
