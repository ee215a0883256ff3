//! Invariant 17: Draining a worker causes no recomputation. When the leader allows the worker to exit, the store has
//! all segments that reducers may still need, so none of the worker's maps runs again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use gristmill_cluster::control::commit;
use gristmill_cluster::control::ids;
use gristmill_cluster::store::{Memory, Name, Store as _};
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::Stage;

use futures_util::FutureExt as _;

use super::{Violation, violation};
use crate::attempts::{AttemptId, Attempts, accepted_in, id};
use crate::cluster::CLUSTER;
use crate::marks::sometimes;
use crate::observation::Observation;

#[derive(Default)]
pub(super) struct Watch {
    /// The last accepted attempt of each map and the incarnation of its worker, by job and map.
    accepted: BTreeMap<(u64, u32), (AttemptId, u64)>,
    /// Attempts whose segments a worker reported missing.
    missed: BTreeSet<AttemptId>,
    /// Maps whose segments were not in the store when their worker was allowed to exit.
    lost: BTreeMap<(u64, u32), AttemptId>,
    /// The spec of each job in its last assignment. It changes when the job begins again on another build.
    specs: BTreeMap<u64, Bytes>,
}

impl Watch {
    /// Checks a message. `attempts` must have observed it already.
    pub(super) fn observe(
        &mut self,
        observation: &Observation,
        attempts: &Attempts,
        store: &Memory,
    ) -> Option<Violation> {
        match observation {
            Observation::Poll(poll) => {
                self.missed.extend(poll.missing.iter().filter_map(|missing| missing.attempt).map(id));
                None
            }
            Observation::Answer(incarnation, answer) => {
                for attempt in accepted_in(answer) {
                    let Some(assigned) = attempts.assignment(attempt) else { continue };
                    if assigned.stage == Stage::Map {
                        self.accepted.insert((assigned.job, assigned.partition), (attempt, assigned.incarnation));
                    }
                }

                if answer.drained {
                    sometimes("a worker has drained");
                    self.record_lost(*incarnation, store);
                }

                for assignment in &answer.assignments {
                    self.forget_earlier_build(assignment);
                }

                let tasks = answer.assignments.iter().filter_map(|assignment| assignment.task);
                tasks.filter(|task| task.stage() == Stage::Map).find_map(|task| self.runs_again(&task))
            }
            _ => None,
        }
    }

    /// If the job has restarted on another build, forgets its finished maps. They all run again legitimately, whether
    /// or not their segments were lost.
    fn forget_earlier_build(&mut self, assignment: &wire::Assignment) {
        let job = assignment.task.map_or(0, |task| task.job);
        let previous_spec = self.specs.insert(job, assignment.spec.clone());
        if previous_spec.is_some_and(|previous| previous != assignment.spec) {
            self.accepted.retain(|(other, _), _| *other != job);
        }
    }

    fn record_lost(&mut self, incarnation: u64, store: &Memory) {
        for (&(job, map), &(attempt, worker)) in &self.accepted {
            if worker != incarnation || self.missed.contains(&attempt) {
                continue;
            }

            let (term, counter) = attempt;
            let name = commit::segments(CLUSTER, job, map, ids::AttemptId { term, counter });
            let meta = Name::new(&name).ok().and_then(|name| store.head(&name).now_or_never());
            let is_stored = matches!(meta, Some(Ok(_)));
            if !is_stored {
                self.lost.insert((job, map), attempt);
            }
        }
    }

    fn runs_again(&self, task: &wire::Task) -> Option<Violation> {
        let attempt = self.lost.get(&(task.job, task.partition))?;
        let (accepted, _) = self.accepted.get(&(task.job, task.partition))?;
        if accepted != attempt {
            return None;
        }

        let what = format!(
            "map {} of job {} runs again: attempt {attempt:?} was lost when its worker drained",
            task.partition, task.job
        );
        Some(violation(17, what))
    }
}

#[cfg(test)]
mod tests {
    use gristmill_cluster::store::Publish;

    use super::*;
    use crate::runtime::Simulation;

    #[test]
    fn maps_of_a_drained_worker_do_not_run_again() {
        let _simulation = Simulation::new(0);
        let (mut attempts, mut watch) = (Attempts::default(), Watch::default());
        let store = Memory::new(Publish::Rename);
        let mut say = |answer: wire::PollAnswer| {
            let observation = Observation::Answer(5, answer);
            attempts.observe(&observation);
            watch.observe(&observation, &attempts, &store).map(|found| found.invariant)
        };
        let attempt = |counter| wire::Attempt { term: 1, counter };
        let give = |partition, counter| {
            let attempt = Some(attempt(counter));
            let task = wire::Task { job: 7, stage: Stage::Map.into(), epoch: 0, partition, attempt };
            let assignments = vec![wire::Assignment { task: Some(task), ..Default::default() }];
            wire::PollAnswer { assignments, ..Default::default() }
        };
        for map in 0..2 {
            assert_eq!(say(give(map, 1 + u64::from(map))), None);
        }
        let settled = (1..=2).map(attempt).collect();
        assert_eq!(say(wire::PollAnswer { settled, ..Default::default() }), None);
        let name = commit::segments(CLUSTER, 7, 0, ids::AttemptId { term: 1, counter: 1 });
        let put = store.put(&Name::new(&name).unwrap(), std::sync::Arc::new(Vec::<u8>::new())).now_or_never();
        assert!(matches!(put, Some(Ok(()))));
        assert_eq!(say(wire::PollAnswer { drained: true, ..Default::default() }), None);
        assert_eq!(say(give(0, 3)), None, "its segments are in the store");
        assert_eq!(say(give(1, 4)), Some(17));
    }
}
