//! The [`Journal`] of a task whose job has a checkpoint. The journal is a folder in the store, to which each attempt
//! adds objects with its new entries. A later attempt starts by reading all of these objects, even if it belongs to
//! another job that uses the same checkpoint.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gristmill_engine::job::Journal;
use gristmill_engine::knob;
use gristmill_engine::sync::lock;
use gristmill_proto::internal::v1 as wire;
use gristmill_raft::runtime::AsyncRuntime as _;

use super::attempt::{scratch_failure, store_failure};
use super::paths;
use crate::control::history;
use crate::node::env::Env;
use crate::node::objects;
use crate::node::spool::Spool;
use crate::store;

/// How long entries are collected before they are stored.
const INTERVAL: Duration = Duration::from_secs(2);
/// Maximum size of the entries that are not stored yet, in bytes. They become one object, which a later attempt must
/// read whole.
const MAX_WAITING: usize = 256 << 20;

/// The folder of a task's journal, below the checkpoint of its pass.
pub(super) fn folder_of(checkpoint: &str, task: &wire::Task) -> String {
    let task_name = history::task_name(task.stage(), task.partition).replace(' ', "-");
    format!("{}/{task_name}/", checkpoint.trim_end_matches('/'))
}

#[derive(Debug)]
pub(super) struct StoredJournal {
    earlier: PathBuf,
    /// Name prefix of this attempt's objects.
    prefix: String,
    waiting: Mutex<Waiting>,
    /// Held while an object is stored.
    storing: futures_util::lock::Mutex<()>,
}

#[derive(Debug, Default)]
struct Waiting {
    /// The entries that are not stored yet.
    entries: Vec<u8>,
    /// The last sequence number that was used in an object name.
    last_number: u32,
}

impl Journal for StoredJournal {
    fn earlier(&self) -> &Path {
        &self.earlier
    }

    fn append(&self, entry: &[u8]) -> io::Result<()> {
        let waiting = &mut lock(&self.waiting).entries;
        if waiting.len() + entry.len() > MAX_WAITING {
            return Err(io::Error::other(format!("more than {} MiB of results wait for the store", MAX_WAITING >> 20)));
        }
        waiting.extend_from_slice(entry);
        Ok(())
    }
}

impl StoredJournal {
    /// Fetches the entries of earlier attempts.
    pub(super) async fn open<E: Env>(env: &E, checkpoint: &str, task: &wire::Task) -> Result<Self, wire::Failure> {
        let folder = folder_of(checkpoint, task);
        let file = paths::journal(task);
        let listed = objects::with_retries::<E::Rt, _, _>(|| store::list_all(env.store(), &folder)).await;
        let mut spool = Spool::create(env, file.clone()).await.map_err(scratch_failure)?;
        for (name, _) in listed.map_err(store_failure)? {
            let entries = match objects::whole(env, name.as_str()).await {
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
        Ok(Self { earlier: env.scratch().place(&file), prefix, waiting, storing })
    }

    /// Stores the new entries. If this fails, they stay queued for the next call.
    pub(super) async fn store<E: Env>(&self, env: &E) -> Result<(), store::Error> {
        let _storing = self.storing.lock().await;
        let (entries, number) = {
            let mut waiting = lock(&self.waiting);
            waiting.last_number += 1;
            let entries = std::mem::take(&mut waiting.entries);
            (Arc::new(entries), waiting.last_number)
        };
        if entries.is_empty() {
            return Ok(());
        }

        let stored = objects::put(env, &format!("{}-{number:06}", self.prefix), entries.clone()).await;
        if stored.is_err() {
            let waiting = &mut lock(&self.waiting).entries;
            waiting.splice(..0, entries.iter().copied());
        }
        stored
    }

    /// Stores new entries at intervals, until the attempt drops its journal.
    pub(super) fn follow<E: Env>(self: &Arc<Self>, env: E) {
        let journal = Arc::downgrade(self);
        drop(E::Rt::spawn(async move {
            loop {
                E::Rt::sleep(knob!(INTERVAL, 50, 1000)).await;
                let Some(journal) = journal.upgrade() else { return };
                // Ignore the error. If it persists, the final `store` call of the attempt reports it.
                let _ = journal.store(&env).await;
            }
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_that_wait_for_the_store_are_bounded() {
        let (earlier, prefix, storing) = Default::default();
        let journal = StoredJournal {
            earlier,
            prefix,
            waiting: Mutex::new(Waiting { entries: vec![0; MAX_WAITING - 1], last_number: 0 }),
            storing,
        };
        journal.append(b"a").unwrap();
        assert_eq!(journal.append(b"b").unwrap_err().to_string(), "more than 256 MiB of results wait for the store");
    }
}
