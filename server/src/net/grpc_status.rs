//! Deadlines of gRPC calls, and the meaning of their errors.
//!
//! Callers must know whether a failed request was refused, was never sent, or may have been carried out.

use std::collections::HashMap;
use std::error::Error as _;
use std::future::Future;
use std::ops::Range;
use std::time::Duration;

use axum::http::HeaderMap;
use gristmill_engine::error::{Advice, Message, Place};
use gristmill_proto::internal::v1::Leader;
use gristmill_proto::prost::Message as _;
use gristmill_raft::net::Error;
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use tonic::{Code, ConnectError, Request, Response, Status};
use tonic_types::StatusExt as _;

/// No further causes are appended to an error's text once it has this length.
const MAX_TEXT_BYTES: usize = 1000;

/// Creates a request with its deadline in a header, so that the server also gives up in time.
pub fn request<T>(message: T, within: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(within);
    request
}

/// Parses the header `grpc-timeout`: up to eight digits and a unit ("PROTOCOL-HTTP2.md", Timeout). `None` if the header is
/// missing or invalid.
pub(crate) fn deadline(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let unit_start = text.len().checked_sub(1)?;
    let (digits, unit) = text.split_at_checked(unit_start)?;
    if digits.len() > 8 || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }

    let n: u64 = digits.parse().ok()?;
    match unit {
        "H" => Some(Duration::from_secs(n * 3600)),
        "M" => Some(Duration::from_secs(n * 60)),
        "S" => Some(Duration::from_secs(n)),
        "m" => Some(Duration::from_millis(n)),
        "u" => Some(Duration::from_micros(n)),
        "n" => Some(Duration::from_nanos(n)),
        _ => None,
    }
}

/// Waits at most `within` for a response. Unlike the deadline in the header, this includes the time to connect.
///
/// # Errors
///
/// The error that [`outcome`] returns, or [`Error::Unknown`] at the deadline.
pub(crate) async fn within<T>(
    within: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Error> {
    match timeout(within, call).await {
        Ok(answer) => answer.map(Response::into_inner).map_err(|status| outcome(&status)),
        Err(_) => Err(Error::Unknown(format!("no answer within {within:?}"))),
    }
}

/// Converts the status of a failed call to an error. A request is reported as unsent only if no connection could be
/// opened.
pub fn outcome(status: &Status) -> Error {
    if never_connected(status) {
        return Error::NotSent(status.message().into());
    }

    let text = text(status);
    // A status with a source comes from the local network stack, not from the server.
    match status.code() {
        Code::FailedPrecondition
        | Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::PermissionDenied
        | Code::ResourceExhausted
        | Code::Unauthenticated
        | Code::Unimplemented
            if status.source().is_none() =>
        {
            Error::Refused(text)
        }
        _ => Error::Unknown(text),
    }
}

/// Converts an error to the status that the caller gets: the reverse of [`outcome`].
pub(crate) fn status(error: Error) -> Status {
    match error {
        Error::Refused(why) => Status::failed_precondition(why),
        // Never pass on `NotSent`. It refers to an onward request; the caller's own request did reach this node.
        Error::NotSent(why) | Error::Unknown(why) => Status::unknown(why),
    }
}

/// Reason in the error details if a job's output already exists.
pub(crate) const OUTPUT_EXISTS: &str = "OUTPUT_EXISTS";

/// Reason in the error details if a call changed nothing, and may succeed later. The status code alone is ambiguous,
/// because the network stack uses it too.
pub(crate) const UNAVAILABLE: &str = "UNAVAILABLE";

/// Whether a master rejected the call temporarily, without changing anything. The call can be retried.
pub fn is_postponed(status: &Status) -> bool {
    status.code() == Code::Aborted || status.get_details_error_info().is_some_and(|info| info.reason == UNAVAILABLE)
}

/// Key in the metadata of a status, if the master is well but its store is not.
const STORE_OUTAGE: &str = "gristmill-store-outage";

/// The status of a call for which the store has failed temporarily.
pub(crate) fn store_outage(message: String) -> Status {
    let mut status = Status::unavailable(message);
    status.metadata_mut().insert(STORE_OUTAGE, MetadataValue::from_static("true"));
    status
}

/// Whether the store has failed temporarily. The call may have been carried out.
pub fn is_store_outage(status: &Status) -> bool {
    status.metadata().contains_key(STORE_OUTAGE)
}

/// Whether a job was rejected because its output already exists.
pub fn output_exists(status: &Status) -> bool {
    status.code() == Code::AlreadyExists
        && status.get_details_error_info().is_some_and(|info| info.reason == OUTPUT_EXISTS)
}

/// Splits a status into what failed and the suggested next step, which is empty if the error details have none. The
/// full message also ends with the next step, for clients that do not read details, so that suffix is removed.
pub fn message_and_next_step(status: &Status) -> (Message, Message) {
    let mut metadata = status.get_details_error_info().map(|info| info.metadata).unwrap_or_default();
    let next_step = metadata.remove("next_step").unwrap_or_default();
    let suffix = format!("; {next_step}");
    let message = status.message().strip_suffix(&suffix).unwrap_or(status.message());

    let advice = |key: &str| -> Vec<(Advice, Range<usize>)> {
        metadata.get(key).and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
    };
    let place = Place { path: metadata.get("path").cloned(), ..Place::default() };
    let message = Message::with_advice(message.into(), advice("advice")).at(place);
    (message, Message::with_advice(next_step, advice("next_step_advice")))
}

/// The metadata of a refusal's error details: the reverse of [`message_and_next_step`].
pub(crate) fn metadata_of(message: &Message, next_step: &Message) -> HashMap<String, String> {
    let mut metadata = HashMap::new();
    if !next_step.is_empty() {
        metadata.insert("next_step".into(), next_step.to_string());
    }
    for (key, text) in [("advice", message), ("next_step_advice", next_step)] {
        if !text.advice().is_empty() {
            metadata.insert(key.into(), serde_json::json!(text.advice()).to_string());
        }
    }
    if let Some(path) = message.place().and_then(|place| place.path.as_ref())
        && path.len() <= gristmill_cluster::control::limits::NAME_BYTES
    {
        metadata.insert("path".into(), path.clone());
    }
    metadata
}

/// The status that a follower returns, with the leader's address if it is known.
pub fn not_leader(leader: Option<&str>) -> Status {
    let text = match leader {
        Some(leader) => format!("this node is not the leader; the one at {leader} is"),
        None => "this node is not the leader, and does not know a leader".to_string(),
    };
    let details = Leader { address: leader.unwrap_or_default().to_string() }.encode_to_vec();
    Status::with_details(Code::Aborted, text, details.into())
}

/// The reverse of [`not_leader`]: `None` for any other status, `Some(None)` if the leader is not known.
pub(crate) fn leader_redirect(status: &Status) -> Option<Option<String>> {
    if status.code() != Code::Aborted {
        return None;
    }

    let address = Leader::decode(status.details()).unwrap_or_default().address;
    let leader = if address.is_empty() { None } else { Some(address) };
    Some(leader)
}

fn never_connected(status: &Status) -> bool {
    std::iter::successors(status.source(), |e| (*e).source()).any(|e| e.is::<ConnectError>())
}

/// The status's message, followed by the messages of its causes that it does not contain.
fn text(status: &Status) -> String {
    let mut text = match status.message() {
        // A master that is still waiting for its peers offers almost no services, so it returns `Unimplemented`.
        "" if status.code() == Code::Unimplemented => {
            "the node does not offer this call; if it is a master, it may still be waiting for the other masters".into()
        }
        "" => status.code().description().to_string(),
        message => message.to_string(),
    };

    for cause in std::iter::successors(status.source(), |e| (*e).source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) && text.len() < MAX_TEXT_BYTES {
            text = format!("{text}: {cause}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_timeouts_are_parsed() {
        let read =
            |text: &str| deadline(&HeaderMap::from_iter([("grpc-timeout".parse().unwrap(), text.parse().unwrap())]));
        assert_eq!(read("3H"), Some(Duration::from_secs(10_800)));
        assert_eq!(read("99999999H"), Some(Duration::from_secs(99_999_999 * 3600)));
        assert_eq!(read("99999999m"), Some(Duration::from_millis(99_999_999)));
        assert_eq!([read("1M"), read("1S")], [60, 1].map(|n| Some(Duration::from_secs(n))));
        assert_eq!([read("5u"), read("5n")], [5000, 5].map(|n| Some(Duration::from_nanos(n))));
        for wrong in ["", "S", "1", "1s", "5x", "999999999S", "+1S", "-1S", "1.5S"] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
        assert_eq!(deadline(request((), Duration::from_secs(5)).metadata().as_ref()), Some(Duration::from_secs(5)));
    }
}
