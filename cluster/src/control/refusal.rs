//! Why a command is rejected: the result type of all checks, and the refusals that several commands share.

use gristmill_engine::error::{Advice, Message};
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::refused::Code;

/// The outcome of a command, or the reason why it was rejected.
pub(super) type Decision<T> = Result<T, wire::Refused>;

pub(super) fn refused(code: Code, message: String, next_step: impl Into<Message>) -> wire::Refused {
    let next_step = next_step.into();
    let next_step_fields = super::message::fields(&next_step);
    wire::Refused { code: code.into(), message, next_step: next_step.into(), next_step_fields }
}

pub(super) fn no_job(job: u64) -> wire::Refused {
    refused(Code::NotFound, format!("job {job} does not exist or was archived"), Advice::SeeJobs)
}

pub(super) fn no_user(name: &str) -> wire::Refused {
    refused(Code::NotFound, format!("user {name:?} does not exist"), Advice::SeeUsers)
}

/// The error for every invalid session. It does not reveal why the session is invalid.
pub(super) fn session_ended() -> wire::Refused {
    refused(Code::Unauthenticated, "the session has ended".into(), "log in again")
}
