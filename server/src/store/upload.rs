//! Uploads large objects in parts, a few at a time. An object appears only once all its parts are uploaded, and never
//! overwrites an existing object.
//!
//! S3 can check that the name is free when it completes an upload. Azure and Google can check this only on a copy.
//! There, the parts are first assembled into a staging object with a random name, which is copied to the target and
//! then deleted. If the process is killed before the deletion, the staging object remains, but listings hide it. A
//! lifecycle rule of the bucket should delete such objects after a day (`docs/guides/stores.md`).

use std::ops::Range;

use bytes::Bytes;
use gristmill_cluster::store::{Error, Kind, Meta, Name, Store as _};
use object_store::multipart::PartId;
use object_store::path::Path;
use object_store::{MultipartId, ObjectStoreExt as _, PutMode, PutPayload};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::objects::{Client, Objects, STAGED};
use super::signed::Signed;
use super::{Backend, failure};

/// Maximum number of parts that are uploaded concurrently.
const MAX_CONCURRENT: usize = 4;
/// Maximum parts of an upload. The stores' own limits are 10,000 or more.
const MAX_PARTS: u64 = 9_000;
/// Maximum data that a process buffers for all its copies between stores, in MiB.
const COPYING_MIB: u32 = 128;

/// The content of a new object.
#[derive(Clone)]
pub(super) enum Source {
    Bytes(Bytes),
    /// An object to copy from another store.
    Object(Backend, Name, Meta),
}

impl Source {
    fn len(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::Object(_, _, meta) => meta.len,
        }
    }

    async fn read(&self, range: Range<u64>) -> Result<Bytes, Error> {
        match self {
            Self::Bytes(bytes) => Ok(bytes.slice(range.start as usize..range.end as usize)),
            Self::Object(store, name, meta) => Ok(store.get_version(name, &meta.version, range).await?.into()),
        }
    }
}

impl Objects {
    /// Copies an object from another store by streaming it through this process. Fails if `to` already exists.
    pub(super) async fn copy_from(&self, store: &Backend, from: &Name, to: &Name) -> Result<(), Error> {
        static ROOM: Semaphore = Semaphore::const_new(COPYING_MIB as usize);
        let meta = store.head(from).await?;
        let buffered_bytes = meta.len.min(self.0.limits.part * MAX_CONCURRENT as u64);
        let buffered_mib = (buffered_bytes >> 20).min(COPYING_MIB.into());
        let _room = ROOM.acquire_many(buffered_mib as u32).await;
        self.put_from(to, Source::Object(store.clone(), from.clone(), meta)).await
    }

    /// Uploads an object. Fails if `name` already exists.
    pub(super) async fn put_from(&self, name: &Name, source: Source) -> Result<(), Error> {
        if source.len() <= self.0.limits.part {
            let bytes = source.read(0..source.len()).await?;
            return self.put_whole(name, bytes, PutMode::Create).await;
        }
        // Check first, so that a large object is not uploaded if its name is taken.
        match self.head(name).await {
            Ok(_) => Err(Error::new(Kind::AlreadyExists, format!("cannot put {name}: it already exists"))),
            Err(e) if e.kind != Kind::NotFound => Err(e),
            Err(_) => self.put_in_parts(name, &source).await,
        }
    }

    async fn put_in_parts(&self, name: &Name, source: &Source) -> Result<(), Error> {
        let key = self.key(name)?;
        if let Client::S3(_, signer) = &self.0.client {
            let signed = Signed::new(signer, &self.0.limits, "put", name);
            let complete = async |id: &MultipartId, parts: Vec<PartId>| {
                let parts: Vec<_> = parts.iter().map(Into::into).collect();
                signed.complete(&key, id, &parts).await
            };
            return self.upload(&key, name, source, complete).await;
        }

        let staged = self.raw_key(&format!("{STAGED}{:032x}", rand::random::<u128>()))?;
        let complete = async |id: &MultipartId, parts| {
            let result = self.0.client.parts().complete_multipart(&staged, id, parts).await;
            let Err(e) = result else { return Ok(()) };
            // The completion failed, but the response to an earlier attempt may have been lost. Nobody else uses this
            // random name, so if the object exists, the upload is complete.
            let found = self.0.client.objects().head(&staged).await;
            if found.is_ok_and(|meta| meta.size == source.len()) {
                return Ok(());
            }
            Err(failure::from_library("put", name, &e))
        };

        let mut result = self.upload(&staged, name, source, complete).await;
        if result.is_ok() {
            result = self.copy_within(&staged, &key, source.len()).await;
        }

        // Delete the staging object, unless the copy's outcome is unknown: the store may then still be reading it.
        // Leaving it behind is harmless.
        let is_outcome_unknown = matches!(&result, Err(e) if e.kind == Kind::Retryable);
        if !is_outcome_unknown {
            let _ = self.remove(&staged).await;
        }
        result
    }

    /// Sends all parts and completes the upload, or aborts it.
    async fn upload(
        &self,
        key: &Path,
        name: &Name,
        source: &Source,
        complete: impl AsyncFnOnce(&MultipartId, Vec<PartId>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let created = self.0.client.parts().create_multipart(key).await;
        let id = created.map_err(|e| failure::from_library("put", name, &e))?;
        let result = match self.send(key, name, &id, source).await {
            Ok(parts) => complete(&id, parts).await,
            Err(e) => Err(e),
        };
        if result.is_err() {
            // Parts cost money until they are deleted. If this call fails, a lifecycle rule of the bucket deletes them.
            let _ = self.0.client.parts().abort_multipart(key, &id).await;
        }
        result
    }

    async fn send(&self, key: &Path, name: &Name, id: &MultipartId, source: &Source) -> Result<Vec<PartId>, Error> {
        let len = source.len();
        let size = self.0.limits.part.max(len.div_ceil(MAX_PARTS));
        let part_count = len.div_ceil(size) as usize;
        let mut unsent = 0..part_count;
        let mut sent: Vec<Option<PartId>> = vec![None; part_count];
        let mut sending = JoinSet::new();

        loop {
            while sending.len() < MAX_CONCURRENT {
                let Some(index) = unsent.next() else { break };
                let start = index as u64 * size;
                let range = start..len.min(start + size);
                let store = self.clone();
                let key = key.clone();
                let name = name.clone();
                let id = id.clone();
                let source = source.clone();
                sending.spawn(async move {
                    let part = PutPayload::from(source.read(range).await?);
                    let sent = store.0.client.parts().put_part(&key, &id, index, part).await;
                    sent.map(|part| (index, part)).map_err(|e| failure::from_library("put", name, &e))
                });
            }

            let Some(result) = sending.join_next().await else { break };
            let (index, part) = result.map_err(|e| failure::from_library("put", name, &e.into()))??;
            sent[index] = Some(part);
        }
        Ok(sent.into_iter().flatten().collect())
    }
}

/// Turns [`Kind::Changed`] into [`Kind::AlreadyExists`], for requests that may only create an object.
pub(super) fn changed_means_exists(e: Error, action: &str, subject: &str) -> Error {
    match e.kind {
        Kind::Changed => Error::new(Kind::AlreadyExists, format!("cannot {action} {subject}: it already exists")),
        _ => e,
    }
}
