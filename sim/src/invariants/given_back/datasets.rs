//! Invariant 15, continued: A job with steps deletes a dataset soon after the last step that reads it, so that a long
//! job needs no more space than a short one.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::FutureExt as _;
use gristmill_cluster::control::commit;
use gristmill_cluster::store::list_all;
use gristmill_engine::steps::Pass;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::{JobSpec, JobState};
use prost::Message as _;

use crate::causes::Cause;
use crate::cluster::{CLUSTER, Cluster};
use crate::invariants::{FinishedRun, Violation, number_of, violation};
use crate::observation::Observation;

/// The passes that have begun, by the job number of their parent and then by their own job number.
#[derive(Default)]
pub(in crate::invariants) struct Watch(BTreeMap<u64, BTreeMap<u64, Begun>>);

/// A pass that has begun, and the names of the job's non-empty datasets that were in the store when the pass got its
/// first task.
struct Begun {
    pass: Pass,
    stored: BTreeSet<String>,
}

impl Watch {
    pub(in crate::invariants) fn observe(&mut self, observation: &Observation, cluster: &Cluster) {
        let Observation::Answer(_, answer) = observation else { return };
        for assignment in answer.assignments.iter().filter(|assignment| assignment.parent != 0) {
            let passes = self.0.entry(assignment.parent).or_default();
            let job = assignment.task.unwrap_or_default().job;
            if !passes.contains_key(&job)
                && let Some(begun) = Begun::of(assignment, cluster)
            {
                passes.insert(job, begun);
            }
        }
    }

    pub(in crate::invariants) fn check(&self, run: &FinishedRun<'_>) -> Option<Violation> {
        if run.users.ledger().is_old {
            return None;
        }

        // Check only completed jobs, because other jobs may not have run every step that reads a dataset.
        let ledger = run.users.ledger();
        ledger.jobs.iter().filter(|(_, job)| job.state == JobState::Completed).find_map(|(id, _)| {
            let (from, to) = ledger.lifetime(id);
            if run.cluster.causes.touch(&[Cause::Master, Cause::Silence, Cause::Store], from, to) {
                return None;
            }

            let passes: Vec<&Begun> = self.0.get(&number_of(id)?)?.values().collect();
            let mut datasets = passes.iter().flat_map(|begun| &begun.pass.reads);
            let name = datasets.find(|name| outlives_readers(name, &passes))?;
            Some(violation(15, format!("job {id} keeps its dataset {name} beyond the step that last reads it")))
        })
    }
}

/// Whether a dataset was deleted too late: it still existed at the second pass after the last step that reads it.
fn outlives_readers(name: &String, passes: &[&Begun]) -> bool {
    let readers = passes.iter().filter(|begun| begun.pass.reads.contains(name));
    let last_reading_step = readers.map(|begun| begun.pass.step).max();
    let later_passes = passes.iter().filter(|begun| Some(begun.pass.step) > last_reading_step);
    later_passes.skip(1).any(|begun| begun.stored.contains(name))
}

impl Begun {
    fn of(assignment: &wire::Assignment, cluster: &Cluster) -> Option<Self> {
        let app = JobSpec::decode(assignment.spec.clone()).ok()?.app?;
        let pass = crate::assignments::pass_of(&app)?;
        let folder = commit::datasets(CLUSTER, assignment.parent, 0) + "/";
        let objects = list_all(cluster.store.memory(), &folder).now_or_never()?.ok()?;

        let mut stored = BTreeSet::new();
        for (name, _) in objects.iter().filter(|(_, meta)| meta.len > 0) {
            let relative_name = &name.as_str()[folder.len()..];
            if let Some((dataset, _)) = relative_name.split_once("/part-") {
                stored.insert(dataset.to_string());
            }
        }
        Some(Self { pass, stored })
    }
}
