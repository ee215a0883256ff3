//! The gRPC service through which other nodes send messages to this node's replicated log.
//!
//! Snapshots arrive as streams, all other messages as single calls.

use std::sync::Arc;
use std::time::Duration;

use gristmill_proto::internal::v1::Frame;
use gristmill_proto::internal::v1::peer_server::{Peer, PeerServer};
use gristmill_raft::net::Service;
use tokio_stream::StreamExt as _;
use tokio_stream::adapters::Fuse;
use tonic::{Request, Response, Status, Streaming};

use super::grpc_status;
use super::transport::MAX_FRAME_BYTES;

/// A snapshot stream that delivers no data for this long is ended. Its sender may be frozen, and would block other
/// nodes that want to send one.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The replicated log as a gRPC service.
pub(crate) struct Peers {
    node: Arc<dyn Service>,
}

/// Creates the service for a node.
pub(crate) fn service(node: impl Service) -> PeerServer<Peers> {
    let service = PeerServer::new(Peers { node: Arc::new(node) });
    service.max_decoding_message_size(MAX_FRAME_BYTES).max_encoding_message_size(MAX_FRAME_BYTES)
}

impl Peer for Peers {
    async fn call(&self, request: Request<Frame>) -> Result<Response<Frame>, Status> {
        let answer = self.node.handle(request.into_inner().content).await;
        answer.map(|content| Response::new(Frame { content })).map_err(grpc_status::status)
    }

    async fn stream(&self, request: Request<Streaming<Frame>>) -> Result<Response<Frame>, Status> {
        // An interrupted stream simply ends here. The node notices that the data is incomplete.
        let frames: Fuse<Streaming<Frame>> = request.into_inner().fuse();
        let chunks = frames.timeout(STALL_TIMEOUT).map_while(|in_time| {
            let received = in_time.ok()?;
            let frame = received.ok()?;
            Some(frame.content)
        });
        let answer = self.node.receive(Box::pin(chunks)).await;
        answer.map(|content| Response::new(Frame { content })).map_err(grpc_status::status)
    }
}
