//! The saved calls that one attempt takes and adds. It answers the interpreter's frames `Tables`, `Take` and `Save`.
//!
//! A failed attempt gives its calls back. On a cluster, an attempt claims its calls in the ledger when it ends, and has
//! to restart if another task was quicker. That happens only if equal records have moved between tasks.

use std::collections::{BTreeMap, btree_map};
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use gristmill_engine::job::Journal;
use gristmill_engine::sync::lock;
use serde::Deserialize;
use serde_json::json;
use tempfile::NamedTempFile;

use super::library::Library;
use super::log::{self, Batch, Key, LocalLog, long_digest, short_digest, split_counted};
use super::search::{Search, Stock};
use super::shelf::{Shelf, TableName, temporary_in, unless_missing};
use super::tidy::Sorter;
use super::{import, ledger, listing};

/// The answer to `Take` ends with the value that crosses this many bytes.
const ANSWER_BYTES: usize = 16 << 20;
/// The low bits of [`Key::order`], which hold the call's number within its attempt.
const NUMBER_BITS: u32 = 40;
/// The codes of `marshal` for a list, and for the `...` that stands for a missing call.
const LIST: u8 = b'[';
const MISSING: u8 = b'.';

/// The payload of a `Tables` frame.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    /// The tables of the function that this description names.
    Like(String),
    All,
    Remove(Vec<u64>),
    /// How many calls all tasks on this machine have taken from these tables since the last such request.
    Reused(Vec<u64>),
    /// The tables of the functions with this name, or of all, to be read in pages.
    Named(Option<String>),
    /// Its answer is no JSON.
    Page(listing::Page),
}

/// The attempt that borrows calls.
pub(crate) struct Borrower {
    /// The digest of the task's name.
    pub(crate) task: u64,
    /// Its number among the tasks of its stage.
    pub(crate) number: u32,
    pub(crate) attempt: u32,
    /// The task's log on a cluster.
    pub(crate) journal: Option<Arc<dyn Journal>>,
    /// Whether calls are claimed in the ledger before the interpreter gets them.
    pub(crate) claims_at_once: bool,
    /// If the task's output is saved: the file that lists its calls, for [`Loans::take_listed`].
    pub(crate) list: Option<PathBuf>,
}

#[derive(Default)]
struct State {
    /// The calls of the task's earlier attempts in this job.
    own: Option<Vec<(TableName, Arc<Stock>)>>,
    searches: BTreeMap<u64, Search>,
    /// The ids of the calls that were taken, but are not in the ledger yet.
    unclaimed: Vec<u64>,
    /// The table and the key of each call that was taken or saved.
    list: Option<BufWriter<NamedTempFile>>,
}

pub(crate) struct Loans {
    library: Arc<Library>,
    shelf: Shelf,
    borrower: Borrower,
    /// A worker writes this log beside the journal, because a task may restart before its journal is fetched again.
    log: LocalLog,
    state: Mutex<State>,
}

fn invalid() -> io::Error {
    io::Error::other("a frame about saved calls is invalid")
}

/// Splits off a list of byte strings: their number (32 bits), their lengths (32 bits each), and their bytes.
fn split_list(bytes: &[u8]) -> Option<(Vec<&[u8]>, &[u8])> {
    let (count, rest) = bytes.split_first_chunk()?;
    let (lens, mut rest) = rest.split_at_checked(4 * u32::from_le_bytes(*count) as usize)?;
    let mut items = Vec::with_capacity(lens.len() / 4);
    for len in lens.as_chunks().0 {
        let (item, after) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        items.push(item);
        rest = after;
    }
    Some((items, rest))
}

impl Loans {
    pub(crate) fn new(library: Arc<Library>, shelf: Shelf, borrower: Borrower) -> Self {
        let log = LocalLog::new(library.log_of(borrower.task));
        Self { library, shelf, borrower, log, state: Mutex::default() }
    }

    pub(crate) fn library(&self) -> &Library {
        &self.library
    }

    /// Locks the state, after the calls of earlier attempts have been read. That happens before this attempt saves a
    /// call, so that it never takes its own: if a record occurs twice, the function is called twice.
    fn ready(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut state = lock(&self.state);
        if state.own.is_some() {
            return Ok(state);
        }

        let folder = self.library.folder(&self.shelf)?;
        let mut sorter = Sorter::new(&self.shelf, folder);
        let fetched = self.borrower.journal.as_ref().map(|journal| journal.earlier());
        for path in fetched.into_iter().chain([self.log.earlier()]) {
            if let Some(file) = unless_missing(File::open(path))? {
                sorter.add_log(file, |batch| batch.run == self.library.run && batch.task == self.borrower.task)?;
            }
        }

        let packs = sorter.finish()?.into_iter().map(|draft| draft.pack);
        state.own = Some(packs.map(|pack| (TableName::of(&pack.table), Stock::new(pack.into()))).collect());
        Ok(state)
    }

    /// The packs of a table, with those of earlier attempts.
    fn stocks(&self, state: &State, table: u64) -> io::Result<Vec<Arc<Stock>>> {
        let mut stocks = self.library.table(&self.shelf, table)?;
        if let Shelf::Store(store, _) = &self.shelf {
            // The ledger alone says what other tasks have. This one may have run on this worker before.
            stocks = stocks.iter().map(|stock| Stock::new(stock.pack.clone())).collect();
            lock(&self.library.ledger).catch_up(store.as_ref())?;
        }

        let own = state.own.iter().flatten().filter(|(name, _)| name.table == table);
        stocks.extend(own.map(|(_, stock)| stock.clone()));
        Ok(stocks)
    }

    /// Answers a `Tables` frame with JSON.
    pub(crate) fn tables(&self, payload: &[u8]) -> io::Result<Vec<u8>> {
        let answer = match serde_json::from_slice(payload)? {
            Request::Like(description) => self.tables_like(TableName::of(description.as_bytes()))?,
            Request::Named(name) => json!(listing::tables(&self.library, &self.shelf, name.as_deref())?),
            Request::Page(page) => return listing::page(&self.library, &self.shelf, page),
            Request::All => json!(self.library.summaries(&self.shelf)?),
            Request::Remove(tables) => {
                self.library.remove(&self.shelf, &tables)?;
                json!([])
            }
            Request::Reused(tables) => {
                let mut reused = lock(&self.library.reused);
                json!(tables.iter().filter_map(|table| reused.remove(table)).sum::<u64>())
            }
        };
        Ok(answer.to_string().into())
    }

    fn tables_like(&self, wanted: TableName) -> io::Result<serde_json::Value> {
        let state = self.ready()?;
        let mut names = self.library.names(&self.shelf)?;
        names.extend(state.own.iter().flatten().map(|(name, _)| *name));

        let mut tables = Vec::new();
        for name in names.iter().filter(|name| name.function == wanted.function) {
            if let Some(stock) = self.stocks(&state, name.table)?.first() {
                tables.push((name.table, String::from_utf8_lossy(&stock.pack.table).into_owned()));
            }
        }

        let has_namesake = names.iter().any(|name| name.name == wanted.name && name.has_calls());
        Ok(json!({ "tables": tables, "has_namesake": has_namesake }))
    }

    /// Answers a `Take` frame, which has a table (64 bits) and a list of arguments. The answer is a list in the format
    /// of `marshal`, with a value for each of the first arguments.
    pub(crate) fn take(&self, payload: &[u8]) -> io::Result<Vec<u8>> {
        let (table, rest) = payload.split_first_chunk().ok_or_else(invalid)?;
        let table = u64::from_le_bytes(*table);
        let (arguments, _) = split_list(rest).ok_or_else(invalid)?;
        let state = &mut *self.ready()?;

        // Each failed claim teaches the ledger about a call that is then avoided.
        loop {
            let answer = self.take_values(state, table, &arguments)?;
            if !self.borrower.claims_at_once || self.claim(state)? {
                return Ok(answer);
            }
            self.retract(state, table)?;
        }
    }

    fn take_values(&self, state: &mut State, table: u64, arguments: &[&[u8]]) -> io::Result<Vec<u8>> {
        self.search(state, table)?.mark();
        let mut answer = vec![LIST, 0, 0, 0, 0];
        let mut count = 0_u32;
        let mut found = 0;
        for argument in arguments {
            if self.take_one(state, table, long_digest(argument), &mut answer)? {
                found += 1;
            } else {
                answer.push(MISSING);
            }
            count += 1;
            if answer.len() > ANSWER_BYTES {
                break;
            }
        }

        self.count_reused(table, found);
        answer[1..5].copy_from_slice(&count.to_le_bytes());
        Ok(answer)
    }

    fn count_reused(&self, table: u64, calls: u64) {
        *lock(&self.library.reused).entry(table).or_default() += calls;
    }

    /// Undoes the last `take_values`.
    fn retract(&self, state: &mut State, table: u64) -> io::Result<()> {
        state.unclaimed.clear();
        self.search(state, table)?.give_back_since_mark();
        Ok(())
    }

    fn search<'s>(&self, state: &'s mut State, table: u64) -> io::Result<&'s mut Search> {
        let stocks = if state.searches.contains_key(&table) { Vec::new() } else { self.stocks(state, table)? };
        let is_imported = stocks.first().is_some_and(|stock| import::is_imported(&stock.pack.table));
        let task = if is_imported { self.borrower.number.into() } else { self.borrower.task };
        Ok(match state.searches.entry(table) {
            btree_map::Entry::Occupied(entry) => entry.into_mut(),
            btree_map::Entry::Vacant(entry) => entry.insert(Search::new(task, stocks.into_iter())),
        })
    }

    /// Takes a call, and appends its value. Returns `false` if the argument has no free call.
    fn take_one(&self, state: &mut State, table: u64, argument: u128, value: &mut Vec<u8>) -> io::Result<bool> {
        let task = self.borrower.task;
        let run = self.library.run;
        let has_ledger = matches!(self.shelf, Shelf::Store(..));
        let may_take = |key: Key| {
            // A call of this job belongs to the task that has made it.
            if key.run == run {
                return key.task == task;
            }
            !has_ledger || lock(&self.library.ledger).is_free(ledger::id_of(table, key), task)
        };

        let Some(key) = self.search(state, table)?.take(argument, &may_take, value)? else { return Ok(false) };
        if has_ledger && key.run != run {
            state.unclaimed.push(ledger::id_of(table, key));
        }
        self.add_to_list(state, table, key)?;
        Ok(true)
    }

    fn claim(&self, state: &mut State) -> io::Result<bool> {
        let Shelf::Store(store, _) = &self.shelf else { return Ok(true) };
        let is_claimed = lock(&self.library.ledger).claim(store.as_ref(), self.borrower.task, &state.unclaimed)?;
        if is_claimed {
            state.unclaimed.clear();
        }
        Ok(is_claimed)
    }

    fn add_to_list(&self, state: &mut State, table: u64, key: Key) -> io::Result<()> {
        if self.borrower.list.is_none() {
            return Ok(());
        }

        let list = match &mut state.list {
            Some(list) => list,
            none => none.insert(BufWriter::new(temporary_in(self.library.folder(&self.shelf)?)?)),
        };
        list.write_all(&table.to_le_bytes())?;
        list.write_all(&key.bytes())
    }

    /// Saves calls. `payload` has the table's description after its length (32 bits), a list of arguments, a list of
    /// values, and a number for each call (64 bits), which rises with the order of their records.
    pub(crate) fn save(&self, payload: &[u8]) -> io::Result<()> {
        let (description, rest) = split_counted(payload).ok_or_else(invalid)?;
        let (arguments, rest) = split_list(rest).ok_or_else(invalid)?;
        let (values, rest) = split_list(rest).ok_or_else(invalid)?;
        let (numbers, _) = rest.as_chunks();
        if values.len() != arguments.len() || numbers.len() != arguments.len() {
            return Err(invalid());
        }

        let state = &mut *self.ready()?;
        let table = short_digest(description);
        let attempt = u64::from(self.borrower.attempt) << NUMBER_BITS;
        let run = self.library.run;
        let task = self.borrower.task;
        let are_calls = TableName::of(description).has_calls();
        let mut content = Batch::begin(run, task, description);
        for ((argument, value), number) in arguments.iter().zip(values).zip(numbers) {
            let argument = long_digest(argument);
            let order = attempt | (u64::from_le_bytes(*number) % (1 << NUMBER_BITS));
            Batch::add(&mut content, argument, order, value);
            if are_calls {
                self.add_to_list(state, table, Key { argument, task, run, order })?;
            }
        }

        let entry = log::entry(&content);
        if let Some(journal) = &self.borrower.journal {
            journal.append(&entry)?;
        }
        self.log.append(&entry)
    }

    /// Keeps the calls of an attempt that has succeeded. Returns `false` if another task has claimed one of them.
    pub(crate) fn keep(&self) -> io::Result<bool> {
        let state = &mut *lock(&self.state);
        if !self.claim(state)? {
            return Ok(false);
        }

        if let Some(path) = &self.borrower.list {
            match state.list.take() {
                Some(list) => {
                    fs::create_dir_all(path.parent().unwrap_or(path))?;
                    list.into_inner()?.persist(path)?;
                }
                None => drop(unless_missing(fs::remove_file(path))?),
            }
        }

        if self.borrower.journal.is_some() {
            unless_missing(fs::remove_file(self.log.earlier()))?;
        }
        state.searches.clear();
        Ok(true)
    }

    /// Frees the calls of an attempt that has failed.
    pub(crate) fn give_back(&self) {
        for search in lock(&self.state).searches.values_mut() {
            search.give_back();
        }
    }

    /// Takes the calls of a task whose saved output is about to be reused, so that no other task gets them. Returns
    /// `false`, and takes none, if one of them is gone. Another call of the same argument would not do, because the
    /// output holds this one's result.
    pub(crate) fn take_listed(&self, list: &Path) -> io::Result<bool> {
        let Some(file) = unless_missing(File::open(list))? else { return Ok(true) };
        let count = file.metadata()?.len() / (8 + Key::LEN as u64);
        let mut reader = BufReader::new(file);
        let mut table = [0; 8];
        let mut key = [0; Key::LEN];

        let mut state = self.ready()?;
        let mut found: BTreeMap<u64, u64> = BTreeMap::new();
        for _ in 0..count {
            reader.read_exact(&mut table)?;
            reader.read_exact(&mut key)?;
            let table = u64::from_le_bytes(table);
            if !self.search(&mut state, table)?.take_exactly(Key::of(&key))? {
                drop(state);
                self.give_back();
                return Ok(false);
            }
            *found.entry(table).or_default() += 1;
        }

        for (table, calls) in found {
            self.count_reused(table, calls);
        }
        Ok(true)
    }
}
