//! Counts the matches of one regular expression and writes `match<TAB>count`, sorted by bytes.
//!
//! The regex searches whole chunks of the mapped file, so nothing is copied or split into lines.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;

use regex::bytes::Regex;

use crate::memory::map_file;
use crate::threads::{THREADS, claim, parallel};
use crate::{exit_without_cleanup, or_exit};

const PATTERN: &str = r"spin_(un)?lock_irq(save|restore)?\(";
const CHUNK_BYTES: usize = 4 << 20;

pub fn run(input: &str, output: &str) -> ! {
    let text = map_file(input);
    let next = AtomicUsize::new(0);
    let mut totals = BTreeMap::<&[u8], u64>::new();
    for (found, count) in parallel(0..THREADS, |_| count_matches(text, &next)).into_iter().flatten() {
        *totals.entry(found).or_default() += count;
    }
    let lines: String = totals.iter().map(|(found, count)| format!("{}\t{count}\n", found.escape_ascii())).collect();
    or_exit(std::fs::write(output, lines), output);
    exit_without_cleanup()
}

fn count_matches<'a>(text: &'a [u8], next: &AtomicUsize) -> BTreeMap<&'a [u8], u64> {
    let regex = Regex::new(PATTERN).unwrap();
    let mut counts = BTreeMap::new();
    for chunk in claim(next, CHUNK_BYTES, text.len()) {
        for found in regex.find_iter(&text[line_start(text, chunk.start)..line_start(text, chunk.end)]) {
            *counts.entry(found.as_bytes()).or_default() += 1;
        }
    }
    counts
}

/// The first start of a line at or after `offset`, or the end of the text.
fn line_start(text: &[u8], offset: usize) -> usize {
    (offset..text.len()).find(|&at| at == 0 || text[at - 1] == b'\n').unwrap_or(text.len())
}
