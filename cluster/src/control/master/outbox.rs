//! Collects the effects that the leader's node must carry out, including proposals to the replicated log.
//!
//! Task changes are proposed in batches. They accumulate while the previous batch is in flight, and for an extra pause
//! if batches are frequent or a job has a backlog of tasks. So a busy cluster writes few log entries, and a quiet
//! cluster has no extra delay.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action;
use gristmill_proto::internal::v1::task_change::What;
use prost::Message as _;

use super::{Effect, Now, Proposed};
use crate::control::apply;
use crate::control::ids::AttemptId;
use crate::control::limits::CHANGES;

/// Maximum size of a batch, in bytes. A command has at most 1 MiB.
const BATCH_BYTES: usize = 512 << 10;
/// Minimum interval between batches once the allowance of [`BURST`] quick batches is used up. Batching pays off because
/// the fixed cost of a log entry is much higher than the cost of the changes in it.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of batches that may be proposed without a pause between them. This is enough for a few small jobs.
const BURST: u32 = 10;
/// Minimum interval between batches while any job has a backlog of tasks. Other jobs' changes then wait this long too.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(100);

/// Effects, proposals in flight, and task changes that wait to be proposed.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    effects: Vec<Effect>,
    /// Proposals without an outcome yet, by ticket.
    in_flight: BTreeMap<u64, Proposal>,
    last_ticket: u64,
    /// Task changes for the next batches.
    changes: VecDeque<wire::TaskChange>,
    /// Changes that are queued or in flight, by attempt and kind. Used to propose a change only once, although workers
    /// repeat their reports.
    known: BTreeSet<(AttemptId, ChangeKind)>,
    batch_in_flight: bool,
    /// The theoretical arrival time of the next batch, at a rate of one batch per [`BATCH_INTERVAL`] (generic cell rate
    /// algorithm: ITU-T I.371, annex A).
    next_batch_at: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ChangeKind {
    End,
    Lost,
    Moved,
    Fetched,
    Gone,
}

/// What a proposal is about.
#[derive(Debug)]
pub(super) enum Proposal {
    TaskChanges(Vec<wire::TaskChange>),
    /// The current operation of this job.
    Operation(u64),
    Worker,
    /// The restart of a job on another build.
    Restart,
}

fn key(change: &wire::TaskChange) -> Option<(AttemptId, ChangeKind)> {
    let kind = match change.what.as_ref()? {
        What::Done(_) | What::Failure(_) => ChangeKind::End,
        What::Lost(_) => ChangeKind::Lost,
        What::Moved(_) => ChangeKind::Moved,
        What::Fetched(_) => ChangeKind::Fetched,
        What::Gone(_) => ChangeKind::Gone,
    };
    let attempt = change.task?.attempt?;
    Some((attempt.into(), kind))
}

impl Outbox {
    pub(super) fn add(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    pub(super) fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// Number of task changes that wait or are in flight.
    pub(super) fn changes(&self) -> usize {
        self.known.len()
    }

    /// Whether a `Gone` change for this attempt is queued or in flight.
    pub(super) fn has_gone(&self, attempt: AttemptId) -> bool {
        self.known.contains(&(attempt, ChangeKind::Gone))
    }

    /// Adds a task change to the next batch, unless it is already waiting or in flight.
    pub(super) fn add_change(&mut self, change: wire::TaskChange) {
        let Some(key) = key(&change) else { return };
        let is_new = self.known.insert(key);
        if is_new {
            self.changes.push_back(change);
        }
    }

    /// Proposes the collected task changes, unless a batch is in flight.
    pub(super) fn propose_changes(&mut self, now: Now, has_backlog: impl FnOnce() -> bool) {
        let Some((changes, pause)) = self.next_batch(now.mono) else { return };
        let pause = if has_backlog() { pause.max(knob!(BACKLOG_INTERVAL, 1, 50)) } else { pause };
        let action = Action::TaskChanges(wire::TaskChanges { changes: changes.clone() });
        self.propose_and_pause(now, Proposal::TaskChanges(changes), action, pause);
    }

    /// Takes the next batch, unless one is in flight. Also returns the minimum pause before the following batch.
    fn next_batch(&mut self, now: Duration) -> Option<(Vec<wire::TaskChange>, Duration)> {
        if self.batch_in_flight || self.changes.is_empty() {
            return None;
        }

        let mut batch = Vec::new();
        let mut bytes = 0;
        let max_framing_bytes = 8; // For the tag and the length of a change.
        while let Some(change) = self.changes.front() {
            bytes += change.encoded_len() + max_framing_bytes;
            let is_full = || bytes > knob!(BATCH_BYTES, 1, 512) || batch.len() == CHANGES;
            if !batch.is_empty() && is_full() {
                break;
            }
            if let Some(change) = self.changes.pop_front() {
                batch.push(change);
            }
        }

        self.batch_in_flight = true;
        self.next_batch_at = self.next_batch_at.max(now) + knob!(BATCH_INTERVAL, 1, 10);
        let allowance = knob!(BATCH_INTERVAL, 1, 10) * knob!(BURST, 0, 3);
        let pause = self.next_batch_at.saturating_sub(now + allowance);
        Some((batch, pause))
    }

    pub(super) fn propose(&mut self, now: Now, proposal: Proposal, action: Action) {
        self.propose_and_pause(now, proposal, action, Duration::ZERO);
    }

    fn propose_and_pause(&mut self, now: Now, proposal: Proposal, action: Action, pause: Duration) {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        self.in_flight.insert(ticket, proposal);
        let now_ms = now.wall_ms;
        let principal = "system".to_string();
        let level = apply::level(&action);
        let command = wire::Command { now_ms, principal, level, action: Some(action), ..Default::default() };
        self.add(Effect::Propose { ticket, command: Box::new(command), pause });
    }

    /// Handles the outcome of a proposal. Returns the job whose current operation has ended, if any.
    pub(super) fn proposed(&mut self, ticket: u64, outcome: Proposed) -> Option<u64> {
        let proposal = self.in_flight.remove(&ticket)?;
        if outcome == Proposed::NotLeader {
            self.add(Effect::StepDown);
        }

        match proposal {
            Proposal::TaskChanges(batch) => self.batch_proposed(&batch, outcome),
            Proposal::Operation(job) => return Some(job),
            Proposal::Worker | Proposal::Restart => {}
        }
        None
    }

    fn batch_proposed(&mut self, batch: &[wire::TaskChange], outcome: Proposed) {
        self.batch_in_flight = false;
        for change in batch.iter().rev() {
            if outcome == Proposed::Unknown {
                // The outcome is unknown, so propose the change again. Applying it twice does no harm.
                self.changes.push_front(change.clone());
            } else if let Some(key) = key(change) {
                self.known.remove(&key);
            }
        }
    }
}
