//! Invariant 14: Votes and logs never go backwards over a restart. A restarted master still has every vote and entry
//! that it acknowledged, a former leader never returns to an earlier term, and no term has two leaders.

use std::collections::BTreeMap;
use std::sync::PoisonError;

use gristmill_raft::promise::{Promise, PromiseRequest};

use super::{FinishedRun, Violation, violation};
use crate::cluster::Cluster;
use crate::marks::sometimes;
use crate::observation::Observation;

#[derive(Default)]
pub(super) struct Watch {
    /// The newest term that each member led, by its id.
    led: BTreeMap<u64, u64>,
    /// Leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// The vote and the last entry that each member has acknowledged, by member id.
    promises: BTreeMap<u64, Promise>,
}

/// Reports masters that refused to start because their folder had lost data, although no disk fault was injected.
pub(super) fn check(run: &FinishedRun<'_>) -> Vec<Violation> {
    let unexplained_rejections = run.cluster.unexplained_rejections.lock().unwrap_or_else(PoisonError::into_inner);
    unexplained_rejections.iter().map(|what| violation(14, what.clone())).collect()
}

impl Watch {
    pub(super) fn observe(&mut self, observation: &Observation) -> Option<Violation> {
        match observation {
            Observation::Request(request) => self.receive(request),
            Observation::Promised(request, promise) => {
                let known = self.promises.entry(request.node).or_default();
                let is_newer_vote = match (known.vote, promise.vote) {
                    (Some(old), Some(new)) => new.may_follow(old),
                    _ => true,
                };
                if is_newer_vote {
                    known.vote = promise.vote;
                }
                known.last = known.last.max(promise.last);
            }
            Observation::Start(member, holds) => return self.check_restart(*member, holds),
            _ => {}
        }
        None
    }

    /// Releases a member from the entries that it has acknowledged when a leader of a later term contacts it, because
    /// that leader may truncate them.
    fn receive(&mut self, request: &PromiseRequest) {
        let Some(known) = self.promises.get_mut(&request.node) else { return };
        let is_later_term = known.vote.is_none_or(|vote| vote.term < request.vote.term);
        if !request.is_vote && is_later_term {
            known.last = None;
        }
    }

    fn check_restart(&mut self, member: u64, holds: &Promise) -> Option<Violation> {
        let promised = self.promises.get(&member)?;
        sometimes("a master that made promises restarts");
        let has_vote = match (promised.vote, holds.vote) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(promised_vote), Some(held_vote)) => held_vote.may_follow(promised_vote),
        };
        if !has_vote || holds.last < promised.last {
            let what = format!("member {member:016x} promised {promised:?}, but restarted with {holds:?}");
            return Some(violation(14, what));
        }
        None
    }

    pub(super) fn inspect(&mut self, cluster: &Cluster) -> Vec<Violation> {
        let mut found = Vec::new();
        for machine in cluster.masters() {
            let Some(master) = cluster.handle(machine.node) else { continue };
            let id = master.log().identity().node;
            let leadership = master.log().leadership();
            let leads = leadership.here && master.log().has_quorum();
            found.extend(self.check_term(id, leadership.term, leads));
        }
        found
    }

    /// Checks the term that a member reports. `leads` is whether the member leads this term.
    fn check_term(&mut self, member: u64, term: u64, leads: bool) -> Option<Violation> {
        let led = self.led.entry(member).or_default();
        if term < *led {
            let what = format!("member {member:016x} led term {led}, but is now in term {term}");
            return Some(violation(14, what));
        }

        if !leads {
            return None;
        }

        *led = term;
        let first = *self.leaders.entry(term).or_insert(member);
        if first != member {
            return Some(violation(14, format!("term {term} has two leaders, {first:016x} and {member:016x}")));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use gristmill_raft::promise::Ballot;

    use super::*;
    use crate::runtime::Simulation;

    #[test]
    fn promised_votes_and_entries_survive_a_restart_unless_truncated() {
        let _simulation = Simulation::new(0);
        let mut watch = Watch::default();
        let vote = |term| Some(Ballot { term, node: 1, committed: true });
        let promise = |term, last| Promise { vote: vote(term), last };
        watch.promises.insert(7, promise(1, Some((1, 4))));
        assert_eq!(watch.observe(&Observation::Start(7, promise(1, Some((1, 4))))), None);
        assert_eq!(watch.observe(&Observation::Start(7, promise(2, Some((1, 5))))), None);
        let broken = |found: Option<Violation>| found.map(|found| found.invariant);
        assert_eq!(
            broken(watch.observe(&Observation::Start(7, promise(1, Some((1, 3)))))),
            Some(14),
            "an entry is lost"
        );
        assert_eq!(
            broken(watch.observe(&Observation::Start(7, promise(0, Some((1, 4)))))),
            Some(14),
            "the vote is lost"
        );
        assert_eq!(watch.observe(&Observation::Start(8, promise(0, None))), None, "another member promised nothing");
        let mut later = watch;
        later.promises.insert(7, promise(1, None));
        assert_eq!(
            later.observe(&Observation::Start(7, promise(1, Some((1, 3))))),
            None,
            "a later leader truncated the entry"
        );
    }

    #[test]
    fn a_term_has_one_leader_and_leaders_never_return_to_earlier_terms() {
        let mut watch = Watch::default();
        assert_eq!(watch.check_term(1, 3, true), None);
        assert_eq!(watch.check_term(2, 3, false), None);
        assert_eq!(watch.check_term(2, 4, true), None);
        assert_eq!(watch.check_term(1, 3, false), None, "a member may not know the newest term");
        assert_eq!(watch.check_term(1, 2, false).map(|found| found.invariant), Some(14), "the member has led term 3");
        assert_eq!(watch.check_term(3, 4, true).map(|found| found.invariant), Some(14), "term 4 has a leader");
    }
}
