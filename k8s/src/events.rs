//! Publishes Kubernetes events (*Event v1 events.k8s.io*), so that `kubectl describe` shows what happened to an object.
//!
//! Publishing is best effort, because nothing depends on events. A new event is dropped if too many are already in
//! flight. For a repeated event, kube's `Recorder` increments a count instead of writing a new object.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use k8s_openapi::api::core::v1::ObjectReference;
use kube::Client;
use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use tokio::sync::Semaphore;

use crate::client::line;
use crate::reason::cut;

/// The `reportingController` of events. The API requires a qualified name.
pub const CONTROLLER: &str = "gristmill.dev/master";
/// Maximum number of events in flight; further ones are dropped.
const MAX_IN_FLIGHT: usize = 4;
/// Timeout for publishing one event.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of distinct notes (event messages) whose repetitions are counted.
const MAX_NOTES: usize = 64;
/// Maximum number of bytes in a note (from the API's validation).
const MAX_NOTE_BYTES: usize = 1_024;
/// Maximum number of bytes in a reason and in `reportingInstance` (from the API's validation).
const MAX_REASON_BYTES: usize = 128;

/// A separate `Recorder` for each note (event message). kube's `Recorder` treats events with the same reason as
/// repetitions even if their notes differ, so a shared recorder would only ever show the first note.
pub(crate) struct Recorders {
    client: Client,
    reporter: Reporter,
    by_note: Mutex<BTreeMap<String, Recorder>>,
}

impl Recorders {
    pub(crate) fn new(client: Client, reporter: Reporter) -> Self {
        Self { client, reporter, by_note: Mutex::default() }
    }

    /// Publishes an event on an object. Repetitions of the same note increase the event's count.
    pub(crate) async fn publish(&self, event: &Event, about: &ObjectReference) -> Result<(), kube::Error> {
        let recorder = self.recorder_for(event.note.as_deref().unwrap_or_default());
        recorder.publish(event, about).await
    }

    fn recorder_for(&self, note: &str) -> Recorder {
        let mut recorders = self.by_note.lock().unwrap_or_else(PoisonError::into_inner);
        if recorders.len() == MAX_NOTES && !recorders.contains_key(note) {
            // Dropping the recorders only restarts the counts.
            recorders.clear();
        }
        let new_recorder = || Recorder::new(self.client.clone(), self.reporter.clone());
        recorders.entry(note.into()).or_insert_with(new_recorder).clone()
    }
}

/// Publishes events, with a concurrency limit and a timeout.
pub struct EventPublisher {
    recorders: Recorders,
    permits: Semaphore,
}

impl fmt::Debug for EventPublisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventPublisher").field("reporter", &self.recorders.reporter).finish_non_exhaustive()
    }
}

impl EventPublisher {
    /// `instance` is reported as the source of events, normally this pod's name.
    pub fn new(client: Client, instance: Option<&str>) -> Self {
        let instance = cut(instance.unwrap_or("gristmill"), MAX_REASON_BYTES);
        let reporter = Reporter { controller: CONTROLLER.into(), instance: Some(instance) };
        Self { recorders: Recorders::new(client, reporter), permits: Semaphore::new(MAX_IN_FLIGHT) }
    }

    /// Publishes an event about an object. Drops the event if four others are in flight, if the object is not found, or
    /// if publishing takes more than 5 s.
    pub async fn publish(
        &self,
        about: impl Future<Output = Option<ObjectReference>>,
        reason: &str,
        text: &str,
        warning: bool,
    ) {
        let Ok(_permit) = self.permits.try_acquire() else { return };
        let reason = cut(reason, MAX_REASON_BYTES);
        let event = Event {
            type_: if warning { EventType::Warning } else { EventType::Normal },
            action: reason.clone(),
            reason,
            note: Some(cut(&line(text), MAX_NOTE_BYTES)),
            secondary: None,
        };

        // Ignore errors. If a right is missing or the server is unreachable, other calls report that.
        let publishing = async {
            if let Some(about) = about.await {
                let _ = self.recorders.publish(&event, &about).await;
            }
        };
        let _ = tokio::time::timeout(TIMEOUT, publishing).await;
    }
}
