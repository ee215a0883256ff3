//! The environment of one simulated process. It implements the traits that production implements with Tokio, gRPC,
//! files and rayon.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::FutureExt as _;
use gristmill_cluster::node::env::{Apps, Env, Note};
use gristmill_cluster::node::master::MasterEnv;
use gristmill_cluster::node::point::Point;
use gristmill_engine::exec::Exec;
use gristmill_engine::knob;
use gristmill_engine::scratch::Scratch;
use gristmill_raft::model::{ModelFiles, ModelKv};
use openraft_rt::AsyncRuntime as _;
use rand::Rng as _;

use crate::apps::killer;
use crate::causes::{Cause, Causes};
use crate::cluster::{Cluster, Numbered};
use crate::marks::{sometimes, uses};
use crate::moments::{self, Layer, Mishap};
use crate::net::Network;
use crate::observation::Observation;
use crate::points::{FINISHED, Points};
use crate::runtime::{
    NodeId, OUTSIDE, SimRuntime, blocking, here, kill, now, panic_message, pause, record, resume, spawn_on, stopwatch,
};
use crate::store::SharedStore;

/// Wall-clock time at which each simulation starts, in milliseconds since 1970.
const BEGINNING_MS: u64 = 1_700_000_000_000;
/// Possible durations of a worker's stall when the `finished` fault fires: one shorter than its lease, and one a little
/// longer.
const STALLS: [Duration; 2] = [Duration::from_millis(1_300), Duration::from_millis(2_150)];
/// Fixed time that each piece of work takes, in addition to the time that depends on its size.
const WORK: Duration = Duration::from_micros(200);
/// Work on fewer bytes than this takes as much simulated time as work on this many.
const MIN_CHARGED_BYTES: u64 = 64 << 10;
/// On average, one in this many pieces of work is slow.
const SLOW: u64 = 8;
/// Maximum extra time of slow work, as a multiple of its usual duration.
const TIMES: u64 = 12;
/// Duration of a blocking disk operation.
const DISK: Duration = Duration::from_micros(100);

/// The true time in milliseconds since 1970.
pub(crate) fn true_ms() -> u64 {
    BEGINNING_MS + u64::try_from(now().as_millis()).unwrap_or(u64::MAX)
}

/// The environment of one process. Clones share it.
#[derive(Clone)]
pub(crate) struct World(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) node: NodeId,
    pub(crate) network: Network,
    pub(crate) store: SharedStore,
    pub(crate) scratch: Arc<dyn Scratch>,
    pub(crate) apps: Arc<Apps>,
    /// Highest feature level of its release.
    pub(crate) level: u32,
    /// Processing speed, in KiB per second.
    pub(crate) speed: u32,
    /// Bytes per message when a reducer fetches a segment.
    pub(crate) piece: usize,
    pub(crate) points: Points,
    pub(crate) causes: Causes,
    /// The cause to record when this process dies.
    pub(crate) death: Cause,
    /// How far the machine's wall clock is ahead, in milliseconds.
    pub(crate) wall_offset_ms: Arc<AtomicI64>,
    /// The incarnation of the running worker. 0 if no worker is registered, or if its scratch disk has lost files.
    pub(crate) intact_incarnation: Arc<AtomicU64>,
}

/// An `Exec` that runs the parallel slices of a computation sequentially, on the simulation's thread.
pub(crate) struct Inline;

impl Exec for Inline {
    fn threads(&self) -> usize {
        1
    }

    fn run(&self, n: usize, slice: &(dyn Fn(usize) + Sync)) {
        for index in 0..n {
            slice(index);
        }
    }
}

impl Inner {
    /// Simulated duration of work on this many bytes. Some pieces of work are randomly much slower.
    fn duration_of(&self, bytes: u64) -> Duration {
        let number = SimRuntime::thread_rng().next_u64();
        let charged_bytes = bytes.max(knob!(MIN_CHARGED_BYTES, 8 << 10, 24 << 10));
        let usual_us = charged_bytes * 1_000_000 / 1024 / u64::from(self.speed);

        let times = if number.is_multiple_of(SLOW) { TIMES } else { 1 };
        let random_1024ths = (number >> 8) % 1024;
        let extra_us = usual_us * times * random_1024ths / 1024;
        Duration::from_micros(usual_us + extra_us)
    }

    /// Does `work` after the simulated time and after any `mishap` has passed. It runs in a separate task, so that it
    /// continues if the caller stops waiting.
    fn run_after<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
        &self,
        duration: Duration,
        mishap: Option<Mishap>,
        work: F,
    ) -> impl Future<Output = Option<T>> + Send + use<T, F> {
        let intact_incarnation = self.intact_incarnation.clone();
        let causes = self.causes.clone();
        let done = SimRuntime::spawn(async move {
            moments::hold(mishap).await;
            SimRuntime::sleep(duration).await;
            // Catch panics of app code. They are not bugs of the node, and the caller reports them.
            let done = blocking::run(work).await;
            let must_die = killer::take_kill_request();
            if must_die {
                record("is killed by its task");
                causes.add(Cause::Worker);
                intact_incarnation.store(0, Relaxed);
                kill(here());
            }

            if let Err(panic) = &done {
                record(format!("panics: {}", panic_message(&**panic)));
            }
            done.ok()
        });
        async move { done.await.ok().flatten() }
    }
}

impl Env for World {
    type Rt = SimRuntime;
    type Net = Network;
    type Store = SharedStore;

    fn net(&self) -> &Network {
        &self.0.network
    }

    fn store(&self) -> &SharedStore {
        &self.0.store
    }

    fn scratch(&self) -> &Arc<dyn Scratch> {
        &self.0.scratch
    }

    fn apps(&self) -> &Apps {
        &self.0.apps
    }

    fn offload<T: Send + 'static>(
        &self,
        bytes: u64,
        work: impl FnOnce(&dyn Exec) -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send {
        let duration = WORK + if bytes == 0 { Duration::ZERO } else { self.0.duration_of(bytes) };
        let node = self.0.node;
        let mishaps = [Mishap::Delay, Mishap::Crash, Mishap::Loss, Mishap::NewLeader, Mishap::Race];
        let mishap = moments::reach(node, Layer::Task, &mishaps, || format!("computes over {bytes} bytes"));
        let done = self.0.run_after(duration, mishap, move || work(&Inline));
        done.inspect(move |_| {
            if bytes > 0
                && let Some(cluster) = Cluster::current()
            {
                cluster.on_output_written(node);
            }
        })
    }

    fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send {
        self.0.run_after(DISK, None, work)
    }

    fn hashing<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send {
        let hashed = self.blocking(work);
        async move {
            // Hold the result and not the work, which would keep all other logins waiting.
            let hash = hashed.await;
            let mishaps = [Mishap::Delay, Mishap::Crash, Mishap::NewLeader, Mishap::Race];
            let mishap = moments::reach(here(), Layer::Network, &mishaps, || "has hashed a password".into());
            moments::hold(mishap).await;
            hash
        }
    }

    fn wall_ms(&self) -> u64 {
        true_ms().saturating_add_signed(self.0.wall_offset_ms.load(Relaxed))
    }

    fn note(&self, note: Note) {
        self.0.network.observe(|| Observation::Note(self.0.node, note.clone()));
        match note {
            Note::Registered { incarnation } => {
                self.0.intact_incarnation.store(incarnation, Relaxed);
                record(format!("is registered as incarnation {incarnation}"));
            }
            Note::Fenced { why } => {
                self.0.intact_incarnation.store(0, Relaxed);
                sometimes("a worker is fenced");
                record(format!("is fenced: {why}"));
            }
            Note::Leads { term } => {
                stopwatch::set_leader(self.0.node);
                if term > 1 {
                    sometimes("the leader changes");
                }
                record(format!("leads in term {term}"));
            }
            Note::Follows { .. } => record("no longer leads"),
            Note::StepError { job, doing, why } => record(format!("warning: {doing} job {job} failed: {why}")),
            Note::Trouble { what } => record(format!("warning: {what}")),
            _ => {}
        }
    }

    fn level(&self) -> u32 {
        self.0.level
    }

    fn piece(&self) -> usize {
        self.0.piece
    }

    fn committed(&self, command: &impl prost::Message) {
        self.0.network.observe(|| Observation::Committed);
        let kinds = stopwatch::charge(OUTSIDE, || uses::command(&command.encode_to_vec()));
        let mishaps = [Mishap::Crash, Mishap::Blackout, Mishap::NewLeader];
        moments::reach(self.0.node, Layer::Network, &mishaps, || format!("has committed {}", kinds.join(", ")));
    }

    fn reached(&self, point: Point) {
        if self.0.points.fires(point.name()) {
            sometimes(point.name());
            record(format!("is killed at point '{}'", point.name()));
            debug_assert_eq!(here(), self.0.node);
            self.0.causes.add(self.0.death);
            // Mark the worker's scratch files as lost: the restarted worker deletes them before it registers with the
            // leader.
            self.0.intact_incarnation.store(0, Relaxed);
            kill(self.0.node);
        } else if matches!(point, Point::Mapped | Point::Uploaded) && self.0.points.fires(FINISHED) {
            let node = self.0.node;
            let random = SimRuntime::thread_rng().next_u32() as usize;
            let time = STALLS[random % STALLS.len()];
            sometimes("a worker stalls with a finished task");
            record(format!("stalls for {time:?} with a finished task"));
            pause(node);
            drop(spawn_on(OUTSIDE, async move {
                SimRuntime::sleep(time).await;
                resume(node);
            }));
        }
    }
}

/// The environment of the masters' raft log.
pub(crate) struct Log;

impl gristmill_raft::Env for Log {
    type Rt = SimRuntime;
    type Net = Network;
    type Kv = Numbered<ModelKv<SimRuntime>>;
    type Files = Numbered<ModelFiles<SimRuntime>>;
}

impl MasterEnv for World {
    type Log = Log;
}
