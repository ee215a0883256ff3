//! One round of managing the pools: observes pods and workers, decides, applies the decisions, and reports the outcome.
//!
//! Before pods are created or deleted, a quorum confirms that this node leads. A new leader may still take over right
//! after the confirmation. This is harmless, because both leaders create pods under the same names, and delete them by
//! UID.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream;
use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action as Command;

use super::PublishedPools;
use super::calls::{Calls, Done, Lost};
use crate::control::limits::INCIDENT_BYTES;
use crate::control::master::Input;
use crate::control::master::pool::{Demand, News, Notices, PodWorker};
use crate::control::pools::decide::{Action, Memory, PoolRecords, PoolStatus, View, decide};
use crate::control::pools::{Phase, Pod, Pool, Reason, is_program};
use crate::control::rights::Principal;
use crate::control::state::State;
use crate::control::task::truncate;
use crate::node::env::Note;
use crate::node::master::consensus::Consensus;
use crate::node::master::driver::Driver;
use crate::node::master::{Log, MasterEnv};
use crate::node::pods::{Event, Pods, Refusal};

/// Maximum number of concurrent calls that create or delete pods.
const MAX_CALLS: usize = 32;

impl PoolRecords for State {
    fn record(&self, pool: &str) -> Option<&wire::PoolRecord> {
        self.pool(pool)
    }
}

/// State that a leader keeps between rounds, for one term.
pub(super) struct RoundState {
    pub(super) term: u64,
    memory: Memory,
    /// Last reported error that affects all pools, so that it is reported only once.
    reported_trouble: String,
    /// Notices last sent to jobs; sent again only if they change.
    notices: Option<Vec<Notices>>,
    /// The last reported failure to delete a pod.
    refused: String,
    /// The reason that was last passed to the leader for each departing worker, by incarnation. Avoids passing it again
    /// in every round.
    leaving: BTreeMap<u64, Reason>,
    lost: Lost,
}

impl RoundState {
    /// `pause` is [`Config::pool_pause`](crate::control::master::Config).
    pub(super) fn new(term: u64, pause: Duration) -> Self {
        Self {
            term,
            memory: Memory::new(pause),
            reported_trouble: String::new(),
            notices: None,
            refused: String::new(),
            leaving: BTreeMap::new(),
            lost: Lost::new(),
        }
    }
}

/// The pools, pods and workers as observed at the start of a round.
struct Observation {
    state: State,
    pools: Vec<Pool>,
    pods: Vec<Pod>,
    /// Index of each pod in `pods`, by UID.
    positions: BTreeMap<String, usize>,
    /// Workers that run in pods.
    workers: Vec<PodWorker>,
    demand: Vec<Demand>,
    /// Workers that left for a reason that is not known yet, by pod UID. The value is the worker's incarnation, and
    /// whether a signal stopped the worker. See `Master::unexplained`.
    unexplained: BTreeMap<String, (u64, bool)>,
    /// Monotonic time.
    now: Duration,
}

impl Observation {
    fn pod(&self, uid: &str) -> Option<&Pod> {
        self.pods.get(*self.positions.get(uid)?)
    }

    /// Why a pod has ended, and whether its tasks may be the cause.
    fn end_of(&self, pod: &Pod, why: &Reason) -> (String, bool) {
        let was_signalled = self.unexplained.get(&pod.uid).is_some_and(|(_, was_signalled)| *was_signalled);
        if was_signalled && pod.has_only_exited() {
            let text = "stopped but not deleted, which the kubelet does when a volume is too full";
            let evicted = Reason { word: "Evicted".into(), text: text.into() };
            return (ended(&pod.name, &evicted), true);
        }

        (ended(&pod.name, why), pod.has_crashed())
    }
}

/// A round of the leader.
pub(super) struct Round<'r, E: MasterEnv> {
    pub(super) env: &'r E,
    pub(super) log: &'r Log<E>,
    pub(super) consensus: &'r Consensus<E>,
    pub(super) driver: &'r Arc<Driver<E>>,
    pub(super) published: &'r Mutex<PublishedPools>,
    pub(super) pods: &'r dyn Pods,
    pub(super) round_state: &'r mut RoundState,
}

impl<E: MasterEnv> Round<'_, E> {
    pub(super) async fn run(mut self) {
        let observed = match self.observe() {
            Ok(Some(observed)) => observed,
            Ok(None) => return,
            Err(why) => return self.publish(None, Some(why.to_string())),
        };

        self.report_late_endings(&observed);
        let actions = self.decide(&observed);
        self.record_pools(&observed).await;
        if actions.is_empty() || !self.is_confirmed().await {
            return;
        }

        let calls = self.apply(&observed, actions).await;
        self.report(&observed, calls).await;
    }

    /// Collects the current pools, pods and workers. Returns `None` if this node no longer leads.
    fn observe(&self) -> Result<Option<Observation>, Reason> {
        let pools = self.pods.pools()?;
        let pods = self.pods.pods()?;

        let guard = self.driver.leading();
        let Some(leading) = guard.as_ref() else { return Ok(None) };
        let workers = leading.master.pod_workers().collect();
        let demand = leading.master.demand();
        let unexplained = leading.master.unexplained();
        drop(guard);

        Ok(Some(Observation {
            state: self.consensus.state(),
            pools,
            positions: pods.iter().enumerate().map(|(position, pod)| (pod.uid.clone(), position)).collect(),
            pods,
            workers,
            demand,
            unexplained,
            now: self.driver.now().mono,
        }))
    }

    /// Reports to the leader why a pod ended, if its worker had already left the cluster. This happens on eviction,
    /// because the worker drains before its pod ends.
    fn report_late_endings(&self, observed: &Observation) {
        let registered: BTreeSet<_> = observed.workers.iter().map(|worker| &worker.uid).collect();
        let has_left = |pod: &&Pod| !registered.contains(&pod.uid);
        for pod in observed.pods.iter().filter(|pod| pod.phase == Phase::Ended).filter(has_left) {
            let Some(&(incarnation, _)) = observed.unexplained.get(&pod.uid) else { continue };
            let Some(why) = &pod.reason else { continue };

            let (why, has_crashed) = observed.end_of(pod, why);
            self.driver.handle_input(Input::Pools(News::Gone { incarnation, why, out_of_memory: has_crashed }));
        }
    }

    /// Decides the actions of this round, and publishes the resulting state of the pools.
    fn decide(&mut self, observed: &Observation) -> Vec<Action> {
        let drained = observed.state.drained().map(|(_, uid)| uid).filter(|uid| !uid.is_empty()).collect();
        let view = View {
            pools: &observed.pools,
            decided: &observed.state,
            pods: &observed.pods,
            workers: &observed.workers,
            demand: &observed.demand,
            drained: &drained,
            now: observed.now,
        };

        let (mut actions, statuses) = decide(view, &mut self.round_state.memory);

        // If a worker has left for an unknown reason and its pod is still terminating, do not delete the pod yet. Its
        // final status, which gives the reason, would be lost.
        let is_ending = |pod: &&Pod| pod.phase != Phase::Ended && observed.unexplained.contains_key(&pod.uid);
        let ending: BTreeSet<_> = observed.pods.iter().filter(is_ending).map(|pod| &pod.uid).collect();
        actions.retain(|action| match action {
            Action::Delete { uid, failed: false, .. } => !ending.contains(uid),
            _ => true,
        });

        self.publish(Some(statuses), self.pods.trouble().map(|why| why.to_string()));
        actions
    }

    /// Whether a quorum confirms that this node leads. A leader that was deposed must not act.
    async fn is_confirmed(&self) -> bool {
        let confirmation = self.log.read(|_| ()).await;
        confirmation.is_ok() && self.log.leadership().term == self.round_state.term
    }

    /// Passes the decisions about workers to the leader, then creates and deletes pods. Returns the outcomes of these
    /// calls.
    async fn apply(&mut self, observed: &Observation, actions: Vec<Action>) -> Vec<Done> {
        let round_state = &mut *self.round_state;
        let mut makes = Vec::new();
        let mut deletes = Vec::new();

        for action in actions {
            match action {
                Action::Retire { incarnation } => self.driver.handle_input(Input::Pools(News::Retire { incarnation })),
                Action::Leaves { incarnation, why } => {
                    let previous = round_state.leaving.insert(incarnation, why.clone());
                    if previous.as_ref() != Some(&why) {
                        let why = truncate(why.to_string(), INCIDENT_BYTES);
                        self.driver.handle_input(Input::Pools(News::Leaves { incarnation, why }));
                    }
                }
                Action::Gone { incarnation, why, pod: (_, uid) } => {
                    let Some(pod) = observed.pod(&uid) else { continue };
                    let (why, has_crashed) = observed.end_of(pod, &why);

                    // Record the worker's jobs first, because `News::Gone` makes the leader remove the worker. When the
                    // pod is deleted, its output is stored with the logs of these jobs.
                    let jobs = jobs_on(self.consensus, self.driver, incarnation);
                    round_state.lost.insert(uid, (jobs, why.clone()));
                    self.driver.handle_input(Input::Pools(News::Gone { incarnation, why, out_of_memory: has_crashed }));
                }
                Action::Make(_) => makes.push(action),
                Action::Delete { .. } => deletes.push(action),
            }
        }

        round_state.leaving.retain(|incarnation, _| observed.state.worker(*incarnation).is_some());
        round_state.lost.retain(|uid, _| observed.pod(uid).is_some());

        // The pod of an earlier leader may have had a worker that this leader has never seen.
        let is_unused = |pod: &&Pod| pod.term == round_state.term && !round_state.memory.has_seen_worker(&pod.uid);
        let unused = observed.pods.iter().filter(is_unused).map(|pod| pod.uid.as_str()).collect();

        let calls = Calls {
            env: self.env,
            log: self.log,
            consensus: self.consensus,
            driver: self.driver,
            pods: self.pods,
            term: round_state.term,
            lost: &round_state.lost,
            unused: &unused,
        };
        let pending = stream::iter(makes.into_iter().chain(deletes)).map(|action| calls.call(action));
        pending.buffer_unordered(knob!(MAX_CALLS, 1, 2)).collect().await
    }

    /// Records failed calls for the next rounds, reports failed deletions to operators, and publishes a Kubernetes
    /// event for each pool that has grown.
    async fn report(&mut self, observed: &Observation, calls: Vec<Done>) {
        for done in &calls {
            if let Done::LastOutput { pod, line } = done
                && let Some(seat) = observed.pod(pod).and_then(|pod| pod.seat.as_ref())
            {
                self.round_state.memory.add_last_output(&seat.pool, line);
            }
        }

        // Read the clock again, because the calls may have been slow.
        let now = self.driver.now().mono;
        let mut created = BTreeMap::<String, u32>::new();
        let mut refused = String::new();

        for done in calls {
            match done {
                Done::Nothing | Done::LastOutput { .. } => {}
                Done::Created { pool } => *created.entry(pool).or_default() += 1,
                Done::NotCreated { pool, refusal } => {
                    let wait = match &refusal {
                        Refusal::Later(_, wait) => *wait,
                        _ => None,
                    };
                    self.round_state.memory.failed(&pool, refusal.reason().clone(), now, wait);
                }
                Done::NotDeleted { pod, refusal } => {
                    refused = format!("cannot delete pod {pod}: {}", refusal.reason());
                }
            }
        }

        if !refused.is_empty() && refused != self.round_state.refused {
            self.env.note(Note::Trouble { what: refused.clone() });
        }

        self.round_state.refused = refused;
        for (pool, count) in created {
            let text = format!("pods created for pool {pool}: {count}");
            self.pods.publish_event(&Event { pod: None, reason: "ScaledUp".into(), text, warning: false }).await;
        }
    }

    /// Records which apps the workers of each pool offer, so that jobs can be submitted while the pool is empty.
    async fn record_pools(&self, observed: &Observation) {
        for pool in &observed.pools {
            let known = observed.state.pool(&pool.name);
            let record = wire::PoolRecord {
                apps: self.apps_of(pool, observed),
                capabilities: pool.capabilities.clone(),
                name: pool.name.clone(),
                generation: pool.generation,
                ..known.cloned().unwrap_or_default()
            };

            if known != Some(&record) {
                // If this fails, the next round tries again.
                let _ = self.consensus.propose(&Principal::system(), Command::LearnPool(record)).await;
            }
        }

        let exists = |name: &str| observed.pools.iter().any(|pool| pool.name == name);
        for gone in observed.state.pools().filter(|known| !exists(&known.name)) {
            let remove = wire::RemovePool { name: gone.name.clone() };
            let _ = self.consensus.propose(&Principal::system(), Command::RemovePool(remove)).await;
        }
    }

    /// The apps that new workers of a pool will offer.
    fn apps_of(&self, pool: &Pool, observed: &Observation) -> Vec<wire::AppOffer> {
        let is_in_pool = |worker: &&PodWorker| {
            let seat = observed.pod(&worker.uid).and_then(|pod| pod.seat.as_ref());
            seat.is_some_and(|seat| seat.pool == pool.name && seat.generation == pool.generation)
        };
        let worker = observed.workers.iter().filter(is_in_pool).max_by_key(|worker| worker.incarnation);
        let record = worker.and_then(|worker| observed.state.worker(worker.incarnation));
        if let Some(info) = record.and_then(|record| record.info.as_ref()) {
            return info.apps.clone();
        }

        // The pool has no worker of the current generation, so guess. By default, assume that new workers offer the
        // same apps as the previous ones. But if the pool's file has changed and the previous workers offered the same
        // app names as this master, use this master's current apps: workers usually run the masters' image and are
        // upgraded together with them. Also use this master's apps if nothing is known about the pool.
        let master_apps = self.env.apps().offers();
        let names = |apps: &[wire::AppOffer]| -> BTreeSet<String> {
            apps.iter().map(|app| app.name.clone()).filter(|name| !is_program(name)).collect()
        };
        let is_upgraded_with_masters =
            |known: &wire::PoolRecord| known.generation != pool.generation && names(&known.apps) == names(&master_apps);

        let known = observed.state.pool(&pool.name).filter(|known| !known.apps.is_empty());
        let mut apps = match known {
            Some(known) if !is_upgraded_with_masters(known) => known.apps.clone(),
            _ => master_apps,
        };
        apps.retain(|app| pool.may_offer(&app.name));
        apps
    }

    /// Makes the status of the pools available to clients. Logs each new error once, and passes it on for display in
    /// the status of waiting jobs.
    fn publish(&mut self, statuses: Option<Vec<PoolStatus>>, trouble: Option<String>) {
        let what = trouble.clone().unwrap_or_default();
        if self.round_state.reported_trouble != what {
            if trouble.is_some() {
                self.env.note(Note::Trouble { what: format!("pools: {what}") });
            }
            self.round_state.reported_trouble = what;
        }

        let general = trouble.iter().map(|what| Notices {
            general: true,
            lines: vec![format!("pools: {what}")],
            ..Notices::default()
        });

        // Show a pool's problems in the status of jobs only while the pool has fewer workers than it needs.
        let short_of_workers = statuses.iter().flatten().filter(|status| status.wanted > status.ready);
        let pool_notices = short_of_workers.filter(|status| !status.notices.is_empty()).map(|status| Notices {
            general: false,
            pool: status.name.clone(),
            capabilities: status.capabilities.clone(),
            lines: status.notices.clone(),
        });

        let notices: Vec<Notices> = general.chain(pool_notices).collect();
        {
            let mut published = self.published.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some(statuses) = statuses {
                published.statuses = statuses;
            }
            published.trouble = trouble;
        }

        if self.round_state.notices.as_ref() != Some(&notices) {
            self.round_state.notices = Some(notices.clone());
            self.driver.handle_input(Input::Pools(News::Notices(notices)));
        }
    }
}

fn ended(pod: &str, why: &Reason) -> String {
    truncate(format!("pod {pod} has ended: {why}"), INCIDENT_BYTES)
}

/// Jobs with running tasks or map results on a worker.
fn jobs_on<E: MasterEnv>(consensus: &Consensus<E>, driver: &Driver<E>, incarnation: u64) -> BTreeSet<u64> {
    let state = consensus.state();
    let running: BTreeSet<u64> = match driver.leading().as_ref() {
        Some(leading) => {
            let attempts = leading.master.running().filter(|(_, _, worker, _)| *worker == incarnation);
            attempts.map(|(_, task, ..)| task.job).collect()
        }
        None => return BTreeSet::new(),
    };

    let holding = state.jobs().filter(|job| job.is_open() && job.maps_on(incarnation).next().is_some());
    holding.map(|job| job.id).chain(running).collect()
}
