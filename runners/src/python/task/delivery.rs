//! Delivers the output of a job's last tasks to the calling program while they run. The other side is `_client/stream.py`.
//!
//! A task writes its chunks to a folder as files named `TASK-NUMBER`, and marks its end with an empty file. The caller
//! reads them in that order, and removes them. Tasks pause while too many chunks are unread.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use gristmill_engine::runner::{Attempt, Stage};
use gristmill_engine::sync::lock;

/// A chunk is written once it has `CHUNK` bytes, or once `PERIOD` has passed since the previous chunk.
const CHUNK: usize = 1 << 20;
const PERIOD: Duration = Duration::from_millis(10);
/// Maximum total bytes of unread chunks. Above this limit, a task continues only if the caller will need its output
/// soon: at most `MAX_UNREAD_AHEAD` unread bytes may come before its next chunk.
const MAX_UNREAD: usize = 256 << 20;
const MAX_UNREAD_AHEAD: usize = 8 << 20;
/// Minimum size at which a chunk is accounted against the limit. This bounds the number of files.
const MIN_CHARGE: usize = 64 << 10;

pub(crate) struct Delivery {
    folder: PathBuf,
    /// The stage whose tasks stream their output.
    pub(crate) stage: Stage,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The size of each possibly unread chunk, keyed by task and chunk number, and the sum of these sizes.
    waiting: BTreeMap<ChunkId, usize>,
    bytes: usize,
    /// The tasks that have begun, and those that have written a chunk.
    begun: BTreeSet<u32>,
    written: BTreeSet<u32>,
}

/// Identifies a chunk. The caller reads chunks in the order of their ids.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ChunkId {
    task: u32,
    number: u64,
}

impl State {
    /// Whether more than `MAX_UNREAD_AHEAD` unread bytes come before a chunk.
    fn is_far_ahead(&self, chunk: ChunkId) -> bool {
        let mut unread = 0;
        for (_, bytes) in self.waiting.range(..chunk) {
            unread += bytes;
            if unread > MAX_UNREAD_AHEAD {
                return true;
            }
        }
        false
    }

    /// A task must never pause while an earlier task has not started: that task may be waiting for its thread.
    fn have_all_begun_before(&self, task: u32) -> bool {
        self.begun.range(..task).count() == task as usize
    }
}

impl Delivery {
    pub(crate) fn new(folder: &Path, stage: Stage) -> Self {
        Self { folder: folder.into(), stage, state: Mutex::default() }
    }

    pub(crate) fn begin(&self, attempt: &Attempt<'_>) -> Chunks<'_> {
        lock(&self.state).begun.insert(attempt.task);
        Chunks {
            delivery: self,
            next: ChunkId { task: attempt.task, number: 0 },
            bytes: Vec::new(),
            due: Instant::now(),
        }
    }

    /// Whether the caller may have read some of a task's output. The task then cannot restart.
    pub(crate) fn has_written(&self, attempt: &Attempt<'_>) -> bool {
        lock(&self.state).written.contains(&attempt.task)
    }

    fn path(&self, ChunkId { task, number }: ChunkId) -> PathBuf {
        self.folder.join(format!("{task}-{number}"))
    }
}

/// The output of one task.
pub(crate) struct Chunks<'c> {
    delivery: &'c Delivery,
    /// The task number and chunk number of the next chunk. `bytes` is that chunk's content so far.
    next: ChunkId,
    bytes: Vec<u8>,
    due: Instant,
}

impl Chunks<'_> {
    /// Whether the task must wait for the caller. Sleeps for `PERIOD` before it returns `true`.
    pub(super) fn pauses(&self) -> bool {
        let mut state = lock(&self.delivery.state);
        while state.bytes > MAX_UNREAD
            && let Some(first) = state.waiting.first_entry()
            && !self.delivery.path(*first.key()).exists()
        {
            state.bytes -= first.remove();
        }

        let pauses =
            state.bytes > MAX_UNREAD && state.is_far_ahead(self.next) && state.have_all_begun_before(self.next.task);
        drop(state);
        if pauses {
            std::thread::sleep(PERIOD);
        }
        pauses
    }

    /// Moves all of `out` into the current chunk, and writes the chunk if it is due. `out` must end at a record
    /// boundary.
    pub(super) fn take(&mut self, out: &mut Vec<u8>, is_last: bool) -> Result<(), String> {
        self.bytes.append(out);
        let is_due = || self.bytes.len() >= CHUNK || Instant::now() >= self.due;
        let has_output = !self.bytes.is_empty();
        if has_output && (is_last || is_due()) {
            self.write()?;
        }

        if is_last {
            // An empty chunk marks the end of the task.
            self.write()?;
        }
        Ok(())
    }

    fn write(&mut self) -> Result<(), String> {
        let path = self.delivery.path(self.next);
        let unfinished = path.with_extension("unfinished");
        let written = fs::write(&unfinished, &self.bytes).and_then(|()| fs::rename(&unfinished, &path));
        written.map_err(|e| format!("cannot write {}: {e}", path.display()))?;

        let bytes = self.bytes.len().max(MIN_CHARGE);
        let mut state = lock(&self.delivery.state);
        state.waiting.insert(self.next, bytes);
        state.written.insert(self.next.task);
        state.bytes += bytes;

        self.bytes.clear();
        self.next.number += 1;
        self.due = Instant::now() + PERIOD;
        Ok(())
    }
}
