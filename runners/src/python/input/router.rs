//! Routes the rows and batches of a task's input: to its interpreter, in the form that its first function takes, or
//! straight to the [`Outlet`] if the task has no function. They pass through the engine's operators on that way.
//!
//! Records that these or the outlet decline go through the interpreter, which converts them or reports the error. To preserve
//! the order, all later records of the task then go through the interpreter too.

use gristmill_engine::error::Message;
use gristmill_engine::operators::{Chain, Operator, Stop};
use gristmill_engine::row::{Batch, Masked, Value};
use serde::Deserialize;

use super::rows::{frame, of_batch};
use super::views::{self, Held};
use crate::python::codec::pairs;
use crate::python::frame::{Down, append};
use crate::python::output::census::Census;
use crate::python::output::outlet::Outlet;
use crate::python::output::returned;
use crate::python::output::views::View;
use crate::python::plan::Takes;

/// What an interpreter asks of the engine's operators. The answer is empty if one of them declines.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Operation {
    /// Applies an operator to a stream of Arrow. The answer is a stream with the result from row `start` on, and a byte
    /// that says whether it has the last row.
    Piece { operator: Operator, start: u64 },
    /// Applies operators to a view, and writes the result to the task's output.
    Output { operators: Vec<Operator> },
}

pub(crate) struct Router {
    pub(super) takes: Takes,
    /// Whether the task's output is still a table. If a function makes new rows, the input's metadata is dropped.
    pub(crate) keeps_tables: bool,
    /// See [`Route::reads`](crate::python::plan::Route::reads).
    pub(crate) reads: Option<Vec<String>>,
    /// See [`Route::operators`](crate::python::plan::Route::operators).
    pub(crate) operators: Option<Chain>,
    pub(crate) held: Held,
    pub(crate) outlet: Outlet,
    /// The frames for the interpreter, and whether any frame so far has carried records.
    pub(crate) frames: Vec<u8>,
    has_fed: bool,
    /// A note for the user.
    pub(crate) note: Option<&'static str>,
}

impl Router {
    pub(crate) fn new(takes: Takes, outlet: Outlet) -> Self {
        Self {
            takes,
            keeps_tables: false,
            reads: None,
            operators: None,
            held: Held::default(),
            outlet,
            frames: Vec::new(),
            has_fed: false,
            note: None,
        }
    }

    /// Returns the frame buffer, so that the caller can append a frame of records. From then on, no record may bypass
    /// the interpreter.
    pub(crate) fn frames_for_interpreter(&mut self) -> &mut Vec<u8> {
        self.end_bypass();
        &mut self.frames
    }

    /// Sends all later records through the interpreter.
    pub(crate) fn end_bypass(&mut self) {
        if !self.has_fed
            && let Some(operators) = &self.operators
        {
            let counts: Vec<_> = operators.row_counts().into_iter().flat_map(u64::to_le_bytes).collect();
            append(Down::Bypassed, &[&counts], &mut self.frames);
        }
        self.has_fed = true;
    }

    /// Ends the operators, or leaves that to the interpreter if they cannot end the task.
    pub(crate) fn end_operators(&mut self, out: &mut Vec<u8>) -> Result<(), Message> {
        let Some(operators) = &mut self.operators else { return Ok(()) };
        let columns = if self.has_fed { None } else { operators.finish() };
        let is_complete = operators.is_complete();
        match columns {
            Some(columns) if is_complete && self.outlet.accepts(&columns) => return self.outlet.batch(&columns, out),
            None if is_complete => {}
            _ => self.end_bypass(),
        }
        Ok(())
    }

    /// Whether all kinds of records may go straight to the outlet.
    pub(crate) fn is_direct(&self) -> bool {
        self.takes == Takes::Nothing && !self.has_fed
    }

    /// Whether no record has needed the interpreter so far.
    pub(crate) fn is_bypassing(&self) -> bool {
        !self.has_fed && (self.takes == Takes::Nothing || self.operators.is_some())
    }

    /// The outlet's census, if records go straight to it.
    pub(super) fn census(&mut self) -> Option<&mut Census> {
        if self.is_direct() { self.outlet.census.as_mut() } else { None }
    }

    /// Whether [`Router::rows`] may accept typed rows, so that building them is worthwhile.
    pub(crate) fn takes_values(&self) -> bool {
        self.is_bypassing() || self.takes == Takes::Tables
    }

    /// Whether rows with different columns may be merged into one schema.
    pub(crate) fn merges(&self) -> bool {
        self.takes == Takes::Tables || (self.takes == Takes::Nothing && self.outlet.merges())
    }

    /// Sends an empty frame that accounts for `len` bytes of input that bypass the interpreter.
    pub(crate) fn skip(&mut self, len: usize) {
        frame(Down::Rows, Some(len), &[], &mut self.frames, |_| ());
    }

    /// Routes rows that were parsed from `len` bytes of text. Returns `false` if the caller must pickle them instead.
    pub(crate) fn rows(&mut self, rows: &[Value<'_>], len: usize, out: &mut Vec<u8>) -> Result<bool, Message> {
        let is_taken = rows.is_empty() || self.take_rows(rows, out)?;
        if is_taken {
            self.skip(len);
            return Ok(true);
        }

        if self.takes == Takes::Tables
            && let Some(batch) = Batch::of_rows(rows)
        {
            return self.parsed(&batch, len, out);
        }
        Ok(false)
    }

    /// Passes rows to the outlet if that needs no interpreter, and returns whether it did.
    fn take_rows(&mut self, rows: &[Value<'_>], out: &mut Vec<u8>) -> Result<bool, Message> {
        if self.is_direct() {
            return self.outlet.take_rows(rows, out);
        }
        if self.is_bypassing()
            && let Some(rows) = Masked::of_rows(rows)
        {
            return self.take_masked(rows, out);
        }
        Ok(false)
    }

    /// Like [`Router::take_rows`], for marshalled keys and values.
    pub(crate) fn take_pairs(&mut self, pairs: &[u8], out: &mut Vec<u8>) -> Result<bool, Message> {
        if self.is_direct() {
            return self.outlet.take_pairs(pairs, out);
        }
        if self.is_bypassing()
            && let Some(rows) = pairs::rows(pairs)
        {
            return self.take_rows(&rows, out);
        }
        Ok(false)
    }

    /// Like [`Router::take_rows`], for rows that are already columns. The task must be bypassing its interpreter.
    pub(crate) fn take_masked(&mut self, rows: Masked, out: &mut Vec<u8>) -> Result<bool, Message> {
        let operators = || self.operators.iter().flat_map(Chain::operators);
        let has_inferred_types = !operators().any(|operator| matches!(operator, Operator::Cast { .. }));
        let gives_tables = matches!(operators().last(), Some(Operator::Expect { .. }));

        let mut write = |result: &Masked| {
            let written = match result.as_table() {
                Some(table) if gives_tables && self.outlet.accepts(table) => self.outlet.batch(table, out),
                _ if !gives_tables && self.outlet.accepts_masked(result) => {
                    self.outlet.masked(result, has_inferred_types, out)
                }
                _ => return Err(Stop::Declined),
            };
            written.map_err(Stop::Failed)
        };

        let written = match &mut self.operators {
            Some(operators) => operators.apply_masked(rows, write),
            None => write(&rows),
        };
        match written {
            Ok(()) => Ok(true),
            Err(Stop::Declined) => Ok(false),
            Err(Stop::Failed(reason)) => Err(reason),
        }
    }

    /// Like [`Router::rows`], for a batch. The batch is used only if the first function takes tables, or if it can go
    /// straight to the outlet.
    pub(crate) fn parsed(&mut self, batch: &Batch, len: usize, out: &mut Vec<u8>) -> Result<bool, Message> {
        if self.takes == Takes::Tables {
            self.held.push(batch);
            frame(Down::Batch, Some(len), &[], self.frames_for_interpreter(), |out| batch.write_arrow(out))?;
            return Ok(true);
        }

        let is_taken = self.is_direct() && self.outlet.accepts(batch);
        if is_taken {
            self.outlet.batch(batch, out)?;
            self.skip(len);
        }
        Ok(is_taken)
    }

    /// Passes a batch straight to the outlet if possible, and returns whether it did. Holds the batch if the
    /// interpreter will get it as a view or a table.
    pub(crate) fn take_batch(&mut self, batch: &Batch, out: &mut Vec<u8>) -> Result<bool, Message> {
        let is_taken = self.is_bypassing() && write_results(self.operators.as_mut(), batch, &mut self.outlet, out)?;
        if !is_taken {
            self.end_bypass();
            if self.takes.holds_batches() {
                self.held.push(batch);
            }
        }
        Ok(is_taken)
    }

    /// Routes a batch of a dataset.
    pub(crate) fn batch(&mut self, batch: &Batch, out: &mut Vec<u8>) -> Result<(), Message> {
        if batch.is_only_metadata() {
            return if self.keeps_tables { self.outlet.metadata(batch, out) } else { Ok(()) };
        }
        let is_taken = self.take_batch(batch, out)?;
        if is_taken {
            return Ok(());
        }

        if batch.has_objects() && matches!(self.takes, Takes::Nothing | Takes::Tables) {
            // The interpreter decides which types the objects get, and fetches the columns that it needs.
            if !self.takes.holds_batches() {
                self.held.push(batch);
            }
            return views::frame(batch, Some(&[]), &mut self.frames);
        }
        if self.takes == Takes::Nothing && self.outlet.accepts(batch) {
            let mut bytes = Vec::new();
            batch.write_arrow(&mut bytes)?;
            append(Down::Echo, &[&bytes], &mut self.frames);
            return Ok(());
        }

        match self.takes {
            Takes::Views => views::frame(batch, self.reads.as_deref(), &mut self.frames),
            takes => of_batch(batch, takes == Takes::Tables, &mut self.frames),
        }
    }

    /// Passes the payload of an [`Up::View`](crate::python::frame::Up::View) to the outlet.
    pub(crate) fn write_view(&mut self, payload: &[u8], out: &mut Vec<u8>) -> Result<(), Message> {
        let view = View::read(payload, |number| self.held.get(number))?;
        self.outlet.view(&view, out)
    }

    /// Passes the payload of an [`Up::Batch`](crate::python::frame::Up::Batch) to the outlet.
    pub(crate) fn write_batch(&mut self, payload: &[u8], out: &mut Vec<u8>) -> Result<(), Message> {
        let batch = returned::read(payload, |number| self.held.get(number))?;
        self.outlet.batch(&batch, out)
    }

    /// Returns the answer to an [`Up::Operate`](crate::python::frame::Up::Operate).
    pub(crate) fn operate(&mut self, payload: &[u8], out: &mut Vec<u8>) -> Result<Vec<u8>, Message> {
        const INVALID: &str = "its request for an operator is invalid";

        let (len, rest) = payload.split_first_chunk().ok_or(INVALID)?;
        let (json, rows) = rest.split_at_checked(u32::from_le_bytes(*len) as usize).ok_or(INVALID)?;

        let mut answer = Vec::new();
        match serde_json::from_slice(json).map_err(|_| INVALID)? {
            Operation::Piece { operator, start } => {
                if let Ok(batch) = Batch::read_arrow(rows)
                    && let Some(piece) = operator.piece(&batch, start)
                {
                    piece.batch.write_arrow(&mut answer)?;
                    answer.push(piece.is_last.into());
                }
            }
            Operation::Output { operators } => {
                let view = View::read(rows, |number| self.held.get(number))?;
                let task = 0;
                let mut chain = Chain::new(operators, task);
                if let Some(batch) = view.batch()
                    && write_results(Some(&mut chain), &batch, &mut self.outlet, out)?
                {
                    answer.push(true.into());
                }
            }
        }
        Ok(answer)
    }

    /// Returns the rows of a view for the interpreter.
    pub(super) fn fetch(&self, payload: &[u8]) -> Result<Vec<u8>, Message> {
        const INVALID: &str = "its question about a batch is invalid";
        let (as_arrow, view) = payload.split_first().ok_or(INVALID)?;
        let view = View::read(view, |number| self.held.get(number))?;
        let batch = view.batch().ok_or(INVALID)?;
        let mut answer = Vec::new();
        views::describe(&batch, None, *as_arrow == 1, &mut answer)?;
        Ok(answer)
    }
}

/// Writes what the operators make of a batch. Returns false, and writes nothing, if they or the outlet decline it.
fn write_results(
    operators: Option<&mut Chain>,
    batch: &Batch,
    outlet: &mut Outlet,
    out: &mut Vec<u8>,
) -> Result<bool, Message> {
    let mut has_written = false;
    let mut write = |result: &Batch| {
        if !outlet.accepts(result) {
            return Err(Stop::Declined);
        }
        match outlet.batch(result, out) {
            Ok(()) => has_written = true,
            // Python cannot hold a cell. The reader meets the same error, and knows its place.
            Err(_) if outlet.is_for_caller() && !has_written => return Err(Stop::Declined),
            Err(reason) => return Err(Stop::Failed(reason)),
        }
        Ok(())
    };

    let written = match operators {
        Some(operators) => operators.apply(batch, &mut write),
        None => write(batch),
    };
    match written {
        Ok(()) => Ok(true),
        Err(Stop::Failed(reason)) => Err(reason),
        Err(Stop::Declined) if has_written => Err("an exploded batch exceeds the limits of its types".into()),
        Err(Stop::Declined) => Ok(false),
    }
}
