//! Runs the remote functions of jobs on this worker. A service builds its function once, and then its helpers fetch
//! pieces from all workers on which calls wait, in turn. They hold a fixed number of pieces, however many workers ask.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use gristmill_engine::job::Job;
use gristmill_engine::job::sharing::Prepared;
use gristmill_engine::knob;
use gristmill_engine::sync::lock;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::help_request::State;
use gristmill_proto::v1::JobSpec;
use gristmill_raft::runtime::AsyncRuntime;
use prost::Message as _;

use super::MAX_BYTES;
use super::helper::Helper;
use crate::control::limits::SERVICES;
use crate::node::env::Env;
use crate::node::paths;
use crate::node::worker::Inner;

/// The pause of a helper that has asked each owner for a piece, and got none.
const PAUSE: Duration = Duration::from_millis(10);

/// For how long a service tells the leader that it cannot reach an owner, so that the leader calls another worker.
const UNREACHABLE_FOR: Duration = Duration::from_secs(30);

/// A job, and the number of one of its remote functions.
type Function = (u64, u32);

/// The services of a worker.
#[derive(Default)]
pub(crate) struct Services(Mutex<BTreeMap<Function, Service>>);

#[derive(Default)]
struct Service {
    /// A request for each worker whose attempts call the function. The next to be asked is first.
    owners: VecDeque<wire::HelpCall>,
    is_ready: bool,
    /// Whether building the function has failed. It then stays, so that the leader knows, and serves only as the last
    /// resort.
    is_broken: bool,
    /// Set when the first helper ends. The others must not go on without it.
    is_ending: bool,
    /// The helpers that are talking to an owner. The others stay until these are done, since an owner may be added.
    busy_helpers: usize,
    /// The addresses of the owners that it has lately failed to reach, each with its number of failures.
    unreachable: BTreeMap<String, u64>,
}

/// What a helper of a service does next.
enum Turn {
    /// Ask this owner, one of so many, for a piece.
    Ask(wire::HelpCall, usize),
    Pause,
    End,
}

impl Services {
    pub(crate) fn len(&self) -> usize {
        lock(&self.0).len()
    }

    /// The services, for a poll.
    pub(crate) fn list(&self) -> Vec<wire::RemoteService> {
        let services = lock(&self.0);
        let listed = |(&(job, remote), service): (&Function, &Service)| wire::RemoteService {
            job,
            remote,
            is_ready: service.is_ready,
            is_broken: service.is_broken,
            unreachable: service.unreachable.keys().cloned().collect(),
        };
        services.iter().map(listed).collect()
    }

    fn next_turn(&self, function: Function) -> Turn {
        let mut services = lock(&self.0);
        let Some(service) = services.get_mut(&function).filter(|service| !service.is_ending) else { return Turn::End };
        let Some(owner) = service.owners.pop_front() else {
            service.is_ending = service.busy_helpers == 0 && service.unreachable.is_empty() && !service.is_broken;
            return if service.is_ending { Turn::End } else { Turn::Pause };
        };

        service.owners.push_back(owner.clone());
        service.busy_helpers += 1;
        Turn::Ask(owner, service.owners.len())
    }

    fn change(&self, function: Function, change: impl FnOnce(&mut Service)) {
        if let Some(service) = lock(&self.0).get_mut(&function) {
            change(service);
        }
    }
}

impl<E: Env> Inner<E> {
    /// Starts a service for each function that has none, and tells the services where calls wait.
    pub(in crate::node::worker) fn serve_remotes(self: &Arc<Self>, incarnation: u64, calls: Vec<wire::HelpCall>) {
        let mut services = lock(&self.services.0);
        for call in calls {
            let has_room = services.len() < SERVICES;
            let service = match services.entry((call.job, call.remote)) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) if has_room => {
                    drop(E::Rt::spawn(self.clone().run_service(incarnation, call.clone())));
                    entry.insert(Service::default())
                }
                Entry::Vacant(_) => continue,
            };
            let is_known = service.owners.iter().any(|owner| owner.address == call.address);
            if !is_known && (call.is_last_resort || !service.is_broken) {
                service.owners.push_back(call);
            }
        }
    }

    /// Runs until no worker has attempts that call the function. One that asks later gets a new service.
    async fn run_service(self: Arc<Self>, incarnation: u64, call: wire::HelpCall) {
        let function = (call.job, call.remote);
        let wire::HelpCall { cluster, job, remote, .. } = call;
        let request = wire::HelpRequest { cluster, job, remote, incarnation, ..Default::default() };

        let prepared = self.prepare_service(&call, &request).await;
        self.services.change(function, |service| {
            service.is_ready = prepared.as_ref().is_ok_and(|(_, prepared)| prepared.is_built);
            service.is_broken = !service.is_ready;
            if service.is_broken {
                service.owners.clear();
            }
        });
        self.has_report.raise();

        let helpers = prepared.as_ref().map_or(1, |(_, prepared)| prepared.pieces.max(1));
        let job = prepared.map(|(job, _)| job);
        join_all((0..helpers).map(|_| self.fetch_pieces(&request, &job))).await;

        lock(&self.services.0).remove(&function);
        self.has_report.raise();
    }

    /// Returns the job's app and the state of the function, or why this worker cannot run the job's code.
    async fn prepare_service(
        self: &Arc<Self>,
        call: &wire::HelpCall,
        request: &wire::HelpRequest,
    ) -> Result<(Arc<dyn Job>, Prepared), String> {
        let spec = JobSpec::decode(call.spec.clone()).map_err(|e| e.to_string())?;
        let is_current = || self.attempts().has_job(call.job);
        let app = self.apps.get(call.job, &spec, &call.principal, is_current).await;
        let (job, _) = app.map_err(|failure| failure.message)?;

        let index = call.remote as usize - 1;
        let slots = self.options.slots as usize;
        let folder = self.env.scratch().place(paths::CODE);
        let helper = self.helper_without_slot(request.clone());
        let prepared = helper.offload(&job, move |code, context| code.prepare_remote(index, slots, &folder, context));
        let prepared = prepared.await.ok_or("the app has panicked")?.map_err(|e| e.to_string())?;
        Ok((job, prepared))
    }

    /// The work of one helper of a service.
    async fn fetch_pieces(self: &Arc<Self>, request: &wire::HelpRequest, job: &Result<Arc<dyn Job>, String>) {
        let function = (request.job, request.remote);
        let mut helper = self.helper_without_slot(request.clone());
        let mut misses = 0;
        while self.may_serve(request) {
            let (owner, owner_count) = match self.services.next_turn(function) {
                Turn::Ask(owner, count) => (owner, count),
                Turn::Pause => {
                    E::Rt::sleep(knob!(PAUSE, 20, 100)).await;
                    continue;
                }
                Turn::End => return,
            };

            helper.request.is_hurried = owner_count > 1;
            let served = self.serve_piece(&mut helper, &owner, job).await;
            self.services.change(function, |service| {
                service.busy_helpers -= 1;
                // What has caused the refusal may pass, so the next call gets a new service.
                service.is_ending |= job.is_err() && served == Some(true);
            });
            self.note_reach(function, &owner.address, helper.is_cut_off.load(Relaxed));
            if served.is_none() || helper.is_cut_off.load(Relaxed) {
                // The owner asks again if it still has calls.
                self.services.change(function, |service| service.owners.retain(|other| *other != owner));
                helper = self.helper_without_slot(request.clone());
            }

            misses = if served == Some(true) { 0 } else { misses + 1 };
            if misses >= owner_count {
                misses = 0;
                E::Rt::sleep(knob!(PAUSE, 20, 100)).await;
            }
        }
    }

    /// An owner counts as unreachable until it is reached, or [`UNREACHABLE_FOR`] after the last failure.
    fn note_reach(self: &Arc<Self>, function: Function, address: &str, is_cut_off: bool) {
        let mut services = lock(&self.services.0);
        let Some(Service { unreachable, .. }) = services.get_mut(&function) else { return };
        if !is_cut_off {
            unreachable.remove(address);
            return;
        }

        let failures = unreachable.entry(address.into()).or_default();
        *failures += 1;
        let failures = *failures;
        drop(services);
        self.has_report.raise();

        let worker = self.clone();
        let address = address.to_string();
        drop(E::Rt::spawn(async move {
            E::Rt::sleep(knob!(UNREACHABLE_FOR, 5000, 20_000)).await;
            let is_expired = |other: &String, count: &mut u64| *other == address && *count == failures;
            worker.services.change(function, |service| service.unreachable.retain(|a, n| !is_expired(a, n)));
        }));
    }

    fn may_serve(&self, request: &wire::HelpRequest) -> bool {
        let attempts = self.attempts();
        let is_current = attempts.incarnation() == request.incarnation && attempts.has_job(request.job);
        is_current && !attempts.draining && !self.stopped.load(Relaxed)
    }

    /// Returns whether the owner had a piece. `None` if it needs no more service, or cannot be reached.
    async fn serve_piece(
        &self,
        helper: &mut Helper<E>,
        owner: &wire::HelpCall,
        job: &Result<Arc<dyn Job>, String>,
    ) -> Option<bool> {
        helper.request.ticket = 0;
        let piece = helper.send(owner, State::Asks, Bytes::new()).await?;
        if piece.ticket == 0 {
            return Some(false);
        }

        helper.request.ticket = piece.ticket;
        let mut result = Bytes::new();
        match job {
            Ok(job) => {
                let content = download(helper, owner, piece).await?;
                result = helper.compute(owner, job, content).await?.into();
            }
            Err(reason) => helper.request.refusal = format!("worker {}: {reason}", self.options.name),
        }

        helper.request.offset = 0;
        let max_bytes = knob!(MAX_BYTES, 40, 60);
        while result.len() > max_bytes {
            helper.send(owner, State::Uploads, result.split_to(max_bytes)).await?;
            helper.request.offset += max_bytes as u64;
        }
        helper.send(owner, State::Leaves, result).await;
        Some(true)
    }
}

/// Fetches the rest of a piece.
async fn download<E: Env>(helper: &mut Helper<E>, owner: &wire::HelpCall, piece: wire::Piece) -> Option<Bytes> {
    if piece.content.len() as u64 >= piece.len {
        return Some(piece.content);
    }

    let mut content = Vec::new();
    content.try_reserve_exact(piece.len as usize).ok()?;
    content.extend_from_slice(&piece.content);
    while (content.len() as u64) < piece.len {
        helper.request.offset = content.len() as u64;
        let next = helper.send(owner, State::Downloads, Bytes::new()).await?;
        if next.content.is_empty() {
            return None;
        }
        content.extend_from_slice(&next.content);
    }
    Some(content.into())
}
