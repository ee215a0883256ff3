//! Objects in buckets as inputs of a job that runs without a cluster, named by URLs such as `s3://bucket/logs/`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use gristmill_cluster::node::with_retries;
use gristmill_cluster::store::{Error, Kind, Meta, Name, Pattern, list_inputs_without};
use gristmill_engine::codec::{Compression, HEAD};
use gristmill_engine::input::{self, Hidden, Input, ReadRemote};
use gristmill_raft::tokio::TokioRuntime;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::objects::{Limits, Objects};
use super::outage::retry_through_outage;
use super::read_ahead::{Download, ReadAhead, Readers, io_error, stopped, unless_stopped};
use super::{Location, variables};

/// For objects of at least this many bytes, the first bytes are downloaded during listing, because the engine examines
/// them before it splits an input.
const MIN_EXAMINED_BYTES: u64 = 256 << 10;
/// Maximum number of concurrent URL lookups, and of concurrent reads of first bytes.
const MAX_CONCURRENT: usize = 64;

/// An object in a bucket.
#[derive(Clone)]
struct Object {
    url: String,
    store: Objects,
    name: Name,
    meta: Meta,
}

/// An input URL, split into its bucket and the name or pattern to list there.
struct Query {
    url: String,
    store: Objects,
    location: Location,
    name: String,
    hidden: Hidden,
}

/// Lists the objects that these URLs name, sorted by URL. Each URL names one object, all objects below a folder, or
/// else the objects that match it as a glob. `runtime` downloads the objects while the job reads them.
///
/// # Errors
/// A URL names no object, or a bucket cannot be read.
pub fn list(urls: &[String], readers: Readers, runtime: &Handle) -> Result<Vec<Input>, input::Error> {
    list_without(urls, Hidden::Hadoop, readers, runtime)
}

/// Like [`list`], but `hidden` selects which hidden names are skipped.
///
/// # Errors
/// Same as [`list`].
pub fn list_without(
    urls: &[String],
    hidden: Hidden,
    readers: Readers,
    runtime: &Handle,
) -> Result<Vec<Input>, input::Error> {
    let found = runtime.block_on(unless_stopped(readers.stop, find_all(urls, hidden)));
    let (objects, heads) = found.unwrap_or_else(|| Err(failed(&urls.join(", "), stopped())))?;
    let listed: Vec<_> = objects.iter().map(|object| (object.url.clone(), object.meta.clone())).collect();
    let read_ahead = ReadAhead::new(Listed { objects, readers }, readers, runtime.clone());
    let mut inputs = Vec::new();
    for (number, (listed_object, head)) in listed.into_iter().zip(heads).enumerate() {
        let (url, meta) = listed_object;
        let is_read_selectively = meta.len >= MIN_EXAMINED_BYTES && url.ends_with(".parquet");
        let content =
            Content { read_ahead: read_ahead.clone(), number, head, is_read_selectively, version: meta.version.0 };
        inputs.push(Input::remote(url, meta.len, Arc::new(content)));
    }
    Ok(inputs)
}

fn failed(url: &str, e: Error) -> input::Error {
    input::Error::Remote { url: url.into(), source: io_error(e) }
}

fn invalid(url: &str, e: Error) -> input::Error {
    input::Error::Remote { url: url.into(), source: io::Error::new(io::ErrorKind::InvalidInput, e.text) }
}

/// Finds all objects, and reads their first bytes.
async fn find_all(urls: &[String], hidden: Hidden) -> Result<(Vec<Object>, Vec<Bytes>), input::Error> {
    let mut stores = BTreeMap::<String, Objects>::new();
    let mut queries = Vec::new();
    for url in urls {
        let invalid = |e| invalid(url, e);
        let (location, name) = split_bucket(url).map_err(invalid)?;
        if Name::new(name.trim_end_matches('/')).is_err() {
            Pattern::new(name).map_err(invalid)?;
        }

        let store = match stores.entry(location.to_string()) {
            Entry::Occupied(store) => store.get().clone(),
            Entry::Vacant(place) => {
                let store = Objects::open(&location, variables(), Limits::default()).map_err(|e| failed(url, e))?;
                place.insert(store).clone()
            }
        };
        queries.push(Query { url: url.clone(), store, location, name: name.to_string(), hidden });
    }

    // Sort in the order in which jobs read their inputs, because read-ahead downloads the objects that follow the
    // current one.
    let mut sorted = BTreeMap::new();
    let found = map_concurrently(queries, find).await?;
    for (objects, repetition) in found.into_iter().zip(input::repetitions(urls)) {
        sorted.extend(objects.into_iter().map(|object| ((object.url.clone(), repetition), object)));
    }

    let objects: Vec<Object> = sorted.into_values().collect();
    let heads = map_concurrently(objects.clone(), Object::head).await?;
    Ok((objects, heads))
}

/// Runs `work` on up to [`MAX_CONCURRENT`] items at a time. Returns the results in the items' order, or the first
/// error.
async fn map_concurrently<I, T, E, F>(items: Vec<I>, work: fn(I) -> F) -> Result<Vec<T>, E>
where
    T: Send + 'static,
    E: Send + 'static,
    F: Future<Output = Result<T, E>> + Send + 'static,
{
    let mut results: Vec<Option<T>> = items.iter().map(|_| None).collect();
    let mut items = items.into_iter().enumerate();
    let mut running = JoinSet::new();
    loop {
        while running.len() < MAX_CONCURRENT {
            let Some((number, item)) = items.next() else { break };
            let done = work(item);
            running.spawn(async move { (number, done.await) });
        }

        match running.join_next().await {
            None => return Ok(results.into_iter().flatten().collect()),
            Some(Ok((number, done))) => results[number] = Some(done?),
            Some(Err(e)) => std::panic::resume_unwind(e.into_panic()),
        }
    }
}

/// The objects that a name or pattern selects in a bucket.
async fn find(query: Query) -> Result<Vec<Object>, input::Error> {
    let Query { url, store, location, name, hidden } = query;
    let pattern = if name.is_empty() { "/" } else { &name };
    let found = with_retries::<TokioRuntime, _, _>(|| list_inputs_without(&store, pattern, hidden)).await;
    let found = found.map_err(|e| match e.kind {
        Kind::NotFound => failed(&url, Error::new(e.kind, "there is no such bucket; check its name")),
        _ if Pattern::new(&name).is_err() => invalid(&url, e),
        _ => failed(&url, e),
    })?;
    if found.is_empty() {
        return Err(input::Error::NoObjects { url });
    }

    let object = |(name, meta)| Object { url: format!("{location}/{name}"), store: store.clone(), name, meta };
    Ok(found.into_iter().map(object).collect())
}

/// Splits a URL into its bucket and the name in it.
pub(super) fn split_bucket(url: &str) -> Result<(Location, &str), Error> {
    let bucket_start = url.find("://").map_or(0, |index| index + "://".len());
    let end = url[bucket_start..].find('/').map_or(url.len(), |index| bucket_start + index);
    let location = url[..end].parse().map_err(|e: String| Error::new(Kind::Denied, e))?;
    Ok((location, url[end..].strip_prefix('/').unwrap_or_default()))
}

impl Object {
    /// Downloads the object's first bytes if it has at least [`MIN_EXAMINED_BYTES`] bytes, or has the extension of a
    /// compressed file. Otherwise returns no bytes.
    async fn head(self) -> Result<Bytes, input::Error> {
        let is_compressed = Compression::of(Path::new(self.name.as_str())).is_some();
        if self.meta.len < MIN_EXAMINED_BYTES && !is_compressed {
            return Ok(Bytes::new());
        }
        let len = self.meta.len.min(HEAD as u64);
        let head = with_retries::<TokioRuntime, _, _>(|| self.read(0..len)).await;
        head.map_err(|e| failed(&self.url, e))
    }

    async fn read(&self, range: Range<u64>) -> Result<Bytes, Error> {
        self.store.get_listed(&self.name, &self.meta.version, range).await
    }
}

/// The objects of all inputs.
struct Listed {
    objects: Vec<Object>,
    readers: Readers,
}

impl Download for Listed {
    fn length(&self, object: usize) -> Option<u64> {
        self.objects.get(object).map(|object| object.meta.len)
    }

    async fn download(&self, object: usize, range: Range<u64>) -> Result<Bytes, Error> {
        retry_through_outage(self.readers.stop, || self.objects[object].read(range.clone())).await
    }
}

/// The bytes of one object.
struct Content {
    read_ahead: Arc<ReadAhead<Listed>>,
    number: usize,
    head: Bytes,
    /// Whether a job may need only a small part of the object, as with a large Parquet file. If so, `peek_at` downloads
    /// only the requested bytes.
    is_read_selectively: bool,
    version: String,
}

impl ReadRemote for Content {
    fn version(&self) -> Option<String> {
        Some(self.version.clone())
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.read_ahead.read_at(self.number, buf, offset)
    }

    fn peek_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let head = self.head.get(start..).unwrap_or_default();
        if head.is_empty() {
            return if self.is_read_selectively {
                self.read_ahead.download_at(self.number, buf, offset)
            } else {
                self.read_ahead.peek_at(self.number, buf, offset)
            };
        }

        let n = head.len().min(buf.len());
        buf[..n].copy_from_slice(&head[..n]);
        Ok(n)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_divided_into_bucket_and_name() {
        for (url, bucket, name) in [
            ("s3://b/logs/*.gz", "s3://b", "logs/*.gz"),
            ("gs://b/logs/", "gs://b", "logs/"),
            ("az://b/", "az://b", ""),
            ("az://b", "az://b", ""),
            ("s3://b/a://c", "s3://b", "a://c"),
        ] {
            let (location, rest) = split_bucket(url).unwrap();
            assert_eq!((location.to_string().as_str(), rest), (bucket, name), "{url}");
        }
        assert!(split_bucket("s3:///logs").is_err());
    }
}
