//! The page of a job's logs.

use gristmill_engine::sizes::counted;
use gristmill_proto::v1 as api;
use maud::html;

use super::job::heading;
use super::{Sections, Visitor, time};

/// Renders the log lines of a job's tasks, or of one task. `left_out` is the number of earlier lines that are not
/// shown.
pub(crate) fn sections(
    job: &api::JobStatus,
    task: &str,
    lines: &[api::LogLine],
    left_out: u64,
    visitor: &Visitor,
) -> Sections {
    let log = html! {
        @if !task.is_empty() {
            h2 { "Log of " (task) }
        }
        @if left_out > 0 {
            p.hint.command {
                "Not shown: " (counted(left_out, "earlier line")) ". To print all, run "
                code { "gristmill job logs " (job.id) }
            }
        }
        @if lines.is_empty() {
            p.empty { "No log lines." }
        } @else {
            div.scrolls {
                table.log {
                    thead {
                        tr {
                            th { "Time" }
                            th { "Task" }
                            th { "Attempt" }
                            th { "Worker" }
                            th { "Line" }
                        }
                    }
                    tbody {
                        @for line in lines {
                            tr {
                                td { (time(line.time_ms)) }
                                td { (line.task) }
                                td { (line.attempt) }
                                td.name { (line.worker) }
                                td.text { code { (line.line) } }
                            }
                        }
                    }
                }
            }
        }
    };
    vec![("state", heading(job, Some(visitor), "/log")), ("log", log)]
}
