//! Shares a compressed file among several mappers. One thread reads the file and cuts it into slices, all idle threads
//! map the slices, and their output is joined in order. Values and errors thus keep the order of the input, as with one
//! mapper.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};

use super::code::UserCodeRun;
use super::splits::{At, Block, TakeAt, TakeBlock};
use crate::error::Error;
use crate::format::chunk::{Format, InputId};
use crate::scratch::Spool;
use crate::stats::BadRecord;
use crate::sync::lock;

/// Target size of a slice, in bytes. A slice ends at the first record boundary at or after this size.
const SLICE: usize = 4 << 20;

/// The result of one mapper.
pub(super) struct Mapping {
    pub(super) written: Spool,
    pub(super) bad: Vec<(InputId, BadRecord)>,
    /// Bytes of input.
    pub(super) read: u64,
}

/// Blocks of a mapper's input, each with its position.
#[derive(Default)]
pub(super) struct Slice {
    blocks: Vec<(At, Vec<u8>)>,
    len: usize,
}

impl Slice {
    /// Offset of the first block in the input.
    pub(super) fn start(&self) -> u64 {
        let Some((position, _)) = self.blocks.first() else { return 0 };
        let (_, offset) = position;
        *offset
    }

    pub(super) fn give(&self, take: &mut TakeBlock<'_>) -> Result<u64, Error> {
        for (position, block) in &self.blocks {
            take(*position, Block::Bytes(block))?;
        }
        Ok(self.len as u64)
    }

    fn push(&mut self, position: At, block: &[u8]) {
        self.blocks.push((position, block.into()));
        self.len += block.len();
    }
}

type Mapped = Result<Mapping, Error>;

/// Cuts the input from `read` into slices, and calls `map` for each.
pub(super) fn map(
    code: &UserCodeRun<'_>,
    read: &(impl Fn(&mut Vec<(InputId, BadRecord)>, &mut TakeAt<'_>) -> Result<u64, Error> + Sync),
    map: &(dyn Fn(&Slice) -> Mapped + Sync),
) -> Mapped {
    let (queue, slices) = mpsc::channel();
    let mappers = &AtomicUsize::new(0);
    let slices = Mutex::new(slices);

    // Remove the file from the count of unfinished tasks, because each of its slices is counted instead.
    code.count_map_tasks(-1);
    let mapped = std::thread::scope(|scope| {
        let reader = move || {
            let joined = Mapping { written: code.spool(code.memory_per_thread()), bad: Vec::new(), read: 0 };
            let slicer = Slicer {
                code,
                queue,
                mappers,
                slice: Slice::default(),
                header: None,
                pending: VecDeque::new(),
                joined,
            };
            code.halt_on_error(slicer.run(read))
        };

        let reader = std::thread::Builder::new().spawn_scoped(scope, reader);
        let reader = reader.map_err(Error::write("start a thread for", "a compressed input"))?;

        // A worker's slot has resources for only one mapper.
        let threads = if code.is_task { 1 } else { code.context.exec.threads() };
        code.context.exec.run(threads, &|_| {
            mappers.fetch_add(1, Ordering::Relaxed);
            loop {
                let received = lock(&slices).recv();
                let Ok((slice, done)) = received else { break };
                let mapped = map(&slice);
                code.count_map_tasks(-1);
                // After an error the reader no longer waits for the result.
                let _ = done.send(mapped);
            }
        });
        reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });

    code.count_map_tasks(1);
    mapped
}

/// The state of the reader thread, which queues slices and collects their results.
struct Slicer<'s> {
    code: &'s UserCodeRun<'s>,
    queue: Sender<(Slice, Sender<Mapped>)>,
    /// Number of threads that map slices. At most two slices per thread are read ahead, which bounds memory.
    mappers: &'s AtomicUsize,
    slice: Slice,
    /// The header block of a CSV input, which is repeated at the start of each slice.
    header: Option<Vec<u8>>,
    pending: VecDeque<Receiver<Mapped>>,
    joined: Mapping,
}

impl Slicer<'_> {
    fn run(mut self, read: &impl Fn(&mut Vec<(InputId, BadRecord)>, &mut TakeAt<'_>) -> Result<u64, Error>) -> Mapped {
        let mut damaged = Vec::new();
        let sliced = read(&mut damaged, &mut |position, block| self.push(position, block));
        let done = sliced.and_then(|read| {
            // Send the last slice. Even an empty input gets one slice, so that a mapper runs.
            if self.slice.len > 0 || self.pending.is_empty() {
                self.send();
            }
            let max_pending = 0;
            self.collect(max_pending)?;
            Ok(read)
        });

        match done {
            Err(Error::Interrupted) if self.has_too_many_bad() => {}
            done => self.joined.read = done?,
        }

        self.joined.bad.append(&mut damaged);
        Ok(self.joined)
    }

    fn push(&mut self, position: At, mut block: &[u8]) -> Result<(), Error> {
        let (input, mut offset) = position;
        let format = self.code.format();
        if matches!(format, Format::Csv(_)) && self.code.job.runner.parses() {
            match &self.header {
                None => self.header = Some(block.into()),
                Some(header) if self.slice.blocks.is_empty() => self.slice.push((input, offset), header),
                Some(_) => {}
            }
        }

        while !block.is_empty() {
            // For lines, a block is a whole chunk. Cut it at a line end, so that slices do not depend on the chunk
            // size. Other blocks are one record each, and stay whole.
            let earliest_end = (SLICE - 1).saturating_sub(self.slice.len);
            let mut len = block.len();
            if format.is_lines()
                && let Some(rest) = block.get(earliest_end..)
                && let Some(end) = memchr::memchr(b'\n', rest)
            {
                len = earliest_end + end + 1;
            }

            self.slice.push((input, offset), &block[..len]);
            block = &block[len..];
            offset += len as u64;
            if self.slice.len >= SLICE {
                self.send();
                let mappers = self.mappers.load(Ordering::Relaxed).max(1);
                self.collect(2 * mappers)?;
            }
        }
        Ok(())
    }

    fn send(&mut self) {
        let (done, result) = mpsc::channel();
        self.code.count_map_tasks(1);
        let slice = std::mem::take(&mut self.slice);
        // Sending cannot fail, because the receiver outlives this thread.
        let _ = self.queue.send((slice, done));
        self.pending.push_back(result);
    }

    /// Waits for the oldest results until at most this many are pending.
    fn collect(&mut self, max_pending: usize) -> Result<(), Error> {
        while self.pending.len() > max_pending {
            let Some(result) = self.pending.pop_front() else { break };
            // A mapper that has panicked sends nothing.
            let Mapping { written, bad, .. } = result.recv().unwrap_or(Err(Error::Interrupted))?;
            written.blocks(|block| self.joined.written.write(block))?;
            self.joined.bad.extend(bad);
            if self.has_too_many_bad() {
                return Err(Error::Interrupted);
            }
        }
        Ok(())
    }

    /// Whether there are more bad records than the job may skip, so that the rest of the input need not be read.
    fn has_too_many_bad(&self) -> bool {
        self.joined.bad.len() as u64 > self.code.options.skip_bad_records
    }
}
