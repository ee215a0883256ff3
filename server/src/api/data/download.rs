//! Sends files of the store to clients: for `Data.Get`, `Jobs.Result` and `Apps.GetFile`.

use std::path::Path;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use gristmill_cluster::control::rights::Principal;
use gristmill_cluster::store::{Error, Kind, Name, READ, Store as _, latest_content};
use gristmill_engine::codec::Compression;
use gristmill_engine::output::commit::{Manifest, PartEntry, SUCCESS};
use gristmill_engine::row::OutputFormat;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::part_header::Concatenation;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::outputs::MANIFEST_GROWTH;
use super::{Data, PIECE, status, with_retries};
use crate::api::budget::Share;
use crate::api::services::api_status;

/// A stream of chunks to a client.
pub(crate) type Pieces = Pin<Box<dyn Stream<Item = Result<api::Chunk, Status>> + Send>>;

/// Interval between checks that a user who downloads a file still has access.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of chunks that are queued for a slow client.
const MAX_QUEUED_CHUNKS: usize = 4;
/// Size of one read, in bytes, when a download cannot reserve memory for full-size reads.
const SMALL_READ: u64 = 128 << 10;

/// The objects that a download sends.
enum Content {
    /// A range (offset and length) of one file.
    File { name: Name, offset: u64, length: u64 },
    /// Parts of an output, by their paths within it.
    Parts { output: Name, paths: Vec<String>, concatenation: Concatenation },
}

/// A download in progress. Access is checked again during the transfer.
struct Download {
    data: Data,
    who: Principal,
    checked_at: Instant,
    sender: mpsc::Sender<Result<api::Chunk, Status>>,
    /// Memory reserved for two full-size reads: the one that is being sent, and the next.
    memory: Option<Share>,
    _stream: Share,
}

impl Download {
    /// Checks that the user still has access, at most once per [`RECHECK_INTERVAL`].
    async fn check_access(&mut self) -> Result<(), Status> {
        if self.checked_at.elapsed() < RECHECK_INTERVAL {
            return Ok(());
        }
        self.checked_at = Instant::now();
        self.data.node.check_still_valid(&self.who).await.map_err(api_status)
    }

    /// Sends at most `length` bytes of an object, from `offset`. The first chunk carries `header`.
    ///
    /// # Errors
    /// The store fails, the object changes during the transfer, the user loses access, or the client disconnects.
    async fn send(
        &mut self,
        name: &Name,
        offset: u64,
        length: u64,
        mut header: Option<api::PartHeader>,
    ) -> Result<(), Status> {
        let store = &self.data.store.clone();
        let meta = with_retries(|| store.head(name)).await.map_err(status)?;
        if let Some(header) = &mut header {
            header.bytes = meta.len;
        }

        let mut position = offset;
        let end = meta.len.min(offset.saturating_add(length));
        let changed = |change: &str| {
            status(Error::new(Kind::Changed, format!("{name} {change} while it was read; read it again")))
        };

        while position < end {
            self.check_access().await?;
            if self.memory.is_none() && end - position > SMALL_READ {
                self.memory = self.data.budgets.memory.take(&self.who.name, 2 * READ);
            }

            let max_read = if self.memory.is_some() { READ } else { SMALL_READ };
            let read_end = end.min(position + max_read);
            let read = with_retries(|| store.get(name, position..read_end)).await.map_err(status)?;
            let mut bytes = Bytes::from(read);
            if bytes.is_empty() {
                return Err(changed("became shorter"));
            }

            position += bytes.len() as u64;
            while !bytes.is_empty() {
                let content = bytes.split_to(PIECE.min(bytes.len()));
                let pending_header = header.take();
                self.send_chunk(content, pending_header).await?;
            }
        }

        if header.is_some() {
            self.send_chunk(Bytes::new(), header).await?;
        }

        let current = with_retries(|| store.head(name)).await.map_err(status)?;
        if current.version == meta.version { Ok(()) } else { Err(changed("was replaced")) }
    }

    async fn send_chunk(&self, content: Bytes, part: Option<api::PartHeader>) -> Result<(), Status> {
        let chunk = api::Chunk { crc32c: Some(crc32c::crc32c(&content)), content, part };
        self.sender.send(Ok(chunk)).await.map_err(|_| Status::cancelled("the client has hung up"))
    }

    async fn send_all(&mut self, content: Content) -> Result<(), Status> {
        match content {
            Content::File { name, offset, length } => self.send(&name, offset, length, None).await,
            Content::Parts { output, paths, concatenation } => {
                for path in paths {
                    let name = output.join(&path).map_err(status)?;
                    let header = api::PartHeader { name: path, bytes: 0, concatenation: concatenation.into() };
                    let offset = 0;
                    let length = u64::MAX;
                    self.send(&name, offset, length, Some(header)).await?;
                }
                Ok(())
            }
        }
    }

    /// Sends the content. The stream ends with the first error.
    async fn run(mut self, content: Content) {
        if let Err(status) = self.send_all(content).await {
            let _ = self.sender.send(Err(status)).await;
        }
        // Queued chunks still use memory, so hold the budget reservations until the client has received all chunks.
        let _ = self.sender.reserve_many(MAX_QUEUED_CHUNKS).await;
    }
}

fn busy(reason: &str) -> Status {
    Status::resource_exhausted(format!("this master {reason}; try again when some have ended"))
}

impl Data {
    /// Starts the download of at most `length` bytes of a file, from `offset`.
    pub(crate) fn download(&self, who: &Principal, name: Name, offset: u64, length: u64) -> Result<Pieces, Status> {
        self.start_download(who, Content::File { name, offset, length })
    }

    fn start_download(&self, who: &Principal, content: Content) -> Result<Pieces, Status> {
        let stream =
            self.budgets.streams.take(&who.name, 1).ok_or_else(|| busy("is sending too many files at once"))?;
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_CHUNKS);
        let data = self.clone();
        let who = who.clone();
        let download = Download { data, who, checked_at: Instant::now(), sender, memory: None, _stream: stream };
        tokio::spawn(download.run(content));
        Ok(Box::pin(ReceiverStream::new(receiver)))
    }

    /// Reserves memory for a response of this size. A response that fits in one chunk needs no reservation.
    pub(crate) fn memory(&self, who: &Principal, bytes: u64) -> Result<Option<Share>, Status> {
        if bytes <= PIECE as u64 {
            return Ok(None);
        }

        let share = self.budgets.memory.take(&who.name, bytes).ok_or_else(|| busy("holds too many large answers"))?;
        Ok(Some(share))
    }

    /// Implements `Jobs.Result`: sends one part of a job's output, or all parts.
    pub(crate) async fn result(
        &self,
        who: &Principal,
        job: &api::JobStatus,
        part: Option<u32>,
    ) -> Result<Pieces, Status> {
        if job.state() != api::JobState::Completed {
            let state = job.state().as_str_name().trim_start_matches("JOB_STATE_").to_lowercase();
            return Err(Status::failed_precondition(format!("job {} is {state}, and has no result", job.id)));
        }

        let output = job.spec.as_ref().map(|spec| spec.output.clone()).unwrap_or_default();
        let output = Name::new(output).map_err(status)?;
        let gone = |why: &str| Status::not_found(format!("the result of job {} in {output} {why}", job.id));
        let (manifest, _memory) = self.manifest(who, &output).await?.ok_or_else(|| gone("has been removed"))?;

        // Fail if another job has since written the output. Appending jobs are exempt: their result is the table's
        // current content, including later appends.
        let is_written_by_job = manifest.job.as_ref() == Some(&job.id);
        let appends = job.spec.as_ref().is_some_and(gristmill_cluster::control::spec::appends);
        if !is_written_by_job && !appends {
            return Err(gone("has been replaced by another output, or added to"));
        }

        let parts = match part {
            None => &manifest.parts[..],
            Some(part) => {
                let last = manifest.parts.len().saturating_sub(1);
                let not_found = || Status::not_found(format!("part {part} does not exist; the last one is {last}"));
                let entry = manifest.parts.get(part as usize).ok_or_else(not_found)?;
                std::slice::from_ref(entry)
            }
        };

        self.download_parts(who, output, parts)
    }

    /// Starts the download of all parts that an output lists.
    pub(super) async fn download_output(&self, who: &Principal, output: Name) -> Result<Pieces, Status> {
        let no_output = || Status::not_found(format!("{output} is not the output of a job: it has no {SUCCESS}"));
        let (manifest, _memory) = self.manifest(who, &output).await?.ok_or_else(no_output)?;
        self.download_parts(who, output, &manifest.parts)
    }

    fn download_parts(&self, who: &Principal, output: Name, parts: &[PartEntry]) -> Result<Pieces, Status> {
        let paths = parts.iter().map(|part| part.name.clone()).collect();
        self.start_download(who, Content::Parts { output, paths, concatenation: concatenation(parts) })
    }

    /// The manifest of an output, and the memory that is reserved for it. `None` if there is none.
    async fn manifest(&self, who: &Principal, output: &Name) -> Result<Option<(Manifest, Option<Share>)>, Status> {
        let name = output.join(SUCCESS).map_err(status)?;
        let len = with_retries(|| self.store.head(&name)).await.map_or(0, |meta| meta.len);
        let memory = self.memory(who, len.saturating_mul(MANIFEST_GROWTH))?;
        let bytes = match with_retries(|| latest_content(&self.store, &name)).await {
            Err(e) if e.kind == Kind::NotFound => return Ok(None),
            bytes => bytes.map_err(status)?,
        };

        let manifest = Manifest::from_bytes(&bytes).map_err(|e| Status::data_loss(format!("{name}: {e}")))?;
        Ok(Some((manifest, memory)))
    }
}

fn concatenation(parts: &[PartEntry]) -> Concatenation {
    let codec = |part: &PartEntry| Compression::of(Path::new(&part.name));
    if let [first, _, ..] = parts {
        let format = OutputFormat::of_part(&first.name);
        let has_mixed_codecs = parts.iter().any(|part| codec(part) != codec(first));
        if format == Some(OutputFormat::Parquet) || has_mixed_codecs {
            return Concatenation::Invalid;
        }
        if format == Some(OutputFormat::Csv) {
            return Concatenation::Inexact;
        }
    }

    let has_folders = parts.iter().any(|part| part.name.contains('/'));
    if has_folders { Concatenation::Inexact } else { Concatenation::Exact }
}
