//! The tasks that workers run for a cluster's job. They do the same work as a [local run](crate::job::Job::run), but
//! exchange data only as objects, scratch files and digests.
//!
//! [`plan`] divides a listing of objects into map tasks. `survey` samples the input of a sorting job to find where its
//! parts begin. `map` writes one scratch file with a segment for each part, and `reduce` merges a part's segments from
//! all map tasks. A map task runs like a local job, except that its reduce step only combines pairs (`crate::reduce`),
//! and writes them to segments (`segment_file`) instead of parts. A reduce task runs like the final merge of a local
//! job that has spilled.
//!
//! `control` assigns tasks to workers, and `node` moves segments between them. Nothing here reads a clock, and all
//! threads come from [`Exec`](crate::exec::Exec).

mod excerpt;
mod input;
mod map;
pub mod plan;
mod reduce;
mod segment_file;
mod survey;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

pub use excerpt::Ranges;
pub use map::{BadRecords, MapOutput, MapTask};
pub use plan::{Object, Range, TaskPlan};
pub use reduce::{PartOutput, ReduceTask, Segment, SegmentBytes, empty_part};
pub use segment_file::SegmentEntry;

pub(crate) use input::TaskInput;
pub(crate) use map::{map, write_segments};
pub(crate) use reduce::{keep_bad_records, merge, reduce, write_part};
pub(crate) use survey::{survey, with_whole_input};

use crate::error::Error;
use crate::output::commit::{Manifest, PartEntry};
use crate::scratch::{Mapping, Scratch};

/// Identifies a task and its job, for user code.
#[derive(Clone, Copy, Debug, Default)]
pub struct TaskInfo<'t> {
    /// The job's name, as users see it.
    pub job: &'t str,
    /// Number of the map task or of the part.
    pub number: u32,
    /// Number of this attempt among all attempts at the task.
    pub attempt: u32,
    /// Number of map tasks in the job.
    pub maps: u32,
    /// Number of parts that are reduced; 0 if the job only maps.
    pub reduces: u32,
    /// Whether to save the input of a failed attempt for debugging, together with a command that repeats the attempt.
    pub keep: bool,
}

/// Runs a task that writes these files, and removes them if it fails.
fn removing_on_failure<T>(
    files: &[&str],
    scratch: &Arc<dyn Scratch>,
    run: impl FnOnce() -> Result<T, Error>,
) -> Result<T, Error> {
    run().inspect_err(|_| {
        // Ignore errors here, so that the task's own error is reported. Files that cannot be removed here are removed
        // with the job.
        for file in files {
            drop(scratch.remove(file));
        }
    })
}

/// Access to a job's input objects, by their index in the job's listing.
pub trait Objects: Sync {
    /// The bytes of a whole object.
    ///
    /// # Errors
    /// Fails if the object cannot be fetched or opened.
    fn map(&self, number: u32) -> io::Result<Arc<dyn Mapping>>;

    /// Access to byte ranges of a remote object, so that a task reads only the ranges that it needs. `None` if the
    /// whole object is on this machine.
    fn ranges(&self, number: u32) -> Option<Arc<dyn Ranges>> {
        let _ = number;
        None
    }

    /// Reads from an object at `offset`, and returns the number of bytes read: 0 at its end. Used for sampling, which
    /// does not need the whole object.
    ///
    /// # Errors
    /// Fails if the bytes cannot be read.
    fn read_at(&self, number: u32, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let mapping = self.map(number)?;
        let bytes = mapping.bytes();
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let rest = bytes.get(start..).unwrap_or_default();
        let n = rest.len().min(buf.len());
        buf[..n].copy_from_slice(&rest[..n]);
        if mapping.is_intact() { Ok(n) } else { Err(io::Error::other("it shrank while it was read")) }
    }
}

/// Encodes the manifest `_SUCCESS`. It is the manifest that a local job would write, plus the job's id. `counters`
/// holds signed values, cast to `u64`.
///
/// # Errors
/// Fails if encoding fails, which is not expected to happen.
pub fn manifest(
    app: &str,
    job: &str,
    parts: Vec<PartEntry>,
    counters: BTreeMap<String, u64>,
    bad_records: u64,
) -> Result<Vec<u8>, Error> {
    let counters = crate::stats::counters::from_bits(counters);
    let manifest = Manifest { job: Some(job.into()), ..Manifest::new(app, parts, counters, bad_records) };
    manifest.to_bytes().map_err(Error::write("write", crate::output::commit::SUCCESS))
}

/// Returns the error for a job with more than `allowed` bad records, otherwise `None`. A local run reports the same
/// error. `tasks` holds the bad records of each map task, in task order.
pub fn too_many_bad_records<'t>(tasks: impl IntoIterator<Item = &'t [u8]>, allowed: u64) -> Option<Error> {
    let mut remaining = usize::try_from(allowed).unwrap_or(usize::MAX);
    for lines in tasks {
        if let Some(error) = crate::pipeline::bad_record_error(lines, remaining) {
            return Some(error);
        }
        let count = lines.iter().filter(|byte| **byte == b'\n').count();
        remaining = remaining.saturating_sub(count);
    }
    None
}

/// Name and content of the output's file of bad records. It lists the bad records of all map tasks, in the order of the
/// tasks; `None` if there are none.
pub fn bad_records<'t>(tasks: impl IntoIterator<Item = &'t [u8]>) -> Option<(String, Vec<u8>)> {
    let lines: Vec<u8> = tasks.into_iter().flatten().copied().collect();
    if lines.is_empty() {
        return None;
    }
    Some((crate::output::commit::BAD_RECORDS.into(), lines))
}
