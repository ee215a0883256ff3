//! Words the remaining time of a job, as a range around the estimate for its current stage.
//!
//! Nothing is known about the speed of later stages and steps, so they are named, and not guessed.

use gristmill_engine::sizes::counted;
use gristmill_engine::steps::conversion_of;
use gristmill_proto::v1 as api;

/// The ends of the range, as percentages of the estimate.
const LOWER_PERCENT: u64 = 75;
const UPPER_PERCENT: u64 = 150;
/// Milliseconds by which the range is widened at both ends, because reports are late, and tasks take time to end.
const MARGIN_MS: u64 = 3_000;

/// The time left as text, such as "2 to 5 min, then the shuffle". `None` if there is no estimate.
pub fn remaining_text(job: &api::JobStatus) -> Option<String> {
    let maps = job.maps.unwrap_or_default();
    let reduces = job.reduces.unwrap_or_default();
    let estimate_ms = u64::from(maps.seconds_left.or(reduces.seconds_left)?) * 1_000;
    let lower_ms = (estimate_ms * LOWER_PERCENT / 100).saturating_sub(MARGIN_MS);
    let upper_ms = estimate_ms * UPPER_PERCENT / 100 + MARGIN_MS;
    let time = range_text((lower_ms, upper_ms));

    let open_steps = job.steps.iter().filter(|step| !step.done && conversion_of(&step.name).is_none()).count();
    let shuffle_follows = maps.seconds_left.is_some() && reduces.total > 0;
    Some(match open_steps.saturating_sub(1) {
        0 if shuffle_follows => format!("{time}, then the shuffle"),
        0 => time,
        later => format!("{time}, then {}", counted(later as u64, "more step")),
    })
}

/// A range as text, such as "2 to 5 min".
fn range_text((lower_ms, upper_ms): (u64, u64)) -> String {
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
    use super::*;

    #[test]
    fn the_range_covers_the_current_stage_and_names_what_follows() {
        let stage = |seconds_left| Some(api::TaskCounts { total: 10, seconds_left, ..Default::default() });
        for (maps, reduces, steps, expected) in [
            (stage(Some(25)), None, 1, Some("15 to 41 s")),
            (stage(Some(0)), None, 0, Some("less than 3 s")),
            (stage(Some(25)), stage(None), 0, Some("15 to 41 s, then the shuffle")),
            (stage(None), stage(Some(25)), 1, Some("15 to 41 s")),
            (stage(None), stage(Some(200)), 3, Some("2 to 6 min, then 2 more steps")),
            (stage(None), stage(None), 1, None),
        ] {
            let steps = vec![api::StepStatus::default(); steps];
            let job = api::JobStatus { maps, reduces, steps, ..Default::default() };
            assert_eq!(remaining_text(&job).as_deref(), expected);
        }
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
