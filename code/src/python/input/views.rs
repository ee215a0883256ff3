//! The batches that stay in this program while an interpreter chooses among their rows, or adds columns.
//!
//! The interpreter gets only the columns that its functions read, and refers to a batch by its number in the task. `output/views.rs`
//! reads what it returns. The other side is `_task/views.py`.

use std::collections::VecDeque;

use gristmill_engine::row::{Batch, Value};

use super::rows;
use crate::python::codec::marshal::mark;
use crate::python::codec::tags;
use crate::python::frame::Down;

/// Bytes of batches that may wait for the interpreter to begin with them.
const WAITING: usize = 8 << 20;

/// The batches of a task that its interpreter may still refer to.
#[derive(Default)]
pub(crate) struct Held {
    /// Each with its bytes.
    batches: VecDeque<(Batch, usize)>,
    /// The number of the first of them, and the number of batches whose frames the interpreter has processed.
    first: u64,
    processed: u64,
}

impl Held {
    pub(crate) fn push(&mut self, batch: &Batch) {
        self.batches.push_back((batch.clone(), batch.size()));
    }

    pub(crate) fn get(&self, number: u64) -> Option<&Batch> {
        self.batches.get(usize::try_from(number.checked_sub(self.first)?).ok()?).map(|(batch, _)| batch)
    }

    /// Takes the payload of an [`Up::Processed`](crate::python::frame::Up::Processed).
    pub(crate) fn release(&mut self, payload: &[u8]) {
        let ([needed, processed], _) = payload.as_chunks() else { return };
        self.processed = u64::from_le_bytes(*processed);
        while self.first < u64::from_le_bytes(*needed) && self.batches.pop_front().is_some() {
            self.first += 1;
        }
    }

    /// Whether further input must wait. The last batch does not count, because its frame may be that input.
    pub(crate) fn is_full(&self) -> bool {
        let waiting = self.batches.iter().skip(self.processed.saturating_sub(self.first) as usize);
        waiting.rev().skip(1).map(|(_, bytes)| bytes).sum::<usize>() > WAITING
    }
}

/// Appends the frame for a batch that is held. Returns a note for the user, if there is one.
pub(crate) fn frame(batch: &Batch, read: Option<&[String]>, out: &mut Vec<u8>) -> Result<Option<&'static str>, String> {
    rows::frame(Down::View, None, &[], out, |out| describe(batch, read, false, out))
}

/// Appends a header with a batch's column names, row count and size. The cells follow: of the columns in `read`, or else of all.
pub(crate) fn describe(
    batch: &Batch,
    read: Option<&[String]>,
    as_arrow: bool,
    out: &mut Vec<u8>,
) -> Result<Option<&'static str>, String> {
    let names = batch.names();
    let is_read = |name: &&&str| read.is_some_and(|read| read.iter().any(|own| own == *name));
    let narrow = read.and_then(|_| batch.select(&Vec::from_iter(names.iter().filter(is_read))));
    let sent = narrow.as_ref().unwrap_or(batch);
    let is_arrow = as_arrow || (batch.has_own_rows() && !sent.names().is_empty());
    let names = Value::List(names.iter().map(|name| Value::text(name.as_bytes())).collect());
    let [len, size] = [batch.len(), batch.size()].map(|n| Value::Int(n as i128));
    let mut head = Vec::new();
    tags::write(&Value::Tuple(vec![names, len, size, Value::Bool(is_arrow)]), mark::LIST, &mut head);
    out.extend((head.len() as u32).to_le_bytes().into_iter().chain(head));
    rows::content(sent, is_arrow, out)
}
