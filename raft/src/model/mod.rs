//! A modelled disk in memory. The simulator and the tests use it in place of sled and a real folder.
//!
//! It tracks the content that programs can read and, separately, the content that would survive a power loss. It can
//! simulate faults: crash, torn batch, bit rot, silent rollback, misdirected write, errors, a full disk, slowness. All
//! random choices follow from the seed. The caller decides when each fault happens.

mod files;
mod kv;

pub use files::ModelFiles;
pub use kv::ModelKv;

use std::collections::BTreeMap;
use std::io;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft_rt::AsyncRuntime;

use crate::disk::Error;

/// Number of barriers that [`Disk::roll_back`] can undo.
const REMEMBERED_BARRIERS: usize = 64;
/// Maximum duration of a write that does not sync.
const MAX_WRITE_TIME: Duration = Duration::from_millis(5);

/// Faults of the disk. By default there are none.
#[derive(Debug, Clone, Default)]
pub struct Faults {
    /// If set, every write fails with this error.
    pub write_error: Option<io::ErrorKind>,
    /// If set, every barrier and seal fails with this error.
    pub sync_error: Option<io::ErrorKind>,
    /// If set, every rebuild of the database fails with this error. Models a disk that has space for further writes,
    /// but not for a second copy of the database.
    pub rebuild_error: Option<io::ErrorKind>,
    /// Writes fail with `StorageFull` if more than this many bytes would be stored.
    pub capacity_bytes: Option<u64>,
    /// Minimum duration of an operation that syncs.
    pub sync_min: Duration,
    /// Maximum duration of an operation that syncs.
    pub sync_max: Duration,
    /// Whether a crash may leave a batch partly applied. This affects only the oldest of the batches that the crash
    /// loses.
    pub torn_batches: bool,
    /// Barriers and durable writes report success without being durable.
    pub lying_sync: bool,
}

/// The disk of one machine. It survives crashes, but the handles of a program ([`Disk::boot`]) do not.
pub struct Disk<Rt> {
    inner: Shared,
    runtime: PhantomData<fn() -> Rt>,
}

impl<Rt> Clone for Disk<Rt> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), runtime: PhantomData }
    }
}

type Shared = Arc<Mutex<Inner>>;

#[derive(Debug, Default)]
struct Inner {
    kv: kv::State,
    files: files::State,
    faults: Faults,
    random: Random,
    /// Incremented at each start, kill or crash. Handles that carry an older value fail.
    boot: u64,
}

impl<Rt: AsyncRuntime> Disk<Rt> {
    /// Creates an empty disk. `seed` determines its random choices.
    pub fn new(seed: u64) -> Self {
        let inner = Inner { random: Random(seed), ..Inner::default() };
        Self { inner: Arc::new(Mutex::new(inner)), runtime: PhantomData }
    }

    /// Returns the handles for a program that starts now. Earlier handles fail from here on, like those of a killed
    /// process.
    pub fn boot(&self) -> (ModelKv<Rt>, ModelFiles<Rt>) {
        let mut inner = lock(&self.inner);
        inner.boot += 1;
        let handle = Handle { shared: self.inner.clone(), boot: inner.boot };
        (ModelKv::new(handle.clone()), ModelFiles::new(handle))
    }

    /// Changes how the disk behaves.
    pub fn set_faults(&self, faults: Faults) {
        lock(&self.inner).faults = faults;
    }

    /// Simulates a power loss: only a random prefix of the unsynced writes survives.
    pub fn crash(&self) {
        let mut inner = lock(&self.inner);
        let Inner { kv, files, faults, random, boot } = &mut *inner;
        *boot += 1;
        kv.crash(random, faults.torn_batches);
        files.crash(random);
    }

    /// Simulates a power loss on a disk that reorders writes: of the batches that no barrier has covered, only the first
    /// half of the newest survives. [`Kv`](crate::disk::Kv) promises more, but the log does not rely on that.
    pub fn tear(&self) {
        lock(&self.inner).kv.tear();
        self.crash();
    }

    /// Simulates the death of the process: the handles fail, but no data is lost.
    pub fn kill(&self) {
        lock(&self.inner).boot += 1;
    }

    /// Flips one bit of the stored data, in the database or in a file. Returns where, or `None` if the disk is empty.
    pub fn rot(&self) -> Option<String> {
        let mut inner = lock(&self.inner);
        let Inner { kv, files, random, .. } = &mut *inner;
        let in_kv = kv.bytes();
        let in_files = files.bytes();
        if in_kv + in_files == 0 {
            return None;
        }

        let offset = random.below(in_kv + in_files);
        let bit = 1 << random.below(8);
        if offset < in_kv { kv.flip(offset, bit) } else { files.flip(offset - in_kv, bit) }
    }

    /// Silently returns the database to its state `barriers` barriers ago (at most 64). Files are unchanged.
    pub fn roll_back(&self, barriers: usize) {
        let mut inner = lock(&self.inner);
        inner.boot += 1;
        inner.kv.roll_back(barriers);
    }

    /// Simulates a misdirected write: overwrites the value of a random key with the value of a random key. Returns a
    /// description, or `None` if the database has fewer than two values.
    pub fn misdirect(&self) -> Option<String> {
        let mut inner = lock(&self.inner);
        let Inner { kv, random, .. } = &mut *inner;
        kv.misdirect(random)
    }

    /// Deletes everything.
    pub fn wipe(&self) {
        let mut inner = lock(&self.inner);
        inner.boot += 1;
        inner.kv = kv::State::default();
        inner.files = files::State::default();
    }

    /// Whether a file is being sealed, so that its new name is not durable yet.
    pub fn is_sealing(&self) -> bool {
        lock(&self.inner).files.is_sealing()
    }

    /// Bytes stored in the database and in files.
    pub fn bytes(&self) -> (u64, u64) {
        let inner = lock(&self.inner);
        (inner.kv.bytes(), inner.files.bytes())
    }
}

fn lock(shared: &Shared) -> MutexGuard<'_, Inner> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A process's handle to the disk. Fails once the process is killed or the machine crashes.
#[derive(Debug, Clone)]
struct Handle {
    shared: Shared,
    boot: u64,
}

impl Handle {
    /// Runs `job` on the disk, unless the program was killed or the machine has crashed.
    fn with<T>(&self, action: &'static str, job: impl FnOnce(&mut Inner) -> io::Result<T>) -> Result<T, Error> {
        let mut inner = lock(&self.shared);
        let result =
            if inner.boot == self.boot { job(&mut inner) } else { Err(io::Error::other("the machine has crashed")) };
        result.map_err(|e| Error::new(action, "the modelled disk", e))
    }

    /// Duration of the next durable operation, or the error with which it fails.
    fn begin_sync(&self, action: &'static str) -> Result<Duration, Error> {
        self.with(action, |inner| match inner.faults.sync_error {
            Some(kind) => Err(kind.into()),
            None => Ok(inner.sync_time()),
        })
    }

    /// Duration of a write that does not sync: a quarter of a sync, but at most `MAX_WRITE_TIME`.
    fn write_time(&self) -> Duration {
        let sync_time = self.with("write to", |inner| Ok(inner.sync_time())).unwrap_or_default();
        (sync_time / 4).min(MAX_WRITE_TIME)
    }
}

impl Inner {
    fn sync_time(&mut self) -> Duration {
        let min = self.faults.sync_min;
        let max = self.faults.sync_max.max(self.faults.sync_min);
        let spread = u64::try_from((max - min).as_nanos()).unwrap_or(u64::MAX);
        if spread == 0 {
            return min;
        }
        min + Duration::from_nanos(self.random.below(spread))
    }

    /// Fails if writes are set to fail or `more` bytes do not fit on the disk.
    fn admit(&self, more: usize) -> io::Result<()> {
        if let Some(kind) = self.faults.write_error {
            return Err(kind.into());
        }
        let kept = self.kv.bytes() + self.files.bytes();
        match self.faults.capacity_bytes {
            Some(capacity) if kept + more as u64 > capacity => Err(io::ErrorKind::StorageFull.into()),
            _ => Ok(()),
        }
    }
}

/// The result of a durable operation, or the task that completes it.
enum Completion<T> {
    Ready(Result<(), Error>),
    Pending(T),
}

impl<T: Future<Output = Result<Result<(), Error>, E>>, E: std::fmt::Display> Completion<T> {
    async fn wait(self, action: &'static str) -> Result<(), Error> {
        match self {
            Self::Ready(result) => result,
            Self::Pending(task) => match task.await {
                Ok(result) => result,
                Err(e) => Err(Error::new(action, "the modelled disk", io::Error::other(e.to_string()))),
            },
        }
    }
}

/// SplitMix64 (Steele, Lea, Flood: "Fast splittable pseudorandom number generators", 2014). It is small, and its output
/// must never change, so that recorded failures can be replayed.
#[derive(Debug, Default)]
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number below `bound`, which is not 0. Its bias is below 2^-32 for all bounds used here.
    fn below(&mut self, bound: u64) -> u64 {
        let product = u128::from(self.next()) * u128::from(bound);
        (product >> 64) as u64
    }

    fn coin_flip(&mut self) -> bool {
        self.below(2) == 0
    }

    /// A prefix of any length, from none to all of the bytes.
    fn prefix<'b>(&mut self, bytes: &'b [u8]) -> &'b [u8] {
        let length = self.below(bytes.len() as u64 + 1);
        &bytes[..length as usize]
    }
}

/// Flips `bit` in the byte at offset `offset`, counted across all values of the map in key order.
fn flip_in<K>(map: &mut BTreeMap<K, Vec<u8>>, mut offset: u64, bit: u8, name: impl Fn(&K) -> String) -> Option<String> {
    for (key, value) in map {
        if offset < value.len() as u64 {
            let offset = usize::try_from(offset).ok()?;
            *value.get_mut(offset)? ^= bit;
            return Some(format!("bit {bit:#04x} of byte {offset} of {}", name(key)));
        }
        offset -= value.len() as u64;
    }
    None
}
