//! Reads the parts of a stream for a Python program. It writes them to a folder as chunks of whole records, as a job on this
//! machine does (`code/src/python/task/delivery.rs`), and pauses while the program has not taken them.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use gristmill_engine::format::records;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::jobs_client::JobsClient;
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::failed;
use super::job::PAUSE;
use crate::cli::client::Client;
use crate::cli::output::Failure;
use crate::client::{self, request};

/// Pieces that are fetched at a time, and most chunks that wait for the program. Each has about 1 MiB.
const FETCHED: usize = 8;
const WAITING: u64 = 32;
/// Interval between checks whether the program has taken a chunk.
const LOOK: Duration = Duration::from_millis(5);
/// Interval at which a reader that pauses tells the cluster that it lives.
const SIGN_OF_LIFE: Duration = Duration::from_secs(60);

/// The position in a stream. It outlasts a connection.
pub(super) struct Reader {
    job: String,
    folder: PathBuf,
    part: u32,
    offset: u64,
    /// The beginning of a record that the last piece has cut.
    cut: Vec<u8>,
    /// Number of chunks so far. All belong to task 0.
    chunks: u64,
}

impl Reader {
    pub(super) fn new(job: &str, folder: &Path) -> Self {
        Self { job: job.into(), folder: folder.into(), part: 0, offset: 0, cut: Vec::new(), chunks: 0 }
    }

    /// Delivers the remaining records. Returns early if the job has failed, which its status tells.
    pub(super) async fn deliver(&mut self, client: &Client) -> Result<(), Failure> {
        while let Some(first) = read(client, &self.job, self.part, self.offset).await?.filter(|first| !first.ended) {
            let Some(piece) = first.chunk else { continue };
            self.take(client, &piece.content, first.part_bytes).await?;
            let (job, part) = (self.job.clone(), self.part);
            let offsets = (self.offset..first.part_bytes).step_by(piece.content.len().max(1));
            let mut rest = stream::iter(offsets).map(|offset| read(client, &job, part, offset)).buffered(FETCHED);
            // All pieces of a part have the size of the first, except for the last.
            while let Some(piece) = rest.next().await.transpose()?.flatten().and_then(|answer| answer.chunk) {
                self.take(client, &piece.content, first.part_bytes).await?;
            }
            if self.offset == first.part_bytes {
                (self.part, self.offset) = (self.part + 1, 0);
            }
        }
        Ok(())
    }

    /// Passes on the next piece of a part, once the program has room for it.
    async fn take(&mut self, client: &Client, piece: &[u8], part_bytes: u64) -> Result<(), Failure> {
        let mut asked_at = Instant::now();
        while self.chunks.checked_sub(WAITING).is_some_and(|oldest| self.path(oldest).exists()) {
            sleep(LOOK).await;
            if asked_at.elapsed() >= SIGN_OF_LIFE {
                read(client, &self.job, self.part, part_bytes).await?;
                asked_at = Instant::now();
            }
        }
        let (whole, cut) = piece.split_at(records::whole(piece));
        if !whole.is_empty() {
            self.cut.extend_from_slice(whole);
            self.write()?;
        }
        self.cut.extend_from_slice(cut);
        self.offset += piece.len() as u64;
        Ok(())
    }

    fn write(&mut self) -> Result<(), Failure> {
        let (path, records) = (self.path(self.chunks), std::mem::take(&mut self.cut));
        let unfinished = path.with_extension("unfinished");
        fs::write(&unfinished, records)
            .and_then(|()| fs::rename(&unfinished, &path))
            .map_err(failed("write", &path))?;
        self.chunks += 1;
        Ok(())
    }

    /// Ends the chunks with an empty one. Call it once the job has completed, which it does only after all were read.
    pub(super) fn finish(mut self) -> Result<(), Failure> {
        self.write()
    }

    fn path(&self, chunk: u64) -> PathBuf {
        self.folder.join(format!("0-{chunk}"))
    }
}

/// Asks until the cluster answers with an intact piece. `None` if the job has failed or was cancelled.
async fn read(client: &Client, job: &str, part: u32, offset: u64) -> Result<Option<api::ReadResponse>, Failure> {
    let is_intact = |chunk: &api::Chunk| chunk.crc32c == Some(crc32c::crc32c(&chunk.content));
    loop {
        let asked = request(api::ReadRequest { job: job.into(), part, offset });
        match JobsClient::new(client.clone()).read(asked).await.map(tonic::Response::into_inner) {
            Ok(answer) if answer.chunk.as_ref().is_none_or(is_intact) => return Ok(Some(answer)),
            Err(e) if e.code() == Code::FailedPrecondition => match client.status(job).await {
                Ok(status) if status.error.is_some() => return Ok(None),
                _ => return Err(client::Error::from(e).into()),
            },
            Err(e) if matches!(e.code(), Code::NotFound | Code::PermissionDenied | Code::Unauthenticated) => {
                return Err(client::Error::from(e).into());
            }
            _ => sleep(PAUSE).await,
        }
    }
}
