//! Formats the output of `job report` as text. `trace::report` computes the numbers, and `history` defines the command.

use std::fmt::Write as _;

use crate::cli::output::table;
use gristmill_engine::sizes::{Size, counted, grouped, signed};
use gristmill_server::trace::report::{Failed, HeavyKey, Report, SlowAttempt, Spread, StageReport, WorkerReport};

/// Formats a report for people.
pub(super) fn text(report: &Report) -> String {
    let mut head = vec![
        ("job", report.job.clone()),
        ("app", report.app.clone()),
        ("state", format!("{} after {}", report.state, seconds(report.took_ms))),
        ("input", Size(report.input_bytes).to_string()),
        ("output", report.result.clone()),
        (
            "overhead",
            format!("planned in {}, published in {}", seconds(report.planning_ms), seconds(report.publishing_ms)),
        ),
    ];
    if let Some(error) = &report.error {
        head.push(("error", error.clone()));
    }

    let pair = |(name, value): (&str, String)| vec![name.to_string(), value];
    let mut text = table(&head.into_iter().map(pair).collect::<Vec<_>>());

    let head = ["STAGE", "DONE", "ATTEMPTS", "FAILED", "BACKUPS", "TOOK", "SKEW"];
    section(&mut text, head, report.stages.iter().map(counts));

    let head = ["OF A TASK", "LEAST", "25%", "MEDIAN", "75%", "MOST"];
    section(&mut text, head, report.stages.iter().flat_map(spreads));

    let slow_row = |slow: &SlowAttempt| vec![slow.task.clone(), seconds(slow.took_ms), slow.worker.clone()];
    section(&mut text, ["SLOWEST", "TOOK", "WORKER"], report.slowest.iter().map(slow_row));

    let heavy_row =
        |heavy: &HeavyKey| vec![heavy.key.escape_default().to_string(), grouped(heavy.values), heavy.part.to_string()];
    section(&mut text, ["HEAVIEST KEY", "VALUES", "PART"], report.heaviest.iter().map(heavy_row));

    let worker = |(name, worker): (&String, &WorkerReport)| {
        vec![name.clone(), worker.done.to_string(), worker.failed.to_string(), seconds(worker.busy_ms)]
    };
    section(&mut text, ["WORKER", "DONE", "FAILED", "BUSY"], report.workers.iter().map(worker));

    let failed_row = |failed: &Failed| {
        vec![failed.task.clone(), failed.attempt.clone(), failed.worker.clone(), failed.reason.clone()]
    };
    section(&mut text, ["FAILED", "ATTEMPT", "WORKER", "REASON"], report.failures.iter().map(failed_row));
    if report.failures_left_out > 0 {
        let omitted = counted(report.failures_left_out as u64, "earlier failure");
        let _ = writeln!(text, "{omitted} omitted; see job events");
    }

    let counter = |(name, n): (&String, &u64)| vec![name.clone(), signed(n.cast_signed())];
    section(&mut text, ["COUNTER", "TOTAL"], report.counters.iter().map(counter));
    text
}

fn counts(stage: &StageReport) -> Vec<String> {
    let skew = stage.skew.map_or_else(String::new, |skew| format!("{skew:.1}x"));
    let counts = [stage.tasks_done, stage.attempts, stage.failed, stage.backups].map(|n| n.to_string());

    let mut row = vec![stage.name.into()];
    row.extend(counts);
    row.extend([seconds(stage.took_ms), skew]);
    row
}

fn spreads(stage: &StageReport) -> Vec<Vec<String>> {
    let row = |measure: &str, spread: Option<Spread>, display: fn(u64) -> String| {
        let spread = spread.filter(|[.., max]| *max > 0)?;
        let mut row = vec![format!("{} {measure}", stage.name)];
        row.extend(spread.map(display));
        Some(row)
    };
    let size = |bytes| Size(bytes).to_string();
    let rows = [
        row("time", stage.durations_ms, seconds),
        row("input", stage.input_bytes, size),
        row("records", stage.output_records, grouped),
        row("output", stage.output_bytes, size),
        row("spilled", stage.spilled_bytes, size),
    ];
    rows.into_iter().flatten().collect()
}

/// Appends a table, unless it has no rows.
fn section<const N: usize>(text: &mut String, head: [&str; N], rows: impl Iterator<Item = Vec<String>>) {
    let rows: Vec<Vec<String>> = rows.collect();
    if !rows.is_empty() {
        let head = head.map(String::from).to_vec();
        text.push('\n');
        text.push_str(&table(&[vec![head], rows].concat()));
    }
}

/// Formats milliseconds as seconds.
pub(super) fn seconds(ms: u64) -> String {
    format!("{}.{:03} s", ms / 1000, ms % 1000)
}

#[cfg(test)]
mod tests {
    use gristmill_proto::v1 as api;
    use gristmill_proto::v1::job_event::Kind;

    use super::*;
    use gristmill_server::trace::Trace;

    /// The start and end events of an attempt at `map 1`.
    fn ran(kind: Kind, given_ms: u64, time_ms: u64, share: u64) -> [api::JobEvent; 2] {
        let end = api::JobEvent {
            kind: kind.into(),
            task: "map 1".into(),
            worker: "w".into(),
            attempt: given_ms.to_string(),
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
    fn text_reports_show_counts_and_times() {
        let events = [ran(Kind::Failed, 20, 25, 0), ran(Kind::Done, 30, 90, 300)].concat();
        let text = text(&Report::of(&api::JobStatus::default(), &Trace::of(&events)));
        for said in ["map    1     2         1", "map 1    0.060 s", "it broke", "map time     0.060 s", "300 bytes"] {
            assert!(text.contains(said), "{said}: {text}");
        }
    }
}
