//! What the page of a folder shows if it is the output of a job: its columns, first rows and commits.

use gristmill_engine::convert::Glimpse;
use gristmill_engine::output::table::{State, Summary};
use gristmill_engine::sizes::{counted, grouped};
use maud::{Markup, html};

use super::jobs::short_id;
use super::{encoded, size, time};

/// Number of the latest commits that are shown.
const COMMITS: usize = 10;

pub(crate) struct Overview {
    pub(crate) state: State,
    /// The name and the type of each column, if the table has recorded them.
    pub(crate) types: Vec<(String, String)>,
    /// The beginning of the first part, or why it cannot be read.
    pub(crate) glimpse: Result<Glimpse, String>,
}

pub(crate) fn overview(overview: &Overview) -> Markup {
    let Overview { state, types, glimpse } = overview;
    html! {
        p #totals {
            (counted(state.rows, "row")) " of " (state.format) ", " (size(state.bytes)) " in "
            (counted(state.parts as u64, "part"))
            @if !state.partitions.is_empty() {
                " and " (counted(state.partitions.len() as u64, "partition"))
            }
        }
        @match glimpse {
            Ok(glimpse) => (rows(glimpse, types)),
            Err(why) => p.notice { "The first rows cannot be shown: " (why) },
        }
        @if !state.commits.is_empty() {
            (commits(&state.commits))
        }
    }
}

/// The table's columns take precedence, because later parts may have added some or widened their types.
fn rows(glimpse: &Glimpse, types: &[(String, String)]) -> Markup {
    let mut columns = types.to_vec();
    for column in &glimpse.columns {
        if columns.iter().all(|(name, _)| *name != column.0) {
            columns.push(column.clone());
        }
    }

    let positions: Vec<_> =
        columns.iter().map(|(name, _)| glimpse.columns.iter().position(|(other, _)| other == name)).collect();
    html! {
        @if !columns.is_empty() {
            div.scrolls {
                table #rows {
                    thead {
                        tr {
                            @for (name, type_name) in &columns {
                                th { strong { (name) } small { (type_name) } }
                            }
                        }
                    }
                    tbody {
                        @for row in &glimpse.rows {
                            tr {
                                @for position in &positions {
                                    @let cell = position.and_then(|position| row.get(position)?.as_ref());
                                    td {
                                        @match cell {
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
    }
}

fn commits(commits: &[Summary]) -> Markup {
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
