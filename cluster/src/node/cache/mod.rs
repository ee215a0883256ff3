//! Caches store objects, or byte ranges of them, on a worker's scratch disk. Each entry is fetched once and shared by
//! all attempts that read it.
//!
//! An entry is identified by name, version and range, so it is never out of date. Attempts wait for an entry that is
//! already being fetched. If space is needed, unused entries are removed, least recently used first. Entries in use stay,
//! even beyond the limit.
//!
//! The cache also keeps the dataset parts that this worker writes, so that the next step need not fetch them. The
//! published part may come from another attempt of the same task, so such a part is used only if its checksum matches
//! the dataset's manifest.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::TryStreamExt as _;
use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_raft::runtime::AsyncRuntime;

use super::env::Env;
use super::objects;
use super::paths;
use super::signal::Signal;
use super::spool::Spool;
use crate::control::commit::MAX_OWN_PARTS;
use crate::store::{Error, Kind};
use gristmill_engine::output::commit::{Manifest, SUCCESS};
use gristmill_engine::scratch::{self, Mapping, Scratch};

/// Maximum number of cached objects. Each takes one memory mapping, and Linux allows 65,530 mappings per process.
const MAX_OBJECTS: usize = 10_000;

/// Identifies a cached range of an object.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    name: String,
    /// `None` for a part that this worker wrote, until its checksum is verified.
    version: Option<String>,
    start: u64,
    end: u64,
}

/// The cached objects of one worker.
pub(crate) struct Cache<Rt: AsyncRuntime> {
    /// Maximum size of all entries, in bytes. Entries in use may exceed it.
    limit: u64,
    /// The latest result of [`Cache::disk_share`], in bytes. A fetch evicts unused entries to stay within both this
    /// value and `limit`.
    disk_share: AtomicU64,
    state: Mutex<Entries>,
    /// Raised when a fetch has succeeded or failed.
    settled: Signal<Rt>,
}

#[derive(Default)]
struct Entries {
    entries: BTreeMap<Key, Entry>,
    /// Logical clock. It timestamps each use for LRU eviction, and gives each file a unique name.
    clock: u64,
}

struct Entry {
    /// Name of the cache file. `None` for a part that this worker wrote: the attempt unlinks that file itself, and
    /// dropping the mapping frees the space.
    file: Option<String>,
    last_used: u64,
    /// `None` while the object is being fetched.
    mapping: Option<Arc<Counted>>,
}

/// Wraps a mapping in a separate `Arc`, whose count shows whether any attempt uses the entry. The count of the inner
/// `Arc` would not, because the scratch implementation may hold references to it too.
struct Counted(Arc<dyn Mapping>);

impl Mapping for Counted {
    fn bytes(&self) -> &[u8] {
        self.0.bytes()
    }
    fn is_intact(&self) -> bool {
        self.0.is_intact()
    }
    fn release(&self, range: Range<usize>) {
        self.0.release(range);
    }
}

impl Entries {
    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    fn bytes(&self) -> u64 {
        self.entries.keys().map(|key| key.end - key.start).sum()
    }

    /// Evicts unused entries until a new entry of `bytes` bytes fits within `limit`. Returns their files, which the
    /// caller deletes.
    fn make_room(&mut self, bytes: u64, limit: u64) -> Vec<String> {
        let mut files = Vec::new();
        while self.bytes().saturating_add(bytes) > limit || self.entries.len() >= knob!(MAX_OBJECTS, 1, 8) {
            let Some(entry) = self.remove_oldest(|_| true) else { break };
            if let Some(file) = entry.file {
                files.push(file);
            }
        }
        files
    }

    /// Evicts the least recently used entry that `selects` accepts and no attempt uses.
    fn remove_oldest(&mut self, selects: impl Fn(&Entry) -> bool) -> Option<Entry> {
        let is_idle = |entry: &Entry| entry.mapping.as_ref().is_some_and(|mapping| Arc::strong_count(mapping) == 1);
        let candidates = self.entries.iter().filter(|(_, entry)| is_idle(entry) && selects(entry));
        let (oldest, _) = candidates.min_by_key(|(_, entry)| entry.last_used)?;
        let key = oldest.clone();
        self.entries.remove(&key)
    }
}

/// A fetch in progress. If it is dropped, its file is removed, and another attempt may fetch the object.
struct Fetching<'c, Rt: AsyncRuntime> {
    cache: &'c Cache<Rt>,
    scratch: &'c dyn Scratch,
    key: Key,
    file: String,
}

impl<Rt: AsyncRuntime> Drop for Fetching<'_, Rt> {
    fn drop(&mut self) {
        let mut state = self.cache.lock();
        let is_this_fetch = |entry: &Entry| entry.file.as_ref() == Some(&self.file) && entry.mapping.is_none();
        if state.entries.get(&self.key).is_some_and(is_this_fetch) {
            state.entries.remove(&self.key);
            drop(state);
            // A file that cannot be removed now is deleted at the worker's next start.
            let _ = self.scratch.remove(&self.file);
        }
        self.cache.settled.raise();
    }
}

impl<Rt: AsyncRuntime> Cache<Rt> {
    /// An empty cache of at most `limit` bytes.
    pub(crate) fn new(limit: u64) -> Self {
        Self { limit, disk_share: u64::MAX.into(), state: Mutex::default(), settled: Signal::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets all objects. The caller deletes the files.
    pub(crate) fn clear(&self) {
        self.lock().entries.clear();
        self.settled.raise();
    }

    /// Caches a dataset part that this worker has written. `name` is the name under which it will be published.
    pub(crate) async fn keep<E: Env<Rt = Rt>>(&self, env: &E, name: String, part: Arc<dyn Mapping>) {
        let len = part.bytes().len();
        if len as u64 > self.limit {
            return;
        }

        part.release(0..len);
        let files = {
            let mut state = self.lock();
            let is_own = |entry: &Entry| entry.file.is_none();
            let own_parts = state.entries.values().filter(|entry| is_own(entry)).count();
            if own_parts >= knob!(MAX_OWN_PARTS, 1, 4) {
                state.remove_oldest(is_own);
            }
            let files = state.make_room(len as u64, self.limit);
            let entry = Entry { file: None, last_used: state.tick(), mapping: Some(Arc::new(Counted(part))) };
            state.entries.insert(Key { name, version: None, start: 0, end: len as u64 }, entry);
            files
        };

        if !files.is_empty() {
            remove(env, files).await;
        }
    }

    /// Checks this worker's own copy of a part against the manifest. Caches it under `key` if the checksums match, and
    /// drops it otherwise.
    async fn check_own_part<E: Env<Rt = Rt>>(&self, env: &E, key: &Key) {
        let unchecked = Key { version: None, ..key.clone() };
        let Some(part) = self.lock().entries.get(&unchecked).and_then(|entry| entry.mapping.clone()) else { return };
        let published = published_checksum(env, &key.name).await;
        let copy = part.clone();
        let checksum = move || {
            let crc = crc32c::crc32c(copy.bytes());
            if copy.is_intact() { Some(crc) } else { None }
        };
        let local = env.blocking(checksum).await.flatten();
        let mut state = self.lock();

        // A later attempt may have replaced the entry meanwhile.
        let is_checked = |entry: &Entry| entry.mapping.as_ref().is_some_and(|mapping| Arc::ptr_eq(mapping, &part));
        let removed = state.entries.remove(&unchecked);
        let checksums_match = published.is_some() && published == local;
        if let Some(entry) = removed.filter(is_checked)
            && checksums_match
        {
            state.entries.entry(key.clone()).or_insert(entry);
        }
    }

    /// Maximum disk space for cached inputs, in bytes: (cache size + free space) / 2. The other half is left for the
    /// output of tasks.
    pub(crate) async fn disk_share<E: Env<Rt = Rt>>(&self, env: &E) -> u64 {
        let scratch = env.scratch().clone();
        let free = env.blocking(move || scratch.free()).await.flatten();
        let share = free.map_or(u64::MAX, |free| free.saturating_add(self.lock().bytes()) / 2);
        self.disk_share.store(share, Relaxed);
        share
    }

    /// Whether the whole object is cached or being fetched. Includes this worker's own parts that are not verified yet.
    pub(crate) fn has_whole(&self, object: &wire::PlannedObject) -> bool {
        let has_version = |version| {
            let key = Key { name: object.name.clone(), version, start: 0, end: object.size };
            self.lock().entries.contains_key(&key)
        };
        has_version(None) || has_version(Some(object.version.clone()))
    }

    /// Removes all entries that no attempt uses. Returns whether there were any.
    pub(crate) async fn remove_unused<E: Env<Rt = Rt>>(&self, env: &E) -> bool {
        let (files, has_freed) = {
            let mut state = self.lock();
            let before = state.entries.len();
            let files = state.make_room(u64::MAX, self.limit);
            (files, state.entries.len() < before)
        };
        if has_freed {
            remove(env, files).await;
        }
        has_freed
    }

    /// Removes the entries whose object names `selects` accepts, except entries that are being fetched. Mappings that
    /// attempts already hold stay valid.
    pub(crate) async fn forget<E: Env<Rt = Rt>>(&self, env: &E, selects: impl Fn(&str) -> bool) {
        let is_selected = |key: &Key, entry: &mut Entry| entry.mapping.is_some() && selects(&key.name);
        let entries: Vec<_> = self.lock().entries.extract_if(.., is_selected).collect();
        if !entries.is_empty() {
            let files = entries.into_iter().filter_map(|(_, entry)| entry.file).collect();
            remove(env, files).await;
        }
    }

    /// A range of a planned object. Fetches it if it is not cached.
    ///
    /// # Errors
    /// [`Kind::Changed`] if the object has changed since the job was planned, [`Kind::Scratch`] if the disk fails, and
    /// errors of the store.
    pub(crate) async fn get<E: Env<Rt = Rt>>(
        &self,
        env: &E,
        object: &wire::PlannedObject,
        Range { start, end }: Range<u64>,
    ) -> Result<Arc<dyn Mapping>, Error> {
        let key = Key { name: object.name.clone(), version: Some(object.version.clone()), start, end };
        self.check_own_part(env, &key).await;
        let mut settled = self.settled.listen();
        let (fetching, evicted) = loop {
            {
                let mut state = self.lock();
                let now = state.tick();
                match state.entries.get_mut(&key) {
                    Some(Entry { mapping: Some(mapping), last_used, .. }) => {
                        *last_used = now;
                        return Ok(mapping.clone());
                    }
                    Some(_) => {}
                    None => {
                        let limit = self.limit.min(self.disk_share.load(Relaxed));
                        let evicted = state.make_room(end - start, limit);
                        let file = format!("{}{now}", paths::INPUTS);
                        let entry = Entry { file: Some(file.clone()), last_used: now, mapping: None };
                        state.entries.insert(key.clone(), entry);
                        break (Fetching { cache: self, scratch: &**env.scratch(), key, file }, evicted);
                    }
                }
            }
            settled.wait().await;
        };

        remove(env, evicted).await;
        match self.fetch(env, object, &fetching).await {
            // Unused entries may be filling the disk. Remove them and try once more.
            Err(e) if matches!(e.kind, Kind::Scratch | Kind::Denied) => {
                let has_freed = self.remove_unused(env).await;
                if !has_freed {
                    return Err(e);
                }
                self.fetch(env, object, &fetching).await
            }
            fetched => fetched,
        }
    }

    async fn fetch<E: Env<Rt = Rt>>(
        &self,
        env: &E,
        object: &wire::PlannedObject,
        fetching: &Fetching<'_, Rt>,
    ) -> Result<Arc<dyn Mapping>, Error> {
        let Key { start, end, .. } = fetching.key;
        let downloaded = download(env, object, start..end, &fetching.file).await?;
        let mapping = Arc::new(Counted(downloaded));
        let mut state = self.lock();
        // If the cache was cleared meanwhile, the entry is gone: this attempt keeps its mapping, and the caller of
        // `clear` deletes the file.
        let is_this_fetch = |entry: &&mut Entry| entry.file.as_ref() == Some(&fetching.file);
        if let Some(entry) = state.entries.get_mut(&fetching.key).filter(is_this_fetch) {
            entry.mapping = Some(mapping.clone());
        }
        Ok(mapping)
    }
}

/// Reads a part's CRC-32C from the manifest in the same folder.
async fn published_checksum<E: Env>(env: &E, name: &str) -> Option<u32> {
    let (folder, file) = name.rsplit_once('/')?;
    let manifest = objects::whole(env, &format!("{folder}/{SUCCESS}")).await.ok()?;
    let manifest = Manifest::from_bytes(&manifest).ok()?;
    let part = manifest.parts.into_iter().find(|part| part.name == file)?;
    Some(part.summary.crc32c)
}

async fn download<E: Env>(
    env: &E,
    object: &wire::PlannedObject,
    range: Range<u64>,
    file: &str,
) -> Result<Arc<dyn Mapping>, Error> {
    // An input that exceeds this worker's scratch limit would exceed it on the other workers too. Report `Denied`
    // rather than a disk failure, so that the error counts against the task instead of this worker.
    let is_beyond_limit = |e: &scratch::Error| e.source.kind() == std::io::ErrorKind::FileTooLarge;
    let on_scratch = |e| {
        let kind = if is_beyond_limit(&e) { Kind::Denied } else { Kind::Scratch };
        Error::new(kind, e.to_string())
    };
    let mut spool = Spool::create(env, file.to_string()).await.map_err(on_scratch)?;
    let mut reads = objects::planned_range(env, object, range);
    while let Some(bytes) = reads.try_next().await? {
        spool.write(env, bytes.into()).await.map_err(on_scratch)?;
    }
    spool.map(env).await.map_err(on_scratch)
}

/// Removes files. A file that cannot be removed now is deleted at the worker's next start.
async fn remove<E: Env>(env: &E, files: Vec<String>) {
    let scratch = env.scratch().clone();
    env.blocking(move || {
        for file in &files {
            drop(scratch.remove(file));
        }
    })
    .await;
}

#[cfg(test)]
mod tests;
