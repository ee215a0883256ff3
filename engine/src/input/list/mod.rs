//! Expands the user's input specs (files, folders, globs, `-`) into an ordered list of inputs.
//!
//! The list is the same on every machine that sees the same files: it is sorted by the raw bytes of the paths. This
//! module reads names, lengths and kinds of files. It also reads the first bytes of large files and of those whose
//! extension names a codec.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "inputs are listed here")]

mod glob;
mod hidden;
mod outputs;
mod overlaps;
mod remote;
mod tables;
mod walk;

use std::borrow::Cow;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use super::parquet::read_mapping;
use super::sample::{ReadSome, Sequential, read_at};
use crate::codec::{Compression, HEAD, detect};
pub use crate::error::input::Error;
use crate::row::ReadAt;
use crate::scratch::{Mapping, map_file};
use glob::Glob;
pub use hidden::{Hidden, UnsettledFile};
pub use outputs::Outputs;
pub use overlaps::repetitions;
pub use remote::{ReadRemote, Remote};

/// The spec that means standard input. It is also used as the path of standard input when inputs are sorted.
const STDIN: &str = "-";
/// Name of standard input in messages and results.
pub const STDIN_NAME: &str = "standard input";
/// Files of at least this many bytes have their codec detected by content, whatever their extension.
const LARGE: u64 = 1 << 20;
/// With at least this many specs, a second thread lists half of them.
const MANY_SPECS: usize = 1000;

/// One input of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Input {
    /// The path: the user's spec, followed by the folders and the file name found below it. `-` for standard input. For
    /// a remote input, its URL.
    pub path: PathBuf,
    /// Length in bytes when listed, before decompression; 0 for streams, whose length
    /// is not known.
    pub len: u64,
    /// Codec, as far as it is known before the input is read. It is detected by content for files of at least 1 MiB and
    /// for those whose extension names a codec. For pipes, the extension decides.
    pub compression: Option<Compression>,
    /// How the input is read.
    pub source: Source,
}

/// How an input is read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// A regular file: its length is known, and any part of it can be mapped or read
    /// at any time and more than once.
    File,
    /// A FIFO or device: opened by its path, read once from start to end.
    Stream,
    /// Standard input: already open, read once from start to end.
    Stdin,
    /// An input that is not on this machine: like a file, but never mapped.
    Remote(Remote),
    /// Bytes in memory: a part that an earlier pass of the job wrote.
    Memory(Arc<Vec<u8>>),
}

impl Source {
    /// Whether the length is known, and any part can be read more than once.
    pub(crate) fn is_rereadable(&self) -> bool {
        matches!(self, Self::File | Self::Remote(_) | Self::Memory(_))
    }
}

impl Input {
    /// The input's name in messages and results. Different paths have different names: bytes that are not UTF-8 are
    /// written as `\xNN`, and so is a backslash before an `x`.
    pub fn name(&self) -> Cow<'_, str> {
        match (&self.source, self.path.to_str()) {
            (Source::Stdin, _) => Cow::Borrowed(STDIN_NAME),
            (_, Some(STDIN_NAME)) => Cow::Owned(format!("./{STDIN_NAME}")),
            (_, Some(text)) if !text.contains("\\x") => Cow::Borrowed(text),
            _ => Cow::Owned(escape_path(bytes(&self.path))),
        }
    }

    /// Whether the input can be cut into splits that are mapped and read on their own.
    pub fn is_splittable(&self) -> bool {
        self.source.is_rereadable() && self.compression.is_none()
    }

    /// An input of `len` bytes that is not on this machine, named by its URL.
    pub fn remote(url: String, len: u64, bytes: Arc<dyn ReadRemote>) -> Self {
        Self::sized(url.into(), len, Source::Remote(Remote(bytes)))
    }

    pub(super) fn sized(path: PathBuf, len: u64, source: Source) -> Self {
        let mut input = Self::new(path, len, source);
        let is_examined = input.compression.is_some() || len >= LARGE;
        // Ignore an error here: it is returned when the input is read.
        if is_examined && let Ok(head) = input.head() {
            input.compression = detect(&input.path, &head);
        }
        input
    }

    /// Reads a file or a remote input from its start, without decompressing it.
    ///
    /// # Errors
    /// Fails if the file cannot be opened.
    pub fn reader(&self) -> io::Result<Box<dyn Read + Send>> {
        match &self.source {
            Source::Remote(remote) => Ok(remote.reader()),
            Source::Memory(bytes) => Ok(Box::new(Sequential::new(read_memory(bytes.clone())))),
            _ => Ok(Box::new(File::open(&self.path)?)),
        }
    }

    /// All bytes of a file, or of an input in memory.
    pub(crate) fn map(&self) -> io::Result<Arc<dyn Mapping>> {
        match &self.source {
            Source::Memory(bytes) => Ok(bytes.clone()),
            _ => map_file(&self.path),
        }
    }

    /// The first bytes, for detecting the codec and the encoding.
    pub(crate) fn head(&self) -> io::Result<Vec<u8>> {
        read_at(&self.peek()?, 0, HEAD)
    }

    /// Opens a file or a remote input for reads of a few bytes each.
    pub(crate) fn peek(&self) -> io::Result<ReadSome<'_>> {
        match &self.source {
            Source::Remote(Remote(bytes)) => Ok(Box::new(|buf, offset| bytes.peek_at(buf, offset))),
            _ => self.open(),
        }
    }

    /// Opens a file or a remote input for reads of exact ranges, with nothing read ahead.
    pub(crate) fn read_exactly(&self) -> io::Result<ReadAt> {
        // Wrap errors as `ErrorKind::Other`. Otherwise the `UnexpectedEof` of a file that has shrunk would be mistaken
        // for damage.
        Ok(match self.source.clone() {
            Source::Remote(Remote(bytes)) => Arc::new(move |buf, start| {
                let from_start = Box::new(|buf: &mut [u8], offset| bytes.peek_at(buf, start + offset));
                Sequential::new(from_start).read_exact(buf).map_err(io::Error::other)
            }),
            Source::Memory(bytes) => read_mapping(bytes),
            _ => {
                let file = File::open(&self.path)?;
                Arc::new(move |buf, start| file.read_exact_at(buf, start).map_err(io::Error::other))
            }
        })
    }

    /// Opens a file or a remote input for reads at any offset.
    pub(crate) fn open(&self) -> io::Result<ReadSome<'_>> {
        Ok(match &self.source {
            Source::Remote(Remote(bytes)) => Box::new(|buf, offset| bytes.read_at(buf, offset)),
            Source::Memory(bytes) => read_memory(bytes.clone()),
            _ => {
                let file = File::open(&self.path)?;
                Box::new(move |buf, offset| file.read_at(buf, offset))
            }
        })
    }

    fn new(path: PathBuf, len: u64, source: Source) -> Self {
        let compression = Compression::of(&path);
        Self { path, len, compression, source }
    }
}

fn read_memory(bytes: Arc<Vec<u8>>) -> ReadSome<'static> {
    Box::new(move |buf, offset| bytes.get(offset as usize..).unwrap_or_default().read(buf))
}

fn escape_path(path: &[u8]) -> String {
    let mut out = String::new();
    for part in path.utf8_chunks() {
        out += &part.valid().replace("\\x", "\\x5cx");
        for byte in part.invalid() {
            out += &format!("\\x{byte:02x}");
        }
    }
    out
}

/// The inputs of a job, and details of the listing that the user may want to know about.
#[derive(Debug, Default)]
pub struct Listing {
    /// The inputs, in order.
    pub inputs: Vec<Input>,
    /// Number of entries in folders that were skipped because they are [hidden](Hidden).
    pub hidden: u64,
    /// Symbolic links that were skipped, because their targets are already listed.
    pub repeated: Vec<PathBuf>,
    /// Outputs of earlier jobs that were found inside a folder that the user named.
    pub outputs: Vec<PathBuf>,
}

impl Listing {
    /// Appends the contents of another listing.
    pub fn extend(&mut self, more: Self) {
        self.inputs.extend(more.inputs);
        self.hidden += more.hidden;
        self.repeated.extend(more.repeated);
        self.outputs.extend(more.outputs);
    }
}

/// Lists the inputs that `specs` name, sorted by the raw bytes of their paths.
///
/// A spec is one of
///
/// - `-`, standard input, at most once;
/// - a path that exists: a regular file, a FIFO or device, which is read as a stream, or a folder, which expands to all
///   files below it. [Hidden] entries below it are skipped, such as the `_SUCCESS` of an earlier job;
/// - else a glob: `*` and `?` (which do not match `/`), `[a-z]`, `[!a-z]`, `{a,b}`, and `**` for any number of folders.
///   As in a shell, a matching folder expands to all files below it. Hidden names match only if the pattern spells out
///   their first character.
///
/// Symbolic links are followed, unless their target is also reached without a link. A file is listed once even if
/// different specs match it, but a spec that is given twice lists its inputs twice. Paths need not be UTF-8.
/// For a [table](crate::output::table), only the parts of one committed version are listed.
///
/// # Errors
///
/// Fails if a spec matches nothing, if it finds [a job's output among other files](Outputs), or if a file or folder
/// cannot be listed or read. No input is skipped silently. See [`Error`].
pub fn list(specs: &[OsString]) -> Result<Vec<Input>, Error> {
    Ok(listing(specs)?.inputs)
}

/// Like [`list`], but also reports skipped entries and earlier outputs.
///
/// # Errors
///
/// Same as [`list`].
pub(crate) fn listing(specs: &[OsString]) -> Result<Listing, Error> {
    listing_without(specs, Hidden::Hadoop)
}

/// Like `listing`, but `hidden` decides which names are skipped.
///
/// # Errors
///
/// Same as [`list`].
pub fn listing_without(specs: &[OsString], hidden: Hidden) -> Result<Listing, Error> {
    let stdin_count = specs.iter().filter(|spec| *spec == STDIN).count();
    if stdin_count > 1 {
        return Err(Error::StdinTwice);
    }

    let mut rounds: Vec<Vec<&OsString>> = Vec::new();
    for (spec, repetition) in specs.iter().zip(repetitions(specs)) {
        match rounds.get_mut(repetition) {
            Some(round) => round.push(spec),
            None => rounds.push(vec![spec]),
        }
    }

    let mut listing = Listing::default();
    for round in rounds {
        let mut found = list_in_halves(&round, hidden)?;
        if round.len() > 1 {
            overlaps::read_each_once(&mut found);
        }
        listing.extend(found);
    }

    // `Path` compares by components, which would put `a/b` before `a-b`.
    listing.inputs.sort_by(|a, b| bytes(&a.path).cmp(bytes(&b.path)));
    listing.outputs.sort();
    listing.repeated.sort();
    Ok(listing)
}

fn list_in_halves(specs: &[&OsString], hidden: Hidden) -> Result<Listing, Error> {
    let middle = if specs.len() < MANY_SPECS { specs.len() } else { specs.len() / 2 };
    let (first_half, second_half) = specs.split_at(middle);
    thread::scope(|scope| {
        let list_second_half = move || list_specs(second_half, hidden);
        let spawn = || thread::Builder::new().spawn_scoped(scope, list_second_half).ok();
        let helper = if second_half.is_empty() { None } else { spawn() };
        let mut listing = list_specs(first_half, hidden)?;
        let more = match helper {
            Some(helper) => helper.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?,
            None => list_second_half()?,
        };
        listing.extend(more);
        Ok(listing)
    })
}

fn list_specs(specs: &[&OsString], hidden: Hidden) -> Result<Listing, Error> {
    let mut listing = Listing::default();
    for &spec in specs {
        if spec == STDIN {
            listing.inputs.push(Input::new(STDIN.into(), 0, Source::Stdin));
        } else {
            let list = || {
                let mut found = Listing::default();
                list_spec(spec, hidden, &mut found)?;
                Ok(found)
            };
            let committed = tables::committed(Path::new(spec), list)?;
            listing.extend(committed);
        }
    }
    Ok(listing)
}

fn bytes(path: &Path) -> &[u8] {
    path.as_os_str().as_bytes()
}

fn list_spec(spec: &OsStr, hidden: Hidden, listing: &mut Listing) -> Result<(), Error> {
    let path = Path::new(spec);
    if spec.is_empty() {
        return Err(Error::Nameless);
    }

    match fs::metadata(path) {
        Ok(metadata) => list_existing(path, &metadata, hidden, listing),
        Err(error) if is_absent(&error) => {
            if let Ok(target) = fs::read_link(path) {
                let link = path.to_owned();
                return Err(Error::BrokenLink { link, target });
            }
            match Glob::new(spec)? {
                Some(glob) => glob.list(hidden, listing),
                None => Err(Error::Missing { path: path.into() }),
            }
        }
        // A valid glob can be an invalid file name, for example because it is too long.
        Err(error) if error.kind() == io::ErrorKind::InvalidFilename => match Glob::new(spec)? {
            Some(glob) => glob.list(hidden, listing),
            None => Err(metadata_error(path, error)),
        },
        Err(error) => Err(metadata_error(path, error)),
    }
}

fn list_existing(path: &Path, metadata: &Metadata, hidden: Hidden, listing: &mut Listing) -> Result<(), Error> {
    let kind = metadata.file_type();
    if kind.is_dir() {
        return walk::list_folder(path, hidden, listing);
    }
    if kind.is_socket() {
        return Err(Error::Socket { path: path.into() });
    }

    let input = if kind.is_file() {
        Input::sized(path.into(), metadata.len(), Source::File)
    } else {
        Input::new(path.into(), 0, Source::Stream)
    };
    listing.inputs.push(input);
    Ok(())
}

fn metadata_error(path: &Path, source: io::Error) -> Error {
    match source.raw_os_error() {
        Some(libc::ELOOP) => Error::LinkCycle { link: path.into() },
        _ => Error::Metadata { path: path.into(), source },
    }
}

/// Whether a lookup failed because the path does not exist. If `a` is a file, `a/b` does not exist either.
fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

#[cfg(test)]
mod tests;
