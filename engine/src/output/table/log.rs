//! The field `table` of a manifest. Earlier builds know only its `version`, columns, `jobs` and `inputs`, and drop the
//! rest when they commit. So every other field has a default that means "unknown".

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Schema;
use super::history::Record;
use super::ledger::{Known, Ledger, UNTRACED, Upstream};
use super::ranges::Ranges;
use super::select::Content;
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
    /// The latest version in which an earlier release has widened the type of a column, and left the parts as they were.
    pub(super) widened_at: u64,
    /// Whether all parts are known to have the columns and types of `schema`.
    pub(super) is_uniform: bool,
    /// Set while the table is a mirror that no other job has changed.
    pub(super) recipe: Option<Digest>,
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
    /// The digest and the batch of each input, in the same order. A batch that is in `ranges` is stored as untraced, so
    /// that earlier releases refuse to redo it.
    #[serde(default)]
    origins: Vec<(Option<Digest>, u64)>,
    /// The decompressed bytes of compressed inputs, each with the position of its input.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    contents: Vec<(usize, Content)>,
    #[serde(default)]
    batches: BTreeMap<String, u64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    ranges: BTreeMap<String, Ranges>,
    /// If there are `ranges`, the real batch of each input.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    input_batches: Vec<u64>,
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
    #[serde(default)]
    uniform: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    recipe: Option<Digest>,
}

impl From<Stored> for Log {
    fn from(mut stored: Stored) -> Self {
        if stored.origins.len() != stored.inputs.len() {
            stored.origins = vec![(None, UNTRACED); stored.inputs.len()];
        }

        if stored.input_batches.len() == stored.inputs.len() {
            for ((_, batch), real) in stored.origins.iter_mut().zip(stored.input_batches) {
                *batch = real;
            }
        }

        let mut contents = BTreeMap::from_iter(stored.contents);
        let known = |(position, ((name, stamp), (digest, batch)))| {
            (name, Known { stamp, digest, content: contents.remove(&position), batch })
        };
        let ledger = Ledger {
            inputs: stored.inputs.into_iter().zip(stored.origins).enumerate().map(known).collect(),
            batches: stored.batches,
            ranges: stored.ranges,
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
            is_uniform: stored.uniform,
            recipe: stored.recipe,
        }
    }
}

impl From<&Log> for Stored {
    fn from(log: &Log) -> Self {
        let ledger = &log.ledger;
        let mixed = ledger.mixed_batches();
        let origin = |known: &Known| (known.digest, if mixed.contains(&known.batch) { UNTRACED } else { known.batch });
        let mut input_batches = Vec::new();
        if !mixed.is_empty() {
            input_batches.extend(ledger.inputs.values().map(|known| known.batch));
        }

        let content = |(position, known): (usize, &Known)| Some((position, known.content?));
        Self {
            version: log.version,
            id: log.id.clone(),
            schema: log.schema.clone(),
            jobs: log.jobs.clone(),
            inputs: ledger.inputs.iter().map(|(name, known)| (name.clone(), known.stamp.clone())).collect(),
            origins: ledger.inputs.values().map(origin).collect(),
            contents: ledger.inputs.values().enumerate().filter_map(content).collect(),
            batches: ledger.batches.clone(),
            ranges: ledger.ranges.clone(),
            input_batches,
            upstreams: ledger.upstreams.clone(),
            dropped: ledger.dropped.clone(),
            home: ledger.home.clone(),
            commits: log.history.clone(),
            revised_at: log.revised_at,
            widened_at: log.widened_at,
            uniform: log.is_uniform,
            recipe: log.recipe,
        }
    }
}
