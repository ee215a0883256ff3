//! Both sides of shared work: a task that offers pieces, and an interpreter that helps. `_worker/sharing.py` has theirs.
//!
//! A piece is the frames of a small task. Its result is a line of JSON with all that the task has reported, and its output.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use gristmill_engine::job::sharing::{Next, Offers, Sharing};
use gristmill_engine::job::{Context, Observer};
use gristmill_engine::runner::{Counters, Session as _};
use gristmill_engine::sync::lock;
use serde::{Deserialize, Serialize};

use super::actors::{Actors, Calls};
use super::journal::Entries;
use super::{Failed, Notes, Task, failed};
use crate::python::feeder::{Feeder, frame};
use crate::python::file::File;
use crate::python::marshal::mark;

/// What the interpreter of a helper or an actor has reported, for the task that it helps.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Reported {
    pub(super) counters: Counters,
    pub(super) notes: Vec<String>,
    pub(super) warnings: Vec<String>,
    pub(super) lines: Vec<String>,
}

impl Reported {
    /// Passes on all but the counters: notes to the job's observer, and lines to that of a task with this name.
    pub(super) fn tell(&self, (notes, of_job): (&Notes, &dyn Observer), (of_task, name): (&dyn Observer, &str)) {
        self.notes.iter().for_each(|note| notes.add(note, of_job));
        self.warnings.iter().for_each(|warning| notes.add_warning(warning, of_job));
        self.lines.iter().for_each(|line| of_task.log(name, line));
    }
}

#[derive(Default)]
struct Recorder(Mutex<Reported>);

impl Observer for Recorder {
    fn note(&self, message: &str) {
        lock(&self.0).notes.push(message.into());
    }

    fn warning(&self, text: &str, data: &str) {
        lock(&self.0).warnings.push(format!("{text}\n{data}"));
    }

    fn log(&self, _: &str, line: &str) {
        lock(&self.0).lines.push(line.into());
    }
}

impl Sharing for File {
    fn offers(&self) -> &Offers {
        &self.offers
    }

    fn prepare_helper(&self, folder: &Path, context: &Context<'_>) -> bool {
        let (pool, context) = (&self.interpreters.pool, &Context { observer: &(), ..*context });
        let start = || {
            let mut interpreter = self.interpreter(self.interpreters.loaded.get()?).ok()?;
            interpreter.loaded(&(), context.stop).ok().map(|_| interpreter)
        };
        self.load(folder, context)
            .ok()
            .and_then(|_| pool.take().or_else(start))
            .map(|interpreter| pool.keep(interpreter))
            .is_some()
    }

    fn compute(&self, piece: &[u8], context: &Context<'_>) -> Vec<u8> {
        let (pool, notes, recorder) = (&self.interpreters.pool, Notes::default(), Recorder::default());
        // The piece names the plan by its path on the owner's machine.
        let mut frames = Vec::new();
        self.plan_path().iter().for_each(|path| frame(b'N', &[path.as_bytes()], &mut frames));
        frames.extend_from_slice(piece);
        let run = || {
            let interpreter = pool.take().or_else(|| self.interpreter(self.interpreters.loaded.get()?).ok())?;
            let mut task = Task::new((pool, &notes), interpreter, &recorder, Feeder::of_frames(&frames));
            let mut out = Vec::new();
            while !context.stop.load(Ordering::Relaxed) {
                if let Some(counters) = task.finish(&mut out).ok()? {
                    let reported = Reported { counters, ..std::mem::take(&mut lock(&recorder.0)) };
                    return Some([&serde_json::to_vec(&reported).ok()?[..], b"\n", &out].concat());
                }
            }
            None
        };
        run().unwrap_or_default()
    }
}

/// The pieces that a task has offered, and its questions about them.
pub(super) struct Owner<'o> {
    offers: &'o Offers,
    /// The frame that begins the task, and so each of its pieces.
    head: Vec<u8>,
    /// The tickets of each stage.
    tickets: BTreeMap<u32, VecDeque<u64>>,
    /// A stage, and how many of its pieces must wait before it takes one back.
    question: Option<[u32; 2]>,
    calls: Calls<'o>,
    entries: Option<Arc<Entries>>,
    /// A question about a piece for an actor.
    call: Option<Vec<u8>>,
    /// What is not sent yet of an answer.
    pub(super) answer: Vec<u8>,
    /// Whether further frames of input are held back. The interpreter would have to keep all that precede an answer.
    pub(super) holds_input: bool,
}

impl<'o> Owner<'o> {
    pub(super) fn new(offers: &'o Offers, actors: &'o Actors, entries: Option<Entries>, head: Vec<u8>) -> Self {
        let (calls, entries) = (Calls::new(actors), entries.map(Arc::new));
        let (tickets, question, call, answer, holds_input) = Default::default();
        Self { offers, head, tickets, question, calls, entries, call, answer, holds_input }
    }

    /// Handles a frame of the kinds H, J, V, L, C, F and M.
    pub(super) fn handle(&mut self, kind: u8, payload: &[u8]) -> Result<(), Failed> {
        match kind {
            b'C' => self.holds_input = false,
            b'V' => self.calls.offer(payload, self.entries.clone())?,
            b'M' => self.entries.iter().try_for_each(|entries| entries.add(payload)).map_err(failed)?,
            b'F' => {
                let answer =
                    self.entries.as_ref().map(|entries| entries.answer(payload)).transpose().map_err(failed)?;
                frame(b'A', &[&answer.unwrap_or_default()], &mut self.answer);
                self.holds_input = true;
            }
            b'L' => (self.call, self.holds_input) = (Some(payload.into()), true),
            _ => self.share(kind, payload).ok_or_else(|| failed("its offer of a piece is invalid"))?,
        }
        Ok(())
    }

    fn share(&mut self, kind: u8, payload: &[u8]) -> Option<()> {
        let (stage, rest) = payload.split_first_chunk()?;
        let stage = u32::from_le_bytes(*stage);
        if kind == b'J' {
            (self.question, self.holds_input) = (Some([stage, u32::from_le_bytes(*rest.first_chunk()?)]), true);
            return Some(());
        }
        let mut piece = self.head.clone();
        frame(b'P', &[rest], &mut piece);
        self.offers.offer(piece.into(), self.tickets.entry(stage).or_default());
        Some(())
    }

    /// Answers the question, if there is one. Returns what a helper has reported with the result in the answer.
    pub(super) fn answer(&mut self) -> Option<Reported> {
        if let Some(question) = self.call.take() {
            return self.calls.answer(&question, &mut self.answer);
        }
        let [stage, least] = self.question.take()?;
        let (next, helpers, waiting) = self.offers.next(self.tickets.entry(stage).or_default(), least as usize);
        let (position, reported, output) = match &next {
            Next::Nothing => (u32::MAX, None, &[][..]),
            Next::Own(position) => (*position as u32, None, &[][..]),
            Next::Result(result) => match memchr::memchr(b'\n', result).map(|end| result.split_at(end + 1)) {
                Some((reported, output @ [_, ..])) => (0, serde_json::from_slice(reported).ok(), output),
                _ => (0, None, &[mark::NONE][..]),
            },
        };
        let numbers = [helpers as u32, waiting as u32, position].map(u32::to_le_bytes);
        frame(b'A', &[numbers.as_flattened(), output], &mut self.answer);
        reported
    }
}

impl Drop for Owner<'_> {
    fn drop(&mut self) {
        self.tickets.values().for_each(|tickets| self.offers.withdraw(tickets));
    }
}
