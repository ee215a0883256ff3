//! Sorts the rows of blocks in memory, by moving only their numbers.

use std::sync::Arc;

use super::held::Held;
use crate::mem::prefix::prefix_of;
use crate::sort::radix::{Prefixed, Sorter};

/// A reference to a row: the index of its block, its index there, and eight bytes of its key for the radix sort.
#[derive(Clone, Copy)]
pub(crate) struct Entry {
    prefix: u64,
    block: u32,
    row: u32,
}

impl Entry {
    pub(super) fn new(block: usize, row: usize) -> Self {
        Self { prefix: 0, block: block as u32, row: row as u32 }
    }

    pub(super) fn block(&self) -> usize {
        self.block as usize
    }

    pub(super) fn row(&self) -> usize {
        self.row as usize
    }

    #[inline]
    pub(super) fn key<'b>(&self, blocks: &'b [Arc<Held>]) -> &'b [u8] {
        blocks[self.block()].key(self.row())
    }
}

impl Prefixed for Entry {
    fn prefix(&self) -> u64 {
        self.prefix
    }

    fn set_prefix(&mut self, prefix: u64) {
        self.prefix = prefix;
    }
}

/// Sorts rows of these blocks stably by their keys.
pub(super) fn sort(entries: &mut [Entry], blocks: &[Arc<Held>]) {
    let keys = entries.iter().map(|entry| entry.key(blocks));
    let shared = keys.reduce(|shared, key| {
        let len = shared.iter().zip(key).take_while(|(a, b)| a == b).count();
        &shared[..len]
    });
    let shared_len = shared.map_or(0, <[u8]>::len);

    for entry in entries.iter_mut() {
        entry.prefix = prefix_of(&entry.key(blocks)[shared_len..]);
    }

    let key_of = |entry: &Entry| std::ptr::from_ref(entry.key(blocks));
    let mut sorter = Sorter::default();
    let sorted = sorter.sort(&[entries], &key_of, shared_len);
    entries.copy_from_slice(sorted);
}
