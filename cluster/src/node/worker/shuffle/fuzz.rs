//! The fuzz target of the shuffle. It covers three formats: map output files, workers' answers to fetches, and segment
//! indexes in the store.

use std::io::Write as _;
use std::sync::Arc;

use gristmill_engine::mem::digest::Digest;
use gristmill_engine::scratch::{Mapping as _, Memory, Scratch as _};
use gristmill_engine::task::SegmentEntry;
use gristmill_proto::internal::v1 as wire;
use prost::Message as _;

use super::gather::Kept;
use super::receiver::Receiver;
use super::serve::Pieces;
use super::{MapFiles, append_index};
use crate::node::{index, paths};

/// Runs one fuzz case. The first byte of `data` sets the piece size, and the second selects a byte to corrupt. The rest
/// is decoded as each of the three formats.
///
/// # Panics
/// If a decoder panics, or accepts a segment that differs from the one that was written.
pub fn run(data: &[u8]) {
    let [size, at, bytes @ ..] = data else { return };
    let size = usize::from(*size) + 1;
    drop(index::decode(bytes));
    let mut rest = bytes;
    received(std::iter::from_fn(|| wire::SegmentPiece::decode_length_delimited(&mut rest).ok()));
    served(bytes, 0, size, false);
    served(bytes, 0, size, true);
    let (mut file, segments) = map_file(bytes);
    for (part, want) in (0..).zip(&segments) {
        assert_eq!(served(&file, part, size, false).as_ref(), Some(want));
    }

    if let Some(at) = file.len().checked_sub(usize::from(*at) + 1) {
        file[at] ^= 1 << (size % 8);
        for (part, want) in (0..).zip(&segments) {
            assert!(served(&file, part, size, false).is_none_or(|got| got == *want));
        }
    }
}

/// Builds a map output file whose segments are the first four lines of `text`. Returns the file and the segments.
fn map_file(text: &[u8]) -> (Vec<u8>, Vec<Vec<u8>>) {
    let segments = Vec::from_iter(text.split_inclusive(|byte| *byte == b'\n').take(4).map(<[u8]>::to_vec));
    let mut entries = Vec::new();
    let mut offset = 0;
    for segment in &segments {
        entries.push(SegmentEntry { offset, len: segment.len() as u64, records: 0, digest: Digest::of(segment) });
        offset += segment.len() as u64;
    }

    let (scratch, name) = scratch_with(&segments.concat());
    append_index(&scratch, &name, &entries).expect("memory does not fail");
    (scratch.map(&name).expect("the file exists").bytes().to_vec(), segments)
}

/// An in-memory disk that contains this map output file, and the file's name.
fn scratch_with(file: &[u8]) -> (Memory, String) {
    let scratch = Memory::default();
    let name = paths::segments(&paths::map(0, 0, None));
    scratch.create(&name).expect("memory does not fail").write_all(file).expect("memory does not fail");
    (scratch, name)
}

/// The segment that a reducer gets from a worker with this file.
fn served(file: &[u8], part: u32, size: usize, merge: bool) -> Option<Vec<u8>> {
    let files = Arc::new(MapFiles::new(Arc::new(scratch_with(file).0)));
    let map = wire::FinishedMap::default();
    assert!(files.intact(0, map).is_none_or(|(segments, _)| file.starts_with(segments.bytes())));
    let mut pieces = Pieces::new(files, wire::FetchRequest { part, maps: vec![map], merge, ..Default::default() });
    received(std::iter::from_fn(|| (!pieces.is_over()).then(|| pieces.next(size)))).into_iter().next()?
}

/// Feeds `pieces` to a reducer that has requested eight segments, and returns the segments that it accepts.
fn received(pieces: impl Iterator<Item = wire::SegmentPiece>) -> Vec<Option<Vec<u8>>> {
    let mut receiver = Receiver::new(0, 0, 8);
    let mut lane = Vec::new();
    for piece in pieces.take_while(|piece| receiver.take(piece).is_some()) {
        lane.extend(piece.content);
    }

    assert!(receiver.segments.len() <= 8);
    let bytes = |kept| match kept {
        Kept::Copied { offset, len, .. } => lane[offset as usize..][..len as usize].to_vec(),
        Kept::InPlace(bytes) => bytes.bytes().to_vec(),
        Kept::Merged => Vec::new(),
    };
    receiver.segments.into_iter().map(|kept| kept.map(bytes)).collect()
}
