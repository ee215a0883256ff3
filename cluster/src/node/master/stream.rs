//! `Jobs.Read`: serves the parts of a stream to its reader, and deletes the parts that the reader has finished.
//! `control/stream.rs` defines the rules of streams.

use std::sync::Arc;
use std::time::Duration;

use gristmill_engine::error::Message;
use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_proto::v1 as api;
use gristmill_raft::runtime::Instant as _;

use super::MasterEnv;
use super::consensus::Consensus;
use super::driver::Driver;
use super::error::{ApiError, Code, refused};
use super::jobs::Jobs;
use crate::control::job::Job;
use crate::control::rights::Principal;
use crate::control::{commit, message, task};
use crate::node::{clock, objects};
use crate::store::{self, Name, Store as _};

/// Maximum time that a call waits for the requested part to be written.
const WAIT: Duration = Duration::from_secs(2);
/// Maximum number of bytes of a part in one response.
const PIECE: u64 = 1 << 20;

/// Serves the readers of streams.
pub(super) struct Streams<'n, E: MasterEnv> {
    pub(super) env: &'n E,
    pub(super) consensus: &'n Consensus<E>,
    pub(super) driver: &'n Arc<Driver<E>>,
    pub(super) jobs: Jobs<'n, E>,
}

impl<E: MasterEnv> Streams<'_, E> {
    /// `Jobs.Read`.
    pub(super) async fn read(
        &self,
        who: &Principal,
        request: &api::ReadRequest,
    ) -> Result<api::ReadResponse, ApiError> {
        let api::ReadRequest { part, offset, .. } = *request;
        let status = self.jobs.job(who, &request.job).await?;
        let is_owner = *status.principal == *who.name;
        let is_stream = status.spec.as_ref().is_some_and(|spec| spec.read_ahead > 0);
        if !is_owner || !is_stream {
            let message = format!("job {} is not a stream of yours", status.id);
            return Err(refused(Code::State, message, "fetch its output once it has completed"));
        }

        let has_ended = status.state() >= api::JobState::Completed;
        if has_ended {
            return after_the_end(&status, part);
        }

        let number = self.jobs.number(&request.job)?;
        let begun = clock::now::<E::Rt>();
        loop {
            let remaining = knob!(WAIT, 0, 500).saturating_sub(begun.elapsed());
            let changed = self.driver.changed(remaining);
            if let Some(job) = self.writer_of(number) {
                if let Some(leading) = self.driver.leading().as_mut() {
                    leading.master.reader_asked(job.id);
                }

                self.move_reader(who, &job, part).await?;
                if part == job.parts() {
                    return Ok(api::ReadResponse { ended: true, ..Default::default() });
                }

                if job.part(part).is_some() {
                    let failed = |e| refused(Code::Unavailable, format!("cannot read part {part}: {e}"), "try again");
                    return self.piece(&job, part, offset).await.map_err(failed);
                }
            }

            if remaining.is_zero() {
                return Ok(api::ReadResponse::default());
            }
            changed.await;
        }
    }

    /// The job that writes a stream's parts: the stream job itself or, if it has steps, its last pass. `None` until
    /// that job is planned.
    fn writer_of(&self, stream: u64) -> Option<Arc<Job>> {
        let state = self.consensus.state();
        let job = state.job(stream)?;
        let writer = state.pass_of(job).unwrap_or(job);
        if writer.is_stream() && writer.plan.is_some() { Some(writer.clone()) } else { None }
    }

    async fn move_reader(&self, who: &Principal, job: &Job, part: u32) -> Result<(), ApiError> {
        if part < job.parts_read {
            return Err(was_read(part));
        }
        if part == job.parts_read {
            return Ok(());
        }

        let read = Action::ReadParts(wire::ReadParts { job: job.id, parts: part });
        if let Outcome::Refused(refusal) = self.consensus.propose(who, read).await? {
            return Err(refusal.into());
        }

        // Delete the previous part, unless it is the last one, which the job publishes. If the deletion fails, the part
        // is deleted later with the job's other objects.
        if part < job.parts()
            && let Ok(name) = self.name_of(job, part - 1)
        {
            let _ = self.env.store().delete(&name, None).await;
        }
        Ok(())
    }

    fn name_of(&self, job: &Job, part: u32) -> Result<Name, store::Error> {
        let name = |result: &task::Result| commit::part(self.consensus.state().cluster(), job.id, part, result.attempt);
        Name::new(job.part(part).map(name).unwrap_or_default())
    }

    async fn piece(&self, job: &Job, part: u32, offset: u64) -> Result<api::ReadResponse, store::Error> {
        let name = self.name_of(job, part)?;
        let part_bytes = job.part(part).map_or(0, |result| result.done.length);
        let start = offset.min(part_bytes);
        let end = offset.saturating_add(knob!(PIECE, input / 8)).min(part_bytes);

        let content = if start < end {
            objects::with_retries::<E::Rt, _, _>(|| self.env.store().get(&name, start..end)).await?
        } else {
            Vec::new()
        };
        if content.len() as u64 != end - start {
            let message = format!("{name} is shorter than its task has reported");
            return Err(store::Error::new(store::Kind::Corrupt, message));
        }

        let chunk = api::Chunk { crc32c: Some(crc32c::crc32c(&content)), content: content.into(), part: None };
        Ok(api::ReadResponse { chunk: Some(chunk), part_bytes, ended: false })
    }
}

/// The response for a job that has ended. Reports the end of the stream only if the job completed and the reader has
/// read all parts.
fn after_the_end(status: &api::JobStatus, part: u32) -> Result<api::ReadResponse, ApiError> {
    if let Some(error) = &status.error {
        let problem = Message::from(format!("job {} has not completed: ", status.id));
        return Err(refused(Code::State, problem + message::read(&error.message, &error.fields), ""));
    }

    let maps = status.maps.unwrap_or_default().total;
    let reduces = status.reduces.unwrap_or_default().total;
    let parts = if reduces == 0 { maps } else { reduces };
    if part != parts {
        return Err(was_read(part));
    }
    Ok(api::ReadResponse { ended: true, ..Default::default() })
}

fn was_read(part: u32) -> ApiError {
    refused(Code::State, format!("part {part} of the stream is gone"), "read a stream once, in order, with one reader")
}
