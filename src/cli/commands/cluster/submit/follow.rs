//! Follows a cluster's job to its end, and prints its progress and its result.

use std::io::{self, IsTerminal as _};

use gristmill_engine::output::commit::BAD_RECORDS;
use gristmill_engine::output::table::bad_records_of;
use gristmill_engine::sizes::counted;
use gristmill_proto::v1 as api;
use gristmill_server::trace::records::{result_records, step_results};
use gristmill_server::trace::report::{app, state};
use serde_json::json;
use tokio::signal::unix::Signal;

use super::{Reporting, notes};
use crate::cli::client::{Client, block_on, interrupts};
use crate::cli::flags::ShowProgress;
use crate::cli::output::bars::Bars;
use crate::cli::output::report::{counters_line, shown_counters};
use crate::cli::output::{Failure, say, stdout};
use crate::client::ErrorKind;

/// Follows a job to its end, and fails if the job fails. Prints every update.
pub(crate) fn watch(program: &str, channel: &Client, job: &str) -> Result<(), Failure> {
    // Fetch the status first, to report an unreachable cluster at once and to expand a short id. Other errors are left
    // to `follow`, which retries.
    let job = match block_on(async { Ok(channel.status(job).await) })? {
        Err(e) if e.kind() == ErrorKind::Unreachable => return Err(e.into()),
        Err(_) => job.into(),
        Ok(status) => status.id,
    };
    let mut reporting = Reporting::WATCH;
    follow(program, channel, &job, &mut reporting, &mut interrupts()?)
}

/// Like [`watch`], for a cluster that is known to be reachable. Also follows the later jobs of a `--then` sequence.
pub(super) fn follow(
    program: &str,
    channel: &Client,
    job: &str,
    reporting: &mut Reporting,
    interrupts: &mut Signal,
) -> Result<(), Failure> {
    let status = completed(program, channel, job, reporting, interrupts)?;
    if reporting.is_verbose || reporting.json {
        let may_read_logs = status.withheld.is_empty();
        let notes =
            if may_read_logs { notes::read(program, channel.clone(), job)? } else { vec![status.withheld.clone()] };
        for note in &notes {
            reporting.note(note);
        }
        report(&status, reporting)?;
    }

    if status.next.is_empty() {
        return Ok(());
    }

    reporting.log(&format!("continuing with job {}", status.next));
    follow(program, channel, &status.next, reporting, interrupts)
}

/// Prints the result of a completed job. The JSON fields have the same meaning as in `run --json`.
fn report(status: &api::JobStatus, reporting: &mut Reporting) -> Result<(), Failure> {
    for (step, result) in status.steps.iter().zip(step_results(status)) {
        if !step.note.is_empty() {
            reporting.note(&step.note);
        }
        if status.steps.len() > 1 {
            reporting.log(&format!("step {}: {result}", step.name));
        }
    }

    let output = status.spec.as_ref().map_or("", |spec| &spec.output);
    let counters = shown_counters(status);
    let written = result_records(status).map_or("its result".into(), |records| counted(records, "record"));
    let place = if output.is_empty() { String::new() } else { format!(" to {output}") };
    reporting.log(&format!("wrote {written}{place}"));
    if status.bad_records > 0 {
        let bad = counted(status.bad_records, "bad record");
        let advice = if output.is_empty() { String::new() } else { format!(": see {output}/{}", bad_records(status)) };
        reporting.log(&format!("skipped {bad}{advice}"));
    }

    if !counters.is_empty() {
        reporting.log(&counters_line(&counters));
    }

    let mut steps = Vec::new();
    for step in &status.steps {
        steps.push(json!({"name": step.name, "rounds": step.rounds, "records": step.records, "bytes": step.bytes}));
    }

    let seconds = status.ended_ms.saturating_sub(status.submitted_ms) as f64 / 1e3;
    let notes = std::mem::take(&mut reporting.notes);
    let json = json!({
        "job": status.id, "app": app(status), "output": output, "output_records": status.output_records,
        "output_bytes": status.output_bytes, "counters": counters, "bad_records": status.bad_records,
        "seconds": seconds, "notes": notes, "steps": steps,
    });
    if reporting.json { stdout::print(format!("{json}\n")) } else { Ok(()) }
}

/// Waits for the end of a job, and fails unless it has completed. Ctrl-C ends the command, not the job.
fn completed(
    program: &str,
    channel: &Client,
    job: &str,
    reporting: &Reporting,
    interrupts: &mut Signal,
) -> Result<api::JobStatus, Failure> {
    let has_bars = io::stderr().is_terminal() && reporting.progress != ShowProgress::Never;
    let bars = if has_bars { Some(Bars::new()) } else { None };
    let ended = async {
        let mut watch = channel.watch(job);
        let mut last = None;
        while let Some(status) = watch.next().await? {
            match &bars {
                Some(bars) => bars.show(&state(&status), &status),
                None => show(program, &status, last.as_ref(), reporting),
            }
            last = Some(status);
        }
        Ok(watch.wait().await?)
    };

    block_on(async {
        tokio::select! {
            ended = ended => ended,
            _ = interrupts.recv() => Err(Failure::Detached(format!(
                "job {job} keeps running: follow it with `{program} job watch {job}`, or end it with \
                 `{program} job cancel {job}`"
            ))),
        }
    })
}

/// Prints progress lines for a change in the job's status, depending on `reporting`.
fn show(program: &str, status: &api::JobStatus, last: Option<&api::JobStatus>, reporting: &Reporting) {
    let counts = |counts: Option<&api::TaskCounts>| counts.map_or((0, 0), |tasks| (tasks.done, tasks.total));
    let (maps, all_maps) = counts(status.maps.as_ref());
    let (parts, all_parts) = counts(status.reduces.as_ref());
    let line = format!("{program}: {:<10} map {maps}/{all_maps}, reduce {parts}/{all_parts}", state(status));
    let shows_progress = reporting.progress != ShowProgress::Never;

    let is_new_pass = last.is_none_or(|last| last.pass != status.pass);
    if shows_progress
        && is_new_pass
        && let Some(pass) = &status.pass
    {
        say(&format!("{program}: {}: job {}", pass.label, pass.job));
    }

    let is_new_state = status.steps.is_empty() && last.is_none_or(|last| last.state != status.state);
    if reporting.progress == ShowProgress::Always || (shows_progress && is_new_state) {
        say(&line);
    }

    // Print why the job waits, if the reason has changed.
    let last_reason = last.and_then(|last| last.notices.first());
    if let Some(reason) = status.notices.first()
        && last_reason != Some(reason)
    {
        reporting.log(&format!("waiting: {reason}"));
    }
}

/// The file of a job's output that lists its bad records.
pub(crate) fn bad_records(job: &api::JobStatus) -> String {
    let appends = job.spec.as_ref().is_some_and(gristmill_cluster::control::spec::appends);
    if appends { bad_records_of(&job.id) } else { BAD_RECORDS.into() }
}
