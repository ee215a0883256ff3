//! Runs a whole job on this machine: from a list of files to a published output.

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use super::Target;
use super::memory_dataset::MemoryDataset;
use crate::app::Shuffle;
use crate::codec::Encoder;
use crate::error::Error;
use crate::input::Input;
use crate::input::decode::ReadOptions;
use crate::input::load::{Access, Sources};
use crate::options::Options;
use crate::output::commit::{BAD_RECORDS, Manifest, PartEntry, Pending, note_on_leftover, part_name};
use crate::output::in_order::InOrder;
use crate::output::part::Part;
use crate::output::side_files::{self, Content, MAX_FILES, SideFiles};
use crate::output::write_behind::WriteBehind;
use crate::pipeline::{AnyApp, Finished, MappingPolicy, Pipeline, Store, check, parts};
use crate::report::{Context, Plan, Report};
use crate::row::Rows;
use crate::scratch::{Folder, Scratch};
use crate::sort::compact;
use crate::sync::lock;

pub(crate) fn plan(app: &dyn AnyApp, inputs: &[Input], options: &Options, threads: usize) -> Result<Plan, Error> {
    check(app, options)?;
    let format = options.format.unwrap_or(app.format());
    let sources = Sources::new(inputs.to_vec(), ReadOptions::new(format, options))?;
    let parts = parts(app, options, sources.known_bytes());
    Ok(describe(&sources, sources.units(), parts, app.shuffle(), options, threads))
}

/// The plan of a job over these sources, with this many units of work and parts.
pub(crate) fn describe(
    sources: &Sources,
    units: u64,
    parts: u32,
    shuffle: Shuffle,
    options: &Options,
    threads: usize,
) -> Plan {
    let shuffle = match shuffle {
        Shuffle::Fold => "fold",
        Shuffle::Group => "group",
        Shuffle::Sort => "sort",
    };
    Plan {
        inputs: sources.inputs.len(),
        input_bytes: sources.known_bytes(),
        streams: sources.access.iter().filter(|access| **access == Access::Stream).count(),
        units,
        parts,
        format: sources.reading.format.to_string(),
        shuffle: shuffle.into(),
        memory: options.memory,
        threads,
        isa: format!("{:?}", options.isa).to_lowercase(),
    }
}

/// Rejects apps with extra files if the output is a stream: a stream can hold only the parts, and silently dropping the
/// other files would lose data.
fn refuse_extra_files(app: &dyn AnyApp, inputs: &[String]) -> Result<(), Error> {
    match app.extra_files(inputs).first() {
        None => Ok(()),
        Some((name, _)) => {
            Err(Error::Usage(format!("the app also writes a file {name}; name an output folder with -o DIR")))
        }
    }
}

pub(crate) fn run(
    app: &dyn AnyApp,
    rows: &Rows,
    name: &str,
    inputs: Vec<Input>,
    options: &Options,
    target: Target,
    context: &Context<'_>,
) -> Result<Report, Error> {
    check(app, options)?;
    let format = options.format.unwrap_or(app.format());
    let reading = ReadOptions::new(format, options).with_rows(rows).taking_batches(app.takes_batches());
    let mut sources = Sources::new(inputs, reading)?;
    let policy = MappingPolicy::new(app, sources.mapped_bytes(), options);
    sources.release = policy.release;
    sources.pin = policy.pin;
    if app.shuffle() == Shuffle::Fold && context.exec.threads() > 1 {
        sources.share_streams();
    }

    let parts = parts(app, options, sources.known_bytes());
    match target {
        Target::Writer(_) | Target::Memory(_) => refuse_extra_files(app, &sources.names)?,
        Target::Folder { .. } => check_limit(parts)?,
    }

    let scratch: Arc<dyn Scratch> = Arc::new(Folder::new(&options.scratch));
    // Buffered parts need no memory limit: parts finish out of order only if all data fits in memory.
    let output = Output::begin(target, options, &scratch, usize::MAX)?;
    let pipeline = Pipeline::new(app, options, context, &sources, parts, scratch).with_rows(rows);
    let finished = pipeline.run(&output)?;
    drop(pipeline);

    sources.release_pinned_on(context.exec);
    output.publish(name, app.extra_files(&sources.names), finished, context)
}

/// The output of a job while it is written.
pub(crate) struct Output<'o> {
    place: Place,
    options: &'o Options,
    /// Leave out parts without records.
    pub(crate) lazy: bool,
    /// Path of the output, if it may replace an existing one.
    replaced: Option<PathBuf>,
    /// Number of side files so far.
    side_files: AtomicUsize,
    /// The parts of an output that is split by key.
    keyed: Mutex<Vec<PartEntry>>,
    write_behind: Option<WriteBehind>,
}

enum Place {
    Folder(Pending),
    Stream(Arc<InOrder<Box<dyn Write + Send>>>),
    Memory(Arc<MemoryDataset>),
}

impl<'o> Output<'o> {
    /// Begins to write the output. If it is a stream, parts that must wait for earlier parts are buffered. Each is kept
    /// in memory up to `max_buffered` bytes, and moves to scratch beyond that.
    pub(crate) fn begin(
        target: Target,
        options: &'o Options,
        scratch: &Arc<dyn Scratch>,
        max_buffered: usize,
    ) -> Result<Self, Error> {
        let mut replaced = None;
        let place = match target {
            Target::Writer(writer) => Place::Stream(InOrder::new(writer, scratch.clone(), max_buffered)),
            Target::Memory(dataset) => Place::Memory(dataset),
            Target::Folder { path, overwrite } => {
                let pending = Pending::begin(&path, overwrite)?;
                if overwrite {
                    replaced = Some(path);
                }
                Place::Folder(pending)
            }
        };

        let write_behind = if options.write_behind { WriteBehind::start() } else { None };
        Ok(Self {
            place,
            options,
            lazy: false,
            replaced,
            side_files: AtomicUsize::new(0),
            keyed: Mutex::default(),
            write_behind,
        })
    }

    /// Publishes the output, with these files next to the parts.
    pub(crate) fn publish(
        self,
        app: &str,
        mut files: Vec<(String, Vec<u8>)>,
        finished: Finished,
        context: &Context<'_>,
    ) -> Result<Report, Error> {
        let Finished { mut report, bad } = finished;
        crate::stats::counters::check(report.counters.keys())?;
        let pending = match self.place {
            Place::Folder(pending) => pending,
            Place::Memory(_) => return Ok(report),
            Place::Stream(stream) => {
                stream.finish(|_| ()).map_err(Error::Stdout)?;
                return Ok(report);
            }
        };

        if !bad.is_empty() {
            files.push((BAD_RECORDS.into(), bad));
        }

        for (name, bytes) in files {
            pending.write(&name, |file| file.write_all(&bytes))?;
        }

        let name = |n| part_name(n, self.options.compress);
        let entries = report.parts.iter().enumerate().map(|(n, part)| PartEntry { name: name(n), summary: *part });
        let keyed = std::mem::take(&mut *lock(&self.keyed));
        let keeps_empty = !self.lazy && keyed.is_empty();
        let (mut parts, empty): (Vec<_>, Vec<_>) = entries.partition(|part| keeps_empty || part.summary.records > 0);
        for part in &empty {
            pending.remove(&part.name)?;
        }
        if !keyed.is_empty() {
            parts = keyed;
            compact::sort_by(&mut parts, |a, b| a.name.cmp(&b.name));
            report.parts = parts.iter().map(|part| part.summary).collect();
            report.output_records = report.parts.iter().map(|part| part.records).sum();
            report.output_bytes = report.parts.iter().map(|part| part.bytes).sum();
        }

        let manifest = Manifest::new(app, parts, report.counters.clone(), report.bad_records);
        let manifest = Manifest { mark: self.options.mark.clone(), ..manifest };
        pending.publish(&manifest, self.options.sync)?;
        if let Some(note) = self.replaced.and_then(|path| note_on_leftover(&path)) {
            context.observer.note(&note);
        }
        Ok(report)
    }
}

impl SideFiles for Output<'_> {
    fn add(&self, name: &str, content: &mut Content<'_>) -> Result<(), Error> {
        let Place::Folder(pending) = &self.place else {
            let message =
                format!("a task left the file {name} for the output, which is a stream; name a folder with -o DIR");
            return Err(Error::Usage(message));
        };
        let earlier_files = self.side_files.fetch_add(1, Ordering::Relaxed);
        if earlier_files >= MAX_FILES {
            return Err(side_files::too_many());
        }

        let written = pending.write(name, |file| content(file));
        let part = written.map_err(|e| match e {
            Error::Write { source, .. } if source.kind() == io::ErrorKind::AlreadyExists => {
                side_files::duplicate_name(name)
            }
            e => e,
        })?;

        if let Some(summary) = part {
            lock(&self.keyed).push(PartEntry { name: name.into(), summary });
        }
        Ok(())
    }
}

impl Store for Output<'_> {
    fn open(&self, part: usize) -> Result<Part<'_>, Error> {
        let pending = match &self.place {
            Place::Stream(stream) => return Ok(Part::to(stream.part(part))),
            Place::Memory(dataset) => return Ok(Part::to(dataset.part(part))),
            Place::Folder(pending) => pending,
        };
        let name = part_name(part, self.options.compress);
        let file = pending.create(&name)?;
        match self.options.compress {
            None => Ok(Part::in_file(file, self.write_behind.as_ref())),
            Some(kind) => {
                let encoder = Encoder::new(kind, file).map_err(Error::write("compress", name))?;
                Ok(Part::to(encoder))
            }
        }
    }

    fn error(&self, part: usize, e: io::Error) -> Error {
        let path = match &self.place {
            Place::Stream(_) => return Error::Stdout(e),
            Place::Memory(dataset) => dataset.folder.join(part_name(part, None)),
            Place::Folder(pending) => pending.target().join(part_name(part, self.options.compress)),
        };
        let write_error = Error::write("write", path);
        write_error(e)
    }

    fn in_order(&self) -> bool {
        matches!(self.place, Place::Stream(_))
    }
}

/// Number of file descriptors to reserve for files other than parts: inputs, spilled runs, and files that are already
/// open.
const OTHER_FILES: u64 = 64;

/// Checks that all parts can be open at once, before any work is done.
pub(crate) fn check_limit(parts: u32) -> Result<(), Error> {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    match limit {
        Some(limit) if u64::from(parts) + OTHER_FILES > limit => Err(Error::Usage(format!(
            "{parts} parts and {OTHER_FILES} other files exceed this process's limit of {limit} open files; raise \
             the limit (ulimit -n) or lower --reducers"
        ))),
        _ => Ok(()),
    }
}
