//! Emits pairs from `App::map` into the hash table, in batches.
//!
//! `emit` loads and hashes the key, and adds the pair to a batch. Once the batch is full, the home entries of all its
//! keys are prefetched, and then probed. All of `App::map` runs inside one function per instruction set, so that the
//! compiler optimises the emitter, the tokenizer and the app's own loop together. The emitter's buffers live in the
//! [`Mapper`], so they are reused for all chunks of a span (the range of input that one thread maps).

mod load;
mod words;

use std::fmt::Display;
use std::mem::MaybeUninit;

use super::overflow::{DRAINED_HOMES, Drained, MAX_DRAINED_HOMES};
use super::table::{Entry, Key, LONG, Slots, Table, first_word};
use crate::app::{App, Emit, Shuffle, Stored};
use crate::error::Error;
use crate::format::chunk::Chunk;
use crate::format::words::{ByteSet, Class};
use crate::mem::arena::Arena;
use crate::mem::hash::{INLINE, Placing, Seed, hash_long, hash_short, pack};
use crate::mem::isa::Isa;
use crate::mem::prefetch::{LINE, prefetch};
use crate::stats::Tally;
use crate::value::{Stable, Value};

/// Number of pairs that are buffered before the table is probed. Inline keys and long keys each have a batch of this
/// size. Large enough to hide memory latency, small enough for the L1 cache.
const BATCH: usize = 128;
/// Number of long keys whose entries are prefetched together.
const BURST: usize = 8;
/// Bytes reserved for copying buffered long keys that are not slices of the chunk.
const LONG_ROOM: usize = 64 << 10;
/// Number of bursts between two stages of `flush_long`.
const STAGE_GAP: usize = 2;
/// Maximum probe length of the fast path, in entries. Longer probes use `Table::add`.
const MAX_FAST_PROBE: usize = 500;

/// Spills a full table as a sorted run.
pub(crate) trait Spill<M: Slots> {
    fn spill(&mut self, table: &Table<M::Slot>, drained: &Drained<M::Slot>, slots: &M) -> Result<(), Error>;
}

#[repr(C)]
struct Pending<V> {
    key: Key,
    value: V,
}

struct PendingLong<V> {
    /// `words[0]` is the address of the key's bytes.
    key: Key,
    len: usize,
    value: V,
}

/// Maps the chunks of one span of input into the span's table.
pub(crate) struct Mapper<'j, A: App, M: Slots<Value = Stored<A>>> {
    app: &'j A,
    isa: Isa,
    parts: u32,
    has_own_parts: bool,
    placing: Placing,
    pub(crate) table: Table<M::Slot>,
    pub(crate) drained: Drained<M::Slot>,
    pub(crate) slots: M,
    pub(crate) values: Arena,
    /// Value arenas of tables that were already spilled. They are kept because pairs that were buffered during the
    /// spill went into the next table, and still point into these arenas.
    spilled_arenas: Vec<Arena>,
    /// Number of arenas in `spilled_arenas` that no buffered pair points into. The next spill frees them.
    unreferenced_arenas: usize,
    /// Bytes that the table may hold before it is spilled.
    budget: usize,
    /// Fraction of the input mapped so far, 0 to 1. Used to predict how large the table will grow.
    pub(crate) done: f64,
    /// See [`Emit::fails_at_bad_record`].
    pub(crate) fails_at_bad_record: bool,
    pub(crate) tally: Tally,
    spill: Box<dyn Spill<M> + Send + 'j>,
    pub(crate) error: Option<Error>,
    waiting: Box<Waiting<Stored<A>>>,
}

struct Waiting<V> {
    short: [MaybeUninit<Pending<V>>; BATCH],
    long: Vec<PendingLong<V>>,
    long_bytes: Vec<u8>,
}

// SAFETY: waiting pairs are flushed before the chunk ends, on the thread that added them, so no address crosses
// threads.
unsafe impl<V: Send> Send for Waiting<V> {}

impl<'j, A: App, M: Slots<Value = Stored<A>>> Mapper<'j, A, M> {
    pub(crate) fn new(
        app: &'j A,
        slots: M,
        isa: Isa,
        parts: u32,
        budget: usize,
        spill: Box<dyn Spill<M> + Send + 'j>,
    ) -> Self {
        Self {
            app,
            isa,
            parts,
            has_own_parts: app.has_own_parts() && parts > 1,
            placing: Placing::new(if A::PARTITIONS { parts } else { 1 }),
            table: Table::new(),
            drained: Drained::new(),
            slots,
            values: Arena::default(),
            spilled_arenas: Vec::new(),
            unreferenced_arenas: 0,
            budget: if A::Value::REFERS { budget / 2 } else { budget },
            done: 1.0,
            fails_at_bad_record: false,
            tally: Tally::default(),
            spill,
            error: None,
            waiting: Box::new(Waiting {
                short: [const { MaybeUninit::uninit() }; BATCH],
                long: Vec::with_capacity(BATCH),
                long_bytes: Vec::new(),
            }),
        }
    }

    /// Maps one chunk. Bytes in the address range `stable` outlive the mapper, so they need not be copied.
    pub(crate) fn map(&mut self, chunk: &Chunk<'_>, stable: Stable) {
        match self.isa {
            #[cfg(target_arch = "x86_64")]
            // SAFETY: an `Isa` is only created on machines that support it.
            Isa::Avx512 => unsafe { map_avx512(self, chunk, stable) },
            #[cfg(target_arch = "x86_64")]
            // SAFETY: as above.
            Isa::Avx2 => unsafe { map_avx2(self, chunk, stable) },
            _ => run::<A, M, BASELINE>(self, chunk, stable),
        }
    }

    /// Number of keys in the table, plus those that were drained from it.
    pub(crate) fn keys(&self) -> usize {
        self.table.used + self.drained.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.table.bytes() + self.drained.bytes() + self.slots.bytes() + self.values.bytes()
    }

    /// Whether `make_room` must be called before `n` more keys are added.
    #[inline(always)]
    fn lacks_room(&self, n: usize) -> bool {
        if !self.table.has_room(n) {
            return true;
        }
        self.slots.is_full() || self.bytes() > self.budget
    }

    /// Makes room for `n` more keys: grows the table, or spills it if the budget is used up.
    #[cold]
    #[inline(never)]
    fn make_room(&mut self, n: usize) {
        if self.bytes() > self.budget || self.slots.is_full() {
            self.spill();
        }

        let must_drain_or_grow = A::SHUFFLE == Shuffle::Fold && !self.table.has_room(n);
        if must_drain_or_grow && self.drained.pays(&self.table) {
            self.drained.take(&mut self.table, self.parts as usize);
        }

        while !self.table.has_room(n) {
            let homes = self.next_size();
            let fits_budget = self.bytes() + Table::<M::Slot>::bytes_at(homes) <= self.budget;
            let is_nearly_empty = self.table.used < BATCH;
            if fits_budget || is_nearly_empty {
                self.table.grow(homes);
            } else {
                self.spill();
            }
        }
    }

    /// Doubles the table, or grows it further if the remaining input is likely to hold many more keys: the number of
    /// distinct keys grows roughly as the 0.7th power of the input (Heaps' law).
    fn next_size(&self) -> usize {
        const HEAPS_EXPONENT: f64 = 0.7;
        const MIN_DONE: f64 = 1e-3;
        const MAX_GROWTH: usize = 64;
        const HOMES_PER_KEY: f64 = 2.0;

        let current = self.table.homes();
        let doubled = current * 2;
        let input_growth = self.done.clamp(MIN_DONE, 1.0).recip();
        let expected_keys = self.table.used as f64 * input_growth.powf(HEAPS_EXPONENT);
        let expected_homes = (expected_keys * HOMES_PER_KEY) as usize;

        let has_drained = self.drained.len() > 0;
        let drain_limit = if has_drained { MAX_DRAINED_HOMES } else { DRAINED_HOMES };
        let may_drain = A::SHUFFLE == Shuffle::Fold && current < drain_limit;
        let limit = if may_drain { doubled.max(DRAINED_HOMES) } else { current * MAX_GROWTH };
        let predicted = expected_homes.min(limit).next_power_of_two().max(doubled);

        // Grow beyond double only within half of the budget, so that a wrong prediction does not cause a spill.
        let mut homes = predicted;
        while homes > doubled {
            if self.bytes() + Table::<M::Slot>::bytes_at(homes) <= self.budget / 2 {
                return homes;
            }
            homes /= 2;
        }
        doubled
    }

    /// Spills everything in the table and starts with an empty one.
    pub(crate) fn spill(&mut self) {
        if self.keys() == 0 {
            return;
        }
        if self.error.is_none() {
            let result = self.spill.spill(&self.table, &self.drained, &self.slots);
            self.error = result.err();
        }

        self.table.clear();
        self.drained = Drained::new();
        self.slots.clear();
        self.spilled_arenas.drain(..self.unreferenced_arenas);
        self.unreferenced_arenas = 0;
        let values = std::mem::take(&mut self.values);
        self.spilled_arenas.push(values);
    }
}

/// No instructions beyond the target's baseline.
const BASELINE: u8 = 0;
#[cfg(target_arch = "x86_64")]
const AVX2: u8 = 1;
#[cfg(target_arch = "x86_64")]
const AVX512: u8 = 2;

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx512f,avx512bw,avx512vl,avx512vbmi,avx512vbmi2,avx2,bmi1,bmi2,lzcnt,popcnt")]
fn map_avx512<A: App, M: Slots<Value = Stored<A>>>(mapper: &mut Mapper<'_, A, M>, chunk: &Chunk<'_>, stable: Stable) {
    run::<A, M, AVX512>(mapper, chunk, stable)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2,bmi1,bmi2,lzcnt,popcnt")]
fn map_avx2<A: App, M: Slots<Value = Stored<A>>>(mapper: &mut Mapper<'_, A, M>, chunk: &Chunk<'_>, stable: Stable) {
    run::<A, M, AVX2>(mapper, chunk, stable)
}

#[inline(always)]
fn run<A: App, M: Slots<Value = Stored<A>>, const ISA: u8>(
    mapper: &mut Mapper<'_, A, M>,
    chunk: &Chunk<'_>,
    stable: Stable,
) {
    let app = mapper.app;
    let bytes = chunk.bytes();
    let batches = Batches {
        waiting: 0,
        seed: mapper.table.seed,
        chunk_start: bytes.as_ptr() as usize,
        loadable_len: bytes.len().saturating_sub(INLINE - 1),
        chunk,
        stable,
        mapper,
    };
    let mut emitter = Emitter::<A, M, ISA> { batches };

    app.map(chunk, &mut emitter);
    emitter.flush();
    emitter.batches.flush_long();
}

/// The `impl Emit` that is passed to `App::map`.
struct Emitter<'m, 'j, 'c, A: App, M: Slots<Value = Stored<A>>, const ISA: u8> {
    batches: Batches<'m, 'j, 'c, A, M>,
}

/// The emitter's buffered pairs and related state. This type is not generic over the instruction set, so methods that
/// are not inlined are compiled only once.
struct Batches<'m, 'j, 'c, A: App, M: Slots<Value = Stored<A>>> {
    waiting: usize,
    /// The seed that the waiting pairs were hashed with.
    seed: Seed,
    /// A key that starts less than `loadable_len` bytes after this address can be read with a 16-byte load that
    /// stays within the chunk.
    chunk_start: usize,
    loadable_len: usize,
    chunk: &'m Chunk<'c>,
    stable: Stable,
    mapper: &'m mut Mapper<'j, A, M>,
}

impl<A: App, M: Slots<Value = Stored<A>>, const ISA: u8> Emitter<'_, '_, '_, A, M, ISA> {
    /// The key's bytes in two words, padded with zeros.
    #[inline(always)]
    fn load(&self, key: &[u8]) -> [u64; 2] {
        #[cfg(target_arch = "x86_64")]
        if ISA == AVX512 {
            // SAFETY: this emitter runs inside a function that enables the CPU features.
            return unsafe { load::load_masked(key) };
        }

        let offset_in_chunk = (key.as_ptr() as usize).wrapping_sub(self.batches.chunk_start);
        if offset_in_chunk < self.batches.loadable_len {
            // SAFETY: all sixteen bytes are within the chunk.
            return unsafe { load::load_within(key) };
        }
        pack(key)
    }

    #[inline(always)]
    fn flush(&mut self) {
        match ISA {
            #[cfg(target_arch = "x86_64")]
            // SAFETY: this emitter runs inside a function that enables the CPU features.
            AVX512 => unsafe { flush_avx512(&mut self.batches) },
            #[cfg(target_arch = "x86_64")]
            // SAFETY: as above.
            AVX2 => unsafe { flush_avx2(&mut self.batches) },
            _ => flush_plain(&mut self.batches),
        }
    }
}

impl<A: App, M: Slots<Value = Stored<A>>> Batches<'_, '_, '_, A, M> {
    /// The hash that determines a key's position in the table. If the app partitions keys itself, the hash is rescaled
    /// into the hash range of the key's part. A reseeded table skips this, because its parts are not contiguous ranges
    /// anyway.
    #[inline(always)]
    fn placed(&self, key: &[u8], hash: u64) -> u64 {
        let app_partitions = const { A::PARTITIONS } && self.mapper.has_own_parts;
        if app_partitions && self.seed == Seed::STABLE {
            let part = self.mapper.app.partition(key, self.mapper.parts);
            return self.mapper.placing.within(part, hash);
        }
        hash
    }

    /// Probes all waiting pairs with inline keys.
    #[inline(always)]
    fn probe(&mut self) {
        let n = std::mem::take(&mut self.waiting);
        let mapper = &mut *self.mapper;
        mapper.tally.emitted += n as u64;
        mapper.drained.pairs += n as u64;
        if mapper.lacks_room(n) {
            mapper.make_room(n);
        }

        let Mapper { table, slots, waiting, .. } = mapper;
        let start = table.start();
        let shift = table.shift();
        let last = table.last();

        for pending in &waiting.short[..n] {
            // SAFETY: the first `n` pairs of the batch are initialised.
            let tag = unsafe { pending.assume_init_ref() }.key.tag;
            let home = start.wrapping_add((tag >> shift) as usize);
            // Also prefetch the entry after the home, which may lie in the next cache line.
            prefetch(home.addr());
            prefetch(home.wrapping_add(2).addr() - 1);
        }

        if A::SHUFFLE == Shuffle::Group {
            for pending in &waiting.short[..n] {
                // SAFETY: as above, and the top bits of a tag are a valid index into the table.
                unsafe {
                    let home = table.home(pending.assume_init_ref().key.tag);
                    slots.prefetch_end(&(*home).slot);
                }
            }
        }

        let mut used = table.used;
        let mut remaining = waiting.short[..n].iter();
        let mut needs_slow_path = self.seed != table.seed;
        while !needs_slow_path && let Some(pending) = remaining.as_slice().first() {
            // SAFETY: the first `n` pairs of the batch are initialised.
            let Pending { key, value } = unsafe { pending.assume_init_ref() };

            // SAFETY: the top bits of a tag are a valid index into the table, and probes stop at `last`.
            unsafe {
                let home_of = |key: &Key| start.add((key.tag >> shift) as usize);
                let has_key =
                    |entry: *mut Entry<M::Slot>| (*entry).key.tag == key.tag && (*entry).key.words == key.words;
                let home = home_of(key);
                if has_key(home) {
                    slots.add((*home).slot.assume_init_mut(), *value);
                    remaining.next();
                    continue;
                }

                let mut entry = home;
                while !(*entry).is_empty() && !has_key(entry) {
                    entry = entry.add(1);
                }

                if !(*entry).is_empty() {
                    slots.add((*entry).slot.assume_init_mut(), *value);
                    // Swap the key into its home entry, so that frequent keys take the predictable first branch. The
                    // displaced key must stay within `MAX_FAST_PROBE` of its own home. Otherwise crafted keys could
                    // push it ever further away.
                    let displaced_home = home_of(&(*home).key);
                    if entry.offset_from_unsigned(displaced_home) <= MAX_FAST_PROBE {
                        std::ptr::swap(entry, home);
                    }
                } else if entry.offset_from_unsigned(home) > MAX_FAST_PROBE || entry == last {
                    needs_slow_path = true;
                    continue;
                } else {
                    (*entry).key = *key;
                    (*entry).slot.write(slots.first(*value));
                    used += 1;
                }
            }
            remaining.next();
        }

        table.used = used;
        for pending in remaining {
            // SAFETY: as above.
            let Pending { key, value } = unsafe { pending.assume_init_ref() };
            table.add(*key, self.seed, &[], Stable::NONE, *value, slots);
        }
        self.after_probe();
    }

    /// Updates the state after a probe, which may have reseeded or spilled the table.
    #[inline(always)]
    fn after_probe(&mut self) {
        let mapper = &mut *self.mapper;
        if self.waiting == 0 && mapper.waiting.long.is_empty() {
            mapper.unreferenced_arenas = mapper.spilled_arenas.len();
            // Adopt a new seed only while no pair is buffered, because buffered pairs were hashed with the old seed.
            self.seed = mapper.table.seed;
        } else if mapper.spilled_arenas.len() > mapper.unreferenced_arenas {
            self.settle();
        }
    }

    /// Flushes the other batch, which still has buffered pairs, so that the next spill can free the arenas that these
    /// pairs point into.
    #[cold]
    #[inline(never)]
    fn settle(&mut self) {
        if self.waiting > 0 { flush_plain(self) } else { self.flush_long() }
    }

    /// Emits a pair whose key has more than 16 bytes.
    #[inline(never)]
    fn emit_long(&mut self, key: &[u8], value: <A::Value as Value>::Ref<'_>) {
        let offset_in_chunk = (key.as_ptr() as usize).wrapping_sub(self.chunk.bytes().as_ptr() as usize);
        let is_in_chunk = offset_in_chunk < self.chunk.bytes().len();
        let mut start = key.as_ptr();
        if !is_in_chunk {
            let copies = &mut self.mapper.waiting.long_bytes;
            copies.reserve_exact(LONG_ROOM.saturating_sub(copies.len()));
            if copies.capacity() - copies.len() < key.len() {
                // Waiting pairs point into `long_bytes`: flush them before it is reallocated.
                self.flush_long();
                self.mapper.waiting.long_bytes.reserve_exact(key.len());
            }

            let copies = &mut self.mapper.waiting.long_bytes;
            let key_offset = copies.len();
            copies.extend_from_slice(key);
            start = copies[key_offset..].as_ptr();
        }

        // Store the value and hash the key only after the flush. A flush may change the seed, and may free any value
        // that no buffered pair points to.
        let value = A::Value::store(value, self.stable, &mut self.mapper.values);
        let hash = hash_long(key, self.seed);
        let tag = self.placed(key, hash) | LONG;
        let words = [start.expose_provenance() as u64, first_word(key)];
        self.mapper.waiting.long.push(PendingLong { key: Key { words, tag }, len: key.len(), value });
        if self.mapper.waiting.long.len() == BATCH {
            self.flush_long();
        }
    }

    /// Probes all buffered pairs with long keys. Groups of `BURST` pairs go through three pipelined stages: prefetch
    /// their home entries, prefetch the stored keys that they will be compared with, and add them to the table.
    #[inline(never)]
    fn flush_long(&mut self) {
        let n = self.mapper.waiting.long.len();
        self.mapper.tally.emitted += n as u64;
        self.mapper.drained.pairs += n as u64;
        let mapper = &mut *self.mapper;
        if mapper.lacks_room(n) {
            mapper.make_room(n);
        }

        let Mapper { table, slots, waiting, .. } = mapper;
        // An index that has wrapped below zero selects no pairs.
        let burst = |index: usize| waiting.long.chunks(BURST).nth(index).unwrap_or_default();
        for step in 0..n.div_ceil(BURST) + 2 * STAGE_GAP {
            for pending in burst(step) {
                let home = table.home(pending.key.tag).addr();
                prefetch(home);
                prefetch(home + LINE);
            }

            for pending in burst(step.wrapping_sub(STAGE_GAP)) {
                let key = table.likely_equal(pending.key.tag);
                prefetch(key);
                prefetch(key + LINE - 1);
            }

            for PendingLong { key, len, value } in burst(step.wrapping_sub(2 * STAGE_GAP)) {
                let bytes = std::ptr::with_exposed_provenance::<u8>(key.words[0] as usize);
                // SAFETY: the key's bytes are in the chunk or in `long_bytes`, which is not touched in between.
                let bytes = unsafe { std::slice::from_raw_parts(bytes, *len) };
                table.add(*key, self.seed, bytes, self.stable, *value, slots);
            }
        }

        waiting.long.clear();
        waiting.long_bytes.clear();
        self.after_probe();
    }
}

#[cfg(target_arch = "x86_64")]
#[inline(never)]
#[target_feature(enable = "avx512f,avx512bw,avx512vl,avx512vbmi,avx512vbmi2,avx2,bmi1,bmi2,lzcnt,popcnt")]
fn flush_avx512<A: App, M: Slots<Value = Stored<A>>>(batches: &mut Batches<'_, '_, '_, A, M>) {
    batches.probe()
}

#[cfg(target_arch = "x86_64")]
#[inline(never)]
#[target_feature(enable = "avx2,bmi1,bmi2,lzcnt,popcnt")]
fn flush_avx2<A: App, M: Slots<Value = Stored<A>>>(batches: &mut Batches<'_, '_, '_, A, M>) {
    batches.probe()
}

#[inline(never)]
fn flush_plain<A: App, M: Slots<Value = Stored<A>>>(batches: &mut Batches<'_, '_, '_, A, M>) {
    batches.probe()
}

impl<A: App, M: Slots<Value = Stored<A>>, const ISA: u8> Emit<A::Value> for Emitter<'_, '_, '_, A, M, ISA> {
    #[inline(always)]
    fn emit(&mut self, key: &[u8], value: <A::Value as Value>::Ref<'_>) {
        if key.len() > INLINE {
            return self.batches.emit_long(key, value);
        }

        let value = A::Value::store(value, self.batches.stable, &mut self.batches.mapper.values);
        let words = self.load(key);
        let hash = hash_short(words, self.batches.seed);
        let placed_hash = self.batches.placed(key, hash);
        let key = Key::short(words, key.len(), placed_hash);
        let n = self.batches.waiting;
        self.batches.waiting = n + 1;

        // SAFETY: `n < BATCH`, because a flush resets `waiting` to zero as soon as it reaches `BATCH`.
        unsafe { self.batches.mapper.waiting.short.get_unchecked_mut(n).write(Pending { key, value }) };
        if n + 1 == BATCH {
            self.flush();
        }
    }

    #[inline(always)]
    fn emit_words(&mut self, chunk: &Chunk<'_>, value: <A::Value as Value>::Ref<'_>) -> bool {
        self.emit_runs(chunk, Class::Words, value)
    }

    fn fails_at_bad_record(&self) -> bool {
        self.batches.mapper.fails_at_bad_record
    }

    #[inline(always)]
    fn emit_tokens(&mut self, chunk: &Chunk<'_>, set: &ByteSet, value: <A::Value as Value>::Ref<'_>) {
        self.emit_runs(chunk, Class::Set(set), value);
    }

    fn count(&mut self, counter: &'static str, n: u64) {
        self.batches.mapper.tally.count(counter, n);
    }

    fn bad_record(&mut self, record: &[u8], reason: impl Display) {
        self.batches.mapper.tally.bad(self.batches.chunk, record, reason);
    }
}

#[cfg(test)]
mod tests {
    use super::super::table::same;
    use super::*;

    #[test]
    fn same_compares_the_whole_key() {
        let mut arena = Arena::default();
        let long = b"a key of more than sixteen bytes";
        let key = Key { words: [arena.put_key(long).0, first_word(long)], tag: LONG | 1 << 20 };
        let entry = Entry { key, slot: MaybeUninit::new(0u64) };
        // SAFETY: the arena is alive.
        unsafe {
            assert!(same(&entry, &key, long));
            assert!(!same(&entry, &key, b"a key of more than sixteen bytez"));
        }
    }
}
