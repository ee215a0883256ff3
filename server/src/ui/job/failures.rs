//! The failures of a job. Each cause is shown once, followed by the attempts that failed because of it.
//!
//! A message is shown as it is, and never taken apart: the user's keys, records and errors may contain any separator.

use std::collections::HashSet;

use gristmill_cluster::control::limits::INCIDENT_BYTES;
use gristmill_cluster::control::message::of_job_error;
use gristmill_engine::error::Message;
use gristmill_engine::sizes::counted;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::job_error::Reason;
use maud::{Html, html};

use super::causes::{Cause, causes};
use super::{View, log_url};
use crate::trace::{Attempt, Stage};
use crate::ui::{advice, time};

/// Maximum causes shown, apart from the one that ended the job.
const MAX_CAUSES: usize = 10;
/// Maximum number of attempts shown for each cause.
const MAX_ATTEMPTS: usize = 8;

/// Returns two sections. The first explains why the job failed, was cancelled or is waiting. The second lists the
/// failures that did not end the job.
pub(super) fn sections(view: &View<'_>) -> (Html, Html) {
    let mut causes = causes(view.trace.attempts());
    let fatal = take_fatal(view.job, &mut causes);
    let trouble = html! {
        @if let Some(error) = &view.job.error {
            (ending(view, error, fatal))
        }
        @for notice in &view.job.notices {
            p.notice { "Waiting: " (notice) }
        }
    };
    (trouble, others(view, &causes))
}

/// Removes and returns the cause that has failed the job, with the attempt whose failure was the job's end.
fn take_fatal<'t>(job: &api::JobStatus, causes: &mut Vec<Cause<'t>>) -> Option<(Cause<'t>, &'t Attempt)> {
    let error = job.error.as_ref()?;
    let fatal_attempt = error.fields.as_ref().and_then(|fields| fields.attempt.as_deref());
    let is_fatal = |attempt: &&Attempt| match fatal_attempt {
        Some(name) => *attempt.name == *name,
        // The fields are withheld, or an earlier release has run the job.
        None => attempt.ended_ms == job.ended_ms,
    };

    for (index, cause) in causes.iter().enumerate() {
        if let Some(attempt) = cause.iter().copied().find(is_fatal) {
            return Some((causes.remove(index), attempt));
        }
    }
    None
}

fn ending(view: &View<'_>, error: &api::JobError, fatal: Option<(Cause<'_>, &Attempt)>) -> Html {
    let has_failed = view.job.state() != api::JobState::Cancelled;
    let (problem, next_step) = of_job_error(error);
    // The advice for a failed task has the command that reruns it, which the page shows below the attempts.
    let next_step = match (&fatal, error.reason()) {
        (Some(_), Reason::TaskFailed) if view.job.withheld.is_empty() => "Correct the cause, and retry the job.".into(),
        _ => advice::worded(&next_step),
    };

    html! {
        div.failure.fatal[has_failed] role="alert" {
            h2 {
                @if has_failed {
                    "The job failed"
                } @else {
                    "The job was cancelled"
                }
            }
            (message(&problem))
            @if !next_step.is_empty() {
                p { (next_step) }
            }
            @if let Some((cause, last)) = &fatal {
                // The job's error then lacks the attempt's message, which names the kind of the failure.
                @if !view.job.withheld.is_empty() {
                    (message(&last.detail))
                }
                (attempts(view, cause, last))
            }
            @if let Some(exception) = view.exception {
                (exception.markup())
            }
        }
    }
}

fn others(view: &View<'_>, causes: &[Cause<'_>]) -> Html {
    let left_out = causes.len().saturating_sub(MAX_CAUSES) as u64;
    html! {
        @for cause in causes.iter().take(MAX_CAUSES) {
            @if let Some(last) = cause.first() {
                div.failure {
                    h2 { (counted(cause.len() as u64, "failed attempt")) }
                    (message(&detail(last)))
                    (attempts(view, cause, last))
                }
            }
        }
        @if left_out > 0 {
            p.hint { "Not shown: " (counted(left_out, "earlier cause")) "." }
        }
    }
}

/// Renders a message, unless it is withheld.
fn message(text: &Message) -> Html {
    html! {
        @if !text.is_empty() {
            pre tabindex="0" { (advice::worded(text)) }
        }
    }
}

/// The message of an attempt. The history keeps only the beginning of a long one, and the attempt's log has all of it.
fn detail(attempt: &Attempt) -> Message {
    let may_be_cut = attempt.detail.len() + size_of::<char>() > INCIDENT_BYTES;
    if may_be_cut { attempt.detail.clone() + "\u{2026}" } else { attempt.detail.clone() }
}

/// Renders the newest attempts of a cause, and the command that reruns `last`, whose message stands above them.
fn attempts(view: &View<'_>, cause: &[&Attempt], last: &Attempt) -> Html {
    // Errors with the same cause may differ in the data that they quote. Show each distinct text once.
    let mut shown = HashSet::from([&*last.detail]);
    let left_out = cause.len().saturating_sub(MAX_ATTEMPTS) as u64;
    let sees_data = view.job.withheld.is_empty();
    html! {
        div.scrolls {
            table {
                tbody {
                    @for attempt in cause.iter().take(MAX_ATTEMPTS) {
                        @let is_new_text = shown.insert(&*attempt.detail);
                        tr {
                            th scope="row" { (attempt.task_name()) }
                            td {
                                @if view.has_links() && sees_data {
                                    a href=(log_url(view.job, &attempt.task_name())) { "Log" }
                                }
                            }
                            td { (view.trace.worker_of(attempt)) }
                            td { (time(attempt.ended_ms)) }
                            td.text {
                                @if is_new_text {
                                    small { code { (advice::worded(&detail(attempt))) } }
                                }
                            }
                        }
                    }
                }
            }
        }
        @if left_out > 0 {
            p.hint { "Not shown: " (counted(left_out, "earlier attempt")) "." }
        }
        @if sees_data && last.stage != Stage::Survey && view.job.parent.is_empty() {
            p.hint.command {
                "To run it again on your machine: "
                code { "gristmill debug-task " (view.job.id) " " (last.task_name()) }
            }
        }
    }
}
