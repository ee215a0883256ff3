//! Segments in the store: those that a draining worker or a `--phase map` job uploads, and those that reducers read from
//! there. The segments of a map are one object, and their index is another.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use gristmill_engine::knob;
use gristmill_engine::mem::digest::Digester;
use gristmill_engine::scratch;
use gristmill_engine::task::Segment;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::failure::Cause;

use super::gather::{Fetched, Kept};
use super::lanes::{Lane, Lanes};
use crate::control::commit;
use crate::control::limits::FETCHED_PPM;
use crate::node::env::Env;
use crate::node::worker::Inner;
use crate::node::worker::attempt::{failure, of_scratch, of_store};
use crate::node::worker::attempt_table::Controls;
use crate::node::{index, objects};
use crate::store::{self, Name, READ, Store as _};

/// Why the segments of a finished map were not uploaded.
#[derive(Debug, thiserror::Error)]
pub(in crate::node::worker) enum NotStored {
    #[error("the segments of map {map} are missing or damaged on this worker's disk; the map runs again")]
    Lost { map: u32 },
    #[error("cannot upload the segments of map {map}: {source}")]
    Store { map: u32, source: store::Error },
}

/// Why a segment was not read from the store.
enum NotRead {
    /// The object ends at this offset.
    Short(u64),
    Damaged,
    Store(store::Error),
    Disk(scratch::Error),
}

impl<E: Env> Inner<E> {
    /// Uploads the segments of a finished map, unless they are missing or damaged on disk.
    pub(in crate::node::worker) async fn store_segments(
        &self,
        cluster: u64,
        task: &wire::Task,
    ) -> Result<(), NotStored> {
        let (files, wire::Task { job, partition: map, attempt, .. }) = (self.map_files.clone(), *task);
        let intact = self.env.blocking(move || files.intact(job, wire::FinishedMap { map, attempt })).await.flatten();
        let (segments, slots) = intact.ok_or(NotStored::Lost { map })?;
        let index = index::encode(&wire::SegmentIndex { slots, ..Default::default() });
        let name = commit::segments(cluster, job, map, attempt.unwrap_or_default().into());
        let failed = |source| NotStored::Store { map, source };
        objects::put(&self.env, &format!("{name}.index"), Arc::new(index)).await.map_err(failed)?;
        objects::put(&self.env, &name, Arc::new(segments)).await.map_err(failed)
    }

    /// Fetches segments of the reducer's own job.
    pub(super) async fn fetch_stored(
        &self,
        (cluster, task): (u64, &wire::Task),
        maps: &[wire::FinishedMap],
        (lanes, lane): (&Lanes, &mut Lane),
    ) -> Result<Fetched, scratch::Error> {
        let mut fetched = Fetched::default();
        for map in maps {
            let name = commit::segments(cluster, task.job, map.map, map.attempt.unwrap_or_default().into());
            let read = async {
                let index = objects::whole(&self.env, &format!("{name}.index")).await.map_err(NotRead::Store)?;
                let slots = index::decode(&index).unwrap_or_default().slots;
                self.read_stored(&name, slots.get(task.partition as usize).ok_or(NotRead::Damaged)?, (lanes, lane))
                    .await
            };
            match read.await {
                Err(NotRead::Disk(e)) => return Err(e),
                Err(NotRead::Store(e)) if e.kind != store::Kind::NotFound => {
                    fetched.trouble = Some(format!("fetching segments from the store failed: {e}"));
                    break;
                }
                read => fetched.segments.push(read.ok()),
            }
        }
        Ok(fetched)
    }

    /// Fetches all segments of a part for a `--phase reduce` job, in the order of the maps.
    pub(in crate::node::worker) async fn gather_stored(
        &self,
        task: &wire::Task,
        plan: &wire::PlanFile,
        controls: &Controls,
    ) -> Result<Vec<Segment>, wire::Failure> {
        let (lanes, mut named) = (self.lanes(task), Vec::new());
        let mut lane = lanes.take();
        for (map, wire::StoredSegments { name: object, slots }) in plan.segments.iter().enumerate() {
            let slot = slots.get(task.partition as usize);
            let slot = slot.ok_or_else(|| failure(Cause::Worker, format!("the plan lacks a segment of map {map}")))?;
            let name = format!("segment {} of map {map} in {object} at byte {}", task.partition, slot.offset);
            // A retry would read the same bytes.
            let changed = |what| failure(Cause::InputChanged, format!("{what}; run the `--phase map` job again"));
            let end = slot.offset.saturating_add(slot.length);
            let kept = self.read_stored(object, slot, (&lanes, &mut lane)).await.map_err(|why| match why {
                NotRead::Short(at) => changed(format!("{object} ends at byte {at} instead of {end}")),
                NotRead::Damaged => changed(format!("{name} is damaged")),
                NotRead::Store(e) => of_store(e),
                NotRead::Disk(e) => of_scratch(e),
            })?;
            named.push((name, kept));
            let done = (map as u64 + 1) * u64::from(FETCHED_PPM) / plan.segments.len() as u64;
            controls.progress.fetch_max(done as u32, Relaxed);
        }
        lanes.put(lane);
        controls.fetched.store(true, Relaxed);
        self.segments(lanes, named.into_iter()).await
    }

    /// Appends a segment to a lane, and checks it against its digest.
    async fn read_stored(
        &self,
        name: &str,
        slot: &wire::SegmentSlot,
        (lanes, lane): (&Lanes, &mut Lane),
    ) -> Result<Kept, NotRead> {
        let (name, begun) = (&Name::new(name).map_err(NotRead::Store)?, lane.len());
        let mut digester = Digester::default();
        let (mut from, end) = (slot.offset, slot.offset.saturating_add(slot.length));
        while from < end {
            let range = from..end.min(from + knob!(READ, input / 16));
            let bytes = objects::patiently::<E::Rt, _, _>(|| self.env.store().get(name, range.clone())).await;
            let bytes = bytes.map_err(NotRead::Store)?;
            if bytes.is_empty() {
                return Err(NotRead::Short(from));
            }
            from += bytes.len() as u64;
            digester.update(&bytes);
            lanes.write(&self.env, lane, bytes.into()).await.map_err(NotRead::Disk)?;
        }
        (slot.digest == digester.finish().0[..]).then(|| Kept::since(lane, begun)).ok_or(NotRead::Damaged)
    }
}
