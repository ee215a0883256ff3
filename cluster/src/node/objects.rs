//! Store access for nodes: reads small objects whole and inputs in ranges, and uploads scratch files. Calls that fail
//! temporarily are attempted up to five times.

use std::future::Future;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt as _};
use gristmill_engine::knob;
use gristmill_engine::mem::digest;
use gristmill_proto::internal::v1 as wire;
use gristmill_raft::runtime::AsyncRuntime;
use prost::Message;

use super::env::Env;
use crate::control::ids::{self, Digest};
use crate::store::{self, Error, Kind, Name, Store, Version};
use gristmill_engine::scratch::Mapping;

/// Maximum number of attempts for a store call that fails with a temporary error.
const MAX_TRIES: u32 = 5;
/// Pause after the first failed attempt. Doubles after each further one.
const PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of concurrent reads for one range.
const MAX_READS: usize = 4;
/// Maximum size of an object that is read whole into memory, in bytes. A plan of 100,000 tasks has about 20 MiB.
const MAX_WHOLE_BYTES: u64 = 256 << 20;

/// Retries a store call that fails temporarily: five attempts at most, with pauses of 0.1 to 0.8 seconds.
///
/// # Errors
/// Returns the error of the last attempt.
pub async fn with_retries<Rt, T, F>(mut call: impl FnMut() -> F) -> Result<T, Error>
where
    Rt: AsyncRuntime,
    F: Future<Output = Result<T, Error>>,
{
    let mut pause = knob!(PAUSE, 1, 50);
    for _ in 1..knob!(MAX_TRIES, 1, 3) {
        match call().await {
            Err(e) if e.kind == Kind::Retryable => Rt::sleep(pause).await,
            done => return done,
        }
        pause *= 2;
    }
    call().await
}

/// Reads a whole object into memory.
pub(crate) async fn whole<E: Env>(env: &E, name: &str) -> Result<Vec<u8>, Error> {
    let name = &Name::new(name)?;
    with_retries::<E::Rt, _, _>(|| async move {
        let mut content = Vec::new();
        store::read(env.store(), name, |piece| {
            content.extend_from_slice(piece);
            if content.len() as u64 > MAX_WHOLE_BYTES {
                return Err(Error::new(Kind::Corrupt, format!("{name} is larger than {} MiB", MAX_WHOLE_BYTES >> 20)));
            }
            Ok(())
        })
        .await?;
        Ok(content)
    })
    .await
}

/// Uploads an object unless it exists. An existing object counts as success, so retries are safe and the first write wins.
pub(crate) async fn put<E: Env>(env: &E, name: &str, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
    let name = &Name::new(name)?;
    let bytes = &bytes;
    match with_retries::<E::Rt, _, _>(|| env.store().put(name, bytes.clone())).await {
        Err(e) if e.kind == Kind::AlreadyExists => Ok(()),
        done => done,
    }
}

/// Like [`put`], for a scratch file whose digest was `written` when its task wrote it. Hashes the local file again
/// after the upload, so that the task fails if the file was damaged at any time before the upload finished.
pub(crate) async fn put_intact<E: Env>(
    env: &E,
    name: &str,
    bytes: Arc<dyn Mapping>,
    written: digest::Digest,
) -> Result<(), Error> {
    put(env, name, bytes.clone()).await?;
    let found = env.blocking(move || digest::Digest::of(bytes.bytes())).await;
    if found != Some(written) {
        return Err(Error::new(Kind::Scratch, "the task's output was damaged on the worker's disk; check that disk"));
    }
    Ok(())
}

/// Reads a stored message, and checks it against `digest`.
pub(crate) async fn message<E: Env, M: Message + Default>(env: &E, name: &str, digest: &Digest) -> Result<M, Error> {
    let bytes = whole(env, name).await?;
    if ids::digest(&[&bytes]) != *digest {
        return Err(Error::new(Kind::Corrupt, format!("{name} is damaged: its digest does not match")));
    }
    M::decode(&bytes[..]).map_err(|e| Error::new(Kind::Corrupt, format!("cannot decode {name}: {e}")))
}

/// Reads a byte range of an input object, in pieces. Fails if the object has changed since the job was planned.
pub(crate) fn planned_range<'r, E: Env>(
    env: &'r E,
    object: &'r wire::PlannedObject,
    Range { start, end }: Range<u64>,
) -> BoxStream<'r, Result<Vec<u8>, Error>> {
    let size = knob!(store::READ, input / 16);
    let read = move |offset: u64| async move {
        let name = &Name::new(object.name.as_str())?;
        let version = &Version(object.version.clone());
        let piece_end = end.min(offset + size);
        let bytes = with_retries::<E::Rt, _, _>(|| env.store().get_version(name, version, offset..piece_end)).await;
        bytes.map_err(|e| explain_change(name, e))
    };
    let reads: Vec<_> = (start..end).step_by(size as usize).map(read).collect();
    stream::iter(reads).buffered(knob!(MAX_READS, 1, 2)).boxed()
}

/// Fails if an object has changed since the job was planned.
pub(crate) async fn unchanged<E: Env>(env: &E, object: &wire::PlannedObject) -> Result<(), Error> {
    let name = &Name::new(object.name.as_str())?;
    let current = with_retries::<E::Rt, _, _>(|| env.store().head(name)).await.map_err(|e| explain_change(name, e))?;
    if current.version.0 != object.version || current.len != object.size {
        return Err(changed(name));
    }
    Ok(())
}

fn explain_change(name: &Name, e: Error) -> Error {
    match e.kind {
        Kind::NotFound => Error::new(Kind::Changed, format!("{name} was deleted after the job was planned")),
        Kind::Changed => changed(name),
        _ => e,
    }
}

fn changed(name: &Name) -> Error {
    let text = format!("{name} has changed since the job was planned; stop writing to it, then submit the job again");
    Error::new(Kind::Changed, text)
}
