//! The output files of the finished maps on this worker. Each file is memory-mapped once, for all reducers.
//!
//! A file contains the segments of all parts, followed by their index. The index has a fixed-size entry for each part,
//! in reverse order of the parts. So an entry is at a known distance from the end of the file, and a lookup reads only
//! that entry. All integers are little-endian.
//!
//! ```text
//! entry: offset u64 | length u64 | digest [u8; 16] | part u32
//! ```
//!
//! A damaged entry is detected when its segment fails the digest check. The `part` field detects a file that has lost
//! whole entries.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::{Arc, Mutex};

use gristmill_engine::knob;
use gristmill_engine::mem::digest::Digest;
use gristmill_engine::scratch::{self, Mapping, Scratch, Slice};
use gristmill_engine::spill::segment::Reader;
use gristmill_engine::sync::lock;
use gristmill_engine::task::SegmentEntry;
use gristmill_proto::internal::v1 as wire;

use crate::node::paths;
use crate::node::worker::attempt_table::{Id, id};

/// Length of an entry of the index, in bytes.
const ENTRY: usize = 36;
/// Maximum number of files that stay memory-mapped, since Linux allows 65,530 mappings per process. Beyond this limit,
/// a file is mapped only briefly, and the requested segment is copied out.
const MAX_MAPPED: usize = 32_768;
/// The pages of a segment are released after use only if it has at least this many bytes. A smaller segment shares
/// pages with neighbouring segments, which other reducers will soon read.
const RELEASED: u64 = 64 << 10;

/// Appends the index to the file of a map.
pub(in crate::node::worker) fn append_index(
    scratch: &dyn Scratch,
    file: &str,
    segments: &[SegmentEntry],
) -> Result<(), scratch::Error> {
    let mut index = Vec::with_capacity(segments.len() * ENTRY);
    for (part, segment) in segments.iter().enumerate().rev() {
        index.extend(segment.offset.to_le_bytes());
        index.extend(segment.len.to_le_bytes());
        index.extend(segment.digest.0);
        index.extend((part as u32).to_le_bytes());
    }
    let mut writer = scratch.append(file)?;
    let written = writer.write_all(&index).and_then(|()| writer.flush());
    written.map_err(scratch::Error::at("write", scratch.place(file)))
}

/// Offset, length and digest of a part's segment.
fn entry(file: &[u8], part: u32) -> Option<(u64, u64, Digest)> {
    let start = file.len().checked_sub((part as usize + 1) * ENTRY)?;
    let (offset, rest) = file[start..].split_first_chunk()?;
    let (len, rest) = rest.split_first_chunk()?;
    let (digest, rest) = rest.split_first_chunk()?;
    if rest.first_chunk() != Some(&part.to_le_bytes()) {
        return None;
    }
    Some((u64::from_le_bytes(*offset), u64::from_le_bytes(*len), Digest(*digest)))
}

/// A segment that releases its pages when it is dropped. Otherwise they would count as the worker's memory.
struct Released(Slice);

impl Mapping for Released {
    fn bytes(&self) -> &[u8] {
        self.0.bytes()
    }
}

impl Drop for Released {
    fn drop(&mut self) {
        self.0.release(0..self.0.bytes().len());
    }
}

/// The map output files of one worker. All methods may block.
pub(in crate::node::worker) struct MapFiles {
    scratch: Arc<dyn Scratch>,
    /// The memory-mapped files, by job and attempt.
    mapped: Mutex<BTreeMap<(u64, Id), Arc<dyn Mapping>>>,
}

impl MapFiles {
    pub(in crate::node::worker) fn new(scratch: Arc<dyn Scratch>) -> Self {
        Self { scratch, mapped: Mutex::default() }
    }

    fn map(&self, job: u64, output: wire::FinishedMap) -> Option<Arc<dyn Mapping>> {
        let attempt = paths::map(job, output.map, output.attempt);
        self.scratch.map(&paths::segments(&attempt)).ok()
    }

    /// A segment, and the digest that its map computed. `None` if it is missing.
    pub(super) fn segment(&self, job: u64, output: wire::FinishedMap, part: u32) -> Option<(Slice, Digest)> {
        let key = (job, id(output.attempt.as_ref()));
        // Hold the lock while mapping a file, so that a removed file is not inserted after `forget` has run.
        let mut mapped = lock(&self.mapped);
        let (file, stays_mapped) = match mapped.get(&key) {
            Some(file) => (file.clone(), true),
            None if mapped.len() >= knob!(MAX_MAPPED, 0, 2) => (self.map(job, output)?, false),
            None => {
                let file = self.map(job, output)?;
                mapped.insert(key, file.clone());
                (file, true)
            }
        };

        drop(mapped);
        let (offset, len, digest) = entry(file.bytes(), part)?;
        let bytes = Slice::new(file, offset, len)?;
        if len == 0 {
            return None;
        }
        if stays_mapped && len < knob!(RELEASED, 0, 256) {
            return Some((bytes, digest));
        }

        let mapping: Arc<dyn Mapping> =
            if stays_mapped { Arc::new(Released(bytes)) } else { Arc::new(bytes.bytes().to_vec()) };
        Some((Slice::new(mapping, 0, len)?, digest))
    }

    /// Returns all segments of a map and their index entries; `None` if the file is missing or any segment fails its
    /// digest check.
    pub(super) fn intact(&self, job: u64, output: wire::FinishedMap) -> Option<(Slice, Vec<wire::SegmentSlot>)> {
        let file = self.map(job, output)?;
        let mut slots = Vec::new();
        let mut end = 0;
        let file_len = file.bytes().len() as u64;
        let index_len = |entries: usize| (entries * ENTRY) as u64;
        while end + index_len(slots.len()) != file_len {
            let (offset, length, digest) = entry(file.bytes(), slots.len() as u32)?;
            let bytes = Slice::new(file.clone(), offset, length)?;
            if offset != end || Digest::of(bytes.bytes()) != digest {
                return None;
            }
            let no_name = "";
            let records = Reader::open(bytes, 0, length, no_name).ok()?.summary().records;
            slots.push(wire::SegmentSlot { offset, length, records, digest: digest.0.to_vec().into() });
            end += length;
        }

        if end == 0 {
            return None;
        }
        Some((Slice::new(file, 0, end)?, slots))
    }

    /// Unmaps the files that `selects` accepts, given the job and the attempt. Call it after deleting the files: their
    /// disk space is not freed until they are unmapped.
    pub(in crate::node::worker) fn forget(&self, selects: impl Fn(u64, Id) -> bool) {
        let forgotten: Vec<_> =
            lock(&self.mapped).extract_if(.., |(job, attempt), _| selects(*job, *attempt)).collect();
        drop(forgotten);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use gristmill_engine::scratch::{Memory, Op};
    use gristmill_engine::spill::segment::Writer;

    use super::*;

    pub(in super::super) fn finished(map: u32) -> wire::FinishedMap {
        wire::FinishedMap { map, attempt: Some(wire::Attempt { term: 1, counter: map.into() }) }
    }

    /// Writes the file of a map of job 7, whose segments have one value of each of these lengths. Returns the segments.
    pub(in super::super) fn write(scratch: &dyn Scratch, map: u32, values: &[usize]) -> Vec<Vec<u8>> {
        let name = paths::segments(&paths::map(7, map, finished(map).attempt));
        let (mut file, mut entries, mut offset) = (scratch.create(&name).unwrap(), Vec::new(), 0);
        let segment = |(part, len): (usize, &usize)| {
            let mut writer = Writer::new(Vec::new());
            writer.push(format!("{map} {part}").as_bytes(), &vec![1; *len]).unwrap();
            let (bytes, summary) = writer.finish().unwrap();
            file.write_all(&bytes).unwrap();
            entries.push(SegmentEntry { offset, len: summary.bytes, records: 1, digest: Digest::of(&bytes) });
            offset += summary.bytes;
            bytes
        };
        let segments = values.iter().enumerate().map(segment).collect();
        append_index(scratch, &name, &entries).unwrap();
        segments
    }

    #[test]
    fn a_file_is_mapped_once_until_it_is_forgotten() {
        let maps = Arc::new(AtomicUsize::new(0));
        let counted = maps.clone();
        let scratch = Memory::failing(move |op, _| {
            counted.fetch_add(usize::from(op == Op::Map), Relaxed);
            None
        });
        let (segments, files) = (write(&scratch, 0, &[5; 100]), MapFiles::new(Arc::new(scratch.clone())));
        for (part, want) in (0..).zip(&segments) {
            let (bytes, digest) = files.segment(7, finished(0), part).unwrap();
            assert_eq!((bytes.bytes(), digest), (&want[..], Digest::of(want)));
        }
        assert_eq!((maps.load(Relaxed), files.segment(7, finished(0), 100).is_none()), (1, true));
        scratch.wipe();
        files.forget(|job, _| job == 7);
        assert!(files.segment(7, finished(0), 0).is_none());
    }

    #[test]
    fn a_damaged_file_never_gives_another_segment_with_a_valid_digest() {
        let scratch = Memory::default();
        let segments = write(&scratch, 0, &[3, 3, 3]);
        let name = scratch.list("").unwrap().remove(0).0;
        let whole = scratch.map(&name).unwrap().bytes().to_vec();
        let flipped = (0..whole.len() * 8).map(|bit| {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            bytes
        });
        let (all, slots) = MapFiles::new(Arc::new(scratch.clone())).intact(7, finished(0)).unwrap();
        assert_eq!((all.bytes(), slots.len(), slots[2].records), (&segments.concat()[..], 3, 1));
        for damaged in flipped.chain((0..whole.len()).map(|len| whole[..len].to_vec())) {
            scratch.create(&name).unwrap().write_all(&damaged).unwrap();
            let files = MapFiles::new(Arc::new(scratch.clone()));
            assert!(files.intact(7, finished(0)).is_none());
            for (part, want) in (0..).zip(&segments) {
                let found =
                    files.segment(7, finished(0), part).filter(|(bytes, digest)| Digest::of(bytes.bytes()) == *digest);
                assert!(found.is_none_or(|(bytes, _)| bytes.bytes() == want));
            }
        }
    }
}
