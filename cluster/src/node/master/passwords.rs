//! Hashes and checks passwords on a separate thread, one at a time, so that many logins do not slow down the leader.
//! Failed logins are rate-limited, and all take the same time, whatever their cause.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_raft::runtime::AsyncRuntime;
use rand::Rng as _;
use zeroize::Zeroizing;

use super::error::refused;
use super::{ApiError, Code};
use crate::auth::Secret;
use crate::auth::attempts::Attempts;
use crate::auth::password::{self, BYTES, Cost};
use crate::node::clock;
use crate::node::env::Env;
use crate::node::semaphore::BoundedSemaphore;

/// Minimum time until a failed login is answered.
const MIN_FAILURE_TIME: Duration = Duration::from_millis(400);
/// Maximum number of passwords that are hashed concurrently.
const MAX_HASHING: usize = 1;
/// Maximum number of requests that wait for hashing.
const MAX_WAITING: usize = 16;

/// Checks passwords, and counts failed attempts.
pub(super) struct Passwords<E: Env> {
    env: E,
    /// Cost of new hashes.
    cost: Cost,
    hashing: Arc<BoundedSemaphore>,
    /// Failed logins, with times relative to `started`.
    attempts: Mutex<Attempts>,
    started: <E::Rt as AsyncRuntime>::Instant,
}

/// Random bytes for salts, keys and tokens.
pub(super) fn random<Rt: AsyncRuntime, const N: usize>() -> Zeroizing<[u8; N]> {
    let mut bytes = Zeroizing::new([0; N]);
    Rt::thread_rng().fill_bytes(&mut *bytes);
    bytes
}

pub(super) fn wrong_password() -> ApiError {
    refused(Code::Unauthenticated, "the user or the password is wrong", "check both, or ask an administrator")
}

fn too_many_attempts(wait: Duration) -> ApiError {
    let message = "too many failed attempts";
    refused(Code::Limit, message, format!("try again in {} s", wait.as_secs() + 1))
}

/// Checks the length of a password.
///
/// # Errors
/// Fails if the password is too short or too long. The error states the allowed range.
pub(super) fn check_length(password: &Secret) -> Result<(), ApiError> {
    if BYTES.contains(&password.expose().len()) {
        return Ok(());
    }
    let message = format!("a password must have {} to {} bytes", BYTES.start(), BYTES.end());
    Err(refused(Code::Invalid, message, "choose another one, such as a few words"))
}

impl<E: Env> Passwords<E> {
    pub(super) fn new(env: E, cost: Cost) -> Self {
        let hashing = BoundedSemaphore::new(knob!(MAX_HASHING, 1, 2), knob!(MAX_WAITING, 4, 8));
        Self { env, cost, hashing, attempts: Mutex::default(), started: clock::now::<E::Rt>() }
    }

    fn attempts(&self) -> MutexGuard<'_, Attempts> {
        self.attempts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> Duration {
        clock::now::<E::Rt>() - self.started
    }

    /// Whether a password hash was made with the configured cost.
    pub(super) fn has_current_cost(&self, verifier: &str) -> bool {
        self.cost.has_cost(verifier)
    }

    /// Rejects an attempt if too many have failed.
    pub(super) fn check_attempts(&self, user: &str, from: &str) -> Result<(), ApiError> {
        self.attempts().check(user, from, self.now()).map_err(too_many_attempts)
    }

    /// Rejects an attempt if too many have failed. Otherwise records it in advance as a failure, which a success
    /// undoes.
    pub(super) fn begin_attempt(&self, user: &str, from: &str) -> Result<(), ApiError> {
        self.attempts().begin(user, from, self.now()).map_err(too_many_attempts)
    }

    /// Hashes a password on a separate thread, after waiting for a permit.
    async fn hash<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, ApiError> {
        let busy = || refused(Code::Limit, "too many passwords are being checked", "try again in a few seconds");
        let permit = self.hashing.take().await.ok_or_else(busy)?;

        // Hold the permit until the work is done, even if the caller has stopped waiting.
        let work = move || {
            let result = work();
            drop(permit);
            result
        };

        let result = self.env.hashing(work).await;
        result.ok_or_else(|| refused(Code::Unknown, "hashing the password panicked", "try again"))
    }

    /// Hashes a new password. The hash, called a verifier, is stored in the user's record.
    pub(super) async fn verifier(&self, password: Secret) -> Result<String, ApiError> {
        check_length(&password)?;

        let salt = random::<E::Rt, 16>();
        let cost = self.cost;
        let verifier = self.hash(move || password::verifier(&password, &salt, cost)).await?;
        verifier.ok_or_else(|| {
            refused(
                Code::Invalid,
                "the configured cost of passwords is not supported",
                "correct the masters' --password-cost",
            )
        })
    }

    /// Checks the password for a user name. `user` is the record of that name, if there is one. A failure is counted
    /// and answered with a delay. Takes the same time for unknown and disabled users.
    pub(super) async fn check(
        &self,
        name: &str,
        from: &str,
        user: Option<Arc<wire::UserRecord>>,
        password: Secret,
    ) -> Result<Arc<wire::UserRecord>, ApiError> {
        let begun = clock::now::<E::Rt>();
        self.begin_attempt(name, from)?;

        let verifier = user.as_ref().map(|user| user.verifier.clone()).unwrap_or_default();
        let cost = self.cost;
        let is_right = self.hash(move || password::is_right(&password, &verifier, cost)).await?;
        if let Some(user) = user
            && is_right
            && !user.disabled
        {
            self.attempts().succeeded(name, from, self.now());
            return Ok(user);
        }

        E::Rt::sleep_until(begun + knob!(MIN_FAILURE_TIME, 1, 100)).await;
        Err(wrong_password())
    }
}
