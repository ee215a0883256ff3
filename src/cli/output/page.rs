//! `run --ui`: serves the page of a job to browsers on this machine while the job runs.
//!
//! A local job has no tasks. Instead, the page shows each piece of work that a thread processes: a chunk of the input,
//! or a batch of keys to reduce.

use std::collections::HashMap;
use std::io::{self, IsTerminal as _};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, ThreadId};
use std::time::Duration;

use gristmill_cluster::control::message::job_error;
use gristmill_cluster::control::passes;
use gristmill_engine::job::{Phase, Report};
use gristmill_engine::steps::{Graph, Progress};
use gristmill_proto::v1 as api;
use gristmill_proto::v1::job_event::Kind;
use tokio::runtime::Runtime;

use super::failure::Failure;
use super::progress::ProgressObserver;
use super::say;
use crate::cli::signals;
use gristmill_server::dates::now_ms;
use gristmill_server::ui::job::history::shell_line;
use gristmill_server::web::local::{self, Job};

/// Maximum number of pieces of work that are shown. Later ones are only counted.
const MAX_EVENTS: usize = 100_000;
/// Bytes of input that count as one map task.
const CHUNK: u64 = 1 << 20;
/// Without a terminal, the page is served for this long after the job's end, so that an open page can show the final
/// state.
const LINGER: Duration = Duration::from_secs(1);

/// The pieces of work of each thread, with their times.
#[derive(Debug, Default)]
pub(crate) struct PageEvents(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    phase: Option<Phase>,
    /// When the phase began, in Unix milliseconds.
    since_ms: u64,
    /// For each thread: its index, and the time at which it finished its last piece, in Unix milliseconds.
    threads: HashMap<ThreadId, (usize, u64)>,
    events: Vec<api::JobEvent>,
    /// The input size that was known in advance, and (next field) the bytes that mappers have received so far.
    known_bytes: u64,
    mapped_bytes: u64,
    steps: Vec<api::StepStatus>,
    /// The index of the step that the current pass belongs to, and the pass's start time in Unix milliseconds.
    pass: Option<(usize, u64)>,
}

impl PageEvents {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates the status of the steps, and resets the count of mapped bytes for the next pass.
    pub(crate) fn steps(&self, graph: &Graph, progress: &Progress) {
        let mut inner = self.lock();
        let mut steps = passes::statuses(graph, progress);
        let now = now_ms();
        for (step, before) in steps.iter_mut().zip(&inner.steps) {
            step.duration_ms = before.duration_ms;
        }

        let next = progress.next(graph).map(|call| (call.pass.step, now));
        let previous = std::mem::replace(&mut inner.pass, next);
        if let Some((step, begun_ms)) = previous {
            steps[step].duration_ms += now.saturating_sub(begun_ms);
        }

        inner.steps = steps;
        inner.mapped_bytes = 0;
    }

    pub(crate) fn phase(&self, phase: Phase, total: u64) {
        let mut inner = self.lock();
        inner.phase = Some(phase);
        inner.since_ms = now_ms();
        if phase == Phase::Map {
            inner.known_bytes = total;
        }
    }

    /// Presents the chunks of the input as map tasks. Bytes are counted when a mapper receives them, not when it
    /// finishes them, so the last chunk is shown as done only after the phase has ended.
    fn maps(&self) -> api::TaskCounts {
        let inner = self.lock();
        let total_bytes = inner.known_bytes.max(inner.mapped_bytes);
        let total = total_bytes.div_ceil(CHUNK).max(1);
        match inner.phase {
            Some(Phase::Map) => {
                let done = (inner.mapped_bytes / CHUNK).min(total - 1);
                let counts = counts(done, total);
                let remaining = counts.total - counts.done;
                api::TaskCounts { running: remaining.min(inner.threads.len() as u32), ..counts }
            }
            _ => counts(total, total),
        }
    }

    /// Records that this thread has finished a piece of work. In the map phase, `n` is the piece's size in bytes.
    pub(crate) fn advance(&self, n: u64) {
        let now = now_ms();
        let inner = &mut *self.lock();
        let stage = match inner.phase {
            Some(Phase::Map) => "map",
            Some(Phase::Reduce) => "reduce",
            _ => return,
        };
        let input_bytes = if stage == "map" { n } else { 0 };
        inner.mapped_bytes += input_bytes;
        let next_number = inner.threads.len();
        let (thread, last_ms) = inner.threads.entry(thread::current().id()).or_insert((next_number, 0));
        let given_ms = inner.since_ms.max(*last_ms);
        *last_ms = now;
        if inner.events.len() < MAX_EVENTS {
            let number = inner.events.len();
            inner.events.push(api::JobEvent {
                kind: Kind::Done.into(),
                time_ms: now,
                given_ms,
                task: format!("{stage} {number}"),
                attempt: number.to_string(),
                worker: format!("thread {thread}"),
                input_bytes,
                ..Default::default()
            });
        }
    }
}

fn counts(done: u64, total: u64) -> api::TaskCounts {
    let done = done.min(total);
    api::TaskCounts {
        total: u32::try_from(total).unwrap_or(u32::MAX),
        done: u32::try_from(done).unwrap_or(u32::MAX),
        progress_ppm: (done as f64 * 1e6 / total.max(1) as f64) as u32,
        ..Default::default()
    }
}

/// A job of this process, as its page shows it.
struct JobPage {
    observer: Arc<ProgressObserver>,
    app: String,
    command: String,
    begun_ms: u64,
    /// The final status, once the job has ended.
    ended: Mutex<Option<api::JobStatus>>,
}

impl JobPage {
    fn status(&self) -> api::JobStatus {
        let app = Some(api::App { name: self.app.clone(), ..Default::default() });
        let spec = Some(api::JobSpec { app, ..Default::default() });
        let steps = match &self.observer.page_events {
            Some(page_events) => page_events.lock().steps.clone(),
            None => Vec::new(),
        };
        let submitted_ms = self.begun_ms;
        let started_ms = self.begun_ms;
        let begun = api::JobStatus { spec, submitted_ms, started_ms, steps, ..Default::default() };
        let Some((phase, done, total)) = self.observer.reached() else {
            let notices = vec![self.observer.preparation()];
            return api::JobStatus { state: api::JobState::Queued.into(), notices, ..begun };
        };

        let (state, mut reduces) = match phase {
            Phase::Map => (api::JobState::Mapping, counts(0, 1)),
            Phase::Shuffle => (api::JobState::Shuffling, counts(0, 1)),
            Phase::Reduce => (api::JobState::Reducing, counts(done, total)),
            Phase::Commit => (api::JobState::Committing, counts(1, 1)),
        };
        let shuffle_ppm = if phase == Phase::Map { 0 } else { 1_000_000 };
        let mut maps = self.observer.page_events.as_ref().map(PageEvents::maps);
        let seconds_left = self.observer.time_left().and_then(|left| u32::try_from(left.as_secs()).ok());
        match (phase, &mut maps) {
            (Phase::Map, Some(maps)) => maps.seconds_left = seconds_left,
            (Phase::Reduce, _) => reduces.seconds_left = seconds_left,
            _ => {}
        }

        let reduces = Some(reduces);
        api::JobStatus { state: state.into(), maps, reduces, shuffle_ppm, ..begun }
    }
}

impl Job for JobPage {
    fn now(&self, seen: usize) -> (api::JobStatus, Vec<api::JobEvent>) {
        let ended = self.ended.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let events = match &self.observer.page_events {
            Some(page_events) => page_events.lock().events.get(seen..).unwrap_or_default().to_vec(),
            None => Vec::new(),
        };
        (ended.unwrap_or_else(|| self.status()), events)
    }

    fn command(&self) -> &str {
        &self.command
    }
}

/// The server of a job's page.
pub(crate) struct Served {
    program: String,
    page: Arc<JobPage>,
    /// Runs the server, which ends when this is dropped.
    runtime: Runtime,
}

impl Served {
    /// Serves the page of a job that is about to run, at this port, or at a free one if it is 0.
    pub(crate) fn begin(
        program: &str,
        app: &str,
        port: u16,
        observer: &Arc<ProgressObserver>,
    ) -> Result<Self, Failure> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.map_err(|e| Failure::System("start threads for the job's page", e))?;
        let words: Vec<String> = std::env::args().skip(1).collect();
        let words = std::iter::once(program).chain(words.iter().map(String::as_str));
        let page = Arc::new(JobPage {
            observer: observer.clone(),
            app: app.into(),
            command: shell_line(words),
            begun_ms: now_ms(),
            ended: Mutex::default(),
        });

        let server = runtime.block_on(local::listen(port)).map_err(|e| {
            let why = std::error::Error::source(&e).map(|why| format!(": {why}")).unwrap_or_default();
            Failure::Usage(format!("{e}{why}; choose another port with --ui=PORT"))
        })?;
        say(&format!("{program}: the job's page is at {}", server.url()));
        runtime.spawn(server.serve(page.clone()));
        Ok(Self { program: program.into(), page, runtime })
    }

    /// Shows the job's final status, and prints its error if it failed. On a terminal, keeps serving the page until a
    /// signal arrives.
    pub(crate) fn end(self, result: Result<Report, Failure>) -> Result<(), Failure> {
        let mut status = api::JobStatus { ended_ms: now_ms(), notices: Vec::new(), ..self.page.status() };
        if let Some(maps) = &mut status.maps {
            maps.running = 0;
        }

        let completed = |counts: Option<api::TaskCounts>| {
            counts.map(|counts| api::TaskCounts { done: counts.total, progress_ppm: 1_000_000, ..counts })
        };
        match &result {
            Ok(report) => {
                status.state = api::JobState::Completed.into();
                status.shuffle_ppm = 1_000_000;
                status.maps = completed(status.maps);
                status.reduces = completed(status.reduces);
                status.input_bytes = report.input_bytes;
                status.bad_records = report.bad_records;
                status.output_records = report.output_records;
                status.output_bytes = report.output_bytes;
                for (name, n) in &report.counters {
                    status.count(name, *n);
                }
            }
            Err(failure) => {
                status.state = api::JobState::Failed.into();
                status.error = Some(job_error(api::job_error::Reason::Unspecified, failure.message(), ""));
            }
        }

        *self.page.ended.lock().unwrap_or_else(PoisonError::into_inner) = Some(status);
        let result = result.map(drop).map_err(|failure| {
            let _ = failure.print(&self.program);
            Failure::Reported(failure.code())
        });
        if io::stderr().is_terminal() && signals::received().is_none() {
            say(&format!("{}: the job has ended; press Ctrl-C to close its page", self.program));
            while !signals::STOP.load(Ordering::Relaxed) {
                thread::sleep(Duration::from_millis(100));
            }
        } else {
            thread::sleep(LINGER);
        }

        self.runtime.shutdown_background();
        result
    }
}
