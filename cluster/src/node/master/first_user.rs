//! Creates the first user (an administrator) and the key that signs tokens, so that somebody can log in. Resets the
//! first user's password if an operator asks for it. The same loop also sends and archives audit events.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_raft::runtime::{AsyncRuntime as _, Select2};

use super::audit::Audit;
use super::consensus::Consensus;
use super::driver::Driver;
use super::passwords::Passwords;
use super::users::signing_key;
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

/// A private file for the generated password of the first user. No log ever has that password.
pub trait PasswordFile: fmt::Debug + Send + Sync {
    /// The file's path, for messages.
    fn name(&self) -> String;

    /// Returns the password once it is on disk. Each call returns the same one, because a proposal that seems to have
    /// failed may still be committed.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    fn read_or_generate(&self) -> io::Result<Secret>;
}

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

    /// The first user's password, and the name of its file if it was generated.
    fn first_password(&self) -> io::Result<(Secret, Option<String>)> {
        match (&self.accounts.password, &self.accounts.password_file) {
            (Some(password), _) => Ok((password.clone(), None)),
            (None, Some(file)) => Ok((file.read_or_generate()?, Some(file.name()))),
            (None, None) => Err(io::Error::other("this master has neither a password nor a file for one")),
        }
    }

    async fn create_first_user(&self) {
        let report = |why: &dyn fmt::Display| {
            self.env.note(Note::Trouble { what: format!("cannot create the first user: {why}") });
        };
        let (password, password_file) = match self.first_password() {
            Ok(found) => found,
            Err(e) => return report(&e),
        };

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
                self.env.note(Note::FirstUser { name: FIRST_USER.into(), password_file });
            }
            // The next round retries if there is still no administrator.
            Ok(_) | Err(ApiError::NotLeader { .. }) => {}
            Err(e) => report(&e),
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
