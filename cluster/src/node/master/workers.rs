//! Serves the calls that workers make: registration and long polls. A poll is held here until the leader has an answer
//! for it.

use std::collections::BTreeMap;

use futures_channel::oneshot;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_proto::internal::v1::task_report::End;

use super::{Inner, MasterEnv, MasterNode};
use crate::control::master::Input;
use crate::control::rights::Principal;
use crate::node::point::Point;
use crate::node::replica::Replica;
use crate::node::rpc::CallError;

/// Unanswered polls by incarnation: the poll's sequence number, and the channel for its answer.
#[derive(Default)]
pub(super) struct WaitingPolls(BTreeMap<u64, (u64, oneshot::Sender<wire::PollAnswer>)>);

impl WaitingPolls {
    /// Removes a poll, unless a newer poll of the worker has replaced it.
    fn take(&mut self, incarnation: u64, sequence: u64) -> Option<oneshot::Sender<wire::PollAnswer>> {
        self.0.get(&incarnation).filter(|(newest, _)| *newest == sequence)?;
        self.0.remove(&incarnation).map(|(_, answer)| answer)
    }
}

impl<E: MasterEnv> MasterNode<E> {
    /// Registers a worker.
    ///
    /// # Errors
    /// [`CallError::NotLeader`], or [`CallError::Unknown`] if the outcome is not known.
    pub async fn register(&self, request: wire::Register) -> Result<wire::Registered, CallError> {
        if !self.inner.has_quorum() {
            return Err(self.inner.not_leader());
        }

        if let Some(address) = self.inner.namesake(&request) {
            let refused = format!(
                "worker {} is already registered at {address}; choose another --name, or stop that worker first",
                request.name
            );
            return Ok(wire::Registered { incarnation: 0, refused });
        }

        let reply = self.inner.propose(&Principal::system(), wire::command::Action::RegisterWorker(request)).await?;
        Ok(match reply {
            Outcome::Registered(registered) => registered,
            Outcome::Refused(refused) => wire::Registered { incarnation: 0, refused: refused.message },
            _ => wire::Registered { incarnation: 0, refused: "unexpected reply to the registration".into() },
        })
    }

    /// Answers a worker's long poll as soon as there are orders for the worker, or when the poll times out.
    ///
    /// # Errors
    /// [`CallError::NotLeader`] if this node is not the leader, or believes that it is but has no quorum.
    pub async fn poll(&self, poll: wire::Poll) -> Result<wire::PollAnswer, CallError> {
        let incarnation = poll.incarnation;
        let sequence = poll.sequence;
        let (answer, answered) = oneshot::channel();
        if !self.inner.has_quorum() {
            return Err(self.inner.not_leader());
        }

        {
            let mut leading = self.inner.leading();
            let Some(leading) = leading.as_mut() else { return Err(self.inner.not_leader()) };
            if leading.polls.0.get(&incarnation).is_none_or(|(newest, _)| *newest < sequence) {
                leading.polls.0.insert(incarnation, (sequence, answer));
            }
        }

        let closed = ClosedPoll { node: self, incarnation, sequence };
        self.inner.reach_report_points(&poll);
        self.inner.handle_input(Input::Poll(poll));
        let answer = answered.await.map_err(|_| self.inner.not_leader());
        std::mem::forget(closed);
        let answer = answer?;

        // Before telling a worker that it is fenced or drained, confirm with a quorum that its incarnation has ended,
        // because this node's view may be out of date.
        let ends = !answer.fenced.is_empty() || answer.drained;
        let is_live = |replica: &Replica<E::Rt>| replica.state.worker(incarnation).is_some();
        if ends && self.inner.log.read(is_live).await.unwrap_or(true) {
            return Err(self.inner.not_leader());
        }
        Ok(answer)
    }
}

/// Tells the leader when the caller stops waiting for a poll's answer.
struct ClosedPoll<'n, E: MasterEnv> {
    node: &'n MasterNode<E>,
    incarnation: u64,
    sequence: u64,
}

impl<E: MasterEnv> Drop for ClosedPoll<'_, E> {
    fn drop(&mut self) {
        let Self { incarnation, sequence, .. } = *self;
        let inner = &self.node.inner;
        if let Some(leading) = inner.leading().as_mut() {
            leading.polls.take(incarnation, sequence);
        }
        inner.handle_input(Input::PollClosed { incarnation, sequence });
    }
}

impl<E: MasterEnv> Inner<E> {
    /// If a different worker (one with another folder id) is already registered under the same name, returns its
    /// address. The registration must then be rejected, or the two workers would keep replacing each other.
    fn namesake(&self, request: &wire::Register) -> Option<String> {
        let other = |info: &&wire::Register| info.folder != request.folder && info.folder != 0 && request.folder != 0;
        let state = self.state();
        state.worker(state.worker_named(&request.name)?)?.info.as_ref().filter(other).map(|info| info.address.clone())
    }

    /// Sends the leader's answer to a waiting poll.
    pub(super) fn answer_poll(&self, incarnation: u64, answer: wire::PollAnswer) {
        let mut leading = self.leading();
        let Some(leading) = leading.as_mut() else { return };
        if let Some(waiting) = leading.polls.take(incarnation, answer.sequence) {
            // The send fails if the caller has stopped waiting. Ignore that, because `ClosedPoll` tells the leader.
            let _ = waiting.send(answer);
        }
    }

    fn reach_report_points(&self, poll: &wire::Poll) {
        for report in poll.reports.iter().filter(|report| matches!(report.end, Some(End::Done(_)))) {
            match report.task.map(|task| task.stage()) {
                Some(wire::Stage::Map) => self.env.reached(Point::MapReported),
                Some(wire::Stage::Reduce) => self.env.reached(Point::ReduceReported),
                _ => {}
            }
        }
    }

    pub(super) fn reach_assignment_points(&self, answer: &wire::PollAnswer) {
        for assignment in &answer.assignments {
            match assignment.task.map(|task| task.stage()) {
                Some(wire::Stage::Map) => self.env.reached(Point::MapAssigned),
                Some(wire::Stage::Reduce) => self.env.reached(Point::ReduceAssigned),
                _ => {}
            }
        }
    }
}
