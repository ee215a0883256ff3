//! Samples records from all inputs. A sorting job chooses its part boundaries and key ranges from the sample.
//!
//! The sample depends only on the lengths and bytes of the inputs, so that the parts are the same on every machine and
//! in every run. It reads several records at each of a few offsets, the *places*, because each request to a bucket has
//! a high latency.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::decode::{ReadOptions, is_damage};
use super::load::Access;
use super::parquet::Opened;
use crate::codec::HEAD;
use crate::error::Error;
use crate::format::chunk::Format;
use crate::sync::lock;

/// Bytes at the start of a stream that are sampled in place of the whole stream. If they do not represent the rest, the
/// parts have unequal sizes.
pub(crate) const STREAM_HEAD: u64 = 256 << 10;
/// Bytes of a stream that are read at a time.
pub(crate) const STREAM_READ: usize = 64 << 10;
/// Maximum number of places that are read from a local input per opening of the file.
const BATCH_PLACES: usize = 64;

/// The size of a sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Extent {
    /// Number of places, which are spread evenly over all inputs.
    pub(crate) places: usize,
    /// Bytes that are read at each place. Records that do not fit are skipped.
    pub(crate) bytes: usize,
    /// Maximum number of records that are taken at each place.
    pub(crate) records: usize,
}

/// A range of an input to sample.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InputRange {
    pub(crate) input: u32,
    pub(crate) start: u64,
    pub(crate) end: u64,
    /// Whether only the start of the input is sampled, because it is a pipe or its extension names a codec.
    pub(crate) stream: bool,
}

/// Whole records at an offset of an input.
#[derive(Clone, Debug)]
pub(crate) struct Records {
    pub(crate) input: u32,
    pub(crate) offset: u64,
    pub(crate) bytes: Vec<u8>,
}

/// A function that reads at an offset. It returns the number of bytes read, or 0 at the end of the input.
pub(crate) type ReadSome<'r> = Box<dyn Fn(&mut [u8], u64) -> io::Result<usize> + Send + 'r>;

/// Adapts positioned reads to `Read`, starting at offset 0.
pub(crate) struct Sequential<'r> {
    read: ReadSome<'r>,
    offset: u64,
}

impl<'r> Sequential<'r> {
    pub(crate) fn new(read: ReadSome<'r>) -> Self {
        Self { read, offset: 0 }
    }
}

impl Read for Sequential<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = (self.read)(buf, self.offset)?;
        self.offset += n as u64;
        Ok(n)
    }
}

/// Access to the inputs that are sampled.
pub(crate) trait Sampled: Sync {
    /// Number of threads that read at the same time. More than one helps only if reads wait for a network.
    fn parallel_reads(&self) -> usize {
        1
    }
    /// Whether an input is read over a network.
    fn is_remote(&self, input: u32) -> bool;
    fn name(&self, input: u32) -> &str;
    fn read_error(&self, input: u32, offset: u64, e: io::Error) -> Error;
    fn open(&self, input: u32) -> Result<ReadSome<'_>, Error>;
    fn parquet(&self, input: u32) -> Result<Opened, Error>;
    /// Opens a stream at its start. `None` if it cannot be read twice, like a pipe.
    fn stream(&self, input: u32) -> Result<Option<Box<dyn Read + '_>>, Error>;
}

/// Samples records at places that are spread evenly over `stretches`. If a place falls into a stream, samples the
/// complete records at the start of that stream instead.
pub(crate) fn sample(
    stretches: &[InputRange],
    reading: &ReadOptions,
    extent: Extent,
    inputs: &dyn Sampled,
) -> Result<Vec<Records>, Error> {
    let total = stretches.iter().map(|s| s.end - s.start).sum::<u64>();
    let places = total.min(extent.places as u64);

    // Computed in 128 bits, since the product may overflow 64.
    let offset_of = |place: u64| (u128::from(place) * u128::from(total) / u128::from(places)) as u64;
    let mut offsets = (0..places).map(offset_of).peekable();
    let mut stretch_start = 0;
    let mut sampled = Vec::new();

    for stretch in stretches {
        let stretch_end = stretch_start + (stretch.end - stretch.start);
        let mut stretch_places = Vec::new();
        while let Some(offset) = offsets.next_if(|offset| *offset < stretch_end) {
            stretch_places.push(stretch.start + (offset - stretch_start));
        }

        if !stretch_places.is_empty() {
            sampled.push((*stretch, stretch_places));
        }
        stretch_start = stretch_end;
    }

    let find_access = |index: usize| {
        let (stretch, _) = sampled[index];
        access(stretch, reading, inputs)
    };
    let access = try_in_parallel(sampled.len(), inputs.parallel_reads(), &find_access)?;
    let mut batches = Vec::new();
    for ((stretch, places), access) in sampled.iter().zip(access) {
        let batch_len = match access {
            Access::Ranges if inputs.is_remote(stretch.input) => 1,
            Access::Ranges => BATCH_PLACES,
            Access::Stream | Access::Parquet => usize::MAX,
        };
        for places in places.chunks(batch_len) {
            batches.push(PlaceBatch { stretch: *stretch, access, places });
        }
    }

    let gap = total / places.max(1);
    let read_batch = |index: usize| batches[index].read(reading, extent, gap, inputs);
    let found = try_in_parallel(batches.len(), inputs.parallel_reads(), &read_batch)?;
    Ok(found.into_iter().flatten().collect())
}

fn access(
    InputRange { input, stream, .. }: InputRange,
    reading: &ReadOptions,
    inputs: &dyn Sampled,
) -> Result<Access, Error> {
    if stream {
        return Ok(Access::Stream);
    }
    let read = inputs.open(input)?;
    let head = read_at(&read, 0, HEAD).map_err(|e| inputs.read_error(input, 0, e))?;
    reading.access(inputs.name(input), &head)
}

/// A batch of places within one stretch, which one thread reads.
struct PlaceBatch<'r> {
    stretch: InputRange,
    access: Access,
    places: &'r [u64],
}

impl PlaceBatch<'_> {
    /// Reads the sample records at these places. `gap` is the distance between places, in bytes.
    fn read(
        &self,
        reading: &ReadOptions,
        extent: Extent,
        gap: u64,
        inputs: &dyn Sampled,
    ) -> Result<Vec<Records>, Error> {
        let InputRange { input, start, end, .. } = self.stretch;
        match self.access {
            Access::Stream => match first_records(input, reading.format, inputs) {
                // The map phase will skip this damaged file.
                Err(Error::Read { source, .. }) if reading.skips_bad_records && is_damage(&source) => Ok(Vec::new()),
                Err(error) => Err(error),
                Ok(Some(records)) => Ok(vec![records]),
                Ok(None) => Ok(Vec::new()),
            },
            Access::Parquet => {
                let extent = Extent { places: self.places.len(), ..extent };
                let file = inputs.parquet(input)?;
                Ok(reading.sample_parquet(input, &file, start..end, extent))
            }
            Access::Ranges => {
                let read = inputs.open(input)?;
                let mut records = Vec::new();
                for &place in self.places {
                    let found = sample_at(reading.format, &read, place..place + gap, extent);
                    let found = found.map_err(|e| inputs.read_error(input, place, e))?;
                    if let Some((offset, bytes)) = found {
                        records.push(Records { input, offset, bytes });
                    }
                }
                Ok(records)
            }
        }
    }
}

/// Calls `take(0)` to `take(n - 1)` on up to `threads` threads. Returns all results in this order, or the first error.
/// It makes all calls even after an error, because on a worker a read fails if its bytes have not been fetched yet, and
/// the worker should learn of all missing ranges in one round.
fn try_in_parallel<T: Send>(
    n: usize,
    threads: usize,
    take: &(dyn Fn(usize) -> Result<T, Error> + Sync),
) -> Result<Vec<T>, Error> {
    let next = AtomicUsize::new(0);
    let results = Mutex::new(BTreeMap::new());
    let work = || {
        loop {
            let i = next.fetch_add(1, Ordering::Relaxed);
            if i >= n {
                break;
            }
            let result = take(i);
            lock(&results).insert(i, result);
        }
    };

    std::thread::scope(|scope| {
        for _ in 1..threads.min(n) {
            // If a thread cannot be started, the others do its share.
            let _ = std::thread::Builder::new().spawn_scoped(scope, work);
        }
        work();
    });
    let results = std::mem::take(&mut *lock(&results));
    results.into_values().collect()
}

/// The whole records in the first bytes of a stream; `None` for a pipe.
fn first_records(input: u32, format: Format, inputs: &dyn Sampled) -> Result<Option<Records>, Error> {
    let Some(stream) = inputs.stream(input)? else { return Ok(None) };
    let mut head = Vec::new();
    stream.take(STREAM_HEAD).read_to_end(&mut head).map_err(|e| inputs.read_error(input, 0, e))?;
    let records_len = format.complete_len(&head);
    if records_len > 0 {
        head.truncate(records_len);
    }
    Ok(Some(Records { input, offset: 0, bytes: format.strip_byte_order_mark(&head).to_vec() }))
}

/// Reads the first record at or after the start of `place`, and the following records that begin within `place`.
/// Returns their offset and bytes, or `None` if the first record does not fit into `extent.bytes` bytes.
fn sample_at(
    format: Format,
    read: &ReadSome<'_>,
    place: Range<u64>,
    extent: Extent,
) -> io::Result<Option<(u64, Vec<u8>)>> {
    let (start, size) = match format {
        Format::Fixed(record_len) => {
            let first_record = place.start / record_len as u64;
            let record_count = (extent.bytes / record_len).clamp(1, extent.records);
            (first_record * record_len as u64, record_count * record_len)
        }
        _ => (place.start.saturating_sub(1), extent.bytes),
    };
    let bytes = read_at(read, start, size)?;
    let from_first_record = match format {
        Format::Fixed(_) => &bytes[..],
        _ if start == 0 => format.strip_byte_order_mark(&bytes),
        _ => {
            // `bytes` begins one byte before the place.
            let records = format.cut(&bytes, 1, bytes.len());
            &bytes[records.start..]
        }
    };

    let offset = start + (bytes.len() - from_first_record.len()) as u64;
    let mut len = 0;
    for _ in 0..extent.records {
        let record_len = format.first_record_len(&from_first_record[len..]);
        len += record_len;
        if record_len == 0 || offset + len as u64 >= place.end {
            break;
        }
    }

    if len == 0 {
        return Ok(None);
    }
    Ok(Some((offset, from_first_record[..len].to_vec())))
}

/// Up to `size` bytes from an offset on; fewer only at the end.
pub(crate) fn read_at(read: &ReadSome<'_>, offset: u64, size: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; size];
    let mut filled = 0;
    while filled < size {
        match read(&mut bytes[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(n) => filled += n,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }

    bytes.truncate(filled);
    Ok(bytes)
}
