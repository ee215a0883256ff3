//! The object store that all simulated nodes share: the engine's in-memory store behind a slow and unreliable network.
//!
//! The caller of a failed call does not know whether it was carried out. The call may even take effect later, after the
//! caller has died.
//!
//! Copies can be asynchronous, as in Azure: the target is empty until the copy ends, and stays empty if it fails. `copy` waits until the
//! copy has ended, and also for an earlier copy to the same target. It deletes the target of a failed copy.

use std::collections::BTreeMap;
use std::future::Future;
use std::ops::Range;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use gristmill_cluster::control::commit;
use gristmill_cluster::store::{Attached, Error, Kind, Memory, Meta, Name, PAGE, Page, Publish, Store, Version};
use gristmill_engine::knob;
use gristmill_engine::scratch::Mapping;
use gristmill_engine::sync::lock;
use openraft_rt::AsyncRuntime as _;
use rand_pcg::Pcg64Mcg;
use serde::{Deserialize, Serialize};

use crate::cluster::CLUSTER;
use crate::invariants::number_of_history;
use crate::marks::sometimes;
use crate::moments::{self, Layer, Mishap};
use crate::points::{ARCHIVING, COPYING, Points};
use crate::random::{Stream, below, stream};
use crate::runtime::{NodeId, OUTSIDE, SimRuntime, boots, here, kill, mix, record, spawn_on};
use crate::world::true_ms;

/// Latency and failure rates of the store. Rates are per 1,000 calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreWeather {
    /// Shortest and longest duration of a call, in microseconds.
    pub latency_us: (u32, u32),
    /// Rate of calls that fail without any effect.
    pub failed: u32,
    /// Rate of calls that take effect, but whose answer is lost.
    pub unanswered: u32,
    /// Rate of calls whose answer is lost, and that take effect up to `late_ms` later.
    pub late: u32,
    /// Upper bound in milliseconds, both for the delay of a late call and for the duration of an asynchronous copy.
    pub late_ms: u32,
    /// Rate of asynchronous copies, per 1,000 copies. They take up to `late_ms`, and one in four fails.
    #[serde(default)]
    pub pending: u32,
}

impl Default for StoreWeather {
    fn default() -> Self {
        Self { latency_us: (200, 2000), failed: 0, unanswered: 0, late: 0, late_ms: 0, pending: 0 }
    }
}

/// On average, one store call in this many renews the credentials.
const RENEWAL: u32 = 32;
/// Poll interval for asynchronous copies.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a caller waits for a change that a sweep delays.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Duration of the copy during which the `copying` fault kills the caller.
const COPIED: Duration = Duration::from_secs(1);
/// Extra time that storing a job's history takes when the `archiving` fault fires.
const LATE: Duration = Duration::from_secs(1);

/// Listing a prefix that contains this word always fails, with this word as the error message.
pub(crate) const UNREACHABLE: &str = "unreachable";

/// The attached buckets. Their objects live in the same in-memory store, with their URLs as names.
static ATTACHED: LazyLock<[Attached; 5]> = LazyLock::new(|| {
    let users = &["miller", "user"][..];
    let others = &["operator"][..];
    let roles = |names: &[&str]| names.iter().map(ToString::to_string).collect();
    [
        ("s3://lake", &[][..], users),
        ("s3://lake/in", users, &[]),
        ("s3://lake/locked/inner", users, others),
        ("s3://vault/open", users, &[]),
        ("s3://vault/opener", others, others),
    ]
    .map(|(url, readers, writers)| Attached { url: url.into(), readers: roles(readers), writers: roles(writers) })
});

/// The store as one node sees it. Clones share it.
#[derive(Clone)]
pub(crate) struct SharedStore {
    memory: Memory,
    publish: Publish,
    weather: Arc<Mutex<StoreWeather>>,
    fate: Arc<Mutex<Pcg64Mcg>>,
    /// Held by a call that renews the process's credentials. The process's other calls wait meanwhile, as they do with
    /// a real bucket's client.
    credentials: Arc<futures_util::lock::Mutex<()>>,
    /// Asynchronous copies by target: `None` while the copy runs, then the version of the empty target if the copy
    /// failed.
    copies: Arc<Mutex<BTreeMap<Name, Option<Version>>>>,
    points: Points,
    changed: Arc<ChangeObserver>,
}

/// Called for each attempted change, with whether it succeeded.
type ChangeObserver = dyn Fn(&Change, bool) + Send + Sync;

/// The random values of one call.
struct CallFate {
    request_us: u64,
    answer_us: u64,
    /// Decides whether the call fails, loses its answer, takes effect late, or succeeds. The rates of these outcomes
    /// follow each other in this order.
    per_mille: u32,
    /// The delay of its effect, if it takes effect late.
    delay_us: u64,
}

/// A call, as sweeps number it. Its request and its answer are two operations.
struct Call<'c, T> {
    verb: &'static str,
    name: &'c str,
    is_change: bool,
    /// Damages the answer. Only for objects whose readers promise to notice damage.
    damage: Option<fn(&mut T)>,
}

impl<'c, T> Call<'c, T> {
    fn reading(verb: &'static str, name: &'c str) -> Self {
        Self { verb, name, is_change: false, damage: None }
    }

    /// A change is held up before it takes effect, and a read afterwards, so that its answer is out of date.
    fn reach_request(&self) -> Option<Mishap> {
        use Mishap::{Delay, Error, NewLeader, Race};
        let mishaps: &[Mishap] = if self.is_change { &[Error, Delay, NewLeader, Race] } else { &[Error] };
        moments::reach(here(), Layer::Store, mishaps, || format!("asks the store to {} {}", self.verb, self.name))
    }

    fn reach_answer(&self) -> Option<Mishap> {
        use Mishap::{Crash, Damage, Delay, LostAnswer, NewLeader, Race};
        let mishaps: &[Mishap] = match (self.is_change, self.damage) {
            (true, _) => &[LostAnswer, Crash, Race],
            (false, None) => &[Delay, Crash, NewLeader, Race],
            (false, Some(_)) => &[Delay, Damage, Crash, NewLeader, Race],
        };
        moments::reach(here(), Layer::Store, mishaps, || format!("gets the answer to {} {}", self.verb, self.name))
    }
}

/// A change of the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Change {
    Put(Name),
    Replaced(Name),
    Copied { from: Name, to: Name },
    Deleted(Name),
    Renamed { to: Name, exchange: bool },
}

impl Change {
    fn verb(&self) -> &'static str {
        match self {
            Self::Put(_) => "put",
            Self::Replaced(_) => "replace",
            Self::Copied { .. } => "copy to",
            Self::Deleted(_) => "delete",
            Self::Renamed { .. } => "rename to",
        }
    }

    /// The object or folder that changed.
    pub(crate) fn name(&self) -> &Name {
        match self {
            Self::Put(name) | Self::Replaced(name) | Self::Deleted(name) => name,
            Self::Copied { to, .. } | Self::Renamed { to, .. } => to,
        }
    }
}

impl SharedStore {
    pub(crate) fn new(
        publish: Publish,
        weather: StoreWeather,
        points: Points,
        changed: impl Fn(&Change, bool) + Send + Sync + 'static,
    ) -> Self {
        Self {
            memory: Memory::new(publish).paged(knob!(PAGE, 2, 16)).with_clock(true_ms),
            publish,
            weather: Arc::new(Mutex::new(weather)),
            fate: Arc::new(Mutex::new(stream(0, Stream::Store, 0))),
            credentials: Arc::default(),
            copies: Arc::default(),
            points,
            changed: Arc::new(changed),
        }
    }

    /// The store for the current process of a node, with a random stream of its own.
    pub(crate) fn seen_by(&self, seed: u64, node: NodeId) -> Self {
        let number = (u64::from(node.0) << 32) | boots(node);
        let fate = Arc::new(Mutex::new(stream(seed, Stream::Store, number)));
        Self { fate, credentials: Arc::default(), ..self.clone() }
    }

    /// A handle for a process outside the cluster. Fault points never fire for it.
    pub(crate) fn without_points(&self) -> Self {
        Self { points: Points::new(Default::default()), credentials: Arc::default(), ..self.clone() }
    }

    /// The objects, without simulated latency and errors.
    pub(crate) fn memory(&self) -> &Memory {
        &self.memory
    }

    pub(crate) fn set_weather(&self, weather: StoreWeather) {
        *lock(&self.weather) = weather;
    }

    fn draw_fate(&self, weather: StoreWeather) -> CallFate {
        let mut random = lock(&self.fate);
        let (low, high) = weather.latency_us;
        let min_one_way = u64::from(low) / 2;
        let one_way_spread = u64::from(high.saturating_sub(low)) / 2;

        let request_us = min_one_way + below(&mut random, one_way_spread + 1);
        let answer_us = min_one_way + below(&mut random, one_way_spread + 1);
        let per_mille = below(&mut random, 1000) as u32;
        let delay_us = below(&mut random, u64::from(weather.late_ms) * 1000 + 1);
        CallFate { request_us, answer_us, per_mille, delay_us }
    }

    /// Makes one call: waits for the request to arrive, does the work, waits for the answer.
    async fn call<T: Send + 'static, F>(
        &self,
        call: Call<'_, T>,
        operation: impl FnOnce(Memory) -> F + Send + 'static,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let weather = *lock(&self.weather);
        let CallFate { request_us, answer_us, per_mille, delay_us } = self.draw_fate(weather);

        // Every call waits for a running renewal, but only a call that renews keeps the lock.
        let credentials = self.credentials.lock().await;
        let renewal = if per_mille.is_multiple_of(RENEWAL) {
            Some(credentials)
        } else {
            drop(credentials);
            None
        };
        SimRuntime::sleep(Duration::from_micros(request_us)).await;
        drop(renewal);

        let lost = || Error::new(Kind::Retryable, "the store did not answer");
        let late_start = weather.failed + weather.unanswered;
        let late_end = late_start + weather.late;
        if per_mille < weather.failed {
            sometimes("a call of the store fails");
            return Err(lost());
        }

        let mishap = call.reach_request();
        if mishap == Some(Mishap::Error) {
            return Err(lost());
        }

        let is_late = (late_start..late_end).contains(&per_mille);
        let wait = if is_late { delay_us } else { 0 };
        if wait > 0 {
            sometimes("a call of the store takes effect late");
        }

        let memory = self.memory.clone();
        // Run the operation as a task outside the caller's node, so that it continues if the caller dies.
        let work = spawn_on(OUTSIDE, async move {
            SimRuntime::sleep(Duration::from_micros(wait)).await;
            moments::hold(mishap).await;
            operation(memory).await
        });
        SimRuntime::sleep(Duration::from_micros(answer_us)).await;

        let is_answered = per_mille >= late_end;
        if !is_answered {
            return Err(lost());
        }

        // The caller of a delayed change gives up, so that the change takes effect after whatever the caller does next.
        if call.is_change && mishap == Some(Mishap::Delay) {
            SimRuntime::sleep(TIMEOUT).await;
            return Err(lost());
        }

        let mut answer = work.await.map_err(|_| lost())?;
        let mishap = call.reach_answer();
        moments::hold(mishap).await;
        match (mishap, call.damage, &mut answer) {
            (Some(Mishap::LostAnswer), ..) => return Err(lost()),
            (Some(Mishap::Damage), Some(damage), Ok(content)) => damage(content),
            _ => {}
        }
        answer
    }

    /// Decides at random whether the next copy is asynchronous. If so, returns its duration.
    fn draw_async_copy(&self) -> Option<Duration> {
        let weather = *lock(&self.weather);
        if weather.pending == 0 || self.publish == Publish::Rename {
            return None;
        }
        let mut fate = lock(&self.fate);
        let per_mille = below(&mut fate, 1000) as u32;
        let micros = below(&mut fate, u64::from(weather.late_ms) * 1000 + 1);
        if per_mille < weather.pending { Some(Duration::from_micros(micros)) } else { None }
    }

    /// If the `copying` fault fires for this copy, schedules the caller's death during the copy, and returns the copy's
    /// duration.
    fn dies_copying(&self) -> Option<Duration> {
        if self.publish == Publish::Rename || !self.points.fires(COPYING) {
            return None;
        }

        sometimes("a master dies while the store copies an object");
        let node = here();
        drop(spawn_on(OUTSIDE, async move {
            SimRuntime::sleep(COPIED / 10).await;
            record("is killed while the store copies an object for it");
            kill(node);
        }));
        Some(COPIED)
    }

    /// Waits for an earlier copy to the same target, and deletes the target if that copy failed.
    async fn settled(&self, to: &Name, done: Result<(), Error>) -> Result<(), Error> {
        if !matches!(&done, Err(e) if e.kind == Kind::AlreadyExists) {
            return done;
        }

        let failed = loop {
            let state = lock(&self.copies).get(to).cloned();
            match state {
                None => return done,
                Some(None) => SimRuntime::sleep(POLL_INTERVAL).await,
                Some(Some(failed)) => break failed,
            }
        };

        sometimes("a background copy fails");
        self.delete(to, Some(&failed)).await?;
        Err(Error::new(Kind::Retryable, format!("cannot copy to {to}: the store aborted the copy")))
    }

    async fn change<F>(&self, change: Change, operation: impl FnOnce(Memory) -> F + Send + 'static) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let changed = self.changed.clone();
        let caller = here();
        let name = change.name().clone();
        let call = Call { verb: change.verb(), name: name.as_str(), is_change: true, damage: None };
        let work = move |memory: Memory| async move {
            let result = operation(memory).await;
            mix(change.name().as_str().as_bytes());
            mix(&[u8::from(result.is_ok()), caller.0 as u8]);
            changed(&change, result.is_ok());
            result
        };
        self.call(call, work).await
    }
}

/// Whether an object holds the segments of a map whose worker has drained.
fn holds_segments(name: &Name) -> bool {
    let file = name.as_str().rsplit('/').next().unwrap_or_default();
    commit::job_of(CLUSTER, name.as_str()).is_some() && file.starts_with("map-")
}

impl Store for SharedStore {
    async fn head(&self, name: &Name) -> Result<Meta, Error> {
        let call = Call::reading("look up", name.as_str());
        let name = name.clone();
        self.call(call, |memory| async move { memory.head(&name).await }).await
    }

    async fn get(&self, name: &Name, range: Range<u64>) -> Result<Vec<u8>, Error> {
        let mut call = Call::<Vec<u8>>::reading("read", name.as_str());
        if holds_segments(name) {
            call.damage = Some(|bytes| *bytes = moments::damaged(bytes));
        }

        let name = name.clone();
        self.call(call, |memory| async move { memory.get(&name, range).await }).await
    }

    async fn put(&self, name: &Name, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        if number_of_history(name.as_str()).is_some() && self.points.fires(ARCHIVING) {
            sometimes("a job's history is stored late");
            SimRuntime::sleep(LATE).await;
        }
        // Copy the bytes, so that the store does not keep a worker's file mapped.
        let change = Change::Put(name.clone());
        let name = name.clone();
        let bytes = Arc::new(bytes.bytes().to_vec());
        self.change(change, |memory| async move { memory.put(&name, bytes).await }).await
    }

    async fn replace(&self, name: &Name, version: &Version, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        let change = Change::Replaced(name.clone());
        let name = name.clone();
        let version = version.clone();
        self.change(change, |memory| async move { memory.replace(&name, &version, bytes).await }).await
    }

    async fn copy(&self, from: &Name, to: &Name) -> Result<(), Error> {
        let change = Change::Copied { from: from.clone(), to: to.clone() };
        let pending = self.dies_copying().or_else(|| self.draw_async_copy());
        let from = from.clone();
        let target = to.clone();
        let copies = self.copies.clone();
        let done = self.change(change, move |memory| async move {
            let Some(pending) = pending else {
                memory.copy(&from, &target).await?;
                // The copy succeeded, so the empty target of any earlier failed copy must have been deleted. Forget
                // that copy.
                lock(&copies).remove(&target);
                return Ok(());
            };
            let len = memory.head(&from).await?.len;
            let bytes = memory.get(&from, 0..len).await?;
            memory.put(&target, Arc::new(Vec::<u8>::new())).await?;
            sometimes("the store copies in the background");
            lock(&copies).insert(target.clone(), None);
            SimRuntime::sleep(pending).await;

            // If the target was deleted in the meantime, the copy is aborted.
            let version = match memory.head(&target).await {
                Ok(meta) => meta.version,
                Err(e) => {
                    lock(&copies).remove(&target);
                    return Err(e);
                }
            };

            let is_aborted = pending.as_micros().is_multiple_of(4);
            if is_aborted {
                lock(&copies).insert(target, Some(version));
                return Err(Error::new(Kind::AlreadyExists, "the store aborted the copy"));
            }

            lock(&copies).remove(&target);
            memory.replace(&target, &version, Arc::new(bytes)).await
        });

        let done = done.await;
        self.settled(to, done).await
    }

    async fn list(&self, prefix: &str, after: Option<&Name>) -> Result<Page, Error> {
        let call = Call::reading("list", prefix);
        if prefix.contains(UNREACHABLE) {
            return self.call(call, |_| async { Err(Error::new(Kind::Retryable, UNREACHABLE)) }).await;
        }
        let prefix = prefix.to_string();
        let after = after.cloned();
        self.call(call, |memory| async move { memory.list(&prefix, after.as_ref()).await }).await
    }

    async fn delete(&self, name: &Name, version: Option<&Version>) -> Result<(), Error> {
        let change = Change::Deleted(name.clone());
        let name = name.clone();
        let version = version.cloned();
        self.change(change, |memory| async move { memory.delete(&name, version.as_ref()).await }).await
    }

    fn publish(&self) -> Publish {
        self.publish
    }

    fn attached(&self) -> &[Attached] {
        &*ATTACHED
    }

    async fn rename(&self, from: &Name, to: &Name, exchange: bool) -> Result<(), Error> {
        let change = Change::Renamed { to: to.clone(), exchange };
        let from = from.clone();
        let to = to.clone();
        self.change(change, move |memory| async move { memory.rename(&from, &to, exchange).await }).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::Simulation;

    #[test]
    fn copies_are_complete_after_retries_even_with_two_callers() {
        Simulation::new(1).block_on(async {
            let weather = StoreWeather { pending: 1000, late_ms: 50, ..StoreWeather::default() };
            let store = SharedStore::new(Publish::Copy, weather, Points::new(Default::default()), |_, _| {});
            let name = |name: &str| Name::new(name).unwrap();
            store.put(&name("a"), Arc::new(vec![1_u8, 2, 3])).await.unwrap();
            for n in 0..40 {
                let to = name(&format!("b-{n}"));
                let (one, other) = (store.clone(), to.clone());
                let beside = SimRuntime::spawn(async move { one.copy(&Name::new("a").unwrap(), &other).await });
                let mut done = store.copy(&name("a"), &to).await;
                while matches!(&done, Err(e) if e.kind == Kind::Retryable) {
                    done = store.copy(&name("a"), &to).await;
                }
                assert!(done.is_ok() || done.unwrap_err().kind == Kind::AlreadyExists);
                let _ = beside.await;
                assert_eq!(store.memory().get(&to, 0..9).await.unwrap(), [1, 2, 3], "{to}");
            }
        });
    }
}
