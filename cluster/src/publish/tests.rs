//! Tests with publishers that stop at any step, run at the same time, or resume after the job has ended. They count the
//! calls to the store, so that every step is tried.

#![expect(clippy::disallowed_methods, reason = "tests create folders")]

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::ops::Range;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use super::*;
use crate::store::conformance::block_on;
use crate::store::{Folder, Memory, Page};
use gristmill_engine::output::PartSummary;
use gristmill_engine::output::commit::PartEntry;

const PARTS: u32 = 3;
const OUT: &str = "results/out";
/// Name of a side file that a task wrote for the output.
const LEFT: &str = "index/0";

/// A store that yields once before each call, and fails call number `stop` and all later calls. If `after` is set, call
/// number `stop` takes effect before it fails.
#[derive(Clone)]
struct Gate<S> {
    inner: S,
    calls: Arc<AtomicUsize>,
    stop: usize,
    after: bool,
}

impl<S: Store> Gate<S> {
    fn open(inner: S) -> Self {
        Self::stopping(inner, usize::MAX, false)
    }

    fn stopping(inner: S, stop: usize, after: bool) -> Self {
        Self { inner, calls: Arc::default(), stop, after }
    }

    async fn pass<T>(&self, call: impl Future<Output = Result<T, Error>> + Send) -> Result<T, Error> {
        let mut waited = false;
        std::future::poll_fn(|_| if std::mem::replace(&mut waited, true) { Poll::Ready(()) } else { Poll::Pending })
            .await;
        let number = self.calls.fetch_add(1, Ordering::Relaxed);
        let stopped = || Err(Error::new(Kind::Retryable, "stopped here"));
        if number > self.stop || (number == self.stop && !self.after) {
            return stopped();
        }
        let result = call.await;
        if number == self.stop { stopped() } else { result }
    }
}

impl<S: Store> Store for Gate<S> {
    async fn head(&self, name: &Name) -> Result<Meta, Error> {
        self.pass(self.inner.head(name)).await
    }
    async fn get(&self, name: &Name, range: Range<u64>) -> Result<Vec<u8>, Error> {
        self.pass(self.inner.get(name, range)).await
    }
    async fn put(&self, name: &Name, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        self.pass(self.inner.put(name, bytes)).await
    }
    async fn replace(&self, name: &Name, version: &Version, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        self.pass(self.inner.replace(name, version, bytes)).await
    }
    async fn copy(&self, from: &Name, to: &Name) -> Result<(), Error> {
        self.pass(self.inner.copy(from, to)).await
    }
    async fn list(&self, prefix: &str, after: Option<&Name>) -> Result<Page, Error> {
        self.pass(self.inner.list(prefix, after)).await
    }
    async fn delete(&self, name: &Name, version: Option<&Version>) -> Result<(), Error> {
        self.pass(self.inner.delete(name, version)).await
    }
    fn publish(&self) -> Publish {
        self.inner.publish()
    }
    async fn rename(&self, from: &Name, to: &Name, exchange: bool) -> Result<(), Error> {
        self.pass(self.inner.rename(from, to, exchange)).await
    }
}

/// Runs a future one store call at a time.
struct Actor<'a>(Option<Running<'a>>, Option<Result<(), Error>>);

type Running<'a> = Pin<Box<dyn Future<Output = Result<(), Error>> + 'a>>;

impl<'a> Actor<'a> {
    fn new(future: impl Future<Output = Result<(), Error>> + 'a) -> Self {
        let mut actor = Self(Some(Box::pin(future)), None);
        // Run up to the first call.
        actor.step();
        actor
    }

    /// Runs one call. Returns false if the future has ended.
    fn step(&mut self) -> bool {
        let Some(future) = &mut self.0 else { return false };
        if let Poll::Ready(result) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            (self.0, self.1) = (None, Some(result));
        }
        true
    }
}

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn put(store: &impl Store, to: &Name, bytes: &[u8]) {
    block_on(store.put(to, Arc::new(bytes.to_vec()))).unwrap();
}

fn part_bytes(job: &str, part: u32) -> Vec<u8> {
    // Part 1 is the same in all jobs.
    if part == 1 { b"same".to_vec() } else { format!("{job}, part {part}").into_bytes() }
}

/// A committed job. For each part, the store also holds the object of one attempt that was not accepted.
fn decided(store: &impl Store, job: &str, overwrite: bool) -> Decision {
    let (mut parts, mut entries) = (Vec::new(), Vec::new());
    for part in 0..PARTS {
        let bytes = part_bytes(job, part);
        put(store, &attempt_key("c", job, part, "1-7").unwrap(), b"of an attempt that came too late");
        let key = attempt_key("c", job, part, "1-8").unwrap();
        put(store, &key, &bytes);
        parts.push(Source { key, len: bytes.len() as u64, digest: Digest::of(&bytes) });
        let summary = PartSummary { records: 1, bytes: bytes.len() as u64, crc32c: crc32c::crc32c(&bytes) };
        entries.push(PartEntry { name: format!("part-{part:05}"), summary });
    }
    let manifest = Manifest { job: Some(job.into()), ..Manifest::new("test", entries, BTreeMap::new(), 0) };
    let files = vec![("_documents".to_string(), job.as_bytes().to_vec().into())];
    let key = home("c", job).unwrap().join("left").unwrap();
    put(store, &key, job.as_bytes());
    let copies = vec![(LEFT.to_string(), Source { key, len: job.len() as u64, digest: Digest::of(job.as_bytes()) })];
    let (cluster, output) = ("c".into(), name(OUT));
    Decision { cluster, job: job.into(), output, overwrite, parts, files, copies, manifest }
}

/// The job whose output a reader sees. Panics if the output is incomplete.
fn seen(store: &impl Store) -> Option<String> {
    let there = block_on(list_all(store, &name(OUT).below())).unwrap();
    let mut names: BTreeSet<String> = there.iter().map(|(n, _)| n.as_str()[OUT.len() + 1..].to_string()).collect();
    if !names.remove(SUCCESS) {
        assert!(store.publish() == Publish::Copy || names.is_empty(), "a renamed folder lacks {SUCCESS}: {names:?}");
        return None;
    }
    let read = |file: &str| block_on(content(store, &name(OUT).join(file).unwrap())).unwrap();
    let manifest = Manifest::from_bytes(&read(SUCCESS)).unwrap();
    let job = manifest.job.unwrap();
    for (part, entry) in manifest.parts.iter().enumerate() {
        assert_eq!(read(&entry.name), part_bytes(&job, part as u32));
        names.remove(&entry.name);
    }
    assert_eq!(manifest.parts.len(), PARTS as usize);
    let others = [read("_documents"), read(LEFT)];
    if store.publish() == Publish::Rename {
        assert_eq!(others, [job.as_bytes(); 2]);
        names.retain(|name| name != "_documents" && name != LEFT);
        assert!(names.is_empty(), "{names:?}");
    }
    Some(job)
}

/// Asserts that the output belongs to this job, and that the store has no other objects.
fn settled(store: &impl Store, job: &str) {
    assert_eq!(seen(store).as_deref(), Some(job));
    let there = block_on(list_all(store, "")).unwrap();
    assert_eq!(there.len(), PARTS as usize + 3, "{there:?}");
    for other in ["_documents", LEFT] {
        assert_eq!(block_on(content(store, &name(OUT).join(other).unwrap())).unwrap(), job.as_bytes());
    }
}

/// A store with a job to publish, and the output of an earlier job if `overwrite` is set.
fn begun<S: Store>(store: S, overwrite: bool) -> (S, Decision) {
    if overwrite {
        let old = decided(&store, "c-0", false);
        block_on(publish(&store, &old, "x")).unwrap();
        block_on(clear(&store, "c", "c-0")).unwrap();
        settled(&store, "c-0");
    }
    let decision = decided(&store, "c-1", overwrite);
    (store, decision)
}

const WAYS: [(Publish, bool); 4] =
    [(Publish::Rename, false), (Publish::Rename, true), (Publish::Copy, false), (Publish::Copy, true)];

/// Stops a publisher at each store call, before or after the call is carried out, and lets another publisher finish.
/// Then does the same with `clear`.
fn stops_anywhere<S: Store + Clone>(new: impl Fn() -> S, overwrite: bool) {
    let before = overwrite.then(|| "c-0".to_string());
    for after in [false, true] {
        let mut stops = 0;
        loop {
            let (store, decision) = begun(new(), overwrite);
            let ended = block_on(publish(&Gate::stopping(store.clone(), stops, after), &decision, "a")).is_ok();
            assert!(seen(&store) == before || seen(&store).as_deref() == Some("c-1"));
            block_on(publish(&store, &decision, "b")).unwrap();
            block_on(publish(&store, &decision, "c")).unwrap();
            assert_eq!(seen(&store).as_deref(), Some("c-1"));
            let cleared = block_on(clear(&Gate::stopping(store.clone(), stops, after), "c", "c-1")).is_ok();
            assert_eq!(seen(&store).as_deref(), Some("c-1"));
            block_on(clear(&store, "c", "c-1")).unwrap();
            settled(&store, "c-1");
            if ended && cleared {
                break;
            }
            stops += 1;
        }
        assert!(stops > 2 * PARTS as usize, "only {stops} store calls");
    }
}

#[test]
fn after_a_stop_at_any_step_another_publisher_finishes() {
    for (way, overwrite) in WAYS {
        stops_anywhere(|| Memory::new(way).paged(2), overwrite);
    }
}

#[test]
fn after_a_stop_at_any_step_another_publisher_finishes_in_a_folder() {
    let dir = tempfile::tempdir().unwrap();
    let count = AtomicUsize::new(0);
    let new = || {
        let root = dir.path().join(count.fetch_add(1, Ordering::Relaxed).to_string());
        std::fs::create_dir(&root).unwrap();
        Folder::new(root, false)
    };
    [false, true].into_iter().for_each(|overwrite| stops_anywhere(new, overwrite));
}

#[test]
fn two_publishers_at_the_same_time_both_succeed() {
    for (way, overwrite) in WAYS {
        for first in 0.. {
            let mut ended = true;
            for second in 0..first + 2 {
                let (store, decision) = begun(Memory::new(way), overwrite);
                let gate = Gate::open(store.clone());
                let (mut a, mut b) =
                    (Actor::new(publish(&gate, &decision, "a")), Actor::new(publish(&gate, &decision, "b")));
                let mut visible = seen(&store);
                let mut look = || {
                    let now = seen(&store);
                    // Once the new output is visible, it stays.
                    assert!(
                        now == visible || now.as_deref() == Some("c-1"),
                        "the output changed from {visible:?} to {now:?}"
                    );
                    visible = now;
                };
                for _ in 0..first {
                    a.step();
                    look();
                }
                ended &= a.0.is_none();
                (0..second).for_each(|_| {
                    b.step();
                    look();
                });
                while a.step() || b.step() {
                    look();
                }
                for result in [a.1, b.1] {
                    assert_eq!(result, Some(Ok(())));
                }
                block_on(clear(&store, "c", "c-1")).unwrap();
                settled(&store, "c-1");
            }
            if ended {
                break;
            }
        }
    }
}

/// Suspends a publisher at each step and resumes it after the job has ended: while the job is cleared, while its output
/// stays, after another job has replaced that, or after somebody has removed it.
#[test]
fn a_publisher_that_resumes_after_the_jobs_end_changes_nothing() {
    for (way, overwrite) in WAYS {
        'asleep: for asleep in 0.. {
            for clearing in 0..30 {
                for fate in ["stays", "is replaced", "is removed"] {
                    let (store, decision) = begun(Memory::new(way), overwrite);
                    let gate = Gate::open(store.clone());
                    let mut late = Actor::new(publish(&gate, &decision, "late"));
                    for _ in 0..asleep {
                        if !late.step() {
                            break 'asleep;
                        }
                    }
                    block_on(publish(&store, &decision, "b")).unwrap();
                    let mut clears = Actor::new(clear(&gate, "c", "c-1"));
                    for _ in 0..clearing {
                        clears.step();
                    }
                    let ended = clears.0.is_none();
                    if ended && fate == "is removed" {
                        for (name, _) in block_on(list_all(&store, OUT)).unwrap() {
                            block_on(store.delete(&name, None)).unwrap();
                        }
                    } else if ended && fate == "is replaced" {
                        let next = decided(&store, "c-2", true);
                        block_on(publish(&store, &next, "n")).unwrap();
                        block_on(clear(&store, "c", "c-2")).unwrap();
                    }
                    let want = seen(&store);
                    let objects = block_on(list_all(&store, OUT)).unwrap();
                    while late.step() {
                        assert_eq!(seen(&store), want, "suspended after {asleep} steps");
                    }
                    if ended {
                        assert_eq!(block_on(list_all(&store, OUT)).unwrap(), objects, "after {asleep} steps");
                    }
                    while clears.step() {
                        assert_eq!(seen(&store), want);
                    }
                    block_on(clear(&store, "c", "c-1")).unwrap();
                    assert!(block_on(list_all(&store, HOME)).unwrap().is_empty());
                    assert_eq!(seen(&store), want);
                }
            }
        }
    }
}

#[test]
fn outputs_of_other_jobs_and_foreign_files_are_not_overwritten() {
    for way in [Publish::Rename, Publish::Copy] {
        let store = Memory::new(way);
        let first = decided(&store, "c-0", false);
        block_on(publish(&store, &first, "a")).unwrap();
        let second = decided(&store, "c-1", false);
        let error = block_on(publish(&store, &second, "a")).unwrap_err();
        assert_eq!(error.kind, Kind::AlreadyExists);
        assert!(error.text.contains("--overwrite"), "{error}");
        assert_eq!(seen(&store).as_deref(), Some("c-0"));

        let store = Memory::new(way);
        let precious = name(OUT).join("part-00002").unwrap();
        put(&store, &precious, b"precious");
        let kinds = [(false, Kind::AlreadyExists), (true, Kind::Denied)];
        for (job, (overwrite, kind)) in ["c-1", "c-2"].into_iter().zip(kinds) {
            let decision = decided(&store, job, overwrite);
            assert_eq!(block_on(publish(&store, &decision, "a")).unwrap_err().kind, kind);
            assert_eq!(block_on(content(&store, &precious)).unwrap(), b"precious");
        }
    }
}

#[test]
fn a_job_reads_a_whole_output_or_refuses_it_wherever_publishing_stopped() {
    for (overwrite, pattern) in [(false, OUT), (false, "results/"), (true, OUT), (true, "results/*/part-*")] {
        let mut refusals = 0;
        for stops in 0.. {
            let (store, decision) = begun(Memory::new(Publish::Copy), overwrite);
            let ended = block_on(publish(&Gate::stopping(store.clone(), stops, false), &decision, "a")).is_ok();
            let parts = || {
                let inputs = block_on(store::list_inputs(&store, pattern))?.into_iter();
                let parts = inputs.filter(|(name, _)| name.as_str().contains("part-"));
                Ok::<_, Error>(Vec::from_iter(parts.map(|(name, _)| block_on(content(&store, &name)).unwrap())))
            };
            let of = |job: &str| Vec::from_iter((0..PARTS).map(|part| part_bytes(job, part)));
            match parts() {
                Ok(parts) => assert_eq!(parts, seen(&store).map(|job| of(&job)).unwrap_or_default()),
                Err(e) => {
                    assert!(seen(&store).is_none() && e.text.contains("unfinished output"), "{e}");
                    assert_eq!(block_on(obstacle(&store, &name(OUT), false)), Ok(Some(Obstacle::Unfinished)));
                    refusals += 1;
                }
            }
            block_on(clear(&store, "c", "c-1")).unwrap();
            assert_eq!(block_on(obstacle(&store, &name(OUT), true)), Ok(None));
            block_on(publish(&store, &decided(&store, "c-2", true), "a")).unwrap();
            block_on(clear(&store, "c", "c-2")).unwrap();
            settled(&store, "c-2");
            assert_eq!(parts(), Ok(of("c-2")));
            if ended {
                break;
            }
        }
        assert_eq!(refusals > 0, !overwrite);
    }
}

#[test]
fn an_output_that_lacks_a_listed_part_is_refused_by_the_jobs_that_need_it() {
    let (store, decision) = begun(Memory::new(Publish::Copy), false);
    block_on(publish(&store, &decision, "a")).unwrap();
    block_on(store.delete(&name(OUT).join("part-00001").unwrap(), None)).unwrap();
    assert!(block_on(store::list_inputs(&store, OUT)).unwrap_err().text.contains("part-00001 is missing"));
    assert_eq!(block_on(store::list_inputs(&store, "results/out/part-0000[02]")).unwrap().len(), 2);
}

#[test]
fn markers_of_folders_are_no_inputs() {
    let store = Memory::new(Publish::Copy);
    for key in ["in/a-b", "in/a/x", "in/c_$folder$"] {
        put(&store, &name(key), b"");
    }
    let inputs =
        |pattern| Vec::from_iter(block_on(store::list_inputs(&store, pattern)).unwrap().into_iter().map(|one| one.0));
    for pattern in ["in", "in/", "in/*"] {
        assert_eq!(inputs(pattern), ["in/a-b", "in/a/x"].map(name), "{pattern}");
    }
    assert_eq!(inputs("in/a-b"), [name("in/a-b")]);
}

#[test]
fn an_object_is_no_place_for_an_output() {
    let store = Memory::new(Publish::Copy);
    put(&store, &name(OUT), b"precious");
    assert_eq!(block_on(obstacle(&store, &name(OUT), true)), Ok(Some(Obstacle::Object)));
}

#[test]
fn an_incomplete_decision_publishes_nothing() {
    let store = Memory::new(Publish::Copy);
    let mut decision = decided(&store, "c-1", false);
    decision.parts.pop();
    assert_eq!(block_on(publish(&store, &decision, "a")).unwrap_err().kind, Kind::Corrupt);
    assert_eq!(seen(&store), None);
    assert_eq!(renamed("part-00001.gz", "c-9"), "part-00001-c-9.gz");
}

/// Azure copies asynchronously and shows an empty object meanwhile. This must be distinguished from Hadoop's
/// `_SUCCESS`, which is always empty.
#[test]
fn an_empty_success_file_may_be_a_copy_in_progress() {
    let (store, decision) = begun(Memory::new(Publish::Copy), false);
    let success = name(OUT).join(SUCCESS).unwrap();
    put(&store, &success, b"");
    assert_eq!(block_on(is_published(&store, &decision)).unwrap_err().kind, Kind::AlreadyExists, "no copy has begun");
    put(&store, &home("c", "c-1").unwrap().join("ready/_SUCCESS").unwrap(), b"{}");
    assert_eq!(block_on(is_published(&store, &decision)), Ok(false));
}

#[test]
fn a_replacing_part_stays_in_its_folder_and_keeps_its_extension() {
    assert_eq!(renamed("part-00000.gz", "j"), "part-00000-j.gz");
    assert_eq!(renamed("a.com/part-00000", "j"), "a.com/part-00000-j");
    assert_eq!(renamed("a.com/part-00000.gz", "j"), "a.com/part-00000-j.gz");
}

#[test]
fn parts_are_copied_at_the_same_time_and_marks_alone() {
    let decision = decided(&Memory::new(Publish::Copy), "job", false);
    let operations = operations(&decision, Publish::Copy, "call", &Vec::new()).unwrap();
    let copied = |operation: &Operation| match operation {
        Operation::Copy(_, to) => Some(to.as_str()[OUT.len() + 1..].to_string()),
        _ => None,
    };
    let mut batches = Vec::from_iter(batches(&operations).map(|batch| Vec::from_iter(batch.iter().filter_map(copied))));
    batches.retain(|batch| !batch.is_empty());
    assert!(
        matches!(&batches[..], [a, b, c] if a == &[PUBLISHING] && b.len() > PARTS as usize && c == &[SUCCESS]),
        "{batches:?}"
    );
}

#[test]
fn a_large_side_file_replaces_no_other() {
    let store = Memory::new(Publish::Copy);
    put(&store, &name(OUT).join(LEFT).unwrap(), b"old");
    let (mut decision, old) = (decided(&store, "job", true), block_on(list_all(&store, OUT)).unwrap());
    for (len, replaced, refusal) in [
        (MAX_REPLACING, &old, None),
        (MAX_REPLACING + 1, &Vec::new(), None),
        (MAX_REPLACING + 1, &old, Some(Kind::Denied)),
    ] {
        decision.copies[0].1.len = len;
        assert_eq!(operations(&decision, Publish::Copy, "call", replaced).err().map(|e| e.kind), refusal);
    }
}
