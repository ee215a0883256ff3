//! Shows the progress of a running job: as a bar on a terminal, otherwise as lines. The job only adds to counters; a
//! separate thread prints them. [`announce_if_slow`] prints a message about other slow work.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use gristmill_engine::error::Message;
use gristmill_engine::job::{LiveCounters, Observer, Phase};
use gristmill_engine::stats::counters;
use gristmill_engine::stats::functions::Figures;
use gristmill_engine::sync::lock;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::figures::LiveFigures;
use super::{failure, say, stdout};
use crate::cli::flags::{JobFlags, ShowProgress};
use gristmill_engine::sizes::{Size, counted, grouped};

/// Delay before the bar appears, so that short jobs show none.
const BAR_DELAY: Duration = Duration::from_millis(300);
/// Interval between updates of the bar.
const TICK: Duration = Duration::from_millis(100);
/// Interval between progress lines if standard error is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(1);
/// On a terminal that shows no progress bar, a status line is printed once work has taken this long.
const SLOW: Duration = Duration::from_secs(2);
/// Interval between the progress lines that follow the first, until the result starts to appear on the terminal.
const REMINDER_INTERVAL: Duration = Duration::from_secs(10);
/// Longer estimates of the remaining time are not shown.
const MAX_ESTIMATE_SECONDS: u64 = 1 << 20;

/// The counters of a job.
#[derive(Debug, Default)]
pub(crate) struct ProgressObserver {
    total: AtomicU64,
    done: AtomicU64,
    /// The part of `done` with which user code has finished, if it says so.
    processed: Mutex<Option<u64>>,
    /// For each reduce task of the current phase: the fraction of its input with which its user code has finished.
    reduced: Mutex<BTreeMap<String, f64>>,
    begun: Mutex<Vec<(Phase, Instant)>>,
    notes: Mutex<Vec<Message>>,
    /// The data of the warnings that have not been forwarded yet.
    pub(crate) warnings: Mutex<Vec<String>>,
    /// For each failed task: the number of its earlier attempts, and the data of its last exception.
    pub(crate) exceptions: Mutex<BTreeMap<String, (u32, String)>>,
    /// Counters and statuses that user code reports while it runs.
    so_far: Mutex<LiveCounters>,
    /// For each task of the current phase: the record count last passed to [`Observer::records`].
    records: Mutex<BTreeMap<String, u64>>,
    /// What the functions of a Dataset have done.
    pub(crate) functions: Mutex<LiveFigures>,
    /// The last status before the first phase, such as "compiling app.wasm".
    preparation: Mutex<Option<String>>,
    /// The current step and round, as a prefix for lines; empty for a job without steps.
    step: Mutex<String>,
    /// The program's name, used as a prefix for log lines of user code. `None` suppresses those lines.
    program: Option<String>,
    /// Whether a progress bar is shown. If so, log lines are queued in `notes`, and the bar's thread prints them.
    has_bar: AtomicBool,
    /// The pieces of work of each thread, if a page shows them.
    #[cfg(feature = "ui")]
    pub(crate) page_events: Option<super::page::PageEvents>,
}

impl Observer for ProgressObserver {
    fn step(&self, label: &str) {
        *lock(&self.step) = format!("{label}: ");
        *lock(&self.so_far) = LiveCounters::default();
        lock(&self.functions).begin_pass();
    }

    #[cfg(feature = "ui")]
    fn steps(&self, graph: &gristmill_engine::steps::Graph, progress: &gristmill_engine::steps::Progress) {
        if let Some(page_events) = &self.page_events {
            page_events.steps(graph, progress);
        }
    }

    fn phase(&self, phase: Phase, total: u64) {
        let mut begun = lock(&self.begun);
        self.total.store(total, Ordering::Relaxed);
        self.done.store(0, Ordering::Relaxed);
        *lock(&self.processed) = None;
        begun.push((phase, Instant::now()));
        lock(&self.records).clear();
        lock(&self.reduced).clear();
        #[cfg(feature = "ui")]
        if let Some(page_events) = &self.page_events {
            page_events.phase(phase, total);
        }
    }

    fn advance(&self, n: u64) {
        #[cfg(feature = "ui")]
        if let Some(page_events) = &self.page_events {
            page_events.advance(n);
        }
        self.done.fetch_add(n, Ordering::Relaxed);
    }

    fn note(&self, message: &str) {
        self.advise(&message.into());
    }

    fn advise(&self, message: &Message) {
        let mut notes = lock(&self.notes);
        // In a job with steps, skip duplicates: each step may repeat the notes of the previous one.
        let has_steps = !lock(&self.step).is_empty();
        let is_repeated = has_steps && notes.iter().any(|note| note == message);
        if !is_repeated {
            notes.push(message.clone());
        }
    }

    fn warning(&self, _: &str, data: &str) {
        lock(&self.warnings).push(data.into());
    }

    fn exception(&self, task: &str, earlier: u32, data: &str) {
        lock(&self.exceptions).insert(task.into(), (earlier, data.into()));
    }

    fn so_far(&self, task: &str, counters: &BTreeMap<String, i64>, status: Option<&str>) {
        match self.now() {
            Some(_) => lock(&self.so_far).update(task, counters, status),
            None => *lock(&self.preparation) = status.map(failure::one_line),
        }
    }

    fn processed(&self, n: u64) {
        *lock(&self.processed).get_or_insert(0) += n;
    }

    fn reduced(&self, task: &str, fraction: f64) {
        lock(&self.reduced).insert(task.into(), fraction);
    }

    fn records(&self, task: &str, records: u64, _: Option<f64>) {
        lock(&self.records).insert(task.into(), records);
    }

    fn functions(&self, task: &str, figures: Figures) {
        lock(&self.functions).update(task, figures);
    }

    fn log(&self, task: &str, line: &str) {
        let Some(program) = &self.program else { return };
        let line = format!("{}{task}: {line}", lock(&self.step));
        if self.has_bar.load(Ordering::Relaxed) {
            lock(&self.notes).push(line.into());
        } else {
            say(&format!("{program}: {line}"));
        }
    }
}

impl ProgressObserver {
    /// Creates the counters for a new job. Log lines of user code are printed if `is_verbose` is set.
    pub(crate) fn new(program: &str, is_verbose: bool) -> Self {
        let program = if is_verbose { Some(program.into()) } else { None };
        Self { program, ..Self::default() }
    }

    /// Counters of a job whose log lines are queued with its notes instead of being printed.
    #[cfg(feature = "scripts")]
    pub(crate) fn queued() -> Self {
        Self { program: Some(String::new()), has_bar: true.into(), ..Self::default() }
    }

    /// Records the pieces of work of each thread, if a page shows them.
    #[cfg(feature = "ui")]
    pub(crate) fn with_page_events(self, shown: bool) -> Self {
        let page_events = if shown { Some(Default::default()) } else { None };
        Self { page_events, ..self }
    }

    /// The current phase, its finished work and its total work.
    #[cfg(feature = "ui")]
    pub(crate) fn reached(&self) -> Option<(Phase, u64, u64)> {
        self.now().map(|now| (now.phase, now.done, now.total))
    }

    /// The estimated time until the current phase ends.
    #[cfg(feature = "ui")]
    pub(crate) fn time_left(&self) -> Option<Duration> {
        self.now()?.time_left()
    }

    /// The job's status before its first phase.
    pub(crate) fn preparation(&self) -> String {
        lock(&self.preparation).clone().unwrap_or_else(|| "preparing the job".into())
    }

    /// The job's current progress, as one line.
    pub(crate) fn line(&self, has_known_size: bool) -> String {
        let step = lock(&self.step).clone();
        let line = match self.now() {
            Some(now) => format!("{step}{} {}{}", name(now.phase), now.text(has_known_size), self.counted()),
            None => self.preparation(),
        };
        line.trim_end().into()
    }

    /// The phases so far, with the seconds that each took.
    pub(crate) fn phases(&self) -> Vec<(&'static str, f64)> {
        let begun = lock(&self.begun);
        let ends = begun.iter().skip(1).map(|(_, start)| *start).chain([Instant::now()]);
        let mut phases = Vec::new();
        for ((phase, start), end) in begun.iter().zip(ends) {
            let took = end - *start;
            phases.push((name(*phase), took.as_secs_f64()));
        }
        phases
    }

    /// Takes the notes that are not printed yet.
    pub(crate) fn take_notes(&self) -> Vec<Message> {
        std::mem::take(&mut lock(&self.notes))
    }

    /// The counters of user code and its last status, as a suffix for a progress line.
    fn counted(&self) -> String {
        let so_far = lock(&self.so_far);
        let mut text = String::new();
        for (name, total) in so_far.counters() {
            if !counters::is_internal(&name) {
                text += &format!(", {name} {total}");
            }
        }
        if let Some((task, status)) = &so_far.status {
            text += ", ";
            text += &failure::one_line(&format!("{task}: {status}"));
        }
        text
    }

    fn now(&self) -> Option<Snapshot> {
        let begun = lock(&self.begun);
        let number = begun.len();
        let (phase, since) = *begun.last()?;
        let total = self.total.load(Ordering::Relaxed);
        let done = self.done.load(Ordering::Relaxed);
        let tasks = lock(&self.records);
        let counts_records = !tasks.is_empty();
        let processed = if counts_records { *lock(&self.processed) } else { None };
        let mut share = processed.map(|bytes| bytes as f64 / total as f64);

        let reduced = lock(&self.reduced);
        if !reduced.is_empty() {
            let parts = reduced.values().sum::<f64>().max(done as f64);
            share = Some(parts / total as f64);
        }

        let records = (tasks.values().sum(), share);
        Some(Snapshot { phase, number, total, done, records, time: since.elapsed() })
    }
}

/// A snapshot of the counters.
#[derive(Clone, Copy)]
struct Snapshot {
    phase: Phase,
    /// Number of phases that have started, including the current one.
    number: usize,
    total: u64,
    done: u64,
    /// The number of records that user code has processed, and their share of the input.
    records: (u64, Option<f64>),
    /// Time since the phase began.
    time: Duration,
}

impl Snapshot {
    /// The share of the phase's work that is done, 0 to 1. Not finite if the total is unknown.
    fn share(&self) -> f64 {
        let (_, reported_share) = self.records;
        reported_share.unwrap_or(self.done as f64 / self.total as f64)
    }

    /// `None` before any work is done, and once all input has been read, when its share predicts nothing.
    fn time_left(&self) -> Option<Duration> {
        let share = self.share();
        let left = Duration::try_from_secs_f64(self.time.as_secs_f64() * (1.0 - share) / share).ok()?;
        if share < 1.0 && left.as_secs() < MAX_ESTIMATE_SECONDS { Some(left) } else { None }
    }

    /// Formats the amount of finished work, the rate, and the estimated time left. The rate is averaged over the whole
    /// phase, because threads report progress in large increments.
    fn text(&self, has_known_size: bool) -> String {
        let done = Size(self.done);
        let rate = self.done as f64 / self.time.as_secs_f64().max(1e-9);
        let byte_rate = Size(rate as u64);
        let (records, reported_share) = self.records;
        let counts_records = records > 0 || reported_share.is_some();
        let has_total = has_known_size && self.total > 0;
        let left = self.time_left().map_or(String::new(), |left| format!(", {} left", clock(left)));

        match self.phase {
            Phase::Map if counts_records => {
                let seconds = self.time.as_secs_f64().max(1e-9);
                let rate = records as f64 / seconds;
                let rate = if rate < 10.0 { format!("{rate:.2}") } else { grouped(rate as u64) };
                format!("{}, {rate}/s{left}", counted(records, "record"))
            }
            // Input counts as done when user code receives it, which may be long before the code has mapped it.
            Phase::Map if has_total && self.done >= self.total => {
                format!("{done} read, waiting for the mappers")
            }
            Phase::Map if has_total => {
                format!("{done} of {}, {byte_rate}/s{left}", Size(self.total))
            }
            Phase::Map => format!("{done}, {byte_rate}/s"),
            Phase::Reduce if reported_share.is_some() => format!("{}%{left}", (self.share() * 100.0) as u64),
            Phase::Reduce => format!("{}%", self.done * 100 / self.total.max(1)),
            Phase::Shuffle | Phase::Commit => String::new(),
        }
    }
}

/// Formats a time as on a clock.
fn clock(time: Duration) -> String {
    let seconds = time.as_secs();
    match (seconds / 3600, seconds / 60 % 60, seconds % 60) {
        (0, 0, s) => format!("{s} s"),
        (0, m, s) => format!("{m}:{s:02}"),
        (h, m, s) => format!("{h}:{m:02}:{s:02}"),
    }
}

fn name(phase: Phase) -> &'static str {
    match phase {
        Phase::Map => "map",
        Phase::Shuffle => "shuffle",
        Phase::Reduce => "reduce",
        Phase::Commit => "commit",
    }
}

/// The thread that shows a job's progress, if there is one.
pub(crate) struct ProgressDisplay {
    thread: Option<JoinHandle<()>>,
    ended: Arc<AtomicBool>,
}

impl ProgressDisplay {
    /// Starts to show progress, if the flags and the terminal call for it. `has_known_size` means that the input
    /// size is known in advance.
    pub(crate) fn begin(
        program: &str,
        observer: &Arc<ProgressObserver>,
        flags: &JobFlags,
        has_known_size: bool,
    ) -> Self {
        let terminal = io::stderr().is_terminal();
        // If standard output is a terminal, assume that it is the same terminal as standard error, which shows the
        // progress.
        let shares_terminal = flags.folder().is_none() && io::stdout().is_terminal();
        let show: Option<fn(&str, &ProgressObserver, &AtomicBool, bool)> = match flags.progress {
            ShowProgress::Never => None,
            ShowProgress::Always if !terminal => Some(lines),
            ShowProgress::Auto if !terminal || !flags.is_verbose() => None,
            ShowProgress::Auto if shares_terminal => Some(lines_before_result),
            ShowProgress::Always | ShowProgress::Auto => Some(bar),
        };

        let program = program.to_string();
        let ended = Arc::new(AtomicBool::new(false));
        let observer = Arc::clone(observer);
        let stop = Arc::clone(&ended);

        // If the thread cannot start, the job runs without a bar.
        let thread = thread::Builder::new().name("progress".into());
        let thread = show.and_then(|show| thread.spawn(move || show(&program, &observer, &stop, has_known_size)).ok());
        Self { thread, ended }
    }

    /// Takes the bar off the terminal.
    pub(crate) fn end(self) {
        self.ended.store(true, Ordering::Release);
        if let Some(thread) = self.thread {
            thread.thread().unpark();
            // Ignore a panic of the progress thread, since the job has already ended.
            let _ = thread.join();
        }
    }
}

/// Waits for `time` or until the job ends. Returns whether the job still runs.
fn still_runs_after(ended: &AtomicBool, time: Duration) -> bool {
    let until = Instant::now() + time;
    while !ended.load(Ordering::Acquire) {
        match until.checked_duration_since(Instant::now()) {
            Some(left) if !left.is_zero() => thread::park_timeout(left),
            _ => return true,
        }
    }
    false
}

/// Draws a bar on the terminal until the job ends.
fn bar(program: &str, observer: &ProgressObserver, ended: &AtomicBool, has_known_size: bool) {
    if !still_runs_after(ended, BAR_DELAY) {
        return;
    }

    observer.has_bar.store(true, Ordering::Relaxed);
    let print_notes = || {
        for note in observer.take_notes() {
            say(&format!("{program}: {note}"));
        }
    };

    let mut shown: Option<(usize, ProgressBar)> = None;
    loop {
        let now = observer.now();
        let number = now.map_or(0, |now| now.number);
        let outdated = shown.take_if(|(shown_number, _)| *shown_number != number);
        if let Some((_, old)) = outdated {
            old.finish_and_clear();
        }

        let (_, bar) = shown.get_or_insert_with(|| (number, bar_of(now, has_known_size)));
        if !lock(&observer.notes).is_empty() {
            bar.suspend(print_notes);
        }

        let step = lock(&observer.step).clone();
        let message =
            |now: Snapshot| format!("{step}{:8}{}{}", name(now.phase), now.text(has_known_size), observer.counted());
        bar.set_position(now.map_or(0, |now| now.done));
        bar.set_message(now.map_or_else(|| observer.preparation(), message));
        bar.tick();
        if !still_runs_after(ended, TICK) {
            bar.finish_and_clear();
            // Print the remaining log lines of user code, which often explain why the job failed.
            return print_notes();
        }
    }
}

/// A bar for one phase, or a spinner before the first.
fn bar_of(now: Option<Snapshot>, has_known_size: bool) -> ProgressBar {
    let (phase, total) = now.map_or((Phase::Map, 0), |now| (now.phase, now.total));
    let bar = ProgressBar::with_draw_target(Some(total.max(1)), ProgressDrawTarget::stderr_with_hz(10));
    bar.with_style(style(phase, has_known_size && total > 0))
}

fn style(phase: Phase, has_known_size: bool) -> ProgressStyle {
    // `wide_msg` cuts the message at the terminal's width: a wrapped line could not be erased.
    let template = match (phase, has_known_size) {
        (Phase::Map, true) | (Phase::Reduce, _) => "[{bar:20.cyan}] {wide_msg}",
        (Phase::Map, false) | (Phase::Shuffle | Phase::Commit, _) => "{spinner} {wide_msg}",
    };
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()).progress_chars("=> ")
}

/// Prints a line every [`LINE_INTERVAL`] if standard error is not a terminal.
fn lines(program: &str, observer: &ProgressObserver, ended: &AtomicBool, has_known_size: bool) {
    loop {
        let is_running = still_runs_after(ended, LINE_INTERVAL);
        if is_running || observer.now().is_some() {
            say(&format!("{program}: {}", observer.line(has_known_size)));
        }
        if !is_running {
            return;
        }
    }
}

/// Prints occasional progress lines until the result begins. Used if the result goes to the same terminal, where a bar
/// would corrupt it.
fn lines_before_result(program: &str, observer: &ProgressObserver, ended: &AtomicBool, has_known_size: bool) {
    let mut pause = SLOW;
    while still_runs_after(ended, pause) && !stdout::has_begun() {
        say(&format!("{program}: {}", observer.line(has_known_size)));
        pause = REMINDER_INTERVAL;
    }
}

/// Runs `work`. If it takes longer than [`SLOW`] and standard error is a terminal, prints `message` there meanwhile.
pub(crate) fn announce_if_slow<T>(message: &str, work: impl FnOnce() -> T) -> T {
    if !io::stderr().is_terminal() {
        return work();
    }

    let (running, ended) = mpsc::channel::<()>();
    let announce = move || {
        if ended.recv_timeout(SLOW) == Err(RecvTimeoutError::Timeout) {
            say(&format!("{}: {message}", crate::cli::program()));
        }
    };
    thread::scope(|scope| {
        let _running = running;
        // If the thread cannot start, the work runs without the line.
        let _ = thread::Builder::new().name("progress".into()).spawn_scoped(scope, announce);
        work()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_sum_the_last_attempt_of_each_task() {
        let observer = ProgressObserver::default();
        assert_eq!(observer.line(true), "preparing the job");
        observer.so_far("setup", &BTreeMap::new(), Some("compiling app.wasm"));
        assert_eq!(observer.line(true), "compiling app.wasm");
        observer.phase(Phase::Map, 100);
        assert_eq!(observer.counted(), "");
        observer.so_far("map task 0", &[("a".into(), 5), ("b".into(), 1)].into(), None);
        observer.so_far("map task 1", &[("a".into(), 2)].into(), Some("half"));
        observer.so_far("map task 0", &[("a".into(), 1), (counters::COUNTED_RECORDS.into(), 9)].into(), None);
        assert_eq!(observer.counted(), ", a 3, map task 1: half");
    }

    #[test]
    fn phases_last_until_the_next_one_begins() {
        let observer = ProgressObserver::default();
        assert!(observer.phases().is_empty());
        let begun = Instant::now();
        observer.phase(Phase::Map, 100);
        observer.advance(60);
        thread::sleep(Duration::from_millis(20));
        observer.phase(Phase::Reduce, 7);
        let now = observer.now().unwrap();
        assert_eq!((now.phase, now.number, now.total, now.done), (Phase::Reduce, 2, 7, 0));
        let phases = observer.phases();
        let all = begun.elapsed().as_secs_f64();
        assert_eq!(phases.iter().map(|(name, _)| *name).collect::<Vec<_>>(), ["map", "reduce"]);
        assert!(phases[0].1 >= 0.02 && phases[0].1 + phases[1].1 <= all, "{phases:?} within {all}");
    }

    #[test]
    fn rates_are_averages_of_the_phase() {
        let text = |phase, done, total, seconds, has_known_size| {
            Snapshot { phase, number: 1, total, done, records: (0, None), time: Duration::from_secs(seconds) }
                .text(has_known_size)
        };
        assert_eq!(text(Phase::Map, 4 << 20, 12 << 20, 2, true), "4.0 MiB of 12 MiB, 2.0 MiB/s, 4 s left");
        assert_eq!(text(Phase::Map, 0, 12 << 20, 0, true), "0 bytes of 12 MiB, 0 bytes/s");
        assert_eq!(text(Phase::Map, 1 << 20, 1 << 33, 1, true), "1.0 MiB of 8.0 GiB, 1.0 MiB/s, 2:16:31 left");
        assert_eq!(text(Phase::Map, 4 << 20, 0, 2, false), "4.0 MiB, 2.0 MiB/s");
        assert_eq!(text(Phase::Reduce, 1, 3, 2, true), "33%");
        let longest = text(Phase::Map, 1023 << 20, 1023 << 30, 10, true);
        assert!("[12345678901234567890] map     ".len() + longest.len() <= 80, "{longest}");
    }

    #[test]
    fn records_have_a_time_left_only_while_their_share_tells_something() {
        let text = |done, records| {
            Snapshot { phase: Phase::Map, number: 1, total: 100, done, records, time: Duration::from_secs(4) }
                .text(true)
        };
        assert_eq!(text(100, (5000, Some(0.25))), "5,000 records, 1,250/s, 12 s left");
        assert_eq!(text(50, (2, None)), "2 records, 0.50/s, 4 s left");
        assert_eq!(text(100, (2, None)), "2 records, 0.50/s");
        assert_eq!(text(25, (0, Some(0.0))), "0 records, 0.00/s");

        let time = Duration::from_secs(4);
        let reducing = Snapshot { phase: Phase::Reduce, number: 2, total: 2, done: 0, records: (0, Some(0.25)), time };
        assert_eq!(reducing.text(true), "25%, 12 s left");
    }

    #[test]
    fn progress_templates_are_valid() {
        for phase in [Phase::Map, Phase::Shuffle, Phase::Reduce, Phase::Commit] {
            for has_known_size in [true, false] {
                style(phase, has_known_size);
            }
        }
    }
}
