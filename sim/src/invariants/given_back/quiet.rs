//! Invariant 15, continued: A cluster without work becomes quiet. It commits no commands and changes no objects, and
//! its workers block in long polls instead of polling rapidly. This catches a node that endlessly repeats finished
//! work.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::observation::Observation;
use crate::runtime::now;

/// How long the cluster must be quiet.
const QUIET: Duration = Duration::from_secs(1);
/// Two polls of a worker that are closer together than this are treated as activity.
const POLL_GAP: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(in crate::invariants) struct Watch {
    /// Time of each worker's latest poll, by its incarnation.
    polls: BTreeMap<u64, Duration>,
    /// The latest activity, and its time.
    latest: Option<(&'static str, Duration)>,
}

impl Watch {
    pub(in crate::invariants) fn observe(&mut self, observation: &Observation) {
        match observation {
            Observation::Committed => self.latest = Some(("commits commands", now())),
            Observation::Poll(poll) => {
                let previous = self.polls.insert(poll.incarnation, now());
                if previous.is_some_and(|previous| now() < previous + POLL_GAP) {
                    self.latest = Some(("polls without a pause", now()));
                }
            }
            _ => {}
        }
    }

    pub(in crate::invariants) fn changed(&mut self) {
        self.latest = Some(("changes the store", now()));
    }

    /// Describes the cluster's latest activity, unless that is older than [`QUIET`].
    pub(in crate::invariants) fn activity(&self) -> Option<&'static str> {
        self.latest.filter(|(_, at)| now() < *at + QUIET).map(|(what, _)| what)
    }
}
