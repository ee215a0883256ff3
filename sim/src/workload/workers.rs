//! The auditor's calls about workers and pools.

use std::time::Duration;

use gristmill_cluster::node::master::Code;
use gristmill_cluster::node::pods::Pool;
use gristmill_proto::v1 as api;
use openraft_rt::AsyncRuntime as _;

use super::User;
use super::expect::{As::Me, Checked, expect_same};
use crate::causes::Cause;
use crate::cluster::REASONS;
use crate::runtime::SimRuntime;

/// Time within which an idle worker that was removed begins to drain.
const RETIRED_WITHIN: Duration = Duration::from_millis(600);

impl User {
    pub(super) async fn manage_workers(&mut self) -> Checked {
        let workers = self.granted(&Me, api::WorkersRequest {}).await?.workers;
        let cluster = self.users.cluster.clone();
        if cluster.kubernetes.is_some() {
            self.read_notices().await?;
        }

        let index = self.roll(workers.len().max(1) as u64) as usize;
        let Some(worker) = workers.get(index) else { return Ok(()) };
        let Some(machine) = cluster.workers().find(|machine| machine.address == worker.name) else {
            return self.expect(false, "a worker is listed that never ran", worker);
        };

        let pool = cluster.kubernetes.as_ref().map(|pools| pools.pool_of(machine.node));
        // A new leader does not know the pool of a worker until it has listed the pods.
        let is_in_its_pool = worker.pool.is_empty() || pool.as_ref().is_some_and(|pool| pool.name == worker.pool);
        self.expect(is_in_its_pool, "a worker is listed in another pool", worker)?;

        match (pool, self.roll(5)) {
            (None, 0) => {
                cluster.causes.add(Cause::Drain);
                cluster.causes.allow_exit(machine.node);
                let drained = self.attempt(&Me, api::DrainRequest { worker: worker.name.clone() }).await?;
                self.expect_leaving(worker, drained).await
            }
            (None, _) => self.refused(&Me, Code::State, api::ListPoolsRequest {}).await,
            (Some(pool), 0 | 1) => {
                cluster.causes.add(Cause::Drain);
                self.remove_worker(worker, &pool.name).await
            }
            (Some(pool), _) => {
                cluster.causes.add(Cause::Drain);
                self.change_pool(pool).await
            }
        }
    }

    /// Checks that each notice about a pool names a reason: either one that Kubernetes reported, or that a worker is
    /// slow to start or silent.
    async fn read_notices(&mut self) -> Checked {
        let pools = self.granted(&Me, api::ListPoolsRequest {}).await?;
        let is_explained =
            |notice: &String| REASONS.iter().chain(&["StartTooSlow", "WorkerSilent"]).any(|word| notice.contains(word));
        self.expect(pools.iter().flat_map(|pool| &pool.notices).all(is_explained), "a notice has no reason", pools)
    }

    /// Removes a worker, and checks that the pool's minimum falls only as far as needed to keep the worker from being
    /// replaced.
    async fn remove_worker(&mut self, worker: &api::Worker, pool: &str) -> Checked {
        let pools = self.granted(&Me, api::ListPoolsRequest {}).await?;
        let min = pools.iter().find(|other| other.name == pool).map_or(0, |pool| pool.min);
        let before = self.others_in_pool(worker, pool).await?;
        let removed = self.attempt(&Me, api::RemoveWorkerRequest { worker: worker.name.clone() }).await?;
        expect_same!(self, removed.as_ref().map_or(pool, |changed| &changed.name), pool);
        self.expect_leaving(worker, removed.clone().map(drop)).await?;

        let after = self.others_in_pool(worker, pool).await?;
        let others = after.iter().filter(|other| before.contains(other)).count();
        let allowed_min = min.min(others as u32)..=min;
        let is_right = removed.iter().all(|changed| allowed_min.contains(&changed.min));
        self.expect(is_right || !self.is_undisturbed(), "a pool has the wrong minimum", (min, others, removed))
    }

    /// The incarnations of the pool's other idle workers. Busy workers are left out, because they may be about to
    /// drain.
    async fn others_in_pool(&mut self, worker: &api::Worker, pool: &str) -> Checked<Vec<u64>> {
        let workers = self.granted(&Me, api::WorkersRequest {}).await?.workers;
        let cluster = &self.users.cluster;
        let is_in_pool = |other: &api::Worker| {
            let machine = cluster.workers().find(|machine| machine.address == other.name);
            machine
                .zip(cluster.kubernetes.as_ref())
                .is_some_and(|(machine, pools)| pools.pool_of(machine.node).name == pool)
        };
        let stays = |other: &&api::Worker| {
            other.name != worker.name && other.state != "draining" && other.busy_slots == 0 && is_in_pool(other)
        };
        Ok(workers.iter().filter(stays).map(|other| other.incarnation).collect())
    }

    /// Checks that a worker that was asked to leave drains once it is idle. The request may fail only if the worker had
    /// already left.
    async fn expect_leaving(&mut self, before: &api::Worker, answer: Result<(), (Code, String)>) -> Checked {
        SimRuntime::sleep(RETIRED_WITHIN).await;
        let stays = |now: &api::Worker| {
            let ended_tasks = |worker: &api::Worker| worker.tasks_done + worker.tasks_failed;
            let has_no_tasks = now.busy_slots == 0 && before.busy_slots == 0;
            let stayed_idle = has_no_tasks && ended_tasks(now) == ended_tasks(before);
            now.incarnation == before.incarnation && now.state != "draining" && stayed_idle
        };
        let workers = self.granted(&Me, api::WorkersRequest {}).await?.workers;
        let has_left = !workers.iter().any(stays);
        self.expect(has_left || !self.is_undisturbed(), "a worker does not leave", (before, answer))
    }

    /// Overrides some of a pool's configured settings, and sometimes adds a worker.
    async fn change_pool(&mut self, configured: Pool) -> Checked {
        let min = self.roll(2) as u32;
        let max = 1 + self.roll(2) as u32;
        let min = if self.roll(2) == 0 { Some(min) } else { None };
        let max = if self.roll(2) == 0 { Some(max) } else { None };
        let idle_ms = if self.roll(2) == 0 { Some(100) } else { None };

        let name = configured.name;
        let mut expected_min = min.unwrap_or(configured.min);
        let mut expected_max = max.unwrap_or(configured.max);
        let expected_idle_ms = idle_ms.unwrap_or(configured.idle.as_millis() as u64);
        let mut is_overridden = min.is_some() || max.is_some() || idle_ms.is_some();

        let mut answer =
            self.attempt(&Me, api::SetPoolRequest { name: name.clone(), min, max, idle_ms, reset: true }).await?;
        if self.roll(2) == 0 {
            answer = self.attempt(&Me, api::AddWorkersRequest { pool: name.clone(), count: 1 }).await?;
            expected_min += 1;
            expected_max = expected_max.max(expected_min);
            is_overridden = true;
        }

        let listed = self.granted(&Me, api::ListPoolsRequest {}).await?.into_iter().find(|pool| pool.name == name);
        // Skip the checks if the leader may have changed, because a new leader knows no pools at first.
        if !self.is_undisturbed() {
            return Ok(());
        }

        let expected = (expected_min, expected_max, expected_idle_ms, is_overridden);
        let limits = |pool: api::Pool| (pool.min, pool.max, pool.idle_ms, pool.set);
        expect_same!(self, (answer.map(limits), listed.map(limits)), (Ok(expected), Some(expected)));
        self.expect_audit("Pools/Set", &name);
        let with_min = |min| api::SetPoolRequest { name: name.clone(), min: Some(min), ..Default::default() };
        if expected_max <= 2 {
            let answer = self.attempt(&Me, with_min(expected_max)).await?;
            self.expect(answer.is_ok() || !self.is_undisturbed(), "a minimum cannot equal the maximum", answer)?;
        }

        let answer = self.attempt(&Me, with_min(expected_max + 1)).await?;
        let is_rejected = matches!(answer, Err((Code::Invalid, _)));
        self.expect(is_rejected || !self.is_undisturbed(), "a minimum exceeds the maximum", answer)
    }
}
