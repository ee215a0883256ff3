//! Jobs whose map, combine and reduce are user code outside of the engine: scripts that run as processes, or functions
//! in other languages.
//!
//! The engine sees such code as a [`Runner`], which starts a [`Session`] for each attempt at a task. A session consumes
//! input bytes and produces output bytes, interleaved in any way. The job's [`Shape`] says whether these are lines or
//! packed records. [`RunnerJob`] is the [`Job`](crate::job::Job) over a runner. Its steps, in order:
//!
//! 1. `mapped` is the pipeline's source. Each task reads a range of one input, or several small inputs (`division`,
//!    `splits`). Its records go through a mapper, are sorted, and go through a combiner. Only the output of successful
//!    attempts is passed on. `slices` shares a compressed file among several mappers. With `open_files`, a mapper
//!    requests only the byte ranges that it needs.
//! 2. `text`: lines are divided into keys and values, shuffled like those of any job, and joined to lines again. `keys`
//!    partitions and orders the keys, and `ties` orders lines with equal keys. Packed records (`packed`) have a key and
//!    a value already.
//! 3. `code` is the pipeline's sink: each part's pairs go through a reducer and into the output. `by_key` can split
//!    that output into a folder for each key.
//!
//! All steps run user code through `attempt`, which retries failures and reports what failed and where. Only the
//! counters of a task's successful attempt are added. [`Sharing`] lets idle threads help with slow attempts, and
//! `checkpoint` keeps finished tasks for a later run. The [`Runner`] takes care of processes, time limits, sandboxes
//! and standard error. `concat` is a runner that only copies. `normalise_flags` rewrites Hadoop's flags for the command
//! line.

mod attempt;
mod by_key;
mod checkpoint;
mod code;
mod concat;
mod division;
mod exchange;
pub mod frames;
mod job;
mod keys;
mod mapped;
pub mod normalise_flags;
mod open_files;
pub mod packed;
mod processed;
mod quicksort;
pub(crate) mod shares;
mod slices;
mod splits;
mod text;
mod ties;
mod traced;

use std::fmt;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use attempt::AttemptError;
pub use checkpoint::Checkpoint;
pub use division::{Division, Layout};
pub use job::{Reduces, RunnerJob};
pub use keys::{Comparator, KeySpec, Partition};
pub use open_files::RangeRequest;
pub use text::{Fields, MapperInput, PairFields, PairSeparator, Shape, Text, Written};

use crate::app::{Delimiter, Format};
use crate::error::{Error, Message};
use crate::job::sharing::Sharing;
use crate::mem::digest::Digest;
use crate::pipeline::even_share;
use crate::report::{Context, Observer};
use crate::row::Batch;
use crate::scratch::Scratch;
use crate::stats::heavy::Heaviest;
pub use crate::stats::{BadRecord, Counters};
use crate::steps::Steps;

/// A step of a job that user code can implement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Stage {
    /// Turns input into pairs.
    Map,
    /// Turns the pairs of one map task into fewer pairs.
    Combine,
    /// Turns all pairs of a part into output.
    Reduce,
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Map => "map",
            Self::Combine => "combine",
            Self::Reduce => "reduce",
        })
    }
}

/// The byte range of an input that a map task reads.
#[derive(Clone, Copy, Debug)]
pub struct SplitOf<'a> {
    /// The input's name.
    pub name: &'a str,
    /// Offset of its first byte. For a slice of a compressed file, the offset of the slice in the decompressed text.
    pub start: u64,
    /// Its length in bytes; 0 if the input's size is unknown.
    pub len: u64,
}

/// One attempt at one stage of one task, with the details of its job that the code may need.
#[derive(Clone, Copy)]
pub struct Attempt<'a> {
    /// The job's name on a cluster; empty on one machine.
    pub job: &'a str,
    /// The stage to run.
    pub stage: Stage,
    /// Number of the map task, or of the part for a reducer.
    pub task: u32,
    /// Number of earlier attempts on this machine.
    pub number: u32,
    /// Number of this attempt among all attempts at the task, on any machine.
    pub id: u32,
    /// The mapped range of the input; `None` for a reducer.
    pub split: Option<SplitOf<'a>>,
    /// Format of the input's records. Mappers of text read lines, or whole files unchanged. Other mappers read lines
    /// and datasets unchanged, and records of any other format prefixed with their length (32 bits, little-endian).
    /// For CSV, see also [`Runner::parses`].
    pub format: Format,
    /// Number of map tasks in the job.
    pub maps: u32,
    /// Number of parts in the job; 0 if it has no reduce stage.
    pub reduces: u32,
    /// Number of bad records that the job may skip. A mapper may stop early once it has found more than this.
    pub skip_bad_records: u64,
    /// Receives the code's messages.
    pub observer: &'a dyn Observer,
}

impl Attempt<'_> {
    /// The key under which an observer keeps this attempt's counts. It includes the offset in the input, because all
    /// slices of a compressed file have the same task number.
    pub fn progress_name(&self) -> String {
        match self.split {
            Some(SplitOf { start, .. }) if start > 0 => format!("{self} from byte {start}"),
            _ => self.to_string(),
        }
    }
}

impl fmt::Display for Attempt<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} task {}", self.stage, self.task)
    }
}

/// Why an attempt failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failed {
    /// Description of the failure, as in "it exited with code 1".
    pub what: Message,
    /// The last lines that the code wrote to standard error.
    pub words: Vec<String>,
}

/// Runs user code.
pub trait Runner: Send + Sync {
    /// Called before the first attempt of a job. It is called again only if the previous call failed. It may create
    /// `folder` and put files there. Up to one attempt per thread of `context` will run at once.
    ///
    /// # Errors
    /// Fails if the code is missing or cannot be prepared.
    fn prepare(&self, folder: &Path, context: &Context<'_>) -> Result<(), Error>;

    /// See [`Job::steps`](crate::job::Job::steps). It may use `folder` as [`Runner::prepare`] does.
    ///
    /// # Errors
    /// Fails if the code cannot be loaded, or its steps have a mistake.
    fn steps(&self, folder: &Path, context: &Context<'_>) -> Result<Option<Steps>, Error> {
        let _ = (folder, context);
        Ok(None)
    }

    /// See [`Job::own_input`](crate::job::Job::own_input). It may use `folder` as [`Runner::prepare`] does.
    ///
    /// # Errors
    /// Fails if the code cannot be loaded.
    fn own_input(&self, input: &Path, folder: &Path, context: &Context<'_>) -> Result<Option<PathBuf>, Error> {
        let _ = (input, folder, context);
        Ok(None)
    }

    /// Whether there is code for a stage.
    fn has(&self, stage: Stage) -> bool;

    /// Maximum number of attempts per task; at least one.
    fn attempts(&self, stage: Stage) -> u32;

    /// See [`Job::needs_submitter`](crate::job::Job::needs_submitter).
    fn needs_submitter(&self) -> bool {
        false
    }

    /// Called after an attempt has failed. If the runner has switched to a way of running tasks that avoids this
    /// failure, returns a description of it. The task then restarts, and the failure does not use up an attempt.
    fn precaution(&self, attempt: &Attempt<'_>) -> Option<&'static str> {
        let _ = attempt;
        None
    }

    /// Bytes of input per map task on one machine, for `total` bytes in total and this many threads. A task should be
    /// large compared to its fixed cost, and small enough to be cheap to retry.
    fn split_bytes(&self, total: u64, threads: u64) -> u64 {
        let _ = threads;
        even_share(total)
    }

    /// Whether mappers of packed records parse CSV and JSON themselves. For CSV, a task's first record then holds the
    /// cell separator, as one byte, and the header row. Each further record is a block of whole rows, which
    /// [`Table`](crate::format::chunk::Table) splits into cells. Such mappers can report bad records. Mappers that do
    /// not parse get each row as a record, and JSON as lines.
    fn parses(&self) -> bool {
        false
    }

    /// Whether folders such as `year=2026` add columns to the rows of the files below them.
    fn reads_partitions(&self) -> bool {
        true
    }

    /// Whether several mappers of packed records may share a compressed file. Each attempt then gets a
    /// slice of the task's records.
    fn divides_streams(&self) -> bool {
        false
    }

    /// How its attempts share slow work, if they do.
    fn sharing(&self) -> Option<&dyn Sharing> {
        None
    }

    /// The encoder for the typed rows of Parquet inputs, if mappers accept them. Their attempts then have the format
    /// [`BATCHES`]. Other mappers get lines.
    fn batches(&self) -> Option<&dyn EncodeBatch> {
        None
    }

    /// How to display the keys of the code's packed records and count their values, for the report of the heaviest
    /// keys.
    fn meaning(&self) -> packed::Meaning {
        packed::Meaning::default()
    }

    /// A digest of everything that affects an attempt's output, apart from its input. If `None`, the task is not saved
    /// in a [`Checkpoint`]. The digest omits the number of parts if the job derives that number from the size of its
    /// input.
    fn fingerprint(&self, attempt: &Attempt<'_>) -> Option<Digest> {
        let _ = attempt;
        None
    }

    /// Called before the saved output of a map task is reused, with the counters that were saved with it. If it returns
    /// `false`, the task runs instead.
    fn reuses(&self, attempt: &Attempt<'_>, counters: &mut Counters) -> bool {
        let _ = (attempt, counters);
        true
    }

    /// Whether a record that was skipped for this reason deserves another try. A saved task with such a record runs
    /// again.
    fn retries(&self, reason: &str) -> bool {
        let _ = reason;
        false
    }

    /// Starts an attempt.
    ///
    /// # Errors
    /// Fails if the code cannot be started, which uses up an attempt. Also fails if the machine lacks something that
    /// the code needs.
    fn begin<'r>(&'r self, attempt: &Attempt<'r>) -> Result<Box<dyn Session + 'r>, AttemptError>;

    /// Shuts down resources that the attempts of a local job shared, before the output is published. Workers do not
    /// call this; they only drop the runner.
    ///
    /// # Errors
    /// Fails if user code fails during the shutdown.
    fn end(&self, context: &Context<'_>) -> Result<(), Error> {
        let _ = context;
        Ok(())
    }

    /// Saves what is needed to repeat a failed attempt by hand, and returns the command for it. `input` writes the
    /// input that the code was given.
    fn keep(&self, attempt: &Attempt<'_>, input: &mut Input<'_>) -> Option<String>;
}

/// The format of an attempt whose input was encoded by [`EncodeBatch`].
pub const BATCHES: Format = Format::Delimited(Delimiter::of_byte(0xf7));

/// Encodes the rows of Parquet inputs for mappers.
pub trait EncodeBatch {
    /// Appends the encoded batch to `out`. To report a bad row, a mapper gives the offset of the encoded batch in its
    /// input, plus the row's index in the batch.
    ///
    /// # Errors
    /// Fails if a row cannot be converted for the code.
    fn encode(&self, batch: &Batch, observer: &dyn Observer, out: &mut Vec<u8>) -> Result<(), Message>;
}

/// Receives a file that user code left for the job's output: its path there, and its content.
pub type TakeFile<'t> = dyn FnMut(&str, &mut dyn Read) -> Result<(), Error> + 't;

/// Replays the input of an attempt into a writer.
pub type Input<'i> = dyn FnMut(&mut dyn Write) -> Result<(), Error> + 'i;

/// A point at which a mapper has written all output of its first files, and none of the later ones.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct FileEnd {
    /// Number of these files.
    pub files: u32,
    /// Length of their output: rows with an output format, and otherwise bytes.
    pub output_len: u64,
}

impl FileEnd {
    /// The end of the first `files` files, whose output has this length.
    pub fn new(files: u32, output_len: u64) -> Self {
        Self { files, output_len }
    }
}

/// User code that runs one attempt. Dropping it ends the code and all processes that it started.
pub trait Session {
    /// Sends `input` and appends the code's output to `out`, whichever is possible first; waits briefly if neither is
    /// possible. Returns how many bytes of input were taken, possibly 0. If the code has stopped reading, the input is
    /// discarded and reported as taken.
    ///
    /// # Errors
    /// Returns the failure if the code has failed.
    fn exchange(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, Failed>;

    /// Like `exchange`, after the end of the input. Returns the code's counters once it has ended successfully, `None`
    /// until then.
    ///
    /// # Errors
    /// Returns the failure if the code has failed.
    fn finish(&mut self, out: &mut Vec<u8>) -> Result<Option<Counters>, Failed>;

    /// Processes a batch of a Parquet input directly if that needs no user code, and appends the output to `out`.
    /// Returns whether it did; otherwise the batch is [encoded](EncodeBatch) and passed to `exchange`. The session may
    /// keep the batch, so that the encoded form can omit columns.
    ///
    /// # Errors
    /// Fails if the batch cannot be written.
    fn take_batch(&mut self, batch: &Batch, out: &mut Vec<u8>) -> Result<bool, Failed> {
        let _ = (batch, out);
        Ok(false)
    }

    /// Tells the code, before its first input, how many bytes it may use to combine its output.
    fn set_memory(&mut self, bytes: u64) {
        let _ = bytes;
    }

    /// Tells a mapper, before its first input, the first key of each part except the first, if its job samples them.
    fn set_first_keys(&mut self, first_keys: &[Vec<u8>]) {
        let _ = first_keys;
    }

    /// Tells a mapper of [`Layout::Overlapping`], before its first input, where that begins in the `total` bytes of all.
    fn set_position(&mut self, position: u64, total: u64) {
        let _ = (position, total);
    }

    /// Tells a reducer or a combiner, before its first input, where it may create temporary files.
    fn set_scratch(&mut self, scratch: &Arc<dyn Scratch>) {
        let _ = scratch;
    }

    /// Takes the keys with the most values from a reducer that counts them itself, once it has ended successfully.
    fn heaviest(&mut self) -> Heaviest {
        Heaviest::default()
    }

    /// Asks a mapper, before its first input, to note its [`Session::file_ends`].
    fn trace_inputs(&mut self) {}

    /// The ends of files at which a mapper knows how much it had written, once it has ended successfully.
    fn file_ends(&mut self) -> Vec<FileEnd> {
        Vec::new()
    }

    /// Tells a mapper that further input comes from another file, with records of this format.
    fn next_input(&mut self, name: &str, format: Format) {
        let _ = (name, format);
    }

    /// Tells a mapper that [parses](Runner::parses) CSV or JSON which cells folders add to the rows of the file that
    /// begins now. It is called only for a file that has such cells.
    fn set_partition(&mut self, cells: Vec<crate::input::PartitionCell>) {
        let _ = cells;
    }

    /// Whether the attempt must wait for the reader of its output to catch up. Sleeps briefly before it returns `true`.
    fn pauses(&self) -> bool {
        false
    }

    /// Takes the mapper's pending request for a byte range, if its job [opens files](RunnerJob::opens_files).
    fn wanted(&mut self) -> Option<RangeRequest> {
        None
    }

    /// Sends a mapper the bytes that it requested through `wanted`.
    fn supply(&mut self, bytes: &[u8]) {
        let _ = bytes;
    }

    /// Whether a mapper needs no more input.
    fn has_enough(&self) -> bool {
        false
    }

    /// The code's counters so far, and the last status that it reported.
    fn so_far(&self) -> Option<(&Counters, Option<&str>)> {
        None
    }

    /// Passes the files that the code left for the job's output to `take`. Called once, after the code has ended
    /// successfully.
    ///
    /// # Errors
    /// Fails if a file cannot be read or is not allowed there.
    fn files(&mut self, take: &mut TakeFile<'_>) -> Result<(), Error> {
        let _ = take;
        Ok(())
    }

    /// The bad records of a mapper's input, with their offsets in it, once the code has ended successfully.
    fn bad_records(&mut self) -> Vec<BadRecord> {
        Vec::new()
    }

    /// The fraction of the input taken so far with which the code has finished. `None` if the code does not say.
    fn processed_fraction(&self) -> Option<f64> {
        None
    }

    /// Bytes of input that were taken but that the code had not read when it ended or was last checked.
    fn unread(&self) -> u64 {
        0
    }
}
