//! The functions of a Dataset: their rows, calls and errors, and where the time has gone.

use gristmill_cluster::control::figures;
use gristmill_engine::sizes::grouped;
use gristmill_engine::stats::functions::Function;
use gristmill_proto::v1 as api;
use maud::{Html, html};

use crate::ui::duration;

const COUNTS: [&str; 7] = ["Rows in", "Rows out", "Rate", "Calls", "Reused", "Retried", "Failed"];

pub(super) fn functions(job: &api::JobStatus) -> Html {
    let figures = figures::summed(&job.functions);
    let total_ms = figures.functions().iter().map(|function| function.busy_ms).fold(0, u64::saturating_add);
    let (of_user, of_package): (Vec<_>, Vec<_>) = figures.functions().iter().partition(|function| function.step > 0);
    html! {
        @if !figures.is_empty() {
            h2 { "Functions" }
            @for function in &of_user {
                @if let Some(error) = function.commonest_error() {
                    p.notice { strong { (function.name) } ": " (error) }
                }
            }
            @if let Some(bottleneck) = figures.bottleneck() {
                p { "So far, " (bottleneck) "." }
            }
            @if !of_user.is_empty() {
                (table(&of_user, total_ms))
            }
            p.hint {
                "Times are summed over all interpreters. "
                @for (index, work) in of_package.iter().enumerate() {
                    @if index == 0 { "Outside your functions: " }
                    (work.name) " " (percent(work, total_ms))
                    @if index + 1 < of_package.len() { ", " } @else { "." }
                }
            }
            @if of_user.iter().any(|function| function.failed > function.retried) {
                p.hint { "A failed call that was not retried still waits for its retry, or its row was skipped." }
            }
            @if [job.maps, job.reduces].iter().flatten().any(|tasks| tasks.failures > 0) {
                p.hint { "The calls of attempts that were retried are not counted here." }
            }
            @for function in of_user.iter().filter(|function| !function.answers.is_empty()) {
                (answers(function))
            }
        }
    }
}

fn answers(function: &Function) -> Html {
    html! {
        h3 { "Latest answers of " (function.name) }
        div.scrolls {
            table {
                thead { tr { th { "Argument" } th { "Answer" } } }
                tbody {
                    @for answer in &function.answers {
                        tr { td { code { (answer.name) } } td { code { (answer.example) } } }
                    }
                }
            }
        }
    }
}

fn percent(function: &Function, total_ms: u64) -> String {
    format!("{:.0} %", 100.0 * function.busy_ms as f64 / total_ms.max(1) as f64)
}

fn table(functions: &[&Function], total_ms: u64) -> Html {
    html! {
        div.scrolls {
            table {
                thead {
                    tr {
                        th { "Function" }
                        th.number { "Time" }
                        @for name in COUNTS {
                            @let about = (name == "Reused").then_some("Calls whose results a checkpoint has saved");
                            th.number title=[about] { (name) }
                        }
                    }
                }
                tbody {
                    @for function in functions {
                        (row(function, total_ms))
                    }
                }
            }
        }
    }
}

fn row(function: &Function, total_ms: u64) -> Html {
    // The name of a function has no space, whatever the name of its file.
    let name_and_place = function.name.strip_suffix(')').and_then(|name| name.split_once(" ("));
    let (name, place) = name_and_place.unwrap_or((&function.name, ""));
    let slowest_line = function.lines.first().map(|line| line.name.as_str()).filter(|line| *line != place);
    html! {
        tr {
            th scope="row" {
                (name)
                small { (place) }
                @if let Some(line) = slowest_line {
                    small { "mostly at " (line) }
                }
            }
            td.number {
                (percent(function, total_ms))
                small { (duration(function.busy_ms)) }
                @if let Some(shares) = function.shares() {
                    small title="Starved: it waits for rows. Blocked: it waits for what follows it." { (shares.to_string()) }
                }
            }
            @if function.has_counts() {
                td.number { (grouped(function.rows_in)) }
                td.number { (grouped(function.rows_out)) }
                td.number { (function.rate()) }
                td.number { (grouped(function.calls)) }
                td.number { (grouped(function.reused)) }
                td.number { (grouped(function.retried)) }
                td.number {
                    @if function.failed > 0 {
                        strong.failed { (grouped(function.failed)) }
                    } @else {
                        "0"
                    }
                }
            } @else {
                td colspan=(COUNTS.len()) {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_errors_stay_text() {
        let error = api::FigureDetail { example: "<b>429".into(), amount: 1, ..Default::default() };
        let function = api::FunctionFigures {
            name: "<lambda> (<i>.py, line 3)".into(),
            step: 1,
            position: 1,
            calls: 3,
            failed: 1,
            errors: vec![error],
            answers: vec![api::FigureDetail { name: "'<u>'".into(), example: "'<s>'".into(), amount: 1 }],
            ..Default::default()
        };

        let page = functions(&api::JobStatus { functions: vec![function], ..Default::default() }).into_string();
        for text in ["&lt;lambda&gt;<small>&lt;i&gt;.py, line 3</small>", "1 of 3 calls failed: &lt;b&gt;429"] {
            assert!(page.contains(text), "{page}");
        }
        assert!(page.contains("&lt;u&gt;") && page.contains("&lt;s&gt;"), "{page}");
    }
}
