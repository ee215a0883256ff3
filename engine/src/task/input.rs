//! The input of one map task: ranges of mapped objects, divided into numbered units. Compressed objects are
//! decompressed on the thread that maps their records. As in a local job, the first bytes show whether an object is
//! compressed.

use std::collections::HashMap;
use std::io::{self, Read};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, Weak};

use super::Objects;
use super::plan::{Object, Range};
use crate::error::Error;
use crate::format::chunk::Format;
use crate::input::decode::{Named, ReadOptions};
use crate::input::load::{Access, Loader, Visit};
use crate::input::parquet::{Opened, read_mapping};
use crate::input::sample::{ReadSome, Records, Sampled, Sequential, Stretch, sample};
use crate::input::source::InputSource;
use crate::knob;
use crate::pipeline::MappingPolicy;
use crate::scratch::Mapping;
use crate::sync::lock;
use crate::value::Stable;

/// Maximum number of ranges in one unit.
const UNIT_RANGES: usize = 256;

/// The input of a task.
pub(crate) struct TaskInput<'t> {
    objects: &'t dyn Objects,
    listing: &'t [Object],
    names: Vec<String>,
    ranges: &'t [Range],
    reading: ReadOptions,
    held: MappingPolicy,
    /// Whether each range consists of whole records, so that it is one chunk as it is.
    pub(crate) exact: bool,
    units: Vec<Unit>,
    mapped: Mutex<HashMap<u32, Weak<dyn Mapping>>>,
    /// Mappings that references into the input keep alive until the task ends.
    pinned: Mutex<Vec<Arc<dyn Mapping>>>,
}

/// A unit of work: several consecutive whole ranges, or one chunk of a range.
#[derive(Clone, Copy)]
enum Unit {
    Few(usize, usize),
    Chunk(Range),
}

impl<'t> TaskInput<'t> {
    /// The input of a task: `ranges` of the listed objects, which must come from a plan.
    pub(crate) fn new(
        (objects, listing): (&'t dyn Objects, &'t [Object]),
        ranges: &'t [Range],
        reading: ReadOptions,
        held: MappingPolicy,
    ) -> Result<Self, Error> {
        let wrong = |r: &&Range| listing.get(r.object as usize).is_none_or(|o| r.start > r.end || r.end > o.len);
        if let Some(range) = ranges.iter().find(wrong) {
            let Range { object, start, end } = range;
            return Err(Error::Usage(format!(
                "the task needs bytes {start} to {end} of input {object}, but the input is shorter"
            )));
        }
        let names = listing.iter().map(|o| o.name.clone()).collect();
        let units = lay_out(listing, ranges, &reading);
        let (mapped, pinned) = Default::default();
        Ok(Self { objects, listing, names, ranges, reading, held, exact: false, units, mapped, pinned })
    }

    /// The names of all inputs of the job, in order.
    pub(crate) fn names(&self) -> &[String] {
        &self.names
    }

    fn named(&self, object: u32) -> Named<'_> {
        (object, &self.names[object as usize])
    }

    fn read_error(&self, object: u32, offset: u64, source: io::Error) -> Error {
        Error::Read { name: self.names[object as usize].clone(), offset, source }
    }

    /// The mapping of an object, and how it is read.
    fn map(&self, object: u32, loader: &mut Loader) -> Result<(Arc<dyn Mapping>, Access), Error> {
        if let Some((current, mapping, access)) = &loader.object
            && *current == object
        {
            return Ok((mapping.clone(), *access));
        }
        let mut all = lock(&self.mapped);
        let mapping = match all.get(&object).and_then(Weak::upgrade) {
            Some(mapping) => mapping,
            None => {
                let open_error = |source| Error::Open { name: self.names[object as usize].clone(), source };
                let mapping = self.objects.map(object).map_err(open_error)?;
                all.insert(object, Arc::downgrade(&mapping));
                if self.held.pin {
                    lock(&self.pinned).push(mapping.clone());
                }
                mapping
            }
        };
        drop(all);
        self.check(object, &*mapping)?;
        let access = self.reading.access(&self.names[object as usize], self.bytes(object, &*mapping))?;
        loader.object = Some((object, mapping.clone(), access));
        Ok((mapping, access))
    }

    /// The content of an object. Bytes that were appended after the listing are not part of it.
    fn bytes<'m>(&self, object: u32, mapping: &'m dyn Mapping) -> &'m [u8] {
        &mapping.bytes()[..self.listing[object as usize].len as usize]
    }

    fn check(&self, object: u32, mapping: &dyn Mapping) -> Result<(), Error> {
        let now = mapping.bytes().len() as u64;
        if now >= self.listing[object as usize].len && mapping.is_intact() {
            return Ok(());
        }
        Err(Error::Shrank { name: self.names[object as usize].clone(), offset: now })
    }

    /// Whether an object is a Parquet file. If it cannot be read, loading it reports that.
    pub(crate) fn is_parquet(&self, object: u32) -> bool {
        self.map(object, &mut Loader::default()).is_ok_and(|(_, access)| access == Access::Parquet)
    }

    /// Passes the records of one of the task's ranges to `visit`, in order. Returns the bytes of input read.
    pub(crate) fn load_range(&self, range: Range, loader: &mut Loader, visit: &mut Visit<'_>) -> Result<u64, Error> {
        let Range { object, start, end } = range;
        let (mapping, access) = self.map(object, loader)?;
        if access == Access::Parquet {
            let file = loader.parquet(object, || self.parquet(object))?;
            return self.reading.load_parquet(self.named(object), file, start..end, visit);
        }
        let all = self.bytes(object, &*mapping);
        if access == Access::Stream {
            // The range at the start gets all records. There may be others: the plan splits an object if it does not
            // know that it must be read from its start.
            let read = if start == 0 { self.reading.load(self.named(object), all, visit)? } else { 0 };
            self.check(object, &*mapping)?;
            return Ok(read);
        }
        let chunk = if self.exact { usize::MAX } else { self.reading.chunk };
        for at in (start..end).step_by(chunk) {
            let end = end.min(at.saturating_add(chunk as u64));
            let cut = match self.exact {
                true => at as usize..end as usize,
                false => self.reading.cut(object, all, (at as usize, end as usize), &mut loader.last),
            };
            if !cut.is_empty() {
                let bytes = &all[cut.clone()];
                let stable = if self.held.pin { Stable::of(bytes) } else { Stable::NONE };
                let chunk = (bytes, cut.start as u64, stable);
                let result = self.reading.give(self.named(object), chunk, all, visit);
                self.check(object, &*mapping)?;
                result?;
            }
            if self.held.release && !self.held.pin {
                mapping.release(at as usize..end as usize);
            }
        }
        Ok(end - start)
    }
}

fn lay_out(listing: &[Object], ranges: &[Range], reading: &ReadOptions) -> Vec<Unit> {
    let chunk = reading.chunk as u64;
    let mut units = Vec::new();
    let mut bytes = 0;
    for (n, range) in ranges.iter().enumerate() {
        let len = range.end - range.start;
        let whole = reading.format == Format::Whole || listing[range.object as usize].compression().is_some();
        if len > chunk && !whole {
            let starts = (range.start..range.end).step_by(usize::try_from(chunk).unwrap_or(usize::MAX));
            let piece = |start| Unit::Chunk(Range { start, end: range.end.min(start.saturating_add(chunk)), ..*range });
            units.extend(starts.map(piece));
            continue;
        }
        if let Some(Unit::Few(first, end)) = units.last_mut()
            && bytes + len <= chunk
            && *end - *first < knob!(UNIT_RANGES, 1, 3)
        {
            (*end, bytes) = (n + 1, bytes + len);
            continue;
        }
        units.push(Unit::Few(n, n + 1));
        bytes = len;
    }
    units
}

impl InputSource for TaskInput<'_> {
    fn names(&self) -> &[String] {
        self.names()
    }

    fn format(&self) -> Format {
        self.reading.format
    }

    fn units(&self) -> u64 {
        self.units.len() as u64
    }

    fn known_bytes(&self) -> u64 {
        self.ranges.iter().map(|r| r.end - r.start).sum()
    }

    fn load(&self, unit: u64, loader: &mut Loader, _: &AtomicBool, visit: &mut Visit<'_>) -> Result<u64, Error> {
        match self.units.get(unit as usize).copied() {
            None => Ok(0),
            Some(Unit::Chunk(range)) => self.load_range(range, loader, visit),
            Some(Unit::Few(first, end)) => {
                self.ranges[first..end].iter().map(|range| self.load_range(*range, loader, visit)).sum()
            }
        }
    }

    fn sample(&self, n: usize, size: usize) -> Result<Vec<Records>, Error> {
        let stretch = |r: &Range| Stretch {
            input: r.object,
            start: r.start,
            end: r.end,
            stream: ReadOptions::is_packed_by_name(&self.names[r.object as usize]),
        };
        let stretches: Vec<Stretch> = self.ranges.iter().map(stretch).collect();
        sample(&stretches, &self.reading, (n, size), self)
    }

    fn notes(&self) -> Vec<String> {
        self.reading.notes(&self.names)
    }

    fn release_pinned(&self) {
        for mapping in lock(&self.pinned).iter() {
            mapping.release(0..mapping.bytes().len());
        }
    }
}

impl Sampled for TaskInput<'_> {
    fn name(&self, input: u32) -> &str {
        &self.names[input as usize]
    }

    fn read_error(&self, input: u32, offset: u64, e: io::Error) -> Error {
        self.read_error(input, offset, e)
    }

    fn open(&self, input: u32) -> Result<ReadSome<'_>, Error> {
        let len = self.listing[input as usize].len;
        Ok(Box::new(move |buf, at| {
            let most = usize::try_from(len.saturating_sub(at)).unwrap_or(usize::MAX).min(buf.len());
            if most == 0 { Ok(0) } else { self.objects.read_at(input, &mut buf[..most], at) }
        }))
    }

    fn parquet(&self, input: u32) -> Result<Opened, Error> {
        let (mapping, _) = self.map(input, &mut Loader::default())?;
        self.reading.open_parquet(input, &self.names, read_mapping(mapping), self.listing[input as usize].len)
    }

    fn stream(&self, input: u32) -> Result<Option<Box<dyn Read + '_>>, Error> {
        let packed = Sequential::new(Sampled::open(self, input)?);
        Ok(Some(self.reading.open(self.named(input), Box::new(packed))?))
    }
}
