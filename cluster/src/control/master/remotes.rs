//! Finds workers for remote functions, which run on other workers than the tasks that call them. The leader knows only
//! what the latest polls say: where calls wait (a *backlog*), and who runs a function (a *service*).
//!
//! A service takes no slot, so tasks cannot keep it from running, and neither can another job's service.

use std::collections::BTreeMap;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;

use super::fleet::{Fleet, Worker};
use super::helpers::call_to;
use super::pool::Demand;
use super::scheduler::{ActiveJob, Scheduler};
use crate::control::spec::remote_requires;
use crate::control::state::State;

/// A worker's answer gets no further request once it has this many. Each contains a job spec of up to 64 KiB.
const MAX_CALLS: usize = 16;

/// A job, and the number of one of its remote functions.
type Function = (u64, u32);

/// The number of attempts whose calls wait, for each function.
fn waiting_attempts(fleet: &Fleet) -> BTreeMap<Function, u64> {
    let mut attempts = BTreeMap::new();
    for backlog in fleet.iter().flat_map(|(_, worker)| &worker.backlogs) {
        *attempts.entry((backlog.job, backlog.remote)).or_default() += u64::from(backlog.attempts);
    }
    attempts
}

fn service_of(worker: &Worker, function: Function) -> Option<&wire::RemoteService> {
    worker.services.iter().find(|service| (service.job, service.remote) == function)
}

/// Tells the workers of remote functions to fetch the calls that wait on worker `id`.
pub(super) fn call_workers(state: &State, scheduler: &Scheduler, fleet: &mut Fleet, id: u64) {
    let Some(info) = state.worker(id).and_then(|worker| worker.info.as_ref()) else { return };
    let Some(owner) = fleet.get(id) else { return };
    let asking = owner.backlogs.iter().filter(|backlog| backlog.asks);
    let functions = Vec::from_iter(asking.map(|backlog| (backlog.job, backlog.remote)));

    for function @ (job_id, remote) in functions {
        let Some(job) = scheduler.job(job_id) else { continue };
        let is_limited = state.access().quota(&job.record.principal).cores > 0 || job.record.spec.max_running_tasks > 0;
        let is_usable = |worker: &Worker| {
            let is_broken = service_of(worker, function).is_some_and(|service| service.is_broken);
            !is_broken && reaches(worker, function, &info.address)
        };

        // If none is usable, all try, so that the task gets their error.
        let mut able = able_workers(fleet, job, remote);
        let is_last_resort = !able.iter().any(|(_, worker)| is_usable(worker));
        able.retain(|(_, worker)| is_last_resort || is_usable(worker));

        let call = wire::HelpCall { remote, is_last_resort, ..call_to(&info.address, state, job) };
        for worker in choose_workers(fleet, able, function, is_limited) {
            let has_room = |worker: &Worker| worker.answer.calls.len() < knob!(MAX_CALLS, 1, 2);
            if fleet.get(worker).is_some_and(has_room) {
                fleet.add_to_answer(worker, |answer| answer.calls.push(call.clone()));
            }
        }
    }
}

/// The workers that may run a function.
fn able_workers<'f>(fleet: &'f Fleet, job: &ActiveJob, remote: u32) -> Vec<(u64, &'f Worker)> {
    let Some(requires) = remote_requires(&job.record.spec, remote) else { return Vec::new() };
    fleet.iter().filter(|(_, worker)| worker.stays() && worker.can_run(job.offer, requires)).collect()
}

fn reaches(worker: &Worker, function: Function, address: &str) -> bool {
    service_of(worker, function).is_none_or(|service| !service.unreachable.iter().any(|other| other == address))
}

/// The workers that run a function, and further ones until there is a slot for each attempt that waits. A job without
/// a limit gets twice as many workers as have built the function, so a short job loads its model on few.
fn choose_workers(fleet: &Fleet, mut able: Vec<(u64, &Worker)>, function: Function, is_limited: bool) -> Vec<u64> {
    able.sort_by_key(|(id, worker)| (service_of(worker, function).is_none(), worker.services.len(), *id));

    let attempts = waiting_attempts(fleet).get(&function).copied().unwrap_or(0);
    let services = able.iter().filter_map(|(_, worker)| service_of(worker, function));
    let ready_count = services.filter(|service| service.is_ready).count();
    let min_workers = if is_limited { 1 } else { 2 * ready_count };

    let mut chosen = Vec::new();
    let mut slots = 0;
    for (id, worker) in able {
        let is_enough = slots >= attempts && chosen.len() >= min_workers;
        if is_enough && service_of(worker, function).is_none() {
            break;
        }
        chosen.push(id);
        slots += u64::from(worker.slots);
    }
    chosen
}

/// The slots by which pools should grow, so that there is one for each attempt that waits for a remote function.
pub(super) fn demand(scheduler: &Scheduler, fleet: &Fleet) -> Vec<Demand> {
    let mut demand = Vec::new();
    for (function @ (job_id, remote), attempts) in waiting_attempts(fleet) {
        let Some(spec) = scheduler.job(job_id).map(|job| &job.record.spec) else { continue };
        let Some(requires) = remote_requires(spec, remote) else { continue };
        let serving = fleet.iter().filter(|(_, worker)| service_of(worker, function).is_some());
        let slots: u64 = serving.map(|(_, worker)| u64::from(worker.slots)).sum();

        if attempts > slots {
            let app = spec.app.clone().unwrap_or_default();
            demand.push(Demand { app: (app.name, app.build), requires: requires.to_vec(), waiting: attempts - slots });
        }
    }
    demand
}

/// The capabilities of each remote function for which a job's attempts wait.
pub(super) fn awaited<'j>(job: &'j ActiveJob, fleet: &Fleet) -> Vec<&'j [String]> {
    if job.record.spec.remote_needs.is_empty() {
        return Vec::new();
    }

    let functions = waiting_attempts(fleet).into_keys().filter(|(id, _)| *id == job.record.id);
    functions.filter_map(|(_, remote)| remote_requires(&job.record.spec, remote)).collect()
}

/// The name of a worker on which a job's calls wait, and which none of the function's workers can reach.
pub(super) fn unreached<'f>(job: &ActiveJob, state: &State, fleet: &'f Fleet) -> Option<&'f str> {
    if job.record.spec.remote_needs.is_empty() {
        return None;
    }

    for (id, owner) in fleet.iter() {
        let Some(info) = state.worker(id).and_then(|worker| worker.info.as_ref()) else { continue };
        for backlog in owner.backlogs.iter().filter(|backlog| backlog.job == job.record.id) {
            let able = able_workers(fleet, job, backlog.remote);
            let is_reached =
                able.iter().any(|(_, worker)| reaches(worker, (backlog.job, backlog.remote), &info.address));
            if !able.is_empty() && !is_reached {
                return Some(&owner.name);
            }
        }
    }
    None
}
