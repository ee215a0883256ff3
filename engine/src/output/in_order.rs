//! Concatenates parts that are produced concurrently, in part order. The destination is standard output, or the output
//! file of a task.
//!
//! The first unfinished part is written directly. Later parts are buffered in memory, and spill to unnamed files if
//! they exceed a limit.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::sync::{Arc, Mutex};

use super::PartSummary;
use super::part::Sink;
use crate::scratch::{Scratch, Spool};
use crate::sync::lock;

/// Memory limit for each buffered part of a task, in bytes.
pub(crate) const WAITING: usize = 1 << 20;

/// The writer that the parts share.
pub(crate) struct InOrder<W> {
    scratch: Arc<dyn Scratch>,
    /// Memory limit for each buffered part, in bytes.
    memory_limit: usize,
    state: Mutex<State<W>>,
}

struct State<W> {
    writer: W,
    /// Number of the first unfinished part.
    next: usize,
    waiting: BTreeMap<usize, Spool>,
    /// Finished parts that follow an unfinished one.
    ended: BTreeSet<usize>,
}

impl<W: Write + Send> InOrder<W> {
    pub(crate) fn new(writer: W, scratch: Arc<dyn Scratch>, memory_limit: usize) -> Arc<Self> {
        let state = State { writer, next: 0, waiting: BTreeMap::new(), ended: BTreeSet::new() };
        Arc::new(Self { scratch, memory_limit, state: Mutex::new(state) })
    }

    pub(crate) fn part(self: &Arc<Self>, part: usize) -> Turn<W> {
        Turn { shared: self.clone(), part }
    }

    /// Flushes the writer after the last part, and passes it to `f`.
    pub(crate) fn finish<T>(&self, f: impl FnOnce(&W) -> T) -> io::Result<T> {
        let mut state = lock(&self.state);
        state.writer.flush()?;
        Ok(f(&state.writer))
    }
}

impl<W: Write> State<W> {
    fn end(&mut self, part: usize) -> io::Result<()> {
        self.ended.insert(part);
        while self.ended.contains(&self.next) {
            self.ended.remove(&self.next);
            self.next += 1;
            if let Some(waiting) = self.waiting.remove(&self.next) {
                waiting.blocks(|block| self.writer.write_all(block))?;
            }
        }
        Ok(())
    }
}

/// Writer of one part.
pub(crate) struct Turn<W> {
    shared: Arc<InOrder<W>>,
    part: usize,
}

impl<W: Write + Send> Write for Turn<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let state = &mut *lock(&self.shared.state);
        if state.next == self.part {
            state.writer.write_all(bytes)?;
        } else {
            let spool = || Spool::new(self.shared.scratch.clone(), self.shared.memory_limit, Arc::default());
            let waiting = state.waiting.entry(self.part).or_insert_with(spool);
            waiting.write(bytes)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<W: Write + Send> Sink for Turn<W> {
    fn close(self: Box<Self>, summary: PartSummary) -> io::Result<PartSummary> {
        lock(&self.shared.state).end(self.part)?;
        Ok(summary)
    }
}
