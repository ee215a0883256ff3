//! Estimates when the tasks of a stage will be done.
//!
//! The speed of tasks is measured only while they work, and only by this leader. So neither the wait for a slot, nor an
//! outage of the masters, nor an attempt that was lost makes a job look slow. No decision depends on an estimate.

use std::time::Duration;

/// Minimum time between two reports from which the speed of an attempt is computed. Each may be a second old.
const MIN_SPAN: Duration = Duration::from_secs(3);
/// Minimum progress between these reports, in parts per million.
const MIN_GAIN_PPM: u32 = 5_000;

/// The progress of an attempt, and when the leader learnt of it.
#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Duration,
    ppm: u32,
}

/// The speed of an attempt since its first progress. That leaves out its start, such as the loading of a model.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pace {
    first_and_latest: Option<(Sample, Sample)>,
}

/// What the pace of an attempt predicts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Forecast {
    left: Duration,
    /// The time for a whole task at this pace.
    pub(super) whole: Duration,
}

impl Pace {
    /// Records a report. Begins anew if the progress has fallen, as it does when a task repeats its work.
    pub(super) fn record(&mut self, at: Duration, ppm: u32) {
        let sample = Sample { at, ppm };
        self.first_and_latest = match self.first_and_latest {
            Some((first, latest)) if ppm > latest.ppm => Some((first, sample)),
            Some((first, latest)) if ppm == latest.ppm => Some((first, latest)),
            _ if ppm == 0 => None,
            _ => Some((sample, sample)),
        };
    }

    /// The attempt's work is done at the progress `end_ppm`. `None` if it is too early to tell.
    pub(super) fn forecast(&self, end_ppm: u32, now: Duration) -> Option<Forecast> {
        let (first, latest) = self.first_and_latest?;
        let span = latest.at.saturating_sub(first.at);
        let gain_ppm = latest.ppm - first.ppm;
        if span < MIN_SPAN || gain_ppm < MIN_GAIN_PPM {
            return None;
        }

        let time_for = |ppm: u32| span.saturating_mul(ppm) / gain_ppm;
        let at_this_pace = time_for(end_ppm.saturating_sub(latest.ppm));
        // An attempt that has been stuck for some time is likely to be stuck for as long again.
        let stuck = now.saturating_sub(latest.at);
        Some(Forecast { left: at_this_pace.max(stuck), whole: time_for(end_ppm) })
    }
}

/// The durations of some tasks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Durations {
    tasks: u32,
    total: Duration,
}

impl Durations {
    pub(super) fn add(&mut self, took: Duration) {
        self.tasks = self.tasks.saturating_add(1);
        self.total = self.total.saturating_add(took);
    }

    fn mean(self) -> Option<Duration> {
        self.total.checked_div(self.tasks)
    }
}

/// A task that occupies a slot.
#[derive(Clone, Copy, Debug)]
pub(super) struct RunningTask {
    pub(super) forecast: Option<Forecast>,
    /// For how long it has worked. Zero if that is not known.
    pub(super) worked: Duration,
}

/// The time until the `running` tasks are done, and the `waiting` ones after them in the same slots. `None` if no task
/// runs, or nothing is known about their speed.
pub(super) fn of_stage(finished: Durations, running: &[RunningTask], waiting: u32) -> Option<Duration> {
    let mut known = finished;
    for forecast in running.iter().filter_map(|task| task.forecast) {
        known.add(forecast.whole);
    }
    let usual = known.mean()?;

    // A task that is overdue is likely to need as long again as it is overdue.
    let left_of = |task: &RunningTask| task.forecast.map_or(usual.abs_diff(task.worked), |forecast| forecast.left);
    let first_free = running.iter().map(left_of).min()?;
    let last_free = running.iter().map(left_of).max()?;

    let slots = u32::try_from(running.len()).ok()?;
    let work = running.iter().map(left_of).fold(usual.saturating_mul(waiting), Duration::saturating_add);
    let evenly_shared = work / slots;
    let in_waves = first_free.saturating_add(usual.saturating_mul(waiting.div_ceil(slots)));
    Some(last_free.max(evenly_shared).max(in_waves))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PPM_PER_PERCENT: u32 = 10_000;

    fn seconds(n: u64) -> Duration {
        Duration::from_secs(n)
    }

    /// A task that has reported these pairs of a second and a percentage, as the leader sees it at the last of them.
    fn reporting(reports: &[(u64, u32)]) -> RunningTask {
        let mut pace = Pace::default();
        for &(second, percent) in reports {
            pace.record(seconds(second), percent * PPM_PER_PERCENT);
        }
        let (now, _) = reports[reports.len() - 1];
        RunningTask { forecast: pace.forecast(100 * PPM_PER_PERCENT, seconds(now)), worked: Duration::ZERO }
    }

    fn silent(worked: u64) -> RunningTask {
        RunningTask { forecast: None, worked: seconds(worked) }
    }

    fn seconds_left(finished: &[u64], running: &[RunningTask], waiting: u32) -> Option<u64> {
        let mut durations = Durations::default();
        for took in finished {
            durations.add(seconds(*took));
        }
        of_stage(durations, running, waiting).map(|left| left.as_secs())
    }

    #[test]
    fn only_the_time_since_the_first_progress_sets_the_speed() {
        for (case, reports, expected) in [
            ("steady", &[(1, 4), (6, 24)][..], Some(19)),
            ("a slow start", &[(1, 0), (40, 0), (41, 4), (46, 24)], Some(19)),
            ("adopted by a new leader", &[(0, 60), (5, 80)], Some(5)),
            ("repeating its work", &[(1, 50), (20, 90), (21, 4), (26, 24)], Some(19)),
            ("coarse steps", &[(10, 10), (20, 20), (29, 20)], Some(80)),
            ("stuck near its end", &[(1, 10), (9, 90), (69, 90)], Some(60)),
            ("too early", &[(1, 4), (2, 8)], None),
            ("no progress", &[(1, 0), (90, 0)], None),
        ] {
            assert_eq!(seconds_left(&[], &[reporting(reports)], 0), expected, "{case}");
        }
    }

    #[test]
    fn waiting_tasks_follow_in_the_slots_that_the_stage_has_now() {
        let half_done = reporting(&[(1, 10), (5, 50)]);
        for (case, finished, running, waiting, expected) in [
            ("one slot", &[][..], &[half_done][..], 2, Some(25)),
            ("a last wave of one task", &[], &[half_done; 4], 5, Some(25)),
            ("tasks without reports", &[2, 2], &[silent(1), silent(1)], 20, Some(21)),
            ("an overdue task", &[2, 2], &[silent(30), silent(1)], 0, Some(28)),
            ("no slot", &[2, 2], &[], 20, None),
        ] {
            assert_eq!(seconds_left(finished, running, waiting), expected, "{case}");
        }
    }
}
