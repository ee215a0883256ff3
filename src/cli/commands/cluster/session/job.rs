//! Follows a job for a Python program: its progress, and its tasks' output and notes. Survives lost connections.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use gristmill_cluster::control::{figures, message};
use gristmill_cluster::node::NOTE;
use gristmill_engine::job::Observer as _;
use gristmill_engine::registry::Entry;
use gristmill_engine::stats::counters;
use gristmill_engine::sync::lock;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::jobs_client::JobsClient;
use gristmill_proto::v1::log_line::Kind;
use gristmill_server::trace::remaining::remaining_text;
use gristmill_server::trace::report::state;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use super::reader::Reader;
use super::{Connection, failed, until_cancelled};
use crate::cli::client::{Client, WITHIN, block_on};
use crate::cli::commands::cluster::submit;
use crate::cli::output::Failure;
use crate::cli::output::progress::ProgressObserver;
use crate::cli::tree;
use crate::client::{self, ErrorKind};

/// Once a job has run this long, the Python program is sent the URL of the job's page, and the job's logs are streamed
/// to it.
const SLOW_JOB: Duration = Duration::from_secs(1);
/// Delay between attempts to reach the cluster. After `OUTAGE` without success, the user is notified.
pub(super) const PAUSE: Duration = Duration::from_millis(500);
const OUTAGE: Duration = Duration::from_secs(3);
/// Maximum number of a job's notes that are forwarded to the Python program. `MAX_PRINTED` does the same for printed
/// lines.
const MAX_NOTES: usize = 10;
const MAX_PRINTED: usize = 10_000;

impl Connection {
    pub(super) fn submit(
        &mut self,
        program: &str,
        apps: &[Entry],
        folder: &Path,
        arguments: &[String],
        stream: Option<(u32, &Path)>,
        observer: &ProgressObserver,
    ) -> Result<Value, Failure> {
        std::env::set_current_dir(folder).map_err(failed("enter", folder))?;
        let words = [program, "submit"].into_iter().chain(arguments.iter().map(String::as_str));
        let words = words.map(OsString::from).collect::<Vec<_>>();
        let matches = tree::for_arguments(program, apps, apps, &words)?.try_get_matches_from(&words)?;

        let cluster = self.flags.clone().with_client(self.client.clone());
        let submit_matches = matches.subcommand().map_or(&matches, |(_, submit)| submit);
        let read_ahead = stream.map_or(0, |(read_ahead, _)| read_ahead);
        let submitted = submit::for_session(program, apps, submit_matches, cluster, read_ahead)?;

        let reader = stream.map(|(_, chunks)| Reader::new(&submitted.job, chunks));
        let mut report = if submitted.is_detached {
            json!({"job": submitted.job})
        } else {
            self.follow(&submitted.job, reader, observer).inspect_err(|_| self.cancel(&submitted.job))?
        };

        report["shipping"] = submitted.notes.into();
        Ok(report)
    }

    /// Cancels a job. If it is too late to cancel, waits for the job to end, so that it cannot publish into the
    /// session's folder after that folder is removed.
    fn cancel(&self, job: &str) {
        let ended = async {
            let cancelled = self.client.cancel(job).await;
            if cancelled.is_err_and(|e| e.kind() == ErrorKind::State) {
                let _ = timeout(WITHIN, self.client.wait(job)).await;
            }
            Ok(())
        };
        let _ = block_on(ended);
    }

    /// Follows a job to its end, and returns its report.
    pub(super) fn follow(
        &mut self,
        job: &str,
        mut reader: Option<Reader>,
        observer: &ProgressObserver,
    ) -> Result<Value, Failure> {
        let page = format!("{}/ui/jobs/{job}", self.address);
        let mut logs = Logs::new(job, observer);
        let mut follow = |client: &Client| {
            until_cancelled(async {
                let slow = async {
                    sleep(SLOW_JOB).await;
                    observer.warning("", &json!({"page": page, "job": job}).to_string());
                    while logs.follow(client).await.is_err() {
                        sleep(PAUSE).await;
                    }
                    std::future::pending().await
                };

                let read = async {
                    if let Some(reader) = &mut reader {
                        reader.deliver(client).await?;
                    }
                    std::future::pending::<Result<(), Failure>>().await
                };
                let status = tokio::select! {
                    status = ended(client, job, observer) => status?,
                    Err(failure) = read => return Err(failure),
                    never = slow => never,
                };

                let remaining_logs = logs.read_remaining(client).await;
                if remaining_logs.is_err() {
                    observer.note(&format!("the job's logs cannot be read now; see {page}"));
                }
                Ok(status)
            })
        };

        let status = match follow(&self.client) {
            Err(Failure::Refused(ErrorKind::Unauthenticated, _)) => {
                self.reconnect()?;
                follow(&self.client)?
            }
            status => status?,
        };

        if let Some(reader) = reader
            && status.error.is_none()
        {
            reader.finish()?;
        }
        Ok(report(&status, logs.failure.map(|(_, line)| line)))
    }
}

/// Waits for the end of a job, retrying indefinitely while the cluster is unreachable.
async fn ended(client: &Client, job: &str, observer: &ProgressObserver) -> Result<api::JobStatus, client::Error> {
    let mut statuses = client.watch(job);
    let mut lost_at = None;
    let mut is_outage_reported = false;
    loop {
        let received = statuses.receive().await;
        if let Ok(status) = &received {
            lock(&observer.functions).replace(figures::summed(&status.functions));
        }

        let error = match received {
            Ok(status) if has_ended(&status) => return Ok(status),
            Ok(status) => {
                if is_outage_reported {
                    is_outage_reported = false;
                    observer.note("the cluster is answering again");
                }
                lost_at = None;
                observer.so_far("", &BTreeMap::new(), Some(&progress(&status)));
                continue;
            }
            Err(error) => error,
        };

        if matches!(
            error.code(),
            Code::NotFound | Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument
        ) {
            return Err(error.into());
        }

        let outage = lost_at.get_or_insert_with(Instant::now).elapsed();
        if outage >= OUTAGE && !is_outage_reported {
            is_outage_reported = true;
            observer.note(&format!("the cluster does not answer; waiting for it, as job {job} keeps running there"));
        }

        sleep(PAUSE).await;
        statuses = client.watch(job);
    }
}

fn has_ended(status: &api::JobStatus) -> bool {
    status.state() >= api::JobState::Completed
}

fn progress(status: &api::JobStatus) -> String {
    let mut text = match &status.pass {
        Some(pass) => pass.label.clone(),
        None => state(status),
    };
    for (name, tasks) in [("map", status.maps), ("reduce", status.reduces)] {
        if let Some(tasks) = tasks
            && tasks.total > 0
        {
            text += &format!(", {name} {}/{}", tasks.done, tasks.total);
        }
    }
    if let Some(left) = remaining_text(status) {
        text += &format!("; left: {left}");
    }
    for (name, count) in status.all_counters() {
        if !counters::is_internal(&name) {
            text += &format!(", {name} {count}");
        }
    }
    if let Some(reason) = status.notices.first() {
        text += &format!("; waiting: {reason}");
    }
    text
}

fn report(status: &api::JobStatus, failure: Option<api::LogLine>) -> Value {
    let error = status.error.as_ref().map(|error| {
        let reason = error.reason().as_str_name().trim_start_matches("REASON_").to_lowercase();
        let code = Failure::from(client::Error::of_job(status.clone())).code();
        let exception = failure.as_ref().map(|failure| &failure.data);
        let line = failure.as_ref().map(|failure| &failure.line);
        let (problem, next_step) = message::of_job_error(error);
        json!({
            "kind": reason, "code": code, "message": error.message, "next_step": error.next_step,
            "exception": exception, "where": line, "place": problem.place(), "worded": [problem, next_step],
        })
    });
    let step = |step: &api::StepStatus| json!({"name": step.name, "records": step.records, "note": step.note});
    let key = |key: &api::HeavyKey| json!({"key": String::from_utf8_lossy(&key.key), "values": key.values});
    let steps: Vec<_> = status.steps.iter().map(step).collect();
    let heaviest: Vec<_> = status.heaviest.iter().map(key).collect();

    let spec = status.spec.clone().unwrap_or_default();
    json!({
        "job": status.id, "error": error, "counters": status.all_counters(), "bad_records": status.bad_records,
        "steps": steps, "heaviest": heaviest, "bad_list": submit::bad_records(status), "output": spec.output,
        "arguments": spec.app.unwrap_or_default().arguments, "records": status.output_records,
    })
}

/// Forwards each line of a job's logs exactly once, even if the logs are read repeatedly.
struct Logs<'l> {
    job: &'l str,
    observer: &'l ProgressObserver,
    /// For each attempt, the number of its log lines that were already forwarded.
    forwarded_lines: BTreeMap<String, usize>,
    /// Notes and warnings that were already forwarded. Many tasks emit identical ones.
    forwarded_notes: BTreeSet<String>,
    notes: usize,
    printed: usize,
    /// The number of failures of each task. `failure` holds the highest count, with the failure that reached it.
    failures: BTreeMap<String, usize>,
    failure: Option<(usize, api::LogLine)>,
}

impl<'l> Logs<'l> {
    fn new(job: &'l str, observer: &'l ProgressObserver) -> Self {
        Self {
            job,
            observer,
            forwarded_lines: BTreeMap::new(),
            forwarded_notes: BTreeSet::new(),
            notes: 0,
            printed: 0,
            failures: BTreeMap::new(),
            failure: None,
        }
    }

    async fn follow(&mut self, client: &Client) -> Result<(), Status> {
        let follow = true;
        self.read(client, follow).await
    }

    async fn read_remaining(&mut self, client: &Client) -> Result<(), Status> {
        let follow = false;
        self.read(client, follow).await
    }

    async fn read(&mut self, client: &Client, follow: bool) -> Result<(), Status> {
        let request = api::LogsRequest { job: self.job.into(), follow, ..Default::default() };
        let mut lines = JobsClient::new(client.clone()).logs(request).await?.into_inner();
        let mut counts = BTreeMap::<String, usize>::new();
        while let Some(line) = lines.message().await? {
            let count = counts.entry(line.attempt.clone()).or_default();
            *count += 1;
            let forwarded_lines = self.forwarded_lines.entry(line.attempt.clone()).or_default();
            if *count > *forwarded_lines {
                *forwarded_lines = *count;
                self.forward(line);
            }
        }
        Ok(())
    }

    fn forward(&mut self, line: api::LogLine) {
        let observer = self.observer;
        let job = self.job;
        let count_line = |count: &mut usize, limit: usize, noun: &str| {
            *count += 1;
            if *count == limit + 1 {
                observer.note(&format!("the job's logs have more {noun}; see gristmill job logs {job}"));
            }
            *count <= limit
        };

        match line.kind() {
            Kind::Printed => {
                let is_within_limit = count_line(&mut self.printed, MAX_PRINTED, "lines");
                if is_within_limit {
                    observer.log(&line.task, &line.line);
                }
            }
            Kind::Note if !line.data.is_empty() => {
                let is_new = self.forwarded_notes.insert(line.data.clone());
                if is_new {
                    observer.warning("", &line.data);
                }
            }
            Kind::Note if self.notes <= MAX_NOTES => {
                let is_new = self.forwarded_notes.insert(line.line.clone());
                if !is_new {
                    return;
                }

                let is_within_limit = count_line(&mut self.notes, MAX_NOTES, "notes");
                if is_within_limit {
                    observer.advise(&message::read(&line.line, &line.fields).without_prefix(NOTE));
                }
            }
            Kind::Failure => {
                let count = self.failures.entry(line.task.clone()).or_default();
                *count += 1;
                if self.failure.as_ref().is_none_or(|(highest, _)| *count > *highest) {
                    self.failure = Some((*count, line));
                }
            }
            _ => {}
        }
    }
}
