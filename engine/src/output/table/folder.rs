//! Appends to a table in a local folder. The folder's lock serialises the writers. They sync everything that they
//! commit, because a manifest truncated by a power loss would lose the earlier parts too.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "this module writes outputs")]

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Addition, Append, Commit, INTENTS, Original, Rewrite, Schema, Table};
use super::{bad_records_of, check_replaced, is_origins, sample, separate_output};
use crate::error::{Error, Message};
use crate::file_system::{self, Ability, COPY, Entry, FolderLock, Models, Wait, move_file};
use crate::output::PartSummary;
use crate::output::commit::{BAD_RECORDS, Manifest, Pending, SUCCESS, read_manifest, recover};
use crate::scratch::{Folder, Scratch as _, TempFolder};

/// The error message for appending to a folder that is not the output of a job.
pub const FOREIGN: &str = "it is not the output of a job, since it has no _SUCCESS; choose another folder";

fn refused(table: &Path) -> impl Fn(String) -> Error {
    move |why| Error::Table { table: table.into(), why: why.into() }
}

/// The table in a folder; `None` if the folder is missing or empty.
///
/// # Errors
/// Fails if it holds something else, or cannot be read.
pub fn read(folder: &Path) -> Result<Option<Table>, Error> {
    recover(folder);
    file_system::refresh_path(folder);

    // Check for an empty folder first. In the opposite order, another job could create the table between the two steps,
    // and the folder would seem to have files but no manifest.
    let is_empty = file_system::is_empty(folder).unwrap_or_else(|e| e.kind() == io::ErrorKind::NotFound);
    if is_empty {
        return Ok(None);
    }

    match read_manifest(folder) {
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Err(refused(folder)(FOREIGN.into()))
        }
        Err(e) => Err(Error::write("read", folder.join(SUCCESS))(e)),
        Ok(bytes) => parsed(folder, &bytes).map(Some),
    }
}

/// The table in a folder that a job reads; `None` if the folder is not the output of a job.
///
/// # Errors
/// Fails if its manifest cannot be read.
pub fn upstream(folder: &Path) -> Result<Option<Table>, Error> {
    match read_manifest(folder) {
        Ok(bytes) => Ok(Table::from_bytes(&bytes).ok()),
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        Err(e) => Err(Error::write("read", folder.join(SUCCESS))(e)),
    }
}

fn parsed(folder: &Path, manifest: &[u8]) -> Result<Table, Error> {
    let mut table = Table::from_bytes(manifest).map_err(refused(folder))?;
    if let Some(part) = table.sample() {
        let schema = schema_of(folder, &part.name).map_err(refused(folder))?;
        table.set_schema(schema);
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

/// A hidden folder in which a job writes the output that it adds to a table. It is removed when dropped.
#[derive(Debug)]
pub struct Staging {
    pending: Pending,
    /// Holds the hidden folder if that cannot be beside the table.
    _elsewhere: Option<TempFolder>,
    table: PathBuf,
    /// The table, as the user has named it.
    shown: PathBuf,
}

impl Staging {
    /// Creates the folder beside the table, or below `scratch` if the table is a volume of its own.
    ///
    /// # Errors
    /// Fails if the path exists and is not an output, or the hidden folder cannot be created.
    pub fn begin(table: &Path, scratch: &Path) -> Result<Self, Error> {
        let real = table.canonicalize().unwrap_or_else(|_| table.into());
        let overwrite = true;
        if !file_system::is_mount_point(&real) {
            let pending = Pending::begin(&real, overwrite)?;
            pending.probe(Ability::LockFiles)?;
            return Ok(Self { pending, _elsewhere: None, table: real, shown: table.into() });
        }

        // Take the lock once, so that a volume which cannot be written fails before the job runs.
        read(table)?;
        FolderLock::take(|| file_system::open_folder(&real), Wait::Yes).map_err(Error::write("add to", table))?;

        let elsewhere = TempFolder::new(scratch, "table").map_err(Error::write("create a folder in", scratch))?;
        let pending = Pending::begin(&elsewhere.path().join("table"), overwrite)?;
        Ok(Self { pending, _elsewhere: Some(elsewhere), table: real, shown: table.into() })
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
        let staged = self.folder();
        let folder = &self.table;
        let refused = refused(&self.shown);
        let failed = || Error::write("add to", &self.shown);
        let manifest = Manifest::read(&staged).map_err(failed())?;
        let schema = match sample(&manifest) {
            Some(part) => schema_of(&staged, &part.name).map_err(&refused)?,
            None => Schema::default(),
        };

        let staged_files = Folder::new(&staged).list("")?;
        let mut files: std::collections::BTreeMap<_, _> = staged_files.into_iter().collect();
        for part in &manifest.parts {
            files.remove(&part.name);
            let file = File::open(staged.join(&part.name)).map_err(failed())?;
            file.sync_all().map_err(failed())?;
        }

        let other_files = files.keys().map(String::as_str);
        let mut addition = Addition::from_output(append, job, &manifest, schema, other_files).map_err(&refused)?;
        for name in files.keys() {
            if is_origins(name) {
                addition.add_origins(&fs::read(staged.join(name)).map_err(failed())?);
            } else if name == BAD_RECORDS {
                addition.set_bad_list(&fs::read(staged.join(name)).map_err(failed())?);
            }
        }

        for partition in addition.partitions() {
            if folder.join(partition).join(SUCCESS).exists() {
                return Err(refused(separate_output(partition)));
            }
        }

        for partition in addition.replaced_partitions() {
            for entry in fs::read_dir(folder.join(partition)).into_iter().flatten().flatten() {
                check_replaced(partition, &entry.file_name().to_string_lossy()).map_err(&refused)?;
            }
        }

        let _lock = self.lock().map_err(failed())?;
        let bytes = fs::read(folder.join(SUCCESS)).map_err(failed())?;

        let mut intents = intents(folder);
        let mut table = parsed(folder, &bytes)?;
        for part in table.unchecked_parts(&addition) {
            if folder.join(&part).exists() {
                let schema = schema_of(folder, &part).map_err(&refused)?;
                table.check_part(part, &schema);
            }
        }

        let mut commit = table.commit(&addition).map_err(|why| Error::Table { table: folder.into(), why })?;
        drop(table);

        let mut summaries = Vec::new();
        for (number, rewrite) in commit.rewrites.iter().enumerate() {
            let summary = self.write_copy(number, rewrite, &manifest);
            let refusal =
                |e: io::Error| Error::Table { table: self.shown.clone(), why: rewrite.refusal(Message::of(&e)) };
            summaries.push(summary.map_err(refusal)?);
        }
        commit.complete(&summaries).map_err(&refused)?;

        self.carry_out(&commit, &manifest, job).map_err(failed())?;
        let (intent_name, _) = &commit.intent;
        intents.push(folder.join(intent_name));

        // The commit has succeeded, so ignore errors here. The next commit deletes any garbage that is left.
        for intent in &intents {
            drop(sweep(folder, &commit.table, intent));
        }
        Ok(())
    }

    /// Waits for the table's lock. Creates an empty table, unless there is one.
    fn lock(&self) -> io::Result<FolderLock> {
        let folder = &self.table;
        recover(folder);
        let create_and_open = || {
            file_system::refresh_path(folder);
            fs::create_dir_all(folder)?;
            file_system::open_folder(folder)
        };
        let lock = FolderLock::take(create_and_open, Wait::Yes)?;

        if file_system::is_empty(folder)? {
            self.create()?;
        }
        Ok(lock)
    }

    fn create(&self) -> io::Result<()> {
        let folder = &self.table;
        let first_manifest = folder.join(COPY);
        move_file(&self.write_hidden("empty", &Table::empty())?, &first_manifest, folder, None)?;

        // A cluster creates its tables without the lock.
        match file_system::rename_to_free(Entry::at(&first_manifest), Entry::at(&folder.join(SUCCESS))) {
            Ok(()) => sync_folders(folder, folder.parent().unwrap_or(folder)),
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => fs::remove_file(first_manifest),
            Err(e) => Err(e),
        }
    }

    fn carry_out(&self, commit: &Commit, manifest: &Manifest, job: &str) -> io::Result<()> {
        let staged = self.folder();
        let folder = &self.table;

        // Write the manifest and the intent before moving any part. Tools that ignore the manifest can see uncommitted
        // parts, and this limits that window to the renames and folder syncs.
        let next_manifest = self.write_hidden("manifest", &commit.manifest)?;
        let (intent_name, intent_bytes) = &commit.intent;
        let intent = self.write_hidden("intent", intent_bytes)?;

        let mut moves = vec![(intent, PathBuf::from(intent_name))];
        if manifest.bad_records > 0 {
            moves.push((staged.join(BAD_RECORDS), bad_records_of(job).into()));
        }
        for (index, name_in_table) in &commit.parts {
            let staged_name = &manifest.parts[*index].name;
            moves.push((staged.join(staged_name), name_in_table.into()));
        }

        for (number, rewrite) in commit.rewrites.iter().enumerate() {
            moves.push((self.path_of_copy(number), rewrite.name.as_str().into()));
        }
        if let Some((name, bytes)) = &commit.empty_part {
            moves.push((self.write_hidden("part", bytes)?, name.into()));
        }

        // Choose the access of all files while the table has only its earlier ones.
        let mut models = Models::of(folder);
        let manifest_access = models.file(SUCCESS.as_ref())?;
        let accesses = moves.iter().map(|(_, name)| models.file(name)).collect::<io::Result<Vec<_>>>()?;

        let mut parents = std::collections::BTreeSet::new();
        for ((from, name), access) in moves.iter().zip(&accesses) {
            let parent = name.parent().unwrap_or(Path::new(""));
            let is_new = parents.insert(parent);
            if is_new {
                file_system::refresh_path(&folder.join(parent));
                models.create_folder(parent)?;
            }
            move_file(from, &folder.join(name), folder, access.as_ref())?;
        }

        for parent in parents {
            sync_folders(&folder.join(parent), folder)?;
        }

        move_file(&next_manifest, &folder.join(SUCCESS), folder, manifest_access.as_ref())?;
        sync_folders(folder, folder)
    }

    /// The hidden file that holds the commit's rewrite with this number.
    fn path_of_copy(&self, number: usize) -> PathBuf {
        self.folder().with_file_name(format!("rewritten-{number}"))
    }

    /// Writes and syncs that file. `manifest` is the job's.
    fn write_copy(&self, number: usize, rewrite: &Rewrite, manifest: &Manifest) -> io::Result<PartSummary> {
        let original = File::open(match &rewrite.original {
            Original::InTable(name) => self.table.join(name),
            Original::OfJob(index) => self.folder().join(&manifest.parts[*index].name),
        })?;
        let len = original.metadata()?.len();
        let read = move |out: &mut [u8], offset: u64| original.read_exact_at(out, offset);

        let mut file = File::create_new(self.path_of_copy(number))?;
        let summary = rewrite.write(Arc::new(read), len, &mut file)?;
        file.sync_all()?;
        Ok(summary)
    }

    /// Writes and syncs a hidden file.
    fn write_hidden(&self, name: &str, bytes: &[u8]) -> io::Result<PathBuf> {
        let path = self.folder().with_file_name(name);
        let mut file = File::create_new(&path)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        Ok(path)
    }
}

/// Syncs a folder, and its ancestors up to `last`.
fn sync_folders(folder: &Path, last: &Path) -> io::Result<()> {
    for ancestor in folder.ancestors().take_while(|ancestor| ancestor.starts_with(last)) {
        File::open(Path::new(".").join(ancestor))?.sync_all()?;
    }
    Ok(())
}

fn intents(folder: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(folder.join(INTENTS)) else { return Vec::new() };
    entries.flatten().map(|entry| entry.path()).collect()
}

/// Deletes the files that an intent's commit has left behind, and any folders that become empty.
fn sweep(folder: &Path, table: &Table, intent: &Path) -> io::Result<()> {
    let garbage = table.garbage(&fs::read(intent)?);
    let mut paths: Vec<_> = garbage.parts.iter().chain(&garbage.bad_list).map(|name| folder.join(name)).collect();
    if garbage.has_ended {
        paths.push(intent.into());
    }

    for path in paths {
        file_system::remove_if_present(&path)?;
        for parent in path.ancestors().skip(1) {
            if parent == folder {
                break;
            }

            let removal = fs::remove_dir(parent);
            if removal.is_err() {
                break;
            }
        }
    }
    Ok(())
}
