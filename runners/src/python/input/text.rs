//! Passes lines, and other records of text, to an interpreter. A record that is not UTF-8 is a bad record: the frame
//! ends before it, and the next one begins after it.

use std::collections::VecDeque;
use std::ops::Range;

use gristmill_engine::codec::charset::check_utf8;
use gristmill_engine::runner::BadRecord;

use super::router::Router;
use crate::python::frame::{self, Down};

/// Bytes of the length that precedes each record of a `Records` frame.
const PREFIX_LEN: usize = 4;

/// Turns the batches of a task's records into frames.
#[derive(Default)]
pub(crate) struct TextRecords {
    /// Number of bad records that may be skipped. One more fails the job, so reading stops there.
    skip: u64,
    /// Whether records are bytes, which need no check.
    is_binary: bool,
    /// Total size in bytes of the batches so far.
    bytes_read: usize,
    pub(crate) bad: Vec<BadRecord>,
}

impl TextRecords {
    pub(crate) fn new(skip: u64, is_binary: bool) -> Self {
        Self { skip, is_binary, ..Self::default() }
    }

    /// Appends frames of this `kind` for a batch, and the length of each one's input to `input_lens`.
    pub(crate) fn push(&mut self, kind: Down, batch: &[u8], router: &mut Router, input_lens: &mut VecDeque<usize>) {
        let mut rest = batch;
        while !rest.is_empty() {
            let has_failed = self.bad.len() as u64 > self.skip;
            let bad = if has_failed { Some(0..rest.len()) } else { self.first_bad(kind, rest) };
            let bad = bad.unwrap_or(rest.len()..rest.len());
            if bad.start > 0 {
                frame::append(kind, &[&rest[..bad.start]], &mut router.frames);
                input_lens.push_back(bad.start);
            }
            if !bad.is_empty() {
                router.skip(bad.len());
                input_lens.push_back(bad.len());
            }

            self.bytes_read += bad.end;
            rest = &rest[bad.end..];
        }
    }

    /// Lists the first bad record of `bytes`, and returns its range with its length or its line end.
    fn first_bad(&mut self, kind: Down, bytes: &[u8]) -> Option<Range<usize>> {
        if self.is_binary {
            return None;
        }

        let (range, record) = if kind == Down::Lines { first_bad_line(bytes)? } else { first_bad_record(bytes)? };
        let reason = check_utf8(record).err()?.to_string();
        self.bad.push(BadRecord { at: self.bytes_read + range.start, reason, record: record.into() });
        Some(range)
    }
}

fn first_bad_line(lines: &[u8]) -> Option<(Range<usize>, &[u8])> {
    let offset = check_utf8(lines).err()?.offset();
    let start = memchr::memrchr2(b'\n', b'\r', &lines[..offset]).map_or(0, |end| end + 1);
    let end = memchr::memchr2(b'\n', b'\r', &lines[offset..]).map_or(lines.len(), |len| offset + len);
    let line_end_len = if lines[end..].starts_with(b"\r\n") { 2 } else { 1 };
    Some((start..lines.len().min(end + line_end_len), &lines[start..end]))
}

fn first_bad_record(records: &[u8]) -> Option<(Range<usize>, &[u8])> {
    let mut start = 0;
    loop {
        let (len, rest) = records.get(start..)?.split_first_chunk::<PREFIX_LEN>()?;
        let record = rest.get(..u32::from_le_bytes(*len) as usize)?;
        let end = start + PREFIX_LEN + record.len();
        if check_utf8(record).is_err() {
            return Some((start..end, record));
        }
        start = end;
    }
}
