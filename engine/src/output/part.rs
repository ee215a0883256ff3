//! Assembles parts from pieces that finish out of order, and writes them to a file or to a [`Sink`].
//!
//! Several threads reduce pieces of one part at once. A piece is written as soon as all pieces before it are written;
//! until then it waits in memory. The bytes of a part therefore do not depend on the number of threads.

#![expect(clippy::disallowed_types, reason = "parts are written here")]

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, ThreadId};

use rustix::fs::{FallocateFlags, fallocate};

use super::PartSummary;
use super::write_behind::WriteBehind;
use crate::codec::Encoder;
use crate::sync::lock;

/// Space is preallocated once a file exceeds this many bytes.
const PREALLOCATE_FROM: u64 = 1 << 20;
/// Maximum number of bytes that are preallocated at a time.
const MAX_PREALLOCATION: u64 = 16 << 20;

/// A sequential writer for a part. It must be closed after the last write.
pub(crate) trait Sink: Write + Send {
    /// Called once, after the last write. `summary` describes the bytes written to this sink. Returns the summary of
    /// the stored part, which differs if user code transformed them.
    fn close(self: Box<Self>, summary: PartSummary) -> io::Result<PartSummary>;

    /// Whether the summary passed to `close` must include the checksum of the bytes.
    fn needs_checksum(&self) -> bool {
        true
    }
}

impl Sink for File {
    fn close(self: Box<Self>, summary: PartSummary) -> io::Result<PartSummary> {
        Ok(summary)
    }
}

impl<W: Sink> Sink for Encoder<W> {
    fn close(self: Box<Self>, summary: PartSummary) -> io::Result<PartSummary> {
        Box::new(self.finish()?).close(summary)
    }
}

/// Pool of buffers for reuse: the page faults of a fresh buffer of a megabyte cost as much as filling it. A thread gets
/// back the buffer that it used last, which may still be in its core's cache.
#[derive(Default)]
pub(crate) struct Spare(Mutex<Vec<(ThreadId, Vec<u8>)>>);

impl Spare {
    /// Maximum number of buffers that are kept. Each thread uses one, and a few more wait to be written.
    const MAX_BUFFERS: usize = 64;
    /// Maximum size of a buffer that is kept, in bytes, so that one large record does not pin its memory.
    const LARGEST: usize = 8 << 20;

    pub(crate) fn get(&self) -> Vec<u8> {
        let mut buffers = lock(&self.0);
        let current = thread::current().id();
        let used_last = buffers.iter().rposition(|(user, _)| *user == current);
        let entry = match used_last {
            Some(index) => Some(buffers.remove(index)),
            None => buffers.pop(),
        };
        entry.map(|(_, buffer)| buffer).unwrap_or_default()
    }

    pub(crate) fn put(&self, mut buffer: Vec<u8>) {
        let mut buffers = lock(&self.0);
        if buffers.len() < Self::MAX_BUFFERS && buffer.capacity() <= Self::LARGEST {
            buffer.clear();
            buffers.push((thread::current().id(), buffer));
        }
    }
}

/// A part under construction. Pieces are numbered from 0 and may be submitted in any order.
pub(crate) struct Part<'p> {
    /// Set if the part is a plain file. Threads then write their pieces concurrently, each at its own offset. All other
    /// parts are written through a sink.
    file: Option<Arc<File>>,
    behind: Option<&'p WriteBehind>,
    state: Mutex<State<'p>>,
}

struct State<'p> {
    /// Closed as soon as the last piece is written.
    sink: Option<Box<dyn Sink + 'p>>,
    next: usize,
    /// Number of pieces; `usize::MAX` until it is known.
    expected: usize,
    /// Pieces that are not yet completely written, by number.
    unwritten: BTreeMap<usize, Piece>,
    written: PartSummary,
    /// Offset up to which space is preallocated; `u64::MAX` after preallocation has failed.
    allocated_end: u64,
}

#[derive(Default)]
struct Piece {
    bytes: VecDeque<Vec<u8>>,
    records: u64,
    is_complete: bool,
}

impl<'p> Part<'p> {
    pub(crate) fn in_file(file: File, behind: Option<&'p WriteBehind>) -> Self {
        let file = Arc::new(file);
        if let Some(behind) = behind {
            behind.add(file.clone());
        }
        Self { behind, ..Self::new(Some(file), None) }
    }

    pub(crate) fn to(sink: impl Sink + 'p) -> Self {
        Self::new(None, Some(Box::new(sink)))
    }

    fn new(file: Option<Arc<File>>, sink: Option<Box<dyn Sink + 'p>>) -> Self {
        let written = PartSummary::default();
        let state = State {
            sink,
            next: 0,
            expected: usize::MAX,
            unwritten: BTreeMap::new(),
            written,
            allocated_end: PREALLOCATE_FROM,
        };
        Self { file, behind: None, state: Mutex::new(state) }
    }

    /// Appends bytes to piece `number`. On the last call for a piece, set `records` to the piece's number of records.
    /// Buffers are returned to `spare` once they are written.
    pub(crate) fn submit(&self, number: usize, bytes: Vec<u8>, records: Option<u64>, spare: &Spare) -> io::Result<()> {
        let mut state = lock(&self.state);
        let piece = state.unwritten.entry(number).or_default();
        piece.bytes.push_back(bytes);
        if let Some(records) = records {
            piece.records = records;
            piece.is_complete = true;
        }

        loop {
            let next = state.next;
            let Some(piece) = state.unwritten.get_mut(&next) else { return Ok(()) };
            if let Some(bytes) = piece.bytes.pop_front() {
                state = self.write(state, &bytes)?;
                spare.put(bytes);
            } else if piece.is_complete {
                state.written.records += piece.records;
                state.unwritten.remove(&next);
                state.next += 1;
                state.close_if_whole()?;
            } else {
                return Ok(());
            }
        }
    }

    /// Sets the number of pieces.
    pub(crate) fn expect(&self, pieces: usize) -> io::Result<()> {
        let mut state = lock(&self.state);
        state.expected = pieces;
        state.close_if_whole()
    }

    /// Appends bytes to the current piece. For parts that a single thread writes.
    pub(crate) fn append(&self, bytes: &[u8]) -> io::Result<()> {
        self.write(lock(&self.state), bytes).map(|_| ())
    }

    /// Writes the next bytes of the part. Releases the lock while it writes to a file, so that other threads can write
    /// at their own offsets.
    fn write<'s>(
        &'s self,
        mut state: MutexGuard<'s, State<'p>>,
        bytes: &[u8],
    ) -> io::Result<MutexGuard<'s, State<'p>>> {
        let offset = state.written.bytes;
        state.written.bytes += bytes.len() as u64;
        let needs_checksum = state.sink.as_ref().is_none_or(|sink| sink.needs_checksum());
        if needs_checksum {
            state.written.crc32c = crc32c::crc32c_append(state.written.crc32c, bytes);
        }

        let Some(file) = &self.file else {
            if let Some(sink) = &mut state.sink {
                sink.write_all(bytes)?;
            }
            return Ok(state);
        };
        state.preallocate(file);
        drop(state);
        file.write_all_at(bytes, offset)?;
        if let Some(behind) = self.behind {
            behind.wrote(bytes.len() as u64);
        }
        Ok(lock(&self.state))
    }

    /// Ends the current piece, whose bytes were written with `append`.
    pub(crate) fn count(&self, records: u64) -> io::Result<()> {
        let mut state = lock(&self.state);
        state.written.records += records;
        state.next += 1;
        state.close_if_whole()
    }

    /// Finishes the part, once nobody writes to it any more.
    pub(crate) fn finish(&self) -> io::Result<PartSummary> {
        let mut state = lock(&self.state);
        state.close()?;
        if let Some(file) = &self.file {
            // Release unused preallocated space.
            file.set_len(state.written.bytes)?;
        }
        Ok(state.written)
    }
}

impl State<'_> {
    fn close_if_whole(&mut self) -> io::Result<()> {
        if self.next < self.expected { Ok(()) } else { self.close() }
    }

    fn close(&mut self) -> io::Result<()> {
        if let Some(sink) = self.sink.take() {
            self.written = sink.close(self.written)?;
        }
        Ok(())
    }

    /// Preallocates space for a long file: ext4 and XFS write a quarter to a third faster into existing extents. After
    /// a failure, for example on a nearly full disk, the file grows with each write instead.
    fn preallocate(&mut self, file: &File) {
        let end = self.written.bytes;
        if end <= self.allocated_end {
            return;
        }

        let ahead = (end / 4).min(MAX_PREALLOCATION);
        let new_end = end + ahead;
        let result = fallocate(file, FallocateFlags::KEEP_SIZE, self.allocated_end, new_end - self.allocated_end);
        self.allocated_end = match result {
            Ok(()) => new_end,
            Err(_) => u64::MAX,
        };
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "tests read files")]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn pieces_submitted_out_of_order_are_written_in_order() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("part");
        let part = Part::in_file(File::create(&path).unwrap(), None);
        let spare = Spare::default();
        let submit = |n, bytes: &[u8], records| part.submit(n, bytes.to_vec(), records, &spare).unwrap();
        submit(1, b"c", None);
        submit(0, b"a", None);
        submit(2, b"", Some(0));
        submit(1, b"d", Some(2));
        submit(0, b"b", Some(3));
        submit(3, b"e", Some(1));
        let summary = part.finish().unwrap();
        assert_eq!((summary.records, summary.bytes, summary.crc32c), (6, 5, crc32c::crc32c(b"abcde")));
        assert_eq!(std::fs::read(&path).unwrap(), b"abcde");
    }

    #[test]
    fn a_thread_gets_its_own_buffer_before_that_of_another() {
        let spare = Spare::default();
        spare.put(Vec::with_capacity(1));
        spare.put(Vec::with_capacity(2));
        thread::scope(|scope| _ = scope.spawn(|| spare.put(Vec::with_capacity(3))));
        assert_eq!([(); 4].map(|()| spare.get().capacity()), [2, 1, 3, 0]);
    }

    #[test]
    fn unused_preallocated_space_is_released() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("part");
        let part = Part::in_file(File::create(&path).unwrap(), None);
        let megabyte = vec![7; 1 << 20];
        (0..9).for_each(|_| part.append(&megabyte).unwrap());
        part.append(b"end").unwrap();
        part.finish().unwrap();
        let file = std::fs::metadata(&path).unwrap();
        assert_eq!(file.len(), (9 << 20) + 3);
        assert!(file.blocks() * 512 < (9 << 20) + (256 << 10), "{} bytes on disk", file.blocks() * 512);
    }
}
