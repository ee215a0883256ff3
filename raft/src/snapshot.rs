//! Sealed snapshots: files beside the database, written once, with a digest of their whole content.
//!
//! A file is `magic [8] | length of the meta u32 | its CRC32C u32 | meta | body | length of the body u64 | SHA-256
//! [32]`, big-endian; the digest covers everything before it. The meta is a prost message that says which entries the
//! snapshot covers. A snapshot is sent as the bytes of its file. Only the state machine understands the body.

use std::io;
use std::task::Poll;

use gristmill_knob::knob;
use prost::Message;
use sha2::{Digest, Sha256};

use crate::disk::{self, Files};
use crate::message;
use crate::types::{LogId, SnapshotMeta};

const MAGIC: &[u8; 8] = b"GRSNAP1\n";
/// Offset of the metadata's length in the header.
const LENGTH_AT: usize = 8;
/// Offset of the metadata's CRC in the header.
const CRC_AT: usize = 12;
const HEADER_BYTES: usize = 16;
const DIGEST_BYTES: u64 = 32;
const TRAILER_BYTES: u64 = 40;

/// Maximum size of the metadata, in bytes: enough for a membership of a few hundred nodes.
const MAX_META_BYTES: usize = 1 << 16;

/// Bytes that are read at a time.
pub(crate) const CHUNK_BYTES: usize = 1 << 20;

/// Snapshots kept: the current one, and the previous one, which may still be on its way to a follower.
const KEPT: usize = 2;

const PREFIX: &str = "snapshot-";
const UNFINISHED: &str = "unfinished-";

/// Why a snapshot cannot be used.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The disk failed.
    #[error("disk error in the snapshots")]
    Disk(#[from] disk::Error),
    /// The snapshot file is damaged.
    #[error("the snapshot {name} is damaged: expected {expected}; found {found}")]
    Damaged {
        /// The file.
        name: String,
        /// The expected content.
        expected: String,
        /// The content that was found instead.
        found: String,
    },
    /// The state machine rejects the snapshot.
    #[error("cannot restore the snapshot {name}: {problem}")]
    Restore {
        /// The file.
        name: String,
        /// The state machine's error.
        problem: String,
    },
}

impl Error {
    fn damaged(name: &str, expected: impl ToString, found: impl ToString) -> Self {
        Self::Damaged { name: name.to_string(), expected: expected.to_string(), found: found.to_string() }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        io::Error::other(crate::chain(&error))
    }
}

#[derive(Clone, PartialEq, Message)]
struct MetaRecord {
    #[prost(message, optional, tag = "1")]
    last: Option<message::LogId>,
    #[prost(message, optional, tag = "2")]
    membership: Option<message::StoredMembership>,
}

/// A file that was completely written. [`Sealed::check`] tells whether it is still intact.
#[derive(Debug, Clone)]
pub(crate) struct Sealed<F> {
    files: F,
    pub(crate) name: String,
    pub(crate) bytes: u64,
}

/// Origin of a snapshot.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Kind {
    /// From this node's state.
    Built,
    /// From the leader.
    Received,
}

/// A file that is being written.
#[derive(Debug)]
pub(crate) struct Unfinished<F> {
    files: F,
    name: String,
    bytes: u64,
}

impl<F: Files> Unfinished<F> {
    /// Begins a file. At most one file of each `kind` is being written at a time.
    pub(crate) async fn begin(files: F, kind: Kind) -> Result<Self, Error> {
        let name = match kind {
            Kind::Built => format!("{UNFINISHED}built"),
            Kind::Received => format!("{UNFINISHED}received"),
        };
        files.remove(&name).await?;
        Ok(Self { files, name, bytes: 0 })
    }

    /// Appends bytes of a file that another node sends.
    pub(crate) async fn add(&mut self, bytes: Vec<u8>) -> Result<(), Error> {
        self.bytes += bytes.len() as u64;
        Ok(self.files.append(&self.name, bytes).await?)
    }

    /// Writes a complete snapshot.
    pub(crate) async fn write(
        mut self,
        meta: &SnapshotMeta,
        body: &mut (dyn Iterator<Item = Vec<u8>> + Send),
    ) -> Result<Sealed<F>, Error> {
        let membership = Some((&meta.last_membership).into());
        let record = MetaRecord { last: meta.last_log_id.as_ref().map(Into::into), membership }.encode_to_vec();
        let record_length = u32::try_from(record.len()).unwrap_or(u32::MAX).to_be_bytes();
        let crc = crc32c::crc32c(&record).to_be_bytes();
        let header = [&MAGIC[..], &record_length, &crc, &record].concat();
        let mut digest = Sha256::new_with_prefix(&header);
        let mut length = 0_u64;
        let mut buffer = header;

        for chunk in body {
            digest.update(&chunk);
            length += chunk.len() as u64;
            // A state machine may return many small chunks. They are combined into a few large writes.
            buffer.extend_from_slice(&chunk);
            if buffer.len() >= knob!(CHUNK_BYTES, 64, 4096) {
                let full_buffer = std::mem::take(&mut buffer);
                self.add(full_buffer).await?;
            }
        }

        self.add(buffer).await?;
        digest.update(length.to_be_bytes());
        let trailer = [&length.to_be_bytes()[..], &digest.finalize()].concat();
        self.add(trailer).await?;
        self.seal(meta).await
    }

    /// Gives a complete file its final name, durably, and removes the oldest snapshots.
    pub(crate) async fn seal(self, meta: &SnapshotMeta) -> Result<Sealed<F>, Error> {
        let name = file_name(meta.last_log_id.as_ref());
        self.files.seal(&self.name, &name).await?;
        let mut others = names(&self.files)?;
        let surplus = others.len().saturating_sub(knob!(KEPT, 1, 1));
        others.truncate(surplus);
        for old in others {
            self.files.remove(&old).await?;
        }
        Ok(Sealed { files: self.files, name, bytes: self.bytes })
    }

    pub(crate) fn into_sealed(self) -> Sealed<F> {
        Sealed { files: self.files, name: self.name, bytes: self.bytes }
    }

    pub(crate) async fn discard(self) {
        // If this fails, the next start removes the file.
        let _ = self.files.remove(&self.name).await;
    }
}

impl<F: Files> Sealed<F> {
    /// Renames a snapshot received from another node to its final name.
    pub(crate) async fn adopt(self, meta: &SnapshotMeta) -> Result<Self, Error> {
        if self.name.starts_with(PREFIX) {
            return Ok(self);
        }
        Unfinished { files: self.files, name: self.name, bytes: self.bytes }.seal(meta).await
    }

    /// The bytes from `offset` on, at most [`CHUNK_BYTES`].
    pub(crate) fn chunk(&self, offset: u64) -> Result<Vec<u8>, Error> {
        match self.files.read(&self.name, offset, knob!(CHUNK_BYTES, 64, 4096))? {
            Some(bytes) => Ok(bytes),
            None => Err(Error::damaged(&self.name, "a file", "no file")),
        }
    }

    /// Reads the whole file and compares it with its digest. Returns which entries it covers.
    pub(crate) fn check(&self) -> Result<SnapshotMeta, Error> {
        let meta = self.meta()?;
        let mut digest = Sha256::new();
        let mut offset = 0;
        while offset < self.digest_offset() {
            offset += self.digest_chunk(&mut digest, offset)?;
        }
        self.compare(digest)?;
        Ok(meta)
    }

    /// Like [`Sealed::check`], but lets other tasks run between chunks.
    pub(crate) async fn check_in_turns(&self) -> Result<SnapshotMeta, Error> {
        let meta = self.meta()?;
        let mut digest = Sha256::new();
        let mut offset = 0;
        while offset < self.digest_offset() {
            offset += self.digest_chunk(&mut digest, offset)?;
            yield_now().await;
        }

        self.compare(digest)?;
        Ok(meta)
    }

    /// Offset of the digest, which covers all bytes before it.
    fn digest_offset(&self) -> u64 {
        self.bytes.saturating_sub(DIGEST_BYTES)
    }

    /// Adds the chunk at `offset` to the digest. Returns its length.
    fn digest_chunk(&self, digest: &mut Sha256, offset: u64) -> Result<u64, Error> {
        let mut chunk = self.chunk(offset)?;
        let remaining = usize::try_from(self.digest_offset() - offset).unwrap_or(usize::MAX);
        chunk.truncate(remaining);
        if chunk.is_empty() {
            return Err(Error::damaged(&self.name, format!("{} bytes", self.bytes), format!("{offset} bytes")));
        }

        digest.update(&chunk);
        Ok(chunk.len() as u64)
    }

    fn compare(&self, digest: Sha256) -> Result<(), Error> {
        let stored = self.chunk(self.digest_offset())?;
        if stored[..] == digest.finalize()[..] {
            return Ok(());
        }
        Err(Error::damaged(&self.name, "content that matches its digest", "changed content"))
    }

    fn meta(&self) -> Result<SnapshotMeta, Error> {
        let damaged = |found: String| Error::damaged(&self.name, "the header of a snapshot", found);
        let start = self.files.read(&self.name, 0, HEADER_BYTES + MAX_META_BYTES)?.unwrap_or_default();
        let (Some(length), Some(crc)) = (read_u32(&start, LENGTH_AT), read_u32(&start, CRC_AT)) else {
            return Err(damaged("other data".to_string()));
        };
        if !start.starts_with(MAGIC) {
            return Err(damaged("other data".to_string()));
        }

        let length = usize::try_from(length).unwrap_or(usize::MAX);
        let record = start.get(HEADER_BYTES..).and_then(|rest| rest.get(..length));
        let record = record.ok_or_else(|| damaged(format!("metadata of {length} bytes")))?;
        if crc32c::crc32c(record) != crc {
            return Err(damaged("metadata with a wrong checksum".to_string()));
        }

        decode_meta(record).map_err(|e| damaged(crate::chain(&e)))
    }

    /// The body, from which the state is restored. The file must have been checked.
    pub(crate) fn body(&self) -> Result<Body<'_, F>, Error> {
        let start = self.files.read(&self.name, 0, HEADER_BYTES)?.unwrap_or_default();
        let meta_bytes = read_u32(&start, LENGTH_AT).map_or(0, u64::from);
        let end = self.bytes.saturating_sub(TRAILER_BYTES);
        Ok(Body { sealed: self, offset: HEADER_BYTES as u64 + meta_bytes, end, chunk: Vec::new(), used: 0 })
    }

    pub(crate) fn restore_error(&self, problem: &io::Error) -> Error {
        Error::Restore { name: self.name.clone(), problem: problem.to_string() }
    }
}

/// Reads the body of a snapshot.
pub(crate) struct Body<'a, F> {
    sealed: &'a Sealed<F>,
    offset: u64,
    end: u64,
    chunk: Vec<u8>,
    used: usize,
}

impl<F: Files> io::Read for Body<'_, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.used == self.chunk.len() && self.offset < self.end {
            self.chunk = self.sealed.chunk(self.offset)?;
            self.chunk.truncate(usize::try_from(self.end - self.offset).unwrap_or(usize::MAX));
            self.offset += self.chunk.len() as u64;
            self.used = 0;
        }

        let unread = self.chunk.get(self.used..).unwrap_or_default();
        let taken = unread.len().min(buffer.len());
        buffer[..taken].copy_from_slice(&unread[..taken]);
        self.used += taken;
        Ok(taken)
    }
}

fn decode_meta(bytes: &[u8]) -> Result<SnapshotMeta, message::Invalid> {
    let record = MetaRecord::decode(bytes)?;
    let membership = record.membership.ok_or(message::Invalid::Missing("the membership"))?;
    message::check_index(record.last.map_or(0, |last| last.index))?;
    Ok(SnapshotMeta { last_log_id: record.last.map(Into::into), last_membership: membership.try_into()? })
}

/// Lets other tasks run once.
async fn yield_now() {
    let mut has_yielded = false;
    let yielding = std::future::poll_fn(|context| {
        if has_yielded {
            return Poll::Ready(());
        }

        has_yielded = true;
        context.waker().wake_by_ref();
        Poll::Pending
    });
    yielding.await;
}

fn read_u32(bytes: &[u8], offset: usize) -> Option<u32> {
    let field = bytes.get(offset..)?.first_chunk()?;
    Some(u32::from_be_bytes(*field))
}

/// File name of a snapshot that ends at entry `last`. The names sort from the oldest snapshot to the newest.
fn file_name(last: Option<&LogId>) -> String {
    let (term, index) = last.map_or((0, 0), |id| (id.committed_leader_id().term, id.index()));
    format!("{PREFIX}{index:016x}-{term:016x}")
}

/// The names of all sealed snapshots, oldest first.
fn names<F: Files>(files: &F) -> Result<Vec<String>, Error> {
    let all_names = files.list()?.into_iter().map(|file| file.name);
    Ok(all_names.filter(|name| name.starts_with(PREFIX)).collect())
}

/// Checks the newest snapshot and returns it.
pub(crate) fn newest<F: Files>(files: &F) -> Result<Option<(SnapshotMeta, Sealed<F>)>, Error> {
    let newest = files.list()?.into_iter().rfind(|file| file.name.starts_with(PREFIX));
    let Some(file) = newest else { return Ok(None) };
    let sealed = Sealed { files: files.clone(), name: file.name, bytes: file.bytes };
    let meta = sealed.check()?;
    if file_name(meta.last_log_id.as_ref()) != sealed.name {
        return Err(Error::damaged(&sealed.name, "the entries that its name says", "other entries"));
    }
    Ok(Some((meta, sealed)))
}

/// Removes snapshots that were never finished.
pub(crate) async fn remove_unfinished<F: Files>(files: &F) -> Result<(), Error> {
    for file in files.list()? {
        if file.name.starts_with(UNFINISHED) {
            files.remove(&file.name).await?;
        }
    }
    Ok(())
}
