//! The long polls of workers that wait for the leader's answer.

use std::collections::BTreeMap;

use futures_channel::oneshot;
use gristmill_proto::internal::v1 as wire;

type Answer = oneshot::Sender<wire::PollAnswer>;

/// Unanswered polls by incarnation: the poll's sequence number, and the channel for its answer.
#[derive(Default)]
pub(super) struct WaitingPolls(BTreeMap<u64, (u64, Answer)>);

impl WaitingPolls {
    /// Adds a poll, unless the worker's waiting poll is at least as new. In that case, returns `answer`.
    pub(super) fn add(&mut self, incarnation: u64, sequence: u64, answer: Answer) -> Option<Answer> {
        if self.0.get(&incarnation).is_some_and(|(newest, _)| *newest >= sequence) {
            return Some(answer);
        }

        self.0.insert(incarnation, (sequence, answer));
        None
    }

    /// Removes a poll, unless a newer poll of the worker has replaced it.
    pub(super) fn take(&mut self, incarnation: u64, sequence: u64) -> Option<Answer> {
        let (newest, _) = self.0.get(&incarnation)?;
        if *newest != sequence {
            return None;
        }

        self.0.remove(&incarnation).map(|(_, answer)| answer)
    }
}
