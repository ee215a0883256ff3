//! Divides inputs into splits with a fixed number of lines, for jobs that run a process for every few lines.

use std::io::{ErrorKind, Read};
use std::sync::atomic::{AtomicBool, Ordering};

use super::{Access, Sources, Split};
use crate::codec::HEAD;
use crate::error::Error;
use crate::input::decode::ReadOptions;

/// Maximum number of these splits in a job.
const MAX_SPLITS: usize = 100_000;
/// Bytes that are read at a time.
const BLOCK: usize = 1 << 20;

impl Sources {
    /// Divides all inputs into splits of `lines` lines, in order. The last split of an input may have fewer. Empty
    /// inputs get no split, unless all inputs are empty.
    pub(crate) fn splits_of_lines(&mut self, lines: u64, stop: &AtomicBool) -> Result<Vec<Split>, Error> {
        let mut splits = LineSplits { finished: Vec::new(), lines, input: 0, start: 0, count: 0 };
        for (input_id, input) in (0..).zip(&self.inputs) {
            splits.input = input_id;
            splits.start = 0;
            splits.count = 0;
            self.read_line_ends(input_id, &mut splits, stop)?;
            splits.cut(input.len)?;
        }

        self.exact = !splits.finished.is_empty();
        if self.exact { Ok(splits.finished) } else { Ok(self.splits(u64::MAX)) }
    }

    /// Passes the offset after each line end of an input to `splits`. Lines end at LF, CR or CRLF.
    fn read_line_ends(&self, input_id: u32, splits: &mut LineSplits, stop: &AtomicBool) -> Result<(), Error> {
        let input = &self.inputs[input_id as usize];
        let name = &self.names[input_id as usize];
        if !input.source.is_rereadable() {
            return Err(indivisible(name));
        }

        let reader = input.reader().map_err(|e| self.open_error(input_id, e))?;
        let mut file = reader.take(input.len);
        let mut block = vec![0; BLOCK];
        let mut offset = 0;
        let mut ends = LineEnds::default();

        while !stop.load(Ordering::Relaxed) {
            let n = match file.read(&mut block) {
                Ok(0) => return ends.finish(splits),
                Ok(n) => n,
                Err(e) if e.kind() == ErrorKind::Interrupted => continue,
                Err(e) => return Err(self.read_error(input_id, offset, e)),
            };
            if offset == 0 {
                check_divisible(&self.reading, name, &block[..n])?;
            }

            ends.find(&block[..n], offset, |end| splits.add_line(end))?;
            offset += n as u64;
        }
        Err(Error::Interrupted)
    }
}

/// Fails unless the input that begins with `start` can be read from any offset.
fn check_divisible(reading: &ReadOptions, name: &str, start: &[u8]) -> Result<(), Error> {
    let head = &start[..start.len().min(HEAD)];
    match reading.access(name, head)? {
        Access::Ranges => Ok(()),
        Access::Stream | Access::Parquet => Err(indivisible(name)),
    }
}

fn indivisible(name: &str) -> Error {
    Error::Usage(format!("{name} is a pipe, compressed, Parquet or not UTF-8, so it cannot be divided by lines"))
}

/// Like [`Sources::splits_of_lines`], for in-memory inputs, each given as its name and content. Returns no splits if
/// all inputs are empty.
pub(crate) fn splits_of_contents(
    inputs: &[(String, Vec<u8>)],
    lines: u64,
    reading: &ReadOptions,
) -> Result<Vec<Split>, Error> {
    let mut splits = LineSplits { finished: Vec::new(), lines, input: 0, start: 0, count: 0 };
    for (input_id, (name, content)) in (0..).zip(inputs) {
        if content.is_empty() {
            continue;
        }
        check_divisible(reading, name, content)?;

        splits.input = input_id;
        splits.start = 0;
        splits.count = 0;
        let mut ends = LineEnds::default();
        ends.find(content, 0, |end| splits.add_line(end))?;
        ends.finish(&mut splits)?;
        splits.cut(content.len() as u64)?;
    }
    Ok(splits.finished)
}

/// Finds line ends in consecutive blocks.
#[derive(Default)]
struct LineEnds {
    /// The offset after a CR that has not been reported yet, because it may be the first half of a CRLF.
    after_cr: Option<u64>,
}

impl LineEnds {
    /// Calls `on_line_end` with the offset after each line end in a block that begins at offset `offset`.
    fn find(
        &mut self,
        block: &[u8],
        offset: u64,
        mut on_line_end: impl FnMut(u64) -> Result<(), Error>,
    ) -> Result<(), Error> {
        for found in memchr::memchr2_iter(b'\n', b'\r', block) {
            let start = offset + found as u64;
            if let Some(end) = self.after_cr.take() {
                let completes_crlf = block[found] == b'\n' && end == start;
                if !completes_crlf {
                    on_line_end(end)?;
                }
            }
            match block[found] {
                b'\r' => self.after_cr = Some(start + 1),
                _ => on_line_end(start + 1)?,
            }
        }
        Ok(())
    }

    /// Reports a CR at the end of the input as a line end.
    fn finish(self, splits: &mut LineSplits) -> Result<(), Error> {
        match self.after_cr {
            Some(end) => splits.add_line(end),
            None => Ok(()),
        }
    }
}

/// Collects the finished splits, and counts the lines of the current split.
struct LineSplits {
    finished: Vec<Split>,
    /// Lines per split.
    lines: u64,
    input: u32,
    start: u64,
    count: u64,
}

impl LineSplits {
    fn add_line(&mut self, end: u64) -> Result<(), Error> {
        self.count += 1;
        if self.count < self.lines { Ok(()) } else { self.cut(end) }
    }

    /// Ends the current split here, if it is not empty.
    fn cut(&mut self, end: u64) -> Result<(), Error> {
        if end > self.start {
            if self.finished.len() == MAX_SPLITS {
                return Err(Error::Usage(format!(
                    "the input has more than {MAX_SPLITS} map tasks; give them more lines each"
                )));
            }
            self.finished.push(Split { input: self.input, start: self.start, end });
        }

        self.start = end;
        self.count = 0;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_ends_are_found_however_blocks_are_cut() {
        let text = b"one\r\ntwo\rthree\n\r\n\r\rlast\r";
        for size in 1..=text.len() {
            let (mut ends, mut found) = (LineEnds::default(), Vec::new());
            for (n, block) in text.chunks(size).enumerate() {
                let add = |end| {
                    found.push(end);
                    Ok(())
                };
                ends.find(block, (n * size) as u64, add).unwrap();
            }
            found.extend(ends.after_cr);
            assert_eq!(found, [5, 9, 15, 17, 18, 19, 24], "blocks of {size}");
        }
    }
}
