//! Reassembles segments from the stream of pieces that `serve` sends, and checks each segment against its digest.

use std::collections::VecDeque;

use gristmill_engine::mem::digest::{Digest, Digester};
use gristmill_proto::internal::v1 as wire;

use super::gather::Kept;

/// Decoder state for the answer to one fetch request.
pub(super) struct Receiver {
    lane: usize,
    /// Offset in the lane at which the current, incomplete segment starts.
    offset: u64,
    requested: usize,
    /// The segments received so far. `None` marks a missing or damaged segment.
    pub(super) segments: Vec<Option<Kept>>,
    /// Length and digest of each segment that the sender has announced, but whose bytes have not all arrived yet.
    announced: VecDeque<(u64, Digest)>,
    /// The running digest of the first announced segment, if it began in an earlier piece.
    begun: Option<Digester>,
}

impl Receiver {
    pub(super) fn new(lane: usize, offset: u64, requested: usize) -> Self {
        let (announced, begun) = Default::default();
        Self { lane, offset, requested, segments: Vec::with_capacity(requested), announced, begun }
    }

    /// Processes the next piece. The caller then appends its content to the lane. Returns `None` if the piece does not
    /// match the request.
    pub(super) fn take(&mut self, piece: &wire::SegmentPiece) -> Option<()> {
        let (digests, []) = piece.digests.as_chunks() else { return None };
        self.announced.extend(piece.lengths.iter().copied().zip(digests.iter().copied().map(Digest)));
        let mut rest = &piece.content[..];
        let had = self.begun.as_ref().map_or(0, Digester::bytes);
        let expected = self.announced.iter().try_fold(0, |sum: u64, (len, _)| sum.checked_add(*len))? - had;
        let is_requested = self.segments.len() + self.announced.len() <= self.requested;
        if digests.len() != piece.lengths.len() || rest.len() as u64 > expected || !is_requested {
            return None;
        }
        while let Some((len, digest)) = self.announced.front().copied() {
            let left = len - self.begun.as_ref().map_or(0, Digester::bytes);
            let Some((end, after)) = rest.split_at_checked(usize::try_from(left).unwrap_or(usize::MAX)) else {
                self.begun.get_or_insert_default().update(rest);
                break;
            };
            let found = self.begun.take().map_or_else(
                || Digest::of(end),
                |mut begun| {
                    begun.update(end);
                    begun.finish()
                },
            );
            let kept = Kept::Copied { lane: self.lane, offset: self.offset, len };
            self.segments.push((len > 0 && found == digest).then_some(kept));
            self.announced.pop_front();
            (self.offset, rest) = (self.offset + len, after);
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use gristmill_engine::scratch::Memory;
    use proptest::prelude::*;
    use prost::Message as _;

    use super::super::MapFiles;
    use super::super::gather::requests;
    use super::super::map_files::tests::{finished, write};
    use super::super::serve::Pieces;
    use super::*;
    use crate::node::worker::attempt_table::Source;

    /// A worker's answer to a request for part 0 of the first `maps` maps.
    fn pieces(scratch: Memory, maps: usize, size: usize) -> Vec<wire::SegmentPiece> {
        let request =
            wire::FetchRequest { job: 7, maps: (0..maps as u32).map(finished).collect(), ..Default::default() };
        let mut pieces = Pieces::new(Arc::new(MapFiles::new(Arc::new(scratch))), request);
        std::iter::from_fn(|| (!pieces.is_over()).then(|| pieces.next(size))).collect()
    }

    /// The segments that a receiver accepts.
    fn received(pieces: &[wire::SegmentPiece], maps: usize) -> Vec<Option<Vec<u8>>> {
        let (mut receiver, mut lane) = (Receiver::new(0, 3, maps), vec![0; 3]);
        pieces.iter().take_while(|piece| receiver.take(piece).is_some()).for_each(|piece| lane.extend(&piece.content));
        let bytes = |kept| match kept {
            Kept::Copied { offset, len, .. } => lane[offset as usize..][..len as usize].to_vec(),
            Kept::InPlace(_) => unreachable!(),
        };
        receiver.segments.into_iter().map(|kept| kept.map(bytes)).collect()
    }

    #[test]
    fn thousands_of_small_segments_take_one_request_and_one_piece() {
        let scratch = Memory::default();
        (0..5000).for_each(|map| drop(write(&scratch, map, &[10])));
        let source = Arc::new(Source { address: "w".into(), incarnation: 1 });
        assert_eq!(requests(vec![(source, (0..5000).map(finished).collect())], 0).len(), 1);
        assert_eq!(pieces(scratch, 5000, 1 << 20).len(), 1);
    }

    proptest! {
        #[test]
        fn a_reducer_accepts_exactly_the_segments_that_arrive_whole(
            values in prop::collection::vec(prop::option::of(0usize..300), 1..8), size in 1usize..600,
            (number, byte) in any::<(prop::sample::Index, prop::sample::Index)>(),
        ) {
            let scratch = Memory::default();
            let segment = |(map, len): (u32, &Option<usize>)| len.map(|len| write(&scratch, map, &[len]).remove(0));
            let want = Vec::from_iter((0..).zip(&values).map(segment));
            let mut pieces = pieces(scratch, values.len(), size);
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
