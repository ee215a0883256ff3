//! Stores the log of the files that the functions of a job file have used. `_checkpoint/task_files.py` decides what it
//! says.
//!
//! The sandbox keeps interpreters out of the checkpoint. So the first one checks a copy, and all send their lines as
//! notes, which also reach a task from its helpers.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use gristmill_engine::error::Error;
use gristmill_engine::file_system::private;
use gristmill_engine::job::Observer;

use crate::python::saved::shelf::unless_missing;

/// The name of the log, and of its copies.
const NAME: &str = ".opened";
/// Begins a note that is a line for the log.
pub(super) const MARK: char = '\0';

pub(super) struct OpenedLog {
    path: PathBuf,
}

fn write_failed(path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::Write { action: "write", path: path.into(), source }
}

impl OpenedLog {
    pub(super) fn new(checkpoint: &Path) -> Self {
        Self { path: checkpoint.join(NAME) }
    }

    /// Puts a file into an interpreter's folder, which tells it to observe files. It is empty except for the first.
    pub(super) fn provide(&self, folder: &Path, is_first: bool) -> Result<(), Error> {
        let content = if is_first { self.content()? } else { Vec::new() };
        let copy = folder.join(NAME);
        fs::write(&copy, content).map_err(write_failed(&copy))
    }

    fn content(&self) -> Result<Vec<u8>, Error> {
        // The job reports a checkpoint that is no folder.
        if !self.path.is_file() {
            return Ok(Vec::new());
        }

        let content = unless_missing(fs::read(&self.path));
        let failed = |source| Error::Read { name: self.path.display().to_string(), offset: 0, source };
        Ok(content.map_err(failed)?.unwrap_or_default())
    }

    /// Stores the log as the first interpreter has left it.
    pub(super) fn replace(&self, content: &str) -> Result<(), Error> {
        if self.content()? == content.as_bytes() {
            return Ok(());
        }

        let temporary = self.path.with_extension("new");
        let write = || {
            private::create_folder(self.path.parent().unwrap_or(&self.path))?;
            fs::write(&temporary, content)?;
            fs::rename(&temporary, &self.path)
        };
        write().map_err(write_failed(&self.path))
    }

    pub(super) fn append(&self, line: &str, observer: &dyn Observer) {
        let file = fs::OpenOptions::new().create(true).append(true).open(&self.path);
        if let Err(e) = file.and_then(|mut file| file.write_all(line.as_bytes())) {
            let path = self.path.display();
            observer.note(&format!("cannot write {path}: {e}; delete the checkpoint, which may miss a changed file"));
        }
    }
}
