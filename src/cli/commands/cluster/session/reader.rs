//! Reads the parts of a stream for a Python program. Each part is written to a folder as a chunk, like the chunks of a
//! local job (`runners/src/python/task/delivery.rs`). Reading pauses while too many chunks wait for the program.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use gristmill_proto::v1 as api;
use gristmill_proto::v1::jobs_client::JobsClient;
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::failed;
use super::job::PAUSE;
use crate::cli::client::Client;
use crate::cli::output::Failure;
use crate::client::{self, request};

/// Number of pieces that are fetched concurrently. Each piece is 1 MiB.
const CONCURRENT_PIECES: usize = 8;
/// Backpressure limit: no further part is fetched while this many chunks, or `MAX_WAITING_BYTES` bytes, are waiting
/// for the Python program.
const MAX_WAITING_CHUNKS: usize = 32;
const MAX_WAITING_BYTES: u64 = 32 << 20;
/// Interval between checks whether the program has taken a chunk.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Interval between keep-alive requests of a paused reader.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(60);

/// Reads a stream and tracks the position in it, so that reading can continue after a reconnect.
pub(super) struct Reader {
    job: String,
    folder: PathBuf,
    part: u32,
    offset: u64,
    /// Number of chunks written so far. Their file names all use task number 0.
    chunks: u64,
    /// The chunks that the Python program may not have consumed yet, with their sizes in bytes.
    waiting: VecDeque<(PathBuf, u64)>,
}

impl Reader {
    pub(super) fn new(job: &str, folder: &Path) -> Self {
        Self { job: job.into(), folder: folder.into(), part: 0, offset: 0, chunks: 0, waiting: VecDeque::new() }
    }

    /// Delivers the remaining records. Returns `Ok` early if the job has failed, because the job's status reports that
    /// error.
    pub(super) async fn deliver(&mut self, client: &Client) -> Result<(), Failure> {
        while let Some(first) = read(client, &self.job, self.part, self.offset).await? {
            if first.ended {
                break;
            }
            let Some(piece) = first.chunk else { continue };
            self.append(&piece.content)?;
            let job = self.job.clone();
            let part = self.part;
            let piece_len = piece.content.len().max(1);
            let offsets = (self.offset..first.part_bytes).step_by(piece_len);
            let mut rest =
                stream::iter(offsets).map(|offset| read(client, &job, part, offset)).buffered(CONCURRENT_PIECES);

            // The offsets above rely on all pieces of a part, except the last, having the same size as the first.
            while let Some(answer) = rest.next().await {
                let Some(piece) = answer?.and_then(|answer| answer.chunk) else { break };
                self.append(&piece.content)?;
            }

            if self.offset == first.part_bytes {
                // Skip an empty part, because an empty chunk marks the end of the stream.
                if self.offset > 0 {
                    self.publish()?;
                }
                self.part += 1;
                self.offset = 0;
                self.wait_for_room(client).await?;
            }
        }
        Ok(())
    }

    async fn wait_for_room(&mut self, client: &Client) -> Result<(), Failure> {
        let mut asked_at = Instant::now();
        loop {
            while self.waiting.front().is_some_and(|(path, _)| !path.exists()) {
                self.waiting.pop_front();
            }
            let waiting_bytes: u64 = self.waiting.iter().map(|(_, bytes)| bytes).sum();
            if self.waiting.len() < MAX_WAITING_CHUNKS && waiting_bytes < MAX_WAITING_BYTES {
                return Ok(());
            }

            sleep(POLL_INTERVAL).await;
            if asked_at.elapsed() >= KEEP_ALIVE_INTERVAL {
                let past_the_end = u64::MAX;
                read(client, &self.job, self.part, past_the_end).await?;
                asked_at = Instant::now();
            }
        }
    }

    /// Appends a piece to the unfinished chunk, which is not yet visible to the Python program.
    fn append(&mut self, piece: &[u8]) -> Result<(), Failure> {
        let path = self.unfinished();
        let file = File::options().create(true).append(true).open(&path);
        file.and_then(|mut file| file.write_all(piece)).map_err(failed("write", &path))?;
        self.offset += piece.len() as u64;
        Ok(())
    }

    fn publish(&mut self) -> Result<(), Failure> {
        let path = self.folder.join(format!("0-{}", self.chunks));
        fs::rename(self.unfinished(), &path).map_err(failed("write", &path))?;
        self.chunks += 1;
        self.waiting.push_back((path, self.offset));
        Ok(())
    }

    /// Writes the empty chunk that ends the stream. Call this once the job has completed, because a stream's job
    /// completes only after all its parts were read.
    pub(super) fn finish(mut self) -> Result<(), Failure> {
        self.append(&[])?;
        self.publish()
    }

    fn unfinished(&self) -> PathBuf {
        self.folder.join("unfinished")
    }
}

/// Reads a piece, retrying until it arrives intact. `None` if the job has failed or was cancelled.
async fn read(client: &Client, job: &str, part: u32, offset: u64) -> Result<Option<api::ReadResponse>, Failure> {
    let is_intact = |chunk: &api::Chunk| chunk.crc32c == Some(crc32c::crc32c(&chunk.content));
    loop {
        let read_request = request(api::ReadRequest { job: job.into(), part, offset });
        let mut jobs = JobsClient::new(client.clone());
        let response = jobs.read(read_request).await;
        match response.map(tonic::Response::into_inner) {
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
