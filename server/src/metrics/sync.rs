//! Measures how long the log's database takes to sync its data to disk.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use gristmill_raft::disk::{Batch, Error, Kv, Pair};

/// Receives how long each sync took.
type SyncObserver = Arc<dyn Fn(Duration) + Send + Sync>;

/// A database that can report how long its syncs take.
#[derive(Clone)]
pub(crate) struct Synced<K> {
    kv: K,
    report: Option<SyncObserver>,
}

impl<K> Synced<K> {
    /// Reports the duration of each sync to `report`.
    #[must_use]
    pub(crate) fn on_sync(self, report: impl Fn(Duration) + Send + Sync + 'static) -> Self {
        Self { report: Some(Arc::new(report)), ..self }
    }
}

impl<K> From<K> for Synced<K> {
    /// Wraps a database without reporting its syncs.
    fn from(kv: K) -> Self {
        Self { kv, report: None }
    }
}

impl<K: Kv> Kv for Synced<K> {
    fn write(&self, batch: Batch) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<K> {
        self.kv.write(batch)
    }

    fn barrier(&self) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<K> {
        let begun = Instant::now();
        let report = self.report.clone();
        let synced = self.kv.barrier();
        async move {
            let done = synced.await;
            if let Some(report) = &report {
                report(begun.elapsed());
            }
            done
        }
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.kv.get(key)
    }

    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Pair>, Error> {
        self.kv.range(from, to, limit)
    }

    fn bytes_on_disk(&self) -> Result<u64, Error> {
        self.kv.bytes_on_disk()
    }

    fn rebuild(&self) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<K> {
        self.kv.rebuild()
    }

    fn close(&self) -> impl Future<Output = ()> + Send + 'static + use<K> {
        self.kv.close()
    }
}
