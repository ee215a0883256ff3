//! Answers requests for pages, and for updates of open pages.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::Method;
use axum::response::{Html, IntoResponse as _, Response};
use gristmill_engine::row::OutputFormat;
use gristmill_engine::steps::conversion_of;
use gristmill_proto::v1 as api;
use serde::Deserialize;
use tonic::{Code, Status};

use super::live::{Snapshot, Subject, event_stream};
use super::session::Visit;
use super::{as_file, document, download, forwarded, query, redirect, submit};
use crate::dates::now_ms;
use crate::trace::Trace;
use crate::ui::job::{Exception, Preview, attempts};
use crate::ui::jobs::{JobFilter, short_id};
use crate::ui::submit::Form;
use crate::ui::{Page, access, cluster, data, encoded, job, jobs};

/// Number of jobs on one page of the list.
const JOBS_PER_PAGE: u32 = 100;
/// Maximum number of list pages that one search reads. The user can search further with the "Older jobs" link.
const SEARCHED_PAGES: usize = 10;
/// Maximum files listed for a folder.
const MAX_FILES: u32 = 10_000;
/// Maximum lines shown of a log.
const MAX_LOG_LINES: usize = 1_000;
/// Maximum bytes shown of a file.
const MAX_PREVIEW_BYTES: u64 = 64 << 10;
/// Maximum lines shown of a result.
const MAX_RESULT_LINES: usize = 10;
/// Maximum bytes shown of a result.
const MAX_RESULT_BYTES: usize = 16 << 10;
/// Maximum number of parts that are read for the preview of a result.
const PREVIEW_PARTS: u32 = 8;
/// How long the page of a failed job waits for the logs that contain its exception.
const LOGS_WITHIN: Duration = Duration::from_secs(5);
/// Maximum expected delay of an event, in milliseconds. Each request for new events starts this long before the newest
/// known event, so that late events are not missed.
const OVERLAP_MS: u64 = 5_000;

/// Query parameters of a page's URL.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PageQuery {
    /// Name of a folder.
    below: String,
    /// Name of a file.
    name: String,
    task: String,
    part: Option<u32>,
    next: String,
    /// Heading of the column by which a table is sorted.
    by: String,
}

pub(super) async fn get(visit: Visit, parts: &[&str], request: Request) -> Result<Response, Status> {
    let params: PageQuery = query(&request)?;
    if let ["live", parts @ ..] = parts {
        let page = live_page(visit, parts, &request)?;
        return Ok(event_stream(page.subject));
    }

    if let ["jobs", id] = parts
        && let Ok(number) = id.parse()
    {
        return Ok(redirect(&format!("/ui/jobs/{}", visit.web.job_id(number))));
    }

    let visitor = visit.visitor.clone();
    let fixed = |title: &str, tab, sections| Ok(document(&Page::fixed(title, tab, sections), &visitor));
    match parts {
        ["submit"] => {
            let form = Form { inputs: all_below(&params.below), ..Form::default() };
            submit::form(&visit, &form, None).await
        }
        ["password"] => fixed("Password", Page::NO_TAB, access::password(&visitor.name, visit.must_change, None)),
        ["users"] => users(&visit).await,
        ["data"] => folder(&visit, &params.below).await,
        ["data", "view"] => file(&visit, &params.name).await,
        ["data", "file"] => {
            let address = file_route(&params.name, "");
            let response = forwarded(&visit, Method::GET, &address, Body::empty()).await?;
            Ok(as_file(response, &params.name))
        }
        ["jobs", id, "result"] => download::result(&visit, id, params.part).await,
        ["jobs", id, "events"] => {
            let address = format!("/v1/jobs/{}/events", encoded(id));
            let events = forwarded(&visit, Method::GET, &address, Body::empty()).await?;
            Ok(as_file(events, &format!("{id}-events.jsonl")))
        }
        ["jobs", id, page @ ("tasks" | "segments" | "report")] => {
            let mut history = OneJob::new(visit.clone(), id);
            let status = status(&visit, id).await?;
            history.fetch_events().await?;

            let trace = &history.trace;
            match *page {
                "tasks" => {
                    fixed(&job::title(&status), "/ui/", attempts::tasks(&status, trace, &params.by, now_ms(), &visitor))
                }
                "segments" => fixed(&job::title(&status), "/ui/", attempts::segments(&status, trace, &visitor)),
                _ => {
                    let report = Html(job::standalone_page(&status, trace));
                    Ok(as_file(report.into_response(), &format!("{id}.html")))
                }
            }
        }
        _ => {
            let path = parts.iter().map(|part| encoded(part)).collect::<Vec<_>>().join("/");
            let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
            let LivePage { title, tab, mut subject } = live_page(visit, parts, &request)?;
            let snapshot = subject.snapshot().await?;
            let live = Some(format!("/ui/live/{path}{query}"));
            Ok(document(&Page { title, tab, live, sections: snapshot.sections }, &visitor))
        }
    }
}

/// The URL of a file in the store, in the JSON API.
pub(super) fn file_route(name: &str, query: &str) -> String {
    let path = name.split('/').map(encoded).collect::<Vec<_>>().join("/");
    format!("/v1/data/{path}{query}")
}

/// A page that changes while it is open.
struct LivePage {
    title: String,
    /// Path of the page's entry in the navigation.
    tab: &'static str,
    subject: Box<dyn Subject>,
}

impl LivePage {
    fn new(title: String, tab: &'static str, subject: impl Subject + 'static) -> Self {
        Self { title, tab, subject: Box::new(subject) }
    }
}

/// Finds the live page at this path.
fn live_page(visit: Visit, parts: &[&str], request: &Request) -> Result<LivePage, Status> {
    match parts {
        [] => {
            let wanted = query(request)?;
            Ok(LivePage::new("Jobs".into(), "/ui/", AllJobs { visit, wanted }))
        }
        ["jobs", id] => {
            let title = format!("Job #{}", short_id(id));
            Ok(LivePage::new(title, "/ui/", OneJob::new(visit, id)))
        }
        ["jobs", id, "log"] => {
            let task = query::<PageQuery>(request)?.task;
            let title = format!("Logs of job #{}", short_id(id));
            Ok(LivePage::new(title, "/ui/", Log { visit, job: id.to_string(), task }))
        }
        ["workers"] => Ok(LivePage::new("Workers".into(), "/ui/workers", Workers(visit))),
        ["cluster"] => Ok(LivePage::new("Cluster".into(), "/ui/cluster", Cluster(visit))),
        _ => Err(Status::not_found("there is no page at this address")),
    }
}

type SnapshotFuture<'l> = Pin<Box<dyn Future<Output = Result<Snapshot, Status>> + Send + 'l>>;

struct AllJobs {
    visit: Visit,
    wanted: JobFilter,
}

impl Subject for AllJobs {
    fn snapshot(&mut self) -> SnapshotFuture<'_> {
        Box::pin(async {
            let wanted = &self.wanted;
            let mut found = api::ListJobsResponse { jobs: Vec::new(), next_page_token: wanted.page.clone() };
            for _ in 0..SEARCHED_PAGES {
                let request = api::ListJobsRequest {
                    user: wanted.user.trim().into(),
                    states: wanted.states().into_iter().map(Into::into).collect(),
                    page_size: JOBS_PER_PAGE,
                    page_token: found.next_page_token,
                };

                let request = self.visit.call.request(request);
                let page = self.visit.jobs().list(request).await?.into_inner();
                found.jobs.extend(page.jobs.into_iter().filter(|job| wanted.matches_search(job)));
                found.next_page_token = page.next_page_token;
                if found.next_page_token.is_empty() || found.jobs.len() >= JOBS_PER_PAGE as usize {
                    break;
                }
            }
            Ok(Snapshot::of(jobs::sections(&found, wanted, now_ms())))
        })
    }

    fn pause(&self) -> Duration {
        // Refresh a search less often, because it reads several pages of the list.
        Duration::from_secs(if self.wanted.search.is_empty() { 2 } else { 10 })
    }
}

async fn status(visit: &Visit, job: &str) -> Result<api::JobStatus, Status> {
    let request = visit.call.request(api::GetJobRequest { job: job.into() });
    let response = visit.jobs().get(request).await?;
    Ok(response.into_inner())
}

struct OneJob {
    visit: Visit,
    id: String,
    trace: Trace,
    /// Number of worker names that have been sent to the page.
    workers: usize,
}

impl OneJob {
    fn new(visit: Visit, id: &str) -> Self {
        Self { visit, id: id.into(), trace: Trace::default(), workers: 0 }
    }

    /// Fetches new events. Returns the indices of the new and changed attempts.
    async fn fetch_events(&mut self) -> Result<Vec<u32>, Status> {
        let from_ms = self.trace.latest_ms().saturating_sub(OVERLAP_MS);
        let request = self.visit.call.request(api::HistoryRequest { job: self.id.clone(), from_ms });
        let mut stream = self.visit.jobs().history(request).await?.into_inner();
        let mut events = Vec::new();
        while let Some(event) = stream.message().await? {
            events.push(event);
        }
        Ok(self.trace.record_events(&events))
    }
}

impl Subject for OneJob {
    fn snapshot(&mut self) -> SnapshotFuture<'_> {
        Box::pin(async {
            let status = status(&self.visit, &self.id).await?;
            let is_final = status.state() >= api::JobState::Completed;
            if is_final {
                // A finished job's history omits attempts whose results were not used, so discard the trace and read
                // the history from the start.
                self.trace = Trace::default();
                self.workers = 0;
            }

            let changed = self.fetch_events().await?;
            let preview =
                if status.state() == api::JobState::Completed { preview(&self.visit, &status).await } else { None };
            let exception = exception(&self.visit, &status).await;
            let visitor = Some(&self.visit.visitor);
            let now_ms = now_ms();
            let job = &status;
            let trace = &self.trace;
            let preview = preview.as_ref();
            let view = job::View { job, trace, now_ms, visitor, preview, exception: exception.as_ref(), command: None };
            let known_workers = std::mem::replace(&mut self.workers, self.trace.workers().len());
            let tasks = job::tasks(&status, &self.trace, known_workers, now_ms, changed.into_iter());
            Ok(Snapshot { sections: job::sections(&view), tasks: Some(tasks), is_final })
        })
    }

    fn pause(&self) -> Duration {
        Duration::from_secs(1)
    }
}

/// Finds the exception that has failed a job in its logs. `None` if no task has failed the job, or if the logs cannot be
/// read in time.
async fn exception(visit: &Visit, job: &api::JobStatus) -> Option<Exception> {
    let error = job.error.as_ref().filter(|error| error.reason() == api::job_error::Reason::TaskFailed)?;
    let read = async {
        let request = visit.call.request(api::LogsRequest { job: job.id.clone(), ..Default::default() });
        let mut lines = visit.jobs().logs(request).await.ok()?.into_inner();
        let mut exception = Exception::default();
        while let Some(line) = lines.message().await.ok()? {
            exception.read(line, &error.message);
        }
        Some(exception)
    };
    tokio::time::timeout(LOGS_WITHIN, read).await.ok()?
}

/// The first lines of a result, or why the user cannot get it. `None` if the result is empty or is not text.
async fn preview(visit: &Visit, job: &api::JobStatus) -> Option<Preview> {
    let spec = job.spec.as_ref()?;
    let final_format = job.steps.last().and_then(|last| conversion_of(&last.name));
    let is_parquet = final_format == Some(OutputFormat::Parquet);
    let is_text = !is_parquet && spec.compress() == api::Compression::Unspecified && spec.phase() != api::Phase::Map;
    let mut text = Vec::<u8>::new();

    for part in 0..PREVIEW_PARTS {
        let request = visit.call.request(api::ResultRequest { job: job.id.clone(), part: Some(part) });
        let answer = visit.jobs().result(request).await;
        let mut chunks = match answer {
            Ok(chunks) if is_text => chunks.into_inner(),
            // Report an error only if the job has records, because an empty output may have no parts.
            Err(status) if part == 0 && job.output_records > 0 => {
                return match status.code() {
                    Code::NotFound | Code::PermissionDenied => Some(Preview::Refused(status.message().into())),
                    _ => None,
                };
            }
            _ => break,
        };

        while text.len() < MAX_RESULT_BYTES {
            let Some(chunk) = chunks.message().await.ok()? else { break };
            let room = MAX_RESULT_BYTES - text.len();
            text.extend(chunk.content.iter().take(room));
        }

        let lines = text.iter().filter(|byte| **byte == b'\n').count();
        if text.len() == MAX_RESULT_BYTES || lines >= MAX_RESULT_LINES {
            break;
        }
    }

    // Stop at the end of a line, unless the first line is longer than the preview.
    if let Some(last_newline) = text.iter().rposition(|byte| *byte == b'\n') {
        text.truncate(last_newline + 1);
    }

    let text = String::from_utf8_lossy(&text);
    let shown: String = text.split_inclusive('\n').take(MAX_RESULT_LINES).collect();
    if shown.is_empty() { None } else { Some(Preview::Lines(shown)) }
}

struct Log {
    visit: Visit,
    job: String,
    task: String,
}

impl Subject for Log {
    fn snapshot(&mut self) -> SnapshotFuture<'_> {
        Box::pin(async {
            let request = api::LogsRequest { job: self.job.clone(), task: self.task.clone(), follow: false };
            let request = self.visit.call.request(request);
            let mut lines = self.visit.jobs().logs(request).await?.into_inner();
            let mut last = std::collections::VecDeque::new();
            let mut left_out = 0;

            while let Some(line) = lines.message().await? {
                last.push_back(line);
                if last.len() > MAX_LOG_LINES {
                    last.pop_front();
                    left_out += 1;
                }
            }

            let last: Vec<api::LogLine> = last.into();
            let job = status(&self.visit, &self.job).await?;
            Ok(Snapshot::of(data::log(&job, &self.task, &last, left_out, &self.visit.visitor)))
        })
    }
}

struct Workers(Visit);

impl Subject for Workers {
    fn snapshot(&mut self) -> SnapshotFuture<'_> {
        Box::pin(async {
            let Self(visit) = self;
            let request = visit.call.request(api::WorkersRequest {});
            let workers = visit.cluster().workers(request).await?.into_inner();
            // The call fails if the masters manage no worker pools.
            let pools = visit.pools().list(visit.call.request(api::ListPoolsRequest {})).await;
            let pools = pools.map(|found| found.into_inner().pools).unwrap_or_default();
            Ok(Snapshot::of(cluster::workers(&workers.workers, &pools, &visit.visitor)))
        })
    }
}

struct Cluster(Visit);

impl Subject for Cluster {
    fn snapshot(&mut self) -> SnapshotFuture<'_> {
        Box::pin(async {
            let Self(visit) = self;
            let request = visit.call.request(api::StatusRequest {});
            let status = visit.cluster().status(request).await?.into_inner();
            Ok(Snapshot::of(cluster::cluster(&status)))
        })
    }
}

async fn users(visit: &Visit) -> Result<Response, Status> {
    let request = api::ListUsersRequest { page_size: 1_000, ..Default::default() };
    let request = visit.call.request(request);
    let users = visit.users().list(request).await?.into_inner().users;
    let request = visit.call.request(api::RolesRequest {});
    let roles = visit.users().roles(request).await?.into_inner().roles;
    let sections = access::users(&users, &roles, &visit.visitor);
    Ok(document(&Page::fixed("Users", "/ui/users", sections), &visit.visitor))
}

/// A glob pattern for everything below a folder.
pub(super) fn all_below(folder: &str) -> String {
    let pattern = escaped(folder);
    if pattern == folder { pattern } else { pattern + "**" }
}

/// A name with its special characters escaped, as a glob pattern.
pub(super) fn escaped(name: &str) -> String {
    let escape = |c: char| if "*?[{".contains(c) { format!("[{c}]") } else { c.into() };
    name.chars().map(escape).collect()
}

async fn folder(visit: &Visit, below: &str) -> Result<Response, Status> {
    let mut files = Vec::new();
    let mut page_token = String::new();
    loop {
        let request = api::ListDataRequest { pattern: all_below(below), page_size: MAX_FILES, page_token };
        let request = visit.call.request(request);
        let page = visit.data().list(request).await?.into_inner();
        files.extend(page.files);
        page_token = page.next_page_token;
        if page_token.is_empty() || files.len() >= MAX_FILES as usize {
            break;
        }
    }

    let has_more = !page_token.is_empty();
    let mut sections = data::sections(below, &files, has_more, &visit.visitor);
    if let Some(overview) = super::table::overview(visit, below).await {
        sections.insert(1, ("table", crate::ui::table::overview(&overview)));
    }
    Ok(document(&Page::fixed("Data", "/ui/data", sections), &visit.visitor))
}

async fn file(visit: &Visit, name: &str) -> Result<Response, Status> {
    // Request one byte more than is shown, to learn whether the file is longer.
    let mut bytes = super::table::read(visit, name, 0, MAX_PREVIEW_BYTES + 1).await?;
    let is_complete = bytes.len() as u64 <= MAX_PREVIEW_BYTES;
    bytes.truncate(MAX_PREVIEW_BYTES as usize);
    let sections = data::view(name, &String::from_utf8_lossy(&bytes), is_complete);
    Ok(document(&Page::fixed(name, "/ui/data", sections), &visit.visitor))
}
