//! The folder of pool files. It is read again every few seconds. While a file is invalid, the last valid pools stay in force.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use gristmill_cluster::node::pods::{Pool, Reason, Seat};

use crate::pool::{self, File};
use crate::reason::reason;

/// Interval between reads. Kubernetes itself takes up to a minute to update a mounted ConfigMap (*ConfigMaps*, mounted
/// ConfigMaps are updated automatically).
pub(super) const READ_INTERVAL: Duration = Duration::from_secs(3);

/// The folder and its pools.
#[derive(Debug)]
pub(super) struct Folder {
    path: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The file contents or the error from the last read, used to detect changes.
    texts: Option<Result<BTreeMap<String, String>, String>>,
    /// The files from the last read in which all were valid.
    valid_files: BTreeMap<String, Arc<File>>,
    /// Whether any read has found all files valid.
    was_valid: bool,
    /// The current error, if a file is invalid.
    error: Option<Reason>,
}

impl Folder {
    /// Reads the folder for the first time. [`Folder::pools`] reports its errors.
    pub(super) fn new(path: PathBuf) -> Self {
        let folder = Self { path, state: Mutex::default() };
        folder.read_again();
        folder
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the folder and returns whether anything has changed. Blocks.
    pub(super) fn read_again(&self) -> bool {
        // The read can fail if Kubernetes replaces a ConfigMap's files at that moment. Retry once, to read the new
        // files.
        let texts = pool::texts(&self.path).or_else(|_| pool::texts(&self.path));
        let mut state = self.state();
        if state.texts.as_ref() == Some(&texts) {
            return false;
        }

        let parsed = match &texts {
            Ok(texts) => pool::files(texts),
            Err(error) => Err(error.clone()),
        };
        match parsed {
            Ok(files) => {
                state.valid_files = files.into_iter().map(|(name, file)| (name, Arc::new(file))).collect();
                state.error = None;
                state.was_valid = true;
            }
            Err(error) => state.error = Some(reason("PoolsInvalid", &error)),
        }

        state.texts = Some(texts);
        true
    }

    /// The last valid pools, or the error if the files have never been valid.
    pub(super) fn pools(&self) -> Result<Vec<Pool>, Reason> {
        let state = self.state();
        match &state.error {
            Some(error) if !state.was_valid => Err(error.clone()),
            _ => Ok(state.valid_files.values().map(|file| file.pool.clone()).collect()),
        }
    }

    /// The current error in the files.
    pub(super) fn trouble(&self) -> Option<Reason> {
        self.state().error.clone()
    }

    /// The pool file from which to build this seat's pod. `None` if the pool was removed or its generation has changed.
    pub(super) fn file(&self, seat: &Seat) -> Option<Arc<File>> {
        let state = self.state();
        state.valid_files.get(&seat.pool).filter(|file| file.pool.generation == seat.generation).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(image: &str) -> String {
        format!("max: 3\nslots: 1\ntemplate: {{spec: {{containers: [{{name: worker, image: {image}}}]}}}}")
    }

    #[test]
    fn an_invalid_file_keeps_the_last_valid_pools() {
        let dir = tempfile::tempdir().expect("the folder can be created");
        let write = |text: &str| std::fs::write(dir.path().join("a.yaml"), text).expect("the file can be written");
        write(&text("one"));
        let folder = Folder::new(dir.path().into());
        let first = folder.pools().expect("the files are valid").remove(0);
        let seat = Seat { pool: "a".into(), generation: first.generation, index: 0 };
        assert!(!folder.read_again() && folder.file(&seat).is_some());
        write("max: many");
        assert!(folder.read_again() && !folder.read_again());
        assert_eq!(folder.pools(), Ok(vec![first.clone()]));
        let error = folder.trouble().expect("the file is invalid");
        assert!(error.word == "PoolsInvalid" && error.text.starts_with("a.yaml: "), "{error}");
        assert!(folder.file(&seat).is_some());
        write(&text("two"));
        assert!(folder.read_again() && folder.trouble().is_none());
        assert_ne!(folder.pools().expect("the file is valid again").remove(0).generation, first.generation);
        assert!(folder.file(&seat).is_none());
        std::fs::remove_file(dir.path().join("a.yaml")).expect("the file exists");
        assert!(folder.read_again());
        assert_eq!(folder.pools(), Ok(Vec::new()));
    }

    #[test]
    fn a_missing_folder_is_an_error() {
        let folder = Folder::new("/nonexistent/pools".into());
        assert!(folder.pools().expect_err("the folder is missing").text.contains("cannot read /nonexistent/pools"));
    }
}
