//! The first section of a finished job's page: the output, its size, its first rows, and a download link.

use gristmill_cluster::control::spec::appends;
use gristmill_engine::convert::Glimpse;
use gristmill_engine::sizes::counted;
use gristmill_proto::v1 as api;
use maud::{Html, html};

use super::View;
use crate::trace::records::{is_temporary, result_text};
use crate::ui::{data, table};

/// The outcome of reading the beginning of a result.
pub(crate) enum Preview {
    /// The first lines of plain text.
    Lines(String),
    /// The first rows of JSON, CSV or Parquet, or why they cannot be read.
    Rows(Result<Glimpse, String>),
    /// Why the user cannot get the result: it was removed or replaced, or the user lacks the right to read it.
    Refused(String),
}

pub(super) fn result(view: &View<'_>) -> Html {
    let job = view.job;
    // Show no result for a pass: its output is either deleted, or shown on its parent job's page.
    if job.state() != api::JobState::Completed || !job.parent.is_empty() {
        return html! {};
    }

    let output = job.spec.as_ref().map_or("", |spec| &spec.output);
    let preview = if is_temporary(output) { None } else { view.preview };
    let is_refused = matches!(preview, Some(Preview::Refused(_)));
    let offers_files = view.has_links() && !is_temporary(output) && !is_refused && job.withheld.is_empty();
    html! {
        div.title {
            h2 { "Result" }
            p #written {
                (result_text(job))
                @if !output.is_empty() && !is_temporary(output) {
                    ", in "
                    strong { (output) }
                }
                @if is_temporary(output) {
                    ", for the Python program"
                }
                @if job.bad_records > 0 {
                    "; " (counted(job.bad_records, "bad record")) " skipped"
                }
                @if job.bad_records > 0 && !output.is_empty() {
                    ", kept in "
                    strong { (output) "/_bad" }
                }
            }
            @if offers_files {
                div.actions {
                    a href=(data::address(&format!("{output}/"))) { "Files" }
                    a.button.primary href=(format!("/ui/jobs/{}/result", job.id)) download { "Download" }
                }
            }
        }
        @match preview {
            Some(Preview::Lines(lines)) => {
                pre.preview tabindex="0" aria-label="First lines" { (lines) }
            }
            Some(Preview::Rows(glimpse)) => (table::rows(glimpse)),
            Some(Preview::Refused(why)) => {
                p.notice { (why) }
            }
            None => {}
        }
        @if offers_files && job.spec.as_ref().is_some_and(appends) {
            p.hint { "The first rows and the download are those of the whole table, as it is now." }
        }
    }
}
