//! The errors of a master's client API, independent of the transport.

use gristmill_engine::error::{Advice, Message};
use gristmill_proto::internal::v1 as wire;

use crate::control::message;
use crate::node::rpc::CallError;

/// Machine-readable kind of an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    /// The request itself is invalid: a retry cannot succeed.
    Invalid,
    /// There is no such job, user, worker or pool, or the caller may not see it.
    NotFound,
    /// The name or key is already used for something else.
    Conflict,
    /// The job's output name is taken in the store.
    Output,
    /// A quota or a rate limit is reached.
    Limit,
    /// The current state does not allow the request, such as cancelling a job that has ended.
    State,
    /// The caller lacks a right.
    Denied,
    /// The caller has no valid credentials.
    Unauthenticated,
    /// A temporary failure: nothing was changed, and a retry may succeed.
    Unavailable,
    /// The request may or may not have been carried out.
    Unknown,
}

/// Why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApiError {
    /// Only the leader can answer.
    #[error("this master is not the leader")]
    NotLeader {
        /// The leader's address, if known.
        leader: Option<String>,
    },
    /// The request was rejected.
    #[error("{message}{}{next_step}", if next_step.is_empty() { "" } else { "; " })]
    Refused {
        /// Machine-readable kind.
        code: Code,
        /// What is wrong, in one line.
        message: Message,
        /// Advice for the user; empty if there is none.
        next_step: Message,
    },
}

pub(super) fn refused(code: Code, message: impl Into<Message>, next_step: impl Into<Message>) -> ApiError {
    ApiError::Refused { code, message: message.into(), next_step: next_step.into() }
}

pub(super) fn no_job(job: &str) -> ApiError {
    refused(Code::NotFound, format!("job {job} does not exist"), Advice::SeeJobs)
}

pub(super) fn unexpected_reply() -> ApiError {
    refused(Code::Unknown, "unexpected reply to the command", "try again")
}

impl From<CallError> for ApiError {
    fn from(e: CallError) -> Self {
        match e {
            CallError::NotLeader { leader } => Self::NotLeader { leader },
            CallError::NotSent(why) => refused(Code::Unavailable, why, "try again"),
            CallError::Unknown(why) => refused(Code::Unknown, why, "try again with the same key"),
            CallError::Refused(why) => refused(Code::Invalid, why, ""),
        }
    }
}

impl From<wire::Refused> for ApiError {
    fn from(refusal: wire::Refused) -> Self {
        use wire::refused::Code as WireCode;
        let code = match refusal.code() {
            WireCode::Unspecified | WireCode::Invalid => Code::Invalid,
            WireCode::NotFound => Code::NotFound,
            WireCode::Conflict => Code::Conflict,
            WireCode::Limit => Code::Limit,
            WireCode::State => Code::State,
            WireCode::Unavailable => Code::Unavailable,
            WireCode::Denied => Code::Denied,
            WireCode::Unauthenticated => Code::Unauthenticated,
        };
        let next_step = message::read(&refusal.next_step, &refusal.next_step_fields);
        Self::Refused { code, message: refusal.message.into(), next_step }
    }
}
