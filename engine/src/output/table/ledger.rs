//! What a table knows about the origin of its rows: the input files that it has had, and the parts that hold their rows.
//!
//! The inputs of one commit and the parts that it has written form a *batch*, whose number is that commit's version. A
//! batch can be redone: its parts are removed, and its inputs are read again. Batches whose rows have been mixed, as by a
//! compaction, are joined into one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::listed::version_of;
use crate::mem::digest::Digest;
use crate::output::commit::PartEntry;

/// The batch of rows whose inputs are not all recorded. It cannot be redone.
pub(super) const UNTRACED: u64 = 0;
/// The stamp of a file of which the table may have only some rows. It equals the stamp of no file.
pub(super) const PARTLY_READ: &str = "partly read";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// The files that jobs with `--only-new` have read, by name.
    pub(super) inputs: BTreeMap<String, Known>,
    /// The batch of each list of bad records, and of each part whose batch is not its version.
    pub(super) batches: BTreeMap<String, u64>,
    /// The tables whose parts are among the inputs, by their folders.
    pub(super) upstreams: BTreeMap<String, Upstream>,
    /// The partitions that were dropped on purpose.
    pub(super) dropped: BTreeSet<String>,
    /// The table's own folder when it last recorded inputs. Empty unless that was a local folder.
    #[serde(default)]
    pub(super) home: String,
}

/// A recorded input.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Known {
    /// The file's length, and its modification time or ETag.
    pub(super) stamp: String,
    pub(super) digest: Option<Digest>,
    pub(super) batch: u64,
}

/// A table that this one reads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Upstream {
    pub(super) id: String,
    /// The latest version of this table that has read it.
    pub(super) read_at: u64,
}

pub(super) fn stamp(len: u64, version: &str) -> String {
    format!("{len} {version}")
}

impl Known {
    pub(super) fn len(&self) -> Option<u64> {
        let (len, _) = self.stamp.split_once(' ')?;
        len.parse().ok()
    }
}

impl Ledger {
    /// The inputs whose names begin with `prefix`.
    pub(super) fn below<'l>(&'l self, prefix: &'l str) -> impl Iterator<Item = (&'l String, &'l Known)> {
        let from_prefix = self.inputs.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from_prefix.take_while(move |(name, _)| name.starts_with(prefix))
    }

    /// Whether any input has come from this source, whose name ends in a slash. The source may be a single file.
    pub(super) fn knows(&self, source: &str) -> bool {
        self.below(source).next().is_some() || self.inputs.contains_key(source.trim_end_matches('/'))
    }

    pub(super) fn batch_of(&self, part: &str) -> u64 {
        let recorded = self.batches.get(part).copied();
        recorded.or_else(|| version_of(part)).unwrap_or(UNTRACED)
    }

    /// The batches that have inputs.
    pub(super) fn traced_batches(&self) -> BTreeSet<u64> {
        self.inputs.values().map(|known| known.batch).collect()
    }

    /// Makes one batch of each of these sets. `parts` are all parts of the table.
    pub(super) fn join(&mut self, sets: &[BTreeSet<u64>], parts: &[PartEntry]) {
        let mut joins = Joins::default();
        for set in sets {
            joins.add(set);
        }
        if joins.parents.is_empty() {
            return;
        }

        for known in self.inputs.values_mut() {
            known.batch = joins.find(known.batch);
        }
        for batch in self.batches.values_mut() {
            *batch = joins.find(*batch);
        }

        for part in parts {
            let batch = self.batch_of(&part.name);
            let joined = joins.find(batch);
            if joined != batch {
                self.batches.insert(part.name.clone(), joined);
            }
        }
    }
}

/// Disjoint sets of batches. The lowest number stands for a set, so a set that includes [`UNTRACED`] is untraced.
#[derive(Default)]
struct Joins {
    parents: BTreeMap<u64, u64>,
}

impl Joins {
    fn add(&mut self, set: &BTreeSet<u64>) {
        let mut roots: BTreeSet<u64> = set.iter().map(|batch| self.find(*batch)).collect();
        let Some(lowest) = roots.pop_first() else { return };
        for root in roots {
            self.parents.insert(root, lowest);
        }
    }

    fn find(&mut self, batch: u64) -> u64 {
        let mut root = batch;
        while let Some(parent) = self.parents.get(&root) {
            root = *parent;
        }

        if root != batch {
            self.parents.insert(batch, root);
        }
        root
    }
}
