//! Sends one request to the Kubernetes API, with a deadline, and classifies its failure.
//!
//! kube's own calls drop the response headers, and with them `Retry-After` (*HTTP status 429*), which API Priority and Fairness
//! sends with a plain-text body. Nothing is retried here.

use std::time::Duration;

use gristmill_cluster::node::pods::Refusal;
use kube::Client;
use kube::client::Body;
use kube::core::Status;

use crate::client::{describe, line};
use crate::reason::reason;

/// Timeout of one request.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before a retry after status 429 without `Retry-After`.
const DEFAULT_WAIT: Duration = Duration::from_secs(5);
/// Upper limit for the retry delay that a server requests.
const LONGEST_WAIT: Duration = Duration::from_secs(300);

/// Why a request failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The server rejected the request, possibly with a delay for the next attempt.
    Refused(Box<Status>, Option<Duration>),
    /// There was no response, or none that can be parsed.
    Unreachable(String),
}

impl Failure {
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused(status, _) if status.is_not_found())
    }

    pub(crate) fn is_already_exists(&self) -> bool {
        matches!(self, Self::Refused(status, _) if status.is_already_exists())
    }

    pub(crate) fn is_conflict(&self) -> bool {
        matches!(self, Self::Refused(status, _) if status.is_conflict())
    }
}

/// Sends a request and returns the response body.
pub(crate) async fn ask(
    client: &Client,
    request: Result<http::Request<Vec<u8>>, kube::core::request::Error>,
    timeout: Duration,
) -> Result<Vec<u8>, Failure> {
    let request = request.map_err(|e| Failure::Unreachable(format!("cannot build the request: {e}")))?;
    let call = async {
        let response = client.send(request.map(Body::from)).await?;
        let header = response.headers().get(http::header::RETRY_AFTER);
        let header_text = header.and_then(|value| value.to_str().ok());
        let retry_after = header_text.and_then(|text| text.trim().parse().ok());
        let code = response.status();
        let body = response.into_body().collect_bytes().await?;
        Ok::<_, kube::Error>((code, retry_after.map(Duration::from_secs), body))
    };

    let answer = tokio::time::timeout(timeout, call).await;
    let answer = answer.map_err(|_| Failure::Unreachable(format!("no answer within {} s", timeout.as_secs_f64())))?;
    let (code, retry_after, body) = answer.map_err(|e| Failure::Unreachable(describe(&e)))?;
    if code.is_success() {
        return Ok(body.to_vec());
    }

    let status = serde_json::from_slice(&body).unwrap_or_else(|_| {
        // Proxies and rate limits answer in plain text.
        let message = line(&String::from_utf8_lossy(&body));
        Status::failure(&message, "").with_code(code.as_u16())
    });
    let status = if status.code == 0 { status.with_code(code.as_u16()) } else { status };
    let requested_delay = retry_after.or_else(|| delay_in_body(&status));
    let delay = requested_delay.map(|delay| delay.min(LONGEST_WAIT));
    Err(Failure::Refused(Box::new(status), delay))
}

fn delay_in_body(status: &Status) -> Option<Duration> {
    match status.details.as_ref()?.retry_after_seconds {
        0 => None,
        seconds => Some(Duration::from_secs(seconds.into())),
    }
}

impl From<Failure> for Refusal {
    /// Classifies a failure as temporary or permanent.
    ///
    /// The *API conventions* (response status kind) define the codes, but admission control returns 403 for every
    /// rejection. Only the message distinguishes a temporary failure, such as an exhausted quota (*Resource Quotas*),
    /// from a permanent one (*Limit Ranges*, *Pod Security Admission*, *Dynamic Admission Control*).
    fn from(failure: Failure) -> Self {
        let (status, retry_after) = match failure {
            Failure::Refused(status, retry_after) => (status, retry_after),
            Failure::Unreachable(text) => return Self::Later(reason("Unreachable", &text), None),
        };
        let text = if status.message.is_empty() { &status.reason } else { &status.message };
        let later = |word: &str, retry_after| Self::Later(reason(word, text), retry_after);
        let never = |word: &str| Self::Never(reason(word, text));
        match status.code {
            403 => forbidden(text, retry_after),
            // Temporary: the service account's token may be renewed soon.
            401 => later("Unauthorized", retry_after),
            404 => never("NotFound"),
            409 => later("Conflict", retry_after),
            422 => never("Invalid"),
            429 => later("TooManyRequests", Some(retry_after.unwrap_or(DEFAULT_WAIT))),
            500.. if text.contains("failed calling webhook") => later("WebhookFailed", retry_after),
            500.. => later("Unreachable", retry_after),
            _ if text.contains(DENIED) => never("WebhookDenied"),
            _ => never(if status.reason.is_empty() { "Refused" } else { &status.reason }),
        }
    }
}

/// Part of the API server's message when a webhook rejects a request. The status code is the webhook's choice.
const DENIED: &str = " denied the request";

fn forbidden(text: &str, retry_after: Option<Duration>) -> Refusal {
    let later = |word| Refusal::Later(reason(word, text), retry_after);
    let never = |word| Refusal::Never(reason(word, text));
    let has = |part: &str| text.contains(part);
    if has("exceeded quota") || has("status unknown for quota") {
        later("QuotaExceeded")
    } else if has("error looking up service account") {
        // Temporary: an installation that is still in progress may not have created the service account yet.
        later("NoServiceAccount")
    } else if has("failed quota") {
        never("QuotaNeedsMore")
    } else if has("because it is being terminated") {
        never("NamespaceTerminating")
    } else if has(" usage per ") || has("limit to request ratio per") {
        never("LimitRange")
    } else if has("violates PodSecurity") {
        never("PodSecurity")
    } else if has(DENIED) {
        never("WebhookDenied")
    } else {
        never("Forbidden")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(code: u16, text: &str) -> Refusal {
        let reason = if code == 400 { "BadRequest" } else { "" };
        Failure::Refused(Box::new(Status::failure(text, reason).with_code(code)), None).into()
    }

    #[test]
    fn quotas_conflicts_and_outages_are_temporary_failures() {
        for (code, text, word, wait) in [
            (
                403,
                "pods \"a\" is forbidden: exceeded quota: q, requested: pods=1, used: pods=5, limited: pods=5",
                "QuotaExceeded",
                None,
            ),
            (403, "pods \"a\" is forbidden: status unknown for quota: q, resources: pods", "QuotaExceeded", None),
            (
                403,
                "pods \"a\" is forbidden: error looking up service account n/s: serviceaccount \"s\" not found",
                "NoServiceAccount",
                None,
            ),
            (401, "Unauthorized", "Unauthorized", None),
            (409, "Operation cannot be fulfilled on resourcequotas \"q\"", "Conflict", None),
            (429, "Too many requests, please try again later.", "TooManyRequests", Some(5)),
            (500, "Internal error occurred: failed calling webhook \"w\": no endpoints", "WebhookFailed", None),
            (500, "etcdserver: leader changed", "Unreachable", None),
            (503, "apiserver not ready", "Unreachable", None),
            (504, "timeout", "Unreachable", None),
        ] {
            assert_eq!(
                refusal(code, text),
                Refusal::Later(reason(word, text), wait.map(Duration::from_secs)),
                "{text}"
            );
        }
        let down: Refusal = Failure::Unreachable("connection refused".into()).into();
        assert_eq!(down, Refusal::Later(reason("Unreachable", "connection refused"), None));
    }

    #[test]
    fn invalid_and_denied_requests_are_permanent_failures() {
        for (code, text, word) in [
            (403, "pods is forbidden: User \"u\" cannot create resource \"pods\"", "Forbidden"),
            (403, "pods \"a\" is forbidden: failed quota: q: must specify cpu for: worker", "QuotaNeedsMore"),
            (
                403,
                "pods \"a\" is forbidden: unable to create new content in namespace n because it is being terminated",
                "NamespaceTerminating",
            ),
            (403, "pods \"a\" is forbidden: maximum memory usage per Container is 1Gi, but limit is 4Gi", "LimitRange"),
            (403, "pods \"a\" is forbidden: violates PodSecurity \"restricted:latest\"", "PodSecurity"),
            (403, "admission webhook \"w\" denied the request: no", "WebhookDenied"),
            (400, "admission webhook \"w\" denied the request: no", "WebhookDenied"),
            (400, "it cannot be read", "BadRequest"),
            (404, "namespaces \"n\" not found", "NotFound"),
            (413, "too large", "Refused"),
            (422, "Pod \"a\" is invalid: spec.containers[0].image: Required value", "Invalid"),
        ] {
            assert_eq!(refusal(code, text), Refusal::Never(reason(word, text)), "{text}");
        }
    }

    #[test]
    fn the_servers_retry_delay_is_kept() {
        let status = || Box::new(Status::failure("too many", "TooManyRequests").with_code(429));
        let refusal: Refusal = Failure::Refused(status(), Some(Duration::from_secs(7))).into();
        assert_eq!(refusal, Refusal::Later(reason("TooManyRequests", "too many"), Some(Duration::from_secs(7))));
    }
}
