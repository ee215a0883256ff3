//! `gristmill.v1.Apps`: keeps the apps that users push in the store, as files and versions. Any master can serve these
//! calls, because they do not go through the replicated log.
//!
//! A file is stored under its SHA-256 and never changes. It is deleted a day after it was last written, unless a
//! version or an unfinished job refers to it. Each version is one object, whose name contains the version number.
//! Removing a version truncates its object to zero bytes, as a tombstone that prevents reuse of the number. The
//! tombstone is deleted after a day, when no push that saw the number as free can still be running. The newest
//! version's tombstone is never deleted.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use gristmill_cluster::control::commit::{self, ROOT};
use gristmill_cluster::control::limits;
use gristmill_cluster::control::rights::{Principal, Right, visible};
use gristmill_cluster::node::env::{Env as _, Note};
use gristmill_cluster::node::master::{ApiError, Code, MasterNode};
use gristmill_cluster::store::{Error, Kind, Meta, Name, Store as _, Version, list_all, read};
use gristmill_engine::scratch::{Mapping, map_file};
use gristmill_proto::prost::Message as _;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::apps_server::{Apps as Service, AppsServer};
use gristmill_proto::v1::put_request::Part;
use hex::FromHex as _;
use sha2::{Digest as _, Sha256};
use tokio::sync::Mutex;
use tokio_stream::StreamExt as _;
use tonic::{Request, Response, Status, Streaming};

use super::data::{Data, Pieces, status, with_retries};
use super::guard::who;
use super::services::api_status;
use crate::dates::now_ms;
use crate::store::Shared;
use crate::world::World;

/// Minimum age at which an unreferenced file is deleted. A younger file may belong to a submission that is still in
/// progress.
const MIN_FILE_AGE: Duration = Duration::from_secs(24 * 60 * 60);
/// Interval between garbage collections of unreferenced files.
const COLLECT_EVERY: Duration = Duration::from_secs(6 * 60 * 60);
/// Maximum number of versions in one page of a list.
const MAX_PAGE_VERSIONS: usize = 500;
/// A page of a list ends once its versions have this many bytes.
const MAX_PAGE_BYTES: usize = 2 << 20;
/// Maximum number of attempts when a write conflicts with concurrent writes to the same object.
const MAX_TRIES: u32 = 100;
/// Length of a SHA-256 digest.
const DIGEST_BYTES: usize = 32;
/// Maximum encoded size of an app. The rest of a spec's limit is left for the other fields.
const MAX_APP_BYTES: usize = limits::SPEC_BYTES - 1024;

#[derive(Clone)]
pub(crate) struct Apps {
    store: Shared,
    data: Data,
    /// Used to list the files that jobs need, and to write the audit log.
    node: MasterNode<World>,
    /// Used to log failed deletions.
    world: World,
    /// Lock that allows only one `renew` at a time, because each holds a whole file in memory.
    renewing: Arc<Mutex<()>>,
}

/// A version, as described by its object's name and size.
struct StoredVersion {
    app: String,
    version: u32,
    object: Name,
    meta: Meta,
}

impl StoredVersion {
    fn parse(object: Name, meta: Meta) -> Option<Self> {
        let relative_path = object.as_str().strip_prefix(&commit::app_versions(""))?;
        let (app, version) = relative_path.split_once('/')?;
        let app = app.to_string();
        let version = version.parse().ok()?;
        Some(Self { app, version, object, meta })
    }

    /// Whether this version was removed, which leaves an empty object.
    fn is_removed(&self) -> bool {
        self.meta.len == 0
    }

    /// Whether this version still exists and has the number `version`. 0 matches every number.
    fn matches(&self, version: u32) -> bool {
        !self.is_removed() && (version == 0 || self.version == version)
    }
}

impl Apps {
    /// Creates the service for a store. `data` receives the uploaded files.
    pub(crate) fn new(store: Shared, data: Data, node: MasterNode<World>, world: World) -> Self {
        Self { store, data, node, world, renewing: Arc::default() }
    }

    pub(crate) fn service(self) -> AppsServer<Self> {
        AppsServer::new(self)
    }

    /// Metadata of an object, or `None` if the object does not exist.
    async fn look_up(&self, name: &Name) -> Result<Option<Meta>, Status> {
        match with_retries(|| self.store.head(name)).await {
            Err(e) if e.kind == Kind::NotFound => Ok(None),
            meta => meta.map(Some).map_err(status),
        }
    }

    /// Whether a file exists. If the file is older than half of [`MIN_FILE_AGE`], rewrites it to reset its age, so that
    /// it is not garbage-collected before the caller refers to it.
    async fn has_file(&self, digest: &[u8]) -> Result<bool, Status> {
        let name = Name::new(commit::app_file(digest)).map_err(status)?;
        for _ in 0..MAX_TRIES {
            let Some(meta) = self.look_up(&name).await? else { return Ok(false) };
            if !is_older(&meta, MIN_FILE_AGE / 2) {
                return Ok(true);
            }

            match self.renew(&name, &meta.version).await {
                Ok(()) => return Ok(true),
                // Another call rewrote or deleted the file, or an earlier attempt succeeded but its response was lost.
                Err(e) if matches!(e.kind, Kind::Changed | Kind::NotFound) => {}
                Err(e) => return Err(status(e)),
            }
        }
        Err(Status::aborted(format!("other requests keep changing {name}; try again")))
    }

    /// Rewrites a file with the same content, to renew its modification time.
    async fn renew(&self, name: &Name, version: &Version) -> Result<(), Error> {
        let _renewing = self.renewing.lock().await;
        let bytes = with_retries(|| async {
            let mut content = Vec::new();
            let reading = read(&self.store, name, |bytes| {
                content.extend_from_slice(bytes);
                Ok(())
            });
            reading.await?;
            Ok(content)
        });

        let bytes: Arc<dyn Mapping> = Arc::new(bytes.await?);
        with_retries(|| self.store.replace(name, version, bytes.clone())).await
    }

    /// All versions of one app, or of all apps if `name` is empty, including removed ones. Sorted by name, then newest
    /// first.
    async fn versions(&self, name: &str) -> Result<Vec<StoredVersion>, Status> {
        let root = commit::app_versions(name);
        let found = with_retries(|| list_all(&self.store, &root)).await.map_err(status)?;
        let mut versions: Vec<StoredVersion> =
            found.into_iter().filter_map(|(object, meta)| StoredVersion::parse(object, meta)).collect();
        versions.sort_by(|a, b| a.app.cmp(&b.app).then(b.version.cmp(&a.version)));
        Ok(versions)
    }

    async fn read(&self, object: &Name) -> Result<Option<api::PushedApp>, Status> {
        let bytes = match with_retries(|| self.store.get(object, 0..limits::SPEC_BYTES as u64)).await {
            Err(e) if e.kind == Kind::NotFound => return Ok(None),
            bytes => bytes.map_err(status)?,
        };

        // The version was removed.
        if bytes.is_empty() {
            return Ok(None);
        }

        let app = api::PushedApp::decode(&bytes[..]);
        app.map(Some).map_err(|e| Status::data_loss(format!("{object} is damaged: {e}")))
    }

    /// The owner of an app, from its newest version that is not removed. `None` if there is no such version.
    async fn owner(&self, versions: &[StoredVersion]) -> Result<Option<String>, Status> {
        for stored in versions.iter().filter(|stored| !stored.is_removed()) {
            if let Some(pushed) = self.read(&stored.object).await? {
                return Ok(Some(pushed.owner));
            }
        }
        Ok(None)
    }

    /// Denies access to another user's app, and records the denial in the audit log.
    fn refuse(&self, who: &Principal, action: &str, name: &str) -> Status {
        let message = format!("app {name} belongs to another user");
        let next_step = "choose another name".into();
        let why = ApiError::Refused { code: Code::Denied, message: message.into(), next_step };
        self.node.denied(who, action, name, &why);
        api_status(why)
    }

    async fn push_version(&self, who: &Principal, name: &str, app: api::App) -> Result<api::PushAppResponse, Status> {
        for _ in 0..MAX_TRIES {
            let versions = self.versions(name).await?;
            let owner = self.owner(&versions).await?.unwrap_or_else(|| who.name.to_string());
            if !who.may(Right::AppsPush, Right::AppsPushAny, &owner) {
                return Err(self.refuse(who, "Apps/Push", name));
            }

            let newest = versions.into_iter().next();
            if let Some(newest) = &newest {
                let newest_app = self.read(&newest.object).await?.and_then(|pushed| pushed.app);
                if newest_app.as_ref() == Some(&app) {
                    return Ok(api::PushAppResponse { version: newest.version, existed: true });
                }
            }

            let version = newest.map_or(1, |newest| newest.version.saturating_add(1));
            let app = Some(app.clone());
            let pushed = api::PushedApp { name: name.into(), version, app, pushed_ms: now_ms(), owner };
            let object = Name::new(format!("{}{version:010}", commit::app_versions(name))).map_err(status)?;
            let bytes = Arc::new(pushed.encode_to_vec());
            match with_retries(|| self.store.put(&object, bytes.clone())).await {
                Ok(()) => return Ok(api::PushAppResponse { version, existed: false }),
                // Another push took this version number, or an earlier attempt succeeded but its response was lost. The
                // next iteration tells the two cases apart by comparing the stored app.
                Err(e) if e.kind == Kind::AlreadyExists => {}
                Err(e) => return Err(status(e)),
            }
        }
        Err(Status::aborted(format!("other users keep pushing {name}; try again")))
    }

    /// Removes a version by emptying its object. Also succeeds if another call has just removed it.
    async fn remove_version(&self, stored: &StoredVersion) -> Result<(), Status> {
        let tombstone: Arc<dyn Mapping> = Arc::new(Vec::<u8>::new());
        let emptied =
            with_retries(|| self.store.replace(&stored.object, &stored.meta.version, tombstone.clone())).await;
        match emptied {
            Err(e) if e.kind != Kind::Changed => Err(status(e)),
            _ => Ok(()),
        }
    }

    /// Deletes old files that no version and no unfinished job refers to, and the old tombstones of removed versions.
    /// Returns the number of deleted files. Does nothing on a follower, because only the leader knows all jobs.
    async fn collect(&self) -> Result<u32, Status> {
        if self.node.app_files().await.is_err() {
            return Ok(0);
        }

        let root = format!("{ROOT}/apps/files/");
        let mut files = with_retries(|| list_all(&self.store, &root)).await.map_err(status)?;
        files.retain(|(_, meta)| is_older(meta, MIN_FILE_AGE));

        // Read the versions before the jobs. In the opposite order, both reads would miss a file if a job is submitted
        // and its version removed between them.
        let versions = self.versions("").await?;
        let mut needed = BTreeSet::new();

        for stored in &versions {
            if !stored.is_removed() {
                let pushed = self.read(&stored.object).await?;
                let app = pushed.and_then(|pushed| pushed.app).unwrap_or_default();
                needed.extend(app.files.iter().map(|file| commit::app_file(&file.digest)));
            }
        }

        let Ok(used_by_jobs) = self.node.app_files().await else { return Ok(0) };
        needed.extend(used_by_jobs.iter().map(|digest| commit::app_file(digest)));
        files.retain(|(name, _)| !needed.contains(name.as_str()));
        let mut deleted = 0;

        for (name, _) in &files {
            // The file may have been rewritten since it was listed.
            let meta = self.look_up(name).await?;
            if let Some(meta) = meta.filter(|meta| is_older(meta, MIN_FILE_AGE)) {
                with_retries(|| self.store.delete(name, Some(&meta.version))).await.map_err(status)?;
                deleted += 1;
            }
        }

        for pair in versions.windows(2) {
            let [newer, stored] = pair else { continue };
            let is_superseded_tombstone = stored.is_removed() && newer.app == stored.app;
            if is_superseded_tombstone && is_older(&stored.meta, MIN_FILE_AGE) {
                with_retries(|| self.store.delete(&stored.object, None)).await.map_err(status)?;
            }
        }
        Ok(deleted)
    }

    /// Like [`Apps::collect`], but logs an error instead of returning it. The next collection tries again.
    async fn collect_or_log(&self) -> u32 {
        self.collect().await.unwrap_or_else(|e| {
            let what = format!("some unused files of apps were not deleted: {}", e.message());
            self.world.note(Note::Trouble { what });
            0
        })
    }

    /// Deletes unreferenced files every [`COLLECT_EVERY`].
    pub(crate) async fn collect_for_ever(self) {
        loop {
            tokio::time::sleep(COLLECT_EVERY).await;
            self.collect_or_log().await;
        }
    }
}

/// Whether an object was last written at least `min_age` ago. False if the store reports no modification time.
fn is_older(meta: &Meta, min_age: Duration) -> bool {
    if meta.modified_ms == 0 {
        return false;
    }

    let old_enough_at_ms = u128::from(meta.modified_ms) + min_age.as_millis();
    old_enough_at_ms <= u128::from(now_ms())
}

fn no_such_app(name: &str, version: u32) -> Status {
    let label = if version == 0 { name.to_string() } else { format!("{name}@{version}") };
    Status::not_found(format!("app {label} does not exist"))
}

fn check_name(name: &str) -> Result<(), Status> {
    let has_plain_characters = name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'));
    let starts_with_letter = name.starts_with(|c: char| c.is_ascii_alphabetic());
    let is_valid = has_plain_characters && starts_with_letter && name.len() <= limits::SHORT_NAME_BYTES;
    if is_valid {
        return Ok(());
    }
    let rule = "use at most 64 letters, digits, '-', '_' and '.', beginning with a letter";
    Err(Status::invalid_argument(format!("{name:?} is not a valid app name: {rule}")))
}

impl Service for Apps {
    async fn missing(
        &self,
        request: Request<api::MissingFilesRequest>,
    ) -> Result<Response<api::MissingFilesResponse>, Status> {
        let digests = request.into_inner().digests;
        if digests.len() > 1000 || digests.iter().any(|digest| digest.len() != DIGEST_BYTES) {
            return Err(Status::invalid_argument("send at most 1000 digests, of 32 bytes each"));
        }

        let mut missing = Vec::new();
        for digest in digests {
            if !self.has_file(&digest).await? {
                missing.push(digest);
            }
        }
        Ok(Response::new(api::MissingFilesResponse { digests: missing }))
    }

    async fn put_file(&self, request: Request<Streaming<api::PutRequest>>) -> Result<Response<api::FileInfo>, Status> {
        let who = who(&request)?;
        let mut messages = request.into_inner();
        let first = messages.next().await.transpose()?;
        let Some(Part::Begin(begin)) = first.and_then(|message| message.part) else {
            return Err(Status::invalid_argument("the first message must contain the file's digest"));
        };

        let digest = <[u8; 32]>::from_hex(&begin.name).map_err(|_| {
            Status::invalid_argument(format!("{:?} is not a SHA-256 of 64 hexadecimal digits", begin.name))
        })?;

        let name = Name::new(commit::app_file(&digest)).map_err(status)?;
        // Hold an upload slot until the file is stored.
        let _slot = self.data.budgets.uploads.wait_for_one(&who.name).await;
        let limit = "the limit for a file of an app";
        let received = self.data.receive(&who, &name, limits::FILE_BYTES, limit, &mut messages).await?;
        let bytes = received.bytes;
        let crc32c = received.crc32c;
        let failed = |e: std::io::Error| Status::internal(format!("this master cannot read {name}: {e}"));
        let content = map_file(&received.path).map_err(failed)?;
        let to_hash = content.clone();
        let hashing = tokio::task::spawn_blocking(move || <[u8; 32]>::from(Sha256::digest(to_hash.bytes())));
        let actual_digest = hashing.await.map_err(|e| Status::internal(e.to_string()))?;
        if actual_digest != digest {
            return Err(Status::invalid_argument(format!("the received file does not have the digest {}", begin.name)));
        }

        let is_stored = match with_retries(|| self.store.put(&name, content.clone())).await {
            Err(e) if e.kind == Kind::AlreadyExists => self.has_file(&digest).await?,
            Err(e) => return Err(status(e)),
            Ok(()) => true,
        };
        if !is_stored {
            return Err(Status::aborted(format!("{name} was deleted during the request; send it again")));
        }
        Ok(Response::new(api::FileInfo { name: begin.name, bytes, crc32c: Some(crc32c), modified_ms: 0 }))
    }

    type GetFileStream = Pieces;

    async fn get_file(&self, request: Request<api::GetFileRequest>) -> Result<Response<Pieces>, Status> {
        let who = who(&request)?;
        let digest = request.into_inner().digest;
        if digest.len() != DIGEST_BYTES {
            return Err(Status::invalid_argument("a digest must have 32 bytes"));
        }
        let name = Name::new(commit::app_file(&digest)).map_err(status)?;
        let offset = 0;
        let length = u64::MAX;
        self.data.download(&who, name, offset, length).map(Response::new)
    }

    async fn push(&self, request: Request<api::PushAppRequest>) -> Result<Response<api::PushAppResponse>, Status> {
        let who = who(&request)?;
        let api::PushAppRequest { name, app } = request.into_inner();
        check_name(&name)?;
        let app = api::App { build: String::new(), pushed: String::new(), ..app.unwrap_or_default() };
        let is_too_large = app.encoded_len() > MAX_APP_BYTES || app.files.len() > limits::FILES;
        if app.name.is_empty() || is_too_large {
            let max_files = limits::FILES;
            let message =
                format!("an app needs a kind, and may have at most {max_files} files and 63 KiB of flags and names");
            return Err(Status::invalid_argument(message));
        }

        let paths: BTreeSet<_> = app.files.iter().map(|file| &file.path).collect();
        if paths.len() < app.files.len() {
            return Err(Status::invalid_argument("two files of the app have the same name; rename one of them"));
        }

        for file in &app.files {
            if file.digest.len() != DIGEST_BYTES || !self.has_file(&file.digest).await? {
                return Err(Status::failed_precondition(format!(
                    "the cluster does not have the file {}; send it first",
                    file.path
                )));
            }
        }

        let pushed = self.push_version(&who, &name, app).await?;
        self.node.audit_action(&who, "Apps/Push", &format!("{name}@{}", pushed.version));
        Ok(Response::new(pushed))
    }

    async fn list(&self, request: Request<api::ListAppsRequest>) -> Result<Response<api::ListAppsResponse>, Status> {
        let who = who(&request)?;
        let api::ListAppsRequest { name, version, newest, page_token } = request.into_inner();
        if !name.is_empty() {
            check_name(&name)?;
        }

        let mut versions = self.versions(&name).await?;
        if !name.is_empty() {
            let owner = self.owner(&versions).await?.unwrap_or_default();
            if !who.may(Right::AppsRead, Right::AppsReadAny, &owner) {
                return Err(no_such_app(&name, version));
            }
        }

        versions.retain(|stored| stored.matches(version));
        if versions.is_empty() && !name.is_empty() {
            return Err(no_such_app(&name, version));
        }
        if newest {
            versions.dedup_by(|next, first| next.app == first.app);
        }

        if !page_token.is_empty() {
            let last_listed = parse_page_token(&page_token);
            let (app, version) = last_listed.ok_or_else(|| Status::invalid_argument("the page token is invalid"))?;
            let last_position = (app, Reverse(version));
            versions.retain(|stored| (stored.app.as_str(), Reverse(stored.version)) > last_position);
        }

        let mut answer = api::ListAppsResponse::default();
        let mut bytes = 0;
        for (index, stored) in versions.iter().enumerate() {
            let pushed = self.read(&stored.object).await?;
            if let Some(pushed) = pushed
                && who.may(Right::AppsRead, Right::AppsReadAny, &pushed.owner)
            {
                bytes += pushed.encoded_len();
                answer.apps.push(visible::pushed_app(&who, pushed));
            }

            let is_full = answer.apps.len() >= MAX_PAGE_VERSIONS || bytes >= MAX_PAGE_BYTES;
            let has_more = index + 1 < versions.len();
            if is_full && has_more {
                answer.next_page_token = format!("{}@{}", stored.app, stored.version);
                break;
            }
        }
        Ok(Response::new(answer))
    }

    async fn remove(
        &self,
        request: Request<api::RemoveAppRequest>,
    ) -> Result<Response<api::RemoveAppResponse>, Status> {
        let who = who(&request)?;
        let api::RemoveAppRequest { name, version } = request.into_inner();
        check_name(&name)?;
        let mut chosen = self.versions(&name).await?;
        let owner = self.owner(&chosen).await?.unwrap_or_default();
        if !who.may(Right::AppsPush, Right::AppsPushAny, &owner) {
            // Hide the app's existence from users who may not see it.
            if !who.may(Right::AppsRead, Right::AppsReadAny, &owner) {
                return Err(no_such_app(&name, version));
            }
            return Err(self.refuse(&who, "Apps/Remove", &name));
        }

        chosen.retain(|stored| stored.matches(version));
        if chosen.is_empty() {
            return Err(no_such_app(&name, version));
        }

        for stored in &chosen {
            self.remove_version(stored).await?;
        }

        self.node.audit_action(&who, "Apps/Remove", &name);
        let versions = u32::try_from(chosen.len()).unwrap_or(u32::MAX);
        let files = self.collect_or_log().await;
        Ok(Response::new(api::RemoveAppResponse { versions, files }))
    }
}

/// The app and the version that the previous page ended with.
fn parse_page_token(token: &str) -> Option<(&str, u32)> {
    let (app, version) = token.split_once('@')?;
    let version = version.parse().ok()?;
    Some((app, version))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn app_names_are_checked() {
        for good in ["wc", "Word-Count_2.0"] {
            check_name(good).unwrap();
        }
        for bad in ["", "a/b", "..", "1st", "a b", &"x".repeat(65)] {
            assert!(check_name(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn versions_and_ages_are_read_from_objects() {
        let meta = |len, modified_ms| Meta { len, version: Version(String::new()), modified_ms, changed_ns: 0 };
        let kept = |name: &str, len| StoredVersion::parse(Name::new(name).unwrap(), meta(len, 0));
        let name = format!("{}{:010}", commit::app_versions("words"), 7);
        let one = kept(&name, 1).unwrap();
        assert_eq!((one.app.as_str(), one.version, one.is_removed()), ("words", 7, false));
        assert!(kept(&name, 0).unwrap().is_removed());
        for other in ["x/words/7", &commit::app_versions("words/x"), &commit::app_versions("words")] {
            assert!(kept(other.trim_end_matches('/'), 1).is_none(), "{other}");
        }
        // Objects without a modification time are treated as new, and are kept.
        for (modified_ms, is) in [(0, false), (1, true), (now_ms(), false), (u64::MAX, false)] {
            assert_eq!(is_older(&meta(1, modified_ms), MIN_FILE_AGE), is, "{modified_ms}");
        }
    }
}
