//! The inputs of an attempt. If the store is on this machine, the worker reads its files in place. From objects in a
//! bucket, it fetches only the ranges that the attempt reads.
//!
//! Only the engine knows which ranges it needs, but the engine is synchronous and cannot wait for a download. So it
//! runs with the ranges that are already fetched. If it requests a missing range, the worker discards the result,
//! fetches the range, and runs the engine again. Little work is wasted, because the engine requests its ranges before
//! it maps any record.
//!
//! Ranges that hold records are fetched into the disk cache. If the disk is too small to hold the ranges of all slots,
//! a task may instead keep its ranges in memory, using up to half of its memory limit.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use gristmill_engine::knob;
use gristmill_engine::scratch::{Mapping, Slice, map_file, read_file};
use gristmill_engine::sync::lock;
use gristmill_engine::task::{self, Objects, Ranges};
use gristmill_proto::internal::v1 as wire;

use super::Options;
use crate::node::cache::Cache;
use crate::node::env::Env;
use crate::node::objects;
use crate::store::{Error, Name, Store as _};

/// Maximum number of concurrent range fetches or input checks.
const MAX_FETCHES: usize = 32;
/// Maximum total size in bytes of the ranges that are kept in memory because the engine reads them only to locate
/// records. Beyond this size, such ranges go into the disk cache too.
const MAX_PEEKED: u64 = 48 << 20;

/// Maximum size of a Parquet file that is fetched whole, in bytes. Up to this size, one request is cheaper than
/// separate requests for the footer and the columns.
const SMALL_PARQUET: u64 = 64 << 10;

/// The inputs of one attempt. Clones share the fetched bytes.
#[derive(Clone)]
pub(super) struct Inputs(Arc<BTreeMap<u32, Place>>);

enum Place {
    File(PathBuf, wire::PlannedObject),
    Remote(Arc<Remote>),
}

/// Where a requested range should be kept.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Destination {
    Memory,
    DiskCache,
}

/// An object in a bucket.
struct Remote {
    object: wire::PlannedObject,
    /// The fetched ranges by start offset. No range contains another.
    fetched: Mutex<BTreeMap<u64, Arc<dyn Mapping>>>,
    /// Ranges (start, end) that the engine has requested but that are not fetched yet.
    wanted: Mutex<BTreeMap<(u64, u64), Destination>>,
    /// Bytes that were fetched into memory.
    memory: AtomicU64,
}

impl Remote {
    fn new(object: wire::PlannedObject) -> Self {
        Self { object, fetched: Mutex::default(), wanted: Mutex::default(), memory: AtomicU64::new(0) }
    }

    fn find(&self, range: &Range<u64>) -> Option<Slice> {
        if range.is_empty() {
            return Slice::new(Arc::new(Vec::new()), 0, 0);
        }
        let fetched = lock(&self.fetched);
        let (start, bytes) = fetched.range(..=range.start).next_back()?;
        Slice::new(bytes.clone(), range.start - start, range.end - range.start)
    }

    fn get(&self, range: Range<u64>, destination: Destination) -> io::Result<Slice> {
        if range.end > self.object.size {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(bytes) = self.find(&range) {
            return Ok(bytes);
        }

        let mut wanted = lock(&self.wanted);
        let recorded = wanted.entry((range.start, range.end)).or_insert(destination);
        if destination == Destination::DiskCache {
            *recorded = destination;
        }
        Err(io::Error::other("these bytes were not fetched yet"))
    }

    fn whole(&self) -> io::Result<Slice> {
        self.get(0..self.object.size, Destination::DiskCache)
    }

    /// Fetches a range through `cache`, or into memory if `cache` is `None`.
    async fn fetch<E: Env>(&self, env: &E, cache: Option<&Cache<E::Rt>>, range: Range<u64>) -> Result<(), Error> {
        let bytes = match cache {
            Some(cache) => cache.get(env, &self.object, range.clone()).await?,
            None => {
                self.memory.fetch_add(range.end - range.start, Relaxed);
                let pieces = objects::planned_range(env, &self.object, range.clone());
                Arc::new(pieces.try_concat().await?)
            }
        };
        if self.find(&range).is_none() {
            let mut fetched = lock(&self.fetched);
            let is_within = |start: &u64, other: &mut Arc<dyn Mapping>| start + other.bytes().len() as u64 <= range.end;
            for superseded in fetched.extract_if(range.clone(), is_within) {
                drop(superseded);
            }
            fetched.insert(range.start, bytes);
        }
        Ok(())
    }
}

impl Drop for Remote {
    /// Releases the pages of the fetched ranges. The cache keeps them mapped, so they would otherwise count as the
    /// worker's memory.
    fn drop(&mut self) {
        for bytes in lock(&self.fetched).values() {
            bytes.release(0..bytes.bytes().len());
        }
    }
}

impl Ranges for Remote {
    fn peek(&self, range: Range<u64>) -> io::Result<Slice> {
        self.get(range, Destination::Memory)
    }

    fn map(&self, range: Range<u64>) -> io::Result<Slice> {
        self.get(range, Destination::DiskCache)
    }
}

impl Inputs {
    /// The planned objects with these numbers. Nothing is fetched yet.
    pub(super) fn new<E: Env>(
        env: &E,
        plan: &wire::PlanFile,
        numbers: impl Iterator<Item = u32>,
    ) -> Result<Self, Error> {
        let mut places = BTreeMap::new();
        for number in numbers {
            let Some(object) = plan.objects.get(number as usize).cloned() else { continue };
            let place = match env.store().local_path(&Name::new(object.name.as_str())?) {
                Some(path) => Place::File(path, object),
                None => Place::Remote(Arc::new(Remote::new(object))),
            };
            places.insert(number, place);
        }
        Ok(Self(Arc::new(places)))
    }

    fn remotes(&self) -> impl Iterator<Item = &Arc<Remote>> {
        self.0.values().filter_map(|place| if let Place::Remote(remote) = place { Some(remote) } else { None })
    }

    /// Marks an object to be fetched in full if the map task is known to read all of it, or if the cache already has
    /// all of it. A range that ends at 0 marks a file of a lookup table, which the task always needs in full.
    pub(super) fn want_whole<E: Env>(&self, cache: &Cache<E::Rt>, ranges: &[task::Range]) {
        for range in ranges {
            let Some(Place::Remote(remote)) = self.0.get(&range.object) else { continue };
            let is_lookup_table = range.end == 0;
            let needs_whole = is_lookup_table || is_read_whole(range, &remote.object);
            if needs_whole || cache.has_whole(&remote.object) {
                // Requesting a missing range marks it as wanted.
                drop(remote.whole());
            }
        }
    }

    /// Bytes that can be read without a fetch.
    pub(super) fn bytes(&self) -> u64 {
        let size = |place: &Place| match place {
            Place::File(_, object) => object.size,
            Place::Remote(remote) => lock(&remote.fetched).values().map(|bytes| bytes.bytes().len() as u64).sum(),
        };
        self.0.values().map(size).sum()
    }

    /// Bytes of fetched ranges that are in memory.
    pub(super) fn memory(&self) -> u64 {
        self.remotes().map(|remote| remote.memory.load(Relaxed)).sum()
    }

    /// Fetches the requested ranges. Returns whether there were any.
    pub(super) async fn fetch<E: Env>(&self, env: &E, cache: &Cache<E::Rt>, worker: &Options) -> Result<bool, Error> {
        let mut wanted = Vec::new();
        for remote in self.remotes() {
            let ranges = std::mem::take(&mut *lock(&remote.wanted));
            for ((start, end), destination) in ranges {
                wanted.push((remote, start..end, destination));
            }
        }
        if wanted.is_empty() {
            return Ok(false);
        }

        let bytes: u64 = wanted.iter().map(|(_, range, _)| range.end - range.start).sum();
        let is_disk_short = bytes.saturating_mul(worker.slots.into()) > cache.disk_share(env).await;
        let max_in_memory = if is_disk_short { u64::MAX } else { knob!(MAX_PEEKED, 0, 4096) };
        let mut room = max_in_memory.min(worker.task_memory / 2).saturating_sub(self.memory());

        let mut fetches = Vec::new();
        for (remote, range, destination) in wanted {
            let len = range.end - range.start;
            let prefers_memory = is_disk_short || destination == Destination::Memory;
            if prefers_memory && len <= room {
                room -= len;
                fetches.push(remote.fetch(env, None, range));
            } else {
                fetches.push(remote.fetch(env, Some(cache), range));
            }
        }

        let fetches = stream::iter(fetches).buffer_unordered(knob!(MAX_FETCHES, 1, 2));
        fetches.try_collect::<()>().await?;
        Ok(true)
    }

    /// Fails if a local file has changed since the job was planned. Fetched ranges need no check, because they always
    /// come from the planned version.
    pub(super) async fn check_files<E: Env>(&self, env: &E) -> Result<(), Error> {
        let files =
            self.0.values().filter_map(|place| if let Place::File(_, object) = place { Some(object) } else { None });
        unchanged(env, files.collect()).await
    }

    /// Fails if any input has changed. Call it after reading, because a concurrent write may have mixed two versions of a
    /// file.
    pub(super) async fn check_all<E: Env>(&self, env: &E) -> Result<(), Error> {
        let planned = self.0.values().map(|place| match place {
            Place::File(_, object) => object,
            Place::Remote(remote) => &remote.object,
        });
        unchanged(env, planned.collect()).await
    }
}

/// Whether a task reads all of an object. Returns `false` for a large Parquet file, because the task may need only some
/// of its columns and row groups, or none.
fn is_read_whole(range: &task::Range, object: &wire::PlannedObject) -> bool {
    if range.end - range.start != object.size {
        return false;
    }

    let is_large_parquet = object.name.ends_with(".parquet") && object.size > knob!(SMALL_PARQUET, 0, 1024);
    !is_large_parquet
}

async fn unchanged<E: Env>(env: &E, planned: Vec<&wire::PlannedObject>) -> Result<(), Error> {
    let checks = planned.into_iter().map(|object| objects::unchanged(env, object)).collect::<Vec<_>>();
    stream::iter(checks).buffer_unordered(knob!(MAX_FETCHES, 1, 2)).try_collect().await
}

impl Objects for Inputs {
    fn map(&self, number: u32) -> io::Result<Arc<dyn Mapping>> {
        match self.0.get(&number) {
            Some(Place::File(path, _)) => map_file(path),
            Some(Place::Remote(remote)) => Ok(Arc::new(remote.whole()?)),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn read_at(&self, number: u32, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        match self.0.get(&number) {
            Some(Place::File(path, _)) => read_file(path, buf, offset),
            _ => {
                let mapping = self.map(number)?;
                let mut rest = mapping.bytes().get(offset as usize..).unwrap_or_default();
                rest.read(buf)
            }
        }
    }

    fn ranges(&self, number: u32) -> Option<Arc<dyn Ranges>> {
        match self.0.get(&number)? {
            Place::Remote(remote) if remote.find(&(0..remote.object.size)).is_none() => Some(remote.clone()),
            _ => None,
        }
    }
}
