//! Holds batches in this program while an interpreter filters their rows, adds columns, or maps them. For a map, blocks
//! of JSON lines are held in the same way.
//!
//! The interpreter gets only the columns that its functions read, and refers to a batch by its number in the task.
//! `output/views.rs` parses the interpreter's results. The other side is `_task/views.py`.

use std::collections::VecDeque;

use gristmill_engine::error::Message;
use gristmill_engine::row::{Batch, Value};

use super::rows;
use crate::python::codec::marshal::mark;
use crate::python::codec::tags;
use crate::python::frame::Down;

/// Maximum bytes of held batches that the interpreter has not processed yet.
const MAX_UNPROCESSED: usize = 8 << 20;

enum Source {
    Batch(Batch),
    Lines(Vec<u8>),
}

/// The batches of a task that its interpreter may still refer to.
#[derive(Default)]
pub(crate) struct Held {
    /// Each batch with its size in bytes.
    batches: VecDeque<(Source, usize)>,
    /// The number of the first held batch, and the count of batches whose frames the interpreter has processed.
    first: u64,
    processed: u64,
}

impl Held {
    pub(crate) fn push(&mut self, batch: &Batch) {
        self.batches.push_back((Source::Batch(batch.clone()), batch.size()));
    }

    pub(super) fn push_lines(&mut self, block: &[u8]) {
        self.batches.push_back((Source::Lines(block.into()), block.len()));
    }

    fn source(&self, number: u64) -> Option<&Source> {
        let index = usize::try_from(number.checked_sub(self.first)?).ok()?;
        let (source, _) = self.batches.get(index)?;
        Some(source)
    }

    pub(crate) fn get(&self, number: u64) -> Option<&Batch> {
        if let Source::Batch(batch) = self.source(number)? { Some(batch) } else { None }
    }

    pub(super) fn lines(&self, number: u64) -> Option<&[u8]> {
        if let Source::Lines(block) = self.source(number)? { Some(block) } else { None }
    }

    /// Frees the batches that an [`Up::Processed`](crate::python::frame::Up::Processed) reports as no longer needed.
    pub(crate) fn release(&mut self, payload: &[u8]) {
        let ([needed, processed], _) = payload.as_chunks() else { return };
        self.processed = u64::from_le_bytes(*processed);
        let first_needed = u64::from_le_bytes(*needed);
        while self.first < first_needed && !self.batches.is_empty() {
            self.batches.pop_front();
            self.first += 1;
        }
    }

    /// Whether further input must wait. The newest batch is not counted: its own frame may be the input that is
    /// waiting, and holding that back would deadlock.
    pub(crate) fn is_full(&self) -> bool {
        let processed_count = self.processed.saturating_sub(self.first) as usize;
        let waiting = self.batches.iter().skip(processed_count);
        let without_newest = waiting.rev().skip(1);
        let waiting_bytes: usize = without_newest.map(|(_, bytes)| bytes).sum();
        waiting_bytes > MAX_UNPROCESSED
    }
}

/// Appends the frame for a batch that is held.
pub(crate) fn frame(batch: &Batch, read: Option<&[String]>, out: &mut Vec<u8>) -> Result<(), Message> {
    let as_arrow = false;
    rows::frame(Down::View, None, &[], out, |out| describe(batch, read, as_arrow, out))
}

/// Appends a header with a batch's column names, row count, size, and the positions of its columns of objects. Then appends the cells of the columns in `read`,
/// or of all columns if `read` is `None`.
pub(crate) fn describe(
    batch: &Batch,
    read: Option<&[String]>,
    as_arrow: bool,
    out: &mut Vec<u8>,
) -> Result<(), Message> {
    let names = batch.names();
    let narrow = read.and_then(|read| {
        let is_read = |name: &&&str| read.iter().any(|column| column == *name);
        let selected: Vec<_> = names.iter().filter(is_read).collect();
        batch.select(&selected)
    });
    let sent = narrow.as_ref().unwrap_or(batch);

    let objects = (0..names.len()).filter(|n| batch.is_column_of_objects(*n)).map(|n| Value::Int(n as i128)).collect();
    let names = Value::List(names.iter().map(|name| Value::text(name.as_bytes())).collect());
    begin(names, batch.len(), batch.size(), as_arrow, objects, out);
    rows::content(sent, as_arrow, out)
}

/// Appends the header of `describe` for pickled rows, which have no column names.
pub(super) fn begin_rows(len: usize, size: usize, out: &mut Vec<u8>) {
    let is_arrow = false;
    begin(Value::Null, len, size, is_arrow, Vec::new(), out);
}

fn begin(names: Value<'_>, len: usize, size: usize, is_arrow: bool, objects: Vec<Value<'_>>, out: &mut Vec<u8>) {
    let [len, size] = [len, size].map(|n| Value::Int(n as i128));
    let fields = vec![names, len, size, Value::Bool(is_arrow), Value::List(objects)];
    let mut head = Vec::new();
    tags::write(&Value::Tuple(fields), mark::LIST, &mut head);

    out.extend_from_slice(&(head.len() as u32).to_le_bytes());
    out.extend_from_slice(&head);
}
