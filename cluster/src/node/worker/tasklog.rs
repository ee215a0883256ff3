//! The log of an attempt: messages of the engine, errors that did not end the attempt, and the final error. It is
//! stored as a series of objects, named after the job and the attempt, so that it can be read while the attempt runs
//! and after its worker is gone. An attempt without messages stores nothing.
//!
//! A line has at most 16 KiB, and a log at most 256 KiB. Further lines are dropped and counted. Notes for the user have
//! their own limit of 256 KiB, and the final error is always kept. The values of the job's secrets are masked.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use gristmill_engine::error::Message;
use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::LogLine;
use gristmill_proto::v1::log_line::Kind;
use gristmill_raft::runtime::AsyncRuntime;
use prost::Message as _;

use crate::control::{commit, history, message};
use crate::node::env::{Env, Note};
use crate::node::objects;
use crate::node::secrets::Mask;

/// Maximum length of a line, in bytes. Longer lines are truncated.
const LINE_BYTES: usize = 16 << 10;
/// Maximum size of an attempt's log, in bytes, without notes and the final error.
const LOG_BYTES: usize = 256 << 10;
/// How long lines are collected before they are stored.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

/// The log of one attempt. Clones are handles to the same log.
#[derive(Clone, Default)]
pub(crate) struct TaskLog(Arc<Mutex<LogBuffer>>);

#[derive(Default)]
struct LogBuffer {
    mask: Mask,
    /// Lines that have not been stored yet. `store` fills in their task, attempt and worker fields.
    lines: Vec<LogLine>,
    /// Structured data of the exception, which `end` attaches to the final error.
    exception: String,
    /// Bytes of notes logged so far.
    note_bytes: usize,
    /// Bytes of all other lines logged so far.
    other_bytes: usize,
    left_out: u64,
    pieces: u32,
    ended: bool,
}

impl LogBuffer {
    /// Adds a line, unless the log is full.
    fn push(&mut self, line: LogLine) {
        let logged_bytes = if line.kind() == Kind::Note { &mut self.note_bytes } else { &mut self.other_bytes };
        let bytes = line.line.len() + line.data.len() + line.fields.as_ref().map_or(0, |fields| fields.encoded_len());
        if *logged_bytes + bytes > knob!(LOG_BYTES, 16, 256) {
            self.left_out += 1;
            return;
        }
        *logged_bytes += bytes;
        self.lines.push(line);
    }
}

impl TaskLog {
    fn buffer(&self) -> MutexGuard<'_, LogBuffer> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_mask(&self, mask: Mask) {
        self.buffer().mask = mask;
    }

    pub(super) fn mask(&self) -> Mask {
        self.buffer().mask.clone()
    }

    /// Adds a message of the worker.
    pub(crate) fn append(&self, time_ms: u64, text: &str) {
        self.append_as(Kind::Unspecified, time_ms, text, "");
    }

    /// Adds each line of `text`, and attaches `data` to the first one.
    pub(crate) fn append_as(&self, kind: Kind, time_ms: u64, text: &str, data: &str) {
        let mut buffer = self.buffer();
        let text = buffer.mask.text(text);
        let mut data = buffer.mask.text(data);

        for line in text.lines() {
            let line_data = std::mem::take(&mut data);
            buffer.push(entry(kind, time_ms, line, line_data.into()));
        }
    }

    /// Adds a note with its advice. One of several lines is added as plain text.
    pub(crate) fn append_note(&self, time_ms: u64, note: &Message) {
        if note.contains('\n') {
            return self.append_as(Kind::Note, time_ms, note, "");
        }

        let mut buffer = self.buffer();
        let note = buffer.mask.message(note);
        buffer.push(LogLine { fields: message::fields(&note), ..entry(Kind::Note, time_ms, &note, String::new()) });
    }

    /// Sets the structured data that is attached to the final error. Data larger than `LOG_BYTES` is dropped.
    pub(crate) fn set_exception(&self, data: &str) {
        let mut buffer = self.buffer();
        buffer.exception = if data.len() <= LOG_BYTES { buffer.mask.text(data).into() } else { String::new() };
    }

    /// Ends the log with the final error, if there is one. The final error is kept even if the log is full.
    pub(crate) fn end(&self, time_ms: u64, error: Option<&str>) {
        let mut buffer = self.buffer();
        if buffer.left_out > 0 {
            let left_out = format!("{} more lines were left out, because the log is full", buffer.left_out);
            buffer.lines.push(entry(Kind::Unspecified, time_ms, &left_out, String::new()));
        }
        let line = error.and_then(|error| error.lines().next());
        let data = std::mem::take(&mut buffer.exception);
        if let Some(line) = line {
            buffer.lines.push(entry(Kind::Failure, time_ms, line, data));
        }
        buffer.ended = true;
    }

    /// Takes the lines that have not been stored yet, together with the sequence number of the object that will hold
    /// them.
    fn take(&self) -> Option<(u32, Vec<LogLine>)> {
        let mut buffer = self.buffer();
        if buffer.lines.is_empty() {
            return None;
        }
        buffer.pieces += 1;
        Some((buffer.pieces, std::mem::take(&mut buffer.lines)))
    }

    /// Stores the new lines. If storing fails, the lines are lost, and the failure is reported to operators.
    pub(crate) async fn store<E: Env>(&self, env: &E, cluster: u64, task: &wire::Task, worker: &str) {
        let Some((piece, lines)) = self.take() else { return };
        let attempt = task.attempt.unwrap_or_default().into();
        let name = history::task_name(task.stage(), task.partition);
        let attempt_name = history::attempt_name(attempt);
        let line = |line| LogLine { task: name.clone(), attempt: attempt_name.clone(), worker: worker.into(), ..line };
        let file = wire::LogFile { lines: lines.into_iter().map(line).collect() };
        let object = commit::log(cluster, task.job, &name, attempt, piece);
        if let Err(e) = objects::put(env, &object, Arc::new(file.encode_to_vec())).await {
            env.note(Note::Trouble { what: format!("cannot store the log of {name}: {e}") });
        }
    }

    /// Stores new lines at intervals until the attempt has ended. The caller of [`TaskLog::end`] stores the rest.
    pub(crate) async fn follow<E: Env>(self, env: E, cluster: u64, task: wire::Task, worker: String) {
        loop {
            E::Rt::sleep(knob!(FLUSH_INTERVAL, 100, 500)).await;
            if self.buffer().ended {
                return;
            }
            self.store(&env, cluster, &task, &worker).await;
        }
    }
}

fn entry(kind: Kind, time_ms: u64, line: &str, data: String) -> LogLine {
    let line = line[..line.floor_char_boundary(LINE_BYTES)].into();
    LogLine { time_ms, line, kind: kind.into(), data, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(log: &TaskLog) -> Vec<String> {
        log.take().into_iter().flat_map(|(_, lines)| lines).map(|logged| logged.line).collect()
    }

    #[test]
    fn lines_are_taken_once_and_in_order() {
        let log = TaskLog::default();
        assert!(log.take().is_none(), "the log is empty");
        log.append(1, "one\ntwo");
        let plain = |time_ms, line| entry(Kind::Unspecified, time_ms, line, String::new());
        assert_eq!(log.take(), Some((1, vec![plain(1, "one"), plain(1, "two")])));
        log.append(2, "three");
        log.set_exception("{}");
        log.end(3, Some("last\nof two lines"));
        assert_eq!(log.take(), Some((2, vec![plain(2, "three"), entry(Kind::Failure, 3, "last", "{}".into())])));
        assert!(log.take().is_none());
    }

    #[test]
    fn a_full_log_has_room_for_notes() {
        let log = TaskLog::default();
        (0..LOG_BYTES).for_each(|_| log.append(1, "x"));
        log.append_as(Kind::Note, 2, "in is not UTF-8", "");
        assert!(lines(&log).last().unwrap().ends_with("UTF-8"));
    }

    #[test]
    fn lines_and_logs_are_bounded_except_for_the_final_error() {
        let log = TaskLog::default();
        log.append(1, &"é".repeat(LINE_BYTES));
        assert_eq!(lines(&log)[0].len(), LINE_BYTES);
        (0..1_000).for_each(|n| log.append(2, &format!("{n:0>1024}")));
        log.end(3, Some("why it failed"));
        let kept = lines(&log);
        let (last, before) = kept.split_last().unwrap();
        assert_eq!(last, "why it failed");
        assert_eq!(
            before.last().unwrap(),
            &format!("{} more lines were left out, because the log is full", 1_001 - before.len())
        );
        assert!(kept.iter().map(String::len).sum::<usize>() <= LOG_BYTES + 2 * LINE_BYTES);
    }
}
