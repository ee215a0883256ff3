//! Converts errors of object stores to the store's own `Error`, which says whether a retry can succeed, and otherwise
//! what the user should do.
//!
//! The HTTP status alone is misleading: S3 uses 409 to ask for a retry, but Azure also uses it if a blob exists or is
//! archived. So the service's own error code takes precedence:
//! <https://docs.aws.amazon.com/AmazonS3/latest/API/ErrorResponses.html>,
//! <https://learn.microsoft.com/rest/api/storageservices/blob-service-error-codes>. Only lost connections and errors
//! that the services document as temporary are retried. A response that cannot be parsed is not retried, because the
//! next one would be the same.

use gristmill_cluster::store::{Error, Kind};
use object_store::client::HttpError;

/// Maximum characters quoted from a store's error message, because some stores answer with a whole HTML page.
const MAX_CHARS: usize = 500;

const CHECK_CREDENTIALS: &str = "check the store's credentials and their permissions";
pub(super) const NO_CREDENTIALS: &str = "no credentials found";
const CHECK_SETTINGS: &str = "check the store's address and settings";

/// Error codes that are more specific than the HTTP status.
const CODES: &[(&str, Kind, &str)] = &[
    // S3, and Google's XML API.
    ("ConditionalRequestConflict", Kind::Retryable, ""),
    ("OperationAborted", Kind::Retryable, ""),
    ("RequestTimeout", Kind::Retryable, ""),
    ("SlowDown", Kind::Retryable, ""),
    ("AccessDenied", Kind::Denied, CHECK_CREDENTIALS),
    ("ExpiredToken", Kind::Denied, "the credentials have expired; renew them"),
    ("TokenRefreshRequired", Kind::Denied, "the credentials have expired; renew them"),
    ("InvalidToken", Kind::Denied, CHECK_CREDENTIALS),
    ("InvalidObjectState", Kind::Denied, "it is archived; restore it first"),
    ("RequestTimeTooSkewed", Kind::Denied, "correct this machine's clock"),
    ("NotImplemented", Kind::Denied, "use a service that supports conditional writes"),
    // Azure.
    ("BlobAlreadyExists", Kind::AlreadyExists, ""),
    ("UnauthorizedBlobOverwrite", Kind::AlreadyExists, ""),
    ("PendingCopyOperation", Kind::Retryable, ""),
    ("ContainerBeingDeleted", Kind::Retryable, ""),
    ("BlobArchived", Kind::Denied, "it is archived; move it to the hot or cool tier first"),
    ("BlobBeingRehydrated", Kind::Denied, "it is being restored from the archive; try again when that is done"),
    ("BlobImmutableDueToPolicy", Kind::Denied, "a policy of the container forbids it"),
    ("SnapshotsPresent", Kind::Denied, "delete its snapshots first"),
];

/// Converts an error of the library. `action` and `subject` describe the failed call, as in "put" and an object's name.
pub(super) fn from_library(action: &str, subject: impl std::fmt::Display, e: &object_store::Error) -> Error {
    use object_store::Error as LibraryError;
    let message = e.to_string();
    if let Some((kind, advice)) = by_code(&message) {
        return describe(kind, action, subject, &message, advice);
    }

    let (kind, advice) = match e {
        LibraryError::NotFound { .. } => (Kind::NotFound, ""),
        // The library returns this error for every 409.
        LibraryError::AlreadyExists { .. } => match status(&message) {
            Some(409) if code(&message).is_some() => (Kind::Retryable, ""),
            _ => (Kind::AlreadyExists, ""),
        },
        LibraryError::Precondition { .. } | LibraryError::NotModified { .. } => (Kind::Changed, ""),
        LibraryError::PermissionDenied { .. } | LibraryError::Unauthenticated { .. } => {
            (Kind::Denied, CHECK_CREDENTIALS)
        }
        LibraryError::InvalidPath { .. } | LibraryError::NotSupported { .. } | LibraryError::NotImplemented { .. } => {
            (Kind::Denied, "")
        }
        LibraryError::UnknownConfigurationKey { .. } => (Kind::Denied, ""),
        _ => match status(&message) {
            // Azure refused a deletion within a batch. These deletions are unconditional, so the conflict must come
            // from a snapshot, a lease or a policy.
            Some(409 | 412) if message.contains("(code: ") => (Kind::Denied, ""),
            Some(status) => by_status(status),
            None if is_connection_error(e) => (Kind::Retryable, ""),
            // Google has decompressed an object that was stored with `Content-Encoding: gzip`.
            None if message.contains("Content-Length Header missing") || message.contains("non-partial response") => {
                (Kind::Denied, "the service decompresses the object; remove its Content-Encoding")
            }
            None if message.contains(NO_CREDENTIALS) => (
                Kind::Denied,
                "set AWS_PROFILE, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; for a public bucket, AWS_SKIP_SIGNATURE=true",
            ),
            None => (Kind::Denied, CHECK_SETTINGS),
        },
    };
    describe(kind, action, subject, &message, advice)
}

/// Creates an error from a response's status and body, for requests that bypass the library.
pub(super) fn from_status(action: &str, subject: impl std::fmt::Display, status: u16, body: &str) -> Error {
    let (kind, advice) = by_code(body).unwrap_or_else(|| by_status(status));
    describe(kind, action, subject, &format!("the store answered {status}: {body}"), advice)
}

fn by_status(status: u16) -> (Kind, &'static str) {
    match status {
        404 => (Kind::NotFound, ""),
        412 => (Kind::Changed, ""),
        401 | 403 => (Kind::Denied, CHECK_CREDENTIALS),
        408 | 409 | 429 | 500 | 502..=599 => (Kind::Retryable, ""),
        // This includes redirects, which mean that the bucket is at another endpoint.
        _ => (Kind::Denied, CHECK_SETTINGS),
    }
}

/// Whether the connection failed, so that the request or its response was lost.
fn is_connection_error(e: &object_store::Error) -> bool {
    let mut cause: Option<&(dyn std::error::Error + 'static)> = Some(e);
    while let Some(e) = cause {
        if e.is::<HttpError>() {
            return true;
        }
        cause = e.source();
    }
    false
}

/// Removes the user and the password from a URL. The library quotes the endpoint, and errors reach logs and users.
fn without_credentials(word: &str) -> String {
    let Some((scheme, rest)) = word.split_once("://") else { return word.into() };
    let (authority, _) = rest.split_once('/').unwrap_or((rest, ""));
    match authority.rfind('@') {
        Some(at) => format!("{scheme}://{}", &rest[at + 1..]),
        None => word.into(),
    }
}

fn describe(kind: Kind, action: &str, subject: impl std::fmt::Display, message: &str, advice: &str) -> Error {
    let text = match kind {
        Kind::NotFound => format!("cannot {action} {subject}: it does not exist"),
        Kind::AlreadyExists => format!("cannot {action} {subject}: it already exists"),
        Kind::Changed => format!("cannot {action} {subject}: it has been changed or deleted meanwhile"),
        _ => {
            let words: Vec<_> = message.split_whitespace().map(without_credentials).collect();
            let line: String = words.join(" ").chars().take(MAX_CHARS).collect();
            let advice = if advice.is_empty() { String::new() } else { format!("; {advice}") };
            format!("cannot {action} {subject}: {line}{advice}")
        }
    };
    Error::new(kind, text)
}

fn by_code(message: &str) -> Option<(Kind, &'static str)> {
    let code = code(message)?;
    let (_, kind, advice) = CODES.iter().find(|(known, ..)| *known == code)?;
    Some((*kind, *advice))
}

/// The service's error code: an XML element of the response, or part of the library's message about a failed deletion.
fn code(message: &str) -> Option<&str> {
    let between = |open, close| {
        let (_, after_open) = message.split_once(open)?;
        let (inner, _) = after_open.split_once(close)?;
        Some(inner)
    };
    between("<Code>", "</Code>").or_else(|| between("(code: ", ")"))
}

/// The HTTP status, which the library reports only inside its message.
fn status(message: &str) -> Option<u16> {
    let (_, after_label) = message.split_once("status code: ").or_else(|| message.split_once("(code: "))?;
    let digits = after_label.get(..3)?;
    digits.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generic(message: &str) -> object_store::Error {
        object_store::Error::Generic { store: "S3", source: message.to_string().into() }
    }

    fn exists(message: &str) -> object_store::Error {
        object_store::Error::AlreadyExists { path: "a/b".into(), source: message.to_string().into() }
    }

    #[test]
    fn only_temporary_errors_are_retryable() {
        let answered = |status: &str, code: &str| {
            let body = if code.is_empty() { String::new() } else { format!("<Error>\n<Code>{code}</Code></Error>") };
            format!("Server returned non-2xx status code: {status}: {body}")
        };
        for (e, kind) in [
            (generic(&answered("503 Service Unavailable", "")), Kind::Retryable),
            (generic(&answered("429 Too Many", "SlowDown")), Kind::Retryable),
            (generic(&answered("400 Bad Request", "")), Kind::Denied),
            (generic(&answered("501 Not Implemented", "")), Kind::Denied),
            (generic(&answered("301 Moved Permanently", "")), Kind::Denied),
            (generic("Received redirect without LOCATION"), Kind::Denied),
            (generic("Unable to extract metadata: Content-Length Header missing from response"), Kind::Denied),
            (generic("Bulk delete request failed for key a/b: Forbidden (code: 403)"), Kind::Denied),
            (generic("Bulk delete request failed for key a/b: The blob has snapshots. (code: 409)"), Kind::Denied),
            (generic("Bulk delete request failed for key a/b: Server Busy (code: 503)"), Kind::Retryable),
            (generic("DeleteObjects request failed for key a/b: no (code: AccessDenied)"), Kind::Denied),
            (exists(&answered("412 Precondition Failed", "PreconditionFailed")), Kind::AlreadyExists),
            (exists(&answered("409 Conflict", "BlobAlreadyExists")), Kind::AlreadyExists),
            (exists(&answered("409 Conflict", "")), Kind::AlreadyExists),
            (exists(&answered("409 Conflict", "ConditionalRequestConflict")), Kind::Retryable),
            (exists(&answered("409 Conflict", "SomethingNew")), Kind::Retryable),
            (exists(&answered("409 Conflict", "BlobArchived")), Kind::Denied),
        ] {
            let error = from_library("read", "a/b", &e);
            assert_eq!(error.kind, kind, "{e}: {error}");
            assert!(error.text.starts_with("cannot read a/b: ") && !error.text.contains('\n'), "{error}");
        }
        let expired = from_library("list", "a", &generic(&answered("400 Bad Request", "ExpiredToken")));
        assert!(expired.text.ends_with("the credentials have expired; renew them"), "{expired}");
        let long = from_library("read", "a", &generic(&"x".repeat(10_000)));
        assert!(long.text.len() < 600);
        assert_eq!(from_status("copy", "a", 503, "").kind, Kind::Retryable);
        assert_eq!(from_status("copy", "a", 412, "").kind, Kind::Changed);
        assert_eq!(from_status("copy", "a", 409, "<Code>ConditionalRequestConflict</Code>").kind, Kind::Retryable);
    }
}
