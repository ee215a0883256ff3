//! A report on a job: the durations of its stages and tasks, its slowest tasks, how evenly the work was spread, and what
//! failed.
//!
//! It needs only the job's status and its trace, so it works for running and finished jobs.

use std::collections::BTreeMap;

use gristmill_engine::stats::counters;
use gristmill_proto::v1 as api;
use serde::Serialize;

use super::records::result_text;
use super::{Attempt, Outcome, Stage, Trace};

/// Number of slowest tasks shown.
const MAX_SLOWEST: usize = 5;
/// Number of most recent failures shown.
const MAX_FAILURES: usize = 20;
/// Minimum number of tasks for calling a stage skewed.
const MIN_SKEWED_TASKS: usize = 4;
/// Minimum ratio of the largest task's input to the mean for calling a stage skewed.
const MIN_SKEW: f64 = 2.0;

/// Summary statistics of a job. Times are in milliseconds.
#[derive(Debug, Serialize)]
pub struct Report {
    pub job: String,
    pub app: String,
    pub state: String,
    pub took_ms: u64,
    /// Time from the submission until the job was planned.
    pub planning_ms: u64,
    /// Time from the commit until the output was in place.
    pub publishing_ms: u64,
    pub input_bytes: u64,
    pub output_records: u64,
    pub output_bytes: u64,
    /// The size of the result, for people.
    #[serde(skip)]
    pub result: String,
    pub stages: Vec<StageReport>,
    pub heaviest: Vec<HeavyKey>,
    pub slowest: Vec<SlowAttempt>,
    pub workers: BTreeMap<String, WorkerReport>,
    pub failures: Vec<Failed>,
    pub failures_left_out: usize,
    /// Counters are signed, and stored here in two's complement.
    #[serde(serialize_with = "with_signs")]
    pub counters: BTreeMap<String, u64>,
    pub error: Option<String>,
}

fn with_signs<S: serde::Serializer>(bits: &BTreeMap<String, u64>, serializer: S) -> Result<S::Ok, S::Error> {
    counters::from_bits(bits.clone()).serialize(serializer)
}

/// Minimum, lower quartile, median, upper quartile and maximum, by nearest rank.
pub type Spread = [u64; 5];

#[derive(Debug, Serialize)]
pub struct StageReport {
    pub name: &'static str,
    pub tasks_done: usize,
    pub attempts: usize,
    pub failed: usize,
    pub backups: usize,
    /// Time from the start of the first attempt to the end of the last.
    pub took_ms: u64,
    /// Durations of successful attempts. The other `Spread` fields also cover only successful attempts.
    pub durations_ms: Option<Spread>,
    pub input_bytes: Option<Spread>,
    pub output_records: Option<Spread>,
    pub output_bytes: Option<Spread>,
    pub spilled_bytes: Option<Spread>,
    /// Input of the largest task, as a multiple of the mean.
    pub skew: Option<f64>,
    /// Whether the stage is skewed: `skew` is high, and the stage has more than a few tasks.
    pub skewed: bool,
}

/// A key with many values in one reducer.
#[derive(Debug, Serialize)]
pub struct HeavyKey {
    /// The key as text. Bytes that are not UTF-8 are replaced.
    pub key: String,
    pub values: u64,
    pub part: u32,
}

#[derive(Debug, Serialize)]
pub struct SlowAttempt {
    pub task: String,
    pub worker: String,
    pub took_ms: u64,
}

#[derive(Debug, Default, Serialize)]
pub struct WorkerReport {
    pub done: usize,
    pub failed: usize,
    pub busy_ms: u64,
}

#[derive(Debug, Serialize)]
pub struct Failed {
    pub task: String,
    pub attempt: String,
    pub worker: String,
    pub reason: String,
}

/// A job's state as text, such as "completed".
pub fn state(job: &api::JobStatus) -> String {
    if job.state() == api::JobState::Mapping && !job.steps.is_empty() {
        return "running".into();
    }
    job.state().as_str_name().trim_start_matches("JOB_STATE_").to_lowercase()
}

/// The name of a job's app. For a pushed app, the name under which it was pushed.
pub fn app(job: &api::JobStatus) -> String {
    let Some(app) = job.spec.as_ref().and_then(|spec| spec.app.as_ref()) else { return String::new() };
    if app.pushed.is_empty() { app.name.clone() } else { app.pushed.clone() }
}

impl Report {
    pub fn of(job: &api::JobStatus, trace: &Trace) -> Self {
        let ended_ms = if job.ended_ms > 0 { job.ended_ms } else { trace.latest_ms.max(job.submitted_ms) };
        let publishing_ms = if trace.decided_ms == 0 { 0 } else { ended_ms.saturating_sub(trace.decided_ms) };
        let failed: Vec<&Attempt> =
            trace.attempts.iter().filter(|attempt| attempt.outcome == Outcome::Failed).collect();
        Self {
            job: job.id.clone(),
            app: app(job),
            state: state(job),
            took_ms: ended_ms.saturating_sub(job.submitted_ms),
            planning_ms: trace.planned_ms.saturating_sub(job.submitted_ms),
            publishing_ms,
            input_bytes: job.input_bytes,
            output_records: job.output_records,
            output_bytes: job.output_bytes,
            result: result_text(job),
            stages: Stage::ALL.into_iter().filter_map(|stage| stage_report(stage, trace)).collect(),
            heaviest: heaviest(job),
            slowest: slowest(trace),
            workers: workers(trace),
            failures: latest_failures(&failed).map(|attempt| failure(trace, attempt)).collect(),
            failures_left_out: failed.len().saturating_sub(MAX_FAILURES),
            counters: counters::to_bits(job.all_counters()),
            error: job.error.as_ref().map(|error| error.message.clone()),
        }
    }
}

/// The most recent failures, newest last.
fn latest_failures<'a>(failed: &[&'a Attempt]) -> impl Iterator<Item = &'a Attempt> + use<'a> {
    let mut failed = failed.to_vec();
    failed.sort_by_key(|attempt| attempt.ended_ms);
    let left_out = failed.len().saturating_sub(MAX_FAILURES);
    failed.into_iter().skip(left_out)
}

/// Keys with enough values to slow down their reducer. Keys with no more values than there are map tasks are omitted,
/// so the list is empty if the maps use a combiner.
fn heaviest(job: &api::JobStatus) -> Vec<HeavyKey> {
    let maps = job.maps.as_ref().map_or(0, |maps| maps.total);
    let mut heaviest = Vec::new();
    for heavy in &job.heaviest {
        if heavy.values > u64::from(maps) {
            let key = String::from_utf8_lossy(&heavy.key).into_owned();
            heaviest.push(HeavyKey { key, values: heavy.values, part: heavy.part });
        }
    }
    heaviest
}

fn stage_report(stage: Stage, trace: &Trace) -> Option<StageReport> {
    let attempts = || trace.attempts.iter().filter(|attempt| attempt.stage == stage);
    let begun = attempts().map(|attempt| attempt.given_ms).filter(|given| *given > 0).min();
    let ended = attempts().map(|attempt| attempt.ended_ms).max()?;
    let done: Vec<&Attempt> = trace.done(stage).collect();
    let input_sizes: Vec<u64> = done.iter().map(|attempt| attempt.input_bytes).collect();
    let skew = skew(&input_sizes);
    let spread = |measure: fn(&Attempt) -> Option<u64>| {
        let values = done.iter().filter_map(|attempt| measure(attempt));
        spread(values.collect())
    };
    Some(StageReport {
        name: stage.name(),
        tasks_done: done.len(),
        attempts: attempts().count(),
        failed: attempts().filter(|attempt| attempt.outcome == Outcome::Failed).count(),
        backups: attempts().filter(|attempt| attempt.backup).count(),
        took_ms: begun.map_or(0, |begun| ended.saturating_sub(begun)),
        durations_ms: spread(Attempt::took_ms),
        input_bytes: spread(|attempt| Some(attempt.input_bytes)),
        output_records: spread(|attempt| Some(attempt.output_records)),
        output_bytes: spread(|attempt| Some(attempt.output_bytes)),
        spilled_bytes: spread(|attempt| Some(attempt.spilled_bytes)),
        skewed: done.len() >= MIN_SKEWED_TASKS && skew.is_some_and(|skew| skew >= MIN_SKEW),
        skew,
    })
}

fn spread(mut values: Vec<u64>) -> Option<Spread> {
    if values.is_empty() {
        return None;
    }

    values.sort_unstable();
    let percentile = |percent: usize| {
        let rank = (values.len() * percent).div_ceil(100).max(1);
        values[rank - 1]
    };
    Some([0, 25, 50, 75, 100].map(percentile))
}

fn skew(shares: &[u64]) -> Option<f64> {
    let sum = shares.iter().sum::<u64>();
    let largest = shares.iter().max()?;
    if sum == 0 {
        return None;
    }
    Some(*largest as f64 * shares.len() as f64 / sum as f64)
}

fn slowest(trace: &Trace) -> Vec<SlowAttempt> {
    let done = trace.attempts.iter().filter(|attempt| attempt.outcome == Outcome::Done);
    let mut timed: Vec<(u64, &Attempt)> = done.filter_map(|attempt| Some((attempt.took_ms()?, attempt))).collect();
    timed.sort_by_key(|(took, attempt)| (std::cmp::Reverse(*took), attempt.stage as u8, attempt.task));
    let slow = |(took_ms, attempt): &(u64, &Attempt)| SlowAttempt {
        task: attempt.task_name(),
        worker: trace.worker_of(attempt).into(),
        took_ms: *took_ms,
    };
    timed.iter().take(MAX_SLOWEST).map(slow).collect()
}

fn workers(trace: &Trace) -> BTreeMap<String, WorkerReport> {
    let mut reports: Vec<WorkerReport> = trace.workers.iter().map(|_| WorkerReport::default()).collect();
    for attempt in &trace.attempts {
        let Some(worker) = reports.get_mut(attempt.worker as usize) else { continue };
        match attempt.outcome {
            Outcome::Done => worker.done += 1,
            Outcome::Failed => worker.failed += 1,
            _ => continue,
        }
        worker.busy_ms += attempt.took_ms().unwrap_or(0);
    }

    let named_reports = trace.workers.iter().cloned().zip(reports);
    named_reports.filter(|(_, worker)| worker.done + worker.failed > 0).collect()
}

fn failure(trace: &Trace, attempt: &Attempt) -> Failed {
    let worker = trace.worker_of(attempt).to_string();
    Failed { task: attempt.task_name(), attempt: attempt.name.to_string(), worker, reason: attempt.detail.to_string() }
}

#[cfg(test)]
mod tests {
    use gristmill_proto::v1::job_event::Kind;

    use super::super::tests::ran;
    use super::*;

    #[test]
    fn a_report_summarises_the_events() {
        let heavy = |key: &'static [u8], values| api::HeavyKey { key: key.into(), values, part: 1 };
        let (maps, heaviest) =
            (api::TaskCounts { total: 2, ..Default::default() }, vec![heavy(b"the\xff", 9), heavy(b"rye", 2)]);
        let job = api::JobStatus { submitted_ms: 10, ended_ms: 110, maps: Some(maps), heaviest, ..Default::default() };
        let events: Vec<api::JobEvent> = [
            ran(Kind::Done, "map 0", 20, 30, 100),
            ran(Kind::Failed, "map 1", 20, 25, 0),
            ran(Kind::Done, "map 1", 30, 90, 300),
            ran(Kind::Done, "reduce 0", 60, 100, 7),
        ]
        .concat();
        let report = Report::of(&job, &Trace::of(&events));
        let [map, reduce] = &report.stages[..] else { panic!("{report:?}") };
        assert_eq!((map.tasks_done, map.attempts, map.failed, map.took_ms), (2, 3, 1, 70));
        assert_eq!((map.durations_ms, map.input_bytes), (Some([10, 10, 10, 60, 60]), Some([100, 100, 100, 300, 300])));
        assert_eq!((map.skew, map.skewed, reduce.skew), (Some(1.5), false, Some(1.0)));
        assert_eq!((report.took_ms, report.slowest[0].task.as_str()), (100, "map 1"));
        assert_eq!((report.workers["w"].done, report.workers["w"].failed, report.workers["w"].busy_ms), (3, 1, 115));
        assert_eq!((report.failures[0].reason.as_str(), report.heaviest[0].key.as_str()), ("it broke", "the\u{fffd}"));
        assert_eq!(report.heaviest.len(), 1, "a key with one value per map is not heavy");
    }

    #[test]
    fn a_stage_with_uneven_tasks_is_skewed() {
        let stage = |shares: &[u64]| {
            let tasks = (1..).zip(shares).flat_map(|(n, share)| ran(Kind::Done, &format!("map {n}"), n, n + 1, *share));
            let report = Report::of(&api::JobStatus::default(), &Trace::of(&tasks.collect::<Vec<_>>()));
            (report.stages[0].skew, report.stages[0].skewed)
        };
        assert_eq!(stage(&[10, 10, 10, 10]), (Some(1.0), false));
        assert_eq!(stage(&[10, 10, 10, 70]), (Some(2.8), true));
        assert_eq!(stage(&[0, 70]), (Some(2.0), false), "two tasks are too few");
    }

    #[test]
    fn quartiles_are_by_nearest_rank() {
        assert_eq!(spread((1..=100).rev().collect()), Some([1, 25, 50, 75, 100]));
        assert_eq!(spread(vec![5]), Some([5; 5]));
        assert_eq!(spread(Vec::new()), None);
    }
}
