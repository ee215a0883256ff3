//! A helper: an idle interpreter that makes calls of another task, as a small task of its own. `calls/sharing.rs` is
//! the other task's side, and describes the result.

use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::Ordering;

use gristmill_engine::job::{Context, Observer};
use gristmill_engine::runner::Session as _;
use gristmill_engine::sync::lock;

use super::{Assigned, Task};
use crate::python::calls::Calls;
use crate::python::calls::actors::Actors;
use crate::python::frame::{self, Down};
use crate::python::input::feeder::Feeder;
use crate::python::interpreter::file::File;
use crate::python::interpreter::reports::{Notes, Reported};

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

impl File {
    /// Starts an interpreter, unless one is idle.
    pub(crate) fn prepare_helper(&self, folder: &Path, context: &Context<'_>) -> bool {
        let pool = &self.interpreters.pool;
        let context = &Context { observer: &(), ..*context };
        let start = || {
            let mut interpreter = self.interpreter(self.interpreters.loaded.get()?).ok()?;
            interpreter.loaded(&(), context.stop).ok()?;
            Some(interpreter)
        };

        if self.load(folder, true, context).is_err() {
            return false;
        }
        let Some(interpreter) = pool.take().or_else(start) else { return false };
        pool.keep(interpreter);
        true
    }

    pub(crate) fn compute(&self, piece: &[u8], actors: &Actors, context: &Context<'_>) -> Option<Vec<u8>> {
        let pool = &self.interpreters.pool;
        let notes = Notes::default();
        let recorder = Recorder::default();

        // The piece has the plan's path on the task's own machine, so send the local path first.
        let mut frames = Vec::new();
        if let Some(path) = self.plan_path() {
            frame::append(Down::Plan, &[path.as_bytes()], &mut frames);
        }
        frames.extend_from_slice(piece);

        let interpreter = match pool.take() {
            Some(idle) => idle,
            None => self.interpreter(self.interpreters.loaded.get()?).ok()?,
        };
        let assigned = Assigned::Now(Box::new(interpreter));
        let calls = Calls::new(actors, None, Vec::new());
        let mut task = Task::new(pool, &notes, assigned, &recorder, Feeder::of_frames(&frames), calls);
        let mut out = Vec::new();

        while !context.stop.load(Ordering::Relaxed) {
            if let Some(counters) = task.finish(&mut out).ok()? {
                let messages = std::mem::take(&mut *lock(&recorder.0));
                let reported = Reported { counters, ..messages };
                let report = serde_json::to_vec(&reported).ok()?;
                return Some([&report[..], b"\n", &out].concat());
            }
        }
        None
    }
}
