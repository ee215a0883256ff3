//! The log of a node on standard error: one line for each event, as text for people or as JSON for programs.
//!
//! This file decides which of a node's events (`Note`) are logged, and how. Other events are only counted in the
//! metrics (`gristmill_server::metrics`). Lines contain ids and names, but no output of user code, which goes to the
//! logs of jobs.

use std::collections::HashMap;
use std::io::{self, Write as _};
use std::mem::{Discriminant, discriminant};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use clap::{Arg, ValueEnum, builder::EnumValueParser};
use gristmill_cluster::control::history::{attempt_name, task_name};
use gristmill_cluster::node::env::{Leaving, Note};
use gristmill_proto::internal::v1::failure::Cause;
use gristmill_proto::v1::{JobState, job_error::Reason};
use serde::Serializer as _;
use serde_json::Value;
use tracing::Level;

use crate::cli::output::say;
use gristmill_engine::sizes::counted;
use gristmill_server::dates::date;
use gristmill_server::metrics::enum_label;

/// Number of lines of one kind that can be logged in a burst, before the rate limit applies.
const BURST: u32 = 100;
/// Minimum interval between lines of one kind, once the burst is used up.
const LINE_INTERVAL: Duration = Duration::from_millis(100);

/// How lines are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    /// For people.
    Text,
    /// An object of JSON each.
    Json,
}

pub(super) fn flag() -> Arg {
    let flag = Arg::new("log-format").long("log-format").value_name("FORMAT").default_value("text");
    flag.value_parser(EnumValueParser::<Format>::new())
        .help("Format of the log on standard error: text for people, or json for programs, with one object per line")
}

/// A line of the log.
struct Line {
    /// `WARN` if an administrator may have to act, `ERROR` if the node is exiting.
    level: Level,
    /// A fixed name for the event, which programs can match on. Only [`Note::Trouble`] has free text here.
    message: String,
    fields: Vec<(&'static str, Value)>,
    /// The whole event as a sentence, for people.
    text: String,
}

impl Line {
    fn new(level: Level, message: &str, fields: Vec<(&'static str, Value)>, text: String) -> Self {
        Self { level, message: message.into(), fields, text }
    }
}

/// Writes the node's log. Clones share the rate limits.
#[derive(Clone)]
pub(super) struct Log {
    program: Arc<str>,
    format: Format,
    rate_limits: Arc<Mutex<RateLimits>>,
}

impl Log {
    /// A log whose text lines begin with the program's name.
    pub(super) fn new(program: &str, format: Format) -> Self {
        Self { program: program.into(), format, rate_limits: Arc::default() }
    }

    /// Logs an event of the master or worker. Some kinds of events are not logged.
    pub(super) fn note(&self, note: &Note) {
        let Some(line) = line_of(&self.program, note) else { return };
        let admitted = {
            let mut rate_limits = self.rate_limits.lock().unwrap_or_else(PoisonError::into_inner);
            rate_limits.admit(discriminant(note), Instant::now())
        };
        if let Some(omitted) = admitted {
            self.write_with_omitted(&line, omitted);
        }
    }

    /// Logs an event from a library. No rate limit applies, because the user has explicitly enabled these events.
    pub(super) fn library(&self, level: Level, event: &str) {
        let fields = vec![("event", event.into())];
        self.write(&Line::new(level, "library", fields, format!("{level} {event}")));
    }

    /// Logs that the node is ready.
    pub(super) fn ready(&self, role: &str, address: &str) {
        let fields = vec![("role", role.into()), ("address", address.into())];
        self.write(&Line::new(Level::INFO, "ready", fields, format!("{role} at {address} is ready")));
    }

    /// Logs why the node is exiting, in one line.
    pub(super) fn ends(&self, why: &str) {
        self.write(&Line::new(Level::ERROR, why, Vec::new(), why.to_string()));
    }

    /// Whether lines are written as JSON.
    pub(super) fn is_json(&self) -> bool {
        self.format == Format::Json
    }

    fn write(&self, line: &Line) {
        let omitted = 0;
        self.write_with_omitted(line, omitted);
    }

    fn write_with_omitted(&self, line: &Line, omitted: u64) {
        match self.format {
            Format::Text if omitted > 0 => {
                let similar = counted(omitted, "similar line");
                say(&format!("{}: {} ({similar} omitted)", self.program, line.text));
            }
            Format::Text => say(&format!("{}: {}", self.program, line.text)),
            Format::Json => {
                let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
                // Ignore write errors, which must not stop the node.
                let _ = io::stderr().write_all(json(line, omitted, since).as_bytes());
            }
        }
    }
}

/// A line as a JSON object, with a line feed.
fn json(line: &Line, omitted: u64, since: Duration) -> String {
    let ms = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
    let level = line.level.as_str().to_ascii_lowercase();
    let time = format!("{}.{:03}Z", date(ms).replace(' ', "T"), ms % 1000);

    let mut fields =
        vec![("time", Value::from(time)), ("level", level.into()), ("message", line.message.as_str().into())];
    fields.extend(line.fields.iter().cloned());
    if omitted > 0 {
        fields.push(("left_out", omitted.into()));
    }

    let mut text = Vec::new();
    // Writing JSON values to memory does not fail.
    let _ = serde_json::Serializer::new(&mut text).collect_map(fields);
    text.push(b'\n');
    String::from_utf8_lossy(&text).into_owned()
}

/// The line for a note; `None` if it is not logged.
fn line_of(program: &str, note: &Note) -> Option<Line> {
    Some(match note {
        Note::Registered { incarnation } => {
            let text = format!("registered as worker {incarnation}");
            Line::new(Level::INFO, "registered", vec![("incarnation", (*incarnation).into())], text)
        }
        Note::Fenced { why } => Line::new(
            Level::WARN,
            "begins anew",
            vec![("why", why.as_str().into())],
            format!("registering again as a new worker: {why}"),
        ),
        Note::Leads { term } => {
            Line::new(Level::INFO, "leads", vec![("term", (*term).into())], format!("became the leader in term {term}"))
        }
        Note::Follows { term } => {
            Line::new(Level::INFO, "leads no longer", vec![("term", (*term).into())], "no longer leads".into())
        }
        Note::FirstUser { name, password_file } => first_user(program, name, password_file.as_deref()),
        Note::Trouble { what } => Line::new(Level::WARN, what, Vec::new(), what.clone()),
        Note::StepError { job, doing, why } => {
            let text = format!("{doing} job {job} failed: {why}");
            let fields = vec![("job", job.as_str().into()), ("doing", (*doing).into()), ("why", why.as_str().into())];
            Line::new(Level::WARN, "will try again", fields, text)
        }
        Note::JobSubmitted { job, user, app } => {
            let fields = vec![("job", job.as_str().into()), ("user", (**user).into()), ("app", app.as_str().into())];
            Line::new(Level::INFO, "job submitted", fields, format!("job {job} was submitted by {user}: {app}"))
        }
        Note::JobEnded { job, state, reason, took } => job_ended(job, *state, *reason, *took),
        // A worker that shuts down returns its tasks. That is logged once for the worker, not for each task.
        Note::AttemptFailed { cause: Cause::Returned, .. } => return None,
        Note::AttemptFailed { job, stage, partition, attempt, worker, cause } => {
            let task = task_name(*stage, *partition);
            let attempt = attempt_name(*attempt);
            let cause = enum_label(cause.as_str_name(), "CAUSE_");
            let text = format!("{task} of job {job} failed on {worker}, attempt {attempt}: {cause}");
            let fields = vec![
                ("job", job.as_str().into()),
                ("task", task.into()),
                ("attempt", attempt.into()),
                ("worker", worker.as_str().into()),
                ("cause", cause.into()),
            ];
            Line::new(Level::WARN, "attempt failed", fields, text)
        }
        Note::WorkerJoined { worker, slots } => {
            let fields = vec![("worker", worker.as_str().into()), ("slots", (*slots).into())];
            let text = format!("worker {worker} joined, with {}", counted((*slots).into(), "slot"));
            Line::new(Level::INFO, "worker joined", fields, text)
        }
        Note::WorkerLeft { worker, how } => {
            let (level, message, text) = match how {
                Leaving::Drained => (Level::INFO, "worker drained", "was drained"),
                Leaving::Replaced => (Level::INFO, "worker began anew", "registered again"),
                Leaving::Lost => (Level::WARN, "worker lost", "was lost"),
            };
            Line::new(level, message, vec![("worker", worker.as_str().into())], format!("worker {worker} {text}"))
        }
        _ => return None,
    })
}

fn job_ended(job: &str, state: JobState, reason: Reason, took: Duration) -> Line {
    let state = enum_label(state.as_str_name(), "JOB_STATE_");
    let seconds = took.as_secs_f64();
    let mut text = format!("job {job} {state} after {seconds:.1} s");
    let mut fields = vec![("job", job.into()), ("state", state.as_str().into()), ("seconds", seconds.into())];
    if reason != Reason::Unspecified {
        let reason = enum_label(reason.as_str_name(), "REASON_");
        text += &format!(": {reason}");
        fields.push(("reason", reason.into()));
    }

    let level = if state == "failed" { Level::WARN } else { Level::INFO };
    Line::new(level, "job ended", fields, text)
}

/// The line about the first user, who manages the other users. It is logged only once.
fn first_user(program: &str, name: &str, password_file: Option<&str>) -> Line {
    let login = format!("log in with `{program} login {name}`");
    let mut fields = vec![("user", name.into())];
    let text = match password_file {
        Some(file) => {
            fields.push(("password_file", file.into()));
            format!("the first user is {name}, whose password is in {file}; {login} and change it")
        }
        None => format!("the first user is {name}; {login}"),
    };
    Line::new(Level::INFO, &text, fields, text.clone())
}

/// Rate limits for each kind of line: a burst, and then one line per [`LINE_INTERVAL`]. This is the generic cell rate
/// algorithm (ITU-T I.371, annex A).
#[derive(Debug, Default)]
struct RateLimits(HashMap<Discriminant<Note>, RateLimit>);

#[derive(Debug)]
struct RateLimit {
    /// The theoretical arrival time: when the next line is due at a rate of one line per [`LINE_INTERVAL`].
    due: Instant,
    omitted: u64,
}

impl RateLimits {
    /// Decides whether to log another line of this kind. Returns the number of lines suppressed since the last logged
    /// one, or `None` to suppress this line too.
    fn admit(&mut self, kind: Discriminant<Note>, now: Instant) -> Option<u64> {
        let limit = self.0.entry(kind).or_insert(RateLimit { due: now, omitted: 0 });
        let is_burst_spent = limit.due > now + LINE_INTERVAL * (BURST - 1);
        if is_burst_spent {
            limit.omitted += 1;
            return None;
        }
        limit.due = limit.due.max(now) + LINE_INTERVAL;
        Some(std::mem::take(&mut limit.omitted))
    }
}

#[cfg(test)]
mod tests {
    use gristmill_cluster::control::ids::{AttemptId, Stage};

    use super::*;

    /// One example of each kind of note that has a fixed message.
    fn notes() -> Vec<Note> {
        let (job, worker) = (|| "2c9f6c1d9c0a7e55-12".to_string(), || "w1".to_string());
        vec![
            Note::JobSubmitted { job: job(), user: "ann".into(), app: "wordcount".into() },
            Note::JobEnded {
                job: job(),
                state: JobState::Failed,
                reason: Reason::TaskFailed,
                took: Duration::from_secs(9),
            },
            Note::AttemptFailed {
                job: job(),
                stage: Stage::Map,
                partition: 3,
                attempt: AttemptId { term: 4, counter: 17 },
                worker: worker(),
                cause: Cause::App,
            },
            Note::StepError { job: job(), doing: "planning", why: "the store does not answer".into() },
            Note::WorkerJoined { worker: worker(), slots: 2 },
            Note::WorkerLeft { worker: worker(), how: Leaving::Lost },
            Note::WorkerLeft { worker: worker(), how: Leaving::Drained },
            Note::WorkerLeft { worker: worker(), how: Leaving::Replaced },
            Note::Leads { term: 4 },
            Note::Follows { term: 4 },
            Note::Registered { incarnation: 7 },
            Note::Fenced { why: "this worker was taken for dead".into() },
        ]
    }

    #[test]
    fn docs_list_every_log_line() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/metrics.md");
        let kept = std::fs::read_to_string(path).unwrap();
        for note in notes() {
            let line = line_of("gristmill", &note).unwrap();
            let fields: Vec<String> = line.fields.iter().map(|(name, _)| format!("`{name}`")).collect();
            let row = format!("| {} | {} | {} |", line.message, fields.join(", "), line.level).to_lowercase();
            assert!(kept.to_lowercase().contains(&row), "docs/reference/metrics.md must list the line: {row}");
        }
        let example = line_of("gristmill", &notes()[2]).unwrap();
        let example = json(&example, 0, Duration::from_millis(1_797_586_201_204));
        assert!(kept.contains(&example), "docs/reference/metrics.md must contain the example {example}");
    }

    #[test]
    fn json_lines_keep_the_order_of_fields() {
        let note = Note::WorkerJoined { worker: "w\n\"1\"".into(), slots: 2 };
        let line = line_of("gristmill", &note).unwrap();
        assert_eq!(line.text, "worker w\n\"1\" joined, with 2 slots");
        let want = concat!(
            r#"{"time":"2000-02-29T12:34:56.007Z","level":"info","message":"worker joined","worker":"w\n\"1\"","slots":2,"left_out":5}"#,
            "\n"
        );
        assert_eq!(json(&line, 5, Duration::from_millis(951_827_696_007)), want);
    }

    #[test]
    fn each_kind_of_line_has_its_own_rate_limit() {
        let [a, b] = [Note::Leads { term: 1 }, Note::Follows { term: 1 }].map(|note| discriminant(&note));
        let (mut rate_limits, begun) = (RateLimits::default(), Instant::now());
        let said = (0..1000).filter(|_| rate_limits.admit(a, begun).is_some()).count();
        assert_eq!(said, BURST as usize);
        assert_eq!(rate_limits.admit(b, begun), Some(0), "another kind has its own limit");
        assert_eq!(
            rate_limits.admit(a, begun + LINE_INTERVAL),
            Some(1000 - u64::from(BURST)),
            "suppressed lines are reported once"
        );
        assert_eq!(rate_limits.admit(a, begun + LINE_INTERVAL), None);
        assert_eq!(rate_limits.admit(a, begun + LINE_INTERVAL * 2), Some(1));
        let later = begun + LINE_INTERVAL * 10 * BURST;
        assert!((0..BURST).all(|_| rate_limits.admit(a, later).is_some()) && rate_limits.admit(a, later).is_none());
    }
}
