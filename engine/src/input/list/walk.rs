//! Walks folders: finds the input files and follows symbolic links. Each file and folder is read once, however many
//! links lead to it.
//!
//! Reading a folder also yields the kind of each entry. So a file costs one lookup, for its length, and a subfolder
//! costs none. The walk does not recurse: only the system's limit on paths bounds its depth.

use std::borrow::Cow;
use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::{self, DirEntry, FileType, Metadata};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use super::{Error, Hidden, Input, Listing, Outputs, Source, is_absent, metadata_error};
use crate::output::commit::SUCCESS;

/// Number of threads that list folders. Two threads hide most of the time spent waiting for the file system; more
/// threads gain little.
const THREADS: usize = 2;
/// Minimum number of folders in a level for which a second thread is started.
const FOLDERS_MIN: usize = 8;

/// Appends all files below `folder`. Fails if there are none.
pub(super) fn list_folder(folder: &Path, hidden: Hidden, listing: &mut Listing) -> Result<(), Error> {
    let mut walk = Walk::new(hidden, listing);
    let root = without_trailing_slashes(folder);
    walk.list_below(root.to_owned())?;
    let file_count = walk.end(root)?;
    if file_count == 0 {
        let path = folder.to_owned();
        return Err(Error::EmptyFolder { path });
    }
    Ok(())
}

/// Device and inode of a file or folder.
type Id = (u64, u64);

/// Lists the files of one spec, without duplicates. Symbolic links are followed last, and only if their target has not
/// been found already.
pub(super) struct Walk<'l> {
    pub(super) hidden: Hidden,
    /// Whether the user has asked for names that begin with `_`, so that outputs hide none of them.
    pub(super) wants_underscores: bool,
    /// The `_SUCCESS` files that were seen.
    pub(super) markers: Vec<PathBuf>,
    listing: &'l mut Listing,
    /// Number of inputs listed for earlier specs.
    earlier_inputs: usize,
    folders: Vec<PathBuf>,
    links: Vec<PathBuf>,
    /// Files and folders found so far. Filled only once there is a link to follow, because getting each entry's id
    /// costs a metadata lookup.
    seen: HashSet<Id>,
}

impl<'l> Walk<'l> {
    pub(super) fn new(hidden: Hidden, listing: &'l mut Listing) -> Self {
        Self {
            hidden,
            wants_underscores: false,
            markers: Vec::new(),
            earlier_inputs: listing.inputs.len(),
            listing,
            folders: Vec::new(),
            links: Vec::new(),
            seen: HashSet::new(),
        }
    }

    /// Adds an entry of a folder, with all that is below it.
    pub(super) fn add(&mut self, path: PathBuf, entry: &DirEntry) -> Result<(), Error> {
        match classify(path, entry)? {
            Entry::File(input) => self.listing.inputs.push(input),
            Entry::Folder(folder) => self.list_below(folder)?,
            Entry::Link(link) => self.links.push(link),
            Entry::Other(path, kind) => return Err(Error::NotAFile { path, kind }),
        }
        Ok(())
    }

    /// Appends all files below `folder`, if any.
    ///
    /// Goes level by level: the folders of a level are independent of each other, so wide levels are shared out among
    /// threads.
    fn list_below(&mut self, folder: PathBuf) -> Result<(), Error> {
        let mut level = vec![folder];
        while !level.is_empty() {
            let mut below = Vec::new();
            for part in list_level(&level, self.hidden) {
                let part = part?;
                below.extend(part.folders);
                self.listing.inputs.extend(part.inputs);
                self.listing.hidden += part.hidden;
                self.links.extend(part.links);
                self.markers.extend(part.markers);
            }

            self.folders.append(&mut level);
            if !self.seen.is_empty() {
                below = self.mark_seen(below)?;
            }
            level = below;
        }
        Ok(())
    }

    /// Follows the links. Returns the number of files that were listed. All of them are below `root`.
    pub(super) fn end(mut self, root: &Path) -> Result<usize, Error> {
        if !self.links.is_empty() {
            self.follow_links()?;
        }
        self.apply_outputs(root)?;
        Ok(self.listing.inputs.len() - self.earlier_inputs)
    }

    /// Removes the files that outputs hide, and refuses an output among other files.
    fn apply_outputs(&mut self, root: &Path) -> Result<(), Error> {
        let markers: Vec<_> = self.markers.iter().map(|marker| relative(marker, root)).collect();
        let found = self.listing.inputs.split_off(self.earlier_inputs);
        let paths: Vec<_> = found.iter().map(|input| relative(&input.path, root)).collect();
        let outputs = Outputs::new(markers.iter().map(|marker| &**marker), paths.iter().map(|path| &**path));

        let is_data = |path: &str| self.wants_underscores || !outputs.hides(path, self.hidden);
        let are_data: Vec<bool> = paths.iter().map(|path| is_data(path)).collect();
        let data = paths.iter().zip(&are_data).filter(|(_, is_data)| **is_data).map(|(path, _)| &**path);
        if let Some(output) = outputs.first_among_others(data) {
            return Err(Error::NestedOutput { output: root.join(output) });
        }

        for (input, is_data) in found.into_iter().zip(are_data) {
            if is_data {
                self.listing.inputs.push(input);
            } else {
                self.listing.hidden += 1;
            }
        }

        let folders = self.markers.iter().filter_map(|marker| marker.parent());
        let nested = folders.filter(|folder| *folder != root && !is_partition(folder));
        self.listing.outputs.extend(nested.map(Path::to_owned));
        Ok(())
    }

    fn follow_links(&mut self) -> Result<(), Error> {
        let folders = std::mem::take(&mut self.folders);
        self.mark_seen(folders)?;
        let mut files = Vec::new();

        // Follow links to folders first: the folders may contain the targets of links to files.
        while !self.links.is_empty() {
            let mut links = std::mem::take(&mut self.links);
            links.sort();
            for link in links {
                let target = target(&link)?;
                if !target.is_dir() {
                    files.push((link, target));
                    continue;
                }

                let is_new = self.seen.insert(id(&target));
                if is_new {
                    self.list_below(link)?;
                } else {
                    self.listing.repeated.push(link);
                }
            }
        }

        for input in &self.listing.inputs[self.earlier_inputs..] {
            let metadata = lookup(&input.path)?;
            self.seen.insert(id(&metadata));
        }

        for (link, target) in files {
            if !target.is_file() {
                let Entry::Other(path, kind) = of_other_kind(link, target.file_type()) else { continue };
                return Err(Error::NotAFile { path, kind });
            }

            let is_new = self.seen.insert(id(&target));
            if is_new {
                self.listing.inputs.push(Input::sized(link, target.len(), Source::File));
            } else {
                self.listing.repeated.push(link);
            }
        }
        Ok(())
    }

    /// Marks these folders as seen. Returns those that were new.
    fn mark_seen(&mut self, folders: Vec<PathBuf>) -> Result<Vec<PathBuf>, Error> {
        let mut unseen = Vec::new();
        for folder in folders {
            let metadata = lookup(&folder)?;
            let is_new = self.seen.insert(id(&metadata));
            if is_new {
                unseen.push(folder);
            }
        }
        Ok(unseen)
    }
}

/// The part of `path` below `root`, which it begins with.
fn relative<'p>(path: &'p Path, root: &Path) -> Cow<'p, str> {
    let below = path.as_os_str().as_bytes().get(root.as_os_str().len()..).unwrap_or_default();
    String::from_utf8_lossy(below.strip_prefix(b"/").unwrap_or(below))
}

pub(super) fn id(metadata: &Metadata) -> Id {
    (metadata.dev(), metadata.ino())
}

/// Metadata of a file or folder, after following links.
pub(super) fn lookup(path: &Path) -> Result<Metadata, Error> {
    let path = or_current(path);
    fs::metadata(path).map_err(|error| metadata_error(path, error))
}

/// What one thread found in the folders that it listed.
#[derive(Default)]
struct Found {
    folders: Vec<PathBuf>,
    inputs: Vec<Input>,
    hidden: u64,
    links: Vec<PathBuf>,
    markers: Vec<PathBuf>,
}

/// Lists the folders of one level. Returns one result per thread.
fn list_level(level: &[PathBuf], hidden: Hidden) -> Vec<Result<Found, Error>> {
    let next = AtomicUsize::new(0);
    let list_some = || {
        let mut found = Found::default();
        // Folders differ widely in size, so each thread takes the next one when it is free.
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(folder) = level.get(index) else { break };
            list_entries(folder, hidden, &mut found)?;
        }
        Ok(found)
    };

    thread::scope(|scope| {
        let helper_count = if level.len() < FOLDERS_MIN { 0 } else { THREADS - 1 };
        let mut helpers = Vec::new();
        for _ in 0..helper_count {
            // If a thread cannot be started, the others do its share.
            if let Ok(helper) = thread::Builder::new().spawn_scoped(scope, list_some) {
                helpers.push(helper);
            }
        }
        let mut parts = vec![list_some()];

        for helper in helpers {
            match helper.join() {
                Ok(part) => parts.push(part),
                Err(panic) => std::panic::resume_unwind(panic),
            }
        }
        parts
    })
}

fn list_entries(folder: &Path, hidden: Hidden, found: &mut Found) -> Result<(), Error> {
    for entry in read_folder(folder)? {
        let name = entry.file_name();
        if name == SUCCESS {
            found.markers.push(folder.join(&name));
        }
        if hidden.hides(name.as_bytes()) {
            found.hidden += 1;
            continue;
        }

        match classify(folder.join(name), &entry)? {
            Entry::Folder(path) => found.folders.push(path),
            Entry::File(input) => found.inputs.push(input),
            Entry::Link(link) => found.links.push(link),
            Entry::Other(path, kind) => return Err(Error::NotAFile { path, kind }),
        }
    }
    Ok(())
}

fn is_partition(folder: &Path) -> bool {
    folder.file_name().is_some_and(|name| name.as_bytes().contains(&b'='))
}

/// An entry of a folder.
enum Entry {
    Folder(PathBuf),
    File(Input),
    Link(PathBuf),
    Other(PathBuf, &'static str),
}

/// Classifies the entry at `path`.
///
/// `path` is passed separately because the entry's own path begins with `./` in the current folder.
fn classify(path: PathBuf, entry: &DirEntry) -> Result<Entry, Error> {
    let kind = entry.file_type();
    let kind = kind.map_err(|error| metadata_error(&path, error))?;
    if kind.is_symlink() {
        return Ok(Entry::Link(path));
    }

    if kind.is_file() {
        // The lookup is relative to the open folder, so that the system need not resolve the whole path.
        let metadata = entry.metadata();
        let len = metadata.map_err(|error| metadata_error(&path, error))?.len();
        return Ok(Entry::File(Input::sized(path, len, Source::File)));
    }
    Ok(of_other_kind(path, kind))
}

/// Whether the entry at `path` is a folder or a link to one. False if the lookup fails: the caller skips such entries.
pub(super) fn is_folder(path: &Path, entry: &DirEntry) -> bool {
    let Ok(kind) = entry.file_type() else { return false };
    if kind.is_symlink() { path.is_dir() } else { kind.is_dir() }
}

fn of_other_kind(path: PathBuf, kind: FileType) -> Entry {
    if kind.is_dir() {
        Entry::Folder(path)
    } else if kind.is_fifo() {
        Entry::Other(path, "a named pipe")
    } else if kind.is_socket() {
        Entry::Other(path, "a socket")
    } else {
        Entry::Other(path, "a device")
    }
}

/// Metadata of the target of a symbolic link.
fn target(link: &Path) -> Result<Metadata, Error> {
    match fs::metadata(link) {
        Err(error) if is_absent(&error) => {
            let target = fs::read_link(link).map_err(|_| metadata_error(link, error))?;
            Err(Error::BrokenLink { link: link.into(), target })
        }
        found => found.map_err(|error| metadata_error(link, error)),
    }
}

/// The entries of a folder; an empty path is the current folder.
pub(super) fn read_folder(folder: &Path) -> Result<Vec<DirEntry>, Error> {
    fs::read_dir(or_current(folder))
        .and_then(Iterator::collect)
        .map_err(|source| Error::Folder { path: or_current(folder).to_owned(), source })
}

fn or_current(folder: &Path) -> &Path {
    if folder.as_os_str().is_empty() { Path::new(".") } else { folder }
}

fn without_trailing_slashes(folder: &Path) -> &Path {
    let bytes = folder.as_os_str().as_bytes();
    let trimmed = match bytes.iter().rposition(|&b| b != b'/') {
        Some(last) => &bytes[..=last],
        None if bytes.is_empty() => bytes,
        None => b"/",
    };
    Path::new(OsStr::from_bytes(trimmed))
}
