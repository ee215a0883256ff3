//! The input of one map task, divided into numbered units. It consists of byte ranges of objects, which are either
//! memory-mapped whole or fetched in part (`excerpt`). Compressed objects are decompressed on the thread that maps
//! their records. As in a local job, the first bytes show whether an object is compressed.

use std::collections::HashMap;
use std::io::{self, BufReader, Read};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, Weak};

use super::Objects;
use super::excerpt::{Excerpt, Remote};
use super::plan::{Object, Range};
use crate::error::{Error, Message};
use crate::format::chunk::Format;
use crate::format::csv::SEARCH_BYTES;
use crate::input::PartitionCell;
use crate::input::decode::{Named, ReadOptions};
use crate::input::load::{Access, Loader, Visit};
use crate::input::parquet::{Opened, read_mapping};
use crate::input::sample::{Extent, InputRange, ReadSome, Records, STREAM_READ, Sampled, Sequential, sample};
use crate::input::source::InputSource;
use crate::knob;
use crate::pipeline::MappingPolicy;
use crate::scratch::Mapping;
use crate::sync::lock;
use crate::value::Stable;

/// Maximum number of ranges in one unit.
const UNIT_RANGES: usize = 256;
/// Bytes of a compressed object that are fetched to find its header. They hold the largest block of bzip2.
const STORED_HEADER_BYTES: u64 = 1 << 20;

/// The input of a task.
pub(crate) struct TaskInput<'t> {
    objects: &'t dyn Objects,
    pub(crate) listing: &'t [Object],
    names: Vec<String>,
    ranges: &'t [Range],
    reading: ReadOptions,
    policy: MappingPolicy,
    /// Whether each range is aligned to records, and is loaded as a single chunk.
    pub(crate) exact: bool,
    units: Vec<Unit>,
    /// The task's ranges in objects that are only partly on this machine.
    partial: Vec<(Range, Partial)>,
    mapped: Mutex<HashMap<u32, Weak<dyn Mapping>>>,
    /// Mappings that stay alive until the task ends, because emitted pairs refer into them.
    pinned: Mutex<Vec<Arc<dyn Mapping>>>,
}

/// The data that was fetched for a range of a remote object.
enum Partial {
    Records(Excerpt),
    Parquet,
    /// Nothing was fetched. The object can only be read from its start, so the task whose range begins at 0 reads all
    /// of it.
    Nothing,
}

/// A unit of work: several consecutive whole ranges, or one chunk of a range.
#[derive(Clone, Copy)]
enum Unit {
    Ranges(usize, usize),
    Chunk(Range),
}

impl<'t> TaskInput<'t> {
    /// The input of a task: `ranges` of the listed objects, which must come from a plan.
    pub(crate) fn new(
        objects: &'t dyn Objects,
        listing: &'t [Object],
        ranges: &'t [Range],
        reading: ReadOptions,
        policy: MappingPolicy,
    ) -> Result<Self, Error> {
        let is_invalid = |range: &&Range| match listing.get(range.object as usize) {
            Some(object) => range.start > range.end || range.end > object.len,
            None => true,
        };
        if let Some(Range { object, start, end }) = ranges.iter().find(is_invalid) {
            return Err(Error::Usage(format!(
                "the task needs bytes {start} to {end} of input {object}, but the input is shorter"
            )));
        }

        let names = listing.iter().map(|object| object.name.clone()).collect();
        let units = lay_out(listing, ranges, &reading);
        Ok(Self {
            objects,
            listing,
            names,
            ranges,
            reading,
            policy,
            exact: false,
            units,
            partial: Vec::new(),
            mapped: Mutex::default(),
            pinned: Mutex::default(),
        })
    }

    /// Requests all bytes that the task will read from remote objects. Call it before loading.
    pub(crate) fn find_excerpts(&mut self) -> Result<(), Error> {
        // Request all ranges before returning an error, so that the worker fetches them together.
        let mut results = Vec::new();
        for &range in self.ranges {
            if let Some(remote) = self.remote(range.object) {
                results.push((range, self.partial_of(range, &remote)));
            }
        }

        let first_header = self.read_first_header();
        for (range, result) in results {
            if let Some(partial) = result? {
                self.partial.push((range, partial));
            }
        }
        first_header
    }

    /// Reads the header of the job's first input, if the task has other inputs of CSV to compare with it.
    fn read_first_header(&mut self) -> Result<(), Error> {
        let Some((first, _)) = (0..).zip(self.listing).find(|(_, object)| object.len > 0) else { return Ok(()) };
        if !self.reading.compares_headers() || self.ranges.iter().all(|range| range.object == first) {
            return Ok(());
        }

        let name = &self.names[first as usize];
        if let Some(remote) = self.remote(first) {
            let peek = |len: u64| remote.ranges.peek(0..remote.len.min(len)).map_err(|e| self.read_error(first, 0, e));
            let mut start = peek(SEARCH_BYTES as u64)?;
            if self.reading.is_stream(name, start.bytes())? {
                start = peek(STORED_HEADER_BYTES)?;
            }
            self.reading.read_first_header((first, name), Box::new(start.bytes()));
        } else if let Ok(mapping) = self.objects.map(first) {
            self.reading.read_first_header((first, name), Box::new(mapping.bytes()));
        }
        Ok(())
    }

    fn remote(&self, object: u32) -> Option<Remote> {
        let ranges = self.objects.ranges(object)?;
        let len = self.listing.get(object as usize)?.len;
        Some(Remote { ranges, len })
    }

    /// Requests the bytes for one range of a remote object. `None` if the task needs the whole object.
    fn partial_of(&self, range: Range, remote: &Remote) -> Result<Option<Partial>, Error> {
        let Range { object, start, end } = range;
        let failed = |e| self.read_error(object, start, e);
        let access = if self.reading.excludes_folders(object, &self.names) {
            Access::Parquet
        } else {
            let head = remote.head().map_err(failed)?;
            self.reading.access(&self.names[object as usize], head.bytes())?
        };

        let format = self.reading.format;
        match access {
            Access::Parquet => {
                if let Opened::File(file) = self.parquet(object)? {
                    remote.row_groups(&file, start..end).map_err(failed)?;
                }
                Ok(Some(Partial::Parquet))
            }
            Access::Ranges if format != Format::Whole => {
                let excerpt = remote.excerpt(format, start..end, self.exact).map_err(failed)?;
                Ok(Some(Partial::Records(excerpt)))
            }
            _ if start > 0 => Ok(Some(Partial::Nothing)),
            _ => {
                self.objects.map(object).map_err(failed)?;
                Ok(None)
            }
        }
    }

    /// The fetched excerpts, each with the number of its object.
    fn excerpts(&self) -> impl Iterator<Item = (u32, &Excerpt)> {
        self.partial.iter().filter_map(|(range, partial)| match partial {
            Partial::Records(excerpt) => Some((range.object, excerpt)),
            Partial::Parquet | Partial::Nothing => None,
        })
    }

    /// The names of all inputs of the job, in order.
    pub(crate) fn names(&self) -> &[String] {
        &self.names
    }

    /// See [`ReadOptions::partition_cells`].
    pub(crate) fn partition_cells(&self, object: u32) -> Vec<PartitionCell> {
        self.reading.partition_cells(object, &self.names)
    }

    /// See [`ReadOptions::stored_len`].
    pub(crate) fn stored_len(&self, object: u32, decoded_len: u64) -> u64 {
        self.reading.stored_len(object, decoded_len)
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

        let mut mappings = lock(&self.mapped);
        let mapping = match mappings.get(&object).and_then(Weak::upgrade) {
            Some(mapping) => mapping,
            None => {
                let open_error = |source| Error::Open { name: self.names[object as usize].clone(), source };
                let mapping = self.objects.map(object).map_err(open_error)?;
                mappings.insert(object, Arc::downgrade(&mapping));
                if self.policy.pin {
                    lock(&self.pinned).push(mapping.clone());
                }
                mapping
            }
        };

        drop(mappings);
        self.check(object, &*mapping)?;
        let access = if self.reading.excludes_folders(object, &self.names) {
            Access::Parquet
        } else {
            self.reading.access(&self.names[object as usize], self.bytes(object, &*mapping))?
        };
        loader.object = Some((object, mapping.clone(), access));
        Ok((mapping, access))
    }

    /// The content of an object. Bytes that were appended after the listing are not part of it.
    fn bytes<'m>(&self, object: u32, mapping: &'m dyn Mapping) -> &'m [u8] {
        &mapping.bytes()[..self.listing[object as usize].len as usize]
    }

    fn check(&self, object: u32, mapping: &dyn Mapping) -> Result<(), Error> {
        let len = mapping.bytes().len() as u64;
        if len >= self.listing[object as usize].len && mapping.is_intact() {
            return Ok(());
        }
        Err(Error::Shrank { name: self.names[object as usize].clone(), offset: len })
    }

    /// How an object is read. `None` on an error, which is reported when the object is loaded.
    pub(crate) fn access(&self, object: u32) -> Option<Access> {
        let remote = self.remote(object);
        let name = self.names.get(object as usize)?;
        if self.reading.excludes_folders(object, &self.names) {
            return Some(Access::Parquet);
        }

        match remote {
            Some(remote) => {
                let head = remote.head().ok()?;
                self.reading.access(name, head.bytes()).ok()
            }
            None => {
                let (_, access) = self.map(object, &mut Loader::default()).ok()?;
                Some(access)
            }
        }
    }

    /// Passes the records of one of the task's ranges to `visit`, in order. Returns the bytes of input read.
    pub(crate) fn load_range(&self, range: Range, loader: &mut Loader, visit: &mut Visit<'_>) -> Result<u64, Error> {
        let Range { object, start, end } = range;
        let load_parquet = |loader: &mut Loader, visit: &mut Visit<'_>| {
            let file = loader.parquet(object, || self.parquet(object).map(Arc::new))?;
            self.reading.load_parquet(self.named(object), file, start..end, visit)
        };

        let covers_range = |fetched: &Range| fetched.object == object && fetched.start <= start && end <= fetched.end;
        match self.partial.iter().find(|(fetched, _)| covers_range(fetched)) {
            Some((_, Partial::Records(excerpt))) => return self.load_excerpt(range, excerpt, loader, visit),
            Some((_, Partial::Parquet)) => return load_parquet(loader, visit),
            Some((_, Partial::Nothing)) => return Ok(0),
            None => {}
        }

        let (mapping, access) = self.map(object, loader)?;
        if access == Access::Parquet {
            return load_parquet(loader, visit);
        }

        let content = self.bytes(object, &*mapping);
        if access == Access::Stream {
            // The range that begins at 0 reads all records. If the planner did not know that the object is a stream, it
            // may have split the object. The other ranges then read nothing.
            let read = if start == 0 { self.reading.load(self.named(object), content, visit)? } else { 0 };
            self.check(object, &*mapping)?;
            return Ok(read);
        }

        let whole = Text {
            mapping: &*mapping,
            bytes: content,
            offset: 0,
            start: content,
            format: self.reading.format.detected_from(content),
        };
        self.load_text(range, whole, loader, visit, &|| self.check(object, &*mapping))
    }

    /// Copies a byte range of an object. The whole object must be on this machine.
    pub(crate) fn read_range(&self, range: Range, loader: &mut Loader) -> Result<Vec<u8>, Error> {
        let (mapping, _) = self.map(range.object, loader)?;
        let bytes = range.start as usize..range.end as usize;
        let copy = self.bytes(range.object, &*mapping)[bytes.clone()].to_vec();
        mapping.release(bytes);
        self.check(range.object, &*mapping)?;
        Ok(copy)
    }

    fn load_excerpt(
        &self,
        range: Range,
        excerpt: &Excerpt,
        loader: &mut Loader,
        visit: &mut Visit<'_>,
    ) -> Result<u64, Error> {
        let mapping = &excerpt.bytes;
        let bytes = excerpt.bytes.bytes();
        let is_whole_object = bytes.len() as u64 == self.listing[range.object as usize].len;
        let start = match excerpt.format {
            _ if is_whole_object => bytes,
            Format::Csv(_) => excerpt.start.bytes(),
            _ => &[],
        };
        let check = || {
            if mapping.is_intact() {
                return Ok(());
            }
            Err(self.read_error(range.object, range.start, io::Error::other("its copy shrank while it was read")))
        };

        let text = Text { mapping, bytes, offset: excerpt.offset, start, format: excerpt.format };
        self.load_text(range, text, loader, visit, &check)
    }

    /// Passes the records that begin in a range to `visit`, chunk by chunk. `check` runs after each chunk, and fails if
    /// the file was truncated.
    fn load_text(
        &self,
        range: Range,
        text: Text<'_>,
        loader: &mut Loader,
        visit: &mut Visit<'_>,
        check: &dyn Fn() -> Result<(), Error>,
    ) -> Result<u64, Error> {
        let Range { object, start, end } = range;
        let chunk_size = if self.exact { usize::MAX } else { self.reading.chunk };
        let index_of = |offset: u64| text.bytes.len().min(offset.saturating_sub(text.offset) as usize);
        for chunk_start in (start..end).step_by(chunk_size) {
            let chunk_end = end.min(chunk_start.saturating_add(chunk_size as u64));
            let from = index_of(chunk_start);
            let to = index_of(chunk_end);
            let mut first_record = None;
            if let Some((last_object, last_end, next_record)) = loader.last {
                let continues_last_chunk = last_object == object && last_end == chunk_start as usize;
                if continues_last_chunk {
                    first_record = Some(index_of(next_record as u64));
                }
            }
            let cut = if self.exact { from..to } else { text.format.cut_known(first_record, text.bytes, from, to) };

            loader.last = Some((object, chunk_end as usize, text.offset as usize + cut.end));
            if !cut.is_empty() {
                let bytes = &text.bytes[cut.clone()];
                let stable = if self.policy.pin { Stable::of(bytes) } else { Stable::NONE };
                let offset = text.offset + cut.start as u64;
                let result = self.reading.visit_records(self.named(object), bytes, offset, stable, text.start, visit);
                check()?;
                result?;
            }

            if self.policy.release && !self.policy.pin {
                text.mapping.release(from..to);
            }
        }
        Ok(end - start)
    }
}

/// Whole records of an object.
struct Text<'t> {
    mapping: &'t dyn Mapping,
    bytes: &'t [u8],
    /// Offset of `bytes` in the object.
    offset: u64,
    /// The start of the object, for [`ReadOptions::visit_records`].
    start: &'t [u8],
    /// The object's format, as [`Format::detected_from`] detects it from the first bytes.
    format: Format,
}

fn lay_out(listing: &[Object], ranges: &[Range], reading: &ReadOptions) -> Vec<Unit> {
    let chunk = reading.chunk as u64;
    let mut units = Vec::new();
    let mut unit_bytes = 0;
    for (n, range) in ranges.iter().enumerate() {
        let len = range.end - range.start;
        let is_indivisible = reading.format == Format::Whole || listing[range.object as usize].compression().is_some();
        if len > chunk && !is_indivisible {
            for start in (range.start..range.end).step_by(reading.chunk) {
                let end = range.end.min(start.saturating_add(chunk));
                units.push(Unit::Chunk(Range { start, end, ..*range }));
            }
            continue;
        }

        if let Some(Unit::Ranges(first, end)) = units.last_mut()
            && unit_bytes + len <= chunk
            && *end - *first < knob!(UNIT_RANGES, 1, 3)
        {
            *end = n + 1;
            unit_bytes += len;
            continue;
        }

        units.push(Unit::Ranges(n, n + 1));
        unit_bytes = len;
    }
    units
}

impl InputSource for TaskInput<'_> {
    fn is_job_input(&self) -> bool {
        true
    }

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
        self.ranges.iter().map(|range| range.end - range.start).sum()
    }

    fn load(&self, unit: u64, loader: &mut Loader, _: &AtomicBool, visit: &mut Visit<'_>) -> Result<u64, Error> {
        match self.units.get(unit as usize).copied() {
            None => Ok(0),
            Some(Unit::Chunk(range)) => self.load_range(range, loader, visit),
            Some(Unit::Ranges(first, end)) => {
                self.ranges[first..end].iter().map(|range| self.load_range(*range, loader, visit)).sum()
            }
        }
    }

    fn sample(&self, extent: Extent) -> Result<Vec<Records>, Error> {
        let stretch = |range: &Range| InputRange {
            input: range.object,
            start: range.start,
            end: range.end,
            stream: ReadOptions::has_codec_extension(&self.names[range.object as usize]),
        };
        let is_skipped = |range: &Range| {
            self.partial.iter().any(|(fetched, partial)| fetched == range && matches!(partial, Partial::Nothing))
        };
        let stretches: Vec<InputRange> = self.ranges.iter().filter(|range| !is_skipped(range)).map(stretch).collect();
        sample(&stretches, &self.reading, extent, self)
    }

    fn notes(&self) -> Vec<Message> {
        self.reading.notes(&self.names)
    }

    fn release_pinned(&self) {
        for mapping in lock(&self.pinned).iter() {
            mapping.release(0..mapping.bytes().len());
        }
        for (_, excerpt) in self.excerpts() {
            excerpt.bytes.release(0..excerpt.bytes.bytes().len());
        }
    }
}

impl Sampled for TaskInput<'_> {
    fn is_remote(&self, input: u32) -> bool {
        self.objects.ranges(input).is_some()
    }

    fn name(&self, input: u32) -> &str {
        &self.names[input as usize]
    }

    fn read_error(&self, input: u32, offset: u64, e: io::Error) -> Error {
        self.read_error(input, offset, e)
    }

    fn open(&self, input: u32) -> Result<ReadSome<'_>, Error> {
        let len = self.listing[input as usize].len;
        let remote = self.remote(input);
        let excerpt = self.excerpts().find(|(object, _)| *object == input).map(|(_, excerpt)| excerpt);
        Ok(Box::new(move |buf, offset| {
            let remaining = usize::try_from(len.saturating_sub(offset)).unwrap_or(usize::MAX);
            let read_len = remaining.min(buf.len());
            let buf = &mut buf[..read_len];
            if read_len == 0 {
                return Ok(0);
            }

            match (excerpt, &remote) {
                // A map task samples only the bytes that it has fetched anyway. A read outside of the excerpt returns
                // 0, as at the end of the object.
                (Some(excerpt), _) => {
                    let mut rest = excerpt.bytes_from(offset);
                    rest.read(buf)
                }
                (None, Some(remote)) => {
                    let read_at = remote.reader();
                    read_at(buf, offset)?;
                    Ok(read_len)
                }
                (None, None) => self.objects.read_at(input, buf, offset),
            }
        }))
    }

    fn parquet(&self, input: u32) -> Result<Opened, Error> {
        let read = match self.remote(input) {
            Some(remote) => remote.reader(),
            None => {
                let (mapping, _) = self.map(input, &mut Loader::default())?;
                read_mapping(mapping)
            }
        };
        self.reading.open_parquet(input, &self.names, read, self.listing[input as usize].len)
    }

    fn stream(&self, input: u32) -> Result<Option<Box<dyn Read + '_>>, Error> {
        let read = Sampled::open(self, input)?;
        let packed = BufReader::with_capacity(STREAM_READ, Sequential::new(read));
        let unpacked = self.reading.open(self.named(input), Box::new(packed))?;
        Ok(Some(unpacked))
    }
}
