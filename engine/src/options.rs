//! The options of a job, and their limits. [`crate::job`] runs jobs.

use std::path::PathBuf;
use std::sync::Arc;

use crate::codec::Compression;
use crate::codec::charset::Encoding;
use crate::format::Format;
use crate::knob;
use crate::mem::isa::Isa;
pub use crate::mem::limit::MIN_MEMORY;

/// Maximum number of parts of an output.
pub const MAX_PARTS: u32 = 10_000;
/// Maximum number of attempts at a task.
pub const MAX_ATTEMPTS: u32 = 16;

/// Default size of a chunk in bytes.
const CHUNK: usize = 1 << 20;

/// How to run a job. `reducers`, `format`, `encoding`, `named` and `compress` determine the content of the output. The
/// other options only affect how the job runs.
#[derive(Clone, Debug)]
pub struct Options {
    /// Number of parts, 1 to [`MAX_PARTS`]; chosen from the size of the input when `None`.
    pub reducers: Option<u32>,
    /// Format of the inputs' records; the app's choice when `None`.
    pub format: Option<Format>,
    /// Encoding of text without a byte order mark; UTF-8 when `None`.
    pub encoding: Option<Encoding>,
    /// The files, folders and globs that the user gave as inputs. They determine the root folder of a partitioned
    /// table: only `column=value` folders below that root add partition columns to Parquet rows.
    #[doc(hidden)]
    pub named: Arc<[String]>,
    /// The mark for the output's manifest.
    #[doc(hidden)]
    pub mark: String,
    /// Codec of the parts: gzip, zstd, bzip2 or zlib.
    pub compress: Option<Compression>,
    /// The engine's memory limit in bytes. The limit does not cover the data that one chunk produces between two memory
    /// checks, a single record (at most 1 GiB), or the buffered output of one group of keys. Nor does it cover the data
    /// that reproduces Hadoop's order of equal keys in small script jobs, or the small side of a join (at most 64 MiB
    /// each).
    pub memory: u64,
    /// Bytes of memory, in addition to `memory`, that the system can spare for its page cache. If the whole input fits,
    /// a sorting job leaves its records in the page cache, and a folding job with many keys leaves its keys there. Only
    /// the references to them count against `memory`.
    pub page_cache: u64,
    /// Evict the parts of an output folder from the page cache as soon as they are on disk. Useful for outputs that are
    /// large compared to the machine's memory.
    pub write_behind: bool,
    /// Whether the inputs are temporary files that nothing else reads. A job may then remove each after its last use.
    pub owns_inputs: bool,
    /// Nominal size of a chunk in bytes.
    pub chunk: usize,
    /// Maximum number of bad records to skip, up to 100,000.
    pub skip_bad_records: u64,
    /// Make the output durable before it is published.
    pub sync: bool,
    /// Compress the segments of a map task. This pays off only if they cross a network. All tasks of a job must use the
    /// same setting.
    #[doc(hidden)]
    pub compress_segments: bool,
    /// Folder for spilled runs.
    pub scratch: PathBuf,
    /// The CPU instruction set that the map phase uses.
    #[doc(hidden)]
    pub isa: Isa,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            reducers: None,
            format: None,
            encoding: None,
            named: Arc::default(),
            mark: String::new(),
            compress: None,
            memory: 1 << 30,
            page_cache: 0,
            write_behind: false,
            owns_inputs: false,
            chunk: knob!(CHUNK, input / 32),
            skip_bad_records: 0,
            sync: false,
            compress_segments: true,
            scratch: std::env::temp_dir(),
            isa: Isa::best(),
        }
    }
}
