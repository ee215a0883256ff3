//! Runs a node: a master, a worker, or both in one process.
//!
//! Opens the node's folder, store and listener. A master then creates or joins the cluster. The node serves until it is
//! asked to stop. Before a worker exits, it uploads its segments to the store.

mod admin_password;
pub(crate) mod folder;
mod form_cluster;
mod master;
mod membership;
mod process;
pub(crate) mod restore;

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, LocalBoxFuture};
use gristmill_cluster::control::master::Config;
use gristmill_cluster::node::env::{Apps, Note};
use gristmill_cluster::node::master::Accounts;
use gristmill_cluster::node::worker::{self, CODE, Worker};
use gristmill_cluster::store;
use gristmill_engine::registry::Entry;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::service::Routes;

use super::store::{Attach, Location};
use super::world::World;
use crate::api::guard::Guard;
use crate::api::services::SegmentService;
use crate::api::{admin, health, http};
use crate::client::Finder;
use crate::net::wire::Wire;
use crate::net::{address, listener, routes};
use form_cluster::Peers;
use master::Master;
use membership::update_address;
use process::Process;

/// The worker's scratch folder, inside the node's data folder.
pub(super) const SCRATCH: &str = "scratch";
/// Timeout for a stopping worker to upload its segments to the store.
const DRAIN_WITHIN: Duration = Duration::from_secs(300);
/// Interval at which a draining worker with nothing to hand over checks whether the cluster still has a leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a starting worker tries to reach a master before it logs the reason for the failure.
const EXPLAIN_AFTER: Duration = Duration::from_secs(5);

/// Why a node did not start, or why it stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The listen address is malformed or in use, or unencrypted connections are not allowed on it.
    #[error(transparent)]
    Listener(#[from] listener::Error),
    /// The advertised address is malformed, or unencrypted connections to it are not allowed.
    #[error(transparent)]
    Address(#[from] address::Error),
    /// The replicated log failed.
    #[error(transparent)]
    Log(#[from] gristmill_raft::Error),
    /// A call to another master failed.
    #[error(transparent)]
    Admin(#[from] admin::Error),
    /// The master at `--join` does not answer, or rejects this master.
    #[error("cannot join the cluster: {0}")]
    Join(String),
    /// A folder cannot be used.
    #[error(transparent)]
    Folder(#[from] folder::Error),
    /// This folder's master never finished joining its cluster, and neither `--join` nor `--peers` is given.
    #[error("{} belongs to a master that never finished joining its cluster; add --join again, or use an empty folder", .0.display())]
    Joining(PathBuf),
    /// An earlier restore from a backup did not finish.
    #[error("{} contains an unfinished restore; add --restore again, or use an empty folder", .0.display())]
    Restoring(PathBuf),
    /// The backup is missing or unusable, or the folder already holds a cluster's log.
    #[error(transparent)]
    Restore(#[from] crate::boot::restore::Error),
    /// `--peers` does not list this master's own address.
    #[error("--peers {peers} does not include this master, {here}; add it, or correct its address with --advertise")]
    Peers {
        /// This master's address.
        here: String,
        /// The addresses given with `--peers`.
        peers: String,
    },
    /// The store cannot be used.
    #[error(transparent)]
    Store(#[from] store::Error),
    /// The reflection service cannot be created, which means that the build is broken.
    #[error(transparent)]
    Reflection(#[from] tonic_reflection::server::Error),
    /// A metric cannot be registered, which means that the build is broken.
    #[error(transparent)]
    Metrics(#[from] prometheus::Error),
    /// The handler for SIGHUP, which reloads certificates, cannot be installed.
    #[error("cannot install the handler for SIGHUP")]
    Signal(#[source] io::Error),
    /// The Kubernetes client or the options for pods are unusable.
    #[cfg(feature = "kubernetes")]
    #[error(transparent)]
    Kubernetes(#[from] super::pools::Error),
    /// The node stopped unexpectedly.
    #[error("the node stopped: {0}")]
    Ended(String),
}

/// Options of every node.
#[derive(Debug, Clone)]
pub struct Common {
    /// The node's data folder.
    pub data: PathBuf,
    /// The store that all nodes share.
    pub store: Location,
    /// Additional buckets that jobs may use.
    pub attach: Vec<Attach>,
    /// Address and port to listen on.
    pub listen: String,
    /// Address at which other nodes reach this one. Defaults to the listen address.
    pub advertise: Option<String>,
    /// Whether connections are plain or use TLS.
    pub wire: Wire,
    /// Extra address that serves metrics and health checks over plain HTTP, without login. If unset, only the main
    /// listener serves them, and the caller needs the right to read metrics.
    pub metrics: Option<String>,
}

/// Settings for the network between the nodes. Unset fields use their defaults.
#[derive(Debug, Clone, Copy, Default)]
pub struct Network {
    /// The IP address of the advertised host name. Other nodes are sent this address, because DNS may not have it yet.
    pub ip: Option<IpAddr>,
    /// Shortest time without a heartbeat after which a master starts an election. Connection timeouts are derived from
    /// it.
    pub election_timeout: Option<Duration>,
    /// Interval between the leader's heartbeats. By default a third of the election timeout.
    pub heartbeat: Option<Duration>,
    /// How long a worker may go without polling before the leader declares it lost.
    pub worker_timeout: Option<Duration>,
}

/// Options of a master.
#[derive(Debug, Clone, Default)]
pub struct MasterPart {
    /// Address of any master of the cluster to join.
    pub join: Option<String>,
    /// Addresses of all masters that start a new cluster together, including this one. If `join` and `peers` are both
    /// empty, this master starts a cluster alone.
    pub peers: Vec<String>,
    /// Cluster token, which must be the same on all `peers`.
    pub token: String,
    /// Backup to start a new cluster from, in any form that `gristmill_cluster::node::backup::find` accepts. Cannot be
    /// combined with `join` or `peers`.
    pub restore: Option<String>,
    /// How users are authenticated.
    pub access: Access,
    /// How this master runs worker pools and MapReduceJobs on Kubernetes. If unset, it does neither.
    #[cfg(feature = "kubernetes")]
    pub kubernetes_pools: Option<super::pools::Config>,
}

/// How a master authenticates users.
#[derive(Debug, Clone, Default)]
pub struct Access {
    /// Whether users must log in. If false, everybody has all rights.
    pub login: bool,
    /// Cost of password hashing, and the first user's password.
    pub accounts: Accounts,
    /// How tokens of Kubernetes service accounts are reviewed. If unset, they are rejected.
    #[cfg(feature = "objects")]
    pub kubernetes: Option<crate::api::token_review::Config>,
}

impl MasterPart {
    fn peer_group(&self) -> Option<Peers> {
        if self.peers.is_empty() {
            return None;
        }
        Some(Peers::new(&self.peers, &self.token))
    }
}

/// Options of a worker.
#[derive(Debug, Clone)]
pub struct WorkerPart {
    pub name: String,
    /// Addresses of masters. If empty, the worker uses the master in this process.
    pub masters: Vec<String>,
    /// Maximum number of concurrent tasks.
    pub slots: u32,
    /// Threads per task.
    pub threads: usize,
    /// Memory for all tasks together, in bytes.
    pub memory: u64,
    /// Disk space for cached bucket objects that no task is reading, in bytes.
    pub input_cache: u64,
    /// Limit on the disk space that all task files may use, in bytes. If unset, they may fill the disk.
    pub scratch: Option<u64>,
    /// UID of the worker's Kubernetes pod. Empty outside Kubernetes.
    pub uid: String,
    /// Capabilities that jobs may ask for: at most 16 words of 1 to 64 bytes.
    pub capabilities: Vec<String>,
}

/// Callback that receives a node's events, for logging.
pub type Notes = Arc<dyn Fn(Note) + Send + Sync>;

/// A running node: a master, a worker, or both.
pub struct Node {
    master: Option<Master>,
    worker: Option<Worker<World>>,
    /// The configured addresses of the worker's masters. Empty if it uses the master in this process.
    masters: Vec<String>,
    /// The task that runs the worker. It ends when the worker has drained.
    working: Option<JoinHandle<()>>,
    /// Background tasks, which are aborted when the node stops.
    tasks: Vec<JoinHandle<()>>,
    /// The task that serves connections until `end` is set.
    serving: JoinHandle<()>,
    end: watch::Sender<bool>,
    process: Process,
}

impl Node {
    /// Starts a node with these roles and their apps. Once this returns, the node answers requests. For a master, this
    /// waits until it has found its cluster.
    ///
    /// # Errors
    /// Why the node did not start.
    pub fn start(
        common: Common,
        network: Network,
        master: Option<(MasterPart, Apps)>,
        worker: Option<(WorkerPart, Apps)>,
        notes: Notes,
    ) -> LocalBoxFuture<'static, Result<Self, Error>> {
        Box::pin(async move {
            let (process, listener) = Process::open(common, network, master.is_some(), notes).await?;
            let access = master.as_ref().map(|(part, _)| part.access.clone());
            let entries = master.as_ref().map(|(_, apps)| apps.entries().clone()).unwrap_or_default();
            let mut routes = Routes::default();
            let mut started_master = None;
            if let Some((part, apps)) = master {
                let (master, services) = Master::start(&process, &part, apps, &listener).await?;
                process.page.set_master(&master.node);
                routes = services;
                started_master = Some(master);
            }

            let masters = worker.as_ref().map(|(part, _)| part.masters.clone()).unwrap_or_default();
            let worker = match worker {
                Some((part, apps)) => Some(start_worker(&process, part, apps)?),
                None => None,
            };
            if let Some(worker) = &worker {
                routes = routes.add_service(SegmentService(worker.clone()).service());
            }

            let routes = with_middleware(&process, started_master.as_ref(), access, entries, routes);
            let (end, mut ended) = watch::channel(false);
            let serving = tokio::spawn(listener.serve(routes, async move {
                let _ = ended.wait_for(|over| *over).await;
            }));
            let mut tasks = Vec::new();
            if let Some(master) = &mut started_master
                && let Some(operator) = master.operator.take()
            {
                tasks.push(operator);
            }
            Ok(Self { master: started_master, worker, masters, working: None, tasks, serving, end, process })
        })
    }

    /// Sets how long a job's history and logs are kept after the job ends. By default they are kept forever.
    pub fn set_retention(&self, retention: Duration) {
        if let Some(master) = &self.master {
            master.node.set_retention(retention);
        }
    }

    /// Runs the master and the worker until `stop` completes or the worker has drained. Calls `ready` with the node's
    /// address once the node belongs to the cluster.
    ///
    /// # Errors
    /// Why the node stopped. Do not call `stop` after an error.
    pub async fn serve(&mut self, ready: impl FnOnce(&str), stop: impl Future<Output = ()>) -> Result<(), Error> {
        let mut stop = pin!(stop);
        let master_task = self.spawn_master();
        tokio::select! {
            settled = self.settle() => settled?,
            () = &mut stop => return Ok(()),
        }

        self.start_tasks();
        ready(&self.process.here);
        let master_ended = async {
            match master_task {
                Some(master_task) => master_task.await.unwrap_or_else(|e| e.to_string()),
                None => std::future::pending().await,
            }
        };

        // The process exits when its worker has drained, unless it also runs a master.
        let drained = async {
            match &mut self.working {
                Some(working) if self.master.is_none() => {
                    let _ = working.await;
                }
                _ => std::future::pending().await,
            }
        };

        let why = tokio::select! {
            () = stop => return Ok(()),
            () = drained => return Ok(()),
            why = master_ended => why,
        };

        self.close().await;
        Err(Error::Ended(why))
    }

    /// Spawns the master's main loop. The task returns the reason why the master ended.
    fn spawn_master(&self) -> Option<JoinHandle<String>> {
        let node = self.master.as_ref()?.node.clone();
        Some(tokio::spawn(async move { node.run().await }))
    }

    /// Creates or joins the cluster.
    fn settle(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            match &self.master {
                Some(master) => master.membership.settle(&master.node, &self.process).await,
                None => Ok(()),
            }
        })
    }

    /// Starts the background tasks and the worker, once the node has joined its cluster.
    fn start_tasks(&mut self) {
        if let Some(master) = &self.master {
            let node = &master.node;
            let channels = &self.process.channels;
            let here = &self.process.here;
            let updating = update_address(node.clone(), channels.clone(), here.clone());
            self.tasks.push(tokio::spawn(updating));
            self.tasks.push(tokio::spawn(master.apps.clone().collect_for_ever()));
        } else {
            // The worker's own errors do not distinguish a wrong secret or certificate from a broken connection, so
            // diagnose the connection separately.
            let finder = self.finder(EXPLAIN_AFTER);
            let notes = self.process.notes.clone();
            self.tasks.push(tokio::spawn(async move {
                if let Err(why) = finder.find(|_| ()).await {
                    notes(Note::Trouble { what: format!("cannot reach a master: {why}") });
                }
            }));
        }
        if let Some(worker) = self.worker.clone() {
            self.working = Some(tokio::spawn(async move { worker.run().await }));
        }
    }

    /// Stops the node. A master hands over its leadership. A worker uploads its segments to the store, unless the
    /// process also runs a master. Then all connections are closed.
    pub fn stop(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let working = self.working.take().filter(|working| !working.is_finished());
            if let (Some(worker), Some(working)) = (&self.worker, working) {
                // Do not drain if this process also runs a master: that master stops too, so there may be no cluster
                // left to use the segments.
                if self.master.is_some() {
                    worker.stop()
                } else {
                    worker.drain()
                }

                let ended = async {
                    tokio::select! {
                        _ = working => {}
                        () = self.idle_and_alone(worker), if self.master.is_none() => worker.stop(),
                    }
                };
                if tokio::time::timeout(DRAIN_WITHIN, ended).await.is_err() {
                    let what = format!(
                        "exiting with segments that were not stored within {DRAIN_WITHIN:?}; their map tasks will run again"
                    );
                    self.process.trouble(what);
                }
            }

            if let Some(master) = &self.master {
                master.node.stop().await;
            }
            self.close().await;
        })
    }

    /// Completes once a draining worker has nothing left to hand over and no leader is reachable. Waiting to deregister
    /// is then pointless.
    async fn idle_and_alone(&self, worker: &Worker<World>) {
        loop {
            tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
            if worker.is_idle() && !self.finder(Duration::ZERO).finds_leader().await {
                return;
            }
        }
    }

    fn finder(&self, wait: Duration) -> Finder {
        Finder::of_node(self.process.channels.connector(), self.masters.clone(), wait)
    }

    fn close(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            for task in &self.tasks {
                task.abort();
            }
            self.end.send_replace(true);
            let _ = (&mut self.serving).await;
        })
    }
}

fn start_worker(process: &Process, part: WorkerPart, apps: Apps) -> Result<Worker<World>, Error> {
    let Process { common, here, ip, times, .. } = process;
    let scratch = common.data.join(SCRATCH);
    folder::make_private(&scratch)?;
    folder::clear(&scratch.join(CODE))?;
    let masters = if part.masters.is_empty() { vec![here.clone()] } else { part.masters };
    for address in &masters {
        common.wire.check(address)?;
    }

    let options = worker::Options {
        name: part.name,
        address: ip.map_or_else(|| here.clone(), |ip| routes::join(here, ip)),
        slots: part.slots,
        masters,
        task_memory: part.memory / u64::from(part.slots.max(1)),
        input_cache: part.input_cache,
        uid: part.uid,
        capabilities: part.capabilities,
        folder: folder::worker(&common.data)?,
        master_timeout: times.master_timeout,
    };

    let world = process.world(&scratch, part.scratch, apps, part.slots as usize, part.threads);
    let worker = Worker::new(world, options);
    process.page.set_worker(&worker);
    Ok(worker)
}

/// Wraps the services in the guard, and adds health checks, metrics, JSON routes and web pages.
#[cfg_attr(not(feature = "ui"), allow(unused_variables, clippy::needless_pass_by_value, reason = "for pages"))]
fn with_middleware(
    process: &Process,
    master: Option<&Master>,
    access: Option<Access>,
    apps: BTreeMap<String, Entry>,
    routes: Routes,
) -> Routes {
    let Process { channels, metrics, page, readiness, .. } = process;
    let node = master.map(|master| &master.node);
    let login = access.as_ref().is_none_or(|access| access.login);
    let guard = Guard::new(node.cloned(), login);
    #[cfg(feature = "objects")]
    let guard = {
        let review_config = access.and_then(|access| access.kubernetes);
        guard.with_reviewer(review_config.map(crate::api::token_review::Reviewer::new))
    };
    let routes = routes.add_service(health::health(node, channels, readiness, login));
    let routes = if node.is_some() { channels.routing(routes) } else { routes };
    let routes = page.add_routes(routes);
    let routes = guard.before(routes);
    let routes = metrics.before(routes);
    let routes = http::add_routes(routes, node.is_some(), login);
    #[cfg(feature = "ui")]
    let routes = {
        let masters = node.map(|node| super::web::Masters { node: node.clone(), channels: channels.clone() });
        super::web::add_routes(routes, masters, login, apps)
    };
    health::with_probes(routes, readiness.clone())
}

/// Timeouts and intervals of the log, the leader and the worker.
#[derive(Clone, Debug)]
pub(super) struct Times {
    pub(super) log: gristmill_raft::Options,
    pub(super) leader: Config,
    /// See [`worker::Options::master_timeout`].
    pub(super) master_timeout: Duration,
}

impl Times {
    /// The default timeouts, as used in release builds.
    pub(super) fn released() -> Self {
        let times = Self {
            log: gristmill_raft::Options::new(0),
            leader: Config::default(),
            master_timeout: worker::MASTER_TIMEOUT,
        };

        // The heartbeat interval is a third of this timeout. Each heartbeat must be answered within one interval, even
        // if the follower is in another zone and its container is throttled for 100 ms.
        times.with(Network { election_timeout: Some(Duration::from_millis(600)), ..Network::default() })
    }

    fn of_this_process(network: Network) -> Self {
        #[cfg(feature = "failpoints")]
        let times = super::failpoint::times();
        #[cfg(not(feature = "failpoints"))]
        let times = Self::released();
        times.with(network)
    }

    /// Overrides the times that `network` sets.
    pub(super) fn with(mut self, network: Network) -> Self {
        let Self { log, leader, .. } = &mut self;
        if let Some(time) = network.election_timeout {
            log.heartbeat = time / 3;
            log.election_min = time;
            log.election_max = time * 3 / 2;
        }

        log.heartbeat = network.heartbeat.unwrap_or(log.heartbeat);
        if let Some(time) = network.worker_timeout {
            // Shorten the long poll if necessary, so that a worker polls at least three times per lease.
            leader.lease = time;
            leader.poll_wait = leader.poll_wait.min(time / 3);
        }
        self
    }
}
