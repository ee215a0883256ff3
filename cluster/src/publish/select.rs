//! Answers the questions of a [`Selection`] from a store, to find the objects that a job adds to its table.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use gristmill_engine::knob;
use gristmill_engine::mem::digest::{Digest, Digester};
use gristmill_engine::output::commit::SUCCESS;
use gristmill_engine::output::table::{self, Append, Choices, File, MAX_DIGESTED_BYTES, Selection, Table};

use super::append::{raced, refused};
use crate::store::{Error, Kind, Meta, Name, Publish, READ, Store, latest_content};

/// Maximum number of objects that are read for their digests at the same time.
const MAX_READS: usize = 8;

/// The objects that a job is offered, and the patterns that have matched them.
#[derive(Clone, Copy)]
pub struct Offer<'o> {
    pub patterns: &'o [String],
    pub objects: &'o [(Name, Meta)],
}

/// The name under which a table records an object or a folder. In a bucket, it is the same as in a local run.
pub fn known_as<S: Store>(store: &S, name: &str) -> String {
    match store.url() {
        Some(url) if Name::scheme(name).is_empty() => format!("{}/{name}", url.trim_end_matches('/')),
        _ => name.into(),
    }
}

/// The sources of these patterns, as a table knows them.
pub(crate) fn sources<S: Store>(store: &S, patterns: &[String]) -> BTreeSet<String> {
    patterns.iter().map(|pattern| known_as(store, &table::source_of(pattern))).collect()
}

/// Starts a job that records its inputs. It must read the objects whose [`known_as`] it [records](Append::records).
///
/// # Errors
/// [`Kind::Changed`] if the table refuses these inputs. Also fails if the store fails.
pub async fn select<S: Store>(
    store: &S,
    table: Option<&Table>,
    choices: &Choices,
    offer: Offer<'_>,
) -> Result<Append, Error> {
    let mut selection = selection(store, table, choices, offer);
    for folder in selection.possible_upstreams() {
        if let Some(upstream) = table_to_read(store, &folder).await? {
            selection.add_upstream(folder, upstream);
        }
    }

    // A store has no folders that could be gone, so only the user can confirm a move.
    selection.find_moves(|_, _| false);

    let undigested: BTreeSet<String> = selection.undigested(MAX_DIGESTED_BYTES).into_iter().collect();
    let is_undigested = |(name, _): &&(Name, Meta)| undigested.contains(&known_as(store, name.as_str()));
    let objects: Vec<_> = offer.objects.iter().filter(is_undigested).collect();
    for batch in objects.chunks(knob!(MAX_READS, 1, 2)) {
        let calls: Vec<_> = batch.iter().map(|(name, meta)| digest(store, name, meta)).collect();
        for ((name, _), digest) in batch.iter().zip(join_all(calls).await) {
            selection.set_digest(&known_as(store, name.as_str()), digest?);
        }
    }
    selection.finish().map_err(refused)
}

pub(crate) fn selection<'t, S: Store>(
    store: &S,
    table: Option<&'t Table>,
    choices: &Choices,
    offer: Offer<'_>,
) -> Selection<'t> {
    let file = |(name, meta): &(Name, Meta)| {
        // A folder's own version of a file includes the inode, which changes if the folder is copied.
        let version = match store.publish_at(name.as_str()) {
            Publish::Rename => meta.modified_ms.to_string(),
            Publish::Copy => meta.version.0.clone(),
        };
        File { name: known_as(store, name.as_str()), len: meta.len, version, has_exact_time: false }
    };
    Selection::new(table, choices, sources(store, offer.patterns), offer.objects.iter().map(file).collect())
}

/// The table in a folder, given by its name or its [`known_as`]; `None` if there is none, or it may not be read.
pub(crate) async fn table_to_read<S: Store>(store: &S, folder: &str) -> Result<Option<Table>, Error> {
    let in_own_bucket = store.url().and_then(|url| folder.strip_prefix(url.trim_end_matches('/'))?.strip_prefix('/'));
    let folder = in_own_bucket.unwrap_or(folder).trim_end_matches('/');
    let Ok(manifest) = Name::new(format!("{folder}/{SUCCESS}")) else { return Ok(None) };

    match latest_content(store, &manifest).await {
        Ok(bytes) => Ok(Table::from_bytes(&bytes).ok()),
        Err(e) if matches!(e.kind, Kind::NotFound | Kind::Denied) => Ok(None),
        Err(e) => Err(e),
    }
}

async fn digest<S: Store>(store: &S, name: &Name, meta: &Meta) -> Result<Digest, Error> {
    let mut digester = Digester::default();
    for start in (0..meta.len).step_by(READ as usize) {
        let piece = start..meta.len.min(start + READ);
        digester.update(&store.get_version(name, &meta.version, piece).await.map_err(raced)?);
    }
    Ok(digester.finish())
}
