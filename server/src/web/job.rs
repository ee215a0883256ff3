//! Fetches what the pages of one job show: its status, its attempts and its exception.

use std::time::Duration;

use axum::response::{Html, IntoResponse as _, Response};
use gristmill_proto::v1 as api;
use tonic::Status;

use super::as_file;
use super::live::{Snapshot, SnapshotFuture, Subject};
use super::preview::preview;
use super::session::Visit;
use crate::dates::now_ms;
use crate::trace::Trace;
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

/// The events of a job that have been fetched so far.
struct History {
    job: String,
    trace: Trace,
}

impl History {
    fn new(job: &str) -> Self {
        Self { job: job.into(), trace: Trace::default() }
    }

    /// Fetches new events. Returns the indices of the new and changed attempts.
    async fn fetch(&mut self, visit: &Visit) -> Result<Vec<u32>, Status> {
        let from_ms = self.trace.latest_ms().saturating_sub(OVERLAP_MS);
        let request = visit.call.request(api::HistoryRequest { job: self.job.clone(), from_ms });
        let mut stream = visit.jobs().history(request).await?.into_inner();
        let mut events = Vec::new();
        while let Some(event) = stream.message().await? {
            events.push(event);
        }
        Ok(self.trace.record_events(&events))
    }
}

pub(super) struct OneJob {
    visit: Visit,
    id: String,
    history: History,
    /// Number of worker names that have been sent to the page.
    workers: usize,
}

impl OneJob {
    pub(super) fn new(visit: Visit, id: &str) -> Self {
        Self { visit, id: id.into(), history: History::new(id), workers: 0 }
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
                self.history = History::new(&self.id);
                self.workers = 0;
            }

            let changed = self.history.fetch(&self.visit).await?;
            let preview =
                if status.state() == api::JobState::Completed { preview(&self.visit, &status).await } else { None };
            let exception = exception(&self.visit, &status).await;
            let visitor = Some(&self.visit.visitor);
            let now_ms = now_ms();
            let job = &status;
            let trace = &self.history.trace;
            let preview = preview.as_ref();
            let view = job::View { job, trace, now_ms, visitor, preview, exception: exception.as_ref(), command: None };
            let known_workers = std::mem::replace(&mut self.workers, trace.workers().len());
            let tasks = job::tasks(&status, trace, known_workers, now_ms, changed.into_iter());
            Ok(Snapshot { sections: job::sections(&view), tasks: Some(tasks), is_final })
        })
    }

    fn pause(&self) -> Duration {
        Duration::from_secs(1)
    }
}

/// Finds the exception that has failed a job in its logs. `None` if no task has failed the job, if the user may not
/// read the logs, or if they cannot be read in time.
async fn exception(visit: &Visit, job: &api::JobStatus) -> Option<Exception> {
    if !job.withheld.is_empty() {
        return None;
    }

    let error = job.error.as_ref().filter(|error| error.reason() == api::job_error::Reason::TaskFailed)?;
    let attempt = error.fields.as_ref()?.attempt.as_ref()?;
    let read = async {
        let request = visit.call.request(api::LogsRequest { job: job.id.clone(), ..Default::default() });
        let mut lines = visit.jobs().logs(request).await.ok()?.into_inner();
        let mut exception = Exception::default();
        while let Some(line) = lines.message().await.ok()? {
            if line.attempt == *attempt {
                exception.read(line);
            }
        }
        Some(exception)
    };
    tokio::time::timeout(LOGS_WITHIN, read).await.ok()?
}

/// The two tables of a job's attempts.
pub(super) enum Table {
    /// All attempts, sorted by the column with this heading.
    Tasks {
        by: String,
    },
    Segments,
}

/// The page Tasks or Segments. For a job with steps, it shows the attempts of the latest pass.
pub(super) struct Attempts {
    visit: Visit,
    id: String,
    table: Table,
    history: History,
}

impl Attempts {
    pub(super) fn new(visit: Visit, id: &str, table: Table) -> Self {
        Self { visit, id: id.into(), table, history: History::new(id) }
    }
}

impl Subject for Attempts {
    fn snapshot(&mut self) -> SnapshotFuture<'_> {
        Box::pin(async {
            let status = status(&self.visit, &self.id).await?;
            let is_final = status.state() >= api::JobState::Completed;
            let job_with_tasks = status.pass.as_ref().map_or(&status.id, |pass| &pass.job);
            if is_final || *job_with_tasks != self.history.job {
                self.history = History::new(job_with_tasks);
            }
            self.history.fetch(&self.visit).await?;

            let trace = &self.history.trace;
            let visitor = &self.visit.visitor;
            let sections = match &self.table {
                Table::Tasks { by } => attempts::tasks(&status, trace, by, now_ms(), visitor),
                Table::Segments => attempts::segments(&status, trace, visitor),
            };
            Ok(Snapshot { sections, tasks: None, is_final })
        })
    }
}

/// The page of a job as a file to save.
pub(super) async fn report(visit: &Visit, id: &str) -> Result<Response, Status> {
    let status = status(visit, id).await?;
    let mut history = History::new(id);
    history.fetch(visit).await?;

    let report = Html(job::standalone_page(&status, &history.trace));
    Ok(as_file(report.into_response(), &format!("{id}.html")))
}
