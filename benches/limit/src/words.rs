//! The reduce side of word count and index: merges the threads' tables, sorts the words and writes one line for each.
//!
//! Each thread merges one half of the hash space. A radix pass on three characters then leaves small buckets, where
//! words compare as integers. Each bucket is formatted right after its sort, while it is in the cache.

use std::fs::File;
use std::io::Write;
use std::sync::Mutex;

use crate::buckets::{Buckets, Group};
use crate::table::{Table, Value};
use crate::threads::{THREADS, parallel};
use crate::tokenizer::hash;
use crate::{exit_without_cleanup, or_exit};

/// Three characters of six bits.
const BUCKETS: usize = 1 << 18;
const MERGE_SPARE_SLOTS: usize = 1 << 16;

/// The rank of each letter and digit in byte order, from 1. The padding of a key has rank 0.
static RANKS: [u8; 256] = {
    let (mut ranks, mut byte, mut rank) = ([0; 256], 0, 0);
    while byte < 256 {
        if (byte as u8).is_ascii_alphanumeric() {
            rank += 1;
            ranks[byte] = rank;
        }
        byte += 1;
    }
    ranks
};

#[derive(Clone, Copy)]
pub struct Word {
    /// The first 16 bytes, big-endian, so that integer order is byte order.
    prefix: (u64, u64),
    pub value: u64,
    /// The range of a long word in `Partition::long_text`. It is empty if the prefix is the whole word.
    long_start: u32,
    long_len: u32,
}

impl Word {
    pub fn is_long(&self) -> bool {
        self.long_len != 0
    }

    fn long_bytes<'a>(&self, long_text: &'a [u8]) -> &'a [u8] {
        &long_text[self.long_start as usize..][..self.long_len as usize]
    }

    fn bucket(&self) -> usize {
        let rank = |shift: u32| usize::from(RANKS[(self.prefix.0 >> shift) as usize & 255]);
        rank(56) << 12 | rank(48) << 6 | rank(40)
    }

    #[inline(always)]
    fn append_to(&self, lines: &mut Vec<u8>, long_text: &[u8]) {
        if self.is_long() {
            return lines.extend_from_slice(self.long_bytes(long_text));
        }
        // A copy of fixed size needs no call to `memcpy`.
        let prefix = u128::from(self.prefix.0) << 64 | u128::from(self.prefix.1);
        lines.extend_from_slice(&prefix.to_be_bytes());
        lines.truncate(lines.len() - prefix.trailing_zeros() as usize / 8);
    }
}

/// The distinct words of one half of the hash space, unsorted. Partition 0 also holds all long words.
pub struct Partition {
    words: Vec<Word>,
    bucket_sizes: Vec<u32>,
    long_text: Vec<u8>,
}

impl Partition {
    /// Collects the keys whose hash has `half` as its top bit. A word's value is the sum of
    /// `value_of(thread, slot, value)` over the tables that contain it. No term may be zero.
    pub fn merge<V: Value>(
        tables: [&Table<V>; THREADS],
        half: usize,
        value_of: impl Fn(usize, usize, &V) -> u64,
    ) -> Self {
        let expected = tables.iter().map(|table| table.used).sum::<usize>() / THREADS;
        let mut merged = Table::new((2 * expected + 1024).next_power_of_two(), MERGE_SPARE_SLOTS);
        let least_hash = (half as u64) << 63;
        for (thread, table) in tables.into_iter().enumerate() {
            let (first, last) = (table.home_slot(least_hash), table.home_slot(least_hash | u64::MAX >> 1));
            for (slot, entry) in (first..).zip(&table.entries[first..]) {
                if entry.value.is_vacant() {
                    // Probing moves keys past `last`, but never past a vacant slot.
                    if slot > last {
                        break;
                    }
                    continue;
                }
                let hash = hash(entry.key);
                if hash >> 63 == half as u64 {
                    let value = value_of(thread, slot, &entry.value);
                    // SAFETY: The table has twice as many slots as the keys that are expected in one half.
                    unsafe { merged.upsert(entry.key, hash << 1, value, |sum| *sum += value) };
                }
            }
        }
        Self::from_table(&merged)
    }

    fn from_table(table: &Table<u64>) -> Self {
        let words = Vec::with_capacity(table.used + 4096);
        let mut partition = Self { words, bucket_sizes: vec![0; BUCKETS], long_text: Vec::new() };
        for entry in table.entries.iter().filter(|entry| !entry.value.is_vacant()) {
            let prefix = (entry.key[0].swap_bytes(), entry.key[1].swap_bytes());
            partition.push(Word { prefix, value: entry.value, long_start: 0, long_len: 0 });
        }
        partition
    }

    /// Adds a word of more than 16 bytes. Only for partition 0.
    pub fn push_long(&mut self, word: &[u8], value: u64) {
        let prefix = u128::from_be_bytes(*word.first_chunk().unwrap());
        let long_start = u32::try_from(self.long_text.len()).expect("long words take less than 4 GiB");
        self.long_text.extend_from_slice(word);
        let prefix = ((prefix >> 64) as u64, prefix as u64);
        self.push(Word { prefix, value, long_start, long_len: word.len() as u32 });
    }

    #[inline(always)]
    fn push(&mut self, word: Word) {
        self.bucket_sizes[word.bucket()] += 1;
        self.words.push(word);
    }
}

/// Writes the words in byte order and exits. `finish_line` appends the rest of a line after the word and a tab.
///
/// The threads claim `groups` ranges of words. The buffer of each range starts with `buffer_bytes(words)` of capacity.
pub fn write_and_exit(
    partitions: &[Partition],
    output: &str,
    groups: usize,
    buffer_bytes: fn(usize) -> usize,
    finish_line: impl FnMut(&Word, &mut Vec<u8>) + Clone + Send,
) -> ! {
    let words_of = |thread: usize| partitions[thread].words.iter().map(|word| (word.bucket(), *word));
    // SAFETY: `Partition::push` counted every word. A word consists of integers.
    let mut buckets = unsafe { Buckets::scatter([&partitions[0].bucket_sizes, &partitions[1].bucket_sizes], words_of) };
    let mut buffers = vec![Vec::new(); groups];
    let queue = Mutex::new(buckets.split(groups).zip(&mut buffers));
    let next = || queue.lock().unwrap().next();
    parallel(vec![finish_line; THREADS], |mut finish_line| {
        while let Some((group, buffer)) = next() {
            let capacity = buffer_bytes(group.items.len());
            *buffer = sort_and_format(group, &partitions[0].long_text, capacity, &mut finish_line);
        }
    });
    drop(queue);
    let mut file = or_exit(File::create(output), output);
    for buffer in &buffers {
        or_exit(file.write_all(buffer), output);
    }
    exit_without_cleanup()
}

fn sort_and_format(
    mut group: Group<Word>,
    long_text: &[u8],
    capacity: usize,
    finish_line: &mut impl FnMut(&Word, &mut Vec<u8>),
) -> Vec<u8> {
    let mut lines = Vec::with_capacity(capacity);
    for bucket in group.buckets() {
        bucket.sort_unstable_by(|left, right| {
            left.prefix.cmp(&right.prefix).then_with(|| left.long_bytes(long_text).cmp(right.long_bytes(long_text)))
        });
        for word in &*bucket {
            word.append_to(&mut lines, long_text);
            lines.push(b'\t');
            finish_line(word, &mut lines);
        }
    }
    lines
}
