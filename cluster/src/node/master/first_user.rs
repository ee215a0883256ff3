//! Creates the first user (an administrator) and the key that signs tokens, so that somebody can log in. Resets the
//! first user's password if an operator asks for it. The same loop also sends and archives audit events.

use std::sync::Arc;
use std::time::Duration;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_raft::runtime::{AsyncRuntime as _, Select2};

use super::audit::Audit;
use super::consensus::Consensus;
use super::driver::Driver;
use super::passwords::Passwords;
use super::users::{password_to_set, signing_key};
use super::{Accounts, ApiError, Log, MasterEnv};
use crate::auth::Secret;
use crate::control::rights::Principal;
use crate::node::env::Note;
use crate::node::signal::Signal;

/// Interval at which a master checks the accounts, and sends and archives audit events.
const INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of audit files that are written to the store in one round.
const MAX_AUDIT_FILES: usize = 8;
/// Name of the first user.
const FIRST_USER: &str = "admin";

/// Makes sure that somebody can log in.
pub(super) struct FirstUser<'n, E: MasterEnv> {
    pub(super) env: &'n E,
    pub(super) log: &'n Log<E>,
    pub(super) consensus: &'n Consensus<E>,
    pub(super) driver: &'n Arc<Driver<E>>,
    pub(super) stop: &'n Signal<E::Rt>,
    pub(super) accounts: &'n Accounts,
    pub(super) passwords: &'n Passwords<E>,
    pub(super) audit: Audit<'n, E>,
}

impl<E: MasterEnv> FirstUser<'_, E> {
    /// Runs until the node ends. Creates the first user and the signing key if they are missing, and sends and archives
    /// audit events.
    pub(super) async fn maintain(&self) {
        let mut stop = self.stop.listen();
        let mut reset = self.accounts.reset.clone();

        while self.log.ended().is_none() {
            // Check more often while there is no administrator, because somebody may be waiting to log in.
            let is_new = self.accounts.first && self.consensus.access(|access| !access.has_administrator());
            let interval = if is_new { knob!(INTERVAL, 200, 400) / 10 } else { knob!(INTERVAL, 200, 400) };
            if let Select2::First(()) = E::Rt::select2(stop.wait(), E::Rt::sleep(interval)).await {
                return;
            }

            self.audit.send_queued().await;
            let is_initialized = || self.consensus.state().level() > 0;
            if self.driver.leading().is_none() || !is_initialized() {
                continue;
            }
            if self.accounts.first && !self.consensus.state().access().has_administrator() {
                self.create_first_user().await;
            }

            // A cluster that previously ran without logins may have users but no signing key.
            if self.accounts.first && self.consensus.state().access().signing_key().is_none() {
                self.create_signing_key().await;
            }
            if let Some(password) = reset.take() {
                self.reset_first_password(password).await;
            }

            for _ in 0..knob!(MAX_AUDIT_FILES, 1, 2) {
                self.audit.archive().await;
            }
        }
    }

    /// Creates the first user, and reports the password if it was generated.
    async fn create_first_user(&self) {
        let configured = self.accounts.password.as_ref().map(|password| password.expose().to_string());
        let (password, generated) = password_to_set::<E::Rt>(configured.unwrap_or_default());

        let create = async {
            let user = wire::UserRecord {
                name: FIRST_USER.into(),
                role: "admin".into(),
                verifier: self.passwords.verifier(password).await?,
                must_change: true,
                ..Default::default()
            };
            let key = signing_key::<E::Rt>()?;
            let add = wire::AddUser { user: Some(user), first: true, registers: false, key: Some(key) };
            let outcome = self.consensus.propose(&Principal::system(), Action::AddUser(add)).await;
            outcome.map_err(ApiError::from)
        };

        match create.await {
            Ok(Outcome::Accepted(wire::Accepted { already: false })) => {
                let password = if generated.is_empty() { None } else { Some(Secret::from(generated)) };
                self.env.note(Note::FirstUser { name: FIRST_USER.into(), password });
            }
            // The next round retries if there is still no administrator.
            Ok(_) | Err(ApiError::NotLeader { .. }) => {}
            Err(e) => self.env.note(Note::Trouble { what: format!("cannot create the first user: {e}") }),
        }
    }

    /// Creates a key that signs tokens. If this fails, the next round tries again.
    async fn create_signing_key(&self) {
        let Ok(key) = signing_key::<E::Rt>() else { return };
        let rotate = wire::RotateKeys { key: Some(key), at_once: false };
        let _ = self.consensus.propose(&Principal::system(), Action::RotateKeys(rotate)).await;
    }

    /// Sets the first user's password to the configured one, for operators who have lost the old password.
    async fn reset_first_password(&self, password: Secret) {
        let changed = async {
            let change = wire::ChangeUser {
                name: FIRST_USER.into(),
                role: Some("admin".into()),
                disabled: Some(false),
                verifier: Some(self.passwords.verifier(password).await?),
                must_change: Some(true),
                ..Default::default()
            };

            match self.consensus.propose(&Principal::system(), Action::ChangeUser(change)).await? {
                Outcome::Refused(refusal) => Err(refusal.into()),
                _ => Ok::<_, ApiError>(()),
            }
        };

        let what = match changed.await {
            Ok(()) => {
                format!("reset the password of {FIRST_USER} to the given one; it must be changed at the next login")
            }
            Err(e) => format!("cannot reset the password of {FIRST_USER}: {e}"),
        };
        self.env.note(Note::Trouble { what });
    }
}
