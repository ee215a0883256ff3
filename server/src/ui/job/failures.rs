//! The failures of a job. Each cause is shown once, followed by the attempts that failed because of it.
//!
//! Events carry a failure's message only as text, so causes are found by parsing the engine's message formats. A
//! message in an unknown format is treated as a cause of its own.

use std::collections::{HashMap, HashSet};

use gristmill_engine::sizes::counted;
use gristmill_proto::v1 as api;
use maud::{Markup, html};

use super::{View, log_url};
use crate::trace::{Attempt, Outcome, Stage};
use crate::ui::time;

/// Maximum causes shown, apart from the one that ended the job.
const MAX_CAUSES: usize = 10;
/// Maximum number of attempts shown for each cause.
const MAX_ATTEMPTS: usize = 8;
/// Number of leading characters of an attempt's message to look for in the job's error, which may truncate the message.
pub(super) const QUOTED_CHARS: usize = 500;

/// The message of a failed attempt, split into its parts.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Message<'m> {
    /// The position in the input, such as "a.txt near byte 10". May be empty.
    pub(super) place: &'m str,
    /// The error without the task and the position.
    pub(super) error: &'m str,
}

impl<'m> Message<'m> {
    pub(super) fn of(message: &'m str) -> Self {
        let task_failure = || {
            let (head, error) = message.split_once(": ")?;
            let (task, place) = head.split_once(" failed")?;
            // A task is named as in "map task 3".
            let names_task = task.contains(" task ") && task.split(' ').count() == 3;
            if !names_task {
                return None;
            }
            let place = place.strip_prefix(" in ").unwrap_or(place);
            Some((place.trim(), error))
        };
        let bad_record = || message.strip_prefix("bad record in ")?.split_once(": ");
        let (place, error) = task_failure().or_else(bad_record).unwrap_or(("", message));

        // For Python, the last line of stderr only repeats the exception, so drop it.
        match error.split_once("; last line of stderr: ") {
            Some((error, last_line)) if error.contains(last_line) => Self { place, error },
            _ => Self { place, error },
        }
    }

    /// The key by which errors are grouped into causes. For Python it is the exception's type and source line.
    /// Otherwise it is the error text with all digits and any quoted record removed.
    pub(super) fn cause(&self) -> String {
        // Python's errors read "KeyError: 'a' (job.py, line 3, in map), at 'the record'".
        for rest in self.error.split(" (").skip(1) {
            if let Some((location, _)) = rest.split_once(')')
                && location.contains(", line ")
            {
                let exception = self.error.split([':', ' ']).next().unwrap_or_default();
                return format!("{exception} {location}");
            }
        }

        let error = self.error.split("; it begins with ").next().unwrap_or_default();
        error.chars().filter(|c| !c.is_ascii_digit()).collect()
    }
}

/// Failed attempts with one cause, newest first. Never empty.
type Cause<'t> = Vec<&'t Attempt>;

/// The causes of all failed attempts, the most recent first.
fn causes(attempts: &[Attempt]) -> Vec<Cause<'_>> {
    let mut failed: Vec<&Attempt> = attempts.iter().filter(|attempt| attempt.outcome == Outcome::Failed).collect();
    failed.sort_by_key(|attempt| std::cmp::Reverse(attempt.ended_ms));
    let mut causes = Vec::<Cause<'_>>::new();
    let mut indices = HashMap::new();

    for attempt in failed {
        let key = Message::of(&attempt.detail).cause();
        let index = *indices.entry(key).or_insert(causes.len());
        match causes.get_mut(index) {
            Some(cause) => cause.push(attempt),
            None => causes.push(vec![attempt]),
        }
    }
    causes
}

/// Finds the attempt that the job's error quotes. Returns its cause's index, the attempt, and the text before the quote.
fn quoted<'t>(error: &'t api::JobError, causes: &[Cause<'t>]) -> Option<(usize, &'t Attempt, &'t str)> {
    for (index, cause) in causes.iter().enumerate() {
        for &attempt in cause {
            let quote: String = attempt.detail.chars().take(QUOTED_CHARS).collect();
            if let Some((before, _)) = error.message.split_once(&format!(": {quote}")) {
                return Some((index, attempt, before.trim_end_matches(", last error")));
            }
        }
    }
    None
}

/// Returns two sections. The first explains why the job failed, was cancelled or is waiting. The second lists the
/// failures that did not end the job.
pub(super) fn sections(view: &View<'_>) -> (Markup, Markup) {
    let mut causes = causes(view.trace.attempts());
    let trouble = view.job.error.as_ref().map(|error| {
        let mut fatal = None;
        if let Some((index, last, summary)) = quoted(error, &causes) {
            let cause = causes.remove(index);
            fatal = Some((cause, last, summary));
        }
        // Drop the `debug-task` hint here, because `failure` shows that command on its own line.
        let is_shown = |step: &&str| fatal.is_none() || !step.contains("debug-task");
        let steps: Vec<&str> = error.next_step.split("; ").filter(is_shown).collect();
        let next_step = steps.join("; ");
        let has_failed = view.job.state() != api::JobState::Cancelled;
        html! {
            div.failure.fatal[has_failed] role="alert" {
                h2 {
                    @if has_failed {
                        "The job failed"
                    } @else {
                        "The job was cancelled"
                    }
                }
                @match &fatal {
                    Some((cause, last, summary)) => {
                        p {
                            (summary)
                            @if !next_step.is_empty() {
                                "; " (next_step)
                            }
                        }
                        (failure(view, cause, last))
                    }
                    None => {
                        pre tabindex="0" { (error.message) }
                        @if !next_step.is_empty() {
                            p { (next_step) }
                        }
                    }
                }
                @if let Some(exception) = view.exception {
                    (exception.markup(may_read_input(view)))
                }
            }
        }
    });

    let trouble = html! {
        @if let Some(trouble) = trouble {
            (trouble)
        }
        @for notice in &view.job.notices {
            p.notice { "Waiting: " (notice) }
        }
    };
    (trouble, others(view, &causes))
}

fn may_read_input(view: &View<'_>) -> bool {
    view.visitor.is_some_and(|visitor| visitor.name == view.job.principal || visitor.may("data.read.any"))
}

fn others(view: &View<'_>, causes: &[Cause<'_>]) -> Markup {
    let left_out = causes.len().saturating_sub(MAX_CAUSES) as u64;
    html! {
        @for cause in causes.iter().take(MAX_CAUSES) {
            @if let Some(last) = cause.first() {
                div.failure {
                    h2 { (counted(cause.len() as u64, "failed attempt")) }
                    (failure(view, cause, last))
                }
            }
        }
        @if left_out > 0 {
            p.hint { "Not shown: " (counted(left_out, "earlier cause")) "." }
        }
    }
}

/// Renders one cause: the error of the attempt `last`, the newest attempts, and the command that reruns `last`.
fn failure(view: &View<'_>, cause: &[&Attempt], last: &Attempt) -> Markup {
    let error = Message::of(&last.detail).error;
    // Errors with the same cause may differ in the data that they quote. Show each distinct text once.
    let mut shown = HashSet::from([error]);
    let left_out = cause.len().saturating_sub(MAX_ATTEMPTS) as u64;
    html! {
        pre tabindex="0" { (error) }
        div.scrolls {
            table {
                tbody {
                    @for attempt in cause.iter().take(MAX_ATTEMPTS) {
                        @let message = Message::of(&attempt.detail);
                        @let is_new_text = shown.insert(message.error);
                        tr {
                            th scope="row" { (attempt.task_name()) }
                            td {
                                @if view.has_links() {
                                    a href=(log_url(view.job, &attempt.task_name())) { "Log" }
                                }
                            }
                            td { (view.trace.worker_of(attempt)) }
                            td { (time(attempt.ended_ms)) }
                            td.text {
                                (message.place)
                                @if is_new_text {
                                    small { code { (message.error) } }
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
        @if last.stage != Stage::Survey && view.job.parent.is_empty() {
            p.hint.command {
                "To run it again on your machine: "
                code { "gristmill debug-task " (view.job.id) " " (last.task_name()) }
            }
        }
    }
}
