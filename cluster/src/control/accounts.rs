//! Users, their sessions and tokens, roles, signing keys and the audit log: the access part of the replicated state.
//! Only the commands in `apply` write it.
//!
//! Authorization results are never cached. Removing a user ends their sessions, a token is valid only as long as its
//! session, and the rights of a principal are looked up on every call.

use std::sync::Arc;

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1 as api;
use imbl::{OrdMap, OrdSet};

use super::limits;
use super::rights::{self, Principal, Rights};
use crate::auth::random_token;

/// Number of audit event ids reserved for each command. A command's first event id is its log index times this number.
pub(super) const EVENTS_OF_A_COMMAND: u64 = 4_096;

/// Users, sessions, roles, keys and audit events. [`Access::default`] is empty.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Access {
    pub(super) users: OrdMap<Arc<str>, Arc<wire::UserRecord>>,
    pub(super) sessions: OrdMap<u64, Arc<wire::SessionRecord>>,
    /// Custom roles. Built-in ones are not stored.
    pub(super) roles: OrdMap<Arc<str>, Rights>,
    pub(super) keys: OrdMap<Arc<str>, Arc<wire::SigningKeyRecord>>,
    pub(super) registration: bool,
    /// Events that have not been written to the store yet, by id.
    pub(super) audit: OrdMap<u64, Arc<api::AuditEvent>>,
    // The fields below are derived from those above.
    /// Sessions by user: (user, session id).
    pub(super) sessions_of: OrdSet<(Arc<str>, u64)>,
    /// Sessions by expiry: (expiry in milliseconds, session id).
    pub(super) ends: OrdSet<(u64, u64)>,
    /// Maps each service account to the name of its user.
    pub(super) accounts: OrdMap<Arc<str>, Arc<str>>,
}

/// The session or token is not valid. The error does not reveal the reason to callers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InvalidSession;

/// Whether a key's signatures are valid at `now_ms`. An expiry of 0 means never.
fn is_valid(key: &wire::SigningKeyRecord, now_ms: u64) -> bool {
    key.expires_ms == 0 || key.expires_ms > now_ms
}

impl Access {
    pub fn user(&self, name: &str) -> Option<&Arc<wire::UserRecord>> {
        self.users.get(name)
    }

    /// Users whose names come after `name`, in order.
    pub fn users_after(&self, name: &str) -> impl Iterator<Item = &Arc<wire::UserRecord>> {
        let from = (std::ops::Bound::Excluded(Arc::<str>::from(name)), std::ops::Bound::Unbounded);
        self.users.range(from).map(|(_, user)| user)
    }

    /// Whether any enabled user has all rights.
    pub(crate) fn has_administrator(&self) -> bool {
        self.users.values().any(|user| !user.disabled && self.rights_of(&user.role) == Rights::ALL)
    }

    /// A session or machine token.
    pub fn session(&self, id: u64) -> Option<&Arc<wire::SessionRecord>> {
        self.sessions.get(&id)
    }

    /// Sessions and machine tokens of a user, oldest first.
    pub fn sessions_of(&self, user: &str) -> impl Iterator<Item = &Arc<wire::SessionRecord>> {
        let name: Arc<str> = user.into();
        let range = (name.clone(), 0)..=(name, u64::MAX);
        self.sessions_of.range(range).filter_map(|(_, id)| self.sessions.get(id))
    }

    /// Rights of a role; empty if the role does not exist.
    pub(crate) fn rights_of(&self, role: &str) -> Rights {
        rights::built_in(role).or_else(|| self.roles.get(role).copied()).unwrap_or_default()
    }

    pub(crate) fn has_role(&self, role: &str) -> bool {
        rights::built_in(role).is_some() || self.roles.contains_key(role)
    }

    /// Custom roles, by name.
    pub fn roles(&self) -> impl Iterator<Item = (&str, Rights)> {
        self.roles.iter().map(|(name, rights)| (name.as_ref(), *rights))
    }

    /// Whether anybody who can reach a master may register as a user.
    pub(crate) fn registration(&self) -> bool {
        self.registration
    }

    /// The key that signs new tokens.
    pub fn signing_key(&self) -> Option<&wire::SigningKeyRecord> {
        // A key gets an expiry only when it is replaced.
        self.keys.values().find(|key| key.expires_ms == 0).map(Arc::as_ref)
    }

    /// Keys whose signatures are valid at `now_ms`.
    pub fn keys(&self, now_ms: u64) -> impl Iterator<Item = &wire::SigningKeyRecord> {
        self.keys.values().map(Arc::as_ref).filter(move |key| is_valid(key, now_ms))
    }

    /// The public key with this id, if its signatures are valid at `now_ms`.
    pub fn public_key(&self, kid: &str, now_ms: u64) -> Option<&[u8]> {
        let key = self.keys.get(kid).filter(|key| is_valid(key, now_ms))?;
        Some(&key.public)
    }

    /// Audit events with an id of at least `id` that have not been written to the store yet, oldest first.
    pub fn events_from(&self, id: u64) -> impl Iterator<Item = &Arc<api::AuditEvent>> {
        self.audit.range(id..).map(|(_, event)| event)
    }

    /// Number of events that have not been written to the store yet.
    pub fn events(&self) -> usize {
        self.audit.len()
    }

    /// The principal of a session.
    ///
    /// # Errors
    /// [`InvalidSession`]: the session has ended or expired, or its user is disabled.
    pub fn principal(&self, session: u64, now_ms: u64) -> Result<Principal, InvalidSession> {
        let session =
            self.sessions.get(&session).filter(|session| session.expires_ms > now_ms).ok_or(InvalidSession)?;
        let user = self.users.get(session.user.as_str()).filter(|user| !user.disabled).ok_or(InvalidSession)?;
        let mut rights = self.rights_of(&user.role);
        let mut role = &user.role;
        if !session.role.is_empty() {
            rights = rights.intersection(self.rights_of(&session.role));
            role = &session.role;
        }

        if user.must_change {
            rights = Rights::default();
        }

        Ok(Principal {
            name: user.name.as_str().into(),
            role: role.as_str().into(),
            rights,
            session: session.id,
            account: "".into(),
            prefix: user.prefix.as_str().into(),
            must_change: user.must_change,
            expires_ms: session.expires_ms,
            from: "".into(),
        })
    }

    /// The principal of a machine token, given the digest of its secret.
    ///
    /// # Errors
    /// As [`Access::principal`]; also if there is no such token.
    pub(crate) fn principal_of_token(
        &self,
        session: u64,
        digest: &[u8; 32],
        now_ms: u64,
    ) -> Result<Principal, InvalidSession> {
        let record = self.sessions.get(&session).ok_or(InvalidSession)?;
        let is_right_token = record.token && random_token::same(&record.secret, digest);
        if !is_right_token {
            return Err(InvalidSession);
        }
        self.principal(session, now_ms)
    }

    /// The principal of a service account. The caller must already have authenticated the account. Succeeds even if the
    /// account's user is required to change their password.
    ///
    /// # Errors
    /// [`InvalidSession`]: no user is bound to the account, or the user is disabled.
    pub fn principal_of_account(&self, account: &str) -> Result<Principal, InvalidSession> {
        let name = self.accounts.get(account).ok_or(InvalidSession)?;
        self.by_account(name)
    }

    /// The principal of a user who authenticated as a service account.
    pub(super) fn by_account(&self, name: &str) -> Result<Principal, InvalidSession> {
        let is_active = |user: &&Arc<wire::UserRecord>| !user.disabled && !user.service_account.is_empty();
        let user = self.users.get(name).filter(is_active).ok_or(InvalidSession)?;
        Ok(Principal {
            account: user.service_account.as_str().into(),
            prefix: user.prefix.as_str().into(),
            ..Principal::with(&user.name, &user.role, self.rights_of(&user.role))
        })
    }

    /// Whether this user still exists and is enabled when a command is applied. The user may have been disabled or
    /// removed after the call was authorized. Always true in a cluster without users, and for callers that need no
    /// login.
    pub(super) fn is_active_user(&self, name: &str) -> bool {
        let needs_no_user = self.users.is_empty() || matches!(name, rights::ANONYMOUS | rights::SYSTEM);
        needs_no_user || self.users.get(name).is_some_and(|user| !user.disabled)
    }

    /// Quota of a user. 0 means no limit.
    pub fn quota(&self, name: &str) -> api::Quota {
        self.users.get(name).and_then(|user| user.quota).unwrap_or_default()
    }

    /// Whether both have the same users, sessions, roles, keys and policy. Ignores the audit log.
    pub(crate) fn has_accounts_of(&self, other: &Self) -> bool {
        self.users == other.users
            && self.sessions == other.sessions
            && self.roles == other.roles
            && self.keys == other.keys
            && self.registration == other.registration
    }

    /// Adds a user, or replaces the user of the same name.
    pub(super) fn insert_user(&mut self, user: wire::UserRecord) {
        let name: Arc<str> = user.name.as_str().into();
        self.release_account(&name);
        if !user.service_account.is_empty() {
            self.accounts.insert(user.service_account.as_str().into(), name.clone());
        }
        self.users.insert(name, Arc::new(user));
    }

    /// Unbinds the user's service account.
    pub(super) fn release_account(&mut self, name: &str) {
        if let Some(user) = self.users.get(name).cloned() {
            self.accounts.remove(user.service_account.as_str());
        }
    }

    pub(super) fn insert_session(&mut self, session: wire::SessionRecord) {
        self.sessions_of.insert((session.user.as_str().into(), session.id));
        self.ends.insert((session.expires_ms, session.id));
        self.sessions.insert(session.id, Arc::new(session));
    }

    pub(super) fn end_session(&mut self, id: u64) -> bool {
        let Some(session) = self.sessions.remove(&id) else { return false };
        self.sessions_of.remove(&(session.user.as_str().into(), id));
        self.ends.remove(&(session.expires_ms, id));
        true
    }

    /// Ends all sessions and tokens of a user except session `keep`. Returns the number of ended sessions.
    pub(super) fn end_sessions_of(&mut self, user: &str, keep: u64) -> u32 {
        let ids: Vec<u64> = self.sessions_of(user).map(|session| session.id).filter(|id| *id != keep).collect();
        let mut ended = 0;
        for id in ids {
            let existed = self.end_session(id);
            if existed {
                ended += 1;
            }
        }
        ended
    }

    /// Removes expired sessions and signing keys.
    pub(super) fn forget_ended(&mut self, now_ms: u64) {
        while let Some(&(ends_ms, id)) = self.ends.get_min() {
            if ends_ms > now_ms {
                break;
            }
            self.ends.remove(&(ends_ms, id));
            self.end_session(id);
        }

        let expired_keys = self.keys.iter().filter(|(_, key)| !is_valid(key, now_ms));
        let expired: Vec<Arc<str>> = expired_keys.map(|(kid, _)| kid.clone()).collect();
        for kid in &expired {
            self.keys.remove(kid);
        }
    }

    /// Adds an audit event. If there are more than [`limits::AUDIT`] events, drops the oldest. That happens only if the
    /// leader cannot move events to the store fast enough.
    pub(super) fn note(&mut self, event: api::AuditEvent) {
        self.audit.insert(event.id, Arc::new(event));
        while self.audit.len() > limits::AUDIT {
            let Some(oldest) = self.audit.get_min().map(|(id, _)| *id) else { break };
            self.audit.remove(&oldest);
        }
    }
}
