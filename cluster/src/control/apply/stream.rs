//! Advances the read position of a stream, and fails a stream if parts that it has delivered would become invalid.

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::refused::Code;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_proto::v1::{JobError, job_error::Reason};

use super::{ACCEPTED, ALREADY, ApplyContext, Change};
use crate::control::ids::TaskId;
use crate::control::job::{Job, JobState};
use crate::control::jobs::Jobs;
use crate::control::message::job_error;
use crate::control::refusal::{Decision, no_job, refused};

impl Jobs {
    pub(super) fn read_parts(&mut self, cx: &mut ApplyContext, read: wire::ReadParts) -> Decision<Outcome> {
        let job = self.get_mut(read.job).ok_or_else(|| no_job(read.job))?;
        if read.parts <= job.parts_read {
            return Ok(ALREADY);
        }

        let is_open_stream = job.is_open() && job.is_stream();
        let skips_parts = read.parts - 1 > job.parts_read;
        let is_part_done = job.part(job.parts_read).is_some();
        if !is_open_stream || skips_parts || !is_part_done {
            let message = format!("part {} of job {} has not been read", job.parts_read, read.job);
            return Err(refused(Code::State, message, "read the parts in order"));
        }

        let old_window_end = job.window().end;
        let state_before = job.state;
        job.parts_read = read.parts;
        job.advance(cx.now_ms);

        let (stage, _) = job.last_stage();
        for partition in old_window_end..job.window().end {
            cx.changes.push(Change::Task(TaskId { job: read.job, stage, partition }));
        }
        if job.state != state_before {
            cx.changes.push(Change::Job(read.job));
        }
        Ok(ACCEPTED)
    }

    /// Fails a stream that was restored from a backup, because the old cluster may have delivered and deleted more
    /// parts after the backup was taken.
    pub(super) fn break_stream(&mut self, cx: &mut ApplyContext, id: u64) {
        let Some(job) = self.unarchived.get(&id) else { return };
        let is_submitted_stream = job.is_stream() && job.pass.is_none();
        let is_undecided = !job.has_ended() && !self.is_committing(job);
        if is_submitted_stream && is_undecided {
            let error = broken("the cluster was restored from a backup", "read it anew");
            self.end(cx, id, JobState::Failed, Some(error));
        }
    }
}

impl Job {
    /// Returns an error if a map ran again and produced different output, when the stream's reader may already have
    /// received parts that were computed from the old output.
    pub(super) fn check_stream(&self, task: TaskId, done: &wire::Done) -> Result<(), JobError> {
        let before = self.task(task.stage, task.partition).and_then(|record| record.result.as_ref());
        if self.has_delivered() && before.is_some_and(|before| before.digest != *done.digest) {
            let why = format!("the output of map {} was lost, and was different when it ran again", task.partition);
            return Err(broken(&why, "make the functions deterministic, or store the result before you read it"));
        }
        Ok(())
    }
}

fn broken(why: &str, next_step: &str) -> JobError {
    let message = format!("the stream cannot go on: {why}");
    job_error(Reason::TaskFailed, message, next_step)
}
