//! A worker's view of its own attempts, and its side of the protocol with the leader. This module is synchronous and
//! does no I/O: it returns [`Orders`], and the worker carries them out.
//!
//! Each poll reports everything: running attempts, results that the leader has not acknowledged, and missing segments.
//! If a poll or its answer is lost, the next poll repeats the report.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use gristmill_engine::job::CheckpointStore;
use gristmill_engine::knob;
use gristmill_engine::sync::lock;
use gristmill_proto::internal::v1 as proto;
use gristmill_proto::v1::FunctionFigures;
use prost::Message as _;

use super::journal::StoredJournal;
use super::tasklog::TaskLog;
use crate::control::limits::SLOTS;
use crate::node::rpc::MAX_MESSAGE_BYTES;

/// Id of an attempt, as a pair that can be sorted: the leader's term and a counter.
pub(crate) type Id = (u64, u64);

pub(crate) fn id(attempt: Option<&proto::Attempt>) -> Id {
    attempt.map_or((0, 0), |attempt| (attempt.term, attempt.counter))
}

pub(crate) fn id_of(task: &proto::Task) -> Id {
    id(task.attempt.as_ref())
}

/// Maximum number of reports in one poll. Applies separately to missing segments.
const MAX_REPORTS: usize = 256;
/// No more reports are added to a poll once they total this many bytes. A single report may have 340 KiB of counters.
const REPORTS_BYTES: usize = MAX_MESSAGE_BYTES / 4;

/// State that a running attempt shares with the polling loop.
#[derive(Clone, Default)]
pub(crate) struct Controls {
    /// Set to end the attempt.
    pub(crate) stop: Arc<AtomicBool>,
    /// Progress in parts per million.
    pub(crate) progress: Arc<AtomicU32>,
    /// All segments have been fetched.
    pub(crate) fetched: Arc<AtomicBool>,
    /// Set once the attempt has only its upload left, so that its slot can take the next task.
    pub(crate) only_waits: Arc<AtomicBool>,
    /// Counters of the user code so far.
    pub(crate) counters: Arc<Mutex<Vec<proto::Counter>>>,
    /// For a map: the part of its input with which its code has finished, if the code says so.
    pub(super) processed_ppm: Arc<Mutex<Option<u32>>>,
    /// What the functions of a Dataset have done so far.
    pub(super) functions: Arc<Mutex<Vec<FunctionFigures>>>,
    pub(crate) log: TaskLog,
    /// The attempt's journal, if its job has a checkpoint.
    pub(super) journal: Option<Arc<StoredJournal>>,
    /// The checkpoint that holds the journal.
    pub(super) checkpoint: Option<Arc<dyn CheckpointStore>>,
    pub(super) share: Share,
}

impl Controls {
    pub(super) fn figures(&self) -> Vec<FunctionFigures> {
        lock(&self.functions).clone()
    }
}

/// An attempt's part of its job's `concurrency`.
#[derive(Clone, Copy, Default)]
pub(super) struct Share {
    /// Units that the attempt holds.
    pub(super) held: u32,
    /// Units of the whole job.
    pub(super) total: u32,
}

struct Attempt {
    task: proto::Task,
    given_ms: u64,
    controls: Controls,
}

/// Source of segments: a worker, or the store if `address` is empty.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Source {
    pub(crate) address: String,
    pub(crate) incarnation: u64,
}

impl Source {
    pub(crate) fn is_store(&self) -> bool {
        self.address.is_empty()
    }
}

/// The segment locations that the leader has sent so far for one job. They are kept until the job ends, so the leader
/// sends each location once per worker rather than once per reducer.
#[derive(Debug, Default)]
struct Segments {
    epoch: u32,
    list: u64,
    position: u32,
    /// For each map, its attempt and the index of its source.
    places: BTreeMap<u32, (Option<proto::Attempt>, usize)>,
    sources: Vec<Arc<Source>>,
    /// The index of each source, by its incarnation.
    source_of: BTreeMap<u64, usize>,
}

/// Work that a poll answer requires of the worker.
#[derive(Default)]
pub(crate) struct Orders {
    /// The incarnation has ended, for this reason. Its scratch files must be deleted.
    pub(crate) fenced: Option<String>,
    /// New attempts that the worker must start.
    pub(crate) begin: Vec<(proto::Assignment, Controls)>,
    /// Attempts whose files can be deleted.
    pub(crate) discard: Vec<proto::Task>,
    /// Jobs whose files can be deleted.
    pub(crate) drop_jobs: Vec<u64>,
    /// Finished maps to put into the store.
    pub(crate) upload: Vec<proto::Task>,
    /// Jobs with new segment locations.
    pub(crate) segments: Vec<u64>,
    /// Requests for help with slow attempts. This worker's free slots may serve them.
    pub(crate) calls: Vec<proto::HelpCall>,
    /// The drain is complete: the worker may end.
    pub(crate) drained: bool,
}

/// The attempts of one incarnation.
pub(crate) struct AttemptTable {
    incarnation: u64,
    slots: u32,
    sequence: u64,
    running: BTreeMap<Id, Attempt>,
    reports: BTreeMap<Id, proto::TaskReport>,
    /// Missing segments by job, epoch and map. The flag is set once a poll has reported the segment.
    missing: BTreeMap<(u64, u32, u32), (proto::Missing, bool)>,
    segments: BTreeMap<u64, Segments>,
    scratch_jobs: BTreeSet<u64>,
    uploading: BTreeSet<Id>,
    /// Jobs whose attempts have asked for help since the last poll.
    pub(crate) slow_jobs: BTreeSet<u64>,
    /// Whether the worker is draining: it hands its tasks back, and exits once no job needs the results on its disk.
    pub(crate) draining: bool,
}

impl AttemptTable {
    pub(crate) fn new(incarnation: u64, slots: u32) -> Self {
        Self {
            incarnation,
            slots,
            sequence: 0,
            running: BTreeMap::new(),
            reports: BTreeMap::new(),
            missing: BTreeMap::new(),
            segments: BTreeMap::new(),
            scratch_jobs: BTreeSet::new(),
            uploading: BTreeSet::new(),
            slow_jobs: BTreeSet::new(),
            draining: false,
        }
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Number of slots in use. An attempt that is only waiting for the store does not occupy a slot. At most one such
    /// attempt per slot is exempt, and fewer if the total number of attempts could otherwise exceed `SLOTS`, the most
    /// that a poll may list.
    pub(crate) fn busy(&self) -> u32 {
        let waiting = self.running.values().filter(|attempt| attempt.controls.only_waits.load(Relaxed)).count();
        let max_exempt = self.slots.min(SLOTS.saturating_sub(self.slots));
        let exempt = waiting.min(max_exempt as usize);
        u32::try_from(self.running.len() - exempt).unwrap_or(u32::MAX)
    }

    /// Creates the next poll.
    pub(crate) fn poll(&mut self) -> proto::Poll {
        self.sequence += 1;
        let running = self.running.values().map(|attempt| proto::Running {
            task: Some(attempt.task),
            progress_ppm: attempt.controls.progress.load(Relaxed).min(1_000_000),
            fetched: attempt.controls.fetched.load(Relaxed),
            given_ms: attempt.given_ms,
            share: attempt.controls.share.held,
            counters: lock(&attempt.controls.counters).clone(),
            processed_ppm: *lock(&attempt.controls.processed_ppm),
            functions: attempt.controls.figures(),
        });
        let mut running: Vec<_> = running.collect();
        let mut reports = Vec::new();
        let mut bytes = 0;
        for report in self.reports.values() {
            if reports.len() < knob!(MAX_REPORTS, 1, 2) && bytes < knob!(REPORTS_BYTES, 1, 200) {
                bytes += report.encoded_len();
                reports.push(report.clone());
            } else if !matches!(report.end, Some(proto::task_report::End::Moved(_))) {
                // The report does not fit into this poll. List the attempt as running, because the leader abandons any
                // attempt that a poll omits.
                let proto::TaskReport { task, given_ms, .. } = *report;
                running.push(proto::Running { task, given_ms, progress_ppm: 1_000_000, ..Default::default() });
            }
        }

        // The leader reads only a limited number of entries of `known`, so put the jobs with running attempts first.
        let is_running = |job: u64| self.running.values().any(|attempt| attempt.task.job == job);
        let (needed, others): (Vec<_>, Vec<_>) = self.segments.iter().partition(|(job, _)| is_running(**job));
        let mut known = Vec::new();
        for (&job, &Segments { epoch, list, position, .. }) in needed.into_iter().chain(others) {
            known.push(proto::SegmentsKnown { job, epoch, list, position });
        }

        let mut missing = Vec::new();
        for (segment, is_reported) in self.missing.values_mut().take(MAX_REPORTS) {
            *is_reported = true;
            missing.push(*segment);
        }

        let slow_jobs = std::mem::take(&mut self.slow_jobs);
        proto::Poll {
            load: None,
            incarnation: self.incarnation,
            sequence: self.sequence,
            free_slots: self.slots.saturating_sub(self.busy()),
            running,
            reports,
            missing,
            known,
            scratch_jobs: self.scratch_jobs.iter().copied().collect(),
            draining: self.draining,
            slow_jobs: slow_jobs.into_iter().collect(),
            backlogs: Vec::new(),
            services: Vec::new(),
        }
    }

    /// Applies the answer to the newest poll. Older answers are ignored, unless they fence the worker.
    pub(crate) fn apply_answer(&mut self, answer: proto::PollAnswer) -> Orders {
        if answer.sequence != self.sequence && answer.fenced.is_empty() {
            return Orders::default();
        }

        if !answer.fenced.is_empty() {
            self.stop_all();
            return Orders { fenced: Some(answer.fenced), ..Orders::default() };
        }

        let mut orders = Orders { drained: answer.drained, ..Orders::default() };
        if answer.drain && !self.draining {
            self.draining = true;
            self.stop_all();
        }

        let discard: BTreeSet<Id> = answer.discard.iter().map(|attempt| id(Some(attempt))).collect();
        for attempt in &answer.settled {
            let settled = id(Some(attempt));
            let Some(report) = self.reports.remove(&settled) else { continue };
            self.uploading.remove(&settled);
            if discard.contains(&settled)
                && let Some(task) = report.task
            {
                orders.discard.push(task);
            }
        }

        for attempt in &answer.cancel {
            if let Some(attempt) = self.running.get(&id(Some(attempt))) {
                attempt.controls.stop.store(true, Relaxed);
            }
        }

        for update in answer.segments {
            orders.segments.push(update.job);
            self.update_segments(update);
        }

        for job in answer.drop_jobs {
            self.scratch_jobs.remove(&job);
            self.segments.remove(&job);
            self.missing.retain(|(missing_job, _, _), _| *missing_job != job);
            for attempt in self.running.values().filter(|attempt| attempt.task.job == job) {
                attempt.controls.stop.store(true, Relaxed);
            }
            orders.drop_jobs.push(job);
        }

        self.missing.retain(|_, (_, is_reported)| !*is_reported);
        for task in answer.upload {
            let is_new = self.uploading.insert(id_of(&task));
            if is_new {
                orders.upload.push(task);
            }
        }

        for assignment in answer.assignments {
            let Some(task) = &assignment.task else { continue };
            if self.running.contains_key(&id_of(task)) || self.reports.contains_key(&id_of(task)) {
                continue;
            }

            let share = Share { held: assignment.share, total: 0 };
            let controls = Controls { share, ..Controls::default() };
            // Track the parent job too, because its datasets stay in the cache after their pass has ended.
            for job in [task.job, assignment.parent] {
                if job != 0 {
                    self.scratch_jobs.insert(job);
                }
            }
            let given_ms = assignment.given_ms;
            self.running.insert(id_of(task), Attempt { task: *task, given_ms, controls: controls.clone() });
            orders.begin.push((assignment, controls));
        }

        self.scratch_jobs.extend(answer.calls.iter().map(|call| call.job));
        orders.calls = answer.calls;
        self.segments.retain(|job, _| self.scratch_jobs.contains(job));
        orders
    }

    fn update_segments(&mut self, update: proto::SegmentUpdate) {
        let known = self.segments.entry(update.job).or_default();
        if known.list != update.list || known.epoch != update.epoch {
            *known = Segments { epoch: update.epoch, list: update.list, ..Segments::default() };
        }

        known.position = update.position;
        for proto::SegmentPlace { map, attempt, address, incarnation, .. } in update.places {
            let source = *known.source_of.entry(incarnation).or_insert_with(|| {
                known.sources.push(Arc::new(Source { address, incarnation }));
                known.sources.len() - 1
            });
            known.places.insert(map, (attempt, source));
        }
    }

    /// Records the end of an attempt. If the attempt was stopped, only success is reported.
    pub(crate) fn ended(&mut self, report: proto::TaskReport) {
        let Some(task) = &report.task else { return };
        let id = id_of(task);
        let attempt = self.running.remove(&id);
        let was_stopped = attempt.is_none_or(|attempt| attempt.controls.stop.load(Relaxed));
        let has_succeeded =
            matches!(report.end, Some(proto::task_report::End::Moved(_) | proto::task_report::End::Done(_)));
        if has_succeeded || !was_stopped {
            self.reports.insert(id, report);
        }
    }

    /// Records that an upload failed, so that the leader may order it again.
    pub(crate) fn upload_failed(&mut self, task: &proto::Task) {
        self.uploading.remove(&id_of(task));
    }

    /// Records that the segments of a map could not be fetched.
    pub(crate) fn missed(&mut self, job: u64, epoch: u32, proto::FinishedMap { map, attempt }: proto::FinishedMap) {
        let is_reported = false;
        self.missing.insert((job, epoch, map), (proto::Missing { job, epoch, map, attempt }, is_reported));
    }

    /// The segments that a reducer should fetch next, grouped by source. `lacks` tells whether the reducer still needs
    /// a map's segment. Omits segments that are currently recorded as missing.
    pub(crate) fn wanted(
        &self,
        proto::Task { job, epoch, .. }: &proto::Task,
        lacks: impl Fn(u32) -> bool,
    ) -> Vec<(Arc<Source>, Vec<proto::FinishedMap>)> {
        let Some(known) = self.segments.get(job).filter(|known| known.epoch == *epoch) else { return Vec::new() };
        let mut wanted = vec![Vec::new(); known.sources.len()];
        for (&map, &(attempt, source)) in known.places.iter().filter(|(map, _)| lacks(**map)) {
            let recorded = self.missing.get(&(*job, *epoch, map));
            let is_missing = recorded.is_some_and(|(missing, _)| missing.attempt == attempt);
            if !is_missing {
                wanted[source].push(proto::FinishedMap { map, attempt });
            }
        }
        let sources = known.sources.iter().zip(wanted).filter(|(_, maps)| !maps.is_empty());
        sources.map(|(source, maps)| (source.clone(), maps)).collect()
    }

    /// Whether this worker may have files of a job.
    pub(crate) fn has_job(&self, job: u64) -> bool {
        self.scratch_jobs.contains(&job)
    }

    /// Whether an attempt of a job other than `job` is running.
    pub(crate) fn runs_other_than(&self, job: u64) -> bool {
        self.running.values().any(|attempt| attempt.task.job != job)
    }

    /// Whether this worker has no attempts and no files of any job.
    pub(crate) fn is_idle(&self) -> bool {
        self.running.is_empty() && self.scratch_jobs.is_empty()
    }

    pub(crate) fn stop_all(&mut self) {
        for attempt in self.running.values() {
            attempt.controls.stop.store(true, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::task_report::End;

    fn task(stage: proto::Stage, counter: u64) -> proto::Task {
        let attempt = Some(proto::Attempt { term: 1, counter });
        proto::Task { job: 7, stage: stage.into(), epoch: 0, partition: 3, attempt }
    }

    fn assigned(task: proto::Task) -> proto::Assignment {
        proto::Assignment { task: Some(task), ..Default::default() }
    }

    /// Polls, and applies an answer to that poll.
    fn poll_and_apply(table: &mut AttemptTable, answer: proto::PollAnswer) -> Orders {
        let sequence = table.poll().sequence;
        table.apply_answer(proto::PollAnswer { sequence, ..answer })
    }

    fn begun(stage: proto::Stage) -> (AttemptTable, proto::Task) {
        let (mut table, task) = (AttemptTable::new(5, 2), task(stage, 1));
        let assignments = vec![assigned(task)];
        assert_eq!(poll_and_apply(&mut table, proto::PollAnswer { assignments, ..Default::default() }).begin.len(), 1);
        (table, task)
    }

    fn end(task: proto::Task, end: End) -> proto::TaskReport {
        proto::TaskReport { task: Some(task), end: Some(end), given_ms: 0 }
    }

    #[test]
    fn answers_to_older_polls_are_ignored() {
        let mut table = AttemptTable::new(5, 2);
        let old = table.poll().sequence;
        table.poll();
        let assignments = vec![assigned(task(proto::Stage::Map, 1))];
        let orders = table.apply_answer(proto::PollAnswer { sequence: old, assignments, ..Default::default() });
        assert!(orders.begin.is_empty());
        assert_eq!(table.poll().free_slots, 2);
    }

    #[test]
    fn large_reports_take_turns() {
        let mut table = AttemptTable::new(5, 20);
        let counters = vec![proto::Counter { name: "n".repeat(1 << 10), value: 1 }; 256];
        let done = End::Done(proto::Done { counters, ..Default::default() });
        (0..20).for_each(|n| table.ended(end(task(proto::Stage::Map, n), done.clone())));
        for left in [20, 16, 12, 8, 4] {
            let poll = table.poll();
            assert!(poll.encoded_len() < MAX_MESSAGE_BYTES && poll.reports.len() + poll.running.len() == left);
            let settled = poll.reports.iter().filter_map(|report| report.task?.attempt).collect();
            poll_and_apply(&mut table, proto::PollAnswer { settled, ..Default::default() });
        }
        assert!(table.poll().reports.is_empty());
    }

    #[test]
    fn a_result_is_reported_until_it_is_acknowledged() {
        let (mut table, task) = begun(proto::Stage::Map);
        let poll = table.poll();
        assert_eq!((poll.free_slots, poll.running.len(), poll.reports.len()), (1, 1, 0));
        table.ended(end(task, End::Done(proto::Done::default())));
        for _ in 0..2 {
            let poll = table.poll();
            assert_eq!((poll.free_slots, poll.running.len(), poll.reports.len()), (2, 0, 1));
            // The leader sent the assignment again before it received the result. The task does not run again.
            let assignments = vec![assigned(task)];
            assert!(
                poll_and_apply(&mut table, proto::PollAnswer { assignments, ..Default::default() }).begin.is_empty()
            );
        }
        let settled: Vec<proto::Attempt> = task.attempt.into_iter().collect();
        let orders =
            poll_and_apply(&mut table, proto::PollAnswer { discard: settled.clone(), settled, ..Default::default() });
        assert_eq!(orders.discard, [task]);
        assert!(table.poll().reports.is_empty());
    }

    #[test]
    fn each_slot_can_leave_one_attempt_that_only_waits() {
        for (slots, free) in [(2, [2, 2, 1, 0]), (SLOTS - 1, [SLOTS - 1, SLOTS - 2, SLOTS - 3, SLOTS - 4])] {
            let mut table = AttemptTable::new(5, slots);
            let free_after = |counter| {
                let assignments = vec![assigned(task(proto::Stage::Reduce, counter))];
                let orders = poll_and_apply(&mut table, proto::PollAnswer { assignments, ..Default::default() });
                orders.begin[0].1.only_waits.store(true, Relaxed);
                table.poll().free_slots
            };
            assert_eq!([1, 2, 3, 4].map(free_after), free);
        }
    }

    #[test]
    fn stopped_attempts_report_only_success() {
        for (end_of_attempt, reports) in
            [(End::Failure(proto::Failure::default()), 0), (End::Done(proto::Done::default()), 1)]
        {
            let (mut table, task) = begun(proto::Stage::Reduce);
            let cancel = task.attempt.into_iter().collect();
            poll_and_apply(&mut table, proto::PollAnswer { cancel, ..Default::default() });
            table.ended(end(task, end_of_attempt));
            assert_eq!(table.poll().reports.len(), reports);
        }
    }

    #[test]
    fn a_drain_ordered_by_the_leader_stops_running_attempts() {
        let mut table = AttemptTable::new(5, 2);
        let assignments = vec![assigned(task(proto::Stage::Map, 1))];
        let orders = poll_and_apply(&mut table, proto::PollAnswer { assignments, ..Default::default() });
        assert!(!poll_and_apply(&mut table, proto::PollAnswer { drain: true, ..Default::default() }).drained);
        assert!(orders.begin[0].1.stop.load(Relaxed) && table.poll().draining);
        assert!(poll_and_apply(&mut table, proto::PollAnswer { drained: true, ..Default::default() }).drained);
    }

    #[test]
    fn fencing_stops_attempts_even_in_an_old_answer() {
        let mut table = AttemptTable::new(5, 2);
        let assignments = vec![assigned(task(proto::Stage::Map, 1))];
        let orders = poll_and_apply(&mut table, proto::PollAnswer { assignments, ..Default::default() });
        let fenced = proto::PollAnswer { sequence: 0, fenced: "a newer one".into(), ..Default::default() };
        assert_eq!(table.apply_answer(fenced).fenced.as_deref(), Some("a newer one"));
        assert!(orders.begin[0].1.stop.load(Relaxed));
    }

    #[test]
    fn missing_segments_are_reported_until_a_poll_is_answered() {
        let (mut table, task) = begun(proto::Stage::Reduce);
        let places = vec![proto::SegmentPlace { map: 2, attempt: task.attempt, ..Default::default() }];
        table.update_segments(proto::SegmentUpdate { job: 7, places, ..Default::default() });
        table.missed(7, 0, proto::FinishedMap { map: 2, attempt: task.attempt });
        assert!(table.wanted(&task, |_| true).is_empty());
        assert_eq!(table.poll().missing.len(), 1);
        // The answer to the first poll was lost, so the next poll reports it again.
        assert_eq!(table.poll().missing.len(), 1);
        poll_and_apply(&mut table, proto::PollAnswer::default());
        assert!(table.poll().missing.is_empty() && table.wanted(&task, |_| true).len() == 1);
    }

    #[test]
    fn the_list_of_segments_stays_between_reducers_until_the_job_ends() {
        let (mut table, task) = begun(proto::Stage::Reduce);
        let segments = vec![proto::SegmentUpdate { job: 7, position: 9, ..Default::default() }];
        poll_and_apply(&mut table, proto::PollAnswer { segments, ..Default::default() });
        table.ended(end(task, End::Done(proto::Done::default())));
        poll_and_apply(&mut table, proto::PollAnswer::default());
        assert_eq!(table.poll().known[0].position, 9);
        poll_and_apply(&mut table, proto::PollAnswer { drop_jobs: vec![7], ..Default::default() });
        assert!(table.poll().known.is_empty());
    }

    #[test]
    fn a_new_list_of_segments_replaces_the_old_one() {
        let (mut table, _) = begun(proto::Stage::Reduce);
        let update = |list, map| {
            let places = vec![proto::SegmentPlace { map, ..Default::default() }];
            proto::SegmentUpdate { job: 7, epoch: 0, list, position: map + 1, places }
        };
        for (list, map, known) in [(1, 0, vec![0]), (1, 1, vec![0, 1]), (2, 4, vec![4])] {
            let segments = vec![update(list, map)];
            assert_eq!(poll_and_apply(&mut table, proto::PollAnswer { segments, ..Default::default() }).segments, [7]);
            let maps: Vec<u32> = table.segments[&7].places.keys().copied().collect();
            assert_eq!(maps, known);
            assert_eq!((table.poll().known[0].list, table.poll().known[0].position), (list, map + 1));
        }
    }
}
