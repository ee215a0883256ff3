//! The field `table` of a manifest. Earlier builds know only its `version`, columns, `jobs` and `inputs`, and drop the
//! rest when they commit. So every other field has a default that means "unknown".

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Schema;
use super::history::Record;
use super::ledger::{Known, Ledger, UNTRACED, Upstream};
use crate::mem::digest::Digest;

#[derive(Debug, Default)]
pub(super) struct Log {
    /// Number of commits since the output was created.
    pub(super) version: u64,
    /// Stays the same if the table is moved or rebuilt. Empty if it has none yet.
    pub(super) id: String,
    pub(super) schema: Schema,
    /// The jobs of the latest commits, oldest first.
    pub(super) jobs: Vec<String>,
    pub(super) ledger: Ledger,
    /// The latest commits, oldest first.
    pub(super) history: Vec<Record>,
    /// The latest version that has changed what was recorded about earlier inputs.
    pub(super) revised_at: u64,
    /// The latest version that has widened the type of a column.
    pub(super) widened_at: u64,
}

/// A [`Log`] as it is stored.
#[derive(Serialize, Deserialize)]
pub(super) struct Stored {
    version: u64,
    #[serde(default)]
    id: String,
    #[serde(flatten)]
    schema: Schema,
    jobs: Vec<String>,
    /// The stamp of each input.
    inputs: BTreeMap<String, String>,
    /// The digest and the batch of each input, in the same order.
    #[serde(default)]
    origins: Vec<(Option<Digest>, u64)>,
    #[serde(default)]
    batches: BTreeMap<String, u64>,
    #[serde(default)]
    upstreams: BTreeMap<String, Upstream>,
    #[serde(default)]
    dropped: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    home: String,
    #[serde(default)]
    commits: Vec<Record>,
    #[serde(default)]
    revised_at: u64,
    #[serde(default)]
    widened_at: u64,
}

impl From<Stored> for Log {
    fn from(mut stored: Stored) -> Self {
        if stored.origins.len() != stored.inputs.len() {
            stored.origins = vec![(None, UNTRACED); stored.inputs.len()];
        }

        let known = |((name, stamp), (digest, batch))| (name, Known { stamp, digest, batch });
        let ledger = Ledger {
            inputs: stored.inputs.into_iter().zip(stored.origins).map(known).collect(),
            batches: stored.batches,
            upstreams: stored.upstreams,
            dropped: stored.dropped,
            home: stored.home,
        };
        Self {
            version: stored.version,
            id: stored.id,
            schema: stored.schema,
            jobs: stored.jobs,
            ledger,
            history: stored.commits,
            revised_at: stored.revised_at,
            widened_at: stored.widened_at,
        }
    }
}

impl From<&Log> for Stored {
    fn from(log: &Log) -> Self {
        let ledger = &log.ledger;
        Self {
            version: log.version,
            id: log.id.clone(),
            schema: log.schema.clone(),
            jobs: log.jobs.clone(),
            inputs: ledger.inputs.iter().map(|(name, known)| (name.clone(), known.stamp.clone())).collect(),
            origins: ledger.inputs.values().map(|known| (known.digest, known.batch)).collect(),
            batches: ledger.batches.clone(),
            upstreams: ledger.upstreams.clone(),
            dropped: ledger.dropped.clone(),
            home: ledger.home.clone(),
            commits: log.history.clone(),
            revised_at: log.revised_at,
            widened_at: log.widened_at,
        }
    }
}
