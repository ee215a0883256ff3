//! Moves side files into a job's output on a cluster. Side files are the additional files that tasks write, and the
//! parts of an output that is split by key. Each attempt uploads its files and then an index of them. The publisher
//! reads the indexes of the accepted attempts and copies their files, so the replicated state need not list the files.

use std::collections::BTreeSet;
use std::sync::Arc;

use gristmill_engine::mem::digest::Digest;
use gristmill_engine::output::PartSummary;
use gristmill_engine::output::commit::PartEntry;
use gristmill_engine::output::side_files::{self, MAX_FILES, SideFile};
use serde::{Deserialize, Serialize};

use super::env::Env;
use super::{objects, spool};
use crate::control::commit;
use crate::control::ids::AttemptId;
use crate::publish::Source;
use crate::store::{Error, Kind, Name};

/// Name of an attempt's index object. In the store, each side file is named after its position in this index.
const INDEX: &str = "index";

/// A file in the index.
#[derive(Serialize, Deserialize)]
struct Entry {
    /// Path in the output.
    name: String,
    bytes: u64,
    digest: [u8; 16],
    part: Option<PartSummary>,
}

/// Moves the side files of an attempt from scratch into this folder of the store.
pub(crate) async fn upload<E: Env>(env: &E, folder: &str, files: &[SideFile]) -> Result<(), Error> {
    if files.is_empty() {
        return Ok(());
    }

    let mut index = Vec::new();
    for (number, side) in files.iter().enumerate() {
        // Validate the name here, so that an invalid name fails the task right away instead of failing the job during
        // publishing.
        Name::new(side.name.as_str())?;
        let bytes = spool::map(env, side.file.clone()).await.map_err(|e| Error::new(Kind::Scratch, e.to_string()))?;
        objects::put_intact(env, &format!("{folder}{number}"), bytes, side.digest).await?;
        index.push(Entry { name: side.name.clone(), bytes: side.bytes, digest: side.digest.0, part: side.part });
    }

    let name = format!("{folder}{INDEX}");
    let index =
        serde_json::to_vec(&index).map_err(|e| Error::new(Kind::Corrupt, format!("cannot encode {name}: {e}")))?;
    objects::put(env, &name, Arc::new(index)).await
}

/// The side files of a job's output, each kind sorted by name.
#[derive(Default)]
pub(crate) struct Collected {
    /// The parts, if the output is split by key.
    pub(crate) parts: Vec<(PartEntry, Source)>,
    /// The other files, with their paths in the output.
    pub(crate) files: Vec<(String, Source)>,
}

/// Collects the side files of these attempts. `listed` contains the names of all objects below [`commit::all_side_files`].
pub(crate) async fn collect<E: Env>(
    env: &E,
    cluster: u64,
    job: u64,
    attempts: &[AttemptId],
    listed: &BTreeSet<String>,
) -> Result<Collected, Error> {
    let refused = |e: gristmill_engine::error::Error| Error::new(Kind::Denied, e.to_string());
    let mut entries = Vec::new();
    for attempt in attempts {
        let folder = commit::side_files(cluster, job, *attempt);
        let name = format!("{folder}{INDEX}");
        if !listed.contains(&name) {
            continue;
        }

        let bytes = objects::whole(env, &name).await?;
        let index = serde_json::from_slice::<Vec<Entry>>(&bytes);
        let index = index.map_err(|e| Error::new(Kind::Corrupt, format!("cannot decode {name}: {e}")))?;
        for (number, entry) in index.into_iter().enumerate() {
            entries.push((entry, format!("{folder}{number}")));
        }
        if entries.len() > MAX_FILES {
            return Err(refused(side_files::too_many()));
        }
    }

    entries.sort_by(|(a, _), (b, _)| a.name.cmp(&b.name));
    for pair in entries.windows(2) {
        if let [(first, _), (second, _)] = pair
            && first.name == second.name
        {
            return Err(refused(side_files::duplicate_name(&first.name)));
        }
    }

    let mut collected = Collected::default();
    for (Entry { name, bytes, digest, part }, key) in entries {
        let source = Source { key: Name::new(key)?, len: bytes, digest: Digest(digest) };
        match part {
            Some(summary) => collected.parts.push((PartEntry { name, summary }, source)),
            None => collected.files.push((name, source)),
        }
    }
    Ok(collected)
}
