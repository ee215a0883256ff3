//! Paces calls to a rate.
//!
//! Calls are spread evenly, because a service may enforce its limit over any shorter window too, and because a task
//! that takes over a share of the rate then needs to know nothing about earlier calls.

use std::collections::VecDeque;
use std::time::Duration;

use crate::settings::{Rate, duration};

/// A period counts as this much longer, because calls do not all take equally long to arrive.
const MARGIN: f64 = 0.03;
/// How far calls may catch up after a delay, as a share of the period. It is below [`MARGIN`], so the next holder of
/// the rate need not know about it.
const CATCH_UP: f64 = 0.02;
const MAX_CATCH_UP: Duration = Duration::from_millis(100);
/// The calls of a period are remembered in at most about this many groups.
const GROUPS: u32 = 1000;

/// Each call first waits for the time that its cost takes at the rate. Costs may differ widely, so it also waits until
/// it fits into the period that ends with it.
pub(crate) struct Pacer {
    limit: f64,
    period: Duration,
    catch_up: Duration,
    /// The time up to which earlier calls have used the rate.
    used_until: Option<Duration>,
    /// The calls that are on their way to an interpreter, and their cost. They stay in the period until they start.
    unstarted: u32,
    unstarted_cost: f64,
    /// The calls of the last period, in groups: when a group leaves the period, and its cost.
    recent: VecDeque<(Duration, f64)>,
    recent_cost: f64,
}

impl Pacer {
    /// Paces a `fraction` of the rate. The first call's wait begins at the time `since`, or else it starts at once.
    pub(crate) fn new(rate: Rate, fraction: f64, since: Option<Duration>) -> Self {
        Self {
            limit: rate.amount * fraction,
            period: duration(rate.seconds * (1.0 + MARGIN)),
            catch_up: duration(rate.seconds * CATCH_UP).min(MAX_CATCH_UP),
            used_until: since,
            unstarted: 0,
            unstarted_cost: 0.0,
            recent: VecDeque::new(),
            recent_cost: 0.0,
        }
    }

    fn evenly_at(&self, cost: f64) -> Duration {
        let wait = duration(cost / self.limit * self.period.as_secs_f64());
        self.used_until.map_or(Duration::ZERO, |until| until.saturating_add(wait))
    }

    /// When a call may be sent. `Duration::MAX` if that depends on calls that have not started yet.
    pub(crate) fn ready_at(&self, cost: f64) -> Duration {
        let mut ready = self.evenly_at(cost);
        let mut excess = self.recent_cost + self.unstarted_cost + cost - self.limit;
        for (expiry, group_cost) in &self.recent {
            if excess <= 0.0 {
                break;
            }
            ready = ready.max(*expiry);
            excess -= group_cost;
        }

        if excess > 0.0 && self.unstarted > 0 { Duration::MAX } else { ready }
    }

    /// Records a call that is sent. `now` is not before [`Pacer::ready_at`].
    pub(crate) fn send(&mut self, cost: f64, now: Duration) {
        self.used_until = Some(self.evenly_at(cost).max(now.saturating_sub(self.catch_up)));
        self.unstarted += 1;
        self.unstarted_cost += cost;
    }

    /// Records that a sent call has started by now.
    pub(crate) fn start(&mut self, cost: f64, now: Duration) {
        self.unstarted -= 1;
        // Leave no rounding error behind.
        self.unstarted_cost = if self.unstarted == 0 { 0.0 } else { self.unstarted_cost - cost };

        while let Some((_, expired_cost)) = self.recent.pop_front_if(|(expiry, _)| *expiry <= now) {
            self.recent_cost -= expired_cost;
        }
        self.recent_cost = if self.recent.is_empty() { cost } else { self.recent_cost + cost };

        let expiry = now.saturating_add(self.period);
        match self.recent.back_mut() {
            Some((last_expiry, group_cost)) if expiry <= *last_expiry => *group_cost += cost,
            _ => self.recent.push_back((expiry.saturating_add(self.period / GROUPS), cost)),
        }
    }
}
