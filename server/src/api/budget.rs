//! Limits on the resources that requests hold on a master, for each user and in total. They keep one user from starving
//! the replicated log or other users.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use gristmill_engine::sync::lock;
use tokio::sync::Notify;

/// The budgets of a master. They are sized for the 1 GiB of memory that the Helm chart gives it.
pub(crate) struct Budgets {
    /// Number of uploads in progress. Each holds a file and a thread.
    pub(crate) uploads: Arc<Budget>,
    /// Bytes that uploads in progress have on disk. They are limited only by the disk's free space.
    pub(crate) disk: Arc<Budget>,
    /// Number of downloads and log streams in progress. Each uses up to about 1 MiB of memory.
    pub(crate) streams: Arc<Budget>,
    /// Bytes of memory for large buffers. When this budget is exhausted, downloads and log streams fall back to small
    /// buffers.
    pub(crate) memory: Arc<Budget>,
}

impl Default for Budgets {
    fn default() -> Self {
        Self {
            uploads: Budget::new(Limits { per_user: 16, total: 48 }),
            disk: Budget::new(Limits { per_user: u64::MAX, total: u64::MAX }),
            streams: Budget::new(Limits { per_user: 128, total: 384 }),
            memory: Budget::new(Limits { per_user: 128 << 20, total: 320 << 20 }),
        }
    }
}

/// A resource with a limit for each user and a limit for all users together.
pub(crate) struct Budget {
    per_user: u64,
    total: u64,
    held: Mutex<BTreeMap<Arc<str>, u64>>,
    freed: Notify,
}

/// A user's share of a budget, which is released on drop.
pub(crate) struct Share {
    budget: Arc<Budget>,
    user: Arc<str>,
    amount: u64,
}

struct Limits {
    per_user: u64,
    total: u64,
}

impl Budget {
    fn new(limits: Limits) -> Arc<Self> {
        let Limits { per_user, total } = limits;
        Arc::new(Self { per_user, total, held: Mutex::default(), freed: Notify::new() })
    }

    /// Reserves `amount`, or the per-user limit if that is smaller. `None` if that much is not available.
    pub(crate) fn take(self: &Arc<Self>, user: &Arc<str>, amount: u64) -> Option<Share> {
        let mut held = lock(&self.held);
        let amount = amount.min(self.per_user);
        let held_by_user = held.get(user).copied().unwrap_or(0);
        let held_by_all = held.values().sum::<u64>();
        if amount > self.per_user - held_by_user || amount > self.total - held_by_all {
            return None;
        }

        held.insert(user.clone(), held_by_user + amount);
        Some(Share { budget: self.clone(), user: user.clone(), amount })
    }

    /// An empty share, which can grow.
    pub(crate) fn empty_share(self: &Arc<Self>, user: &Arc<str>) -> Share {
        Share { budget: self.clone(), user: user.clone(), amount: 0 }
    }

    /// Waits until one unit is available, and reserves it.
    pub(crate) async fn wait_for_one(self: &Arc<Self>, user: &Arc<str>) -> Share {
        loop {
            // Subscribe before trying, so that a release in between is not missed.
            let freed = self.freed.notified();
            if let Some(share) = self.take(user, 1) {
                return share;
            }
            freed.await;
        }
    }
}

impl Share {
    /// Grows the share without checking limits, so use it only on an unlimited budget. Returns the new total of all the
    /// user's shares.
    pub(crate) fn grow(&mut self, amount: u64) -> u64 {
        self.amount += amount;
        let mut held = lock(&self.budget.held);
        let held_by_user = held.entry(self.user.clone()).or_default();
        *held_by_user += amount;
        *held_by_user
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut held = lock(&self.budget.held);
        let remaining = held.get(&self.user).map_or(0, |held_by_user| held_by_user - self.amount);
        if remaining == 0 {
            held.remove(&self.user);
        } else {
            held.insert(self.user.clone(), remaining);
        }
        self.budget.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn one_user_leaves_room_for_others_and_shares_return() {
        let (budget, [ann, bo]) = (Budget::new(Limits { per_user: 4, total: 6 }), ["ann", "bo"].map(Arc::from));
        let all_of_ann = budget.take(&ann, 9).unwrap();
        assert!(budget.take(&ann, 1).is_none() && budget.take(&bo, 3).is_none());
        let (of_bo, mut waiting) = (budget.take(&bo, 2).unwrap(), Box::pin(budget.wait_for_one(&bo)));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop((all_of_ann, of_bo));
        assert!(waiting.now_or_never().is_some());
        assert!(lock(&budget.held).is_empty());
    }
}
