//! Estimates the remaining time of a job, as a range.
//!
//! The estimate assumes that a stage continues at its average speed so far. While maps run, nothing is known about the
//! reducers, so they are assumed to take at most as long as the maps. The range is therefore wide until the reducers
//! have started.

use gristmill_engine::sizes::counted;
use gristmill_engine::steps::conversion_of;
use gristmill_proto::v1 as api;

use super::{Stage, Trace};

/// Minimum time that a stage must have run before there is an estimate.
const MIN_TIME_MS: u64 = 1_000;
/// Minimum progress of a stage before there is an estimate, in parts per million.
const MIN_PROGRESS_PPM: u32 = 20_000;
/// Progress at which maps have nothing more to tell about their time, in parts per million.
const MAX_PROGRESS_PPM: u32 = 990_000;
/// Factor from a stage's estimated remaining time to the lower end of the range.
const LOWER_FACTOR: f64 = 0.75;
/// Factor from a stage's estimated remaining time to the upper end of the range.
const UPPER_FACTOR: f64 = 1.5;
/// Minimum of the upper end of the range.
const MIN_UPPER_MS: u64 = 1_000;

/// Estimated remaining milliseconds of a stage, from its duration and progress so far. `None` if it is too early to tell.
fn extrapolate(elapsed_ms: u64, ppm: u32) -> Option<f64> {
    if elapsed_ms < MIN_TIME_MS || ppm < MIN_PROGRESS_PPM {
        return None;
    }

    let remaining_ppm = 1_000_000 - ppm.min(1_000_000);
    Some(elapsed_ms as f64 * f64::from(remaining_ppm) / f64::from(ppm))
}

/// The shortest and the longest likely time until the job ends, in milliseconds. `None` if there is no estimate yet.
pub fn remaining(job: &api::JobStatus, trace: &Trace, now_ms: u64) -> Option<(u64, u64)> {
    let elapsed_in = |stage: Stage| {
        let begun = trace.attempts().iter().filter(|attempt| attempt.stage == stage && attempt.given_ms > 0);
        let first_start_ms = begun.map(|attempt| attempt.given_ms).min()?;
        Some(now_ms.saturating_sub(first_start_ms))
    };

    let maps = job.maps.unwrap_or_default();
    let reduces = job.reduces.unwrap_or_default();
    let (lower, upper) = match job.state() {
        api::JobState::Mapping => {
            let elapsed = elapsed_in(Stage::Map)?;
            let estimate = extrapolate(elapsed, maps.progress_ppm)?;
            let reducing = if reduces.total > 0 { elapsed as f64 + estimate } else { 0.0 };
            (estimate * LOWER_FACTOR, estimate * UPPER_FACTOR + reducing)
        }
        api::JobState::Shuffling | api::JobState::Reducing => {
            // Weight the shuffle and the reduce phase equally.
            let elapsed = elapsed_in(Stage::Reduce)?;
            let progress_ppm = (job.shuffle_ppm + reduces.progress_ppm) / 2;
            let estimate = extrapolate(elapsed, progress_ppm)?;
            (estimate * LOWER_FACTOR, estimate * UPPER_FACTOR)
        }
        _ => return None,
    };
    Some((lower as u64, (upper as u64).max(MIN_UPPER_MS)))
}

/// The time left as text, such as "2 to 5 min". For a job with steps it is that of the current pass, which needs no
/// `trace`. `None` if there is no estimate yet.
pub fn remaining_text(job: &api::JobStatus, trace: &Trace, now_ms: u64) -> Option<String> {
    let Some(pass) = &job.pass else { return remaining(job, trace, now_ms).map(range_text) };

    // The time at which a pass began to reduce is not known here.
    let maps = job.maps.unwrap_or_default();
    if pass.started_ms == 0 || maps.progress_ppm >= MAX_PROGRESS_PPM {
        return None;
    }

    let estimate = extrapolate(now_ms.saturating_sub(pass.started_ms), maps.progress_ppm)?;
    let upper = (estimate * UPPER_FACTOR) as u64;
    let time = range_text(((estimate * LOWER_FACTOR) as u64, upper.max(MIN_UPPER_MS)));

    let open_steps = job.steps.iter().filter(|step| !step.done && conversion_of(&step.name).is_none()).count();
    let reduces = job.reduces.unwrap_or_default().total > 0;
    Some(match open_steps.saturating_sub(1) {
        0 if reduces => format!("{time}, then the shuffle"),
        0 => time,
        later => format!("{time}, then {}", counted(later as u64, "more step")),
    })
}

/// A range as text, such as "2 to 5 min".
pub fn range_text((lower_ms, upper_ms): (u64, u64)) -> String {
    let units = [("h", 3_600_000.0), ("min", 60_000.0), ("s", 1_000.0)];
    let largest_unit = units.into_iter().find(|(_, unit_ms)| upper_ms as f64 >= 2.0 * unit_ms);
    let (unit, unit_ms) = largest_unit.unwrap_or(("s", 1_000.0));
    let lower = (lower_ms as f64 / unit_ms).floor() as u64;
    let upper = (upper_ms as f64 / unit_ms).ceil() as u64;
    match lower {
        0 => format!("less than {upper} {unit}"),
        lower if lower == upper => format!("about {upper} {unit}"),
        lower => format!("{lower} to {upper} {unit}"),
    }
}

#[cfg(test)]
mod tests {
    use gristmill_proto::v1::job_event::Kind;

    use super::super::tests::ran;
    use super::*;

    fn job(state: api::JobState, maps_ppm: u32, shuffle_ppm: u32, reduces_ppm: u32) -> api::JobStatus {
        let counts = |progress_ppm| Some(api::TaskCounts { total: 10, progress_ppm, ..Default::default() });
        let (maps, reduces) = (counts(maps_ppm), counts(reduces_ppm));
        api::JobStatus { state: state.into(), maps, reduces, shuffle_ppm, ..Default::default() }
    }

    /// Checks the estimates for jobs whose maps take `map` milliseconds and whose reducers take `reduce` milliseconds.
    #[test]
    fn the_estimate_for_a_steady_job_contains_its_end() {
        for (map, reduce) in [(60_000, 40_000), (100_000, 5_000), (30_000, 30_000)] {
            let trace = Trace::of(
                &[ran(Kind::Done, "map 0", 1_000, 1_000 + map, 1), ran(Kind::Done, "reduce 0", 1_000 + map, 9, 1)]
                    .concat(),
            );
            for at in (5_000..map + reduce).step_by(5_000) {
                let status = if at < map {
                    job(api::JobState::Mapping, (at * 1_000_000 / map) as u32, 0, 0)
                } else {
                    let ppm = ((at - map) * 1_000_000 / reduce) as u32;
                    job(
                        api::JobState::Reducing,
                        1_000_000,
                        (2 * ppm).min(1_000_000),
                        (2 * ppm).saturating_sub(1_000_000),
                    )
                };
                let Some((least, most)) = remaining(&status, &trace, 1_000 + at) else { continue };
                let truth = map + reduce - at;
                assert!(
                    (least..=most + 1_000).contains(&truth),
                    "{map}+{reduce} at {at}: {truth} not in {least}..{most}"
                );
            }
        }
    }

    #[test]
    fn there_is_no_estimate_without_enough_progress() {
        let trace = Trace::of(&ran(Kind::Given, "map 0", 1_000, 1_000, 1));
        for (state, ppm, now_ms) in [
            (api::JobState::Queued, 0, 9_000),
            (api::JobState::Mapping, 500_000, 1_500),
            (api::JobState::Mapping, 100, 90_000),
            (api::JobState::Reducing, 500_000, 90_000),
            (api::JobState::Committing, 500_000, 90_000),
            (api::JobState::Completed, 1_000_000, 90_000),
        ] {
            assert_eq!(remaining(&job(state, ppm, 0, 0), &trace, now_ms), None, "{state:?} at {ppm}");
        }
    }

    #[test]
    fn a_job_with_steps_estimates_its_pass_and_names_what_follows() {
        let left = |maps_ppm, steps| {
            let status = api::JobStatus {
                pass: Some(api::PassStatus { started_ms: 2_000, ..Default::default() }),
                steps: vec![api::StepStatus::default(); steps],
                reduces: None,
                ..job(api::JobState::Mapping, maps_ppm, 0, 0)
            };
            remaining_text(&status, &Trace::default(), 60_000)
        };
        assert_eq!(left(360_000, 1).as_deref(), Some("1 to 3 min"));
        assert_eq!(left(360_000, 3).as_deref(), Some("1 to 3 min, then 2 more steps"));
        assert_eq!(left(990_000, 1), None);
    }

    #[test]
    fn both_ends_of_a_range_have_the_same_unit() {
        for (range, text) in [
            ((120_000, 290_000), "2 to 5 min"),
            ((100, 900), "less than 1 s"),
            ((4_000, 4_000), "about 4 s"),
            ((30_000, 130_000), "less than 3 min"),
            ((3_600_000 * 3, 3_600_000 * 4), "3 to 4 h"),
        ] {
            assert_eq!(range_text(range), text, "{range:?}");
        }
    }
}
