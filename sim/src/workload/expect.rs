//! Helpers for requests whose correct answer is known in advance. A fault may make any request fail, but a wrong answer
//! breaks invariant 22.

use std::fmt::Debug;

use gristmill_cluster::control::rights::Principal;
use gristmill_cluster::node::master::{ApiError, Code};

use super::requests::{Master, Request};
use super::session::Failed;
use super::{User, administrator};
use crate::causes::{Cause, LEADER_FAULTS};

/// How many times to send a request that is not carried out, for example because the master is not the leader.
const TRIES: usize = 3;
/// Longest pause before a request without an answer is repeated, in milliseconds.
const MAX_PAUSE_MS: u64 = 300;

/// The result of calls that may fail.
pub(super) type Checked<T = ()> = Result<T, Failed>;

/// The identity with which a user sends a request.
#[derive(Debug, Clone)]
pub(super) enum As {
    Me,
    Token(String),
    ServiceAccount(String),
}

/// Like [`same!`](crate::invariants::same), but records a mismatch in the ledger as a violation of invariant 22.
macro_rules! expect_same {
    ($user:expr, $answered:expr, $right:expr) => {{
        let (answered, right) = (&$answered, &$right);
        $user.expect(
            answered == right,
            concat!(stringify!($answered), " is wrong; it and the right one"),
            (answered, right),
        )?
    }};
}
pub(super) use expect_same;

impl User {
    pub(super) fn expect(&self, holds: bool, what: &str, answer: impl Debug) -> Checked {
        if !holds {
            self.users.ledger().contradictions.push((22, format!("{what}: {answer:?}")));
        }
        Ok(())
    }

    /// Whether no recent fault can have lost or delayed a request.
    pub(super) fn is_undisturbed(&self) -> bool {
        !self.users.cluster.causes.touch_now(&LEADER_FAULTS)
    }

    /// Returns the answer to a request, or the code and the message with which it was rejected.
    pub(super) async fn attempt<R: Request>(
        &mut self,
        caller: &As,
        request: R,
    ) -> Checked<Result<R::Answer, (Code, String)>> {
        let caller = caller.clone();
        let call = move |master: Master, me| {
            let caller = caller.clone();
            let request = request.clone();
            async move {
                let served = async {
                    let principal = caller.principal(&master, me).await?;
                    request.serve(master.clone(), principal).await
                };

                match served.await {
                    Err(e @ ApiError::Refused { code: Code::Unavailable | Code::Unknown, .. }) => Err(e),
                    Err(ApiError::Refused { code, message, .. }) => Ok(Err((code, String::from(message)))),
                    answer => answer.map(Ok),
                }
            }
        };

        for _ in 0..TRIES {
            match self.ask_named(R::CALL, call.clone()).await {
                Err(Failed::Again) => {}
                answer => return answer,
            }
        }
        Err(Failed::Again)
    }

    /// Like [`User::attempt`], but repeats the request until it gets an answer.
    pub(super) async fn insist<R: Request>(&mut self, caller: &As, request: R) -> Result<R::Answer, (Code, String)> {
        loop {
            match self.attempt(caller, request.clone()).await {
                Ok(Err((Code::Limit, _))) | Err(_) => self.pause_up_to_ms(MAX_PAUSE_MS).await,
                Ok(answer) => return answer,
            }
        }
    }

    /// Sends a request that must be accepted.
    pub(super) async fn granted<R: Request>(&mut self, caller: &As, request: R) -> Checked<R::Answer> {
        self.attempt(caller, request.clone()).await?.map_err(|refusal| self.unexpected(R::CALL, &request, refusal))
    }

    /// Sends a request that must be rejected with this code.
    pub(super) async fn refused<R: Request>(&mut self, caller: &As, code: Code, request: R) -> Checked {
        match self.attempt(caller, request.clone()).await? {
            Ok(answer) => self.expect(false, &format!("{} is accepted, and not {code:?}", R::CALL), (request, answer)),
            Err((got, why)) if got == code && !why.is_empty() => Ok(()),
            Err(refusal) => Err(self.unexpected(R::CALL, &request, refusal)),
        }
    }

    /// Records a refusal as a violation, unless a fault or the administrator may have caused it.
    pub(super) fn unexpected(&self, call: &str, request: &dyn Debug, (code, why): (Code, String)) -> Failed {
        let causes = &self.users.cluster.causes;
        let may_have_lost_access = self.name != administrator::NAME && causes.touch_now(&[Cause::Access]);
        let is_revoked = !self.is_undisturbed() || may_have_lost_access;
        let has_cause = match code {
            Code::Unauthenticated => is_revoked || causes.touch_now(&[Cause::Keys, Cause::Clock]),
            Code::Denied => is_revoked,
            Code::Limit => !self.is_undisturbed(),
            _ => false,
        };

        let _ = self.expect(has_cause, &format!("{call} is rejected as {code:?} ({why})"), request);
        Failed::Never(code, why)
    }
}

impl As {
    async fn principal(&self, master: &Master, me: Principal) -> Result<Principal, ApiError> {
        let who = match self {
            Self::Me => return Ok(me),
            Self::Token(token) => master.authenticate_fresh(token).await?,
            Self::ServiceAccount(account) => master.authenticate_account_anew(account).await?,
        };
        master.check_still_valid(&who).await?;
        Ok(Principal { from: who.name.clone(), ..who })
    }
}
