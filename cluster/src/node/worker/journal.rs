//! The [`Journal`] of a task whose job has a checkpoint. The journal is a folder in the store, to which each attempt
//! adds objects with its new entries. A later attempt starts by reading all of these objects, even if it belongs to
//! another job that uses the same checkpoint.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use gristmill_engine::job::Journal;
use gristmill_engine::knob;
use gristmill_engine::sync::lock;
use gristmill_proto::internal::v1 as wire;
use gristmill_raft::runtime::AsyncRuntime as _;

use super::attempt::{scratch_failure, store_failure};
use super::paths;
use super::waiter::Waiter;
use crate::control::history;
use crate::node::env::Env;
use crate::node::objects;
use crate::node::spool::Spool;
use crate::store;

/// How long entries are collected before they are stored.
const INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which an attempt with a remote function checks whether its entries are urgent. Polling is needed because
/// the engine's threads cannot wake an async task.
const URGENT_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of earlier objects that are fetched at once.
const MAX_READS: usize = 4;
/// Maximum size of the entries that are not stored yet, in bytes. They become one object, which a later attempt must
/// read whole. A task that has more pauses until they are stored.
const MAX_WAITING: usize = 256 << 20;

/// The folder of a task's journal, below the checkpoint of its pass.
fn folder_of(checkpoint: &str, task: &wire::Task) -> String {
    let task_name = history::task_name(task.stage(), task.partition).replace(' ', "-");
    format!("{}/{task_name}/", checkpoint.trim_end_matches('/'))
}

#[derive(Debug)]
pub(super) struct StoredJournal {
    earlier: PathBuf,
    /// Name prefix of this attempt's objects.
    prefix: String,
    waiting: Mutex<Waiting>,
    /// Notified when entries have been stored, or the store has been given up.
    has_changed: Condvar,
    /// Held while an object is stored.
    storing: futures_util::lock::Mutex<()>,
}

#[derive(Debug, Default)]
struct Waiting {
    /// The entries that are not stored yet.
    entries: Vec<u8>,
    /// The last sequence number that was used in an object name.
    last_number: u32,
    /// Whether the last try to store the entries has failed for good.
    is_given_up: bool,
    /// Whether the entries should be stored before [`INTERVAL`] has passed.
    is_urgent: bool,
}

impl Journal for StoredJournal {
    fn earlier(&self) -> &Path {
        &self.earlier
    }

    fn append(&self, entry: &[u8]) -> io::Result<()> {
        let is_full = |waiting: &Waiting| waiting.entries.len() + entry.len() > MAX_WAITING;
        let must_wait = |waiting: &mut Waiting| is_full(waiting) && !waiting.entries.is_empty() && !waiting.is_given_up;
        let waited = self.has_changed.wait_while(lock(&self.waiting), must_wait);
        let mut waiting = waited.unwrap_or_else(PoisonError::into_inner);

        if is_full(&waiting) {
            return Err(io::Error::other(format!("more than {} MiB of results wait for the store", MAX_WAITING >> 20)));
        }
        waiting.entries.extend_from_slice(entry);
        Ok(())
    }

    fn hurry(&self) {
        lock(&self.waiting).is_urgent = true;
    }
}

impl StoredJournal {
    /// Fetches the entries of earlier attempts.
    pub(super) async fn open<E: Env>(env: &E, checkpoint: &str, task: &wire::Task) -> Result<Self, wire::Failure> {
        let folder = folder_of(checkpoint, task);
        let file = paths::journal(task);
        let listed = objects::with_retries::<E::Rt, _, _>(|| store::list_all(env.store(), &folder)).await;
        let mut spool = Spool::create(env, file.clone()).await.map_err(scratch_failure)?;
        let listed = listed.map_err(store_failure)?;
        let reads: Vec<_> = listed.iter().map(|(name, _)| objects::whole(env, name.as_str())).collect();
        let mut reads = stream::iter(reads).buffered(knob!(MAX_READS, 1, 2));
        while let Some(read) = reads.next().await {
            let entries = match read {
                // Another task has moved these entries to a file that all tasks read.
                Err(e) if e.kind == store::Kind::NotFound => continue,
                read => read.map_err(store_failure)?,
            };
            spool.write(env, entries.into()).await.map_err(scratch_failure)?;
        }

        spool.map(env).await.map_err(scratch_failure)?;
        let wire::Attempt { term, counter } = task.attempt.unwrap_or_default();
        let prefix = format!("{folder}{}-{term}-{counter}", env.wall_ms());
        let waiting = Mutex::default();
        let storing = futures_util::lock::Mutex::new(());
        Ok(Self { earlier: env.scratch().place(&file), prefix, waiting, has_changed: Condvar::new(), storing })
    }

    /// Stores the new entries. If this fails, they stay queued for the next call.
    pub(super) async fn store<E: Env>(&self, env: &E) -> Result<(), store::Error> {
        let _storing = self.storing.lock().await;
        let (entries, number) = {
            let mut waiting = lock(&self.waiting);
            waiting.last_number += 1;
            waiting.is_urgent = false;
            (Arc::new(waiting.entries.clone()), waiting.last_number)
        };
        if entries.is_empty() {
            return Ok(());
        }

        objects::put(env, &format!("{}-{number:06}", self.prefix), entries.clone()).await?;
        self.forget(entries.len());
        Ok(())
    }

    /// Removes the first `len` bytes of the entries, which have been stored.
    fn forget(&self, len: usize) {
        let mut waiting = lock(&self.waiting);
        waiting.entries = waiting.entries.split_off(len);
        self.has_changed.notify_all();
    }

    fn set_given_up(&self, is_given_up: bool) {
        lock(&self.waiting).is_given_up = is_given_up;
        self.has_changed.notify_all();
    }

    /// Stores new entries at intervals, until the attempt drops its journal.
    pub(super) fn follow<E: Env>(self: &Arc<Self>, waiter: Waiter<E>, may_hurry: bool) {
        let journal = Arc::downgrade(self);
        let interval = knob!(INTERVAL, 50, 1000);
        let pause = if may_hurry { knob!(URGENT_INTERVAL, 20, 50) } else { interval };
        drop(E::Rt::spawn(async move {
            let mut waited = Duration::ZERO;
            loop {
                E::Rt::sleep(pause).await;
                waited += pause;
                let Some(journal) = journal.upgrade() else { return };
                if waited < interval && !lock(&journal.waiting).is_urgent {
                    continue;
                }

                waited = Duration::ZERO;
                // If the error persists, the final `store` call of the attempt reports it.
                let stored = waiter.retry(|| journal.store(&waiter.env)).await;
                journal.set_given_up(stored.is_err());
            }
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A journal that has room for one byte.
    fn almost_full() -> StoredJournal {
        let (earlier, prefix, has_changed, storing) = Default::default();
        let waiting = Mutex::new(Waiting { entries: vec![0; MAX_WAITING - 1], ..Waiting::default() });
        StoredJournal { earlier, prefix, waiting, has_changed, storing }
    }

    #[test]
    fn results_that_wait_for_the_store_are_bounded() {
        let journal = almost_full();
        journal.append(b"a").unwrap();

        let error = std::thread::scope(|scope| {
            let appending = scope.spawn(|| journal.append(b"b"));
            journal.set_given_up(true);
            appending.join().unwrap().unwrap_err()
        });
        assert_eq!(error.to_string(), "more than 256 MiB of results wait for the store");
    }

    #[test]
    fn a_full_journal_waits_until_its_results_are_stored() {
        let journal = almost_full();
        journal.append(b"a").unwrap();

        std::thread::scope(|scope| {
            let appending = scope.spawn(|| journal.append(b"b"));
            journal.forget(MAX_WAITING - 1);
            appending.join().unwrap().unwrap();
        });
        assert_eq!(lock(&journal.waiting).entries, b"ab");
    }
}
