//! The page of one job, running or finished.
//!
//! `standalone_page` renders the same page as a single file that needs no cluster.

pub(crate) mod attempts;
mod bars;
mod causes;
mod curves;
mod exception;
mod failures;
mod figures;
mod functions;
pub mod history;
mod result;
mod steps;
#[cfg(test)]
mod tests;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gristmill_proto::v1 as api;
use maud::{DOCTYPE, Html, ToHtml, html};
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::jobs::{self, short_id};
use super::{Sections, Visitor, assets, duration, encoded, size, time};
use crate::trace::names::Caption;
use crate::trace::remaining::remaining_text;
use crate::trace::report::Report;
use crate::trace::{Attempt, Trace};
pub(crate) use exception::Exception;
use history::command;
pub(crate) use result::Preview;

/// The tabs of a job's page: URL suffix and label.
const TABS: [(&str, &str); 4] = [("", "Overview"), ("/tasks", "Tasks"), ("/log", "Logs"), ("/segments", "Segments")];

/// Added to an attempt's outcome in the timeline's data if the attempt is a backup.
const BACKUP_FLAG: i64 = 8;
/// The end time of a running attempt or job in the timeline's data.
const NOT_ENDED: i64 = -1;

/// The data for a job's page, and the user who is viewing it.
pub(crate) struct View<'v> {
    pub(crate) job: &'v api::JobStatus,
    pub(crate) trace: &'v Trace,
    pub(crate) now_ms: u64,
    /// The user who is viewing the page. If `None`, the page has no links or buttons that need a cluster.
    pub(crate) visitor: Option<&'v Visitor>,
    /// The beginning of the result. `None` if it was not read, or is not text.
    pub(crate) preview: Option<&'v Preview>,
    /// The exception that has failed the job. `None` if there is none, or the logs were not read.
    pub(crate) exception: Option<&'v Exception>,
    /// The command line that started a local job. `None` for a job that was submitted to a cluster.
    pub(crate) command: Option<&'v str>,
}

impl View<'_> {
    fn has_ended(&self) -> bool {
        self.job.state() >= api::JobState::Completed
    }

    /// Whether the page may link to other pages of the cluster.
    fn has_links(&self) -> bool {
        self.visitor.is_some()
    }
}

/// All sections of the page. `timeline.js` draws the attempts in the section "tasks".
pub(crate) fn sections(view: &View<'_>) -> Sections {
    let (trouble, failures) = failures::sections(view);
    let command = view.command.map_or_else(|| command(view.job), String::from);
    let caption = Caption::of(view.job);
    let command = html! {
        // Only its script can submit the job of a Dataset.
        @if caption.is_none() && view.job.withheld.is_empty() {
            h2 { "Command" }
            pre.command.card tabindex="0" { code { (command) } }
        }
    };

    // On a cluster, the tasks of a job with steps are on the pages of its passes.
    let is_local = view.command.is_some();
    let tasks = if view.job.steps.is_empty() || is_local { timeline() } else { Html::default() };
    vec![
        ("state", heading(view.job, view.visitor, "")),
        ("result", result::result(view)),
        ("trouble", trouble),
        ("facts", facts(view)),
        ("bars", bars::bars(view.job)),
        ("hot-key", figures::hot_key(view.job)),
        ("functions", functions::functions(view.job)),
        ("steps", steps::steps(view.job, &caption.unwrap_or_default(), view.has_links())),
        ("tasks", tasks),
        ("rates", curves::curves(view)),
        ("failures", failures),
        ("figures", figures::figures(&Report::of(view.job, view.trace))),
        ("command", command),
        ("events", history::events(view)),
    ]
}

/// The title of a job's pages, as in "python index.py #32".
pub(crate) fn title(job: &api::JobStatus) -> String {
    format!("{} #{}", jobs::name(job), short_id(&job.id))
}

/// The top of all pages of a job: its name, state and buttons, and the tabs. `tab` is the URL suffix of the selected
/// tab.
pub(super) fn heading(job: &api::JobStatus, visitor: Option<&Visitor>, tab: &str) -> Html {
    let mut tabs = TABS.to_vec();
    if !job.withheld.is_empty() {
        tabs.retain(|(suffix, _)| *suffix != "/log");
    }

    let manager = visitor.filter(|visitor| visitor.may_for_owner("jobs.cancel", &job.principal));
    html! {
        div.title {
            h1 {
                (jobs::name(job))
                @if !job.id.is_empty() {
                    " "
                    span.id { "#" (short_id(&job.id)) }
                }
            }
            (jobs::badge(job))
            @if let Some(visitor) = manager {
                div.actions { (actions(job, visitor)) }
            }
        }
        @if visitor.is_some() {
            nav.tabs aria-label="Pages of the job" {
                @for (suffix, name) in tabs {
                    @let current = (suffix == tab).then_some("page");
                    a href=(format!("/ui/jobs/{}{suffix}", job.id)) aria-current=[current] { (name) }
                }
            }
        }
        @if !job.withheld.is_empty() {
            p.hint #withheld { "Note: " (job.withheld) "." }
        }
    }
}

/// The job's basic facts, such as its elapsed time. They change every second, so they are a separate section: replacing
/// a section would take the focus away from its buttons.
fn facts(view: &View<'_>) -> Html {
    let job = view.job;
    let default_spec = api::JobSpec::default();
    let spec = job.spec.as_ref().unwrap_or(&default_spec);
    let ended_ms = if view.has_ended() { job.ended_ms } else { view.now_ms };
    let time_left = remaining_text(job);
    let elapsed_label = if view.has_ended() { "Took" } else { "Elapsed" };
    let elapsed_ms = ended_ms.saturating_sub(job.submitted_ms);
    let submitted = html! {
        (time(job.submitted_ms))
        @if !job.principal.is_empty() {
            " by " (job.principal)
        }
    };
    let labels = html! {
        @for (key, value) in &spec.labels {
            span.badge { (key) "=" (value) }
            " "
        }
    };

    html! {
        dl.facts {
            (fact(elapsed_label, duration(elapsed_ms)))
            @if !view.has_ended() {
                (fact("Remaining", time_left.as_deref().unwrap_or("unknown")))
            }
            (fact("Input", jobs::inputs(spec)))
            @if job.input_bytes > 0 {
                (fact("Input size", size(job.input_bytes)))
            }
            @if job.state() != api::JobState::Completed && !spec.output.is_empty() {
                (fact("Output", jobs::path(&spec.output)))
            }
            (fact("Submitted", submitted))
            @if let Some(pass) = &job.pass {
                @let latest_pass = html! { (link(view, &pass.job)) " " (pass.label) };
                (fact("Latest pass", latest_pass))
            }
            (fact("Pass of", link(view, &job.parent)))
            (fact("Retry of", link(view, &job.retry_of)))
            (fact("Next job", link(view, &job.next)))
            (fact("Needs", spec.requires.join(", ")))
            (fact("Secrets", spec.secrets.join(", ")))
            (fact("Checkpoint", &spec.checkpoint))
            (fact("Labels", labels))
            (fact("Id", &job.id))
        }
    }
}

/// One entry of the list of facts. Empty if `value` is empty.
fn fact(name: &str, value: impl ToHtml) -> Html {
    let value = value.to_html().into_string();
    html! {
        @if !value.is_empty() {
            div {
                dt { (name) }
                dd { (Html::from_already_escaped(value)) }
            }
        }
    }
}

/// A link to another job. Empty if `id` is empty.
fn link(view: &View<'_>, id: &str) -> Html {
    html! {
        @if !id.is_empty() {
            @if view.has_links() {
                a href=(format!("/ui/jobs/{id}")) { "#" (short_id(id)) }
            } @else {
                "#" (short_id(id))
            }
        }
    }
}

fn actions(job: &api::JobStatus, visitor: &Visitor) -> Html {
    let url = |action| format!("/ui/jobs/{}/{action}", job.id);
    let can_retry = matches!(job.state(), api::JobState::Failed | api::JobState::Cancelled) && job.parent.is_empty();
    html! {
        @if job.state() < api::JobState::Committing {
            (visitor.confirmed_button(&url("cancel"), "Cancel", "Cancel this job?"))
        }
        @if can_retry && job.withheld.is_empty() && visitor.may("jobs.submit") {
            (visitor.button(&url("retry"), "Retry"))
        }
    }
}

fn timeline() -> Html {
    let kinds = [
        ("map", "map"),
        ("reduce", "reduce"),
        ("survey", "survey"),
        ("running", "running"),
        ("backup", "backup"),
        ("failed", "failed"),
        ("gone", "stopped or lost"),
    ];
    html! {
        div.title {
            h2 { "Timeline" }
            div.actions.legend {
                @for (kind, name) in kinds {
                    span class=(format!("key {kind}")) { (name) }
                    " "
                }
            }
        }
        div.timeline {
            ul #timeline-workers aria-label="Workers" {}
            canvas #timeline tabindex="0" role="img" aria-describedby="timeline-about"
                aria-label="Timeline of the job's attempts: a row for each worker slot, a bar for each attempt" {}
        }
        p #timeline-about.hint aria-live="polite" {
            "Point at a bar or use the arrow keys for details. Zoom with + and -."
        }
    }
}

/// Encodes the attempts in `indices` as JSON for `timeline.js`. Each attempt is seven numbers, the first of which is
/// its index in the trace. Times are in milliseconds since the job's submission, and a running attempt has the end time
/// -1. `known_workers` is the number of worker names that the page already has. If the trace has a different number,
/// all names are included. If `known_workers` is 0, the page redraws the whole timeline.
pub(crate) fn tasks(
    job: &api::JobStatus,
    trace: &Trace,
    known_workers: usize,
    now_ms: u64,
    indices: impl Iterator<Item = u32>,
) -> String {
    let since_submission = |ms: u64| ms.saturating_sub(job.submitted_ms) as i64;
    let numbers = |index: u32| {
        let attempt: &Attempt = trace.attempts().get(index as usize)?;
        let mut outcome = attempt.outcome as i64;
        if attempt.backup {
            outcome += BACKUP_FLAG;
        }

        let ended = if attempt.ended_ms == 0 { NOT_ENDED } else { since_submission(attempt.ended_ms) };
        let begun = if attempt.given_ms == 0 { ended } else { since_submission(attempt.given_ms) };
        let worker = i64::from(attempt.worker);
        let stage = attempt.stage as i64;
        let task = i64::from(attempt.task);
        Some([i64::from(index), worker, stage, task, outcome, begun, ended])
    };

    let attempts: Vec<i64> = indices.filter_map(numbers).flatten().collect();
    let ended = if job.ended_ms > 0 { since_submission(job.ended_ms) } else { NOT_ENDED };
    let workers = if trace.workers().len() == known_workers { None } else { Some(trace.workers()) };
    let data = json!({
        "anew": known_workers == 0,
        "workers": workers,
        "attempts": attempts,
        "now": since_submission(now_ms),
        "ended": ended,
    });
    data.to_string()
}

/// Renders the page as one self-contained file, for mailing or archiving. The file makes no network requests.
pub fn standalone_page(job: &api::JobStatus, trace: &Trace) -> String {
    let now_ms = if job.ended_ms > 0 { job.ended_ms } else { trace.latest_ms() };
    let view = View { job, trace, now_ms, visitor: None, preview: None, exception: None, command: None };

    // Escape `<`, so that the data cannot end the script element.
    let known_workers = 0;
    let all_attempts = 0..trace.attempts().len() as u32;
    let tasks = tasks(job, trace, known_workers, now_ms, all_attempts).replace('<', "\\u003c");
    let draw = "const canvas = document.getElementById('timeline');
if (canvas) timeline(canvas).add(JSON.parse(document.getElementById('data').textContent));";
    let script = format!("{}\n{draw}\n", assets::TIMELINE);
    let digest = |text: &str| STANDARD.encode(Sha256::digest(text.as_bytes()));
    let policy = format!(
        "default-src 'none'; img-src data:; style-src 'sha256-{}'; script-src 'sha256-{}'",
        digest(assets::STYLE),
        digest(&script)
    );
    let document = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta http-equiv="Content-Security-Policy" content=(policy);
                (super::head(&title(job)))
                style { (Html::from_already_escaped_const(assets::STYLE)) }
            }
            body {
                header { span.brand { "Gristmill" } }
                main #main { (super::sections(&sections(&view))) }
                script #data type="application/json" { (Html::from_already_escaped(tasks)) }
                script type="module" { (Html::from_already_escaped(script)) }
            }
        }
    };
    document.into_string()
}

/// The URL of a task's log.
fn log_url(job: &api::JobStatus, task: &str) -> String {
    format!("/ui/jobs/{}/log?task={}", job.id, encoded(task))
}
