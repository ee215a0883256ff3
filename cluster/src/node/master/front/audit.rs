//! The calls that write and read the audit log.

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1 as api;

use crate::control::rights::{Principal, visible};
use crate::node::master::{ApiError, MasterEnv, MasterNode};
use crate::node::rpc::CallError;

impl<E: MasterEnv> MasterNode<E> {
    /// Adds an audit event for a rejected call.
    pub fn audit_refusal(&self, user: &str, session: &str, from: &str, action: &str, target: &str, why: &ApiError) {
        self.inner.audit().refusal(user, session, from, action, target, why);
    }

    /// Records that a call of an authenticated user was rejected.
    pub fn denied(&self, who: &Principal, action: &str, target: &str, why: &ApiError) {
        self.inner.audit().denied(who, action, target, why);
    }

    /// Records an error if it denies access, and returns it. Commands that the replicated state rejects are audited
    /// there.
    pub fn audited(&self, who: &Principal, action: &str, target: &str, error: ApiError) -> ApiError {
        self.inner.audit().audited(who, action, target, error)
    }

    /// Records an action that does not go through the replicated log.
    pub fn audit_action(&self, who: &Principal, action: &str, target: &str) {
        self.inner.audit().done(who, action, target);
    }

    /// Receives audit events from another master, and adds them to the replicated log.
    ///
    /// # Errors
    /// Fails if this master does not lead or the outcome is unknown.
    pub async fn note_audit(&self, note: wire::NoteAudit) -> Result<(), CallError> {
        self.inner.audit().receive(note).await
    }

    /// `Users.Audit`: the next batch of events, starting at id `from`, oldest first; empty if there are no more.
    ///
    /// # Errors
    /// Fails if the events cannot be read at the moment, or this master does not lead.
    pub async fn audit(&self, who: &Principal, from: u64) -> Result<Vec<api::AuditEvent>, ApiError> {
        let events = self.inner.audit().events(from).await?;
        Ok(events.into_iter().map(|event| visible::audit_event(who, event)).collect())
    }
}
