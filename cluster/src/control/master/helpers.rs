//! Asks idle workers to help with slow attempts. The leader keeps no state for this: a worker repeats its request while
//! it wants help, and helpers release their slots on their own when tasks need them (`node/worker/sharing`).

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;

use super::fleet::Fleet;
use super::scheduler::{ActiveJob, Scheduler};
use crate::control::state::State;

/// Maximum number of workers to which one request for help is forwarded.
const MAX_CALLED: usize = 256;
/// Maximum number of help requests in one poll answer. Each request contains a job spec of up to 64 KiB. Also limits
/// how many slow jobs are read from one poll.
const MAX_CALLS: usize = 8;

/// Asks idle workers to help worker `id` with its attempts of these jobs. Users with a quota of cores get no
/// helpers, because helpers would bypass the quota.
pub(super) fn call_helpers(state: &State, scheduler: &Scheduler, fleet: &mut Fleet, id: u64, jobs: &[u64]) {
    let Some(info) = state.worker(id).and_then(|worker| worker.info.as_ref()) else { return };

    for &job_id in jobs.iter().take(knob!(MAX_CALLS, 1, 2)) {
        let Some(job) = scheduler.job(job_id) else { continue };
        if state.access().quota(&job.record.principal).cores > 0 {
            continue;
        }

        let can_help = |helper: &u64| {
            let Some(worker) = fleet.get(*helper) else { return false };
            let has_room = worker.answer.calls.len() < knob!(MAX_CALLS, 1, 2);
            has_room && worker.can_run(job.offer, &job.record.spec.requires)
        };
        let call = call_to(&info.address, state, job);

        let idle = fleet.idle.iter().map(|(_, id)| *id);
        let helpers: Vec<u64> = idle.filter(can_help).take(knob!(MAX_CALLED, 1, 2)).collect();
        for helper in helpers {
            fleet.add_to_answer(helper, |answer| answer.calls.push(call.clone()));
        }
    }
}

/// A request to help the attempts of a job on the worker with this address.
pub(super) fn call_to(address: &str, state: &State, job: &ActiveJob) -> wire::HelpCall {
    wire::HelpCall {
        cluster: state.cluster(),
        job: job.record.id,
        spec: job.spec.clone(),
        address: address.into(),
        principal: job.record.principal.to_string(),
        remote: 0,
        is_last_resort: false,
    }
}
