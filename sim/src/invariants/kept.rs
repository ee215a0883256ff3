//! Invariant 21: No object of a job is deleted before the job's history is stored, and segments are where the leader says, unless the
//! worker's disk lost them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::FutureExt as _;
use gristmill_cluster::control::commit;
use gristmill_cluster::store::{Name, Store as _};
use gristmill_engine::scratch::Scratch as _;
use gristmill_proto::internal::v1 as wire;

use super::{Violation, violation};
use crate::attempts::{AttemptId, id};
use crate::cluster::{CLUSTER, Cluster};
use crate::observation::Observation;
use crate::runtime::now;
use crate::store::Change;
use crate::timeline::Timeline;

#[derive(Default)]
pub(super) struct Watch {
    /// When each job's history was first stored.
    histories: BTreeMap<u64, Duration>,
    /// Jobs whose files the leader told a worker to delete.
    dropped: BTreeSet<u64>,
    /// Attempts whose files the leader told a worker to delete.
    discarded: BTreeSet<AttemptId>,
    /// Jobs that are streams. Their parts are deleted once they are read.
    streams: BTreeSet<u64>,
}

impl Watch {
    pub(super) fn histories(&self) -> &BTreeMap<u64, Duration> {
        &self.histories
    }

    pub(super) fn changed(&mut self, change: &Change) -> Option<Violation> {
        if let Change::Put(name) = change
            && let Some(job) = super::number_of_history(name.as_str())
        {
            self.histories.entry(job).or_insert_with(now);
        }

        // Treat a rename as a deletion: in stores that publish by renaming, a job's folder is renamed before it is
        // deleted.
        let (Change::Deleted(name) | Change::Renamed { to: name, .. }) = change else { return None };
        let job = commit::job_of(CLUSTER, &format!("{name}/"))?;

        // Datasets are exempt, because they are deleted as soon as no pass needs them. Other invariants catch an early
        // deletion, which fails the job or changes its output.
        let first_dataset = commit::datasets(CLUSTER, job, 0);
        let dataset_prefix = first_dataset.trim_end_matches('0');
        if name.as_str().starts_with(dataset_prefix) {
            return None;
        }

        let part_prefix = commit::scratch(CLUSTER, job) + "part-";
        if self.streams.contains(&job) && name.as_str().starts_with(&part_prefix) {
            return None;
        }

        if self.histories.contains_key(&job) {
            return None;
        }

        let what = format!("an object of job {job} was deleted before the job's history was stored: {change:?}");
        Some(violation(21, what))
    }

    pub(super) fn observe(
        &mut self,
        observation: &Observation,
        timeline: &Timeline,
        cluster: &Cluster,
    ) -> Option<Violation> {
        match observation {
            Observation::Poll(poll) => poll.missing.iter().find_map(|missing| {
                let attempt = missing.attempt?;
                let worker = timeline.attempts.get(&id(attempt))?.worker;
                self.check_segments(cluster, timeline, missing.job, missing.map, attempt, worker)
            }),
            Observation::Answer(_, answer) => {
                let assigned = answer.assignments.iter().filter_map(|assignment| timeline.attempt_of(assignment.task));
                let of_streams = assigned.filter(|attempt| attempt.spec.read_ahead > 0);
                self.streams.extend(of_streams.map(|attempt| attempt.job()));
                self.dropped.extend(&answer.drop_jobs);
                self.discarded.extend(answer.discard.iter().map(|attempt| id(*attempt)));

                for update in &answer.segments {
                    for place in &update.places {
                        let Some(attempt) = place.attempt else { continue };
                        let found =
                            self.check_segments(cluster, timeline, update.job, place.map, attempt, place.incarnation);
                        if found.is_some() {
                            return found;
                        }
                    }
                }
                None
            }
            _ => None,
        }
    }

    /// Returns a violation if a finished map's segments are missing from this worker, or from the store if
    /// `incarnation` is 0.
    fn check_segments(
        &self,
        cluster: &Cluster,
        timeline: &Timeline,
        job: u64,
        map: u32,
        attempt: wire::Attempt,
        incarnation: u64,
    ) -> Option<Violation> {
        let may_go = self.dropped.contains(&job) || self.discarded.contains(&id(attempt));
        if may_go || self.histories.contains_key(&job) {
            return None;
        }

        let wire::Attempt { term, counter } = attempt;
        let (is_there, place) = match timeline.intact(incarnation, cluster) {
            Some(worker) => {
                let file = format!("jobs/{job}/map-{map}.{term}-{counter}/segments");
                (worker.scratch()?.size(&file).is_ok(), worker.address.as_str())
            }
            None if incarnation == 0 => {
                let name = Name::new(commit::segments(CLUSTER, job, map, attempt.into())).ok()?;
                let meta = cluster.store.memory().head(&name).now_or_never()?;
                (meta.is_ok(), "the store")
            }
            None => return None,
        };

        if is_there {
            return None;
        }
        Some(violation(21, format!("{place} lacks the segments of map {map} of job {job}, attempt {attempt:?}")))
    }
}
