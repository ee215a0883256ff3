//! Chooses the range of keys of each part from a sample, and finds the part of a key.

use super::divider::Partition;
use super::writer::INPUT_BYTES;
use super::{Block, Items, Keying};
use crate::error::Error;
use crate::format::records;
use crate::input::sample::{Extent, Records};
use crate::input::source::InputSource;
use crate::mem::prefix::prefix_of;
use crate::row::Batch;

/// The places that are sampled for each part, and the bounds on their total.
const PLACES_PER_PART: usize = 4;
const MIN_PLACES: usize = 32;
const MAX_PLACES: usize = 512;
/// The keys that stand for each place.
pub(super) const KEYS_PER_PLACE: usize = 32;
/// Bytes that are read at a place: the rest of one block, and the whole next one.
const PLACE_BYTES: usize = INPUT_BYTES * 5 / 2;
/// If most records were too long for a sample, the next one reads this many bytes, at this many places.
const FOR_LONG_RECORDS: [(usize, usize); 2] = [(2 << 20, 32), (16 << 20, 8)];
/// Keys are cut to this many bytes. Those that agree so far go to the same part.
const MAX_KEY_BYTES: usize = 256;

/// The first key of each part except the first. It depends only on the bytes of the input.
pub(super) fn survey(mut keying: impl Keying, input: &dyn InputSource, parts: u32) -> Result<Vec<Vec<u8>>, Error> {
    let parts = parts as usize;
    let usual = (PLACE_BYTES, (PLACES_PER_PART * parts).clamp(MIN_PLACES, MAX_PLACES));
    let mut keys = Vec::new();
    for (bytes, places) in std::iter::once(usual).chain(FOR_LONG_RECORDS) {
        let sample = input.sample(Extent { places, bytes, records: KEYS_PER_PLACE })?;
        keys.extend(sample.iter().flat_map(|place| keys_at(place, &mut keying)));
        if 2 * sample.len() >= places {
            break;
        }
    }

    keys.sort_unstable();
    let first_key = |part: usize| keys.get(part * keys.len() / parts).cloned().unwrap_or_default();
    Ok((1..parts).map(first_key).collect())
}

/// [`KEYS_PER_PLACE`] sorting keys from all over a place, or none. A mapper will report any damage.
fn keys_at(place: &Records, keying: &mut impl Keying) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    let _ = records::read(&place.bytes, |record| {
        if Block::is_stored(record) {
            let sample = Block::read_sample(record)?;
            keys.extend(spread_over(sample.len()).map(|n| sample.get(n).to_vec()));
        } else if !Batch::is_stored(record) {
            keying.split(record, keys.push_mut(Vec::new()), &mut Vec::new()).ok()?;
        }
        Some(())
    });

    spread_over(keys.len()).map(|n| shortened(&keys[n]).to_vec()).collect()
}

/// The start of a key, which is all that a sample keeps.
pub(super) fn shortened(key: &[u8]) -> &[u8] {
    &key[..key.len().min(MAX_KEY_BYTES)]
}

/// [`KEYS_PER_PLACE`] evenly spaced indexes below `len`, or none if that is 0.
fn spread_over(len: usize) -> impl Iterator<Item = usize> {
    let count = if len == 0 { 0 } else { KEYS_PER_PLACE };
    (0..count).map(move |n| n * len / KEYS_PER_PLACE)
}

/// The first key of each part except the first, in ascending order.
#[derive(Default)]
pub(super) struct Ranges {
    /// Each key, after a number for its first bytes. That number decides most comparisons.
    firsts: Vec<(u64, Vec<u8>)>,
}

impl Ranges {
    pub(super) fn new(first_keys: &[Vec<u8>]) -> Self {
        Self { firsts: first_keys.iter().map(|key| (prefix_of(key), key.clone())).collect() }
    }

    pub(super) fn parts(&self) -> usize {
        self.firsts.len() + 1
    }

    /// The part to which all these keys belong. `None` if they span several parts.
    pub(super) fn only_part_of(&self, keys: &Items) -> Option<usize> {
        let prefixed = || keys.iter().map(|key| (prefix_of(key), key));
        let (_, least) = prefixed().min()?;
        let (_, greatest) = prefixed().max()?;
        let part = self.part_of(least);
        (part == self.part_of(greatest)).then_some(part)
    }
}

impl Partition for Ranges {
    #[inline]
    fn part_of(&self, key: &[u8]) -> usize {
        let prefix = prefix_of(key);
        let smaller = self.firsts.partition_point(|(first, _)| *first < prefix);
        let rest = &self.firsts[smaller..];
        if rest.first().is_none_or(|(first, _)| *first > prefix) {
            return smaller;
        }
        smaller + rest.partition_point(|(_, first)| first.as_slice() <= key)
    }
}
