//! The format of an entry in the database.
//!
//! A frame is `length u32 | term u64 | index u64 | previous frame's hash [16] | CRC32C u32 | payload`, big-endian. The
//! CRC covers everything except itself. A frame's hash is the first 16 bytes of its SHA-256, so that a missing or
//! additional frame breaks the chain. The database stores a frame in chunks of 4 KiB under `'l' | index u64 | chunk
//! u16`.

use bytes::Bytes;
use sha2::{Digest, Sha256};

use crate::disk::{Batch, MAX_VALUE_BYTES};
use crate::types::LogId;

/// Largest payload of an entry, in bytes.
pub(crate) const MAX_PAYLOAD_BYTES: usize = (1 << 20) + 1;

/// Bytes of a frame before its payload.
pub(crate) const HEADER_BYTES: usize = 40;
/// Offset of the term in the header.
const TERM_AT: usize = 4;
/// Offset of the index in the header.
const INDEX_AT: usize = 12;
/// Offset of the previous frame's hash in the header.
const PREVIOUS_AT: usize = 20;
/// Offset of the CRC in the header.
const CRC_AT: usize = 36;

/// Identifies a frame and all frames before it.
pub(crate) type Hash = [u8; 16];

/// Value of the "previous hash" field when a frame has no predecessor: at the start of a log, and after a snapshot that
/// ended beyond the log's last entry.
pub(crate) const NO_HASH: Hash = [0; 16];

/// The log id and hash of a frame, which together identify its position in the hash chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Tip {
    pub(crate) id: LogId,
    pub(crate) hash: Hash,
}

/// A decoded frame.
#[derive(Debug, Clone)]
pub(crate) struct Frame {
    pub(crate) tip: Tip,
    pub(crate) previous: Hash,
    pub(crate) payload: Bytes,
}

/// Why a frame is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Damage {
    #[error("a frame of {0} bytes, which is shorter than its header of {HEADER_BYTES} bytes")]
    Short(usize),
    #[error("a payload of {found} bytes instead of {expected}")]
    Length { expected: usize, found: usize },
    #[error("a payload with checksum {found:08x} instead of {expected:08x}")]
    Checksum { expected: u32, found: u32 },
}

/// Encodes an entry as a frame.
pub(crate) fn encode(id: &LogId, previous: &Hash, payload: &[u8]) -> (Vec<u8>, Tip) {
    let length = u32::try_from(payload.len()).unwrap_or(u32::MAX);
    let mut frame = Vec::with_capacity(HEADER_BYTES + payload.len());
    frame.extend_from_slice(&length.to_be_bytes());
    frame.extend_from_slice(&id.committed_leader_id().term.to_be_bytes());
    frame.extend_from_slice(&id.index().to_be_bytes());
    frame.extend_from_slice(previous);
    let crc = crc32c::crc32c_append(crc32c::crc32c(&frame), payload);
    frame.extend_from_slice(&crc.to_be_bytes());
    frame.extend_from_slice(payload);
    let hash = hash(&frame);
    (frame, Tip { id: *id, hash })
}

/// Checks and decodes a frame.
pub(crate) fn decode(frame: Vec<u8>) -> Result<Frame, Damage> {
    let too_short = || Damage::Short(frame.len());
    let length = number(&frame, 0, size_of::<u32>()).ok_or_else(too_short)?;
    let term = number(&frame, TERM_AT, size_of::<u64>()).ok_or_else(too_short)?;
    let index = number(&frame, INDEX_AT, size_of::<u64>()).ok_or_else(too_short)?;
    let previous = frame.get(PREVIOUS_AT..CRC_AT).ok_or_else(too_short)?;
    let previous: Hash = previous.try_into().unwrap_or(NO_HASH);
    let expected = number(&frame, CRC_AT, size_of::<u32>()).ok_or_else(too_short)?;

    let found = frame.len() - HEADER_BYTES;
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    if found != length {
        return Err(Damage::Length { expected: length, found });
    }

    let header_crc = crc32c::crc32c(&frame[..CRC_AT]);
    let crc = crc32c::crc32c_append(header_crc, &frame[HEADER_BYTES..]);
    if u64::from(crc) != expected {
        return Err(Damage::Checksum { expected: u32::try_from(expected).unwrap_or(0), found: crc });
    }

    let tip = Tip { id: LogId::new_term_index(term, index), hash: hash(&frame) };
    let payload = Bytes::from(frame).slice(HEADER_BYTES..);
    Ok(Frame { tip, previous, payload })
}

/// Reads a big-endian number of `length` bytes.
fn number(bytes: &[u8], offset: usize, length: usize) -> Option<u64> {
    let bytes = bytes.get(offset..offset + length)?;
    Some(bytes.iter().fold(0, |n, byte| (n << 8) | u64::from(*byte)))
}

fn hash(frame: &[u8]) -> Hash {
    let digest = Sha256::digest(frame);
    let mut hash = NO_HASH;
    hash.copy_from_slice(&digest[..16]);
    hash
}

/// The key of a chunk of the entry at `index`.
pub(crate) fn key(index: u64, chunk: u16) -> [u8; 11] {
    let mut key = [b'l'; 11];
    key[1..9].copy_from_slice(&index.to_be_bytes());
    key[9..].copy_from_slice(&chunk.to_be_bytes());
    key
}

/// The smallest key that sorts after `key`.
pub(crate) fn key_after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Exclusive upper bound for range scans: sorts after the keys of all entries.
pub(crate) const END_OF_KEYS: &[u8] = b"m";

/// The index and chunk number of a key, or `None` if the key does not belong to an entry.
pub(crate) fn parse_key(key: &[u8]) -> Option<(u64, u16)> {
    if key.len() != 11 || key[0] != b'l' {
        return None;
    }
    let index = number(key, 1, size_of::<u64>())?;
    let chunk = u16::from_be_bytes([key[9], key[10]]);
    Some((index, chunk))
}

/// Puts a frame into `batch`, in chunks.
pub(crate) fn put(batch: &mut Batch, index: u64, frame: &[u8]) {
    for (chunk, bytes) in (0_u16..).zip(frame.chunks(MAX_VALUE_BYTES)) {
        batch.put(key(index, chunk), bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decoded_frame_equals_the_encoded_one() {
        let id = LogId::new_term_index(7, 11);
        for length in [0, 1, 5000] {
            let payload = vec![3; length];
            let (bytes, tip) = encode(&id, &[9; 16], &payload);
            let frame = decode(bytes).unwrap();
            assert_eq!((frame.tip, frame.previous, &frame.payload[..]), (tip, [9; 16], &payload[..]));
        }
    }

    #[test]
    fn every_flipped_bit_and_every_truncation_is_detected() {
        let (bytes, _) = encode(&LogId::new_term_index(7, 11), &[9; 16], b"payload");
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(bad).is_err(), "bit {bit}");
        }
        for length in 0..bytes.len() {
            assert!(decode(bytes[..length].to_vec()).is_err(), "{length} bytes");
        }
    }

    /// The format must not change, because old databases contain these bytes. CRC and hash were computed by another
    /// program.
    #[test]
    fn the_format_does_not_change() {
        let (bytes, tip) = encode(&LogId::new_term_index(1, 2), &NO_HASH, &[0]);
        let zeros = "0".repeat(32);
        assert_eq!(hex::encode(&bytes[..36]), format!("0000000100000000000000010000000000000002{zeros}"));
        assert_eq!(hex::encode(&bytes[36..]), "2de7efa300");
        assert_eq!(hex::encode(tip.hash), "f9084365c26605f0fc8f401f9208f0cd");
        assert_eq!(hex::encode(key(258, 3)), "6c00000000000001020003");
        assert_eq!(parse_key(&key(258, 3)), Some((258, 3)));
    }
}
