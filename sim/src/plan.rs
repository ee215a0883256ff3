//! Plans: the size of a cluster, its users' work, and a list of timed faults, as data. Proptest generates them, so that
//! a failing plan can be simplified. They are saved as JSON, so that they can be replayed.
//!
//! Swarm testing (Groce et al., ISSTA 2012): a swarm plan has a random subset of the kinds of faults, because some
//! faults hide bugs that others would reveal.

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use serde::{Deserialize, Serialize};

use crate::net::Weather;
use crate::points::{
    ARCHIVING, COPYING, ENTRIES_TAKEN, FINISHED, NUMBERING, OUTPUT_DAMAGED, PIECE_SENT, POD_CREATED, SEGMENTS_DAMAGED,
    SEGMENTS_GONE, SEGMENTS_MOVED, SHUFFLING, SUBMITTING, VOTE_GRANTED,
};
use crate::random::{Stream, stream};
use crate::store::StoreWeather;

/// Node that a fault hits. Masters and workers are numbered from 0, and numbers beyond the last one wrap around.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// A master.
    M(u8),
    /// A worker.
    W(u8),
    /// The leader at the time of the fault.
    Leader,
}

/// How a process dies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Death {
    /// Only the process dies. The machine keeps everything that was written.
    Process,
    /// The machine loses power. Writes that were not synced may be lost.
    Power,
}

/// A fault of a master's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskFault {
    /// All writes fail for lack of space.
    Full,
    /// All syncs fail.
    Broken,
    /// Syncs take up to this many milliseconds.
    Slow(u16),
    /// A bit is flipped while the master is down.
    Rot,
    /// The database is rolled back by this many barriers while the master is down.
    RolledBack(u8),
    /// A value is stored under the wrong key while the master is down.
    Misdirected,
}

/// A fault. All times are in milliseconds: `time` is how long it lasts, `down` how long a process stays down.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fault {
    /// A process dies.
    Kill { who: Target, death: Death, down: u32 },
    /// All masters die at the same time.
    KillMasters { death: Death, down: u32 },
    /// Every second worker loses power at the same time.
    KillRack {
        /// If true, workers 1, 3, … (counted from 0) lose power. Otherwise workers 0, 2, … do.
        odd: bool,
        down: u32,
    },
    /// Arms a named fault point in the code, so that its fault hits a node that reaches it. At the points that the
    /// engine defines, the node dies. The simulator's own points have other effects, such as lost messages or files.
    Point {
        /// Name of the point, such as `publish-copy`.
        point: String,
        /// How many times the point is reached without effect before the fault fires.
        after: u8,
    },
    /// A process is paused and then continues.
    Pause { who: Target, time: u32 },
    /// Messages from one node to another are lost.
    Cut {
        from: Target,
        to: Target,
        /// Whether messages in the other direction are lost too.
        both: bool,
        time: u32,
    },
    /// A node is cut off from all others, in one direction or in both.
    Isolate {
        who: Target,
        /// Messages from the node are lost.
        out: bool,
        /// Messages to the node are lost.
        into: bool,
        time: u32,
    },
    /// The network delays, loses or duplicates more messages.
    Weather { weather: Weather, time: u32 },
    /// The store is slower or fails more often.
    Store { weather: StoreWeather, time: u32 },
    /// A monotonic clock runs faster than true time.
    Drift {
        who: Target,
        /// Drift in parts per million. A negative value makes the clock run slower.
        millionths: i32,
    },
    /// A wall clock jumps.
    WallStep {
        who: Target,
        /// Size of the jump in milliseconds. A negative value sets the clock back.
        by: i32,
    },
    /// The disk of a master fails.
    Disk {
        /// A master's number.
        master: u8,
        fault: DiskFault,
        time: u32,
    },
    /// A master loses power while it stores a snapshot.
    SnapshotCut {
        /// A master's number.
        master: u8,
        /// How long to wait for the master to store a snapshot. If it stores none, nothing happens.
        time: u32,
    },
    /// A master or worker loses its disk and restarts with an empty one.
    Wipe { who: Target, down: u32 },
    /// The output of finished maps on a worker's disk is deleted or damaged; the worker keeps running.
    SegmentsLost {
        /// A worker's number.
        worker: u8,
        /// Flip this bit of each file; `None`: delete the files.
        rots: Option<u16>,
        /// How long to wait for the worker to have map output. If it has none by then, nothing happens.
        time: u32,
    },
    /// All writes to a worker's scratch fail for lack of space.
    ScratchFull {
        /// A worker's number.
        worker: u8,
        time: u32,
    },
    /// The operator asks the leader to hand over its leadership.
    Transfer,
    /// A worker is drained: it finishes its tasks and exits. Another process then replaces it.
    Drain {
        /// A worker's number.
        worker: u8,
        /// When the drain begins, all calls of the store fail for this many milliseconds.
        #[serde(default)]
        outage: u32,
    },
    /// A node restarts with the new release, which has the highest feature level and a different build of the apps. Has
    /// an effect only in plans that set [`Plan::is_old`].
    Upgrade { who: Target },
    /// Injects `fault` when a step of a job begins.
    InStep {
        /// The step's number, starting at 1. A job without steps has only step 1.
        step: usize,
        /// Delay of the fault, measured from the next time that a task of this step is assigned.
        after: u32,
        fault: Box<Fault>,
    },
}

impl Fault {
    /// A machine loses power, and is down for longer than the lease of a worker.
    pub fn kill(who: Target) -> Self {
        Self::Kill { who, death: Death::Power, down: 3_000 }
    }
}

/// A fault and its start time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timed {
    /// Milliseconds after the cluster was ready.
    pub at: u32,
    pub fault: Fault,
}

/// Everything about a run except its seed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// Number of masters: 1, 3 or 5.
    pub masters: u8,
    /// Number of workers, at least 1.
    pub workers: u8,
    /// Slots per worker.
    pub slots: u8,
    /// Processing speed of a slot, in KiB of input per second.
    #[serde(default = "fast")]
    pub speed: u32,
    /// Bytes per message when a reducer fetches a segment.
    #[serde(default = "large")]
    pub piece: u32,
    /// Number of no-op entries written to the masters' log at the start, to simulate a cluster that is not new.
    #[serde(default)]
    pub age: u16,
    /// Whether outputs are published by copying, as in an object store, instead of renaming.
    pub copies: bool,
    /// Number of users. Each submits one job after the other.
    pub users: u8,
    /// Jobs per user.
    pub jobs: u8,
    /// Concurrent jobs per user; 0: unlimited.
    #[serde(default)]
    pub quota: u8,
    /// Concurrent tasks per user; 0: unlimited.
    #[serde(default)]
    pub cores: u8,
    /// Whether users submit jobs with the same output name as a running job.
    #[serde(default)]
    pub rivals: bool,
    /// Whether the first job of the first user has steps.
    #[serde(default)]
    pub steps: bool,
    /// Whether limits and timeouts (knobs) are shrunk. The seed chooses which ones, and their values.
    #[serde(default)]
    pub knobs: bool,
    /// Whether all nodes start with the previous release. Nodes that no fault has upgraded are upgraded when the faults
    /// end.
    #[serde(default)]
    pub is_old: bool,
    /// Whether workers are the pods of a pool, which the leader scales.
    #[serde(default)]
    pub pool: bool,
    /// Whether a simulated writer adds and replaces input files while jobs run.
    #[serde(default)]
    pub writer: bool,
    /// Whether an auditor makes the API calls that users do not, such as those for logs, backups and pools.
    #[serde(default)]
    pub auditor: bool,
    /// Length of the period in which faults start, in milliseconds.
    pub time: u32,
    pub faults: Vec<Timed>,
}

/// Defaults for saved plans that lack these fields.
fn fast() -> u32 {
    100_000
}

fn large() -> u32 {
    1 << 20
}

/// Largest drift of a clock in either direction, in millionths.
pub(crate) const DRIFT: i32 = 100_000;

/// Milliseconds between bursts of faults.
const BURST_INTERVAL_MS: u32 = 2_500;

/// Number of kinds of faults in [`fault`].
const KINDS: usize = 31;

fn target() -> impl Strategy<Value = Target> {
    prop_oneof![3 => (0..3_u8).prop_map(Target::M), 4 => (0..8_u8).prop_map(Target::W), 2 => Just(Target::Leader)]
}

fn death() -> impl Strategy<Value = Death> {
    prop_oneof![Just(Death::Process), Just(Death::Power)]
}

/// Durations in milliseconds, from 1 ms to three times a worker's lease of 2 s. Many are close to the lease.
fn time() -> impl Strategy<Value = u32> {
    prop_oneof![1..50_u32, 50..500_u32, 500..2_000_u32, 1_900..2_700_u32, 2_000..6_000_u32]
}

/// Generates a fault at one of these points. It fires after the point has been reached up to `after - 1` times without
/// effect.
fn points(points: &[&str], after: u8) -> BoxedStrategy<Fault> {
    let points: Vec<String> = points.iter().map(ToString::to_string).collect();
    (prop::sample::select(points), 0..after).prop_map(|(point, after)| Fault::Point { point, after }).boxed()
}

fn weather() -> impl Strategy<Value = Weather> {
    let latency = prop_oneof![Just((50, 500)), Just((1_000, 20_000)), Just((50, 60_000))];
    (latency, 0..100_u32, 0..500_u32, 0..100_u32, 0..100_u32).prop_map(
        |(latency_us, spikes, spike_ms, lost, doubled)| Weather { latency_us, spikes, spike_ms, lost, doubled },
    )
}

fn store_weather() -> impl Strategy<Value = StoreWeather> {
    let latency = prop_oneof![Just((200, 2_000)), Just((5_000, 200_000))];
    (latency, 0..200_u32, 0..200_u32, 0..100_u32, 0..8_000_u32, 0..500_u32).prop_map(
        |(latency_us, failed, unanswered, late, late_ms, pending)| StoreWeather {
            latency_us,
            failed,
            unanswered,
            late,
            late_ms,
            pending,
        },
    )
}

fn disk_fault() -> impl Strategy<Value = DiskFault> {
    prop_oneof![
        Just(DiskFault::Full),
        Just(DiskFault::Broken),
        (1..500_u16).prop_map(DiskFault::Slow),
        Just(DiskFault::Rot),
        (1..20_u8).prop_map(DiskFault::RolledBack),
        Just(DiskFault::Misdirected),
    ]
}

/// Generates faults of the given kind, which is a number below `KINDS`.
fn fault(kind: usize) -> BoxedStrategy<Fault> {
    use gristmill_cluster::node::point::Point;
    match kind {
        0 => (target(), death(), time()).prop_map(|(who, death, down)| Fault::Kill { who, death, down }).boxed(),
        1 => (death(), time()).prop_map(|(death, down)| Fault::KillMasters { death, down }).boxed(),
        2 => points(&Point::ALL.map(Point::name), 6),
        3 => (target(), time()).prop_map(|(who, time)| Fault::Pause { who, time }).boxed(),
        4 => (target(), target(), any::<bool>(), time())
            .prop_map(|(from, to, both, time)| Fault::Cut { from, to, both, time })
            .boxed(),
        5 => (target(), 0..3_u8, time())
            .prop_map(|(who, way, time)| Fault::Isolate { who, out: way != 0, into: way != 1, time })
            .boxed(),
        6 => (weather(), time()).prop_map(|(weather, time)| Fault::Weather { weather, time }).boxed(),
        7 => (store_weather(), time()).prop_map(|(weather, time)| Fault::Store { weather, time }).boxed(),
        8 => (target(), -DRIFT..DRIFT).prop_map(|(who, millionths)| Fault::Drift { who, millionths }).boxed(),
        9 => (target(), -100_000_000..100_000_000).prop_map(|(who, by)| Fault::WallStep { who, by }).boxed(),
        10 => (0..3_u8, disk_fault(), time())
            .prop_map(|(master, fault, time)| Fault::Disk { master, fault, time })
            .boxed(),
        11 => (target(), time()).prop_map(|(who, down)| Fault::Wipe { who, down }).boxed(),
        12 => (0..8_u8, time()).prop_map(|(worker, time)| Fault::ScratchFull { worker, time }).boxed(),
        13 => Just(Fault::Transfer).boxed(),
        14 => (0..8_u8, prop_oneof![Just(0), 1_500..4_000_u32])
            .prop_map(|(worker, outage)| Fault::Drain { worker, outage })
            .boxed(),
        15 => (any::<bool>(), time()).prop_map(|(odd, down)| Fault::KillRack { odd, down }).boxed(),
        16 => (0..8_u8, prop::option::of(any::<u16>()), time())
            .prop_map(|(worker, rots, time)| Fault::SegmentsLost { worker, rots, time })
            .boxed(),
        17 => points(&[NUMBERING], 3),
        18 => points(&[VOTE_GRANTED, ENTRIES_TAKEN, SUBMITTING], 8),
        19 => points(&[SEGMENTS_GONE], 6),
        20 => points(&[SEGMENTS_DAMAGED, OUTPUT_DAMAGED], 6),
        21 => points(&[PIECE_SENT], 6),
        22 => points(&[COPYING], 8),
        // A leader dies between the last step of publishing a job's output and the deletion of the job's temporary objects.
        23 => points(&[Point::PublishLast, Point::Published, Point::HistoryStored, Point::Cleared].map(Point::name), 2),
        24 => points(&[ARCHIVING], 3),
        25 => points(&[POD_CREATED], 3),
        26 => (1..5_usize, 0..200_u32, target(), death(), time())
            .prop_map(|(step, after, who, death, down)| Fault::InStep {
                step,
                after,
                fault: Box::new(Fault::Kill { who, death, down }),
            })
            .boxed(),
        27 => points(&[FINISHED], 12),
        28 => points(&[SHUFFLING], 6),
        29 => points(&[SEGMENTS_MOVED], 3),
        _ => (0..3_u8, time()).prop_map(|(master, time)| Fault::SnapshotCut { master, time }).boxed(),
    }
}

/// Generates plans. `kinds` is a bit mask of the kinds of faults that they may contain. For `large`, see [`tree`].
fn plans(kinds: u32, large: bool) -> BoxedStrategy<Plan> {
    if large {
        let large = |plan| Plan { masters: 3, workers: 8, ..plan };
        return plans_of(kinds, 20_000).prop_map(large).boxed();
    }
    prop_oneof![3 => plans_of(kinds, 10_000), 1 => plans_of(kinds, 20_000)].boxed()
}

/// Generates faults of the `kinds` in this bit mask, which begin within `time` milliseconds.
fn faults(kinds: u32, time: u32) -> BoxedStrategy<Vec<Timed>> {
    let is_enabled = |kind: &usize| kinds & (1 << kind) != 0;
    let strategies: Vec<BoxedStrategy<Fault>> = (0..KINDS).filter(is_enabled).map(fault).collect();
    if strategies.is_empty() {
        return Just(Vec::new()).boxed();
    }

    // Half of the faults come in bursts, because some bugs need two faults at nearly the same time.
    let burst = (0..time / BURST_INTERVAL_MS, 0..200_u32).prop_map(|(n, after)| n * BURST_INTERVAL_MS + after);
    let timed = (prop_oneof![0..time, burst], proptest::strategy::Union::new(strategies));
    let timed = timed.prop_map(|(at, fault)| Timed { at, fault });

    // Some runs have hardly any faults, because the invariants accept many failures once a fault can explain them.
    let fewer_than = |count| prop::collection::vec(timed.clone(), 0..count);
    prop_oneof![1 => fewer_than(2), 5 => fewer_than(time as usize / 500)].boxed()
}

fn plans_of(kinds: u32, time: u32) -> impl Strategy<Value = Plan> {
    let faults = faults(kinds, time);

    let masters = prop_oneof![1 => Just(1_u8), 6 => Just(3), 1 => Just(5)];
    // Most clusters are slow, because faults rarely hit a fast cluster in the middle of a task.
    let speed = prop_oneof![3 => Just(200_u32), 1 => Just(2_000), 1 => Just(100_000)];

    // Sometimes start the log just below index 256, so that the run crosses the first index that needs a second byte.
    let age = prop_oneof![7 => Just(0_u16), 1 => 200..256_u16];
    let piece = prop_oneof![1 => Just(large()), 1 => 200..1_000_u32];
    let cluster = (masters, 1..8_u8, 1..3_u8, speed, piece, age, any::<bool>());
    let work = (1..4_u8, 1..4_u8, 0..3_u8, prop_oneof![5 => Just(0), 1 => 1..4_u8], any::<bool>());
    let features = [0.33, 0.7, 0.25, 0.5, 0.6].map(prop::bool::weighted);
    let upgrades = prop::collection::vec((0..time, target()), 0..12);
    let upgrades = prop::option::weighted(0.2, upgrades);
    (cluster, work, faults, features, upgrades).prop_map(move |(cluster, work, mut faults, features, upgrades)| {
        let (masters, workers, slots, speed, piece, age, copies) = cluster;
        let (users, jobs, quota, cores, rivals) = work;
        let [steps, knobs, pool, writer, auditor] = features;
        let is_old = upgrades.is_some();
        for (at, who) in upgrades.unwrap_or_default() {
            faults.push(Timed { at, fault: Fault::Upgrade { who } });
        }
        faults.sort_by_key(|timed| timed.at);
        Plan {
            masters,
            workers,
            slots,
            speed,
            piece,
            age,
            copies,
            users,
            jobs,
            quota,
            cores,
            rivals,
            steps,
            knobs,
            is_old,
            pool,
            writer,
            auditor,
            time,
            faults,
        }
    })
}

/// Generates the plan for a seed, as a proptest tree that can shrink it. With `swarm`, the plan uses only about a third
/// of all kinds of faults. With `large`, it has three masters, eight workers and 20 seconds of faults.
pub(crate) fn tree(seed: u64, swarm: bool, large: bool) -> Box<dyn ValueTree<Value = Plan>> {
    let mut random = stream(seed, Stream::Plan, 0);
    let mut kinds = 0;
    for kind in 0..KINDS {
        if !swarm || random.next_u32().is_multiple_of(3) {
            kinds |= 1 << kind;
        }
    }

    let bytes: Vec<u8> = (0..4).flat_map(|_| random.next_u64().to_le_bytes()).collect();
    let mut runner = TestRunner::new_with_rng(Config::default(), TestRng::from_seed(RngAlgorithm::ChaCha, &bytes));
    plans(kinds, large).new_tree(&mut runner).expect("the strategies of a plan have no filters")
}
