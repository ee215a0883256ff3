//! Publishes a job's output after its commit, and deletes the job's other objects when it has ended.
//!
//! Any number of callers may [`publish`] the same output, even concurrently, and each may crash at any [`Operation`].
//! Readers still see either the whole output or none of it, and the next caller finishes the work. [`append()`] adds an
//! output to a table instead.

mod append;
mod obstacle;
mod select;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use futures_util::future::join_all;
use gristmill_engine::knob;

use crate::store::{self, Error, Kind, Meta, Name, PUBLISHING, Publish, Store, Version, content, list_all};
pub(crate) use append::refused;
pub(crate) use append::{Work, append_with};
pub use append::{append, table};
use gristmill_engine::mem::digest::{Digest, Digester};
use gristmill_engine::output::commit::{Manifest, SUCCESS};
use gristmill_engine::output::table::Table;
use gristmill_engine::scratch::Mapping;
use obstacle::exists;
pub use obstacle::{Obstacle, obstacle, replaces_rows};
pub use select::{Offer, known_as, select};
pub(crate) use select::{selection, sources, table_to_read};

/// Folder in which all clusters keep their own objects.
const HOME: &str = ".gristmill";
/// Folder below a cluster's folder. In stores that publish by renaming, the objects of an ended job are moved there
/// before they are deleted.
pub(crate) const ENDED: &str = ".ended";
/// Maximum size in bytes of a side file that replaces an existing object. No store offers a copy that is conditional on
/// the target's version, so the file must be read into memory and uploaded again.
const MAX_REPLACING: u64 = 256 << 20;
/// Maximum number of concurrent calls to the store. Each may hold up to 8 MiB, as small copies within S3 pass through
/// memory.
const MAX_CALLS: usize = 16;

/// Describes the output of a committed job. Reduce attempts write their parts under unique names ([`attempt_key`]), and
/// the decision says which of these objects make up the output.
#[derive(Clone, Debug)]
pub struct Decision {
    pub cluster: String,
    /// The job's id, which is never reused in the cluster.
    pub job: String,
    /// Folder of the output.
    pub output: Name,
    /// Whether an existing output is replaced.
    pub overwrite: bool,
    /// The objects that become the output's parts, in the order of the manifest's parts.
    pub parts: Vec<Source>,
    /// Other files of the output, with their content: the app's extra files, bad records, and files that scripts wrote.
    pub files: Vec<(String, Content)>,
    /// Other files of the output that are already in the store: the side files that the job's tasks wrote.
    pub copies: Vec<(String, Source)>,
    /// Content of `_SUCCESS`. Its `job` must be set, and that job must not publish this output with any other decision.
    pub manifest: Manifest,
}

impl Decision {
    fn method(&self, store: &impl Store) -> Publish {
        store.publish_at(self.output.as_str())
    }
}

/// The content of a file: bytes in memory, or a mapped file. Clones share it.
#[derive(Clone)]
pub struct Content(pub Arc<dyn Mapping>);

impl Content {
    fn summary(&self) -> (u64, Digest) {
        let bytes = self.0.bytes();
        (bytes.len() as u64, Digest::of(bytes))
    }
}

impl From<Vec<u8>> for Content {
    fn from(bytes: Vec<u8>) -> Self {
        Self(Arc::new(bytes))
    }
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.bytes().len())
    }
}

/// An object written by a reduce attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    pub key: Name,
    pub len: u64,
    /// Digest reported by the attempt. Checked only if an object with the target's name already exists; a fresh copy
    /// is not verified.
    pub digest: Digest,
}

/// The folder of everything that a job leaves in the store, except its output.
///
/// # Errors
/// Fails if `cluster` or `job` is not valid in a name.
pub fn home(cluster: &str, job: &str) -> Result<Name, Error> {
    Name::new(format!("{HOME}/{cluster}/{job}"))
}

/// The name under which a reduce attempt writes its part, unique to the attempt.
///
/// # Errors
/// Fails if an argument is not valid in a name.
pub fn attempt_key(cluster: &str, job: &str, part: u32, attempt: &str) -> Result<Name, Error> {
    home(cluster, job)?.join(&format!("parts/{part:05}-{attempt}"))
}

/// The objects of the existing output, as listed when overwriting began.
type Replaced = Vec<(Name, Meta)>;

/// One step of publishing. It is safe for any caller to repeat it at any later time.
#[derive(Clone, Debug)]
pub enum Operation {
    /// Put these bytes. An existing object must have the same bytes.
    Put(Name, Content),
    /// Copy an object. An existing target must have the same bytes.
    Copy(Source, Name),
    /// Replace the given version of an object with these bytes. If the object has another version, it must already
    /// contain the same bytes.
    Replace(Name, Version, Content),
    /// Like `Replace`, but takes the bytes from a source object.
    ReplaceByCopy(Name, Version, Source),
    /// Rename a folder. If the flag is set, exchange it with the existing target folder.
    Rename(Name, Name, bool),
    /// Delete an object, if it still has this version.
    Delete(Name, Version),
}

/// Lists the operations that publish an output. When publishing by rename, `call` names the staging folder, so it must
/// be unique for each call.
///
/// - [`Publish::Rename`]: the output is assembled in the staging folder with hard links, and then renamed into place.
///   If it replaces an old output, the same rename swaps the two folders.
/// - [`Publish::Copy`]: parts are copied into place in create-only mode, `_SUCCESS` last. Readers must look for
///   `_SUCCESS` and read only the parts that it lists. An old output stays intact until `_SUCCESS` is written: the new
///   parts get different names, `_SUCCESS` is replaced only if it still has the old version, and then the old parts are
///   deleted by version. If the old output were deleted first, a delayed delete could remove new parts. The marker file
///   `_PUBLISHING` is copied before the first part, and [`publish`] deletes it after writing `_SUCCESS`. It lets
///   readers distinguish an unfinished output from a folder of unrelated files.
///
/// # Errors
/// Fails if a name is not valid.
pub(crate) fn operations(
    decision: &Decision,
    way: Publish,
    call: &str,
    replaced: &Replaced,
) -> Result<Vec<Operation>, Error> {
    match way {
        Publish::Rename => rename_operations(decision, call),
        Publish::Copy => copy_operations(decision, replaced),
    }
}

fn rename_operations(decision: &Decision, call: &str) -> Result<Vec<Operation>, Error> {
    let folder = home(&decision.cluster, &decision.job)?.join(&format!("publish/{call}"))?;
    let mut operations = Vec::new();
    for (name, bytes) in &decision.files {
        operations.push(Operation::Put(folder.join(name)?, bytes.clone()));
    }

    let success = folder.join(SUCCESS)?;
    let manifest = encoded(&decision.manifest)?;
    operations.push(Operation::Put(success, manifest.into()));
    // Copy after the puts. If the job's folder was cleared in the meantime, the copies fail for lack of sources, so an
    // incomplete staging folder is never renamed into place.
    for (name, source) in &decision.copies {
        operations.push(Operation::Copy(source.clone(), folder.join(name)?));
    }

    for (source, part) in decision.parts.iter().zip(&decision.manifest.parts) {
        operations.push(Operation::Copy(source.clone(), folder.join(&part.name)?));
    }

    operations.push(Operation::Rename(folder, decision.output.clone(), decision.overwrite));
    Ok(operations)
}

fn copy_operations(decision: &Decision, replaced: &Replaced) -> Result<Vec<Operation>, Error> {
    let ready = home(&decision.cluster, &decision.job)?.join("ready")?;
    let output = &decision.output;
    let versions: BTreeMap<&Name, &Version> = replaced.iter().map(|(name, meta)| (name, &meta.version)).collect();
    let old_version = |name: &Name| versions.get(name).map(|version| (*version).clone());
    let mut manifest = decision.manifest.clone();
    if !replaced.is_empty() {
        for part in &mut manifest.parts {
            part.name = renamed(&part.name, &decision.job);
        }
    }

    let success = (SUCCESS.to_string(), Content::from(encoded(&manifest)?));
    let files: Vec<&(String, Content)> = decision.files.iter().chain([&success]).collect();
    let mut operations = Vec::new();
    for (name, bytes) in &files {
        operations.push(Operation::Put(ready.join(name)?, bytes.clone()));
    }

    let has_marker = old_version(&output.join(PUBLISHING)?).is_some();
    if !has_marker {
        let key = ready.join(PUBLISHING)?;
        let mark = Content::from(decision.job.clone().into_bytes());
        let (len, digest) = mark.summary();
        operations.push(Operation::Put(key.clone(), mark));
        operations.push(Operation::Copy(Source { key, len, digest }, output.join(PUBLISHING)?));
    }

    let mut kept = BTreeSet::new();
    for (source, part) in decision.parts.iter().zip(&manifest.parts) {
        let target = output.join(&part.name)?;
        operations.push(Operation::Copy(source.clone(), target.clone()));
        kept.insert(target);
    }

    for (name, source) in &decision.copies {
        let target = output.join(name)?;
        let operation = match old_version(&target) {
            Some(_) if source.len > MAX_REPLACING => {
                let max_mib = MAX_REPLACING >> 20;
                let text =
                    format!("a file of more than {max_mib} MiB cannot replace {target}; remove the old output first");
                return Err(Error::new(Kind::Denied, text));
            }
            Some(version) => Operation::ReplaceByCopy(target.clone(), version, source.clone()),
            None => Operation::Copy(source.clone(), target.clone()),
        };
        operations.push(operation);
        kept.insert(target);
    }

    for (name, bytes) in &files {
        let target = output.join(name)?;
        let operation = match old_version(&target) {
            Some(version) => Operation::Replace(target.clone(), version, bytes.clone()),
            None => {
                let (len, digest) = bytes.summary();
                let source = Source { key: ready.join(name)?, len, digest };
                Operation::Copy(source, target.clone())
            }
        };
        operations.push(operation);
        kept.insert(target);
    }

    for (name, meta) in replaced {
        if !kept.contains(name) {
            operations.push(Operation::Delete(name.clone(), meta.version.clone()));
        }
    }
    Ok(operations)
}

/// The name for a new part that must coexist with the old part of the same name. Inserts the job's id before the
/// extension, because the extension identifies the codec.
fn renamed(part: &str, job: &str) -> String {
    let name_start = part.rfind('/').map_or(0, |slash| slash + 1);
    let (folder, name) = part.split_at(name_start);
    match name.split_once('.') {
        Some((stem, extension)) => format!("{folder}{stem}-{job}.{extension}"),
        None => format!("{part}-{job}"),
    }
}

fn encoded(manifest: &Manifest) -> Result<Vec<u8>, Error> {
    manifest.to_bytes().map_err(|e| Error::new(Kind::Corrupt, format!("cannot encode {SUCCESS}: {e}")))
}

/// Publishes an output after its commit. `call` must be unique among all calls for this job.
///
/// # Errors
/// [`Kind::Retryable`]: call again, with another `call`. [`Kind::AlreadyExists`] and [`Kind::Denied`]: something else
/// already exists under the output's name. [`Kind::NotFound`]: the job has ended.
pub async fn publish<S: Store>(store: &S, decision: &Decision, call: &str) -> Result<(), Error> {
    publish_stepwise(store, decision, call, |_| {}).await
}

/// Like [`publish`], but calls `before` with each operation before running it.
///
/// # Errors
/// Same as [`publish`].
pub(crate) async fn publish_stepwise<S: Store>(
    store: &S,
    decision: &Decision,
    call: &str,
    before: impl Fn(&Operation),
) -> Result<(), Error> {
    check(decision)?;
    if is_published(store, decision).await? {
        return finish(store, decision).await;
    }

    let replaced = if decision.overwrite { replaced(store, decision).await? } else { Replaced::new() };

    if !decision.overwrite && decision.method(store) == Publish::Copy {
        check_no_foreign_files(store, decision).await?;
    }

    let operations = operations(decision, decision.method(store), call, &replaced)?;
    let staging_count = operations.iter().take_while(|operation| matches!(operation, Operation::Put(..))).count();
    let (staging, publishing) = operations.split_at(staging_count);
    let published = async {
        run_in_order(store, staging, &before).await?;
        check_not_cleared(store, decision).await?;
        run_in_order(store, publishing, &before).await
    };

    if let Err(e) = published.await {
        // Another caller may have published the output first.
        let may_have_lost_race = matches!(e.kind, Kind::NotFound | Kind::AlreadyExists | Kind::Changed);
        if may_have_lost_race && is_published(store, decision).await? {
            return finish(store, decision).await;
        }
        return Err(e);
    }
    unmark(store, decision).await
}

/// Fails if [`clear`] has run, in stores that publish by copying. A late caller stages its files again from memory, and
/// would otherwise copy them into a folder that another job may own by now.
async fn check_not_cleared<S: Store>(store: &S, decision: &Decision) -> Result<(), Error> {
    if decision.method(store) == Publish::Copy
        && let Some(part) = decision.parts.first()
    {
        store.head(&part.key).await?;
    }
    Ok(())
}

/// Refuses to publish into a folder in which somebody put files while the job ran. Publishing would add a `_PUBLISHING`
/// marker, which makes the folder look like a job's output, so a later `--overwrite` would delete those files.
async fn check_no_foreign_files<S: Store>(store: &S, decision: &Decision) -> Result<(), Error> {
    let Some(obstacle) = obstacle(store, &decision.output, decision.overwrite).await? else { return Ok(()) };
    let are_ours = has_begun(store, decision).await? || is_published(store, decision).await?;
    if are_ours { Ok(()) } else { Err(obstacle.error(&decision.output)) }
}

fn check(decision: &Decision) -> Result<(), Error> {
    let Decision { manifest, parts, job, .. } = decision;
    let has_content = !parts.is_empty() || manifest.segments;
    let lists_all_parts = manifest.parts.len() == parts.len();
    if lists_all_parts && has_content && manifest.job.is_some() {
        return Ok(());
    }
    Err(Error::new(Kind::Corrupt, format!("the manifest of job {job} does not match its parts; report this as a bug")))
}

/// Whether the output is in place and belongs to this job.
async fn is_published<S: Store>(store: &S, decision: &Decision) -> Result<bool, Error> {
    let name = decision.output.join(SUCCESS)?;
    let bytes = match content(store, &name).await {
        Err(e) if e.kind == Kind::NotFound => return Ok(false),
        bytes => bytes?,
    };

    let has_this_job = |table: Table| decision.manifest.job.as_ref().is_some_and(|job| table.has_job(job));
    match Manifest::from_bytes(&bytes) {
        Ok(manifest) if manifest.job == decision.manifest.job => Ok(true),
        // This job published the output, and another job has appended to it since.
        Ok(_) if Table::from_bytes(&bytes).is_ok_and(has_this_job) => Ok(true),
        // Azure shows an empty object while a copy is in progress, so an empty `_SUCCESS` may be this job's. Report the
        // output as unpublished, so that the caller publishes again.
        _ if bytes.is_empty() && has_begun(store, decision).await? => Ok(false),
        _ if decision.overwrite => Ok(false),
        _ => Err(Obstacle::Exists.error(&decision.output)),
    }
}

/// Whether an earlier call has begun to copy this output, in stores that publish by copying. Such a call first writes
/// a copy of `_SUCCESS` into the job's folder.
async fn has_begun<S: Store>(store: &S, decision: &Decision) -> Result<bool, Error> {
    if decision.method(store) == Publish::Rename {
        return Ok(false);
    }
    let ready = home(&decision.cluster, &decision.job)?.join("ready")?;
    exists(store, &ready.join(SUCCESS)?).await
}

/// Lists the objects of the old output. In stores that publish by copying, the first caller saves this list before
/// copying anything, so that later callers do not mistake new parts for old ones.
async fn replaced<S: Store>(store: &S, decision: &Decision) -> Result<Replaced, Error> {
    let note = home(&decision.cluster, &decision.job)?.join("replaced")?;
    if decision.method(store) == Publish::Copy
        && let Some(saved) = saved_listing(store, &note).await?
    {
        return Ok(saved);
    }

    let existing = list_all(store, &decision.output.below()).await?;
    let marks = [decision.output.join(SUCCESS)?, decision.output.join(PUBLISHING)?];
    let is_output = existing.iter().any(|(name, _)| marks.contains(name));
    if !existing.is_empty() && !is_output {
        return Err(Obstacle::Foreign.error(&decision.output));
    }
    if decision.method(store) == Publish::Rename {
        return Ok(existing);
    }

    let json =
        serde_json::to_vec(&existing).map_err(|e| Error::new(Kind::Corrupt, format!("cannot encode {note}: {e}")))?;
    match store.put(&note, Arc::new(json)).await {
        Err(e) if e.kind == Kind::AlreadyExists => {}
        done => done?,
    }

    let saved = saved_listing(store, &note).await?;
    saved.ok_or_else(|| Error::new(Kind::NotFound, format!("{note} was deleted, because the job has ended")))
}

async fn saved_listing<S: Store>(store: &S, note: &Name) -> Result<Option<Replaced>, Error> {
    let bytes = match content(store, note).await {
        Err(e) if e.kind == Kind::NotFound => return Ok(None),
        bytes => bytes?,
    };
    let decoded = serde_json::from_slice(&bytes);
    decoded.map(Some).map_err(|e| Error::new(Kind::Corrupt, format!("cannot decode {note}: {e}")))
}

/// Deletes this job's `_PUBLISHING` marker, once the output is complete.
async fn unmark<S: Store>(store: &S, decision: &Decision) -> Result<(), Error> {
    if decision.method(store) == Publish::Rename {
        return Ok(());
    }

    let mark = decision.output.join(PUBLISHING)?;
    let unmarked = async {
        let meta = store.head(&mark).await?;
        let is_ours = store.get(&mark, 0..meta.len).await? == decision.job.as_bytes();
        if is_ours { store.delete(&mark, Some(&meta.version)).await } else { Ok(()) }
    };
    match unmarked.await {
        Err(e) if e.kind == Kind::NotFound => Ok(()),
        done => done,
    }
}

/// Deletes the `_PUBLISHING` marker and any remaining parts of the old output, in case the caller that published the
/// new output stopped before deleting them.
async fn finish<S: Store>(store: &S, decision: &Decision) -> Result<(), Error> {
    unmark(store, decision).await?;
    if !decision.overwrite || decision.method(store) == Publish::Rename {
        return Ok(());
    }

    let note = home(&decision.cluster, &decision.job)?.join("replaced")?;
    let Some(replaced) = saved_listing(store, &note).await? else { return Ok(()) };

    // A late caller may have saved that list after the job was cleared. It then names the new parts too.
    let published = match content(store, &decision.output.join(SUCCESS)?).await {
        Err(e) if e.kind == Kind::NotFound => return Ok(()),
        bytes => bytes?,
    };
    let Ok(published) = Manifest::from_bytes(&published) else { return Ok(()) };
    let listed = published.parts.iter().map(|part| decision.output.join(&part.name));
    let listed: BTreeSet<Name> = listed.collect::<Result<_, _>>()?;

    let mut deletions = copy_operations(decision, &replaced)?;
    deletions.retain(|operation| matches!(operation, Operation::Delete(name, _) if !listed.contains(name)));
    for batch in batches(&deletions) {
        run_all(store, batch).await?;
    }
    Ok(())
}

/// Groups consecutive operations into batches that can run concurrently. The operations of a batch are all of the same
/// kind. An operation on `_SUCCESS` or `_PUBLISHING` always gets its own batch, because its position in the order
/// matters.
fn batches(operations: &[Operation]) -> impl Iterator<Item = &[Operation]> {
    let is_mark = |name: &Name| {
        let file_name = name.as_str().rsplit('/').next();
        matches!(file_name, Some(SUCCESS | PUBLISHING))
    };
    let commute = move |a: &Operation, b: &Operation| match (a, b) {
        (Operation::Put(a, _), Operation::Put(b, _))
        | (Operation::Copy(_, a), Operation::Copy(_, b))
        | (Operation::Delete(a, _), Operation::Delete(b, _)) => !is_mark(a) && !is_mark(b),
        _ => false,
    };
    operations.chunk_by(commute).flat_map(|group| group.chunks(knob!(MAX_CALLS, 1, 2)))
}

/// Runs operations in [`batches`], and calls `before` with each one that it is about to run.
async fn run_in_order<S: Store>(store: &S, operations: &[Operation], before: impl Fn(&Operation)) -> Result<(), Error> {
    for batch in batches(operations) {
        for operation in batch {
            before(operation);
        }
        run_all(store, batch).await?;
    }
    Ok(())
}

/// Runs operations concurrently, and waits for all of them even if one fails.
async fn run_all<S: Store>(store: &S, batch: &[Operation]) -> Result<(), Error> {
    let results = join_all(batch.iter().map(|operation| run(store, operation))).await;
    results.into_iter().collect()
}

async fn run<S: Store>(store: &S, operation: &Operation) -> Result<(), Error> {
    match operation {
        Operation::Put(to, bytes) => {
            let done = store.put(to, bytes.0.clone()).await;
            accept_if_identical(store, done, to, bytes.summary()).await
        }
        Operation::Copy(from, to) => {
            let done = store.copy(&from.key, to).await;
            accept_if_identical(store, done, to, (from.len, from.digest)).await
        }
        Operation::ReplaceByCopy(to, version, from) => {
            let bytes = content(store, &from.key).await?;
            let done = store.replace(to, version, Arc::new(bytes)).await;
            accept_if_identical(store, done, to, (from.len, from.digest)).await
        }
        Operation::Replace(to, version, bytes) => {
            let done = store.replace(to, version, bytes.0.clone()).await;
            accept_if_identical(store, done, to, bytes.summary()).await
        }
        Operation::Rename(from, to, exchange) => store.rename(from, to, *exchange).await,
        Operation::Delete(name, version) => store.delete(name, Some(version)).await,
    }
}

/// Turns a conflict error into success if the existing object already has the expected length and digest.
async fn accept_if_identical<S: Store>(
    store: &S,
    done: Result<(), Error>,
    name: &Name,
    expected: (u64, Digest),
) -> Result<(), Error> {
    let conflict = match done {
        Err(e) if matches!(e.kind, Kind::AlreadyExists | Kind::Changed) => e,
        done => return done,
    };

    let (expected_len, expected_digest) = expected;
    let len = store.head(name).await?.len;
    if len != expected_len {
        return Err(conflict);
    }

    let mut digester = Digester::default();
    let digest_piece = |bytes: &[u8]| {
        digester.update(bytes);
        Ok(())
    };
    store::read(store, name, digest_piece).await?;
    if digester.finish() == expected_digest { Ok(()) } else { Err(conflict) }
}

/// Deletes everything that an ended job left in the store, except its output. Only after that may another job use the
/// output's name.
///
/// A delayed publisher then finds nothing to copy or rename, because every operation that makes an output visible takes
/// its bytes from the job's own folder. Such a publisher may still write new objects into that folder, so this function
/// can be called any number of times.
///
/// # Errors
/// Fails if the store fails; call again.
pub async fn clear<S: Store>(store: &S, cluster: &str, job: &str) -> Result<(), Error> {
    let home = home(cluster, job)?;
    match store.publish() {
        Publish::Rename => {
            // Move the folder away atomically before deleting its contents, so that no publisher can rename a
            // half-deleted staging folder into place.
            let ended = Name::new(format!("{HOME}/{cluster}/{ENDED}/{job}"))?;
            delete_below(store, &ended).await?;
            let exchange = false;
            match store.rename(&home, &ended, exchange).await {
                Ok(()) => delete_below(store, &ended).await,
                Err(e) if e.kind == Kind::NotFound => Ok(()),
                Err(e) => Err(e),
            }
        }
        Publish::Copy => {
            // Delete the staged `_SUCCESS` first, so that no publisher can publish it after some of the source parts
            // are gone.
            let staged_success = home.join("ready")?.join(SUCCESS)?;
            store.delete(&staged_success, None).await?;
            delete_below(store, &home).await?;

            // Also delete what a late publisher has staged meanwhile. One that stages its files after this finds that
            // the parts are gone, and stops.
            delete_below(store, &home).await
        }
    }
}

async fn delete_below<S: Store>(store: &S, folder: &Name) -> Result<(), Error> {
    let listed = list_all(store, &folder.below()).await?;
    let names: Vec<Name> = listed.into_iter().map(|(name, _)| name).collect();
    delete_all(store, &names).await
}

async fn delete_all<S: Store>(store: &S, names: &[Name]) -> Result<(), Error> {
    for batch in names.chunks(knob!(MAX_CALLS, 1, 2)) {
        let results = join_all(batch.iter().map(|name| store.delete(name, None))).await;
        for result in results {
            result?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
