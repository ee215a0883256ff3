//! Measures how much a stream grows when it is decompressed or converted. Records have offsets in the decoded bytes,
//! but a job knows only the sizes of its files, so its progress must be converted.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::decode::Stream;

/// Counts the bytes that a stream has read from its file (`stored`), and the bytes that it has returned (`decoded`).
#[derive(Debug, Default)]
pub(super) struct Expansion {
    stored: Arc<AtomicU64>,
    decoded: Arc<AtomicU64>,
}

impl Expansion {
    pub(super) fn count_stored<'s>(&self, stream: Stream<'s>) -> Stream<'s> {
        Box::new(Counted { stream, bytes: self.stored.clone() })
    }

    pub(super) fn count_decoded<'s>(&self, stream: Stream<'s>) -> Stream<'s> {
        Box::new(Counted { stream, bytes: self.decoded.clone() })
    }

    /// Scales a decoded length by the compression ratio so far. Decoders read ahead, so the result is somewhat too high
    /// at first.
    pub(super) fn stored_len(&self, decoded_len: u64) -> u64 {
        let stored = self.stored.load(Ordering::Relaxed);
        let decoded = self.decoded.load(Ordering::Relaxed);
        if decoded == 0 {
            return 0;
        }
        (decoded_len as f64 / decoded as f64 * stored as f64) as u64
    }
}

struct Counted<'s> {
    stream: Stream<'s>,
    bytes: Arc<AtomicU64>,
}

impl Read for Counted<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.stream.read(buffer)?;
        self.bytes.fetch_add(len as u64, Ordering::Relaxed);
        Ok(len)
    }
}
