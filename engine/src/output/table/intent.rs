//! An *intent* records the files that a commit is about to add and remove. A later writer deletes each of these files
//! that the manifest does not list. This cleans up after a commit that crashed or lost a race, and no writer has to
//! list the whole table's folder.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::listed::{is_bad_list, version_of};
use super::{Table, bad_records_of, is_part, json};
use crate::knob;

/// Folder of a table that holds the intents.
pub const INTENTS: &str = "_commits";
/// The intent of a failed commit is kept for this many versions, because its writer may still be copying parts.
const KEPT_VERSIONS: u64 = 8;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Intent {
    /// Digest of the manifest that the commit replaces.
    pub(super) base: String,
    /// The table version that the commit creates.
    pub(super) version: u64,
    #[serde(default)]
    pub(super) job: String,
    pub(super) adds: Vec<String>,
    /// Parts, and lists of bad records.
    pub(super) removes: Vec<String>,
    /// Whether the commit adds a list of its job's bad records.
    #[serde(default)]
    pub(super) adds_bad_list: bool,
}

impl Intent {
    /// The intent's file name, relative to the table, and its serialised content.
    pub(super) fn stored(&self, tag: &str) -> (String, Vec<u8>) {
        (format!("{INTENTS}/{:06}-{tag}", self.version), json(self))
    }
}

/// The files that a finished or failed commit has left behind.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Garbage {
    /// Parts and other files to delete, if they exist.
    pub parts: Vec<String>,
    /// The bad records of a job that has not committed. Only the holder of the table's lock may delete this file, because
    /// all attempts of a job write the same one. It joins `parts` when the intent ends.
    pub bad_list: Option<String>,
    /// Whether to delete the intent too, after the parts.
    pub has_ended: bool,
}

impl Table {
    /// Returns the files that an intent's commit has left behind. The intent must have been stored before `self` was
    /// read, or the parts of a commit in progress could be mistaken for garbage. If `self` is the result of a commit,
    /// the intent must belong to that commit, or have been stored before that commit read its base table.
    pub fn garbage(&self, intent: &[u8]) -> Garbage {
        // A damaged intent does not say which files it covers, so delete nothing.
        let Ok(Intent { base, version, job, adds, removes, adds_bad_list }) = serde_json::from_slice(intent) else {
            return Garbage::default();
        };
        if base == self.digest {
            return Garbage::default();
        }

        let listed: BTreeSet<_> = self.manifest.parts.iter().map(|part| &part.name).collect();
        let is_listed = |name: &String| listed.contains(name) || self.log.ledger.batches.contains_key(name);
        let has_job = self.has_job(&job);
        let has_committed = adds.iter().all(is_listed) && (has_job || !adds_bad_list);
        let age = self.log.version.abs_diff(version);
        let has_ended = has_committed || age >= knob!(KEPT_VERSIONS, 4, 6);

        let is_garbage = |name: &String| {
            if is_bad_list(name) {
                let is_rewritten = version_of(name).is_some();
                return (has_job || is_rewritten) && !is_listed(name);
            }
            is_part(name) && !listed.contains(name)
        };
        let mut parts: Vec<String> = adds.into_iter().chain(removes).filter(is_garbage).collect();

        let mut bad_list = Some(bad_records_of(&job)).filter(|name| adds_bad_list && !has_job && is_bad_list(name));
        if has_ended {
            parts.extend(bad_list.take());
        }
        Garbage { parts, bad_list, has_ended }
    }
}
