//! The metrics page: all counters, and values that are read when the page is requested.
//!
//! The values describe the process, the disk and the log, and on the leader also the cluster.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use axum::routing::get;
use gristmill_cluster::control::ids::Stage;
use gristmill_cluster::control::master::ClusterMetrics;
use gristmill_cluster::control::pools::decide::PoolStatus;
use gristmill_cluster::node::master::MasterNode;
use gristmill_cluster::node::worker::Worker;
use gristmill_engine::scratch::{Folder, Scratch as _};
use gristmill_proto::v1::JobState;
use prometheus::proto::MetricFamily;
use prometheus::{Encoder as _, Error, Registry, TEXT_FORMAT, TextEncoder};
use tonic::service::Routes;

use super::super::boot::SCRATCH;
use super::super::world::World;
use super::{Metrics, PATH, process, table};
use crate::net::wire::Wire;

/// States of unfinished jobs. The page has a series for each state, even if its count is zero.
const UNFINISHED_STATES: [JobState; 5] =
    [JobState::Queued, JobState::Mapping, JobState::Shuffling, JobState::Reducing, JobState::Committing];

/// How long the measured size of a worker's scratch folder is cached.
const SCRATCH_SIZE_TTL: Duration = Duration::from_secs(60);

/// The metrics page of a node. Clones share its state.
#[derive(Clone)]
pub(in super::super) struct Page(Arc<Sources>);

struct Sources {
    metrics: Metrics,
    /// The node's data folder.
    data: PathBuf,
    /// Used to read the expiry time of the node's certificate, if it has one.
    wire: Wire,
    master: OnceLock<MasterNode<World>>,
    worker: OnceLock<Worker<World>>,
    /// When the worker's scratch folder was last measured, and its size in bytes.
    scratch: Mutex<Option<(Instant, u64)>>,
}

impl Page {
    /// Creates the page of a node that has not started as a master or worker yet.
    pub(in super::super) fn new(metrics: Metrics, data: PathBuf, wire: Wire) -> Self {
        Self(Arc::new(Sources {
            metrics,
            data,
            wire,
            master: OnceLock::new(),
            worker: OnceLock::new(),
            scratch: Mutex::default(),
        }))
    }

    /// Adds the metrics of a master.
    pub(in super::super) fn set_master(&self, node: &MasterNode<World>) {
        self.0.metrics.init_master_series();
        self.0.master.get_or_init(|| node.clone());
    }

    /// Adds the metrics of a worker.
    pub(in super::super) fn set_worker(&self, node: &Worker<World>) {
        self.0.metrics.init_worker_series();
        self.0.worker.get_or_init(|| node.clone());
    }

    /// Adds the page to these routes.
    pub(in super::super) fn add_routes(&self, routes: Routes) -> Routes {
        let page = self.clone();
        let serve_page = move || {
            let page = page.clone();
            async move { ([(CONTENT_TYPE, TEXT_FORMAT)], page.text().await).into_response() }
        };
        Routes::from(routes.into_axum_router().route(PATH, get(serve_page)))
    }

    async fn text(&self) -> String {
        let sources = self.0.clone();
        // Reading files and the state of the disk may block.
        let collected = tokio::task::spawn_blocking(move || collect(&sources)).await;
        let mut families = collected.unwrap_or_default();
        families.extend(self.0.metrics.0.registry.gather());
        let mut text = Vec::new();
        // Encoding to memory fails only for a metric without a name or a value, which cannot occur here.
        let _ = TextEncoder::new().encode(&families, &mut text);
        String::from_utf8_lossy(&text).into_owned()
    }
}

fn collect(sources: &Sources) -> Vec<MetricFamily> {
    let page = Registry::new();
    // Fails only if the table is invalid, which the tests would find. In that case, show the metrics that were added before
    // the error.
    let _ = put_all(sources, &page);
    page.gather()
}

fn put_all(sources: &Sources, page: &Registry) -> Result<(), Error> {
    table::BUILD.put(page, [([env!("CARGO_PKG_VERSION")], 1.0)])?;
    process::put(page)?;
    if let Ok(disk) = rustix::fs::statvfs(&sources.data) {
        let bytes = |blocks: u64| blocks as f64 * disk.f_frsize as f64;
        table::DISK_SIZE.put_value(page, bytes(disk.f_blocks))?;
        table::DISK_FREE.put_value(page, bytes(disk.f_bavail))?;
    }

    if let Wire::Tls(tls) = &sources.wire
        && let Some(expires_at) = tls.configs().ends_at
    {
        table::CERTIFICATE.put_value(page, expires_at as f64)?;
    }

    if let Some(node) = sources.master.get() {
        put_log(node, page)?;
        if let Some((metrics, pools)) = node.metrics() {
            put_cluster(&metrics, page)?;
            put_pools(&pools, page)?;
        }
    }

    if let Some(node) = sources.worker.get() {
        let (busy, slots) = node.load();
        table::WORKER_SLOTS.put_value(page, slots.into())?;
        table::WORKER_BUSY.put_value(page, busy.into())?;
        table::SCRATCH.put_value(page, sources.scratch_bytes() as f64)?;
    }
    Ok(())
}

impl Sources {
    /// Bytes in the worker's scratch folder. The size is cached, because there may be many files, and anybody may request
    /// the page.
    fn scratch_bytes(&self) -> u64 {
        let mut cached = self.scratch.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((measured_at, bytes)) = *cached
            && measured_at.elapsed() < SCRATCH_SIZE_TTL
        {
            return bytes;
        }

        let files = Folder::new(self.data.join(SCRATCH)).list("").unwrap_or_default();
        let bytes = files.into_iter().map(|(_, bytes)| bytes).sum();
        *cached = Some((Instant::now(), bytes));
        bytes
    }
}

fn put_log(node: &MasterNode<World>, page: &Registry) -> Result<(), Error> {
    let log = node.log().metrics();

    table::TERM.put_value(page, log.leadership.term as f64)?;

    // A leader that has lost its quorum reports 0.
    let is_leader = log.leadership.here && node.log().has_quorum();
    let has_leader = log.leadership.leader.is_some();
    table::IS_LEADER.put_value(page, is_leader.into())?;
    table::HAS_LEADER.put_value(page, has_leader.into())?;
    table::VOTERS.put_value(page, log.voters.len() as f64)?;
    table::LAST.put_value(page, log.last.unwrap_or(0) as f64)?;
    table::COMMITTED.put_value(page, log.committed.unwrap_or(0) as f64)?;
    table::APPLIED.put_value(page, log.applied.unwrap_or(0) as f64)?;
    table::LOG_SIZE.put_value(page, log.log_bytes as f64)?;
    table::SNAPSHOT_SIZE.put_value(page, log.snapshot_bytes as f64)
}

fn put_cluster(metrics: &ClusterMetrics, page: &Registry) -> Result<(), Error> {
    let jobs = UNFINISHED_STATES.map(|state| {
        let word = table::enum_label(state.as_str_name(), "JOB_STATE_");
        (word, metrics.jobs.get(&state).copied().unwrap_or(0))
    });
    table::JOBS.put(page, jobs.iter().map(|(state, n)| ([state.as_str()], *n as f64)))?;
    let running = |stage| metrics.running.get(&stage).copied().unwrap_or(0) as f64;
    let stages = [("survey", Stage::Survey), ("map", Stage::Map), ("reduce", Stage::Reduce)];
    table::TASKS_RUNNING.put(page, stages.map(|(word, stage)| ([word], running(stage))))?;
    table::TASKS_WAITING.put_value(page, metrics.waiting as f64)?;
    let workers = metrics.workers;
    let workers = [("ready", workers.ready), ("draining", workers.draining), ("set_aside", workers.set_aside)];
    table::WORKERS.put(page, workers.map(|(state, n)| ([state], n as f64)))?;
    table::SLOTS.put_value(page, metrics.slots as f64)
}

fn put_pools(pools: &[PoolStatus], page: &Registry) -> Result<(), Error> {
    let worker_counts = pools.iter().flat_map(|pool| {
        let states = [("ready", pool.ready), ("pending", pool.pending), ("draining", pool.ending)];
        states.map(|(state, n)| ([pool.name.as_str(), state], f64::from(n)))
    });
    table::POOL_WORKERS.put(page, worker_counts)?;
    table::POOL_WANTED.put(page, pools.iter().map(|pool| ([pool.name.as_str()], pool.wanted.into())))?;
    table::POOL_MAX.put(page, pools.iter().map(|pool| ([pool.name.as_str()], pool.max.into())))
}
