//! The audit log must have an event for each change that a master has acknowledged, for each failed login, and for each
//! denied submission (invariant 22).

use gristmill_proto::v1 as api;

use super::{User, Users};
use crate::causes::OF_THE_LEADER;

/// An event that the audit log must have.
#[derive(Debug)]
pub(super) struct Audited {
    /// The user that the event must name, or empty to match any user, as for successful logins.
    user: String,
    action: &'static str,
    /// A substring of the event's target.
    target: String,
    is_refusal: bool,
}

impl User {
    pub(super) fn expect_audit(&self, action: &'static str, target: &str) {
        let user = if action == "Access/Login" { String::new() } else { self.name.clone() };
        self.users.ledger().audited.push(Audited { user, action, target: target.into(), is_refusal: false });
    }

    /// Expects an audit event for a rejected call made by another user.
    pub(super) fn expect_audited_refusal(&self, action: &'static str, user: &str, target: &str) {
        self.users.ledger().audited.push(Audited {
            user: user.into(),
            action,
            target: target.into(),
            is_refusal: true,
        });
    }
}

impl Users {
    /// Checks the audit log at the end of a run.
    pub(super) fn check_audit(&self, events: &[api::AuditEvent]) -> Result<(), String> {
        if let Some(event) =
            events.iter().find(|event| event.time_ms == 0 || event.times == 0 || event.action.is_empty())
        {
            return Err(format!("an audit event is incomplete: {event:?}"));
        }

        let has = |wanted: &&Audited| {
            let is_wanted =
                |event: &&api::AuditEvent| event.action == wanted.action && event.target.contains(&wanted.target);
            let mut found =
                events.iter().filter(is_wanted).filter(|event| !wanted.is_refusal || !event.refused.is_empty());
            // A master buffers refusals in memory briefly, so a fault can lose them.
            let may_be_lost = wanted.is_refusal && self.cluster.causes.any(&OF_THE_LEADER);
            may_be_lost || found.any(|event| wanted.user.is_empty() || event.user == wanted.user)
        };

        match self.ledger().audited.iter().find(|wanted| !has(wanted)) {
            Some(wanted) => Err(format!("the audit log lacks {wanted:?}")),
            None => Ok(()),
        }
    }
}
