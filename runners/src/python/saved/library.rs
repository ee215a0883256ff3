//! The saved calls that one job sees on one machine. A table is opened when the first task needs it, and then stays the
//! same.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use gristmill_engine::job::CheckpointStore;
use gristmill_engine::sync::lock;
use serde::Serialize;

use super::import;
use super::ledger::{self, Ledger};
use super::pack::Pack;
use super::search::Stock;
use super::shelf::{self, MAX_LISTINGS, Shelf, TableName, unless_missing};
use super::tidy::{self, Rest, Sorter};
use crate::python::plan::Import;

/// The number of a run is the time of its start in milliseconds, followed by this many random bits.
const RANDOM_BITS: u32 = 20;
/// How long the ledger of a job stays in the store.
const LEDGER_MS: u64 = 30 * 24 * 3600 * 1000;

/// What users can learn about a table. `_dataset/saved_calls.py` reads it.
#[derive(Default, Serialize)]
pub(super) struct Summary {
    pub(super) id: u64,
    pub(super) description: String,
    calls: u64,
    bytes: u64,
    saved_ms: u64,
}

#[derive(Default)]
struct State {
    /// The lock on a local job's folder.
    lock: Option<File>,
    has_read_logs: bool,
    leaves_logs: bool,
    /// The calls from the logs of other jobs, if another worker puts them on the shelf, and the imported calls.
    unpublished: Vec<(TableName, Arc<Pack>)>,
    names: Option<BTreeSet<TableName>>,
    tables: BTreeMap<u64, Vec<Arc<Stock>>>,
    notes: Vec<String>,
}

pub(crate) struct Library {
    pub(super) run: u64,
    /// The folder of temporary files, and of the job's logs on this machine.
    folder: PathBuf,
    import: Option<Import>,
    state: Mutex<State>,
    pub(super) ledger: Mutex<Ledger>,
    /// The number of calls that tasks have taken from each table since one last asked for that number.
    pub(super) reused: Mutex<BTreeMap<u64, u64>>,
}

impl Library {
    pub(crate) fn new(shelf: &Shelf, run: u64, import: Option<Import>) -> Self {
        let folder = match shelf {
            Shelf::Folder(root) => root.join(format!("logs/{run:016x}")),
            Shelf::Store(_, temporary) => temporary.clone(),
        };
        let ledger = Mutex::new(Ledger::new(run));
        Self { run, folder, import, state: Mutex::default(), ledger, reused: Mutex::default() }
    }

    /// The path of a task's log on this machine.
    pub(super) fn log_of(&self, task: u64) -> PathBuf {
        self.folder.join(format!("{task:016x}"))
    }

    /// Returns the folder for temporary files, which exists afterwards.
    pub(super) fn folder(&self, shelf: &Shelf) -> io::Result<&std::path::Path> {
        let mut state = lock(&self.state);
        if matches!(shelf, Shelf::Folder(_)) && state.lock.is_none() {
            state.lock = Some(shelf::begin_run(&self.folder)?);
        }
        Ok(&self.folder)
    }

    /// Leaves the logs of other jobs where they are, unless this job has already read them. A job that still runs on a
    /// cluster would otherwise repeat the calls of a task that it retries.
    pub(super) fn leave_logs(&self) {
        lock(&self.state).leaves_logs = true;
    }

    /// Locks the state, after the logs of other jobs have been read.
    fn ready(&self, shelf: &Shelf) -> io::Result<std::sync::MutexGuard<'_, State>> {
        self.folder(shelf)?;
        let mut state = lock(&self.state);
        if !state.has_read_logs {
            state.unpublished = self.read_other_logs(shelf, state.leaves_logs)?;
            if let Some(import) = &self.import {
                state.unpublished.extend(import::read(shelf, import, &self.folder)?.into_iter().map(named));
            }
            state.has_read_logs = true;
        }
        Ok(state)
    }

    /// Sorts the logs of other jobs into packs, and returns those that it has not put on the shelf.
    fn read_other_logs(&self, shelf: &Shelf, leaves_logs: bool) -> io::Result<Vec<(TableName, Arc<Pack>)>> {
        let logs = shelf.logs()?;
        let names: Vec<_> = logs.iter().map(|log| log.name.as_str()).collect();
        let mut kept: BTreeSet<_> = logs.iter().filter(|log| log.is_open).map(|log| log.name.clone()).collect();

        let mut sorter = Sorter::new(shelf, &self.folder);
        let open = |name: &str| unless_missing(shelf.open(name));
        shelf.for_each(&names, open, |name, file| {
            let Some(file) = file else { return Ok(()) };
            let is_replaced = match sorter.add_log(file, |batch| batch.run != self.run)? {
                Rest::Nothing => true,
                Rest::Entries => false,
                // A kill can tear the first entry of a local log. An object is written whole, so it is someone else's.
                Rest::Unreadable => matches!(shelf, Shelf::Folder(_)),
            };
            if !is_replaced {
                kept.insert(name.into());
            }
            Ok(())
        })?;
        let drafts = sorter.finish()?;

        let tidies = match shelf {
            _ if leaves_logs => false,
            Shelf::Folder(_) => true,
            Shelf::Store(store, _) => !drafts.is_empty() && self.becomes_tidier(store.as_ref())?,
        };
        if !tidies {
            return Ok(drafts.into_iter().map(|draft| named(draft.pack)).collect());
        }

        let tables = tidy::publish(shelf, drafts)?;
        let replaced: Vec<_> = names.into_iter().filter(|name| !kept.contains(*name)).collect();
        shelf.remove(&replaced)?;
        shelf.sweep()?;
        for table in tables {
            tidy::merge_table(shelf, table, &self.folder)?;
        }
        Ok(Vec::new())
    }

    /// Whether this worker is the one that tidies for its job. It then removes the ledgers of old jobs.
    fn becomes_tidier(&self, store: &dyn CheckpointStore) -> io::Result<bool> {
        if !store.create(&format!("{}tidier", ledger::folder_of(self.run)), Vec::new())? {
            return Ok(false);
        }

        let oldest = ledger::folder_of(self.run.saturating_sub(LEDGER_MS << RANDOM_BITS));
        for name in store.list("runs/")? {
            if name < oldest {
                store.remove(&name)?;
            }
        }
        Ok(true)
    }

    /// Sorts the logs of a local job into packs, while none of its tasks runs.
    pub(crate) fn pack_own_logs(&self, shelf: &Shelf) -> io::Result<()> {
        let own = format!("logs/{:016x}/", self.run);
        let logs = shelf.logs()?;
        let names: Vec<_> = logs.iter().map(|log| log.name.as_str()).filter(|name| name.starts_with(&own)).collect();

        let mut sorter = Sorter::new(shelf, &self.folder);
        for name in &names {
            sorter.add_log(shelf.open(name)?, |_| true)?;
        }

        let tables = tidy::publish(shelf, sorter.finish()?)?;
        shelf.remove(&names)?;
        for table in tables {
            tidy::merge_table(shelf, table, &self.folder)?;
        }
        Ok(())
    }

    pub(super) fn names(&self, shelf: &Shelf) -> io::Result<BTreeSet<TableName>> {
        let mut state = self.ready(shelf)?;
        if state.names.is_none() {
            let published = shelf.packs()?.into_iter().map(|(name, _)| name);
            state.names = Some(published.chain(state.unpublished.iter().map(|(name, _)| *name)).collect());
        }
        Ok(state.names.clone().unwrap_or_default())
    }

    /// The packs of a table.
    pub(super) fn table(&self, shelf: &Shelf, id: u64) -> io::Result<Vec<Arc<Stock>>> {
        let state = &mut *self.ready(shelf)?;
        if let Some(stocks) = state.tables.get(&id) {
            return Ok(stocks.clone());
        }

        let mut packs = Vec::new();
        for mut pack in open_packs(shelf, id, &mut state.notes)? {
            pack.cache_if_small()?;
            packs.push(Arc::new(pack));
        }
        for (_, pack) in state.unpublished.iter().filter(|(name, _)| name.table == id) {
            packs.push(pack.clone());
        }

        // A call in a later pack is looked up in all earlier ones, so put the large packs first.
        packs.sort_by_key(|pack| std::cmp::Reverse(pack.calls));
        let stocks: Vec<_> = packs.into_iter().map(Stock::new).collect();
        state.tables.insert(id, stocks.clone());
        Ok(stocks)
    }

    pub(super) fn summaries(&self, shelf: &Shelf) -> io::Result<Vec<Summary>> {
        let mut summaries = Vec::new();
        for name in self.names(shelf)? {
            let mut summary = Summary { id: name.table, ..Summary::default() };
            for pack in open_packs(shelf, name.table, &mut lock(&self.state).notes)? {
                summary.description = String::from_utf8_lossy(&pack.table).into_owned();
                summary.calls += u64::from(pack.calls);
                summary.bytes += pack.bytes;
                summary.saved_ms = summary.saved_ms.max(pack.last_run >> RANDOM_BITS);
            }
            if summary.calls > 0 {
                summaries.push(summary);
            }
        }
        Ok(summaries)
    }

    pub(super) fn remove(&self, shelf: &Shelf, tables: &[u64]) -> io::Result<()> {
        let _state = self.ready(shelf)?;
        let packs = shelf.packs()?;
        let removed = packs.iter().filter(|(name, _)| tables.contains(&name.table));
        shelf.remove(&removed.map(|(_, file)| file.as_str()).collect::<Vec<_>>())
    }

    /// Takes what the user should know about damaged packs.
    pub(crate) fn take_notes(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.state).notes)
    }
}

impl Drop for Library {
    fn drop(&mut self) {
        // The folder stays if it has logs. The next job then packs them, and removes it.
        let is_local = lock(&self.state).lock.is_some();
        if is_local && fs::read_dir(&self.folder).is_ok_and(|entries| entries.count() == 1) {
            let _ = fs::remove_dir_all(&self.folder);
        }
    }
}

fn named(pack: Pack) -> (TableName, Arc<Pack>) {
    (TableName::of(&pack.table), Arc::new(pack))
}

/// Opens the packs of a table. Starts again if one vanishes, because its calls are then in a new pack.
fn open_packs(shelf: &Shelf, table: u64, notes: &mut Vec<String>) -> io::Result<Vec<Pack>> {
    'listing: for _ in 0..MAX_LISTINGS {
        let mut packs = Vec::new();
        for (_, name) in shelf.packs()?.into_iter().filter(|(name, _)| name.table == table) {
            let Some(file) = unless_missing(shelf.open(&name))? else { continue 'listing };
            match Pack::open(file) {
                Ok(pack) => packs.push(pack),
                Err(e) if e.kind() == io::ErrorKind::InvalidData => {
                    notes.push(format!("repeats the calls in the checkpoint's file _calls/{name}, because {e}"));
                }
                Err(e) => return Err(e),
            }
        }
        return Ok(packs);
    }
    Err(io::Error::other("other jobs keep replacing its files"))
}
