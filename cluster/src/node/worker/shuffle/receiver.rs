//! Reassembles segments from the stream of pieces that `serve` sends, and checks each segment against its digest.

use std::collections::VecDeque;

use gristmill_engine::mem::digest::{Digest, Digester};
use gristmill_proto::internal::v1 as wire;

use super::gather::Kept;
use super::serve::with_count;

#[derive(Clone, Copy)]
struct Announced {
    len: u64,
    digest: Digest,
    /// Number of requested segments that were merged into this one, or 0.
    merged: usize,
}

/// Decoder state for the answer to one fetch request.
pub(super) struct Receiver {
    lane: usize,
    /// Offset in the lane at which the current, incomplete segment starts.
    offset: u64,
    requested: usize,
    /// The segments received so far. `None` marks a missing or damaged segment.
    pub(super) segments: Vec<Option<Kept>>,
    /// How many of them were merged.
    merged: usize,
    /// The segments that the sender has announced, but whose bytes have not all arrived yet.
    announced: VecDeque<Announced>,
    /// The running digest of the first announced segment, if it began in an earlier piece.
    begun: Option<Digester>,
}

impl Receiver {
    pub(super) fn new(lane: usize, offset: u64, requested: usize) -> Self {
        Self {
            lane,
            offset,
            requested,
            segments: Vec::with_capacity(requested),
            merged: 0,
            announced: VecDeque::new(),
            begun: None,
        }
    }

    /// Processes the next piece. The caller then appends its content to the lane. Returns `None` if the piece does not
    /// match the request.
    pub(super) fn take(&mut self, piece: &wire::SegmentPiece) -> Option<()> {
        let (digests, leftover) = piece.digests.as_chunks();
        if !leftover.is_empty() {
            return None;
        }

        for (position, (&len, &digest)) in piece.lengths.iter().zip(digests).enumerate() {
            let merged = piece.merged.get(position).map_or(0, |count| *count as usize);
            self.announced.push_back(Announced { len, digest: Digest(digest), merged });
        }

        let mut rest = &piece.content[..];
        let received = self.begun.as_ref().map_or(0, Digester::bytes);
        let announced_bytes = self.announced.iter().try_fold(0, |sum: u64, next| sum.checked_add(next.len))?;
        let expected = announced_bytes - received;
        let maps: usize = self.announced.iter().map(|next| next.merged.max(1)).sum();
        let is_requested = self.segments.len() + maps <= self.requested;
        let is_consistent = digests.len() == piece.lengths.len() && rest.len() as u64 <= expected;
        if !is_consistent || !is_requested {
            return None;
        }

        while let Some(Announced { len, digest, merged }) = self.announced.front().copied() {
            let remaining = len - self.begun.as_ref().map_or(0, Digester::bytes);
            let remaining = usize::try_from(remaining).unwrap_or(usize::MAX);
            let Some((end, after)) = rest.split_at_checked(remaining) else {
                self.begun.get_or_insert_default().update(rest);
                break;
            };
            let found = match self.begun.take() {
                Some(mut begun) => {
                    begun.update(end);
                    begun.finish()
                }
                None => Digest::of(end),
            };
            let kept = Kept::Copied { lane: self.lane, offset: self.offset, len };
            self.merged += merged;
            let is_intact = len > 0 && with_count(found, self.merged) == digest;
            self.segments.push(is_intact.then_some(kept));
            for _ in 1..merged {
                self.segments.push(is_intact.then_some(Kept::Merged));
            }
            self.announced.pop_front();
            self.offset += len;
            rest = after;
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::sync::Arc;

    use gristmill_engine::scratch::{Memory, Scratch as _};
    use gristmill_engine::spill::segment::merged::{Merger, Small};
    use proptest::prelude::*;
    use prost::Message as _;

    use super::super::MapFiles;
    use super::super::gather::requests;
    use super::super::map_files::tests::{finished, write};
    use super::super::serve::Pieces;
    use super::*;
    use crate::node::worker::attempt_table::Source;

    /// A worker's answer to a request for part 0 of the first `maps` maps.
    fn pieces(scratch: &Memory, maps: usize, size: usize, merge: bool) -> Vec<wire::SegmentPiece> {
        let maps = (0..maps as u32).map(finished).collect();
        let request = wire::FetchRequest { job: 7, maps, merge, ..Default::default() };
        let mut pieces = Pieces::new(Arc::new(MapFiles::new(Arc::new(scratch.clone()))), request);
        std::iter::from_fn(|| (!pieces.is_over()).then(|| pieces.next(size))).collect()
    }

    /// The segments that a receiver accepts. That of a map inside a merged segment is empty.
    fn received(pieces: &[wire::SegmentPiece], maps: usize) -> Vec<Option<Vec<u8>>> {
        let (mut receiver, mut lane) = (Receiver::new(0, 3, maps), vec![0; 3]);
        pieces.iter().take_while(|piece| receiver.take(piece).is_some()).for_each(|piece| lane.extend(&piece.content));
        let bytes = |kept| match kept {
            Kept::Copied { offset, len, .. } => lane[offset as usize..][..len as usize].to_vec(),
            Kept::Merged => Vec::new(),
            Kept::InPlace(_) => unreachable!(),
        };
        receiver.segments.into_iter().map(|kept| kept.map(bytes)).collect()
    }

    /// What `received` returns for these segments if each series of small ones is merged.
    fn merged(mut segments: Vec<Option<Vec<u8>>>) -> Vec<Option<Vec<u8>>> {
        let is_small = |segment: &Option<Vec<u8>>| segment.as_deref().and_then(Small::of).is_some();
        let mut first = 0;
        for series in segments.chunk_by_mut(|a, b| is_small(a) && is_small(b)) {
            if is_small(&series[0]) {
                let mut merger = Merger::default();
                for (map, segment) in (first..).zip(series.iter_mut().flatten()) {
                    merger.push(map, Small::of(&std::mem::take(segment)).unwrap()).unwrap();
                }
                series[0] = merger.finish().ok();
            }
            first += series.len() as u32;
        }
        segments
    }

    #[test]
    fn thousands_of_small_segments_take_one_request_and_travel_as_one() {
        let scratch = Memory::default();
        let len: usize = (0..5000).map(|map| write(&scratch, map, &[10])[0].len()).sum();
        let source = Arc::new(Source { address: "w".into(), incarnation: 1 });
        assert_eq!(requests(vec![(source, (0..5000).map(finished).collect())], 0).len(), 1);
        assert_eq!(pieces(&scratch, 5000, 1 << 20, false).len(), 1);
        let [piece] = &pieces(&scratch, 5000, 1 << 20, true)[..] else { panic!("several pieces") };
        assert_eq!(piece.merged, [5000]);
        assert!(piece.encoded_len() < len / 3, "{} of {len} bytes", piece.encoded_len());
    }

    #[test]
    fn a_damaged_segment_is_not_merged_and_only_its_map_is_missing() {
        let scratch = Memory::default();
        let mut want = Vec::from_iter((0..5).map(|map| write(&scratch, map, &[10]).pop()));
        let name = scratch.list("").unwrap().remove(2).0;
        let mut bytes = scratch.map(&name).unwrap().bytes().to_vec();
        bytes[25] ^= 1;
        scratch.create(&name).unwrap().write_all(&bytes).unwrap();
        want[2] = None;
        assert_eq!(received(&pieces(&scratch, 5, 100, true), 5), merged(want));
    }

    proptest! {
        #[test]
        fn a_reducer_accepts_exactly_the_segments_that_arrive_whole(
            values in prop::collection::vec(prop::option::of(prop_oneof![3 => 0usize..300, 1 => Just(5000)]), 1..8),
            size in 1usize..600, merge: bool,
            (number, byte) in any::<(prop::sample::Index, prop::sample::Index)>(),
        ) {
            let scratch = Memory::default();
            let segment = |(map, len): (u32, &Option<usize>)| len.map(|len| write(&scratch, map, &[len]).remove(0));
            let want = Vec::from_iter((0..).zip(&values).map(segment));
            let want = if merge { merged(want) } else { want };
            let mut pieces = pieces(&scratch, values.len(), size, merge);
            prop_assert!(pieces.iter().all(|piece| piece.content.len() <= size));
            prop_assert_eq!(&received(&pieces, values.len()), &want);
            let number = number.index(pieces.len());
            let mut bytes = pieces[number].encode_to_vec();
            *byte.get_mut(&mut bytes) ^= 1;
            pieces[number] = wire::SegmentPiece::decode(&bytes[..]).unwrap_or_default();
            for (got, want) in received(&pieces, values.len()).iter().zip(&want) {
                prop_assert!(got.is_none() || got == want || pieces[number].lengths.is_empty());
            }
        }
    }
}
