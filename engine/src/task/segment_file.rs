//! The output file of a map task: a segment for each part, in the order of parts.

use std::io::{self, BufWriter, Write};
use std::sync::{Arc, Mutex};

use crate::error::Error;
use crate::mem::digest::{Digest, Digesting};
use crate::output::PartSummary;
use crate::output::commit::part_name;
use crate::output::in_order::{InOrder, Turn, WAITING};
use crate::output::part::{Part, Sink};
use crate::pipeline::Store;
use crate::scratch::{self, Scratch};
use crate::spill::segment;
use crate::sync::lock;

/// Position, size and digest of a part's segment in the file of its map task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct SegmentEntry {
    /// Offset of its first byte.
    pub offset: u64,
    /// Length in bytes.
    pub len: u64,
    /// Number of pairs.
    pub records: u64,
    /// Digest of the segment's bytes.
    pub digest: Digest,
}

/// Size of the write buffer in bytes. Without it, each segment takes three system calls.
const WRITE_BUFFER: usize = 256 << 10;

/// A scratch file whose digest is computed while it is written.
pub(super) type File = Digesting<Box<dyn Write + Send>>;

/// A map task's output file, while it is being written.
pub(super) struct SegmentFile {
    file: Arc<InOrder<BufWriter<File>>>,
    /// Name for errors.
    name: String,
    compresses: bool,
    entries: Mutex<Vec<Option<SegmentEntry>>>,
}

impl SegmentFile {
    pub(super) fn create(scratch: &Arc<dyn Scratch>, name: &str, parts: u32, compresses: bool) -> Result<Self, Error> {
        let digesting = Digesting::new(scratch.create(name)?);
        let buffered = BufWriter::with_capacity(WRITE_BUFFER, digesting);
        let file = InOrder::new(buffered, scratch.clone(), WAITING);
        let entries = Mutex::new(vec![None; parts as usize]);
        Ok(Self { file, name: scratch.place(name).display().to_string(), compresses, entries })
    }

    /// All segments, and the digest of the whole file.
    pub(super) fn finish(&self) -> Result<(Vec<SegmentEntry>, Digest), Error> {
        let digest = self.file.finish(|file| file.get_ref().digester.finish());
        let digest = digest.map_err(scratch::Error::at("write", &self.name))?;

        let mut segments = Vec::new();
        let mut offset = 0;
        for entry in lock(&self.entries).iter() {
            let Some(entry) = *entry else {
                return Err(Error::Usage("a part of a map task was not finished; report this as a bug".into()));
            };
            segments.push(SegmentEntry { offset, ..entry });
            offset += entry.len;
        }
        Ok((segments, digest))
    }
}

impl Store for SegmentFile {
    fn open(&self, part: usize) -> Result<Part<'_>, Error> {
        Ok(Part::to(Pairs { file: self, part, segment: None }))
    }

    fn error(&self, part: usize, e: io::Error) -> Error {
        let place = format!("{} of {}", part_name(part, None), self.name);
        let write_error = scratch::Error::at("write", place);
        write_error(e).into()
    }
}

/// A sink that encodes one part's length-prefixed pairs as a segment.
struct Pairs<'f> {
    file: &'f SegmentFile,
    part: usize,
    /// Created lazily, at the first pair, to save memory: there may be 10,000 parts.
    segment: Option<Box<Segment>>,
}

type Segment = segment::Writer<Digesting<Turn<BufWriter<File>>>>;

impl Pairs<'_> {
    fn segment(&mut self) -> &mut Segment {
        let new_writer = if self.file.compresses { segment::Writer::new } else { segment::Writer::plain };
        self.segment.get_or_insert_with(|| {
            let turn = self.file.file.part(self.part);
            Box::new(new_writer(Digesting::new(turn)))
        })
    }
}

impl Write for Pairs<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.segment().push_framed(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Sink for Pairs<'_> {
    fn close(mut self: Box<Self>, part_summary: PartSummary) -> io::Result<PartSummary> {
        // A part without pairs still gets a segment.
        self.segment();
        let Some(segment) = self.segment.take() else { return Ok(part_summary) };
        let (file, summary) = segment.finish()?;
        let digest = file.digester.finish();
        let entry = SegmentEntry { offset: 0, len: summary.bytes, records: summary.records, digest };
        lock(&self.file.entries)[self.part] = Some(entry);
        Box::new(file.inner).close(part_summary)
    }

    fn needs_checksum(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scratch::Memory;

    #[test]
    fn segments_follow_part_order_even_if_later_parts_finish_first() {
        let files: Vec<Vec<u8>> = [[0usize, 1, 2, 3], [3, 1, 2, 0], [2, 3, 0, 1]]
            .map(|order| {
                let scratch = Memory::default();
                let all: Arc<dyn Scratch> = Arc::new(scratch.clone());
                let segments = SegmentFile::create(&all, "map", 4, true).unwrap();
                for part in order {
                    let pairs = segments.open(part).unwrap();
                    // Part 2 does not compress, and exceeds the limit for parts that wait in memory.
                    for n in 0..[3u64, 0, 20_000, 1][part] {
                        let value: Vec<u8> =
                            (0..16u64).flat_map(|i| Digest::of(&(n * 16 + i).to_le_bytes()).0).collect();
                        let head = [8u32.to_le_bytes(), (value.len() as u32).to_le_bytes()].concat();
                        pairs.append(&[head, n.to_be_bytes().to_vec(), value].concat()).unwrap();
                    }
                    pairs.finish().unwrap();
                }
                let (entries, digest) = segments.finish().unwrap();
                let file = scratch.map("map").unwrap();
                assert_eq!(Digest::of(file.bytes()), digest);
                let mut at = 0;
                for (entry, records) in entries.iter().zip([3, 0, 20_000, 1]) {
                    assert_eq!((entry.offset, entry.records), (at, records));
                    let bytes = &file.bytes()[at as usize..][..entry.len as usize];
                    assert_eq!(Digest::of(bytes), entry.digest);
                    let reader = segment::Reader::open(bytes, 0, entry.len, "test").unwrap();
                    assert_eq!(reader.summary().records, records);
                    at += entry.len;
                }
                assert_eq!(at, file.bytes().len() as u64);
                file.bytes().to_vec()
            })
            .to_vec();
        assert!(files[0].len() > 2 * WAITING && files.iter().all(|file| *file == files[0]));
    }
}
