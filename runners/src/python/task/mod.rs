//! Runs a task in an interpreter: sends frames of input, and handles the frames that it returns.
//!
//! A task may have a record `limit`, and may restart with `precautions`. A `helper` runs each piece as a small task
//! too. For `Dataset.stream`, `delivery` sends a task's output to the calling program while the task runs.

pub(crate) mod delivery;
mod helper;
pub(crate) mod limit;
pub(crate) mod precautions;

use std::sync::Arc;

use gristmill_engine::app::Format;
use gristmill_engine::error::{Advice, Message};
use gristmill_engine::format::records;
use gristmill_engine::input::PartitionCell;
use gristmill_engine::job::Observer;
use gristmill_engine::row::Batch;
use gristmill_engine::runner::{Attempt, AttemptError, BadRecord, Counters, Failed, FileEnd, RangeRequest, Session};
use gristmill_engine::scratch::Scratch;
use gristmill_engine::stats::functions::Figures;
use gristmill_engine::stats::heavy::Heaviest;
use gristmill_engine::stats::{counters, reason_of};
use serde::Deserialize;

use super::calls::{Calls, Closed};
use super::codec::marshal::Reader;
use super::codec::pairs::TOO_LARGE;
use super::codec::values::Values;
use super::frame::{self, Frame, HEAD, NO_LANE, Up};
use super::input::feeder::Feeder;
use super::interpreter::pool::{ABORT_TIMEOUT, Channel, Interpreter, Pool, ask_to_exit, retire};
use super::interpreter::reports::{Notes, Precaution, ReportedFailure, failed};
use super::output::fold::{Emit, Fold};
use super::output::packer::Packer;
use delivery::Chunks;
use limit::Limited;
use precautions::Guard;

/// Maximum bytes of frames that are buffered for the interpreter.
const MAX_BUFFERED: usize = 2 << 20;
/// Target size in bytes of one write to the interpreter. The write ends with the frame that crosses this size.
const SENT_AT_ONCE: usize = 1 << 20;
/// A special part number, which selects the part by the key's hash.
const BY_HASH: u32 = u32::MAX;

/// Takes an idle interpreter, or starts one.
type Start<'t> = Box<dyn FnOnce() -> Result<Interpreter, AttemptError> + 't>;

/// The interpreter of a new task.
pub(crate) enum Assigned<'t> {
    Now(Box<Interpreter>),
    /// The task calls no function. It takes an interpreter only if it meets a record that this program cannot handle.
    Later(Start<'t>),
}

/// The payload of [`Up::Heartbeat`] from a task.
#[derive(Deserialize)]
struct Heartbeat {
    /// Bytes of the frames with which the task has finished.
    bytes: u64,
    /// For a map task of a Dataset: the records in these frames.
    records: Option<u64>,
    functions: Figures,
}

/// A running task.
pub(crate) struct Task<'t> {
    pool: &'t Pool,
    notes: &'t Notes,
    /// The observer of all attempts of the job.
    job_observer: &'t dyn Observer,
    /// Returned to the pool if the task succeeds, and killed otherwise.
    interpreter: Option<Interpreter>,
    /// Whether the interpreter ends even then: see [`Up::Spent`].
    is_spent: bool,
    /// Whether the interpreter may hold instances, with records of earlier tasks. It then gets time to free them.
    pub(crate) has_instances: bool,
    /// Set while the task does without an interpreter.
    start: Option<Start<'t>>,
    feeder: Feeder,
    /// Bytes of the feeder's frames that were already sent. `frame_remainder` is the number of bytes left in a partly
    /// sent frame.
    sent: usize,
    frame_remainder: usize,
    /// Bytes of all frames that were sent, and of those with which the interpreter has finished, as of its last heartbeat.
    sent_total: u64,
    finished_total: u64,
    /// Name, format and partition of each input file that was announced but not yet passed to the feeder.
    next_inputs: Vec<(String, Format, Vec<PartitionCell>)>,
    calls: Calls<'t>,
    /// `None` for the task of a helper.
    guard: Option<Guard<'t>>,
    /// The counters that the task's helpers have reported.
    helper_counters: Counters,
    name: String,
    /// See [`Attempt::progress_name`].
    progress_name: String,
    /// Number of earlier attempts on this machine.
    earlier_attempts: u32,
    observer: &'t dyn Observer,
    /// Whether to also log the traceback. Needed on a cluster, where a task's error keeps only the traceback's last
    /// line.
    logs_traceback: bool,
    /// Number of parts in the job.
    parts: u32,
    taken: u64,
    /// Bytes of input that were processed.
    done: u64,
    finished: bool,
    /// Whether the interpreter is done, and the task only waits until instances are closed.
    is_closing: bool,
    counters: Option<Counters>,
    bad: Vec<BadRecord>,
    packer: Packer,
    fold: Fold,
    /// Whether folded pairs go to the shuffle, and not to a dataset.
    shuffles_folds: bool,
    limited: Option<Limited<'t>>,
    /// Whether an [`Up::Turn`] has no answer yet.
    awaits_turn: bool,
    wanted: Option<RangeRequest>,
    chunks: Option<Chunks<'t>>,
}

impl<'t> Task<'t> {
    /// A task that belongs to no attempt, such as a helper's.
    pub(crate) fn new(
        pool: &'t Pool,
        notes: &'t Notes,
        assigned: Assigned<'t>,
        observer: &'t dyn Observer,
        feeder: Feeder,
        calls: Calls<'t>,
    ) -> Self {
        let (interpreter, start) = match assigned {
            Assigned::Now(interpreter) => (Some(begun(*interpreter)), None),
            Assigned::Later(start) => (None, Some(start)),
        };

        Self {
            pool,
            notes,
            job_observer: observer,
            interpreter,
            start,
            feeder,
            sent: 0,
            frame_remainder: 0,
            sent_total: 0,
            finished_total: 0,
            next_inputs: Vec::new(),
            calls,
            guard: None,
            helper_counters: Counters::new(),
            name: String::new(),
            progress_name: String::new(),
            earlier_attempts: 0,
            observer,
            logs_traceback: false,
            parts: 0,
            taken: 0,
            done: 0,
            is_spent: false,
            has_instances: false,
            finished: false,
            is_closing: false,
            counters: None,
            bad: Vec::new(),
            packer: Packer::default(),
            fold: Fold::default(),
            shuffles_folds: true,
            limited: None,
            awaits_turn: false,
            wanted: None,
            chunks: None,
        }
    }

    pub(crate) fn of_attempt(
        mut self,
        attempt: &Attempt<'t>,
        guard: Guard<'t>,
        limited: Option<Limited<'t>>,
        chunks: Option<Chunks<'t>>,
    ) -> Self {
        self.guard = Some(guard);
        self.name = attempt.to_string();
        self.progress_name = attempt.progress_name();
        self.earlier_attempts = attempt.number;
        // Log only the first attempt's messages: later attempts mostly repeat them, and the error holds those of the
        // last attempt.
        self.observer = if attempt.number == 0 { attempt.observer } else { &() };
        self.logs_traceback = !attempt.job.is_empty();
        self.parts = attempt.reduces;
        self.limited = limited;
        self.chunks = chunks;
        self
    }

    fn is_helper(&self) -> bool {
        self.guard.is_none()
    }

    /// Answers the interpreter's pending question, and forwards the messages and counters of helpers and actors.
    fn answer(&mut self) -> Result<(), Failed> {
        let reported = self.calls.advance()?;
        if self.awaits_turn
            && let Some(limited) = &mut self.limited
            && limited.take_turn()
        {
            self.awaits_turn = false;
            self.calls.reply(&limited.remaining.to_le_bytes());
        }

        reported.forward(self.notes, self.job_observer, self.observer, &self.name);
        for (name, n) in reported.counters {
            counters::add(&mut self.helper_counters, name, n);
        }
        Ok(())
    }

    /// Sends frames of input. A pending answer goes out at the next frame boundary.
    fn send(&mut self) -> Result<(), Failed> {
        let Some(interpreter) = &mut self.interpreter else { return Ok(()) };
        let frames = &mut self.feeder.router.frames;

        let mut input = &frames[self.sent..];
        if self.calls.holds_input {
            if self.frame_remainder == 0 {
                let (front, _) = self.calls.answer.as_slices();
                let written = interpreter.exchange(front)?;
                self.calls.answer.drain(..written);
                return Ok(());
            }
            input = &input[..input.len().min(self.frame_remainder)];
        }

        // Do not start sending a frame before its length is known.
        let mut end = self.frame_remainder;
        let mut sendable = input.len();
        while end < sendable {
            match input[end..].first_chunk() {
                Some(len) => end += HEAD + u32::from_le_bytes(*len) as usize,
                None => sendable = end,
            }
            if end > SENT_AT_ONCE {
                sendable = sendable.min(end);
            }
        }

        let written = interpreter.exchange(&input[..sendable])?;
        while self.frame_remainder < written {
            let len = input[self.frame_remainder..].first_chunk().map_or(0, |len| u32::from_le_bytes(*len) as usize);
            self.frame_remainder += HEAD + len;
        }

        self.sent += written;
        self.sent_total += written as u64;
        self.frame_remainder -= written;

        // With a slow interpreter the buffer never becomes empty. Compact it once half of it is sent, so that no more
        // bytes are moved than were sent.
        if 2 * self.sent >= frames.len() {
            frames.drain(..self.sent);
            self.sent = 0;
        }
        Ok(())
    }

    /// Bytes of input that the task can accept before the interpreter has to catch up.
    fn room(&self) -> usize {
        let router = &self.feeder.router;
        if router.held.is_full() {
            return 0;
        }
        let buffered = router.frames.len() - self.sent;
        MAX_BUFFERED.saturating_sub(buffered)
    }

    fn begin_input(&mut self, out: &mut Vec<u8>) -> Result<(), Failed> {
        for (name, format, partition) in self.next_inputs.drain(..) {
            self.feeder.next_input(&name, format, out).map_err(failed)?;
            self.feeder.set_partition(partition.into());
        }
        Ok(())
    }

    /// Counts the rows of a census against the task's limit. The interpreter does not see them.
    fn report_census(&mut self) {
        if let Some(census) = &self.feeder.router.outlet.census
            && let Some(limited) = &mut self.limited
        {
            limited.remaining = limited.remaining.min(census.room());
            limited.report_progress();
        }
    }

    /// In strict mode, fails the task if the feeder has found a record that it cannot parse.
    fn refuse_unreadable(&mut self) -> Result<(), Failed> {
        if !self.feeder.is_strict {
            return Ok(());
        }

        let bad = self.feeder.bad_records();
        let Some(BadRecord { at, reason, record }) = bad.first() else { return Ok(()) };
        self.done = *at as u64;
        let problem = Message::from("a record cannot be read: ") + reason_of(reason, record);
        Err(failed(Message::advised(problem, Advice::SkipBadRecords)))
    }

    /// If the task streams its output, moves `out` into the stream. Call this before returning to the engine, which
    /// would otherwise store `out`.
    fn deliver(&mut self, out: &mut Vec<u8>) -> Result<(), Failed> {
        let Some(chunks) = &mut self.chunks else { return Ok(()) };
        let is_last = self.counters.is_some();
        chunks.take(out, is_last).map_err(failed)
    }

    /// Takes an interpreter if the task has none, but needs one by now. The frames so far have waited for it.
    fn start_interpreter(&mut self) -> Result<(), Failed> {
        let is_needed = self.feeder.needs_interpreter() || self.room() == 0;
        let Some(start) = self.start.take_if(|_| is_needed) else { return Ok(()) };
        let interpreter = start().map_err(|error| match error {
            AttemptError::Code(failure) => failure,
            AttemptError::Job(error) => failed(error.to_string()),
        })?;

        self.interpreter = Some(begun(interpreter));
        self.done = 0;
        Ok(())
    }

    /// Sends and receives frames.
    fn step(&mut self, out: &mut Vec<u8>) -> Result<(), Failed> {
        self.start_interpreter()?;
        if self.start.is_some() {
            self.done = self.taken;
            return if self.finished { self.complete(Counters::new(), out) } else { Ok(()) };
        }

        self.answer()?;
        let sent = self.send();
        let Some(interpreter) = &mut self.interpreter else { return Ok(()) };
        interpreter.log(self.observer, &self.name);
        if interpreter.inbox.is_empty() && interpreter.process().is_some() {
            self.calls.check_time_limits()?;
        }

        let mut inbox = std::mem::take(&mut interpreter.inbox);
        let mut consumed = 0;
        let result = loop {
            let frame = match frame::first(&inbox[consumed..]) {
                Ok(Some(frame)) => frame,
                Ok(None) => {
                    if sent.is_err()
                        && let Some(guard) = &self.guard
                    {
                        guard.after_crash();
                    }
                    break sent;
                }
                Err(what) => break Err(failed(what)),
            };

            if let Err(failure) = self.handle_frame(&frame, out) {
                break Err(failure);
            }
            consumed += frame.whole.len();
        };

        inbox.drain(..consumed);
        if let Some(interpreter) = &mut self.interpreter {
            interpreter.inbox = inbox;
        }
        result
    }

    fn handle_frame(&mut self, frame: &Frame<'_>, out: &mut Vec<u8>) -> Result<(), Failed> {
        let Frame { kind, payload, whole } = *frame;
        match kind {
            Up::Groups | Up::PickledGroups => {
                self.groups(payload, kind == Up::PickledGroups, out).ok_or_else(|| failed(TOO_LARGE))
            }
            Up::Shuffled => self.packer.pack_list(payload, self.parts, out).ok_or_else(|| failed(TOO_LARGE)),
            Up::Pairs => self.feeder.router.outlet.pairs(payload, out).map_err(failed),
            Up::Numbers => {
                let ([operation, kind], list) = payload.split_first_chunk().ok_or_else(|| failed(TOO_LARGE))?;
                self.shuffles_folds = *kind == Up::Shuffled as u8;
                self.fold(out, |fold, emit| fold.push(*operation, list, emit))
            }
            Up::Room => {
                if let Some(limited) = &mut self.limited
                    && let Some(remaining) = payload.first_chunk()
                {
                    limited.remaining = u64::from_le_bytes(*remaining);
                    limited.report_progress();
                }
                Ok(())
            }
            // A helper returns these frames to the task that it works for.
            Up::Save | Up::Reports if self.is_helper() && (kind == Up::Save || payload.starts_with(&NO_LANE)) => {
                out.extend_from_slice(whole);
                Ok(())
            }
            Up::Ask | Up::Tables | Up::Take | Up::Resume | Up::Save | Up::Reports => {
                let Some(interpreter) = &self.interpreter else { return Err(failed(frame.unexpected())) };
                Ok(self.calls.handle(frame, interpreter.folder.path())?)
            }
            Up::Turn => {
                if self.limited.is_none() {
                    return Err(failed(frame.unexpected()));
                }
                self.calls.holds_input = true;
                self.awaits_turn = true;
                Ok(())
            }
            Up::Heartbeat => {
                self.handle_heartbeat(payload);
                Ok(())
            }
            Up::Rows => self.feeder.router.outlet.rows(payload, out).map_err(failed),
            Up::Batch => self.feeder.router.write_batch(payload, out).map_err(failed),
            Up::View => self.feeder.router.write_view(payload, out).map_err(failed),
            Up::Fetch | Up::Operate => {
                let answer = match kind {
                    Up::Fetch => self.feeder.fetch(payload),
                    _ => self.feeder.router.operate(payload, out),
                };
                self.calls.reply(&answer.map_err(failed)?);
                Ok(())
            }
            Up::Read => {
                let ([file, offset, len], []) = payload.as_chunks() else { return Err(failed(frame.unexpected())) };
                let [file, offset, len] = [*file, *offset, *len].map(u64::from_le_bytes);
                self.wanted = Some(RangeRequest::new(file as usize, offset, len));
                Ok(())
            }
            Up::Note => {
                self.notes.add(&String::from_utf8_lossy(payload), self.job_observer);
                Ok(())
            }
            Up::Warning => {
                self.notes.add_warning(&String::from_utf8_lossy(payload), self.job_observer);
                Ok(())
            }
            Up::Status => {
                if let Some(process) = self.interpreter.as_mut().and_then(Interpreter::process) {
                    process.set_status(&String::from_utf8_lossy(payload));
                }
                Ok(())
            }
            Up::FileEnd => {
                let files = payload.first_chunk().ok_or_else(|| failed(frame.unexpected()))?;
                self.feeder.router.outlet.end_files(u32::from_le_bytes(*files), out).map_err(failed)
            }
            Up::Lines => {
                self.feeder.router.outlet.file_ends.text_bytes += payload.len() as u64;
                out.extend_from_slice(payload);
                Ok(())
            }
            Up::Bad => {
                let bad = bad_record(payload).ok_or_else(|| failed("its report of a bad record is invalid"))?;
                self.bad.push(bad);
                Ok(())
            }
            Up::Processed => {
                let input_len = self.feeder.frame_input_lens.pop_front().unwrap_or(0);
                self.done += input_len as u64;
                self.feeder.router.held.release(payload);
                Ok(())
            }
            Up::Done => {
                let counters = serde_json::from_slice(payload);
                let counters = counters.map_err(|e| failed(format!("its counters are invalid: {e}")))?;
                self.complete(counters, out)
            }
            Up::Spent => {
                self.is_spent = true;
                Ok(())
            }
            Up::Failed => self.handle_failure(payload),
            Up::Loaded => Ok(()),
            Up::Built => Err(failed(frame.unexpected())),
        }
    }

    fn handle_heartbeat(&mut self, payload: &[u8]) {
        let Ok(Heartbeat { bytes, records, functions }) = serde_json::from_slice(payload) else { return };
        self.finished_total = bytes;
        if let Some(records) = records {
            self.job_observer.records(&self.progress_name, records, None);
        }
        if !functions.is_empty() {
            self.job_observer.functions(&self.progress_name, functions);
        }
    }

    /// Writes the last records, after all input is processed.
    fn complete(&mut self, mut counters: Counters, out: &mut Vec<u8>) -> Result<(), Failed> {
        self.fold(out, Fold::flush)?;
        self.feeder.router.outlet.finish(&mut counters, out).map_err(failed)?;

        self.counters = Some(counters);
        Ok(())
    }

    /// Returns whether all instances are closed that must be before the task ends.
    fn close_instances(&mut self) -> Result<bool, Failed> {
        let (closed, reported) = self.calls.close_instances();
        reported.forward(self.notes, self.job_observer, self.observer, &self.name);
        match closed {
            Closed::Yes => Ok(true),
            Closed::NotYet => Ok(false),
            Closed::Failed(payload) => self.handle_failure(&payload).map(|()| false),
        }
    }

    /// Fails the attempt, so that it restarts, if another task has claimed one of the saved calls that it has used.
    fn keep_saved_calls(&mut self) -> Result<(), Failed> {
        if self.calls.keep_saved()? {
            return Ok(());
        }

        if let Some(guard) = &self.guard {
            guard.take(Precaution::Claims);
        }
        Err(failed("another task has taken the saved call of an equal record"))
    }

    fn handle_failure(&mut self, payload: &[u8]) -> Result<(), Failed> {
        let Some(interpreter) = &mut self.interpreter else { return Ok(()) };
        let ReportedFailure { what, words, done, exception, precaution } = ReportedFailure::of(payload);
        if let Some(guard) = &self.guard
            && let Some(precaution) = precaution
        {
            let will_restart = guard.take(precaution);
            if will_restart {
                return Err(failed(what));
            }
        }

        let traceback = if self.logs_traceback { words.clone() } else { Vec::new() };
        let failure = interpreter.failed(what, words);
        interpreter.log(self.observer, &self.name);
        // This also marks the next lines of the log as a traceback.
        if exception.is_some() || !traceback.is_empty() {
            self.job_observer.exception(&self.name, self.earlier_attempts, &exception.unwrap_or_default());
        }
        for line in &traceback {
            self.observer.log(&self.name, line);
        }

        self.done = done;
        Err(failure)
    }

    /// Calls `step` with the fold and an `Emit` callback that writes the fold's pairs to `out` as records.
    fn fold(
        &mut self,
        out: &mut Vec<u8>,
        step: impl FnOnce(&mut Fold, &mut Emit<'_>) -> Option<()>,
    ) -> Result<(), Failed> {
        let mut emit = |pair: &[u8], key_len| {
            if self.shuffles_folds {
                return self.packer.pack_contiguous(pair, key_len, self.parts, out);
            }
            records::write(pair, out);
            Some(())
        };
        step(&mut self.fold, &mut emit).ok_or_else(|| failed(TOO_LARGE))
    }

    /// Converts groups into records; `None` if they are invalid.
    fn groups(&mut self, payload: &[u8], pickled: bool, out: &mut Vec<u8>) -> Option<()> {
        let (part, dict) = payload.split_first_chunk()?;
        let part = u32::from_le_bytes(*part);
        if part != BY_HASH && part >= self.parts {
            return None;
        }

        let part = if part == BY_HASH { None } else { Some(part) };
        Reader(dict).groups(|key, n, bytes| {
            let values = Values { key: None, side: 0, pickled, n, bytes };
            self.packer.pack(part, self.parts, key, values, out)
        })
    }
}

impl Session for Task<'_> {
    fn exchange(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, Failed> {
        if self.has_enough() {
            return Ok(input.len());
        }

        self.begin_input(out)?;
        let is_full = self.feeder.router.held.is_full();
        let len = self.feeder.len_to_take(input, self.room());
        let taken = self.feeder.push(&input[..len], out).map_err(failed)?;
        self.taken += taken as u64;
        self.report_census();
        self.refuse_unreadable()?;

        // Wait for the interpreter only if there is a frame to send, or if it must release held batches first.
        if is_full || !self.feeder.router.frames.is_empty() {
            self.step(out)?;
        }
        self.deliver(out)?;
        Ok(taken)
    }

    fn finish(&mut self, out: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        let may_end_input = || self.room() > 0 || self.has_enough();
        if !self.finished && may_end_input() {
            self.begin_input(out)?;
            if self.has_enough() {
                self.feeder.end();
            } else {
                let is_complete = self.feeder.finish(out).map_err(failed)?;
                if !is_complete {
                    self.deliver(out)?;
                    return Ok(None);
                }
            }

            if let Some(mismatch) = self.feeder.key_mismatch() {
                return Err(failed(mismatch));
            }
            if let Some(note) = &self.feeder.note() {
                self.notes.add(note, self.job_observer);
            }

            self.finished = true;
            self.report_census();
            self.refuse_unreadable()?;
        }

        if !self.is_closing {
            self.step(out)?;
            self.deliver(out)?;
            self.is_closing = self.counters.is_some();
        }
        if !self.is_closing || !self.close_instances()? {
            return Ok(None);
        }

        let Some(mut counters) = self.counters.take() else { return Ok(None) };
        self.keep_saved_calls()?;
        if let Some(limited) = &self.limited {
            limited.report_end();
        }

        if let Some(mut interpreter) = self.interpreter.take() {
            if let Some(process) = interpreter.process() {
                process.settle();
                for (name, n) in process.counters() {
                    counters::add(&mut counters, name, n);
                }
            }
            interpreter.log(self.observer, &self.name);
            if self.is_helper() {
                self.pool.keep(interpreter);
            } else if self.is_spent {
                retire([interpreter]);
            } else {
                self.pool.put(interpreter);
            }
        }

        for (name, n) in std::mem::take(&mut self.helper_counters) {
            counters::add(&mut counters, name, n);
        }
        Ok(Some(counters))
    }

    fn set_memory(&mut self, bytes: u64) {
        self.feeder.set_memory(bytes);
    }

    fn set_scratch(&mut self, scratch: &Arc<dyn Scratch>) {
        self.feeder.set_scratch(scratch);
    }

    fn heaviest(&mut self) -> Heaviest {
        self.feeder.take_heaviest()
    }

    fn trace_inputs(&mut self) {
        self.feeder.router.outlet.file_ends.are_wanted = true;
    }

    fn file_ends(&mut self) -> Vec<FileEnd> {
        std::mem::take(&mut self.feeder.router.outlet.file_ends.found)
    }

    fn next_input(&mut self, name: &str, format: Format) {
        self.next_inputs.push((name.into(), format, Vec::new()));
    }

    fn set_partition(&mut self, cells: Vec<PartitionCell>) {
        match self.next_inputs.last_mut() {
            Some((_, _, partition)) => *partition = cells,
            None => self.feeder.set_partition(cells.into()),
        }
    }

    fn take_batch(&mut self, batch: &Batch, out: &mut Vec<u8>) -> Result<bool, Failed> {
        if self.feeder.router.outlet.file_ends.are_wanted {
            // The earlier files must end before this batch can bypass the interpreter.
            self.begin_input(out)?;
        }

        let is_taken = self.feeder.take_batch(batch, out).map_err(failed)?;
        self.report_census();
        self.deliver(out)?;
        Ok(is_taken)
    }

    fn pauses(&self) -> bool {
        self.chunks.as_ref().is_some_and(Chunks::pauses)
    }

    fn wanted(&mut self) -> Option<RangeRequest> {
        self.wanted.take()
    }

    fn supply(&mut self, bytes: &[u8]) {
        self.calls.reply(bytes);
    }

    fn has_enough(&self) -> bool {
        let census = self.feeder.router.outlet.census.as_ref();
        let is_census_complete = census.is_some_and(|census| census.room() == 0);
        is_census_complete || self.limited.as_ref().is_some_and(|limited| limited.remaining == 0)
    }

    fn so_far(&self) -> Option<(&Counters, Option<&str>)> {
        if let Channel::Supervised(process) = &self.interpreter.as_ref()?.channel {
            Some(process.so_far())
        } else {
            None
        }
    }

    fn bad_records(&mut self) -> Vec<BadRecord> {
        // Once the record limit is reached, ignore the feeder's bad records. The feeder reads ahead of the interpreter,
        // so they may come after the limit.
        if !self.has_enough() {
            self.bad.append(&mut self.feeder.bad_records());
        }
        self.bad.sort_by_key(|bad| bad.at);
        std::mem::take(&mut self.bad)
    }

    fn processed_fraction(&self) -> Option<f64> {
        if self.start.is_some() {
            return Some(1.0);
        }

        let unsent = self.feeder.router.frames.len() - self.sent;
        let all_frames = self.sent_total + unsent as u64;
        Some((self.finished_total as f64 / all_frames.max(1) as f64).min(1.0))
    }

    fn unread(&self) -> u64 {
        self.taken - self.done.min(self.taken)
    }
}

impl Drop for Task<'_> {
    fn drop(&mut self) {
        if self.has_instances {
            // Withdraw its items first, so that no further call is begun.
            self.calls.close_lanes();
            ask_to_exit(self.interpreter.as_mut_slice(), || ABORT_TIMEOUT);
        }
    }
}

fn begun(mut interpreter: Interpreter) -> Interpreter {
    if let Some(process) = interpreter.process() {
        process.begin_attempt();
    }
    interpreter
}

/// A bad record as an interpreter reports it: its offset in the input (64 bits), the length of the reason (32 bits),
/// the reason, and the record.
fn bad_record(payload: &[u8]) -> Option<BadRecord> {
    let (at, rest) = payload.split_first_chunk()?;
    let (len, rest) = rest.split_first_chunk()?;
    let (reason, record) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    let at = usize::try_from(u64::from_le_bytes(*at)).ok()?;
    Some(BadRecord { at, reason: String::from_utf8_lossy(reason).into_owned(), record: record.to_vec() })
}
