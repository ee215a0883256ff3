//! Names of a job's objects in the store, and the list of objects to publish once a job is committing.
//!
//! Each attempt writes its own objects, which no other attempt writes or changes. Object names contain the cluster, the
//! job and the attempt, so the replicated state alone determines which objects make up a job's output. The objects are
//! deleted when the job ends, so a deposed leader that tries to publish them later finds nothing to copy.

use std::collections::BTreeMap;

use gristmill_engine::output::commit::part_name;
use gristmill_engine::stats::counters;
use gristmill_proto::v1::Compression;

use super::ids::{AttemptId, Digest, job_name, job_of_name};
use super::job::{Job, JobState};
use crate::publish::ENDED;

/// Folder in the store for everything that is not an output.
pub const ROOT: &str = ".gristmill";

/// Maximum number of dataset parts that a worker keeps after writing them, and that the leader remembers for it. The
/// worker keeps a file open for each part.
pub(crate) const MAX_OWN_PARTS: usize = 256;

/// Folder of all scratch objects of a job's attempts; deleted at the job's end.
pub fn scratch(cluster: u64, job: u64) -> String {
    format!("{}{}/", scratch_root(cluster), job_name(cluster, job))
}

/// Folder that contains the scratch folders of all jobs.
pub fn scratch_root(cluster: u64) -> String {
    format!("{ROOT}/{cluster:016x}/")
}

/// The two name prefixes of scratch objects. Jobs write under the first. A store that supports renaming moves objects
/// under the second before deleting them. No other objects have these prefixes. A delayed rename can add objects under
/// the second prefix even after it has been emptied.
pub(crate) fn all_scratch(cluster: u64) -> [String; 2] {
    let root = scratch_root(cluster);
    [format!("{root}{cluster:016x}-"), format!("{root}{ENDED}/")]
}

/// The job whose scratch folder holds the object `name`, if any.
pub fn job_of(cluster: u64, name: &str) -> Option<u64> {
    let below_root = name.strip_prefix(&scratch_root(cluster))?;
    let below_ended = below_root.strip_prefix(ENDED).and_then(|rest| rest.strip_prefix('/'));
    let (job_folder, _) = below_ended.unwrap_or(below_root).split_once('/')?;
    job_of_name(cluster, job_folder)
}

/// Name of the app file with this digest. All clusters on the same store share it. It is deleted only when no pushed
/// version and no unfinished job needs it.
pub fn app_file(digest: &[u8]) -> String {
    format!("{ROOT}/apps/files/{}", hex::encode(digest))
}

/// Folder of the versions of a pushed app, or of all apps if `app` is empty. All clusters on the same store share it.
pub fn app_versions(app: &str) -> String {
    let root = format!("{ROOT}/apps/named/");
    if app.is_empty() { root } else { format!("{root}{app}/") }
}

/// Name of a job's plan.
pub fn plan(cluster: u64, job: u64, plan: &Digest) -> String {
    format!("{}plan-{:032x}", scratch(cluster, job), u128::from_be_bytes(*plan))
}

/// Name of the stored listing of one input of a job with steps.
pub(crate) fn inputs(cluster: u64, job: u64, input: usize) -> String {
    format!("{}inputs-{input}", scratch(cluster, job))
}

/// Name of the object in which an appending job saves the state of its target table at the start of the job.
pub(crate) fn table_at_start(cluster: u64, job: u64) -> String {
    format!("{}begun", scratch(cluster, job))
}

/// Name of the object in which a failed job with steps saves its progress, so that a retry can resume. The scratch
/// folder of such a job is kept for a while.
pub(crate) fn resumable(cluster: u64, job: u64) -> String {
    format!("{}resumable", scratch(cluster, job))
}

/// Folder of the datasets of a job with steps, after `restarts` restarts.
pub fn datasets(cluster: u64, job: u64, restarts: u32) -> String {
    format!("{}datasets/{restarts}", scratch(cluster, job))
}

/// Folder in which the passes of a job with steps leave their bad records, for the last pass to publish.
pub(crate) fn bad_records_of_passes(cluster: u64, parent: &Job) -> String {
    let restarts = parent.passes.as_ref().map_or(0, |passes| passes.restarts);
    format!("{}/_bad/", datasets(cluster, parent.id, restarts))
}

/// The name under which a pass publishes a part; `None` unless the pass's `output` is a dataset in the scratch folder
/// of the job `parent`.
pub(crate) fn dataset_part(cluster: u64, parent: u64, output: &str, part: u32) -> Option<String> {
    if !output.starts_with(&scratch(cluster, parent)) {
        return None;
    }
    let compression = None;
    Some(format!("{output}/{}", part_name(part as usize, compression)))
}

/// Name of the object with the key boundaries that a survey found.
pub fn survey(cluster: u64, job: u64, attempt: AttemptId) -> String {
    format!("{}survey.{}-{}", scratch(cluster, job), attempt.term, attempt.counter)
}

/// Name of the object with a map task's segments, if they are uploaded to the store.
pub fn segments(cluster: u64, job: u64, map: u32, attempt: AttemptId) -> String {
    format!("{}map-{map:05}.{}-{}", scratch(cluster, job), attempt.term, attempt.counter)
}

/// Name of the object with the bad records that a map task skipped.
pub(crate) fn bad_records(cluster: u64, job: u64, map: u32, attempt: AttemptId) -> String {
    format!("{}.bad", segments(cluster, job, map, attempt))
}

/// Names of the bad-record objects of all finished maps of a job, in map order.
pub(crate) fn all_bad_records(cluster: u64, job: &Job) -> Vec<String> {
    let mut names = Vec::new();
    for (map, task) in (0..).zip(&job.maps) {
        let Some(result) = &task.result else { continue };
        if result.done.bad_records > 0 {
            names.push(bad_records(cluster, job.id, map, result.attempt));
        }
    }
    names
}

/// Scratch object to which an attempt writes this part, before it is published.
pub fn part(cluster: u64, job: u64, part: u32, attempt: AttemptId) -> String {
    format!("{}part-{part:05}.{}-{}", scratch(cluster, job), attempt.term, attempt.counter)
}

/// Scratch folder of the app's extra files, which every attempt writes with the same content.
pub(crate) fn extras(cluster: u64, job: u64) -> String {
    format!("{}extras/", scratch(cluster, job))
}

/// Scratch folder of the side files of all attempts. It lies within [`extras`], so that one listing finds both.
pub(crate) fn all_side_files(cluster: u64, job: u64) -> String {
    format!("{}_side-files/", extras(cluster, job))
}

/// Scratch folder of one attempt's side files.
pub(crate) fn side_files(cluster: u64, job: u64, attempt: AttemptId) -> String {
    format!("{}{}-{}/", all_side_files(cluster, job), attempt.term, attempt.counter)
}

/// Folder of the logs of a job's tasks. Kept after the job's end.
pub fn logs(cluster: u64, job: u64) -> String {
    format!("{ROOT}/{cluster:016x}/logs/{job}/")
}

/// Name prefix of a task's log objects, relative to the `logs` folder. `task` is a display name such as "map 12".
pub(crate) fn log_of(task: &str) -> String {
    let (stage, partition) = task.split_once(' ').unwrap_or((task, "0"));
    format!("{stage}-{partition:0>5}.")
}

/// Name of one piece of an attempt's log.
pub(crate) fn log(cluster: u64, job: u64, task: &str, attempt: AttemptId, piece: u32) -> String {
    let AttemptId { term, counter } = attempt;
    format!("{}{}{term}-{counter}/{piece:05}", logs(cluster, job), log_of(task))
}

/// Name of the object with the last log lines of a worker's pod. Stored with the job's logs.
pub(crate) fn log_of_pod(cluster: u64, job: u64, uid: &str) -> String {
    format!("{}pod-{uid}", logs(cluster, job))
}

/// Folder of the audit events that were moved to the store. Each file is named after its last event, and never deleted.
pub(crate) fn audit(cluster: u64) -> String {
    format!("{ROOT}/{cluster:016x}/audit/")
}

/// Folder of the histories of ended jobs. They are deleted after the masters' retention period.
pub(crate) fn histories(cluster: u64) -> String {
    format!("{ROOT}/{cluster:016x}/history/")
}

/// Name of an ended job's history.
pub fn history(cluster: u64, job: u64) -> String {
    format!("{}{job}", histories(cluster))
}

/// Digest of the file with a map's segments in the store.
fn file_digest(result: &super::task::Result) -> Digest {
    Digest::try_from(&result.done.file_digest[..]).unwrap_or(result.digest)
}

/// The output of a committing job, ready to publish. Publishing it is idempotent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publication {
    pub job: u64,
    /// The job id to record in the manifest: the parent's id if `job` is a pass, otherwise `job`.
    pub owner: u64,
    pub output: String,
    /// Whether to replace an existing output of that name.
    pub overwrite: bool,
    pub app: String,
    /// The app's counters, in two's complement.
    pub counters: BTreeMap<String, u64>,
    /// Compression of the parts.
    pub compress: Compression,
    /// Whether the objects are map segments (`--phase map`) instead of parts. Segments are published with a manifest.
    pub segments: bool,
    /// The parts in order, or one object of segments for each map.
    pub objects: Vec<Object>,
    /// Objects with the skipped bad records, in order, and the number of these records.
    pub bad: (Vec<String>, u64),
    /// The accepted attempt of each map and reduce task. Their side files are part of the output.
    pub attempts: Vec<AttemptId>,
}

/// One object of an output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// Name of the source object.
    pub from: String,
    /// Digest of the content.
    pub digest: Digest,
    /// Size in bytes.
    pub length: u64,
    /// Number of records.
    pub records: u64,
    /// Size of the records before compression, in bytes.
    pub bytes: u64,
    /// CRC-32C of the records before compression.
    pub crc32c: u32,
}

impl Publication {
    /// The publication of a committing job; `None` in other states.
    pub fn of(cluster: u64, job: &Job) -> Option<Self> {
        if job.state != JobState::Committing {
            return None;
        }

        let segments = job.phase() == gristmill_proto::v1::Phase::Map;
        // Skip the parts of a stream that the reader has already read, but keep the last of them. A publication needs
        // at least one source object, because a delayed publisher stops only when it finds a source missing.
        let skipped = job.parts_read.saturating_sub(1) as usize;
        let tasks = (0..).zip(job.last_tasks()).skip(skipped);
        let object_name = if segments { self::segments } else { part };
        let object = |(partition, result): (u32, &super::task::Result)| Object {
            from: object_name(cluster, job.id, partition, result.attempt),
            digest: if segments { file_digest(result) } else { result.digest },
            length: result.done.length,
            records: result.done.output_records,
            bytes: if segments { result.done.length } else { result.done.output_bytes },
            crc32c: result.done.crc32c,
        };

        let results = tasks.filter_map(|(partition, task)| Some((partition, task.result.as_deref()?)));
        let all_tasks = job.maps.iter().chain(&job.reduces);
        Some(Self {
            job: job.id,
            owner: job.parent().unwrap_or(job.id),
            output: super::spec::output(&job.spec).to_string(),
            overwrite: job.spec.overwrite,
            app: job.spec.app.as_ref().map(|app| app.name.clone()).unwrap_or_default(),
            counters: counters::to_bits(job.counted().all_counters()),
            compress: job.spec.compress(),
            segments,
            objects: results.map(object).collect(),
            bad: (all_bad_records(cluster, job), job.bad_records),
            attempts: all_tasks.filter_map(|task| Some(task.result.as_ref()?.attempt)).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_is_read_from_object_name() {
        let name = plan(7, 31, &Digest::default());
        let ended = name.replacen(&scratch_root(7), &format!("{}{ENDED}/", scratch_root(7)), 1);
        for name in [&name, &ended] {
            assert_eq!(job_of(7, name), Some(31), "{name}");
            assert_eq!(job_of(8, name), None, "the object belongs to cluster 7");
            assert!(all_scratch(7).iter().any(|root| name.starts_with(root)), "{name} must be swept");
        }
        assert_eq!(job_of(7, &history(7, 31)), None);
    }
}
