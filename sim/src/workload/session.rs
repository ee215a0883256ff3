//! Logins and sessions: a user logs in at the leader, sends its token with each request, refreshes its session now and
//! then, logs out, and logs in again when it is rejected. Rejected tokens are also replayed to all masters, as a thief
//! would replay them.
//!
//! Everything that a master accepts is recorded in the [`Ledger`](super::Ledger).

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, TryFutureExt as _};
use gristmill_cluster::auth::random_token;
use gristmill_cluster::control::rights::Principal;
use gristmill_cluster::node::master::{ApiError, Code};
use gristmill_proto::v1 as api;
use openraft_rt::AsyncRuntime as _;

use super::access::{AcceptedAccess, Credential, Revoked};
use super::files::SECRET;
use super::requests::{Answered, Master, Request};
use super::{User, Users};
use crate::causes::{Cause, LEADER_FAULTS, MACHINE_FAULTS};
use crate::marks::sometimes;
use crate::runtime::{NodeId, OUTSIDE, SimRuntime, now, record, spawn_on};

/// Timeout of a request.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Time by which all workers have registered. A worker whose first attempt to register fails retries after 2 s.
const STARTED: Duration = Duration::from_secs(3);
/// Longest pause after a failed request, in milliseconds.
const MAX_RETRY_PAUSE_MS: u64 = 300;
/// Longest pause after a request that the user has no right to make, in milliseconds.
const MAX_DENIED_PAUSE_MS: u64 = 500;
/// Longest pause while the user knows that it cannot log in, in milliseconds.
const MAX_LOGIN_PAUSE_MS: u64 = 800;

/// Time after which no master accepts a revoked token, with a margin.
const REVOKED_WITHIN: Duration = Duration::from_millis(1_150);

/// Credentials of a session.
#[derive(Clone)]
pub(super) struct Credentials {
    pub(super) token: String,
    refresh: String,
    session: u64,
    /// When they were issued.
    since: Duration,
    /// The token only allows the user to change its password.
    pub(super) must_change: bool,
}

impl From<api::TokenResponse> for Credentials {
    fn from(tokens: api::TokenResponse) -> Self {
        let session =
            random_token::read(random_token::Kind::Refresh, &tokens.refresh_token).map_or(0, |(session, _)| session);
        let token = tokens.access_token;
        let refresh = tokens.refresh_token;
        let must_change = tokens.must_change;
        Self { token, refresh, session, since: now(), must_change }
    }
}

/// Why a request failed.
pub(super) enum Failed {
    /// It was not carried out: retry.
    Again,
    /// A limit is reached: retry later.
    Full(String),
    /// It may have been carried out: retry.
    Unknown,
    /// It was rejected for good.
    Never(Code, String),
}

/// A closure that handles a request on a master. Its answer is type-erased, so that [`User::send`] is compiled only
/// once.
type AnyCall = Arc<dyn Fn(Master, Principal) -> Answered<Box<dyn Any + Send>> + Send + Sync>;

impl Users {
    /// Whether a job is refused because it is pinned to the build that an upgrade has removed for good.
    fn is_upgraded_away(&self, refusal: &ApiError) -> bool {
        self.ledger().is_old && refusal.to_string().contains("in build old")
    }

    fn record_access(&self, user: &str, credential: Credential, shown: &Credentials, asked: Duration) {
        let user = user.to_string();
        let session = shown.session;
        let since = shown.since;
        self.ledger().accesses.push(AcceptedAccess { user, credential, session, since, asked, answered: now() });
    }
}

impl User {
    fn any_master(&mut self) -> NodeId {
        let masters: Vec<NodeId> = self.users.cluster.masters().map(|master| master.node).collect();
        let index = self.roll(masters.len() as u64) as usize;
        masters[index]
    }

    /// The master that probably leads, or a random one.
    fn probable_leader(&mut self) -> NodeId {
        let any = self.any_master();
        self.hint.take().unwrap_or(any)
    }

    /// Sends a request to a master.
    pub(super) async fn call<R: Request>(&mut self, request: R) -> Result<R::Answer, Failed> {
        self.ask_named(R::CALL, move |master, who| request.clone().serve(master, who)).await
    }

    /// Repeats a request until it succeeds, or until it fails with the code `done`, which means that an earlier attempt
    /// has succeeded. Returns whether the outcome of every attempt is known.
    pub(super) async fn until_done(&mut self, done: Option<Code>, request: impl Request) -> bool {
        let mut is_outcome_known = true;
        loop {
            match self.call(request.clone()).await {
                Ok(_) => return is_outcome_known,
                Err(Failed::Never(code, _)) if Some(code) == done => return is_outcome_known,
                Err(Failed::Never(code, why)) => {
                    record(format!("a request of {} is rejected ({code:?}): {why}", self.name));
                }
                Err(Failed::Unknown) => is_outcome_known = false,
                Err(Failed::Again | Failed::Full(_)) => {}
            }
            self.pause_up_to_ms(MAX_RETRY_PAUSE_MS).await;
        }
    }

    /// Like [`User::call`], but runs arbitrary code on the master.
    pub(super) async fn ask<A: Send + 'static, F: Future<Output = Result<A, ApiError>> + Send + 'static>(
        &mut self,
        serve: impl Fn(Master, Principal) -> F + Send + Sync + 'static,
    ) -> Result<A, Failed> {
        self.ask_named("a request", serve).await
    }

    /// Like [`User::ask`], with the name under which sweeps list the request.
    pub(super) async fn ask_named<A: Send + 'static, F: Future<Output = Result<A, ApiError>> + Send + 'static>(
        &mut self,
        name: &'static str,
        serve: impl Fn(Master, Principal) -> F + Send + Sync + 'static,
    ) -> Result<A, Failed> {
        let call: AnyCall = Arc::new(move |master, who| {
            serve(master, who).map_ok(|answer| Box::new(answer) as Box<dyn Any + Send>).boxed()
        });
        let answer = self.send(name, call).boxed().await?;
        Ok(*answer.downcast().expect("the call has this answer"))
    }

    /// Sends a request with the user's token. If the token is rejected, logs in and sends the request again.
    async fn send(&mut self, name: &'static str, call: AnyCall) -> Result<Box<dyn Any + Send>, Failed> {
        loop {
            let credentials = self.credentials().await;
            self.replay_stolen();
            let to = self.probable_leader();
            let asked = now();
            let network = self.users.cluster.network.clone();
            let token = credentials.token.clone();
            let call = call.clone();
            let answer = network.ask_named(to, Some(name), TIMEOUT, move |master: Master| {
                let token = token.clone();
                let call = call.clone();
                async move {
                    match master.authenticate(&token).await {
                        Ok(who) => (Some(who.rights), call(master, who).await),
                        Err(e) => (None, Err(e)),
                    }
                }
            });

            let Some((rights, answer)) = answer.await else {
                self.needs_cause(&MACHINE_FAULTS, "no answer");
                return Err(Failed::Unknown);
            };
            if let Some(rights) = rights {
                self.users.record_access(&self.name, Credential::Token(rights), &credentials, asked);
            }

            let code = match &answer {
                Err(ApiError::Refused { code, .. }) => Some(*code),
                _ => None,
            };
            match code {
                Some(Code::Unauthenticated | Code::Denied) => {
                    let causes = [&LEADER_FAULTS[..], &[Cause::Access, Cause::Clock]].concat();
                    self.needs_cause(&causes, answer.as_ref().err());
                }
                Some(Code::Unknown) => self.needs_cause(&LEADER_FAULTS, answer.as_ref().err()),
                Some(Code::Unavailable) if answer.as_ref().is_err_and(|e| e.to_string().contains(SECRET)) => {}
                Some(Code::Unavailable) if answer.as_ref().is_err_and(|e| self.users.is_upgraded_away(e)) => {}
                Some(Code::Unavailable) if now() > STARTED => self.needs_cause(&MACHINE_FAULTS, answer.as_ref().err()),
                _ => {}
            }

            match (rights, code) {
                (None, Some(Code::Unauthenticated)) => {
                    self.was_refused(credentials).await;
                    continue;
                }
                (None, Some(Code::Unavailable)) => sometimes("a master cannot check a token"),
                (_, Some(Code::Denied)) => self.was_denied().await,
                _ => {}
            }
            return self.check(to, answer);
        }
    }

    /// Records a refusal as a violation, unless one of these faults has happened.
    fn needs_cause(&self, causes: &[Cause], refusal: impl std::fmt::Debug) {
        if !self.users.cluster.causes.touch_now(causes) {
            let what = format!("no fault explains that {} gets {refusal:?} at {:?}", self.name, now());
            self.users.ledger().contradictions.push((23, what));
        }
    }

    fn check<A>(&mut self, from: NodeId, answer: Result<A, ApiError>) -> Result<A, Failed> {
        match answer {
            Ok(answer) => {
                self.hint = Some(from);
                Ok(answer)
            }
            Err(ApiError::NotLeader { leader }) => {
                let cluster = &self.users.cluster;
                let machine = leader.and_then(|address| cluster.masters().find(|master| master.address == address));
                self.hint = machine.map(|master| master.node);
                Err(Failed::Again)
            }
            Err(ApiError::Refused { code: Code::Limit, message, .. }) => Err(Failed::Full(message.into())),
            // Retry after `Denied` too, because a demoted user gets its rights back later.
            Err(ApiError::Refused { code: Code::Unavailable | Code::Denied, .. }) => Err(Failed::Again),
            Err(ApiError::Refused { code: Code::Unknown, .. }) => Err(Failed::Unknown),
            Err(ApiError::Refused { code, message, .. }) => Err(Failed::Never(code, message.into())),
        }
    }

    /// Returns the user's credentials. Logs in first if it has none.
    pub(super) async fn credentials(&mut self) -> Credentials {
        if self.credentials.is_some() && self.roll(16) == 0 {
            self.refresh().await;
        }

        loop {
            if let Some(credentials) = self.credentials.clone() {
                return credentials;
            }

            let is_locked_out = self.users.ledger().locked_out.contains(&self.name);
            // A user that is locked out tries rarely, because failed logins make masters delay later logins, even valid
            // ones.
            if is_locked_out && self.roll(4) > 0 {
                self.pause_up_to_ms(MAX_LOGIN_PAUSE_MS).await;
                continue;
            }

            let is_logged_in = self.log_in().await;
            if !is_logged_in {
                self.pause_up_to_ms(MAX_RETRY_PAUSE_MS).await;
            }
        }
    }

    /// Logs in at one master. Returns whether it succeeded.
    pub(super) async fn log_in(&mut self) -> bool {
        let to = self.probable_leader();
        let asked = now();
        let from = self.name.clone();
        let user = self.name.clone();
        let password = self.password.clone();
        let request = api::LoginRequest { user, password, label: String::new() };
        let network = self.users.cluster.network.clone();
        let answer = network.ask_named(to, Some(api::LoginRequest::CALL), TIMEOUT, move |master: Master| {
            let from = from.clone();
            let request = request.clone();
            async move { master.login(&from, request).await }
        });

        let Some(answer) = answer.await else { return false };
        match self.check(to, answer) {
            Ok(tokens) => {
                let credentials = Credentials::from(tokens);
                self.users.record_access(&self.name, Credential::Password, &credentials, asked);
                self.expect_audit("Access/Login", &self.name);
                self.credentials = Some(credentials);
                true
            }
            Err(Failed::Never(..)) => {
                if let Some(other) = &mut self.other_password {
                    std::mem::swap(other, &mut self.password);
                }
                false
            }
            Err(Failed::Again | Failed::Full(_) | Failed::Unknown) => false,
        }
    }

    /// Refreshes the session at one master. If that fails, the next request shows whether the session is still valid.
    pub(super) async fn refresh(&mut self) {
        let Some(shown) = self.credentials.clone() else { return };
        let to = self.probable_leader();
        let asked = now();
        let from = self.name.clone();
        let request = api::RefreshRequest { refresh_token: shown.refresh.clone() };
        let network = self.users.cluster.network.clone();
        let answer = network.ask_named(to, Some(api::RefreshRequest::CALL), TIMEOUT, move |master: Master| {
            let from = from.clone();
            let request = request.clone();
            async move { master.refresh(&from, request).await }
        });

        let Some(answer) = answer.await else { return };
        if let Ok(tokens) = self.check(to, answer) {
            sometimes("a session is refreshed");
            self.users.record_access(&self.name, Credential::Refresh, &shown, asked);
            self.credentials = Some(tokens.into());
        }
    }

    async fn was_refused(&mut self, credentials: Credentials) {
        sometimes("a token is rejected");
        self.stolen = Some(credentials);
        match self.roll(3) {
            // The session may still be valid: the token is also rejected after a change of keys or because clocks
            // differ.
            0 => self.refresh().await,
            _ => self.credentials = None,
        }
    }

    /// Called when the user lacks a right. A new login may restore it.
    async fn was_denied(&mut self) {
        self.pause_up_to_ms(MAX_DENIED_PAUSE_MS).await;
        if self.roll(2) == 0 {
            self.credentials = None;
        }
    }

    /// Simulates a thief who sends a rejected token, or one of an ended session, to all masters.
    fn replay_stolen(&mut self) {
        let Some(credentials) = self.stolen.clone() else { return };
        if self.roll(2) == 0 {
            self.replay(&credentials);
        }
    }

    /// Tries credentials that were issued under a password or in a session that has just been revoked. Invariant 16 is
    /// broken if a master accepts them.
    pub(super) async fn try_revoked(&mut self, credentials: Credentials) {
        let credentials = Credentials { since: Duration::ZERO, ..credentials };
        self.users.ledger().record_revocation(Some(&self.name), Revoked::Sessions, now());
        self.pause_up_to_ms(1).await;

        self.credentials = Some(credentials.clone());
        self.refresh().await;
        SimRuntime::sleep(REVOKED_WITHIN).await;
        self.replay(&credentials);
    }

    fn replay(&self, credentials: &Credentials) {
        for to in self.users.cluster.masters().map(|master| master.node) {
            let users = self.users.clone();
            let name = self.name.clone();
            let credentials = credentials.clone();
            let asked = now();
            drop(spawn_on(OUTSIDE, async move {
                let network = users.cluster.network.clone();
                let token = credentials.token.clone();
                let answer = network.ask(to, TIMEOUT, move |master: Master| {
                    let token = token.clone();
                    async move { master.authenticate(&token).await }
                });
                if let Some(Ok(who)) = answer.await {
                    users.record_access(&name, Credential::Token(who.rights), &credentials, asked);
                }
            }));
        }
    }

    /// Ends the session. Masters soon reject its token.
    pub(super) async fn log_out(&mut self) {
        let begun = now();
        let ended = self.ask(|master: Master, who: Principal| async move {
            let ended = api::LogoutRequest { all: false }.serve(master, who.clone()).await;
            ended.map(|_| who.session)
        });
        if let Ok(session) = ended.await {
            self.users.ledger().record_revocation(Some(&self.name), Revoked::Session(session), begun);
            self.stolen = self.credentials.take();
        }
    }
}
