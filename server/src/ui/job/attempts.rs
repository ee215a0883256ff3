//! Two table pages of a job: all its attempts, in a selectable order, and the segments that its map tasks left on
//! workers.

use std::cmp::Reverse;

use gristmill_engine::sizes::{counted, grouped};
use gristmill_proto::v1 as api;
use maud::{Html, html};

use super::{heading, log_url};
use crate::trace::{Attempt, Outcome, Stage, Trace};
use crate::ui::jobs::short_id;
use crate::ui::{Sections, Visitor, duration, size, time};

/// Maximum rows of the table of attempts.
const MAX_ATTEMPTS: usize = 1_000;
/// Maximum rows of the table of segments.
const MAX_SEGMENTS: usize = 10_000;

/// A numeric column: its heading, a function that gets an attempt's value, and a function that formats the value.
type Column = (&'static str, fn(&Attempt) -> u64, fn(u64) -> String);

const COLUMNS: [Column; 5] = [
    ("Took", |attempt| attempt.took_ms().unwrap_or(0), duration),
    ("Input", |attempt| attempt.input_bytes, size),
    ("Records", |attempt| attempt.output_records, grouped),
    ("Output", |attempt| attempt.output_bytes, size),
    ("Spilled", |attempt| attempt.spilled_bytes, size),
];

/// Lists attempts, sorted by the column whose heading is `sort_column`, largest first. If no column has that
/// heading, running and failed attempts come first.
pub(crate) fn tasks(
    job: &api::JobStatus,
    trace: &Trace,
    sort_column: &str,
    now_ms: u64,
    visitor: &Visitor,
) -> Sections {
    let mut attempts: Vec<&Attempt> = trace.attempts().iter().collect();
    attempts.sort_by_key(|attempt| {
        let outcome_rank = match attempt.outcome {
            Outcome::Running => 0,
            Outcome::Failed => 1,
            _ => 2,
        };
        (outcome_rank, attempt.stage as u8, attempt.task)
    });

    if let Some((_, value, _)) = COLUMNS.iter().find(|(name, ..)| *name == sort_column) {
        attempts.sort_by_key(|attempt| Reverse(value(attempt)));
    }

    let address = format!("/ui/jobs/{}/tasks", job.id);
    let list = html! {
        (latest_pass(job))
        @if attempts.is_empty() && job.ended_ms == 0 {
            p.empty { "No task has started." }
        } @else if attempts.is_empty() {
            p.empty { "The job has ended, and its history has no attempts." }
        } @else {
            div.scrolls {
                table {
                    thead {
                        tr {
                            th { a href=(address) { "Task" } }
                            th { "State" }
                            th { "Worker" }
                            th { "Started" }
                            @for (name, ..) in COLUMNS {
                                @let sort_order = (name == sort_column).then_some("descending");
                                th.number aria-sort=[sort_order] {
                                    a href=(format!("{address}?by={name}")) { (name) }
                                }
                            }
                            th {}
                        }
                    }
                    tbody {
                        @for attempt in attempts.iter().take(MAX_ATTEMPTS) {
                            (row(job, trace, attempt, now_ms))
                        }
                    }
                }
            }
        }
        (left_out(attempts.len().saturating_sub(MAX_ATTEMPTS), "attempt"))
    };
    vec![("state", heading(job, Some(visitor), "/tasks")), ("attempts", list)]
}

fn row(job: &api::JobStatus, trace: &Trace, attempt: &Attempt, now_ms: u64) -> Html {
    let state = match attempt.outcome {
        Outcome::Running => "running",
        Outcome::Done => "done",
        Outcome::Failed => "failed",
        Outcome::Stopped => "stopped",
        Outcome::Gone => "lost",
    };

    html! {
        tr {
            td {
                (attempt.task_name())
                @if attempt.backup {
                    span.id { " backup" }
                }
            }
            td {
                span class=(format!("badge {state}")) { (state) }
                @if attempt.outcome == Outcome::Running && attempt.given_ms > 0 {
                    span.id { " for " (duration(now_ms.saturating_sub(attempt.given_ms))) }
                }
            }
            td.name { (trace.worker_of(attempt)) }
            td { (time(attempt.given_ms)) }
            @for (_, measure, format) in COLUMNS {
                @let value = measure(attempt);
                td.number {
                    @if value > 0 {
                        (format(value))
                    }
                }
            }
            td.buttons {
                @if job.withheld.is_empty() {
                    a href=(log_url(job, &attempt.task_name())) { "Log" }
                }
            }
        }
    }
}

/// Says which pass the attempts of a job with steps belong to.
fn latest_pass(job: &api::JobStatus) -> Html {
    html! {
        @if let Some(pass) = &job.pass {
            p.hint {
                "These are the tasks of the job's latest pass, "
                a href=(format!("/ui/jobs/{}", pass.job)) { "#" (short_id(&pass.job)) }
                ". The steps in the overview link to earlier passes."
            }
        }
    }
}

fn left_out(rows: usize, thing: &str) -> Html {
    html! {
        @if rows > 0 {
            p.hint { "Not shown: " (counted(rows as u64, thing)) "." }
        }
    }
}

/// Lists the segments of a job's map tasks, and the workers that store them.
pub(crate) fn segments(job: &api::JobStatus, trace: &Trace, visitor: &Visitor) -> Sections {
    let is_done_map = |attempt: &&Attempt| attempt.stage == Stage::Map && attempt.outcome == Outcome::Done;
    let maps: Vec<&Attempt> = trace.attempts().iter().filter(is_done_map).collect();
    let list = html! {
        (latest_pass(job))
        p.hint { "The output of map tasks. Workers keep it on their disks until the job ends." }
        div.scrolls {
            table {
                thead {
                    tr {
                        th { "Task" }
                        th { "Worker" }
                        th { "Attempt" }
                        th.number { "Pairs" }
                        th.number { "Size" }
                    }
                }
                tbody {
                    @for map in maps.iter().take(MAX_SEGMENTS) {
                        tr {
                            td { (map.task_name()) }
                            td.name { (trace.worker_of(map)) }
                            td { (map.name) }
                            td.number { (grouped(map.output_records)) }
                            td.number { (size(map.output_bytes)) }
                        }
                    }
                }
            }
        }
        (left_out(maps.len().saturating_sub(MAX_SEGMENTS), "map task"))
    };
    vec![("state", heading(job, Some(visitor), "/segments")), ("segments", list)]
}
