//! The values of `count_distinct`. Those of one group may not fit in memory, so they are divided into buckets by their
//! hashes. A task writes a partial for each bucket of each group, and each bucket is counted by itself.

use super::partial::{self, Distinct, VALUES};
use super::strings::Strings;
use super::{AHEAD, Order, put_ordered};
use crate::format::records::{self, DAMAGED};
use crate::mem::hash::stable_hash;
use crate::mem::prefetch::prefetch;
use crate::mem::prefixed;
use crate::row::{Column, Value};

/// A value's rank is the number of its group, followed by so many bits of its hash. The first of these are its bucket.
const HASH_BITS: u32 = 40;
const BUCKET_BITS: u32 = 8;
/// Repeated values of a bucket are dropped once it has this many bytes, and again whenever it has doubled.
const MIN_COMPACTED_BYTES: usize = 1 << 20;
const MAX_BUCKET_BYTES: usize = 256 << 20;
const TOO_MANY: &str = "the distinct values of one group exceed 64 GiB; use distinct, and then count";

/// The values of one aggregate in a task.
#[derive(Default)]
pub(super) struct Collected {
    /// The rank of each value, and its offset in `values`.
    entries: Vec<(u64, usize)>,
    /// The bytes of each value in its order, with their length.
    values: Vec<u8>,
}

impl Collected {
    /// Adds each cell that is not null to the group with its number.
    pub(super) fn add(&mut self, cells: &Column<'_>, groups: &[u32], order: Order) -> Result<(), String> {
        cells.zip(groups.iter(), |cell, group| {
            if matches!(cell, Value::Null) {
                return Ok(());
            }

            let offset = self.values.len();
            let mut result = Ok(());
            prefixed::put_with(&mut self.values, |bytes| result = put_ordered(cell, order, bytes));
            let hash = stable_hash(&self.values[offset..]) >> (u64::BITS - HASH_BITS);
            self.entries.push((u64::from(*group) << HASH_BITS | hash, offset));
            result
        })
    }

    pub(super) fn bytes(&self) -> usize {
        size_of_val(&self.entries[..]) + self.values.len()
    }

    /// Appends the partials, and forgets the values. `group_keys` has the key of each group.
    pub(super) fn flush(&mut self, aggregate: u32, group_keys: &Strings, out: &mut Vec<u8>) {
        let values = &self.values;
        let value_at = |offset: usize| prefixed::split(&values[offset..]).map_or(&[][..], |(value, _)| value);
        self.entries.sort_unstable_by_key(|(rank, _)| *rank);
        self.entries.dedup_by(|a, b| a.0 == b.0 && value_at(a.1) == value_at(b.1));

        let bucket_of = |(rank, _): &(u64, usize)| rank >> (HASH_BITS - BUCKET_BITS);
        let mut key = Vec::new();
        let mut record = Vec::new();
        let mut later_entries = self.entries.iter().skip(AHEAD);
        for entries in self.entries.chunk_by(|a, b| bucket_of(a) == bucket_of(b)) {
            let bucket = bucket_of(&entries[0]);
            let group_key = group_keys.get((bucket >> BUCKET_BITS) as usize);
            group_key.clone_into(&mut key);
            key.extend_from_slice(&aggregate.to_be_bytes());
            key.push(bucket as u8);

            partial::begin(&key, VALUES, &mut record);
            Distinct { aggregate, number: group_key.len() as u32 }.write(&mut record);
            for (_, offset) in entries {
                if let Some((_, later)) = later_entries.next() {
                    prefetch(values.as_ptr().addr() + later);
                }
                prefixed::put(value_at(*offset), &mut record);
            }
            records::write(&record, out);
        }

        self.entries.clear();
        self.values.clear();
    }
}

/// The values of one bucket, from all its partials.
#[derive(Default)]
pub(super) struct Bucket {
    /// Each value with its length.
    values: Vec<u8>,
    /// The length of `values` when it last had no repeats.
    compacted_len: usize,
}

impl Bucket {
    pub(super) fn add(&mut self, values: &[u8]) -> Result<(), &'static str> {
        if self.values.len() >= MIN_COMPACTED_BYTES.max(2 * self.compacted_len) {
            let mut compacted = Vec::new();
            for (_, value) in self.distinct()? {
                prefixed::put(value, &mut compacted);
            }
            self.compacted_len = compacted.len();
            self.values = compacted;
        }
        if self.compacted_len > MAX_BUCKET_BYTES {
            return Err(TOO_MANY);
        }

        self.values.extend_from_slice(values);
        Ok(())
    }

    pub(super) fn count(&self) -> Result<u32, &'static str> {
        self.distinct()?.len().try_into().map_err(|_| TOO_MANY)
    }

    /// Each distinct value, after a hash that decides most comparisons.
    fn distinct(&self) -> Result<Vec<(u64, &[u8])>, &'static str> {
        let mut hashed = Vec::with_capacity(self.values.len() / size_of::<u64>());
        let mut rest = &self.values[..];
        while !rest.is_empty() {
            let (value, later) = prefixed::split(rest).ok_or(DAMAGED)?;
            hashed.push((stable_hash(&rest[..rest.len() - later.len()]), value));
            rest = later;
        }

        // Each partial is nearly in this order already, which the stable sort exploits.
        hashed.sort();
        hashed.dedup();
        Ok(hashed)
    }
}
