//! Samples the input of a sorting job, to choose the boundaries of its parts, and the key ranges that are sorted
//! separately.
//!
//! The parts must depend on the input alone. Ranges only affect speed, and how much a thread holds before it spills.

use std::borrow::Cow;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::Pipeline;
use super::any_app::SortingApp;
use super::shared::panic_message;
use crate::app::Chunk;
use crate::error::Error;
use crate::input::load::{Content, Loaded};
use crate::input::sample::{Extent, Records};
use crate::input::source::InputSource;
use crate::knob;
use crate::mem::isa::Isa;
use crate::sort::buffer::{Shapes, SortBuffer};
use crate::sort::ranges::Ranges;
use crate::stats::Tally;
use crate::value::Stable;

/// Approximate bytes of input in one range. Small enough to sort its entries in the CPU's cache, and large enough that
/// a sort buffer writes to few ranges at once.
const RANGE_BYTES: u64 = 2 << 20;
/// Approximate number of entries in one range, if records are short.
const RANGE_ENTRIES: u64 = 20_000;
/// Maximum number of ranges. A sort buffer writes to all of them at once, and each takes at least 4 KiB.
const MAX_RANGES: u64 = 4096;
/// Number of records to sample. It is a minimum when part boundaries are chosen, and a maximum when key ranges are
/// chosen.
const SAMPLED_RECORDS: usize = 4096;
/// Number of places (input offsets) to sample per part, and the minimum number of places in total.
const PART_PLACES: usize = 8;
const MIN_PLACES: usize = 128;
/// Minimum number of records to sample at each place.
const PLACE_RECORDS: usize = 16;
/// Minimum number of sampled keys per part. A sample can have fewer if records are long or the app emits few keys. It
/// is then repeated with more places.
const MIN_PART_KEYS: usize = 32;
/// Number of records to sample for each [`RANGE_BYTES`].
const RANGE_SAMPLE: u64 = 16;

/// Initial number of bytes that are read at each place of the sample. These bytes are called a piece.
const PIECE: usize = 4 << 10;
/// Maximum size of a piece, in bytes. Pieces are enlarged if the app emits no keys from smaller pieces.
const MAX_PIECE: usize = 16 << 20;
/// Factor by which pieces are enlarged.
const PIECE_GROWTH: usize = 64;
/// Maximum total bytes of the enlarged pieces of one sample. Needed because an app may emit nothing at all.
const LARGER_PIECES: usize = 64 << 20;

/// The division of a job's keys into parts and ranges.
pub(super) struct Survey<'s> {
    pub(super) ranges: Ranges,
    /// The first key of each part except the first.
    pub(super) splitters: Cow<'s, [Vec<u8>]>,
}

impl Pipeline<'_> {
    pub(super) fn survey(&self, app: &dyn SortingApp) -> Result<Survey<'_>, Error> {
        let input_bytes = self.shared.source.known_bytes();
        // A sort buffer is spilled before it exceeds its share of memory, so the ranges are sized for that share.
        let buffered_bytes = input_bytes.min(self.shared.share() as u64);
        let ranges_by_bytes = buffered_bytes / knob!(RANGE_BYTES, input / 16);
        let source = self.shared.source;
        let isa = self.shared.options.isa;
        let parts = self.shared.parts;
        let needs_splitters = self.shared.splitters.is_none() && parts > 1;
        let needs_remote_ranges = source.samples_remotely() && ranges_by_bytes > 0;
        let part_sample = if needs_splitters || needs_remote_ranges {
            Some(Sample::for_parts(app, source, isa, parts)?)
        } else {
            None
        };
        let splitters = match (self.shared.splitters, &part_sample) {
            (Some(splitters), _) => Cow::Borrowed(splitters),
            (None, Some(sample)) => Cow::Owned(sample.splitters(parts)),
            (None, None) => Cow::Owned(Vec::new()),
        };

        // Single records from many places give better ranges, and are quick to read from a local file.
        let places = SAMPLED_RECORDS.min((ranges_by_bytes * RANGE_SAMPLE) as usize);
        let sample = match part_sample {
            Some(sample) if source.samples_remotely() || places <= MIN_PLACES => sample,
            _ => Sample::take(app, source, isa, Extent { places, bytes: PIECE, records: 1 })?,
        };
        let keys = &sample.keys;
        let sampled_bytes = u128::from(sample.bytes.max(1));
        let entries_in = |bytes: u64| (keys.len() as u128 * u128::from(bytes) / sampled_bytes) as u64;
        let total_entries = entries_in(input_bytes);
        let ranges_by_entries = entries_in(buffered_bytes) / RANGE_ENTRIES;
        let max_ranges = ranges_by_bytes.max(ranges_by_entries).min(MAX_RANGES);
        let ranges = if max_ranges < 2 {
            Ranges::one()
        } else {
            Ranges::fit(keys, total_entries as usize, (total_entries / max_ranges) as usize)
        };
        Ok(Survey { ranges, splitters })
    }
}

/// Splitters for a job over all input of `source`: the first key of each part except the first.
pub(crate) fn splitters(
    app: &dyn SortingApp,
    source: &dyn InputSource,
    isa: Isa,
    parts: u32,
) -> Result<Vec<Vec<u8>>, Error> {
    if parts < 2 {
        return Ok(Vec::new());
    }
    Ok(Sample::for_parts(app, source, isa, parts)?.splitters(parts))
}

#[derive(Default)]
struct Sample {
    /// The sampled keys, in ascending order.
    keys: Vec<Vec<u8>>,
    /// Bytes of the sampled records.
    bytes: u64,
}

impl Sample {
    /// Takes a sample that is large enough to choose the boundaries of `parts` parts.
    fn for_parts(app: &dyn SortingApp, source: &dyn InputSource, isa: Isa, parts: u32) -> Result<Self, Error> {
        let places = MIN_PLACES.max(PART_PLACES * parts as usize);
        let extent = Extent { places, bytes: PIECE, records: PLACE_RECORDS.max(SAMPLED_RECORDS / places) };
        let sample = Self::take_once(app, source, isa, extent)?;
        if sample.keys.len() >= MIN_PART_KEYS * parts as usize {
            return Ok(sample);
        }

        Self::take(app, source, isa, Extent { places: SAMPLED_RECORDS.max(2 * places), ..extent })
    }

    /// Like [`Sample::take_once`], but retries with larger pieces as long as the sample has no keys.
    fn take(app: &dyn SortingApp, source: &dyn InputSource, isa: Isa, mut extent: Extent) -> Result<Self, Error> {
        let mut sample = Self::default();
        while extent.places > 0 && extent.bytes <= MAX_PIECE {
            sample = Self::take_once(app, source, isa, extent)?;
            if !sample.keys.is_empty() {
                break;
            }

            extent.bytes *= PIECE_GROWTH;
            extent.places = extent.places.min(LARGER_PIECES / extent.bytes);
        }
        Ok(sample)
    }

    /// Samples the keys of records from all over the input.
    fn take_once(app: &dyn SortingApp, source: &dyn InputSource, isa: Isa, extent: Extent) -> Result<Self, Error> {
        let ranges = Ranges::one();
        let mut buffer = SortBuffer::new(&ranges);
        let mut tally = Tally::default();
        let shapes = Shapes::default();
        let mut sampled = 0;

        for Records { input, offset, bytes } in source.sample(extent)? {
            let name = &source.names()[input as usize];
            // Never pass offset 0: apps may treat the first record of an input differently, for example as a header.
            let chunk = Chunk::new_with(&bytes, source.format(), input, name, isa).at(offset.max(1));
            let loaded = Loaded { chunk, stable: Stable::NONE, content: Content::Records };
            let mapped = catch_unwind(AssertUnwindSafe(|| {
                app.map_into_buffer(&mut buffer, &mut tally, &ranges, &shapes, &loaded);
            }));
            mapped.map_err(|panic| {
                let place = format!("a sample of {name}");
                Error::Panic { phase: "map", place, message: panic_message(&*panic) }
            })?;
            sampled += bytes.len() as u64;
        }

        let known = shapes.known();
        // SAFETY: the samples were mapped with `Stable::NONE`, so the sort buffer holds copies of all keys.
        let mut keys: Vec<_> = buffer.entries().map(|e| unsafe { known.key(e) }.to_vec()).collect();
        keys.sort_unstable();
        Ok(Self { keys, bytes: sampled })
    }

    fn splitters(&self, parts: u32) -> Vec<Vec<u8>> {
        let keys = &self.keys;
        let parts = parts as usize;
        if keys.is_empty() {
            return vec![Vec::new(); parts.saturating_sub(1)];
        }

        let first_key = |part: usize| keys[keys.len() * part / parts].clone();
        (1..parts).map(first_key).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::sync::atomic::AtomicBool;

    use super::*;
    use crate::app::{App, Emit, Format, Output, Shuffle, Values};
    use crate::input::load::{Loader, Visit};
    use crate::sync::lock;

    /// Emits nothing.
    struct Nothing;

    impl App for Nothing {
        type Value = ();
        const SHUFFLE: Shuffle = Shuffle::Sort;
        fn map<E: Emit<()>>(&self, _: &Chunk<'_>, _: &mut E) {}
        fn combine(&self, (): &mut (), (): ()) -> bool {
            false
        }
        fn reduce<V: Values<()>>(&self, _: &[u8], _: &mut V, _: &mut Output<'_>) {}
    }

    /// Endless input that records how many pieces were requested, and of which size.
    #[derive(Default)]
    struct Endless {
        asked: Mutex<Vec<(usize, usize)>>,
    }

    impl InputSource for Endless {
        fn names(&self) -> &[String] {
            &[]
        }
        fn format(&self) -> Format {
            Format::Lines
        }
        fn units(&self) -> u64 {
            1
        }
        fn known_bytes(&self) -> u64 {
            1 << 40
        }
        fn load(&self, _: u64, _: &mut Loader, _: &AtomicBool, _: &mut Visit<'_>) -> Result<u64, Error> {
            Ok(0)
        }
        fn sample(&self, extent: Extent) -> Result<Vec<Records>, Error> {
            lock(&self.asked).push((extent.places, extent.bytes));
            Ok(Vec::new())
        }
        fn release_pinned(&self) {}
    }

    /// Without a limit, `grep --lines` with two reducers and a pattern that never matches would sample 64 GiB, even
    /// from a small file.
    #[test]
    fn sampling_is_bounded_for_an_app_that_emits_nothing() {
        let source = Endless::default();
        splitters(&Nothing, &source, Isa::best(), 2).unwrap();
        let asked = lock(&source.asked);
        assert_eq!(asked[0], (MIN_PLACES, PIECE));
        assert!(
            asked.len() == 4 && asked[1..].iter().all(|(n, size)| *n > 0 && n * size <= LARGER_PIECES),
            "{asked:?}"
        );
    }
}
