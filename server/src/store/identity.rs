//! Checks whether a worker has the same store as its master. Comparing their `--store` values is not enough: one folder
//! may have two paths, and two services may have a bucket of the same name.
//!
//! Instead, the first master writes a random id to the store. When a worker registers, it sends the id that it finds in
//! its own store.

use std::sync::Arc;

use gristmill_cluster::store::{Error, Kind, Name, Store};
use tonic::metadata::MetadataMap;

/// Name of the object with the id.
const OBJECT: &str = ".gristmill/store-id";
/// Header with the id in hexadecimal. It is empty if the worker's store has no id.
const HEADER: &str = "gristmill-store";
/// Length of an id, in bytes.
const ID_BYTES: u64 = 16;

async fn read(store: &impl Store) -> Result<String, Error> {
    match store.get(&Name::new(OBJECT)?, 0..ID_BYTES).await {
        Err(e) if e.kind == Kind::NotFound => Ok(String::new()),
        Err(e) => Err(e),
        Ok(id) => Ok(hex::encode(&id)),
    }
}

/// The id of the store. Creates it if it is missing.
pub(crate) async fn create(store: &impl Store) -> Result<String, Error> {
    let id = read(store).await?;
    if !id.is_empty() {
        return Ok(id);
    }

    let name = Name::new(OBJECT)?;
    let new_id = rand::random::<u128>().to_be_bytes().to_vec();
    match store.put(&name, Arc::new(new_id)).await {
        Err(e) if e.kind != Kind::AlreadyExists => Err(e),
        _ => read(store).await,
    }
}

/// Adds the id of a worker's store to the headers of its registration. Adds nothing if the store does not respond.
pub(crate) async fn add_header(store: &impl Store, headers: &mut MetadataMap) {
    if let Ok(id) = read(store).await
        && let Ok(value) = id.parse()
    {
        headers.insert(HEADER, value);
    }
}

/// The reason to refuse a registering worker, if its store lacks the masters' id. A worker whose store does not
/// respond is accepted.
pub(crate) async fn refusal(store: &impl Store, headers: &MetadataMap) -> Option<String> {
    let theirs = headers.get(HEADER)?;
    let ours = create(store).await.ok()?;
    if *theirs == *ours {
        return None;
    }

    // A worker that starts together with the first master may read the store before the id is written.
    let caveat = if theirs.is_empty() { "its store has no id yet. If this persists, " } else { "" };
    Some(format!("{caveat}its store is not that of the masters; give all nodes the same --store"))
}
