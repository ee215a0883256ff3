//! The replicated record of a job: its spec, state, tasks and incidents, and the counts derived from them. Only `apply`
//! changes it.

use std::sync::Arc;

use gristmill_engine::knob;
use gristmill_engine::stats::functions::Figures;
use gristmill_engine::stats::intake;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::{HeavyKey, JobError, JobSpec, JobStatus, Phase, TaskCounts};
use imbl::{OrdSet, Vector};

pub use gristmill_proto::v1::JobState;

use super::ids::{Stage, TaskId, job_name};
use super::task::{Place, TaskRecord};
use super::{figures, limits};

/// A job that has not been archived.
#[derive(Clone, Debug, PartialEq)]
pub struct Job {
    /// Log index of the command that created the job.
    pub id: u64,
    /// The user who submitted the job.
    pub principal: Arc<str>,
    /// What to run, with the app's build pinned.
    pub spec: Arc<JobSpec>,
    pub state: JobState,
    /// When the job was submitted, by the leader's clock, in milliseconds since 1970.
    pub submitted_ms: u64,
    /// When the job was planned; 0 if it has no plan yet.
    pub started_ms: u64,
    /// When the job ended; 0 if it has not ended.
    pub ended_ms: u64,
    /// How the job is split into tasks; `None` until it is planned.
    pub plan: Option<wire::PlanJob>,
    /// Incremented when earlier results become invalid: when a map runs again and produces different output, or when
    /// the job restarts.
    pub epoch: u32,
    /// The survey task, if the job has one.
    pub survey: Option<TaskRecord>,
    pub maps: Vector<TaskRecord>,
    /// Reduce tasks, one for each part of the output.
    pub reduces: Vector<TaskRecord>,
    /// Names of counters, in order of first use.
    pub counter_names: Vector<Arc<str>>,
    /// The keys with the most values among the finished parts, largest first. One list is kept for the whole job to
    /// save space, because a job may have 10,000 parts.
    pub heaviest: Arc<Vec<HeavyKey>>,
    /// What the functions of a Dataset have done in the finished tasks.
    pub(super) functions: Arc<Figures>,
    /// Why the job failed or was cancelled; `None` otherwise.
    pub error: Option<Arc<JobError>>,
    /// The job that this job retries; 0 if it is not a retry.
    pub retry_of: u64,
    /// The next job of the sequence; 0 if it has not started.
    pub next: u64,
    /// When the job started committing; 0 if it has not.
    pub decided_ms: u64,
    /// The most recent incidents, oldest first. An incident is an event for the job's history that cannot be derived
    /// from the other fields, such as a failed attempt or a lost worker.
    pub incidents: Vector<Arc<wire::Incident>>,
    /// Number of older incidents that were dropped.
    pub incidents_left_out: u64,
    /// State of the passes, if this is a job with steps. Such a job has no tasks of its own.
    pub passes: Option<Arc<wire::Passes>>,
    /// Set if this job is a pass of a job with steps.
    pub pass: Option<Arc<wire::Pass>>,
    /// Whether the job must not restart on another build, because the submission named a build or the job is a stream.
    pub(super) keeps_build: bool,
    /// Number of parts that the reader of a stream has received.
    pub(crate) parts_read: u32,
    /// Number of maps that have never finished. Computed from `maps`.
    pub(super) maps_undone: u32,
    /// Number of maps without output: never finished, or output lost. Computed from `maps`.
    pub(super) maps_missing: u32,
    /// Number of unfinished reduce tasks. Computed from `reduces`.
    pub(super) reduces_open: u32,
    /// Number of bad records in all finished maps. Computed from `maps`.
    pub(super) bad_records: u64,
    /// Maps whose segments are on workers: (worker's incarnation, map). Computed from `maps`.
    pub(super) on_workers: OrdSet<(u64, u32)>,
}

impl Job {
    /// Encodes the spec for workers, without the follow-up jobs.
    pub(super) fn encoded_spec(&self) -> bytes::Bytes {
        let spec = JobSpec { then: None, ..JobSpec::clone(&self.spec) };
        prost::Message::encode_to_vec(&spec).into()
    }

    pub(super) fn new(id: u64, principal: Arc<str>, spec: Arc<JobSpec>, now_ms: u64) -> Self {
        Self {
            id,
            principal,
            passes: super::spec::steps(&spec).map(|_| Arc::default()),
            pass: None,
            spec,
            state: JobState::Queued,
            submitted_ms: now_ms,
            started_ms: 0,
            ended_ms: 0,
            plan: None,
            epoch: 0,
            survey: None,
            maps: Vector::new(),
            reduces: Vector::new(),
            counter_names: Vector::new(),
            heaviest: Arc::default(),
            functions: Arc::default(),
            error: None,
            retry_of: 0,
            next: 0,
            decided_ms: 0,
            incidents: Vector::new(),
            incidents_left_out: 0,
            keeps_build: false,
            parts_read: 0,
            maps_undone: 0,
            maps_missing: 0,
            reduces_open: 0,
            bad_records: 0,
            on_workers: OrdSet::new(),
        }
    }

    /// Whether to run the whole job, or only its map or reduce phase.
    pub fn phase(&self) -> Phase {
        self.spec.phase()
    }

    /// Display name of its app: the name under which the app was pushed, if any, else the app's own name.
    pub(crate) fn app_name(&self) -> &str {
        let app = self.spec.app.as_ref();
        app.map_or("", |app| if app.pushed.is_empty() { &app.name } else { &app.pushed })
    }

    /// The build that its tasks run on.
    pub(super) fn build(&self) -> &str {
        self.spec.app.as_ref().map_or("", |app| &app.build)
    }

    /// Whether the job has no reducers: each map task writes a part of the output.
    pub fn is_map_only(&self) -> bool {
        self.plan.as_ref().is_some_and(|plan| plan.reduces == 0)
    }

    /// Whether the job can commit as soon as all maps are done, because it runs no reduce tasks.
    pub(crate) fn ends_with_maps(&self) -> bool {
        self.phase() == Phase::Map || self.is_map_only()
    }

    /// Whether the job still accepts task results.
    pub(crate) fn is_open(&self) -> bool {
        self.passes.is_none() && matches!(self.state, JobState::Mapping | JobState::Shuffling | JobState::Reducing)
    }

    /// Whether the job is in a final state.
    pub fn has_ended(&self) -> bool {
        matches!(self.state, JobState::Completed | JobState::Failed | JobState::Cancelled)
    }

    /// Number of maps without output: never finished, or output lost.
    pub fn maps_missing(&self) -> u32 {
        self.maps_missing
    }

    /// Number of unfinished reduce tasks.
    pub fn reduces_open(&self) -> u32 {
        self.reduces_open
    }

    /// Number of failed attempts of one task after which the job fails.
    pub(crate) fn max_attempts(&self) -> usize {
        match self.spec.max_attempts {
            0 => limits::ATTEMPTS as usize,
            requested => requested.min(limits::MAX_ATTEMPTS) as usize,
        }
    }

    /// The record of a task, if there is such a task.
    pub fn task(&self, stage: Stage, partition: u32) -> Option<&TaskRecord> {
        match stage {
            Stage::Survey if partition == 0 => self.survey.as_ref(),
            Stage::Map => self.maps.get(partition as usize),
            Stage::Reduce => self.reduces.get(partition as usize),
            Stage::Survey | Stage::Unspecified => None,
        }
    }

    pub(super) fn task_mut(&mut self, task: TaskId) -> Option<&mut TaskRecord> {
        match task.stage {
            Stage::Survey if task.partition == 0 => self.survey.as_mut(),
            Stage::Map => self.maps.get_mut(task.partition as usize),
            Stage::Reduce => self.reduces.get_mut(task.partition as usize),
            Stage::Survey | Stage::Unspecified => None,
        }
    }

    /// Whether the job must fail because it has too many bad records. The error must name the first record over the
    /// limit in input order, so this is true only once all maps up to that record have finished.
    pub fn has_too_many_bad_records(&self) -> bool {
        let allowed = self.spec.skip_bad_records;

        // Compare the total first. That is cheap, and avoids scanning the maps of most jobs.
        if self.bad_records <= allowed {
            return false;
        }

        let mut sum = 0u64;
        for result in self.maps.iter().map_while(|task| task.result.as_ref()) {
            sum = sum.saturating_add(result.done.bad_records);
            if sum > allowed {
                return true;
            }
        }
        false
    }

    /// Moves the job to its next state if the required tasks are done. Skips states in which there is nothing to do.
    pub(super) fn advance(&mut self, now_ms: u64) {
        if self.bad_records > self.spec.skip_bad_records {
            // The job has too many bad records and will fail once the first record over the limit is known, so it must
            // not advance.
            return;
        }

        let is_computed = if self.ends_with_maps() { self.maps_missing == 0 } else { self.reduces_open == 0 };
        let committing = is_computed && !self.has_unread_parts();
        let next = match self.state {
            JobState::Mapping | JobState::Shuffling | JobState::Reducing if committing => JobState::Committing,
            JobState::Mapping if self.maps_undone == 0 && !self.ends_with_maps() => JobState::Shuffling,
            state => state,
        };
        if next == JobState::Committing && self.state != next {
            self.decided_ms = now_ms;
        }
        self.set_state(next);
    }

    /// Merges the heaviest keys of a finished part into those of the job. The result does not depend on the order in
    /// which parts finish.
    pub(super) fn add_heaviest(&mut self, part: u32, heaviest: Vec<HeavyKey>) {
        if heaviest.is_empty() {
            return;
        }
        let keys = Arc::make_mut(&mut self.heaviest);
        for heavy in super::task::bounded_heaviest(heaviest) {
            keys.push(HeavyKey { part, ..heavy });
        }
        keys.sort_by(|a, b| {
            let most_values_first = b.values.cmp(&a.values);
            most_values_first.then(a.part.cmp(&b.part)).then_with(|| a.key.cmp(&b.key))
        });
        keys.truncate(limits::HEAVY_KEYS);
    }

    /// Adds an incident to the history. Drops the oldest incident if the history is full.
    pub(super) fn add_incident(&mut self, mut incident: wire::Incident) {
        incident.detail = super::task::truncate(incident.detail, limits::INCIDENT_BYTES);
        incident.fields = super::message::bounded(&incident.detail, incident.fields);
        self.incidents.push_back(Arc::new(incident));
        if self.incidents.len() > knob!(limits::INCIDENTS, 1, 4) {
            self.incidents.pop_front();
            self.incidents_left_out += 1;
        }
    }

    /// Starts a new epoch after the output of a map has changed. This invalidates all running attempts and all reduce
    /// results, because they may be based on the old output.
    pub(super) fn raise_epoch(&mut self) {
        self.epoch += 1;
        for task in self.reduces.iter_mut() {
            task.result = None;
        }
        self.heaviest = Arc::default();
        self.recount();
    }

    /// Changes the job's state. All transitions go through this function.
    pub(super) fn set_state(&mut self, next: JobState) {
        debug_assert!(self.state as i32 <= next as i32);
        debug_assert!(!self.has_ended() || self.state == next);
        self.state = next;
    }

    /// Computes the derived counts from the tasks.
    pub(super) fn recount(&mut self) {
        let count = |tasks: &Vector<TaskRecord>, matches: fn(&TaskRecord) -> bool| {
            let matching = tasks.iter().filter(|task| matches(task)).count();
            u32::try_from(matching).unwrap_or(u32::MAX)
        };
        self.maps_undone = count(&self.maps, |task| task.result.is_none());
        self.maps_missing = count(&self.maps, |task| !task.is_done());
        self.reduces_open = count(&self.reduces, |task| !task.is_done());
        let bad = self.maps.iter().filter_map(|task| task.result.as_ref()).map(|result| result.done.bad_records);
        self.bad_records = bad.fold(0, u64::saturating_add);
        let holder = |(map, task): (u32, &TaskRecord)| match task.result.as_ref()?.place {
            Place::Worker(worker) => Some((worker, map)),
            Place::Store | Place::Lost => None,
        };
        self.on_workers = (0..).zip(&self.maps).filter_map(holder).collect();
    }

    /// Maps whose segments are on this worker. Empty once the job has stopped running tasks, because it does not need
    /// the segments then.
    pub(crate) fn maps_on(&self, worker: u64) -> impl Iterator<Item = u32> + '_ {
        let max_maps = if self.is_open() { usize::MAX } else { 0 };
        let on_worker = self.on_workers.range((worker, 0)..=(worker, u32::MAX));
        on_worker.map(|(_, map)| *map).take(max_maps)
    }

    /// The status for clients. It lacks the running tasks, which only the leader knows.
    pub fn status(&self, cluster: u64) -> JobStatus {
        self.status_during(cluster, None)
    }

    /// Like [`Job::status`]. `pass` is the status of the job's running pass, if it has one.
    pub(super) fn status_during(&self, cluster: u64, pass: Option<JobStatus>) -> JobStatus {
        let mut status = self.marked_status(cluster);
        intake::unmark(&mut status.counters);
        self.with_steps(cluster, status, pass)
    }

    /// The status of the job's own tasks. Its counters include the marks of the tasks that lacked records.
    pub(crate) fn marked_status(&self, cluster: u64) -> JobStatus {
        let name = |job: u64| if job == 0 { String::new() } else { job_name(cluster, job) };
        let is_map_phase = self.phase() == Phase::Map;
        let results = || self.last_tasks().iter().filter_map(|task| task.result.as_ref());
        let bytes = |result: &Arc<super::task::Result>| {
            if is_map_phase { result.done.length } else { result.done.output_bytes }
        };

        // Once the output is decided, all reducers have read the maps that are lost.
        let is_decided = self.decided_ms > 0;
        let is_map_done = |task: &TaskRecord| if is_decided { task.result.is_some() } else { task.is_done() };
        let maps = counts(&self.maps, is_map_done);
        let reduces = counts(&self.reduces, TaskRecord::is_done);

        let functions = Figures::clone(&self.functions).during(self.ended_ms.saturating_sub(self.started_ms));
        JobStatus {
            functions: figures::messages(&functions),
            id: name(self.id),
            spec: Some(JobSpec::clone(&self.spec)),
            state: self.state.into(),
            principal: self.principal.to_string(),
            submitted_ms: self.submitted_ms,
            started_ms: self.started_ms,
            ended_ms: self.ended_ms,
            maps: Some(maps),
            reduces: Some(reduces),
            input_bytes: self.plan.as_ref().map_or(0, |plan| plan.input_bytes),
            error: self.error.as_deref().cloned(),
            retry_of: name(self.retry_of),
            next: name(self.next),
            output_records: results().map(|result| result.done.output_records).fold(0, u64::saturating_add),
            output_bytes: results().map(bytes).fold(0, u64::saturating_add),
            bad_records: self.bad_records,
            shuffle_ppm: reduces.progress_ppm,
            notices: Vec::new(),
            heaviest: self.heaviest.to_vec(),
            parent: name(self.parent().unwrap_or(0)),
            ..self.counted()
        }
    }
}

/// Counts tasks by state.
fn counts(tasks: &Vector<TaskRecord>, is_done: impl Fn(&TaskRecord) -> bool) -> TaskCounts {
    let to_u32 = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let done = tasks.iter().filter(|task| is_done(task)).count();
    let progress_ppm = done * limits::WHOLE_PPM as usize / tasks.len().max(1);
    let failures = tasks.iter().map(|task| task.failed.len()).sum();
    TaskCounts {
        total: to_u32(tasks.len()),
        done: to_u32(done),
        progress_ppm: to_u32(progress_ppm),
        failures: to_u32(failures),
        ..TaskCounts::default()
    }
}
