//! Invariant 25, continued: Each log belongs to a job, and each line names its attempt. An attempt's log has an error
//! if and only if the attempt failed. No line contains the value of a secret.

use std::collections::BTreeSet;

use gristmill_cluster::control::commit;
use gristmill_proto::internal::v1::{LogFile, failure};
use gristmill_proto::v1::{LogLine, log_line};
use prost::Message as _;

use super::same;
use crate::apps::script::KEY;
use crate::causes::Cause;
use crate::cluster::CLUSTER;
use crate::invariants::{FinishedRun, names, objects};
use crate::timeline::{Attempt, Timeline};

pub(super) fn check(run: &FinishedRun<'_>, timeline: &Timeline) -> Result<(), String> {
    let names = names(run.store());
    let has_job = |name: &&String| job_of_log(name).is_none_or(|job| names.contains(&commit::history(CLUSTER, job)));
    if run.users.ledger().has_rested {
        same!(names.iter().find(|name| !has_job(name)), None);
    }

    let jobs: BTreeSet<u64> = timeline.attempts.values().map(Attempt::submitted_job).collect();
    for job in jobs {
        let files = objects(run.store(), &commit::logs(CLUSTER, job)).into_values();
        let logs = files.map(|bytes| LogFile::decode(&bytes[..]).unwrap_or_default());
        let lines: Vec<LogLine> = logs.flat_map(|log| log.lines).collect();

        for attempt in timeline.attempts.values().filter(|attempt| attempt.submitted_job() == job) {
            let name = attempt.name();
            let attempt_lines: Vec<_> = lines.iter().filter(|line| line.attempt == name).collect();
            let may_lack = run.cluster.causes.touch(&[Cause::Store], attempt.assigned, attempt.reported);
            agree(attempt, &attempt_lines, may_lack).map_err(|why| format!("the log of {attempt} is wrong: {why}"))?;
        }
    }
    Ok(())
}

/// The number of the job whose log is stored under this object name, if the object is a log.
fn job_of_log(name: &str) -> Option<u64> {
    let (_, below) = name.split_once("/logs/")?;
    let (job, _) = below.split_once('/')?;
    job.parse().ok()
}

fn agree(attempt: &Attempt, lines: &[&LogLine], may_lack: bool) -> Result<(), String> {
    let is_named = |line: &&&LogLine| line.task == attempt.task_name() && !line.worker.is_empty() && line.time_ms > 0;
    same!(lines.iter().find(|line| !is_named(line)), None);
    same!(lines.iter().find(|line| line.line.contains(KEY.1)), None);
    let error = lines.iter().find(|line| line.kind() == log_line::Kind::Failure).map(|line| &line.line);
    match attempt.failure().filter(|failure| failure.cause() != failure::Cause::Returned) {
        Some(failure) => same!(error.map_or(may_lack, |line| line.contains(&failure.message)), true),
        // The attempt reported no failure. Its log may contain one only if the attempt was stopped before it could
        // report it, and the stop itself must not be logged as a failure.
        None => same!(error.filter(|line| attempt.end.is_some() || line.contains("stopped")), None),
    }
    Ok(())
}
