//! Names of files on a worker's scratch disk. All files of a job share a prefix, as do all files of an attempt, so
//! that they can be removed together.

use gristmill_proto::internal::v1 as wire;

/// Prefix under which the files of all jobs are stored.
pub(crate) const JOBS: &str = "jobs/";

/// Prefix of fetched inputs, which all jobs share.
pub(crate) const INPUTS: &str = "inputs/";

/// Prefix of app files, which are named by digest and shared by all jobs.
pub(crate) const APPS: &str = "apps/";

/// Scratch folder for the files that user code needs and writes. The caller must empty it before it starts a worker:
/// files of an earlier process are useless, and may belong to another user.
pub const CODE: &str = "code";

/// Prefix of all files of a job.
pub(crate) fn job(job: u64) -> String {
    format!("{JOBS}{job}/")
}

/// Prefix of all files of an attempt.
pub(crate) fn attempt(task: &wire::Task) -> String {
    let stage = match task.stage() {
        wire::Stage::Survey => "survey",
        wire::Stage::Map => "map",
        _ => "reduce",
    };
    let wire::Attempt { term, counter } = task.attempt.unwrap_or_default();
    format!("{}{stage}-{}.{term}-{counter}/", job(task.job), task.partition)
}

/// Prefix of all files of a finished map.
pub(crate) fn map(job: u64, map: u32, attempt: Option<wire::Attempt>) -> String {
    let stage = wire::Stage::Map.into();
    self::attempt(&wire::Task { job, stage, epoch: 0, partition: map, attempt })
}

/// File into which an attempt downloads the journal entries of earlier attempts.
pub(crate) fn journal(task: &wire::Task) -> String {
    format!("{}journal", attempt(task))
}

/// File with the segments of a map attempt, and their index.
pub(crate) fn segments(attempt: &str) -> String {
    format!("{attempt}segments")
}
