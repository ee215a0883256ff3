//! The stream that the HTTP server reads from. It replays the bytes that were read to detect the HTTP version, then
//! continues with the connection.
//!
//! On HTTP/1, the stream also enforces the timeout for each request's head.

use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::net::wire::Stream;

/// The first bytes of an HTTP/2 connection.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Reads the HTTP/2 preface, or enough bytes to see that the client speaks another protocol.
///
/// # Errors
/// The connection fails, or ends before enough bytes have arrived.
pub(super) async fn read_prefix(stream: &mut Stream) -> io::Result<Bytes> {
    let mut bytes = [0; PREFACE.len()];
    let mut into = ReadBuf::new(&mut bytes);
    loop {
        let filled_before = into.filled().len();
        poll_fn(|cx| Pin::new(&mut *stream).poll_read(cx, &mut into)).await?;
        let received = into.filled();
        if received.len() == filled_before {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        if received.len() == PREFACE.len() || !PREFACE.starts_with(received) {
            return Ok(Bytes::copy_from_slice(received));
        }
    }
}

/// State of an HTTP/1 connection. The counter is even while the connection waits for a request, and odd while it
/// handles one.
#[derive(Debug, Default)]
pub(super) struct Turn(AtomicU64);

impl Turn {
    /// Marks the connection as handling a request, until the returned guard is dropped. Called when a request's head is
    /// complete.
    pub(super) fn begin_request(self: &Arc<Self>) -> RequestGuard {
        self.0.fetch_add(1, Relaxed);
        RequestGuard(self.clone())
    }

    /// The counter's value if the connection is waiting for a request, otherwise `None`.
    fn awaited(&self) -> Option<u64> {
        let turn = self.0.load(Relaxed);
        if turn.is_multiple_of(2) { Some(turn) } else { None }
    }
}

/// Guard that exists while a request is being answered.
#[derive(Debug)]
pub(super) struct RequestGuard(Arc<Turn>);

impl Drop for RequestGuard {
    fn drop(&mut self) {
        let Turn(counter) = &*self.0;
        counter.fetch_add(1, Relaxed);
    }
}

/// Enforces the timeout for the head of each request.
#[derive(Debug)]
pub(super) struct HeadTimeout {
    turn: Arc<Turn>,
    within: Duration,
    /// The `Turn` value that the running timeout belongs to, and its timer.
    deadline: Option<(u64, Pin<Box<Sleep>>)>,
}

impl HeadTimeout {
    /// The first head must be complete by `first_deadline`. Each later head must be complete no later than `within`
    /// after its first byte.
    pub(super) fn new(turn: Arc<Turn>, first_deadline: Instant, within: Duration) -> Self {
        let first_turn = 0;
        let timer = Box::pin(sleep_until(first_deadline));
        Self { turn, within, deadline: Some((first_turn, timer)) }
    }

    /// Whether the time limit has expired. `received_data` says whether data has just arrived.
    fn poll_expired(&mut self, cx: &mut Context<'_>, received_data: bool) -> bool {
        let awaited = self.turn.awaited();
        if let Some((request_turn, _)) = &self.deadline
            && Some(*request_turn) != awaited
        {
            self.deadline = None;
        }
        let Some(request_turn) = awaited else { return false };
        if received_data && self.deadline.is_none() {
            let timer = Box::pin(sleep_until(Instant::now() + self.within));
            self.deadline = Some((request_turn, timer));
        }
        let Some((_, timer)) = &mut self.deadline else { return false };
        timer.as_mut().poll(cx).is_ready()
    }
}

/// A connection whose first bytes were already read to detect the protocol.
#[derive(Debug)]
pub(super) struct PeekedStream {
    /// Bytes that were read to detect the protocol and that HTTP has not consumed yet.
    prefix: Bytes,
    stream: Stream,
    head_timeout: Option<HeadTimeout>,
}

impl PeekedStream {
    pub(super) fn new(prefix: Bytes, stream: Stream, head_timeout: Option<HeadTimeout>) -> Self {
        Self { prefix, stream, head_timeout }
    }
}

impl AsyncRead for PeekedStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let filled_before = into.filled().len();
        let read = if this.prefix.is_empty() {
            Pin::new(&mut this.stream).poll_read(cx, into)
        } else {
            let n = this.prefix.len().min(into.remaining());
            into.put_slice(&this.prefix[..n]);
            this.prefix.advance(n);
            Poll::Ready(Ok(()))
        };

        let received_data = into.filled().len() > filled_before;
        if let Some(head_timeout) = &mut this.head_timeout {
            let has_expired = head_timeout.poll_expired(cx, received_data);
            if has_expired {
                return Poll::Ready(Err(ErrorKind::TimedOut.into()));
            }
        }

        ready!(read)?;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PeekedStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(cx, from)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        from: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write_vectored(cx, from)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
