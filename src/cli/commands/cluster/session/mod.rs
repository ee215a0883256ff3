//! The part of `__session` that serves a Python program's requests to a cluster, over one connection. The Python side
//! is `python/gristmill/_client/cluster.py`.
//!
//! The Python program keeps its in-memory inputs (lists) and its results in a folder of the store, which is removed
//! when the session ends. `transfer` moves these files, `job` follows the program's jobs, and `reader` reads the output
//! of streams.

mod job;
mod reader;
mod transfer;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use gristmill_cluster::node::SESSIONS;
use gristmill_engine::registry::Entry;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::access_client::AccessClient;
use gristmill_proto::v1::cluster_client::ClusterClient;
use gristmill_proto::v1::data_client::DataClient;
use gristmill_proto::v1::pools_client::PoolsClient;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::cli::client::call::runtime;
use crate::cli::client::{Client, ClusterArgs, answered, block_on};
use crate::cli::output::Failure;
use crate::cli::output::progress::ProgressObserver;
use crate::cli::signals::STOP;
use crate::client::{Error, ErrorKind, jobs, request};

/// Maximum number of concurrent file transfers.
const TRANSFERS: usize = 8;
/// Interval between checks whether a request was cancelled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Interval at which a file is written to the session's folder, so that the cluster does not consider it abandoned.
const REFRESH: Duration = Duration::from_secs(6 * 60 * 60);

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Connects to the cluster that these flags select. Replies with the session's folder.
    Connect(Vec<String>),
    /// Reconnects, using the current contexts and logins. Replies whether they still refer to the same cluster and
    /// user. If they do not, the old connection is kept.
    Reconnect,
    /// Returns the address of the cluster and the name of the user.
    Identity,
    /// Lists the workers and pools that the user may see.
    Workers,
    /// Returns the size of each file in a folder, by name.
    Sizes(String),
    /// Returns the state of a table.
    Table(String),
    /// Uploads files to a folder.
    Put(String, Vec<PathBuf>),
    /// Downloads these files from a folder of the store into a new local folder.
    Get(String, Vec<String>, PathBuf),
    /// Removes folders in the background.
    Remove(Vec<String>),
    /// Submits a job, given a working directory and the arguments of `submit`. Unless the job is detached, follows it,
    /// and cancels it if the request is cancelled.
    Submit(OsString, Vec<String>),
    /// Like `Submit`, for a stream with this `read_ahead`. Its records are delivered to the folder in the last field.
    Stream(OsString, Vec<String>, u32, PathBuf),
    /// Returns the cluster's feature level, or null if the user may not read it.
    Level,
    /// Follows a job. The job keeps running if the request is cancelled.
    Follow(String),
    /// Keeps the session's folder after the session ends, because a detached job reads it.
    Keep,
}

/// A session's connection.
pub(crate) struct Connection {
    flags: ClusterArgs,
    address: String,
    client: Client,
    /// The user who owns the folder.
    user: String,
    folder: String,
    is_kept: bool,
    refreshing: JoinHandle<()>,
}

/// Handles a request. If the token has expired, for example because a laptop was asleep, retries once with a new token.
pub(crate) fn serve(
    connection: &mut Option<Connection>,
    program: &str,
    apps: &[Entry],
    request: &Request,
    observer: &ProgressObserver,
) -> Result<Value, Failure> {
    let connection = match (connection, request) {
        (Some(connection), _) => connection,
        (slot @ None, Request::Connect(flags)) => slot.insert(Connection::open(flags)?),
        (None, _) => return Err(Failure::Usage("the session has no cluster".into())),
    };

    let result = connection.handle(program, apps, request, observer);
    if let Err(Failure::Refused(ErrorKind::Unauthenticated, _)) = result {
        let is_reconnected = connection.reconnect()?;
        if is_reconnected {
            return connection.handle(program, apps, request, observer);
        }
    }
    result
}

impl Connection {
    fn open(flags: &[String]) -> Result<Self, Failure> {
        let arguments: Vec<_> = flags.iter().map(OsString::from).collect();
        let flags = ClusterArgs::from_arguments(&arguments);
        let flags = flags.ok_or_else(|| Failure::Usage("name either a context or an address".into()))?;
        let (address, client, me) = log_in(&flags)?;
        let folder = format!("{}{SESSIONS}{}", me.prefix, jobs::key());
        let runtime = runtime()?;

        // Keep the runtime running between requests, so that it renews the token and answers the cluster's pings.
        let idle = std::thread::Builder::new().spawn(|| runtime.block_on(std::future::pending::<()>()));
        idle.map_err(|e| Failure::System("start threads", e))?;
        let refreshing = runtime.spawn(refresh(client.clone(), folder.clone()));
        Ok(Self { flags, address, client, user: me.user, folder, is_kept: false, refreshing })
    }

    /// See [`Request::Reconnect`].
    fn reconnect(&mut self) -> Result<bool, Failure> {
        let (address, client, me) = log_in(&self.flags)?;
        if address != self.address || me.user != self.user {
            return Ok(false);
        }
        self.client = client;
        self.refreshing.abort();
        self.refreshing = runtime()?.spawn(refresh(self.client.clone(), self.folder.clone()));
        Ok(true)
    }

    fn handle(
        &mut self,
        program: &str,
        apps: &[Entry],
        request: &Request,
        observer: &ProgressObserver,
    ) -> Result<Value, Failure> {
        let client = &self.client;
        match request {
            Request::Connect(_) => Ok(json!(self.folder)),
            Request::Reconnect => self.reconnect().map(Value::Bool),
            Request::Identity => Ok(json!([self.address, self.user])),
            Request::Level => until_cancelled(async { Ok(level(client).await) }),
            Request::Workers => until_cancelled(async { Ok(workers(client).await) }),
            Request::Sizes(folder) => until_cancelled(async {
                let below = format!("{folder}/");
                let mut sizes = serde_json::Map::new();
                for file in transfer::list(client, &below, observer).await? {
                    if let Some(name) = file.name.strip_prefix(&below) {
                        sizes.insert(name.to_string(), file.bytes.into());
                    }
                }
                Ok(Value::Object(sizes))
            }),
            Request::Table(name) => until_cancelled(async { Ok(json!(super::table::state_of(client, name).await?)) }),
            Request::Put(folder, files) => {
                transfer_all(files.iter().map(|file| transfer::put(client, folder, file, observer)))
            }
            Request::Get(folder, names, local) => {
                std::fs::create_dir_all(local).map_err(failed("create", local))?;
                let download =
                    |name: &String| transfer::get(client, format!("{folder}/{name}"), local.join(name), observer);
                transfer_all(names.iter().map(download))
            }
            Request::Remove(folders) => {
                let runtime = runtime()?;
                for folder in folders {
                    drop(runtime.spawn(remove(client.clone(), folder.clone())));
                }
                Ok(Value::Null)
            }
            Request::Submit(folder, arguments) => {
                self.submit(program, apps, folder.as_ref(), arguments, None, observer)
            }
            Request::Stream(folder, arguments, read_ahead, chunks) => {
                self.submit(program, apps, folder.as_ref(), arguments, Some((*read_ahead, chunks)), observer)
            }
            Request::Follow(job) => self.follow(job, None, observer),
            Request::Keep => {
                self.is_kept = true;
                Ok(Value::Null)
            }
        }
    }

    /// Removes the session's folder. If that fails, the cluster deletes the remaining files when they expire.
    pub(crate) fn close(self) {
        if let Ok(runtime) = runtime()
            && !self.is_kept
        {
            runtime.block_on(remove(self.client, self.folder));
        }
    }
}

/// Connects to the cluster that the flags currently select. Returns its address, a client, and the logged-in user.
fn log_in(flags: &ClusterArgs) -> Result<(String, Client, api::WhoAmIResponse), Failure> {
    let address = flags.clone().page_url()?;
    let client = flags.clone().channel()?;
    let mut access = AccessClient::new(client.clone());
    let me = block_on(answered(access.who_am_i(request(api::WhoAmIRequest {}))))?;
    Ok((address, client, me))
}

/// Runs a request until it ends, or the program cancels it.
fn until_cancelled<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let cancelled = async {
        while !STOP.load(Ordering::SeqCst) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    block_on(async {
        tokio::select! {
            done = work => done,
            () = cancelled => Err(Failure::Interrupted { begun: false }),
        }
    })
}

fn transfer_all(transfers: impl Iterator<Item = impl Future<Output = Result<(), Error>>>) -> Result<Value, Failure> {
    let done = stream::iter(transfers).buffer_unordered(TRANSFERS).map_err(Failure::from);
    until_cancelled(done.try_collect()).map(|()| Value::Null)
}

fn failed(action: &'static str, path: &Path) -> impl Fn(std::io::Error) -> Failure {
    move |source| Failure::File { action, path: path.into(), source }
}

/// Removes a folder. Errors are ignored, because the folder is later removed with the session's folder, or expires.
async fn remove(client: Client, name: String) {
    let removal = request(api::RemoveDataRequest { name, recursive: true });
    let _ = answered(DataClient::new(client).remove(removal)).await;
}

async fn refresh(client: Client, folder: String) {
    loop {
        tokio::time::sleep(REFRESH).await;
        // Errors are ignored: the folder expires only after many missed refreshes.
        let _ = client.overwrite(&format!("{folder}/alive"), std::io::empty()).await;
    }
}

async fn level(client: &Client) -> Value {
    let mut cluster = ClusterClient::new(client.clone());
    let status = answered(cluster.status(request(api::StatusRequest {}))).await;
    json!(status.ok().map(|status| status.feature_level))
}

async fn workers(client: &Client) -> Value {
    let mut cluster_client = ClusterClient::new(client.clone());
    let workers = answered(cluster_client.workers(request(api::WorkersRequest {}))).await;
    let mut pools_client = PoolsClient::new(client.clone());
    let pools = answered(pools_client.list(request(api::ListPoolsRequest {}))).await;

    let worker =
        |worker: api::Worker| json!({"slots": worker.slots, "apps": worker.apps, "capabilities": worker.capabilities});
    let pool = |pool: api::Pool| json!({"ready": pool.ready, "capabilities": pool.capabilities});
    let workers: Vec<_> = workers.unwrap_or_default().workers.into_iter().map(worker).collect();
    let pools: Vec<_> = pools.unwrap_or_default().pools.into_iter().map(pool).collect();
    json!({"workers": workers, "pools": pools})
}
