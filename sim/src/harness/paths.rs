//! Lets a test run a dataset with its production paths. On a simulated cluster, each path becomes an input whose name
//! is derived from the path.

use std::collections::btree_map::Entry;
use std::path::Path;

use gristmill_engine::dataset::input_name;
use gristmill_engine::input;

use super::Test;

/// Maximum bytes that a test reads from one path of this machine.
const MAX_BYTES: u64 = 64 << 20;

impl Test {
    /// For each path of the dataset that has no [`Test::input`], reads the real files at that path.
    pub(super) fn with_files_of_paths(mut self) -> Result<Self, String> {
        for path in self.entry.paths() {
            if let Entry::Vacant(input) = self.inputs.entry(input_name(path)) {
                let advice = |why| format!("{why}; or give the test a sample with .input({path:?}, CONTENT)");
                let files = read(path).map_err(advice)?;
                input.insert(files.into_iter().map(Into::into).collect());
            }
        }
        Ok(self)
    }

    /// Replaces the derived input names in a message with the original paths.
    pub(super) fn with_original_paths(&self, message: String) -> String {
        let paths = self.paths.iter().chain(self.entry.paths());
        paths.fold(message, |message, path| message.replace(&input_name(path), &path.to_string_lossy()))
    }
}

/// The contents of the files that a job would read.
fn read(path: &Path) -> Result<Vec<Vec<u8>>, String> {
    let files = input::list(&[path.into()]).map_err(|e| e.to_string())?;
    if files.iter().map(|file| file.len).sum::<u64>() > MAX_BYTES {
        return Err(format!(
            "{} has more than the {} MiB that a test reads; make it smaller",
            path.display(),
            MAX_BYTES >> 20
        ));
    }

    let read = |file: &input::Input| {
        std::fs::read(&file.path).map_err(|e| format!("cannot read {}: {e}", file.path.display()))
    };
    files.iter().map(read).collect()
}
