//! The shuffle: reducers fetch segments from other workers or from the store, and each worker serves its own segments.
//!
//! A reducer follows the leader's list of finished maps, fetches from several workers at a time, and checks each
//! segment against the digest that its map reported. A segment that is damaged or cannot be fetched is reported as
//! missing. The leader then sends another location, or has the map run again. Segments on the reducer's own worker are
//! read in place.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_raft::net::BoxStream;
use gristmill_raft::runtime::AsyncRuntime;
use prost::Message as _;

use super::attempt_table::Controls;
use super::{Inner, paths};
use crate::control::commit;
use crate::control::limits::FETCHED_PPM;
use crate::node::env::Env;
use crate::node::rpc::{CallError, Method, Net as _};
use crate::node::spool::Spool;
use crate::node::{index, objects};
use crate::store::{self, Name, Store as _};
use gristmill_engine::mem::digest::{Digest, Digester};
use gristmill_engine::scratch::{self, Mapping, Scratch, Slice};
use gristmill_engine::sync::lock;
use gristmill_engine::task::{Segment, SegmentBytes};

/// Maximum segments in one request.
const MAX_SEGMENTS: usize = 256;
/// Maximum segments fetched from the store in one batch. Each takes at least two calls.
const MAX_STORED_SEGMENTS: usize = 16;
/// Maximum concurrent requests of a reducer, to workers and to the store.
const MAX_REQUESTS: usize = 4;
/// Maximum segments that all reducers of a worker read in place. Each keeps a file mapped, and a process can guard only
/// 256 mappings. Further segments of this worker are copied like those of others.
const MAX_IN_PLACE: usize = 64;
/// Maximum time without data from a worker before the fetch fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Failed requests to a worker after which its segments are reported as missing.
const MAX_FAILURES: u32 = 3;
/// Interval at which a reducer checks for more segments if no signal wakes it.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A segment that matches its digest.
struct Fetched {
    bytes: Kept,
    digest: Digest,
    from: String,
}

/// The location of a fetched segment.
enum Kept {
    /// In one of the attempt's files.
    Copied { lane: usize, offset: u64, len: u64 },
    /// In the file of its map.
    InPlace(Slice),
}

/// The files into which segments are fetched. There is one file for each concurrent fetch, not for each segment, to
/// limit how many files are mapped at the end.
struct Lanes {
    prefix: String,
    free: Mutex<Vec<Lane>>,
    made: AtomicUsize,
}

struct Lane {
    number: usize,
    file: Spool,
}

impl Lanes {
    fn new(attempt: &str) -> Self {
        let (free, made) = Default::default();
        Self { prefix: format!("{attempt}fetched-"), free, made }
    }

    /// Takes a file that no other fetch writes to.
    async fn take<E: Env>(&self, env: &E) -> Result<Lane, GatherError> {
        if let Some(lane) = lock(&self.free).pop() {
            return Ok(lane);
        }
        let number = self.made.fetch_add(1, Relaxed);
        let file = Spool::create(env, format!("{}{number}", self.prefix)).await.map_err(on_disk)?;
        Ok(Lane { number, file })
    }

    fn put(&self, lane: Lane) {
        lock(&self.free).push(lane);
    }

    /// Maps all files, and returns them by number.
    async fn map<E: Env>(self, env: &E) -> Result<BTreeMap<usize, Arc<dyn Mapping>>, GatherError> {
        let mut mapped = BTreeMap::new();
        for lane in self.free.into_inner().unwrap_or_else(PoisonError::into_inner) {
            mapped.insert(lane.number, lane.file.map(env).await.map_err(on_disk)?);
        }
        Ok(mapped)
    }
}

/// Why a reducer did not get its segments.
pub(super) enum GatherError {
    Stopped,
    Disk(String),
}

fn on_disk(e: scratch::Error) -> GatherError {
    GatherError::Disk(e.to_string())
}

fn digest(bytes: &[u8]) -> Option<Digest> {
    bytes.try_into().ok().map(Digest)
}

/// Answers a request for segments.
pub(super) fn serve<E: Env>(
    env: E,
    registration: (u64, u64),
    request: Bytes,
) -> BoxStream<'static, Result<Bytes, CallError>> {
    let refused = |why: String| -> BoxStream<'static, Result<Bytes, CallError>> {
        Box::pin(stream::once(async { Err(CallError::Refused(why)) }))
    };
    let request = match wire::FetchRequest::decode(request) {
        Ok(request) if request.maps.len() <= MAX_SEGMENTS => request,
        Ok(_) => return refused(format!("a request can ask for at most {MAX_SEGMENTS} segments")),
        Err(e) => return refused(format!("cannot decode the request for segments: {e}")),
    };
    let wire::FetchRequest { job, part, maps, cluster, incarnation } = request;
    if (cluster, incarnation) != registration {
        return refused(
            "the requested segments belong to another worker, or to an earlier registration of this one".into(),
        );
    }
    let sent = stream::iter((0..).zip(maps)).then(move |(position, map)| {
        let env = env.clone();
        async move {
            let (scratch, attempt) = (env.scratch().clone(), paths::map(job, map.map, map.attempt));
            match env.blocking(move || segment(&*scratch, &attempt, part)).await.flatten() {
                Some((bytes, digest)) => pieces(env, position, bytes, digest).left_stream(),
                None => {
                    let missing = wire::SegmentPiece { position, missing: true, ..Default::default() };
                    stream::once(async move { Ok(missing) }).right_stream()
                }
            }
        }
    });
    Box::pin(sent.flatten().map(|piece: Result<wire::SegmentPiece, CallError>| Ok(piece?.encode_to_vec().into())))
}

/// A segment of a finished map, and its digest.
fn segment(scratch: &dyn Scratch, attempt: &str, part: u32) -> Option<(Slice, Bytes)> {
    let index = scratch.map(&paths::index(attempt)).ok()?;
    let index = index::decode(index.bytes())?;
    let slot = index.slots.get(part as usize)?;
    let file = scratch.map(&paths::segments(attempt)).ok()?;
    Some((Slice::new(file, slot.offset, slot.length)?, slot.digest.clone()))
}

/// The pieces of a segment. Each is read from disk when the receiver is ready for it.
fn pieces<E: Env>(
    env: E,
    position: u32,
    bytes: Slice,
    digest: Bytes,
) -> impl stream::Stream<Item = Result<wire::SegmentPiece, CallError>> + Send {
    let (length, piece) = (bytes.bytes().len(), env.piece());
    let count = length.div_ceil(piece).max(1);
    stream::iter(0..count).then(move |n| {
        let (env, bytes, digest) = (env.clone(), bytes.clone(), digest.clone());
        async move {
            let range = n * piece..length.min((n + 1) * piece);
            let content = env.blocking(move || Bytes::copy_from_slice(&bytes.bytes()[range])).await;
            let content = content.ok_or_else(|| CallError::Unknown("reading a segment panicked".into()))?;
            let end = (n + 1 == count).then(|| wire::SegmentEnd { length: length as u64, digest });
            Ok(wire::SegmentPiece { position, content, end, missing: false })
        }
    })
}

impl<E: Env> Inner<E> {
    /// Fetches all segments of a part, in the order of the maps. Waits for maps that have not finished.
    pub(super) async fn gather(
        &self,
        assignment: &wire::Assignment,
        controls: &Controls,
    ) -> Result<Vec<Segment>, GatherError> {
        let Some(task) = &assignment.task else { return Err(GatherError::Stopped) };
        let mut has_segments = self.has_segments.listen();
        let mut have: BTreeMap<u32, Fetched> = BTreeMap::new();
        let mut tries: BTreeMap<(String, u64), u32> = BTreeMap::new();
        let lanes = Lanes::new(&paths::attempt(task));
        let mut room = knob!(MAX_IN_PLACE, 0, 4) / self.options.slots.max(1) as usize;
        loop {
            if controls.stop.load(Relaxed) {
                return Err(GatherError::Stopped);
            }
            room -= self.keep_in_place(task, &mut have, room).await;
            let wanted = self.unfetched(task, &have);
            if have.len() as u32 >= assignment.maps {
                break;
            }
            if wanted.is_empty() {
                E::Rt::select2(has_segments.wait(), E::Rt::sleep(CHECK_INTERVAL)).await;
                continue;
            }
            let batches = wanted.into_iter().flat_map(|((address, worker), places)| {
                let batch = |places: &[wire::SegmentPlace]| (address.clone(), worker, places.to_vec());
                places
                    .chunks(if address.is_empty() {
                        knob!(MAX_STORED_SEGMENTS, 1, 2)
                    } else {
                        knob!(MAX_SEGMENTS, 1, 3)
                    })
                    .map(batch)
                    .collect::<Vec<_>>()
            });
            let lanes = &lanes;
            let fetches: Vec<_> = batches
                .map(|(address, worker, places)| async move {
                    let result = self.fetch(assignment, task, &address, &places, lanes).await;
                    (address, worker, places, result)
                })
                .collect();
            let mut running = stream::iter(fetches).buffer_unordered(knob!(MAX_REQUESTS, 1, 2));
            let mut pause = false;
            while let Some((address, worker, places, result)) = running.next().await {
                let FetchResult { fetched, missing, trouble } = result?;
                have.extend(fetched);
                pause |= !missing.is_empty();
                for place in places.iter().filter(|place| missing.contains(&place.map)) {
                    self.missed(task, place);
                }
                let Some(what) = trouble else { continue };
                controls.log.append(self.env.wall_ms(), &what);
                self.env.note(crate::node::env::Note::Trouble { what });
                pause = true;
                let tries = tries.entry((address, worker)).or_default();
                *tries += 1;
                if *tries >= MAX_FAILURES {
                    *tries = 0;
                    for place in places.iter().filter(|place| !have.contains_key(&place.map)) {
                        self.missed(task, place);
                    }
                }
            }
            drop(running);
            let done = u64::from(controls.progress.load(Relaxed).max(1))
                .max(have.len() as u64 * u64::from(FETCHED_PPM) / u64::from(assignment.maps.max(1)));
            controls.progress.store(done as u32, Relaxed);
            if pause {
                E::Rt::sleep(CHECK_INTERVAL).await;
            }
        }
        controls.fetched.store(true, Relaxed);
        let files = lanes.map(&self.env).await?;
        let segment = |(map, Fetched { bytes, digest, from }): (u32, Fetched)| {
            let name = format!("segment {} of map {map} from {from}", task.partition);
            let bytes = match bytes {
                Kept::Copied { lane, offset, len } => {
                    files.get(&lane).and_then(|file| Slice::new(file.clone(), offset, len))
                }
                Kept::InPlace(bytes) => Some(bytes),
            };
            let bytes = bytes.ok_or_else(|| {
                GatherError::Disk(format!("{name} was fetched, but is missing on this worker's disk"))
            })?;
            Ok(Segment { name, bytes: SegmentBytes::Mapped(bytes), digest: Some(digest) })
        };
        have.into_iter().map(segment).collect()
    }

    /// Adds up to `most` segments of this worker to `have`, and returns their number. Missing and damaged segments are
    /// left to a fetch, which reports them.
    async fn keep_in_place(&self, task: &wire::Task, have: &mut BTreeMap<u32, Fetched>, most: usize) -> usize {
        let here = (self.options.address.clone(), self.attempts().incarnation());
        let Some(places) = self.unfetched(task, have).remove(&here).filter(|_| most > 0) else { return 0 };
        let (scratch, job, part) = (self.env.scratch().clone(), task.job, task.partition);
        let checked = move |place: wire::SegmentPlace| {
            let (bytes, reported) = segment(&*scratch, &paths::map(job, place.map, place.attempt), part)?;
            let digest = digest(&reported).filter(|digest| *digest == Digest::of(bytes.bytes()))?;
            Some((place.map, Fetched { bytes: Kept::InPlace(bytes), digest, from: place.address }))
        };
        let found = self.env.blocking(move || places.into_iter().take(most).filter_map(checked).collect());
        let found: Vec<(u32, Fetched)> = found.await.unwrap_or_default();
        let number = found.len();
        have.extend(found);
        number
    }

    fn missed(&self, task: &wire::Task, place: &wire::SegmentPlace) {
        self.attempts().missed(task.job, task.epoch, place);
        self.has_report.raise();
    }

    /// Segments with a known location that have not been fetched, by worker.
    fn unfetched(
        &self,
        task: &wire::Task,
        have: &BTreeMap<u32, Fetched>,
    ) -> BTreeMap<(String, u64), Vec<wire::SegmentPlace>> {
        let attempts = self.attempts();
        let known = attempts.segments(task.job).filter(|known| known.epoch == task.epoch);
        let mut wanted: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for place in known.into_iter().flat_map(|known| known.places.values()) {
            if !have.contains_key(&place.map) && !attempts.is_missing(task.job, task.epoch, place) {
                wanted.entry((place.address.clone(), place.incarnation)).or_default().push(place.clone());
            }
        }
        wanted
    }

    async fn fetch(
        &self,
        assignment: &wire::Assignment,
        task: &wire::Task,
        address: &str,
        places: &[wire::SegmentPlace],
        lanes: &Lanes,
    ) -> Result<FetchResult, GatherError> {
        let mut lane = lanes.take(&self.env).await?;
        let result = if address.is_empty() {
            self.fetch_stored(assignment, task, places, &mut lane).await
        } else {
            self.fetch_from(assignment, task, address, places, &mut lane).await
        };
        lanes.put(lane);
        result
    }

    async fn fetch_from(
        &self,
        assignment: &wire::Assignment,
        task: &wire::Task,
        address: &str,
        places: &[wire::SegmentPlace],
        lane: &mut Lane,
    ) -> Result<FetchResult, GatherError> {
        let maps = places.iter().map(|p| wire::FinishedMap { map: p.map, attempt: p.attempt }).collect();
        let incarnation = places.first().map_or(0, |place| place.incarnation);
        let registration = (assignment.cluster, incarnation);
        let request =
            wire::FetchRequest { job: task.job, part: task.partition, maps, cluster: registration.0, incarnation };
        let request = Bytes::from(request.encode_to_vec());
        let answers: BoxStream<'static, _> = if *address == self.options.address {
            serve(self.env.clone(), (assignment.cluster, self.attempts().incarnation()), request)
        } else {
            self.env.net().fetch(address, Method::Fetch, request, STALL_TIMEOUT)
        };
        self.take(answers, address, places, lane).await
    }

    /// Writes the received pieces into a file, and checks each complete segment.
    async fn take(
        &self,
        mut answers: Pin<Box<dyn stream::Stream<Item = Result<Bytes, CallError>> + Send>>,
        address: &str,
        places: &[wire::SegmentPlace],
        lane: &mut Lane,
    ) -> Result<FetchResult, GatherError> {
        let mut result = FetchResult::default();
        let (mut begun, mut digester) = (lane.file.len(), Digester::default());
        while let Some(answer) = answers.next().await {
            let decoded = answer.and_then(|bytes| {
                wire::SegmentPiece::decode(bytes)
                    .map_err(|e| CallError::Unknown(format!("cannot decode a piece of a segment: {e}")))
            });
            let piece = match decoded {
                Ok(piece) => piece,
                Err(e) => {
                    result.trouble = Some(format!("fetching segments from {address} failed: {e}"));
                    break;
                }
            };
            let Some(place) = places.get(piece.position as usize) else { continue };
            if piece.missing {
                result.missing.insert(place.map);
                (begun, digester) = (lane.file.len(), Digester::default());
                continue;
            }
            digester.update(&piece.content);
            if !piece.content.is_empty() {
                lane.file.write(&self.env, piece.content).await.map_err(on_disk)?;
            }
            if let Some(end) = piece.end {
                let len = lane.file.len() - begun;
                let is_whole = |d: &Digest| *d == digester.finish() && len == end.length;
                match digest(&end.digest).filter(is_whole) {
                    Some(digest) => result.have(place.map, lane, begun, digest, address),
                    None => {
                        result.missing.insert(place.map);
                    }
                }
                (begun, digester) = (lane.file.len(), Digester::default());
            }
        }
        Ok(result)
    }

    /// Fetches segments that a drained worker or a `--phase map` job put into the store.
    async fn fetch_stored(
        &self,
        assignment: &wire::Assignment,
        task: &wire::Task,
        places: &[wire::SegmentPlace],
        lane: &mut Lane,
    ) -> Result<FetchResult, GatherError> {
        let mut result = FetchResult::default();
        for place in places {
            let Some(attempt) = place.attempt else { continue };
            let name = commit::segments(assignment.cluster, task.job, place.map, attempt.into());
            let begun = lane.file.len();
            match self.stored(&name, task.partition, lane).await? {
                Ok(Some(digest)) => result.have(place.map, lane, begun, digest, "the store"),
                Ok(None) => {
                    result.missing.insert(place.map);
                }
                Err(what) => result.trouble = Some(what),
            }
        }
        Ok(result)
    }

    /// Fetches a segment from the store. Returns its digest, or `None` if the segment is missing or damaged.
    async fn stored(
        &self,
        name: &str,
        part: u32,
        lane: &mut Lane,
    ) -> Result<Result<Option<Digest>, String>, GatherError> {
        let describe = |e: store::Error| format!("fetching segments from the store failed: {e}");
        let is_missing = |e: &store::Error| e.kind == store::Kind::NotFound;
        let index = match objects::whole(&self.env, &format!("{name}.index")).await {
            Err(e) if is_missing(&e) => return Ok(Ok(None)),
            Err(e) => return Ok(Err(describe(e))),
            Ok(index) => index::decode(&index).unwrap_or_default(),
        };
        let (Some(slot), Ok(object)) = (index.slots.get(part as usize), &Name::new(name)) else { return Ok(Ok(None)) };
        let (mut at, end) = (slot.offset, slot.offset.saturating_add(slot.length));
        let mut digester = Digester::default();
        while at < end {
            let range = at..end.min(at + self.env.piece() as u64);
            let result = objects::patiently::<E::Rt, _, _>(|| self.env.store().get(object, range.clone())).await;
            let bytes = match result {
                Err(e) if is_missing(&e) => return Ok(Ok(None)),
                Err(e) => return Ok(Err(describe(e))),
                Ok(bytes) if bytes.is_empty() => return Ok(Ok(None)),
                Ok(bytes) => bytes,
            };
            at += bytes.len() as u64;
            digester.update(&bytes);
            lane.file.write(&self.env, bytes.into()).await.map_err(on_disk)?;
        }
        Ok(Ok(digest(&slot.digest).filter(|d| *d == digester.finish())))
    }

    /// Uploads the segments of a finished map, unless they are missing or damaged on disk.
    pub(super) async fn store_segments(&self, cluster: u64, task: &wire::Task) -> Result<(), NotStored> {
        let (map, attempt, scratch) = (task.partition, paths::attempt(task), self.env.scratch().clone());
        let files = self.env.blocking(move || intact(&*scratch, &attempt)).await.flatten();
        let (index, segments) = files.ok_or(NotStored::Lost { map })?;
        let name = commit::segments(cluster, task.job, map, task.attempt.unwrap_or_default().into());
        let failed = |source| NotStored::Store { map, source };
        objects::put(&self.env, &format!("{name}.index"), index).await.map_err(failed)?;
        objects::put(&self.env, &name, segments).await.map_err(failed)
    }
}

/// Why the segments of a finished map were not uploaded.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotStored {
    #[error("the segments of map {map} are missing or damaged on this worker's disk; the map runs again")]
    Lost { map: u32 },
    #[error("cannot upload the segments of map {map}: {source}")]
    Store { map: u32, source: store::Error },
}

/// Index and segments of a finished map, if all segments still match their digests.
fn intact(scratch: &dyn Scratch, attempt: &str) -> Option<(Arc<dyn Mapping>, Arc<dyn Mapping>)> {
    let index = scratch.map(&paths::index(attempt)).ok()?;
    let segments = scratch.map(&paths::segments(attempt)).ok()?;
    let matches = |slot: &wire::SegmentSlot| {
        let bytes = Slice::new(segments.clone(), slot.offset, slot.length);
        bytes.is_some_and(|bytes| Digest::of(bytes.bytes()).0[..] == slot.digest)
    };
    let slots = index::decode(index.bytes())?.slots;
    slots.iter().all(matches).then_some((index, segments))
}

/// Result of one fetch.
#[derive(Default)]
struct FetchResult {
    fetched: Vec<(u32, Fetched)>,
    missing: BTreeSet<u32>,
    trouble: Option<String>,
}

impl FetchResult {
    /// Records a fetched segment, which extends from `offset` to the end of the lane's file.
    fn have(&mut self, map: u32, lane: &Lane, offset: u64, digest: Digest, from: &str) {
        let bytes = Kept::Copied { lane: lane.number, offset, len: lane.file.len() - offset };
        self.fetched.push((map, Fetched { bytes, digest, from: from.to_string() }));
    }
}
