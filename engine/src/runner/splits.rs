//! The input of mappers: splits, and their records in the form that user code expects.

use std::sync::atomic::AtomicBool;

use super::division::Listed;
use super::text::{MapperInput, PairFields, lines};
use crate::error::{Error, Message};
use crate::format::BYTE_ORDER_MARK;
use crate::format::chunk::{Chunk, Csv, Format, InputId};
use crate::input::PartitionCell;
use crate::input::load::{Access, Loader, Sources, Split, Visit};
use crate::input::source::InputSource;
use crate::row::Batch;
use crate::stats::BadRecord;
use crate::task::{Range, TaskInput};

/// Converted lines are sent to a mapper in blocks of about this many bytes.
const BLOCK: usize = 256 << 10;

/// A position in the input: the number of the input, and an offset in it.
pub(super) type At = (InputId, u64);

/// Receives lines with the position where they begin. If a split has several inputs, an empty block marks the start of
/// each input after the first.
pub(super) type TakeAt<'t> = dyn FnMut(At, &[u8]) -> Result<(), Error> + 't;

/// A part of a mapper's input.
#[derive(Clone, Copy)]
pub(super) enum Block<'b> {
    Bytes(&'b [u8]),
    Batch(&'b Batch),
}

/// Like [`TakeAt`], also for the batches of Parquet files.
pub(super) type TakeBlock<'t> = dyn FnMut(At, Block<'_>) -> Result<(), Error> + 't;

/// Passes a mapper's input to the callback, and adds the damaged files and row groups that it skips to the list.
/// Returns the number of bytes read.
pub(super) type Give<'g> = dyn Fn(&mut Vec<(InputId, BadRecord)>, &mut TakeBlock<'_>) -> Result<u64, Error> + 'g;

/// Inputs that are read in splits. Each split is a map task.
pub(crate) trait Splits: Sync {
    /// The names of all inputs of the job, in order.
    fn names(&self) -> &[String];

    /// These names, with the lengths of the inputs.
    fn listed(&self) -> Vec<Listed<'_>>;

    /// Number of splits.
    fn count(&self) -> u32;

    /// The inputs and byte ranges of split `n`.
    fn ranges(&self, n: u32) -> Box<dyn Iterator<Item = Split> + '_>;

    /// Summarises split `n` as a single range, which has the input and start of its first range, and the total length
    /// of all its ranges.
    fn split(&self, n: u32) -> Split {
        let mut ranges = self.ranges(n);
        let first = ranges.next().unwrap_or(Split { input: 0, start: 0, end: 0 });
        let other_bytes: u64 = ranges.map(|range| range.end - range.start).sum();
        Split { end: first.end + other_bytes, ..first }
    }

    /// Bytes of input whose size is known before it is read.
    fn known_bytes(&self) -> u64;

    /// Converts a length after decompression and recoding to the estimated length in the input's file.
    fn stored_len(&self, input: u32, decoded_len: u64) -> u64;

    /// Passes the records of one of these ranges to `visit`, in order. Returns the number of input bytes read.
    fn load(&self, range: Split, loader: &mut Loader, stop: &AtomicBool, visit: &mut Visit<'_>) -> Result<u64, Error>;

    /// Reads a byte range of an input as it is stored, without decoding it.
    fn read(&self, range: Split, loader: &mut Loader) -> Result<Vec<u8>, Error>;

    /// Whether an input is a Parquet file.
    fn is_parquet(&self, input: u32) -> bool;

    /// The cells that folders add to the rows of an input.
    fn partition_cells(&self, input: u32) -> Vec<PartitionCell>;

    /// Whether split `n` can be read again.
    fn is_rereadable(&self, n: u32) -> bool;

    /// Whether split `n` is a compressed file that several mappers may share.
    fn is_shared(&self, n: u32) -> bool;

    /// See [`InputSource::notes`].
    fn notes(&self) -> Vec<Message>;
}

/// Files of this machine, with the ranges of each map task.
pub(crate) struct Local<'l> {
    pub(crate) sources: &'l Sources,
    pub(crate) splits: &'l [Vec<Split>],
}

pub(super) fn listed(sources: &Sources) -> Vec<Listed<'_>> {
    let mut inputs = Vec::new();
    for (name, input) in sources.names.iter().zip(&sources.inputs) {
        let len = if input.source.is_rereadable() { Some(input.len) } else { None };
        inputs.push((name.as_str(), len));
    }
    inputs
}

impl Splits for Local<'_> {
    fn names(&self) -> &[String] {
        &self.sources.names
    }
    fn listed(&self) -> Vec<Listed<'_>> {
        listed(self.sources)
    }
    fn count(&self) -> u32 {
        self.splits.len() as u32
    }
    fn ranges(&self, n: u32) -> Box<dyn Iterator<Item = Split> + '_> {
        Box::new(self.splits[n as usize].iter().copied())
    }
    fn known_bytes(&self) -> u64 {
        self.sources.known_bytes()
    }
    fn stored_len(&self, input: u32, decoded_len: u64) -> u64 {
        self.sources.reading.stored_len(input, decoded_len)
    }
    fn load(&self, range: Split, loader: &mut Loader, stop: &AtomicBool, visit: &mut Visit<'_>) -> Result<u64, Error> {
        self.sources.load_split(range, loader, stop, visit)
    }
    fn read(&self, range: Split, loader: &mut Loader) -> Result<Vec<u8>, Error> {
        self.sources.read_range(range.input, range.start..range.end, loader).map(Vec::from)
    }
    fn is_parquet(&self, input: u32) -> bool {
        self.sources.reading.excludes_folders(input, &self.sources.names) || self.sources.is_parquet(input)
    }
    fn partition_cells(&self, input: u32) -> Vec<PartitionCell> {
        self.sources.reading.partition_cells(input, &self.sources.names)
    }
    fn is_rereadable(&self, n: u32) -> bool {
        // A pipe can be read only once.
        let can_reread = |range: &Split| self.sources.inputs[range.input as usize].source.is_rereadable();
        self.splits[n as usize].iter().all(can_reread)
    }
    fn is_shared(&self, n: u32) -> bool {
        // A pipe is not shared, because its records would be delayed until enough have arrived to fill a slice.
        let [range] = self.splits[n as usize][..] else { return false };
        self.is_rereadable(n) && self.sources.access[range.input as usize] == Access::Stream
    }
    fn notes(&self) -> Vec<Message> {
        self.sources.notes()
    }
}

/// The splits of a map task in a cluster's job, each with its ranges. A task has one split, unless several small files
/// share the task.
pub(crate) struct TaskSplits<'t> {
    pub(crate) input: &'t TaskInput<'t>,
    pub(crate) splits: &'t [&'t [Range]],
}

impl Splits for TaskSplits<'_> {
    fn names(&self) -> &[String] {
        self.input.names()
    }
    fn listed(&self) -> Vec<Listed<'_>> {
        self.input.listing.iter().map(|object| (object.name.as_str(), Some(object.len))).collect()
    }
    fn count(&self) -> u32 {
        self.splits.len() as u32
    }
    fn ranges(&self, n: u32) -> Box<dyn Iterator<Item = Split> + '_> {
        Box::new(self.splits[n as usize].iter().map(|range| Split::from(*range)))
    }
    fn known_bytes(&self) -> u64 {
        self.input.known_bytes()
    }
    fn stored_len(&self, input: u32, decoded_len: u64) -> u64 {
        self.input.stored_len(input, decoded_len)
    }
    fn load(&self, range: Split, loader: &mut Loader, _: &AtomicBool, visit: &mut Visit<'_>) -> Result<u64, Error> {
        self.input.load_range(range.into(), loader, visit)
    }
    fn read(&self, range: Split, loader: &mut Loader) -> Result<Vec<u8>, Error> {
        self.input.read_range(range.into(), loader)
    }
    fn is_parquet(&self, input: u32) -> bool {
        self.input.access(input) == Some(Access::Parquet)
    }
    fn partition_cells(&self, input: u32) -> Vec<PartitionCell> {
        self.input.partition_cells(input)
    }
    fn is_rereadable(&self, _: u32) -> bool {
        true
    }
    fn is_shared(&self, n: u32) -> bool {
        let [range] = self.splits[n as usize] else { return false };
        self.input.access(range.object) == Some(Access::Stream)
    }
    fn notes(&self) -> Vec<Message> {
        self.input.notes()
    }
}

/// Passes the rows of a CSV input to mappers that parse them. The first record holds the cell separator, as one byte,
/// and the header. Each further record is a block of whole rows. The blocks do not depend on the chunk size.
#[derive(Default)]
pub(super) struct Rows {
    begun: bool,
    block: Vec<u8>,
    /// The record being sent: a block, prefixed with its length.
    buffer: Vec<u8>,
    /// Position of the block.
    position: At,
}

impl Rows {
    /// Passes on the first record.
    pub(super) fn begin(&mut self, csv: Csv, chunk: &Chunk<'_>, take: &mut TakeAt<'_>) -> Result<(), Error> {
        self.begun = true;
        chunk.check_header(csv).map_err(|error| error.of_input(chunk.input_name()))?;
        self.position = (chunk.input(), chunk.offset());
        self.block.extend(csv.separator());
        self.block.extend_from_slice(chunk.header());
        self.give(take)
    }

    pub(super) fn push(&mut self, csv: Csv, chunk: &Chunk<'_>, take: &mut TakeAt<'_>) -> Result<(), Error> {
        if !self.begun {
            self.begin(csv, chunk, take)?;
        }

        let mut rows = chunk.rows();
        while !rows.is_empty() {
            if self.block.is_empty() {
                let consumed = chunk.bytes().len() - rows.len();
                self.position = (chunk.input(), chunk.offset() + consumed as u64);
            }

            let room = BLOCK.saturating_sub(self.block.len());
            let (whole, rest) = rows.split_at(csv.rows_len(rows, room));
            self.block.extend_from_slice(whole);
            rows = rest;
            if self.block.len() >= BLOCK {
                self.give(take)?;
            }
        }
        Ok(())
    }

    fn give(&mut self, take: &mut TakeAt<'_>) -> Result<(), Error> {
        self.buffer.clear();
        self.buffer.extend_from_slice(&(self.block.len() as u32).to_le_bytes());
        self.buffer.append(&mut self.block);
        take(self.position, &self.buffer)
    }

    /// Passes on the last block.
    pub(super) fn finish(mut self, take: &mut TakeAt<'_>) -> Result<(), Error> {
        if self.block.is_empty() { Ok(()) } else { self.give(take) }
    }
}

/// Passes the records of a chunk to `take` as lines, which mappers of text read. A record that contains line feeds
/// becomes several lines. A whole file is passed on unchanged.
pub(super) fn feed_text(
    mapper_input: &MapperInput,
    chunk: &Chunk<'_>,
    buffer: &mut Vec<u8>,
    take: &mut TakeAt<'_>,
) -> Result<(), Error> {
    let bytes = chunk.bytes();
    let is_lines = chunk.format().is_lines();
    let position_at = |offset| (chunk.input(), offset);
    if chunk.format() == Format::Whole {
        take(position_at(0), mark_of(chunk))?;
        return take(position_at(chunk.offset()), bytes);
    }

    let wants_plain_lines = is_lines && *mapper_input == MapperInput::Lines;
    let has_no_carriage_return = || memchr::memchr(b'\r', bytes).is_none();
    if wants_plain_lines && has_no_carriage_return() {
        take(position_at(chunk.offset()), bytes)?;
        // The last line of a file may lack its line feed, but scripts always get one.
        let end = chunk.offset() + bytes.len() as u64;
        if bytes.last().is_some_and(|b| *b != b'\n') {
            take(position_at(end), b"\n")?;
        }
        return Ok(());
    }

    let mut taken = Ok(());
    let add = |record: &[u8]| {
        mapper_input.line(record, offset_of(record, chunk), buffer);
        if buffer.len() >= BLOCK {
            if taken.is_ok() {
                taken = take(position_at(chunk.offset()), buffer);
            }
            buffer.clear();
        }
    };

    if is_lines {
        lines(bytes, add);
    } else {
        chunk.records().for_each(add);
    }

    taken?;
    take(position_at(chunk.offset()), buffer)?;
    buffer.clear();
    Ok(())
}

/// The byte order mark that precedes the chunk of a whole file; empty if the file has none.
fn mark_of(chunk: &Chunk<'_>) -> &'static [u8] {
    let len = BYTE_ORDER_MARK.len().min(chunk.offset() as usize);
    &BYTE_ORDER_MARK[..len]
}

/// Passes a whole file to `take` as one record, prefixed with its length and a `tag`. A length beyond 32 bits is sent
/// as `u32::MAX`, which the mapper rejects.
pub(super) fn raw_record(chunk: &Chunk<'_>, tag: &[u8], take: &mut TakeAt<'_>) -> Result<(), Error> {
    let mark = mark_of(chunk);
    let len = tag.len() + mark.len() + chunk.bytes().len();
    let len_prefix = u32::try_from(len).unwrap_or(u32::MAX).to_le_bytes();
    let head = [&len_prefix, tag, mark].concat();
    take((chunk.input(), 0), &head)?;
    take((chunk.input(), chunk.offset()), chunk.bytes())
}

/// Offset of a record of this chunk in its input. A byte order mark at the start belongs to the first record.
pub(super) fn offset_of(record: &[u8], chunk: &Chunk<'_>) -> u64 {
    let offset_in_chunk = record.as_ptr() as usize - chunk.bytes().as_ptr() as usize;
    if offset_in_chunk == 0 && chunk.begins_input() {
        return 0;
    }
    chunk.offset() + offset_in_chunk as u64
}

impl MapperInput {
    /// Appends a line, which begins at `offset` of its input, as a mapper reads it.
    fn line(&self, line: &[u8], offset: u64, out: &mut Vec<u8>) {
        match self {
            Self::Lines => out.extend_from_slice(line),
            Self::Keys(between) => {
                out.extend_from_slice(line);
                out.extend_from_slice(between);
            }
            Self::Offsets(between) => {
                out.extend_from_slice(offset.to_string().as_bytes());
                out.extend_from_slice(between);
                out.extend_from_slice(line);
            }
            Self::Pairs { separator, read } => {
                let (key, value) = match super::keys::find(line, separator) {
                    Some(key_len) => (&line[..key_len], &line[key_len + separator.len()..]),
                    None => (line, &b""[..]),
                };

                match read {
                    PairFields::Both(between) => {
                        out.extend_from_slice(key);
                        out.extend_from_slice(between);
                        out.extend_from_slice(value);
                    }
                    PairFields::Key => out.extend_from_slice(key),
                    PairFields::Value => out.extend_from_slice(value),
                }
            }
        }
        out.push(b'\n');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The records that a parsing mapper gets for a split, without their length prefixes.
    fn read(text: &[u8], split: std::ops::Range<usize>, size: usize) -> Vec<String> {
        let (mut rows, mut all) = (Rows::default(), Vec::new());
        let mut take = |_: At, record: &[u8]| {
            assert_eq!(record[..4], (record.len() as u32 - 4).to_le_bytes());
            all.push(String::from_utf8(record[4..].to_vec()).unwrap());
            Ok(())
        };
        for start in split.clone().step_by(size) {
            let range = Format::Csv(Csv::default()).cut(text, start, split.end.min(start + size));
            if !range.is_empty() {
                let chunk = Chunk::new(&text[range.clone()], Format::Csv(Csv::default()), 0, "").at(range.start as u64);
                let chunk = chunk.of_table(Csv::default(), text, None);
                let Format::Csv(csv) = chunk.format() else { unreachable!("the format stays") };
                rows.push(csv, &chunk, &mut take).unwrap();
            }
        }
        rows.finish(&mut take).unwrap();
        all
    }

    #[test]
    fn every_split_has_the_header_and_blocks_do_not_depend_on_chunks() {
        let rows: String = (0..60_000).map(|n| format!("{n};\"a\n{n}\"\n")).collect();
        let text = format!("Title;\n\nid;text\n{rows}");
        let border = text.len() / 2;
        for split in [0..border, border..text.len()] {
            let want = read(text.as_bytes(), split.clone(), text.len());
            assert_eq!(want[0], ";id;text\n");
            assert!(
                want.len() > 2 && want[1..want.len() - 1].iter().all(|block| block.len() >= BLOCK),
                "{}",
                want.len()
            );
            for size in [5_000, 100_000] {
                assert!(read(text.as_bytes(), split.clone(), size) == want, "chunks of {size}");
            }
        }
        let both = [0..border, border..text.len()].map(|split| read(text.as_bytes(), split, 10_000)[1..].concat());
        assert!(both.concat() == rows);
    }
}
