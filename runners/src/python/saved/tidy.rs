//! Sorts logs into packs, and merges the packs of a table, so that a search has to read only a few.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, BufReader};
use std::ops::Range;
use std::path::Path;

use super::log::{self, Batch, Key};
use super::pack::{Block, Draft, Pack, SLOT_LEN, Slot, Writer};
use super::shelf::{Shelf, TableName, unless_missing};

/// Bytes of calls that are sorted in memory at a time.
const SORT_BYTES: usize = 32 << 20;
/// Maximum number of packs that are merged at a time.
const FAN_IN: usize = 32;
/// Slots that a merge reads at a time from each pack.
const READ_AHEAD: u32 = 2048;
/// A pack is merged with the smaller ones once it is at most this many times as large as all of them together. A call
/// is then rewritten, and a table has packs, only in proportion to the logarithm of the table's size.
const GROWTH: u64 = 4;

/// A number that no other job or file has.
pub(super) fn unique() -> u64 {
    RandomState::new().hash_one(std::process::id())
}

/// Turns the batches of logs into packs.
pub(super) struct Sorter<'s> {
    folder: &'s Path,
    max_pack_bytes: u64,
    /// The calls that are not in a pack yet, by the description of their table, with their ranges of `values`.
    calls: BTreeMap<Vec<u8>, Vec<(Key, Range<usize>)>>,
    values: Vec<u8>,
    bytes: usize,
    drafts: BTreeMap<Vec<u8>, Vec<Draft>>,
}

/// What a log holds, besides the batches that a sorter has taken.
#[derive(PartialEq, Eq)]
pub(super) enum Rest {
    Nothing,
    Entries,
    /// Not one entry is intact, so the file may be no log at all.
    Unreadable,
}

impl<'s> Sorter<'s> {
    pub(super) fn new(shelf: &Shelf, folder: &'s Path) -> Self {
        let max_pack_bytes = shelf.max_pack_bytes();
        Self { folder, max_pack_bytes, calls: BTreeMap::new(), values: Vec::new(), bytes: 0, drafts: BTreeMap::new() }
    }

    pub(super) fn add_log(&mut self, file: File, is_wanted: impl Fn(&Batch<'_>) -> bool) -> io::Result<Rest> {
        let mut reader = BufReader::new(file);
        let mut content = Vec::new();
        let mut rest = Rest::Unreadable;
        while log::read_entry(&mut reader, &mut content)? {
            if rest == Rest::Unreadable {
                rest = Rest::Nothing;
            }
            match Batch::parse(&content) {
                Some(batch) if is_wanted(&batch) => self.add_batch(batch)?,
                _ => rest = Rest::Entries,
            }
        }
        Ok(rest)
    }

    pub(super) fn add_batch(&mut self, mut batch: Batch<'_>) -> io::Result<()> {
        let calls = self.calls.entry(batch.table.into()).or_default();
        while let Some((key, value)) = batch.next_call() {
            let start = self.values.len();
            self.values.extend_from_slice(value);
            calls.push((key, start..self.values.len()));
            self.bytes += SLOT_LEN + value.len();
        }

        if self.bytes >= SORT_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        for (table, mut calls) in std::mem::take(&mut self.calls) {
            calls.sort_unstable_by_key(|(key, _)| *key);
            let mut writer = Writer::new(self.folder, calls.len() as u64)?;
            for (key, value) in calls {
                writer.add(key, &self.values[value])?;
            }

            let draft = writer.finish(&table)?;
            let drafts = self.drafts.entry(table).or_default();
            drafts.push(draft);
            if drafts.len().is_multiple_of(FAN_IN) {
                merge_drafts(drafts, self.folder, self.max_pack_bytes)?;
            }
        }

        self.values.clear();
        self.bytes = 0;
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<Vec<Draft>> {
        self.flush()?;
        for drafts in self.drafts.values_mut() {
            merge_drafts(drafts, self.folder, self.max_pack_bytes)?;
        }
        Ok(self.drafts.into_values().flatten().collect())
    }
}

/// How many of the smallest packs should be merged, given their ascending sizes. It is never 1.
fn worth_merging(sizes: impl Iterator<Item = u64>, max_bytes: u64) -> usize {
    let mut count = 0;
    let mut total = 0;
    for (index, size) in sizes.take(FAN_IN).enumerate() {
        if total + size > max_bytes {
            break;
        }
        if index > 0 && size <= GROWTH * total {
            count = index + 1;
        }
        total += size;
    }
    count
}

fn merge_drafts(drafts: &mut Vec<Draft>, folder: &Path, max_bytes: u64) -> io::Result<()> {
    loop {
        drafts.sort_by_key(|draft| draft.pack.bytes);
        let count = worth_merging(drafts.iter().map(|draft| draft.pack.bytes), max_bytes);
        if count == 0 {
            return Ok(());
        }

        let packs: Vec<_> = drafts[..count].iter().map(|draft| &draft.pack).collect();
        let merged = merge(&packs, folder)?;
        drafts.splice(..count, [merged]);
    }
}

/// Reads the intact slots of a pack in order.
struct Scan<'s> {
    pack: &'s Pack,
    block: Block,
    numbers: Range<u32>,
    current: Slot,
}

impl Scan<'_> {
    fn advance(&mut self) -> io::Result<Option<Key>> {
        for number in self.numbers.by_ref() {
            self.current = self.block.slot(self.pack, number, READ_AHEAD)?;
            if self.current.is_intact() {
                return Ok(Some(self.current.key()));
            }
        }
        Ok(None)
    }
}

/// Passes the intact calls of a table's packs to `visit`, from the key `first` on, until it returns `false`. They come
/// in the order of their keys, and each only once.
pub(super) fn visit_calls(
    packs: &[&Pack],
    first: Key,
    mut visit: impl FnMut(Key, &[u8]) -> io::Result<bool>,
) -> io::Result<()> {
    let mut scans = Vec::new();
    let mut next_keys = BinaryHeap::new();
    for (index, pack) in packs.iter().enumerate() {
        let numbers = pack.slots_near(first.argument).start..pack.calls;
        let mut scan = Scan { pack, block: Block::default(), numbers, current: Slot([0; SLOT_LEN]) };
        if let Some(key) = scan.advance()? {
            next_keys.push(Reverse((key, index)));
        }
        scans.push(scan);
    }

    let mut value = Vec::new();
    let mut last_key = None;
    while let Some(Reverse((key, index))) = next_keys.pop() {
        let scan = &mut scans[index];
        value.clear();
        if key >= first && last_key != Some(key) && scan.pack.value(&scan.current, &mut value)? {
            last_key = Some(key);
            if !visit(key, &value)? {
                break;
            }
        }
        if let Some(key) = scan.advance()? {
            next_keys.push(Reverse((key, index)));
        }
    }
    Ok(())
}

/// Merges two or more packs of one table.
fn merge(packs: &[&Pack], folder: &Path) -> io::Result<Draft> {
    let mut writer = Writer::new(folder, packs.iter().map(|pack| u64::from(pack.calls)).sum())?;
    visit_calls(packs, Key::default(), |key, value| writer.add(key, value).map(|()| true))?;
    writer.finish(&packs[0].table)
}

/// Puts drafts on the shelf. Returns the names of their tables.
pub(super) fn publish(shelf: &Shelf, drafts: Vec<Draft>) -> io::Result<Vec<TableName>> {
    let mut tables = Vec::new();
    for Draft { file, pack } in drafts {
        let table = TableName::of(&pack.table);
        shelf.add(&table.pack(unique()), file)?;
        tables.push(table);
    }

    tables.dedup();
    Ok(tables)
}

/// Merges the small packs of a table on the shelf.
pub(super) fn merge_table(shelf: &Shelf, table: TableName, folder: &Path) -> io::Result<()> {
    let mut packs = Vec::new();
    for (_, name) in shelf.packs()?.into_iter().filter(|(other, _)| *other == table) {
        // Leave a damaged pack alone. The job that needs it tells the user.
        if let Some(file) = unless_missing(shelf.open(&name))?
            && let Ok(pack) = Pack::open(file)
        {
            packs.push((name, pack));
        }
    }

    packs.sort_by_key(|(_, pack)| pack.bytes);
    let count = worth_merging(packs.iter().map(|(_, pack)| pack.bytes), shelf.max_pack_bytes());
    if count == 0 {
        return Ok(());
    }

    let (names, packs): (Vec<_>, Vec<_>) = packs[..count].iter().map(|(name, pack)| (name.as_str(), pack)).unzip();
    publish(shelf, vec![merge(&packs, folder)?])?;
    shelf.remove(&names)
}
