//! Gathers the segments of a reducer. The reducer follows the leader's list of finished maps, and requests its segments from
//! each worker in bulk, from several workers at a time. It checks each segment against its digest.
//!
//! The reducer reports a segment as missing if it is damaged or cannot be fetched. The leader then sends another
//! location, or reruns the map. Segments on the reducer's own worker are read in place.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use gristmill_engine::knob;
use gristmill_engine::mem::digest::Digest;
use gristmill_engine::scratch::{self, Mapping as _, Slice};
use gristmill_engine::spill::segment::merged;
use gristmill_engine::task::{Segment, SegmentBytes};
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::failure::Cause;
use gristmill_raft::runtime::AsyncRuntime;
use prost::Message as _;

use super::lanes::{Lane, Lanes};
use super::receiver::Receiver;
use super::serve::MAX_SEGMENTS;
use super::stored::Indexes;
use crate::control::limits::FETCHED_PPM;
use crate::node::env::{Env, Note};
use crate::node::paths;
use crate::node::rpc::{CallError, Method, Net as _};
use crate::node::worker::Inner;
use crate::node::worker::attempt::{failure, scratch_failure};
use crate::node::worker::attempt_table::{Controls, Source};

/// Maximum number of segments fetched from the store in one request.
const MAX_STORED_SEGMENTS: usize = 64;
/// Maximum number of concurrent requests of a reducer, to workers and to the store combined.
const MAX_REQUESTS: usize = 4;
/// Fetched segments may use up to `1 / IN_MEMORY` of a task's memory. The rest spills to disk.
const IN_MEMORY: u64 = 8;
/// A request for fewer segments than this does not ask the worker to merge them.
const MIN_MERGED: usize = 8;
/// Maximum time without data from a worker before the fetch fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of failed requests to a worker after which its segments are reported as missing.
const MAX_FAILURES: u32 = 3;
/// Interval at which a reducer checks for more segments if no signal wakes it.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Where a fetched segment is held, after it has passed its digest check.
pub(super) enum Kept {
    Copied {
        lane: usize,
        offset: u64,
        len: u64,
    },
    /// Read in place from the map's output file on this worker.
    InPlace(Slice),
    /// Inside a merged segment, which is kept in the place of an earlier map.
    Merged,
}

impl Kept {
    /// A segment that spans from `offset` to the current end of `lane`.
    pub(super) fn since(lane: &Lane, offset: u64) -> Self {
        Self::Copied { lane: lane.number, offset, len: lane.len() - offset }
    }
}

/// Result of one fetch.
#[derive(Default)]
pub(super) struct Fetched {
    /// Results for the first `segments.len()` requested segments, in order. `None` marks a missing or damaged segment.
    pub(super) segments: Vec<Option<Kept>>,
    /// Why the remaining segments were not fetched.
    pub(super) trouble: Option<String>,
}

/// The reduce task for which segments are fetched.
#[derive(Clone, Copy)]
pub(super) struct Reducer<'a> {
    pub(super) cluster: u64,
    pub(super) task: &'a wire::Task,
    pub(super) indexes: &'a Indexes,
    pub(super) lanes: &'a Lanes,
}

impl<E: Env> Inner<E> {
    pub(super) fn lanes(&self, task: &wire::Task) -> Lanes {
        Lanes::new(&paths::attempt(task), knob!(self.options.task_memory / IN_MEMORY, 0, 4096))
    }

    /// Fetches all segments of a part, in the order of the maps. Waits for maps that have not finished. With
    /// `may_merge`, a merged segment can stand for those of several maps.
    pub(in crate::node::worker) async fn gather(
        &self,
        assignment: &wire::Assignment,
        task: &wire::Task,
        indexes: &Indexes,
        may_merge: bool,
        controls: &Controls,
    ) -> Result<Vec<Segment>, wire::Failure> {
        let mut has_segments = self.has_segments.listen();
        let mut gathered: Vec<Option<(Kept, Arc<Source>)>> = (0..assignment.maps).map(|_| None).collect();
        let lanes = self.lanes(task);
        let mut remaining = gathered.len();
        let mut failures = BTreeMap::new();

        // Each request with merging can cost the reduce task one read buffer, so memory limits their number.
        let mut merges_left = knob!(self.options.task_memory / IN_MEMORY / merged::OPEN_BYTES, 0, 2);
        while remaining > 0 {
            let lacks = |map: u32| matches!(gathered.get(map as usize), Some(None));
            let wanted = self.attempts().wanted(task, lacks);
            if wanted.is_empty() {
                E::Rt::select2(has_segments.wait(), E::Rt::sleep(knob!(CHECK_INTERVAL, 50, 300))).await;
                continue;
            }

            let reducer = Reducer { cluster: assignment.cluster, task, indexes, lanes: &lanes };
            let mut fetches = Vec::new();
            for (source, maps) in requests(wanted, task.partition) {
                let can_merge = may_merge && merges_left > 0;
                let merge = can_merge && maps.len() >= knob!(MIN_MERGED, 1, 2);
                if merge {
                    merges_left -= 1;
                }
                fetches.push(async move {
                    let fetched = self.fetch(reducer, &source, &maps, merge).await;
                    (source, maps, fetched)
                });
            }

            let mut running = stream::iter(fetches).buffer_unordered(knob!(MAX_REQUESTS, 1, 2));
            let mut pause = false;
            while let Some((source, maps, fetched)) = running.next().await {
                let Fetched { segments, trouble } = fetched.map_err(scratch_failure)?;
                let mut missing = Vec::new();
                let unanswered = &maps[segments.len()..];
                for (map, segment) in maps.iter().zip(segments) {
                    match segment {
                        Some(kept) => {
                            gathered[map.map as usize] = Some((kept, source.clone()));
                            remaining -= 1;
                        }
                        None => {
                            gathered[map.map as usize] = None;
                            missing.push(*map);
                        }
                    }
                }

                pause |= trouble.is_some() || !missing.is_empty();
                if let Some(what) = trouble {
                    controls.log.append(self.env.wall_ms(), &what);
                    self.env.note(Note::Trouble { what });
                    let count: &mut u32 = failures.entry(source.incarnation).or_default();
                    *count += 1;
                    if count.is_multiple_of(knob!(MAX_FAILURES, 1, 2)) {
                        missing.extend(unanswered);
                    }
                }
                self.missed(task, &missing);
            }

            let fetched_count = (gathered.len() - remaining) as u64;
            let progress_ppm = fetched_count * u64::from(FETCHED_PPM) / gathered.len() as u64;
            controls.progress.fetch_max((progress_ppm as u32).max(1), Relaxed);
            if pause {
                E::Rt::sleep(knob!(CHECK_INTERVAL, 50, 300)).await;
            }
        }

        controls.fetched.store(true, Relaxed);
        let by_map = gathered.into_iter().flatten().enumerate();
        let unmerged = by_map.filter(|(_, (kept, _))| !matches!(kept, Kept::Merged));
        let named = unmerged.map(|(map, (kept, source))| {
            let from = if source.is_store() { "the store" } else { &source.address };
            (format!("segment {} of map {map} from {from}", task.partition), kept)
        });
        self.segments(lanes, named).await
    }

    /// Maps the lanes into memory, and converts the fetched segments to the engine's type.
    pub(super) async fn segments(
        &self,
        lanes: Lanes,
        named: impl Iterator<Item = (String, Kept)>,
    ) -> Result<Vec<Segment>, wire::Failure> {
        let lanes = lanes.map(&self.env).await.map_err(scratch_failure)?;
        let segment = |(name, kept): (String, Kept)| {
            let bytes = match kept {
                Kept::Copied { lane, offset, len } => {
                    lanes.get(&lane).and_then(|bytes| Slice::new(bytes.clone(), offset, len))
                }
                Kept::InPlace(bytes) => Some(bytes),
                Kept::Merged => None,
            };
            let lost = || failure(Cause::Worker, format!("{name} was fetched, but is missing on this worker's disk"));
            let bytes = bytes.ok_or_else(lost)?;
            Ok(Segment { bytes: SegmentBytes::Mapped(bytes), name, digest: None })
        };
        named.map(segment).collect()
    }

    fn missed(&self, task: &wire::Task, maps: &[wire::FinishedMap]) {
        if maps.is_empty() {
            return;
        }

        let mut attempts = self.attempts();
        for map in maps {
            attempts.missed(task.job, task.epoch, *map);
        }
        drop(attempts);
        self.has_report.raise();
    }

    async fn fetch(
        &self,
        reducer: Reducer<'_>,
        source: &Source,
        maps: &[wire::FinishedMap],
        merge: bool,
    ) -> Result<Fetched, scratch::Error> {
        if source.incarnation == self.attempts().incarnation() && !source.is_store() {
            return Ok(self.in_place(reducer.task, maps.to_vec()).await);
        }

        let mut lane = reducer.lanes.take();
        let fetched = if source.is_store() {
            self.fetch_stored(reducer, maps, &mut lane).await
        } else {
            self.fetch_from(reducer, source, maps, merge, &mut lane).await
        };
        reducer.lanes.put(lane);
        fetched
    }

    async fn in_place(&self, task: &wire::Task, maps: Vec<wire::FinishedMap>) -> Fetched {
        let files = self.map_files.clone();
        let job = task.job;
        let part = task.partition;
        let checked = move |map| {
            let (bytes, digest) = files.segment(job, map, part)?;
            if Digest::of(bytes.bytes()) == digest { Some(Kept::InPlace(bytes)) } else { None }
        };
        match self.env.blocking(move || maps.into_iter().map(checked).collect()).await {
            Some(segments) => Fetched { segments, trouble: None },
            None => Fetched { segments: Vec::new(), trouble: Some("reading a segment panicked".into()) },
        }
    }

    async fn fetch_from(
        &self,
        Reducer { cluster, task, lanes, .. }: Reducer<'_>,
        Source { address, incarnation }: &Source,
        maps: &[wire::FinishedMap],
        merge: bool,
        lane: &mut Lane,
    ) -> Result<Fetched, scratch::Error> {
        let job = task.job;
        let part = task.partition;
        let incarnation = *incarnation;
        let request =
            wire::FetchRequest { job, part, maps: maps.to_vec(), cluster, incarnation, merge }.encode_to_vec();
        let mut answers =
            self.env.net().fetch(address, Method::Fetch, request.into(), knob!(STALL_TIMEOUT, 1000, 3000));

        let mut receiver = Receiver::new(lane.number, lane.len(), maps.len());
        let failed = loop {
            let decode = |bytes| wire::SegmentPiece::decode(bytes).map_err(|e| CallError::Unknown(e.to_string()));
            let answer = answers.next().await;
            match answer.map(|answer| answer.and_then(decode)) {
                Some(Ok(piece)) => {
                    let accepted = receiver.take(&piece);
                    if accepted.is_none() {
                        break Some("the answer does not fit the request".into());
                    }
                    lanes.write(&self.env, lane, piece.content).await?;
                }
                Some(Err(e)) => break Some(e.to_string()),
                None if receiver.segments.len() < maps.len() => break Some("the answer is incomplete".into()),
                None => break None,
            }
        };

        let trouble = failed.map(|why: String| format!("fetching segments from {address} failed: {why}"));
        Ok(Fetched { segments: receiver.segments, trouble })
    }
}

/// Divides the wanted segments into requests. Rotates the sources by `part`, so that reducers start with different workers.
pub(super) fn requests(
    mut wanted: Vec<(Arc<Source>, Vec<wire::FinishedMap>)>,
    part: u32,
) -> Vec<(Arc<Source>, Vec<wire::FinishedMap>)> {
    let first = part as usize % wanted.len().max(1);
    wanted.rotate_left(first);
    let mut requests = Vec::new();
    for (source, maps) in wanted {
        let max_segments = if source.is_store() { knob!(MAX_STORED_SEGMENTS, 1, 2) } else { knob!(MAX_SEGMENTS, 1, 3) };
        requests.extend(maps.chunks(max_segments).map(|maps| (source.clone(), maps.to_vec())));
    }
    requests
}
