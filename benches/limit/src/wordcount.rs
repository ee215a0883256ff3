//! Counts the words of one file and writes `word<TAB>count`, sorted by bytes.
//!
//! Each thread runs the SIMD tokenizer over chunks of the mapped file and counts in its own table. The tables are
//! presized, lie on huge pages, and are probed in prefetched batches.

use std::collections::HashMap;
use std::sync::atomic::AtomicUsize;

use crate::memory::map_file;
use crate::table::{SPARE_SLOTS, Table};
use crate::threads::{THREADS, claim, parallel};
use crate::tokenizer::{Key, PADDING_BYTES, Sink, tokenize};
use crate::words::{Partition, write_and_exit};

const CHUNK_BYTES: usize = 1 << 20;
const INITIAL_SLOTS: usize = 1 << 21;
const GROWTH: usize = 4;
const OUTPUT_GROUPS: usize = 32;

pub fn run(input: &str, output: &str) -> ! {
    let text = map_file(input);
    let next = AtomicUsize::new(0);
    let counts = parallel(0..THREADS, |_| count_words(text, &next));
    let partitions = parallel(0..THREADS, |half| merge(&counts, half));
    let buffer_bytes = |words| words * 20 + 4096;
    write_and_exit(&partitions, output, OUTPUT_GROUPS, buffer_bytes, |word, lines| append_count(word.value, lines))
}

/// The counts of one thread.
struct Counts {
    short: Table<u64>,
    long: HashMap<Box<[u8]>, u64>,
}

impl Sink for Counts {
    #[inline(always)]
    fn prefetch(&self, hash: u64) {
        self.short.prefetch(hash);
    }

    #[inline(always)]
    fn add_batch(&mut self, keys: &[Key], hashes: &[u64]) {
        self.short.reserve(keys.len(), GROWTH);
        for (&key, &hash) in keys.iter().zip(hashes) {
            // SAFETY: `reserve` keeps the table half empty.
            unsafe { self.short.upsert(key, hash, 1, |count| *count += 1) };
        }
    }

    #[cold]
    #[inline(never)]
    fn add_long(&mut self, word: &[u8]) {
        match self.long.get_mut(word) {
            Some(count) => *count += 1,
            None => _ = self.long.insert(word.into(), 1),
        }
    }
}

fn count_words(text: &[u8], next: &AtomicUsize) -> Counts {
    let mut counts = Counts { short: Table::new(INITIAL_SLOTS, SPARE_SLOTS), long: HashMap::new() };
    for chunk in claim(next, CHUNK_BYTES, text.len()) {
        let (start, end) = (word_boundary(text, chunk.start), word_boundary(text, chunk.end));
        if end + PADDING_BYTES <= text.len() {
            tokenize(&text[start..], end - start, &mut counts);
        } else {
            tokenize(&[&text[start..end], &[0; PADDING_BYTES]].concat(), end - start, &mut counts);
        }
    }
    counts
}

/// Moves an offset within a word to the end of that word.
fn word_boundary(text: &[u8], offset: usize) -> usize {
    if offset == 0 || !text[offset - 1].is_ascii_alphanumeric() {
        return offset;
    }
    offset + text[offset..].iter().take_while(|byte| byte.is_ascii_alphanumeric()).count()
}

fn merge(counts: &[Counts], half: usize) -> Partition {
    let mut partition = Partition::merge([&counts[0].short, &counts[1].short], half, |_, _, &count| count);
    if half == 0 {
        let mut totals = HashMap::<&[u8], u64>::new();
        for (word, count) in counts.iter().flat_map(|counts| &counts.long) {
            *totals.entry(word).or_default() += count;
        }
        for (word, total) in totals {
            partition.push_long(word, total);
        }
    }
    partition
}

#[inline(always)]
fn append_count(mut count: u64, lines: &mut Vec<u8>) {
    let mut digits = [0; 20];
    let mut start = digits.len();
    while count != 0 {
        start -= 1;
        digits[start] = b'0' + (count % 10) as u8;
        count /= 10;
    }
    lines.extend_from_slice(&digits[start..]);
    lines.push(b'\n');
}
