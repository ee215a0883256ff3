//! Commands that register, drain and remove workers. An incarnation is one registration of a worker, and is identified
//! by the log index of that registration. When an incarnation ends, the segments on the worker's disk are marked as
//! lost.

use std::collections::BTreeSet;
use std::sync::Arc;

use gristmill_engine::error::Advice;
use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::refused::Code;
use gristmill_proto::internal::v1::reply::Outcome;

use super::{ACCEPTED, ALREADY, ApplyContext, Change};
use crate::control::job::Job;
use crate::control::jobs::Jobs;
use crate::control::limits;
use crate::control::refusal::{Decision, refused};
use crate::control::task::truncate;
use crate::control::workers::Workers;

impl Workers {
    /// Registers a worker. Removes any earlier incarnation with the same name, since the names of live workers are
    /// unique.
    pub(super) fn register(
        &mut self,
        cx: &mut ApplyContext,
        jobs: &mut Jobs,
        info: wire::Register,
    ) -> Decision<Outcome> {
        check(&info)?;
        if let Some(before) = self.names.get(info.name.as_str()).copied() {
            self.end(cx, jobs, before, "it registered again");
        }

        if self.live.len() >= limits::WORKERS {
            let message = format!("the cluster already has {} workers", limits::WORKERS);
            return Err(refused(Code::Limit, message, "use fewer workers with more slots"));
        }

        let incarnation = cx.index;
        self.insert(wire::WorkerRecord { incarnation, info: Some(info), draining: false });
        cx.changes.push(Change::Worker(incarnation));
        Ok(Outcome::Registered(wire::Registered { incarnation, refused: String::new() }))
    }

    pub(super) fn remove_worker(
        &mut self,
        cx: &mut ApplyContext,
        jobs: &mut Jobs,
        remove: wire::RemoveWorker,
    ) -> Outcome {
        let why = truncate(remove.why, limits::INCIDENT_BYTES);
        let removed = self.end(cx, jobs, remove.incarnation, &why);
        if removed.is_some() { ACCEPTED } else { ALREADY }
    }

    pub(super) fn drain(
        &mut self,
        cx: &mut ApplyContext,
        jobs: &mut Jobs,
        drain: wire::DrainWorker,
    ) -> Decision<Outcome> {
        let incarnation = drain.incarnation;
        let worker = self.live.get_mut(&incarnation).ok_or_else(|| no_worker(incarnation))?;
        if worker.draining && drain.why.is_empty() {
            return Ok(ALREADY);
        }

        let worker = Arc::make_mut(worker);
        let name = worker.info.as_ref().map(|info| info.name.clone()).unwrap_or_default();
        if !worker.draining {
            worker.draining = true;
            cx.changes.push(Change::Worker(incarnation));
        }

        if !drain.why.is_empty() {
            let affected = drain.jobs.into_iter().take(limits::DRAINED_JOBS).collect();
            jobs.note_leaving(cx, incarnation, name, &truncate(drain.why, limits::INCIDENT_BYTES), affected);
        }
        Ok(ACCEPTED)
    }

    pub(super) fn worker_drained(
        &mut self,
        cx: &mut ApplyContext,
        jobs: &mut Jobs,
        incarnation: u64,
    ) -> Decision<Outcome> {
        if self.drained.contains_key(&incarnation) {
            return Ok(ALREADY);
        }

        let worker = self.live.get(&incarnation).ok_or_else(|| no_worker(incarnation))?;
        if !worker.draining {
            return Err(refused(Code::State, format!("worker {incarnation} is not draining"), ""));
        }

        if jobs.with_maps_on(incarnation).next().is_some() {
            let message = format!("worker {incarnation} has segments that jobs still need");
            return Err(refused(Code::State, message, ""));
        }

        let no_reason = "";
        let uid = self.end(cx, jobs, incarnation, no_reason).unwrap_or_default();
        self.drained.insert(incarnation, uid);
        while self.drained.len() > knob!(limits::DRAINED, 1, 2) {
            let Some(oldest) = self.drained.get_min().map(|(incarnation, _)| *incarnation) else { break };
            self.drained.remove(&oldest);
        }
        Ok(ACCEPTED)
    }

    /// Removes an incarnation and returns the UID of its pod. In every job that may still need segments from this
    /// worker, marks them as lost and records `why` in the history.
    fn end(&mut self, cx: &mut ApplyContext, jobs: &mut Jobs, incarnation: u64, why: &str) -> Option<Arc<str>> {
        let info = self.remove(incarnation)?;
        cx.changes.push(Change::Worker(incarnation));
        jobs.lose_worker(cx, incarnation, &info.name, why);
        Some(info.uid.into())
    }
}

impl Jobs {
    /// Jobs that may need segments on this worker.
    fn with_maps_on(&self, incarnation: u64) -> impl Iterator<Item = u64> + '_ {
        let has_maps = move |job: &Job| job.maps_on(incarnation).next().is_some();
        self.unarchived.values().filter(move |job| has_maps(job)).map(|job| job.id)
    }

    /// Adds a "worker leaves" incident to the history of each affected job, unless it is already there. The affected
    /// jobs are those in `affected`, which run tasks on the worker, and those with segments on the worker.
    fn note_leaving(
        &mut self,
        cx: &ApplyContext,
        incarnation: u64,
        worker: String,
        why: &str,
        mut affected: BTreeSet<u64>,
    ) {
        affected.extend(self.with_maps_on(incarnation));
        let kind = wire::incident::Kind::WorkerLeaves.into();
        let incident = wire::Incident { at_ms: cx.now_ms, kind, worker, detail: why.into(), ..Default::default() };
        for job in affected {
            let Some(job) = self.get_mut(job).filter(|job| job.is_open()) else { continue };
            let is_same = |before: &Arc<wire::Incident>| {
                before.kind == kind && before.worker == incident.worker && before.detail == incident.detail
            };
            if !job.incidents.iter().any(is_same) {
                job.add_incident(incident.clone());
            }
        }
    }

    /// Marks the segments on a worker as lost, and records why in the histories of the jobs that may need them.
    fn lose_worker(&mut self, cx: &mut ApplyContext, incarnation: u64, worker: &str, why: &str) {
        let affected: Vec<u64> = self.with_maps_on(incarnation).collect();
        for job in affected {
            let Some(job) = self.get_mut(job) else { continue };
            let maps: Vec<u32> = job.maps_on(incarnation).collect();
            let tasks = u32::try_from(maps.len()).unwrap_or(u32::MAX);
            for map in maps {
                job.lose_segments(cx, map);
            }

            job.add_incident(wire::Incident {
                at_ms: cx.now_ms,
                kind: wire::incident::Kind::WorkerLost.into(),
                worker: worker.to_string(),
                tasks,
                detail: why.to_string(),
                ..wire::Incident::default()
            });
        }
    }
}

/// Whether the apps that a worker or a pool offers are within the limits.
pub(super) fn are_valid_apps(apps: &[wire::AppOffer]) -> bool {
    let is_valid = |app: &wire::AppOffer| {
        (1..=limits::SHORT_NAME_BYTES).contains(&app.name.len()) && app.build.len() <= limits::SHORT_NAME_BYTES
    };
    apps.len() <= limits::APPS && apps.iter().all(is_valid)
}

fn check(info: &wire::Register) -> Decision<()> {
    let bounds = [
        ((1..=limits::LONG_NAME_BYTES).contains(&info.name.len()), "its name must have 1 to 128 bytes"),
        ((1..=256).contains(&info.address.len()), "its address must have 1 to 256 bytes"),
        ((1..=limits::SLOTS).contains(&info.slots), "it must have 1 to 1024 slots"),
        (are_valid_apps(&info.apps), "it can offer at most 256 apps"),
        (info.uid.len() <= limits::SHORT_NAME_BYTES, "its UID can have at most 64 bytes"),
        (limits::are_capabilities(&info.capabilities), "it can have at most 16 capabilities, of 1 to 64 bytes"),
    ];
    match bounds.into_iter().find(|(holds, _)| !holds) {
        Some((_, message)) => Err(refused(Code::Invalid, format!("the worker is invalid: {message}"), "")),
        None => Ok(()),
    }
}

fn no_worker(incarnation: u64) -> wire::Refused {
    refused(Code::NotFound, format!("worker {incarnation} is not registered"), Advice::SeeWorkers)
}
