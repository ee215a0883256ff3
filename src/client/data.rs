//! Lists, uploads and downloads the files of a cluster's store, and the results of jobs. Checksums are verified in both
//! directions.

use std::io::{self, Read};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use gristmill_server::api::data::PIECE;
use gristmill_server::net::grpc_status;
use tokio::sync::mpsc;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::api::data_client::DataClient;
use super::api::jobs_client::JobsClient;
use super::api::part_header::Concatenation;
use super::api::put_request::Part;
use super::{Client, Error, ErrorKind, answered_within, api};

/// Deadline for one page of a listing.
const LIST_TIMEOUT: Duration = Duration::from_secs(60);
/// Files in one page of a listing.
const PAGE_SIZE: u32 = 1000;
/// Pieces of an upload that are read ahead.
const QUEUED_PIECES: usize = 4;

impl Client {
    /// Lists all files that match a name, a folder or a glob, sorted by name. Fetches all pages and merges them into
    /// one response.
    pub async fn list(&self, pattern: &str) -> Result<api::ListDataResponse, Error> {
        let mut data = DataClient::new(self.clone());
        let mut listing = api::ListDataResponse::default();
        let mut request = api::ListDataRequest { pattern: pattern.into(), page_size: PAGE_SIZE, ..Default::default() };
        loop {
            let call = data.list(grpc_status::request(request.clone(), LIST_TIMEOUT));
            let page = answered_within(LIST_TIMEOUT + self.wait, call).await?;
            listing.files.extend(page.files);
            listing.left_out.extend(page.left_out);
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                return Ok(listing);
            }
        }
    }

    /// Uploads a new file, which appears complete or not at all. Fails with [`Conflict`](ErrorKind::Conflict) if it
    /// exists.
    ///
    /// `content` is read on a thread of its own, so it may block: a [`File`](std::fs::File), or bytes in an
    /// [`io::Cursor`].
    pub async fn put(&self, name: &str, content: impl Read + Send + 'static) -> Result<api::FileInfo, Error> {
        let overwrite = false;
        self.upload(name, overwrite, Box::new(content), format!("the content for {name}").as_ref()).await
    }

    /// Like [`Client::put`], but replaces a file that exists.
    pub async fn overwrite(&self, name: &str, content: impl Read + Send + 'static) -> Result<api::FileInfo, Error> {
        let overwrite = true;
        self.upload(name, overwrite, Box::new(content), format!("the content for {name}").as_ref()).await
    }

    /// Uploads the bytes of `reader` as one file. `shown` is the name that error messages use for the reader.
    pub(crate) async fn upload(
        &self,
        name: &str,
        overwrite: bool,
        reader: Box<dyn Read + Send>,
        shown: &Path,
    ) -> Result<api::FileInfo, Error> {
        let (send, messages) = mpsc::channel(QUEUED_PIECES);
        let (report, mut outcome) = oneshot::channel();
        let begin = api::PutBegin { name: name.into(), overwrite };
        let unreadable = |e| Error::file("read", shown, e);

        // The thread is never joined, because a read may block forever. It sends its error before it closes the stream,
        // so the error is available when the call returns.
        let reading = move || read_and_report(reader, begin, send, report);
        std::thread::Builder::new().spawn(reading).map_err(unreadable)?;
        let stored = DataClient::new(self.clone()).put(ReceiverStream::new(messages)).await;
        match outcome.try_recv() {
            Ok(Err(e)) => Err(unreadable(e)),
            Err(TryRecvError::Closed) => Err(unreadable(io::Error::other("the reader panicked"))),
            _ => Ok(stored?.into_inner()),
        }
    }

    /// Begins to download a file.
    pub async fn get(&self, name: &str) -> Result<Download, Error> {
        let request = api::GetDataRequest { name: name.into(), ..Default::default() };
        let response = DataClient::new(self.clone()).get(request).await?;
        Ok(Download(response.into_inner()))
    }

    /// Begins to download the output of a completed job: its parts in order, as stored. Compressed parts can be
    /// decompressed as one stream. The download fails if the parts do not form one file, as with several parts of
    /// Parquet. Then get each with [`Client::result_part`].
    pub async fn result(&self, job: &str) -> Result<Download, Error> {
        self.parts(job, None).await
    }

    /// Like [`Client::result`], for one part, counted from 0.
    pub async fn result_part(&self, job: &str, part: u32) -> Result<Download, Error> {
        self.parts(job, Some(part)).await
    }

    /// Begins to download one part of a job's output, or all.
    pub(crate) async fn parts(&self, job: &str, part: Option<u32>) -> Result<Download, Error> {
        let request = api::ResultRequest { job: job.into(), part };
        let response = JobsClient::new(self.clone()).result(request).await?;
        Ok(Download(response.into_inner()))
    }
}

/// Parameters are dropped in reverse order. So `report` closes before `send`, also if the reader panics.
fn read_and_report(
    reader: impl Read,
    begin: api::PutBegin,
    send: mpsc::Sender<api::PutRequest>,
    report: oneshot::Sender<io::Result<()>>,
) {
    let result = read(reader, begin, &send);
    let _ = report.send(result);
}

/// Sends a file in pieces. Ends early, without an error, when the receiver is gone.
fn read(mut reader: impl Read, begin: api::PutBegin, send: &mpsc::Sender<api::PutRequest>) -> io::Result<()> {
    let send_part = |part| send.blocking_send(api::PutRequest { part: Some(part) }).is_ok();
    let mut end = api::PutEnd::default();
    let mut is_open = send_part(Part::Begin(begin));
    while is_open {
        let mut piece = Vec::with_capacity(PIECE);
        let length = reader.by_ref().take(PIECE as u64).read_to_end(&mut piece)?;
        if length == 0 {
            send_part(Part::End(end));
            break;
        }
        end.bytes += length as u64;
        end.crc32c = crc32c::crc32c_append(end.crc32c, &piece);
        is_open = send_part(Part::Content(piece.into()));
    }
    Ok(())
}

/// The content of a file or of a job's output, in pieces of at most 1 MiB.
#[derive(Debug)]
pub struct Download(pub(crate) Streaming<api::Chunk>);

impl Download {
    /// The next piece, after its checksum was verified; `None` at the end. After an error, begin the download again.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let Some(chunk) = self.next_chunk().await? else { return Ok(None) };
        if chunk.part.is_some_and(|part| part.concatenation() == Concatenation::Invalid) {
            let message = "the parts of this result do not form one file; get each by its number, counted from 0";
            return Err(Error::new(ErrorKind::State, message));
        }
        Ok(Some(chunk.content))
    }

    /// Like [`Download::next`], for a caller that keeps the parts of a result apart.
    pub(crate) async fn next_chunk(&mut self) -> Result<Option<api::Chunk>, Error> {
        let Some(piece) = self.0.message().await? else { return Ok(None) };
        if piece.crc32c.is_some_and(|crc32c| crc32c != crc32c::crc32c(&piece.content)) {
            return Err(Error::new(ErrorKind::Damaged, "the received data is damaged (wrong checksum); try again"));
        }
        Ok(Some(piece))
    }

    /// The rest of the content in memory. Fails with [`Limit`](ErrorKind::Limit) if it has more than `max_bytes`.
    pub async fn bytes(mut self, max_bytes: u64) -> Result<Vec<u8>, Error> {
        let mut content = Vec::new();
        while let Some(piece) = self.next().await? {
            if (content.len() + piece.len()) as u64 > max_bytes {
                return Err(Error::new(ErrorKind::Limit, format!("the download has more than {max_bytes} bytes")));
            }
            content.extend_from_slice(&piece);
        }
        Ok(content)
    }
}
