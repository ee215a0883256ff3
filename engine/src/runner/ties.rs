//! Reproduces Hadoop's order of lines with equal keys, for small script jobs. Hadoop leaves this order unspecified, but
//! the results of some scripts, such as a top ten, depend on it.
//!
//! Hadoop's map task (`MapTask.MapOutputBuffer`) indexes its lines from the last to the first, and sorts the index by
//! part and key (`quicksort`). [`sort`] does the same before the lines enter the pipeline, and the pipeline then
//! preserves the order of each key's values. The result depends on all lines of the task, so each file is one task, on
//! one machine and on a cluster.

use super::job::{Reduces, RunnerJob};
use super::quicksort;
use super::text::{Shape, ShuffleApp, lines, whole_lines};
use crate::error::Error;
use crate::scratch::Spool;

/// Size limit for reproducing Hadoop's order, in bytes. Applies separately to the job's input and to each mapper's
/// output. Hadoop can sort this much without spilling.
pub(super) const MAX_BYTES: u64 = 16 << 20;
/// Maximum number of lines of a mapper's output. It bounds the time of the sort.
const MAX_LINES: usize = 1 << 20;
/// Maximum bytes of these lines together with their encoded keys, which may repeat fields.
const MAX_HELD: usize = 3 * MAX_BYTES as usize;
/// No setting makes a map task smaller than this many bytes.
const MIN_SPLIT: u64 = 256 << 10;
/// Sorted lines are written in blocks of about this many bytes.
const BLOCK: usize = 256 << 10;
/// Number of bytes of a key in [`Entry::head`].
const HEAD_BYTES: usize = 8;

impl RunnerJob {
    /// Whether the job gets Hadoop's order of equal keys, for `bytes` bytes of input. It does not if its settings make
    /// tasks other than one per file, because a local run and a cluster would then cut the input at different offsets.
    pub(super) fn orders_ties(&self, bytes: u64) -> bool {
        let division = &self.division;
        let by_files = !division.combines && division.lines.is_none();
        let task_bytes = division.bytes(bytes, MAX_BYTES).clamp(MIN_SPLIT, MAX_BYTES);
        let has_task_per_file = by_files && bytes <= task_bytes;
        let sorts_text = matches!(self.shape, Shape::Text(_)) && self.reduces != Reduces::None;
        sorts_text && has_task_per_file && !self.is_stable
    }
}

/// A line in the index.
struct Entry {
    /// The first bytes of the encoded key, padded with zeros.
    head: u64,
    /// Offset of the encoded key. The line is stored right after it.
    offset: u32,
    /// Length of the encoded key.
    len: u32,
}

/// Sorts a mapper's lines as Hadoop does, by the keys that `pairs` encodes. Does nothing if the output exceeds the
/// limits above.
pub(super) fn sort(written: &mut Spool, pairs: &ShuffleApp) -> Result<(), Error> {
    let Some((mut index, held)) = indexed(written, pairs)? else {
        return Ok(());
    };
    let key = |entry: &Entry| &held[entry.offset as usize..][..entry.len as usize];
    index.reverse();
    quicksort::sort(&mut index, &|a, b| {
        a.head.cmp(&b.head).then_with(|| {
            let both_fit_in_head = a.len.max(b.len) <= HEAD_BYTES as u32;
            if both_fit_in_head { a.len.cmp(&b.len) } else { key(a).cmp(key(b)) }
        })
    });

    written.clear();
    let mut block = Vec::new();
    for entry in index {
        let rest = &held[(entry.offset + entry.len) as usize..];
        let line = memchr::memchr(b'\n', rest).map_or(rest, |end| &rest[..=end]);
        block.extend_from_slice(line);
        if block.len() >= BLOCK {
            written.write(&block)?;
            block.clear();
        }
    }
    Ok(written.write(&block)?)
}

/// Entries, and the keys and lines that they point to.
type Index = (Vec<Entry>, Vec<u8>);

/// Reads all lines into memory; `None` if they exceed a bound.
fn indexed(written: &Spool, pairs: &ShuffleApp) -> Result<Option<Index>, Error> {
    if written.len() > MAX_BYTES {
        return Ok(None);
    }

    let mut index = Vec::new();
    let mut held = Vec::new();
    let mut key = Vec::new();
    let mut fits = true;
    whole_lines(written, |block| {
        lines(block, |line| {
            if fits {
                pairs.key_of(line, &mut key);
                let held_after = held.len() + key.len() + line.len();
                fits = index.len() < MAX_LINES && held_after < MAX_HELD;
            }

            if fits {
                let byte_or_zero = |n: usize| key.get(n).copied().unwrap_or(0);
                let head = u64::from_be_bytes(std::array::from_fn(byte_or_zero));
                index.push(Entry { head, offset: held.len() as u32, len: key.len() as u32 });
                held.extend_from_slice(&key);
                held.extend_from_slice(line);
                held.push(b'\n');
            }
        });
        Ok(())
    })?;
    if fits { Ok(Some((index, held))) } else { Ok(None) }
}
