//! Finds a call of an argument that no other record has got yet.
//!
//! A task prefers the calls that a task of its name has made, oldest first. So while the input stays the same, each of
//! several equal records gets its own result again.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::log::Key;
use super::pack::{Block, Pack, Slot};

/// Slots that are read at once. An argument with more calls than this gets a cursor.
const FEW: u32 = 32;

/// A pack, with a bit for each call that says whether a record has got it.
pub(super) struct Stock {
    pub(super) pack: Arc<Pack>,
    taken: Vec<AtomicU64>,
}

impl Stock {
    pub(super) fn new(pack: Arc<Pack>) -> Arc<Self> {
        let taken = (0..pack.calls.div_ceil(64)).map(|_| AtomicU64::new(0)).collect();
        Arc::new(Self { pack, taken })
    }

    fn bit(&self, number: u32) -> (&AtomicU64, u64) {
        (&self.taken[number as usize / 64], 1 << (number % 64))
    }

    fn is_taken(&self, number: u32) -> bool {
        let (word, bit) = self.bit(number);
        word.load(Relaxed) & bit != 0
    }

    /// Returns `false` if another thread was quicker.
    fn take(&self, number: u32) -> bool {
        let (word, bit) = self.bit(number);
        word.fetch_or(bit, Relaxed) & bit == 0
    }

    fn give_back(&self, number: u32) {
        let (word, bit) = self.bit(number);
        word.fetch_and(!bit, Relaxed);
    }
}

/// The slots of one argument that may still be free.
#[derive(Clone)]
struct Cursor {
    of_task: Range<u32>,
    all: Range<u32>,
}

/// One attempt's view of a pack.
struct Reader {
    stock: Arc<Stock>,
    block: Block,
    cursors: HashMap<u128, Cursor>,
    /// The slots that the attempt has taken, and how many they were at the last [`Search::mark`].
    taken: Vec<u32>,
    mark: usize,
}

impl Reader {
    fn new(stock: Arc<Stock>) -> Self {
        Self { stock, block: Block::default(), cursors: HashMap::new(), taken: Vec::new(), mark: 0 }
    }

    /// Frees all calls but the first `kept`.
    fn give_back(&mut self, kept: usize) {
        for number in self.taken.drain(kept..) {
            self.stock.give_back(number);
        }
        self.cursors.clear();
        self.mark = kept;
    }

    fn slot(&mut self, number: u32) -> io::Result<Slot> {
        self.block.slot(&self.stock.pack, number, FEW)
    }

    /// The first of these slots whose key is not `is_before`.
    fn partition_point(&mut self, mut slots: Range<u32>, is_before: impl Fn(Key) -> bool) -> io::Result<u32> {
        while !slots.is_empty() {
            let middle = slots.start.midpoint(slots.end);
            if is_before(self.slot(middle)?.key()) {
                slots.start = middle + 1;
            } else {
                slots.end = middle;
            }
        }
        Ok(slots.start)
    }

    fn cursor(&mut self, argument: u128, task: u64) -> io::Result<Cursor> {
        let near = self.stock.pack.slots_near(argument);
        if near.len() <= FEW as usize {
            self.block.load(&self.stock.pack, near.clone())?;
        } else if let Some(cursor) = self.cursors.get(&argument) {
            return Ok(cursor.clone());
        }

        let start = self.partition_point(near.clone(), |key| key.argument < argument)?;
        let end = self.partition_point(start..near.end, |key| key.argument <= argument)?;
        let task_start = self.partition_point(start..end, |key| key.task < task)?;
        let task_end = self.partition_point(task_start..end, |key| key.task <= task)?;
        Ok(Cursor { of_task: task_start..task_end, all: start..end })
    }

    /// The number of a call's slot.
    fn find(&mut self, key: Key) -> io::Result<Option<u32>> {
        let near = self.stock.pack.slots_near(key.argument);
        let number = self.partition_point(near.clone(), |other| other < key)?;
        let is_found = number < near.end && self.slot(number)?.key() == key;
        Ok(is_found.then_some(number))
    }
}

/// A free call.
struct Candidate {
    reader: usize,
    number: u32,
    slot: Slot,
}

/// One attempt's searches in the packs of a table.
pub(super) struct Search {
    task: u64,
    readers: Vec<Reader>,
}

impl Search {
    pub(super) fn new(task: u64, stocks: impl Iterator<Item = Arc<Stock>>) -> Self {
        Self { task, readers: stocks.map(Reader::new).collect() }
    }

    /// Takes a call for which `may_take` holds, appends its value, and returns its key.
    pub(super) fn take(
        &mut self,
        argument: u128,
        may_take: &impl Fn(Key) -> bool,
        value: &mut Vec<u8>,
    ) -> io::Result<Option<Key>> {
        while let Some(Candidate { reader, number, slot }) = self.best(argument, may_take)? {
            let reader = &mut self.readers[reader];
            if reader.stock.take(number) && reader.stock.pack.value(&slot, value)? {
                reader.taken.push(number);
                return Ok(Some(slot.key()));
            }
        }
        Ok(None)
    }

    /// Takes one certain call. Returns `false` if it is missing, or if another record has it.
    pub(super) fn take_exactly(&mut self, key: Key) -> io::Result<bool> {
        for reader in &mut self.readers {
            let Some(number) = reader.find(key)? else { continue };
            let is_free = reader.stock.take(number);
            if is_free {
                reader.taken.push(number);
            }
            return Ok(is_free);
        }
        Ok(false)
    }

    /// Frees all calls that it has taken.
    pub(super) fn give_back(&mut self) {
        for reader in &mut self.readers {
            reader.give_back(0);
        }
    }

    pub(super) fn mark(&mut self) {
        for reader in &mut self.readers {
            reader.mark = reader.taken.len();
        }
    }

    pub(super) fn give_back_since_mark(&mut self) {
        for reader in &mut self.readers {
            reader.give_back(reader.mark);
        }
    }

    fn best(&mut self, argument: u128, may_take: &impl Fn(Key) -> bool) -> io::Result<Option<Candidate>> {
        let task = self.task;
        let rank = |candidate: &Candidate| {
            let key = candidate.slot.key();
            (key.task != task, key)
        };

        let mut best: Option<Candidate> = None;
        for index in 0..self.readers.len() {
            let mut cursor = self.readers[index].cursor(argument, task)?;
            let has_many = cursor.all.len() > FEW as usize;
            let mut found = self.first_free(index, argument, &mut cursor.of_task, may_take)?;
            if found.is_none() {
                found = self.first_free(index, argument, &mut cursor.all, may_take)?;
            }
            if has_many {
                self.readers[index].cursors.insert(argument, cursor);
            }

            if let Some(found) = found
                && best.as_ref().is_none_or(|best| rank(&found) < rank(best))
            {
                best = Some(found);
            }
        }
        Ok(best)
    }

    /// Advances `slots` to the first free call.
    fn first_free(
        &mut self,
        reader: usize,
        argument: u128,
        slots: &mut Range<u32>,
        may_take: &impl Fn(Key) -> bool,
    ) -> io::Result<Option<Candidate>> {
        for number in slots.clone() {
            if !self.readers[reader].stock.is_taken(number) {
                let slot = self.readers[reader].slot(number)?;
                let key = slot.key();
                // A damaged slot can mislead the binary search, so compare the argument again.
                if key.argument == argument && may_take(key) && !self.is_copy(reader, key)? {
                    return Ok(Some(Candidate { reader, number, slot }));
                }
            }
            slots.start += 1;
        }
        Ok(None)
    }

    /// Whether an earlier pack has this call too, as after an interrupted merge. Only that pack hands it out.
    fn is_copy(&mut self, reader: usize, key: Key) -> io::Result<bool> {
        for earlier in &mut self.readers[..reader] {
            if earlier.find(key)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
