//! Describes attempts and passes for people, so that a failed run shows what its violations speak of.

use std::collections::BTreeSet;
use std::time::Duration;

use gristmill_proto::internal::v1::Stage;
use gristmill_proto::v1::JobSpec;

use super::{Attempt, NEVER, TaskId, Timeline};
use crate::assignments::pass_of;
use crate::cluster::Cluster;
use crate::invariants::Violation;
use crate::runtime::{NodeId, OUTSIDE};

/// Only this many violations have their attempts listed.
const MAX_EXPLAINED: usize = 10;

pub(super) fn task_name((_, stage, number): TaskId) -> String {
    match stage {
        Stage::Survey => "survey".into(),
        Stage::Map => format!("map {number}"),
        _ => format!("reduce {number}"),
    }
}

/// The step of a pass, such as `step 'counts' of job 88`; `None` for a job that is not a pass.
fn step_of(parent: u64, spec: &JobSpec, cluster: &Cluster) -> Option<String> {
    let app = spec.app.as_ref()?;
    let pass = pass_of(app)?;
    let name = cluster.step_names.get(&app.name).and_then(|names| names.get(pass.step));
    Some(match name {
        Some(name) => format!("step '{name}' of job {parent}"),
        None => format!("step {} of job {parent}", pass.step + 1),
    })
}

/// Such as `map 0 of job 91, a pass of step 'counts' of job 88, on w2`.
pub(super) fn label(task: TaskId, parent: u64, spec: &JobSpec, worker: Option<NodeId>, cluster: &Cluster) -> String {
    let (job, ..) = task;
    let pass = step_of(parent, spec, cluster).map(|step| format!(", a pass of {step},")).unwrap_or_default();
    let worker = worker.map_or("an unknown worker", |node| cluster.name_of(node));
    format!("{} of job {job}{pass} on {worker}", task_name(task))
}

impl Timeline {
    /// The beginning of each pass, and the life of all attempts at the tasks that `violations` name.
    pub(crate) fn events(&self, violations: &[Violation], cluster: &Cluster) -> Vec<(Duration, NodeId, String)> {
        let mut events = Vec::new();
        let mut passes = BTreeSet::new();
        let mut named_tasks = BTreeSet::new();

        for attempt in self.attempts.values() {
            if passes.insert(attempt.job())
                && let Some(step) = step_of(attempt.assignment.parent, &attempt.spec, cluster)
            {
                let what = format!("begins job {}, a pass of {step}", attempt.job());
                events.push((attempt.assigned, attempt.leadership.master, what));
            }

            if violations.iter().take(MAX_EXPLAINED).any(|violation| names(violation, attempt)) {
                named_tasks.insert(attempt.task);
            }
        }

        for attempt in named_tasks.into_iter().flat_map(|task| self.of_task(task)) {
            events.extend(self.life_of(attempt));
        }
        events
    }

    fn life_of(&self, attempt: &Attempt) -> impl Iterator<Item = (Duration, NodeId, String)> {
        let worker = self.workers[&attempt.worker].node.unwrap_or(OUTSIDE);
        let name = attempt.name();
        let end = match attempt.failure() {
            Some(failure) => format!("reports that attempt {name} has failed: {}", failure.message),
            None => format!("reports that attempt {name} is done"),
        };

        let life = [
            (attempt.assigned, attempt.leadership.master, format!("assigns {attempt}")),
            (attempt.reported, worker, end),
            (attempt.accepted, OUTSIDE, format!("the end of attempt {name} is accepted")),
            (attempt.void, OUTSIDE, format!("attempt {name} is cancelled, discarded or lost")),
        ];
        life.into_iter().filter(|(at, ..)| *at != NEVER)
    }
}

/// Whether a violation names an attempt, in full or by its term and counter.
fn names(violation: &Violation, attempt: &Attempt) -> bool {
    violation.what.contains(&attempt.to_string()) || violation.what.contains(&format!("{:?}", attempt.id))
}
