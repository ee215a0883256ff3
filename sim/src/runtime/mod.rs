//! The runtime of a simulated cluster: one thread, virtual time, and a seeded choice among ready tasks.
//!
//! Every task belongs to a `NodeId`, and so do the tasks that it spawns. A node can be killed (its tasks are
//! dropped), paused (its tasks are not polled) and given a clock that runs faster or slower than true time. Node 0 is
//! the world outside the cluster: its clock is true and it never dies.
//!
//! Everything that happens is hashed into the trace, and two runs of the same seed have the same hash, on any machine.
//! Messages and disks are simulated elsewhere.

pub(crate) mod blocking;
mod executor;
mod sleep;
pub(crate) mod stopwatch;
mod watch;

use std::any::Any;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_channel::oneshot;
use openraft_rt::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::{TokioMpsc, TokioMutex, TokioOneshot};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;

pub use executor::now;
pub(crate) use executor::{Ended, Simulation, here, in_node, record};
pub(crate) use executor::{
    boots, is_alive, kill, mix, panic_message, pause, resume, revive, set_drift, sometimes, tasks_of,
};
pub(crate) use sleep::{Elapsed, Sleep, Timeout};

/// A simulated node. 0 is the world outside the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct NodeId(pub u32);

/// The world outside the cluster.
pub(crate) const OUTSIDE: NodeId = NodeId(0);

/// A reading of one node's monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Instant(Duration);

/// Initial reading of every clock. It is not 0, so that code may subtract a duration from an early instant.
const INITIAL_CLOCK: Duration = Duration::from_secs(1 << 20);

impl Instant {
    pub(crate) fn since_start(self) -> Duration {
        self.0.saturating_sub(INITIAL_CLOCK)
    }

    pub(crate) fn at(since_start: Duration) -> Self {
        Self(INITIAL_CLOCK + since_start)
    }
}

impl openraft_rt::Instant for Instant {
    fn now() -> Self {
        Self::at(executor::with(|e| e.local_now()))
    }

    fn checked_add(&self, by: Duration) -> Option<Self> {
        self.0.checked_add(by).map(Self)
    }

    fn checked_sub(&self, by: Duration) -> Option<Self> {
        self.0.checked_sub(by).map(Self)
    }
}

impl std::ops::Add<Duration> for Instant {
    type Output = Self;
    fn add(self, by: Duration) -> Self {
        Self(self.0.saturating_add(by))
    }
}

impl std::ops::Sub<Duration> for Instant {
    type Output = Self;
    fn sub(self, by: Duration) -> Self {
        Self(self.0.saturating_sub(by))
    }
}

impl std::ops::Sub for Instant {
    type Output = Duration;
    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl std::ops::AddAssign<Duration> for Instant {
    fn add_assign(&mut self, by: Duration) {
        *self = *self + by;
    }
}

impl std::ops::SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, by: Duration) {
        *self = *self - by;
    }
}

/// The simulated runtime, for openraft and for the nodes.
#[derive(Debug)]
pub(crate) struct SimRuntime(());

/// Why a task has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error("the task panicked")]
    Panicked(Box<dyn Any + Send>),
    /// Its node was killed.
    #[error("the task was dropped because its node was killed")]
    Gone,
}

/// Waits for a task's result.
pub(crate) struct JoinHandle<T>(oneshot::Receiver<std::thread::Result<T>>);

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Poll::Ready(match ready!(Pin::new(&mut self.0).poll(cx)) {
            Ok(Ok(done)) => Ok(done),
            Ok(Err(panic)) => Err(JoinError::Panicked(panic)),
            Err(oneshot::Canceled) => Err(JoinError::Gone),
        })
    }
}

/// Runs `future` as a task of `node`. If the node is dead, the future is dropped.
#[track_caller]
pub(crate) fn spawn_on<T>(node: NodeId, future: T) -> JoinHandle<T::Output>
where
    T: Future + Send + 'static,
    T::Output: Send + 'static,
{
    let (send, receive) = oneshot::channel();
    // Box the future first, so that the code below is compiled once per result type and not once per future.
    executor::spawn(node, Box::pin(executor::caught(Box::pin(future), send)));
    JoinHandle(receive)
}

impl AsyncRuntime for SimRuntime {
    type JoinError = JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = Instant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = SmallRng;

    #[track_caller]
    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        spawn_on(here(), future)
    }

    fn sleep(duration: Duration) -> Sleep {
        Self::sleep_until(<Instant as openraft_rt::Instant>::now() + duration)
    }

    fn sleep_until(deadline: Instant) -> Sleep {
        Sleep::until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Timeout<F> {
        Timeout::new(future, Self::sleep(duration))
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Instant, future: F) -> Timeout<F> {
        Timeout::new(future, Self::sleep_until(deadline))
    }

    fn is_panic(join_error: &JoinError) -> bool {
        matches!(join_error, JoinError::Panicked(_))
    }

    fn thread_rng() -> SmallRng {
        SmallRng::seed_from_u64(executor::with(executor::Executor::draw))
    }

    // Tokio's channels and mutex work without Tokio's runtime and wake waiting tasks in FIFO order. Its watch channel
    // wakes them in a nondeterministic order, so it is replaced.
    type Mpsc = TokioMpsc;
    type Watch = watch::SimWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    /// For tests of the runtime itself: always uses seed 0.
    fn new(_threads: usize) -> Self {
        Self(())
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        Simulation::new(0).block_on(future)
    }

    /// Always fails. Blocking work must go through the node's environment, which the simulator replaces.
    fn spawn_blocking<F, T>(_: F) -> impl Future<Output = Result<T, io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        std::future::ready(Err(io::Error::new(io::ErrorKind::Unsupported, "a simulation has only one thread")))
    }
}

#[cfg(test)]
mod tests;
