//! Records metrics for clients' API calls. Runs before the guard, so that rejected calls are included.
//!
//! Each call is recorded with its name, its status code, and the time until the last byte of its answer.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Instant;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use gristmill_cluster::control::rights::CALLS;
use hyper::body::{Body as HttpBody, Bytes, Frame, SizeHint};
use tonic::Code;
use tonic::service::Routes;

use super::Metrics;
use crate::api::services::PASSED_ON;

/// Prefix of the names of calls that clients make.
const PUBLIC_PREFIX: &str = "gristmill.v1.";

impl Metrics {
    /// Measures all calls to these services.
    pub(in super::super) fn before(&self, services: Routes) -> Routes {
        Routes::from(services.into_axum_router().layer(from_fn_with_state(self.clone(), measured)))
    }
}

async fn measured(State(metrics): State<Metrics>, request: Request, next: Next) -> Response {
    let path = request.uri().path().trim_start_matches('/');
    let entry = CALLS.iter().find(|(name, _)| *name == path);
    let public_name = entry.and_then(|(name, _)| name.strip_prefix(PUBLIC_PREFIX));

    // Skip forwarded calls: the master that the client called records them.
    let name = match public_name {
        Some(name) if !request.headers().contains_key(PASSED_ON) => name,
        _ => return next.run(request).await,
    };
    let mut call = Call { metrics, name, begun: Instant::now(), code: None };
    let (head, body) = next.run(request).await.into_parts();

    // A call that fails without a body has its gRPC status in the headers. All other calls have it in the trailers.
    call.read_status(&head.headers);
    Response::from_parts(head, Body::new(Answer { body, call }))
}

/// A call that is being answered. Dropping it records the call.
struct Call {
    metrics: Metrics,
    name: &'static str,
    begun: Instant,
    code: Option<Code>,
}

impl Call {
    fn read_status(&mut self, headers: &HeaderMap) {
        if let Some(code) = headers.get("grpc-status") {
            self.code = Some(Code::from_bytes(code.as_bytes()));
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        // A missing status code means that the client disconnected before the response was complete.
        let code = format!("{:?}", self.code.unwrap_or(Code::Cancelled));
        let metrics = &self.metrics.0;
        metrics.api_calls.with_label_values(&[self.name, &code]).inc();
        metrics.api_seconds.with_label_values(&[self.name]).observe(self.begun.elapsed().as_secs_f64());
    }
}

/// A response body that owns its `Call`, so that the call is recorded when the body is dropped.
struct Answer {
    body: Body,
    call: Call,
}

impl HttpBody for Answer {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.body).poll_frame(cx);
        if let Poll::Ready(Some(Ok(frame))) = &polled
            && let Some(trailers) = frame.trailers_ref()
        {
            this.call.read_status(trailers);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
