//! Commands that change the records of worker pools. A record holds the users' overrides of the pool's configuration
//! file, and the capabilities and apps that the leader has seen on the pool's workers.

use std::sync::Arc;

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::refused::Code;
use gristmill_proto::internal::v1::reply::Outcome;

use super::workers::are_valid_apps;
use super::{ACCEPTED, ALREADY, ApplyContext, Change};
use crate::control::limits;
use crate::control::refusal::{Decision, refused};
use crate::control::workers::Workers;

impl Workers {
    /// Stores the capabilities and apps that the leader found for a pool. Keeps the users' overrides.
    pub(super) fn learn_pool(&mut self, cx: &mut ApplyContext, learned: wire::PoolRecord) -> Decision<Outcome> {
        let known = self.pool(&learned.name).cloned().unwrap_or_default();
        self.put_pool(cx, wire::PoolRecord { min: known.min, max: known.max, idle_ms: known.idle_ms, ..learned })
    }

    /// Overrides the settings of a known pool.
    pub(super) fn set_pool(&mut self, cx: &mut ApplyContext, set: &wire::SetPool) -> Decision<Outcome> {
        let known = self.pool(&set.name).cloned();
        let missing = || refused(Code::NotFound, format!("pool {} does not exist", set.name), "");
        let known = known.ok_or_else(missing)?;
        self.put_pool(cx, wire::PoolRecord { min: set.min, max: set.max, idle_ms: set.idle_ms, ..known })
    }

    fn put_pool(&mut self, cx: &mut ApplyContext, pool: wire::PoolRecord) -> Decision<Outcome> {
        check(&pool)?;
        if self.pool(&pool.name) == Some(&pool) {
            return Ok(ALREADY);
        }

        let is_new = !self.pools.contains_key(pool.name.as_str());
        if is_new && self.pools.len() >= limits::POOLS {
            return Err(refused(
                Code::Limit,
                format!("the cluster already has {} pools", limits::POOLS),
                "remove some",
            ));
        }

        self.pools.insert(pool.name.as_str().into(), Arc::new(pool));
        cx.changes.push(Change::Pools);
        Ok(ACCEPTED)
    }

    pub(super) fn remove_pool(&mut self, cx: &mut ApplyContext, name: &str) -> Outcome {
        cx.changes.push(Change::Pools);
        let removed = self.pools.remove(name);
        if removed.is_some() { ACCEPTED } else { ALREADY }
    }
}

fn check(pool: &wire::PoolRecord) -> Decision<()> {
    let name = &pool.name;
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_valid_name = (1..=limits::POOL_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_allowed);
    let min = pool.min.unwrap_or(0);
    let max = pool.max.unwrap_or(limits::POOL_WORKERS);

    let bounds = [
        (is_valid_name, "its name must have 1 to 32 characters of a-z, 0-9 and '-'"),
        (max <= limits::POOL_WORKERS, "it can have at most 10000 workers"),
        (min <= max, "min must not be above max"),
        (pool.idle_ms.is_none_or(|idle| idle <= limits::POOL_IDLE_MS), "workers can be idle for at most 30 days"),
        (are_valid_apps(&pool.apps), "it can offer at most 256 apps"),
        (limits::are_capabilities(&pool.capabilities), "it can have at most 16 capabilities, of 1 to 64 bytes"),
    ];
    match bounds.into_iter().find(|(holds, _)| !holds) {
        Some((_, message)) => Err(refused(Code::Invalid, format!("the pool is invalid: {message}"), "")),
        None => Ok(()),
    }
}
