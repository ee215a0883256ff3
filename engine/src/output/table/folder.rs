//! Appends to a table in a local folder. A lock on `_SUCCESS` serialises the writers. They sync everything that they
//! commit, because a manifest truncated by a power loss would lose the earlier parts too.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "this module writes outputs")]

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use super::{Addition, Append, Commit, INTENTS, Schema, Table, bad_records_of, sample, separate_output};
use crate::error::Error;
use crate::output::commit::{BAD_RECORDS, Manifest, Pending, SUCCESS};
use crate::scratch::{Folder, Scratch as _};

/// The error message for appending to a folder that is not the output of a job.
pub const FOREIGN: &str = "it is not the output of a job, since it has no _SUCCESS; choose another folder";

fn refused(table: &Path) -> impl Fn(String) -> Error {
    move |why| Error::Table { table: table.into(), why }
}

/// The table in a folder; `None` if the folder is missing or empty.
///
/// # Errors
/// Fails if it holds something else, or cannot be read.
pub fn read(folder: &Path) -> Result<Option<Table>, Error> {
    // Check for an empty folder first. In the opposite order, another job could create the table between the two steps,
    // and the folder would seem to have files but no manifest.
    if fs::read_dir(folder).map_or_else(|e| e.kind() == io::ErrorKind::NotFound, |mut all| all.next().is_none()) {
        return Ok(None);
    }

    match fs::read(folder.join(SUCCESS)) {
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Err(refused(folder)(FOREIGN.into()))
        }
        bytes => parsed(folder, &bytes.map_err(Error::write("read", folder.join(SUCCESS)))?).map(Some),
    }
}

fn parsed(folder: &Path, manifest: &[u8]) -> Result<Table, Error> {
    let mut table = Table::from_bytes(manifest).map_err(refused(folder))?;
    if let Some(part) = table.sample() {
        table.set_schema(schema_of(folder, &part.name).map_err(refused(folder))?);
    }
    Ok(table)
}

fn schema_of(folder: &Path, name: &str) -> Result<Schema, String> {
    let read = || {
        let file = File::open(folder.join(name))?;
        let len = file.metadata()?.len();
        for window in Schema::windows(name, len) {
            let mut bytes = vec![0; (window.end - window.start) as usize];
            file.read_exact_at(&mut bytes, window.start)?;
            if let Some(schema) = Schema::of_part(name, len, bytes) {
                return Ok(schema);
            }
        }
        Err(io::Error::other("it is damaged"))
    };
    read().map_err(|e| format!("{}: {e}", Schema::missing_in(name)))
}

/// Waits for the lock on the manifest of an output. Whoever replaces the manifest or its folder holds this lock.
pub(crate) fn lock(output: &Path) -> io::Result<File> {
    let path = output.join(SUCCESS);
    loop {
        // NFS locks only files that are open for writing (flock(2)).
        let file = File::options().read(true).write(true).open(&path).or_else(|_| File::open(&path))?;
        file.lock()?;
        // If the inode differs, the previous holder of the lock has replaced the file, so lock the new one.
        if file.metadata()?.ino() == fs::metadata(&path)?.ino() {
            return Ok(file);
        }
    }
}

/// A hidden folder beside a table, in which a job writes its output. It is removed when dropped.
#[derive(Debug)]
pub struct Staging {
    pending: Pending,
    /// The table, as the user has named it.
    shown: PathBuf,
}

impl Staging {
    /// Creates the folder.
    ///
    /// # Errors
    /// Fails if the path exists and is not an output, or the hidden folder cannot be created.
    pub fn begin(table: &Path) -> Result<Self, Error> {
        let real = table.canonicalize().unwrap_or_else(|_| table.into());
        Ok(Self { pending: Pending::begin(&real, true)?, shown: table.into() })
    }

    /// The folder that the job writes its output to. It does not exist yet.
    pub fn folder(&self) -> PathBuf {
        self.pending.inner()
    }

    /// Adds the staged output to the table. `job` is the job's unique id.
    ///
    /// # Errors
    /// Fails if the table rejects the output, or cannot be written.
    pub fn commit(&self, append: &Append, job: &str) -> Result<(), Error> {
        let own = self.folder();
        let folder = self.pending.target();
        let refused = refused(&self.shown);
        let failed = || Error::write("add to", &self.shown);
        let manifest = Manifest::read(&own).map_err(failed())?;
        let schema = sample(&manifest).map(|part| schema_of(&own, &part.name)).transpose().map_err(&refused)?;
        let mut files = std::collections::BTreeMap::from_iter(Folder::new(&own).list("")?);
        for part in &manifest.parts {
            files.remove(&part.name);
            File::open(own.join(&part.name)).and_then(|file| file.sync_all()).map_err(failed())?;
        }

        let addition =
            Addition::new((append, job), &manifest, schema.unwrap_or_default(), files.keys().map(String::as_str));
        let addition = addition.map_err(&refused)?;
        if let Some(partition) = addition.partitions().into_iter().find(|one| folder.join(one).join(SUCCESS).exists()) {
            return Err(refused(separate_output(partition)));
        }

        self.create(&folder).map_err(failed())?;
        let (mut held, mut bytes) = (lock(&folder).map_err(failed())?, Vec::new());
        held.read_to_end(&mut bytes).map_err(failed())?;
        let mut intents = intents(&folder);
        let commit = parsed(&folder, &bytes)?.commit(&addition).map_err(&refused)?;
        self.carry_out(&commit, &manifest, job).map_err(failed())?;
        intents.push(folder.join(&commit.intent.0));

        // The commit has succeeded, so ignore errors here. The next commit deletes any garbage that is left.
        for intent in intents.iter() {
            drop(sweep(&folder, &commit.table, intent));
        }
        Ok(())
    }

    /// Creates an empty table, unless there is one.
    fn create(&self, folder: &Path) -> io::Result<()> {
        fs::create_dir_all(folder)?;
        if fs::read_dir(folder)?.next().is_some() {
            return Ok(());
        }
        match fs::hard_link(self.written("empty", &Table::empty())?, folder.join(SUCCESS)) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            linked => linked.and_then(|()| sync_folders(folder, folder.parent().unwrap_or(folder))),
        }
    }

    fn carry_out(&self, commit: &Commit, manifest: &Manifest, job: &str) -> io::Result<()> {
        let own = self.folder();
        let folder = self.pending.target();

        // Write the manifest and the intent before moving any part. Tools that ignore the manifest can see uncommitted
        // parts, and this limits that window to the renames and folder syncs.
        let next = self.written("manifest", &commit.manifest)?;
        let mut moves = vec![(self.written("intent", &commit.intent.1)?, folder.join(&commit.intent.0))];
        moves.extend((manifest.bad_records > 0).then(|| (own.join(BAD_RECORDS), folder.join(bad_records_of(job)))));
        moves.extend(commit.parts.iter().map(|(n, name)| (own.join(&manifest.parts[*n].name), folder.join(name))));
        let mut parents = std::collections::BTreeSet::new();

        for (from, to) in &moves {
            let parent = to.parent().unwrap_or(&folder);
            if parents.insert(parent) {
                fs::create_dir_all(parent)?;
            }
            fs::rename(from, to)?;
        }

        parents.into_iter().try_for_each(|parent| sync_folders(parent, &folder))?;
        fs::rename(next, folder.join(SUCCESS))?;
        sync_folders(&folder, &folder)
    }

    /// Writes and syncs a hidden file.
    fn written(&self, name: &str, bytes: &[u8]) -> io::Result<PathBuf> {
        let path = self.folder().with_file_name(name);
        let mut file = File::create_new(&path)?;
        file.write_all(bytes).and_then(|()| file.sync_all()).map(|()| path)
    }
}

/// Syncs a folder, and its ancestors up to `last`.
fn sync_folders(folder: &Path, last: &Path) -> io::Result<()> {
    let mut all = folder.ancestors().take_while(|one| one.starts_with(last));
    all.try_for_each(|one| File::open(Path::new(".").join(one))?.sync_all())
}

fn intents(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder.join(INTENTS)).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// Deletes the files that an intent's commit has left behind, and any folders that become empty.
fn sweep(folder: &Path, table: &Table, intent: &Path) -> io::Result<()> {
    let garbage = table.garbage(&fs::read(intent)?);
    for path in garbage.parts.iter().map(|name| folder.join(name)).chain(garbage.has_ended.then(|| intent.into())) {
        fs::remove_file(&path).or_else(|e| if e.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(e) })?;
        let _ = path.ancestors().skip(1).take_while(|parent| *parent != folder).try_for_each(fs::remove_dir);
    }
    Ok(())
}
