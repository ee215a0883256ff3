//! Bytes per second that a job read, shuffled and wrote: the three curves of the MapReduce paper (Dean and Ghemawat, OSDI
//! 2004, figure 3).
//!
//! The rates are computed from successful attempts. The bytes of an attempt are spread evenly over its duration.

use super::{Attempt, Outcome, Stage, Trace};

/// Number of points of a curve.
const STEPS: usize = 120;

/// Throughput curves, in bytes per second. Each has one value per time step, starting at `from_ms`.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Rates {
    pub from_ms: u64,
    /// Length of a step in milliseconds. 0 if nothing is known yet.
    pub step_ms: f64,
    pub input: Vec<f64>,
    pub shuffle: Vec<f64>,
    pub output: Vec<f64>,
}

impl Rates {
    /// Computes the rates between two times, in milliseconds since 1970. `reduces` says whether the job has reducers.
    pub(crate) fn of(trace: &Trace, (from_ms, to_ms): (u64, u64), reduces: bool) -> Self {
        let span = to_ms.saturating_sub(from_ms);
        if span == 0 {
            return Self { from_ms, ..Self::default() };
        }

        let step_ms = span as f64 / STEPS as f64;
        let empty = || vec![0.0; STEPS];
        let mut rates = Self { from_ms, step_ms, input: empty(), shuffle: empty(), output: empty() };
        let done = |attempt: &&Attempt| attempt.outcome == Outcome::Done && attempt.given_ms > 0;

        for attempt in trace.attempts().iter().filter(done) {
            let begun = attempt.given_ms;
            let ended = attempt.ended_ms;
            let spread = |curve: &mut [f64], bytes, from, to| add(curve, bytes, from, to, from_ms, step_ms);
            match attempt.stage {
                Stage::Survey => {}
                Stage::Map => {
                    spread(&mut rates.input, attempt.input_bytes, begun, ended);
                    // Without reducers, the maps write the job's output.
                    if !reduces {
                        spread(&mut rates.output, attempt.output_bytes, begun, ended);
                    }
                }
                Stage::Reduce => {
                    let fetched = (begun + attempt.fetched_after_ms).min(ended);
                    spread(&mut rates.shuffle, attempt.input_bytes, begun, fetched);
                    spread(&mut rates.output, attempt.output_bytes, fetched, ended);
                }
            }
        }
        rates
    }
}

/// Adds bytes to a curve, spread evenly between two times.
fn add(curve: &mut [f64], bytes: u64, from: u64, to: u64, origin_ms: u64, step_ms: f64) {
    // Treat an attempt without a measurable duration as one millisecond long.
    let to = to.max(from + 1);
    let position = |ms: u64| {
        let steps = ms.saturating_sub(origin_ms) as f64 / step_ms;
        steps.min(curve.len() as f64)
    };
    let begin = position(from);
    let end = position(to);
    let bytes_per_second = bytes as f64 * 1000.0 / (to - from) as f64;
    let end_step = (end.ceil() as usize).min(curve.len());
    let steps = begin as usize..end_step;
    for step in steps {
        let covered = end.min(step as f64 + 1.0) - begin.max(step as f64);
        curve[step] += bytes_per_second * covered.max(0.0);
    }
}

#[cfg(test)]
mod tests {
    use gristmill_proto::v1 as api;
    use gristmill_proto::v1::job_event::Kind;

    use super::super::tests::ran;
    use super::*;

    fn bytes(curve: &[f64], rates: &Rates) -> f64 {
        (curve.iter().sum::<f64>() * rates.step_ms / 1000.0).round()
    }

    #[test]
    fn the_area_under_a_curve_is_the_total_number_of_bytes() {
        let [_, reduce] = ran(Kind::Done, "reduce 0", 5_000, 9_000, 700);
        let reduce = api::JobEvent { output_bytes: 90, fetched_after_ms: 1_000, ..reduce };
        let events =
            [&ran(Kind::Done, "map 0", 1_000, 4_000, 3_000)[..], &ran(Kind::Failed, "map 1", 1, 2, 9), &[reduce]];
        let rates = Rates::of(&Trace::of(&events.concat()), (1_000, 9_000), true);
        assert_eq!(bytes(&rates.input, &rates), 3_000.0);
        assert_eq!(bytes(&rates.shuffle, &rates), 700.0);
        assert_eq!(bytes(&rates.output, &rates), 90.0);
        assert!((rates.input[10] - 1_000.0).abs() < 1e-6, "the map read 1000 bytes a second: {:?}", rates.input);
        assert_eq!((rates.input[119], rates.shuffle[0]), (0.0, 0.0));
    }

    #[test]
    fn maps_write_the_output_of_jobs_without_reducers() {
        let [_, map] = ran(Kind::Done, "map 0", 1_000, 1_000, 50);
        let rates = Rates::of(&Trace::of(&[api::JobEvent { output_bytes: 40, ..map }]), (1_000, 3_000), false);
        assert_eq!((bytes(&rates.input, &rates), bytes(&rates.output, &rates)), (50.0, 40.0));
        assert_eq!(Rates::of(&Trace::default(), (5, 5), true).step_ms, 0.0);
    }
}
