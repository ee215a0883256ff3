//! What the page of a folder shows if it is the output of a job: its columns, first rows and commits. The job's
//! page shows the same rows.

use gristmill_engine::convert::Glimpse;
use gristmill_engine::output::table::{State, Summary};
use gristmill_engine::sizes::{counted, grouped};
use maud::{Html, html};

use super::jobs::short_id;
use super::{encoded, size, time};

/// Number of the latest commits that are shown.
const COMMITS: usize = 10;

/// `glimpse` has the first rows, or why they cannot be read.
pub(crate) fn overview(state: &State, glimpse: &Result<Glimpse, String>) -> Html {
    html! {
        p #totals {
            (counted(state.rows, "row")) " of " (state.format) ", " (size(state.bytes)) " in "
            (counted(state.parts as u64, "part"))
            @if !state.partitions.is_empty() {
                " and " (counted(state.partitions.len() as u64, "partition"))
            }
        }
        (rows(glimpse))
        @if !state.commits.is_empty() {
            (commits(&state.commits))
        }
    }
}

pub(crate) fn rows(glimpse: &Result<Glimpse, String>) -> Html {
    let glimpse = match glimpse {
        Ok(glimpse) => glimpse,
        Err(why) => return html! { p.notice { "The first rows cannot be shown: " (why) } },
    };

    html! {
        @if !glimpse.columns.is_empty() {
            div.scrolls {
                table #rows {
                    thead {
                        tr {
                            @for (name, type_name) in &glimpse.columns {
                                th { strong { (name) } small { (type_name) } }
                            }
                        }
                    }
                    tbody {
                        @for row in &glimpse.rows {
                            tr {
                                @for position in 0..glimpse.columns.len() {
                                    td {
                                        @match row.get(position).and_then(Option::as_ref) {
                                            Some(text) => span.cut title=(text) { (text) },
                                            None => span.id { "null" },
                                        }
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
        @if glimpse.may_lack_columns {
            p.hint { "These columns come from a sample. Other rows of JSON may have further keys." }
        }
    }
}

fn commits(commits: &[Summary]) -> Html {
    html! {
        h2 { "Latest commits" }
        div.scrolls {
            table #commits {
                thead {
                    tr {
                        th.number { "Version" }
                        th { "Action" }
                        th { "Job" }
                        th { "Began" }
                        th.number { "Inputs" }
                        th.number { "Rows added" }
                        th.number { "Rows removed" }
                    }
                }
                tbody {
                    @for commit in commits.iter().rev().take(COMMITS) {
                        tr {
                            td.number { (commit.version) }
                            td { (commit.action.name()) }
                            td {
                                // The id of a local job has no dash, and the job no page.
                                @if commit.job.contains('-') {
                                    a href=(format!("/ui/jobs/{}", encoded(&commit.job))) { "#" (short_id(&commit.job)) }
                                }
                            }
                            td { (time(commit.time_ms)) }
                            td.number { (grouped(commit.inputs as u64)) }
                            td.number { (grouped(commit.added_rows)) }
                            td.number { (grouped(commit.removed_rows)) }
                        }
                    }
                }
            }
        }
    }
}
