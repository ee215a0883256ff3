//! The log of `hadoop jar` on standard error. It has Hadoop's format, because mrjob and other tools parse job ids,
//! progress and failed tasks from it.
//!
//! mrjob treats a line without time, level and class as a continuation of the previous record (`_HADOOP_LOG4J_LINE_RE`
//! in its `logs/log4j.py`), and then fails to recognise that record. Every line is therefore written as a separate
//! record, except in messages that must have several lines.

use std::io::{self, Write as _};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use gristmill_engine::error::CodeFailed;
use gristmill_engine::job::{Observer, Phase};

use super::time;
use crate::cli::output::one_line;

/// Names of the Hadoop classes that would write these records.
pub(super) const JOB: &str = "mapreduce.Job";
pub(super) const STREAM_JOB: &str = "streaming.StreamJob";
const CLIENT: &str = "impl.YarnClientImpl";
const SCRIPT: &str = "streaming.PipeMapRed";

/// Minimum time between two records about progress.
const PAUSE: Duration = Duration::from_secs(1);

/// Writes a record. Write errors are ignored.
pub(super) fn record(level: &str, class: &str, message: &str) {
    let timestamp = time::local(SystemTime::now(), "%Y-%m-%d %H:%M:%S,%3f");
    let _ = io::stderr().write_all(format!("{timestamp} {level} {class}: {message}\n").as_bytes());
}

/// The log of a job while it runs.
pub(super) struct JobLog {
    /// The job's id without `job_`, such as `1234_0001`.
    number: String,
    quiet: bool,
    progress: Mutex<Progress>,
}

struct Progress {
    phase: Phase,
    total: u64,
    done: u64,
    /// Time and text of the last record about progress.
    logged_at: Instant,
    logged_text: String,
}

impl Progress {
    fn text(&self) -> String {
        let done = self.done.min(self.total);
        let percent = (done * 100).checked_div(self.total).unwrap_or(0);
        match self.phase {
            Phase::Map => format!(" map {percent}% reduce 0%"),
            Phase::Shuffle => " map 100% reduce 0%".into(),
            Phase::Reduce => format!(" map 100% reduce {percent}%"),
            Phase::Commit => " map 100% reduce 100%".into(),
        }
    }
}

impl JobLog {
    /// Begins the log of a job.
    pub(super) fn begin(quiet: bool) -> Self {
        let progress = Mutex::new(Progress {
            phase: Phase::Map,
            total: 0,
            done: 0,
            logged_at: Instant::now(),
            logged_text: String::new(),
        });
        // mrjob expects exactly four digits at the end (`_RUNNING_JOB_RE` in its `logs/step.py`).
        let log = Self { number: format!("{}_0001", std::process::id()), quiet, progress };
        // Without an application id, mrjob warns that it cannot find the logs of failed tasks.
        log.info(CLIENT, &format!("Submitted application application_{}", log.number));
        log.info(JOB, &format!("Running job: {}", log.job()));
        log
    }

    pub(super) fn info(&self, class: &str, message: &str) {
        if !self.quiet {
            record("INFO", class, message);
        }
    }

    /// The job's id.
    pub(super) fn job(&self) -> String {
        format!("job_{}", self.number)
    }

    /// Logs a task whose script failed. mrjob shows all lines after the first as the cause of the job's failure.
    pub(super) fn failed(&self, code: &CodeFailed) {
        let kind = if code.task.starts_with("reduce") { 'r' } else { 'm' };
        let task: u32 = code.task.rsplit(' ').next().and_then(|n| n.parse().ok()).unwrap_or(0);
        let attempt = format!("attempt_{}_{kind}_{task:06}_{}", self.number, code.attempts.saturating_sub(1));
        let last_lines: String = code.words.iter().map(|line| format!("\n{}", one_line(line))).collect();
        let error = one_line(&code.what);
        record("INFO", JOB, &format!("Task Id : {attempt}, Status : FAILED{last_lines}\nError: {error}"));
    }

    fn change(&self, change: impl FnOnce(&mut Progress), log_at_once: bool) {
        let mut progress = self.progress.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut progress);
        if log_at_once || progress.logged_at.elapsed() >= PAUSE {
            let text = progress.text();
            if text != progress.logged_text {
                self.info(JOB, &text);
            }
            progress.logged_at = Instant::now();
            progress.logged_text = text;
        }
    }
}

impl Observer for JobLog {
    fn phase(&self, phase: Phase, total: u64) {
        let begin_phase = |progress: &mut Progress| {
            progress.phase = phase;
            progress.total = total;
            progress.done = 0;
        };
        let log_at_once = true;
        self.change(begin_phase, log_at_once);
    }

    fn advance(&self, n: u64) {
        let log_at_once = false;
        self.change(|progress| progress.done += n, log_at_once);
    }

    fn note(&self, message: &str) {
        self.info(STREAM_JOB, &one_line(message));
    }

    fn log(&self, task: &str, line: &str) {
        self.info(SCRIPT, &one_line(&format!("{task}: {line}")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_that_of_both_phases() {
        let text = |phase, done, total| {
            Progress { phase, total, done, logged_at: Instant::now(), logged_text: String::new() }.text()
        };
        assert_eq!(text(Phase::Map, 5, 10), " map 50% reduce 0%");
        assert_eq!(text(Phase::Map, 5, 0), " map 0% reduce 0%");
        assert_eq!(text(Phase::Reduce, 9, 3), " map 100% reduce 100%");
    }
}
