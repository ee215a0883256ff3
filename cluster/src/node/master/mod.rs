//! A master: a member of the replicated log. While it leads, `driver` runs the leader. Other masters answer with the
//! leader's address, and the transport forwards the request.
//!
//! The calls that [`MasterNode`] serves are in `front`. Each passes to the handler of its subject, which borrows only
//! the parts that it needs (`handlers`). Handlers read and change the replicated state through `consensus`.
//!
//! - Clients: `submit` and `admission` accept jobs; `jobs`, `history` and `stream` serve them; `cluster` reports
//!   status.
//! - Workers: `workers` serves their polls, and `pools` creates and removes them.
//! - Accounts: `logins` and `users` manage them, `passwords` checks passwords, `gate` checks tokens, `first_user`
//!   creates the first account, `leftovers` checks what a new user would own, and `audit` keeps the audit log.
//! - Operations in the store: `lifecycle` plans, publishes and archives jobs, `inputs` lists their inputs, `resume`
//!   lets a retry skip finished steps, `accidents` protects an output from an empty result, and `expiry` deletes old objects.
//! - Operators: `backup` backs up the state, `accounts_copy` keeps later revocations beside the backups, `level` raises
//!   the feature level, and `notes` provides log messages.

mod accidents;
mod accounts_copy;
mod admission;
mod audit;
mod backup;
mod cluster;
mod consensus;
mod driver;
mod error;
mod expiry;
mod first_user;
mod front;
mod gate;
mod handlers;
mod history;
mod inputs;
mod jobs;
mod leftovers;
mod level;
mod lifecycle;
mod logins;
mod notes;
mod operations;
mod passwords;
mod polls;
mod pools;
mod resume;
mod split_phases;
mod stream;
mod submit;
mod users;
mod workers;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use gristmill_engine::knob;
use gristmill_raft::node::Disks;
use gristmill_raft::runtime::{AsyncRuntime, Select2};
use gristmill_raft::{Identity, Node};

pub use error::{ApiError, Code};
pub use first_user::PasswordFile;
pub use history::LogReader;
pub(super) use users::signing_key;

use super::env::Env;
use super::pods::Pods;
use super::replica::{ChangeQueue, Replica};
use super::semaphore::BoundedSemaphore;
use super::signal::Signal;
use crate::auth::Secret;
use crate::auth::password::Cost;
use crate::control::master::Config;
use audit::AuditQueue;
use consensus::Consensus;
use driver::Driver;
use gate::Gate;
#[cfg(feature = "bench")]
pub(crate) use gate::tokens::Tokens;
use leftovers::Submitters;
use operations::Operations;
use passwords::Passwords;
use pools::PublishedPools;

/// The environment of a master: a node's environment, plus the environment of the replicated log.
pub trait MasterEnv: Env {
    /// The environment of the replicated log.
    type Log: gristmill_raft::Env<Rt = Self::Rt>;
}

/// Options of a master.
#[derive(Clone, Debug)]
pub struct Options {
    pub log: gristmill_raft::Options,
    pub leader: Config,
    pub accounts: Accounts,
    /// Creates and removes workers; `None` if they are started by other means.
    pub pods: Option<Arc<dyn Pods>>,
}

#[derive(Clone, Debug, Default)]
pub struct Accounts {
    /// Cost of hashing a password. A higher cost slows down brute-force guessing.
    pub cost: Cost,
    /// Whether to create the first user if the cluster has no administrator.
    pub first: bool,
    /// First user's password; taken from `password_file` if unset.
    pub password: Option<Secret>,
    /// Where a generated password of the first user is kept.
    pub password_file: Option<Arc<dyn PasswordFile>>,
    /// New password of the first user, set once when this master first leads.
    pub reset: Option<Secret>,
}

type Log<E> = Node<<E as MasterEnv>::Log, Replica<<E as Env>::Rt>>;

/// Maximum time that a request waits for an election.
const ELECTION_WAIT: Duration = Duration::from_secs(3);
/// Timeout of the transfer of leadership when a master stops.
const TRANSFER_WITHIN: Duration = Duration::from_secs(2);

/// A master. Clones are handles to the same master.
pub struct MasterNode<E: MasterEnv> {
    inner: Arc<Inner<E>>,
}

impl<E: MasterEnv> Clone for MasterNode<E> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

/// The parts of a master. Each handler borrows those that it needs; see `handlers`.
struct Inner<E: MasterEnv> {
    env: E,
    log: Log<E>,
    options: Options,
    driver: Arc<Driver<E>>,
    consensus: Consensus<E>,
    stop: Signal<E::Rt>,
    operations: Arc<Operations<E>>,
    gate: Gate<E>,
    passwords: Passwords<E>,
    audit_queue: AuditQueue,
    submitters: Mutex<Submitters>,
    /// Limits concurrent backups.
    backup_permits: Arc<BoundedSemaphore>,
    published_pools: Mutex<PublishedPools>,
}

impl<E: MasterEnv> MasterNode<E> {
    /// The cluster's id, which is the prefix of all job ids; `None` until the first leader has created it.
    pub fn cluster(&self) -> Option<u64> {
        match self.inner.consensus.state().cluster() {
            0 => None,
            id => Some(id),
        }
    }

    /// Opens the node's folder and joins the replicated log. The node cannot lead until [`MasterNode::run`] is called.
    ///
    /// # Errors
    /// Same as [`Node::start`].
    pub async fn start(
        env: E,
        options: Options,
        disks: Disks<<E::Log as gristmill_raft::Env>::Kv, <E::Log as gristmill_raft::Env>::Files>,
        net: impl FnOnce(Identity) -> <E::Log as gristmill_raft::Env>::Net,
    ) -> Result<Self, gristmill_raft::Error> {
        let changes: Arc<ChangeQueue<E::Rt>> = Arc::default();
        let log = Node::start(disks, net, Replica::new(changes.clone(), env.level()), &options.log).await?;
        let operations = Arc::new(Operations { env: env.clone(), log: log.clone(), retention_ms: u64::MAX.into() });
        let driver = Driver::new(env.clone(), log.clone(), changes.clone(), operations.clone(), options.leader.clone());
        let driver = Arc::new(driver);

        // One backup at a time, because each needs room on the node's disk.
        let max_backups = 1;
        let max_waiting_backups = 0;

        let inner = Inner {
            consensus: Consensus::new(env.clone(), log.clone(), driver.clone()),
            stop: Signal::default(),
            gate: Gate::new(env.clone(), log.clone(), changes),
            passwords: Passwords::new(env.clone(), options.accounts.cost),
            audit_queue: AuditQueue::default(),
            submitters: Mutex::default(),
            backup_permits: BoundedSemaphore::new(max_backups, max_waiting_backups),
            published_pools: Mutex::default(),
            env,
            log,
            driver,
            operations,
            options,
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// The node of the replicated log.
    pub fn log(&self) -> &Log<E> {
        &self.inner.log
    }

    /// Leads whenever this node is elected, until the node ends. Returns the reason why it ended.
    pub async fn run(&self) -> String {
        let inner = self.inner.clone();
        drop(E::Rt::spawn(async move { inner.first_user().maintain().await }));

        let inner = self.inner.clone();
        drop(E::Rt::spawn(async move { inner.consensus.accounts_copy().maintain(&inner.stop).await }));

        if let Some(pods) = self.inner.options.pods.clone() {
            let inner = self.inner.clone();
            drop(E::Rt::spawn(async move { inner.pools().maintain(&*pods).await }));
        }

        let feature_level = self.inner.feature_level();
        match E::Rt::select2(self.inner.driver.run(&self.inner.stop), feature_level.maintain()).await {
            Select2::First(why) => why,
            Select2::Second(old_master) => old_master.to_string(),
        }
    }

    /// Transfers leadership if this node has it, and stops.
    pub async fn stop(&self) {
        let inner = &self.inner;
        if let Some(heir) = inner.log.best_successor() {
            // If the transfer fails, an election follows.
            let _ = inner.log.transfer_leadership(heir.id, knob!(TRANSFER_WITHIN, 1, 100)).await;
        }
        inner.stop.raise();
        inner.log.stop().await;
    }
}
