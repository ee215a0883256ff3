//! A helper: an idle interpreter that computes a piece of another task. `calls/helpers.rs` is that task's side.
//!
//! A piece begins with its [`Site`](frame::Site). For `Helpers`, the frames of a small task follow. For `Actors`, the
//! number of a function follows, and then the piece for that function's actors. The result is a line of JSON with the
//! counters and messages, followed by the `Save` and `Outcomes` frames.

use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::Ordering;

use gristmill_engine::job::{Context, Observer};
use gristmill_engine::runner::Session as _;
use gristmill_engine::sync::lock;

use super::{Assigned, Task};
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

    pub(crate) fn compute(&self, piece: &[u8], context: &Context<'_>) -> Option<Vec<u8>> {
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
        let mut task =
            Task::new(pool, &notes, Assigned::Now(Box::new(interpreter)), &recorder, Feeder::of_frames(&frames));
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
