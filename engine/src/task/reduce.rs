//! A reduce task: merges the segments of a part, one from each map task, and writes the part. Segments are in memory,
//! mapped from scratch, or streamed from their source.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::segment_file::File;
use super::{TaskInfo, removing_on_failure};
use crate::app::Format;
use crate::codec::{Compression, Encoder};
use crate::error::Error;
use crate::input::load::{Loader, Visit};
use crate::input::source::InputSource;
use crate::knob;
use crate::mem::digest::{Digest, Digester, Digesting};
use crate::mem::prefetch::{LINE, prefetch};
use crate::options::Options;
use crate::output::PartSummary;
use crate::output::commit::{BAD_RECORDS, part_name};
use crate::output::in_order::{InOrder, WAITING};
use crate::output::part::Part;
use crate::output::side_files::{SideFile, SideFiles};
use crate::pipeline::{AnyApp, Finished, Pipeline, Store, check};
use crate::report::{Context, Report};
use crate::row::Rows;
use crate::scratch::{self, Mapping, Scratch, Slice};
use crate::spill::batch::Batcher;
use crate::spill::runs::Bytes;
use crate::spill::segment::merged::is_merged;
use crate::stats::heavy::HeavyKey;

/// Streamed segments and batches of small segments may together use `1 / IN_MEMORY` of the job's memory. Any excess
/// goes to scratch.
const IN_MEMORY: u64 = 4;
/// Size of the copy buffer in bytes.
const COPY_BUFFER: usize = 256 << 10;
/// Number of cache lines to prefetch from the end of the next segment.
const PREFETCHED: usize = 48;

/// The segment that one map task made for a part.
pub struct Segment {
    /// Name for errors: the map task, and the source that it was fetched from.
    pub name: String,
    /// Its bytes.
    pub bytes: SegmentBytes,
    /// The digest of its bytes, if known. Streamed bytes must match it.
    pub digest: Option<Digest>,
}

impl Segment {
    /// Length in bytes.
    #[expect(clippy::len_without_is_empty, reason = "a segment has a footer")]
    pub fn len(&self) -> u64 {
        match &self.bytes {
            SegmentBytes::Mapped(slice) => slice.bytes().len() as u64,
            SegmentBytes::Stream(_, len) => *len,
        }
    }
}

/// The location of a segment's bytes.
pub enum SegmentBytes {
    /// In memory or mapped from scratch.
    Mapped(Slice),
    /// A stream of this length in bytes.
    Stream(Box<dyn Read + Send>, u64),
}

/// The input of a reduce task.
pub struct ReduceTask<'t> {
    /// The task and its job.
    pub which: TaskInfo<'t>,
    /// The names of all inputs of the job, in order.
    pub inputs: &'t [String],
    /// Number of the part.
    pub part: u32,
    /// Its segments, in the order of the map tasks. The engine's own jobs also accept
    /// [merged segments](crate::spill::segment::merged) that are mapped, each in the place of its first map.
    pub segments: Vec<Segment>,
    /// Name of the scratch file to write.
    pub file: &'t str,
}

/// The result of a task that writes a part of the output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartOutput {
    /// Name of the part in the output.
    pub name: String,
    /// Number of records, and bytes before compression.
    pub summary: PartSummary,
    /// Size of the file in bytes.
    pub bytes: u64,
    /// Digest of the file.
    pub digest: Digest,
    /// Runs spilled to scratch.
    pub spilled_runs: u64,
    /// Bytes written to scratch because memory was short.
    pub spilled_bytes: u64,
    /// Bytes of input for a map task, bytes of segments for a reduce task.
    pub input_bytes: u64,
    /// The keys with the most values, most first. Only for a reduce task.
    pub heaviest: Vec<HeavyKey>,
    /// Counters of user code: signed values, cast to `u64`.
    pub counters: BTreeMap<String, u64>,
    /// Files that user code added to the job's output. A map task lists its bad records in a side file named
    /// [`BAD_RECORDS`].
    pub side_files: Vec<SideFile>,
}

pub(crate) fn reduce(
    app: &dyn AnyApp,
    rows: &Rows,
    task: ReduceTask<'_>,
    scratch: &Arc<dyn Scratch>,
    options: &Options,
    context: &Context<'_>,
) -> Result<PartOutput, Error> {
    check(app, options)?;
    let part = task.part;
    let file = task.file;
    write_part(part, file, scratch, options, |store| merge(app, rows, task, scratch, options, context, store))
}

/// Runs a task that writes part `number` of the output into a file.
pub(crate) fn write_part(
    number: u32,
    file: &str,
    scratch: &Arc<dyn Scratch>,
    options: &Options,
    run: impl FnOnce(&dyn Store) -> Result<Report, Error>,
) -> Result<PartOutput, Error> {
    removing_on_failure(&[file], scratch, || {
        let digesting = Digesting::new(scratch.create(file)?);
        let writer = InOrder::new(digesting, scratch.clone(), WAITING);
        let store = PartFile { writer, path: scratch.place(file), compress: options.compress };
        let report = run(&store)?;
        let digested = store.writer.finish(|file| (file.digester.finish(), file.digester.bytes()));
        let (digest, bytes) = digested.map_err(|e| store.error(0, e))?;
        Ok(PartOutput {
            name: part_name(number as usize, options.compress),
            summary: report.parts[0],
            bytes,
            digest,
            spilled_runs: report.spilled_runs,
            spilled_bytes: report.spilled_bytes,
            input_bytes: report.input_bytes,
            heaviest: report.heaviest,
            counters: crate::stats::counters::to_bits(report.counters),
            side_files: Vec::new(),
        })
    })
}

/// Writes an empty part, for a task that has no inputs or writes only side files.
///
/// # Errors
/// Fails if scratch cannot be written.
pub fn empty_part(
    destination: (u32, &str),
    scratch: &Arc<dyn Scratch>,
    options: &Options,
) -> Result<PartOutput, Error> {
    let (number, file) = destination;
    let report = Report { parts: vec![PartSummary::default()], ..Report::default() };
    write_part(number, file, scratch, options, |_| Ok(report))
}

/// Saves the bad records of a map-only task as a side file, and returns the task's report.
pub(crate) fn keep_bad_records(finished: Finished, files: &dyn SideFiles) -> Result<Report, Error> {
    let Finished { report, bad } = finished;
    if !bad.is_empty() {
        files.add(BAD_RECORDS, &mut |file| file.write_all(&bad).map(|()| None))?;
    }
    Ok(report)
}

/// Merges all segments by key, and reduces them into `store`.
pub(crate) fn merge(
    app: &dyn AnyApp,
    rows: &Rows,
    task: ReduceTask<'_>,
    scratch: &Arc<dyn Scratch>,
    options: &Options,
    context: &Context<'_>,
    store: &dyn Store,
) -> Result<Report, Error> {
    let names = Names { names: task.inputs, format: options.format.unwrap_or(app.format()) };
    let pipeline = Pipeline::new(app, options, context, &names, 1, scratch.clone()).with_rows(rows);
    let part = task.part;
    let input_bytes = task.segments.iter().map(Segment::len).sum();
    let room = knob!(options.memory / IN_MEMORY, 0, 4096);
    let mut runs = Batcher::new(&pipeline.shared.runs, task.segments.len(), room);
    let mut segments = task.segments.into_iter().peekable();

    while let Some(segment) = segments.next() {
        // Prefetch the end of the next segment: small segments are scattered in memory, and their footer is read first.
        if let Some(Segment { bytes: SegmentBytes::Mapped(next), .. }) = segments.peek() {
            for line in next.bytes().rchunks(LINE).take(PREFETCHED) {
                prefetch(line.as_ptr().addr());
            }
        }

        if context.stop.load(Relaxed) {
            return Err(Error::Interrupted);
        }

        let is_merged = matches!(&segment.bytes, SegmentBytes::Mapped(slice) if is_merged(slice.bytes()));
        let (bytes, len, name) = make_seekable(segment, &mut runs.room, &**scratch)?;
        if is_merged {
            runs.add_merged(bytes, len, name.into())?;
        } else {
            runs.add(bytes, len, name.into())?;
        }
    }

    runs.finish()?;
    drop(runs);
    let mut report = pipeline.run(store)?.report;
    for heavy in &mut report.heaviest {
        heavy.part = part;
    }
    Ok(Report { input_bytes, ..report })
}

/// Prepares a segment for reads at any offset. A stream is first copied to memory or to scratch.
fn make_seekable(segment: Segment, room: &mut u64, scratch: &dyn Scratch) -> Result<(Bytes, u64, String), Error> {
    let Segment { name, bytes, digest } = segment;
    let (mut reader, len) = match bytes {
        SegmentBytes::Mapped(slice) => {
            let len = slice.bytes().len() as u64;
            return Ok((Arc::new(slice), len, name));
        }
        SegmentBytes::Stream(reader, len) => (reader, len),
    };
    let failed = |offset, reason: String| Error::Read { name: name.clone(), offset, source: io::Error::other(reason) };
    let mut digester = Digester::default();
    let fetch = Fetch { reader: &mut *reader, name: &name, len };
    let (bytes, copied): (Bytes, u64) = if len <= *room {
        *room -= len;
        let mut bytes = Vec::new();
        let copied = fetch.copy(&mut bytes, &mut digester, scratch)?;
        (Arc::new(bytes), copied)
    } else {
        let mut file = scratch.temporary()?;
        let copied = fetch.copy(&mut *file, &mut digester, scratch)?;
        (Arc::new(file), copied)
    };

    if copied != len {
        return Err(failed(copied, format!("it ends after {copied} of {len} bytes; fetch it again")));
    }

    let found = digester.finish();
    if let Some(digest) = digest
        && digest != found
    {
        let reason = format!("its digest is {found}, not {digest}; fetch it again, or run its map task again");
        return Err(failed(0, reason));
    }
    Ok((bytes, len, name))
}

/// A segment that is being fetched.
struct Fetch<'f> {
    reader: &'f mut (dyn Read + Send),
    name: &'f str,
    len: u64,
}

impl Fetch<'_> {
    /// Copies `len` bytes, or fewer if the stream ends early. Returns the number of bytes copied.
    fn copy(self, writer: &mut dyn Write, digester: &mut Digester, scratch: &dyn Scratch) -> Result<u64, Error> {
        let buffer_len = self.len.min(COPY_BUFFER as u64) as usize;
        let mut buffer = vec![0; buffer_len];
        let mut copied = 0;
        while copied < self.len {
            let read_len = (self.len - copied).min(COPY_BUFFER as u64) as usize;
            match self.reader.read(&mut buffer[..read_len]) {
                Ok(0) => break,
                Ok(n) => {
                    writer
                        .write_all(&buffer[..n])
                        .map_err(scratch::Error::at("write a segment to", scratch.place("")))?;
                    digester.update(&buffer[..n]);
                    copied += n as u64;
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(source) => return Err(Error::Read { name: self.name.into(), offset: copied, source }),
            }
        }
        Ok(copied)
    }
}

/// The file of a part.
struct PartFile {
    writer: Arc<InOrder<File>>,
    path: PathBuf,
    compress: Option<Compression>,
}

impl Store for PartFile {
    fn open(&self, _: usize) -> Result<Part<'_>, Error> {
        let file = self.writer.part(0);
        match self.compress {
            None => Ok(Part::to(file)),
            Some(kind) => {
                let encoder = Encoder::new(kind, file).map_err(|e| self.error(0, e))?;
                Ok(Part::to(encoder))
            }
        }
    }

    fn error(&self, _: usize, e: io::Error) -> Error {
        let write_error = scratch::Error::at("write", &self.path);
        write_error(e).into()
    }
}

/// An input source that has no data and only supplies the names of the inputs, because a reduce task maps nothing.
struct Names<'n> {
    names: &'n [String],
    format: Format,
}

impl InputSource for Names<'_> {
    fn names(&self) -> &[String] {
        self.names
    }
    fn format(&self) -> Format {
        self.format
    }
    fn units(&self) -> u64 {
        0
    }
    fn known_bytes(&self) -> u64 {
        0
    }
    fn load(&self, _: u64, _: &mut Loader, _: &std::sync::atomic::AtomicBool, _: &mut Visit<'_>) -> Result<u64, Error> {
        Ok(0)
    }
}
