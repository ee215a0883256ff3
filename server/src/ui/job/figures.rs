//! Statistics on how evenly a job's work was spread over tasks, keys and workers.

use gristmill_proto::v1 as api;
use maud::{Html, html};

use crate::trace::report::{HeavyKey, Report, SlowAttempt, Spread, StageReport};
use crate::ui::{duration, size};
use gristmill_engine::sizes::{grouped, signed};
use gristmill_engine::stats::counters::is_internal;

/// A key is hot if it has this many values, and `HOT_FACTOR` times as many as any other key.
const HOT_VALUES: u64 = 10_000;
const HOT_FACTOR: u64 = 10;

type Measure = (&'static str, Option<Spread>, fn(u64) -> String);

fn measures(stage: &StageReport) -> impl Iterator<Item = Measure> {
    let measures: [Measure; 5] = [
        ("duration", stage.durations_ms, duration),
        ("input", stage.input_bytes, size),
        ("records out", stage.output_records, grouped),
        ("output", stage.output_bytes, size),
        ("spilled", stage.spilled_bytes, size),
    ];
    // Omit measures that are 0 for all tasks.
    measures.into_iter().filter(|(_, spread, _)| spread.is_some_and(|[.., maximum]| maximum > 0))
}

pub(super) fn figures(report: &Report) -> Html {
    html! {
        @if report.stages.iter().any(|stage| stage.tasks_done > 0) {
            (tasks(report))
        }
        div.columns {
            @if !report.heaviest.is_empty() {
                (keys(&report.heaviest))
            }
            @if !report.slowest.is_empty() {
                (slowest(&report.slowest))
            }
            @if !report.workers.is_empty() {
                (workers(report))
            }
            @if !report.counters.keys().all(|name| is_internal(name)) {
                (counters(report))
            }
        }
    }
}

/// A notice about a key that has far more values than all others.
pub(super) fn hot_key(job: &api::JobStatus) -> Html {
    let Some((first, others)) = job.heaviest.split_first() else { return Html::default() };
    let next_values = others.first().map_or(0, |next| next.values);
    html! {
        @if first.values >= HOT_VALUES && first.values / HOT_FACTOR >= next_values {
            p.notice {
                "One task receives all " (grouped(first.values)) " values of the key "
                code { (String::from_utf8_lossy(&first.key).escape_debug()) } "."
                @if next_values > 0 {
                    " No other key has more than " (grouped(next_values)) "."
                }
            }
        }
    }
}

fn tasks(report: &Report) -> Html {
    html! {
        h2 { "Task statistics" }
        div.scrolls {
            table {
                thead {
                    tr {
                        th { "Stage" }
                        th {}
                        th.number { "Minimum" }
                        th.number { "25 %" }
                        th.number { "Median" }
                        th.number { "75 %" }
                        th.number { "Maximum" }
                    }
                }
                @for stage in &report.stages {
                    tbody {
                        @for (row, (name, spread, format)) in measures(stage).enumerate() {
                            tr {
                                th scope="row" {
                                    @if row == 0 {
                                        (stage.name)
                                        @if stage.skewed {
                                            " " (skew(stage))
                                        }
                                    }
                                }
                                td { (name) }
                                @for value in spread.unwrap_or_default() {
                                    td.number { (format(value)) }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn skew(stage: &StageReport) -> Html {
    let ratio = stage.skew.unwrap_or_default();
    let explanation = format!("The largest task had {ratio:.1} times the mean input");
    html! {
        span.badge.skewed title=(explanation) { "skewed " (format!("{ratio:.1}")) "\u{d7}" }
    }
}

fn keys(heaviest: &[HeavyKey]) -> Html {
    html! {
        div {
            h2 { "Heaviest keys" }
            div.scrolls {
                table {
                    thead {
                        tr {
                            th { "Key" }
                            th.number { "Values" }
                            th.number { "Part" }
                        }
                    }
                    tbody {
                        @for heavy in heaviest {
                            tr {
                                td { code { (heavy.key.escape_debug()) } }
                                td.number { (grouped(heavy.values)) }
                                td.number { (heavy.part) }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn slowest(slowest: &[SlowAttempt]) -> Html {
    html! {
        div {
            h2 { "Slowest tasks" }
            div.scrolls {
                table {
                    thead {
                        tr {
                            th { "Task" }
                            th.number { "Took" }
                            th { "Worker" }
                        }
                    }
                    tbody {
                        @for slow in slowest {
                            tr {
                                td { (slow.task) }
                                td.number { (duration(slow.took_ms)) }
                                td { (slow.worker) }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn workers(report: &Report) -> Html {
    html! {
        div {
            h2 { "Workers" }
            div.scrolls {
                table {
                    thead {
                        tr {
                            th { "Worker" }
                            th.number { "Done" }
                            th.number { "Failed" }
                            th.number { "Busy" }
                        }
                    }
                    tbody {
                        @for (name, worker) in &report.workers {
                            tr {
                                td { (name) }
                                td.number { (worker.done) }
                                td.number { (worker.failed) }
                                td.number { (duration(worker.busy_ms)) }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn counters(report: &Report) -> Html {
    html! {
        div {
            h2 { "Counters" }
            div.scrolls {
                table #counters {
                    thead {
                        tr {
                            th { "Counter" }
                            th.number { "Total" }
                        }
                    }
                    tbody {
                        @for (name, total) in report.counters.iter().filter(|(name, _)| !is_internal(name)) {
                            tr {
                                td { (name) }
                                td.number { (signed(total.cast_signed())) }
                            }
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_key_far_above_the_others_is_hot() {
        let notice = |values: &[u64]| {
            let key = |&values| api::HeavyKey { key: "<guest>".into(), values, part: 0 };
            hot_key(&api::JobStatus { heaviest: values.iter().map(key).collect(), ..Default::default() }).into_string()
        };

        let text = "all 48,013 values of the key <code>&lt;guest&gt;</code>. No other key has more than 130.";
        assert!(notice(&[48_013, 130]).contains(text), "{}", notice(&[48_013, 130]));
        for values in [&[][..], &[900, 1], &[48_013, 20_000]] {
            assert_eq!(notice(values), "");
        }
    }
}
