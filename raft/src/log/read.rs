//! Reads frames from the database in order, and checks the chain of their hashes.

use gristmill_knob::knob;

use super::Error;
use super::frame::{self, Frame, Hash};
use crate::disk::Kv;

/// Number of chunks that one database query fetches (at most 1 MiB).
const CHUNKS_AT_A_TIME: usize = 256;

/// Reads the frames of a range of indices, one after another.
#[derive(Debug)]
pub(crate) struct Reader<'a, K> {
    kv: &'a K,
    /// The index of the next frame.
    next: u64,
    /// The index after the last frame.
    end: u64,
    /// Expected "previous hash" of the next frame, or `None` if it is unknown.
    expected: Option<Hash>,
    /// Chunks that were fetched but not used yet, in reverse order.
    fetched: Vec<(u64, u16, Vec<u8>)>,
    /// Key at which the next fetch starts.
    from: Vec<u8>,
    exhausted: bool,
}

impl<'a, K: Kv> Reader<'a, K> {
    pub(crate) fn new(kv: &'a K, start: u64, end: u64, expected: Option<Hash>) -> Self {
        let from = frame::key(start, 0).to_vec();
        Self { kv, next: start, end, expected, fetched: Vec::new(), from, exhausted: false }
    }

    /// The next frame; `None` after the last.
    pub(crate) fn next(&mut self) -> Result<Option<Frame>, Error> {
        if self.next >= self.end {
            return Ok(None);
        }

        let index = self.next;
        let bytes = self.gather(index)?;
        let frame = frame::decode(bytes)
            .map_err(|damage| Error::loss(format!("an intact entry {index}"), damage.to_string()))?;
        if frame.tip.id.index() != index {
            return Err(Error::loss(format!("entry {index}"), format!("entry {} in its place", frame.tip.id.index())));
        }

        if self.expected.is_some_and(|expected| expected != frame.previous) {
            let expected = format!("entry {index} that follows entry {}", index.wrapping_sub(1));
            return Err(Error::loss(expected, "an entry that follows a different one"));
        }

        self.expected = Some(frame.tip.hash);
        self.next += 1;
        Ok(Some(frame))
    }

    /// Reassembles the frame at `index` from its chunks.
    fn gather(&mut self, index: u64) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        let mut chunks = 0_u16;
        while let Some((found, chunk)) = self.peek()? {
            if found != index {
                break;
            }
            if chunk != chunks {
                return Err(Error::loss(format!("chunk {chunks} of entry {index}"), format!("chunk {chunk}")));
            }
            if let Some((_, _, value)) = self.fetched.pop() {
                bytes.extend(value);
            }
            chunks += 1;
        }

        if chunks == 0 {
            let found = match self.peek()? {
                Some((next, _)) => format!("entry {next}"),
                None => "the end of the log".to_string(),
            };
            return Err(Error::loss(format!("entry {index}"), found));
        }
        Ok(bytes)
    }

    fn peek(&mut self) -> Result<Option<(u64, u16)>, Error> {
        if self.fetched.is_empty() && !self.exhausted {
            let to = frame::key(self.end, 0);
            let pairs = self.kv.range(&self.from, &to, knob!(CHUNKS_AT_A_TIME, 1, 4))?;
            self.exhausted = pairs.len() < knob!(CHUNKS_AT_A_TIME, 1, 4);
            for (key, value) in pairs.into_iter().rev() {
                let Some((index, chunk)) = frame::parse_key(&key) else {
                    return Err(Error::loss("only keys of entries", format!("the key {key:02x?}")));
                };
                if self.fetched.is_empty() {
                    self.from = frame::key_after(&key);
                }
                self.fetched.push((index, chunk, value));
            }
        }
        Ok(self.fetched.last().map(|(index, chunk, _)| (*index, *chunk)))
    }
}
