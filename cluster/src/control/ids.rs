//! Ids of jobs, tasks and attempts with their display names, and the 16-byte digests that identify contents. The id of
//! a job is a log index.

use gristmill_proto::internal::v1 as wire;
use sha2::{Digest as _, Sha256};

pub use wire::Stage;

/// A 16-byte digest. The control plane uses the first 16 bytes of a SHA-256. Digests that tasks report are opaque to
/// it.
pub type Digest = [u8; 16];

/// Digest of several byte strings. Their lengths are hashed too, so `["ab", "c"]` and `["a", "bc"]` have different
/// digests.
pub(crate) fn digest(pieces: &[&[u8]]) -> Digest {
    let mut hash = Sha256::new();
    for piece in pieces {
        hash.update((piece.len() as u64).to_be_bytes());
        hash.update(piece);
    }
    truncated(hash)
}

pub(crate) fn truncated(hash: Sha256) -> Digest {
    let whole: [u8; 32] = hash.finalize().into();
    let mut digest = Digest::default();
    digest.copy_from_slice(&whole[..16]);
    digest
}

/// An 8-byte digest, never 0, for comparisons where a rare collision is harmless.
pub(crate) fn tag(pieces: &[&[u8]]) -> u64 {
    let mut prefix = [0; 8];
    prefix.copy_from_slice(&digest(pieces)[..8]);
    u64::from_be_bytes(prefix).max(1)
}

/// Id of an attempt at a task. It is never reused, because each term has one leader, which numbers the attempts that it
/// assigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AttemptId {
    /// The leader's term.
    pub term: u64,
    /// Number of the attempt within the term.
    pub counter: u64,
}

impl From<wire::Attempt> for AttemptId {
    fn from(attempt: wire::Attempt) -> Self {
        Self { term: attempt.term, counter: attempt.counter }
    }
}

impl From<AttemptId> for wire::Attempt {
    fn from(attempt: AttemptId) -> Self {
        Self { term: attempt.term, counter: attempt.counter }
    }
}

/// A task of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TaskId {
    pub job: u64,
    pub stage: Stage,
    /// Number of the map task or part; 0 for the survey.
    pub partition: u32,
}

impl TaskId {
    /// Reads a task, its attempt and its epoch from a message; `None` if the message is incomplete.
    pub(crate) fn read(task: &wire::Task) -> Option<(Self, AttemptId, u32)> {
        let stage = Stage::try_from(task.stage).ok().filter(|stage| *stage != Stage::Unspecified)?;
        let attempt = AttemptId::from(task.attempt?);
        Some((Self { job: task.job, stage, partition: task.partition }, attempt, task.epoch))
    }

    /// Encodes the task with an attempt and an epoch.
    pub(crate) fn write(self, attempt: AttemptId, epoch: u32) -> wire::Task {
        let Self { job, stage, partition } = self;
        wire::Task { job, stage: stage.into(), epoch, partition, attempt: Some(attempt.into()) }
    }
}

/// Display id of a job: CLUSTER-JOB, with the cluster in hexadecimal.
pub fn job_name(cluster: u64, job: u64) -> String {
    format!("{cluster:016x}-{job}")
}

/// Parses a job's display id; `None` if it is malformed or from another cluster.
pub fn job_of_name(cluster: u64, name: &str) -> Option<u64> {
    let (_, number) = name.rsplit_once('-')?;
    let job = number.parse().ok()?;
    if job_name(cluster, job) == name { Some(job) } else { None }
}
