//! The environment of masters and workers in production: Tokio, gRPC, the shared store, a scratch folder and rayon.
//!
//! The `cluster` crate accesses its environment through traits, which are implemented here.

mod cores;
mod disk;
mod load;

pub(crate) use disk::Disk;

use std::future::Future;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use gristmill_cluster::node::env::{Apps, Env, Note};
use gristmill_cluster::node::master::MasterEnv;
use gristmill_cluster::node::rpc::{CallError, MAX_MESSAGE_BYTES, Method, Net};
use gristmill_engine::exec::{Exec, Threads};
use gristmill_engine::mem::allocator::keep_freed_memory;
use gristmill_engine::scratch::Scratch;
use gristmill_raft::net::{BoxStream, Error};
use gristmill_raft::tokio::TokioRuntime;
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Status};

use super::Production;
use super::store::{Shared, identity};
use crate::net::channels::{Channels, Lane};
use crate::net::raw::Raw;
use crate::net::{grpc_status, worker_level};
use cores::Cores;
use load::Gauge;

/// Niceness of threads that hash passwords, so that calls between nodes take precedence.
const HASHING_NICENESS: i32 = 10;
/// Bytes by which the size limit of gRPC exceeds that of a message.
const MESSAGE_SLACK_BYTES: usize = 1024;

/// The environment of one node. Clones share it.
#[derive(Clone)]
pub(crate) struct World(Arc<Inner>);

struct Inner {
    net: Grpcs,
    store: Shared,
    scratch: Arc<dyn Scratch>,
    apps: Apps,
    /// Threads for one task.
    threads: usize,
    /// Idle thread pools.
    pools: Mutex<Vec<Threads>>,
    cores: Cores,
    /// Starts when a worker first asks for its load.
    gauge: OnceLock<Gauge>,
    notes: Box<dyn Fn(Note) + Send + Sync>,
}

impl World {
    /// Creates the environment of a node with this many slots, and threads per task.
    pub(crate) fn new(
        channels: Channels,
        store: Shared,
        scratch: Arc<dyn Scratch>,
        apps: Apps,
        (slots, threads): (usize, usize),
        notes: impl Fn(Note) + Send + Sync + 'static,
    ) -> Self {
        keep_freed_memory(REUSED_BLOCK_BYTES);
        let pools = Mutex::default();
        let cores = Cores::new(slots);
        let notes = Box::new(notes);
        Self(Arc::new(Inner {
            net: Grpcs { workers: channels.for_workers(), masters: channels, store: store.clone() },
            store,
            scratch,
            apps,
            threads,
            pools,
            cores,
            gauge: OnceLock::new(),
            notes,
        }))
    }
}

/// The largest freed block that a worker keeps for its next task, in bytes.
const REUSED_BLOCK_BYTES: usize = 24 << 20;

impl Inner {
    fn pool(&self) -> std::io::Result<Threads> {
        let idle = self.pools.lock().unwrap_or_else(PoisonError::into_inner).pop();
        match idle {
            Some(pool) => Ok(pool),
            None => Threads::new(self.threads),
        }
    }
}

impl Env for World {
    type Rt = TokioRuntime;
    type Net = Grpcs;
    type Store = Shared;

    fn net(&self) -> &Grpcs {
        &self.0.net
    }

    fn store(&self) -> &Shared {
        &self.0.store
    }

    fn scratch(&self) -> &Arc<dyn Scratch> {
        &self.0.scratch
    }

    fn apps(&self) -> &Apps {
        &self.0.apps
    }

    fn load(&self) -> Option<gristmill_proto::v1::WorkerLoad> {
        self.0.gauge.get_or_init(|| Gauge::start(self.0.scratch.clone())).latest()
    }

    fn offload<T: Send + 'static>(
        &self,
        _: u64,
        work: impl FnOnce(&dyn Exec) -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send {
        let inner = self.0.clone();
        let done = tokio::task::spawn_blocking(move || {
            let pool = inner.pool().ok()?;
            let done = inner.cores.occupy(|| pool.install(|| work(&pool)));
            inner.pools.lock().unwrap_or_else(PoisonError::into_inner).push(pool);
            Some(done)
        });
        async move { done.await.ok().flatten() }
    }

    fn offload_borrowing<T: Send + 'static>(
        &self,
        bytes: u64,
        work: impl FnOnce(&dyn Exec) -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send {
        let inner = self.0.clone();
        self.offload(bytes, move |pool| {
            let exec: &dyn Exec = if pool.threads() > 1 { pool } else { &inner.cores };
            work(exec)
        })
    }

    fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send {
        let done = tokio::task::spawn_blocking(work);
        async move { done.await.ok() }
    }

    fn hashing<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send {
        let (send, done) = tokio::sync::oneshot::channel();
        // Use a new thread, because a thread that lowers its priority cannot raise it again. If the thread does not start,
        // the result is `None`.
        let _ = std::thread::Builder::new().name("password".into()).spawn(move || {
            let _ = rustix::process::nice(HASHING_NICENESS);
            let _ = send.send(work());
        });
        async move { done.await.ok() }
    }

    fn wall_ms(&self) -> u64 {
        super::dates::now_ms()
    }

    fn note(&self, note: Note) {
        (self.0.notes)(note);
    }

    #[cfg(feature = "failpoints")]
    fn level(&self) -> u32 {
        super::failpoint::level()
    }

    #[cfg(feature = "failpoints")]
    fn reached(&self, point: gristmill_cluster::node::point::Point) {
        super::failpoint::reached(point);
    }
}

impl MasterEnv for World {
    type Log = Production;
}

/// Calls other nodes over gRPC.
#[derive(Clone)]
pub(crate) struct Grpcs {
    masters: Channels,
    workers: Channels,
    store: Shared,
}

impl Grpcs {
    fn client(&self, to: &str, method: Method, lane: Lane) -> Result<Grpc<tonic::transport::Channel>, CallError> {
        let channels = match method {
            Method::Fetch | Method::Help => &self.workers,
            Method::Register | Method::Poll | Method::Level | Method::ReadIndex | Method::Audit => &self.masters,
        };
        let channel = channels.to(to, lane).map_err(|e| CallError::NotSent(e.to_string()))?;
        let max_bytes = MAX_MESSAGE_BYTES + MESSAGE_SLACK_BYTES;
        Ok(Grpc::new(channel).max_decoding_message_size(max_bytes).max_encoding_message_size(max_bytes))
    }
}

/// Converts a gRPC status to the `cluster` crate's `CallError`.
fn call_error(status: &Status) -> CallError {
    if let Some(leader) = grpc_status::leader_redirect(status) {
        return CallError::NotLeader { leader };
    }
    match grpc_status::outcome(status) {
        Error::NotSent(why) => CallError::NotSent(why),
        Error::Unknown(why) => CallError::Unknown(why),
        Error::Refused(why) => CallError::Refused(why),
    }
}

async fn ready(client: &mut Grpc<tonic::transport::Channel>) -> Result<(), CallError> {
    client.ready().await.map_err(|e| CallError::NotSent(e.to_string()))
}

impl Net for Grpcs {
    fn call(
        &self,
        to: &str,
        method: Method,
        request: Bytes,
        within: Duration,
    ) -> impl Future<Output = Result<Bytes, CallError>> + Send + 'static + use<> {
        let client = self.client(to, method, Lane::Calls);
        let Self { masters, store, .. } = self.clone();
        async move {
            let mut client = client?;
            let call = async {
                ready(&mut client).await?;
                let path = PathAndQuery::from_static(method.path());
                let mut request = grpc_status::request(request, within);
                if method == Method::Register {
                    worker_level::add_header(request.metadata_mut());
                    identity::add_header(&store, request.metadata_mut()).await;
                }
                let answer = masters.routed(request, |request| client.unary(request, path, Raw)).await;
                answer.map(tonic::Response::into_inner).map_err(|status| call_error(&status))
            };

            let late = |_| CallError::Unknown(format!("no answer within {within:?}"));
            timeout(within, call).await.map_err(late)?
        }
    }

    fn fetch(
        &self,
        to: &str,
        method: Method,
        request: Bytes,
        stall: Duration,
    ) -> BoxStream<'static, Result<Bytes, CallError>> {
        let client = self.client(to, method, Lane::Bulk);
        let begin = async move {
            let mut client = client?;
            ready(&mut client).await?;
            let path = PathAndQuery::from_static(method.path());
            let answers = client.server_streaming(Request::new(request), path, Raw).await;
            answers.map(tonic::Response::into_inner).map_err(|status| call_error(&status))
        };

        let late = move || CallError::Unknown(format!("no data within {stall:?}"));
        let begun = async move { timeout(stall, begin).await.map_err(|_| late())? };
        Box::pin(flatten_stream(begun, stall))
    }
}

/// Turns a future that opens a stream into a stream of its items. The returned stream ends after the first error.
fn flatten_stream(
    begun: impl Future<Output = Result<tonic::Streaming<Bytes>, CallError>> + Send + 'static,
    stall: Duration,
) -> impl tokio_stream::Stream<Item = Result<Bytes, CallError>> + Send + 'static {
    let (send, receive) = tokio::sync::mpsc::channel(2);
    tokio::spawn(async move {
        let mut answers = match begun.await {
            Ok(answers) => answers,
            Err(e) => {
                let _ = send.send(Err(e)).await;
                return;
            }
        };

        loop {
            let next = match timeout(stall, answers.next()).await {
                Ok(None) => return,
                Ok(Some(answer)) => answer.map_err(|status| call_error(&status)),
                Err(_) => Err(CallError::Unknown(format!("no data within {stall:?}"))),
            };
            let has_failed = next.is_err();
            let is_receiver_gone = send.send(next).await.is_err();
            if is_receiver_gone || has_failed {
                return;
            }
        }
    });
    tokio_stream::wrappers::ReceiverStream::new(receive)
}
