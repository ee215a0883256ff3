//! Answers a reducer's request for its segments from many maps. The answer is a stream of pieces, each filled with as
//! many segments as fit.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use gristmill_engine::scratch::{Mapping as _, Slice};
use gristmill_proto::internal::v1 as wire;
use gristmill_raft::net::BoxStream;
use prost::Message as _;

use super::MapFiles;
use crate::node::env::Env;
use crate::node::rpc::CallError;

/// Maximum number of segments in one request. Even a job with large inputs usually has fewer maps, so one request per
/// worker is enough.
pub(super) const MAX_SEGMENTS: usize = 32_768;

/// Answers a request for segments. `registration` is the worker's cluster and incarnation.
pub(in crate::node::worker) fn serve<E: Env>(
    env: E,
    files: Arc<MapFiles>,
    registration: (u64, u64),
    request: Bytes,
) -> BoxStream<'static, Result<Bytes, CallError>> {
    let request = match checked(request, registration) {
        Ok(request) => request,
        Err(why) => return Box::pin(stream::once(async { Err(CallError::Refused(why)) })),
    };
    // Each piece is read from disk when the receiver is ready for it.
    Box::pin(stream::try_unfold(Pieces::new(files, request), move |mut pieces| {
        let (env, size) = (env.clone(), env.piece());
        async move {
            if pieces.is_over() {
                return Ok(None);
            }
            let next = env.blocking(move || (pieces.next(size).encode_to_vec().into(), pieces)).await;
            next.map(Some).ok_or_else(|| CallError::Unknown("reading a segment panicked".into()))
        }
    }))
}

fn checked(request: Bytes, registration: (u64, u64)) -> Result<wire::FetchRequest, String> {
    match wire::FetchRequest::decode(request).map_err(|e| format!("cannot decode the request for segments: {e}"))? {
        request if request.maps.len() > MAX_SEGMENTS => {
            Err(format!("a request can ask for at most {MAX_SEGMENTS} segments"))
        }
        request if (request.cluster, request.incarnation) != registration => {
            Err("the requested segments belong to another worker, or to an earlier registration of this one".into())
        }
        request => Ok(request),
    }
}

/// The pieces of an answer that are not sent yet.
pub(super) struct Pieces {
    files: Arc<MapFiles>,
    job: u64,
    part: u32,
    maps: std::vec::IntoIter<wire::FinishedMap>,
    /// The remainder of a segment that did not fit into the previous piece.
    rest: Option<Slice>,
}

impl Pieces {
    pub(super) fn new(files: Arc<MapFiles>, wire::FetchRequest { job, part, maps, .. }: wire::FetchRequest) -> Self {
        Self { files, job, part, maps: maps.into_iter(), rest: None }
    }

    pub(super) fn is_over(&self) -> bool {
        self.rest.is_none() && self.maps.len() == 0
    }

    /// The next piece, with up to `size` bytes of segments.
    pub(super) fn next(&mut self, size: usize) -> wire::SegmentPiece {
        let (mut parts, mut lengths, mut digests, mut len) = (Vec::new(), Vec::new(), Vec::new(), 0);
        while len < size {
            if let Some(segment) = self.rest.take() {
                let (all, fits) = (segment.bytes().len(), segment.bytes().len().min(size - len));
                self.rest = segment.part(fits as u64, (all - fits) as u64).filter(|_| fits < all);
                parts.push((segment, fits));
                len += fits;
                continue;
            }
            let Some(map) = self.maps.next() else { break };
            let (segment, digest) = self.files.segment(self.job, map, self.part).unzip();
            lengths.push(segment.as_ref().map_or(0, |segment| segment.bytes().len() as u64));
            digests.extend(digest.map_or([0; 16], |digest| digest.0));
            self.rest = segment;
        }
        let mut content = Vec::with_capacity(len);
        parts.iter().for_each(|(segment, len)| content.extend_from_slice(&segment.bytes()[..*len]));
        wire::SegmentPiece { content: content.into(), lengths, digests: digests.into() }
    }
}
