//! Streams: jobs whose user reads the parts in order while the job runs (`JobSpec.read_ahead`).
//!
//! The state records how many parts were read. A task that writes a part starts only if the part is among the next
//! `read_ahead` unread parts. So a slow reader holds no slot, and the store holds few parts. The job commits once all
//! parts are read. A part that the reader may have seen must not change, so if a map runs again and produces different
//! output, a stream that may have delivered parts fails instead of starting a new epoch.

use std::ops::Range;

use imbl::Vector;

use super::ids::{Stage, TaskId};
use super::job::Job;
use super::task::{self, TaskRecord};

impl Job {
    /// The stage that writes the output, and the records of its tasks.
    pub(crate) fn last_stage(&self) -> (Stage, &Vector<TaskRecord>) {
        if self.ends_with_maps() { (Stage::Map, &self.maps) } else { (Stage::Reduce, &self.reduces) }
    }

    /// The records of the tasks that write the output.
    pub(super) fn last_tasks(&self) -> &Vector<TaskRecord> {
        let (_, tasks) = self.last_stage();
        tasks
    }

    pub(crate) fn is_stream(&self) -> bool {
        self.spec.read_ahead > 0
    }

    /// Number of parts of the output.
    pub(crate) fn parts(&self) -> u32 {
        u32::try_from(self.last_tasks().len()).unwrap_or(u32::MAX)
    }

    /// The result of the task that has written this part.
    pub(crate) fn part(&self, part: u32) -> Option<&task::Result> {
        self.last_tasks().get(part as usize)?.result.as_deref()
    }

    /// The unread parts of a stream that may be computed now.
    pub(super) fn window(&self) -> Range<u32> {
        let end = self.parts_read.saturating_add(self.spec.read_ahead);
        self.parts_read..end.min(self.parts())
    }

    /// Whether a task must wait because its part is too far ahead of the reader.
    pub(super) fn holds_back(&self, task: TaskId) -> bool {
        let (last_stage, _) = self.last_stage();
        let writes_stream = self.is_stream() && task.stage == last_stage;
        writes_stream && task.partition >= self.window().end
    }

    pub(super) fn has_unread_parts(&self) -> bool {
        self.is_stream() && self.parts_read < self.parts()
    }

    /// Whether the reader may already have received records of this job.
    pub(super) fn has_delivered(&self) -> bool {
        self.is_stream() && self.part(0).is_some()
    }

    /// Whether all parts in the window are done, so that the job cannot progress until the reader does.
    pub(super) fn waits_for_reader(&self) -> bool {
        self.has_unread_parts() && self.window().all(|part| self.part(part).is_some())
    }
}
