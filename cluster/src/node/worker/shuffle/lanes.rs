//! Append-only buffers, called lanes, for the segments that a reducer has fetched. A lane stays in memory while there
//! is room, and spills to a scratch file otherwise.
//!
//! There is one lane per concurrent fetch, rather than one per segment or request. This limits the number of files that
//! must be memory-mapped once all segments are fetched.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use gristmill_engine::scratch::{self, Mapping};
use gristmill_engine::sync::lock;

use crate::node::env::Env;
use crate::node::spool::Spool;

/// The lanes of one attempt.
pub(super) struct Lanes {
    prefix: String,
    /// Bytes of memory that are left for all lanes.
    room: AtomicU64,
    free: Mutex<Vec<Lane>>,
    next_number: AtomicUsize,
}

/// An append-only buffer of segments.
pub(super) struct Lane {
    pub(super) number: usize,
    /// The lane's bytes, until it spills to `file`.
    memory: Vec<u8>,
    file: Option<Spool>,
}

impl Lane {
    pub(super) fn len(&self) -> u64 {
        self.file.as_ref().map_or(self.memory.len() as u64, Spool::len)
    }
}

impl Lanes {
    /// Creates lanes that share `room` bytes of memory, and spill to files with the prefix `attempt`.
    pub(super) fn new(attempt: &str, room: u64) -> Self {
        Self {
            prefix: format!("{attempt}fetched-"),
            room: room.into(),
            free: Mutex::default(),
            next_number: AtomicUsize::new(0),
        }
    }

    /// Takes a lane that no other fetch writes to.
    pub(super) fn take(&self) -> Lane {
        let new = || Lane { number: self.next_number.fetch_add(1, Relaxed), memory: Vec::new(), file: None };
        lock(&self.free).pop().unwrap_or_else(new)
    }

    pub(super) fn put(&self, lane: Lane) {
        lock(&self.free).push(lane);
    }

    /// Appends bytes to a lane.
    pub(super) async fn write<E: Env>(&self, env: &E, lane: &mut Lane, bytes: Bytes) -> Result<(), scratch::Error> {
        if let Some(file) = &mut lane.file {
            return file.write(env, bytes).await;
        }

        let reserved = self.room.try_update(Relaxed, Relaxed, |room| room.checked_sub(bytes.len() as u64));
        if reserved.is_ok() {
            lane.memory.extend_from_slice(&bytes);
            return Ok(());
        }

        let spool = Spool::create(env, format!("{}{}", self.prefix, lane.number)).await?;
        let file = lane.file.insert(spool);
        let buffered = std::mem::take(&mut lane.memory);
        file.write(env, buffered.into()).await?;
        self.room.fetch_add(file.len(), Relaxed);
        file.write(env, bytes).await
    }

    /// The bytes of all lanes, by their numbers.
    pub(super) async fn map<E: Env>(self, env: &E) -> Result<BTreeMap<usize, Arc<dyn Mapping>>, scratch::Error> {
        let mut mapped = BTreeMap::new();
        for Lane { number, memory, file } in self.free.into_inner().unwrap_or_else(PoisonError::into_inner) {
            let bytes = match file {
                Some(file) => file.map(env).await?,
                None => Arc::new(memory),
            };
            mapped.insert(number, bytes);
        }
        Ok(mapped)
    }
}
