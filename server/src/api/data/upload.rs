//! Buffers an uploaded file on this master's disk, so that it can be verified and a failed write to the store can be
//! retried.
//!
//! That disk also holds the replicated log, and a master exits if it cannot write the log. Uploads therefore leave some
//! space free.

use std::fs::File;
use std::io::{self, Write as _};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use gristmill_cluster::control::rights::Principal;
use gristmill_cluster::store::{Error, Kind, Name, READ, Store as _};
use gristmill_engine::scratch::Mapping;
use gristmill_engine::sizes::Size;
use gristmill_engine::sync::lock;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::put_request::Part;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;

use super::{Data, PIECE, with_noted_retries, with_retries};
use crate::api::budget::Share;
use crate::net::listener::bounds;

/// Maximum number of attempts to overwrite a file that other clients are writing concurrently.
const MAX_TRIES: u32 = 10;
/// Bytes kept free for the log, its snapshots and a backup. Capped at an eighth of the volume.
const RESERVED_BYTES: u64 = 512 << 20;

/// A completely received file, which is deleted on drop.
pub(crate) struct Received {
    pub(crate) path: tempfile::TempPath,
    pub(crate) bytes: u64,
    pub(crate) crc32c: u32,
    disk: Share,
}

impl Received {
    fn append(&mut self, mut file: &File, piece: &[u8]) -> io::Result<()> {
        // Check and write under one lock, so that concurrent uploads do not claim the same free space.
        static WRITING: Mutex<()> = Mutex::new(());
        let _writing = lock(&WRITING);
        let volume = rustix::fs::fstatvfs(file)?;
        let len = piece.len() as u64;
        let size = volume.f_blocks * volume.f_frsize;
        let free = volume.f_bavail * volume.f_frsize;

        // Skip the check on file systems that report a size of 0.
        if size > 0 {
            let held_by_user = self.disk.grow(len);
            if free < len + reserve(size, held_by_user) {
                return Err(io::Error::other(format!("its disk has no room for more than {} of it", Size(self.bytes))));
            }
        }

        file.write_all(piece)?;
        self.bytes += len;
        self.crc32c = crc32c::crc32c_append(self.crc32c, piece);
        Ok(())
    }
}

/// Bytes that an upload must leave free on a volume of `volume` bytes. `held_by_user` is the total size of the user's
/// uploads in progress. If that exceeds a quarter of the reserve, the user must leave twice the reserve free, so that
/// other users can still upload.
fn reserve(volume: u64, held_by_user: u64) -> u64 {
    let reserve = RESERVED_BYTES.min(volume / 8);
    if held_by_user > reserve / 4 { 2 * reserve } else { reserve }
}

impl Data {
    /// Receives the messages of an upload that follow the first one. Accepts at most `max_bytes` bytes.
    /// `limit` says in an error where that number comes from.
    pub(crate) async fn receive(
        &self,
        who: &Principal,
        name: &Name,
        max_bytes: u64,
        limit: &str,
        messages: &mut (impl Stream<Item = Result<api::PutRequest, Status>> + Unpin),
    ) -> Result<Received, Status> {
        let failed = |e: io::Error| {
            let text = format!(
                "cannot buffer {name} on this master: {e}; send smaller files, or give the masters more disk (masters.volume.size)"
            );
            Status::resource_exhausted(text)
        };

        let file = tempfile::NamedTempFile::new_in(&self.uploads).map_err(failed)?;
        let (send, mut receive) = mpsc::channel::<Bytes>(4);
        let disk = self.budgets.disk.empty_share(&who.name);
        let writer = tokio::task::spawn_blocking(move || {
            let (file, path) = file.into_parts();
            let mut received = Received { path, bytes: 0, crc32c: 0, disk };
            while let Some(piece) = receive.blocking_recv() {
                received.append(&file, &piece)?;
            }
            Ok(received)
        });

        let mut received_bytes = 0;
        let silence = bounds().silence;
        let end = loop {
            let message = timeout(silence, messages.next()).await;
            let message = message.map_err(|_| Status::deadline_exceeded(format!("{name}: no data for {silence:?}")))?;
            match message.transpose()?.and_then(|message| message.part) {
                Some(Part::Content(piece)) if piece.len() <= PIECE => {
                    received_bytes += piece.len() as u64;
                    if received_bytes > max_bytes {
                        let message = format!("{name} is larger than {}, {limit}", Size(max_bytes));
                        return Err(Status::invalid_argument(message));
                    }

                    // The writer stopped early, for example because the disk is full. Its error is returned below.
                    if send.send(piece).await.is_err() {
                        break None;
                    }
                }
                Some(Part::End(end)) => break Some(end),
                Some(Part::Content(_)) => {
                    return Err(Status::invalid_argument(format!("{name}: a message is larger than {PIECE} bytes")));
                }
                Some(Part::Begin(_)) => {
                    return Err(Status::invalid_argument(format!("{name}: the first message was sent twice")));
                }
                None => return Err(Status::cancelled(format!("{name}: the client disconnected too early"))),
            }
        };

        drop(send);
        let written = writer.await.map_err(|e| Status::internal(e.to_string()))?;
        let file = written.map_err(failed)?;
        match end {
            Some(end) if (end.bytes, end.crc32c) == (file.bytes, file.crc32c) => Ok(file),
            _ => Err(Status::data_loss(format!("{name}: the received data is damaged; send it again"))),
        }
    }

    /// Stores a file atomically.
    pub(super) async fn store_file(&self, name: &Name, bytes: Arc<dyn Mapping>, overwrite: bool) -> Result<(), Error> {
        for _ in 0..MAX_TRIES {
            let (put, retried) = with_noted_retries(|| self.store.put(name, bytes.clone())).await;
            match put {
                Err(e) if e.kind == Kind::AlreadyExists => {
                    if retried && self.has_content(name, &bytes).await? {
                        return Ok(());
                    }
                    if !overwrite {
                        return Err(e);
                    }
                }
                result => return result,
            }

            let version = match with_retries(|| self.store.head(name)).await {
                Err(e) if e.kind == Kind::NotFound => continue,
                meta => meta?.version,
            };

            let (replaced, retried) = with_noted_retries(|| self.store.replace(name, &version, bytes.clone())).await;
            match replaced {
                Err(e) if e.kind == Kind::Changed => {
                    if retried && self.has_content(name, &bytes).await? {
                        return Ok(());
                    }
                }
                result => return result,
            }
        }
        Err(Error::new(Kind::Retryable, format!("{name}: other requests keep changing it")))
    }

    /// Whether an object has exactly this content.
    pub(super) async fn has_content(&self, name: &Name, bytes: &Arc<dyn Mapping>) -> Result<bool, Error> {
        let bytes = bytes.bytes();
        let meta = with_retries(|| self.store.head(name)).await?;
        if meta.len != bytes.len() as u64 {
            return Ok(false);
        }

        let mut offset = 0;
        while offset < bytes.len() as u64 {
            let piece = with_retries(|| self.store.get(name, offset..offset + READ)).await?;
            if piece.is_empty() || !bytes[offset as usize..].starts_with(&piece) {
                return Ok(false);
            }
            offset += piece.len() as u64;
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_uploads_leave_room_for_small_ones() {
        assert_eq!([1, 200].map(|mib| reserve(10 << 30, mib << 20) >> 20), [512, 1024]);
        assert_eq!([1, 2].map(|mib| reserve(40 << 20, mib << 20) >> 20), [5, 10]);
    }
}
