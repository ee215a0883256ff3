//! `debug-task`: runs one task of a cluster's job again on this machine, with the same input.
//!
//! The inputs are split into the same tasks as on the cluster, because the split depends only on the inputs, the flags
//! and the number of tasks. Only the ranges that the task reads are fetched. A reduce task needs the output of all map
//! tasks, which the cluster deletes when the job ends, so all map tasks are first rerun locally.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};

use clap::{Arg, ArgMatches, Command, value_parser};
use gristmill_cluster::control::limits::FILE_BYTES;
use gristmill_cluster::node;
use gristmill_cluster::node::task_size::Division;
use gristmill_cluster::store::Selection;
use gristmill_engine::app::Format;
use gristmill_engine::codec::{Compression, Decoder, HEAD};
use gristmill_engine::error::Error;
use gristmill_engine::exec::Threads;
use gristmill_engine::file_system::private;
use gristmill_engine::job::{Context, Job, Observer, Options};
use gristmill_engine::registry::{Entry, Files};
use gristmill_engine::scratch::{Folder, Mapping, Scratch, Slice, TempFolder, map_file};
use gristmill_engine::task::plan::TASK_BYTES;
use gristmill_engine::task::{
    MapTask, Object, Objects, PartOutput, Range, ReduceTask, Segment, SegmentBytes, TaskInfo, TaskPlan,
};
use gristmill_proto::v1 as api;
use gristmill_proto::v1::apps_client::AppsClient;
use gristmill_proto::v1::data_client::DataClient;
use sha2::{Digest as _, Sha256};

use super::data;
use crate::cli::client::{Client, answered_within, block_on, channel, finish};
use crate::cli::output::progress::announce_if_slow;
use crate::cli::output::{Failure, say, stdout};
use crate::client::Download;
use gristmill_engine::mem::limit;
use gristmill_engine::sizes::{self, Size};

/// Timeout for a download to start.
const FETCH_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);
/// Bytes initially fetched beyond a task's range, to cover the rest of its last record. If the record is longer, more
/// are fetched.
const READ_AHEAD: u64 = 1 << 20;
/// Maximum input size of a job whose tasks are split by line count (`NLineInputFormat`), as on a cluster. The whole
/// input is read into memory.
const MAX_LINE_SPLIT_INPUT_BYTES: u64 = 256 << 20;

pub(super) fn command(program: &str) -> Command {
    let id =
        Arg::new("job").value_name("JOB").required(true).help(format!("Id of the job, as listed by {program} jobs"));
    let stage = Arg::new("stage").value_name("STAGE").required(true).value_parser(["map", "reduce"]);
    let number = Arg::new("number").value_name("N").required(true).value_parser(value_parser!(u32));
    let keep = Arg::new("keep").long("keep").value_name("DIR").value_parser(value_parser!(PathBuf));
    Command::new("debug-task")
        .about("Run one task of a job again on this machine, with the same input")
        .long_about(
            "Run one task of a job again on this machine, with the same input\n\n\
             The task runs in the same sandbox and with the same interface as on a cluster. Its output is printed, \
             or, if it fails, its last messages and a command that runs it again without a cluster. The job may have \
             ended; its inputs must be unchanged.",
        )
        .arg(id)
        .arg(stage.help("Stage of the task: map or reduce"))
        .arg(number.help("Number of the task, as in the job's error and in job report"))
        .arg(keep.help("Folder in which to keep the task's files; by default a temporary folder"))
        .after_help(format!("Example:\n  {program} debug-task 5b1c0a94e37d2f68-12 map 3"))
}

/// Local copies of inputs, as sparse files that contain only the ranges that the tasks read.
struct Fetched(BTreeMap<u32, PathBuf>);

impl Objects for Fetched {
    fn map(&self, number: u32) -> io::Result<Arc<dyn Mapping>> {
        map_file(self.0.get(&number).ok_or(io::ErrorKind::NotFound)?)
    }
}

/// Prints the log lines of the task.
struct PrintingObserver<'t> {
    program: &'t str,
    last_line: Mutex<Option<String>>,
}

impl Observer for PrintingObserver<'_> {
    fn note(&self, message: &str) {
        say(&format!("{}: {message}", self.program));
    }
    fn log(&self, task: &str, line: &str) {
        say(&format!("{}: {task}: {line}", self.program));
        *self.last_line.lock().unwrap_or_else(PoisonError::into_inner) = Some(line.into());
    }
}

/// A cluster's job, set up to be rerun on this machine.
struct LocalRerun<'a> {
    program: &'a str,
    channel: Client,
    /// Folder for fetched inputs and for the tasks' files.
    folder: &'a Path,
    id: String,
    job: Box<dyn Job>,
    /// Whether the job contains user code, whose output can be printed.
    brings_code: bool,
    options: Options,
    listing: Vec<Object>,
    plan: TaskPlan,
}

pub(super) fn run(program: &str, entries: &[Entry], matches: &ArgMatches) -> Result<(), Failure> {
    let text = |name| matches.get_one::<String>(name).cloned().unwrap_or_default();
    let id = text("job");
    let stage = text("stage");
    let number = matches.get_one::<u32>("number").copied().unwrap_or(0);
    let channel = channel(matches)?;
    let status = finish(channel.status(&id))?;
    if !status.withheld.is_empty() {
        return Err(Failure::Cluster(status.withheld));
    }

    let temporary = match matches.get_one::<PathBuf>("keep") {
        Some(_) => None,
        None => {
            let folder = TempFolder::new(&std::env::temp_dir(), "debug");
            Some(folder.map_err(|e| Failure::System("create a temporary folder", e))?)
        }
    };

    let kept = matches.get_one::<PathBuf>("keep").map(PathBuf::as_path);
    let kept = kept.or(temporary.as_ref().map(|folder| folder.path()));
    let folder = kept.unwrap_or(Path::new("."));
    let folder = std::path::absolute(folder).map_err(|e| Failure::System("find the current folder", e))?;
    let mut rerun = announce_if_slow("downloading the job's app and dividing its inputs", || {
        LocalRerun::new(program, entries, channel, &folder, &status)
    })?;
    if temporary.is_some() {
        // If the task fails, a script that reruns it is saved in the scratch folder. That script must outlive the
        // temporary folder.
        rerun.options.scratch = std::env::temp_dir();
    }

    let total = if stage == "map" { rerun.plan.tasks.len() as u32 } else { rerun.plan.parts };
    if number >= total {
        let tasks = sizes::counted(total.into(), &format!("{stage} task"));
        return Err(Failure::Usage(format!("the job has no {stage} task {number}; it has {tasks}, numbered from 0")));
    }

    match stage.as_str() {
        "map" => rerun.map(number),
        _ => rerun.reduce(number),
    }
}

fn file_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |source| Failure::File { action, path: path.into(), source }
}

impl<'a> LocalRerun<'a> {
    fn new(
        program: &'a str,
        entries: &[Entry],
        channel: Client,
        folder: &'a Path,
        status: &api::JobStatus,
    ) -> Result<Self, Failure> {
        let spec = status.spec.clone().unwrap_or_default();
        let app = spec.app.clone().unwrap_or_default();
        let entry = entries.iter().find(|entry| entry.name() == app.name).ok_or_else(|| {
            Failure::Usage(format!("this program has no app '{}'; use the program that the cluster runs", app.name))
        })?;
        if spec.phase() != api::Phase::Unspecified {
            return Err(Failure::Usage("debug-task does not support jobs with --phase".into()));
        }

        let copies = app_files(&channel, &app, folder)?;
        let matches = entry.command().no_binary_name(true).try_get_matches_from(&app.arguments)?;
        let job = entry.job(&matches, Files::Copies(&copies))?;
        let options = node::options_of(&spec, limit::half()).map_err(Failure::Usage)?;
        let options = Options { scratch: folder.into(), ..options };

        let mut listing = listing(&channel, &spec)?;
        let task_bytes = if spec.map_task_bytes == 0 { TASK_BYTES } else { spec.map_task_bytes };
        for object in listing.iter_mut().filter(|object| object.len > task_bytes) {
            let head = first_bytes(&channel, &object.name, HEAD as u64)?;
            object.detect_stream(&head, &options);
        }

        let tasks = job.require_tasks()?;
        let mut plan = tasks.divide(&listing, &options, task_bytes)?;
        if let Some(lines) = tasks.lines_per_task() {
            plan.divide_by_lines(&contents(&channel, &listing)?, lines, &options)?;
        }

        let maps = total_tasks(status.maps.as_ref());
        let parts = total_tasks(status.reduces.as_ref());
        if spec.map_task_bytes == 0 {
            plan = Division { job: tasks, objects: &listing, options: &options }.with_tasks(plan, maps.into())?;
        }

        // If the number of tasks differs, the cluster may have packed small files into shared tasks, so do the same.
        // The cluster packs files only if the master and the workers run the same build.
        if plan.tasks.len() as u32 != maps {
            plan.share_tasks(task_bytes);
        }

        // Check that the plan matches the cluster's. Skip this if `maps` is 0: the job failed before it was divided
        // into tasks.
        let has_same_tasks = plan.tasks.len() as u32 == maps && plan.parts == parts;
        let is_same_plan = has_same_tasks && plan.bytes == status.input_bytes;
        if maps > 0 && !is_same_plan {
            let before = Size(status.input_bytes);
            let now = Size(plan.bytes);
            let maps = sizes::counted(maps.into(), "map task");
            let tasks = plan.tasks.len();
            let problem =
                format!("the inputs have changed: they had {before} for {maps}, and now have {now} for {tasks}");
            return Err(Failure::Job(format!("{problem}; restore them, or submit the job again").into()));
        }

        let id = status.id.clone();
        let brings_code = entry.brings_code();
        Ok(Self { program, channel, folder, id, job, brings_code, options, listing, plan })
    }

    fn task_info(&self, number: u32) -> TaskInfo<'_> {
        let maps = self.plan.tasks.len() as u32;
        TaskInfo { job: &self.id, number, attempt: 0, maps, reduces: self.plan.parts, keep: true }
    }

    fn log(&self, message: &str) {
        say(&format!("{}: {message}", self.program));
    }

    /// Runs `call` with a thread pool and a printing observer. `task` is the task's name, such as "map 3".
    fn with_context<T>(&self, task: &str, call: impl FnOnce(&Context<'_>) -> Result<T, Error>) -> Result<T, Failure> {
        let exec = Threads::new(1).map_err(|e| Failure::System("start threads", e))?;
        let observer = PrintingObserver { program: self.program, last_line: Mutex::default() };
        let context = Context { exec: &exec, observer: &observer, stop: &AtomicBool::new(false) };
        let mut result = announce_if_slow(&format!("running {task}"), || call(&context));
        let last_line = observer.last_line.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Err(Error::Code(code)) = &mut result
            && code.words.last() == last_line.as_ref()
        {
            // The observer has already printed these lines. Keep only the last one, for the error message.
            code.words = last_line.into_iter().collect();
        }
        Ok(result?)
    }

    fn fetch(&self, ranges: &[Range]) -> Result<Fetched, Failure> {
        announce_if_slow("downloading the input", || self.download(ranges))
    }

    fn download(&self, ranges: &[Range]) -> Result<Fetched, Failure> {
        let mut needed: BTreeMap<u32, Vec<(u64, u64)>> = BTreeMap::new();
        for range in ranges {
            let object = &self.listing[range.object as usize];
            let is_splittable = object.stream == Some(false);
            let (start, end) = match self.plan.format {
                // The object is not known to be splittable, so the task may read all of it.
                _ if !is_splittable => (0, object.len),
                // In these formats, record boundaries can depend on all the text before the range.
                Format::Delimited(_) | Format::Csv(_) | Format::Marked(_) => (0, object.len),
                Format::Fixed(size) => (range.start, range.end.next_multiple_of(size as u64)),
                // Include the byte before the range, which shows whether a record begins exactly at its start.
                _ => (range.start.saturating_sub(1), range.end),
            };

            let stretches = needed.entry(range.object).or_default();
            stretches.push((0, object.len.min(HEAD as u64)));
            stretches.push((start, end.min(object.len)));
        }

        let mut files = BTreeMap::new();
        for (number, stretches) in needed {
            let object = &self.listing[number as usize];
            let path = self.folder.join(format!("input-{number:05}"));
            let file = private::create_file(&path).map_err(file_error("create", &path))?;
            file.set_len(object.len).map_err(file_error("extend", &path))?;
            for (start, end) in joined(stretches) {
                self.copy(object, start, end, &file, &path)?;
            }
            files.insert(number, path);
        }
        Ok(Fetched(files))
    }

    /// Copies bytes `start..end` of an object, plus the rest of the last record, to the same offset in `file`.
    fn copy(&self, object: &Object, start: u64, end: u64, file: &File, path: &Path) -> Result<(), Failure> {
        let separator = self.plan.format.separator();
        let mut offset = start;
        let mut fetch_end = end.saturating_add(READ_AHEAD).min(object.len);
        loop {
            let request = api::GetDataRequest { name: object.name.clone(), offset, length: fetch_end - offset };
            let mut client = DataClient::new(self.channel.clone());
            let mut has_last_record = separator.is_none();
            block_on(async {
                let pieces = Download(answered_within(FETCH_TIMEOUT, client.get(request)).await?);
                let write_piece = &mut |piece: &[u8]| {
                    file.write_all_at(piece, offset).map_err(file_error("write", path))?;
                    // The last record ends at the first separator at or after the last byte of the range.
                    let to_last_byte = (end - 1).saturating_sub(offset);
                    let search_start = to_last_byte.min(piece.len() as u64) as usize;
                    if let Some(separator) = separator
                        && piece[search_start..].contains(&separator)
                    {
                        has_last_record = true;
                    }
                    offset += piece.len() as u64;
                    Ok(())
                };
                data::for_each_piece(pieces, write_piece).await
            })?;

            if offset != fetch_end {
                return Err(Failure::Cluster(format!("{} became shorter during the download; try again", object.name)));
            }
            if has_last_record || fetch_end == object.len {
                return Ok(());
            }

            // Double the number of bytes fetched beyond the range.
            fetch_end = fetch_end.saturating_add(fetch_end - end).min(object.len);
        }
    }

    /// The ranges of all map tasks.
    fn all_ranges(&self) -> Vec<Range> {
        self.plan.tasks.iter().flatten().copied().collect()
    }

    fn scratch(&self) -> Arc<dyn Scratch> {
        Arc::new(Folder::new(self.folder))
    }

    fn map_task<'t>(&'t self, number: u32, file: &'t str, splitters: &'t [Vec<u8>]) -> MapTask<'t> {
        let inputs = &self.listing[..];
        let ranges = &self.plan.tasks[number as usize][..];
        MapTask { which: self.task_info(number), inputs, ranges, parts: self.plan.parts, splitters, file }
    }

    /// Runs one map task. If the job contains user code, prints the task's output.
    fn map(&self, number: u32) -> Result<(), Failure> {
        let name = format!("map {number}");
        let ranges = &self.plan.tasks[number as usize];
        for range in ranges {
            let Range { object, start, end } = range;
            self.log(&format!("{name} reads {} from byte {start} to {end}", self.listing[*object as usize].name));
        }

        // A job with a survey samples all inputs, so it needs all of them.
        let inputs = if self.plan.survey { self.fetch(&self.all_ranges())? } else { self.fetch(ranges)? };
        let mut task = self.map_task(number, "part", &[]);
        if !self.brings_code {
            let splitters = self.boundaries(&inputs)?;
            let task = MapTask { splitters: &splitters, ..task };
            let scratch = self.scratch();
            let output = self.with_context(&name, |context| {
                self.job.require_tasks()?.map_task(task, &inputs, &scratch, &self.options, context)
            })?;
            self.log(&format!("{name} succeeds here: {}", sizes::counted(output.emitted, "pair")));
            return Ok(());
        }

        // Run it as a task of a map-only job, so that its output is readable text instead of segments.
        task.parts = 0;
        task.which.reduces = 0;
        let scratch = self.scratch();
        let output = self.with_context(&name, |context| {
            self.job.require_tasks()?.part_task(task, &inputs, &scratch, &self.options, context)
        })?;
        self.print(&name, &output)
    }

    /// The keys that separate the parts of a sort job. Empty for other jobs. For a sort job, `inputs` must contain all
    /// inputs.
    fn boundaries(&self, inputs: &Fetched) -> Result<Vec<Vec<u8>>, Failure> {
        if !self.plan.survey {
            return Ok(Vec::new());
        }
        Ok(self.job.require_tasks()?.survey(&self.listing, self.plan.parts, inputs, &self.options)?)
    }

    /// Runs all map tasks, then one reduce task.
    fn reduce(&self, part: u32) -> Result<(), Failure> {
        let tasks = self.plan.tasks.len();
        let bytes = Size(self.plan.bytes);
        self.log(&format!(
            "reduce {part} needs the output of all map tasks: running {} first, with {bytes} of input",
            sizes::counted(tasks as u64, "map task")
        ));
        let inputs = self.fetch(&self.all_ranges())?;
        let splitters = self.boundaries(&inputs)?;
        let scratch = self.scratch();
        let names = self.listing.iter().map(|object| object.name.clone()).collect::<Vec<_>>();
        let mut segments = Vec::new();

        for number in 0..tasks as u32 {
            let name = format!("map {number}");
            let file = format!("map-{number:05}");
            let task = self.map_task(number, &file, &splitters);
            let output = self.with_context(&name, |context| {
                self.job.require_tasks()?.map_task(task, &inputs, &scratch, &self.options, context)
            })?;
            let slot = &output.segments[part as usize];
            let mapping = scratch.map(&file).map_err(Error::from)?;
            let bytes = Slice::new(mapping, slot.offset, slot.len)
                .ok_or_else(|| Failure::Bug(format!("the segments of map {number} are incomplete")))?;
            segments.push(Segment { name, bytes: SegmentBytes::Mapped(bytes), digest: None });
        }

        let task = ReduceTask { which: self.task_info(part), inputs: &names, part, segments, file: "part" };
        let name = format!("reduce {part}");
        let output = self.with_context(&name, |context| {
            self.job.require_tasks()?.reduce_task(task, &scratch, &self.options, context)
        })?;
        self.print(&name, &output)
    }

    /// Prints the task's part, or its parts if the output is split by key. Lists any other files that the task wrote.
    fn print(&self, task: &str, output: &PartOutput) -> Result<(), Failure> {
        self.print_part("part", &output.name)?;
        let mut records = output.summary.records;
        for side in &output.side_files {
            match side.part {
                Some(part) => {
                    self.print_part(&side.file, &side.name)?;
                    records += part.records;
                }
                None => self.log(&format!("{task} leaves the file {} for the output, {}", side.name, Size(side.bytes))),
            }
        }

        let counters: String =
            output.counters.iter().map(|(name, n)| format!(", {name} {}", n.cast_signed())).collect();
        self.log(&format!("{task} succeeds here: {}{counters}", sizes::counted(records, "record")));
        Ok(())
    }

    /// Prints a scratch file. Its codec is derived from `name`, the file's name in the output.
    fn print_part(&self, file: &str, name: &str) -> Result<(), Failure> {
        let path = self.folder.join(file);
        let file = File::open(&path).map_err(file_error("read", &path))?;
        let mut reader: Box<dyn io::Read> = match Compression::of(Path::new(name)) {
            None => Box::new(BufReader::new(file)),
            Some(kind) => {
                let decoder = Decoder::new(kind, Box::new(file), "the part".into());
                Box::new(decoder.map_err(file_error("read", &path))?)
            }
        };

        let mut out = stdout::open()?;
        io::copy(&mut reader, &mut out).map_err(Error::Stdout)?;
        out.flush().map_err(Error::Stdout)?;
        Ok(())
    }
}

fn total_tasks(counts: Option<&api::TaskCounts>) -> u32 {
    counts.map_or(0, |counts| counts.total)
}

/// Sorts byte ranges and merges those that overlap or touch.
fn joined(mut ranges: Vec<(u64, u64)>) -> Vec<(u64, u64)> {
    ranges.sort_unstable();
    let mut joined: Vec<(u64, u64)> = Vec::new();
    for (start, end) in ranges.into_iter().filter(|(start, end)| start < end) {
        match joined.last_mut() {
            Some((_, last_end)) if start <= *last_end => *last_end = end.max(*last_end),
            _ => joined.push((start, end)),
        }
    }
    joined
}

/// The names and contents of all inputs of a job that is divided by lines.
fn contents(channel: &Client, listing: &[Object]) -> Result<Vec<(String, Vec<u8>)>, Failure> {
    if listing.iter().map(|object| object.len).sum::<u64>() > MAX_LINE_SPLIT_INPUT_BYTES {
        let limit = Size(MAX_LINE_SPLIT_INPUT_BYTES);
        return Err(Failure::Usage(format!(
            "the job has no tasks: its input exceeds {limit}, the limit of NLineInputFormat"
        )));
    }

    let mut contents = Vec::new();
    for object in listing {
        let content = if object.len == 0 { Vec::new() } else { first_bytes(channel, &object.name, object.len)? };
        contents.push((object.name.clone(), content));
    }
    Ok(contents)
}

/// The first `length` bytes of an object.
fn first_bytes(channel: &Client, name: &str, length: u64) -> Result<Vec<u8>, Failure> {
    let request = api::GetDataRequest { name: name.into(), offset: 0, length };
    let mut client = DataClient::new(channel.clone());
    let pieces = block_on(answered_within(FETCH_TIMEOUT, client.get(request)))?;
    finish(Download(pieces).bytes(length))
}

/// Lists a job's inputs in the same way as a master does.
fn listing(channel: &Client, spec: &api::JobSpec) -> Result<Vec<Object>, Failure> {
    let mut objects = Vec::new();
    for input in &spec.inputs {
        let selection = Selection(input);
        let files = data::list(channel, selection.listed_name())?;
        let listed = files.into_iter().map(|file| Object::new(file.name, file.bytes)).collect();
        objects.extend(selection.select(listed));
    }

    if objects.is_empty() {
        return Err(Failure::Cluster(format!("the inputs no longer exist: {}", spec.inputs.join(" "))));
    }

    objects.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(objects)
}

/// Downloads the files that were uploaded with an app. Returns their local paths by name.
fn app_files(channel: &Client, app: &api::App, folder: &Path) -> Result<BTreeMap<String, PathBuf>, Failure> {
    let mut copies = BTreeMap::new();
    let mut downloaded = BTreeSet::new();
    let app_folder = folder.join("app");
    private::create_folder(&app_folder).map_err(file_error("create", &app_folder))?;

    for file in &app.files {
        let path = app_folder.join(hex::encode(&file.digest));
        let is_new = downloaded.insert(path.clone());
        if is_new {
            let request = api::GetFileRequest { digest: file.digest.clone() };
            let mut client = AppsClient::new(channel.clone());
            let pieces = block_on(answered_within(FETCH_TIMEOUT, client.get_file(request)))?;
            let bytes = finish(Download(pieces).bytes(FILE_BYTES))?;
            if Sha256::digest(&bytes)[..] != file.digest[..] {
                return Err(Failure::Cluster(format!(
                    "{} of the job's app is damaged (wrong SHA-256); try again",
                    file.path
                )));
            }
            fs::write(&path, bytes).map_err(file_error("write", &path))?;
        }
        copies.insert(file.path.clone(), path);
    }
    Ok(copies)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_ranges_are_merged() {
        assert_eq!(joined(vec![(5, 9), (0, 3), (2, 4), (4, 5), (20, 20)]), [(0, 9)]);
        assert_eq!(joined(vec![(10, 12), (0, 3)]), [(0, 3), (10, 12)]);
    }
}
