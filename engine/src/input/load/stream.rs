//! Inputs that are read from start to end: compressed files, pipes, and files that report a length of 0. A separate
//! thread reads and decompresses ahead of the mapper.

use std::fs::File;
use std::io::Read;
use std::sync::atomic::AtomicBool;

use super::interruptible::Interruptible;
use super::{Loader, SMALL_FILE, Sources, Visit};
use crate::error::{Advice, Error, Message};
use crate::format::chunk::Format;
use crate::format::elements::{Document, Fault};
use crate::input::Source;
use crate::input::decode::{Chunks, ReadOptions, Stream};
use crate::sizes::Size;

/// Longest record of a stream or of a remote input, in bytes. Bounds memory.
pub(crate) const LONGEST_RECORD: usize = 1 << 30;
/// Maximum number of buffers that the reading thread may be ahead of the mapping thread.
const READ_AHEAD: usize = 3;
/// Bytes by which a buffer grows at a time, so that a short stream does not allocate a whole chunk.
const GROWTH: usize = 64 << 10;
/// Smallest target size of a stream's chunks, in bytes.
const MIN_CHUNK: usize = 64 << 10;

impl Sources {
    pub(super) fn load_stream(&self, input_id: u32, stop: &AtomicBool, visit: &mut Visit<'_>) -> Result<u64, Error> {
        if self.inputs[input_id as usize].source.is_rereadable() {
            let was_skipped = self.reading.skip_damaged(self.named(input_id), || self.open_file(input_id), visit)?;
            if was_skipped {
                return Ok(0);
            }
        }

        std::thread::scope(|scope| {
            let (full_tx, full_rx) = std::sync::mpsc::sync_channel::<Result<Vec<u8>, Error>>(READ_AHEAD);
            let (spare_tx, spare_rx) = std::sync::mpsc::channel::<Vec<u8>>();
            let reader = move || {
                // Sending fails only if the receiver has stopped after an error of its own.
                let send = |chunk| full_tx.send(Ok(chunk)).is_ok();
                if let Err(e) = self.cut_stream(input_id, stop, &spare_rx, send) {
                    let _ = full_tx.send(Err(e));
                }
            };

            std::thread::Builder::new().spawn_scoped(scope, reader).map_err(|e| self.open_error(input_id, e))?;
            let mut chunks = Chunks::new(&self.reading);
            for chunk in full_rx {
                let chunk = chunk?;
                chunks.visit_records(&self.reading, self.named(input_id), &chunk, visit)?;
                let _ = spare_tx.send(chunk);
            }
            Ok(chunks.finish(&self.reading, input_id))
        })
    }

    /// Reads a stream, and passes it to `give` in buffers of whole records, each about the size of a chunk.
    fn cut_stream(
        &self,
        input_id: u32,
        stop: &AtomicBool,
        spare: &std::sync::mpsc::Receiver<Vec<u8>>,
        mut give: impl FnMut(Vec<u8>) -> bool,
    ) -> Result<(), Error> {
        let mut stream = self.open_stream(input_id, stop)?;
        let mut cutter = Cutter::new(&self.reading);
        loop {
            let mut buffer = spare.try_recv().unwrap_or_default();
            let len = cutter.next(&mut stream, &mut buffer, &self.names[input_id as usize])?;
            buffer.truncate(len);
            if len == 0 {
                return Ok(());
            }

            let was_accepted = give(buffer);
            if !was_accepted {
                return Ok(());
            }
        }
    }

    /// Opens an input that is not a pipe. Its reads never block for long, so they need no stop flag.
    pub(super) fn open_file(&self, input_id: u32) -> Result<Stream<'static>, Error> {
        static NEVER: AtomicBool = AtomicBool::new(false);
        self.open_stream(input_id, &NEVER)
    }

    pub(super) fn open_stream<'s>(&self, input_id: u32, stop: &'s AtomicBool) -> Result<Stream<'s>, Error> {
        let input = &self.inputs[input_id as usize];
        let raw: std::io::Result<Stream<'s>> = match &input.source {
            Source::File | Source::Remote(_) | Source::Memory(_) => input.reader().map(|bytes| bytes as _),
            Source::Stdin => Interruptible::stdin(stop).map(|pipe| Box::new(pipe.pausing()) as _),
            Source::Stream => Interruptible::open(&input.path, stop).map(|pipe| Box::new(pipe.pausing()) as _),
        };
        let raw = raw.map_err(|e| self.open_error(input_id, e))?;
        self.reading.open(self.named(input_id), raw)
    }

    /// Reads a file that reports a length of 0. Files in /proc report 0 but have content. A file with 256 KiB or more
    /// is read as a stream.
    pub(super) fn load_unsized(
        &self,
        input_id: u32,
        loader: &mut Loader,
        stop: &AtomicBool,
        visit: &mut Visit<'_>,
    ) -> Result<u64, Error> {
        if self.inputs[input_id as usize].source != Source::File {
            return Ok(0);
        }

        let file = File::open(&self.inputs[input_id as usize].path).map_err(|e| self.open_error(input_id, e))?;
        loader.buffer.clear();
        let result = file.take(SMALL_FILE).read_to_end(&mut loader.buffer);
        let read = result.map_err(|e| self.read_error(input_id, 0, e))?;
        if read as u64 == SMALL_FILE {
            return self.load_stream(input_id, stop, visit);
        }

        if let Format::Fixed(size) = self.reading.format
            && !read.is_multiple_of(size)
        {
            return Err(Error::Ragged { name: self.names[input_id as usize].clone(), len: read as u64, size });
        }
        self.give_whole(input_id, &loader.buffer, visit)
    }
}

/// The error for a record of more than `longest` bytes.
pub(super) fn too_long(longest: usize) -> std::io::Error {
    let problem = format!("a record exceeds {}", Size(longest as u64));
    std::io::Error::other(Message::advised(problem, Advice::CheckFormat))
}

/// Cuts a stream into chunks.
pub(crate) struct Cutter {
    format: Format,
    /// Target size of a chunk, in bytes.
    chunk: usize,
    longest_record: usize,
    /// Bytes of all chunks so far.
    offset: u64,
    /// Bytes that were read after the last chunk; `None` once the stream has ended.
    rest: Option<Vec<u8>>,
    /// For XML, the elements that are open after the last chunk.
    document: Document,
}

impl Cutter {
    pub(crate) fn new(reading: &ReadOptions) -> Self {
        let chunk = reading.chunk.max(MIN_CHUNK);
        let ReadOptions { format, longest_record, .. } = *reading;
        Self { format, chunk, longest_record, offset: 0, rest: Some(Vec::new()), document: Document::default() }
    }

    /// Reads the next chunk, which consists of whole records, into the start of `buffer`. Returns their length in
    /// bytes, or 0 at the end. `name` is the stream's name in errors.
    pub(crate) fn next(&mut self, stream: &mut dyn Read, buffer: &mut Vec<u8>, name: &str) -> Result<usize, Error> {
        let Some(mut rest) = self.rest.take() else { return Ok(0) };
        let failed = |offset, source| Error::Read { name: name.into(), offset, source };
        let mut len = rest.len();
        let mut format = self.format;
        buffer.resize(buffer.len().max(len), 0);
        buffer[..len].copy_from_slice(&rest);

        loop {
            let previous_len = len;
            let room = self.longest_record.saturating_sub(previous_len);
            let growth = self.chunk.max(previous_len.min(room));
            let target_len = previous_len.saturating_add(growth);
            match fill(stream, buffer, &mut len, target_len) {
                Ok(()) if len == previous_len => break,
                Ok(()) => {}
                // The pipe has no more data yet: process the records that have arrived.
                Err(e) if e.kind() == std::io::ErrorKind::WouldBlock => {}
                Err(e) => return Err(failed(self.offset + previous_len as u64, e)),
            }

            let bytes = &buffer[..len];
            if self.offset == 0 && len <= self.longest_record {
                if !self.format.is_known(bytes) {
                    continue;
                }
                format = self.format.detected_from(bytes);
            }

            let complete_len = match format {
                Format::Marked(marks) => marks.complete_len(bytes, &mut self.document),
                _ => format.complete_len(bytes),
            };
            match complete_len {
                0 if len > self.longest_record => return Err(failed(self.offset, too_long(self.longest_record))),
                // A quote is never closed. Return the buffer as the last chunk, so that the check for bad quotes
                // reports the error.
                0 if format.is_broken(bytes) => break,
                0 => {}
                records_len => {
                    bytes[records_len..].clone_into(&mut rest);
                    self.format = format;
                    self.offset += records_len as u64;
                    self.rest = Some(rest);
                    return Ok(records_len);
                }
            }
        }

        if self.format.is_sequential() && len > 0 {
            return Err(failed(self.offset, Fault::Unended.into()));
        }
        self.document.finish().map_err(|fault| failed(self.offset, fault.into()))?;

        match self.format {
            Format::Fixed(size) if len > 0 => {
                Err(Error::Ragged { name: name.into(), len: self.offset + len as u64, size })
            }
            _ => Ok(len),
        }
    }
}

/// Reads into `buffer` from offset `len` on, and advances `len` until it reaches `target_len` or the stream ends.
/// Unlike `read_to_end`, it does not zero a reused buffer first. Zeroing would slow down the reading thread, which is
/// the bottleneck.
fn fill(stream: &mut (dyn Read + '_), buffer: &mut Vec<u8>, len: &mut usize, target_len: usize) -> std::io::Result<()> {
    while *len < target_len {
        if *len == buffer.len() {
            buffer.resize(target_len.min(*len + GROWTH), 0);
        }

        let end = target_len.min(buffer.len());
        match stream.read(&mut buffer[*len..end]) {
            Ok(0) => break,
            Ok(n) => *len += n,
            Err(e) if e.kind() == std::io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}
