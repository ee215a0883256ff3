//! Invariant 7: The output of a finished map can be fetched, or the map runs again in bounded time. Once all faults are
//! healed, no worker may report the same segments missing for more than 20 s.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Violation, violation};
use crate::attempts::{AttemptId, id};
use crate::marks::sometimes;
use crate::observation::Observation;

/// Ten times the lease of a worker.
const MAX_MISSING_TIME: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct Watch {
    /// When the segments of each map attempt were first reported missing after all faults were healed.
    missed: BTreeMap<(u64, u32, AttemptId), Duration>,
    healed: bool,
    reported: bool,
}

impl Watch {
    /// Called when all faults are healed.
    pub(super) fn healed(&mut self) {
        self.healed = true;
    }

    pub(super) fn observe(&mut self, observation: &Observation, now: Duration) -> Option<Violation> {
        let Observation::Poll(poll) = observation else { return None };
        for missing in &poll.missing {
            sometimes("segments are missing");
            let key = (missing.job, missing.map, id(missing.attempt?));
            if !self.healed || self.reported {
                continue;
            }

            let since = *self.missed.entry(key).or_insert(now);
            if now > since + MAX_MISSING_TIME {
                self.reported = true;
                let (job, map, attempt) = key;
                let what = format!(
                    "map {map} of job {job} has had no segments since {since:?} and did not run again: {attempt:?}"
                );
                return Some(violation(7, what));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use gristmill_proto::internal::v1 as wire;

    use super::*;
    use crate::runtime::Simulation;

    #[test]
    fn segments_may_be_missing_for_at_most_20_seconds() {
        let _simulation = Simulation::new(0);
        let (mut watch, s) = (Watch::default(), Duration::from_secs);
        let poll = |counter| {
            let attempt = Some(wire::Attempt { term: 1, counter });
            let missing = vec![wire::Missing { job: 1, map: 2, attempt, ..Default::default() }];
            Observation::Poll(wire::Poll { missing, ..Default::default() })
        };
        assert_eq!(watch.observe(&poll(1), s(0)), None);
        watch.healed();
        assert_eq!(watch.observe(&poll(1), s(30)), None, "reports before the end of all faults do not count");
        assert_eq!(watch.observe(&poll(2), s(45)), None, "a later attempt has a limit of its own");
        assert_eq!(watch.observe(&poll(1), s(51)).map(|found| found.invariant), Some(7));
    }
}
