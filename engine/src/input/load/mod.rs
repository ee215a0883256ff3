//! Loads inputs in chunks: mapped files, small files read whole, remote inputs, and streams (compressed files, pipes).
//!
//! All inputs of a job are laid out as numbered units: a chunk of a large file, a group of small files, or a whole
//! stream. Units are in input order, and any thread can load any unit. A large file is mapped once, and its pages are
//! released after use, unless emitted pairs still point into them.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "inputs are read here")]

mod interruptible;
mod lines;
mod mapped;
pub(crate) mod stream;
mod turns;

pub(crate) use lines::splits_of_contents;

use std::collections::{BTreeMap, HashMap};
use std::io::{BufReader, Read};
use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, Weak};

use super::decode::{LastCut, Named, ReadOptions};
use super::parquet::{LastFooter, Opened, read_mapping};
use super::sample::{Extent, InputRange, ReadSome, Records, STREAM_READ, Sampled, Sequential, sample};
use super::{Input, Source};
use crate::error::Error;
use crate::format::chunk::{Chunk, Format};
use crate::format::csv::SEARCH_BYTES;
use crate::format::window::Window;
use crate::row::Batch;
use crate::scratch::Mapping;
use crate::sync::lock;
use crate::value::Stable;
use mapped::Mapped;
use turns::Turns;

/// Files shorter than this are read, not mapped: mapping, faulting and unmapping cost more than a copy.
const SMALL_FILE: u64 = 256 << 10;
/// Maximum number of small files in one unit.
const UNIT_FILES: u32 = 256;
/// Bytes that are read before and after a chunk that is not mapped, to find its first and last record. Longer records
/// need another read.
const MARGIN: u64 = 16 << 10;
/// Maximum number of pieces of remote inputs that are sampled at the same time.
const REMOTE_SAMPLE_THREADS: usize = 64;
/// Maximum number of bytes of a file that the kernel maps at one page fault.
pub(crate) const HUGE_PAGE: usize = 2 << 20;
/// If memory is ample, a thread releases mapped input in steps of this many bytes. The steps are large because each
/// release interrupts all threads.
const RELEASE_STEP: u64 = 32 << 20;

/// All inputs of a job, laid out in units.
pub(crate) struct Sources {
    pub(crate) inputs: Vec<Input>,
    pub(crate) names: Vec<String>,
    pub(crate) reading: ReadOptions,
    /// How each input is read. Small files are examined only when they are loaded, unless their
    /// extension names a codec.
    pub(crate) access: Vec<Access>,
    pieces: Vec<Piece>,
    mapped: Mutex<HashMap<u32, Weak<Mapped>>>,
    /// Mappings that are kept until the job ends, because emitted pairs point into them.
    pinned: Mutex<BTreeMap<u32, Arc<Mapped>>>,
    pub(crate) pin: bool,
    /// Release the pages of mapped input after each chunk, not only every [`RELEASE_STEP`] bytes.
    pub(crate) release: bool,
    /// Whether splits already begin and end at record boundaries, so that no boundary has to be searched for.
    exact: bool,
    /// The streams that several threads read in turns, keyed by unit.
    turns: BTreeMap<u64, Turns>,
    footer: LastFooter,
}

/// Consecutive units of one kind.
struct Piece {
    first_unit: u64,
    units: u64,
    kind: Kind,
}

#[derive(Clone, Copy)]
enum Kind {
    /// Chunks of a mapped file.
    Chunks(u32),
    /// Consecutive small files in one unit: numbers of the first and the last input.
    Small(u32, u32),
    /// A stream.
    Stream(u32),
}

/// A loaded chunk.
pub(crate) struct Loaded<'l> {
    pub(crate) chunk: Chunk<'l>,
    /// Bytes of the chunk that stay in memory until the job ends.
    pub(crate) stable: Stable,
    pub(crate) content: Content<'l>,
}

/// The kind of content in a loaded chunk.
#[derive(Clone, Copy)]
pub(crate) enum Content<'l> {
    Records,
    /// Rows of a Parquet file. The chunk's offset is the number of the first row.
    Batch(&'l Batch),
    /// A file or a row group that is skipped, with the reason. It counts as one bad record.
    Damage(&'l str),
}

/// How an input is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// From any offset.
    Ranges,
    /// From its start.
    Stream,
    /// By row groups.
    Parquet,
}

impl ReadOptions {
    /// How an input that begins with `head` is read.
    pub(crate) fn access(&self, name: &str, head: &[u8]) -> Result<Access, Error> {
        if self.is_stream(name, head)? {
            Ok(Access::Stream)
        } else if self.is_parquet(name, head) {
            Ok(Access::Parquet)
        } else {
            Ok(Access::Ranges)
        }
    }
}

/// A thread's buffer and mappings, reused from unit to unit.
#[derive(Default)]
pub(crate) struct Loader {
    buffer: Vec<u8>,
    current: Option<(u32, Arc<Mapped>)>,
    /// The current input if it is a whole store object: its number, its mapping, and how it is read. `current` is for
    /// local files.
    pub(crate) object: Option<(u32, Arc<dyn Mapping>, Access)>,
    /// The Parquet file that was read last, with its number.
    parquet: Option<(u32, Arc<Opened>)>,
    pub(crate) last: LastCut,
    /// If set, the local files of the units loaded next stay mapped until the job ends.
    pub(crate) pin: bool,
    /// The range of the current input that has been processed but not yet released.
    used: Range<u64>,
}

impl Loader {
    /// Returns input `input_id`, a Parquet file. Calls `open` only if the input has changed, so that consecutive
    /// units read the footer once.
    pub(crate) fn parquet(
        &mut self,
        input_id: u32,
        open: impl FnOnce() -> Result<Arc<Opened>, Error>,
    ) -> Result<&Opened, Error> {
        let previous = self.parquet.take();
        let cached = previous.filter(|(input, _)| *input == input_id);
        let file = match cached {
            Some((_, file)) => file,
            None => open()?,
        };

        let (_, file) = self.parquet.insert((input_id, file));
        Ok(file)
    }
}

pub(crate) type Visit<'v> = dyn FnMut(&Loaded<'_>) -> Result<(), Error> + 'v;

/// The range of one input that a task of user code processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Split {
    pub(crate) input: u32,
    pub(crate) start: u64,
    /// End of the range, exclusive. For a stream, its length as far as it is known.
    pub(crate) end: u64,
}

impl Sources {
    pub(crate) fn new(inputs: Vec<Input>, mut reading: ReadOptions) -> Result<Self, Error> {
        let names: Vec<String> = inputs.iter().map(|input| input.name().to_string()).collect();
        let access = inputs.iter().zip(&names).map(|(input, name)| access(&reading, input, name));
        let access = access.collect::<Result<Vec<_>, _>>()?;
        if let Format::Fixed(size) = reading.format {
            for ((input, name), access) in inputs.iter().zip(&names).zip(&access) {
                let is_ragged = input.len % size as u64 != 0;
                if is_ragged && *access != Access::Stream {
                    return Err(Error::Ragged { name: name.clone(), len: input.len, size });
                }
            }
        }

        if inputs.len() > 1
            && reading.compares_headers()
            && let Some(first) = inputs.iter().position(|input| input.len > 0 && input.source.is_rereadable())
            && let Ok(read) = inputs[first].peek()
        {
            let raw = BufReader::with_capacity(SEARCH_BYTES, Sequential::new(read));
            reading.read_first_header((first as u32, &names[first]), Box::new(raw));
        }

        let mut sources = Self {
            inputs,
            names,
            reading,
            access,
            pieces: Vec::new(),
            mapped: Mutex::default(),
            pinned: Mutex::default(),
            pin: false,
            release: false,
            exact: false,
            turns: BTreeMap::new(),
            footer: LastFooter::default(),
        };

        sources.lay_out();
        Ok(sources)
    }

    fn is_stream(&self, input_id: u32) -> bool {
        self.access[input_id as usize] == Access::Stream
    }

    /// Whether an input is a Parquet file. For a small file this reads its first bytes.
    pub(crate) fn is_parquet(&self, input_id: u32) -> bool {
        let input = &self.inputs[input_id as usize];
        let name = &self.names[input_id as usize];
        input.source.is_rereadable() && input.head().is_ok_and(|head| self.reading.is_parquet(name, &head))
    }

    fn named(&self, input_id: u32) -> Named<'_> {
        (input_id, &self.names[input_id as usize])
    }

    fn lay_out(&mut self) {
        let format = self.reading.format;
        let chunk = self.reading.chunk as u64;
        let mut units = 0;
        let mut unit_bytes = 0;

        for (input_id, input) in self.inputs.iter().enumerate() {
            let input_id = input_id as u32;
            let fits_one_chunk = input.len <= chunk || format == Format::Whole;
            let (kind, piece_units) = if self.is_stream(input_id) {
                (Kind::Stream(input_id), 1)
            } else if input.len < SMALL_FILE && fits_one_chunk {
                let fits_last_unit = unit_bytes + input.len <= chunk;
                if fits_last_unit
                    && let Some(Piece { kind: Kind::Small(first, last), .. }) = self.pieces.last_mut()
                    && input_id - *first < UNIT_FILES
                {
                    *last = input_id;
                    unit_bytes += input.len;
                    continue;
                }

                unit_bytes = input.len;
                (Kind::Small(input_id, input_id), 1)
            } else if format == Format::Whole {
                (Kind::Chunks(input_id), 1)
            } else {
                (Kind::Chunks(input_id), input.len.div_ceil(chunk))
            };

            self.pieces.push(Piece { first_unit: units, units: piece_units, kind });
            units += piece_units;
        }
    }

    /// Lets several threads load each compressed file at once. Its chunks are then processed in no particular order.
    pub(crate) fn share_streams(&mut self) {
        if self.reading.skips_bad_records {
            // Each file must be checked for damage before its first chunk is processed, and shared streams skip that
            // check.
            return;
        }

        self.turns.clear();
        for piece in &self.pieces {
            if let Kind::Stream(input_id) = piece.kind
                && self.inputs[input_id as usize].source == Source::File
            {
                self.turns.insert(piece.first_unit, Turns::default());
            }
        }
    }

    pub(crate) fn shared_units(&self) -> Vec<u64> {
        self.turns.keys().copied().collect()
    }

    pub(crate) fn units(&self) -> u64 {
        self.pieces.last().map_or(0, |piece| piece.first_unit + piece.units)
    }

    /// Total size of the inputs whose length is known before they are read, in bytes.
    pub(crate) fn known_bytes(&self) -> u64 {
        self.inputs.iter().map(|input| input.len).sum()
    }

    /// Bytes of input that will be memory-mapped.
    pub(crate) fn mapped_bytes(&self) -> u64 {
        let mapped_len = |piece: &Piece| match piece.kind {
            Kind::Chunks(input_id) if self.inputs[input_id as usize].source == Source::File => {
                self.inputs[input_id as usize].len
            }
            _ => 0,
        };
        self.pieces.iter().map(mapped_len).sum()
    }

    /// Loads a unit and calls `visit` with each of its chunks, in order. Returns the number of input bytes read. Once
    /// `stop` is set, pipes report their end.
    pub(crate) fn load(
        &self,
        unit: u64,
        loader: &mut Loader,
        stop: &AtomicBool,
        visit: &mut Visit<'_>,
    ) -> Result<u64, Error> {
        let index = self.pieces.partition_point(|piece| piece.first_unit + piece.units <= unit);
        let Some(piece) = self.pieces.get(index) else { return Ok(0) };
        match piece.kind {
            Kind::Chunks(input_id) => self.load_chunk(input_id, unit - piece.first_unit, loader, visit),
            Kind::Small(first, last) => {
                let mut bytes = 0;
                for input_id in first..=last {
                    bytes += match self.inputs[input_id as usize].len {
                        0 => self.load_unsized(input_id, loader, stop, visit)?,
                        _ => self.load_small(input_id, loader, visit)?,
                    };
                }
                Ok(bytes)
            }
            Kind::Stream(input_id) => match self.turns.get(&unit) {
                Some(turns) => self.load_in_turns(input_id, turns, loader, visit),
                None => self.load_stream(input_id, stop, visit),
            },
        }
    }

    /// Divides all inputs into splits of at most `max_bytes` bytes, in order. An empty file, or an input that cannot be
    /// divided, becomes a single split.
    pub(crate) fn splits(&self, max_bytes: u64) -> Vec<Split> {
        let mut splits = Vec::new();
        for (input_id, input) in self.inputs.iter().enumerate() {
            let is_indivisible = self.is_stream(input_id as u32) || self.reading.format == Format::Whole;
            let max_bytes = if is_indivisible { u64::MAX } else { max_bytes.max(SMALL_FILE) };
            let mut start = 0u64;
            loop {
                let end = input.len.min(start.saturating_add(max_bytes));
                splits.push(Split { input: input_id as u32, start, end });
                start = end;
                if start >= input.len {
                    break;
                }
            }
        }
        splits
    }

    /// Like [`Sources::load`], for a split.
    pub(crate) fn load_split(
        &self,
        split: Split,
        loader: &mut Loader,
        stop: &AtomicBool,
        visit: &mut Visit<'_>,
    ) -> Result<u64, Error> {
        let Split { input: input_id, start, end } = split;
        let input = &self.inputs[input_id as usize];

        if self.reading.excludes_folders(input_id, &self.names) {
            return self.load_parquet(input_id, start..end, loader, visit);
        }
        if self.is_stream(input_id) {
            return self.load_stream(input_id, stop, visit);
        }
        // A selective scan reads only the data that it needs, even from a small file.
        if self.reading.scan.is_selective() && self.is_parquet(input_id) {
            return self.load_parquet(input_id, start..end, loader, visit);
        }
        if self.exact {
            return self.load_range(input_id, start..end, loader, visit);
        }

        let is_whole_input = end - start == input.len;
        match input.len {
            0 => self.load_unsized(input_id, loader, stop, visit),
            len if len < SMALL_FILE && is_whole_input => self.load_small(input_id, loader, visit),
            _ => self.load_in_steps(input_id, start..end, loader, visit),
        }
    }

    /// Loads a range in steps, so that the pages of a large one are released before its end.
    fn load_in_steps(
        &self,
        input_id: u32,
        range: Range<u64>,
        loader: &mut Loader,
        visit: &mut Visit<'_>,
    ) -> Result<u64, Error> {
        let is_divisible = self.access[input_id as usize] == Access::Ranges && self.reading.format != Format::Whole;
        if !is_divisible {
            return self.load_range(input_id, range, loader, visit);
        }

        let mut read = 0;
        for start in range.clone().step_by(RELEASE_STEP as usize) {
            let end = range.end.min(start + RELEASE_STEP);
            read += self.load_range(input_id, start..end, loader, visit)?;
        }
        Ok(read)
    }

    fn load_parquet(
        &self,
        input_id: u32,
        range: Range<u64>,
        loader: &mut Loader,
        visit: &mut Visit<'_>,
    ) -> Result<u64, Error> {
        let open_shared = || self.footer.get_or_open(input_id, || self.parquet(input_id));
        let file = loader.parquet(input_id, open_shared)?;
        self.reading.load_parquet(self.named(input_id), file, range, visit)
    }

    fn load_chunk(
        &self,
        input_id: u32,
        chunk_index: u64,
        loader: &mut Loader,
        visit: &mut Visit<'_>,
    ) -> Result<u64, Error> {
        let input = &self.inputs[input_id as usize];
        let chunk = self.reading.chunk as u64;
        if self.reading.format == Format::Whole {
            return self.load_range(input_id, 0..input.len, loader, visit);
        }

        let start = chunk_index * chunk;
        let end = input.len.min(start + chunk);
        self.load_range(input_id, start..end, loader, visit)
    }

    fn load_range(
        &self,
        input_id: u32,
        Range { start, end }: Range<u64>,
        loader: &mut Loader,
        visit: &mut Visit<'_>,
    ) -> Result<u64, Error> {
        if self.access[input_id as usize] == Access::Parquet {
            return self.load_parquet(input_id, start..end, loader, visit);
        }

        if let Source::Memory(content) = &self.inputs[input_id as usize].source {
            let range = self.cut(input_id, content, start..end, loader);
            let bytes = &content[range.clone()];
            if !bytes.is_empty() {
                let offset = range.start as u64;
                self.reading.visit_records(self.named(input_id), bytes, offset, Stable::of(bytes), content, visit)?;
            }
            return Ok(end - start);
        }

        let mapped = match &loader.current {
            Some((current, mapped)) if *current == input_id => mapped.clone(),
            _ => match self.map(input_id)? {
                Some(mapped) => mapped,
                None => return self.read_chunks(input_id, start..end, loader, visit),
            },
        };
        loader.current = Some((input_id, mapped.clone()));
        let pin = self.pin || loader.pin;
        if pin {
            lock(&self.pinned).entry(input_id).or_insert_with(|| mapped.clone());
        }

        let range = self.cut(input_id, &mapped.map, start..end, loader);
        if !range.is_empty() {
            let bytes = &mapped.map[range.clone()];
            let stable = if pin { Stable::of(bytes) } else { Stable::NONE };
            let offset = range.start as u64;
            let result = self.reading.visit_records(self.named(input_id), bytes, offset, stable, &mapped.map, visit);
            self.check(input_id, &mapped, range.end as u64)?;
            result?;
        }

        if loader.used.end == start {
            loader.used.end = end;
        } else {
            loader.used = start..end;
        }
        let is_release_due = self.release || end - loader.used.start >= RELEASE_STEP;
        if is_release_due && !pin {
            // Also release the huge page before the range. The search for the chunk's first record read the bytes just
            // before it, and that page fault may have mapped a whole huge page.
            let release_start = (loader.used.start as usize).saturating_sub(HUGE_PAGE);
            mapped.release(release_start..end as usize);
            loader.used = end..end;
        }
        Ok(end - start)
    }

    /// The bytes of the records that begin in a range of input `input_id`. `content` is the whole input.
    fn cut(
        &self,
        input_id: u32,
        content: &[u8],
        Range { start, end }: Range<u64>,
        loader: &mut Loader,
    ) -> Range<usize> {
        let start = start as usize;
        let end = end as usize;
        if self.exact { start..end } else { self.reading.cut(input_id, content, start, end, &mut loader.last) }
    }

    /// Reads chunks into memory, for remote inputs, which cannot be mapped.
    fn read_chunks(
        &self,
        input_id: u32,
        range: Range<u64>,
        loader: &mut Loader,
        visit: &mut Visit<'_>,
    ) -> Result<u64, Error> {
        let is_one_chunk = self.exact || self.reading.format == Format::Whole;
        let chunk = if is_one_chunk { usize::MAX } else { self.reading.chunk };
        for start in range.clone().step_by(chunk) {
            let end = range.end.min(start.saturating_add(chunk as u64));
            let (records, offset) = self.read_records(input_id, start..end, loader)?;
            if !records.is_empty() {
                // `visit_records` needs the input's first bytes for some formats. For those, the buffer was read from
                // offset 0.
                let input_len = self.inputs[input_id as usize].len as usize;
                let head = &loader.buffer[..loader.buffer.len().min(input_len)];
                let bytes = &loader.buffer[records];
                self.reading.visit_records(self.named(input_id), bytes, offset, Stable::NONE, head, visit)?;
            }
        }
        Ok(range.end - range.start)
    }

    /// Reads the records that begin in a range. Returns their range in `loader.buffer`, and their offset in the input.
    fn read_records(
        &self,
        input_id: u32,
        range: Range<u64>,
        loader: &mut Loader,
    ) -> Result<(Range<usize>, u64), Error> {
        if self.exact {
            let offset = range.start;
            let bytes = self.read_range(input_id, range, loader)?;
            return Ok((0..bytes.len(), offset));
        }

        let Input { len, source, .. } = &self.inputs[input_id as usize];
        let len = *len;
        let max_record = stream::LONGEST_RECORD as u64;
        let is_one_long_record = self.reading.format == Format::Whole && len > max_record;
        let mut margin = if self.reading.format.looks_back() { u64::MAX } else { MARGIN };

        loop {
            let is_long = margin > max_record || is_one_long_record;
            if is_long && *source != Source::File {
                return Err(self.read_error(input_id, range.start, stream::too_long(stream::LONGEST_RECORD)));
            }

            let from = range.start.saturating_sub(margin);
            let end = len.min(range.end.saturating_add(margin));
            let bytes = self.read_range(input_id, from..end, loader)?;
            let window = Window { bytes, from, len };
            if let Some(records) = window.cut(self.reading.format, range.clone()) {
                let offset = from + records.start as u64;
                return Ok((records, offset));
            }
            margin = margin.saturating_mul(4);
        }
    }

    /// Passes the records of a whole input that is in memory to `visit`. Returns their size in bytes.
    fn give_whole(&self, input_id: u32, bytes: &[u8], visit: &mut Visit<'_>) -> Result<u64, Error> {
        let len = bytes.len() as u64;
        match self.reading.access(&self.names[input_id as usize], bytes)? {
            Access::Stream => self.reading.load(self.named(input_id), bytes, visit),
            Access::Parquet => {
                let read = read_mapping(Arc::new(bytes.to_vec()));
                let file = self.reading.open_parquet(input_id, &self.names, read, len)?;
                self.reading.load_parquet(self.named(input_id), &file, 0..len, visit)
            }
            Access::Ranges if bytes.is_empty() => Ok(0),
            Access::Ranges => {
                self.reading.visit_records(self.named(input_id), bytes, 0, Stable::NONE, bytes, visit)?;
                Ok(len)
            }
        }
    }

    fn load_small(&self, input_id: u32, loader: &mut Loader, visit: &mut Visit<'_>) -> Result<u64, Error> {
        let len = self.inputs[input_id as usize].len;
        let bytes = self.read_range(input_id, 0..len, loader)?;
        self.give_whole(input_id, bytes, visit)
    }

    /// Reads a range of a file or of a remote input.
    pub(crate) fn read_range<'l>(
        &self,
        input_id: u32,
        range: Range<u64>,
        loader: &'l mut Loader,
    ) -> Result<&'l [u8], Error> {
        let len = (range.end - range.start) as usize;
        if loader.buffer.len() < len {
            loader.buffer.resize(len.next_power_of_two(), 0);
        }

        let mut filled = 0;
        let read = self.inputs[input_id as usize].open().map_err(|e| self.open_error(input_id, e))?;
        while filled < len {
            let offset = range.start + filled as u64;
            match read(&mut loader.buffer[filled..len], offset) {
                Ok(0) => return Err(self.shrank(input_id, offset)),
                Ok(n) => filled += n,
                Err(e) if e.kind() == std::io::ErrorKind::Interrupted => {}
                Err(e) => return Err(self.read_error(input_id, offset, e)),
            }
        }
        Ok(&loader.buffer[..len])
    }

    /// See [`sample`].
    pub(crate) fn sample(&self, extent: Extent) -> Result<Vec<Records>, Error> {
        let stretch = |(input_id, input): (usize, &Input)| InputRange {
            input: input_id as u32,
            start: 0,
            end: input.len,
            // The sample determines where parts begin. Tasks of a cluster know only the file extension here, so a local
            // job must also decide by the extension alone to get the same parts.
            stream: !input.source.is_rereadable() || ReadOptions::has_codec_extension(&self.names[input_id]),
        };

        let stretches: Vec<InputRange> = self.inputs.iter().enumerate().map(stretch).collect();
        sample(&stretches, &self.reading, extent, self)
    }

    fn open_error(&self, input_id: u32, source: std::io::Error) -> Error {
        Error::Open { name: self.names[input_id as usize].clone(), source }
    }

    pub(crate) fn read_error(&self, input_id: u32, offset: u64, source: std::io::Error) -> Error {
        Error::Read { name: self.names[input_id as usize].clone(), offset, source }
    }

    fn shrank(&self, input_id: u32, offset: u64) -> Error {
        Error::Shrank { name: self.names[input_id as usize].clone(), offset }
    }
}

impl Sampled for Sources {
    fn name(&self, input: u32) -> &str {
        &self.names[input as usize]
    }

    fn read_error(&self, input: u32, offset: u64, e: std::io::Error) -> Error {
        self.read_error(input, offset, e)
    }

    fn parallel_reads(&self) -> usize {
        let has_remote_input = self.inputs.iter().any(|input| matches!(input.source, Source::Remote(_)));
        if has_remote_input { REMOTE_SAMPLE_THREADS } else { 1 }
    }

    fn is_remote(&self, input_id: u32) -> bool {
        matches!(self.inputs[input_id as usize].source, Source::Remote(_))
    }

    fn open(&self, input_id: u32) -> Result<ReadSome<'_>, Error> {
        self.inputs[input_id as usize].peek().map_err(|e| self.open_error(input_id, e))
    }

    fn parquet(&self, input_id: u32) -> Result<Opened, Error> {
        let input = &self.inputs[input_id as usize];
        let read = input.read_exactly().map_err(|e| self.open_error(input_id, e))?;
        self.reading.open_parquet(input_id, &self.names, read, input.len)
    }

    fn stream(&self, input_id: u32) -> Result<Option<Box<dyn Read + '_>>, Error> {
        match self.inputs[input_id as usize].source {
            Source::File | Source::Memory(_) => Ok(Some(self.open_file(input_id)?)),
            Source::Remote(_) => {
                let read = Sampled::open(self, input_id)?;
                let raw = BufReader::with_capacity(STREAM_READ, Sequential::new(read));
                let decoded = self.reading.open(self.named(input_id), Box::new(raw))?;
                Ok(Some(decoded))
            }
            // A pipe cannot be read twice.
            Source::Stream | Source::Stdin => Ok(None),
        }
    }
}

/// How an input is read. Small files are never split, so they are examined only if their
/// extension names a codec.
fn access(reading: &ReadOptions, input: &Input, name: &str) -> Result<Access, Error> {
    let has_codec_extension = ReadOptions::has_codec_extension(name);
    let is_remote = matches!(input.source, Source::Remote(_));
    if !input.source.is_rereadable() {
        return Ok(Access::Stream);
    }
    if is_remote && reading.format.looks_back() {
        return Ok(Access::Stream);
    }

    let is_small = input.len < SMALL_FILE.min(reading.chunk as u64);
    if is_small && !has_codec_extension {
        return Ok(Access::Ranges);
    }

    match input.head() {
        Ok(head) => reading.access(name, &head),
        // Ignore the error here: it occurs again when the input is loaded.
        Err(_) if has_codec_extension => Ok(Access::Stream),
        Err(_) => Ok(Access::Ranges),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Options;

    #[test]
    fn large_split_is_loaded_in_steps_of_whole_records() {
        let line = [[b'x'; 999].as_slice(), b"\n"].concat();
        let content = line.repeat(RELEASE_STEP as usize / line.len() + 10);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), &content).unwrap();

        let len = content.len() as u64;
        let inputs = vec![Input::sized(file.path().into(), len, Source::File)];
        let sources = Sources::new(inputs, ReadOptions::new(Format::Lines, &Options::default())).unwrap();

        let mut line_counts = Vec::new();
        let mut visit = |loaded: &Loaded<'_>| {
            assert!(loaded.chunk.bytes().chunks(line.len()).all(|record| record == line));
            line_counts.push(loaded.chunk.bytes().len() / line.len());
            Ok(())
        };
        let split = Split { input: 0, start: 0, end: len };
        sources.load_split(split, &mut Loader::default(), &AtomicBool::new(false), &mut visit).unwrap();
        assert_eq!(line_counts, [RELEASE_STEP as usize / line.len() + 1, 9]);
    }
}
