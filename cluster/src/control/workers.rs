//! The workers in the replicated state: live workers, drained workers whose pods can be deleted, and records of pools.
//! Only the commands in `apply` change them. The leader's own view of the workers is in `master/fleet`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gristmill_proto::internal::v1 as wire;
use imbl::OrdMap;

use super::job::Job;
use super::limits::TEAMS_LEVEL;

/// A worker with this capability runs only jobs that require some capability.
pub const RESERVED: &str = "reserved";

/// All workers of the cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Workers {
    /// Live workers, by incarnation.
    pub(super) live: OrdMap<u64, Arc<wire::WorkerRecord>>,
    /// UIDs of the pods of drained workers, by incarnation.
    pub(super) drained: OrdMap<u64, Arc<str>>,
    pub(super) pools: OrdMap<Arc<str>, Arc<wire::PoolRecord>>,
    /// Incarnations of live workers, by name. Computed from `live`.
    pub(super) names: OrdMap<Arc<str>, u64>,
}

impl Workers {
    pub(super) fn insert(&mut self, worker: wire::WorkerRecord) {
        let name = worker.info.as_ref().map(|info| info.name.as_str()).unwrap_or_default();
        self.names.insert(name.into(), worker.incarnation);
        self.live.insert(worker.incarnation, Arc::new(worker));
    }

    /// Removes a live worker, and returns its registration.
    pub(super) fn remove(&mut self, incarnation: u64) -> Option<wire::Register> {
        let worker = self.live.remove(&incarnation)?;
        let info = worker.info.clone().unwrap_or_default();
        self.names.remove(info.name.as_str());
        Some(info)
    }

    /// Name of a live worker.
    pub(super) fn name_of(&self, incarnation: u64) -> Option<Arc<str>> {
        let info = self.live.get(&incarnation)?.info.as_ref()?;
        Some(info.name.as_str().into())
    }

    /// The record of a pool: settings that override its file, and the leader's knowledge about its workers.
    pub(super) fn pool(&self, name: &str) -> Option<&wire::PoolRecord> {
        self.pools.get(name).map(Arc::as_ref)
    }

    /// Chooses the build of an app for a new job, among the live workers that have all required capabilities. Prefers a
    /// build that a pool's newest workers offer, then the build that the most workers offer, then the first by name. If
    /// no live worker qualifies, chooses a build for which a pool can start workers.
    pub(super) fn build_of(&self, level: u32, app: &str, wanted: &str, requires: &[String]) -> Option<String> {
        // Below `TEAMS_LEVEL`, ignore the `RESERVED` capability. Masters of that time did not know it, and a
        // replay of their log must choose the same build.
        let is_able = |offered: &[String]| {
            if level >= TEAMS_LEVEL { suits(offered, requires) } else { has_all(offered, requires) }
        };
        let fits = |offer: &&wire::AppOffer| {
            let is_wanted_build = wanted.is_empty() || wanted == offer.build;
            offer.name == app && is_wanted_build
        };
        let pools = self.pools.values().filter(|pool| is_able(&pool.capabilities));
        let pooled: BTreeSet<&str> =
            pools.flat_map(|pool| &pool.apps).filter(fits).map(|offer| offer.build.as_str()).collect();

        let mut live = BTreeMap::<&str, u32>::new();
        let workers = self.live.values().filter_map(|worker| worker.info.as_ref());
        let able = workers.filter(|info| is_able(&info.capabilities));
        for offer in able.flat_map(|info| info.apps.iter().filter(fits)) {
            *live.entry(&offer.build).or_default() += 1;
        }

        let rank = |(build, workers): &(&str, u32)| (pooled.contains(build), *workers, Reverse(build.to_string()));
        let best = live.into_iter().max_by_key(rank).map(|(build, _)| build);
        best.or_else(|| pooled.first().copied()).map(str::to_string)
    }

    /// Another build on which a job can restart. `None` if there is none, if the job must keep its build, or if a pool
    /// can still start workers with the job's current build.
    pub(super) fn other_build(&self, level: u32, job: &Job) -> Option<String> {
        let app = job.spec.app.as_ref()?;
        let requires = &job.spec.requires;
        let can_start_build =
            |pool: &wire::PoolRecord| !pool.apps.is_empty() && can_serve(pool, &app.name, &app.build, requires);
        if job.keeps_build || self.pools.values().any(|pool| can_start_build(pool)) {
            return None;
        }

        let any_build = "";
        self.build_of(level, &app.name, any_build, requires).filter(|build| *build != app.build)
    }
}

/// Whether `capabilities` include all capabilities in `required`.
fn has_all(capabilities: &[String], required: &[String]) -> bool {
    required.iter().all(|word| capabilities.contains(word))
}

/// Whether a worker with `capabilities` may run a job that needs `required`. Reserved workers run only jobs that
/// require some capability.
pub(super) fn suits(capabilities: &[String], required: &[String]) -> bool {
    if required.is_empty() {
        let is_reserved = capabilities.iter().any(|word| word == RESERVED);
        return !is_reserved;
    }
    has_all(capabilities, required)
}

/// Whether the workers of a pool can run a job with this app and build. A pool whose apps are not known yet is assumed
/// to offer every app.
pub(super) fn can_serve(pool: &wire::PoolRecord, app: &str, build: &str, required: &[String]) -> bool {
    let is_this_build = |offer: &wire::AppOffer| offer.name == app && offer.build == build;
    let offers = pool.apps.is_empty() || pool.apps.iter().any(is_this_build);
    offers && suits(&pool.capabilities, required)
}
