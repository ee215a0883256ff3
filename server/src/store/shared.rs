//! The store of a cluster, in a folder or a bucket. Reports the duration and error of each call.

use std::future::Future;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use gristmill_cluster::store::{Error, Kind, Meta, Name, Page, Publish, Store, Version};
use gristmill_engine::scratch::Mapping;

use super::{Backend, Location};

/// Receives the name of each call, how long it took, and its error if it failed.
type CallObserver = Arc<dyn Fn(&'static str, Duration, Option<Kind>) + Send + Sync>;

/// The store of a cluster. Clones share it.
#[derive(Clone)]
pub struct Shared {
    backend: Backend,
    report: Option<CallObserver>,
}

impl Shared {
    /// Opens the store and checks that it can be read. Creates a missing folder, but not a missing bucket.
    ///
    /// # Errors
    /// The store is missing or unreadable, or its configuration is invalid.
    pub async fn open(location: &Location) -> Result<Self, Error> {
        Ok(Self { backend: Backend::open(location).await?, report: None })
    }

    /// Returns the same store, which reports its calls to `report`.
    #[must_use]
    pub fn on_call(self, report: impl Fn(&'static str, Duration, Option<Kind>) + Send + Sync + 'static) -> Self {
        Self { report: Some(Arc::new(report)), ..self }
    }

    async fn observed<T>(
        &self,
        call: &'static str,
        answer: impl Future<Output = Result<T, Error>> + Send,
    ) -> Result<T, Error> {
        let begun = Instant::now();
        let done = answer.await;
        if let Some(report) = &self.report {
            report(call, begun.elapsed(), done.as_ref().err().map(|e| e.kind));
        }
        done
    }
}

impl Store for Shared {
    async fn head(&self, name: &Name) -> Result<Meta, Error> {
        self.observed("head", self.backend.head(name)).await
    }

    async fn get(&self, name: &Name, range: Range<u64>) -> Result<Vec<u8>, Error> {
        self.observed("get", self.backend.get(name, range)).await
    }

    async fn get_version(&self, name: &Name, version: &Version, range: Range<u64>) -> Result<Vec<u8>, Error> {
        self.observed("get", self.backend.get_version(name, version, range)).await
    }

    async fn put(&self, name: &Name, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        self.observed("put", self.backend.put(name, bytes)).await
    }

    async fn replace(&self, name: &Name, version: &Version, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        self.observed("replace", self.backend.replace(name, version, bytes)).await
    }

    async fn copy(&self, from: &Name, to: &Name) -> Result<(), Error> {
        self.observed("copy", self.backend.copy(from, to)).await
    }

    async fn list(&self, prefix: &str, after: Option<&Name>) -> Result<Page, Error> {
        self.observed("list", self.backend.list(prefix, after)).await
    }

    async fn delete(&self, name: &Name, version: Option<&Version>) -> Result<(), Error> {
        self.observed("delete", self.backend.delete(name, version)).await
    }

    fn publish(&self) -> Publish {
        self.backend.publish()
    }

    async fn rename(&self, from: &Name, to: &Name, exchange: bool) -> Result<(), Error> {
        self.observed("rename", self.backend.rename(from, to, exchange)).await
    }

    fn local_path(&self, name: &Name) -> Option<PathBuf> {
        self.backend.local_path(name)
    }
}
