//! The helper's side of work sharing. Each free slot runs a helper, which computes pieces of another attempt's work
//! until a task needs the slot.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::StreamExt as _;
use gristmill_engine::job::sharing::Sharing;
use gristmill_engine::job::{Context, Job};
use gristmill_engine::knob;
use gristmill_engine::sync::lock;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::help_request::State;
use gristmill_proto::v1::JobSpec;
use gristmill_raft::runtime::{AsyncRuntime, Select2};
use prost::Message as _;

use super::{HEARTBEAT, LEASE, MAX_BYTES};
use crate::node::env::Env;
use crate::node::paths;
use crate::node::rpc::{CallError, Method, Net as _};
use crate::node::worker::Inner;

/// Maximum number of help requests that a worker queues.
const MAX_CALLS: usize = 64;

/// The helpers of a worker.
#[derive(Default)]
pub(crate) struct Helpers(Mutex<Roster>);

impl Helpers {
    /// Total number of entries for queued calls and running helpers; 0 if there are none.
    pub(crate) fn len(&self) -> usize {
        let roster = lock(&self.0);
        roster.calls.len() + roster.running as usize + roster.stops.len()
    }

    /// Stops all helpers, even in the middle of a piece. The attempts that own those pieces then compute them.
    pub(crate) fn dismiss(&self) {
        let mut roster = lock(&self.0);
        roster.calls.clear();
        for stop in roster.stops.values() {
            stop.store(true, Relaxed);
        }
    }
}

#[derive(Default)]
struct Roster {
    /// Queued help requests. Helpers serve them round-robin.
    calls: VecDeque<wire::HelpCall>,
    running: u32,
    /// The stop flag of each helper, by helper number.
    stops: BTreeMap<u64, Arc<AtomicBool>>,
    /// Number of the last helper that was started.
    last: u64,
}

/// A running helper.
pub(super) struct Helper<E: Env> {
    worker: Arc<Inner<E>>,
    pub(super) request: wire::HelpRequest,
    /// Whether this helper is counted in `Roster::running`.
    has_slot: bool,
    /// Set to abort the piece that this helper is computing.
    stop: Arc<AtomicBool>,
    /// Set once a request has not got through.
    pub(super) is_cut_off: AtomicBool,
}

impl<E: Env> Inner<E> {
    /// Queues help requests, and starts a helper for each free slot.
    pub(in crate::node::worker) fn follow_calls(self: &Arc<Self>, incarnation: u64, calls: Vec<wire::HelpCall>) {
        let free = self.free_slots();
        let mut roster = lock(&self.helpers.0);
        for call in calls {
            if !roster.calls.contains(&call) && roster.calls.len() < knob!(MAX_CALLS, 1, 2) {
                roster.calls.push_back(call);
            }
        }

        while roster.running < free && !roster.calls.is_empty() {
            roster.running += 1;
            roster.last += 1;
            let request = wire::HelpRequest { incarnation, helper: roster.last, ..Default::default() };
            let stop = roster.stops.entry(request.helper).or_default().clone();
            let helper = Helper { worker: self.clone(), request, has_slot: true, stop, is_cut_off: false.into() };
            drop(E::Rt::spawn(helper.run()));
        }
    }

    /// A helper that takes no slot, and that no suspect dismisses.
    pub(super) fn helper_without_slot(self: &Arc<Self>, request: wire::HelpRequest) -> Helper<E> {
        let mut roster = lock(&self.helpers.0);
        roster.last += 1;
        let request = wire::HelpRequest { helper: roster.last, ..request };
        Helper { worker: self.clone(), request, has_slot: false, stop: Arc::default(), is_cut_off: false.into() }
    }

    fn free_slots(&self) -> u32 {
        let attempts = self.attempts();
        let is_ending = attempts.draining || self.stopped.load(Relaxed);
        if is_ending { 0 } else { self.options.slots.saturating_sub(attempts.busy()) }
    }
}

impl<E: Env> Helper<E> {
    async fn run(mut self) {
        loop {
            self.release_slot_if_needed();
            if !self.has_slot {
                return;
            }

            let Some(call) = self.next_call() else { return };
            let is_finished = self.help(&call).await.is_none();
            if is_finished {
                lock(&self.worker.helpers.0).calls.retain(|other| *other != call);
            }
        }
    }

    fn next_call(&self) -> Option<wire::HelpCall> {
        let calls = &mut lock(&self.worker.helpers.0).calls;
        // Reset the flag under the lock, so that this cannot undo a concurrent `dismiss`.
        self.stop.store(false, Relaxed);
        let call = calls.pop_front()?;
        calls.push_back(call.clone());
        Some(call)
    }

    /// Gives up the slot if there are more helpers than free slots.
    fn release_slot_if_needed(&mut self) {
        let free = self.worker.free_slots();
        let mut roster = lock(&self.worker.helpers.0);
        if self.has_slot && roster.running > free {
            roster.running -= 1;
            self.has_slot = false;
        }
    }

    /// Computes an owner's pieces until none is left or this helper must stop. Returns `None` if the owner needs no
    /// more help, or if this worker cannot help it.
    async fn help(&mut self, call: &wire::HelpCall) -> Option<()> {
        let worker = self.worker.clone();
        let spec = JobSpec::decode(call.spec.clone()).ok()?;
        let is_current = || worker.attempts().has_job(call.job);
        if !is_current() {
            return None;
        }
        let (job, _) = worker.apps.get(call.job, &spec, &call.principal, is_current).await.ok()?;
        let folder = worker.env.scratch().place(paths::CODE);
        let is_prepared = self.offload(&job, move |code, context| code.prepare_helper(&folder, context)).await?;
        if !is_prepared {
            return None;
        }
        self.request.cluster = call.cluster;
        self.request.job = call.job;
        self.request.ticket = 0;
        let mut result = Bytes::new();

        loop {
            self.release_slot_if_needed();
            if !self.has_slot || self.stop.load(Relaxed) {
                break;
            }

            let wire::Piece { ticket, content, .. } = self.send(call, State::Asks, result).await?;
            if ticket == 0 {
                return Some(());
            }

            self.request.ticket = ticket;
            let computed = self.compute(call, &job, content).await?;
            result = if computed.len() <= knob!(MAX_BYTES, 40, 60) { computed.into() } else { Bytes::new() };
        }

        self.send(call, State::Leaves, result).await;
        Some(())
    }

    /// Computes a piece, and renews its lease meanwhile. Returns `None` if the owner no longer wants the result.
    pub(super) async fn compute(&self, call: &wire::HelpCall, job: &Arc<dyn Job>, piece: Bytes) -> Option<Vec<u8>> {
        let mut work = std::pin::pin!(self.offload(job, move |code, context| code.compute(&piece, context)));
        loop {
            let heartbeat = E::Rt::sleep(knob!(HEARTBEAT, 100, 500));
            if let Select2::First(computed) = E::Rt::select2(work.as_mut(), heartbeat).await {
                return Some(computed.unwrap_or_default());
            }
            let answer = self.send(call, State::Computes, Bytes::new()).await;
            if answer.is_none() {
                self.stop.store(true, Relaxed);
                work.await;
                return None;
            }
        }
    }

    pub(super) fn offload<T: Send + 'static, F: FnOnce(&dyn Sharing, &Context<'_>) -> T + Send + 'static>(
        &self,
        job: &Arc<dyn Job>,
        work: F,
    ) -> impl Future<Output = Option<T>> + Send + use<E, T, F> {
        let env = self.worker.env.clone();
        let job = job.clone();
        let stop = self.stop.clone();
        async move {
            let data_bytes = 0;
            let done = env.offload(data_bytes, move |exec| {
                let code = job.tasks()?.sharing()?;
                if stop.load(Relaxed) {
                    return None;
                }
                Some(work(code, &Context { exec, observer: &(), stop: &stop }))
            });
            done.await?
        }
    }

    /// Sends a request to the owner. Returns `None` if the call fails or the owner wants this helper to stop.
    pub(super) async fn send(&self, call: &wire::HelpCall, state: State, result: Bytes) -> Option<wire::Piece> {
        let request = wire::HelpRequest { state: state.into(), result, ..self.request.clone() }.encode_to_vec();
        let mut answers =
            self.worker.env.net().fetch(&call.address, Method::Help, request.into(), knob!(LEASE, 1500, 3000));
        let answer = answers.next().await?;
        if matches!(answer, Err(CallError::NotSent(_) | CallError::Unknown(_))) {
            self.is_cut_off.store(true, Relaxed);
        }
        wire::Piece::decode(answer.ok()?).ok()
    }
}

impl<E: Env> Drop for Helper<E> {
    fn drop(&mut self) {
        // The runtime may shut down while a thread still computes a piece, so stop that thread.
        self.stop.store(true, Relaxed);
        let mut roster = lock(&self.worker.helpers.0);
        if self.has_slot {
            roster.running -= 1;
        }
        roster.stops.remove(&self.request.helper);
    }
}
