//! Accepted credentials and revocations, with the times at which users and the administrator learnt of them, for
//! invariant 16.

use std::time::Duration;

use gristmill_cluster::control::rights::Rights;

use super::Ledger;
use crate::runtime::now;

/// Credentials that a master accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Credential {
    /// An access token, with its rights.
    Token(Rights),
    /// A refresh token.
    Refresh,
    Password,
}

/// A request, login or refresh that a master accepted.
#[derive(Debug, Clone)]
pub(crate) struct AcceptedAccess {
    pub(crate) user: String,
    pub(crate) credential: Credential,
    /// Number of the session.
    pub(crate) session: u64,
    /// When the credentials were issued.
    pub(crate) since: Duration,
    pub(crate) asked: Duration,
    pub(crate) answered: Duration,
}

/// The access that a revocation removes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Revoked {
    /// All sessions.
    Sessions,
    /// The session of this number.
    Session(u64),
    /// All keys that signed tokens so far.
    Keys,
    /// All rights except these, until they are restored.
    RightsBut(Rights),
    /// All access of a user that is removed or disabled, until the user is restored.
    User,
}

/// A revocation of access.
#[derive(Debug, Clone)]
pub(crate) struct Revocation {
    /// The affected user; `None`: all users.
    pub(crate) user: Option<String>,
    pub(crate) revoked: Revoked,
    /// When it was first requested.
    pub(crate) begun: Duration,
    pub(crate) acknowledged: Duration,
    /// When the administrator first asked to restore the access.
    pub(crate) undone: Option<Duration>,
}

impl Ledger {
    /// Records a revocation that was just acknowledged.
    pub(super) fn record_revocation(&mut self, user: Option<&str>, revoked: Revoked, begun: Duration) {
        let user = user.map(String::from);
        let acknowledged = now();
        self.revocations.push(Revocation { user, revoked, begun, acknowledged, undone: None });
    }

    /// Records that the administrator is about to restore the user's access, so masters may accept the user again from
    /// now on.
    pub(super) fn record_restored(&mut self, user: &str) {
        for revocation in self.revocations.iter_mut().filter(|revocation| revocation.user.as_deref() == Some(user)) {
            revocation.undone.get_or_insert_with(now);
        }
    }
}
