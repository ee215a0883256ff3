//! Checks that each task has the requirements that the user set for its step, and that the concurrency shares of a
//! job's running maps add up to at most the job's `concurrency`.

use gristmill_cluster::control::ids::job_name;
use gristmill_proto::internal::v1::Stage;
use gristmill_proto::v1::StepNeeds;

use super::listed;
use crate::assignments::pass_of;
use crate::cluster::{CLUSTER, Cluster};
use crate::invariants::FinishedRun;
use crate::marks::sometimes;
use crate::timeline::{Attempt, Timeline};

/// Describes how an attempt's capabilities or concurrency differ from those that the user requested for its step.
pub(super) fn ignored(run: &FinishedRun<'_>, new: &Attempt) -> Option<String> {
    let concurrency = new.spec.concurrency;
    let share = new.assignment.share;
    let needs_share = new.stage() == Stage::Map && concurrency > 0;
    if needs_share != (share > 0) {
        return Some(format!("it has a share of {share}, and its job a concurrency of {concurrency}"));
    }

    let (needs, pass_maps) = requested_needs(run, new)?;
    sometimes("a step has needs of its own");

    if !needs.requires.is_empty() && needs.requires != new.spec.requires {
        return Some(format!("it requires {:?}, and its step {:?}", new.spec.requires, needs.requires));
    }
    let sets_concurrency = pass_maps && needs.concurrency > 0;
    if sets_concurrency && needs.concurrency != concurrency {
        return Some(format!("it has a concurrency of {concurrency}, and its step {}", needs.concurrency));
    }
    None
}

/// The needs that the user set for an attempt's step, and whether the attempt's pass runs the step's mappers.
fn requested_needs(run: &FinishedRun<'_>, attempt: &Attempt) -> Option<(StepNeeds, bool)> {
    let pass = pass_of(attempt.spec.app.as_ref()?)?;
    let ledger = run.users.ledger();
    let job = ledger.jobs.get(&job_name(CLUSTER, attempt.assignment.parent))?;

    let Ok(Some(graph)) = job.submission.test.steps() else { return None };
    let step = graph.steps.get(pass.step)?;
    let needs = job.submission.step_needs.iter().find(|needs| needs.step == step.name)?;
    Some((needs.clone(), pass.work.maps()))
}

pub(super) fn exceeds_concurrency(cluster: &Cluster, timeline: &Timeline, new: &Attempt) -> Option<String> {
    let share = new.assignment.share;
    if share == 0 {
        return None;
    }

    let units = new.spec.concurrency;
    let holds_units = |other: &&Attempt| {
        let has_share = other.assignment.share > 0 && new.assigned < other.released_share;
        has_share && timeline.is_running_beside(other, new, cluster)
    };
    let holders: Vec<&Attempt> = timeline.of_job(new.job()).filter(holds_units).collect();
    let held: u32 = holders.iter().map(|other| other.assignment.share).sum();
    if held > 0 {
        sometimes("maps divide a concurrency");
    }

    if held + share > units {
        return Some(format!(
            "it gets {share} of its job's concurrency of {units}, of which {held} are held by {}",
            listed(&holders)
        ));
    }
    None
}
