//! Inverted index: writes `word<TAB>document,document,...`, sorted by bytes. Documents are the files of a list,
//! numbered from 0.
//!
//! It shares the tokenizer and the table with the word count, but is less tuned. A word's last document is in its table
//! entry, so a repeat within a document touches nothing else. Earlier documents are in linked chunks of one arena.

use std::collections::HashMap;
use std::ffi::{CStr, CString};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, FromRawFd};
use std::sync::atomic::AtomicUsize;

use crate::memory::Pages;
use crate::or_exit;
use crate::table::{SPARE_SLOTS, Table, Value};
use crate::threads::{THREADS, claim, parallel};
use crate::tokenizer::{BATCH_WORDS, Key, PADDING_BYTES, Sink, tokenize};
use crate::words::{Partition, Word, write_and_exit};

const DOCUMENTS_PER_CLAIM: usize = 32;
const READ_BUFFER_BYTES: usize = 1 << 20;
const INITIAL_SLOTS: usize = 1 << 16;
const GROWTH: usize = 2;
/// 1 GiB of address space for each thread.
const ARENA_LEN: usize = 1 << 28;
/// A word's chunks double in size from 4 to 256 documents. Each chunk is followed by the offset of the next.
const FIRST_CHUNK_LEN: usize = 4;
const MAX_CHUNK_LEN: usize = 256;
const OUTPUT_GROUPS: usize = 256;
const OUTPUT_BUFFER_BYTES: usize = 1 << 20;

/// A document's number as text with a comma. The last byte is the length of that text.
type Label = [u8; 8];

pub fn run(list: &str, root: &str, output: &str) -> ! {
    let list = or_exit(std::fs::read_to_string(list), list);
    let paths: Vec<CString> = list.lines().map(|path| or_exit(CString::new(path), path)).collect();
    assert!(paths.len() <= 1_000_000, "a label holds six digits");
    let root = or_exit(File::open(root), root);
    let next = AtomicUsize::new(0);
    let indexes = parallel(0..THREADS, |_| index_documents(&root, &paths, &next));

    // A short word's value packs 32 bits per thread: its slot in that thread's table plus 1, or 0 if absent.
    let pack_slot = |thread: usize, slot: usize, _: &Postings| (slot as u64 + 1) << (32 * thread);
    let tables = [&indexes[0].short, &indexes[1].short];
    let mut partitions = parallel(0..THREADS, |half| Partition::merge(tables, half, pack_slot));
    let long_lists = merge_long_words(&indexes, &mut partitions[0]);

    let labels: Vec<Label> = (0..paths.len()).map(label).collect();
    let mut lists = ListBuffers::default();
    let (indexes, long_lists, labels) = (&indexes[..], &long_lists[..], &labels[..]);
    let finish_line = move |word: &Word, lines: &mut Vec<u8>| {
        let documents = if word.is_long() { &long_lists[word.value as usize] } else { lists.load(indexes, word.value) };
        append_documents(documents, labels, lines);
    };
    write_and_exit(&partitions, output, OUTPUT_GROUPS, |_| OUTPUT_BUFFER_BYTES, finish_line)
}

/// The documents of one short word: `count - 1` in the arena, then `last`.
#[derive(Clone, Copy)]
#[repr(C)]
struct Postings {
    last: u32,
    count: u32,
    /// The arena offsets of the first chunk and of the next write.
    head: u32,
    tail: u32,
}

// SAFETY: All fields are integers.
unsafe impl Value for Postings {
    fn is_vacant(&self) -> bool {
        self.count == 0
    }
}

impl Postings {
    /// # Safety
    /// `arena` must hold this word's chunks and have room for one more at `arena_used`.
    #[inline(always)]
    unsafe fn push(&mut self, document: u32, arena: *mut u32, arena_used: &mut usize) {
        let stored = self.count as usize - 1;
        // With this bias, chunks end at 8, 16, ..., 256 and then at every multiple of 256.
        let biased = stored + FIRST_CHUNK_LEN;
        if biased.is_multiple_of(MAX_CHUNK_LEN) || (biased < MAX_CHUNK_LEN && biased.is_power_of_two()) {
            let chunk = *arena_used as u32;
            *arena_used += biased.min(MAX_CHUNK_LEN) + 1;
            if stored == 0 {
                self.head = chunk;
            } else {
                // SAFETY: After a full chunk, `tail` is the offset of its link.
                unsafe { arena.add(self.tail as usize).write(chunk) };
            }
            self.tail = chunk;
        }
        // SAFETY: `tail` is within a chunk that is not full.
        unsafe { arena.add(self.tail as usize).write(self.last) };
        self.tail += 1;
        self.count += 1;
        self.last = document;
    }

    fn append_to(&self, documents: &mut Vec<u32>, arena: &[u32]) {
        let (mut chunk, mut chunk_len, mut remaining) = (self.head as usize, FIRST_CHUNK_LEN, self.count as usize - 1);
        while remaining > chunk_len {
            documents.extend_from_slice(&arena[chunk..chunk + chunk_len]);
            remaining -= chunk_len;
            chunk = arena[chunk + chunk_len] as usize;
            chunk_len = (2 * chunk_len).min(MAX_CHUNK_LEN);
        }
        if remaining > 0 {
            documents.extend_from_slice(&arena[chunk..chunk + remaining]);
        }
        documents.push(self.last);
    }
}

/// The index of one thread's documents. They arrive in ascending order, so every list is sorted.
struct Index {
    short: Table<Postings>,
    long: HashMap<Box<[u8]>, Vec<u32>>,
    arena: Pages<u32>,
    arena_used: usize,
    current_document: u32,
}

impl Sink for Index {
    #[inline(always)]
    fn prefetch(&self, hash: u64) {
        self.short.prefetch(hash);
    }

    #[inline(always)]
    fn add_batch(&mut self, keys: &[Key], hashes: &[u64]) {
        self.short.reserve(keys.len(), GROWTH);
        let (document, arena, mut arena_used) = (self.current_document, self.arena.start(), self.arena_used);
        assert!(arena_used <= ARENA_LEN - BATCH_WORDS * (MAX_CHUNK_LEN + 1), "the arena is full");
        for (&key, &hash) in keys.iter().zip(hashes) {
            // SAFETY: `reserve` keeps the table half empty, and the arena has room for one chunk per word.
            unsafe {
                self.short.upsert(key, hash, Postings { last: document, count: 1, head: 0, tail: 0 }, |postings| {
                    if postings.last != document {
                        postings.push(document, arena, &mut arena_used);
                    }
                });
            }
        }
        self.arena_used = arena_used;
    }

    #[cold]
    #[inline(never)]
    fn add_long(&mut self, word: &[u8]) {
        match self.long.get_mut(word) {
            Some(documents) if documents.last() == Some(&self.current_document) => {}
            Some(documents) => documents.push(self.current_document),
            None => _ = self.long.insert(word.into(), vec![self.current_document]),
        }
    }
}

fn index_documents(root: &File, paths: &[CString], next: &AtomicUsize) -> Index {
    let short = Table::new(INITIAL_SLOTS, SPARE_SLOTS);
    // SAFETY: Zero is a valid integer.
    let arena = unsafe { Pages::zeroed(ARENA_LEN) };
    let mut index = Index { short, long: HashMap::new(), arena, arena_used: 0, current_document: 0 };
    let mut buffer = vec![0; READ_BUFFER_BYTES];
    for document in claim(next, DOCUMENTS_PER_CLAIM, paths.len()).flatten() {
        let path = &paths[document];
        let len =
            read_file(root, path, &mut buffer).unwrap_or_else(|error| or_exit(Err(error), &path.to_string_lossy()));
        index.current_document = document as u32;
        tokenize(&buffer, len, &mut index);
    }
    index
}

/// Reads a file into `buffer`, leaves room for the tokenizer's padding, and returns the file's length.
/// A short read marks the end, so most files take three system calls.
fn read_file(root: &File, path: &CStr, buffer: &mut Vec<u8>) -> io::Result<usize> {
    // SAFETY: `path` ends with a zero byte. Nothing else owns the new descriptor.
    let mut file = unsafe {
        match libc::openat(root.as_raw_fd(), path.as_ptr(), libc::O_RDONLY) {
            -1 => return Err(io::Error::last_os_error()),
            descriptor => File::from_raw_fd(descriptor),
        }
    };
    let mut len = 0;
    loop {
        let room = buffer.len() - PADDING_BYTES;
        len += file.read(&mut buffer[len..room])?;
        if len < room {
            return Ok(len);
        }
        buffer.resize(2 * buffer.len(), 0);
    }
}

/// Adds the long words to `partition` and returns their lists. The value of a long word is the number of its list.
fn merge_long_words(indexes: &[Index], partition: &mut Partition) -> Vec<Vec<u32>> {
    let mut by_word = HashMap::<&[u8], [&[u32]; THREADS]>::new();
    for (thread, index) in indexes.iter().enumerate() {
        for (word, documents) in &index.long {
            by_word.entry(word).or_default()[thread] = documents;
        }
    }
    let mut lists = Vec::new();
    for (word, by_thread) in by_word {
        let mut documents = by_thread.concat();
        documents.sort_unstable();
        partition.push_long(word, lists.len() as u64);
        lists.push(documents);
    }
    lists
}

/// Reused for the documents of every short word.
#[derive(Clone, Default)]
struct ListBuffers {
    by_thread: [Vec<u32>; THREADS],
    merged: Vec<u32>,
}

impl ListBuffers {
    /// Returns the sorted documents of the word with these packed slots.
    fn load(&mut self, indexes: &[Index], slots: u64) -> &[u32] {
        for (thread, documents) in self.by_thread.iter_mut().enumerate() {
            documents.clear();
            if let Some(slot) = ((slots >> (32 * thread)) as u32).checked_sub(1) {
                let index = &indexes[thread];
                index.short.entries[slot as usize].value.append_to(documents, &index.arena);
            }
        }
        let (left, right) = match (&self.by_thread[0][..], &self.by_thread[1][..]) {
            ([], only) | (only, []) => return only,
            both => both,
        };
        self.merged.clear();
        let (mut left_at, mut right_at) = (0, 0);
        while left_at < left.len() && right_at < right.len() {
            // Arithmetic replaces a branch that would be unpredictable.
            let take_left = left[left_at] < right[right_at];
            self.merged.push(left[left_at].min(right[right_at]));
            left_at += usize::from(take_left);
            right_at += usize::from(!take_left);
        }
        self.merged.extend_from_slice(&left[left_at..]);
        self.merged.extend_from_slice(&right[right_at..]);
        &self.merged
    }
}

fn label(document: usize) -> Label {
    let text = format!("{document},");
    let mut label = [text.len() as u8; 8];
    label[..text.len()].copy_from_slice(text.as_bytes());
    label
}

/// Copies all eight bytes of each label and lets the next label overwrite the surplus.
#[inline(always)]
fn append_documents(documents: &[u32], labels: &[Label], lines: &mut Vec<u8>) {
    lines.reserve(documents.len() * size_of::<Label>());
    let (start, mut len) = (lines.as_mut_ptr(), lines.len());
    // SAFETY: Every document has a label, and each label has room. `lines` is not empty: it holds the word.
    unsafe {
        for &document in documents {
            let label = labels.get_unchecked(document as usize);
            start.add(len).cast::<Label>().write(*label);
            len += usize::from(label[7]);
        }
        start.add(len - 1).write(b'\n');
        lines.set_len(len);
    }
}
