//! Learns from the bytes of a file what a table knows it by. The caller reads the file and pushes its pieces, so the
//! same code serves blocking and asynchronous readers.

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, Read};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use super::content::Content;
use crate::codec::{Decoder, HEAD, detect};
use crate::mem::digest::{Digest, Digester};

/// Bytes that one [`Examiner::step`] decompresses at most.
const STEP_BYTES: usize = 256 << 10;
/// A decoder cannot wait for input, so it runs only while this many bytes are queued, or at the end of the file. No
/// codec has a larger block.
const RESERVE_BYTES: usize = 17 << 20;
/// Decompression gives up beyond this many bytes for each stored byte, so that a small file cannot occupy a master.
const MAX_EXPANSION: u64 = 4096;

/// Examines one file. Call [`Examiner::push`] for each piece, and after each call [`Examiner::step`] until it returns
/// false.
pub struct Examiner {
    name: String,
    len: u64,
    /// Set if the file is decompressed. Otherwise `data` gets the stored bytes.
    packed: Option<Packed>,
    data: Data,
}

/// What an [`Examiner`] has found.
pub struct Examined {
    pub(super) name: String,
    /// Of the stored bytes.
    pub(super) digest: Digest,
    /// The decompressed bytes.
    pub(super) content: Option<Content>,
    /// The recorded contents that the file begins with.
    pub(super) beginnings: Vec<Content>,
}

struct Packed {
    stored: Digester,
    queue: Queue,
    state: State,
    buffer: Vec<u8>,
}

enum State {
    Waiting,
    Decoding(Box<dyn Read + Send>),
    Ended,
    /// The file is damaged, or too large. The job that reads it reports any damage.
    GivenUp,
}

/// The stored bytes that the decoder has not read yet.
#[derive(Clone, Default)]
struct Queue(Arc<Mutex<VecDeque<u8>>>);

/// Digests the bytes that a job would read.
struct Data {
    digester: Digester,
    sought: Arc<BTreeSet<Content>>,
    beginnings: Vec<Content>,
    /// Length of the first line, if that may be a header; `None` until its end is found.
    header_len: Option<u64>,
}

impl Examiner {
    pub(super) fn new(name: String, len: u64, unpacks: bool, sought: Arc<BTreeSet<Content>>) -> Self {
        let packed = unpacks.then(|| Packed {
            stored: Digester::default(),
            queue: Queue::default(),
            state: State::Waiting,
            buffer: vec![0; STEP_BYTES],
        });
        let data = Data { digester: Digester::default(), sought, beginnings: Vec::new(), header_len: None };
        Self { name, len, packed, data }
    }

    /// The [name](super::File::name) of the file.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Takes the file's next bytes, as they are stored.
    pub fn push(&mut self, bytes: &[u8]) {
        let Some(packed) = &mut self.packed else { return self.data.update(bytes) };
        packed.stored.update(bytes);
        if matches!(packed.state, State::Waiting | State::Decoding(_)) {
            packed.queue.with(|queue| queue.extend(bytes));
        }
    }

    /// Decompresses a little. Returns whether there may be more to do before the next piece.
    pub fn step(&mut self) -> bool {
        let Some(packed) = &mut self.packed else { return false };
        let is_complete = packed.stored.bytes() >= self.len;
        if !is_complete && packed.queue.with(|queue| queue.len()) < RESERVE_BYTES {
            return false;
        }

        match &mut packed.state {
            State::Waiting => {
                packed.state = decoder(&self.name, &packed.queue).map_or(State::GivenUp, State::Decoding);
            }
            State::Decoding(decoder) => {
                let is_too_large = self.data.digester.bytes() / MAX_EXPANSION > self.len;
                match decoder.read(&mut packed.buffer) {
                    Ok(0) if is_complete => packed.state = State::Ended,
                    Ok(len) if len > 0 && !is_too_large => self.data.update(&packed.buffer[..len]),
                    _ => packed.state = State::GivenUp,
                }
            }
            State::Ended | State::GivenUp => return false,
        }
        true
    }

    /// Ends the examination, after the last piece.
    pub fn finish(self) -> Examined {
        let Data { digester, beginnings, .. } = self.data;
        let mut examined = Examined { name: self.name, digest: digester.finish(), content: None, beginnings };
        if let Some(packed) = self.packed {
            examined.digest = packed.stored.finish();
            if matches!(packed.state, State::Ended) {
                examined.content = Some(Content(digester.bytes(), digester.finish()));
            }
        }
        examined
    }
}

/// Reads the queue as a job would read this file.
fn decoder(name: &str, queue: &Queue) -> Option<Box<dyn Read + Send>> {
    let head: Vec<u8> = queue.with(|queue| queue.iter().take(HEAD).copied().collect());
    let stored = Box::new(queue.clone());
    match detect(Path::new(name), &head) {
        Some(codec) => Some(Box::new(Decoder::new(codec, stored, name.into()).ok()?)),
        None => Some(stored),
    }
}

impl Queue {
    fn with<T>(&self, action: impl FnOnce(&mut VecDeque<u8>) -> T) -> T {
        action(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Read for Queue {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.with(|queue| queue.read(buf))
    }
}

impl Data {
    fn update(&mut self, bytes: &[u8]) {
        let start = self.digester.bytes();
        let end = start + bytes.len() as u64;
        if start == 0 && bytes.starts_with(b"{") {
            self.header_len = Some(0);
        }
        if self.header_len.is_none() {
            self.header_len = memchr::memchr(b'\n', bytes).map(|index| start + index as u64 + 1);
        }

        // Each content is compared when the byte after it arrives. A header alone is the beginning of all files of
        // its kind, and proves nothing.
        let first_of_len = |len| Content(len, Digest([0; 16]));
        let mut rest = bytes;
        for &Content(len, digest) in self.sought.range(first_of_len(start)..first_of_len(end)) {
            let (before, after) = rest.split_at((len - self.digester.bytes()) as usize);
            self.digester.update(before);
            rest = after;

            let has_rows = self.header_len.is_some_and(|header_len| header_len < len);
            if has_rows && self.digester.finish() == digest {
                self.beginnings.push(Content(len, digest));
            }
        }
        self.digester.update(rest);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use proptest::prelude::*;

    use super::*;

    fn content_of(bytes: &[u8]) -> Content {
        Content(bytes.len() as u64, Digest::of(bytes))
    }

    fn examine(name: &str, stored: &[u8], piece_len: usize, sought: &[Content]) -> Examined {
        let sought = Arc::new(sought.iter().copied().collect());
        let mut examiner = Examiner::new(name.into(), stored.len() as u64, name.ends_with(".zst"), sought);
        for piece in stored.chunks(piece_len) {
            examiner.push(piece);
            while examiner.step() {}
        }
        examiner.finish()
    }

    proptest! {
        #[test]
        fn findings_do_not_depend_on_pieces(lines in 3..200usize, earlier in 2..200usize, piece_len in 1..300usize) {
            let text = |lines: usize| {
                let mut text = Vec::new();
                for line in 0..lines {
                    writeln!(text, "line {line}").unwrap();
                }
                text
            };
            let plain = text(lines);
            let packed = zstd::encode_all(&plain[..], 1).unwrap();
            let sought = [content_of(&text(1)), content_of(&text(earlier)), content_of(b"another\nfile\n")];
            let beginnings = if earlier < lines { &sought[1..2] } else { &[] };

            let examined = examine("a", &plain, piece_len, &sought);
            prop_assert_eq!((examined.digest, examined.content), (Digest::of(&plain), None));
            prop_assert_eq!(&examined.beginnings[..], beginnings);

            let examined = examine("a.zst", &packed, piece_len, &sought);
            prop_assert_eq!((examined.digest, examined.content), (Digest::of(&packed), Some(content_of(&plain))));
            prop_assert_eq!(&examined.beginnings[..], beginnings);

            let truncated = &packed[..packed.len() - 1];
            prop_assert_eq!(examine("a.zst", truncated, piece_len, &sought).content, None);
        }
    }
}
