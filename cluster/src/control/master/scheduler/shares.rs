//! Fair shares: users share the slots evenly, and the jobs of a user are ordered by priority, then by age.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Users ordered by their number of running attempts, and the runnable jobs of each.
#[derive(Debug, Default)]
pub(super) struct Shares {
    users: BTreeMap<Arc<str>, User>,
    /// Users with runnable jobs: (running attempts, user).
    order: BTreeSet<(usize, Arc<str>)>,
}

#[derive(Debug, Default)]
struct User {
    running: usize,
    /// Highest priority first: (priority, job).
    runnable: BTreeSet<(Reverse<i32>, u64)>,
}

impl User {
    fn runnable_jobs(&self) -> impl Iterator<Item = u64> {
        self.runnable.iter().map(|(_, job)| *job)
    }
}

impl Shares {
    /// Whether no job is runnable.
    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Number of users with a runnable job or a running attempt.
    pub(super) fn users(&self) -> usize {
        self.users.len()
    }

    /// Runnable jobs, in the order in which they should get slots. `quota` returns a user's maximum number of running
    /// attempts; 0 means no limit. Users at their limit are skipped.
    pub(super) fn jobs<'s>(&'s self, quota: impl Fn(&str) -> u32 + 's) -> impl Iterator<Item = u64> + 's {
        let is_below_quota = move |running: usize, user: &str| match quota(user) {
            0 => true,
            quota => running < quota as usize,
        };
        let users = self.order.iter().filter(move |(running, user)| is_below_quota(*running, user));
        users.filter_map(|(_, user)| self.users.get(user)).flat_map(User::runnable_jobs)
    }

    /// The runnable jobs of each user who has no running attempt.
    pub(super) fn starving(&self) -> impl Iterator<Item = impl Iterator<Item = u64>> {
        let users = self.order.iter().take_while(|(running, _)| *running == 0);
        users.filter_map(|(_, user)| self.users.get(user)).map(User::runnable_jobs)
    }

    /// Marks a job as runnable or not. Returns `true` if that changed its status.
    pub(super) fn set(&mut self, user: &Arc<str>, priority: i32, job: u64, runnable: bool) -> bool {
        self.change(user, |user| {
            let entry = (Reverse(priority), job);
            if runnable { user.runnable.insert(entry) } else { user.runnable.remove(&entry) }
        })
    }

    /// Number of a user's running attempts.
    pub(super) fn running(&self, user: &str) -> usize {
        self.users.get(user).map_or(0, |user| user.running)
    }

    /// Records that an attempt of this user's job began.
    pub(super) fn began(&mut self, user: &Arc<str>) {
        self.change(user, |user| user.running += 1);
    }

    /// Records that an attempt of this user's job ended.
    pub(super) fn ended(&mut self, user: &Arc<str>) {
        self.change(user, |user| user.running = user.running.saturating_sub(1));
    }

    fn change<T>(&mut self, name: &Arc<str>, change: impl FnOnce(&mut User) -> T) -> T {
        let user = self.users.entry(name.clone()).or_default();
        let ran_before = user.running;
        let was_runnable = !user.runnable.is_empty();
        let changed = change(user);
        let is_runnable = !user.runnable.is_empty();

        if user.running != ran_before || is_runnable != was_runnable {
            if was_runnable {
                self.order.remove(&(ran_before, name.clone()));
            }
            if is_runnable {
                self.order.insert((user.running, name.clone()));
            }
        }

        if user.running == 0 && !is_runnable {
            self.users.remove(name);
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_with_fewest_attempts_is_next_then_jobs_by_priority() {
        let (ann, bob): (Arc<str>, Arc<str>) = ("ann".into(), "bob".into());
        let mut shares = Shares::default();
        assert!(shares.set(&ann, 0, 1, true));
        assert!(shares.set(&ann, 5, 2, true));
        assert!(shares.set(&bob, -5, 3, true));
        assert!(!shares.set(&bob, -5, 3, true), "the job was runnable already");
        shares.began(&ann);
        assert_eq!(shares.jobs(|_| 0).collect::<Vec<_>>(), [3, 2, 1]);
        shares.began(&bob);
        shares.began(&bob);
        assert_eq!(shares.jobs(|_| 0).collect::<Vec<_>>(), [2, 1, 3]);
        let quota = |user: &str| if user == "ann" { 1 } else { 3 };
        assert_eq!(shares.jobs(quota).collect::<Vec<_>>(), [3], "ann is at her limit");
        shares.set(&ann, 0, 1, false);
        shares.set(&ann, 5, 2, false);
        assert_eq!(shares.jobs(|_| 0).collect::<Vec<_>>(), [3]);
        shares.set(&bob, -5, 3, false);
        assert!(shares.is_empty());
    }
}
