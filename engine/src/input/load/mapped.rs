//! The mappings of large files: shared by all threads, guarded against files that shrink, and released in ranges.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::sync::{Arc, Weak};

use super::{RELEASE_STEP, Sources};
use crate::error::Error;
use crate::exec::{Exec, in_order};
use crate::input::Source;
use crate::mem::pages;
use crate::mem::sigbus::Guard;
use crate::sync::lock;

pub(crate) struct Mapped {
    // Declared before the mapping so that it is dropped first.
    guard: Guard,
    pub(super) map: memmap2::Mmap,
    /// Device and inode of the file.
    file_id: (u64, u64),
}

impl Sources {
    /// The mapping of a large file, shared by all threads; `None` for remote inputs.
    pub(super) fn map(&self, input_id: u32) -> Result<Option<Arc<Mapped>>, Error> {
        if self.inputs[input_id as usize].source != Source::File {
            return Ok(None);
        }

        let mut mappings = lock(&self.mapped);
        if let Some(mapped) = mappings.get(&input_id).and_then(Weak::upgrade) {
            return Ok(Some(mapped));
        }

        let mapped = Arc::new(self.open(input_id)?);
        mappings.insert(input_id, Arc::downgrade(&mapped));
        Ok(Some(mapped))
    }

    fn open(&self, input_id: u32) -> Result<Mapped, Error> {
        let input = &self.inputs[input_id as usize];
        let fail = |e| self.read_error(input_id, 0, e);
        let file = File::open(&input.path).map_err(|e| self.open_error(input_id, e))?;
        let metadata = file.metadata().map_err(fail)?;
        if metadata.len() < input.len {
            return Err(self.shrank(input_id, metadata.len()));
        }

        let file_id = (metadata.dev(), metadata.ino());
        // The mapping is private, because FUSE with `direct_io` refuses shared ones.
        // SAFETY: others may write to the file while it is mapped. Bytes are read through plain loads that make no
        // assumption about their values, a file that shrinks is caught by the guard, and a writer can at worst make
        // this job's result reflect some of its changes, as reading would.
        let map = unsafe { memmap2::MmapOptions::new().len(input.len as usize).map_copy_read_only(&file) };
        let map = map.map_err(fail)?;
        Ok(Mapped { guard: Guard::new(map.as_ptr(), map.len()), map, file_id })
    }

    /// Fails if the file shrank below `end`: bytes read from the mapping may then be zeros instead of the file's.
    pub(super) fn check(&self, input_id: u32, mapped: &Mapped, end: u64) -> Result<(), Error> {
        let len = match std::fs::metadata(&self.inputs[input_id as usize].path) {
            Ok(metadata) if (metadata.dev(), metadata.ino()) == mapped.file_id => metadata.len(),
            // The file was deleted or replaced. The mapping still shows the old file, which can no longer be truncated
            // through this path, so treat it as intact.
            Ok(_) => end,
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => end,
            Err(e) => return Err(self.read_error(input_id, 0, e)),
        };

        // Check the length as well as the guard: within the last page of a truncated file, reads beyond the end return
        // zeros without a fault.
        if len < end || mapped.guard.was_hit() {
            return Err(self.shrank(input_id, len));
        }
        Ok(())
    }

    /// Fails if an input that stays mapped until the job ends has shrunk.
    pub(crate) fn check_pinned(&self) -> Result<(), Error> {
        for (input_id, mapped) in lock(&self.pinned).iter() {
            self.check(*input_id, mapped, mapped.map.len() as u64)?;
        }
        Ok(())
    }

    /// Releases the pages of pinned mappings. The kernel reads them again on the next access.
    pub(crate) fn release_pinned(&self) {
        for mapped in lock(&self.pinned).values() {
            mapped.release(0..mapped.map.len());
        }
    }

    /// Like `release_pinned`, but in parallel, for the end of a job. Unmapping would release all pages on a single
    /// thread.
    pub(crate) fn release_pinned_on(&self, exec: &dyn Exec) {
        let pinned = lock(&self.pinned);
        let step = RELEASE_STEP as usize;
        let mut starts = Vec::new();
        for mapped in pinned.values() {
            for start in (0..mapped.map.len()).step_by(step) {
                starts.push((mapped, start));
            }
        }
        in_order(exec, starts.len(), &|index| {
            let (mapped, start) = starts[index];
            let end = mapped.map.len().min(start + step);
            mapped.release(start..end);
        });
    }
}

impl Mapped {
    /// Drops the pages of a range from memory. Files are mapped whole and only released in ranges, because a record can
    /// span two ranges and must be contiguous in memory.
    pub(super) fn release(&self, range: Range<usize>) {
        if !self.guard.was_hit() {
            // SAFETY: the mapping is of a file, and the guard has replaced none of its pages.
            unsafe { pages::release(&self.map, range) };
        }
    }
}
