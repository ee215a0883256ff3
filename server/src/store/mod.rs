//! The store that all nodes of a cluster share, opened by its URL: a folder, or a bucket of S3, Azure or Google Cloud.
//!
//! Calls to a folder run on blocking threads, because syncing files can be slow. `objects` is the adapter for buckets
//! (feature `objects`). `shared` wraps either backend, adds the buckets of `attach`, and reports each call to the
//! metrics. `inputs` and `output` read and write buckets for jobs that run without a cluster. `read_ahead` prefetches
//! their inputs, and `outage` waits for a bucket that is down. `aws` finds credentials for S3, and `silence` times out
//! stalled uploads. `identity` checks that a worker uses the same store as the masters. `docs/guides/stores.md` lists
//! the environment variables for addresses and credentials.

#[cfg(feature = "objects")]
mod answers;
mod attach;
#[cfg(feature = "objects")]
mod aws;
#[cfg(feature = "objects")]
mod azure_copy;
#[cfg(feature = "objects")]
mod failure;
pub(crate) mod identity;
#[cfg(feature = "objects")]
pub mod inputs;
#[cfg(feature = "objects")]
mod levels;
#[cfg(feature = "objects")]
mod objects;
#[cfg(feature = "objects")]
mod open;
#[cfg(feature = "objects")]
mod outage;
#[cfg(feature = "objects")]
mod output;
#[cfg(feature = "objects")]
mod read_ahead;
mod shared;
#[cfg(feature = "objects")]
mod signed;
#[cfg(feature = "objects")]
mod silence;
#[cfg(feature = "objects")]
mod upload;

use std::fmt;
use std::ops::Range;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use gristmill_cluster::store::{Error, Folder, Kind, Level, Meta, Name, Page, Publish, Store, Tally, Version};
use gristmill_engine::scratch::Mapping;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

pub use attach::Attach;
#[cfg(feature = "objects")]
pub use objects::{Limits, Objects};
#[cfg(feature = "objects")]
pub use outage::on_outage;
#[cfg(feature = "objects")]
pub use output::Output;
#[cfg(feature = "objects")]
pub use read_ahead::Readers;
pub use shared::Shared;

/// The location of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// A folder that every node can access under this path.
    Folder(PathBuf),
    /// A bucket or container.
    Bucket {
        /// The service that hosts the bucket.
        cloud: Cloud,
        bucket: String,
        /// Prefix of the names of all objects: empty, or a path without a slash at either end.
        prefix: String,
    },
}

/// A service that hosts buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cloud {
    /// Amazon S3, or another service with the same protocol.
    S3,
    /// Azure Blob Storage.
    Azure,
    /// Google Cloud Storage.
    Google,
}

impl Cloud {
    const ALL: [Self; 3] = [Self::S3, Self::Azure, Self::Google];

    /// The scheme of the service's URLs.
    pub fn scheme(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Azure => "az",
            Self::Google => "gs",
        }
    }
}

impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((scheme, rest)) = text.split_once("://") else {
            if text.is_empty() {
                return Err("the location of the store is empty".into());
            }
            return Ok(Self::Folder(text.into()));
        };
        if scheme == "file" {
            let path = rest.strip_prefix("localhost").unwrap_or(rest);
            if !path.starts_with('/') {
                return Err(format!("'{text}' names another machine; write an absolute path, as in file:///path"));
            }
            return Ok(Self::Folder(path.into()));
        }

        let Some(cloud) = Cloud::ALL.into_iter().find(|cloud| cloud.scheme() == scheme) else {
            return Err(format!("{scheme}:// is not supported for stores; use a path, file://, s3://, az:// or gs://"));
        };
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let prefix = prefix.trim_end_matches('/');
        if bucket.is_empty() || bucket.contains(['?', '#', '@', ':']) {
            return Err(format!("'{text}' does not name a bucket; write {scheme}://BUCKET/PREFIX"));
        }
        if !prefix.is_empty() {
            Name::new(prefix).map_err(|e| e.to_string())?;
        }
        Ok(Self::Bucket { cloud, bucket: bucket.into(), prefix: prefix.into() })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(path) => path.display().fmt(f),
            Self::Bucket { cloud, bucket, prefix } if prefix.is_empty() => write!(f, "{}://{bucket}", cloud.scheme()),
            Self::Bucket { cloud, bucket, prefix } => write!(f, "{}://{bucket}/{prefix}", cloud.scheme()),
        }
    }
}

/// The implementation behind a store.
#[derive(Clone)]
enum Backend {
    Folder(Folder),
    #[cfg(feature = "objects")]
    Objects(Objects),
}

impl Backend {
    /// Opens the store. If a bucket does not answer, `tolerate` receives the error and decides whether opening fails.
    async fn open(location: &Location, tolerate: impl FnOnce(Error) -> Result<(), Error>) -> Result<Self, Error> {
        #[cfg(not(feature = "objects"))]
        let _ = tolerate;
        match location {
            Location::Folder(path) => {
                gristmill_engine::file_system::private::create_folder(path)
                    .map_err(|e| Error::new(Kind::Denied, format!("cannot use the store {}: {e}", path.display())))?;
                let is_durable = true;
                let folder = Folder::new(path, is_durable);
                // Remove the temporary files of writers that crashed.
                folder.clean()?;
                folder.probe()?;
                Ok(Self::Folder(folder))
            }
            #[cfg(feature = "objects")]
            Location::Bucket { .. } => {
                let objects = Objects::open(location, variables(), Limits::default())?;
                match objects.check_access().await {
                    Err(e) if e.kind == Kind::Retryable => tolerate(e)?,
                    result => result?,
                }
                Ok(Self::Objects(objects))
            }
            #[cfg(not(feature = "objects"))]
            Location::Bucket { .. } => {
                let text = format!("cannot use {location}: this program was built without the feature 'objects'");
                Err(Error::new(Kind::Denied, text))
            }
        }
    }

    /// Opens an attached bucket. Succeeds even if the bucket does not answer, so that the node can start.
    #[cfg(feature = "objects")]
    async fn attach(attach: &Attach) -> Result<Self, Error> {
        let bucket_variables = variables().filter_map(|(name, value)| {
            let name = name.strip_prefix(&attach.prefix)?;
            Some((name.to_string(), value))
        });
        let objects = Objects::open(&attach.location, bucket_variables, Limits::default())?;
        if !attach.attached.writers.is_empty() {
            objects.check_conditional_writes().await?;
        }
        Ok(Self::Objects(objects))
    }

    #[cfg(not(feature = "objects"))]
    async fn attach(attach: &Attach) -> Result<Self, Error> {
        Self::open(&attach.location, Err).await
    }

    async fn level(&self, prefix: &str, after: &str, limit: usize) -> Result<Level, Error> {
        match self {
            Self::Folder(folder) => {
                let prefix = prefix.to_string();
                let after = after.to_string();
                run_blocking(folder, move |folder| async move { folder.level(&prefix, &after, limit) }).await
            }
            #[cfg(feature = "objects")]
            Self::Objects(objects) => objects.level(prefix, after, limit).await,
        }
    }

    async fn tally(&self, prefix: &str, limit: usize) -> Result<Tally, Error> {
        match self {
            Self::Folder(folder) => {
                let prefix = prefix.to_string();
                run_blocking(folder, move |folder| async move { folder.tally(&prefix, limit) }).await
            }
            #[cfg(feature = "objects")]
            Self::Objects(objects) => objects.tally(prefix, limit).await,
        }
    }
}

/// All environment variables whose name and value are UTF-8.
#[cfg(feature = "objects")]
fn variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        let value = value.into_string().ok()?;
        Some((name, value))
    })
}

/// Runs a call to a folder on a blocking thread.
async fn run_blocking<T, F>(folder: &Folder, call: impl FnOnce(Folder) -> F + Send + 'static) -> Result<T, Error>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Error>>,
{
    let folder = folder.clone();
    let runtime = Handle::current();
    let done = spawn_blocking(move || runtime.block_on(call(folder))).await;
    done.unwrap_or_else(|e| Err(Error::new(Kind::Retryable, format!("a call to the store was aborted: {e}"))))
}

impl Store for Backend {
    async fn head(&self, name: &Name) -> Result<Meta, Error> {
        match self {
            Self::Folder(folder) => folder.head(name).await,
            #[cfg(feature = "objects")]
            Self::Objects(objects) => objects.head(name).await,
        }
    }

    async fn get(&self, name: &Name, range: Range<u64>) -> Result<Vec<u8>, Error> {
        match self {
            Self::Folder(folder) => {
                let name = name.clone();
                run_blocking(folder, |folder| async move { folder.get(&name, range).await }).await
            }
            #[cfg(feature = "objects")]
            Self::Objects(objects) => objects.get(name, range).await,
        }
    }

    async fn get_version(&self, name: &Name, version: &Version, range: Range<u64>) -> Result<Vec<u8>, Error> {
        match self {
            Self::Folder(folder) => {
                let name = name.clone();
                let version = version.clone();
                run_blocking(folder, |folder| async move { folder.get_version(&name, &version, range).await }).await
            }
            #[cfg(feature = "objects")]
            Self::Objects(objects) => objects.get_version(name, version, range).await,
        }
    }

    async fn put(&self, name: &Name, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        match self {
            Self::Folder(folder) => {
                let name = name.clone();
                run_blocking(folder, |folder| async move { folder.put(&name, bytes).await }).await
            }
            #[cfg(feature = "objects")]
            Self::Objects(objects) => objects.put(name, bytes).await,
        }
    }

    async fn replace(&self, name: &Name, version: &Version, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        match self {
            Self::Folder(folder) => {
                let name = name.clone();
                let version = version.clone();
                run_blocking(folder, |folder| async move { folder.replace(&name, &version, bytes).await }).await
            }
            #[cfg(feature = "objects")]
            Self::Objects(objects) => objects.replace(name, version, bytes).await,
        }
    }

    async fn check_replace(&self, name: &Name) -> Result<(), Error> {
        match self {
            Self::Folder(folder) => folder.check_replace(name).await,
            #[cfg(feature = "objects")]
            Self::Objects(objects) => objects.check_replace(name).await,
        }
    }

    async fn copy(&self, from: &Name, to: &Name) -> Result<(), Error> {
        match self {
            Self::Folder(folder) => {
                let from = from.clone();
                let to = to.clone();
                run_blocking(folder, |folder| async move { folder.copy(&from, &to).await }).await
            }
            #[cfg(feature = "objects")]
            Self::Objects(objects) => objects.copy(from, to).await,
        }
    }

    async fn list(&self, prefix: &str, after: Option<&Name>) -> Result<Page, Error> {
        match self {
            Self::Folder(folder) => {
                let prefix = prefix.to_string();
                let after = after.cloned();
                run_blocking(folder, |folder| async move { folder.list(&prefix, after.as_ref()).await }).await
            }
            #[cfg(feature = "objects")]
            Self::Objects(objects) => objects.list(prefix, after).await,
        }
    }

    async fn delete(&self, name: &Name, version: Option<&Version>) -> Result<(), Error> {
        match self {
            Self::Folder(folder) => {
                let name = name.clone();
                let version = version.cloned();
                run_blocking(folder, |folder| async move { folder.delete(&name, version.as_ref()).await }).await
            }
            #[cfg(feature = "objects")]
            Self::Objects(objects) => objects.delete(name, version).await,
        }
    }

    fn publish(&self) -> Publish {
        match self {
            Self::Folder(folder) => folder.publish(),
            #[cfg(feature = "objects")]
            Self::Objects(objects) => objects.publish(),
        }
    }

    async fn rename(&self, from: &Name, to: &Name, exchange: bool) -> Result<(), Error> {
        match self {
            Self::Folder(folder) => {
                let from = from.clone();
                let to = to.clone();
                run_blocking(folder, move |folder| async move { folder.rename(&from, &to, exchange).await }).await
            }
            #[cfg(feature = "objects")]
            Self::Objects(objects) => objects.rename(from, to, exchange).await,
        }
    }

    fn local_path(&self, name: &Name) -> Option<PathBuf> {
        match self {
            Self::Folder(folder) => folder.local_path(name),
            #[cfg(feature = "objects")]
            Self::Objects(objects) => objects.local_path(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_of_stores_are_parsed() {
        let bucket = |cloud, bucket: &str, prefix: &str| Location::Bucket {
            cloud,
            bucket: bucket.into(),
            prefix: prefix.into(),
        };
        for (text, want) in [
            ("store", Location::Folder("store".into())),
            ("/srv/files", Location::Folder("/srv/files".into())),
            ("file:///srv/a b", Location::Folder("/srv/a b".into())),
            ("file://localhost/srv", Location::Folder("/srv".into())),
            ("s3://b", bucket(Cloud::S3, "b", "")),
            ("s3://b/", bucket(Cloud::S3, "b", "")),
            ("az://c/x/y/", bucket(Cloud::Azure, "c", "x/y")),
            ("gs://b/x", bucket(Cloud::Google, "b", "x")),
        ] {
            assert_eq!(text.parse::<Location>().as_ref(), Ok(&want), "{text}");
            if !text.starts_with("file:") {
                assert_eq!(want.to_string(), text.trim_end_matches('/'));
            }
        }
        for (text, why) in [
            ("", "is empty"),
            ("file://host/x", "another machine"),
            ("http://x/y", "http:// is not supported"),
            ("s3:///x", "does not name a bucket"),
            ("s3://b:80/x", "does not name a bucket"),
            ("gs://b//x", "slash"),
            ("az://b/../x", "the folder '.' or '..'"),
        ] {
            let e = text.parse::<Location>().unwrap_err();
            assert!(e.contains(why), "{text}: {e}");
        }
    }
}
