//! Invariant 23: Every exit, election, warning, failed attempt and repeated task has a cause among the faults of its
//! time. The simulated users apply the same rule to rejected requests (`workload/session.rs`).

mod repeats;

use std::time::Duration;

use gristmill_cluster::node::env::{Leaving, Note};
use gristmill_proto::internal::v1::failure;

use super::{FinishedRun, Violation, violation};
use crate::apps::OUTAGE;
use crate::causes::{Cause, LEADER_FAULTS, MACHINE_FAULTS, NODE_FAULTS};
use crate::cluster::Cluster;
use crate::observation::Observation;
use crate::store::UNREACHABLE;
use crate::timeline::{Attempt, Timeline};
use crate::workload::TABLES;

pub(super) fn observe(observation: &Observation, cluster: &Cluster) -> Option<Violation> {
    let Observation::Exit(node, why) = observation else { return None };
    if cluster.causes.may_exit(*node) {
        return None;
    }

    let what = format!("{} has ended without a cause: {why}", cluster.machine(*node).address);
    Some(violation(23, what))
}

pub(super) fn check(run: &FinishedRun<'_>, timeline: &Timeline) -> Vec<Violation> {
    match first_unexplained(run, timeline) {
        Some(what) => vec![violation(23, format!("no fault explains {what}"))],
        None => Vec::new(),
    }
}

/// Describes the first note, failure or repeated task that has no cause.
fn first_unexplained(run: &FinishedRun<'_>, timeline: &Timeline) -> Option<String> {
    let lacks_cause = |causes: &[Cause], from: Duration, to: Duration| {
        !causes.is_empty() && !run.cluster.causes.touch(causes, from, to)
    };

    for (at, node, note) in &timeline.notes {
        let is_uncaused = *at > run.cluster.ready() && lacks_cause(causes_of_note(note), *at, *at);
        if is_impossible(note) || is_uncaused {
            return Some(format!("{note:?} on {} at {at:?}", run.cluster.machine(*node).address));
        }
    }

    for attempt in timeline.attempts.values() {
        if attempt.is_accepted() && lacks_cause(causes_of_failure(attempt, run), attempt.assigned, attempt.reported) {
            return Some(format!("the failure of {attempt}: {:?}", attempt.failure()));
        }
    }
    repeats::check(run.cluster, timeline)
}

/// Whether this note reports a problem that no simulated fault can cause: worker names are unique, and the simulated
/// network never corrupts messages.
fn is_impossible(note: &Note) -> bool {
    let Note::Trouble { what } = note else { return false };
    let phrases = ["is already registered", "cannot decode the master's answer", "unexpected reply"];
    phrases.iter().any(|phrase| what.contains(phrase))
}

/// The faults that can explain a note. Empty if the note needs no explanation.
fn causes_of_note(note: &Note) -> &'static [Cause] {
    match note {
        Note::Leads { term: 2.. } | Note::Follows { .. } => &LEADER_FAULTS,
        Note::WorkerLeft { how: Leaving::Drained, .. } => &[Cause::Drain, Cause::Pool],
        Note::Fenced { .. } | Note::WorkerLeft { .. } => &NODE_FAULTS,
        Note::StepError { why, .. } | Note::Trouble { what: why } if why.contains(UNREACHABLE) => &[],
        // This needs no fault: a user cancelled the job while the step was in progress.
        Note::StepError { why, .. } if why == "the job has ended" => &[],
        Note::StepError { why, .. } if why.contains(TABLES) => {
            &[Cause::Store, Cause::Master, Cause::Silence, Cause::Rival]
        }
        Note::StepError { .. } => &[Cause::Store, Cause::Master, Cause::Silence],
        Note::Trouble { .. } => &MACHINE_FAULTS,
        _ => &[],
    }
}

/// The faults that can explain the failure of an attempt. As with [`causes_of_note`], empty if none is needed.
/// Failures that end a job are checked by invariant 1.
fn causes_of_failure(attempt: &Attempt, run: &FinishedRun<'_>) -> &'static [Cause] {
    let Some(failure) = attempt.failure() else { return &[] };
    if failure.message.contains("was damaged on the worker's disk") {
        return &[Cause::Scratch];
    }

    match failure.cause() {
        failure::Cause::Worker => &MACHINE_FAULTS,
        failure::Cause::Returned => &NODE_FAULTS,
        failure::Cause::InputChanged => &[],
        // No fault is needed for failures of user code in a `Test`, or of steps that fail on purpose.
        _ if run.users.has_foreign_code() || failure.message.contains(OUTAGE) => &[],
        _ => &[Cause::Scratch],
    }
}
