//! Carries the replicated log's messages to other nodes over gRPC.
//!
//! Snapshots are sent as streams over a separate connection.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use gristmill_proto::internal::v1::Frame;
use gristmill_proto::internal::v1::peer_client::PeerClient;
use gristmill_raft::net::{BoxStream, Error, MAX_MESSAGE_BYTES, Net, Peer};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::Stream;
use tonic::Request;
use tonic::transport::Channel;

use super::channels::{Channels, Lane};
use super::{address, grpc_status};

/// Maximum bytes of an encoded frame: its content, plus the tag and length of its only field.
pub(crate) const MAX_FRAME_BYTES: usize = MAX_MESSAGE_BYTES + 16;

/// Slowest rate, in bytes per second, at which a receiver is expected to store and load a snapshot. It sets the timeout
/// for the response. A dead receiver is detected separately, by pings.
const SLOWEST_BYTES_A_SECOND: u64 = 4 << 20;

/// Sends messages to other nodes over gRPC.
#[derive(Clone)]
pub(crate) struct Transport {
    channels: Channels,
}

impl Transport {
    /// Creates a transport over these connections.
    pub(crate) fn new(channels: Channels) -> Self {
        Self { channels }
    }

    fn client(&self, to: &Peer, lane: Lane) -> Result<PeerClient<Channel>, Error> {
        let refused = |e: address::Error| Error::NotSent(e.to_string());
        let channel = self.channels.to(&to.address, lane).map_err(refused)?;
        let client = PeerClient::new(channel);
        Ok(client.max_decoding_message_size(MAX_FRAME_BYTES).max_encoding_message_size(MAX_FRAME_BYTES))
    }
}

/// Stream of frames that signals on `progress` each time the connection takes a chunk. It is a named type because type
/// inference fails for the equivalent anonymous stream.
struct Frames {
    chunks: BoxStream<'static, Bytes>,
    progress: mpsc::Sender<()>,
    bytes: Arc<AtomicU64>,
}

impl Stream for Frames {
    type Item = Frame;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Frame>> {
        let chunk = ready!(self.chunks.as_mut().poll_next(context));
        Poll::Ready(chunk.map(|content| {
            self.bytes.fetch_add(content.len() as u64, Ordering::Relaxed);
            // Ignore a full channel: one pending signal is enough.
            let _ = self.progress.try_send(());
            Frame { content }
        }))
    }
}

impl Net for Transport {
    fn call(
        &self,
        to: &Peer,
        request: Bytes,
        within: Duration,
    ) -> impl Future<Output = Result<Bytes, Error>> + Send + 'static + use<> {
        let client = self.client(to, Lane::Calls);
        let channels = self.channels.clone();
        async move {
            let mut client = client?;
            if request.len() > MAX_MESSAGE_BYTES {
                return Err(Error::NotSent(format!("the message is too large: {} bytes", request.len())));
            }

            let request = grpc_status::request(Frame { content: request }, within);
            let call = channels.routed(request, |request| client.call(request));
            let frame = grpc_status::within(within, call).await?;
            Ok(frame.content)
        }
    }

    fn stream(
        &self,
        to: &Peer,
        chunks: BoxStream<'static, Bytes>,
        stall: Duration,
    ) -> impl Future<Output = Result<Bytes, Error>> + Send + 'static + use<> {
        let client = self.client(to, Lane::Bulk);
        async move {
            let mut client = client?;
            let (progress, mut progress_signals) = mpsc::channel(1);
            let bytes = Arc::new(AtomicU64::new(0));
            let answer = client.stream(Request::new(Frames { chunks, progress, bytes: bytes.clone() }));
            tokio::pin!(answer);

            loop {
                tokio::select! {
                    answer = &mut answer => {
                        let content = answer.map(|frame| frame.into_inner().content);
                        return content.map_err(|status| grpc_status::outcome(&status));
                    }
                    signal = timeout(stall, progress_signals.recv()) => match signal {
                        Ok(Some(())) => {}
                        // All chunks have been sent. Wait for the response below.
                        Ok(None) => break,
                        Err(_) => return Err(Error::Unknown(format!("the receiver accepted no data for {stall:?}"))),
                    },
                }
            }

            let sent = bytes.load(Ordering::Relaxed);
            let within = stall + Duration::from_secs(1 + sent / SLOWEST_BYTES_A_SECOND);
            let frame = grpc_status::within(within, answer).await?;
            Ok(frame.content)
        }
    }
}
