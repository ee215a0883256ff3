//! The audit log must have an event for each change that a master has acknowledged, for each failed login, and for each
//! denied submission (invariant 22).

use std::time::Duration;

use gristmill_proto::v1 as api;

use super::{User, Users};
use crate::causes::LEADER_FAULTS;
use crate::runtime::now;

/// Upper bound on the time for which a master keeps a refusal only in memory.
const BUFFERED: Duration = Duration::from_secs(5);

/// An event that the audit log must have.
#[derive(Debug)]
pub(super) struct Audited {
    /// The user that the event must name, or empty to match any user, as for successful logins.
    user: String,
    action: &'static str,
    /// A substring of the event's target.
    target: String,
    /// When the call was refused, if it was.
    refused: Option<Duration>,
}

impl Audited {
    fn matches(&self, event: &api::AuditEvent) -> bool {
        if self.refused.is_some() && event.refused.is_empty() {
            return false;
        }

        let has_user = self.user.is_empty() || event.user == self.user;
        has_user && event.action == self.action && event.target.contains(&self.target)
    }
}

impl User {
    pub(super) fn expect_audit(&self, action: &'static str, target: &str) {
        let user = if action == "Access/Login" { String::new() } else { self.name.clone() };
        self.users.ledger().audited.push(Audited { user, action, target: target.into(), refused: None });
    }

    /// Expects an audit event for a rejected call made by another user.
    pub(super) fn expect_audited_refusal(&self, action: &'static str, user: &str, target: &str) {
        self.users.ledger().audited.push(Audited {
            user: user.into(),
            action,
            target: target.into(),
            refused: Some(now()),
        });
    }
}

impl Users {
    /// Checks the audit log at the end of a run.
    pub(super) fn check_audit(&self, events: &[api::AuditEvent]) -> Result<(), String> {
        let is_incomplete =
            |event: &&api::AuditEvent| event.time_ms == 0 || event.times == 0 || event.action.is_empty();
        if let Some(event) = events.iter().find(is_incomplete) {
            return Err(format!("an audit event is incomplete: {event:?}"));
        }

        let has = |wanted: &&Audited| {
            // A master buffers refusals in memory briefly, so a fault can lose them.
            let may_be_lost =
                wanted.refused.is_some_and(|at| self.cluster.causes.touch(&LEADER_FAULTS, at, at + BUFFERED));
            may_be_lost || events.iter().any(|event| wanted.matches(event))
        };

        match self.ledger().audited.iter().find(|wanted| !has(wanted)) {
            Some(wanted) => Err(format!("the audit log lacks {wanted:?}")),
            None => Ok(()),
        }
    }
}
