//! The flags that every app has: where its input is, where the result goes, and how the job runs.
//!
//! Ids begin with `job.`, so that they cannot clash with an app's field names.

use std::ffi::OsString;
use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use clap::ValueHint;
use clap::builder::{OsStringValueParser, TypedValueParser as _};
use gristmill_engine::app::Format;
use gristmill_engine::codec::Compression;
use gristmill_engine::codec::charset::Encoding;
use gristmill_engine::input::Input;
use gristmill_engine::job::{MAX_PARTS, Options};
use gristmill_engine::steps::Graph;
use rustix::fs::Access;

use super::output::{Failure, report};
use super::{across_rows, location};
use gristmill_engine::mem::limit;
use gristmill_engine::output::table::{Changed, Choices, Dropped, Mirror};
use gristmill_engine::sizes::Size;

const INPUT: &str = "Input";
const OUTPUT: &str = "Output";
const RUNNING: &str = "Running";
const REPORTING: &str = "Reporting";

// Not a doc comment, because clap would use it as the help text of every app.
#[derive(Debug, clap::Args)]
pub(crate) struct JobFlags {
    /// Files, folders, quoted globs ('logs/**/*.gz'), the same in buckets (s3://bucket/logs/), or - for standard input
    ///
    /// A folder stands for all files below it, except markers such as _SUCCESS and names that begin with '.'.
    /// Compressed data is recognised by its content and decompressed: gzip, zstd, bzip2, xz, lz4, compress and zlib.
    /// Hadoop's snappy and LZ4 files are recognised by their names. A file that different inputs match is read once, but an
    /// input that is given twice is read twice. A URL such as file:///logs names a path of this machine. URLs with s3://, az:// and
    /// gs:// name objects in buckets of Amazon S3, Azure and Google Cloud; credentials are read from the environment
    /// variables of their own tools. Without INPUT, standard input is read unless it is a terminal.
    #[arg(id = "job.input", value_name = "INPUT", value_hint = ValueHint::AnyPath)]
    pub(crate) input: Vec<OsString>,
    /// Read the names of inputs from FILE, one per line; - is standard input
    ///
    /// If the list contains NUL bytes, as that of find -print0 does, they separate the names instead of line feeds.
    #[arg(id = "job.inputs-from", long = "inputs-from", value_name = "FILE", value_hint = ValueHint::FilePath)]
    #[arg(help_heading = INPUT)]
    pub(crate) inputs_from: Option<PathBuf>,
    /// How to split inputs into records: lines, csv (rows; options as in csv:;,header=none,quote=none), json (values),
    /// xml:NAME (elements), whole (one per file), fixed:N (N bytes each), nul (each ends in a NUL) or delimiter:STRING,
    /// as in 'delimiter:\n\n'; the default depends on the app
    #[arg(id = "job.input-format", long = "input-format", value_name = "FORMAT", help_heading = INPUT)]
    pub(crate) input_format: Option<Format>,
    /// Encoding of text that does not begin with a byte order mark, such as latin-1; by default UTF-8
    #[arg(id = "job.encoding", long = "encoding", value_name = "NAME", help_heading = INPUT)]
    pub(crate) encoding: Option<Encoding>,

    /// Folder to create for the parts of the result; without it, or with -, the result goes to standard output
    ///
    /// The folder appears only when the result is complete, with a file _SUCCESS in it. A job that fails leaves no
    /// folder. In a bucket, as in s3://bucket/out, _SUCCESS appears last: use the parts that it lists.
    #[arg(id = "job.output", long = "output", short = 'o', value_name = "DIR", value_hint = ValueHint::DirPath)]
    #[arg(help_heading = OUTPUT, value_parser = OsStringValueParser::new().try_map(output))]
    pub(crate) output: Option<PathBuf>,
    /// Replace the output of an earlier job
    #[arg(id = "job.overwrite", long = "overwrite", help_heading = OUTPUT)]
    pub(crate) overwrite: bool,
    #[command(flatten)]
    pub(crate) table: AppendFlags,
    /// Number of parts of the result; by default one for each 128 MiB of input, and one on standard output
    #[arg(id = "job.reducers", long = "reducers", value_name = "N", help_heading = OUTPUT)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_PARTS)))]
    pub(crate) reducers: Option<u32>,
    /// Compress the parts of the result
    #[arg(id = "job.compress", long = "compress", value_name = "CODEC", help_heading = OUTPUT)]
    pub(crate) compress: Option<Codec>,
    /// Sync the result to disk before its folder appears
    #[arg(id = "job.sync", long = "sync", help_heading = OUTPUT)]
    pub(crate) sync: bool,

    /// Number of threads, 1 to 1024; by default one for each available CPU
    #[arg(id = "job.threads", long = "threads", value_name = "N", help_heading = RUNNING, value_parser = threads)]
    pub(crate) threads: Option<usize>,
    /// Memory for data before it is spilled to disk, such as 512MiB or 2g; by default half of the machine's
    #[arg(id = "job.memory", long = "memory", value_name = "SIZE", help_heading = RUNNING)]
    pub(crate) memory: Option<Size>,
    /// Size of the pieces of input that threads work on
    #[arg(id = "job.chunk-size", long = "chunk-size", value_name = "SIZE", default_value = "1MiB")]
    #[arg(help_heading = RUNNING)]
    pub(crate) chunk_size: Size,
    /// Folder for data that is spilled to disk; by default $TMPDIR, or /tmp
    #[arg(id = "job.temp-dir", long = "temp-dir", value_name = "DIR", value_hint = ValueHint::DirPath)]
    #[arg(help_heading = RUNNING)]
    pub(crate) temp_dir: Option<PathBuf>,
    /// Skip up to N bad records and damaged files, and keep them in _bad/ of the output
    #[arg(id = "job.skip-bad-records", long = "skip-bad-records", value_name = "N", default_value_t = 0)]
    #[arg(hide_default_value = true, help_heading = RUNNING)]
    pub(crate) skip_bad_records: u64,

    /// Print what the job would do, without running it
    #[arg(id = "job.explain", long = "explain", help_heading = REPORTING)]
    pub(crate) explain: bool,
    /// Print a report of the job as one line of JSON: to standard output, or to standard error if the result goes to
    /// standard output
    #[arg(id = "job.json", long = "json", help_heading = REPORTING, long_help = report::JSON_HELP)]
    pub(crate) json: bool,
    /// Print only errors
    #[arg(id = "job.quiet", long = "quiet", short = 'q', help_heading = REPORTING)]
    pub(crate) quiet: bool,
    /// Whether to show progress on standard error; auto: on a terminal, until the result goes there too, and not with
    /// --json
    #[arg(id = "job.progress", long = "progress", value_name = "WHEN", default_value = "auto", help_heading = REPORTING)]
    pub(crate) progress: ShowProgress,
    /// Serve a page about the job to browsers on this machine, at PORT or a free port; on a terminal, it stays until
    /// Ctrl-C
    #[cfg(feature = "ui")]
    #[arg(id = "job.ui", long = "ui", value_name = "PORT", num_args = 0..=1, require_equals = true, default_missing_value = "0")]
    #[arg(help_heading = REPORTING)]
    pub(crate) ui: Option<u16>,
}

/// The value of `--only-new` when no input name is given.
pub(crate) const ALL_INPUTS: &str = "*";
/// Prefix of the ids of [`AppendFlags`]. An existing app may define flags with the same names, and its flags then take
/// precedence.
pub(crate) const TABLE_ID_PREFIX: &str = "job.table.";

// The flags with which `run` and `submit` add to a table.
#[derive(Debug, clap::Args)]
#[group(id = "job.table")]
pub(crate) struct AppendFlags {
    /// Add the result to the output of earlier jobs, in one commit; the output is created if it is missing
    #[arg(id = "job.table.append", long = "append", help_heading = OUTPUT, conflicts_with = "job.overwrite")]
    pub(crate) append: bool,
    /// Replace only the partitions that the job writes, and keep the others
    #[arg(id = "job.table.replace-partitions", long = "replace-partitions", help_heading = OUTPUT)]
    #[arg(conflicts_with_all = ["job.overwrite", "job.table.append"])]
    pub(crate) replace_partitions: bool,
    /// Record the files that are read: of all inputs, or of the input NAME. With --append, read only those that the output
    /// has not had yet; with --overwrite or --replace-partitions, read all
    #[arg(id = "job.table.only-new", long = "only-new", value_name = "NAME", help_heading = OUTPUT)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = ALL_INPUTS)]
    pub(crate) only_new: Vec<String>,
    /// With --only-new, what to do if an input has changed since it was added; by default the job fails
    #[arg(id = "job.table.changed", long = "changed", value_name = "WHAT", help_heading = OUTPUT)]
    #[arg(requires = "job.table.only-new")]
    changed: Option<Changed>,
    /// With --only-new, whether files that look like recorded inputs of another name are those inputs
    #[arg(id = "job.table.moved", long = "moved", value_name = "ANSWER", help_heading = OUTPUT)]
    #[arg(requires = "job.table.only-new", value_parser = ["yes", "no"])]
    moved: Option<String>,
    /// With --only-new, what to do with rows of dropped partitions; by default new rows are added, and a job that would
    /// bring old ones back fails
    #[arg(id = "job.table.dropped", long = "dropped", value_name = "WHAT", help_heading = OUTPUT)]
    #[arg(requires = "job.table.only-new")]
    dropped: Option<Dropped>,
    /// With --only-new, for an output with rows whose inputs were not recorded: whether it already has the rows of
    /// these files; by default the job fails
    #[arg(id = "job.table.already-added", long = "already-added", value_name = "ANSWER", help_heading = OUTPUT)]
    #[arg(requires = "job.table.only-new", value_parser = ["yes", "no"])]
    already_added: Option<String>,
    /// With --only-new and --overwrite, let the rebuild lose the rows of inputs that were deleted; by default it fails
    #[arg(id = "job.table.deleted", long = "deleted", value_name = "WHAT", help_heading = OUTPUT)]
    #[arg(requires = "job.table.only-new", value_parser = ["drop"])]
    deleted: Option<String>,
    /// With --only-new and --append, remove duplicates, total and join among the new files of each run alone
    #[arg(id = "job.table.per-run", long = "per-run", help_heading = OUTPUT, requires = "job.table.only-new")]
    pub(super) per_run: bool,
    /// Fail if the job adds to a partition that has rows
    #[arg(id = "job.table.new-partitions", long = "new-partitions", hide = true, requires = "job.table.only-new")]
    new_partitions: bool,
    /// Write the result even if it replaces rows and the input is empty, or if every record is skipped
    #[arg(id = "job.table.allow-empty", long = "allow-empty", help_heading = OUTPUT)]
    pub(crate) allow_empty: bool,
    /// The version of the table that the job's rows stem from
    #[arg(id = "job.table.since-version", long = "since-version", hide = true)]
    since: Option<u64>,
    /// Follow deleted inputs too, and read all files if this digest of the script differs from the recorded one
    #[arg(id = "job.table.mirror", long = "mirror", hide = true, requires = "job.table.only-new")]
    mirror: Option<u64>,
    /// Read all files of the mirror if any has changed
    #[arg(id = "job.table.mixes-inputs", long = "mixes-inputs", hide = true, requires = "job.table.mirror")]
    mixes_inputs: bool,
    /// A text that the output's manifest keeps
    #[arg(id = "job.table.set-mark", long = "set-mark", hide = true)]
    pub(crate) mark: Option<String>,
    /// The version of an append whose rows the job replaces
    #[arg(id = "job.table.undo-version", long = "undo-version", hide = true, requires = "job.table.append")]
    #[arg(conflicts_with = "job.table.only-new")]
    undoes: Option<u64>,
}

impl AppendFlags {
    /// Whether the job commits to a table.
    pub(crate) fn appends(&self) -> bool {
        self.append || self.replace_partitions || !self.only_new.is_empty()
    }

    /// Rejects `--only-new` without a way to write. `overwrites` is the flag `--overwrite`.
    pub(crate) fn check(&self, overwrites: bool) -> Result<(), Failure> {
        if self.choices().rebuilds && !overwrites {
            return Err(Failure::Usage("--only-new needs --append, --overwrite or --replace-partitions".into()));
        }
        Ok(())
    }

    /// How the job writes to its table, if it begins now.
    pub(crate) fn choices(&self) -> Choices {
        Choices {
            replaces_partitions: self.replace_partitions,
            rebuilds: self.appends() && !self.append && !self.replace_partitions,
            changed: self.changed,
            moved: self.moved.as_ref().map(|answer| answer == "yes"),
            dropped: self.dropped,
            already_added: self.already_added.as_ref().map(|answer| answer == "yes"),
            drops_deleted: self.deleted.is_some(),
            needs_new_partitions: self.new_partitions,
            allows_empty: self.allow_empty,
            since: self.since,
            mirror: self.mirror.map(|script| Mirror { script, mixes_inputs: self.mixes_inputs }),
            undoes: self.undoes,
            time_ms: std::time::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64),
        }
    }

    /// Refuses `--only-new` without a name in a job that joins several inputs. A lookup table would count as added
    /// after the first run, and later rows would find no match.
    pub(crate) fn check_joins(&self, graph: &Graph) -> Result<(), Failure> {
        let has_join = graph.steps.iter().any(|step| step.join.is_some());
        let selects_all = self.only_new.iter().any(|name| name == ALL_INPUTS);
        match &graph.inputs[..] {
            [first, _, ..] if has_join && selects_all => {
                let name = &first.name;
                Err(Failure::Usage(format!("the job joins its inputs; name those that grow, as in --only-new={name}")))
            }
            _ => across_rows::check_steps(self, graph),
        }
    }
}

/// Upper bound of `--threads`.
const MAX_THREADS: usize = 1024;
/// `--threads` up to this value is always honoured, even if there is too little input to keep the threads busy.
const IDLE_THREADS: usize = 16;

fn threads(text: &str) -> Result<usize, String> {
    let number = text.parse().ok().filter(|n| (1..=MAX_THREADS).contains(n));
    number.ok_or_else(|| format!("write a number from 1 to {MAX_THREADS}"))
}

fn output(location: OsString) -> Result<PathBuf, String> {
    location::path(&location, "write to a folder on this machine, and copy that").map(PathBuf::from)
}

fn cpus() -> usize {
    std::thread::available_parallelism().map_or(1, NonZeroUsize::get)
}

/// Checks that files can be created in a folder.
fn check_writable(folder: &Path) -> io::Result<()> {
    if !std::fs::metadata(folder)?.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    Ok(rustix::fs::access(folder, Access::WRITE_OK | Access::EXEC_OK)?)
}

/// What parts can be compressed with.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Codec {
    /// Zstandard: .zst
    Zstd,
    /// gzip: .gz
    Gzip,
    /// bzip2: .bz2
    Bzip2,
    /// zlib, as Hadoop's DefaultCodec writes: .deflate
    Deflate,
}

impl From<Codec> for Compression {
    fn from(codec: Codec) -> Self {
        match codec {
            Codec::Zstd => Self::Zstd,
            Codec::Gzip => Self::Gzip,
            Codec::Bzip2 => Self::Bzip2,
            Codec::Deflate => Self::Deflate,
        }
    }
}

/// When progress is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ShowProgress {
    Auto,
    Always,
    Never,
}

impl JobFlags {
    /// The folder for the result; `None` is standard output.
    pub(crate) fn folder(&self) -> Option<&Path> {
        self.output.as_deref().filter(|path| *path != Path::new("-"))
    }

    /// Whether the user has given inputs.
    pub(crate) fn has_inputs(&self) -> bool {
        !self.input.is_empty() || self.inputs_from.is_some()
    }

    /// Rejects flags that would have no effect. `keeps_steps` is set if the job writes folders besides its output.
    pub(crate) fn check(&self, keeps_steps: bool) -> Result<(), Failure> {
        self.table.check(self.overwrite)?;
        let needs_folder = [
            ("--only-new", self.table.choices().rebuilds),
            ("--compress", self.compress.is_some()),
            ("--overwrite", self.overwrite && !keeps_steps),
            ("--append", self.table.append),
            ("--replace-partitions", self.table.replace_partitions),
            ("--sync", self.sync),
        ];
        for (flag, is_given) in needs_folder {
            if is_given && self.folder().is_none() {
                return Err(Failure::Usage(format!("{flag} needs an output folder; add -o DIR")));
            }
        }

        if let Some(path) = &self.temp_dir {
            let action = "write temporary files to";
            check_writable(path).map_err(|source| Failure::File { action, path: path.clone(), source })?;
        }
        Ok(())
    }

    /// Whether human-readable messages may be printed to standard error.
    pub(crate) fn is_verbose(&self) -> bool {
        !self.quiet && !self.json
    }

    /// Whether the user asked for `--explain`, `--ui` or `--json`.
    #[cfg(feature = "scripts")]
    pub(crate) fn wants_own_report(&self) -> bool {
        #[cfg(feature = "ui")]
        if self.ui.is_some() {
            return true;
        }
        self.explain || self.json
    }

    /// The number of threads; by default one per CPU. A large `--threads` is capped if the inputs cannot keep that many
    /// threads busy.
    pub(crate) fn threads(&self, inputs: &[Input]) -> usize {
        let machine = cpus();
        let chunks = |input: &Input| if input.is_splittable() { input.len / self.chunk_size.0 + 1 } else { 1 };
        let work = || usize::try_from(inputs.iter().map(chunks).sum::<u64>()).unwrap_or(usize::MAX);
        match self.threads {
            // Idle threads still cost memory and time.
            Some(asked) if asked > IDLE_THREADS => {
                let useful = work().max(machine).max(IDLE_THREADS);
                asked.min(useful)
            }
            Some(asked) => asked,
            None => machine,
        }
    }

    /// An upper bound on [`JobFlags::threads()`] that is available before the inputs are listed.
    #[cfg(feature = "objects")]
    pub(crate) fn max_threads(&self) -> usize {
        self.threads.unwrap_or_else(cpus)
    }

    pub(crate) fn options(&self) -> Options {
        let mut options = Options::default();
        // Default to one part for standard output, so that the whole result is sorted by key. With several parts, each
        // would be sorted only within itself.
        options.reducers = match self.reducers {
            None if self.folder().is_none() => Some(1),
            reducers => reducers,
        };
        options.format = self.input_format;
        options.encoding = self.encoding;
        options.compress = self.compress.map(Compression::from);
        options.memory = self.memory.map_or_else(limit::half, |size| size.0);
        options.page_cache =
            if self.memory.is_none() { limit::total_bytes().saturating_sub(options.memory) } else { 0 };
        options.chunk = usize::try_from(self.chunk_size.0).unwrap_or(usize::MAX);
        options.skip_bad_records = self.skip_bad_records;
        options.sync = self.sync;
        options.mark = self.table.mark.clone().unwrap_or_default();
        options.scratch = self.temp_dir.clone().unwrap_or(options.scratch);
        options
    }
}
