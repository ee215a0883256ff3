//! A store in a bucket of S3, Azure or Google Cloud. Names are keys below a prefix, versions are entity tags, and puts and
//! copies never overwrite.
//!
//! Two cases need extra work to publish an object atomically: large objects are uploaded in parts (`upload`), and S3
//! has no create-only copy (`signed`). The `object_store` library retries transient errors. If a request succeeded but
//! its response was lost, the retry fails with [`Kind::AlreadyExists`] or [`Kind::Changed`], and callers then compare
//! the content.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use gristmill_cluster::store::{Error, Kind, Meta, Name, PAGE, Page, Publish, Store, Version};
use gristmill_engine::scratch::{MappedBytes, Mapping};
use object_store::aws::AmazonS3;
use object_store::azure::MicrosoftAzure;
use object_store::gcp::GoogleCloudStorage;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::multipart::MultipartStore;
use object_store::path::Path;
use object_store::{
    CopyMode, CopyOptions, GetOptions, GetRange, ObjectMeta, ObjectStore, ObjectStoreExt as _, PutMode, PutOptions,
    PutPayload, UpdateVersion,
};

use super::answers::OddKeys;
use super::signed::{Signed, Signer};
use super::upload::Source;
use super::{Cloud, Location, azure_copy, failure, open};

/// Prefix of objects that are still being uploaded or copied. Listings hide them.
pub(super) const STAGED: &str = ".gristmill-staged/";

/// Limits on the size, attempts and duration of requests.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Part size of an upload, in bytes; larger objects are uploaded in several parts. At least 5 MiB.
    pub part: u64,
    /// Part size of a copy within S3, in bytes: at least 5 MiB, at most 5 GiB.
    pub copy_part: u64,
    /// S3 objects of up to this many bytes are copied by reading and writing them.
    pub whole_copy: u64,
    /// Maximum attempts of a request.
    pub tries: usize,
    /// First and longest pause between attempts. The pause doubles after each attempt.
    pub pauses: (Duration, Duration),
    /// Time limit for retrying, measured from the first attempt.
    pub within: Duration,
    /// Time limit for opening a connection.
    pub connect: Duration,
    /// Longest wait for a response once the request is sent, or for its next bytes.
    pub silence: Duration,
    /// Time limit for a whole request.
    pub request: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            part: 16 << 20,
            copy_part: 512 << 20,
            whole_copy: 8 << 20,
            tries: 5,
            pauses: (Duration::from_millis(100), Duration::from_secs(5)),
            within: Duration::from_secs(120),
            connect: Duration::from_secs(10),
            silence: Duration::from_secs(30),
            request: Duration::from_secs(6 * 3600),
        }
    }
}

/// A store in a bucket. Clones share it.
#[derive(Clone)]
pub struct Objects(pub(super) Arc<Inner>);

pub(super) struct Inner {
    pub(super) client: Client,
    location: Location,
    /// Prefix of all keys: empty, or ends in a slash.
    pub(super) prefix: String,
    pub(super) limits: Limits,
    /// Whether the service has been seen to refuse the replacement of another version.
    compares_versions: AtomicBool,
}

/// The `object_store` client of each cloud.
pub(super) enum Client {
    S3(AmazonS3, Signer),
    Azure(MicrosoftAzure),
    Google(GoogleCloudStorage),
}

impl Client {
    pub(super) fn objects(&self) -> &dyn ObjectStore {
        match self {
            Self::S3(client, _) => client,
            Self::Azure(client) => client,
            Self::Google(client) => client,
        }
    }

    pub(super) fn pages(&self) -> &dyn PaginatedListStore {
        match self {
            Self::S3(client, _) => client,
            Self::Azure(client) => client,
            Self::Google(client) => client,
        }
    }

    pub(super) fn parts(&self) -> &dyn MultipartStore {
        match self {
            Self::S3(client, _) => client,
            Self::Azure(client) => client,
            Self::Google(client) => client,
        }
    }
}

/// The version of an object: its entity tag, which every store lists. Quotes are trimmed, because Azure omits them in
/// listings.
fn version(meta: &ObjectMeta) -> Version {
    let tag = meta.e_tag.as_deref().map(|tag| tag.trim_matches('"').to_string());
    let tag = tag.or_else(|| meta.version.clone());
    Version(tag.unwrap_or_else(|| meta.last_modified.to_rfc3339()))
}

pub(super) fn meta_of(meta: &ObjectMeta) -> Meta {
    // Truncate to whole seconds, so that listings and lookups agree: MinIO lists milliseconds, but the `Last-Modified`
    // header has none.
    let modified_ms = u64::try_from(meta.last_modified.timestamp()).unwrap_or(0).saturating_mul(1000);
    Meta { len: meta.size, version: version(meta), modified_ms, changed_ns: 0 }
}

/// The bytes of a mapping, without copying them.
pub(super) fn shared(bytes: Arc<dyn Mapping>) -> Bytes {
    Bytes::from_owner(MappedBytes(bytes))
}

impl Objects {
    /// Creates a store at `location`, configured by these environment variables. Sends no request yet. If the variables
    /// have no credentials for S3, they are taken from this process's AWS profile, its container or the machine.
    ///
    /// # Errors
    /// The configuration is invalid.
    pub fn open(
        location: &Location,
        variables: impl IntoIterator<Item = (String, String)>,
        limits: Limits,
    ) -> Result<Self, Error> {
        // Fails harmlessly if another caller has installed a TLS provider.
        let _ = crate::tls::provider().install_default();
        let variables: Vec<_> = variables.into_iter().collect();
        let client = open::client(location, &variables, &limits)?;
        let prefix = match location {
            Location::Bucket { prefix, .. } if !prefix.is_empty() => format!("{prefix}/"),
            _ => String::new(),
        };
        let compares_versions = AtomicBool::new(false);
        Ok(Self(Arc::new(Inner { client, location: location.clone(), prefix, limits, compares_versions })))
    }

    /// Checks that the bucket can be listed, and that the service honours conditional writes.
    ///
    /// # Errors
    /// The bucket is missing, unreachable or unreadable, lists in no order, or a create-only write overwrites an object.
    pub async fn check_access(&self) -> Result<(), Error> {
        self.check_is_ordered()?;
        self.check_bucket().await?;
        self.check_conditional_writes().await
    }

    /// Detects services that accept conditional writes but ignore the condition. Succeeds if this node has no write access.
    pub(super) async fn check_conditional_writes(&self) -> Result<(), Error> {
        let probe = self.raw_key(&format!("{STAGED}{:032x}", rand::random::<u128>()))?;
        let put = async || {
            let options = PutOptions { mode: PutMode::Create, ..Default::default() };
            self.0.client.objects().put_opts(&probe, PutPayload::from_static(b"?"), options).await
        };
        if put().await.is_err() {
            return Ok(());
        }

        let second_put = put().await;
        let _ = self.remove(&probe).await;
        if second_put.is_err() {
            return Ok(());
        }

        let text = format!(
            "cannot use {}: the service ignores conditional writes (If-None-Match), so jobs could overwrite each \
             other's files; use a release that supports them",
            self.0.location
        );
        Err(Error::new(Kind::Denied, text))
    }

    /// Amazon's directory buckets list their keys in no order (API reference, `ListObjectsV2`). Only their names can end
    /// in this way.
    fn check_is_ordered(&self) -> Result<(), Error> {
        match &self.0.location {
            Location::Bucket { cloud: Cloud::S3, bucket, .. } if bucket.ends_with("--x-s3") => {
                let text = format!(
                    "cannot use {}: a directory bucket lists its objects in no order; use a general purpose bucket",
                    self.0.location
                );
                Err(Error::new(Kind::Denied, text))
            }
            _ => Ok(()),
        }
    }

    async fn check_bucket(&self) -> Result<(), Error> {
        let options = PaginatedListOptions { max_keys: Some(1), ..Default::default() };
        let listed = self.0.client.pages().list_paginated(Some(&self.0.prefix), options).await;
        listed.map(drop).map_err(|e| match failure::from_library("list", &self.0.location, &e) {
            gone if gone.kind == Kind::NotFound => {
                let text = format!("cannot use {}: no such bucket; create it first", self.0.location);
                Error::new(Kind::Denied, text)
            }
            e => e,
        })
    }

    pub(super) fn key(&self, name: &Name) -> Result<Path, Error> {
        if name.as_str().starts_with(STAGED) {
            return Err(Error::new(Kind::Denied, format!("{name}: the store reserves this name")));
        }
        self.raw_key(name.as_str())
    }

    pub(super) fn raw_key(&self, name: &str) -> Result<Path, Error> {
        Path::parse(format!("{}{name}", self.0.prefix))
            .map_err(|e| Error::new(Kind::Denied, format!("'{name}' is not a valid object name: {e}")))
    }

    async fn look_up(&self, name: &Name) -> Result<ObjectMeta, Error> {
        let found = self.0.client.objects().head(&self.key(name)?).await;
        found.map_err(|e| failure::from_library("look up", name, &e))
    }

    pub(super) async fn put_whole(&self, name: &Name, bytes: Bytes, mode: PutMode) -> Result<(), Error> {
        let options = PutOptions { mode, ..Default::default() };
        let key = self.key(name)?;
        let done = self.0.client.objects().put_opts(&key, PutPayload::from(bytes), options).await;
        done.map(drop).map_err(|e| failure::from_library("put", name, &e))
    }

    /// Reads a range of an object. Also returns the metadata of the object that was read.
    async fn read(&self, name: &Name, range: Range<u64>) -> Result<(ObjectMeta, Bytes), Error> {
        let options = GetOptions { range: Some(GetRange::Bounded(range)), ..Default::default() };
        let key = self.key(name)?;
        let read = async {
            let found = self.0.client.objects().get_opts(&key, options).await?;
            let meta = found.meta.clone();
            let bytes = found.bytes().await?;
            Ok::<_, object_store::Error>((meta, bytes))
        };
        read.await.map_err(|e| failure::from_library("read", name, &e))
    }

    /// Reads a range of a listed object.
    ///
    /// # Errors
    /// [`Kind::Changed`] if the object was overwritten after it was listed.
    pub(super) async fn get_listed(&self, name: &Name, listed: &Version, range: Range<u64>) -> Result<Bytes, Error> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }

        match self.read(name, range.clone()).await {
            Ok((meta, bytes)) => {
                let is_complete = bytes.len() as u64 == range.end - range.start;
                if version(&meta) == *listed && is_complete {
                    return Ok(bytes);
                }
            }
            Err(e) => {
                // Stores reject a range beyond the end of an object, so `Denied` may mean that the object has shrunk.
                // Return the original error unless a lookup confirms that the object changed.
                let is_due_to_change = e.kind == Kind::Denied && self.has_changed(name, listed).await;
                if !is_due_to_change {
                    return Err(e);
                }
            }
        }

        let text = format!("{name} has changed since it was listed; stop writing to it, then run the job again");
        Err(Error::new(Kind::Changed, text))
    }

    async fn has_changed(&self, name: &Name, listed: &Version) -> bool {
        match self.head(name).await {
            Ok(current) => current.version != *listed,
            Err(e) => e.kind == Kind::NotFound,
        }
    }

    /// Copies a small object within S3 by reading and writing it.
    async fn copy_by_reading(&self, from: &Name, to: &Name, meta: &ObjectMeta) -> Result<(), Error> {
        let options = GetOptions { if_match: meta.e_tag.clone(), ..Default::default() };
        let read = self.0.client.objects().get_opts(&self.key(from)?, options).await;
        let bytes = match read {
            Ok(found) => found.bytes().await,
            Err(e) => Err(e),
        };

        let bytes = bytes.map_err(|e| match failure::from_library("read", from, &e) {
            changed if changed.kind == Kind::Changed => Error::new(Kind::Retryable, changed.text),
            e => e,
        })?;
        self.put_whole(to, bytes, PutMode::Create).await
    }
}

impl Store for Objects {
    async fn head(&self, name: &Name) -> Result<Meta, Error> {
        Ok(meta_of(&self.look_up(name).await?))
    }

    async fn get(&self, name: &Name, range: Range<u64>) -> Result<Vec<u8>, Error> {
        if range.is_empty() {
            return Ok(Vec::new());
        }

        let begin = range.start;
        match self.read(name, range).await {
            Ok((_, bytes)) => Ok(bytes.into()),
            Err(e) if e.kind == Kind::NotFound => Err(e),
            Err(e) => {
                // Stores reject a range that begins at or after the end of the object.
                let is_past_end = self.head(name).await.is_ok_and(|meta| meta.len <= begin);
                if is_past_end { Ok(Vec::new()) } else { Err(e) }
            }
        }
    }

    async fn get_version(&self, name: &Name, version: &Version, range: Range<u64>) -> Result<Vec<u8>, Error> {
        self.get_listed(name, version, range).await.map(Into::into)
    }

    async fn put(&self, name: &Name, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        self.put_from(name, Source::Bytes(shared(bytes))).await
    }

    async fn replace(&self, name: &Name, version: &Version, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        let changed = || Error::new(Kind::Changed, format!("{name}: it has been changed or deleted meanwhile"));
        let current = match self.look_up(name).await {
            Err(e) if e.kind == Kind::NotFound => return Err(changed()),
            current => current?,
        };
        if self::version(&current) != *version {
            return Err(changed());
        }

        let mode = PutMode::Update(UpdateVersion { e_tag: current.e_tag, version: current.version });
        match self.put_whole(name, shared(bytes), mode).await {
            Err(e) if e.kind == Kind::NotFound => Err(changed()),
            result => result,
        }
    }

    /// Succeeds if this node has no write access, which the job's first write then reports.
    async fn check_replace(&self, _: &Name) -> Result<(), Error> {
        if self.0.compares_versions.load(Ordering::Relaxed) {
            return Ok(());
        }

        let probe = self.raw_key(&format!("{STAGED}{:032x}", rand::random::<u128>()))?;
        let put = async |mode| {
            let options = PutOptions { mode, ..Default::default() };
            self.0.client.objects().put_opts(&probe, PutPayload::from_static(b"?"), options).await
        };
        if put(PutMode::Create).await.is_err() {
            return Ok(());
        }

        // Google compares the generation, and the others the entity tag.
        let other_version =
            UpdateVersion { e_tag: Some(format!("\"{:032x}\"", 0)), version: Some(i64::MAX.to_string()) };
        let replaced = put(PutMode::Update(other_version)).await;
        let _ = self.remove(&probe).await;
        if let Err(e) = replaced {
            let is_refusal = matches!(e, object_store::Error::Precondition { .. });
            self.0.compares_versions.store(is_refusal, Ordering::Relaxed);
            return Ok(());
        }

        let text = format!(
            "the service of {} ignores conditional writes (If-Match), so two jobs could lose each other's rows; use a \
             release that supports them",
            self.0.location
        );
        Err(Error::new(Kind::Denied, text))
    }

    async fn copy(&self, from: &Name, to: &Name) -> Result<(), Error> {
        let meta = self.look_up(from).await?;
        let source = self.key(from)?;
        let target = self.key(to)?;
        if let Client::S3(_, signer) = &self.0.client {
            if meta.size <= self.0.limits.whole_copy {
                return self.copy_by_reading(from, to, &meta).await;
            }
            return Signed::new(signer, &self.0.limits, "copy", from).copy(&source, &target, &meta).await;
        }
        self.copy_within(&source, &target, meta.size).await
    }

    async fn list(&self, prefix: &str, after: Option<&Name>) -> Result<Page, Error> {
        let full_prefix = format!("{}{prefix}", self.0.prefix);
        let offset = after.filter(|after| after.as_str() >= prefix).map(|after| format!("{}{after}", self.0.prefix));
        let sent_prefix = self.sendable_prefix(&full_prefix);

        let mut token = None;
        let mut left_out = Vec::new();
        loop {
            let options = PaginatedListOptions {
                offset: offset.clone(),
                max_keys: Some(PAGE),
                page_token: token,
                ..Default::default()
            };

            let listed = self.0.client.pages().list_paginated(Some(sent_prefix), options).await;
            let listed = listed.map_err(|e| failure::from_library("list", format!("'{prefix}'"), &e))?;
            let mut objects: Vec<_> =
                listed.result.objects.iter().filter_map(|meta| self.listed_object(meta)).collect();
            let mut keys: Vec<&str> = listed.result.objects.iter().map(|meta| meta.location.as_ref()).collect();
            if let Some(OddKeys(odd_keys)) = listed.result.extensions.get::<OddKeys>() {
                keys.extend(odd_keys.iter().map(String::as_str));
            }

            for key in keys {
                if let Some(key) = self.unusable_name(key)
                    && key.starts_with(prefix)
                {
                    left_out.push(key);
                }
            }

            // Filter the page here too: not every store supports an offset, and the prefix that was sent may be
            // shorter.
            objects.retain(|(name, _)| {
                let is_after_offset = after.is_none_or(|after| name > after);
                is_after_offset && name.as_str().starts_with(prefix)
            });

            // Azure's emulator omits the object whose name is the prefix itself.
            let is_first_azure_page = matches!(self.0.client, Client::Azure(_)) && after.is_none();
            if is_first_azure_page
                && let Ok(name) = Name::new(prefix)
                && !objects.iter().any(|(listed, _)| *listed == name)
            {
                match self.head(&name).await {
                    Ok(meta) => objects.push((name, meta)),
                    Err(e) if matches!(e.kind, Kind::NotFound | Kind::Denied) => {}
                    Err(e) => return Err(e),
                }
            }

            objects.sort_by(|(a, _), (b, _)| a.cmp(b));
            let more = listed.page_token.is_some();
            if !objects.is_empty() || !more {
                return Ok(Page { objects, more, left_out });
            }
            token = listed.page_token;
        }
    }

    async fn delete(&self, name: &Name, version: Option<&Version>) -> Result<(), Error> {
        if let Some(version) = version {
            match self.head(name).await {
                Ok(current) if current.version != *version => return Ok(()),
                Err(e) if e.kind == Kind::NotFound => return Ok(()),
                Err(e) => return Err(e),
                Ok(_) => {}
            }
        }
        self.remove(&self.key(name)?).await
    }

    fn publish(&self) -> Publish {
        Publish::Copy
    }

    async fn rename(&self, from: &Name, to: &Name, _: bool) -> Result<(), Error> {
        Err(Error::new(Kind::Denied, format!("cannot rename {from} to {to}: object stores have no folders")))
    }

    fn local_path(&self, _: &Name) -> Option<PathBuf> {
        None
    }
}

impl Objects {
    /// The part of a prefix of keys that a listing can ask for. The caller must filter the results.
    pub(super) fn sendable_prefix<'p>(&self, prefix: &'p str) -> &'p str {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "/-_.".contains(c);
        match &self.0.client {
            // Azure and its emulator escape queries differently. Both take a prefix without special characters.
            Client::Azure(_) => prefix.split(|c| !is_plain(c)).next().unwrap_or_default(),
            // MinIO refuses a prefix whose last component is `.` or `..`.
            _ => prefix.trim_end_matches('.'),
        }
    }

    /// Returns the key, without the store's prefix, if it is not a valid [`Name`]. Otherwise returns `None`.
    fn unusable_name(&self, key: &str) -> Option<String> {
        let key = key.strip_prefix(&self.0.prefix)?;
        if Name::new(key).is_ok() && Name::scheme(key).is_empty() {
            return None;
        }
        Some(key.to_string())
    }

    /// Name and metadata of a listed object. `None` if it is staged, or if its key is not a valid name.
    fn listed_object(&self, meta: &ObjectMeta) -> Option<(Name, Meta)> {
        let name = meta.location.as_ref().strip_prefix(&self.0.prefix)?;
        if name.starts_with(STAGED) || !Name::scheme(name).is_empty() {
            return None;
        }

        let name = Name::new(name).ok()?;
        Some((name, meta_of(meta)))
    }

    pub(super) async fn remove(&self, key: &Path) -> Result<(), Error> {
        match self.0.client.objects().delete(key).await {
            Err(object_store::Error::NotFound { .. }) | Ok(()) => Ok(()),
            Err(e) => Err(failure::from_library("delete", key, &e)),
        }
    }

    /// Copies within Azure or Google, which have create-only copies.
    pub(super) async fn copy_within(&self, source: &Path, target: &Path, size: u64) -> Result<(), Error> {
        let options = CopyOptions { mode: CopyMode::Create, ..Default::default() };
        let copied = self.0.client.objects().copy_opts(source, target, options).await;
        copied.map_err(|e| match failure::from_library("copy", format!("{source} to {target}"), &e) {
            conflict if conflict.kind == Kind::Changed => {
                Error::new(Kind::AlreadyExists, format!("cannot copy {source} to {target}: it already exists"))
            }
            e => e,
        })?;

        if let Client::Azure(client) = &self.0.client {
            return azure_copy::wait(client, target, size, self.0.limits.tries).await;
        }
        Ok(())
    }
}
