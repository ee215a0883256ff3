//! The sort buffer of a sorting job. It stores a 16-byte entry for each pair, which points to the key and value in the
//! input.
//!
//! An entry holds the key's first eight bytes, the address of the value (of the key, if the value is empty) and the
//! number of a *shape*. A shape consists of the key's offset from that address, and the lengths of key and value. The
//! records of one file usually have only a few distinct shapes. A pair is copied into the arena if it is not part of
//! the input, or if its shape is new and there are already 65,535 shapes. Entries are grouped by key range (`ranges`),
//! so that each range can be sorted separately, in the cache. Records are read only when they are written out.

use std::collections::HashMap;
use std::fmt::Display;
use std::sync::Mutex;

use super::radix::{Prefixed, Sorter};
use super::ranges::Ranges;
use crate::app::Emit;
use crate::format::chunk::Chunk;
use crate::mem::arena::Arena;
use crate::mem::huge_pages::Pages;
use crate::mem::prefetch::{TOUCHED, touch_starts};
use crate::stats::Tally;
use crate::sync::lock;
use crate::value::{Stable, Value};

/// Number of entries in a block (4 KiB). All entries of a block belong to the same key range.
const BLOCK: u32 = 1 << 8;
/// Number of entries in a page, which is the size of one huge page. Pages are divided into blocks.
const PAGE: u32 = 1 << 17;
/// With up to this many key ranges the input is small, and the first page comes from the heap. Clearing a fresh huge
/// page would take longer than the sort.
const FEW_RANGES: usize = 8;
/// Each block is filled circularly, starting this many entries (one cache line) later than the previous block. Ranges
/// fill at about the same speed, so without this stagger they would all write to the same few cache sets.
const STAGGER: u32 = 4;
/// Shape number of pairs that were copied into the arena.
const COPIED: u64 = 0xffff;
const SHAPE_BITS: u32 = 16;
/// Slots in a thread's cache of shape numbers, indexed by the shape's hash.
const SHAPE_CACHE_SLOTS: usize = 256;

/// A reference to a pair.
#[derive(Clone, Copy)]
pub(crate) struct Entry {
    prefix: u64,
    /// Address in the upper 48 bits, shape number in the lower 16.
    place: u64,
}

impl Entry {
    /// The address of the pair's value, or of its key if the value is `()`. For a pair in the arena, the address of its
    /// `Head`.
    #[inline(always)]
    pub(crate) fn address(&self) -> *const u8 {
        std::ptr::with_exposed_provenance((self.place >> SHAPE_BITS) as usize)
    }

    #[inline(always)]
    fn shape_number(&self) -> usize {
        (self.place & COPIED) as usize
    }
}

/// Packs an address and a shape number into an `Entry::place`.
#[inline(always)]
fn pack_place(address: *const u8, shape_number: u64) -> u64 {
    ((address.expose_provenance() as u64) << SHAPE_BITS) | shape_number
}

impl Prefixed for Entry {
    #[inline(always)]
    fn prefix(&self) -> u64 {
        self.prefix
    }
    #[inline(always)]
    fn set_prefix(&mut self, prefix: u64) {
        self.prefix = prefix;
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Shape {
    /// Offset of the key from the value, in bytes.
    key_offset: isize,
    key_len: usize,
    value_len: usize,
}

/// The shapes of a job, numbered as they are first seen. The numbers are valid only within this process.
#[derive(Default)]
pub(crate) struct Shapes {
    all: Mutex<(Vec<Shape>, HashMap<Shape, u64>)>,
}

impl Shapes {
    fn number(&self, shape: Shape) -> u64 {
        let (list, numbers) = &mut *lock(&self.all);
        if let Some(n) = numbers.get(&shape) {
            return *n;
        }

        let n = list.len() as u64;
        if n >= COPIED {
            return COPIED;
        }

        list.push(shape);
        numbers.insert(shape, n);
        n
    }

    /// Copies the table of shapes, which is needed to read entries.
    pub(crate) fn known(&self) -> ShapeTable {
        let (list, _) = &*lock(&self.all);
        ShapeTable(list.clone())
    }
}

/// A copy of the table of shapes, to read entries with.
pub(crate) struct ShapeTable(Vec<Shape>);

impl ShapeTable {
    /// # Safety
    /// The entry's shape must be known, and its input and arena alive for `'a`.
    #[inline(always)]
    pub(crate) unsafe fn key<'a>(&self, entry: &Entry) -> &'a [u8] {
        // SAFETY: passed on to the caller.
        let (key, _) = unsafe { self.pair(entry) };
        key
    }

    /// # Safety
    /// As for [`ShapeTable::key`].
    #[inline(always)]
    pub(crate) unsafe fn pair<'a>(&self, entry: &Entry) -> (&'a [u8], &'a [u8]) {
        let start = entry.address();
        // SAFETY: `SortBufferEmitter::emit` made the entry of two slices that the caller keeps alive.
        unsafe {
            match self.0.get(entry.shape_number()) {
                Some(shape) => (
                    std::slice::from_raw_parts(start.wrapping_offset(shape.key_offset), shape.key_len),
                    std::slice::from_raw_parts(start, shape.value_len),
                ),
                None => copied(start),
            }
        }
    }

    /// The common length of the entries' records, if all entries have the same shape. The record is the value, or the
    /// key if the value is empty. It begins at [`Entry::address`].
    pub(crate) fn common_len(&self, entries: &[Entry]) -> Option<usize> {
        let first = entries.first()?.shape_number();
        let shape = *self.0.get(first)?;
        if !entries.iter().all(|entry| entry.shape_number() == first) {
            return None;
        }

        match shape {
            Shape { value_len: 0, key_offset: 0, key_len } => Some(key_len),
            Shape { value_len: 0, .. } => None,
            Shape { value_len, .. } => Some(value_len),
        }
    }

    /// Sorts the entries of `blocks` by their keys, which agree in their first `from` bytes.
    ///
    /// # Safety
    /// As for [`ShapeTable::key`].
    pub(crate) unsafe fn sort<'s>(
        &self,
        sorter: &'s mut Sorter<Entry>,
        blocks: &[&[Entry]],
        from: usize,
    ) -> &'s mut [Entry] {
        // This wrapper is not generic over the app, unlike its callers, so the sort is compiled only once.
        // SAFETY: passed on to the caller.
        let key_of = |entry: &Entry| -> *const [u8] { unsafe { self.key(entry) } };
        sorter.sort(blocks, &key_of, from)
    }

    /// Loads the records of these entries into the cache, because they will be read soon.
    ///
    /// # Safety
    /// As for [`ShapeTable::key`].
    #[inline(never)]
    pub(crate) unsafe fn touch(&self, entries: &[Entry]) {
        // SAFETY: passed on to the caller.
        let pairs = entries.iter().map(|entry| unsafe { self.pair(entry) });
        touch_starts(pairs.map(|(key, value)| if value.is_empty() { key } else { value }));
    }
}

/// Head of a pair in the arena: lengths of key and value, and the address of the value if it was not copied.
#[repr(C)]
struct Head {
    key_len: usize,
    value_len: usize,
    value: usize,
}

/// # Safety
/// `start` must come from `SortBuffer::copy`, and the pair that it refers to must be alive for `'a`.
unsafe fn copied<'a>(start: *const u8) -> (&'a [u8], &'a [u8]) {
    // SAFETY: `SortBuffer::copy` wrote a head, the key, and the value unless its address is in the head.
    unsafe {
        let Head { key_len, value_len, value } = start.cast::<Head>().read();
        let key = start.add(size_of::<Head>());
        let value = if value == 0 { key.add(key_len) } else { std::ptr::with_exposed_provenance(value) };
        (std::slice::from_raw_parts(key, key_len), std::slice::from_raw_parts(value, value_len))
    }
}

/// Converts an entry's number to its index within its page, applying the stagger of `STAGGER`.
#[inline(always)]
fn staggered_index(number: u32) -> usize {
    let stagger = number / BLOCK * STAGGER;
    let block_in_page = number % PAGE / BLOCK;
    let index_in_block = number.wrapping_add(stagger) % BLOCK;
    (block_in_page * BLOCK + index_in_block) as usize
}

/// The entries of one span of input, by key range. Entries of a range are in input order.
pub(crate) struct SortBuffer {
    pages: Vec<Pages<Entry>>,
    /// The key range that each block belongs to. Blocks are numbered consecutively across all pages.
    owners: Vec<u32>,
    /// For each range, the number of its next entry. Entries are numbered consecutively across all blocks. A multiple
    /// of `BLOCK` means that the range needs a new block.
    next: Vec<u32>,
    arena: Arena,
}

impl SortBuffer {
    /// An empty sort buffer, without pages.
    pub(crate) fn new(ranges: &Ranges) -> Self {
        Self { pages: Vec::new(), owners: Vec::new(), next: vec![0; ranges.count()], arena: Arena::default() }
    }

    /// Bytes of memory, without the input that entries refer to.
    pub(crate) fn bytes(&self) -> usize {
        self.pages.len() * PAGE as usize * size_of::<Entry>() + self.arena.bytes()
    }

    /// The blocks of each range, in order.
    pub(crate) fn ranges(&self) -> Vec<Vec<&[Entry]>> {
        let mut ranges = vec![Vec::new(); self.next.len()];
        let mut last_blocks = vec![0; self.next.len()];
        for (number, owner) in self.owners.iter().enumerate() {
            last_blocks[*owner as usize] = number;
        }

        for (number, owner) in self.owners.iter().enumerate() {
            let range = *owner as usize;
            let in_last_block = self.next[range] % BLOCK;
            let is_partial = number == last_blocks[range] && in_last_block > 0;
            let filled = if is_partial { in_last_block as usize } else { BLOCK as usize };

            let first = number * BLOCK as usize;
            let page = &self.pages[first / PAGE as usize];
            let first_in_page = first % PAGE as usize;
            let block = &page[first_in_page..][..BLOCK as usize];

            let stagger = staggered_index(first as u32) % BLOCK as usize;
            let (after_wrap, before_wrap) = block.split_at(stagger);
            let len_before_wrap = filled.min(before_wrap.len());
            let len_after_wrap = filled - len_before_wrap;

            for part in [&before_wrap[..len_before_wrap], &after_wrap[..len_after_wrap]] {
                if !part.is_empty() {
                    // SAFETY: a block is filled from where it starts, and all blocks of a range but the last are full.
                    ranges[range].push(unsafe { part.assume_init_ref() });
                }
            }
        }
        ranges
    }

    /// All entries, range by range.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.ranges().into_iter().flatten().flatten()
    }

    /// Appends entries to their ranges. Each range writes to a different page, so most writes miss the TLB. They are
    /// made in a separate tight loop, so that these misses overlap (see `prefetch`).
    #[inline(never)]
    fn add(&mut self, batch: &[(Entry, usize)]) {
        let mut places = [std::ptr::null_mut(); TOUCHED];
        let is_small = self.next.len() <= FEW_RANGES;
        for (place, (_, range)) in places.iter_mut().zip(batch) {
            let next = &mut self.next[*range];
            if next.is_multiple_of(BLOCK) {
                *next = Self::block(&mut self.pages, &mut self.owners, *range, is_small);
            }
            let page = &self.pages[(*next / PAGE) as usize];
            *place = page.as_ptr().wrapping_add(staggered_index(*next));
            *next += 1;
        }

        for (place, (entry, _)) in places.into_iter().zip(batch) {
            // SAFETY: `block` made pages for all entries of the block that the place is in.
            unsafe { place.write(*entry) };
        }
    }

    /// Adds a block for a range and returns the number of its first entry.
    #[cold]
    #[inline(never)]
    fn block(pages: &mut Vec<Pages<Entry>>, owners: &mut Vec<u32>, range: usize, is_small: bool) -> u32 {
        // A job spills before a sort buffer has 2^32 entries: see `MAX_IN_MEMORY`.
        let first = owners.len() as u32 * BLOCK;
        if first.is_multiple_of(PAGE) {
            let allocate = if is_small && first == 0 { Pages::uncleared } else { Pages::zeroed };
            pages.push(allocate(PAGE as usize));
        }
        owners.push(range as u32);
        first
    }

    /// Copies a pair into the arena. If `value_stays`, only the value's address is stored. Returns the value for
    /// `Entry::place`.
    #[cold]
    #[inline(never)]
    fn copy(&mut self, key: &[u8], value: &[u8], value_stays: bool) -> u64 {
        let value_len = if value_stays { 0 } else { value.len() };
        let start = self.arena.allocate(size_of::<Head>() + key.len() + value_len);
        let address = if value_stays { value.as_ptr().expose_provenance() } else { 0 };

        // SAFETY: `allocate` gave that many bytes to us alone, aligned to eight.
        unsafe {
            start.cast::<Head>().write(Head { key_len: key.len(), value_len: value.len(), value: address });
            let key_start = start.add(size_of::<Head>());
            std::ptr::copy_nonoverlapping(key.as_ptr(), key_start, key.len());
            std::ptr::copy_nonoverlapping(value.as_ptr(), key_start.add(key.len()), value_len);
        }
        pack_place(start, COPIED)
    }
}

#[derive(Clone, Copy)]
struct NumberedShape {
    shape: Shape,
    number: u64,
}

/// The `impl Emit` that is passed to `App::map` in a sorting job. It batches pairs, and flushes the last batch to the
/// sort buffer when it is dropped.
pub(crate) struct SortBufferEmitter<'e, 'c> {
    buffer: &'e mut SortBuffer,
    tally: &'e mut Tally,
    ranges: &'e Ranges,
    shapes: &'e Shapes,
    chunk: &'e Chunk<'c>,
    stable: Stable,
    last: NumberedShape,
    shape_cache: Box<[NumberedShape; SHAPE_CACHE_SLOTS]>,
    encoded: Vec<u8>,
    /// Entries that wait to be added to the sort buffer, with their ranges.
    batch: Vec<(Entry, usize)>,
}

impl<'e, 'c> SortBufferEmitter<'e, 'c> {
    pub(crate) fn new(
        buffer: &'e mut SortBuffer,
        tally: &'e mut Tally,
        ranges: &'e Ranges,
        shapes: &'e Shapes,
        chunk: &'e Chunk<'c>,
        stable: Stable,
    ) -> Self {
        let impossible = Shape { key_offset: isize::MIN, key_len: 0, value_len: 0 };
        let none = NumberedShape { shape: impossible, number: COPIED };
        let shape_cache = Box::new([none; SHAPE_CACHE_SLOTS]);
        Self {
            buffer,
            tally,
            ranges,
            shapes,
            chunk,
            stable,
            last: none,
            shape_cache,
            encoded: Vec::new(),
            batch: Vec::with_capacity(TOUCHED),
        }
    }

    #[inline(always)]
    fn number(&mut self, shape: Shape) -> u64 {
        if self.last.shape != shape {
            self.last = self.recall(shape);
        }
        self.last.number
    }

    #[inline(never)]
    fn recall(&mut self, shape: Shape) -> NumberedShape {
        const MULTIPLIER: usize = 31;

        let mut hash = shape.key_offset as usize;
        hash = hash.wrapping_mul(MULTIPLIER).wrapping_add(shape.key_len);
        hash = hash.wrapping_mul(MULTIPLIER).wrapping_add(shape.value_len);

        let slot = &mut self.shape_cache[hash % SHAPE_CACHE_SLOTS];
        if slot.shape != shape {
            *slot = NumberedShape { shape, number: self.shapes.number(shape) };
        }
        *slot
    }

    /// The address and shape number for a pair's entry. The pair is first copied into the arena unless it lies in input
    /// that stays mapped.
    #[inline(always)]
    fn place<V: Value>(&mut self, key: &[u8], value: V::Ref<'_>) -> u64 {
        let is_key_only = size_of::<V::Stored>() == 0;
        if is_key_only && self.stable.holds(key) {
            let shape_number = self.number(Shape { key_offset: 0, key_len: key.len(), value_len: 0 });
            if shape_number != COPIED {
                return pack_place(key.as_ptr(), shape_number);
            }
        }

        if let Some(value) = V::place(value) {
            let value_stays = self.stable.holds(value);
            if value_stays && self.stable.holds(key) {
                let key_offset = (key.as_ptr() as isize).wrapping_sub(value.as_ptr() as isize);
                let shape_number = self.number(Shape { key_offset, key_len: key.len(), value_len: value.len() });
                if shape_number != COPIED {
                    return pack_place(value.as_ptr(), shape_number);
                }
            }
            return self.buffer.copy(key, value, value_stays);
        }

        self.encoded.clear();
        V::encode(value, &mut self.encoded);
        let value_stays = false;
        self.buffer.copy(key, &self.encoded, value_stays)
    }

    fn flush(&mut self) {
        self.tally.emitted += self.batch.len() as u64;
        self.buffer.add(&self.batch);
        self.batch.clear();
    }
}

impl Drop for SortBufferEmitter<'_, '_> {
    fn drop(&mut self) {
        self.flush();
    }
}

impl<V: Value> Emit<V> for SortBufferEmitter<'_, '_> {
    #[inline(always)]
    fn emit(&mut self, key: &[u8], value: V::Ref<'_>) {
        let (prefix, range) = self.ranges.of(key);
        let place = self.place::<V>(key, value);
        self.batch.push((Entry { prefix, place }, range));
        if self.batch.len() == TOUCHED {
            self.flush();
        }
    }

    fn count(&mut self, counter: &'static str, n: u64) {
        self.tally.count(counter, n);
    }

    fn bad_record(&mut self, record: &[u8], reason: impl Display) {
        self.tally.bad(self.chunk, record, reason);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::{Bytes, Format};

    #[test]
    fn pairs_are_read_back_from_input_and_arena() {
        let input = b"key0value0 key1v1 k key2".to_vec();
        let chunk = Chunk::new(&input, Format::Lines, 0, "");
        let ranges = Ranges::one();
        let (mut buffer, mut tally, shapes) = (SortBuffer::new(&ranges), Tally::default(), Shapes::default());
        let elsewhere = b"elsewhere".to_vec();
        let pairs: Vec<(&[u8], &[u8])> = vec![
            (&input[0..4], &input[4..10]),
            (&input[11..15], &input[15..17]),
            (&elsewhere, &input[15..17]),
            (&input[18..19], &elsewhere),
            (b"", b""),
            (&input[20..24], b""),
        ];
        let mut emitter = SortBufferEmitter::new(&mut buffer, &mut tally, &ranges, &shapes, &chunk, Stable::of(&input));
        for (key, value) in &pairs {
            Emit::<Bytes>::emit(&mut emitter, key, value);
        }
        Emit::<()>::emit(&mut emitter, &input[20..24], ());
        Emit::<u32>::emit(&mut emitter, b"number", 258);
        drop(emitter);
        let known = shapes.known();
        // SAFETY: `known` has the shapes of all entries, and `input` and `buffer` outlive the pairs.
        let got: Vec<_> = buffer.entries().map(|e| unsafe { known.pair(e) }).collect();
        let want = [&pairs[..], &[(b"key2", b""), (b"number", &[2, 1, 0, 0])]].concat();
        assert_eq!(got, want);
        assert_eq!(tally.emitted, 8);
    }

    #[test]
    fn pairs_beyond_the_limit_of_shapes_are_copied() {
        let input = vec![b'x'; 400];
        let chunk = Chunk::new(&input, Format::Lines, 0, "");
        let ranges = Ranges::one();
        let (mut buffer, mut tally, shapes) = (SortBuffer::new(&ranges), Tally::default(), Shapes::default());
        let mut emitter = SortBufferEmitter::new(&mut buffer, &mut tally, &ranges, &shapes, &chunk, Stable::of(&input));
        let mut lengths = Vec::new();
        for key in 0..280 {
            for value in 0..280 {
                Emit::<Bytes>::emit(&mut emitter, &input[1..key + 1], &input[2..value + 2]);
                lengths.push((key, value));
            }
        }
        drop(emitter);
        let known = shapes.known();
        // SAFETY: `known` has the shapes of all entries, and `input` and `buffer` outlive the pairs.
        let got = buffer.entries().map(|e| unsafe { known.pair(e) }).map(|(k, v)| (k.len(), v.len()));
        assert!(got.eq(lengths));
    }
}
