//! Fills in the full status of the archived jobs in a job list.
//!
//! The replicated state keeps only a summary of an archived job. The full status is at the start of the job's history
//! file in the store. It never changes, so it is read once and cached. If it cannot be read, the list shows the
//! summary.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use gristmill_cluster::control::commit;
use gristmill_cluster::control::rights::{Principal, visible};
use gristmill_cluster::store::{Error, Kind, Name, Store as _};
use gristmill_proto::prost::{Message as _, decode_length_delimiter, length_delimiter_len};
use gristmill_proto::v1 as api;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::Shared;

/// Maximum time that one list request waits for the store.
const STORE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of histories that one list request reads concurrently.
const MAX_CONCURRENT_READS: usize = 32;
/// Size of the first read of a history, in bytes. Most statuses fit into it.
const FIRST_BYTES: u64 = 4 << 10;
/// Maximum bytes of a status. A job's spec has at most 64 KiB.
const MAX_STATUS_BYTES: usize = 256 << 10;
/// Once the response reaches this size in bytes, the remaining jobs are returned as summaries. By default, gRPC clients
/// reject messages over 4 MiB.
const MAX_LIST_BYTES: usize = 3 << 20;
/// Size of the cache, in bytes. A full cache is emptied.
const MAX_CACHE_BYTES: usize = 16 << 20;
/// Assumed overhead of a cache entry in bytes, on top of its status.
const ENTRY_BYTES: usize = 128;
/// The first byte of an encoded `HistoryFile`: the tag of field 1, the status. Its length follows.
const STATUS_TAG: u8 = 0x0a;

/// The statuses of archived jobs. Clones share the cache.
#[derive(Clone, Default)]
pub(super) struct Archive(Arc<Mutex<Cache>>);

#[derive(Default)]
struct Cache {
    /// Encoded statuses by job id. An empty value means that the job's history is missing or damaged.
    statuses: HashMap<String, Bytes>,
    bytes: usize,
}

impl Archive {
    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the summaries in `jobs` with what `who` sees of the full statuses. Uses at most half of the time until
    /// `deadline`, so that the response is not late.
    pub(super) async fn complete(
        &self,
        store: &Shared,
        who: &Principal,
        jobs: &mut [api::JobStatus],
        deadline: Instant,
    ) {
        let now = Instant::now();
        let time_left = deadline.saturating_duration_since(now);
        let until = now + STORE_TIMEOUT.min(time_left / 2);
        let summary_bytes = jobs.iter().map(|job| job.encoded_len()).sum();
        let mut room = MAX_LIST_BYTES.saturating_sub(summary_bytes);
        let mut replace = |row: &mut api::JobStatus, status: Bytes| {
            if let Some(remaining) = room.checked_sub(status.len())
                && let Ok(status) = api::JobStatus::decode(status)
                && status.id == row.id
            {
                *row = visible::status(who, status);
                room = remaining;
            }
        };

        let mut unread = Vec::new();
        // A row without task counts is a summary.
        for (index, row) in jobs.iter_mut().enumerate().filter(|(_, row)| row.maps.is_none()) {
            let cached = self.cache().statuses.get(&row.id).cloned();
            match cached {
                Some(status) => replace(row, status),
                None => {
                    if let Some(name) = history(&row.id) {
                        unread.push((index, name));
                    }
                }
            }
        }

        for batch in unread.chunks(MAX_CONCURRENT_READS) {
            let mut reads = JoinSet::new();
            for (index, name) in batch.iter().cloned() {
                let store = store.clone();
                reads.spawn(async move { (index, stored_status(&store, &name).await) });
            }

            while !reads.is_empty() {
                let Ok(read) = timeout_at(until, reads.join_next()).await else { return };
                let (index, status) = match read {
                    Some(Ok((index, Ok(status)))) => (index, status),
                    Some(Ok((index, Err(e)))) if e.kind == Kind::NotFound => (index, Bytes::new()),
                    // Do not cache the failure, so that the next list request retries.
                    _ => continue,
                };
                self.cache().insert(&jobs[index].id, status.clone());
                replace(&mut jobs[index], status);
            }
        }
    }
}

impl Cache {
    fn insert(&mut self, job: &str, status: Bytes) {
        if self.bytes > MAX_CACHE_BYTES {
            *self = Self::default();
        }
        self.bytes += ENTRY_BYTES + status.len();
        self.statuses.insert(job.into(), status);
    }
}

/// The name of a job's history in the store.
fn history(job: &str) -> Option<Name> {
    let (cluster, number) = job.split_once('-')?;
    let cluster = u64::from_str_radix(cluster, 16).ok()?;
    let number = number.parse().ok()?;
    Name::new(commit::history(cluster, number)).ok()
}

/// Reads the encoded status from a history file. Skips the events, which can take many megabytes. Returns empty bytes
/// if the file has no valid status.
async fn stored_status(store: &Shared, name: &Name) -> Result<Bytes, Error> {
    let first = store.get(name, 0..FIRST_BYTES).await?;
    let len = first.strip_prefix(&[STATUS_TAG]).and_then(|rest| decode_length_delimiter(rest).ok());
    let Some(len) = len.filter(|len| *len <= MAX_STATUS_BYTES) else { return Ok(Bytes::new()) };
    let start = size_of_val(&STATUS_TAG) + length_delimiter_len(len);
    let status = match first.get(start..start + len) {
        Some(status) => status.to_vec(),
        None => store.get(name, start as u64..(start + len) as u64).await?,
    };
    Ok(if status.len() == len { status.into() } else { Bytes::new() })
}
