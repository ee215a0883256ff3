//! The owner's side of work sharing. A worker whose attempts have pieces of work to share requests helpers, hands out
//! the pieces, and takes a piece back when its helper's lease expires.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use gristmill_engine::job::Job;
use gristmill_engine::job::sharing::{Offers, Remote};
use gristmill_engine::knob;
use gristmill_engine::sync::lock;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::help_request::State;
use gristmill_proto::v1::JobSpec;
use gristmill_raft::runtime::{AsyncRuntime, Select2};

use super::{HEARTBEAT, LEASE, MAX_BYTES};
use crate::control::limits::SERVICES;
use crate::node::env::Env;
use crate::node::worker::Inner;

/// Interval at which an attempt checks its helpers, and asks for more.
const TICK: Duration = Duration::from_millis(250);
/// Interval at which a helper's pending request checks for a new piece. Polling is needed because the engine's threads
/// cannot wake an async task.
const LOOK: Duration = Duration::from_millis(5);
/// Maximum number of helpers for all attempts of one job on this worker. The attempts could not keep more helpers busy.
const MAX_HELPERS: usize = 1024;

/// The jobs whose attempts run here and may offer pieces.
#[derive(Default)]
pub(crate) struct Owners(Mutex<BTreeMap<u64, Owner>>);

impl Owners {
    pub(crate) fn len(&self) -> usize {
        lock(&self.0).len()
    }

    /// Lists, for the next poll, the remote functions whose calls no other worker has fetched yet.
    pub(crate) fn take_backlogs(&self) -> Vec<wire::RemoteBacklog> {
        let mut backlogs = Vec::new();
        for (&job, owner) in lock(&self.0).iter_mut() {
            let asks = std::mem::take(&mut owner.asks_for_services);
            for (remote, function) in (1..).zip(remotes(&*owner.job)) {
                if function.offers.has_backlog() {
                    backlogs.push(wire::RemoteBacklog { job, remote, attempts: owner.attempts, asks });
                }
            }
        }
        backlogs.truncate(SERVICES);
        backlogs
    }
}

struct Owner {
    job: Arc<dyn Job>,
    attempts: u32,
    /// Number of helpers that these attempts may have together.
    allowed: usize,
    helpers: Leases,
    /// The leases for each remote function.
    services: Vec<Leases>,
    /// Whether the next poll asks for workers for these functions.
    asks_for_services: bool,
}

impl Owner {
    fn new(job: &Arc<dyn Job>) -> Self {
        let helpers = Leases::default();
        let services = remotes(&**job).iter().map(|_| Leases::default()).collect();
        Self { job: job.clone(), attempts: 0, allowed: 0, helpers, services, asks_for_services: false }
    }

    /// Ages the leases of services. Returns whether calls wait for one.
    fn tick_services(&mut self, passed: Duration) -> bool {
        for (leases, function) in self.services.iter_mut().zip(remotes(&*self.job)) {
            leases.tick(&function.offers, passed);
        }
        self.asks_for_services = remotes(&*self.job).iter().any(|function| function.offers.has_backlog());
        self.asks_for_services
    }

    /// See [`Leases::serve`].
    fn serve(&mut self, request: &wire::HelpRequest) -> Option<wire::Piece> {
        let Some(index) = (request.remote as usize).checked_sub(1) else {
            let allowed = self.allowed.min(knob!(MAX_HELPERS, 1, 2));
            return self.helpers.serve(offers(&*self.job)?, request, allowed, knob!(MAX_BYTES, 40, 60));
        };

        let function = remotes(&*self.job).get(index)?;
        self.services.get_mut(index)?.serve(&function.offers, request, usize::MAX, usize::MAX)
    }
}

/// The leases of a job's helpers, keyed by the incarnation of the helper's worker and the helper's number on that worker.
#[derive(Default)]
struct Leases(BTreeMap<(u64, u64), Lease>);

#[derive(Default)]
struct Lease {
    /// Ticket of the piece that the helper is computing.
    ticket: Option<u64>,
    /// That piece, and the bytes of its result that have arrived.
    piece: Bytes,
    result: Vec<u8>,
    /// Time since its last request.
    silence: Duration,
}

/// Number of helpers that an attempt may have. Helpers count towards the job's `max_running_tasks`, which is split
/// equally among all tasks and their backup attempts. A task that is suspected of killing workers gets no helpers,
/// because it would kill their workers instead of its own.
pub(crate) fn allowed_helpers(assignment: &wire::Assignment, spec: &JobSpec) -> usize {
    if assignment.alone {
        return 0;
    }

    let tasks = assignment.maps as usize + assignment.reduces as usize;
    let attempts = if spec.no_backups { tasks } else { tasks * 2 };
    match spec.max_running_tasks as usize {
        0 => MAX_HELPERS,
        limit => (limit / attempts.max(1)).saturating_sub(1),
    }
}

fn offers(job: &dyn Job) -> Option<&Offers> {
    Some(job.tasks()?.sharing()?.offers())
}

fn remotes(job: &dyn Job) -> &[Remote] {
    let sharing = job.tasks().and_then(|tasks| tasks.sharing());
    sharing.map(|code| code.remotes()).unwrap_or_default()
}

impl Lease {
    /// The bytes of its piece from `offset` on, as far as they fit into a message.
    fn part_of_piece(&self, offset: u64) -> Bytes {
        let start = self.piece.len().min(offset as usize);
        let end = self.piece.len().min(start + knob!(MAX_BYTES, 40, 60));
        self.piece.slice(start..end)
    }

    /// Adds the next bytes of the result. Returns `false` if others are missing before them.
    fn add_to_result(&mut self, request: &wire::HelpRequest) -> bool {
        let is_next = request.offset == self.result.len() as u64;
        if is_next {
            self.result.extend_from_slice(&request.result);
        }
        is_next
    }
}

impl Leases {
    /// Ages all leases by `passed`, and reclaims the pieces of expired leases.
    fn tick(&mut self, offers: &Offers, passed: Duration) {
        for lease in self.0.values_mut() {
            lease.silence += passed;
        }
        let expired = self.0.extract_if(.., |_, lease| lease.silence > knob!(LEASE, 1500, 3000));
        for ticket in expired.filter_map(|(_, lease)| lease.ticket) {
            offers.finish(ticket, None);
        }
        offers.set_helpers(self.0.len());
    }

    /// Handles a helper's request. Returns `None` if the helper should stop. A helper gets no further piece if the job
    /// already has `allowed` other helpers, and none of more than `max_bytes`.
    fn serve(
        &mut self,
        offers: &Offers,
        request: &wire::HelpRequest,
        allowed: usize,
        max_bytes: usize,
    ) -> Option<wire::Piece> {
        let id = (request.incarnation, request.helper);
        let mut lease = self.0.remove(&id).unwrap_or_default();
        let gets_piece = request.state() == State::Asks && self.0.len() < allowed;
        let holds_lease = lease.ticket == Some(request.ticket);

        let mut piece = wire::Piece::default();
        let is_computing = match request.state() {
            State::Computes => holds_lease,
            State::Uploads => holds_lease && lease.add_to_result(request),
            State::Downloads if holds_lease => {
                piece.content = lease.part_of_piece(request.offset);
                true
            }
            _ => false,
        };
        if !is_computing && let Some(ticket) = lease.ticket {
            let has_result = holds_lease && lease.add_to_result(request);
            let Lease { result, .. } = std::mem::take(&mut lease);
            if has_result && !request.refusal.is_empty() {
                offers.refuse(ticket, request.refusal.clone());
            } else {
                offers.finish(ticket, if has_result { Some(result) } else { None });
            }
        }

        let offer = if gets_piece { offers.take(max_bytes) } else { None };
        if let Some((ticket, content)) = offer {
            lease.ticket = Some(ticket);
            lease.piece = Bytes::from_owner(content);
            piece = wire::Piece { ticket, content: lease.part_of_piece(0), len: lease.piece.len() as u64 };
        }

        let stays = gets_piece || lease.ticket.is_some();
        if stays {
            self.0.insert(id, Lease { silence: Duration::ZERO, ..lease });
        }
        offers.set_helpers(self.0.len());
        if stays { Some(piece) } else { None }
    }
}

/// Guard that counts an attempt and its allowed helpers in the job's `Owner` until it is dropped.
struct AttemptGuard<'c> {
    owners: &'c Owners,
    job: u64,
    allowed: usize,
}

impl Drop for AttemptGuard<'_> {
    fn drop(&mut self) {
        let mut owners = lock(&self.owners.0);
        if let Some(owner) = owners.get_mut(&self.job) {
            owner.attempts -= 1;
            owner.allowed -= self.allowed;
        }
        owners.retain(|_, owner| owner.attempts > 0);
    }
}

impl<E: Env> Inner<E> {
    /// Runs an attempt. Meanwhile requests up to `allowed` helpers for it, and expires the leases of silent helpers.
    pub(in crate::node::worker) async fn with_helpers<T: Send>(
        &self,
        id: u64,
        job: &Arc<dyn Job>,
        allowed: usize,
        attempt: impl Future<Output = T> + Send,
    ) -> T {
        let Some(offers) = offers(&**job) else { return attempt.await };
        let _guard = {
            let mut owners = lock(&self.owners.0);
            let owner = owners.entry(id).or_insert_with(|| {
                offers.set_helpers(0);
                Owner::new(job)
            });
            owner.attempts += 1;
            owner.allowed += allowed;
            AttemptGuard { owners: &self.owners, job: id, allowed }
        };

        let mut attempt = std::pin::pin!(attempt);
        loop {
            if let Select2::First(done) = E::Rt::select2(attempt.as_mut(), E::Rt::sleep(knob!(TICK, 50, 200))).await {
                return done;
            }

            if let Some(owner) = lock(&self.owners.0).get_mut(&id) {
                let passed = knob!(TICK, 50, 200) / owner.attempts;
                owner.helpers.tick(offers, passed);
                if owner.tick_services(passed) {
                    self.has_report.raise();
                }
            }
            let has_room = lock(&self.owners.0).get(&id).is_some_and(|owner| owner.helpers.0.len() < owner.allowed);
            let wants_help = offers.take_wanted();
            if wants_help && has_room {
                self.attempts().slow_jobs.insert(id);
                self.has_report.raise();
            }
        }
    }

    /// Answers a helper. `None` if it should stop.
    pub(in crate::node::worker) async fn serve_helper(&self, mut request: wire::HelpRequest) -> Option<wire::Piece> {
        let max_checks = knob!(HEARTBEAT, 100, 500).as_millis() / knob!(LOOK, 10, 50).as_millis();
        for _ in 0..max_checks {
            let piece = {
                let mut owners = lock(&self.owners.0);
                if request.cluster != self.cluster.load(Relaxed) {
                    return None;
                }
                owners.get_mut(&request.job)?.serve(&request)?
            };
            if piece.ticket != 0 || request.state() != State::Asks || request.is_hurried {
                return Some(piece);
            }

            request.ticket = 0;
            request.result = Bytes::new();
            E::Rt::sleep(knob!(LOOK, 10, 50)).await;
        }
        Some(wire::Piece::default())
    }
}

#[cfg(test)]
mod tests {
    use gristmill_engine::job::sharing::Status;

    use super::*;

    #[test]
    fn a_piece_returns_from_a_silent_helper_and_only_its_holder_gives_a_result() {
        let (offers, mut leases) = (Offers::default(), Leases::default());
        offers.offer(b"piece"[..].into());
        let send = |leases: &mut Leases, helper, state: State, ticket, result: &'static str| {
            let (state, result) = (state.into(), result.into());
            let request = wire::HelpRequest { helper, state, ticket, result, ..Default::default() };
            leases.serve(&offers, &request, 2, MAX_BYTES).map(|piece| piece.ticket)
        };
        assert_eq!(send(&mut leases, 1, State::Asks, 0, ""), Some(1));
        // The helper asks again, as if the answer had been lost, and gets the same piece.
        assert_eq!(send(&mut leases, 1, State::Asks, 0, ""), Some(1));
        leases.tick(&offers, LEASE);
        assert_eq!(send(&mut leases, 1, State::Computes, 1, ""), Some(0));
        leases.tick(&offers, LEASE);
        assert_eq!(send(&mut leases, 2, State::Asks, 0, ""), Some(0));
        leases.tick(&offers, TICK);
        assert_eq!(send(&mut leases, 2, State::Asks, 0, ""), Some(1));
        assert_eq!(send(&mut leases, 1, State::Computes, 1, ""), None);
        assert_eq!(send(&mut leases, 1, State::Leaves, 1, "late"), None);
        assert_eq!(offers.take_status(1), Status::Open { is_taken: true, losses: 2 });
        assert_eq!(send(&mut leases, 2, State::Leaves, 1, "result"), None);
        assert_eq!(offers.take_status(1), Status::Done(b"result".into()));
    }

    #[test]
    fn a_large_piece_and_its_result_travel_in_parts_and_a_gap_voids_the_result() {
        let offers = Offers::default();
        let mut leases = Leases::default();
        let content = [vec![1; MAX_BYTES], vec![2; 5]].concat();
        offers.offer(content.as_slice().into());
        let mut send = |state: State, ticket, offset, result: &'static str| {
            let state = state.into();
            let request = wire::HelpRequest { state, ticket, offset, result: result.into(), ..Default::default() };
            leases.serve(&offers, &request, 1, usize::MAX).unwrap_or_default()
        };

        let first = send(State::Asks, 0, 0, "");
        let rest = send(State::Downloads, 1, MAX_BYTES as u64, "");
        assert_eq!(first.len, content.len() as u64);
        assert_eq!([first.content, rest.content].concat(), content);
        send(State::Uploads, 1, 0, "re");
        send(State::Leaves, 1, 4, "lt");
        assert_eq!(offers.take_status(1), Status::Open { is_taken: false, losses: 1 });

        send(State::Asks, 0, 0, "");
        send(State::Uploads, 1, 0, "re");
        send(State::Uploads, 1, 2, "su");
        send(State::Leaves, 1, 4, "lt");
        assert_eq!(offers.take_status(1), Status::Done(b"result".into()));
    }
}
