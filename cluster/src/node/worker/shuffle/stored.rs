//! Segments in the store. Draining or unreachable workers and `--phase map` jobs upload them, and reducers read them. The segments of a map
//! form one object, and their index another. A worker reads each index once, and each segment with a separate call.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use futures_util::{Stream, StreamExt as _, stream};
use gristmill_engine::knob;
use gristmill_engine::mem::digest::{Digest, Digester};
use gristmill_engine::scratch;
use gristmill_engine::sync::lock;
use gristmill_engine::task::Segment;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::failure::Cause;

use super::gather::{Fetched, Kept, Reducer};
use super::lanes::{Lane, Lanes};
use crate::control::commit;
use crate::control::limits::FETCHED_PPM;
use crate::node::env::Env;
use crate::node::worker::Inner;
use crate::node::worker::attempt::{failure, scratch_failure, store_failure};
use crate::node::worker::attempt_table::Controls;
use crate::node::{index, objects};
use crate::store::{self, Name, READ, Store as _};

/// Maximum number of segments of one request that are read at the same time.
const MAX_READS: usize = 16;
/// Maximum size of a segment's first read, in bytes. Only first reads run concurrently.
const FIRST_READ: u64 = READ / MAX_READS as u64;
/// Maximum number of index entries that a worker caches per job, at 32 bytes each. Indexes that do not fit are read
/// again by each reducer.
const MAX_SLOTS: usize = 1 << 20;

/// The byte range of a segment in its object, and the segment's digest.
#[derive(Clone, Copy)]
struct Slot {
    offset: u64,
    end: u64,
    digest: Digest,
}

impl Slot {
    fn of(slot: &wire::SegmentSlot) -> Self {
        let digest = Digest(slot.digest[..].try_into().unwrap_or_default());
        Self { offset: slot.offset, end: slot.offset.saturating_add(slot.length), digest }
    }
}

/// Cached indexes of a job's stored maps, by the name of the object with the segments. All of the job's reducers on a
/// worker share them.
#[derive(Default)]
pub(in crate::node::worker) struct Indexes(Mutex<BTreeMap<String, Vec<Slot>>>);

impl Indexes {
    async fn slot<E: Env>(&self, env: &E, name: &str, part: u32) -> Result<Slot, NotRead> {
        let of_part = |slots: &Vec<Slot>| slots.get(part as usize).copied();
        if let Some(slot) = lock(&self.0).get(name).and_then(of_part) {
            return Ok(slot);
        }

        let index = objects::whole(env, &format!("{name}.index")).await.map_err(NotRead::Store)?;
        let index = index::decode(&index).unwrap_or_default();
        let slots: Vec<Slot> = index.slots.iter().map(Slot::of).collect();
        let slot = of_part(&slots).ok_or(NotRead::Damaged)?;
        let mut cached = lock(&self.0);
        if cached.len() * slots.len() < knob!(MAX_SLOTS, 0, 8) {
            cached.insert(name.into(), slots);
        }
        Ok(slot)
    }
}

/// A segment whose first bytes were read.
struct Begun {
    name: Name,
    slot: Slot,
    first: Vec<u8>,
}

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
        let files = self.map_files.clone();
        let wire::Task { job, partition: map, attempt, .. } = *task;
        let intact = self.env.blocking(move || files.intact(job, wire::FinishedMap { map, attempt })).await.flatten();
        let (segments, slots) = intact.ok_or(NotStored::Lost { map })?;
        let index = index::encode(&wire::SegmentIndex { slots, ..Default::default() });
        let name = commit::segments(cluster, job, map, attempt.unwrap_or_default().into());
        let failed = |source| NotStored::Store { map, source };
        objects::put(&self.env, &format!("{name}.index"), Arc::new(index)).await.map_err(failed)?;
        objects::put(&self.env, &name, Arc::new(segments)).await.map_err(failed)
    }

    /// Fetches segments that maps of the reducer's own job have uploaded to the store.
    pub(super) async fn fetch_stored(
        &self,
        Reducer { cluster, task, indexes, lanes }: Reducer<'_>,
        maps: &[wire::FinishedMap],
        lane: &mut Lane,
    ) -> Result<Fetched, scratch::Error> {
        let begin = async |map: wire::FinishedMap| {
            let name = commit::segments(cluster, task.job, map.map, map.attempt.unwrap_or_default().into());
            let slot = indexes.slot(&self.env, &name, task.partition).await?;
            self.begin_stored(&name, slot).await
        };
        let mut first_reads = in_groups(maps.iter().copied().map(begin));
        let mut fetched = Fetched::default();

        while let Some(begun) = first_reads.next().await {
            match self.finish_stored(begun, lanes, lane).await {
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
        let slot = |(map, stored): (usize, &wire::StoredSegments)| {
            let slot = stored.slots.get(task.partition as usize).map(|slot| (stored.name.clone(), Slot::of(slot)));
            slot.ok_or_else(|| failure(Cause::Worker, format!("the plan lacks a segment of map {map}")))
        };
        let slots: Vec<(String, Slot)> = plan.segments.iter().enumerate().map(slot).collect::<Result<_, _>>()?;
        let lanes = self.lanes(task);
        let mut named = Vec::new();
        let mut lane = lanes.take();
        let mut first_reads = in_groups(slots.iter().map(|(object, slot)| self.begin_stored(object, *slot)));

        while let Some(begun) = first_reads.next().await {
            let map = named.len();
            let (object, slot) = &slots[map];
            let name = format!("segment {} of map {map} in {object} at byte {}", task.partition, slot.offset);

            // Fail the job instead of retrying the task: a retry would read the same bad bytes.
            let changed = |problem| failure(Cause::InputChanged, format!("{problem}; run the `--phase map` job again"));
            let kept = self.finish_stored(begun, &lanes, &mut lane).await.map_err(|why| match why {
                NotRead::Short(end) => changed(format!("{object} ends at byte {end} instead of {}", slot.end)),
                NotRead::Damaged => changed(format!("{name} is damaged")),
                NotRead::Store(e) => store_failure(e),
                NotRead::Disk(e) => scratch_failure(e),
            })?;

            named.push((name, kept));
            let done = (map as u64 + 1) * u64::from(FETCHED_PPM) / slots.len() as u64;
            controls.progress.fetch_max(done as u32, Relaxed);
        }

        lanes.put(lane);
        controls.fetched.store(true, Relaxed);
        self.segments(lanes, named.into_iter()).await
    }

    /// Reads the first bytes of a segment. The size is chosen so that [`MAX_READS`] concurrent first reads use as much
    /// memory as one full-size read.
    async fn begin_stored(&self, name: &str, slot: Slot) -> Result<Begun, NotRead> {
        let name = Name::new(name).map_err(NotRead::Store)?;
        let first = self.read_stored(&name, slot.offset..slot.end, knob!(FIRST_READ, 16, 256)).await?;
        Ok(Begun { name, slot, first })
    }

    /// Appends a segment to a lane, and checks it against its digest.
    async fn finish_stored(
        &self,
        begun: Result<Begun, NotRead>,
        lanes: &Lanes,
        lane: &mut Lane,
    ) -> Result<Kept, NotRead> {
        let Begun { name, slot, first: mut bytes } = begun?;
        let offset = lane.len();
        let mut digester = Digester::default();
        loop {
            digester.update(&bytes);
            lanes.write(&self.env, lane, bytes.into()).await.map_err(NotRead::Disk)?;
            let rest = slot.offset + digester.bytes()..slot.end;
            if rest.is_empty() {
                if slot.digest != digester.finish() {
                    return Err(NotRead::Damaged);
                }
                return Ok(Kept::since(lane, offset));
            }
            bytes = self.read_stored(&name, rest, knob!(READ, input / 16)).await?;
        }
    }

    /// Reads at least one and at most `max_bytes` bytes from the start of a range.
    async fn read_stored(
        &self,
        name: &Name,
        Range { start, end }: Range<u64>,
        max_bytes: u64,
    ) -> Result<Vec<u8>, NotRead> {
        let end = end.min(start.saturating_add(max_bytes));
        let bytes = objects::with_retries::<E::Rt, _, _>(|| self.env.store().get(name, start..end)).await;
        let bytes = bytes.map_err(NotRead::Store)?;
        if bytes.is_empty() {
            return Err(NotRead::Short(start));
        }
        Ok(bytes)
    }
}

/// Runs reads in groups, and returns their results in order.
///
/// All reads of a group finish before any of their results is returned. `buffered` must not be used here: a pending
/// read would not be polled while the caller handles a result. If that read held the lock on the store's credentials,
/// the caller's next read would deadlock.
fn in_groups<F: Future>(reads: impl Iterator<Item = F>) -> impl Stream<Item = F::Output> + Unpin {
    let reads: Vec<_> = reads.collect();
    let groups = stream::iter(reads).chunks(knob!(MAX_READS, 1, 2));
    Box::pin(groups.then(join_all).flat_map(stream::iter))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use gristmill_raft::runtime::AsyncRuntime as _;
    use gristmill_raft::tokio::TokioRuntime;

    use super::*;

    #[test]
    fn no_read_is_under_way_while_a_result_is_handled() {
        let under_way = &Cell::new(0);
        let read = async |number| {
            under_way.set(under_way.get() + 1);
            TokioRuntime::sleep(Duration::from_millis(number)).await;
            under_way.set(under_way.get() - 1);
            number
        };
        let seen = in_groups((0..40).map(read)).map(|number| (number, under_way.get())).collect::<Vec<_>>();
        assert_eq!(TokioRuntime::new(1).block_on(seen), Vec::from_iter((0..40).map(|number| (number, 0))));
    }
}
