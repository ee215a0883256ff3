//! Checks that each task has the requirements that the user set for its step, and that the concurrency shares of a
//! job's running maps add up to at most the job's `concurrency`.

use gristmill_cluster::control::ids::job_name;
use gristmill_engine::steps::Pass;
use gristmill_proto::internal::v1::Stage;

use super::SAME_INSTANT;
use crate::cluster::CLUSTER;
use crate::invariants::FinishedRun;
use crate::marks::sometimes;
use crate::timeline::{Attempt, Timeline};

/// Whether an attempt's capabilities or concurrency differ from those that the user requested for its step.
pub(super) fn are_ignored(run: &FinishedRun<'_>, new: &Attempt) -> bool {
    let asked = || {
        let flag = new.spec.app.as_ref()?.arguments.first()?;
        let pass: Pass = flag.strip_prefix("--pass=")?.parse().ok()?;
        let ledger = run.users.ledger();
        let submission = &ledger.jobs.get(&job_name(CLUSTER, new.assignment.parent))?.submission;
        let step = submission.test.steps().ok()??.steps.get(pass.step)?.name.clone();
        Some((submission.step_needs.iter().find(|needs| needs.step == step)?.clone(), pass.work.maps()))
    };

    let has_share = new.task.1 == Stage::Map && new.spec.concurrency > 0;
    if has_share != (new.assignment.share > 0) {
        return true;
    }

    let Some((needs, maps)) = asked() else { return false };
    sometimes("a step has needs of its own");
    let is_elsewhere = !needs.requires.is_empty() && needs.requires != new.spec.requires;
    is_elsewhere || (maps && needs.concurrency > 0 && needs.concurrency != new.spec.concurrency)
}

pub(super) fn exceeds_concurrency(timeline: &Timeline, new: &Attempt) -> Option<String> {
    let share = new.assignment.share;
    if share == 0 {
        return None;
    }

    let units = new.spec.concurrency;
    let runs = |other: &&Attempt| other.id < new.id && other.ran_until() > new.assigned + SAME_INSTANT;
    let held: u32 = timeline.of_job(new.task.0).filter(runs).map(|other| other.assignment.share).sum();
    if held > 0 {
        sometimes("maps divide a concurrency");
    }

    if held + share > units {
        return Some(format!("it gets {share} of {units} units, of which {held} are held"));
    }
    None
}
