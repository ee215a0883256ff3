//! Keeps a current copy of the accounts beside a cluster's backups, so that a restore revives nothing that was revoked
//! after the backup. A cluster that has never had a backup writes no copy.
//!
//! The leader writes the copy before it acknowledges a change of users, roles, tokens or keys. Logins, and changes that
//! met a failing store, follow within [`INTERVAL`]. A copy has the format of a backup, and is named after its log index.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use gristmill_engine::knob;
use gristmill_engine::sync::lock;
use gristmill_proto::internal::v1::command::Action;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_raft::runtime::{AsyncRuntime as _, Select2};

use super::{Log, MasterEnv};
use crate::control::accounts::Access;
use crate::control::state::State;
use crate::node::backup;
use crate::node::env::Note;
use crate::node::objects::{self, with_retries};
use crate::node::semaphore::BoundedSemaphore;
use crate::node::signal::Signal;
use crate::store::{self, Kind, Store as _};

/// Interval at which the leader checks whether the copy is current.
const INTERVAL: Duration = Duration::from_secs(10);
/// How long the reply to a change waits for the store. The change is in effect anyway.
const MAX_REPLY_DELAY: Duration = Duration::from_secs(5);
/// Maximum number of changes that wait while a copy is written.
const MAX_WAITING: usize = 1024;

/// Whether the copy must be current before this command is answered.
pub(super) fn is_needed_after(action: &Action, outcome: &Outcome) -> bool {
    match action {
        Action::AddUser(_) | Action::ChangeUser(_) | Action::RemoveUser(_) | Action::EndSessions(_) => true,
        Action::PutRole(_) | Action::RemoveRole(_) | Action::RotateKeys(_) | Action::SetPolicy(_) => true,
        Action::OpenSession(open) => open.session.as_ref().is_some_and(|session| session.token),
        // A refresh token that is used twice ends its session.
        Action::RefreshSession(_) => matches!(outcome, Outcome::Refused(_)),
        _ => false,
    }
}

/// Writes the copy.
pub(super) struct AccountsCopy<E: MasterEnv> {
    env: E,
    log: Log<E>,
    /// Allows one write at a time.
    permits: Arc<BoundedSemaphore>,
    /// The accounts that need no write; `None` if the content of the store is unknown.
    saved: Mutex<Option<Saved>>,
}

struct Saved {
    /// The term of the write. In another term, another leader may have replaced the copy.
    term: u64,
    accounts: Access,
}

/// When to write the copy.
#[derive(Clone, Copy, PartialEq, Eq)]
enum When {
    /// Only if the accounts have changed, and the cluster has had a backup.
    Outdated,
    Always,
}

impl<E: MasterEnv> AccountsCopy<E> {
    pub(super) fn new(env: E, log: Log<E>) -> Self {
        Self { env, log, permits: BoundedSemaphore::new(1, MAX_WAITING), saved: Mutex::default() }
    }

    /// Writes a copy for a backup that is about to be taken. From then on, every leader keeps it current.
    pub(super) async fn save_for_backup(&self) -> Result<(), store::Error> {
        self.save(When::Always).await
    }

    /// Brings the copy up to date after a change. If that fails, [`Self::maintain`] tries again and logs the error.
    pub(super) async fn save_change(&self) {
        E::Rt::select2(self.save(When::Outdated), E::Rt::sleep(MAX_REPLY_DELAY)).await;
    }

    /// Keeps the copy current whenever this master leads, until the node ends.
    pub(super) async fn maintain(&self, stop: &Signal<E::Rt>) {
        let mut stop = stop.listen();
        let mut is_failing = false;
        while self.log.ended().is_none() {
            if let Select2::First(()) = E::Rt::select2(stop.wait(), E::Rt::sleep(knob!(INTERVAL, 500, 2000))).await {
                return;
            }
            if !self.log.leadership().here {
                continue;
            }

            let saved = self.save(When::Outdated).await;
            if let Err(e) = &saved
                && !is_failing
            {
                let what = format!("cannot update the copy of the accounts that a restore needs: {e}");
                self.env.note(Note::Trouble { what });
            }
            is_failing = saved.is_err();
        }
    }

    async fn save(&self, when: When) -> Result<(), store::Error> {
        let busy = || store::Error::new(Kind::Retryable, "too many changes of accounts wait for the store");
        let _permit = self.permits.take().await.ok_or_else(busy)?;

        let term = self.log.leadership().term;
        let state = self.log.read_stale(|replica| replica.state.clone());
        let is_initialized = state.cluster() != 0;
        if !is_initialized || (when == When::Outdated && self.is_current(term, state.access())) {
            return Ok(());
        }

        // A write that fails or is cancelled may still take effect.
        *lock(&self.saved) = None;
        if when == When::Always || self.has_had_backup(state.cluster()).await? {
            self.replace_copy(&state).await?;
        }
        *lock(&self.saved) = Some(Saved { term, accounts: state.access().clone() });
        Ok(())
    }

    fn is_current(&self, term: u64, accounts: &Access) -> bool {
        lock(&self.saved).as_ref().is_some_and(|saved| saved.term == term && saved.accounts.has_accounts_of(accounts))
    }

    /// Whether the store has a copy, or a backup of a release that wrote none.
    async fn has_had_backup(&self, cluster: u64) -> Result<bool, store::Error> {
        for folder in [backup::accounts_folder(cluster), backup::folder(cluster)] {
            let page = with_retries::<E::Rt, _, _>(|| self.env.store().list(&folder, None)).await?;
            if !page.objects.is_empty() || page.more {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Writes a new copy, and then deletes the older ones.
    async fn replace_copy(&self, state: &State) -> Result<(), store::Error> {
        let accounts = state.copy_accounts();
        let info = backup::describe(&accounts, self.env.wall_ms());
        let encode = move || {
            let mut bytes = Vec::new();
            backup::write(&mut bytes, &info, &accounts).ok()?;
            Some(bytes)
        };
        let bytes = self.env.blocking(encode).await.flatten();
        let bytes = bytes.ok_or_else(|| store::Error::new(Kind::Corrupt, "cannot encode the accounts"))?;

        let folder = backup::accounts_folder(state.cluster());
        let name = format!("{folder}{:020}", state.applied());
        objects::put(&self.env, &name, Arc::new(bytes)).await?;

        let copies = with_retries::<E::Rt, _, _>(|| store::list_all(self.env.store(), &folder)).await?;
        for (copy, _) in &copies {
            if copy.as_str() < name.as_str() {
                with_retries::<E::Rt, _, _>(|| self.env.store().delete(copy, None)).await?;
            }
        }
        Ok(())
    }
}
