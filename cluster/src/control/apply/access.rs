//! Commands that change users, roles, signing keys and the registration policy.
//!
//! The proposer has already checked that the principal may issue the command. Two rules are checked here instead,
//! because concurrent commands could otherwise break them: nobody grants rights that they lack, and at least one
//! administrator remains.

use std::sync::Arc;

use gristmill_engine::error::Advice;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::refused::Code;
use gristmill_proto::internal::v1::reply::Outcome;
use imbl::OrdMap;

use super::{ACCEPTED, ALREADY, ApplyContext};
use crate::control::accounts::Access;
use crate::control::limits;
use crate::control::refusal::{Decision, no_user, refused, session_ended};
use crate::control::rights::{self, Right, Rights};
use crate::control::task::truncate;

/// Checks the name of a user or role.
fn check_name(name: &str) -> Decision<()> {
    let is_allowed =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'_' | b'.');
    let is_reserved = matches!(name, rights::ANONYMOUS | rights::SYSTEM | "shared");
    let is_well_formed = name.bytes().all(is_allowed) && name.starts_with(|c: char| c.is_ascii_lowercase());
    let fits = name.len() <= limits::SHORT_NAME_BYTES;
    if is_well_formed && fits && !is_reserved {
        return Ok(());
    }
    let rule = "use up to 64 lower-case letters, digits, '-', '_' and '.', and begin with a letter; anonymous, system \
                and shared are reserved";
    Err(refused(Code::Invalid, format!("{name:?} is not a valid name"), rule))
}

fn check_prefix(prefix: &str) -> Decision<()> {
    let folder = prefix.strip_suffix('/').unwrap_or_default();
    let is_well_formed = folder.split('/').all(|part| !matches!(part, "" | "." | ".."));
    let is_reserved = folder.starts_with('.') || prefix.starts_with(rights::SHARED);
    let fits = prefix.len() <= limits::NAME_BYTES / 2;
    if is_well_formed && fits && !is_reserved {
        return Ok(());
    }

    Err(refused(
        Code::Invalid,
        format!("{prefix:?} is not a valid prefix for files"),
        "name a folder, as in \"ann/\", but not shared/",
    ))
}

/// Whether `text` has the form of a DNS label. Does not check its length.
fn is_dns_label(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let has_outer_hyphen = text.starts_with('-') || text.ends_with('-');
    !text.is_empty() && text.bytes().all(is_allowed) && !has_outer_hyphen
}

fn is_account_name(account: &str) -> bool {
    let Some((namespace, name)) = account.split_once('/') else { return false };
    let max_label_bytes = 63;
    let max_subdomain_bytes = 253;
    let is_valid_namespace = is_dns_label(namespace) && namespace.len() <= max_label_bytes;
    let is_valid_name = name.split('.').all(is_dns_label) && name.len() <= max_subdomain_bytes;
    is_valid_namespace && is_valid_name
}

/// Checks the name of a service account, NAMESPACE/NAME: the namespace is a DNS label, the name a DNS subdomain (RFC
/// 1123).
fn check_account(account: &str) -> Decision<()> {
    if account.len() <= limits::ACCOUNT_BYTES && is_account_name(account) {
        return Ok(());
    }

    let message =
        format!("{:?} is not a valid service account", truncate(account.to_string(), limits::LONG_NAME_BYTES));
    Err(refused(Code::Invalid, message, "name it as NAMESPACE/NAME, as in \"batch/loader\""))
}

impl Access {
    pub(super) fn add_user(&mut self, cx: &ApplyContext, add: wire::AddUser) -> Decision<Outcome> {
        let mut user = add.user.unwrap_or_default();
        check_name(&user.name)?;
        if add.first && self.has_administrator() {
            return Ok(ALREADY);
        }

        let has_settings = !user.role.is_empty() || !user.service_account.is_empty();
        let may_register = self.registration && !has_settings;
        if add.registers && !may_register {
            return Err(refused(Code::Denied, "registration is disabled".into(), "ask an administrator for a user"));
        }
        if self.users.contains_key(user.name.as_str()) {
            return Err(refused(Code::Conflict, format!("user {:?} already exists", user.name), "choose another name"));
        }

        if self.users.len() >= limits::USERS {
            let message = format!("the cluster already has {} users", limits::USERS);
            return Err(refused(Code::Limit, message, "remove unused ones first"));
        }

        if user.prefix.is_empty() {
            user.prefix = format!("{}/", user.name);
        }

        self.check_prefix(cx, &user)?;
        let needs_no_rights = add.first || add.registers;
        if !needs_no_rights {
            self.check_may_grant(cx, &user.role)?;
        }

        self.check_account_is_free(&user.name, &user.service_account)?;
        if self.keys.is_empty()
            && let Some(key) = add.key
        {
            self.insert_key(key, cx.now_ms);
        }

        user.created_ms = cx.now_ms;
        self.insert_user(user);
        Ok(ACCEPTED)
    }

    pub(super) fn change_user(&mut self, cx: &ApplyContext, change: wire::ChangeUser) -> Decision<Outcome> {
        let before = self.users.get(change.name.as_str()).cloned();
        let before = before.ok_or_else(|| no_user(&change.name))?;
        let mut user = (*before).clone();
        self.check_verifier(cx, &user, &change)?;
        if let Some(role) = change.role {
            self.check_may_grant(cx, &role)?;
            self.check_takes(cx, &user.role)?;
            user.role = role;
        }

        let changes_limits = change.disabled.is_some() || change.quota.is_some() || change.prefix.is_some();
        if changes_limits {
            self.check_takes(cx, &user.role)?;
        }

        user.disabled = change.disabled.unwrap_or(user.disabled);
        user.quota = change.quota.or(user.quota);
        if let Some(prefix) = change.prefix {
            user.prefix = prefix;
            self.check_prefix(cx, &user)?;
        }

        if let Some(account) = change.service_account {
            // A service account gets all rights of its user, so the caller must hold them all. Otherwise a restricted
            // token could gain rights by binding an account.
            self.check_takes(cx, &user.role)?;
            self.check_account_is_free(&user.name, &account)?;
            user.service_account = account;
        }

        user.verifier = change.verifier.unwrap_or(user.verifier);
        user.must_change = change.must_change.unwrap_or(user.must_change);
        if user == *before {
            return Ok(ALREADY);
        }

        self.check_admin_remains(&user.name, Some(&user))?;
        let has_other_rights = before.role != user.role || before.service_account != user.service_account;
        let has_new_password = before.verifier != user.verifier && !change.same_password;
        if has_other_rights || user.disabled || has_new_password {
            self.end_sessions_of(&user.name, change.keep_session);
        }

        self.insert_user(user);
        Ok(ACCEPTED)
    }

    /// Checks that the caller may set the user's password. The caller needs either the current password and a login
    /// session of the user, or all rights of the user's role. The rights are checked even when callers change their own
    /// password, because a machine token may have fewer rights than its user.
    fn check_verifier(&self, cx: &ApplyContext, user: &wire::UserRecord, change: &wire::ChangeUser) -> Decision<()> {
        if change.verifier.is_none() && change.must_change.is_none() {
            return Ok(());
        }

        let is_login = |session: &Arc<wire::SessionRecord>| session.user == user.name && !session.token;
        let keeps_callers_session = change.keep_session != 0 && change.keep_session == cx.session;
        let is_own_login = keeps_callers_session && self.sessions.get(&cx.session).is_some_and(is_login);
        if is_own_login || change.same_password {
            return if change.shown == user.verifier { Ok(()) } else { Err(session_ended()) };
        }
        self.check_takes(cx, &user.role)
    }

    /// Checks that the user's file prefix is valid and does not overlap another user's. Only callers who may read and
    /// write all files can set a prefix other than the default, `NAME/`.
    fn check_prefix(&self, cx: &ApplyContext, user: &wire::UserRecord) -> Decision<()> {
        check_prefix(&user.prefix)?;
        if user.prefix != format!("{}/", user.name) {
            self.check_has(cx, Rights::from_slice(&[Right::DataReadAny, Right::DataWriteAny]))?;
        }

        let overlaps = |other: &&Arc<wire::UserRecord>| {
            let within = other.prefix.starts_with(&user.prefix) || user.prefix.starts_with(&other.prefix);
            other.name != user.name && within
        };
        match self.users.values().find(overlaps) {
            Some(other) => {
                let message = format!("the prefix {} overlaps with {} of {}", user.prefix, other.prefix, other.name);
                Err(refused(Code::Conflict, message, "choose another prefix or name"))
            }
            None => Ok(()),
        }
    }

    pub(super) fn remove_user(&mut self, cx: &ApplyContext, name: &str) -> Decision<Outcome> {
        let user = self.users.get(name).cloned().ok_or_else(|| no_user(name))?;
        self.check_takes(cx, &user.role)?;
        self.check_admin_remains(name, None)?;
        let keep_no_session = 0;
        self.end_sessions_of(name, keep_no_session);
        self.release_account(name);
        self.users.remove(name);
        Ok(ACCEPTED)
    }

    /// Checks that no other user is bound to this service account.
    fn check_account_is_free(&self, user: &str, account: &str) -> Decision<()> {
        if account.is_empty() {
            return Ok(());
        }

        check_account(account)?;
        match self.accounts.get(account) {
            Some(other) if **other != *user => {
                let message = format!("the service account {account} belongs to {other}");
                Err(refused(Code::Conflict, message, "unbind it from that user first"))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a role exists and that the caller has all its rights, since nobody can grant rights that they lack.
    fn check_may_grant(&self, cx: &ApplyContext, role: &str) -> Decision<()> {
        if !role.is_empty() && !self.has_role(role) {
            return Err(refused(Code::NotFound, format!("role {role:?} does not exist"), Advice::SeeRoles));
        }
        self.check_has(cx, self.rights_of(role))
    }

    /// Checks that the caller has all rights of a role. This is required to revoke the role from a user, and to set the
    /// password of a user who has the role.
    pub(super) fn check_takes(&self, cx: &ApplyContext, role: &str) -> Decision<()> {
        self.check_has(cx, self.rights_of(role))
    }

    fn check_has(&self, cx: &ApplyContext, needed: Rights) -> Decision<()> {
        let held = match &*cx.principal {
            rights::SYSTEM | rights::ANONYMOUS => Rights::ALL,
            // A service account has no session, so look up its user. A disabled user has no rights.
            name if cx.account && cx.session == 0 => {
                self.by_account(name).map(|principal| principal.rights).unwrap_or_default()
            }
            // Use the session's rights, because a machine token may have fewer rights than its user.
            _ => self.principal(cx.session, cx.now_ms).map(|principal| principal.rights).unwrap_or_default(),
        };
        let is_held = |name: &str| Right::of(name).is_some_and(|right| held.has(right));
        match needed.names().find(|name| !is_held(name)) {
            Some(missing_right) => {
                let message = format!("this change needs the right {missing_right}");
                Err(refused(Code::Denied, message, "ask a user who has it"))
            }
            None => Ok(()),
        }
    }

    /// Rejects a change that would leave no administrator. `after` is the user's record after the change, or `None` if
    /// the user is being removed.
    fn check_admin_remains(&self, name: &str, after: Option<&wire::UserRecord>) -> Decision<()> {
        let is_administrator = |user: &wire::UserRecord| !user.disabled && self.rights_of(&user.role) == Rights::ALL;
        let was_administrator = self.users.get(name).is_some_and(|user| is_administrator(user));
        let stays_administrator = after.is_some_and(is_administrator);
        if !was_administrator || stays_administrator {
            return Ok(());
        }

        let has_other_administrator = self.users.values().any(|user| user.name != name && is_administrator(user));
        if !has_other_administrator {
            let message = format!("{name} is the last administrator");
            return Err(refused(Code::State, message, "give another user the role admin first"));
        }
        Ok(())
    }

    pub(super) fn put_role(&mut self, cx: &ApplyContext, role: &wire::RoleRecord) -> Decision<Outcome> {
        check_name(&role.name)?;
        if rights::built_in(&role.name).is_some() {
            return Err(refused(Code::Conflict, format!("role {} is built in", role.name), "choose another name"));
        }

        let rights = Rights::of(role.rights.iter().map(String::as_str)).map_err(|name| {
            refused(Code::Invalid, format!("right {name:?} does not exist"), "see `gristmill role rights`")
        })?;
        self.check_has(cx, rights)?;
        self.check_has(cx, self.rights_of(&role.name))?;
        let loses_full_rights = self.rights_of(&role.name) == Rights::ALL && rights != Rights::ALL;
        let stays_administrator = |user: &Arc<wire::UserRecord>| {
            let is_administrator = !user.disabled && self.rights_of(&user.role) == Rights::ALL;
            is_administrator && user.role != role.name
        };
        if loses_full_rights && !self.users.values().any(stays_administrator) {
            let message = format!("role {} must keep all rights: no other role has an administrator", role.name);
            return Err(refused(Code::State, message, "give a user the role admin first"));
        }

        let is_new = !self.roles.contains_key(role.name.as_str());
        if is_new && self.roles.len() >= limits::ROLES {
            let message = format!("the cluster already has {} roles", limits::ROLES);
            return Err(refused(Code::Limit, message, "remove unused ones first"));
        }

        let before = self.roles.insert(role.name.as_str().into(), rights);
        Ok(if before == Some(rights) { ALREADY } else { ACCEPTED })
    }

    pub(super) fn remove_role(&mut self, cx: &ApplyContext, name: &str) -> Decision<Outcome> {
        if !self.roles.contains_key(name) {
            let message = format!("role {name:?} does not exist or is built in");
            return Err(refused(Code::NotFound, message, Advice::SeeRoles));
        }

        self.check_takes(cx, name)?;
        if let Some(user) = self.users.values().find(|user| user.role == name) {
            let message = format!("user {} has the role {name}", user.name);
            return Err(refused(Code::State, message, "give all its users another role first"));
        }

        self.roles.remove(name);
        Ok(ACCEPTED)
    }

    pub(super) fn rotate_keys(&mut self, cx: &ApplyContext, rotate: wire::RotateKeys) -> Decision<Outcome> {
        let key = rotate.key.unwrap_or_default();
        let public_key_bytes = 32;
        let is_malformed = key.kid.is_empty() || key.public.len() != public_key_bytes;
        if is_malformed || self.keys.contains_key(key.kid.as_str()) {
            return Err(refused(Code::Invalid, "the signing key is invalid".into(), "try again"));
        }

        self.forget_ended(cx.now_ms);
        if rotate.at_once {
            self.keys = OrdMap::new();
        }

        if self.keys.len() >= limits::SIGNING_KEYS {
            let message = format!("the cluster already has {} valid signing keys", limits::SIGNING_KEYS);
            return Err(refused(
                Code::Limit,
                message,
                "wait an hour until old keys have expired, or withdraw them with --at-once",
            ));
        }

        let until = cx.now_ms.saturating_add(limits::KEY_OVERLAP_MS);
        let signing = self.signing_key().map(|key| wire::SigningKeyRecord { expires_ms: until, ..key.clone() });
        if let Some(before) = signing {
            self.keys.insert(before.kid.as_str().into(), Arc::new(before));
        }

        self.insert_key(key, cx.now_ms);
        Ok(ACCEPTED)
    }

    fn insert_key(&mut self, mut key: wire::SigningKeyRecord, now_ms: u64) {
        key.created_ms = now_ms;
        key.expires_ms = 0;
        key.kid = truncate(key.kid, limits::SHORT_NAME_BYTES);
        self.keys.insert(key.kid.as_str().into(), Arc::new(key));
    }

    pub(super) fn set_policy(&mut self, policy: wire::PolicyRecord) -> Decision<Outcome> {
        let before = std::mem::replace(&mut self.registration, policy.registration);
        Ok(if before == policy.registration { ALREADY } else { ACCEPTED })
    }
}
