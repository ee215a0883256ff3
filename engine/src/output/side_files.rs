//! Files that user code adds to a job's output: extra files that a task writes, and the parts of an output that is
//! split by key or has an output format. On one machine they go straight into the output. On a cluster, a task keeps
//! them on scratch, and its worker uploads them.

use std::io::{self, Write};
use std::sync::{Arc, Mutex};

use super::PartSummary;
use crate::error::Error;
use crate::mem::digest::{Digest, Digesting};
use crate::scratch::{self, Scratch};
use crate::sync::lock;

/// Maximum number of side files of a job.
pub const MAX_FILES: usize = 100_000;

/// Writes the content of a file. Returns its summary if the file is a part.
pub(crate) type Content<'c> = dyn FnMut(&mut (dyn Write + Send)) -> io::Result<Option<PartSummary>> + 'c;

/// The destination of side files.
pub(crate) trait SideFiles: Sync {
    /// Adds a file. `name` is its path in the output.
    fn add(&self, name: &str, content: &mut Content<'_>) -> Result<(), Error>;
}

/// A side file that a task of a cluster has written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SideFile {
    /// Its path in the output.
    pub name: String,
    /// The scratch file with its content.
    pub file: String,
    /// Its size in bytes.
    pub bytes: u64,
    /// Its digest.
    pub digest: Digest,
    /// Its summary, if it is a part. A task that writes its parts as side files leaves its regular part empty.
    pub part: Option<PartSummary>,
}

/// The error for two tasks that wrote side files with the same name.
pub fn duplicate_name(name: &str) -> Error {
    Error::Usage(format!(
        "a task left the file {name} for the output, as another task did; add $mapreduce_task_partition, the task's \
         number, to the name"
    ))
}

/// The error of a job with more than [`MAX_FILES`] side files.
pub fn too_many() -> Error {
    Error::Usage(format!("the output would have more than {MAX_FILES} files; write fewer, or use fewer tasks"))
}

/// Stores the side files of one task in scratch space.
pub(crate) struct OnScratch<'s> {
    scratch: &'s Arc<dyn Scratch>,
    /// Name of the task's own file, which is the prefix of the side files' names.
    prefix: &'s str,
    written: Mutex<Vec<SideFile>>,
}

impl<'s> OnScratch<'s> {
    /// Runs a task, and returns its result and its side files. If the task fails, its side files are removed.
    pub(crate) fn during<T>(
        scratch: &'s Arc<dyn Scratch>,
        prefix: &'s str,
        task: impl FnOnce(&Self) -> Result<T, Error>,
    ) -> Result<(T, Vec<SideFile>), Error> {
        let files = Self { scratch, prefix, written: Mutex::default() };
        let result = task(&files);
        let written = std::mem::take(&mut *lock(&files.written));
        if result.is_err() {
            // Files that cannot be removed here are removed with the job.
            for side in &written {
                drop(scratch.remove(&side.file));
            }
        }
        Ok((result?, written))
    }
}

impl SideFiles for OnScratch<'_> {
    fn add(&self, name: &str, content: &mut Content<'_>) -> Result<(), Error> {
        let mut written = lock(&self.written);
        let file = format!("{}.side-{}", self.prefix, written.len());
        let mut writer = Digesting::new(self.scratch.create(&file)?);
        let result = content(&mut writer).and_then(|part| writer.flush().map(|()| part));
        let write_error = scratch::Error::at("write", self.scratch.place(&file));
        let part = match result.map_err(write_error) {
            Ok(part) => part,
            Err(e) => {
                drop(self.scratch.remove(&file));
                return Err(e.into());
            }
        };

        let bytes = writer.digester.bytes();
        let digest = writer.digester.finish();
        written.push(SideFile { name: name.into(), file, bytes, digest, part });
        Ok(())
    }
}
