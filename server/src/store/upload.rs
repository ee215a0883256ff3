//! Uploads large objects in parts, a few at a time. An object appears only once all its parts are uploaded, and only if no
//! object has its name.
//!
//! S3 checks the name when it completes an upload. Azure and Google check it only when they copy, so the parts first become
//! an object with a random name, which is copied to its target and then deleted. If the process is killed before the
//! deletion, this object remains, but no listing shows it. A lifecycle rule of the bucket should delete such objects after
//! a day (`docs/stores.md`).

use bytes::Bytes;
use gristmill_cluster::store::{Error, Kind, Name};
use object_store::multipart::PartId;
use object_store::path::Path;
use object_store::{MultipartId, ObjectStoreExt as _, PutPayload};
use tokio::task::JoinSet;

use super::failure;
use super::objects::{Client, Objects, STAGED};
use super::signed::Signed;

/// Concurrent uploads of parts.
const MAX_CONCURRENT: usize = 4;
/// Maximum parts of an upload. The stores' own limits are 10,000 or more.
const MAX_PARTS: u64 = 9_000;

impl Objects {
    /// Uploads a large object, if no object has its name.
    pub(super) async fn put_in_parts(&self, name: &Name, bytes: Bytes) -> Result<(), Error> {
        let key = self.key(name)?;
        if let Client::S3(_, signer) = &self.0.client {
            let signed = Signed::new(signer, &self.0.limits, "put", name);
            let complete = async |id: &MultipartId, parts: Vec<PartId>| {
                let parts: Vec<_> = parts.iter().map(Into::into).collect();
                signed.complete(&key, id, &parts).await
            };
            return self.upload(&key, name, &bytes, complete).await;
        }
        let staged = self.raw_key(&format!("{STAGED}{:032x}", rand::random::<u128>()))?;
        let complete = async |id: &MultipartId, parts| {
            let done = self.0.client.parts().complete_multipart(&staged, id, parts).await;
            let Err(e) = done else { return Ok(()) };
            // Nobody else uses this random name: if the object exists, an earlier attempt has completed the upload.
            let there = self.0.client.objects().head(&staged).await;
            match there.is_ok_and(|there| there.size == bytes.len() as u64) {
                true => Ok(()),
                false => Err(failure::of("put", name, &e)),
            }
        };
        let mut done = self.upload(&staged, name, &bytes, complete).await;
        if done.is_ok() {
            done = self.copy_within(&staged, &key, bytes.len() as u64).await;
        }
        // If the outcome of the copy is unknown, the store may still be reading this object. Then leave it: it does no
        // harm.
        if !matches!(&done, Err(e) if e.kind == Kind::Retryable) {
            let _ = self.remove(&staged).await;
        }
        done
    }

    /// Sends all parts and completes the upload, or aborts it.
    async fn upload(
        &self,
        key: &Path,
        name: &Name,
        bytes: &Bytes,
        complete: impl AsyncFnOnce(&MultipartId, Vec<PartId>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let created = self.0.client.parts().create_multipart(key).await;
        let id = created.map_err(|e| failure::of("put", name, &e))?;
        let done = match self.send(key, &id, bytes).await {
            Ok(parts) => complete(&id, parts).await,
            Err(e) => Err(failure::of("put", name, &e)),
        };
        if done.is_err() {
            // Parts cost money until they are deleted. If this call fails, a lifecycle rule of the bucket deletes them.
            let _ = self.0.client.parts().abort_multipart(key, &id).await;
        }
        done
    }

    async fn send(&self, key: &Path, id: &MultipartId, bytes: &Bytes) -> Result<Vec<PartId>, object_store::Error> {
        let len = bytes.len() as u64;
        let size = self.0.limits.part.max(len.div_ceil(MAX_PARTS)) as usize;
        let mut ranges = (0..bytes.len().div_ceil(size)).map(|n| (n, n * size..bytes.len().min((n + 1) * size)));
        let mut sent: Vec<Option<PartId>> = vec![None; ranges.len()];
        let mut sending = JoinSet::new();
        loop {
            while sending.len() < MAX_CONCURRENT
                && let Some((n, range)) = ranges.next()
            {
                let (store, key, id, part) = (self.clone(), key.clone(), id.clone(), bytes.slice(range));
                sending.spawn(async move {
                    let sent = store.0.client.parts().put_part(&key, &id, n, PutPayload::from(part)).await;
                    sent.map(|part| (n, part))
                });
            }
            let Some(done) = sending.join_next().await else { break };
            let (n, part) = done??;
            sent[n] = Some(part);
        }
        Ok(sent.into_iter().flatten().collect())
    }
}

/// Turns [`Kind::Changed`] into [`Kind::AlreadyExists`], for requests that may only create an object.
pub(super) fn exists(e: Error, action: &str, what: &str) -> Error {
    match e.kind {
        Kind::Changed => Error::new(Kind::AlreadyExists, format!("cannot {action} {what}: it already exists")),
        _ => e,
    }
}
