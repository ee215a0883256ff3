//! A user reads the parts of a stream while its job runs. `invariants/equal_output.rs` checks them.

use gristmill_proto::v1 as api;

use crate::workload::User;
use crate::workload::expect::{As::Me, Checked};

impl User {
    /// Reads parts until one is not ready, or stops early at random. Does nothing if the job is not a stream.
    pub(super) async fn read_stream(&mut self, job: &str) -> Checked {
        while let Some(request) = self.read_piece(job).await? {
            match self.roll(32) {
                0 => return Ok(()),
                1 => {
                    let earlier = api::ReadRequest { part: request.part.wrapping_sub(1), ..request };
                    let answer = self.attempt(&Me, earlier).await?;
                    let is_empty = !answer.as_ref().is_ok_and(|answer| answer.chunk.is_some() || answer.ended);
                    self.expect(is_empty, "a part is read out of order", answer)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Reads the next piece of a stream. Returns the request, or `None` if no piece is ready.
    pub(in crate::workload) async fn read_piece(&mut self, job: &str) -> Checked<Option<api::ReadRequest>> {
        let (part, offset) = match self.users.ledger().jobs.get(job).filter(|job| job.submission.read_ahead > 0) {
            Some(known) => (known.parts.len() as u32, known.unfinished_part.len() as u64),
            None => return Ok(None),
        };

        let request = api::ReadRequest { job: job.into(), part, offset };
        let answer = self.call(request.clone()).await?;
        let Some(chunk) = answer.chunk else { return Ok(None) };
        self.expect(chunk.crc32c == Some(crc32c::crc32c(&chunk.content)), "a piece is damaged", &request)?;

        if let Some(known) = self.users.ledger().jobs.get_mut(job) {
            known.unfinished_part.extend(chunk.content);
            if known.unfinished_part.len() as u64 >= answer.part_bytes {
                known.parts.push(std::mem::take(&mut known.unfinished_part));
            }
        }
        Ok(Some(request))
    }
}
