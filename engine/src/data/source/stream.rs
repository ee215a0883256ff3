//! Inputs that are read from start to end: compressed files, pipes, and files that report a length of 0. A separate
//! thread reads and decompresses ahead of the map.

use std::fs::File;
use std::io::Read;
use std::sync::atomic::AtomicBool;

use super::awaited::Awaited;
use super::{Loader, SMALL, Sources, Visit};
use crate::data::chunk::Format;
use crate::data::input::Source;
use crate::data::reading::{Chunks, Reading, Stream};
use crate::error::Error;

/// Longest record of a stream or of a remote input, in bytes. Bounds memory.
pub(super) const LONGEST_RECORD: usize = 1 << 30;
/// Maximum number of buffers that the reading thread may be ahead of the mapping thread.
const AHEAD: usize = 3;
/// Bytes by which a buffer grows at a time, so that a short stream needs no whole chunk.
const GROWTH: usize = 64 << 10;

impl Sources {
    pub(super) fn load_stream(&self, i: u32, stop: &AtomicBool, visit: &mut Visit<'_>) -> Result<u64, Error> {
        std::thread::scope(|scope| {
            let (full, chunks) = std::sync::mpsc::sync_channel::<Result<Vec<u8>, Error>>(AHEAD);
            let (empty, spare) = std::sync::mpsc::channel::<Vec<u8>>();
            let reader = move || {
                // Sending fails only if the receiver has stopped after an error of its own.
                if let Err(e) = self.cut_stream(i, stop, &spare, |chunk| full.send(Ok(chunk)).is_ok()) {
                    let _ = full.send(Err(e));
                }
            };
            std::thread::Builder::new().spawn_scoped(scope, reader).map_err(|e| self.open_error(i, e))?;
            let mut given = Chunks::new(&self.reading, self.named(i));
            for chunk in chunks {
                let chunk = chunk?;
                given.give(&chunk, visit)?;
                let _ = empty.send(chunk);
            }
            Ok(given.finish())
        })
    }

    /// Reads a stream and passes on buffers of whole records, about a chunk each.
    fn cut_stream(
        &self,
        i: u32,
        stop: &AtomicBool,
        spare: &std::sync::mpsc::Receiver<Vec<u8>>,
        mut give: impl FnMut(Vec<u8>) -> bool,
    ) -> Result<(), Error> {
        let mut stream = self.open_stream(i, stop)?;
        let Reading { format, chunk, .. } = self.reading;
        Cutter { format, chunk, name: &self.names[i as usize] }.cut(&mut *stream, spare, &mut give)
    }

    pub(super) fn open_stream<'s>(&self, i: u32, stop: &'s AtomicBool) -> Result<Stream<'s>, Error> {
        let input = &self.inputs[i as usize];
        let raw: std::io::Result<Stream<'s>> = match &input.source {
            Source::File | Source::Remote(_) => input.reader().map(|bytes| bytes as _),
            Source::Stdin => Awaited::stdin(stop).map(|pipe| Box::new(pipe.pausing()) as _),
            Source::Stream => Awaited::open(&input.path, stop).map(|pipe| Box::new(pipe.pausing()) as _),
        };
        self.reading.open(self.named(i), raw.map_err(|e| self.open_error(i, e))?)
    }

    /// Reads a file that reports a length of 0. Files in /proc report 0 but have content. From 256 KiB on, it is read
    /// as a stream.
    pub(super) fn load_unsized(
        &self,
        i: u32,
        loader: &mut Loader,
        stop: &AtomicBool,
        visit: &mut Visit<'_>,
    ) -> Result<u64, Error> {
        if self.inputs[i as usize].source != Source::File {
            return Ok(0);
        }
        let file = File::open(&self.inputs[i as usize].path).map_err(|e| self.open_error(i, e))?;
        loader.buffer.clear();
        let read = file.take(SMALL).read_to_end(&mut loader.buffer).map_err(|e| self.read_error(i, 0, e))?;
        if read as u64 == SMALL {
            return self.load_stream(i, stop, visit);
        }
        if let Format::Fixed(size) = self.reading.format
            && !read.is_multiple_of(size)
        {
            return Err(Error::Ragged { name: self.names[i as usize].clone(), len: read as u64, size });
        }
        self.give_whole(i, &loader.buffer, visit)
    }
}

/// The error for a record of more than [`LONGEST_RECORD`] bytes.
pub(super) fn too_long() -> std::io::Error {
    std::io::Error::other("a record exceeds 1 GiB; check --input-format")
}

/// Cuts streams into chunks.
pub(crate) struct Cutter<'n> {
    pub(crate) format: Format,
    /// Target size of a chunk, in bytes.
    pub(crate) chunk: usize,
    /// The stream's name in errors.
    pub(crate) name: &'n str,
}

impl Cutter<'_> {
    /// Reads a stream and passes buffers of whole records, about a chunk each, to `give` until `give` returns false.
    /// `spare` supplies buffers to reuse.
    pub(crate) fn cut(
        &self,
        stream: &mut (dyn Read + '_),
        spare: &std::sync::mpsc::Receiver<Vec<u8>>,
        give: &mut dyn FnMut(Vec<u8>) -> bool,
    ) -> Result<(), Error> {
        let (mut buffer, mut len, mut offset, mut format) = (Vec::new(), 0, 0u64, self.format);
        let want = self.chunk.max(64 << 10);
        loop {
            let before = len;
            match fill(stream, &mut buffer, &mut len, before.saturating_add(want.max(before))) {
                Ok(()) if len == before => break,
                Ok(()) => {}
                // The pipe is silent for now: process the records that have arrived.
                Err(e) if e.kind() == std::io::ErrorKind::WouldBlock => {}
                Err(e) => return Err(self.read_error(offset + before as u64, e)),
            }
            let bytes = &buffer[..len];
            if offset == 0 && len <= LONGEST_RECORD {
                if !self.format.is_known(bytes) {
                    continue;
                }
                format = self.format.of(bytes);
            }
            if len > LONGEST_RECORD && format.complete(bytes) == 0 {
                return Err(self.read_error(offset, too_long()));
            }
            let whole = match format.complete(bytes) {
                // The receiver of this last buffer reports the quote that is not closed.
                0 if format.is_broken(bytes) => break,
                0 => continue,
                whole => whole,
            };
            let mut next = spare.try_recv().unwrap_or_default();
            len -= whole;
            next.resize(next.len().max(len), 0);
            next[..len].copy_from_slice(&bytes[whole..]);
            buffer.truncate(whole);
            offset += whole as u64;
            if !give(std::mem::replace(&mut buffer, next)) {
                return Ok(());
            }
        }
        buffer.truncate(len);
        if let Format::Fixed(size) = self.format
            && !buffer.is_empty()
        {
            let len = offset + buffer.len() as u64;
            return Err(Error::Ragged { name: self.name.into(), len, size });
        }
        if !buffer.is_empty() {
            give(buffer);
        }
        Ok(())
    }

    fn read_error(&self, offset: u64, source: std::io::Error) -> Error {
        Error::Read { name: self.name.into(), offset, source }
    }
}

/// Reads until the first `len` bytes of `buffer` have become `want`, or the stream ends. Unlike `read_to_end`, it does
/// not clear the bytes of a used buffer first, which would slow down the thread that sets the pace.
fn fill(stream: &mut (dyn Read + '_), buffer: &mut Vec<u8>, len: &mut usize, want: usize) -> std::io::Result<()> {
    while *len < want {
        if *len == buffer.len() {
            buffer.resize(want.min(*len + GROWTH), 0);
        }
        let end = want.min(buffer.len());
        match stream.read(&mut buffer[*len..end]) {
            Ok(0) => break,
            Ok(n) => *len += n,
            Err(e) if e.kind() == std::io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}
