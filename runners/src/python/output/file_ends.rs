//! Notes how much a task has written at the end of each of its input files, so that a table knows whose rows are whose.

use gristmill_engine::runner::FileEnd;

#[derive(Default)]
pub(crate) struct FileEnds {
    /// Whether the job asks for them.
    pub(crate) are_wanted: bool,
    /// Number of files whose input is complete.
    pub(crate) files: u32,
    /// Bytes of the lines that the task has written.
    pub(crate) text_bytes: u64,
    pub(crate) found: Vec<FileEnd>,
}
