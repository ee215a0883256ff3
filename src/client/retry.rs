//! Sends the calls of a client with its token. Retries calls that fail because of an election or a master's restart, if
//! that is safe.
//!
//! A call that only reads is repeated after any temporary failure. Other calls are repeated only if they are known not to
//! have been carried out. Uploads are not repeated, because their bodies are not kept.

use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use gristmill_raft::net::Error;
use gristmill_server::net::grpc_status;
use http_body_util::{BodyExt as _, Full};
use tokio::time::{Instant, sleep};
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::{Code, Status};

use super::Client;

/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(100);
/// Names of the calls that change nothing, in any service.
const READS: [&str; 19] = [
    "Apps", "Audit", "Backups", "Get", "GetFile", "History", "Jwks", "Keys", "List", "Logs", "Missing", "Policy",
    "Result", "Roles", "Sessions", "Status", "Watch", "WhoAmI", "Workers",
];
/// Names of the calls that are never retried here: uploads, and submissions, which `submit` retries itself with the
/// same key.
const NEVER_RETRIED: [&str; 3] = ["Put", "PutFile", "Submit"];

/// Whether to repeat a call of this name that failed with this status.
fn is_retriable(call: &str, status: &Status) -> bool {
    let is_temporary = matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal);
    grpc_status::is_postponed(status) || (is_temporary && READS.contains(&call))
}

impl Client {
    async fn send_once(&mut self, mut request: Request<Body>) -> Result<Response<Body>, Status> {
        self.bearer.sign(request.headers_mut());
        let failed = |e: tonic::transport::Error| Status::from_error(e.into());
        poll_fn(|context| self.channel.poll_ready(context)).await.map_err(failed)?;
        self.channel.call(request).await.map_err(failed)
    }

    async fn send(mut self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let call = request.uri().path().rsplit('/').next().unwrap_or_default().to_string();
        if NEVER_RETRIED.contains(&call.as_str()) {
            return self.send_once(request).await;
        }

        let (head, body) = request.into_parts();
        let bytes = body.collect().await?.to_bytes();
        let body = Full::new(bytes).map_err(|never: Infallible| -> Status { match never {} });
        let mut first_failure = None;

        loop {
            let attempt = Request::from_parts(head.clone(), Body::new(body.clone()));
            let answer = self.send_once(attempt).await;
            let should_retry = match &answer {
                // Do not retry: the connection has already waited for the cluster.
                Err(status) if matches!(grpc_status::outcome(status), Error::NotSent(_)) => false,
                Err(status) => is_retriable(&call, status),
                // A call that fails before its first message has its status in the headers.
                Ok(answer) => {
                    Status::from_header_map(answer.headers()).is_some_and(|status| is_retriable(&call, &status))
                }
            };

            if !should_retry {
                return answer;
            }

            let failing_since = first_failure.get_or_insert_with(Instant::now);
            if failing_since.elapsed() >= self.wait {
                return answer;
            }
            sleep(PAUSE).await;
        }
    }
}

impl Service<Request<Body>> for Client {
    type Response = Response<Body>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Status>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.clone().send(request))
    }
}

#[cfg(test)]
mod tests {
    use gristmill_cluster::control::rights::CALLS;

    use super::*;

    #[test]
    fn a_change_whose_outcome_is_unknown_is_not_repeated() {
        let (broken, no_leader) = (Status::unavailable("connection reset"), grpc_status::not_leader(None));
        assert!(is_retriable("List", &broken) && is_retriable("CreateToken", &no_leader));
        assert!(!is_retriable("CreateToken", &broken) && !is_retriable("List", &Status::permission_denied("")));
    }

    #[test]
    fn the_listed_calls_exist() {
        for name in READS.iter().chain(&NEVER_RETRIED) {
            assert!(CALLS.iter().any(|(call, _)| call.ends_with(&format!("/{name}"))), "{name}");
        }
    }
}
