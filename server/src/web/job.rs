//! Fetches what the pages of one job show: its status, its attempts and its exception.

use std::time::Duration;

use axum::response::{Html, IntoResponse as _, Response};
use gristmill_proto::v1 as api;
use tonic::Status;

use super::live::{Snapshot, SnapshotFuture, Subject};
use super::preview::preview;
use super::session::Visit;
use super::{as_file, document};
use crate::dates::now_ms;
use crate::trace::Trace;
use crate::ui::Page;
use crate::ui::job::{self, Exception, attempts};

/// How long the page of a failed job waits for the logs that contain its exception.
const LOGS_WITHIN: Duration = Duration::from_secs(5);
/// Maximum expected delay of an event, in milliseconds. Each request for new events starts this long before the newest
/// known event, so that late events are not missed.
const OVERLAP_MS: u64 = 5_000;

pub(super) async fn status(visit: &Visit, job: &str) -> Result<api::JobStatus, Status> {
    let request = visit.call.request(api::GetJobRequest { job: job.into() });
    let response = visit.jobs().get(request).await?;
    Ok(response.into_inner())
}

pub(super) struct OneJob {
    visit: Visit,
    id: String,
    trace: Trace,
    /// Number of worker names that have been sent to the page.
    workers: usize,
}

impl OneJob {
    pub(super) fn new(visit: Visit, id: &str) -> Self {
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

/// The page of all tasks or segments, or the report to save.
pub(super) async fn history(visit: &Visit, id: &str, page: &str, by: &str) -> Result<Response, Status> {
    let visitor = &visit.visitor;
    let fixed = |title: &str, tab, sections| Ok(document(&Page::fixed(title, tab, sections), visitor));
    let mut history = OneJob::new(visit.clone(), id);
    let status = status(visit, id).await?;
    history.fetch_events().await?;

    let trace = &history.trace;
    match page {
        "tasks" => fixed(&job::title(&status), "/ui/", attempts::tasks(&status, trace, by, now_ms(), visitor)),
        "segments" => fixed(&job::title(&status), "/ui/", attempts::segments(&status, trace, visitor)),
        _ => {
            let report = Html(job::standalone_page(&status, trace));
            Ok(as_file(report.into_response(), &format!("{id}.html")))
        }
    }
}
