//! Kubernetes events for status changes of a MapReduceJob. An event that cannot be published is dropped, because the status
//! contains the same facts.

use k8s_openapi::api::core::v1::ObjectReference;
use kube::runtime::events::{Event, EventType};

use super::TIMEOUT;
use super::status::cut;
use crate::crd::{MapReduceJobStatus, Phase};
use crate::events::Recorders;

/// Maximum number of bytes in an event's note; the API allows 1 KiB.
const NOTE_BYTES: usize = 1_000;

/// An event about the object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ObjectEvent {
    /// Machine-readable reason in CamelCase.
    pub(super) reason: String,
    /// Text, one line.
    pub(super) note: String,
    /// Type "Warning" instead of "Normal".
    pub(super) warning: bool,
}

impl ObjectEvent {
    fn normal(reason: &str, note: &str) -> Self {
        Self { reason: reason.into(), note: cut(note.into(), NOTE_BYTES), warning: false }
    }

    fn warning(reason: &str, note: &str) -> Self {
        Self { warning: true, ..Self::normal(reason, note) }
    }
}

/// The events to publish when the status changes from `old` to `new`.
pub(super) fn between(old: &MapReduceJobStatus, new: &MapReduceJobStatus) -> Vec<ObjectEvent> {
    let mut events = Vec::new();
    if let Some(job) = &new.job_id
        && new.job_id != old.job_id
    {
        events.push(ObjectEvent::normal("Submitted", &format!("job {job}")));
    }

    let old_refusal = condition(old, "Accepted", "False");
    let new_refusal = condition(new, "Accepted", "False");
    if new_refusal != old_refusal
        && let Some((reason, message)) = new_refusal
    {
        events.push(ObjectEvent::warning("Refused", &format!("{reason}: {message}")));
    }

    if new.phase == old.phase {
        return events;
    }

    let message = new.message.as_deref().unwrap_or_default();
    match new.phase {
        Some(Phase::Running) => events.push(ObjectEvent::normal("Started", "its tasks are running")),
        Some(Phase::Suspended) => events.push(ObjectEvent::normal("Suspended", message)),
        Some(Phase::Completed) => events.push(ObjectEvent::normal("Completed", message)),
        Some(Phase::Failed) => {
            let (reason, message) = condition(new, "Failed", "True").unwrap_or_default();
            events.push(ObjectEvent::warning("Failed", &format!("{reason}: {message}")));
        }
        Some(Phase::Cancelled) => events.push(ObjectEvent::warning("Cancelled", message)),
        Some(Phase::Pending) | None => {}
    }
    events
}

/// Reason and message of the condition `kind`, if its status is `wanted`.
fn condition<'s>(status: &'s MapReduceJobStatus, kind: &str, wanted: &str) -> Option<(&'s str, &'s str)> {
    let found = status.conditions.iter().find(|condition| condition.type_ == kind && condition.status == wanted)?;
    Some((&found.reason, &found.message))
}

pub(super) async fn publish(recorders: &Recorders, about: &ObjectReference, event: ObjectEvent) {
    let event = Event {
        type_: if event.warning { EventType::Warning } else { EventType::Normal },
        action: event.reason.clone(),
        reason: event.reason,
        note: Some(event.note).filter(|note| !note.is_empty()),
        secondary: None,
    };
    // Events are best effort: give up after [`TIMEOUT`], and ignore errors.
    let _ = tokio::time::timeout(TIMEOUT, recorders.publish(&event, about)).await;
}

#[cfg(test)]
mod tests {
    use gristmill_proto::v1::{JobState, JobStatus, TaskCounts};
    use k8s_openapi::jiff::Timestamp;

    use super::super::Refused;
    use super::super::status::{LinkedJob, next_status};
    use super::*;

    fn reasons(old: &MapReduceJobStatus, new: &MapReduceJobStatus) -> Vec<String> {
        let one = |event: ObjectEvent| format!("{}{}", if event.warning { "!" } else { "" }, event.reason);
        between(old, new).into_iter().map(one).collect()
    }

    #[test]
    fn each_status_change_has_one_event() {
        let refused = |reason: &str, retry| Refused { retry, reason: reason.into(), message: "try again later".into() };
        let (busy, never) = (refused("TooManyJobs", true), refused("OutputTaken", false));
        let maps = Some(TaskCounts { running: 1, ..TaskCounts::default() });
        let job = |state: JobState| JobStatus { id: "j-1".into(), state: state.into(), maps, ..JobStatus::default() };
        let at = [JobState::Queued, JobState::Mapping, JobState::Reducing, JobState::Completed].map(job);
        let cancelled = job(JobState::Cancelled);
        let table: [(LinkedJob<'_>, &[&str]); 8] = [
            (LinkedJob::Waits(&busy), &["!Refused"]),
            (LinkedJob::Waits(&busy), &[]),
            (LinkedJob::Job(&at[0]), &["Submitted"]),
            (LinkedJob::Job(&at[1]), &["Started"]),
            (LinkedJob::Job(&at[2]), &[]),
            (LinkedJob::Job(&at[3]), &["Completed"]),
            (LinkedJob::Job(&at[3]), &[]),
            (LinkedJob::Job(&cancelled), &["!Cancelled"]),
        ];
        let mut old = MapReduceJobStatus::default();
        for (stand, wanted) in table {
            let new = next_status(&old, &stand, Some(1), 1, Timestamp::UNIX_EPOCH);
            assert_eq!(reasons(&old, &new), wanted, "{stand:?}");
            old = new;
        }
        let new =
            next_status(&MapReduceJobStatus::default(), &LinkedJob::Refused(&never), Some(1), 1, Timestamp::UNIX_EPOCH);
        assert_eq!(reasons(&MapReduceJobStatus::default(), &new), ["!Refused", "!Failed"]);
        assert_eq!(between(&MapReduceJobStatus::default(), &new)[0].note, "OutputTaken: try again later");
    }
}
