//! What the story of a [scenario](crate::sweep::Scenario) can use: its users, its jobs, and the numbering of its
//! operations.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures_channel::oneshot;
use openraft_rt::AsyncRuntime as _;

use super::{Submission, User, Users, administrator, user_name};
use crate::cluster::Cluster;
use crate::moments::Moments;
use crate::random::{Stream, stream};
use crate::runtime::{OUTSIDE, SimRuntime, now, record, spawn_on};
use crate::sweep::Tell;

/// Operations are numbered for this long after a story's end, in which the cluster archives its jobs.
const EPILOGUE: Duration = Duration::from_millis(100);
/// Interval at which a story checks what it waits for.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The story of one run.
#[derive(Clone)]
pub(crate) struct Story {
    pub(crate) tell: Tell,
    pub(crate) moments: Moments,
    /// Whether the store has expired files.
    pub(crate) has_old_files: bool,
}

impl Story {
    /// Tells the story once the cluster has its users and workers, and waits for the operations that were delayed.
    pub(super) async fn play(self, users: Users) {
        let stage = Stage { cluster: users.cluster.clone(), users: users.clone() };
        users.await_accounts().await;
        if stage.cluster.kubernetes.is_none() {
            stage.wait_until(|| stage.cluster.workers().all(|worker| worker.is_registered())).await;
        }

        (self.tell)(stage).await;
        SimRuntime::sleep(EPILOGUE).await;
        self.moments.end();

        SimRuntime::sleep(self.moments.delayed_until().saturating_sub(now())).await;
        users.ledger().busy -= 1;
    }
}

pub(crate) struct Stage {
    pub(super) cluster: Arc<Cluster>,
    pub(super) users: Users,
}

impl Stage {
    /// Numbers the operations from now on. Of the replicated log, only the leader's proposals and commits are numbered.
    pub(crate) fn begin(&self) {
        record("the story begins");
        let covers_log = false;
        self.cluster.moments.begin(covers_log);
    }

    /// Like [`Stage::begin`], but also numbers the messages between the masters and the operations on their disks.
    pub(super) fn begin_with_log(&self) {
        record("the story begins");
        let covers_log = true;
        self.cluster.moments.begin(covers_log);
    }

    /// Numbers no further operations.
    pub(super) fn end(&self) {
        self.cluster.moments.end();
    }

    /// A user who has not logged in yet.
    pub(super) fn visitor(&self, number: u8) -> User {
        let random = stream(self.users.seed, Stream::Workload, 1 + u64::from(number));
        User::new(&self.users, user_name(number), random)
    }

    /// A user in a new session.
    pub(crate) async fn user(&self, number: u8) -> User {
        let mut user = self.visitor(number);
        user.credentials().await;
        user
    }

    pub(super) async fn administrator(&self) -> User {
        let random = stream(self.users.seed, Stream::Auditor, 0);
        let mut administrator = User::new(&self.users, administrator::NAME.into(), random);
        administrator.credentials().await;
        administrator
    }

    /// A submission of the scenario's job with this number.
    pub(crate) fn submission(&self, job: usize, output: &str) -> Submission {
        let workload = &self.users.workload;
        Submission::new(&workload.tests[job], output.into()).reading(workload.root)
    }

    /// Prepares the action of a second user, which a race places at any operation from now on. Awaiting the result
    /// starts the action, unless a race has.
    pub(super) fn race<F>(&self, action: F) -> impl Future<Output = F::Output> + Send + use<F>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let (start, started) = oneshot::channel::<()>();
        let (end, ended) = oneshot::channel::<()>();
        let moments = self.cluster.moments.clone();
        moments.expect_rival(start, ended);

        let acting = spawn_on(OUTSIDE, async move {
            let _ = started.await;
            record("the second user acts");
            let result = action.await;
            drop(end);
            result
        });

        async move {
            moments.start_rival();
            acting.await.expect("the second user does not panic")
        }
    }

    pub(super) async fn wait_until(&self, holds: impl Fn() -> bool) {
        while !holds() {
            SimRuntime::sleep(POLL_INTERVAL).await;
        }
    }

    /// Breaks an invariant unless the story finds what it expects.
    pub(super) fn expect<T: PartialEq + Debug>(&self, invariant: u8, what: &str, found: T, expected: T) {
        if found != expected {
            let text = format!("{what}: {found:?} instead of {expected:?}");
            self.users.ledger().contradictions.push((invariant, text));
        }
    }
}
