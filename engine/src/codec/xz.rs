//! Decodes the .xz format with liblzma: all streams of a file, with their checksums and padding.

use std::io::{self, BufRead, BufReader, Read};

use liblzma::stream::{Action, CONCATENATED, Error, Status, Stream};

use super::window::{ADVICE, Windows};

/// Reads the decompressed content of a file. Errors about its content are `InvalidData`.
pub(crate) struct Decoder<R> {
    packed: BufReader<R>,
    stream: Stream,
    windows: Windows,
    has_ended: bool,
}

impl<R: Read> Decoder<R> {
    pub(crate) fn new(packed: R, windows: Windows) -> io::Result<Self> {
        // Start with a memory limit of 1 byte. liblzma then returns `MemLimit` before it allocates a dictionary, so
        // that `make_room` can charge the dictionary to the budget.
        let stream = Stream::new_stream_decoder(1, CONCATENATED)?;
        Ok(Self { packed: BufReader::with_capacity(64 << 10, packed), stream, windows, has_ended: false })
    }

    /// Raises liblzma's memory limit until the next dictionary fits. Fails if the window budget does not allow that.
    fn make_room(&mut self) -> io::Result<()> {
        if let Some(limit) = self.raise_limit() {
            let fits_budget = self.windows.grow(limit);
            if fits_budget {
                return Ok(());
            }
        }
        Err(io::Error::new(io::ErrorKind::Unsupported, format!("the xz data has a window that is too large; {ADVICE}")))
    }

    /// Tries growing memory limits. Returns the first that liblzma accepts, or that exceeds the budget.
    fn raise_limit(&mut self) -> Option<u64> {
        let mut limit: u64 = 1 << 20;
        while limit <= self.windows.limit() {
            let outcome = self.stream.set_memlimit(limit);
            if outcome.is_ok() {
                break;
            }
            limit = limit.checked_add(limit / 4)?;
        }
        Some(limit)
    }
}

impl<R: Read> Read for Decoder<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let invalid =
            |message: String| io::Error::new(io::ErrorKind::InvalidData, message + "; check the file with 'xz -t'");
        while !self.has_ended && !out.is_empty() {
            let input = self.packed.fill_buf()?;
            let in_before = self.stream.total_in();
            let out_before = self.stream.total_out();
            let is_last = input.is_empty();
            let action = if is_last { Action::Finish } else { Action::Run };
            let status = self.stream.process(input, out, action);

            let offset = self.stream.total_in();
            self.packed.consume((offset - in_before) as usize);
            let len = (self.stream.total_out() - out_before) as usize;
            match status {
                Ok(Status::StreamEnd) => self.has_ended = true,
                Ok(_) if is_last && len == 0 => {
                    return Err(invalid(format!("truncated xz data: it ends at byte {offset}")));
                }
                Ok(_) => {}
                Err(Error::MemLimit) => self.make_room()?,
                Err(e) => {
                    return Err(invalid(format!("corrupt xz data near byte {offset} of the compressed file: {e}")));
                }
            }

            if len > 0 {
                return Ok(len);
            }
        }
        Ok(0)
    }
}
