//! The audit log. Each master sends the leader events for rejected calls and for actions that bypass the replicated
//! log. The leader adds the events to the state, and moves the oldest ones to the store.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action;
use gristmill_proto::v1 as api;
use prost::Message as _;

use super::consensus::Consensus;
use super::error::refused;
use super::{ApiError, Code, MasterEnv};
use crate::control::apply::bounded;
use crate::control::commit;
use crate::control::limits::{AUDIT, AUDIT_EVENTS, AUDIT_FILE};
use crate::control::rights::Principal;
use crate::control::state::State;
use crate::node::env::Note;
use crate::node::objects;
use crate::node::rpc::{CallError, Method, Net as _};
use crate::store::{self, Kind, Name};

/// Maximum number of events in one command. An event takes at most 2 KiB, and a command may take at most 1 MiB.
const MAX_BATCH: usize = 400;
/// Timeout of a call to the leader.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Events that are not in the replicated log yet.
#[derive(Debug, Default)]
pub(super) struct AuditQueue(Mutex<Events>);

impl AuditQueue {
    fn lock(&self) -> MutexGuard<'_, Events> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug, Default)]
struct Events {
    waiting: VecDeque<api::AuditEvent>,
    /// Number of events dropped because the queue was full.
    left_out: u32,
}

impl Events {
    /// Adds an event. If it equals the previous event except for the time, only increments the count of the previous
    /// event.
    fn push(&mut self, event: api::AuditEvent) {
        if let Some(last) = self.waiting.back_mut()
            && is_same_event(last, &event)
        {
            last.times = last.times.saturating_add(event.times);
        } else if self.waiting.len() < AUDIT_EVENTS - 1 {
            self.waiting.push_back(event);
        } else {
            self.left_out = self.left_out.saturating_add(event.times);
        }
    }

    /// Takes as many events as fit into one command.
    fn take(&mut self, now_ms: u64) -> Vec<api::AuditEvent> {
        let count = self.waiting.len().min(knob!(MAX_BATCH, 1, 4));
        let mut batch: Vec<_> = self.waiting.drain(..count).collect();

        let times = std::mem::take(&mut self.left_out);
        if times > 0 {
            let refused = "events left out, because the queue was full".to_string();
            batch.push(api::AuditEvent { time_ms: now_ms, refused, times, ..Default::default() });
        }
        batch
    }
}

/// Whether two events differ only in time and count.
fn is_same_event(first: &api::AuditEvent, second: &api::AuditEvent) -> bool {
    let essence = |event: &api::AuditEvent| api::AuditEvent { time_ms: 0, times: 0, ..event.clone() };
    essence(first) == essence(second)
}

/// Records audit events, and reads them.
pub(super) struct Audit<'n, E: MasterEnv> {
    pub(super) env: &'n E,
    pub(super) consensus: &'n Consensus<E>,
    pub(super) queue: &'n AuditQueue,
}

impl<E: MasterEnv> Audit<'_, E> {
    /// Adds an audit event for a rejected call.
    pub(super) fn refusal(&self, user: &str, session: &str, from: &str, action: &str, target: &str, why: &ApiError) {
        let why = match why {
            // Do not audit these errors. They are not rejections: the call is forwarded to another master, or the
            // caller retries it.
            ApiError::NotLeader { .. } | ApiError::Refused { code: Code::Unavailable | Code::Unknown, .. } => return,
            ApiError::Refused { message, .. } => message.to_string(),
        };

        self.record_event(api::AuditEvent {
            user: user.into(),
            session: session.into(),
            from: from.into(),
            action: action.into(),
            target: target.into(),
            refused: why,
            ..Default::default()
        });
    }

    /// Records that a call of an authenticated user was rejected.
    pub(super) fn denied(&self, who: &Principal, action: &str, target: &str, why: &ApiError) {
        self.refusal(&who.name, &session(who), &who.from, action, target, why);
    }

    /// Records an error if it denies access, and returns it. Commands that the replicated state rejects are audited
    /// there.
    pub(super) fn audited(&self, who: &Principal, action: &str, target: &str, error: ApiError) -> ApiError {
        if matches!(error, ApiError::Refused { code: Code::Denied, .. }) {
            self.denied(who, action, target, &error);
        }
        error
    }

    /// Records an action that does not go through the replicated log.
    pub(super) fn done(&self, who: &Principal, action: &str, target: &str) {
        self.record_event(api::AuditEvent {
            user: who.name.to_string(),
            session: session(who),
            from: who.from.to_string(),
            action: action.to_string(),
            target: target.to_string(),
            ..Default::default()
        });
    }

    /// Receives audit events from another master, and adds them to the replicated log.
    pub(super) async fn receive(&self, note: wire::NoteAudit) -> Result<(), CallError> {
        self.consensus.propose(&Principal::system(), Action::NoteAudit(note)).await.map(drop)
    }

    /// `Users.Audit`: the next batch of events, starting at id `from`, oldest first; empty if there are no more.
    pub(super) async fn events(&self, from: u64) -> Result<Vec<api::AuditEvent>, ApiError> {
        self.consensus.confirm().await?;
        let state = self.consensus.state();
        let unreadable =
            |e: store::Error| refused(Code::Unavailable, format!("cannot read the audit log: {e}"), "try again");

        let prefix = commit::audit(state.cluster());
        let files = objects::with_retries::<E::Rt, _, _>(|| store::list_all(self.env.store(), &prefix)).await;
        let files = files.map_err(unreadable)?;

        let file = files.iter().find(|(name, _)| last_event_of(name.as_str()).is_some_and(|last| last >= from));
        let Some((name, _)) = file else { return Ok(batch_from(&state, from)) };

        let events = read_file(self.env, name).await.map_err(unreadable)?;
        Ok(events.into_iter().filter(|event| event.id >= from).collect())
    }

    fn record_event(&self, event: api::AuditEvent) {
        // Truncate the fields, because a rejected caller may have sent strings of any length.
        let event = bounded(api::AuditEvent { time_ms: self.env.wall_ms(), times: 1, ..event });
        self.queue.lock().push(event);
    }

    /// Sends a batch of queued events to the leader. Events that cannot be sent return to the queue. They are lost if
    /// the process ends, the queue is full, or the leader rejects them.
    pub(super) async fn send_queued(&self) {
        let events = self.queue.lock().take(self.env.wall_ms());
        if events.is_empty() {
            return;
        }

        let note = wire::NoteAudit { events };
        let proposed = self.consensus.propose(&Principal::system(), Action::NoteAudit(note.clone())).await;
        let sent = match proposed {
            Err(CallError::NotLeader { leader: Some(leader) }) => {
                let request = Bytes::from(note.encode_to_vec());
                self.env.net().call(&leader, Method::Audit, request, knob!(CALL_TIMEOUT, 100, 1000)).await.map(drop)
            }
            sent => sent.map(drop),
        };

        // If the outcome is unknown, send the events again: duplicates are better than lost events. Do not resend
        // rejected events, because they would be rejected again.
        let is_settled = matches!(sent, Ok(()) | Err(CallError::Refused(_)));
        if !is_settled {
            let mut waiting = self.queue.lock();
            for event in note.events {
                waiting.push(event);
            }
        }
    }

    /// Moves the oldest events from the state to the store once the state has too many.
    pub(super) async fn archive(&self) {
        let state = self.consensus.state();
        if state.access().events() < knob!(AUDIT / 2, 8, 32) {
            return;
        }

        let first_id = 0;
        let events = batch_from(&state, first_id);
        let Some(upto) = events.last().map(|event| event.id) else { return };
        let name = format!("{}{upto:020}", commit::audit(state.cluster()));
        let file = Arc::new(wire::AuditFile { events }.encode_to_vec());

        match objects::put(self.env, &name, file).await {
            // If the proposal fails, the next round repeats the upload, finds that the file exists, and proposes again.
            Ok(()) => {
                let archive = Action::ArchiveAudit(wire::ArchiveAudit { upto });
                let _ = self.consensus.propose(&Principal::system(), archive).await;
            }
            Err(e) => self.env.note(Note::Trouble { what: format!("cannot move the audit log to the store: {e}") }),
        }
    }
}

/// Reads the events in a file of the audit log.
pub(super) async fn read_file<E: MasterEnv>(env: &E, name: &Name) -> Result<Vec<api::AuditEvent>, store::Error> {
    let bytes = objects::whole(env, name.as_str()).await?;
    let corrupt = |e| store::Error::new(Kind::Corrupt, format!("cannot decode {name}: {e}"));
    Ok(wire::AuditFile::decode(&bytes[..]).map_err(corrupt)?.events)
}

/// The id of the last event in a file of the audit log. Each file is named after its last event.
fn last_event_of(file: &str) -> Option<u64> {
    let (_, id) = file.rsplit_once('/')?;
    id.parse().ok()
}

/// The events of the state from id `from` on, as many as a file holds.
fn batch_from(state: &State, from: u64) -> Vec<api::AuditEvent> {
    let events = state.access().events_from(from).take(knob!(AUDIT_FILE, 4, 16));
    events.map(|event| (**event).clone()).collect()
}

fn session(who: &Principal) -> String {
    if who.session == 0 { String::new() } else { format!("{:x}", who.session) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_events_are_merged_and_their_number_is_bounded() {
        let event = |target: &str| api::AuditEvent { target: target.into(), times: 1, ..Default::default() };
        let mut events = Events::default();
        for target in ["a", "a", "b", "a"] {
            events.push(event(target));
        }
        let taken: Vec<_> = events.take(0).into_iter().map(|event| (event.target, event.times)).collect();
        assert_eq!(taken, [("a".to_string(), 2), ("b".into(), 1), ("a".into(), 1)]);
        for n in 0..2 * AUDIT_EVENTS {
            events.push(event(&n.to_string()));
        }
        let taken = events.take(7);
        assert_eq!((taken.len(), taken[MAX_BATCH].times as usize), (MAX_BATCH + 1, AUDIT_EVENTS + 1));
        let rest = events.take(7).len() + events.take(7).len() + events.take(7).len();
        assert_eq!(MAX_BATCH + rest, AUDIT_EVENTS - 1);
    }
}
