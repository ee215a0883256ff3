//! `gristmill.v1.Data`: lets clients list, read, write and remove files of the cluster's store. Any master can serve
//! these calls, because they do not go through the replicated log.
//!
//! `list` lists files, `upload` receives them, `download` sends them, and `remove` deletes them. `outputs` protects the
//! lists of parts that jobs have written. Files below `.gristmill` belong to the cluster: clients can neither see nor
//! change them.

mod download;
mod list;
mod outputs;
mod partitions;
mod remove;
mod upload;

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use gristmill_cluster::control::rights::Principal;
use gristmill_cluster::node;
use gristmill_cluster::node::master::{ApiError, Code, MasterNode};
use gristmill_cluster::store::{Error, Kind, Name, Store as _, list_all};
use gristmill_engine::scratch::map_file;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::data_server::DataServer;
use gristmill_proto::v1::put_request::Part;
use gristmill_raft::tokio::TokioRuntime;
use tokio::time::{Instant, timeout};
use tonic::{Request, Response, Status, Streaming};

use super::budget::Budgets;
use super::guard::who;
use super::services::{Master, api_status};
use crate::net::grpc_status;
use crate::net::listener::bounds;
use crate::store::Shared;
use crate::world::World;
pub(crate) use download::Pieces;
pub use partitions::care_job;
pub(crate) use partitions::is_care_job;

/// Maximum bytes of content in one message.
pub const PIECE: usize = 1 << 20;
/// Maximum concurrent calls to the store for one request.
const MAX_CALLS: usize = 16;
/// How long the total size of a user's files is cached, for quota checks.
const USAGE_LIFETIME: Duration = Duration::from_secs(30);
/// Prefix of the cluster's own files.
const RESERVED_PREFIX: &str = ".gristmill";

/// For each user's prefix: when its files were last measured, and their total size in bytes.
type UsageCache = BTreeMap<Arc<str>, (Instant, u64)>;

#[derive(Clone)]
pub(crate) struct Data {
    store: Shared,
    /// Folder for uploads in progress.
    uploads: PathBuf,
    pub(super) budgets: Arc<Budgets>,
    /// Used to look up users' quotas, and to write the audit log.
    node: MasterNode<World>,
    /// Cache of the storage used by each user who has a quota.
    stored: Arc<Mutex<UsageCache>>,
}

/// The gRPC service. It needs the master to submit the job that drops a partition.
pub(crate) struct Service {
    data: Data,
    master: Master,
}

pub(crate) fn status(e: Error) -> Status {
    match e.kind {
        Kind::NotFound => Status::not_found(e.text),
        Kind::AlreadyExists => Status::already_exists(e.text),
        Kind::Changed => Status::aborted(e.text),
        Kind::Denied => Status::failed_precondition(e.text),
        Kind::Retryable => grpc_status::store_outage(e.text.into()),
        Kind::Scratch => Status::unavailable(e.text),
        Kind::Corrupt => Status::data_loss(e.text),
    }
}

fn parse_name(name: &str) -> Result<Name, Status> {
    let name = Name::new(name).map_err(|e| Status::invalid_argument(e.text))?;
    if is_reserved(name.as_str()) {
        return Err(Status::invalid_argument(format!("{name}: {RESERVED_PREFIX} is reserved for the cluster")));
    }
    Ok(name)
}

fn is_reserved(name: &str) -> bool {
    name.starts_with(RESERVED_PREFIX)
}

/// Retries an operation until it succeeds, fails permanently, or runs out of attempts.
pub(crate) async fn with_retries<T, F>(operation: impl FnMut() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    node::with_retries::<TokioRuntime, _, _>(operation).await
}

/// Like [`with_retries`]. Also returns whether there was a retry, in which case an earlier attempt may have succeeded
/// but lost its response.
async fn with_noted_retries<T, F>(mut operation: impl FnMut() -> F) -> (Result<T, Error>, bool)
where
    F: Future<Output = Result<T, Error>>,
{
    let mut tries = 0;
    let attempt = || {
        tries += 1;
        operation()
    };

    let result = with_retries(attempt).await;
    (result, tries > 1)
}

impl Data {
    /// Creates the service for a store, with a folder for uploads. Deletes files that an earlier process left in that
    /// folder.
    ///
    /// # Errors
    /// The folder cannot be created or emptied.
    pub(crate) fn new(store: Shared, uploads: &Path, node: MasterNode<World>) -> io::Result<Self> {
        std::fs::create_dir_all(uploads)?;
        for leftover in std::fs::read_dir(uploads)? {
            std::fs::remove_file(leftover?.path())?;
        }
        Ok(Self { store, uploads: uploads.into(), budgets: Arc::default(), node, stored: Arc::default() })
    }

    /// How many more bytes a user may store. `None` if the user has no quota. The outputs of running jobs are not
    /// counted.
    ///
    /// # Errors
    /// The quota is used up, or the store cannot be listed.
    pub(crate) async fn has_room(&self, who: &Principal, quota: api::Quota) -> Result<Option<u64>, Status> {
        if quota.stored_bytes == 0 || who.prefix.is_empty() {
            return Ok(None);
        }

        let lock_cache = || self.stored.lock().unwrap_or_else(PoisonError::into_inner);
        let cached = match lock_cache().get(&who.prefix) {
            Some((counted_at, bytes)) if counted_at.elapsed() < USAGE_LIFETIME => Some(*bytes),
            _ => None,
        };

        let stored = match cached {
            Some(bytes) => bytes,
            None => {
                let found = with_retries(|| list_all(&self.store, &who.prefix)).await.map_err(status)?;
                let bytes = found.iter().map(|(_, meta)| meta.len).sum();
                let mut cache = lock_cache();
                cache.retain(|_, (counted_at, _)| counted_at.elapsed() < USAGE_LIFETIME);
                cache.insert(who.prefix.clone(), (Instant::now(), bytes));
                bytes
            }
        };

        match quota.stored_bytes.checked_sub(stored).filter(|room| *room > 0) {
            Some(room) => Ok(Some(room)),
            None => Err(Status::resource_exhausted(format!(
                "{stored} bytes are stored below {}, but the quota is {}; remove files, or ask an administrator for more",
                who.prefix, quota.stored_bytes
            ))),
        }
    }

    /// Adds the size of a finished upload to the user's cached storage use.
    fn add_usage(&self, who: &Principal, bytes: u64) {
        let mut cache = self.stored.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, stored)) = cache.get_mut(&who.prefix) {
            *stored = stored.saturating_add(bytes);
        }
    }

    /// Denies access to a file, and records the denial in the audit log.
    fn refuse(&self, who: &Principal, action: &str, name: &str) -> Status {
        let next_step = self.node.advice(who, name);
        let why = ApiError::Refused {
            code: Code::Denied,
            message: format!("{name} is not open to you for this operation").into(),
            next_step: next_step.into(),
        };
        self.node.denied(who, action, name, &why);
        api_status(why)
    }

    pub(crate) fn service(self, master: Master) -> DataServer<Service> {
        DataServer::new(Service { data: self, master })
    }

    /// Whether an object exists. False if the store cannot tell.
    async fn exists(&self, name: &Name) -> bool {
        with_retries(|| self.store.head(name)).await.is_ok()
    }

    async fn put(&self, who: &Principal, mut messages: Streaming<api::PutRequest>) -> Result<api::FileInfo, Status> {
        let first = timeout(bounds().silence, messages.message()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("received no file name"))??;
        let Some(Part::Begin(begin)) = first.and_then(|first| first.part) else {
            return Err(Status::invalid_argument("the first message must contain the file's name"));
        };

        let name = parse_name(&begin.name)?;
        if !self.node.may_write(who, name.as_str()) {
            return Err(self.refuse(who, "Data/Put", name.as_str()));
        }

        let quota = self.node.who_am_i(who).quota.unwrap_or_default();
        let max_bytes = self.has_room(who, quota).await?.unwrap_or(u64::MAX);
        let full = || Status::resource_exhausted("this master is receiving too many files at once; try again");
        let _slot = self.budgets.uploads.take(&who.name, 1).ok_or_else(full)?;
        if !begin.overwrite && self.exists(&name).await {
            return Err(Status::already_exists(format!("{name} exists; choose another name or pass --overwrite")));
        }

        let limit = "the room that your quota has left; remove files, or ask an administrator for more";
        let received = self.receive(who, &name, max_bytes, limit, &mut messages).await?;
        let bytes = received.bytes;
        let crc32c = received.crc32c;
        let mapped = map_file(&received.path).map_err(|e| Status::internal(format!("{name}: {e}")))?;

        // The upload may have taken hours: check again that the user has access.
        self.node.check_still_valid(who).await.map_err(api_status)?;
        self.check_upload(who, &name, &mapped).await?;
        self.store_file(&name, mapped, begin.overwrite).await.map_err(status)?;
        self.add_usage(who, bytes);
        self.node.audit_action(who, "Data/Put", name.as_str());
        Ok(api::FileInfo { name: begin.name, bytes, crc32c: Some(crc32c), modified_ms: 0 })
    }

    async fn get(&self, who: &Principal, request: &api::GetDataRequest) -> Result<Pieces, Status> {
        let output = request.name.strip_suffix('/');
        let name = parse_name(output.unwrap_or(&request.name))?;
        if !self.node.may_read(who, &request.name) {
            return Err(self.refuse(who, "Data/Get", &request.name));
        }

        if output.is_some() {
            if request.offset > 0 || request.length > 0 {
                return Err(Status::invalid_argument(format!("{name}/ is a folder; only a file has ranges")));
            }
            return self.download_output(who, name).await;
        }

        // Check that the file exists before streaming, so that a missing file fails the call itself and not the stream.
        with_retries(|| self.store.head(&name)).await.map_err(status)?;
        let length = if request.length == 0 { u64::MAX } else { request.length };
        self.download(who, name, request.offset, length)
    }
}

impl api::data_server::Data for Service {
    type GetStream = Pieces;

    async fn list(&self, request: Request<api::ListDataRequest>) -> Result<Response<api::ListDataResponse>, Status> {
        let who = who(&request)?;
        let request = request.into_inner();
        if request.one_level {
            return self.data.list_level(&who, &request).await.map(Response::new);
        }
        self.data.list_matches(&who, request).await.map(Response::new)
    }

    async fn put(&self, request: Request<Streaming<api::PutRequest>>) -> Result<Response<api::FileInfo>, Status> {
        let who = who(&request)?;
        self.data.put(&who, request.into_inner()).await.map(Response::new)
    }

    async fn get(&self, request: Request<api::GetDataRequest>) -> Result<Response<Pieces>, Status> {
        let who = who(&request)?;
        self.data.get(&who, request.get_ref()).await.map(Response::new)
    }

    async fn remove(
        &self,
        request: Request<api::RemoveDataRequest>,
    ) -> Result<Response<api::RemoveDataResponse>, Status> {
        let data = &self.data;
        let who = who(&request)?;
        let api::RemoveDataRequest { name: text, recursive } = request.get_ref();
        let name = parse_name(text.trim_end_matches('/'))?;
        if !data.node.may_write(&who, text) {
            return Err(data.refuse(&who, "Data/Remove", text));
        }

        let mut files = 0;
        if *recursive {
            if let Some(inner) = data.node.locked_within(&who, text) {
                return Err(data.refuse(&who, "Data/Remove", inner));
            }
            files = self.drop_partition(&request, &who, &name).await?;
        }

        files += data.delete(&who, text, *recursive).await?;
        if files == 0 {
            return Err(Status::not_found(format!("{name}: no such file")));
        }

        data.node.audit_action(&who, "Data/Remove", text);
        Ok(Response::new(api::RemoveDataResponse { files }))
    }
}
