//! Interpreters that follow a script for each row, and tasks that submit the rows.

use std::collections::BTreeMap;
use std::time::Duration;

use gristmill_dispatch::{
    Attempt, Call, Dispatcher, Failure, Item, LaneId, LastResort, Outcome, Part, Report, Settings, Share, Step,
};

/// How long an interpreter takes to replace one that has died.
const BUILD_TIME: Duration = Duration::from_millis(30);
/// The longest that a machine sleeps, as a real one wakes to look for calls that are overdue.
const TICK: Duration = Duration::from_millis(100);

/// What the function does with a row.
#[derive(Clone, Debug, Default)]
pub(crate) struct Row {
    pub(crate) millis: u64,
    /// It raises an error in so many attempts, and then succeeds.
    pub(crate) errors: u32,
    pub(crate) asked: f64,
    pub(crate) cost: f64,
    /// It kills its interpreter in so many attempts.
    pub(crate) crashes: u32,
    pub(crate) hangs: bool,
}

/// An attempt, as the service behind the function has seen it.
#[derive(Clone, Debug)]
pub(crate) struct Seen {
    pub(crate) rows: Vec<usize>,
    pub(crate) start: Duration,
    pub(crate) end: Duration,
}

enum Event {
    Join,
    Begin(Call<String>),
    Report(gristmill_dispatch::CallId, Report<String>),
    Crash,
}

struct Task {
    lane: LaneId,
    /// The rows of each item that is not submitted yet, last first.
    items: Vec<Vec<usize>>,
    parts: Vec<Part<String>>,
    has_failed: bool,
}

pub(crate) struct Machine {
    pub(crate) dispatcher: Dispatcher<String>,
    settings: Settings,
    pub(crate) rows: Vec<Row>,
    pub(crate) now: Duration,
    /// The time that the next calls take to reach their interpreter, in turn.
    pub(crate) delays: Vec<Duration>,
    pub(crate) seen: Vec<Seen>,
    /// The results of each halved batch that was saved.
    pub(crate) joined: Vec<Vec<String>>,
    interpreters: usize,
    /// For each interpreter: when its last call ends, and whether all of that call succeeds.
    last_calls: BTreeMap<usize, (Duration, bool)>,
    tasks: Vec<Task>,
    /// By time and order, each with its interpreter.
    events: BTreeMap<(Duration, usize), (usize, Event)>,
    event_count: usize,
}

pub(crate) fn text_of(rows: &[usize]) -> String {
    Vec::from_iter(rows.iter().map(usize::to_string)).join(" ")
}

fn rows_of(attempt: &Attempt<String>) -> Vec<usize> {
    let all = attempt.argument.split(' ').map(|row| row.parse().unwrap());
    all.skip((attempt.rows.start - attempt.first_row) as usize).take(attempt.rows.len()).collect()
}

impl Machine {
    pub(crate) fn new(settings: Settings, interpreters: usize, rows: Vec<Row>) -> Self {
        let mut dispatcher = Dispatcher::new(settings.clone(), 1);
        dispatcher.set_max_interpreters(interpreters);
        for number in 0..interpreters {
            dispatcher.join(number);
        }

        Self {
            dispatcher,
            settings,
            rows,
            now: Duration::from_secs(1000),
            delays: vec![Duration::from_micros(200)],
            seen: Vec::new(),
            joined: Vec::new(),
            interpreters,
            last_calls: BTreeMap::new(),
            tasks: Vec::new(),
            events: BTreeMap::new(),
            event_count: 0,
        }
    }

    /// Adds a task that submits these rows, in items of `item_rows`.
    pub(crate) fn add_task(&mut self, rows: std::ops::Range<usize>, item_rows: usize, share: Option<Share>) {
        let items = Vec::from_iter(rows).chunks(item_rows).rev().map(Vec::from).collect();
        let lane = self.dispatcher.open(share, self.now);
        self.tasks.push(Task { lane, items, parts: Vec::new(), has_failed: false });
    }

    /// Runs until each task has all its outcomes or has failed, and returns their parts.
    pub(crate) fn run(&mut self) -> Vec<Vec<Part<String>>> {
        let deadline = self.now + Duration::from_secs(1_000_000);
        while self.serve_tasks() {
            let mut wake_at = self.now + TICK;
            for number in 0..self.interpreters {
                if self.dispatcher.is_overdue(number, self.now) {
                    self.schedule(self.now, number, Event::Crash);
                }

                let work = self.dispatcher.next_calls(number, self.now);
                wake_at = wake_at.min(work.wake_at.unwrap_or(Duration::MAX));
                for call in work.calls {
                    self.delays.rotate_left(1);
                    self.schedule(self.now + self.delays[0], number, Event::Begin(call));
                }
            }

            let next_event = self.events.first_key_value().map(|((time, _), _)| *time);
            self.now = wake_at.min(next_event.unwrap_or(Duration::MAX));
            while let Some(entry) = self.events.first_entry().filter(|entry| entry.key().0 <= self.now) {
                let (number, event) = entry.remove();
                self.handle(number, event);
            }
            assert!(self.now < deadline, "the dispatcher is stuck");
        }
        self.tasks.drain(..).map(|task| task.parts).collect()
    }

    /// Returns whether any task is still running.
    fn serve_tasks(&mut self) -> bool {
        let mut is_running = false;
        for task in self.tasks.iter_mut().filter(|task| !task.has_failed) {
            for part in self.dispatcher.take_results(task.lane).parts {
                let is_skipped_crash = self.settings.skips && matches!(part.outcome, Outcome::Crashed(_));
                task.has_failed |= part.outcome.result().is_none() && !is_skipped_crash;
                task.parts.push(part);
            }
            if task.has_failed {
                self.dispatcher.close(task.lane);
                continue;
            }

            while !self.dispatcher.demand(task.lane).is_full
                && let Some(rows) = task.items.pop()
            {
                let item = Item { argument: text_of(&rows), rows: rows.len() as u32, is_saved: true };
                self.dispatcher.submit(task.lane, item);
            }
            is_running |= self.dispatcher.has_items(task.lane);
        }
        is_running
    }

    fn schedule(&mut self, time: Duration, interpreter: usize, event: Event) {
        self.event_count += 1;
        self.events.insert((time, self.event_count), (interpreter, event));
    }

    fn handle(&mut self, number: usize, event: Event) {
        match event {
            Event::Join => self.dispatcher.join(number),
            Event::Begin(call) => self.begin(number, &call),
            Event::Report(call, report) => self.dispatcher.report(call, report, self.now),
            Event::Crash => {
                self.events.retain(|_, (interpreter, _)| *interpreter != number);
                self.dispatcher.crash(number, &"crashed".into(), "crashed", self.now);
                self.schedule(self.now + BUILD_TIME, number, Event::Join);
            }
        }
    }

    /// Makes the attempts of a call in turn, until one needs a decision.
    fn begin(&mut self, number: usize, call: &Call<String>) {
        let mut time = self.now;
        if call.is_ahead {
            let (end, has_succeeded) = self.last_calls[&number];
            time = time.max(end);
            if !has_succeeded {
                return self.schedule(time, number, Event::Report(call.id, Report::Ended { seconds: 0.0 }));
            }
        }

        // This stays if the function never returns.
        self.last_calls.insert(number, (Duration::MAX, false));
        let start = time;
        let mut has_succeeded = true;
        let mut skips = 0;
        'attempts: for attempt in &call.attempts {
            let rows = rows_of(attempt);
            let calls = rows.chunks(if self.settings.is_batched { rows.len() } else { 1 });
            for rows in calls {
                let report = match &attempt.step {
                    Step::Price => Report::Priced(rows.iter().map(|row| self.rows[*row].cost).sum()),
                    Step::Join(results) => {
                        self.joined.push(results.clone());
                        Report::Done { rows: 0, result: String::new() }
                    }
                    Step::Call => {
                        self.schedule(time, number, Event::Report(call.id, Report::Started));
                        let Some(report) = self.call(number, attempt, rows, &mut time) else { return };
                        report
                    }
                };

                let is_skipped = matches!(report, Report::Failed { asked: 0.0, then: Failure::Skipped { .. } });
                skips += u32::from(is_skipped);
                let goes_on = matches!(report, Report::Done { .. }) || (is_skipped && skips <= call.max_skips);
                has_succeeded &= matches!(report, Report::Done { .. });
                self.schedule(time, number, Event::Report(call.id, report));
                if !goes_on {
                    break 'attempts;
                }
            }
        }

        self.last_calls.insert(number, (time, has_succeeded));
        let seconds = (time - start).as_secs_f64();
        self.schedule(time, number, Event::Report(call.id, Report::Ended { seconds }));
    }

    /// Returns `None` if the function never returns.
    fn call(
        &mut self,
        number: usize,
        attempt: &Attempt<String>,
        rows: &[usize],
        time: &mut Duration,
    ) -> Option<Report<String>> {
        let start = *time;
        *time += Duration::from_millis(self.rows[rows[0]].millis);
        self.seen.push(Seen { rows: rows.into(), start, end: *time });
        if rows.iter().any(|row| self.rows[*row].hangs) {
            return None;
        }
        if let Some(row) = rows.iter().find(|row| self.rows[**row].crashes > 0) {
            self.rows[*row].crashes -= 1;
            self.schedule(*time, number, Event::Crash);
            return None;
        }

        let Some(row) = rows.iter().find(|row| self.rows[**row].errors > 0) else {
            return Some(Report::Done { rows: rows.len() as u32, result: text_of(rows) });
        };
        self.rows[*row].errors -= 1;

        let (front, back) = rows.split_at(rows.len() / 2);
        let then = match attempt.last_resort {
            _ if attempt.may_retry => Failure::Retry,
            LastResort::Fail => Failure::Fatal(text_of(rows)),
            LastResort::Halve => Failure::Halves(text_of(front), text_of(back)),
            LastResort::Skip => Failure::Skipped { result: format!("skipped {row}"), reason: format!("bad {row}") },
        };
        Some(Report::Failed { asked: self.rows[*row].asked, then })
    }

    pub(crate) fn attempts_for(&self, row: usize) -> usize {
        self.seen.iter().filter(|seen| seen.rows.contains(&row)).count()
    }

    pub(crate) fn most_in_flight(&self) -> usize {
        let in_flight = |time| self.seen.iter().filter(|seen| seen.start <= time && time < seen.end).count();
        self.seen.iter().map(|seen| in_flight(seen.start)).max().unwrap_or(0)
    }
}
