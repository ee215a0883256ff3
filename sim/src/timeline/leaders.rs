//! What each leader must have known about attempts and workers. This lets the rules for limits and repeated tasks stay
//! on after a fault, and excuse only the attempts that it has touched.
//!
//! A leader answers a waiting poll as soon as it gives up the worker or one of its attempts. So for as long as a poll
//! waits, the leader regards the worker as registered, and the attempts that the poll names as running. Only an answer
//! that ends the worker's incarnation comes later, because the leader first confirms it with a quorum.

use std::collections::BTreeSet;
use std::time::Duration;

use gristmill_proto::internal::v1 as wire;

use super::{Attempt, Timeline, ends_incarnation};
use crate::attempts::{AttemptId, id};
use crate::causes::NODE_FAULTS;
use crate::cluster::{Cluster, settings};
use crate::runtime::{NodeId, here, now};

/// Tolerance for comparing times: all answers that result from one decision of the leader are observed within this
/// interval.
pub(crate) const SAME_INSTANT: Duration = Duration::from_millis(20);

/// A period in which one master leads without interruption.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Leadership {
    pub(super) since: Duration,
    pub(super) master: NodeId,
}

/// The period in which a leader has certainly regarded an attempt as running.
pub(super) struct Known {
    since: Duration,
    until: Duration,
}

impl Known {
    pub(super) fn since_now() -> Self {
        Self { since: now(), until: now() }
    }

    fn includes(&self, at: Duration) -> bool {
        self.since <= at && at < self.until
    }
}

impl Timeline {
    /// The newest leadership of a master.
    pub(super) fn leadership_of(&self, master: NodeId) -> Leadership {
        let newest = self.leaderships.iter().rfind(|leadership| leadership.master == master);
        newest.copied().unwrap_or(Leadership { since: Duration::ZERO, master })
    }

    /// Records that the current master has received a poll that names these attempts.
    pub(super) fn record_named(&mut self, named: &BTreeSet<AttemptId>) {
        let leadership = self.leadership_of(here());
        for id in named {
            if let Some(attempt) = self.attempts.get_mut(id) {
                attempt.known.entry(leadership).or_insert_with(Known::since_now);
            }
        }
    }

    /// Records what the current master has known until it sent this answer.
    pub(super) fn record_held(&mut self, incarnation: u64, answer: &wire::PollAnswer) {
        let leadership = self.leadership_of(here());
        let Some(worker) = self.workers.get_mut(&incarnation) else { return };
        let has_waited = answer.sequence == worker.poll.sequence && worker.polled + SAME_INSTANT < now();

        let mut running: Vec<AttemptId> = crate::attempts::accepted_in(answer).collect();
        if has_waited && !ends_incarnation(answer) {
            worker.known_until.insert(leadership, now());
            let tasks = worker.poll.running.iter().filter_map(|running| running.task);
            running.extend(tasks.filter_map(|task| task.attempt).map(id));
        }

        for id in running {
            let attempt = self.attempts.get_mut(&id).filter(|attempt| !attempt.is_void());
            if let Some(known) = attempt.and_then(|attempt| attempt.known.get_mut(&leadership)) {
                known.until = now();
            }
        }
    }

    /// Whether no other master had begun to lead when this attempt was assigned.
    pub(crate) fn is_from_newest_leader(&self, attempt: &Attempt) -> bool {
        let mut begun = self.leaderships.iter().filter(|leadership| leadership.since <= attempt.assigned);
        begun.next_back() == Some(&attempt.leadership)
    }

    /// Whether `old` was running when `new` was assigned, and the leader must have known that.
    pub(crate) fn is_running_beside(&self, old: &Attempt, new: &Attempt, cluster: &Cluster) -> bool {
        let later = new.assigned + SAME_INSTANT;
        if old.id >= new.id || old.ran_until() <= later {
            return false;
        }
        if !cluster.causes.touch(&NODE_FAULTS, old.assigned, new.assigned) {
            return true;
        }

        let Some(known) = old.known.get(&new.leadership) else { return false };
        let was_told = old.leadership == new.leadership || known.since + SAME_INSTANT < new.assigned;

        // A new leader starts no task of a running job until all workers have polled, or a lease has passed by its clock.
        let waits_until = new.leadership.since + settings::leader().lease * 8 / 10;
        let had_to_wait = old.job() == new.job() && old.assigned < new.leadership.since && new.assigned < waits_until;

        (was_told || had_to_wait) && later < known.until && self.is_from_newest_leader(new)
    }

    /// Whether the worker of `old` was still registered when `new` was assigned, and the leader must have known that.
    pub(crate) fn has_worker_beside(&self, old: &Attempt, new: &Attempt, cluster: &Cluster) -> bool {
        if !cluster.causes.touch(&NODE_FAULTS, old.assigned, new.assigned) {
            return true;
        }

        let known_until = self.workers[&old.worker].known_until.get(&new.leadership);
        known_until.is_some_and(|until| new.assigned + SAME_INSTANT < *until) && self.is_from_newest_leader(new)
    }

    /// Whether some leader has regarded an attempt as running at this time.
    pub(crate) fn is_running_at(&self, attempt: &Attempt, at: Duration, cluster: &Cluster) -> bool {
        if !cluster.causes.touch(&NODE_FAULTS, attempt.assigned, at) {
            return at < attempt.ran_until();
        }
        self.is_from_newest_leader(attempt) && attempt.known.values().any(|known| known.includes(at))
    }
}

#[cfg(test)]
mod tests {
    use openraft_rt::AsyncRuntime as _;

    use super::*;
    use crate::runtime::{SimRuntime, Simulation};

    const INCARNATION: u64 = 4;
    const SEQUENCE: u64 = 46;

    /// Whether `answer` shows that the leader has regarded the worker as registered until it answered. The same poll
    /// arrives once for each of `gaps_ms`, which is the time until the next arrival or the answer.
    fn shows_registration(gaps_ms: &[u64], answer: wire::PollAnswer) -> bool {
        let poll = wire::Poll { incarnation: INCARNATION, sequence: SEQUENCE, ..Default::default() };
        let answer = wire::PollAnswer { sequence: SEQUENCE, ..answer };

        Simulation::new(0).block_on(async {
            let mut timeline = Timeline::default();
            for gap in gaps_ms {
                timeline.polled(&poll);
                SimRuntime::sleep(Duration::from_millis(*gap)).await;
            }

            timeline.record_held(INCARNATION, &answer);
            timeline.workers[&INCARNATION].known_until.values().any(|until| *until == now())
        })
    }

    #[test]
    fn a_poll_that_has_waited_shows_that_its_worker_was_registered() {
        assert!(shows_registration(&[500], wire::PollAnswer::default()));
        assert!(!shows_registration(&[1], wire::PollAnswer::default()));
    }

    #[test]
    fn a_poll_that_tries_several_masters_waits_only_at_the_last() {
        assert!(shows_registration(&[2_500, 500], wire::PollAnswer::default()));
        assert!(!shows_registration(&[2_500, 1], wire::PollAnswer::default()));
    }

    #[test]
    fn an_answer_that_ends_the_incarnation_shows_nothing() {
        let fenced = wire::PollAnswer { fenced: "its lease expired".into(), ..Default::default() };
        let drained = wire::PollAnswer { drained: true, ..Default::default() };

        assert!(!shows_registration(&[500], fenced));
        assert!(!shows_registration(&[500], drained));
    }
}
