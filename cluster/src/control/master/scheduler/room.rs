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
        let has_maps = !self.maps_wait.is_empty() && self.may_start_maps();
        let has_reduces = !self.reduces_wait.is_empty() && self.may_start_reducers();
        let has_backups = !self.stragglers.is_empty();
        let has_tasks = self.survey_waits || has_maps || has_reduces || has_backups;
        has_tasks && self.is_released(now) && self.room() > 0
    }

    fn is_released(&self, now: Duration) -> bool {
        let is_held = now < self.held_until;
        self.plan.is_some() && !is_held && !self.record.has_too_many_bad_records()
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
        let waiting = self.maps_wait.len() as u64;
        let other_startable = waiting.min(self.room().saturating_sub(1));

        let usable_slots = slots.max(knob!(MIN_SLOTS, 1, 2));
        let concurrent_maps = (running + 1 + other_startable).min(usable_slots);
        let starting_maps = concurrent_maps.saturating_sub(running).max(1);

        let free_units = units.saturating_sub(self.held_units);
        let share_of_free = free_units / starting_maps;
        let even_share = units.div_ceil(concurrent_maps);
        let share = share_of_free.min(even_share).max(1);
        u32::try_from(share).unwrap_or(u32::MAX)
    }

    /// Number of tasks that could start if there were more slots. This includes maps that are only waiting for units,
    /// because more slots make the shares smaller. `early` is the cluster's remaining allowance of reducers that may
    /// start before their maps are done. It is reduced by the number of such reducers that are counted for this job.
    pub(super) fn waiting_tasks(&self, now: Duration, early: &mut u64) -> u64 {
        if !self.is_released(now) {
            return 0;
        }

        let surveys = u64::from(self.survey_waits);
        let maps = self.startable_maps();
        let reduces = self.startable_reduces(early);
        self.room().min(surveys + maps + reduces)
    }

    fn startable_maps(&self) -> u64 {
        if !self.is_surveyed() {
            return 0;
        }
        let waiting = self.maps_wait.len() as u64;
        let units = u64::from(self.record.spec.concurrency);
        if units == 0 {
            return waiting;
        }
        let spare_units = units.saturating_sub(self.running_maps() as u64);
        waiting.min(spare_units)
    }

    /// Subtracts the reducers that would start early from `early_allowance`.
    fn startable_reduces(&self, early_allowance: &mut u64) -> u64 {
        let waiting = self.reduces_wait.len() as u64;
        if self.record.maps_missing() == 0 {
            return waiting;
        }
        if !self.may_start_reducers() {
            return 0;
        }
        let allowed = waiting.min(*early_allowance);
        *early_allowance -= allowed;
        allowed
    }
}
