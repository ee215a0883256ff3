//! Which tasks of a job can start, within its own limits: `max_running_tasks` and `concurrency`.
//!
//! A job's `concurrency` is a budget of units that its running maps divide among themselves. Each map holds its share
//! until it ends. A share is roughly the budget divided by the number of slots, so later maps get smaller shares as the
//! cluster grows. Workers report the shares in every poll, so a new leader learns how many units are held.

use std::time::Duration;

use gristmill_engine::knob;

use super::ActiveJob;

/// Shares are computed as if there were at least this many slots. Otherwise the first worker of a growing pool would
/// take all units, and leave none for later workers.
const MIN_SLOTS: u64 = 4;

impl ActiveJob {
    /// Whether any task could start now, on any worker.
    pub(crate) fn is_runnable(&self, now: Duration) -> bool {
        let maps = !self.maps_wait.is_empty() && self.is_surveyed() && self.has_free_units();
        let reduces = !self.reduces_wait.is_empty() && self.may_start_reducers();
        let waits = self.survey_waits || maps || reduces || !self.stragglers.is_empty();
        waits && self.is_released(now) && self.room() > 0
    }

    fn is_released(&self, now: Duration) -> bool {
        self.plan.is_some() && now >= self.held_until && !self.record.is_spoilt()
    }

    /// Number of further attempts that `max_running_tasks` allows.
    fn room(&self) -> u64 {
        match self.record.spec.max_running_tasks {
            0 => u64::MAX,
            limit => u64::from(limit).saturating_sub(self.running),
        }
    }

    /// Whether `concurrency` allows another map.
    pub(super) fn has_free_units(&self) -> bool {
        self.record.spec.concurrency == 0 || self.held_units < u64::from(self.record.spec.concurrency)
    }

    /// Number of units for a map that was just taken from its queue. `slots` is the number of slots that the job can
    /// use.
    pub(crate) fn next_share(&self, slots: u64) -> u32 {
        let units = u64::from(self.record.spec.concurrency);
        let running = self.running_maps() as u64;
        let others = (self.maps_wait.len() as u64).min(self.room().saturating_sub(1));
        let width = (running + 1 + others).min(slots.max(knob!(MIN_SLOTS, 1, 2)));
        let free_share = units.saturating_sub(self.held_units) / width.saturating_sub(running).max(1);
        let share = free_share.min(units.div_ceil(width)).max(1);
        u32::try_from(share).unwrap_or(u32::MAX)
    }

    /// Number of tasks that could start if there were more slots. This includes maps that are only waiting for units,
    /// because more slots make the shares smaller. `early` is the cluster's remaining allowance of reducers that may
    /// start before their maps are done. It is reduced by the number of such reducers that are counted for this job.
    pub(super) fn waiting_tasks(&self, now: Duration, early: &mut u64) -> u64 {
        if !self.is_released(now) {
            return 0;
        }

        let maps = match u64::from(self.record.spec.concurrency) {
            _ if !self.is_surveyed() => 0,
            0 => self.maps_wait.len() as u64,
            units => units.saturating_sub(self.running_maps() as u64).min(self.maps_wait.len() as u64),
        };
        let reduces = match self.reduces_wait.len() as u64 {
            waiting if self.record.maps_missing() == 0 => waiting,
            waiting if self.may_start_reducers() => {
                let allowed = waiting.min(*early);
                *early -= allowed;
                allowed
            }
            _ => 0,
        };
        self.room().min(u64::from(self.survey_waits) + maps + reduces)
    }
}
