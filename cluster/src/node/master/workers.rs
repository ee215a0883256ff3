//! Serves the calls that workers make: registration and long polls. A poll is held here until the leader has an answer
//! for it.

use std::sync::Arc;

use futures_channel::oneshot;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_proto::internal::v1::task_report::End;

use super::consensus::Consensus;
use super::driver::Driver;
use super::{Log, MasterEnv};
use crate::control::master::Input;
use crate::control::rights::Principal;
use crate::node::point::Point;
use crate::node::replica::Replica;
use crate::node::rpc::CallError;

/// Serves the calls of workers.
pub(super) struct Workers<'n, E: MasterEnv> {
    pub(super) env: &'n E,
    pub(super) log: &'n Log<E>,
    pub(super) consensus: &'n Consensus<E>,
    pub(super) driver: &'n Arc<Driver<E>>,
}

impl<E: MasterEnv> Workers<'_, E> {
    /// Registers a worker.
    pub(super) async fn register(&self, request: wire::Register) -> Result<wire::Registered, CallError> {
        if !self.consensus.has_quorum() {
            return Err(self.consensus.not_leader());
        }

        if let Some(address) = self.namesake(&request) {
            let refused = format!(
                "worker {} is already registered at {address}; choose another --name, or stop that worker first",
                request.name
            );
            return Ok(wire::Registered { incarnation: 0, refused });
        }

        let register = wire::command::Action::RegisterWorker(request);
        let reply = self.consensus.propose(&Principal::system(), register).await?;
        Ok(match reply {
            Outcome::Registered(registered) => registered,
            Outcome::Refused(refused) => wire::Registered { incarnation: 0, refused: refused.message },
            _ => wire::Registered { incarnation: 0, refused: "unexpected reply to the registration".into() },
        })
    }

    /// Answers a worker's long poll as soon as there are orders for the worker, or when the poll times out.
    pub(super) async fn poll(&self, poll: wire::Poll) -> Result<wire::PollAnswer, CallError> {
        let incarnation = poll.incarnation;
        let sequence = poll.sequence;
        let (answer, answered) = oneshot::channel();
        if !self.consensus.has_quorum() {
            return Err(self.consensus.not_leader());
        }

        // The sender of an outdated poll lives until the end of this call.
        let _outdated = {
            let mut leading = self.driver.leading();
            let Some(leading) = leading.as_mut() else { return Err(self.consensus.not_leader()) };
            leading.polls.add(incarnation, sequence, answer)
        };

        let closed = ClosedPoll { driver: self.driver, incarnation, sequence };
        self.reach_report_points(&poll);
        self.driver.handle_input(Input::Poll(poll));
        let answer = answered.await.map_err(|_| self.consensus.not_leader());
        // The caller has waited to the end, so disarm the guard.
        std::mem::forget(closed);
        let answer = answer?;

        // Before telling a worker that it is fenced or drained, confirm with a quorum that its incarnation has ended,
        // because this node's view may be out of date.
        let ends = !answer.fenced.is_empty() || answer.drained;
        let has_ended = |replica: &Replica<E::Rt>| replica.state.worker(incarnation).is_none();
        if ends {
            let is_confirmed = matches!(self.log.read(has_ended).await, Ok(true));
            if !is_confirmed {
                return Err(self.consensus.not_leader());
            }
        }
        Ok(answer)
    }

    /// If a different worker (one with another folder id) is already registered under the same name, returns its
    /// address. The registration must then be rejected, or the two workers would keep replacing each other.
    fn namesake(&self, request: &wire::Register) -> Option<String> {
        let state = self.consensus.state();
        let incarnation = state.worker_named(&request.name)?;
        let info = state.worker(incarnation)?.info.as_ref()?;

        let are_folders_known = info.folder != 0 && request.folder != 0;
        let is_other = are_folders_known && info.folder != request.folder;
        if is_other { Some(info.address.clone()) } else { None }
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
}

/// Tells the leader when the caller stops waiting for a poll's answer.
struct ClosedPoll<'n, E: MasterEnv> {
    driver: &'n Arc<Driver<E>>,
    incarnation: u64,
    sequence: u64,
}

impl<E: MasterEnv> Drop for ClosedPoll<'_, E> {
    fn drop(&mut self) {
        let Self { incarnation, sequence, .. } = *self;
        if let Some(leading) = self.driver.leading().as_mut() {
            leading.polls.take(incarnation, sequence);
        }
        self.driver.handle_input(Input::PollClosed { incarnation, sequence });
    }
}
