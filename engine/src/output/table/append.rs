//! What a job means to do to its table, and what it has read of that table before it listed its inputs. The commit
//! compares this with the table as it is then.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::ledger::Ledger;
use super::select::Content;
use super::{Action, Schema, Table};
use crate::mem::digest::Digest;

/// What to do about an input that has changed since it was added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Changed {
    /// Keep the rows that the table has
    Accept,
    /// Replace its rows, by reading it again
    Redo,
}

/// What to do about rows of partitions that were dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
pub enum Dropped {
    /// Leave them out
    Skip,
    /// Write them again
    Restore,
}

/// The job of a table that follows its inputs.
#[derive(Clone, Copy, Debug)]
pub struct Mirror {
    /// A digest of the job's functions, plan and write options.
    pub script: u64,
    /// Whether a row may depend on several files, as a total does.
    pub mixes_inputs: bool,
}

/// How a job writes to its table. A choice that is `None` refuses the job if the question arises.
#[derive(Clone, Copy, Debug, Default)]
pub struct Choices {
    /// Whether each partition that the job writes replaces the table's partition of the same name.
    pub replaces_partitions: bool,
    /// Whether the job replaces all rows, and all that the table has recorded about its inputs.
    pub rebuilds: bool,
    /// What to do about an input that has changed.
    pub changed: Option<Changed>,
    /// Whether files that look like recorded inputs from another place are those inputs.
    pub moved: Option<bool>,
    /// What to do about rows of dropped partitions.
    pub dropped: Option<Dropped>,
    /// Whether the table has the rows of the new files, if it has rows whose inputs were not recorded.
    pub already_added: Option<bool>,
    /// Whether a rebuild may lose the rows of inputs that are gone.
    pub drops_deleted: bool,
    /// Whether the job fails if it adds to a partition that has rows, because it has computed each partition as a whole.
    pub needs_new_partitions: bool,
    /// Whether a changed input may lose all of its rows.
    pub allows_empty: bool,
    /// The version of the table that the job's rows stem from, if that is older than the job.
    pub since: Option<u64>,
    /// Set if the table is kept equal to what a job over all files would write.
    pub mirror: Option<Mirror>,
    /// The version of an earlier append without recorded inputs, whose rows the job replaces.
    pub undoes: Option<u64>,
    /// When the job began, in milliseconds since 1970.
    pub time_ms: u64,
}

/// The rows that a commit removes, besides those of the partitions that it replaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Removal {
    #[default]
    Nothing,
    Everything,
    /// The rows of these batches, which the job redoes.
    Batches(BTreeSet<u64>),
    /// The rows of these batches, whose inputs stay recorded.
    Inputs(BTreeSet<u64>),
    /// These parts, which the job merges.
    Merged(BTreeSet<String>),
    /// The parts in and below these folders.
    Partitions(Vec<String>),
}

/// The state of a table when a job began, and the change that the job makes to it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Append {
    pub(super) replaces_partitions: bool,
    pub(super) needs_new_partitions: bool,
    pub(super) allows_empty: bool,
    pub(super) removal: Removal,
    pub(super) dropped: Option<Dropped>,
    pub(super) time_ms: u64,

    /// The table's id, version and schema when the job began.
    pub(super) table_id: String,
    pub(super) version: u64,
    schema: Schema,
    /// Whether the job rebuilds a table that had rows then.
    replaces_rows: bool,

    /// The stamp of each file that the job reads, if the commit records them.
    pub(super) inputs: Option<BTreeMap<String, String>>,
    pub(super) digests: BTreeMap<String, Digest>,
    pub(super) contents: BTreeMap<String, Content>,
    /// The ids of the tables that these files belong to, by their folders.
    pub(super) upstreams: BTreeMap<String, String>,
    /// The recorded name of each file that the job lists under another name.
    pub(super) recorded_names: BTreeMap<String, String>,
    /// The batch of each recorded file that the job reads again.
    pub(super) earlier: BTreeMap<String, u64>,
    /// The batches whose inputs a job that replaces partitions reads again, or finds merged into others.
    pub(super) reread: BTreeSet<u64>,
    /// The batches that must lose all of their rows, because they have a changed input, whose name is the value.
    pub(super) corrected: BTreeMap<u64, String>,
    /// The table's own folder, if it is on this machine.
    pub(super) home: String,
    /// Replaces the table's ledger, if the job has changed what it says about earlier inputs. No other job may commit
    /// meanwhile.
    pub(super) revision: Option<Ledger>,
    /// Set for a mirror.
    pub(super) recipe: Option<Digest>,
    /// The message that explains why a mirror is rebuilt. Empty if it is not.
    pub(super) note: String,
}

impl Append {
    /// Starts an append to a table. `table` is `None` if it does not exist yet.
    pub fn new(table: Option<&Table>, replaces_partitions: bool) -> Self {
        Self::begin(table, &Choices { replaces_partitions, ..Choices::default() })
    }

    /// Starts a job that records no inputs. A [`Selection`](super::Selection) starts one that does.
    pub fn begin(table: Option<&Table>, choices: &Choices) -> Self {
        let mut append = Self {
            replaces_partitions: choices.replaces_partitions,
            needs_new_partitions: choices.needs_new_partitions,
            allows_empty: choices.allows_empty,
            dropped: choices.dropped,
            time_ms: choices.time_ms,
            ..Self::default()
        };

        if let Some(Table { log, .. }) = table {
            append.table_id.clone_from(&log.id);
            append.version = log.version.min(choices.since.unwrap_or(u64::MAX));
            append.schema.clone_from(&log.schema);
        }
        if let Some(version) = choices.undoes {
            append.removal = Removal::Batches(BTreeSet::from([version]));
        }
        if choices.rebuilds {
            append.rebuild(table.is_some_and(|table| table.manifest.records > 0));
        }
        append
    }

    pub(super) fn rebuild(&mut self, has_rows: bool) {
        self.removal = Removal::Everything;
        self.replaces_rows = has_rows;
        self.schema = Schema::default();
    }

    /// Says why the job reads all files, if the user has not asked for that.
    pub fn note(&self) -> Option<&str> {
        Some(self.note.as_str()).filter(|note| !note.is_empty())
    }

    /// Whether the job computes only a share of a mirror. It is then no accident if all of its records are skipped.
    pub fn is_share_of_mirror(&self) -> bool {
        self.recipe.is_some() && self.removal != Removal::Everything
    }

    /// The table's existing columns. The job's parts must have these columns, and may add new ones.
    pub fn schema(&self) -> &Schema {
        &self.schema
    }

    /// Whether the job reads the file of this name, and its commit records it.
    pub fn records(&self, name: &str) -> bool {
        self.inputs.as_ref().is_some_and(|inputs| inputs.contains_key(name))
    }

    /// Notes that the job's tasks call the file `name` by another name, if the job reads it.
    pub fn list_as(&mut self, name: &str, listed: &str) {
        if name != listed && self.records(name) {
            self.recorded_names.insert(listed.into(), name.into());
        }
    }

    /// Whether the job has nothing to read. It must then leave its other inputs unread too.
    pub fn reads_nothing(&self) -> bool {
        match &self.removal {
            Removal::Merged(parts) => parts.is_empty(),
            Removal::Partitions(_) | Removal::Inputs(_) => true,
            _ => self.inputs.as_ref().is_some_and(BTreeMap::is_empty),
        }
    }

    /// Whether the job may replace rows if it writes this many. One that only follows the removal of files does not count.
    pub fn replaces_rows(&self, written: u64) -> bool {
        let may_replace_partition = self.replaces_partitions && self.version > 0 && written > 0;
        (self.replaces_rows || may_replace_partition) && !self.reads_nothing()
    }

    /// Whether the job has nothing to read or to record. It then commits nothing.
    pub fn has_nothing_new(&self) -> bool {
        self.reads_nothing() && self.revision.is_none() && self.action() != Action::Drop
    }

    pub(super) fn action(&self) -> Action {
        match self.removal {
            Removal::Nothing if self.replaces_partitions => Action::Replace,
            Removal::Nothing => Action::Append,
            Removal::Everything => Action::Rebuild,
            Removal::Batches(_) => Action::Redo,
            Removal::Merged(_) => Action::Compact,
            Removal::Partitions(_) | Removal::Inputs(_) => Action::Drop,
        }
    }
}
