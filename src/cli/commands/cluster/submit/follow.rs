//! Follows a cluster's job to its end, and prints its progress and its result.

use std::io::{self, IsTerminal as _};

use gristmill_engine::output::commit::BAD_RECORDS;
use gristmill_engine::output::table::bad_records_of;
use gristmill_engine::sizes::counted;
use gristmill_proto::v1 as api;
use gristmill_server::trace::report::{app, state, step_result};
use serde_json::json;
use tokio::signal::unix::Signal;

use super::{Reporting, notes};
use crate::cli::client::{Client, block_on, interrupts};
use crate::cli::flags::ShowProgress;
use crate::cli::output::bars::Bars;
use crate::cli::output::report::counters_line;
use crate::cli::output::{Failure, say, stdout};
use crate::client::ErrorKind;

/// Follows a job to its end, and fails if the job fails. Prints every update.
pub(crate) fn watch(program: &str, channel: &Client, job: &str) -> Result<(), Failure> {
    // Fetch the status first, to report an unreachable cluster at once and to expand a short id. Other errors are left
    // to `follow`, which retries.
    let job = match block_on(async { Ok(channel.status(job).await) })? {
        Err(e) if e.kind() == ErrorKind::Unreachable => return Err(e.into()),
        found => found.map_or_else(|_| job.into(), |status| status.id),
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
    let done = completed(program, channel, job, reporting, interrupts)?;
    if reporting.talks || reporting.json {
        for note in notes::read(program, channel.clone(), job)?.iter() {
            reporting.note(note);
        }
        report(&done, reporting)?;
    }

    if done.next.is_empty() {
        return Ok(());
    }

    reporting.tell(&format!("continuing with job {}", done.next));
    follow(program, channel, &done.next, reporting, interrupts)
}

/// Prints the result of a completed job. The JSON fields have the same meaning as in `run --json`.
fn report(done: &api::JobStatus, reporting: &mut Reporting) -> Result<(), Failure> {
    for step in &done.steps {
        if !step.note.is_empty() {
            reporting.note(&step.note);
        }
        if done.steps.len() > 1 {
            reporting.tell(&format!("step {}: {}", step.name, step_result(step)));
        }
    }

    let output = done.spec.as_ref().map_or("", |spec| &spec.output);
    let counters = done.all_counters();
    reporting.tell(&format!("wrote {} to {output}", counted(done.output_records, "record")));
    if done.bad_records > 0 {
        let bad = counted(done.bad_records, "bad record");
        let list = bad_records(done);
        reporting.tell(&format!("skipped {bad}: see {output}/{list}"));
    }

    if !counters.is_empty() {
        reporting.tell(&counters_line(&counters));
    }

    let step =
        |s: &api::StepStatus| json!({"name": s.name, "rounds": s.rounds, "records": s.records, "bytes": s.bytes});
    let seconds = done.ended_ms.saturating_sub(done.submitted_ms) as f64 / 1e3;
    let json = json!({
        "job": done.id, "app": app(done), "output": output, "output_records": done.output_records,
        "output_bytes": done.output_bytes, "counters": counters, "bad_records": done.bad_records, "seconds": seconds,
        "notes": std::mem::take(&mut reporting.notes), "steps": Vec::from_iter(done.steps.iter().map(step)),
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
    let bars = (io::stderr().is_terminal() && reporting.progress != ShowProgress::Never).then(Bars::new);
    let ended = async {
        let mut watch = channel.watch(job);
        let mut last = None;
        while let Some(now) = watch.next().await? {
            match &bars {
                Some(bars) => bars.show(&state(&now), &now),
                None => show(program, &now, last.as_ref(), reporting),
            }
            last = Some(now);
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
fn show(program: &str, now: &api::JobStatus, last: Option<&api::JobStatus>, reporting: &Reporting) {
    let counts = |counts: Option<&api::TaskCounts>| counts.map_or((0, 0), |c| (c.done, c.total));
    let (maps, all_maps) = counts(now.maps.as_ref());
    let (parts, all_parts) = counts(now.reduces.as_ref());
    let line = format!("{program}: {:<10} map {maps}/{all_maps}, reduce {parts}/{all_parts}", state(now));
    let shows = reporting.progress != ShowProgress::Never;
    if let Some(pass) = now.pass.as_ref().filter(|_| shows && last.is_none_or(|last| last.pass != now.pass)) {
        say(&format!("{program}: {}: job {}", pass.label, pass.job));
    }

    let is_new_state = now.steps.is_empty() && last.is_none_or(|last| last.state != now.state);
    if reporting.progress == ShowProgress::Always || (shows && is_new_state) {
        say(&line);
    }

    // Print why the job waits, if the reason has changed.
    if let Some(waits) = now.notices.first().filter(|waits| last.and_then(|last| last.notices.first()) != Some(*waits))
    {
        reporting.tell(&format!("waiting: {waits}"));
    }
}

/// The file of a job's output that lists its bad records.
pub(crate) fn bad_records(job: &api::JobStatus) -> String {
    let appends = job.spec.as_ref().is_some_and(gristmill_cluster::control::spec::appends);
    if appends { bad_records_of(&job.id) } else { BAD_RECORDS.into() }
}
