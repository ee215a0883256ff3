//! Lets the workers of a job agree on which task gets which saved call.
//!
//! The ledger is a sequence of numbered objects. Each has a task, and calls that this task claims. The store creates an
//! object only once, so a task that writes the next one knows all claims before its own.

use std::collections::HashMap;
use std::io;

use gristmill_engine::job::CheckpointStore;

use super::log::{Key, short_digest};
use super::shelf::unless_missing;

/// What a claim says about a call.
pub(super) fn id_of(table: u64, key: Key) -> u64 {
    table ^ short_digest(&key.bytes())
}

pub(super) fn folder_of(run: u64) -> String {
    format!("runs/{run:016x}/")
}

pub(super) struct Ledger {
    run: u64,
    /// The number of objects that were read.
    pages: u64,
    /// The task of each claimed call.
    owners: HashMap<u64, u64>,
}

impl Ledger {
    pub(super) fn new(run: u64) -> Self {
        Self { run, pages: 0, owners: HashMap::new() }
    }

    fn next_page(&self) -> String {
        format!("{}claims-{}", folder_of(self.run), self.pages)
    }

    /// Whether no other task has claimed a call, as far as the ledger was read.
    pub(super) fn is_free(&self, id: u64, task: u64) -> bool {
        self.owners.get(&id).is_none_or(|owner| *owner == task)
    }

    pub(super) fn catch_up(&mut self, store: &dyn CheckpointStore) -> io::Result<()> {
        let mut page = Vec::new();
        while unless_missing(store.read(&self.next_page(), &mut page))?.is_some() {
            let mut numbers = page.as_chunks().0.iter().copied().map(u64::from_le_bytes);
            if let Some(task) = numbers.next() {
                self.owners.extend(numbers.map(|id| (id, task)));
            }
            self.pages += 1;
            page.clear();
        }
        Ok(())
    }

    /// Claims all of these calls. Returns `false`, and claims none, if another task has one of them.
    pub(super) fn claim(&mut self, store: &dyn CheckpointStore, task: u64, ids: &[u64]) -> io::Result<bool> {
        if ids.is_empty() {
            return Ok(true);
        }

        // Each turn but the last reads at least one claim of another task, and a job has only so many.
        while ids.iter().all(|id| self.is_free(*id, task)) {
            let page = [task].iter().chain(ids).flat_map(|number| number.to_le_bytes()).collect();
            if store.create(&self.next_page(), page)? {
                self.owners.extend(ids.iter().map(|id| (*id, task)));
                self.pages += 1;
                return Ok(true);
            }

            let pages_before = self.pages;
            self.catch_up(store)?;
            if self.pages == pages_before {
                return Err(io::Error::other(format!("{} can be neither created nor read", self.next_page())));
            }
        }
        Ok(false)
    }
}
