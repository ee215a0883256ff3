//! The index of a map task's segments in the store: the position of each part's segment.
//!
//! The index contains a digest of itself. Without it, a damaged index that has lost an entry would go unnoticed: each
//! later part would read the next part's segment, and that segment's digest would match.

use gristmill_proto::internal::v1 as wire;
use prost::Message as _;

use crate::control::ids;

/// Length of the encoded digest, which is the last field, in bytes: tag, length and 16 bytes of content.
const DIGEST_FIELD: usize = 18;

/// Encodes an index with its digest.
pub(crate) fn encode(index: &wire::SegmentIndex) -> Vec<u8> {
    let mut bytes = index.encode_to_vec();
    let digest = bytes::Bytes::copy_from_slice(&ids::digest(&[&bytes]));
    // Two concatenated messages decode as one message with the fields of both.
    bytes.extend(wire::SegmentIndex { digest, ..Default::default() }.encode_to_vec());
    bytes
}

/// Decodes a stored index; `None` if it is damaged. Indexes written by earlier releases have no digest, and are
/// accepted.
pub(crate) fn decode(bytes: &[u8]) -> Option<wire::SegmentIndex> {
    let index = wire::SegmentIndex::decode(bytes).ok()?;
    let rest = &bytes[..bytes.len().saturating_sub(DIGEST_FIELD)];
    let is_intact = index.digest.is_empty() || index.digest == ids::digest(&[rest])[..];
    if is_intact { Some(index) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flipped_bit_never_changes_a_slot() {
        let slot = |n: u64| {
            let digest = bytes::Bytes::copy_from_slice(&ids::digest(&[&n.to_le_bytes()]));
            wire::SegmentSlot { offset: n * 100, length: 100, records: n, digest }
        };
        let index = wire::SegmentIndex { slots: (0..3).map(slot).collect(), bad_records: 2, ..Default::default() };
        let stored = encode(&index);
        assert_eq!(decode(&stored).unwrap().slots, index.slots);
        for bit in 0..stored.len() * 8 {
            let mut damaged = stored.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let read = decode(&damaged);
            assert!(read.is_none_or(|read| (read.slots, read.bad_records) == (index.slots.clone(), 2)), "bit {bit}");
        }
        assert_eq!(decode(&index.encode_to_vec()), Some(index), "an index without a digest is accepted");
    }
}
