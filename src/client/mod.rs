//! An async client of a cluster: it logs in, transfers files, and submits, watches and cancels jobs over gRPC. The
//! command line uses the same client.
//!
//! ```no_run
//! use gristmill::client::api::JobSpec;
//! use gristmill::client::{Error, Options};
//!
//! async fn count_words(password: &str) -> Result<Vec<u8>, Error> {
//!     let options = Options::at("m1:7070,m2:7070,m3:7070").tls_ca("ca.pem");
//!     let client = options.connect().await?.login("ann", password).await?;
//!     client.put("ann/in.txt", &b"the cat and the dog\n"[..]).await?;
//!
//!     let job = client.submit(JobSpec::new("wordcount", ["ann/in.txt"], "ann/words")).await?;
//!     let mut watch = client.watch(&job);
//!     while let Some(status) = watch.next().await? {
//!         println!("{:?}", status.state());
//!     }
//!     watch.wait().await?;
//!     client.result(&job).await?.bytes(1 << 20).await
//! }
//! ```
//!
//! The client needs a Tokio runtime with timers and I/O enabled, and works only while the runtime in which it connected
//! is alive. It neither prints nor prompts. Match on [`Error::kind`] to handle errors: the messages are meant for
//! people, and mention flags and commands of `gristmill`.
//!
//! # When a master fails
//!
//! The client fails over to another master, and waits for a leader to be elected for up to [`Options::wait`].
//!
//! | call | is repeated |
//! |---|---|
//! | [`status`](Client::status), [`list`](Client::list), the start of a download | after any temporary failure |
//! | [`submit`](Client::submit) | under its key, so that the job is created once |
//! | [`watch`](Client::watch), [`wait`](Client::wait) | from the job's current status |
//! | [`cancel`](Client::cancel) and other changes | only if a master has answered that it changed nothing |
//! | [`put`](Client::put), a download that has begun | never |
//!
//! # Other calls
//!
//! A [`Client`] is also a channel for the generated clients in [`api`], with the same token and retries. Later
//! releases add fields to the messages, so end each literal with `..Default::default()`:
//!
//! ```no_run
//! use gristmill::client::api::{WorkersRequest, cluster_client::ClusterClient};
//!
//! # async fn workers(client: gristmill::client::Client) -> Result<(), gristmill::client::Error> {
//! let workers = ClusterClient::new(client.clone()).workers(WorkersRequest { ..Default::default() }).await?.into_inner().workers;
//! # Ok(())
//! # }
//! ```

mod access;
pub(crate) mod bearer;
pub(crate) mod context;
pub(crate) mod credentials;
mod data;
pub(crate) mod error;
pub(crate) mod jobs;
pub(crate) mod masters;
pub(crate) mod options;
mod retry;

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use gristmill_server::net::grpc_status;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

pub use data::Download;
pub use error::{Error, ErrorKind};
#[doc(no_inline)]
pub use gristmill_proto::v1 as api;
pub use jobs::Watch;
pub use options::Options;

/// Deadline of a call.
pub(crate) const WITHIN: Duration = Duration::from_secs(30);

/// A connection to a cluster, from [`Options::connect`]. Clones are cheap, and share the connection and the login.
#[derive(Debug, Clone)]
pub struct Client {
    channel: Channel,
    pub(crate) bearer: bearer::Bearer,
    /// How long to wait for a cluster that is starting, or electing a leader.
    wait: Duration,
    /// The highest feature level that the cluster has reported; 0 before the first report. It can be cached because a
    /// cluster's level never decreases.
    level: Arc<AtomicU32>,
}

impl Client {
    /// Waits for the answer of a call with the usual deadline.
    async fn answered<T>(&self, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Error> {
        answered_within(WITHIN + self.wait, call).await
    }
}

/// Wraps a message in a request with the usual deadline.
pub(crate) fn request<T>(message: T) -> Request<T> {
    grpc_status::request(message, WITHIN)
}

/// Waits at most `limit` for an answer, including the time to connect, which a request's deadline does not cover.
pub(crate) async fn answered_within<T>(
    limit: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Error> {
    let answer = tokio::time::timeout(limit, call).await.map_err(|_| Error::late(limit))?;
    Ok(answer?.into_inner())
}
