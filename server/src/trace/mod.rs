//! Reconstructs the attempts of a job from its events, for reports and charts.
//!
//! Events of a running job may arrive in batches and more than once, but each attempt is recorded once. From these
//! attempts, `report` computes summary statistics, and `rates` computes throughput over time. `names`, `records` and
//! `remaining` word a job's name, its result and its remaining time, for the pages and the command line alike.

pub mod names;
#[cfg(feature = "ui")]
pub(crate) mod rates;
pub mod records;
pub mod remaining;
pub mod report;

use std::collections::{HashMap, VecDeque};

use gristmill_cluster::control::message;
use gristmill_engine::error::Message;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::job_event::Kind;

/// Maximum number of incidents kept.
const MAX_INCIDENTS: usize = 100;

/// A phase of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Survey,
    Map,
    Reduce,
}

impl Stage {
    pub const ALL: [Self; 3] = [Self::Survey, Self::Map, Self::Reduce];

    pub fn name(self) -> &'static str {
        match self {
            Self::Survey => "survey",
            Self::Map => "map",
            Self::Reduce => "reduce",
        }
    }
}

/// The outcome of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Running,
    Done,
    Failed,
    /// Stopped because another attempt at the same task finished first.
    Stopped,
    /// Lost for an external reason, such as the loss of its worker.
    Gone,
}

/// One attempt at a task. Times are in milliseconds since 1970, by the clock of the leader at that time.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// Name of the attempt, as "TERM.COUNTER".
    pub name: Box<str>,
    pub stage: Stage,
    /// The task's number in its stage.
    pub task: u32,
    /// Index into [`Trace::workers`].
    pub worker: u32,
    /// When the attempt was assigned to the worker. 0 if not known.
    pub given_ms: u64,
    /// 0 while the attempt is running.
    pub ended_ms: u64,
    pub outcome: Outcome,
    /// Whether the attempt was started while another attempt at the same task was running.
    pub backup: bool,
    pub input_bytes: u64,
    pub output_records: u64,
    pub output_bytes: u64,
    pub spilled_bytes: u64,
    /// For a reduce attempt: milliseconds from its start until it had fetched all segments.
    pub fetched_after_ms: u64,
    /// Why the attempt failed or was lost.
    pub detail: Message,
}

impl Attempt {
    /// How long the attempt ran. `None` while it is running, or if its start is not known.
    pub(crate) fn took_ms(&self) -> Option<u64> {
        if self.given_ms == 0 || self.ended_ms == 0 {
            return None;
        }
        Some(self.ended_ms.saturating_sub(self.given_ms))
    }

    /// The task's display name, such as "map 12".
    pub(crate) fn task_name(&self) -> String {
        match self.stage {
            Stage::Survey => "survey".into(),
            stage => format!("{} {}", stage.name(), self.task),
        }
    }
}

/// All known attempts of a job, in the order in which they were recorded.
#[derive(Debug, Default)]
pub struct Trace {
    attempts: Vec<Attempt>,
    by_name: HashMap<Box<str>, u32>,
    workers: Vec<String>,
    worker_indices: HashMap<String, u32>,
    /// When the job was planned, and when its output was committed. 0 if not yet.
    planned_ms: u64,
    decided_ms: u64,
    latest_ms: u64,
    /// The newest events about lost attempts and about the job as a whole.
    incidents: VecDeque<api::JobEvent>,
}

/// Parses a task's name, such as "map 12".
fn parse_task(name: &str) -> Option<(Stage, u32)> {
    let (stage, number) = name.split_once(' ').unwrap_or((name, "0"));
    let stage = Stage::ALL.into_iter().find(|known| known.name() == stage)?;
    Some((stage, number.parse().ok()?))
}

impl Trace {
    /// Creates a trace from these events.
    pub fn of(events: &[api::JobEvent]) -> Self {
        let mut trace = Self::default();
        trace.record_events(events);
        trace
    }

    /// Records more events, some of which may be known already. Returns the indices of new and changed attempts.
    pub(crate) fn record_events(&mut self, events: &[api::JobEvent]) -> Vec<u32> {
        let mut changed = Vec::new();
        for event in events {
            if event.kind() == Kind::Gone {
                self.record_incident(event);
            }

            self.latest_ms = self.latest_ms.max(event.time_ms);
            let outcome = match event.kind() {
                Kind::Given => Outcome::Running,
                Kind::Done => Outcome::Done,
                Kind::Failed => Outcome::Failed,
                Kind::Stopped => Outcome::Stopped,
                Kind::Gone => Outcome::Gone,
                kind => {
                    match kind {
                        Kind::Planned => self.planned_ms = event.time_ms,
                        Kind::Committed => self.decided_ms = event.time_ms,
                        _ => {}
                    }
                    self.record_incident(event);
                    continue;
                }
            };
            let changed_index = self.record_attempt(event, outcome);
            if let Some(index) = changed_index {
                changed.push(index);
            }
        }

        changed.sort_unstable();
        changed.dedup();
        changed
    }

    fn record_incident(&mut self, event: &api::JobEvent) {
        let is_same = |incident: &api::JobEvent| {
            incident.time_ms == event.time_ms && incident.what == event.what && incident.worker == event.worker
        };
        if !self.incidents.iter().any(is_same) {
            self.incidents.push_back(event.clone());
            if self.incidents.len() > MAX_INCIDENTS {
                self.incidents.pop_front();
            }
        }
    }

    fn record_attempt(&mut self, event: &api::JobEvent, outcome: Outcome) -> Option<u32> {
        let (stage, task) = parse_task(&event.task)?;
        let found = self.by_name.get(event.attempt.as_str()).copied();
        let is_start = outcome == Outcome::Running;
        if let Some(index) = found {
            let has_ended = self.attempts[index as usize].outcome != Outcome::Running;
            if is_start || has_ended {
                // This event is known already.
                return None;
            }
        }

        let worker = self.intern_worker(&event.worker);
        let given_ms = if is_start && event.given_ms == 0 { event.time_ms } else { event.given_ms };
        let ended_ms = if is_start { 0 } else { event.time_ms };

        let name: Box<str> = event.attempt.as_str().into();
        let attempt = Attempt {
            stage,
            task,
            worker,
            given_ms,
            ended_ms,
            outcome,
            backup: event.backup,
            input_bytes: event.input_bytes,
            output_records: event.output_records,
            output_bytes: event.output_bytes,
            spilled_bytes: event.spilled_bytes,
            fetched_after_ms: event.fetched_after_ms,
            detail: message::read(&event.detail, &event.fields),
            name: name.clone(),
        };

        let index = found.unwrap_or(self.attempts.len() as u32);
        match self.attempts.get_mut(index as usize) {
            Some(before) => *before = attempt,
            None => {
                self.attempts.push(attempt);
                self.by_name.insert(name, index);
            }
        }
        Some(index)
    }

    fn intern_worker(&mut self, name: &str) -> u32 {
        if let Some(number) = self.worker_indices.get(name) {
            return *number;
        }
        let number = self.workers.len() as u32;
        self.workers.push(name.into());
        self.worker_indices.insert(name.into(), number);
        number
    }

    pub fn attempts(&self) -> &[Attempt] {
        &self.attempts
    }

    /// Names of workers, indexed by [`Attempt::worker`].
    pub fn workers(&self) -> &[String] {
        &self.workers
    }

    pub(crate) fn worker_of(&self, attempt: &Attempt) -> &str {
        self.workers.get(attempt.worker as usize).map_or("", String::as_str)
    }

    /// The newest 100 events about lost attempts and about the job as a whole, oldest first.
    #[cfg(feature = "ui")]
    pub(crate) fn incidents(&self) -> impl DoubleEndedIterator<Item = &api::JobEvent> {
        self.incidents.iter()
    }

    /// Time of the newest known event.
    #[cfg(feature = "ui")]
    pub(crate) fn latest_ms(&self) -> u64 {
        self.latest_ms
    }

    /// Successful attempts of a stage.
    fn done(&self, stage: Stage) -> impl Iterator<Item = &Attempt> {
        self.attempts.iter().filter(move |attempt| attempt.stage == stage && attempt.outcome == Outcome::Done)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// The start event and the end event of an attempt that ran from `given_ms` to `time_ms`.
    pub(crate) fn ran(kind: Kind, task: &str, given_ms: u64, time_ms: u64, share: u64) -> [api::JobEvent; 2] {
        let end = api::JobEvent {
            kind: kind.into(),
            task: task.into(),
            worker: "w".into(),
            attempt: format!("1.{given_ms}{time_ms}{}", task.len()) + task,
            given_ms,
            time_ms,
            detail: "it broke".into(),
            input_bytes: share,
            output_records: share,
            ..Default::default()
        };
        [api::JobEvent { kind: Kind::Given.into(), time_ms: given_ms, ..end.clone() }, end]
    }

    #[test]
    fn repeated_events_record_an_attempt_once() {
        let [assigned, done] = ran(Kind::Done, "map 3", 10, 50, 7);
        let mut trace = Trace::default();
        assert_eq!(trace.record_events(std::slice::from_ref(&assigned)), [0]);
        assert_eq!((trace.attempts[0].outcome, trace.attempts[0].took_ms()), (Outcome::Running, None));
        assert_eq!(trace.record_events(&[assigned.clone(), done.clone()]), [0]);
        assert_eq!((trace.attempts[0].outcome, trace.attempts[0].took_ms()), (Outcome::Done, Some(40)));
        assert_eq!(trace.record_events(&[done, assigned]), [0; 0]);
        assert_eq!((trace.attempts.len(), trace.workers(), trace.latest_ms), (1, &["w".to_string()][..], 50));
        assert_eq!(trace.attempts[0].task_name(), "map 3");
    }

    #[test]
    fn task_names_are_parsed() {
        for (name, want) in [
            ("map 12", Some((Stage::Map, 12))),
            ("reduce 0", Some((Stage::Reduce, 0))),
            ("survey", Some((Stage::Survey, 0))),
            ("", None),
            ("map x", None),
        ] {
            assert_eq!(parse_task(name), want, "{name}");
        }
    }
}
