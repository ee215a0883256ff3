//! Answers the questions of a [`Selection`] from a store, to find the objects that a job adds to its table.

use std::collections::{BTreeMap, BTreeSet};
use std::task::Poll;

use futures_util::future::join_all;
use gristmill_engine::knob;
use gristmill_engine::output::commit::SUCCESS;
use gristmill_engine::output::table::{
    self, Append, Choices, Examined, Examiner, File, MAX_DIGESTED_BYTES, Selection, Table,
};

use super::append::{raced, refused};
use crate::store::{Error, Kind, Meta, Name, Publish, READ, Store, latest_content};

/// Maximum number of objects that are read or looked up at the same time.
const MAX_READS: usize = 8;

/// The objects that a job is offered, and the patterns that have matched them.
#[derive(Clone, Copy)]
pub struct Offer<'o> {
    pub patterns: &'o [String],
    pub objects: &'o [(Name, Meta)],
    /// The objects of a mirror's other inputs.
    pub lookups: &'o [(Name, Meta)],
}

/// The name under which a table records an object or a folder. In a bucket, it is the same as in a local run.
pub fn known_as<S: Store>(store: &S, name: &str) -> String {
    match store.url() {
        Some(url) if Name::scheme(name).is_empty() => format!("{}/{name}", url.trim_end_matches('/')),
        _ => name.into(),
    }
}

/// The reverse of [`known_as`].
fn in_store<'n, S: Store>(store: &S, known: &'n str) -> &'n str {
    let in_own_bucket = store.url().and_then(|url| known.strip_prefix(url.trim_end_matches('/'))?.strip_prefix('/'));
    in_own_bucket.unwrap_or(known)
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

    examine_objects(store, &mut selection, offer).await?;
    look_up_unoffered(store, &mut selection).await?;
    selection.finish().map_err(refused)
}

async fn examine_objects<S: Store>(store: &S, selection: &mut Selection<'_>, offer: Offer<'_>) -> Result<(), Error> {
    let mut examiners = selection.examiners(MAX_DIGESTED_BYTES).peekable();
    if examiners.peek().is_none() {
        return Ok(());
    }

    let mut objects = BTreeMap::new();
    for object in offer.objects.iter().chain(offer.lookups) {
        objects.insert(known_as(store, object.0.as_str()), object);
    }

    while examiners.peek().is_some() {
        let mut calls = Vec::new();
        for examiner in examiners.by_ref().take(knob!(MAX_READS, 1, 2)) {
            if let Some((name, meta)) = objects.get(examiner.name()) {
                calls.push(examine(store, name, meta, examiner));
            }
        }
        for examined in join_all(calls).await {
            selection.add_examined(examined?);
        }
    }
    Ok(())
}

/// Looks only in the folders that the job reads, because its user may have no right to others.
async fn look_up_unoffered<S: Store>(store: &S, selection: &mut Selection<'_>) -> Result<(), Error> {
    let mut objects = Vec::new();
    for known in selection.unoffered() {
        if selection.is_in_sources(&known)
            && let Ok(name) = Name::new(in_store(store, &known))
        {
            objects.push((known, name));
        }
    }

    for batch in objects.chunks(knob!(MAX_READS, 1, 2)) {
        let calls: Vec<_> = batch.iter().map(|(_, name)| store.head(name)).collect();
        for ((known, _), found) in batch.iter().zip(join_all(calls).await) {
            match found {
                Ok(meta) => selection.set_len(known.clone(), Some(meta.len)),
                Err(e) if e.kind == Kind::NotFound => selection.set_len(known.clone(), None),
                Err(e) if e.kind == Kind::Denied => {}
                Err(e) => return Err(e),
            }
        }
    }
    Ok(())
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
            Publish::Rename => File::version_from_times(&meta.modified_ms.to_string(), meta.changed_ns.into()),
            Publish::Copy => meta.version.0.clone(),
        };
        File { name: known_as(store, name.as_str()), len: meta.len, version, has_exact_time: false }
    };
    let files = offer.objects.iter().map(file).collect();
    let mut selection = Selection::new(table, choices, sources(store, offer.patterns), files);
    selection.set_lookups(offer.lookups.iter().map(file).collect());
    selection
}

/// The table in a folder, given by its name or its [`known_as`]; `None` if there is none, or it may not be read.
pub(crate) async fn table_to_read<S: Store>(store: &S, folder: &str) -> Result<Option<Table>, Error> {
    let folder = in_store(store, folder).trim_end_matches('/');
    let Ok(manifest) = Name::new(format!("{folder}/{SUCCESS}")) else { return Ok(None) };

    match latest_content(store, &manifest).await {
        Ok(bytes) => Ok(Table::from_bytes(&bytes).ok()),
        Err(e) if matches!(e.kind, Kind::NotFound | Kind::Denied) => Ok(None),
        Err(e) => Err(e),
    }
}

async fn examine<S: Store>(store: &S, name: &Name, meta: &Meta, mut examiner: Examiner) -> Result<Examined, Error> {
    for start in (0..meta.len).step_by(READ as usize) {
        let piece = start..meta.len.min(start + READ);
        examiner.push(&store.get_version(name, &meta.version, piece).await.map_err(raced)?);
        while examiner.step() {
            yield_now().await;
        }
    }
    Ok(examiner.finish())
}

/// Lets other tasks run once, such as the leader's heartbeats.
async fn yield_now() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
