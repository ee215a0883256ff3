//! Runs a task in an interpreter: sends frames of input, and handles the frames that it returns.
//!
//! A task may have a record `limit`, and may restart with `precautions`. A `helper` runs each piece as a small task
//! too. For `Dataset.stream`, `delivery` sends a task's output to the calling program while the task runs.

pub(crate) mod delivery;
mod helper;
pub(crate) mod limit;
pub(crate) mod precautions;

use gristmill_engine::app::Format;
use gristmill_engine::format::records;
use gristmill_engine::job::Observer;
use gristmill_engine::row::Batch;
use gristmill_engine::runner::{Attempt, Bad, Counters, Failed, Session, Wanted};
use gristmill_engine::stats::counters;

use super::calls::Calls;
use super::codec::marshal::Reader;
use super::codec::pairs::TOO_LARGE;
use super::codec::values::Values;
use super::frame::{self, Frame, HEAD, Up};
use super::input::feeder::Feeder;
use super::interpreter::pool::{Channel, Interpreter, Pool};
use super::interpreter::reports::{Notes, ReportedFailure, failed};
use super::output::fold::{Emit, Fold};
use super::output::packer::Packer;
use crate::process::session::Process;
use delivery::Chunks;
use limit::Limited;
use precautions::Guard;

/// Maximum bytes of frames that are buffered for the interpreter.
const WAITING: usize = 2 << 20;
/// Target size in bytes of one write to the interpreter. The write ends with the frame that crosses this size.
const SENT_AT_ONCE: usize = 1 << 20;
/// A special part number, which selects the part by the key's hash.
const BY_HASH: u32 = u32::MAX;

/// A running task.
pub(crate) struct Task<'t> {
    pool: &'t Pool,
    /// The job's notes, and the observer of all its attempts.
    notes: (&'t Notes, &'t dyn Observer),
    /// Returned to the pool if the task succeeds, and killed otherwise.
    interpreter: Option<Interpreter>,
    feeder: Feeder,
    /// Bytes of the feeder's frames that were already sent. `unsent` is the number of bytes left in a partly sent
    /// frame.
    sent: usize,
    unsent: usize,
    /// Name and format of each input file that was announced but not yet passed to the feeder.
    next_inputs: Vec<(String, Format)>,
    /// `None` for the task of a helper.
    calls: Option<Calls<'t>>,
    guard: Option<Guard<'t>>,
    /// The counters that the task's helpers have reported.
    helped: Counters,
    name: String,
    /// Number of earlier attempts on this machine.
    earlier: u32,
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
    counters: Option<Counters>,
    bad: Vec<Bad>,
    packer: Packer,
    fold: Fold,
    /// Whether folded pairs go to the shuffle, and not to a dataset.
    shuffles_folds: bool,
    limited: Option<Limited<'t>>,
    wanted: Option<Wanted>,
    chunks: Option<Chunks<'t>>,
}

impl<'t> Task<'t> {
    /// A task that belongs to no attempt, such as a helper's.
    pub(crate) fn new(
        (pool, notes): (&'t Pool, &'t Notes),
        mut interpreter: Interpreter,
        observer: &'t dyn Observer,
        feeder: Feeder,
    ) -> Self {
        interpreter.process().into_iter().for_each(Process::begin_attempt);
        Self {
            pool,
            notes: (notes, observer),
            interpreter: Some(interpreter),
            feeder,
            sent: 0,
            unsent: 0,
            next_inputs: Vec::new(),
            calls: None,
            guard: None,
            helped: Counters::new(),
            name: String::new(),
            earlier: 0,
            observer,
            logs_traceback: false,
            parts: 0,
            taken: 0,
            done: 0,
            finished: false,
            counters: None,
            bad: Vec::new(),
            packer: Packer::default(),
            fold: Fold::default(),
            shuffles_folds: true,
            limited: None,
            wanted: None,
            chunks: None,
        }
    }

    pub(crate) fn of_attempt(
        self,
        attempt: &Attempt<'t>,
        calls: Calls<'t>,
        guard: Guard<'t>,
        limited: Option<Limited<'t>>,
        chunks: Option<Chunks<'t>>,
    ) -> Self {
        Self {
            calls: Some(calls),
            guard: Some(guard),
            name: attempt.to_string(),
            earlier: attempt.number,
            // Log only the first attempt's messages: later attempts mostly repeat them, and the error holds those of the
            // last attempt.
            observer: if attempt.number == 0 { attempt.observer } else { &() },
            logs_traceback: !attempt.job.is_empty(),
            parts: attempt.reduces,
            limited,
            chunks,
            ..self
        }
    }

    /// Answers the interpreter's pending request for outcomes, and forwards the messages and counters of helpers and
    /// actors.
    fn answer(&mut self) -> Result<(), Failed> {
        let Some(reported) = self.calls.as_mut().map(Calls::advance).transpose().map_err(failed)? else {
            return Ok(());
        };
        reported.tell(self.notes, (self.observer, &self.name));
        for (name, n) in reported.counters {
            counters::add(&mut self.helped, name, n);
        }
        Ok(())
    }

    /// Sends frames of input. A pending answer goes out at the next frame boundary.
    fn send(&mut self) -> Result<(), Failed> {
        let (Some(interpreter), frames) = (&mut self.interpreter, &mut self.feeder.router.frames) else {
            return Ok(());
        };
        let mut input = &frames[self.sent..];
        if let Some(calls) = self.calls.as_mut().filter(|calls| calls.holds_input) {
            if self.unsent == 0 {
                let given = interpreter.exchange(calls.answer.as_slices().0)?;
                calls.answer.drain(..given);
                return Ok(());
            }
            input = &input[..input.len().min(self.unsent)];
        }

        // Do not start sending a frame before its length is known.
        let mut end = self.unsent;
        let mut known = input.len();
        while end < known {
            match input[end..].first_chunk() {
                Some(len) => end += HEAD + u32::from_le_bytes(*len) as usize,
                None => known = end,
            }
            if end > SENT_AT_ONCE {
                known = known.min(end);
            }
        }

        let given = interpreter.exchange(&input[..known])?;
        while self.unsent < given {
            self.unsent += HEAD + input[self.unsent..].first_chunk().map_or(0, |len| u32::from_le_bytes(*len) as usize);
        }

        self.sent = self.sent + given;
        self.unsent = self.unsent - given;

        // With a slow interpreter the buffer never becomes empty. Compact it once half of it is sent, so that no more
        // bytes are moved than were sent.
        if 2 * self.sent >= frames.len() {
            frames.drain(..std::mem::take(&mut self.sent));
        }
        Ok(())
    }

    /// Bytes of input that the task can accept before the interpreter has to catch up.
    fn room(&self) -> usize {
        let router = &self.feeder.router;
        if router.held.is_full() { 0 } else { WAITING.saturating_sub(router.frames.len() - self.sent) }
    }

    fn begin_input(&mut self, out: &mut Vec<u8>) -> Result<(), Failed> {
        self.next_inputs
            .drain(..)
            .try_for_each(|(name, format)| self.feeder.next_input(&name, format, out))
            .map_err(failed)
    }

    /// In strict mode, fails the task if the feeder has found a record that it cannot parse.
    fn refuse_unreadable(&mut self) -> Result<(), Failed> {
        let bad = if self.feeder.is_strict { self.feeder.bad_records() } else { Vec::new() };
        let Some(Bad { at, reason, .. }) = bad.first() else { return Ok(()) };
        self.done = *at as u64;
        Err(failed(format!("a record cannot be read: {reason}; --skip-bad-records N allows skipping it")))
    }

    /// If the task streams its output, moves `out` into the stream. Call this before returning to the engine, which
    /// would otherwise store `out`.
    fn deliver(&mut self, out: &mut Vec<u8>) -> Result<(), Failed> {
        self.chunks.as_mut().map_or(Ok(()), |chunks| chunks.take(out, self.counters.is_some()).map_err(failed))
    }

    /// Sends and receives frames.
    fn step(&mut self, out: &mut Vec<u8>) -> Result<(), Failed> {
        self.answer()?;
        let stepped = self.send();
        let Some(interpreter) = &mut self.interpreter else { return Ok(()) };
        interpreter.log(self.observer, &self.name);
        let mut inbox = std::mem::take(&mut interpreter.inbox);
        let mut at = 0;
        let heard = loop {
            match frame::first(&inbox[at..]) {
                Ok(None) => break stepped.inspect_err(|_| self.guard.iter().for_each(Guard::after_crash)),
                Err(what) => break Err(failed(what)),
                Ok(Some(frame)) => {
                    if let Err(failed) = self.handle_frame(&frame, out) {
                        break Err(failed);
                    }
                    at += frame.whole.len();
                }
            }
        };

        inbox.drain(..at);
        if let Some(interpreter) = &mut self.interpreter {
            interpreter.inbox = inbox;
        }
        heard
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
                if let Some((limited, left)) = self.limited.as_mut().zip(payload.first_chunk()) {
                    limited.left = u64::from_le_bytes(*left);
                    limited.report(false);
                }
                Ok(())
            }
            Up::Offer | Up::Ask | Up::Load | Up::Resume | Up::Save | Up::Outcomes => match &mut self.calls {
                Some(calls) => calls.handle(frame).map_err(failed),
                None => {
                    out.extend_from_slice(whole);
                    Ok(())
                }
            },
            Up::Heartbeat => {
                if let Ok((records, share)) = serde_json::from_slice(payload) {
                    self.notes.1.records(&self.name, records, share);
                }
                Ok(())
            }
            Up::Rows => self.feeder.router.outlet.rows(payload, out).map_err(failed),
            Up::Batch => Batch::read_arrow(payload)
                .and_then(|batch| self.feeder.router.outlet.batch(&batch, out))
                .map_err(failed),
            Up::View => self.feeder.router.write_view(payload, out).map_err(failed),
            Up::Fetch => {
                let (answer, note) = self.feeder.fetch(payload).map_err(failed)?;
                for note in note.iter() {
                    self.notes.0.add(note, self.notes.1);
                }
                self.calls.as_mut().map(|calls| calls.reply(&answer)).ok_or_else(|| failed(frame.unexpected()))
            }
            Up::Read => {
                let ([file, offset, len], []) = payload.as_chunks() else { return Err(failed(frame.unexpected())) };
                let [file, offset, len] = [*file, *offset, *len].map(u64::from_le_bytes);
                self.wanted = Some(Wanted::new(file as usize, offset, len));
                Ok(())
            }
            Up::Note => {
                self.notes.0.add(&String::from_utf8_lossy(payload), self.notes.1);
                Ok(())
            }
            Up::Warning => {
                self.notes.0.add_warning(&String::from_utf8_lossy(payload), self.notes.1);
                Ok(())
            }
            Up::Status => {
                let process = self.interpreter.as_mut().and_then(Interpreter::process);
                for process in process {
                    process.set_status(&String::from_utf8_lossy(payload));
                }
                Ok(())
            }
            Up::Lines => {
                out.extend_from_slice(payload);
                Ok(())
            }
            Up::Bad => {
                self.bad.push(bad_record(payload).ok_or_else(|| failed("its report of a bad record is invalid"))?);
                Ok(())
            }
            Up::Processed => {
                self.done += self.feeder.given.pop_front().unwrap_or(0) as u64;
                self.feeder.router.held.release(payload);
                Ok(())
            }
            Up::Done => {
                let counters = serde_json::from_slice(payload);
                let mut counters = counters.map_err(|e| failed(format!("its counters are invalid: {e}")))?;
                self.fold(out, Fold::flush)?;
                self.feeder.router.outlet.finish(&mut counters, out).map_err(failed)?;
                for text in self.feeder.router.outlet.warning.iter() {
                    self.notes.0.warn(text, self.notes.1);
                }
                self.counters = Some(counters);
                Ok(())
            }
            Up::Failed => {
                let Some(interpreter) = &mut self.interpreter else { return Ok(()) };
                let ReportedFailure { what, words, done, exception, precaution } = ReportedFailure::of(payload);
                if self.guard.as_ref().zip(precaution).is_some_and(|(guard, precaution)| guard.take(precaution)) {
                    return Err(failed(what));
                }

                let traceback = if self.logs_traceback { words.clone() } else { Vec::new() };
                let failed = interpreter.failed(what, words);
                interpreter.log(self.observer, &self.name);
                for data in exception.iter() {
                    self.notes.1.exception(&self.name, self.earlier, data);
                }

                for line in traceback.iter() {
                    self.observer.log(&self.name, line);
                }

                self.done = done;
                Err(failed)
            }
            Up::Loaded => Ok(()),
            Up::Built => Err(failed(frame.unexpected())),
        }
    }

    /// Calls `step` with the fold and an `Emit` callback that writes the fold's pairs to `out` as records.
    fn fold(
        &mut self,
        out: &mut Vec<u8>,
        step: impl FnOnce(&mut Fold, &mut Emit<'_>) -> Option<()>,
    ) -> Result<(), Failed> {
        let mut emit = |pair: &[u8], key| {
            if self.shuffles_folds {
                return self.packer.pack_pair(pair.split_at(key), 0, self.parts, out);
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
        let part = ((part != BY_HASH).then_some(part), self.parts);
        Reader(dict)
            .groups(|key, n, bytes| self.packer.pack(part, key, Values { key: None, side: 0, pickled, n, bytes }, out))
    }
}

impl Session for Task<'_> {
    fn exchange(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, Failed> {
        if self.has_enough() {
            return Ok(input.len());
        }

        self.begin_input(out)?;
        let is_full = self.feeder.router.held.is_full();
        let taken = self.feeder.push(&input[..input.len().min(self.room())], out).map_err(failed)?;
        self.taken += taken as u64;
        self.refuse_unreadable()?;

        // Wait for the interpreter only if there is a frame to send, or if it must release held batches first.
        if is_full || !self.feeder.router.frames.is_empty() {
            self.step(out)?;
        }
        self.deliver(out).map(|()| taken)
    }

    fn finish(&mut self, out: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        if !self.finished && (self.room() > 0 || self.has_enough()) {
            self.begin_input(out)?;
            if self.has_enough() {
                self.feeder.end()
            } else if !self.feeder.finish(out).map_err(failed)? {
                return self.deliver(out).map(|()| None);
            }

            for note in self.feeder.note().iter() {
                self.notes.0.add(note, self.notes.1);
            }

            self.finished = true;
            self.refuse_unreadable()?;
        }

        self.step(out)?;
        self.deliver(out)?;
        let Some(mut counters) = self.counters.take() else { return Ok(None) };
        for limited in self.limited.iter() {
            limited.report(true);
        }

        if let Some(mut interpreter) = self.interpreter.take() {
            if let Some(process) = interpreter.process() {
                process.settle();
                for (name, n) in process.counters() {
                    counters::add(&mut counters, name, n);
                }
            }
            interpreter.log(self.observer, &self.name);
            if self.calls.is_some() { self.pool.put(interpreter) } else { self.pool.keep(interpreter) }
        }

        for (name, n) in std::mem::take(&mut self.helped) {
            counters::add(&mut counters, name, n);
        }
        Ok(Some(counters))
    }

    fn next_input(&mut self, name: &str, format: Format) {
        self.next_inputs.push((name.into(), format));
    }

    fn take_batch(&mut self, batch: &Batch, out: &mut Vec<u8>) -> Result<bool, Failed> {
        let is_taken = self.feeder.router.take_batch(batch, out).map_err(failed)?;
        self.deliver(out).map(|()| is_taken)
    }

    fn pauses(&self) -> bool {
        self.chunks.as_ref().is_some_and(Chunks::pauses)
    }

    fn wanted(&mut self) -> Option<Wanted> {
        self.wanted.take()
    }

    fn supply(&mut self, bytes: &[u8]) {
        for calls in self.calls.iter_mut() {
            calls.reply(bytes);
        }
    }

    fn has_enough(&self) -> bool {
        self.limited.as_ref().is_some_and(|limited| limited.left == 0)
    }

    fn so_far(&self) -> Option<(&Counters, Option<&str>)> {
        if let Channel::Supervised(process) = &self.interpreter.as_ref()?.channel {
            Some(process.so_far())
        } else {
            None
        }
    }

    fn bad_records(&mut self) -> Vec<Bad> {
        // Once the record limit is reached, ignore the feeder's bad records. The feeder reads ahead of the interpreter,
        // so they may come after the limit.
        if !self.has_enough() {
            self.bad.append(&mut self.feeder.bad_records());
        }
        self.bad.sort_by_key(|bad| bad.at);
        std::mem::take(&mut self.bad)
    }

    fn unread(&self) -> u64 {
        self.taken - self.done.min(self.taken)
    }
}

/// A bad record as an interpreter reports it: its offset in the input (64 bits), the length of the reason (32 bits),
/// the reason, and the record.
fn bad_record(payload: &[u8]) -> Option<Bad> {
    let (at, rest) = payload.split_first_chunk()?;
    let (len, rest) = rest.split_first_chunk()?;
    let (reason, record) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    let at = usize::try_from(u64::from_le_bytes(*at)).ok()?;
    Some(Bad { at, reason: String::from_utf8_lossy(reason).into_owned(), record: record.to_vec() })
}
