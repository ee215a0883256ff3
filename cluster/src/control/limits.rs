//! Limits of the replicated state. `apply` enforces them on every master, so changing one needs a new feature level.

use gristmill_engine::stats::heavy;

/// The highest feature level whose commands this build understands. Raise it when a command is added or its effect
/// changes, but at most once in a release.
pub const LEVEL: u32 = 11;
/// The lowest feature level at which a cluster with nodes of this build runs: that of the previous release.
pub const PREVIOUS_LEVEL: u32 = LEVEL - 1;
/// The lowest feature level at which a job can allow an empty result, and say what to do about deleted and unrecorded
/// inputs of its table.
pub(crate) const ACCIDENTS_LEVEL: u32 = 11;
/// The lowest feature level at which a failed or cancelled job keeps the attempts that were running at its end.
pub const INTERRUPTED_LEVEL: u32 = 11;

// The next four levels are needed to replay the Raft log of an older release with that release's rules.
/// The lowest feature level at which a job remembers that it must keep its build.
pub(crate) const RESTART_LEVEL: u32 = 3;
/// The lowest feature level at which counters have the limits in [`gristmill_engine::stats::counters`].
pub const COUNTERS_LEVEL: u32 = 4;
/// The lowest feature level with reserved workers, and at which the reason for a lost attempt can be corrected.
pub const TEAMS_LEVEL: u32 = 5;
/// The lowest feature level at which a job keeps the figures of its functions, within the limits in
/// [`gristmill_engine::stats::functions`].
pub const FIGURES_LEVEL: u32 = 10;

/// The lowest feature level at which the errors of a job keep their advice and their place as fields.
pub const FIELDS_LEVEL: u32 = 11;
/// From this level on, leaders find workers for remote functions.
pub(crate) const REMOTES_LEVEL: u32 = 11;
/// From this level on, leaders keep mirrors, and mark the outputs of a set.
pub(crate) const MIRRORS_LEVEL: u32 = 11;
/// How long a submission key is remembered, in milliseconds. During this time, a submission with the same key returns
/// the existing job.
pub const KEY_MS: u64 = 24 * 60 * 60 * 1000;
/// Maximum number of submission keys that are remembered.
pub(crate) const KEYS: usize = 2 << 20;
/// Maximum number of unarchived jobs. Passes count towards this limit, but may start even when it is reached.
pub(crate) const JOBS: usize = 20_000;
/// Maximum number of unfinished jobs of one user.
pub const JOBS_OF_A_USER: u32 = 5_000;
/// Maximum number of archived jobs in the state. When it is exceeded, the oldest are dropped.
pub const ARCHIVE: usize = 10_000;
/// Maximum number of live workers.
pub(crate) const WORKERS: usize = 10_000;
/// Maximum number of drained workers that are remembered, so that their pods can be deleted.
pub(crate) const DRAINED: usize = 1_000;
/// Maximum number of pools.
pub(crate) const POOLS: usize = 64;
/// Maximum length of a pool's name, in bytes.
pub(crate) const POOL_NAME_BYTES: usize = 32;
/// Maximum number of workers in a pool.
pub(crate) const POOL_WORKERS: u32 = 10_000;
/// Maximum idle timeout that a pool can set for its workers, in milliseconds.
pub(crate) const POOL_IDLE_MS: u64 = 30 * 24 * 60 * 60 * 1000;
/// Maximum number of remote functions that a poll lists as running on its worker, or as awaited there.
pub(crate) const SERVICES: usize = 64;
/// Maximum number of a job's remote functions.
pub(crate) const REMOTES: usize = 16;
/// Maximum number of capabilities that a worker has or a job requires.
pub const CAPABILITIES: usize = 16;
/// Maximum number of jobs that a drain command lists. The history of each listed job records that the worker is
/// leaving. Jobs with segments on the worker record this even if they are not listed.
pub(crate) const DRAINED_JOBS: usize = 64;
/// Maximum number of slots of a worker.
pub(crate) const SLOTS: u32 = 1_024;
/// Maximum number of apps that a worker offers.
pub(crate) const APPS: usize = 256;
/// Allowed range of `map_task_bytes`, the input size of each map task, in bytes.
pub const MAP_TASK_BYTES: std::ops::RangeInclusive<u64> = 64 << 10..=16 << 30;
/// Maximum number of map tasks of a job.
pub(crate) const MAPS: u32 = 100_000;
/// Maximum number of parts of a job's output.
pub const PARTS: u32 = gristmill_engine::job::MAX_PARTS;
/// Maximum number of counters that a running attempt reports. Below [`COUNTERS_LEVEL`], it also limits the counters of
/// a whole job.
pub const COUNTERS: usize = 120;
/// Maximum length of a counter's name wherever [`COUNTERS`] applies, in bytes.
pub const COUNTER_BYTES: usize = 128;
/// Maximum number of heaviest keys (keys with the most values) that are kept for a job.
pub const HEAVY_KEYS: usize = heavy::KEYS_PER_JOB;
/// Maximum number of heaviest keys that a part reports.
pub(crate) const HEAVY_KEYS_OF_A_PART: usize = heavy::KEYS_PER_PART;
/// Maximum length of a heaviest key, in bytes. Longer keys are truncated.
pub(crate) const HEAVY_KEY_BYTES: usize = heavy::KEY_BYTES;
/// Maximum length of an error message, in bytes.
pub const ERROR_BYTES: usize = 4 << 10;
/// Maximum length of the advice that comes with an error, in bytes.
pub(crate) const NEXT_STEP_BYTES: usize = 1 << 10;
/// Maximum number of pieces of advice in the fields of a message.
pub(crate) const ADVICE: usize = 8;
/// Maximum length of each text in the fields of a message other than its path, in bytes.
pub(crate) const FIELD_BYTES: usize = 200;
/// Maximum length of an input's or output's name, in bytes.
pub const NAME_BYTES: usize = 1 << 10;
/// Maximum length of a user name or an app name, in bytes.
pub const SHORT_NAME_BYTES: usize = 64;
/// Maximum length of a worker's name or a submission key, in bytes.
pub(crate) const LONG_NAME_BYTES: usize = 128;
/// Maximum size of an encoded job spec, including the follow-up jobs, in bytes.
pub const SPEC_BYTES: usize = 64 << 10;
/// Maximum number of jobs in a sequence: a job and its follow-up jobs (`then`).
pub(crate) const SEQUENCE: usize = 16;
/// Maximum number of input names and patterns of a job.
pub const INPUTS: usize = 1_000;
/// Maximum number of flags of an app.
pub const ARGUMENTS: usize = 256;
/// Maximum number of files of an app.
pub const FILES: usize = 512;
/// Maximum size of an app's file, in bytes.
pub const FILE_BYTES: u64 = 256 << 20;
/// Maximum length of a pushed app's name and version together, in bytes.
pub const PUSHED_BYTES: usize = SHORT_NAME_BYTES + 11;
/// Maximum number of labels of a job.
pub const LABELS: usize = 32;
/// Default number of failed attempts of one task after which its job fails.
pub const ATTEMPTS: u32 = 4;
pub use gristmill_engine::job::MAX_ATTEMPTS;
/// Number of failures of one task, whatever their cause, after which its job fails.
pub(crate) const FAILURES: usize = 64;
/// Maximum number of bad records that a job can ask to skip.
pub const BAD_RECORDS: u64 = 100_000;
/// Maximum number of incidents kept for a job. When it is exceeded, the oldest are dropped.
pub const INCIDENTS: usize = 500;
/// Maximum number of attempts that are recorded as interrupted by a job's end. It is below [`INCIDENTS`], so that they
/// do not displace the failures that led to that end.
pub(crate) const INTERRUPTED: usize = 256;
/// Maximum length of an incident's text, in bytes.
pub const INCIDENT_BYTES: usize = 256;
/// Number of different workers on which a record must fail before it is treated as bad.
pub(crate) const WORKERS_OF_A_BAD_RECORD: usize = 2;
/// Maximum number of task changes in one command.
pub(crate) const CHANGES: usize = 4_096;
/// Maximum size of a snapshot chunk, in bytes.
pub(crate) const SNAPSHOT_CHUNK: usize = 1 << 20;

/// Progress of a finished task, in parts per million.
pub const WHOLE_PPM: u32 = 1_000_000;
/// Progress of a reducer that has fetched all segments, in parts per million.
pub const FETCHED_PPM: u32 = 400_000;
/// Progress of a map and of a reducer that have processed all of their input, and still have to store their output.
pub(crate) const MAPPED_PPM: u32 = 990_000;
pub(crate) const REDUCED_PPM: u32 = 950_000;

/// Maximum number of users.
pub(crate) const USERS: usize = 10_000;
/// Maximum length of a service account's name, including its namespace, in bytes.
pub(crate) const ACCOUNT_BYTES: usize = 512;
/// Maximum number of login sessions and machine tokens of all users together.
pub const SESSIONS: usize = 200_000;
/// Maximum number of login sessions of a user. Applies separately to the user's machine tokens. At the limit, a new
/// login ends the oldest session, whereas a new token is refused.
pub(crate) const SESSIONS_OF_A_USER: usize = 100;
/// How long a login session lasts, in milliseconds.
pub(crate) const SESSION_MS: u64 = 14 * 24 * 60 * 60 * 1000;
/// Allowed lifetimes of a machine token, in milliseconds.
pub(crate) const TOKEN_MS: std::ops::RangeInclusive<u64> = 60_000..=366 * 24 * 60 * 60 * 1000;
/// How long the previous refresh token still works, in milliseconds, because the response with the new token may have
/// been lost.
pub(crate) const REFRESH_AGAIN_MS: u64 = 60_000;
/// Maximum number of custom roles.
pub(crate) const ROLES: usize = 100;
/// Maximum number of signing keys, including replaced keys that are still valid.
pub(crate) const SIGNING_KEYS: usize = 16;
/// How long signatures of a replaced key stay valid, in milliseconds. Longer than the lifetime of an access token, so
/// that a normal key rotation invalidates no token.
pub(crate) const KEY_OVERLAP_MS: u64 = 60 * 60 * 1000;
/// Maximum number of audit events kept in the state. When it is exceeded, the oldest are dropped.
pub(crate) const AUDIT: usize = 10_000;
/// Maximum number of audit events in one file in the store.
pub(crate) const AUDIT_FILE: usize = 1_000;
/// Maximum length in bytes. Applies separately to an audit event's target and to its error message.
pub(crate) const AUDIT_BYTES: usize = 512;
/// Maximum number of audit events in one command.
pub(crate) const AUDIT_EVENTS: usize = 1_000;

/// Whether a list of capabilities is within the limits.
pub(super) fn are_capabilities(capabilities: &[String]) -> bool {
    capabilities.len() <= CAPABILITIES && capabilities.iter().all(|word| (1..=SHORT_NAME_BYTES).contains(&word.len()))
}
