//! The executor: decides which task runs next, what time it is, and which nodes are alive.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::panic::{AssertUnwindSafe, Location, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_channel::oneshot;
use openraft_rt::BoxFuture;
use rand::Rng as _;
use rand_pcg::Pcg64Mcg;

use super::{NodeId, OUTSIDE, stopwatch};
use crate::random::{Stream, below, stream};
use crate::trace::Trace;

type Work = BoxFuture<'static>;
type TaskId = u64;

thread_local! {
    static EXECUTOR: RefCell<Option<Executor>> = const { RefCell::new(None) };
    /// Number of simulations started on this thread. Each waker records it, so that a waker from an earlier simulation
    /// has no effect on the current one.
    static NUMBER: Cell<u64> = const { Cell::new(0) };
}

/// Calls `f` with the executor of this thread. `f` must not call this function again, so it must not wake a waker or
/// drop any value that a task created, because both may use the executor.
pub(crate) fn with<R>(f: impl FnOnce(&mut Executor) -> R) -> R {
    EXECUTOR.with(|executor| f(executor.borrow_mut().as_mut().expect("this thread runs a simulation")))
}

/// Unwind payload that aborts a task that has killed its own node. It is not treated as a panic, and nothing is
/// printed.
struct Killed;

pub(crate) struct Executor {
    number: u64,
    seed: u64,
    now: Duration,
    here: NodeId,
    processes: BTreeMap<NodeId, Process>,
    tasks: BTreeMap<TaskId, Task>,
    next_task: TaskId,
    /// Tasks that can run, in any order.
    ready: Vec<TaskId>,
    timers: BTreeMap<(Duration, u64), Waker>,
    next_timer: u64,
    scheduling: Pcg64Mcg,
    trace: Trace,
    panics: Vec<(NodeId, String)>,
    marks: BTreeSet<&'static str>,
    polls: u64,
}

struct Process {
    is_alive: bool,
    is_paused: bool,
    /// Tasks that became ready while the node is paused.
    held: Vec<TaskId>,
    clock: Clock,
    boots: u64,
    random: Pcg64Mcg,
}

/// A node's monotonic clock.
#[derive(Default)]
struct Clock {
    /// Time that the clock showed at the true time `since`.
    shown: Duration,
    since: Duration,
    /// Drift: how much faster than true time the clock runs, in millionths.
    drift: i32,
}

const MILLION: i128 = 1_000_000;

fn scaled(time: Duration, numerator: i128, denominator: i128) -> Duration {
    // Round up, so that timers never fire too early.
    let nanos = (time.as_nanos() as i128 * numerator + denominator - 1) / denominator;
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

impl Clock {
    fn show(&self, now: Duration) -> Duration {
        if self.drift == 0 {
            return self.shown + now.saturating_sub(self.since);
        }
        self.shown + scaled(now.saturating_sub(self.since), MILLION + i128::from(self.drift), MILLION)
    }

    /// True time at which the clock shows `shows`.
    fn when(&self, shows: Duration) -> Duration {
        let more = shows.saturating_sub(self.shown);
        if self.drift == 0 {
            return self.since + more;
        }
        self.since + scaled(more, MILLION, MILLION + i128::from(self.drift))
    }
}

struct Task {
    node: NodeId,
    /// The source location that spawned the task.
    origin: &'static Location<'static>,
    /// `None` while the task is being polled.
    work: Option<Work>,
    waker: Waker,
    is_queued: bool,
}

struct TaskWaker {
    simulation: u64,
    task: TaskId,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // The thread or the simulation may have ended.
        let _ = EXECUTOR.try_with(|executor| {
            let mut executor = executor.borrow_mut();
            if let Some(executor) = executor.as_mut().filter(|e| e.number == self.simulation) {
                executor.enqueue(self.task);
            }
        });
    }
}

impl Executor {
    fn new(number: u64, seed: u64) -> Self {
        let mut executor = Self {
            number,
            seed,
            now: Duration::ZERO,
            here: OUTSIDE,
            processes: BTreeMap::new(),
            tasks: BTreeMap::new(),
            next_task: 0,
            ready: Vec::new(),
            timers: BTreeMap::new(),
            next_timer: 0,
            scheduling: stream(seed, Stream::Scheduling, 0),
            trace: Trace::default(),
            panics: Vec::new(),
            marks: BTreeSet::new(),
            polls: 0,
        };

        executor.revive(OUTSIDE);
        executor
    }

    /// Next number of the current node's random stream.
    pub(super) fn draw(&mut self) -> u64 {
        let here = self.here;
        let drawn = self.processes.get_mut(&here).map_or(0, |process| process.random.next_u64());
        self.trace.mix(drawn);
        drawn
    }

    pub(super) fn local_now(&self) -> Duration {
        self.processes.get(&self.here).map_or(self.now, |process| process.clock.show(self.now))
    }

    /// Wakes the task when the current node's clock shows this time. Returns `None` if that time has already come.
    pub(super) fn wake_at(&mut self, shows: Duration, waker: &Waker) -> Option<(Duration, u64)> {
        if self.local_now() >= shows {
            return None;
        }
        let at = self.processes.get(&self.here).map_or(shows, |process| process.clock.when(shows));
        self.next_timer += 1;
        let key = (at.max(self.now), self.next_timer);
        self.timers.insert(key, waker.clone());
        Some(key)
    }

    fn forget(&mut self, timer: (Duration, u64)) -> Option<Waker> {
        self.timers.remove(&timer)
    }

    fn enqueue(&mut self, id: TaskId) {
        let Some(task) = self.tasks.get_mut(&id).filter(|task| !task.is_queued) else { return };
        task.is_queued = true;
        match self.processes.get_mut(&task.node).filter(|process| process.is_paused) {
            Some(paused) => paused.held.push(id),
            None => self.ready.push(id),
        }
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.processes.get(&node).is_some_and(|process| process.is_alive)
    }

    fn revive(&mut self, node: NodeId) {
        let boots = self.processes.get(&node).map_or(0, |process| process.boots + 1);
        let number = (u64::from(node.0) << 32) | boots;
        let process = Process {
            is_alive: true,
            is_paused: false,
            held: Vec::new(),
            clock: Clock { shown: self.now, since: self.now, drift: 0 },
            boots,
            random: stream(self.seed, Stream::Nodes, number),
        };

        self.trace.mix(number);
        self.processes.insert(node, process);
    }

    /// Picks a random ready task to poll. Returns `None` if none is ready.
    fn next(&mut self) -> Option<(TaskId, Option<Work>, Waker)> {
        let count = self.ready.len() as u64;
        let id = match count {
            0 => return None,
            1 => self.ready.pop()?,
            _ => {
                let index = below(&mut self.scheduling, count) as usize;
                self.ready.swap_remove(index)
            }
        };
        self.polls += 1;

        let time_bits = (self.now.as_nanos() as u64).rotate_left(20);
        self.trace.mix(id ^ time_bits);

        let Some(task) = self.tasks.get_mut(&id) else { return Some((id, None, Waker::noop().clone())) };
        task.is_queued = false;
        self.here = task.node;
        Some((id, task.work.take(), task.waker.clone()))
    }

    /// Advances time to the next timer. Returns `None` if there is none.
    fn advance(&mut self) -> Option<Waker> {
        let ((at, number), waker) = self.timers.pop_first()?;
        self.now = self.now.max(at);
        self.trace.mix(number);
        Some(waker)
    }
}

/// Removes a timer. Does nothing if its simulation has ended.
pub(super) fn forget(timer: (Duration, u64)) {
    let waker = EXECUTOR.try_with(|executor| executor.borrow_mut().as_mut().and_then(|e| e.forget(timer)));
    drop(waker);
}

/// Adds a task to `node`. If the node is dead, the work is dropped.
#[track_caller]
pub(super) fn spawn(node: NodeId, work: Work) {
    let origin = Location::caller();
    let refused = with(|e| {
        if !e.is_alive(node) {
            return Some(work);
        }

        e.next_task += 1;
        let id = e.next_task;
        let waker = Waker::from(Arc::new(TaskWaker { simulation: e.number, task: id }));
        e.tasks.insert(id, Task { node, origin, work: Some(work), waker, is_queued: false });
        e.trace.mix(id ^ (u64::from(node.0) << 48));
        e.enqueue(id);
        None
    });

    // Drop the rejected work outside of `with`, because its destructor may use the executor.
    drop(refused);
}

/// Runs `future` and sends its result, or its panic.
pub(super) async fn caught<T>(mut future: BoxFuture<'static, T>, result: oneshot::Sender<std::thread::Result<T>>) {
    let poll = |cx: &mut Context<'_>| match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(cx))) {
        Ok(poll) => poll.map(Ok),
        Err(killed) if killed.is::<Killed>() => resume_unwind(killed),
        Err(panic) => Poll::Ready(Err(panic)),
    };
    let done = std::future::poll_fn(poll).await;
    if let Err(panic) = &done {
        let what = panic_message(panic.as_ref());
        with(|e| e.panics.push((e.here, what)));
    }
    let _ = result.send(done);
}

pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(ToString::to_string);
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "a panic without a message".into())
}

/// Node of the current task.
pub(crate) fn here() -> NodeId {
    with(|e| e.here)
}

/// True time since the simulation began.
pub fn now() -> Duration {
    with(|e| e.now)
}

/// Adds a human-readable event to the trace.
pub(crate) fn record(what: impl Into<String>) {
    let what = what.into();
    with(|e| e.trace.event(e.now, e.here, what));
}

/// Records that the run reached a mark: see [`crate::marks`].
pub(crate) fn sometimes(mark: &'static str) {
    with(|e| e.marks.insert(mark));
}

/// Adds bytes to the trace's hash, which must be the same in all runs of a seed.
pub(crate) fn mix(bytes: &[u8]) {
    with(|e| e.trace.mix_bytes(bytes));
}

/// Runs `f` in the context of `node`.
pub(crate) fn in_node<R>(node: NodeId, f: impl FnOnce() -> R) -> R {
    struct RestoreNode(NodeId);
    impl Drop for RestoreNode {
        fn drop(&mut self) {
            with(|e| e.here = self.0);
        }
    }

    let previous = with(|e| std::mem::replace(&mut e.here, node));
    let _restore = RestoreNode(previous);
    f()
}

/// Starts a process on the node, with a clock that runs at true speed.
pub(crate) fn revive(node: NodeId) {
    with(|e| e.revive(node));
}

/// The source locations that spawned the node's tasks.
pub(crate) fn tasks_of(node: NodeId) -> Vec<&'static Location<'static>> {
    with(|e| e.tasks.values().filter(|task| task.node == node).map(|task| task.origin).collect())
}

/// Number of processes started on the node so far.
pub(crate) fn boots(node: NodeId) -> u64 {
    with(|e| e.processes.get(&node).map_or(0, |process| process.boots + 1))
}

/// Whether the node has a running process.
pub(crate) fn is_alive(node: NodeId) -> bool {
    with(|e| e.is_alive(node))
}

/// Kills the node's process. Does not return if it is called by a task of that node.
pub(crate) fn kill(node: NodeId) {
    let (removed, is_being_polled) = with(|e| {
        if let Some(process) = e.processes.get_mut(&node) {
            process.is_alive = false;
            process.is_paused = false;
            process.held.clear();
        }

        let ids: Vec<TaskId> = e.tasks.iter().filter(|(_, task)| task.node == node).map(|(id, _)| *id).collect();
        e.ready.retain(|id| ids.binary_search(id).is_err());
        let removed: Vec<Task> = ids.iter().filter_map(|id| e.tasks.remove(id)).collect();
        let is_being_polled = removed.iter().any(|task| task.work.is_none());
        (removed, is_being_polled)
    });

    // Destructors run in the context of the dead node, so that tasks which they spawn are dropped.
    in_node(node, || drop(removed));
    if is_being_polled && here() == node {
        resume_unwind(Box::new(Killed));
    }
}

/// Stops polling the node's tasks until [`resume`].
pub(crate) fn pause(node: NodeId) {
    with(|e| {
        let Executor { processes, tasks, ready, .. } = e;
        let Some(process) = processes.get_mut(&node).filter(|process| process.is_alive) else { return };
        process.is_paused = true;
        let is_on_node = |id: &TaskId| tasks.get(id).is_some_and(|task| task.node == node);
        process.held.extend(ready.extract_if(.., |id| is_on_node(id)));
    });
}

/// Lets the node continue after [`pause`].
pub(crate) fn resume(node: NodeId) {
    with(|e| {
        let Some(process) = e.processes.get_mut(&node) else { return };
        process.is_paused = false;
        e.ready.append(&mut process.held);
    });
}

/// Makes the node's clock run faster than true time by this many millionths.
pub(crate) fn set_drift(node: NodeId, millionths: i32) {
    with(|e| {
        let now = e.now;
        if let Some(process) = e.processes.get_mut(&node) {
            let shown = process.clock.show(now);
            process.clock = Clock { shown, since: now, drift: millionths };
        }
    });
}

/// Result of a simulation.
#[derive(Debug, Clone)]
pub(crate) struct Ended {
    /// Hash of everything that happened.
    pub hash: u64,
    /// Simulated time that passed.
    pub time: Duration,
    /// Number of times that a task was polled.
    pub polls: u64,
    /// Node and message of each panic.
    pub panics: Vec<(NodeId, String)>,
    /// Marks that were reached: see [`crate::marks`].
    pub marks: BTreeSet<&'static str>,
    /// Recorded events: time, node and text.
    pub events: Vec<(Duration, NodeId, String)>,
}

/// The simulation on this thread. A thread has at most one at a time.
pub(crate) struct Simulation(());

impl Simulation {
    /// Starts a simulation.
    ///
    /// # Panics
    /// If this thread already has one.
    pub(crate) fn new(seed: u64) -> Self {
        let number = NUMBER.get() + 1;
        NUMBER.set(number);
        EXECUTOR.with(|executor| {
            let before = executor.borrow_mut().replace(Executor::new(number, seed));
            assert!(before.is_none(), "this thread already runs a simulation");
        });
        Self(())
    }

    /// Runs the simulation until `main` is done. `main` belongs to the world outside the cluster.
    ///
    /// # Panics
    /// If `main` is not done, all tasks wait, and no timer is left.
    pub(crate) fn block_on<T>(&self, main: impl Future<Output = T>) -> T {
        struct MainWaker(AtomicBool);
        impl Wake for MainWaker {
            fn wake(self: Arc<Self>) {
                self.0.store(true, Relaxed);
            }
        }

        let woken = Arc::new(MainWaker(AtomicBool::new(true)));
        let waker = Waker::from(woken.clone());
        let mut main = pin!(main);
        loop {
            let is_main_ready = woken.0.swap(false, Relaxed);
            if is_main_ready {
                with(|e| e.here = OUTSIDE);
                if let Poll::Ready(done) = main.as_mut().poll(&mut Context::from_waker(&waker)) {
                    return done;
                }
            }
            step();
        }
    }

    /// Result so far.
    pub(crate) fn ended(&self) -> Ended {
        with(|e| Ended {
            hash: e.trace.hash(),
            time: e.now,
            polls: e.polls,
            panics: e.panics.clone(),
            marks: e.marks.clone(),
            events: e.trace.events().to_vec(),
        })
    }
}

impl Drop for Simulation {
    fn drop(&mut self) {
        // Loop until no task is left, because the destructors of tasks may wake or spawn other tasks.
        loop {
            let tasks = with(|e| {
                for process in e.processes.values_mut() {
                    process.is_alive = false;
                }
                std::mem::take(&mut e.tasks)
            });
            if tasks.is_empty() {
                break;
            }
            drop(tasks);
        }

        let executor = EXECUTOR.with(|executor| executor.borrow_mut().take());
        drop(executor);
    }
}

/// Polls one task, or advances time to the next timer.
fn step() {
    let Some((id, work, waker)) = with(Executor::next) else {
        let waker = with(Executor::advance).expect("deadlock: all tasks wait, and no timer is left");
        waker.wake();
        return;
    };
    let Some(mut work) = work else { return };
    let poll = AssertUnwindSafe(|| work.as_mut().poll(&mut Context::from_waker(&waker)));
    let polled = stopwatch::charge(here(), || catch_unwind(poll));
    let node = with(|e| std::mem::replace(&mut e.here, OUTSIDE));
    let finished = match polled {
        Ok(Poll::Pending) => with(|e| match e.tasks.get_mut(&id) {
            Some(task) => {
                task.work = Some(work);
                None
            }
            None => Some(work),
        }),
        Ok(Poll::Ready(())) => {
            drop(with(|e| e.tasks.remove(&id)));
            Some(work)
        }
        Err(killed) if killed.is::<Killed>() => Some(work),
        // Tasks catch their own panics, so this one is a bug in the simulator.
        Err(panic) => resume_unwind(panic),
    };
    in_node(node, || drop(finished));
}
