//! Files that are in the store before a run, besides the inputs: other users' files, and the session folders of Python
//! programs. Invariant 27, continued: The files of a dead program expire, as do the history and the log of an old job.
//! All other files stay.

use std::sync::Arc;

use gristmill_cluster::control::commit;
use gristmill_cluster::node::SESSIONS;

use super::Users;
use super::inputs::write;
use crate::causes::Cause;
use crate::cluster::CLUSTER;
use crate::invariants::names;
use crate::marks::sometimes;
use crate::world::true_ms;

/// A file that everybody may read.
pub(super) const NOTES: &str = "shared/notes";
/// A folder that is not the output of a job, so `--overwrite` must refuse it.
pub(super) const FOREIGN_FOLDER: &str = "user0/old";
/// Substring in the names of files that no user may read.
pub(super) const SECRET: &str = "secret";
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Returns the modification time to give a file. A program's session folder expires seven days after its newest file
/// was written.
type Written = fn() -> u64;
const OLD: Written = || true_ms() - 7 * DAY_MS - 1000;
const RECENT: Written = || true_ms() - 6 * DAY_MS;
const UNKNOWN: Written = || 0;

/// Object names of the log and the history of a job that is older than the retention period. Its number is too high to
/// collide with a job of the run.
pub(super) fn old_job() -> [String; 2] {
    const JOB: u64 = 1 << 40;
    [format!("{}pod-a", commit::logs(CLUSTER, JOB)), commit::history(CLUSTER, JOB)]
}

impl Users {
    /// Whether an object is older than the retention period, and should have been deleted.
    pub(crate) fn is_overdue(&self, name: &str) -> bool {
        old_job().iter().any(|old| old == name) && !self.cluster.causes.touch_now(&[Cause::Clock])
    }

    /// Whether this run starts with session folders of programs. Such a run lasts until a sweep has removed the expired
    /// ones.
    pub(super) fn has_programs(&self) -> bool {
        match &self.workload.story {
            Some(story) => story.has_old_files,
            None => !self.is_calm() && self.seed.is_multiple_of(5),
        }
    }

    fn files(&self) -> Vec<(String, Written)> {
        let others =
            [NOTES, "admin/secret", "user0/old/file", "s3://vault/opener/secret", "s3://lake/locked/inner/file"];
        let program_files = [
            ("dead/a", OLD),
            ("dead/b/c", OLD),
            ("living/a", OLD),
            ("living/b/c", RECENT),
            ("undated/a", UNKNOWN),
            ("loose", OLD),
        ];

        let mut files: Vec<(String, Written)> = others.into_iter().map(|name| (name.to_string(), OLD)).collect();
        if !self.has_programs() {
            return files;
        }

        files.extend(old_job().map(|name| (name, OLD)));
        for home in ["", "admin/", "user0/"] {
            for (name, written) in program_files {
                files.push((format!("{home}{SESSIONS}{name}"), written));
            }
        }
        files
    }

    /// Fills an empty store.
    pub(crate) async fn put_files(&self) {
        let store = self.cluster.store.memory();
        self.inputs.put(store).await;
        for (name, written) in self.files() {
            write(&store.clone().with_clock(written), &name, Arc::new(b"text\n".into())).await;
        }
    }

    /// Whether an object outside of the cluster's own folder may exist once all jobs have ended.
    pub(crate) fn may_stay(&self, name: &str) -> bool {
        if name.contains("/dead/") {
            // An expired file may survive if a clock has jumped, or if a user was removed, because sweeps skip that
            // user's prefix.
            return self.cluster.causes.touch_now(&[Cause::Clock, Cause::Removal]);
        }

        let is_job_data = name.split('/').any(|folder| ["in", "out", "kept", "saved", "tables"].contains(&folder));
        is_job_data || self.files().iter().any(|(file, _)| file == name)
    }

    /// Describes a file that was wrongly deleted, if there is one.
    pub(crate) fn lost_file(&self) -> Option<String> {
        let stored = names(self.cluster.store.memory());
        let missing = self.files().into_iter().map(|(name, _)| name).filter(|name| !stored.contains(name));
        let (dead, mut lost): (Vec<_>, Vec<_>) = missing.partition(|name| name.contains("/dead/"));
        if !dead.is_empty() {
            sometimes("a dead program's files expire");
        }
        let [_, old_history] = old_job();
        if lost.contains(&old_history) {
            sometimes("an old history expires");
        }

        lost.retain(|name| !old_job().contains(name));
        // The files in `living/` are a day from expiring, so they may be deleted if a master's clock has jumped by a
        // day.
        lost.retain(|name| self.keys_are_unexpired() || !name.contains("/living/"));
        lost.pop().map(|name| format!("{name} was deleted"))
    }
}
