//! What a table knows about the origin of its rows: the input files that it has had, and the parts that hold their rows.
//!
//! A *batch* is a set of inputs whose rows cannot be told apart. A job that only maps gives each input a batch of its
//! own, and the inputs of any other job share one. Each part is a sequence of [`Ranges`] of batches. A batch can be redone:
//! its ranges are cut out of the parts, and its inputs are read again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::listed::{is_bad_list, version_of};
use super::ranges::{Ranges, len_of};
use super::select::Content;
use crate::mem::digest::Digest;
use crate::output::commit::PartEntry;

/// The batch of rows whose inputs are not all recorded. It cannot be redone.
pub(super) const UNTRACED: u64 = 0;
/// The number of a batch is the version of its commit if that has at most one input, or is of an earlier release. Other
/// batches are numbered from here.
pub(super) const FIRST_NUMBERED: u64 = 1 << 32;
/// The stamp of a file of which the table may have only some rows. It equals the stamp of no file.
pub(super) const PARTLY_READ: &str = "partly read";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// The files that jobs with `--only-new` have read, by name. A master of an earlier release must fail on a job's
    /// revision, because it would drop the `ranges`.
    #[serde(rename = "known", alias = "inputs")]
    pub(super) inputs: BTreeMap<String, Known>,
    /// The batch of each list of bad records, and of each part whose batch is not its version.
    pub(super) batches: BTreeMap<String, u64>,
    /// The ranges of the parts and lists that have several batches.
    #[serde(default)]
    pub(super) ranges: BTreeMap<String, Ranges>,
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
    /// The decompressed bytes of a compressed file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) content: Option<Content>,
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

    /// The batch of a part or a list that has only one.
    pub(super) fn batch_of(&self, part: &str) -> u64 {
        let recorded = self.batches.get(part).copied();
        recorded.or_else(|| version_of(part)).unwrap_or(UNTRACED)
    }

    pub(super) fn ranges_of(&self, part: &PartEntry) -> Ranges {
        match self.ranges.get(&part.name) {
            Some(ranges) => ranges.clone(),
            None => Ranges::whole(self.batch_of(&part.name), len_of(part)),
        }
    }

    /// Records the ranges of a part, or of a list of bad records.
    pub(super) fn set_ranges(&mut self, name: &str, ranges: Ranges) {
        self.forget_file(name);
        let Some(first) = ranges.batches().next() else { return };

        // The keys of `batches` are also how a table knows its lists.
        let is_list = is_bad_list(name);
        if ranges.count() > 1 {
            self.ranges.insert(name.into(), ranges);
            if is_list {
                self.batches.insert(name.into(), UNTRACED);
            }
        } else if is_list || first != self.batch_of(name) {
            self.batches.insert(name.into(), first);
        }
    }

    /// Forgets a part, or a list of bad records.
    pub(super) fn forget_file(&mut self, name: &str) {
        self.batches.remove(name);
        self.ranges.remove(name);
    }

    /// The batches that have rows in these parts.
    pub(super) fn batches_with_rows(&self, parts: &[PartEntry]) -> BTreeSet<u64> {
        let mut batches = BTreeSet::new();
        for part in parts {
            batches.extend(self.ranges_of(part).batches());
        }
        batches
    }

    /// The batches of which a job has skipped records.
    pub(super) fn batches_with_bad_records(&self) -> BTreeSet<u64> {
        let mut batches = BTreeSet::new();
        for (list, batch) in self.batches.iter().filter(|(name, _)| is_bad_list(name)) {
            match self.ranges.get(list) {
                Some(ranges) => batches.extend(ranges.batches()),
                None => batches.extend([*batch]),
            }
        }
        batches
    }

    /// The batches that share a part or a list with another.
    pub(super) fn mixed_batches(&self) -> BTreeSet<u64> {
        self.ranges.values().flat_map(Ranges::batches).collect()
    }

    /// A number from which on no batch is in use.
    pub(super) fn unused_batch(&self) -> u64 {
        let of_inputs = self.inputs.values().map(|known| known.batch);
        let of_files = self.batches.values().copied().chain(self.ranges.values().flat_map(Ranges::batches));
        of_inputs.chain(of_files).fold(FIRST_NUMBERED, |unused, batch| unused.max(batch.saturating_add(1)))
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

        for (name, ranges) in std::mem::take(&mut self.ranges) {
            self.set_ranges(&name, ranges.iter().map(|(batch, len)| (joins.find(batch), len)).collect());
        }

        for part in parts.iter().filter(|part| !self.ranges.contains_key(&part.name)) {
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
pub(super) struct Joins {
    parents: BTreeMap<u64, u64>,
}

impl Joins {
    pub(super) fn add(&mut self, set: &BTreeSet<u64>) {
        let mut roots: BTreeSet<u64> = set.iter().map(|batch| self.find(*batch)).collect();
        let Some(lowest) = roots.pop_first() else { return };
        for root in roots {
            self.parents.insert(root, lowest);
        }
    }

    pub(super) fn find(&mut self, batch: u64) -> u64 {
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
