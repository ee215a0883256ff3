//! Answers a reducer's request for its segments from many maps. The answer is a stream of pieces, each filled with as
//! many segments as fit. Small segments that follow each other are merged into one, if the request allows it.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use gristmill_engine::knob;
use gristmill_engine::mem::digest::Digest;
use gristmill_engine::scratch::{Mapping as _, Slice};
use gristmill_engine::spill::segment::merged::{Merger, Small};
use gristmill_proto::internal::v1 as wire;
use gristmill_raft::net::BoxStream;
use prost::Message as _;

use super::MapFiles;
use crate::node::env::Env;
use crate::node::rpc::CallError;

/// Maximum number of segments in one request. Even a job with large inputs usually has fewer maps, so one request per
/// worker is enough.
pub(super) const MAX_SEGMENTS: usize = 32_768;
/// A merged segment is built in memory, and ends once the segments in it have this many bytes.
const MERGED_BYTES: usize = 1 << 20;

/// Answers a request for segments. `cluster` and `incarnation` are those of this worker.
pub(in crate::node::worker) fn serve<E: Env>(
    env: E,
    files: Arc<MapFiles>,
    cluster: u64,
    incarnation: u64,
    request: Bytes,
) -> BoxStream<'static, Result<Bytes, CallError>> {
    let request = match checked(request, cluster, incarnation) {
        Ok(request) => request,
        Err(why) => return Box::pin(stream::once(async { Err(CallError::Refused(why)) })),
    };

    // Each piece is read from disk when the receiver is ready for it.
    Box::pin(stream::try_unfold(Pieces::new(files, request), move |mut pieces| {
        let size = env.piece();
        let env = env.clone();
        async move {
            if pieces.is_over() {
                return Ok(None);
            }
            let read_piece = move || {
                let encoded = pieces.next(size).encode_to_vec();
                (encoded.into(), pieces)
            };
            let next = env.blocking(read_piece).await;
            next.map(Some).ok_or_else(|| CallError::Unknown("reading a segment panicked".into()))
        }
    }))
}

fn checked(request: Bytes, cluster: u64, incarnation: u64) -> Result<wire::FetchRequest, String> {
    let request =
        wire::FetchRequest::decode(request).map_err(|e| format!("cannot decode the request for segments: {e}"))?;
    if request.maps.len() > MAX_SEGMENTS {
        return Err(format!("a request can ask for at most {MAX_SEGMENTS} segments"));
    }
    if request.cluster != cluster || request.incarnation != incarnation {
        return Err("the requested segments belong to another worker, or to an earlier registration of this one".into());
    }
    if request.merge && !request.maps.is_sorted_by(|a, b| a.map < b.map) {
        return Err("segments can be merged only if their maps are in ascending order".into());
    }
    Ok(request)
}

/// Mixes the number of segments that an answer has merged so far into a digest. If that number is damaged on its way,
/// the reducer then rejects the following segments, instead of taking them for those of other maps.
pub(super) fn with_count(digest: Digest, merged: usize) -> Digest {
    let mixed = u128::from_le_bytes(digest.0) ^ merged as u128;
    Digest(mixed.to_le_bytes())
}

fn is_small((segment, _): &(Slice, Digest)) -> bool {
    Small::of(segment.bytes()).is_some()
}

/// The pieces of an answer that are not sent yet.
pub(super) struct Pieces {
    files: Arc<MapFiles>,
    request: wire::FetchRequest,
    /// Number of requested segments that were read so far, and how many of them were merged.
    read: usize,
    merged: usize,
    /// The remainder of a segment that did not fit into the previous piece.
    rest: Option<Slice>,
}

impl Pieces {
    pub(super) fn new(files: Arc<MapFiles>, request: wire::FetchRequest) -> Self {
        Self { files, request, read: 0, merged: 0, rest: None }
    }

    pub(super) fn is_over(&self) -> bool {
        self.rest.is_none() && self.read == self.request.maps.len()
    }

    /// The next piece, with up to `size` bytes of segments.
    pub(super) fn next(&mut self, size: usize) -> wire::SegmentPiece {
        let mut parts = Vec::new();
        let mut len = 0;
        let mut lengths = Vec::new();
        let mut digests = Vec::new();
        let mut merged = Vec::new();

        while len < size {
            if let Some(segment) = self.rest.take() {
                let segment_len = segment.bytes().len();
                let fits = segment_len.min(size - len);
                if fits < segment_len {
                    self.rest = segment.part(fits as u64, (segment_len - fits) as u64);
                }
                parts.push((segment, fits));
                len += fits;
                continue;
            }

            let Some(map) = self.request.maps.get(self.read) else { break };
            let found = self.files.segment(self.request.job, *map, self.request.part);
            let merges = self.request.merge && found.as_ref().is_some_and(is_small);
            let merged_segment = if merges { self.merge() } else { None };
            let (found, count) = match merged_segment {
                Some((segment, digest, count)) => (Some((segment, digest)), count),
                None => (found, 0),
            };
            self.read += count.max(1);
            self.merged += count;
            let (segment, digest) = found.unzip();
            lengths.push(segment.as_ref().map_or(0, |segment| segment.bytes().len() as u64));
            let Digest(digest_bytes) = digest.map_or(Digest([0; 16]), |digest| with_count(digest, self.merged));
            digests.extend(digest_bytes);
            if self.request.merge {
                merged.push(count as u32);
            }
            self.rest = segment;
        }

        let mut content = Vec::with_capacity(len);
        for (segment, len) in &parts {
            content.extend_from_slice(&segment.bytes()[..*len]);
        }
        wire::SegmentPiece { content: content.into(), lengths, digests: digests.into(), merged }
    }

    /// Merges the next segments, as long as they are small and intact. Returns the merged segment, its digest, and the
    /// number of segments in it; `None` if there are none. A damaged segment is then sent on its own, so that the
    /// reducer reports only that map.
    fn merge(&self) -> Option<(Slice, Digest, usize)> {
        let wire::FetchRequest { job, part, ref maps, .. } = self.request;
        let mut merger = Merger::default();
        let mut copy = Vec::new();
        let mut count = 0;
        let mut len = 0;

        for map in &maps[self.read..] {
            let Some((segment, digest)) = self.files.segment(job, *map, part).filter(is_small) else { break };
            // Check and merge a copy, because the mapped file could be damaged between two reads.
            segment.bytes().clone_into(&mut copy);
            let Some(small) = Small::of(&copy) else { break };
            if Digest::of(&copy) != digest {
                break;
            }

            merger.push(map.map, small).ok()?;
            count += 1;
            len += copy.len();
            if len >= knob!(MERGED_BYTES, 200, 2000) {
                break;
            }
        }

        if count == 0 {
            return None;
        }

        let bytes = merger.finish().ok()?;
        let digest = Digest::of(&bytes);
        let len = bytes.len() as u64;
        Some((Slice::new(Arc::new(bytes), 0, len)?, digest, count))
    }
}
