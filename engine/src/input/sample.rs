//! Samples records from all inputs. The parts and key ranges of a sorting job are fitted to the sample.
//!
//! The sample depends only on the lengths and bytes of the inputs, so that the parts are the same on every machine and
//! in every run.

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
/// Maximum number of records that one thread samples in a row.
const ROW: u64 = 64;

/// A range of an input to sample.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stretch {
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

/// Reads bytes at an offset. Returns their number, 0 at the end of the input.
pub(crate) type ReadSome<'r> = Box<dyn Fn(&mut [u8], u64) -> io::Result<usize> + Send + 'r>;

/// An input that is read from its start.
pub(crate) struct Sequential<'r> {
    read: ReadSome<'r>,
    at: u64,
}

impl<'r> Sequential<'r> {
    pub(crate) fn new(read: ReadSome<'r>) -> Self {
        Self { read, at: 0 }
    }
}

impl Read for Sequential<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = (self.read)(buf, self.at)?;
        self.at += n as u64;
        Ok(n)
    }
}

/// Access to the inputs that are sampled.
pub(crate) trait Sampled: Sync {
    /// Number of threads that read at the same time. More than one helps only if reads wait for a network.
    fn abreast(&self) -> usize {
        1
    }
    fn name(&self, input: u32) -> &str;
    fn read_error(&self, input: u32, offset: u64, e: io::Error) -> Error;
    fn open(&self, input: u32) -> Result<ReadSome<'_>, Error>;
    fn parquet(&self, input: u32) -> Result<Opened, Error>;
    /// Opens a stream at its start. `None` if it cannot be read twice, like a pipe.
    fn stream(&self, input: u32) -> Result<Option<Box<dyn Read + '_>>, Error>;
}

/// Samples about `n` records, spread evenly over the stretches. Reads `size` bytes for each record and skips records
/// that do not fit. For a stream, returns the whole records of its first bytes.
pub(crate) fn sample(
    stretches: &[Stretch],
    reading: &ReadOptions,
    (n, size): (usize, usize),
    inputs: &dyn Sampled,
) -> Result<Vec<Records>, Error> {
    let total = stretches.iter().map(|s| s.end - s.start).sum::<u64>().max(1);
    let mut rows = Vec::new();
    for stretch in stretches {
        let len = stretch.end - stretch.start;
        // Computed in 128 bits, since the product may overflow 64.
        let share = (n as u128 * u128::from(len)).div_ceil(u128::from(total)).min(u128::from(len)) as u64;
        let share = if stretch.stream { 1 } else { share };
        let row = |from| Row { stretch: *stretch, share, numbers: from..share.min(from + ROW) };
        rows.extend((0..share).step_by(ROW as usize).map(row));
    }
    each(rows.len(), inputs.abreast(), &|i| rows[i].take(reading, size, inputs))
}

/// Some of the records to sample from a stretch.
struct Row {
    stretch: Stretch,
    /// Number of records to sample from the whole stretch.
    share: u64,
    numbers: Range<u64>,
}

impl Row {
    fn take(&self, reading: &ReadOptions, size: usize, inputs: &dyn Sampled) -> Result<Vec<Records>, Error> {
        let Stretch { input, start, end, stream } = self.stretch;
        let first = || match first_records(input, reading.format, inputs) {
            // The map skips the file.
            Err(Error::Read { source, .. }) if reading.skips && is_damage(&source) => Ok(Vec::new()),
            records => Ok(records?.into_iter().collect()),
        };
        if stream {
            return first();
        }
        let read = inputs.open(input)?;
        let head = read_at(&read, 0, HEAD).map_err(|e| inputs.read_error(input, 0, e))?;
        match reading.access(inputs.name(input), &head)? {
            Access::Ranges => {}
            _ if self.numbers.start > 0 => return Ok(Vec::new()),
            Access::Stream => return first(),
            Access::Parquet => {
                let bytes = size.saturating_mul(self.share as usize);
                return Ok(reading.sample_parquet(input, &inputs.parquet(input)?, start..end, bytes));
            }
        }
        let mut all = Vec::new();
        for k in self.numbers.clone() {
            let at = start + k * ((end - start) / self.share);
            let found = sample_at(reading.format, &read, at, size).map_err(|e| inputs.read_error(input, at, e))?;
            all.extend(found.map(|(offset, bytes)| Records { input, offset, bytes }));
        }
        Ok(all)
    }
}

/// Calls `take(0)` to `take(n - 1)` on up to `threads` threads. Returns all results in this order, or the first error.
fn each(
    n: usize,
    threads: usize,
    take: &(dyn Fn(usize) -> Result<Vec<Records>, Error> + Sync),
) -> Result<Vec<Records>, Error> {
    let (next, taken) = (AtomicUsize::new(0), Mutex::new(BTreeMap::new()));
    let work = || {
        loop {
            let i = next.fetch_add(1, Ordering::Relaxed);
            if i >= n {
                return;
            }
            let found = take(i);
            if found.is_err() {
                next.store(n, Ordering::Relaxed);
            }
            lock(&taken).insert(i, found);
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..threads.min(n) {
            // If a thread cannot be started, the others do its share.
            let _ = std::thread::Builder::new().spawn_scoped(scope, work);
        }
        work();
    });
    let mut all = Vec::new();
    for found in std::mem::take(&mut *lock(&taken)).into_values() {
        all.extend(found?);
    }
    Ok(all)
}

/// The whole records in the first bytes of a stream; `None` for a pipe.
fn first_records(input: u32, format: Format, inputs: &dyn Sampled) -> Result<Option<Records>, Error> {
    let Some(stream) = inputs.stream(input)? else { return Ok(None) };
    let mut head = Vec::new();
    stream.take(STREAM_HEAD).read_to_end(&mut head).map_err(|e| inputs.read_error(input, 0, e))?;
    let whole = format.complete(&head);
    head.truncate(if whole == 0 { head.len() } else { whole });
    Ok(Some(Records { input, offset: 0, bytes: format.unmarked(&head).to_vec() }))
}

/// The first record at or after an offset, with its own offset. `None` if it does not fit into `size` bytes.
fn sample_at(format: Format, read: &ReadSome<'_>, at: u64, size: usize) -> io::Result<Option<(u64, Vec<u8>)>> {
    let (at, size) = match format {
        Format::Fixed(n) => (at / n as u64 * n as u64, n),
        _ => (at.saturating_sub(1), size),
    };
    let bytes = read_at(read, at, size)?;
    let first = if at == 0 { format.unmarked(&bytes) } else { &bytes[format.cut(&bytes, 1, bytes.len()).start..] };
    let whole = format.first(first);
    let offset = at + (bytes.len() - first.len()) as u64;
    Ok((whole > 0).then(|| (offset, first[..whole].to_vec())))
}

/// Up to `size` bytes from an offset on; fewer only at the end.
pub(crate) fn read_at(read: &ReadSome<'_>, at: u64, size: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; size];
    let mut n = 0;
    while n < size {
        match read(&mut bytes[n..], at + n as u64) {
            Ok(0) => break,
            Ok(got) => n += got,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    bytes.truncate(n);
    Ok(bytes)
}
