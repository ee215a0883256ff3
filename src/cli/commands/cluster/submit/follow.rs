//! Follows a cluster's job to its end, and prints its progress and its result.

use std::io::{self, IsTerminal as _};

use gristmill_engine::sizes::{counted, grouped};
use gristmill_proto::v1 as api;
use gristmill_proto::v1::jobs_client::JobsClient;
use gristmill_raft::net::Error;
use gristmill_server::net::grpc_status;
use gristmill_server::trace::report::{state, step_result};
use tokio::signal::unix::Signal;

use super::notes;
use crate::cli::client::{Client, WITHIN, block_on, deadline, interrupts};
use crate::cli::output::bars::Bars;
use crate::cli::output::{Failure, say};

/// Attempts in a row to reconnect while a job is followed.
const RECONNECTS: u32 = 60;

/// Errors that a retry cannot fix.
const FATAL: [tonic::Code; 3] = [tonic::Code::NotFound, tonic::Code::PermissionDenied, tonic::Code::Unauthenticated];

/// Which changes of a job are printed where there is no terminal. Reasons why it waits always are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Detail {
    States,
    Updates,
}

/// Follows a job to its end, and fails if the job fails. With `tell`, prints every update, not only new states.
pub(crate) fn watch(program: &str, channel: Client, job: &str, tell: bool) -> Result<(), Failure> {
    // Reports a missing cluster at once, and turns a short id into the whole one. `follow` retries after other errors.
    let mut client = JobsClient::new(channel.clone());
    let asked = client.get(grpc_status::request(api::GetJobRequest { job: job.into() }, WITHIN));
    let job = match block_on(async { Ok(grpc_status::within(deadline(WITHIN)?, asked).await) })? {
        Err(e @ Error::NotSent(_)) => return Err(Failure::Cluster(e.to_string())),
        found => found.map_or_else(|_| job.into(), |status| status.id),
    };
    follow(program, &channel, &job, if tell { Detail::Updates } else { Detail::States }, &mut interrupts()?)
}

/// Like [`watch`], for a cluster that has answered before. Also follows the jobs after it in a sequence.
pub(super) fn follow(
    program: &str,
    channel: &Client,
    job: &str,
    detail: Detail,
    interrupts: &mut Signal,
) -> Result<(), Failure> {
    let done = completed(program, channel, job, detail, interrupts)?;
    for step in &done.steps {
        let result = (done.steps.len() > 1).then(|| format!("step {}: {}", step.name, step_result(step)));
        let note = (!step.note.is_empty()).then(|| step.note.clone());
        note.into_iter().chain(result).for_each(|line| say(&format!("{program}: {line}")));
    }
    let output = done.spec.map(|spec| spec.output).unwrap_or_default();
    say(&format!("{program}: wrote {} to {output}", counted(done.output_records, "record")));
    let counters: Vec<String> = done.counters.iter().map(|(name, n)| format!("{name} {}", grouped(*n))).collect();
    if !counters.is_empty() {
        say(&format!("{program}: {}", counters.join(", ")));
    }
    if done.next.is_empty() {
        return Ok(());
    }
    say(&format!("{program}: continuing with job {}", done.next));
    follow(program, channel, &done.next, detail, interrupts)
}

/// Waits for the end of a job, and fails unless it has completed. Ctrl-C ends the command, not the job.
fn completed(
    program: &str,
    channel: &Client,
    job: &str,
    detail: Detail,
    interrupts: &mut Signal,
) -> Result<api::JobStatus, Failure> {
    let bars = io::stderr().is_terminal().then(Bars::new);
    let ended = async {
        let mut client = JobsClient::new(channel.clone());
        let (mut last, mut lost) = (None, 0);
        loop {
            let request = api::WatchJobRequest { job: job.to_string() };
            let mut failed = match client.watch(request).await {
                Ok(answers) => {
                    let mut answers = answers.into_inner();
                    loop {
                        match answers.message().await {
                            Ok(Some(now)) => {
                                lost = 0;
                                match &bars {
                                    Some(bars) => bars.show(&state(&now), &now),
                                    None => show(program, &now, last.as_ref(), detail),
                                }
                                if now.state() >= api::JobState::Completed {
                                    return Ok(now);
                                }
                                last = Some(now);
                            }
                            Ok(None) => break None,
                            Err(status) => break Some(status),
                        }
                    }
                }
                Err(status) => Some(status),
            };
            lost += 1;
            let fatal = failed.as_ref().is_some_and(|status| FATAL.contains(&status.code()));
            if fatal || lost > RECONNECTS {
                let why =
                    failed.take().map_or_else(|| "the connection was closed".to_string(), |s| s.message().to_string());
                return Err(Failure::Cluster(why));
            }
            tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        }
    };
    let ended = block_on(async {
        tokio::select! {
            ended = ended => ended,
            _ = interrupts.recv() => Err(Failure::Detached(format!(
                "job {job} keeps running: follow it with `{program} job watch {job}`, or end it with \
                 `{program} job cancel {job}`"
            ))),
        }
    })?;
    drop(bars);
    match (ended.state(), ended.error.clone()) {
        (api::JobState::Completed, _) => notes::print(program, channel.clone(), job).map(|()| ended),
        (_, Some(error)) => {
            let has_code = ended.spec.and_then(|spec| spec.app).is_some_and(|app| !app.files.is_empty());
            // The masters' advice is part of the replicated state, so it cannot be changed there.
            let next_step = match has_code {
                true => error.next_step.replacen("retry the job", "submit it again (a retry runs the old code)", 1),
                false => error.next_step,
            };
            Err(Failure::Job { message: error.message, next_step })
        }
        (state, None) => {
            let state = state.as_str_name().trim_start_matches("JOB_STATE_").to_lowercase();
            let message = format!("the job ended in state '{state}'");
            Err(Failure::Job { message, next_step: String::new() })
        }
    }
}

/// Prints a line about a change of the job, if it is wanted.
fn show(program: &str, now: &api::JobStatus, last: Option<&api::JobStatus>, detail: Detail) {
    let counts = |counts: Option<&api::TaskCounts>| counts.map_or((0, 0), |c| (c.done, c.total));
    let ((maps, all_maps), (parts, all_parts)) = (counts(now.maps.as_ref()), counts(now.reduces.as_ref()));
    let line = format!("{program}: {:<10} map {maps}/{all_maps}, reduce {parts}/{all_parts}", state(now));
    if let Some(pass) = now.pass.as_ref().filter(|_| last.is_none_or(|last| last.pass != now.pass)) {
        say(&format!("{program}: {}: job {}", pass.label, pass.job));
    }
    if detail == Detail::Updates || (now.steps.is_empty() && last.is_none_or(|last| last.state != now.state)) {
        say(&line);
    }
    // Print why the job waits, if the reason has changed.
    if let Some(waits) = now.notices.first().filter(|waits| last.and_then(|last| last.notices.first()) != Some(*waits))
    {
        say(&format!("{program}: waiting: {waits}"));
    }
}
