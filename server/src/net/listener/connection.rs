//! Serves one connection, from its handshake to its end.
//!
//! The first bytes determine whether the connection uses HTTP/1 or HTTP/2.

use std::convert::Infallible;
use std::error::Error as _;
use std::future::Future;
use std::io::{self, ErrorKind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::http::header::CONNECTION;
use axum::http::{HeaderValue, Request, Response};
use hyper::body::{Body as HttpBody, Bytes, Frame, Incoming, SizeHint};
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::transport::server::Connected as _;
use tower::ServiceExt as _;

use super::bounds::{
    BROKEN_STREAMS, BUFFER_BYTES, Bounds, CONNECTION_WINDOW_BYTES, FRAME_BYTES, HEAD_BYTES, RESET_STREAMS,
    STREAM_WINDOW_BYTES, STREAMS,
};
use super::head;
use super::stream::{HeadTimeout, PREFACE, PeekedStream, RequestGuard, Turn, read_prefix};
use crate::api::http;
use crate::net::grpc_status;
use crate::net::wire::{PeerIdentity, Stream, Wire};

/// Interval between pings on an HTTP/2 connection, and also the timeout for the reply. Pings detect dead machines, and
/// clients that stall a connection by sending a frame byte by byte.
const PING: Duration = Duration::from_secs(5);

/// How a connection ended, for the counts in `Report`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// The connection was closed normally, or broke.
    Fine,
    /// No complete request arrived in time.
    Silent,
    /// The data was not HTTP.
    Malformed,
}

/// State that all connections of a listener share.
#[derive(Debug, Clone)]
pub(super) struct ConnectionContext {
    pub(super) wire: Wire,
    pub(super) routes: Routes,
    pub(super) bounds: &'static Bounds,
    /// True once the listener stops: running requests are finished, and new ones are rejected.
    pub(super) stopped: watch::Receiver<bool>,
}

/// Serves one connection to its end.
pub(super) async fn serve(mut context: ConnectionContext, tcp: TcpStream) -> End {
    // Ignore an error: without TCP_NODELAY, calls are only slower.
    let _ = tcp.set_nodelay(true);
    let head_deadline = Instant::now() + context.bounds.head;
    let wire = context.wire.clone();
    let opening = async {
        let mut stream = wire.accept(tcp).await?;
        let prefix = read_prefix(&mut stream).await?;
        io::Result::Ok((prefix, stream))
    };

    let opened = tokio::select! {
        opened = timeout_at(head_deadline, opening) => opened,
        _ = context.stopped.wait_for(|stopped| *stopped) => return End::Fine,
    };

    match opened {
        Err(_) => End::Silent,
        Ok(Err(_)) => End::Fine,
        Ok(Ok((prefix, stream))) if prefix == PREFACE => serve_http2(context, prefix, stream).await,
        Ok(Ok((prefix, stream))) => serve_http1(context, prefix, stream, head_deadline).await,
    }
}

/// Serves HTTP/1.
async fn serve_http1(context: ConnectionContext, prefix: Bytes, stream: Stream, head_deadline: Instant) -> End {
    let identity = stream.connect_info();
    let turn = Arc::new(Turn::default());
    let routes = context.routes;
    let head_timeout = HeadTimeout::new(turn.clone(), head_deadline, context.bounds.head);
    let stream = PeekedStream::new(prefix, stream, Some(head_timeout));
    let service = service_fn(move |request| {
        let guard = turn.begin_request();
        serve_request(routes.clone(), identity, Some(guard), request)
    });
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(context.bounds.idle)
        .max_header_size(HEAD_BYTES as usize)
        .max_buf_size(BUFFER_BYTES);
    let connection = builder.serve_connection(TokioIo::new(stream), service);
    let ended = run_until_stopped(connection, http1::Connection::graceful_shutdown, context.stopped).await;
    match ended {
        Err(e) if e.is_parse() => End::Malformed,
        Err(e) if is_timeout(&e) => End::Silent,
        _ => End::Fine,
    }
}

/// Serves HTTP/2.
async fn serve_http2(context: ConnectionContext, prefix: Bytes, stream: Stream) -> End {
    let identity = stream.connect_info();
    let routes = context.routes;
    let service = service_fn(move |request| serve_request(routes.clone(), identity, None, request));
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .max_concurrent_streams(STREAMS)
        .max_frame_size(FRAME_BYTES)
        .max_header_list_size(HEAD_BYTES)
        .max_pending_accept_reset_streams(RESET_STREAMS)
        .max_local_error_reset_streams(BROKEN_STREAMS)
        .keep_alive_interval(PING)
        .keep_alive_timeout(PING);
    let stream = PeekedStream::new(prefix, stream, None);
    let connection = builder.serve_connection(TokioIo::new(stream), service);

    // Ignore the error: it does not distinguish a protocol violation from a lost connection.
    let _ = run_until_stopped(connection, http2::Connection::graceful_shutdown, context.stopped).await;
    End::Fine
}

/// Runs a connection until it ends. Once `stopped` is true, the connection accepts no further requests.
async fn run_until_stopped<C: Future<Output = hyper::Result<()>>>(
    connection: C,
    finish: impl FnOnce(Pin<&mut C>),
    mut stopped: watch::Receiver<bool>,
) -> hyper::Result<()> {
    let mut connection = pin!(connection);
    tokio::select! {
        ended = &mut connection => return ended,
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
    finish(connection.as_mut());
    connection.await
}

/// Whether the connection failed because the head of a request took too long.
fn is_timeout(e: &hyper::Error) -> bool {
    let io_error = e.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    io_error.is_some_and(|cause| cause.kind() == ErrorKind::TimedOut)
}

/// Answers one request.
async fn serve_request(
    routes: Routes,
    identity: PeerIdentity,
    guard: Option<RequestGuard>,
    mut request: Request<Incoming>,
) -> Result<Response<AnswerBody>, Infallible> {
    let is_http1 = guard.is_some();
    let wrap = |body| AnswerBody { body, _guard: guard };
    if let Err(status) = head::check(&request) {
        let mut refusal = http::refusal(&status).map(Body::new);
        if is_http1 {
            // Close the connection. The rejected request may have an unread body, which must not be parsed as the next
            // request.
            refusal.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        return Ok(refusal.map(wrap));
    }

    request.extensions_mut().insert(identity);
    let within = grpc_status::deadline(request.headers());
    let answer = routes.oneshot(request);
    let Some(within) = within else { return Ok(answer.await?.map(wrap)) };
    match timeout(within, answer).await {
        Ok(answer) => Ok(answer?.map(wrap)),
        Err(_) => Ok(Status::cancelled("Timeout expired").into_http::<Body>().map(wrap)),
    }
}

/// The body of an answer. Dropping it marks an HTTP/1 connection as waiting for the next request.
struct AnswerBody {
    body: Body,
    _guard: Option<RequestGuard>,
}

impl HttpBody for AnswerBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.get_mut().body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
