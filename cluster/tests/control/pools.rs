//! Scaling of pools: which pods are created and deleted, how failures are handled, and what happens when two masters
//! both believe they lead.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gristmill_cluster::control::master::pool::{Demand, PodWorker};
use gristmill_cluster::control::pools::decide::{Action, Memory, PoolRecords, PoolStatus, View, decide};
use gristmill_cluster::control::pools::{Phase, Pod, Pool, RESERVED, Reason, Seat};
use gristmill_proto::internal::v1 as wire;

const IDLE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_secs(5);

fn pool(name: &str, min: u32, max: u32) -> Pool {
    Pool {
        priority: 0,
        runs_programs: true,
        name: name.into(),
        min,
        max,
        idle: IDLE,
        pending: 4,
        start_within: Duration::from_secs(600),
        slots: 2,
        capabilities: Vec::new(),
        generation: 1,
    }
}

fn reason(word: &str) -> Reason {
    Reason { word: word.into(), text: "in short".into() }
}

/// Simulated pods and workers of some pools, with a clock.
#[derive(Debug, Default)]
struct World {
    pools: Vec<Pool>,
    decided: Records,
    pods: Vec<Pod>,
    workers: Vec<PodWorker>,
    waiting: u64,
    requires: Vec<String>,
    drained: BTreeSet<String>,
    now: Duration,
    made: u64,
}

#[derive(Debug, Default)]
struct Records(BTreeMap<String, wire::PoolRecord>);

impl PoolRecords for Records {
    fn record(&self, pool: &str) -> Option<&wire::PoolRecord> {
        self.0.get(pool)
    }
}

impl World {
    fn of(pools: &[Pool]) -> Self {
        Self { pools: pools.to_vec(), ..Self::default() }
    }

    fn decide(&self, memory: &mut Memory) -> (Vec<Action>, Vec<PoolStatus>) {
        let app = ("wordcount".to_string(), "b1".to_string());
        let demand = Demand { app, requires: self.requires.clone(), waiting: self.waiting };
        let demand: Vec<Demand> = [demand].into_iter().filter(|demand| demand.waiting > 0).collect();
        let drained = self.drained.iter().map(String::as_str).collect();
        let view = View {
            pools: &self.pools,
            decided: &self.decided,
            pods: &self.pods,
            workers: &self.workers,
            demand: &demand,
            drained: &drained,
            now: self.now,
        };
        decide(view, memory)
    }

    /// Creates a pod unless it exists, like the implementations in `node/pods.rs`.
    fn make(&mut self, seat: &Seat) {
        if self.pods.iter().any(|pod| pod.seat.as_ref() == Some(seat)) {
            return;
        }
        self.made += 1;
        self.pods.push(Pod {
            name: format!("g-{}-{}-{}", seat.pool, seat.generation, seat.index),
            uid: format!("u{}", self.made),
            seat: Some(seat.clone()),
            term: 1,
            created_ms: 0,
            phase: Phase::Pending,
            leaving: false,
            reason: None,
        });
    }

    /// Carries out actions, except actions that only inform the leader.
    fn carry_out(&mut self, actions: &[Action]) {
        for action in actions {
            match action {
                Action::Make(seat) => self.make(seat),
                Action::Delete { uid, .. } => self.pods.retain(|pod| pod.uid != *uid),
                Action::Retire { incarnation } => {
                    let worker = self.workers.iter_mut().find(|worker| worker.incarnation == *incarnation);
                    worker.unwrap().draining = true;
                }
                Action::Gone { incarnation, .. } => self.workers.retain(|w| w.incarnation != *incarnation),
                Action::Leaves { .. } => {}
            }
        }
    }

    /// Starts all pending pods and registers their workers.
    fn start_all(&mut self) {
        for pod in self.pods.iter_mut().filter(|pod| pod.phase == Phase::Pending) {
            pod.phase = Phase::Running;
            self.workers.push(PodWorker {
                incarnation: self.workers.len() as u64 + 100 * self.made,
                name: pod.name.clone(),
                uid: pod.uid.clone(),
                slots: 2,
                busy: 0,
                draining: false,
                idle: Some(Duration::ZERO),
            });
        }
    }

    fn busy(&mut self, busy: u32) {
        for worker in &mut self.workers {
            worker.busy = busy;
            worker.idle = (busy == 0).then_some(IDLE);
        }
    }

    fn settle(&mut self, memory: &mut Memory) {
        for _ in 0..50 {
            let (actions, _) = self.decide(memory);
            self.carry_out(&actions);
            self.start_all();
        }
    }
}

fn made(actions: &[Action]) -> Vec<u32> {
    let index = |action: &Action| if let Action::Make(seat) = action { Some(seat.index) } else { None };
    actions.iter().filter_map(index).collect()
}

#[test]
fn pods_are_created_for_waiting_tasks_within_the_limits() {
    let (mut world, mut memory) = (World::of(&[pool("a", 1, 10)]), Memory::new(PAUSE));
    let (actions, statuses) = world.decide(&mut memory);
    assert_eq!(made(&actions), [0], "the minimum is created even without tasks");
    assert_eq!(statuses[0].wanted, 1);
    world.carry_out(&actions);
    world.waiting = 13;
    let (actions, statuses) = world.decide(&mut memory);
    assert_eq!(
        (made(&actions), statuses[0].wanted),
        (vec![1, 2, 3], 7),
        "at most four pods may be pending, and one is already"
    );
    world.carry_out(&actions);
    assert_eq!(world.decide(&mut memory).0, []);
    world.start_all();
    world.busy(2);
    world.waiting = 5;
    assert_eq!(made(&world.decide(&mut memory).0), [4, 5, 6], "busy slots count towards the demand");
    world.waiting = 1_000;
    let (actions, statuses) = world.decide(&mut memory);
    assert_eq!((made(&actions).len(), statuses[0].wanted), (4, 10), "the pool must not exceed its maximum");
}

#[test]
fn only_idle_workers_are_drained_and_their_pods_deleted_afterwards() {
    let (mut world, mut memory) = (World::of(&[pool("a", 1, 10)]), Memory::new(PAUSE));
    world.waiting = 8;
    world.settle(&mut memory);
    assert_eq!(world.workers.len(), 4);
    world.waiting = 0;
    world.busy(1);
    assert_eq!(world.decide(&mut memory).0, [], "busy workers are not drained");
    world.busy(0);
    world.workers[2].idle = Some(IDLE / 2);
    let (actions, statuses) = world.decide(&mut memory);
    assert_eq!(statuses[0].wanted, 1);
    let retired: Vec<u64> = actions
        .iter()
        .map(|a| if let Action::Retire { incarnation } = a { *incarnation } else { panic!("{a:?}") })
        .collect();
    let expected: Vec<u64> = [3, 1, 0].map(|n: usize| world.workers[n].incarnation).to_vec();
    assert_eq!(retired, expected, "idle workers are drained newest first, recently busy workers stay");
    world.carry_out(&actions);
    assert_eq!(world.decide(&mut memory).0, [], "a pod stays while its worker drains");
    let uid = world.workers[3].uid.clone();
    world.drained.insert(uid.clone());
    world.workers.remove(3);
    let (actions, _) = world.decide(&mut memory);
    assert!(matches!(&actions[..], [Action::Delete { uid: gone, failed: false, .. }] if *gone == uid), "{actions:?}");
}

#[test]
fn lost_pods_are_replaced_and_the_reasons_reported() {
    let (mut world, mut memory) = (World::of(&[pool("a", 2, 10)]), Memory::new(PAUSE));
    world.settle(&mut memory);
    world.now = Duration::from_secs(100);
    world.decide(&mut memory);
    let (first, second) = (world.pods[0].uid.clone(), world.workers[1].incarnation);
    world.pods[0].phase = Phase::Ended;
    world.pods[0].reason = Some(reason("OOMKilled"));
    world.pods[1].leaving = true;
    world.pods[1].reason = Some(reason("PreemptionByScheduler"));
    let (actions, _) = world.decide(&mut memory);
    let gone = actions.iter().find(|a| matches!(a, Action::Gone { why, .. } if why.word == "OOMKilled"));
    assert!(gone.is_some(), "{actions:?}");
    assert!(actions.contains(&Action::Leaves { incarnation: second, why: reason("PreemptionByScheduler") }));
    assert!(actions.iter().any(|a| matches!(a, Action::Delete { uid, failed: true, .. } if *uid == first)));
    assert_eq!(made(&actions), [2, 3], "both pods are replaced at once, with unused indices");
}

#[test]
fn pool_whose_pods_fail_pauses_longer_each_time() {
    let (mut world, mut memory) = (World::of(&[pool("a", 1, 10)]), Memory::new(PAUSE));
    let mut times = Vec::new();
    for second in 0..200 {
        world.now = Duration::from_secs(second);
        let (actions, statuses) = world.decide(&mut memory);
        if !made(&actions).is_empty() {
            times.push(second);
        }
        world.carry_out(&actions);
        for pod in &mut world.pods {
            pod.phase = Phase::Ended;
            pod.reason = Some(reason("Error"));
        }
        if second > 1 {
            assert!(statuses[0].notices[0].contains("Error: in short"), "{statuses:?}");
        }
    }
    assert_eq!(times, [0, 6, 17, 38, 79, 160]);
}

#[test]
fn pod_that_does_not_start_is_reported_and_deleted_after_the_time_limit() {
    let (mut world, mut memory) = (World::of(&[pool("a", 1, 10)]), Memory::new(PAUSE));
    let (actions, _) = world.decide(&mut memory);
    world.carry_out(&actions);
    world.pods[0].reason = Some(reason("ImagePullBackOff"));
    let (_, statuses) = world.decide(&mut memory);
    assert_eq!(statuses[0].notices, ["pool a: a pod waits: ImagePullBackOff: in short"]);
    world.now = Duration::from_secs(600);
    let (actions, statuses) = world.decide(&mut memory);
    assert!(
        matches!(&actions[0], Action::Delete { failed: true, why, .. } if why.contains("its worker did not register \
                                                                                        within 600 s: \
                                                                                        ImagePullBackOff")),
        "{actions:?}"
    );
    assert!(statuses[0].notices[0].contains("ImagePullBackOff"), "{statuses:?}");
    assert_eq!(made(&actions), [] as [u32; 0], "a paused pool creates no pods");
    // The reason gets the last log line of the first failed pod. Lines of later pods and of other pools are ignored.
    memory.add_last_output("a", "--memory is not a size");
    memory.add_last_output("a", "something else");
    memory.add_last_output("b", "nobody");
    let notice = world.decide(&mut memory).1.remove(0).notices.remove(0);
    assert!(notice.contains("; its last log line: --memory is not a size; next attempt in 5 s"), "{notice}");
}

#[test]
fn demand_goes_to_the_least_capable_pool_that_can_serve_it() {
    let gpu = Pool { capabilities: vec!["gpu".into()], ..pool("g", 0, 3) };
    let (mut world, mut memory) = (World::of(&[gpu, pool("z", 0, 4)]), Memory::new(PAUSE));
    world.waiting = 6;
    let wanted = |world: &World, memory: &mut Memory| -> Vec<u32> {
        world.decide(memory).1.iter().map(|status| status.wanted).collect()
    };
    assert_eq!(wanted(&world, &mut memory), [0, 3], "tasks without requirements use the pool without capabilities");
    world.waiting = 12;
    assert_eq!(wanted(&world, &mut memory), [2, 4], "pool g gets the tasks beyond the maximum of pool z");
    world.requires = vec!["gpu".into()];
    assert_eq!(wanted(&world, &mut memory), [3, 0]);
    world.requires = vec!["tpu".into()];
    assert_eq!(wanted(&world, &mut memory), [0, 0]);
    // A pool whose workers offer only other apps gets no share of the demand.
    world.requires.clear();
    let apps = vec![wire::AppOffer { name: "other".into(), build: "b1".into() }];
    world.decided.0.insert("z".into(), wire::PoolRecord { name: "z".into(), apps, ..Default::default() });
    assert_eq!(wanted(&world, &mut memory), [3, 0]);
}

#[test]
fn settings_of_users_override_the_pool_file() {
    let (mut world, mut memory) = (World::of(&[pool("a", 1, 10)]), Memory::new(PAUSE));
    let record = wire::PoolRecord { name: "a".into(), min: Some(12), idle_ms: Some(1000), ..Default::default() };
    world.decided.0.insert("a".into(), record);
    let status = world.decide(&mut memory).1.remove(0);
    assert_eq!((status.min, status.max, status.wanted, status.decided), (12, 12, 12, true));
    assert_eq!(status.idle, Duration::from_secs(1));
    // When the maximum is lowered, surplus workers finish their tasks before they leave.
    world.settle(&mut memory);
    world.busy(2);
    world.waiting = 50;
    let record = wire::PoolRecord { name: "a".into(), min: Some(0), max: Some(10), ..Default::default() };
    world.decided.0.insert("a".into(), record);
    let (actions, _) = world.decide(&mut memory);
    let retired = actions.iter().filter(|a| matches!(a, Action::Retire { .. })).count();
    assert_eq!((retired, actions.len()), (2, 2), "{actions:?}");
}

#[test]
fn idle_pods_of_an_older_generation_are_replaced_one_by_one() {
    let (mut world, mut memory) = (World::of(&[pool("a", 3, 3)]), Memory::new(PAUSE));
    world.settle(&mut memory);
    world.busy(2);
    world.waiting = 50;
    world.pools[0].generation = 2;
    let old = |world: &World| {
        world.pods.iter().filter(|pod| pod.seat.as_ref().is_some_and(|seat| seat.generation == 1)).count()
    };
    let round = |world: &mut World, memory: &mut Memory| {
        let (actions, _) = world.decide(memory);
        world.carry_out(&actions);
        let here = (world.pods.len(), world.workers.iter().filter(|worker| !worker.draining).count());
        world.start_all();
        // Let draining workers finish.
        let drains: Vec<String> = world.workers.iter().filter(|w| w.draining).map(|w| w.uid.clone()).collect();
        world.workers.retain(|worker| !worker.draining);
        world.drained.extend(drains);
        here
    };
    // Busy workers stay, because newer workers may be unable to run jobs that were started with the old build.
    for _ in 0..20 {
        round(&mut world, &mut memory);
        world.busy(2);
    }
    assert_eq!((old(&world), world.pods.len()), (3, 4), "busy workers stay, and one successor is ready");
    world.waiting = 0;
    let (mut max_pods, mut min_workers) = (0, usize::MAX);
    for _ in 0..50 {
        world.busy(0);
        let (pods, workers) = round(&mut world, &mut memory);
        (max_pods, min_workers) = (max_pods.max(pods), min_workers.min(workers));
    }
    assert_eq!((old(&world), world.pods.len(), min_workers), (0, 3, 3), "the minimum is always available");
    assert!(max_pods <= 5, "{max_pods} pods at the same time");
}

#[test]
fn old_workers_stay_when_pods_of_a_new_generation_do_not_start() {
    let (mut world, mut memory) = (World::of(&[pool("a", 10, 10)]), Memory::new(PAUSE));
    world.settle(&mut memory);
    world.pools[0].generation = 2;
    for second in 0..300 {
        world.now = Duration::from_secs(second);
        world.busy(0);
        let (actions, _) = world.decide(&mut memory);
        world.carry_out(&actions);
    }
    // The new pod never starts, and has now existed for longer than the idle limit.
    assert_eq!((world.workers.len(), world.pods.len()), (10, 11));
    assert!(world.workers.iter().all(|worker| !worker.draining), "{:?}", world.workers);
}

#[test]
fn refused_pod_creation_pauses_a_pool_with_healthy_workers() {
    let (mut world, mut memory) = (World::of(&[pool("a", 1, 10)]), Memory::new(PAUSE));
    world.settle(&mut memory);
    world.now = Duration::from_secs(3600);
    world.decide(&mut memory);
    world.busy(2);
    world.waiting = 50;
    let mut times = Vec::new();
    for second in 3600..3800 {
        world.now = Duration::from_secs(second);
        let (actions, statuses) = world.decide(&mut memory);
        if !made(&actions).is_empty() {
            times.push(second - 3600);
            memory.failed("a", reason("QuotaExceeded"), world.now, None);
        } else {
            assert!(statuses[0].notices[0].contains("QuotaExceeded"), "{statuses:?}");
        }
    }
    assert_eq!(times, [0, 5, 15, 35, 75, 155]);
    // The pool recovers when a new pod's worker keeps running.
    world.now = Duration::from_secs(4000);
    let (actions, _) = world.decide(&mut memory);
    world.carry_out(&actions);
    world.start_all();
    world.decide(&mut memory);
    world.now += Duration::from_secs(31);
    assert_eq!(world.decide(&mut memory).1[0].notices, [] as [&str; 0]);
}

#[test]
fn pod_of_a_silent_worker_is_kept_for_ten_minutes() {
    let (mut world, mut memory) = (World::of(&[pool("a", 1, 1)]), Memory::new(PAUSE));
    world.settle(&mut memory);
    world.now = Duration::from_secs(3600);
    world.decide(&mut memory);
    world.workers.clear();
    for second in [3601, 3900, 4199] {
        world.now = Duration::from_secs(second);
        assert_eq!(world.decide(&mut memory).0, [], "the pod must be kept at {second} s");
    }
    world.now = Duration::from_secs(4200);
    let (actions, _) = world.decide(&mut memory);
    assert!(
        matches!(&actions[0], Action::Delete { why, unused: true, .. } if why.contains("has not polled for 600 s")),
        "{actions:?}"
    );
}

#[test]
fn data_learned_about_a_pool_does_not_overwrite_user_settings() {
    let mut cluster = crate::world::World::new(0, 1);
    let learn = |apps: &[&str], generation| {
        let apps = apps.iter().map(|name| wire::AppOffer { name: name.to_string(), build: "b".into() }).collect();
        wire::command::Action::LearnPool(wire::PoolRecord { name: "a".into(), apps, generation, ..Default::default() })
    };
    let set = |min| wire::command::Action::SetPool(wire::SetPool { name: "a".into(), min, ..Default::default() });
    let none = cluster.commit("ann", set(Some(1)));
    assert!(
        matches!(&none, wire::reply::Outcome::Refused(no) if no.message.contains("pool a does not exist")),
        "{none:?}"
    );
    cluster.commit("", learn(&["x"], 1));
    cluster.commit("ann", set(Some(3)));
    cluster.commit("", learn(&["x", "y"], 2));
    let known = cluster.state().pool("a").unwrap();
    assert_eq!((known.min, known.apps.len(), known.generation), (Some(3), 2, 2));
}

#[test]
fn failed_deletion_of_a_pod_is_retried_with_growing_delays() {
    let (mut world, mut memory) = (World::of(&[pool("a", 1, 1)]), Memory::new(PAUSE));
    world.settle(&mut memory);
    world.pods[0].phase = Phase::Ended;
    let mut times = Vec::new();
    for second in 0..100 {
        world.now = Duration::from_secs(second);
        let (actions, _) = world.decide(&mut memory);
        for action in actions {
            if let Action::Delete { failed, .. } = action {
                times.push((second, failed));
            }
        }
    }
    assert_eq!(times, [(0, true), (5, false), (15, false), (35, false), (75, false)], "the failure is reported once");
}

#[test]
fn pods_without_a_pool_are_deleted_after_their_workers_drained() {
    let (mut world, mut memory) = (World::of(&[pool("a", 1, 3)]), Memory::new(PAUSE));
    world.settle(&mut memory);
    world.pools.clear();
    let (actions, _) = world.decide(&mut memory);
    assert!(matches!(&actions[..], [Action::Retire { .. }]), "{actions:?}");
    world.workers.clear();
    world.pods[0].seat = None;
    let (actions, _) = world.decide(&mut memory);
    assert!(matches!(&actions[..], [Action::Delete { failed: false, .. }]), "{actions:?}");
}

/// Both leaders decide based on the same pods, and both carry out their actions.
#[test]
fn split_brain_creates_no_extra_pods() {
    let mut world = World::of(&[pool("a", 1, 10)]);
    world.waiting = 9;
    let (mut one, mut other) = (Memory::new(PAUSE), Memory::new(PAUSE));
    for _ in 0..20 {
        let (of_one, of_other) = (world.decide(&mut one).0, world.decide(&mut other).0);
        world.carry_out(&of_one);
        world.carry_out(&of_other);
        let seats: BTreeSet<&Seat> = world.pods.iter().filter_map(|pod| pod.seat.as_ref()).collect();
        assert_eq!(seats.len(), world.pods.len(), "each pod has an index of its own");
        assert!(world.pods.len() <= 5, "{:?}", world.pods);
        world.start_all();
    }
    assert_eq!(world.pods.len(), 5);
}

#[test]
fn pending_pods_are_deleted_when_no_tasks_wait() {
    let (mut world, mut memory) = (World::of(&[pool("a", 0, 10)]), Memory::new(PAUSE));
    world.waiting = 8;
    let (actions, _) = world.decide(&mut memory);
    world.carry_out(&actions);
    assert_eq!(world.pods.len(), 4);
    world.waiting = 0;
    assert_eq!(world.decide(&mut memory).0, [], "pods are kept until the idle limit");
    world.now = IDLE;
    let (actions, _) = world.decide(&mut memory);
    assert_eq!(actions.len(), 4);
    world.carry_out(&actions);
    assert!(world.pods.is_empty());
}

#[test]
fn the_successor_of_a_busy_old_worker_is_not_drained_and_created_again() {
    let (mut world, mut memory) = (World::of(&[pool("a", 1, 3)]), Memory::new(PAUSE));
    world.settle(&mut memory);
    world.pools[0].generation = 2;
    for _ in 0..10 {
        world.busy(0);
        (world.workers[0].busy, world.workers[0].idle) = (2, None);
        world.settle(&mut memory);
        world.drained.extend(world.workers.extract_if(.., |worker| worker.draining).map(|worker| worker.uid));
    }
    assert_eq!(world.made, 2);
}

#[test]
fn the_preferred_pool_grows_first_and_a_reserved_one_only_on_request() {
    let gpu = Pool { capabilities: vec!["gpu".into(), RESERVED.into()], priority: 9, ..pool("gpu", 0, 3) };
    let mut world = World::of(&[gpu, pool("a", 0, 4), Pool { priority: 1, ..pool("spot", 0, 2) }]);
    let wanted = |world: &World| Vec::from_iter(world.decide(&mut Memory::new(PAUSE)).1.iter().map(|pool| pool.wanted));
    world.waiting = 6;
    assert_eq!(wanted(&world), [1, 0, 2]);
    world.requires = vec!["gpu".into()];
    assert_eq!(wanted(&world), [0, 3, 0]);
}

#[test]
fn the_next_pool_grows_when_pods_of_the_preferred_one_have_failed_for_two_minutes() {
    let mut world = World::of(&[pool("a", 0, 4), Pool { priority: 1, ..pool("spot", 0, 2) }]);
    let mut memory = Memory::new(PAUSE);
    world.waiting = 4;
    for (seconds, wanted) in [(0, [0, 2]), (119, [0, 2]), (120, [2, 2])] {
        world.now = Duration::from_secs(seconds);
        memory.failed("spot", reason("Forbidden"), world.now, None);
        assert_eq!(Vec::from_iter(world.decide(&mut memory).1.iter().map(|pool| pool.wanted)), wanted);
    }
}
