//! The audit log must have an event for each change that a master has acknowledged, and for each failed login (invariant 22).

use gristmill_cluster::node::master::{ApiError, MasterNode};
use gristmill_proto::v1 as api;

use super::{User, Users};
use crate::world::World;

/// An event that the audit log must have.
#[derive(Debug)]
pub(super) struct Audited {
    /// Empty for logins.
    user: String,
    action: &'static str,
    /// A part of the event's target.
    target: String,
}

impl User {
    pub(super) fn expect_audit(&self, action: &'static str, target: &str) {
        let user = if action == "Access/Login" { String::new() } else { self.name.clone() };
        self.users.ledger().audited.push(Audited { user, action, target: target.into() });
    }
}

/// Reads all pages of the audit log.
pub(super) async fn read(master: &MasterNode<World>) -> Result<Vec<api::AuditEvent>, ApiError> {
    let mut all = Vec::<api::AuditEvent>::new();
    loop {
        match master.audit(all.last().map_or(0, |last| last.id + 1)).await? {
            more if more.is_empty() => return Ok(all),
            more => all.extend(more),
        }
    }
}

impl Users {
    /// Says what is wrong with the audit log at the end of a run.
    pub(super) fn check_audit(&self, events: &[api::AuditEvent]) -> Result<(), String> {
        if let Some(event) =
            events.iter().find(|event| event.time_ms == 0 || event.times == 0 || event.action.is_empty())
        {
            return Err(format!("an audit event is incomplete: {event:?}"));
        }
        let has = |wanted: &&Audited| {
            let is_it =
                |event: &&api::AuditEvent| event.action == wanted.action && event.target.contains(&wanted.target);
            events.iter().filter(is_it).any(|event| wanted.user.is_empty() || event.user == wanted.user)
        };
        self.ledger()
            .audited
            .iter()
            .find(|wanted| !has(wanted))
            .map_or(Ok(()), |wanted| Err(format!("the audit log lacks {wanted:?}")))
    }
}
