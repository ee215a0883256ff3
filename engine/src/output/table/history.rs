//! A table's latest commits. People read them in its [`State`](super::State), and a table that reads this one learns
//! from them what has become of the parts that it has had.

use serde::{Deserialize, Serialize};

use super::listed::rewritten;
use crate::row::Value;

/// Maximum number of commits that a table remembers.
const KEPT_COMMITS: usize = 1000;
/// Maximum number of removed and renamed parts that they name together. The latest commit is always kept.
const KEPT_NAMES: usize = 200_000;

/// What a commit has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// Added rows, or only recorded something about inputs.
    Append,
    /// Replaced partitions.
    Replace,
    /// Replaced all rows.
    Rebuild,
    /// Read changed inputs again, and replaced their earlier rows.
    Redo,
    /// Merged parts, and changed no row.
    Compact,
    /// Removed partitions, or the rows of inputs.
    Drop,
    /// An action of a later release.
    #[serde(other)]
    Other,
}

impl Action {
    /// Its name, in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Append => "append",
            Self::Replace => "replace",
            Self::Rebuild => "rebuild",
            Self::Redo => "redo",
            Self::Compact => "compact",
            Self::Drop => "drop",
            Self::Other => "other",
        }
    }
}

/// A commit, as people see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The version that it has created.
    pub version: u64,
    /// What it has done.
    pub action: Action,
    /// The id of its job.
    pub job: String,
    /// When its job began, in milliseconds since 1970; 0 if that is unknown.
    pub time_ms: u64,
    /// Number of input files that it has recorded.
    pub inputs: usize,
    /// Number of rows that it has added.
    pub added_rows: u64,
    /// Number of rows that it has removed.
    pub removed_rows: u64,
    /// The [mark](crate::output::commit::Manifest::mark) of its job.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub mark: String,
}

impl Summary {
    /// When its job began, to the second, as in `2027-01-04T09:30:00+00:00`. Empty if that is unknown.
    pub fn time(&self) -> String {
        let mut text = Vec::new();
        let nanos = i128::from(self.time_ms / 1000) * 1_000_000_000;
        if self.time_ms == 0 || Value::Instant(nanos).plain(&mut text).is_err() {
            return String::new();
        }
        String::from_utf8_lossy(&text).into_owned()
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    #[serde(flatten)]
    pub(super) summary: Summary,
    /// The parts with rows that it has removed, or has replaced with copies that lack some rows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) removed: Vec<String>,
    /// The parts without rows that it has removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) removed_empty: Vec<String>,
    /// The parts that it has replaced with copies that have the same rows, and the tag in the names of these copies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) renamed: Vec<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) tag: String,
}

impl Record {
    /// The old and the new name of each part that it has `renamed`.
    pub(super) fn renames(&self) -> impl Iterator<Item = (&str, String)> {
        self.renamed.iter().map(|name| (name.as_str(), rewritten(name, self.summary.version, &self.tag)))
    }
}

/// A history with one more commit, and without those that are too old.
pub(super) fn extended(history: &[Record], latest: Record) -> Vec<Record> {
    let mut names = latest.removed.len() + latest.renamed.len();
    let mut kept = vec![latest];
    for record in history.iter().rev().take(KEPT_COMMITS - 1) {
        names += record.removed.len() + record.renamed.len();
        if names > KEPT_NAMES {
            break;
        }
        kept.push(record.clone());
    }

    kept.reverse();
    kept
}
