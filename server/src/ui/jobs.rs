//! The list of jobs, newest first, and the display names of jobs that all pages use.

use gristmill_engine::sizes::{counted, grouped};
use gristmill_proto::v1 as api;
use maud::{Html, html};

use super::{Sections, data, duration, encoded, time};
pub(crate) use crate::trace::names::name;
use crate::trace::names::{Caption, file_name};
use crate::trace::records::{is_temporary, result_records};
use crate::trace::report::{app, state};

/// The state filters above the list, as (value of [`JobFilter::state`], label).
const STATES: [(&str, &str); 5] =
    [("", "All"), ("running", "Running"), ("completed", "Completed"), ("failed", "Failed"), ("cancelled", "Cancelled")];

const PPM_PER_PERCENT: u32 = 10_000;

/// Filter of the list.
#[derive(Clone, Debug, Default, serde::Deserialize)]
#[serde(default)]
pub(crate) struct JobFilter {
    /// Name of a state, or "running" for all jobs that have not ended. Empty for all states.
    pub(crate) state: String,
    /// Name of a user. Empty for all users.
    pub(crate) user: String,
    /// A job's id, or a part of its name, app, shipped files, inputs or output. Empty for all jobs.
    pub(crate) search: String,
    /// Token of this page of the list, as returned with the previous page. Empty for the first page.
    pub(crate) page: String,
}

impl JobFilter {
    /// The filter as a URL query, with the token of another page.
    pub(crate) fn query(&self, page: &str) -> String {
        let pairs = [("state", &*self.state), ("user", &*self.user), ("search", &*self.search), ("page", page)];
        let pairs = pairs.iter().filter(|(_, value)| !value.is_empty());
        pairs.map(|(name, value)| format!("{name}={}", encoded(value))).collect::<Vec<_>>().join("&")
    }

    /// The states as the API's enum values. Empty for all states.
    pub(crate) fn states(&self) -> Vec<api::JobState> {
        use api::JobState::{Committing, Mapping, Queued, Reducing, Shuffling, Unspecified};
        if self.state == "running" {
            return vec![Queued, Mapping, Shuffling, Reducing, Committing];
        }

        match api::JobState::from_str_name(&format!("JOB_STATE_{}", self.state.to_uppercase())) {
            None | Some(Unspecified) => Vec::new(),
            Some(state) => vec![state],
        }
    }

    /// Whether this job matches the search text. Case is ignored.
    pub(crate) fn matches_search(&self, job: &api::JobStatus) -> bool {
        let search = self.search.trim().to_lowercase();
        let contains_search = |text: &str| text.to_lowercase().contains(&search);
        let in_spec = job.spec.as_ref().is_some_and(|spec| {
            contains_search(&spec.output) || spec.inputs.iter().any(|input| contains_search(input))
        });
        let mut files = job.spec.iter().filter_map(|spec| spec.app.as_ref()).flat_map(|app| &app.files);
        // The files of a Dataset are modules and values, whose names the user has not chosen.
        let in_files = Caption::of(job).is_none() && files.any(|file| contains_search(file_name(&file.path)));
        let is_id = job.id == search || short_id(&job.id) == search.trim_start_matches('#');
        is_id || in_spec || in_files || contains_search(&name(job)) || contains_search(&app(job))
    }
}

/// The number after the dash of a job's id. It is unique in the cluster.
pub(crate) fn short_id(id: &str) -> &str {
    id.rsplit_once('-').map_or(id, |(_, number)| number)
}

/// A job's state, as a coloured label.
pub(super) fn badge(job: &api::JobStatus) -> Html {
    let state = state(job);
    html! {
        span class=(format!("badge {state}")) { (state) }
    }
}

/// Renders an input or an output.
pub(super) fn path(name: &str) -> Html {
    html! {
        @if is_temporary(name) {
            span.id title=(name) { "held for Python" }
        } @else {
            span.cut title=(name) { (name) }
        }
    }
}

/// Renders a job's first input, followed by "and N more" if it has others.
pub(super) fn inputs(spec: &api::JobSpec) -> Html {
    html! {
        @if let Some((first, rest)) = spec.inputs.split_first() {
            (path(first))
            @if !rest.is_empty() {
                span.id { " and " (grouped(rest.len() as u64)) " more" }
            }
        }
    }
}

/// Progress of the whole job, in percent. Map and reduce count for 50 % each. In a job with steps, all steps count
/// equally.
fn percent(job: &api::JobStatus) -> u32 {
    if job.steps.is_empty() {
        return percent_of_tasks(job);
    }

    let done = job.steps.iter().filter(|step| step.done).count() as u32;
    let of_current = percent_of_tasks(job) % 100;
    ((100 * done + of_current) / job.steps.len() as u32).min(100)
}

fn percent_of_tasks(job: &api::JobStatus) -> u32 {
    let mut total_ppm = 0;
    let mut stages = 0;
    for counts in [&job.maps, &job.reduces] {
        if let Some(counts) = counts
            && counts.total > 0
        {
            total_ppm += counts.progress_ppm;
            stages += 1;
        }
    }
    total_ppm / (PPM_PER_PERCENT * stages.max(1))
}

pub(crate) fn sections(jobs: &api::ListJobsResponse, wanted: &JobFilter, now_ms: u64) -> Sections {
    let token = &jobs.next_page_token;
    let older = if token.is_empty() { None } else { Some(format!("/ui/?{}", wanted.query(token))) };
    let is_unfiltered = wanted.query("").is_empty();
    let list = html! {
        @if !jobs.jobs.is_empty() {
            div.scrolls {
                table {
                    thead {
                        tr {
                            th { "Job" }
                            th { "State" }
                            th { "Input" }
                            th { "Output" }
                            th.number { "Records" }
                            th { "User" }
                            th { "Submitted" }
                            th.number { "Took" }
                        }
                    }
                    tbody {
                        @for job in &jobs.jobs {
                            (row(job, now_ms))
                        }
                    }
                }
            }
        } @else if is_unfiltered {
            p.empty {
                "No jobs yet. "
                a href="/ui/submit" { "Submit a job" }
            }
        } @else {
            p.empty {
                @if older.is_some() {
                    "No recent job matches."
                } @else {
                    "No job matches."
                }
            }
        }
        @if let Some(older) = older {
            p { a href=(older) { "Older jobs" } }
        }
    };
    vec![("filter", filter(wanted)), ("jobs", list)]
}

fn filter(wanted: &JobFilter) -> Html {
    let url_with_state = |state: &str| {
        let filter = JobFilter { state: state.into(), ..wanted.clone() };
        format!("/ui/?{}", filter.query(""))
    };
    html! {
        h1 { "Jobs" }
        form.filter method="get" action="/ui/" {
            nav.states aria-label="States" {
                @for (state, label) in STATES {
                    @let current = (state == wanted.state).then_some("true");
                    a href=(url_with_state(state)) aria-current=[current] { (label) }
                }
            }
            input type="hidden" name="state" value=(wanted.state);
            input type="search" name="search" value=(wanted.search) size="24" maxlength="256"
                placeholder="Name, input, output or id" aria-label="Name, input, output or id";
            input type="text" name="user" value=(wanted.user) size="10" maxlength="64" placeholder="User"
                aria-label="User";
            button { "Search" }
        }
    }
}

/// A hint that a running job needs attention. Its own page has the details.
fn trouble(job: &api::JobStatus) -> Html {
    let failed_calls = job.functions.iter().map(|function| function.failed).fold(0, u64::saturating_add);
    html! {
        @if let Some(notice) = job.notices.first() {
            small.warning title=(notice) { "waiting" }
        } @else if failed_calls > 0 {
            small.warning { (counted(failed_calls, "failed call")) }
        }
    }
}

fn row(job: &api::JobStatus, now_ms: u64) -> Html {
    let ended = if job.ended_ms > 0 { job.ended_ms } else { now_ms };
    let output = job.spec.as_ref().map_or("", |spec| &spec.output);

    // The stored summary of an archived job may lack the name of its output, and its record count.
    let has_result = job.state() == api::JobState::Completed && !output.is_empty();
    let records = if has_result { result_records(job) } else { None };
    html! {
        tr {
            td {
                a.job.cut href=(format!("/ui/jobs/{}", job.id)) title=(format!("{} ({})", name(job), job.id)) {
                    span.id { "#" (short_id(&job.id)) }
                    " " (name(job))
                }
            }
            td {
                (badge(job))
                @if job.ended_ms == 0 {
                    " "
                    progress max="100" value=(percent(job)) aria-label="done" { (percent(job)) " %" }
                    (trouble(job))
                }
            }
            td {
                @if let Some(spec) = &job.spec {
                    (inputs(spec))
                }
            }
            td {
                @if has_result && !is_temporary(output) {
                    a.cut href=(data::address(&format!("{output}/"))) title=(output) { (output) }
                } @else {
                    (path(output))
                }
            }
            td.number {
                @if let Some(records) = records {
                    (grouped(records))
                }
            }
            td { (job.principal) }
            td { (time(job.submitted_ms)) }
            td.number { (duration(ended.saturating_sub(job.submitted_ms))) }
        }
    }
}
