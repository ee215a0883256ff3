//! Access of nodes to the store: reads small objects whole, maps inputs, and uploads scratch files. Calls that fail
//! temporarily are attempted up to five times.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use gristmill_proto::internal::v1 as wire;
use gristmill_raft::runtime::AsyncRuntime;
use prost::Message;

use super::cache::Cache;
use super::env::Env;
use crate::control::ids::{self, Digest};
use crate::store::{self, Error, Kind, Name, Store};
use gristmill_engine::scratch::{Mapping, map_file};
use gristmill_engine::task::Objects;

/// Maximum attempts of a call that fails temporarily.
const MAX_TRIES: u32 = 5;
/// Pause after the first failed attempt. Doubles after each further one.
const PAUSE: Duration = Duration::from_millis(100);
/// Maximum size of an object that is read whole into memory, in bytes. A plan of 100,000 tasks has about 20 MiB.
const MAX_WHOLE_BYTES: u64 = 256 << 20;

/// Retries a store call that fails temporarily: five attempts at most, with pauses of 0.1 to 0.8 seconds.
///
/// # Errors
/// Returns the error of the last attempt.
pub async fn patiently<Rt, T, F>(mut what: impl FnMut() -> F) -> Result<T, Error>
where
    Rt: AsyncRuntime,
    F: Future<Output = Result<T, Error>>,
{
    let mut pause = PAUSE;
    for _ in 1..MAX_TRIES {
        match what().await {
            Err(e) if e.kind == Kind::Retryable => Rt::sleep(pause).await,
            done => return done,
        }
        pause *= 2;
    }
    what().await
}

/// Reads a whole object into memory.
pub(crate) async fn whole<E: Env>(env: &E, name: &str) -> Result<Vec<u8>, Error> {
    let name = &Name::new(name)?;
    patiently::<E::Rt, _, _>(|| async move {
        let mut all = Vec::new();
        store::read(env.store(), name, |piece| {
            all.extend_from_slice(piece);
            match all.len() as u64 > MAX_WHOLE_BYTES {
                true => Err(Error::new(Kind::Corrupt, format!("{name} is larger than {} MiB", MAX_WHOLE_BYTES >> 20))),
                false => Ok(()),
            }
        })
        .await?;
        Ok(all)
    })
    .await
}

/// Uploads an object that has no other writer. If the object already exists, an earlier attempt succeeded.
pub(crate) async fn put<E: Env>(env: &E, name: &str, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
    let name = &Name::new(name)?;
    let bytes = &bytes;
    let done = patiently::<E::Rt, _, _>(|| env.store().put(name, bytes.clone())).await;
    done.or_else(|e| if e.kind == Kind::AlreadyExists { Ok(()) } else { Err(e) })
}

/// Reads a stored message, and checks it against `digest`.
pub(crate) async fn message<E: Env, M: Message + Default>(env: &E, name: &str, digest: &Digest) -> Result<M, Error> {
    let bytes = whole(env, name).await?;
    if ids::digest(&[&bytes]) != *digest {
        return Err(Error::new(Kind::Corrupt, format!("{name} is damaged: its digest does not match")));
    }
    M::decode(&bytes[..]).map_err(|e| Error::new(Kind::Corrupt, format!("cannot decode {name}: {e}")))
}

/// The inputs of a job on a worker.
pub(crate) struct Inputs {
    places: BTreeMap<u32, Place>,
    planned: Vec<wire::PlannedObject>,
}

enum Place {
    File(PathBuf),
    Fetched(Arc<dyn Mapping>),
}

impl Inputs {
    /// Makes the planned objects with these numbers readable: in place if they are files on this machine, else through
    /// the cache.
    pub(crate) async fn get<E: Env>(
        env: &E,
        cache: &Cache<E::Rt>,
        plan: &wire::PlanFile,
        numbers: impl IntoIterator<Item = u32>,
    ) -> Result<Self, Error> {
        let (mut places, mut planned) = (BTreeMap::new(), Vec::new());
        for number in numbers {
            let Some(object) = plan.objects.get(number as usize) else { continue };
            if places.contains_key(&number) {
                continue;
            }
            let name = &Name::new(object.name.as_str())?;
            let place = match env.store().local_path(name) {
                Some(path) => {
                    unchanged(env, name, object).await?;
                    Place::File(path)
                }
                None => Place::Fetched(cache.get(env, name, object).await?),
            };
            places.insert(number, place);
            planned.push(object.clone());
        }
        Ok(Self { places, planned })
    }

    /// The objects, with the versions and sizes from the plan.
    pub(crate) fn planned(&self) -> Vec<wire::PlannedObject> {
        self.planned.clone()
    }
}

/// Fails if any of these objects has changed since the job was planned. Call it again after reading, because a
/// concurrent write may have mixed two versions.
pub(crate) async fn all_unchanged<E: Env>(env: &E, planned: &[wire::PlannedObject]) -> Result<(), Error> {
    for object in planned {
        unchanged(env, &Name::new(object.name.as_str())?, object).await?;
    }
    Ok(())
}

pub(crate) async fn unchanged<E: Env>(env: &E, name: &Name, object: &wire::PlannedObject) -> Result<(), Error> {
    let now = patiently::<E::Rt, _, _>(|| env.store().head(name)).await.map_err(|e| match e.kind {
        Kind::NotFound => Error::new(Kind::Changed, format!("{name} was deleted after the job was planned")),
        _ => e,
    })?;
    match now.version.0 == object.version && now.len == object.size {
        true => Ok(()),
        false => Err(changed(name)),
    }
}

pub(crate) fn changed(name: &Name) -> Error {
    let text = format!("{name} has changed since the job was planned; stop writing to it, then submit the job again");
    Error::new(Kind::Changed, text)
}

impl Drop for Inputs {
    /// The cache keeps its objects mapped. Their pages would count as the worker's memory.
    fn drop(&mut self) {
        for place in self.places.values() {
            if let Place::Fetched(mapping) = place {
                mapping.release(0..mapping.bytes().len());
            }
        }
    }
}

impl Objects for Inputs {
    fn map(&self, number: u32) -> io::Result<Arc<dyn Mapping>> {
        match self.places.get(&number) {
            Some(Place::File(path)) => map_file(path),
            Some(Place::Fetched(mapping)) => Ok(mapping.clone()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }
}
