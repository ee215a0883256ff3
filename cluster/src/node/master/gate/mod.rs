//! Checks the tokens of callers. A change of users or rights takes effect on all masters within a second.
//!
//! Each call looks up the token's session in this master's copy of the state (`gate/tokens`). That copy is at most a
//! second old, because the master uses it only if a quorum has confirmed a read that began within the last second. To
//! refresh its copy, a follower asks the leader for a log index, and waits until it has applied the log up to that
//! index (ReadIndex; Ongaro's thesis §6.4).

pub(super) mod files;
pub(crate) mod tokens;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use gristmill_engine::error::Advice;
use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_raft::runtime::AsyncRuntime;
use prost::Message as _;

use super::consensus::cluster_time_ms;
use super::error::refused;
use super::{ApiError, Code, ELECTION_WAIT, Log, MasterEnv};
use crate::control::rights::Principal;
use crate::control::state::State;
use crate::node::clock;
use crate::node::replica::ChangeQueue;
use crate::node::rpc::{Method, Net as _};
use tokens::{Rejection, Tokens};

/// Maximum age of the state against which a caller is checked.
const MAX_AGE: Duration = Duration::from_secs(1);
/// Age at which the state is refreshed.
const REFRESH_AGE: Duration = Duration::from_millis(500);
/// Timeout of a refresh.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval at which a follower checks whether it has applied the log up to the leader's read index.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

fn refresh_age() -> Duration {
    knob!(REFRESH_AGE, 0, 400)
}

/// Checks callers against the state on this master, and keeps this state fresh.
pub(super) struct Gate<E: MasterEnv> {
    env: E,
    log: Log<E>,
    changes: Arc<ChangeQueue<E::Rt>>,
    /// Start time of the last read that a quorum confirmed. This master's state is at least that recent.
    confirmed_at: Mutex<Option<<E::Rt as AsyncRuntime>::Instant>>,
    tokens: Tokens,
}

fn unauthenticated(why: &str) -> ApiError {
    refused(Code::Unauthenticated, why, Advice::LogIn)
}

impl<E: MasterEnv> Gate<E> {
    pub(super) fn new(env: E, log: Log<E>, changes: Arc<ChangeQueue<E::Rt>>) -> Self {
        Self { env, log, changes, confirmed_at: Mutex::default(), tokens: Tokens::default() }
    }

    /// The user who owns this token.
    pub(super) async fn authenticate(&self, bearer: &str) -> Result<Principal, ApiError> {
        let begun = clock::now::<E::Rt>();
        self.refresh(begun, refresh_age()).await?;
        match self.owner_of(bearer) {
            Ok(principal) => Ok(principal),
            Err(Rejection::Final(why)) => Err(unauthenticated(&why)),
            // The token may have just been created on another master. Refresh the state and check again.
            Err(Rejection::MayBeOutdated(_)) => {
                self.refresh(begun, Duration::ZERO).await?;
                match self.owner_of(bearer) {
                    Ok(principal) => Ok(principal),
                    Err(Rejection::MayBeOutdated(why) | Rejection::Final(why)) => Err(unauthenticated(&why)),
                }
            }
        }
    }

    /// Like [`Self::authenticate`], but linearizable: sees every change acknowledged before this call.
    /// `authenticate` may miss a right granted in the last half second.
    pub(super) async fn authenticate_fresh(&self, bearer: &str) -> Result<Principal, ApiError> {
        self.refresh(clock::now::<E::Rt>(), Duration::ZERO).await?;
        self.authenticate(bearer).await
    }

    /// The user who is bound to a service account, given as `NAMESPACE/NAME`. The caller must have verified that the
    /// request comes from that account.
    pub(super) async fn authenticate_account(&self, account: &str) -> Result<Principal, ApiError> {
        let begun = clock::now::<E::Rt>();
        self.refresh(begun, refresh_age()).await?;
        if let Some(principal) = self.user_of_account(account) {
            return Ok(principal);
        }

        // The account may have just been bound on another master. Refresh the state and check again.
        self.refresh(begun, Duration::ZERO).await?;
        self.user_of_account(account).ok_or_else(|| {
            let why = format!("no active user is bound to the service account {account}");
            refused(Code::Unauthenticated, why, "ask an administrator to run `gristmill user set-account`")
        })
    }

    /// Like [`Self::authenticate_fresh`], for a service account.
    pub(super) async fn authenticate_account_anew(&self, account: &str) -> Result<Principal, ApiError> {
        self.refresh(clock::now::<E::Rt>(), Duration::ZERO).await?;
        self.authenticate_account(account).await
    }

    /// Checks that a caller who was authenticated earlier is still valid: the session or service account still exists,
    /// and has lost no rights.
    pub(super) async fn check_still_valid(&self, who: &Principal) -> Result<(), ApiError> {
        if who.session == 0 && !who.is_account() {
            return Ok(());
        }

        self.refresh(clock::now::<E::Rt>(), refresh_age()).await?;
        if who.is_account() {
            let current = self.user_of_account(&who.account);
            if let Some(current) = current
                && current.name == who.name
                && current.rights.contain(who.rights)
            {
                return Ok(());
            }
            return Err(unauthenticated("the service account has another user now, or lost some of its rights"));
        }

        let now_ms = cluster_time_ms(&self.env, &self.log);
        let is_valid = |state: &State| {
            state.access().principal(who.session, now_ms).is_ok_and(|current| current.rights.contain(who.rights))
        };
        if self.log.read_stale(|replica| is_valid(&replica.state)) {
            return Ok(());
        }
        Err(unauthenticated("the session has ended, or lost some of its rights"))
    }

    /// The user who owns a token, as far as this master knows.
    fn owner_of(&self, bearer: &str) -> Result<Principal, Rejection> {
        let wall_ms = self.env.wall_ms();
        self.log.read_stale(|replica| self.tokens.owner_of(&replica.state, bearer, wall_ms))
    }

    /// The user who is bound to a service account, as far as this master knows.
    fn user_of_account(&self, account: &str) -> Option<Principal> {
        self.log.read_stale(|replica| replica.state.access().principal_of_account(account).ok())
    }

    /// Refreshes this master's state if it is older than `max_age` at time `now`.
    async fn refresh(&self, now: <E::Rt as AsyncRuntime>::Instant, max_age: Duration) -> Result<(), ApiError> {
        let confirmed_at = || *self.confirmed_at.lock().unwrap_or_else(PoisonError::into_inner);
        let is_fresh = confirmed_at().is_some_and(|confirmed| confirmed + max_age >= now);
        if is_fresh {
            return Ok(());
        }

        self.log.wait_for_leader(knob!(ELECTION_WAIT, 0, 1000)).await;
        let begun = clock::now::<E::Rt>();
        match self.catch_up().await {
            // The read took so long that its result is already too old.
            Ok(()) if clock::now::<E::Rt>() > begun + knob!(MAX_AGE, 600, 900) => {
                let message = "this master cannot check permissions: its copy of the users is out of date";
                Err(refused(Code::Unavailable, message, "try again, or use another master"))
            }
            Ok(()) => {
                let mut confirmed_at = self.confirmed_at.lock().unwrap_or_else(PoisonError::into_inner);
                *confirmed_at = Some(confirmed_at.map_or(begun, |before| before.max(begun)));
                Ok(())
            }
            Err(why) => {
                let is_usable = |confirmed: <E::Rt as AsyncRuntime>::Instant| {
                    confirmed + knob!(MAX_AGE, 600, 900) >= clock::now::<E::Rt>()
                };
                let accepts_older_state = !max_age.is_zero();
                if accepts_older_state && confirmed_at().is_some_and(is_usable) {
                    return Ok(());
                }

                let message = format!("this master cannot check permissions: {why}");
                Err(refused(Code::Unavailable, message, "try again, or use another master"))
            }
        }
    }

    /// Waits until this master has applied every change that any master acknowledged before this call.
    async fn catch_up(&self) -> Result<(), String> {
        let leader = match self.log.read(|_| ()).await {
            Ok(()) => return Ok(()),
            Err(gristmill_raft::Error::NotLeader { leader: Some(leader) }) => leader.address,
            Err(e) => return Err(e.to_string()),
        };

        let request = Bytes::from(wire::ReadIndexRequest {}.encode_to_vec());
        let timeout = knob!(REFRESH_TIMEOUT, 300, 900);
        let answer = self.env.net().call(&leader, Method::ReadIndex, request, timeout).await;
        let answer = answer.map_err(|e| e.to_string())?;
        let index = wire::ReadIndexAnswer::decode(answer).map_err(|e| e.to_string())?.index;

        let deadline = clock::now::<E::Rt>() + knob!(REFRESH_TIMEOUT, 300, 900);
        let mut applied = self.changes.signal.listen();

        while self.log.read_stale(|replica| replica.state.applied()) < index {
            if clock::now::<E::Rt>() >= deadline {
                return Err("it has not caught up with the leader's log".into());
            }
            E::Rt::select2(applied.wait(), E::Rt::sleep(knob!(CHECK_INTERVAL, 1, 10))).await;
        }
        Ok(())
    }
}
