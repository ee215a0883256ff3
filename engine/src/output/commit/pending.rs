//! An output under construction: a hidden folder beside the target, published by one rename when it is complete.
//!
//! To overwrite an old output, the new one is synced to disk and the two folders are exchanged; then the old one is
//! checked and removed. If the check finds that the old folder is not a job's output, the exchange is undone. A process
//! has a [`Claim`] on its hidden folder. The next job for the same output cleans up after the processes that have died.
//!
//! The hidden folder of an output that exists is closed to other accounts. It gets the old output's access when it is
//! complete.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::durable::{sync_folder, sync_tree};
use super::target::{check, is_replaceable, neighbours, plain};
use super::{BAD_RECORDS, Manifest, SUCCESS, lock_output};
use crate::error::Error;
use crate::file_system::{self, Ability, Access, Claim, Entry, Wait};

/// Maximum attempts of a step that another job can disturb, by removing a parent folder or by replacing the output.
const TRIES: usize = 100;
/// Completes "cannot … OUTPUT".
const KEEP_ACCESS: &str = "keep the permissions of";

/// A hidden folder where an output is being made. Removed when dropped, unless published.
#[derive(Debug)]
pub(crate) struct Pending {
    target: PathBuf,
    overwrite: bool,
    published: bool,
    /// Whether the hidden folder is complete and on disk.
    is_durable: bool,
    /// The access to the folder of the old output, when the job began.
    old_access: Option<Access>,
    claim: Claim,
    /// Dropped after the claim, whose lock file is in one of these folders.
    _parents: Parents,
}

impl Pending {
    /// Cleans up after dead processes, rejects an existing output, and creates a hidden folder.
    pub(crate) fn begin(target: &Path, overwrite: bool) -> Result<Self, Error> {
        recover(target);
        check(target, overwrite)?;
        let target = plain(target);
        let (parent, prefix) = neighbours(&target);
        let parents = Parents::make(&parent)?;
        let old_access = Access::of_folder(&target).map_err(Error::write("look up", &target))?;
        let mode = if old_access.is_some() { 0o700 } else { 0o777 };
        let claim = parents.claim_folder(&prefix, mode).map_err(Error::write("create a folder in", &parent))?;

        let pending =
            Self { target, overwrite, published: false, is_durable: false, old_access, claim, _parents: parents };
        if let Some(access) = &pending.old_access {
            access.for_staging().apply_at(pending.hidden()).map_err(Error::write(KEEP_ACCESS, &pending.target))?;
        }
        pending.probe(Ability::RenameFolders)?;
        Ok(pending)
    }

    pub(crate) fn target(&self) -> PathBuf {
        self.target.clone()
    }

    /// Fails if the output's file system lacks an ability.
    pub(crate) fn probe(&self, ability: Ability) -> Result<(), Error> {
        ability.probe(self.hidden()).map_err(Error::write("write", &self.target))
    }

    fn hidden(&self) -> &Path {
        self.claim.folder()
    }

    /// Creates a file in the hidden folder.
    pub(crate) fn create(&self, name: &str) -> Result<File, Error> {
        let path = self.hidden().join(name);
        File::create_new(&path).map_err(Error::write("create", self.target.join(name)))
    }

    /// Writes a whole file into the hidden folder.
    pub(crate) fn write<T>(
        &self,
        name: &str,
        content: impl FnOnce(&mut (dyn Write + Send)) -> io::Result<T>,
    ) -> Result<T, Error> {
        let path = self.hidden().join(name);
        let write = || -> io::Result<T> {
            if let Some(parent) = path.parent() {
                fs::create_dir_all(parent)?;
            }

            let mut file = File::create_new(&path)?;
            content(&mut file)
        };
        write().map_err(Error::write("write", self.target.join(name)))
    }

    /// Removes a file from the hidden folder.
    pub(crate) fn remove(&self, name: &str) -> Result<(), Error> {
        fs::remove_file(self.hidden().join(name)).map_err(Error::write("remove", self.target.join(name)))
    }

    /// A path in the hidden folder, to which a job can write an output for [`Pending::publish_inner`].
    pub(crate) fn inner(&self) -> PathBuf {
        self.hidden().join(".inner")
    }

    /// Publishes the output at [`Pending::inner`]. `earlier` holds more bad records, one per line, which are listed
    /// before the output's own.
    pub(crate) fn publish_inner(self, earlier: &[u8], sync: bool) -> Result<(), Error> {
        let inner = self.inner();
        let move_up = || {
            let manifest = Manifest::read(&inner)?;
            let entries: Vec<_> = fs::read_dir(&inner)?.collect::<io::Result<_>>()?;
            for entry in entries {
                let name = entry.file_name();
                if name != SUCCESS {
                    fs::rename(entry.path(), self.hidden().join(name))?;
                }
            }
            fs::remove_dir_all(&inner).map(|()| manifest)
        };

        let mut manifest = move_up().map_err(Error::write("publish", &self.target))?;
        if !earlier.is_empty() {
            manifest.bad_records += memchr::memchr_iter(b'\n', earlier).count() as u64;
            self.prepend_bad_records(earlier).map_err(Error::write("write", self.target.join(BAD_RECORDS)))?;
        }
        self.publish(&manifest, sync)
    }

    fn prepend_bad_records(&self, earlier: &[u8]) -> io::Result<()> {
        let own = super::bad_records(self.hidden())?;
        let path = self.hidden().join(BAD_RECORDS);
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }

        let mut file = File::create(path)?;
        file.write_all(earlier)?;
        file.write_all(&own)
    }

    /// Publishes the output with its manifest. It is made durable first if `sync` is set, or if it replaces another.
    pub(crate) fn publish(mut self, manifest: &Manifest, sync: bool) -> Result<(), Error> {
        let json = manifest.to_bytes().map_err(Error::write("write", SUCCESS))?;
        self.write(SUCCESS, |file| file.write_all(&json))?;
        self.inherit_access().map_err(Error::write(KEEP_ACCESS, &self.target))?;
        if sync {
            self.make_durable()?;
        }

        self.rename()?;
        self.published = true;
        if sync {
            let (parent, _) = neighbours(&self.target);
            sync_folder(&parent).map_err(Error::write("sync", parent))?;
        }
        Ok(())
    }

    fn inherit_access(&self) -> io::Result<()> {
        match &self.old_access {
            _ if !self.overwrite => Ok(()),
            _ if self.target.is_dir() => file_system::inherit_access(self.hidden(), &self.target),
            // The old output was removed while the job ran.
            Some(access) => access.apply_at(self.hidden()),
            None => Ok(()),
        }
    }

    fn make_durable(&mut self) -> Result<(), Error> {
        if !self.is_durable {
            sync_tree(self.hidden()).map_err(Error::write("write", &self.target))?;
            self.is_durable = true;
        }
        Ok(())
    }

    /// Gives the hidden folder the output's name.
    fn rename(&mut self) -> Result<(), Error> {
        for _ in 0..TRIES {
            file_system::refresh_path(&self.target);
            match file_system::rename_to_free(Entry::at(self.hidden()), Entry::at(&self.target)) {
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
                renamed => return renamed.map_err(Error::write("publish", &self.target)),
            }
            if !self.overwrite {
                return Err(Error::OutputExists(self.target.clone()));
            }

            self.make_durable()?;
            let is_replaced = self.replace()?;
            if is_replaced {
                return Ok(());
            }
        }
        Err(Error::write("publish", &self.target)(io::Error::other("other jobs keep replacing it")))
    }

    /// Exchanges the old output for the new one, and removes the old one if it may be replaced. Returns `false` if
    /// another job has replaced the old output at the same moment.
    fn replace(&mut self) -> Result<bool, Error> {
        // Wait for any job that is appending to the old output. Ignore a failure to lock: no job can append there.
        let lock = lock_output(|| file_system::open_folder(&self.target), Wait::Yes);
        let spare = self.claim.spare();
        let swap = || file_system::exchange(Entry::at(self.hidden()), Entry::at(&self.target), Entry::at(&spare));
        if fs::symlink_metadata(&self.target).is_ok_and(|metadata| !is_replaceable(&self.target, &metadata)) {
            return Err(Error::NotAnOutput(self.target.clone()));
        }

        match swap() {
            Ok(()) => {}
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists) => {
                drop(lock);
                let _ = fs::remove_dir_all(&spare);
                return Ok(false);
            }
            Err(e) => return Err(Error::write("publish", &self.target)(e)),
        }

        // Check the old output again: until the exchange, other processes could still add files to it.
        let old_output = fs::symlink_metadata(self.hidden());
        if old_output.is_ok_and(|metadata| is_replaceable(self.hidden(), &metadata)) {
            // NFS cannot remove a folder with an open file.
            drop(lock);
            // The exchange must be on disk before the removal. The new output is already published, so ignore a
            // failure: `leftover` finds the old output later.
            let (parent, _) = neighbours(&self.target);
            let _ = sync_folder(&parent).and_then(|()| fs::remove_dir_all(self.hidden()));
            return Ok(true);
        }

        if let Err(e) = swap() {
            // The hidden folder now holds the old output: do not remove it on drop.
            self.published = true;
            let kept = self.hidden().display();
            let e =
                format!("the folder there is not a job's output; it was moved to {kept} and cannot be moved back: {e}");
            return Err(Error::write("publish", &self.target)(io::Error::other(e)));
        }
        Err(Error::NotAnOutput(self.target.clone()))
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if !self.published {
            // The job has already failed. If the folder cannot be removed, the next job tries again.
            let _ = fs::remove_dir_all(self.hidden());
        }
    }
}

/// The folders above an output that were created for it. Those that stay empty are removed on drop.
#[derive(Debug)]
struct Parents {
    parent: PathBuf,
    /// The created folders, deepest first.
    created: Vec<PathBuf>,
}

impl Parents {
    fn make(parent: &Path) -> Result<Self, Error> {
        let ancestors = parent.ancestors().filter(|folder| !folder.as_os_str().is_empty());
        let missing = ancestors.take_while(|folder| !folder.exists());
        let parents = Self { parent: parent.into(), created: missing.map(Path::to_path_buf).collect() };
        fs::create_dir_all(parent).map_err(Error::write("create folder", parent))?;
        Ok(parents)
    }

    /// Creates a hidden folder.
    fn claim_folder(&self, prefix: &OsStr, mode: u32) -> io::Result<Claim> {
        let claim = || Claim::create(&self.parent, prefix, "", mode);
        for _ in 1..TRIES {
            match claim() {
                // Another job has failed, and has removed the parent folder that it had created.
                Err(e) if e.kind() == io::ErrorKind::NotFound => fs::create_dir_all(&self.parent)?,
                claimed => return claimed,
            }
        }
        claim()
    }
}

impl Drop for Parents {
    fn drop(&mut self) {
        for folder in &self.created {
            let removal = fs::remove_dir(folder);
            if removal.is_err() {
                return;
            }
        }
    }
}

/// The hidden folders of an output that no living process has.
fn abandoned(target: &Path) -> Vec<Claim> {
    let (parent, prefix) = neighbours(target);
    let has_prefix = |name: &OsStr| name.as_bytes().starts_with(prefix.as_bytes());
    Claim::abandoned(&parent, has_prefix).collect()
}

/// Removes the hidden folders that dead processes have left beside an output. If one died in the middle of an exchange,
/// puts the old output back.
pub(crate) fn recover(target: &Path) {
    let target = plain(target);
    for claim in abandoned(&target) {
        let spare = claim.spare();
        if spare.exists() && claim.folder().exists() {
            let restored = file_system::rename_to_free(Entry::at(&spare), Entry::at(&target));
            if restored.is_err_and(|e| e.kind() != io::ErrorKind::AlreadyExists) {
                continue;
            }
        }

        // A folder that cannot be removed does no harm: readers never look at hidden folders.
        let _ = fs::remove_dir_all(spare);
        let _ = fs::remove_dir_all(claim.folder());
    }
}

/// The hidden folder that still holds a replaced output, if removing it failed.
fn leftover(target: &Path) -> Option<PathBuf> {
    let left = abandoned(&plain(target)).into_iter().find(|claim| claim.folder().exists())?;
    Some(left.folder().into())
}

/// A note for the user, if the output that was replaced could not be removed.
pub(crate) fn note_on_leftover(target: &Path) -> Option<String> {
    let old = leftover(target)?;
    Some(format!("the output is complete, but the replaced one cannot be removed: delete {}", old.display()))
}

#[cfg(test)]
mod tests {
    use super::super::{PartEntry, part_name};
    use super::*;
    use crate::output::PartSummary;
    use std::collections::BTreeMap;
    use std::os::unix::fs::symlink;

    fn manifest() -> Manifest {
        let summary = PartSummary { records: 1, bytes: 2, crc32c: 3 };
        let parts = vec![PartEntry { name: part_name(0, None), summary }];
        Manifest::new("test", parts, BTreeMap::from([("seen".into(), 4)]), 0)
    }

    fn make(target: &Path, overwrite: bool, content: &[u8]) -> Result<(), Error> {
        let pending = Pending::begin(target, overwrite)?;
        pending.write("part-00000", |file| file.write_all(content))?;
        assert!(!target.join("part-00000").exists() || overwrite);
        pending.publish(&manifest(), true)
    }

    fn names(folder: &Path) -> Vec<String> {
        let mut all: Vec<_> =
            fs::read_dir(folder).unwrap().map(|e| e.unwrap().file_name().to_string_lossy().into_owned()).collect();
        all.sort();
        all
    }

    #[test]
    fn outputs_appear_complete_and_are_replaced_only_on_request() {
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path().join("a/out");
        make(&out, false, b"one").unwrap();
        assert_eq!(Manifest::read(&out).unwrap(), manifest());
        assert!(matches!(make(&out, false, b"two"), Err(Error::OutputExists(_))));
        assert_eq!(fs::read(out.join("part-00000")).unwrap(), b"one");
        make(&out, true, b"three").unwrap();
        assert_eq!(fs::read(out.join("part-00000")).unwrap(), b"three");
        assert_eq!(names(&dir.path().join("a")), ["out"]);
    }

    #[test]
    fn folders_that_are_not_outputs_are_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("precious"), b"data").unwrap();
        let error = make(dir.path(), true, b"").unwrap_err();
        assert!(error.to_string().contains("_SUCCESS"), "{error}");
        assert_eq!(names(dir.path()), ["precious"]);
    }

    #[test]
    fn hidden_folders_of_failed_jobs_and_dead_processes_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path().join("out");
        drop(Pending::begin(&out, false).unwrap());
        assert_eq!(names(dir.path()), [""; 0]);
        // A killed process leaves a hidden folder without a lock.
        fs::create_dir(dir.path().join(".out.gristmill-dead")).unwrap();
        let living = Pending::begin(&out, false).unwrap();
        make(&out, false, b"x").unwrap();
        assert!(living.hidden().exists());
        assert!(!dir.path().join(".out.gristmill-dead").exists());
        assert!(matches!(living.publish(&manifest(), false), Err(Error::OutputExists(_))));
    }

    #[test]
    fn a_folder_that_stops_being_an_output_during_the_job_is_restored() {
        let precious = |out: &Path| fs::write(out.join("precious"), "data").unwrap();
        type Step<'s> = &'s dyn Fn(&Path);
        // Each case: the state when the job begins, and a change while it runs.
        let cases: [(Step<'_>, Step<'_>); 4] = [
            (&|_| {}, &|out| fs::create_dir(out).unwrap()),
            (&|out| fs::create_dir(out).unwrap(), &|_| {}),
            (&|out| make(out, false, b"old").unwrap(), &|out| fs::remove_file(out.join(SUCCESS)).unwrap()),
            (&|_| {}, &|out| symlink(".", out).unwrap()),
        ];
        for (n, (before, meanwhile)) in cases.iter().enumerate() {
            let dir = tempfile::tempdir().unwrap();
            let out = dir.path().join("out");
            before(&out);
            let pending = Pending::begin(&out, true).unwrap();
            meanwhile(&out);
            precious(&out);
            assert!(matches!(pending.publish(&manifest(), false), Err(Error::NotAnOutput(_))), "{n}");
            assert_eq!(fs::read(out.join("precious")).unwrap(), b"data", "{n}");
            assert_eq!(names(dir.path()).iter().filter(|name| name.starts_with('.')).count(), 0, "{n}");
        }
    }

    #[test]
    fn parent_folders_created_for_a_failed_output_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path().join("a/b/out");
        drop(Pending::begin(&out, false).unwrap());
        assert_eq!(names(dir.path()), [""; 0]);
        fs::create_dir(dir.path().join("a")).unwrap();
        drop(Pending::begin(&out, false).unwrap());
        assert_eq!(names(dir.path()), ["a"]);
        let failed = Pending::begin(&out, false).unwrap();
        fs::write(dir.path().join("a/b/of others"), "").unwrap();
        drop(failed);
        assert_eq!(names(&dir.path().join("a/b")), ["of others"]);
    }

    #[test]
    fn unusable_output_names_are_rejected_before_the_job() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        make(&path("real"), false, b"").unwrap();
        symlink("real", path("link")).unwrap();
        fs::write(path("file"), "").unwrap();
        for (name, overwrite, part) in [
            ("link", true, "is a symbolic link to real; name the folder itself"),
            ("file/out", false, "file is a file, not a folder"),
            ("real/..", true, "give the folder's own name"),
            ("none/..", false, "give the folder's own name"),
            (&"x".repeat(256), false, "the name is too long"),
        ] {
            let error = Pending::begin(&path(name), overwrite).unwrap_err().to_string();
            assert!(error.contains(part), "{name}: {error}");
        }
        assert!(check(Path::new(""), false).unwrap_err().to_string().contains("empty name"));
        for name in ["new/.", "slash/", &"y".repeat(245), &"y".repeat(255)] {
            make(&path(name), false, b"").unwrap();
            make(&path(name), true, b"").unwrap();
        }
        assert_eq!(names(dir.path()).iter().filter(|name| name.starts_with('.')).count(), 0);
    }

    #[test]
    fn an_exchange_that_was_cut_short_is_undone_only_if_the_new_output_had_not_arrived() {
        let dir = tempfile::tempdir().unwrap();
        let [out, hidden, spare] =
            ["out", ".out.gristmill-dead", ".out.gristmill-dead.old"].map(|name| dir.path().join(name));
        make(&out, false, b"old").unwrap();

        fs::rename(&out, &spare).unwrap();
        fs::create_dir(&hidden).unwrap();
        assert!(matches!(make(&out, false, b"new"), Err(Error::OutputExists(_))));
        assert_eq!(fs::read(out.join("part-00000")).unwrap(), b"old");
        assert_eq!(names(dir.path()), ["out"]);

        // Here the exchange had ended, and the user has deleted the new output.
        fs::rename(&out, &spare).unwrap();
        recover(&out);
        assert_eq!(names(dir.path()), [""; 0]);
    }

    #[test]
    fn an_old_output_that_could_not_be_removed_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path().join("out");
        assert_eq!(leftover(&out), None);
        fs::create_dir(dir.path().join(".out.gristmill-old")).unwrap();
        assert_eq!(leftover(&out), Some(dir.path().join(".out.gristmill-old")));
    }
}
