//! Runs a task in an interpreter: sends frames of input, and handles the frames that it returns. The other side is
//! `_worker/frames.py`, and `feeder` packs the frames of input. `interpreter` has the process, and `sharing` lets other interpreters help with a slow task.
//! `actors` has those that call only one function, and `journal` the calls that a checkpoint keeps.

mod actors;
mod interpreter;
pub(super) mod journal;
mod sharing;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use gristmill_engine::app::Format;
use gristmill_engine::format::records;
use gristmill_engine::job::Observer;
use gristmill_engine::job::sharing::Offers;
use gristmill_engine::row::Batch;
use gristmill_engine::runner::{Attempt, Bad, Counters, Failed, Session};
use gristmill_engine::stats::counters;
use gristmill_engine::steps::Graph;
use gristmill_engine::sync::lock;
use serde::Deserialize;

use super::feeder::value::Values;
use super::feeder::{Feeder, first};
use super::fold::{Emit, Fold};
use super::marshal::Reader;
use super::pairs::{Packer, TOO_LARGE};
use super::plan::Plan;
use crate::process::session::Process;
use crate::trial::Function;
pub(super) use actors::Actors;
pub(super) use interpreter::{Channel, Interpreter, Pool};
use journal::Entries;
use sharing::Owner;

/// Maximum bytes of frames that wait for the interpreter to read them.
const WAITING: usize = 2 << 20;
/// Bytes of frames after which no further one is begun in the same write.
const SENT_AT_ONCE: usize = 1 << 20;
/// Part number which means that the key's hash chooses the part.
const BY_HASH: u32 = u32::MAX;

/// The message that the functions are loaded.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Defined {
    /// Likely mistakes in the file.
    notes: Vec<String>,
    /// Its steps, which are not checked yet.
    pub(super) graph: Option<Graph>,
    /// Whether it takes batches of Arrow.
    pub(super) arrow: bool,
    /// For a checkpoint, the digests of its functions: `STEP/SOURCE` for the map of a source, and `STEP/reduce`.
    pub(super) fingerprints: BTreeMap<String, String>,
    /// For a checkpoint, a digest of each thing that the functions depend on, by its name for the user.
    pub(super) dependencies: BTreeMap<String, String>,
    /// For a check, its functions.
    pub(super) functions: Vec<Function>,
}

impl Defined {
    pub(super) fn of_plan(Plan { graph, fingerprints, dependencies, .. }: Plan) -> Self {
        Self { graph: Some(graph), fingerprints, dependencies, ..Self::default() }
    }
}

/// The record limit of `--limit` or `take`. Counts the records that each task took, so that later tasks can stop early.
pub(super) struct Limit {
    most: u64,
    /// The records of each task so far, by its number.
    taken: Mutex<BTreeMap<u32, u64>>,
}

impl Limit {
    pub(super) fn new(most: u64) -> Self {
        Self { most, taken: Mutex::default() }
    }

    /// The most records that are needed of a task.
    pub(super) fn room(&self, task: u32) -> u64 {
        lock(&self.taken).range(..task).fold(self.most, |room, (_, taken)| room.saturating_sub(*taken))
    }
}

/// The notes that a job's tasks have given on this machine.
#[derive(Default)]
pub(super) struct Notes(Mutex<BTreeSet<String>>);

impl Notes {
    /// Passes a note on, unless it was given before.
    pub(super) fn add(&self, note: &str, observer: &dyn Observer) {
        if lock(&self.0).insert(note.into()) {
            observer.note(note);
        }
    }

    /// Like [`Notes::add`] for a warning: a line of text, and after it the data.
    fn add_warning(&self, warning: &str, observer: &dyn Observer) {
        if let Some((text, data)) = warning.split_once('\n')
            && lock(&self.0).insert(warning.into())
        {
            observer.warning(text, data);
        }
    }
}

/// A failure that the code reported.
#[derive(Default, Deserialize)]
struct ReportedFailure {
    what: String,
    /// The lines of the traceback.
    words: Vec<String>,
    /// Bytes of input that were processed before.
    done: u64,
    /// The exception for the Python program that has started the job.
    exception: Option<String>,
}

impl ReportedFailure {
    fn of(payload: &[u8]) -> Self {
        serde_json::from_slice(payload).unwrap_or_else(|e| Self {
            what: format!("it failed, and its error message is invalid: {e}"),
            ..Self::default()
        })
    }
}

fn failed(what: impl Into<String>) -> Failed {
    Failed { what: what.into(), words: Vec::new() }
}

/// A running task.
pub(super) struct Task<'t> {
    pool: &'t Pool,
    /// The job's notes, and the observer of all its attempts.
    notes: (&'t Notes, &'t dyn Observer),
    /// Returned to the pool if the task succeeds, else ended.
    interpreter: Option<Interpreter>,
    feeder: Feeder,
    /// Number of bytes of the feeder's frames that were sent, and of the bytes that then remain of a frame.
    sent: usize,
    unsent: usize,
    /// The files that have begun since the last input.
    next_inputs: Vec<(String, Format)>,
    /// `None` for the task of a helper.
    owner: Option<Owner<'t>>,
    /// The counters of its helpers.
    helped: Counters,
    name: String,
    /// Number of earlier attempts on this machine.
    earlier: u32,
    observer: &'t dyn Observer,
    /// Whether a traceback is logged too: the error of a cluster's task keeps only its last line.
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
    /// Destination of folded pairs: `S` for the shuffle, `W` for a dataset.
    folds_to: u8,
    limited: Option<Limited<'t>>,
}

/// One task's share of a [`Limit`].
pub(super) struct Limited<'l> {
    pub(super) limit: &'l Limit,
    pub(super) task: u32,
    /// Number of records that it needed at its start, and that it still needs.
    pub(super) room: u64,
    pub(super) left: u64,
}

impl<'t> Task<'t> {
    /// A task that belongs to no attempt, as that of a helper.
    pub(super) fn new(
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
            owner: None,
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
            folds_to: b'S',
            limited: None,
        }
    }

    pub(super) fn of_attempt(
        self,
        attempt: &Attempt<'t>,
        (offers, actors, entries): (&'t Offers, &'t Actors, Option<Entries>),
        limited: Option<Limited<'t>>,
    ) -> Self {
        Self {
            owner: Some(Owner::new(offers, actors, entries, self.feeder.router.frames.clone())),
            name: attempt.to_string(),
            earlier: attempt.number,
            // Log only the first attempt's messages: later attempts mostly repeat them, and the error holds those of the
            // last attempt.
            observer: if attempt.number == 0 { attempt.observer } else { &() },
            logs_traceback: !attempt.job.is_empty(),
            parts: attempt.reduces,
            limited,
            ..self
        }
    }

    /// Answers the interpreter's question about its pieces, and passes on what a helper has reported.
    fn answer(&mut self) {
        let Some(reported) = self.owner.as_mut().and_then(Owner::answer) else { return };
        reported.tell(self.notes, (self.observer, &self.name));
        reported.counters.into_iter().for_each(|(name, n)| counters::add(&mut self.helped, name, n));
    }

    /// Sends frames of input, or between two of them an answer.
    fn send(&mut self) -> Result<(), Failed> {
        let (Some(interpreter), frames) = (&mut self.interpreter, &mut self.feeder.router.frames) else {
            return Ok(());
        };
        let mut input = &frames[self.sent..];
        if let Some(owner) = self.owner.as_mut().filter(|owner| owner.holds_input) {
            if self.unsent == 0 {
                let given = interpreter.exchange(&owner.answer)?;
                owner.answer.drain(..given);
                return Ok(());
            }
            input = &input[..input.len().min(self.unsent)];
        }
        // No frame is begun before its length is known.
        let (mut end, mut known) = (self.unsent, input.len());
        while end < known {
            match input[end..].first_chunk() {
                Some(len) => end += 5 + u32::from_le_bytes(*len) as usize,
                None => known = end,
            }
            if end > SENT_AT_ONCE {
                known = known.min(end);
            }
        }
        let given = interpreter.exchange(&input[..known])?;
        while self.unsent < given {
            self.unsent += 5 + input[self.unsent..].first_chunk().map_or(0, |len| u32::from_le_bytes(*len) as usize);
        }
        (self.sent, self.unsent) = (self.sent + given, self.unsent - given);
        // With a slow interpreter some frames always wait. Moving them costs no more than sending the others did.
        if 2 * self.sent >= frames.len() {
            frames.drain(..std::mem::take(&mut self.sent));
        }
        Ok(())
    }

    fn begin_input(&mut self, out: &mut Vec<u8>) -> Result<(), Failed> {
        self.next_inputs
            .drain(..)
            .try_for_each(|(name, format)| self.feeder.next_input(&name, format, out))
            .map_err(failed)
    }

    /// Fails at a record that cannot be parsed, if the job may skip only those that its functions fail at.
    fn refuse_unreadable(&mut self) -> Result<(), Failed> {
        let bad = if self.feeder.is_strict { self.feeder.bad_records() } else { Vec::new() };
        let Some(Bad { at, reason, .. }) = bad.first() else { return Ok(()) };
        self.done = *at as u64;
        Err(failed(format!("a record cannot be read: {reason}; --skip-bad-records N allows skipping it")))
    }

    /// Sends and receives frames.
    fn step(&mut self, out: &mut Vec<u8>) -> Result<(), Failed> {
        self.answer();
        let stepped = self.send();
        let Some(interpreter) = &mut self.interpreter else { return Ok(()) };
        interpreter.log(self.observer, &self.name);
        let mut inbox = std::mem::take(&mut interpreter.inbox);
        let mut at = 0;
        let heard = loop {
            match first(&inbox[at..]) {
                Ok(None) => break stepped,
                Err(what) => break Err(failed(what)),
                Ok(Some(frame)) => {
                    if let Err(failed) = self.handle_frame(frame.kind, frame.payload, out) {
                        break Err(failed);
                    }
                    at += frame.len;
                }
            }
        };
        inbox.drain(..at);
        if let Some(interpreter) = &mut self.interpreter {
            interpreter.inbox = inbox;
        }
        heard
    }

    fn handle_frame(&mut self, kind: u8, payload: &[u8], out: &mut Vec<u8>) -> Result<(), Failed> {
        match kind {
            b'P' | b'Q' => self.pairs(payload, kind == b'Q', out).ok_or_else(|| failed(TOO_LARGE)),
            b'S' => self.packer.pack_list(payload, self.parts, out).ok_or_else(|| failed(TOO_LARGE)),
            b'W' => self.feeder.router.outlet.pairs(payload, out).ok_or_else(|| failed("its pairs are invalid")),
            b'U' => {
                let ([operation, kind], list) = payload.split_first_chunk().ok_or_else(|| failed(TOO_LARGE))?;
                self.folds_to = *kind;
                self.fold(out, |fold, emit| fold.push(*operation, list, emit))
            }
            b'Y' => {
                if let Some((limited, left)) = self.limited.as_mut().zip(payload.first_chunk()) {
                    limited.left = u64::from_le_bytes(*left);
                    lock(&limited.limit.taken).insert(limited.task, limited.room.saturating_sub(limited.left));
                }
                Ok(())
            }
            b'H' | b'J' | b'V' | b'L' | b'C' | b'F' | b'M' => {
                self.owner.as_mut().map_or(Ok(()), |owner| owner.handle(kind, payload))
            }
            b'K' => {
                if let Ok((records, share)) = serde_json::from_slice(payload) {
                    self.notes.1.records(&self.name, records, share);
                }
                Ok(())
            }
            b'R' => self.feeder.router.outlet.rows(payload, out).map_err(failed),
            b'Z' => Batch::read_arrow(payload)
                .and_then(|batch| self.feeder.router.outlet.batch(&batch, out))
                .map_err(failed),
            b'N' => {
                self.notes.0.add(&String::from_utf8_lossy(payload), self.notes.1);
                Ok(())
            }
            b'G' => {
                self.notes.0.add_warning(&String::from_utf8_lossy(payload), self.notes.1);
                Ok(())
            }
            b'T' => {
                let process = self.interpreter.as_mut().and_then(Interpreter::process);
                process.into_iter().for_each(|process| process.set_status(&String::from_utf8_lossy(payload)));
                Ok(())
            }
            b'O' => {
                out.extend_from_slice(payload);
                Ok(())
            }
            b'B' => {
                self.bad.push(bad_record(payload).ok_or_else(|| failed("its report of a bad record is invalid"))?);
                Ok(())
            }
            b'A' => {
                self.done += self.feeder.given.pop_front().unwrap_or(0) as u64;
                Ok(())
            }
            b'D' => {
                let counters = serde_json::from_slice(payload);
                self.counters = Some(counters.map_err(|e| failed(format!("its counters are invalid: {e}")))?);
                self.fold(out, Fold::flush)?;
                self.feeder.router.outlet.finish(out).map_err(failed)
            }
            b'X' => {
                let Some(interpreter) = &mut self.interpreter else { return Ok(()) };
                let ReportedFailure { what, words, done, exception } = ReportedFailure::of(payload);
                let traceback = if self.logs_traceback { words.clone() } else { Vec::new() };
                let failed = interpreter.failed(what, words);
                interpreter.log(self.observer, &self.name);
                exception.iter().for_each(|data| self.notes.1.exception(&self.name, self.earlier, data));
                traceback.iter().for_each(|line| self.observer.log(&self.name, line));
                self.done = done;
                Err(failed)
            }
            // The message that the functions are loaded.
            _ => Ok(()),
        }
    }

    /// Calls `step` with the fold, and with the function that converts its pairs into records.
    fn fold(
        &mut self,
        out: &mut Vec<u8>,
        step: impl FnOnce(&mut Fold, &mut Emit<'_>) -> Option<()>,
    ) -> Result<(), Failed> {
        let mut emit = |pair: &[u8], key| {
            if self.folds_to == b'S' {
                return self.packer.pack_pair(pair.split_at(key), 0, self.parts, out);
            }
            records::write(pair, out);
            Some(())
        };
        step(&mut self.fold, &mut emit).ok_or_else(|| failed(TOO_LARGE))
    }

    /// Converts pairs into records; `None` if they are invalid.
    fn pairs(&mut self, payload: &[u8], pickled: bool, out: &mut Vec<u8>) -> Option<()> {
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
        let room = WAITING.saturating_sub(self.feeder.router.frames.len() - self.sent);
        let taken = self.feeder.push(&input[..input.len().min(room)], out).map_err(failed)?;
        self.taken += taken as u64;
        self.refuse_unreadable()?;
        // Without a full frame to send, there is no reason to wait for the interpreter.
        if !self.feeder.router.frames.is_empty() {
            self.step(out)?;
        }
        Ok(taken)
    }

    fn finish(&mut self, out: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        if !self.finished {
            self.begin_input(out)?;
            if self.has_enough() {
                self.feeder.end()
            } else {
                self.feeder.finish(out).map_err(failed)?
            }
            self.feeder.note().iter().for_each(|note| self.notes.0.add(note, self.notes.1));
            self.finished = true;
            self.refuse_unreadable()?;
        }
        self.step(out)?;
        let Some(mut counters) = self.counters.take() else { return Ok(None) };
        if let Some(mut interpreter) = self.interpreter.take() {
            if let Some(process) = interpreter.process() {
                process.settle();
                process.counters().into_iter().for_each(|(name, n)| counters::add(&mut counters, name, n));
            }
            interpreter.log(self.observer, &self.name);
            if self.owner.is_some() { self.pool.put(interpreter) } else { self.pool.keep(interpreter) }
        }
        std::mem::take(&mut self.helped).into_iter().for_each(|(name, n)| counters::add(&mut counters, name, n));
        Ok(Some(counters))
    }

    fn next_input(&mut self, name: &str, format: Format) {
        self.next_inputs.push((name.into(), format));
    }

    fn take_batch(&mut self, batch: &Batch, out: &mut Vec<u8>) -> Result<bool, Failed> {
        self.feeder.router.take_batch(batch, out).map_err(failed)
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
        // The feeder is ahead of the interpreter, so its bad records may lie beyond the limit.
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
