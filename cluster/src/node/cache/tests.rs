//! Tests of the cache, against a store that counts its reads.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use std::time::Duration;

use bytes::Bytes;
use gristmill_raft::net::BoxStream;
use gristmill_raft::tokio::TokioRuntime;

use super::super::env::{Apps, Note};
use super::super::rpc::{CallError, Method, Net};
use super::*;
use crate::store::{Memory, Meta, Name, Page, Publish, Store, Version};
use gristmill_engine::exec::Exec;
use gristmill_engine::output::PartSummary;
use gristmill_engine::output::commit::PartEntry;
use gristmill_engine::scratch::{Memory as Disk, Op, Scratch};

/// A store that counts reads, and delays each by 5 ms.
struct Reads(Memory, AtomicUsize);

impl Store for Reads {
    async fn head(&self, name: &Name) -> Result<Meta, Error> {
        self.0.head(name).await
    }
    async fn get(&self, name: &Name, range: Range<u64>) -> Result<Vec<u8>, Error> {
        self.1.fetch_add(1, Relaxed);
        TokioRuntime::sleep(std::time::Duration::from_millis(5)).await;
        self.0.get(name, range).await
    }
    async fn put(&self, name: &Name, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        self.0.put(name, bytes).await
    }
    async fn replace(&self, name: &Name, version: &Version, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        self.0.replace(name, version, bytes).await
    }
    async fn copy(&self, from: &Name, to: &Name) -> Result<(), Error> {
        self.0.copy(from, to).await
    }
    async fn list(&self, prefix: &str, after: Option<&Name>) -> Result<Page, Error> {
        self.0.list(prefix, after).await
    }
    async fn delete(&self, name: &Name, version: Option<&Version>) -> Result<(), Error> {
        self.0.delete(name, version).await
    }
    fn publish(&self) -> Publish {
        self.0.publish()
    }
    async fn rename(&self, from: &Name, to: &Name, exchange: bool) -> Result<(), Error> {
        self.0.rename(from, to, exchange).await
    }
}

/// An environment with a store and a disk, and no other nodes.
#[derive(Clone)]
struct World(Arc<(Reads, Arc<dyn Scratch>, Apps)>);

#[derive(Clone)]
struct NoNet;

impl Net for NoNet {
    fn call(
        &self,
        _: &str,
        _: Method,
        _: Bytes,
        _: Duration,
    ) -> impl Future<Output = Result<Bytes, CallError>> + Send + 'static + use<> {
        std::future::ready(Err(CallError::NotSent("nobody".into())))
    }
    fn fetch(&self, _: &str, _: Method, _: Bytes, _: Duration) -> BoxStream<'static, Result<Bytes, CallError>> {
        Box::pin(futures_util::stream::empty())
    }
}

impl Env for World {
    type Rt = TokioRuntime;
    type Net = NoNet;
    type Store = Reads;
    fn net(&self) -> &NoNet {
        &NoNet
    }
    fn store(&self) -> &Reads {
        &self.0.0
    }
    fn scratch(&self) -> &Arc<dyn Scratch> {
        &self.0.1
    }
    fn apps(&self) -> &Apps {
        &self.0.2
    }
    fn offload<T: Send + 'static>(
        &self,
        _: u64,
        _: impl FnOnce(&dyn Exec) -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send {
        std::future::ready(None)
    }
    fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send {
        std::future::ready(Some(work()))
    }
    fn wall_ms(&self) -> u64 {
        0
    }
    fn note(&self, _: Note) {}
}

/// An environment whose store has objects that contain their own names.
async fn world(disk: Disk, names: &[&str]) -> (World, Vec<wire::PlannedObject>) {
    let store = Reads(Memory::new(Publish::Copy), AtomicUsize::new(0));
    let mut planned = Vec::new();
    for name in names {
        let at = &Name::new(*name).unwrap();
        store.put(at, Arc::new(name.as_bytes().to_vec())).await.unwrap();
        let meta = store.head(at).await.unwrap();
        planned.push(wire::PlannedObject { name: name.to_string(), version: meta.version.0, size: meta.len });
    }
    (World(Arc::new((store, Arc::new(disk), Apps::new([], "")))), planned)
}

impl World {
    async fn get(&self, cache: &Cache<TokioRuntime>, object: &wire::PlannedObject) -> Result<Arc<dyn Mapping>, Error> {
        cache.get(self, object, 0..object.size).await
    }
    fn reads(&self) -> usize {
        self.0.0.1.load(Relaxed)
    }
    fn files(&self) -> usize {
        self.scratch().list("").unwrap().len()
    }
}

fn run(test: impl Future<Output = ()>) {
    // The tests need a runtime with timers.
    TokioRuntime::new(1).block_on(test);
}

#[test]
fn concurrent_readers_fetch_an_object_once() {
    run(async {
        let (world, planned) = world(Disk::default(), &["aaaa"]).await;
        let cache = Cache::new(100);
        let get = || world.get(&cache, &planned[0]);
        let ((one, two), three) = both(both(get(), get()), get()).await;
        for mapping in [one, two, three, get().await] {
            assert_eq!(mapping.unwrap().bytes(), b"aaaa");
        }
        assert_eq!(world.reads(), 1);
    });
}

#[test]
fn a_range_is_fetched_without_the_rest_of_its_object() {
    run(async {
        let ((world, planned), cache) = (world(Disk::default(), &["abcdef"]).await, Cache::new(100));
        for _ in 0..2 {
            assert_eq!(cache.get(&world, &planned[0], 2..4).await.unwrap().bytes(), b"cd");
        }
        assert!(!cache.has_whole(&planned[0]));
        assert_eq!((world.reads(), cache.lock().bytes()), (1, 2));
    });
}

#[test]
fn unused_objects_are_removed_least_recently_used_first() {
    run(async {
        let (world, planned) = world(Disk::default(), &["aaaa", "bbbb", "cccc", "dddd"]).await;
        let cache = Cache::new(8);
        let get = async |n: usize| world.get(&cache, &planned[n]).await.unwrap();
        let held = get(0).await;
        drop(get(1).await);
        drop(get(2).await);
        assert_eq!(world.files(), 2, "the unused object b is removed");
        drop(get(0).await);
        drop(get(2).await);
        assert_eq!(world.reads(), 3, "a and c are cached");
        drop(held);
        drop(get(2).await);
        drop(get(3).await);
        assert_eq!(world.files(), 2, "object a is removed once it is unused");
        drop(get(2).await);
        assert_eq!(world.reads(), 4);
    });
}

#[test]
fn objects_that_changed_since_planning_are_rejected() {
    run(async {
        let (world, planned) = world(Disk::default(), &["aaaa"]).await;
        let cache = Cache::new(8);
        let other = wire::PlannedObject { version: "other".into(), ..planned[0].clone() };
        let longer = wire::PlannedObject { size: 5, ..planned[0].clone() };
        for object in [other, longer] {
            assert_eq!(world.get(&cache, &object).await.map(drop).unwrap_err().kind, Kind::Changed);
        }
        world.store().delete(&Name::new("aaaa").unwrap(), None).await.unwrap();
        let e = world.get(&cache, &planned[0]).await.map(drop).unwrap_err();
        assert!(e.kind == Kind::Changed && e.text.contains("was deleted"), "{e}");
        assert_eq!(world.files(), 0, "a failed fetch leaves no file");
    });
}

#[test]
fn unused_objects_are_removed_if_the_disk_is_full() {
    run(async {
        let written = AtomicUsize::new(0);
        // The disk is full at the first write of the second object.
        let disk = Disk::failing(move |op, _| match op {
            Op::Write(_) if written.fetch_add(1, Relaxed) == 1 => Some(std::io::ErrorKind::StorageFull.into()),
            _ => None,
        });
        let (world, planned) = world(disk, &["aaaa", "bbbb"]).await;
        let cache = Cache::new(100);
        for object in &planned {
            drop(world.get(&cache, object).await.unwrap());
        }
        assert_eq!(world.files(), 1, "the unused object a is removed");
    });
}

#[test]
fn an_abandoned_fetch_leaves_no_file() {
    run(async {
        let ((world, planned), cache) = (world(Disk::default(), &["aaaa"]).await, Cache::new(8));
        let mut fetch = Box::pin(world.get(&cache, &planned[0]));
        assert!(futures_util::FutureExt::now_or_never(&mut fetch).is_none());
        assert_eq!(world.files(), 1);
        drop(fetch);
        assert_eq!(world.files(), 0);
    });
}

/// Publishes a dataset with one part, and returns that part.
async fn published(world: &World, folder: &str, bytes: &[u8]) -> wire::PlannedObject {
    let summary = PartSummary { records: 1, bytes: bytes.len() as u64, crc32c: crc32c::crc32c(bytes) };
    let manifest = Manifest::new("app", vec![PartEntry { name: "part".into(), summary }], BTreeMap::new(), 0);
    let name = |file: &str| Name::new(format!("{folder}/{file}")).unwrap();
    world.store().put(&name(SUCCESS), Arc::new(manifest.to_bytes().unwrap())).await.unwrap();
    world.store().put(&name("part"), Arc::new(bytes.to_vec())).await.unwrap();
    let meta = world.store().head(&name("part")).await.unwrap();
    wire::PlannedObject { name: name("part").to_string(), version: meta.version.0, size: meta.len }
}

#[test]
fn an_own_part_is_fetched_only_if_another_attempt_has_published_other_bytes() {
    run(async {
        for (own, files) in [(b"aaaa", 0), (b"aaab", 1)] {
            let ((world, _), cache) = (world(Disk::default(), &[]).await, Cache::new(8));
            let part = published(&world, "a", b"aaaa").await;
            cache.keep(&world, part.name.clone(), Arc::new(own.to_vec())).await;
            let (one, two) = both(world.get(&cache, &part), world.get(&cache, &part)).await;
            assert_eq!([one.unwrap().bytes(), two.unwrap().bytes()], [b"aaaa"; 2]);
            assert_eq!((world.files(), cache.lock().bytes()), (files, 4));
        }
    });
}

#[test]
fn own_parts_are_limited_in_size_and_number() {
    run(async {
        for (limit, kept) in [(3, 0), (9, 2), (u64::MAX, MAX_OWN_PARTS)] {
            let ((world, _), cache) = (world(Disk::default(), &[]).await, Cache::new(limit));
            for n in 0..300 {
                cache.keep(&world, format!("{n:03}"), Arc::new(vec![0; 4])).await;
            }
            let names = Vec::from_iter(cache.lock().entries.keys().map(|key| key.name.clone()));
            assert_eq!(names, Vec::from_iter((300 - kept..300).map(|n| format!("{n:03}"))));
        }
    });
}

/// Runs both futures at the same time.
async fn both<A, B>(a: impl Future<Output = A>, b: impl Future<Output = B>) -> (A, B) {
    let (mut a, mut b) = (std::pin::pin!(a), std::pin::pin!(b));
    let (mut got_a, mut got_b) = (None, None);
    std::future::poll_fn(|context| {
        use std::task::Poll;
        if got_a.is_none()
            && let Poll::Ready(value) = a.as_mut().poll(context)
        {
            got_a = Some(value);
        }
        if got_b.is_none()
            && let Poll::Ready(value) = b.as_mut().poll(context)
        {
            got_b = Some(value);
        }
        match (got_a.take(), got_b.take()) {
            (Some(a), Some(b)) => Poll::Ready((a, b)),
            (a, b) => {
                (got_a, got_b) = (a, b);
                Poll::Pending
            }
        }
    })
    .await
}
