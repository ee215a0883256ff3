//! Checks that each task has the requirements that the user set for its step, and that the concurrency shares of a
//! job's running maps add up to at most the job's `concurrency`.

use gristmill_cluster::control::ids::job_name;
use gristmill_proto::internal::v1::Stage;
use gristmill_proto::v1::StepNeeds;

use super::SAME_INSTANT;
use crate::assignments::pass_of;
use crate::cluster::CLUSTER;
use crate::invariants::FinishedRun;
use crate::marks::sometimes;
use crate::timeline::{Attempt, Timeline};

/// Whether an attempt's capabilities or concurrency differ from those that the user requested for its step.
pub(super) fn are_ignored(run: &FinishedRun<'_>, new: &Attempt) -> bool {
    let has_share = new.stage() == Stage::Map && new.spec.concurrency > 0;
    if has_share != (new.assignment.share > 0) {
        return true;
    }

    let Some((needs, pass_maps)) = requested_needs(run, new) else { return false };
    sometimes("a step has needs of its own");

    let has_wrong_capabilities = !needs.requires.is_empty() && needs.requires != new.spec.requires;
    let sets_concurrency = pass_maps && needs.concurrency > 0;
    let has_wrong_concurrency = sets_concurrency && needs.concurrency != new.spec.concurrency;
    has_wrong_capabilities || has_wrong_concurrency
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

pub(super) fn exceeds_concurrency(timeline: &Timeline, new: &Attempt) -> Option<String> {
    let share = new.assignment.share;
    if share == 0 {
        return None;
    }

    let units = new.spec.concurrency;
    let runs = |other: &&Attempt| other.id < new.id && other.ran_until() > new.assigned + SAME_INSTANT;
    let held: u32 = timeline.of_job(new.job()).filter(runs).map(|other| other.assignment.share).sum();
    if held > 0 {
        sometimes("maps divide a concurrency");
    }

    if held + share > units {
        return Some(format!("it gets {share} of {units} units, of which {held} are held"));
    }
    None
}
