//! Runs one attempt at a task: fetches its inputs, calls the engine, and saves the result. The segments of a map stay
//! on this worker's disk; output parts are uploaded to the store.

use std::future::Future;
use std::io::ErrorKind::FileTooLarge;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::assignment::Kind;
use gristmill_proto::internal::v1::failure::Cause;
use gristmill_proto::v1::{self as api, JobSpec};
use gristmill_raft::runtime::{AsyncRuntime, Instant as _, Select2};
use prost::Message as _;

use super::attempt_table::{Controls, Share};
use super::inputs::Inputs;
use super::journal::StoredJournal;
use super::meter::{Meter, on_wire};
use super::sharing::allowed_helpers;
use super::waiter::Waiter;
use super::{Inner, checkpoint, paths, shuffle};
use crate::control::limits::{ERROR_BYTES, FETCHED_PPM, MAPPED_PPM, REDUCED_PPM};
use crate::control::{commit, counters, message};
use crate::node::env::Env;
use crate::node::point::Point;
use crate::node::secrets::Mask;
use crate::node::{clock, objects, side_files, spec, spool};
use crate::store::{self, Name, Store as _};
use gristmill_engine::error::{Error, Message};
use gristmill_engine::exec::Exec;
use gristmill_engine::format::chunk::Format;
use gristmill_engine::job::{Context, Job, MIN_MEMORY, Options};
use gristmill_engine::output::commit::BAD_RECORDS;
use gristmill_engine::output::side_files::SideFile;
use gristmill_engine::sizes::counted;
use gristmill_engine::stats::heavy::HeavyKey;
use gristmill_engine::sync::lock;
use gristmill_engine::task::plan::TASK_BYTES;
use gristmill_engine::task::{MapOutput, MapTask, Object, PartOutput, Range, ReduceTask, TaskInfo};
use gristmill_engine::{codec, scratch};

/// How long a reducer runs before it reports that it has fetched all segments. A reducer that finishes sooner reports
/// only its result, which saves a poll and a log entry.
const FETCHED_DELAY: Duration = Duration::from_millis(25);
/// If a reducer's part has at least this many bytes, its slot is freed for the next task while the part is uploaded.
/// For a smaller part, that is not worth the extra poll.
const OVERLAPPED_PART: u64 = 256 << 10;

/// The plan of a job, which all its attempts on this worker share.
pub(super) struct Plan {
    file: wire::PlanFile,
    /// The names and lengths of the plan's inputs, converted once for all attempts.
    listing: Vec<Object>,
    names: Vec<String>,
    /// The cached survey result: its digest, and the keys at which the parts' key ranges begin.
    boundaries: Mutex<Option<([u8; 16], Boundaries)>>,
    indexes: shuffle::Indexes,
}

type Boundaries = Arc<Vec<Vec<u8>>>;

/// The parts of a job that the engine needs to run any of its tasks.
struct Setup {
    job: Arc<dyn Job>,
    options: Options,
    plan: Arc<Plan>,
}

pub(super) fn failure(cause: Cause, text: impl ToString) -> wire::Failure {
    failure_with(cause, &text.to_string().into())
}

/// A failure with the advice and the place of a message.
pub(super) fn failure_with(cause: Cause, message: &Message) -> wire::Failure {
    let text = &message[..message.floor_char_boundary(ERROR_BYTES)];
    wire::Failure { cause: cause.into(), message: text.into(), fields: message::fields(message), ..Default::default() }
}

/// Converts a store error to a task failure. Denied, missing and corrupt objects would fail on every worker, so these
/// errors count towards the task's maximum attempts instead of being blamed on the worker.
pub(super) fn store_failure(e: store::Error) -> wire::Failure {
    let cause = match e.kind {
        store::Kind::Changed => Cause::InputChanged,
        store::Kind::Denied | store::Kind::NotFound | store::Kind::Corrupt => Cause::App,
        store::Kind::Retryable | store::Kind::AlreadyExists | store::Kind::Scratch => Cause::Worker,
    };
    failure_with(cause, &e.text)
}

pub(super) fn scratch_failure(e: scratch::Error) -> wire::Failure {
    let cause = if e.source.kind() == FileTooLarge { Cause::Limit } else { Cause::Worker };
    failure(cause, e)
}

fn engine_failure(e: Error) -> wire::Failure {
    let cause = match &e {
        Error::BadRecord { name, offset, .. } => {
            let input = name.clone();
            let offset = *offset;
            return wire::Failure { input, offset, ..failure_with(Cause::Record, &e.message()) };
        }
        Error::Interrupted => Cause::Returned,
        Error::Scratch(scratch::Error { source, .. }) | Error::Write { source, .. }
            if source.kind() == FileTooLarge =>
        {
            Cause::Limit
        }
        Error::Scratch(_) | Error::Write { .. } | Error::Segment(_) | Error::Open { .. } => Cause::Worker,
        // Damaged data cannot be read on any worker, so do not blame this worker.
        Error::Read { source, .. } => match source.get_ref().and_then(|e| e.downcast_ref::<codec::Error>()) {
            None if source.kind() == std::io::ErrorKind::InvalidData => Cause::App,
            None | Some(codec::Error::Read { .. }) => Cause::Worker,
            Some(_) => Cause::App,
        },
        Error::Shrank { .. } => Cause::InputChanged,
        _ => Cause::App,
    };
    failure_with(cause, &e.message())
}

/// The attempt number that user code sees. It comes from the leader's per-term counter, which all tasks share.
fn user_attempt_number(task: &wire::Task) -> u32 {
    task.attempt.map_or(0, |attempt| attempt.counter as u32)
}

fn masked_heavy_key(HeavyKey { key, values, part }: HeavyKey, mask: &Mask) -> api::HeavyKey {
    api::HeavyKey { key: mask.key(key).into(), values, part }
}

/// A point in time, by the runtime's clock.
type Moment<E> = <<E as Env>::Rt as AsyncRuntime>::Instant;

impl<E: Env> Inner<E> {
    /// Runs one attempt to its end.
    pub(super) async fn perform(
        &self,
        assignment: &wire::Assignment,
        controls: &Controls,
    ) -> Result<wire::Done, wire::Failure> {
        let (Some(task), Some(kind)) = (&assignment.task, &assignment.kind) else {
            return Err(failure(
                Cause::Worker,
                "the master sent an assignment without a task; run masters and workers of compatible releases",
            ));
        };
        let begun = clock::now::<E::Rt>();
        self.cluster.store(assignment.cluster, Relaxed);
        let spec = JobSpec::decode(assignment.spec.clone()).map_err(|e| failure(Cause::Worker, e))?;
        self.apps.set_level(assignment.level);
        let app = self.apps.get(task.job, &spec, &assignment.principal, || self.attempts().has_job(task.job));
        let (job, mask) = self.unless_stopped(controls, app).await??;
        controls.log.set_mask(mask);
        let options = spec::options(&spec, self.options.task_memory).map_err(|e| failure(Cause::App, e))?;
        let plan = self.unless_stopped(controls, self.plan(assignment, task)).await??;
        let scratch = self.env.scratch().place(paths::CODE);
        let compress_segments = !plan.file.plain_segments;
        let options = Options { scratch, compress_segments, ..options };

        let journal = match spec.checkpoint.as_str() {
            "" => None,
            folder => Some(Arc::new(StoredJournal::open(&self.env, folder, task).await?)),
        };

        let waiter = Waiter::new(&self.env, controls);
        let mut checkpoint = None;
        if let Some(journal) = &journal {
            let may_hurry = !spec.remote_needs.is_empty();
            journal.follow(waiter.clone(), may_hurry);
            checkpoint = checkpoint::of_task(&waiter, &spec.checkpoint, assignment);
        }

        let share = Share { held: assignment.share, total: spec.concurrency };
        let shared_job = job.clone();
        let controls = &Controls { journal, checkpoint, share, ..controls.clone() };
        let attempt = async {
            match kind {
                Kind::Survey(_) => {
                    self.unless_stopped(controls, self.survey(assignment, task, Setup { job, options, plan })).await?
                }
                Kind::Map(map) => self.map(assignment, task, map, Setup { job, options, plan }, controls).await,
                Kind::Reduce(reduce) => {
                    self.reduce(assignment, task, reduce, Setup { job, options, plan }, controls, begun).await
                }
            }
        };

        let done = self.with_helpers(task.job, &shared_job, allowed_helpers(assignment, &spec), attempt).await;
        let stored = match &controls.journal {
            Some(journal) => waiter.retry(|| journal.store(&self.env)).await,
            None => Ok(()),
        };
        let done = done?;
        stored.map_err(|e| match e.kind {
            // This counts as an attempt, because the next one would pay for the calls again, and might wait as long.
            store::Kind::Retryable => failure(Cause::App, format!("cannot write the checkpoint for an hour: {e}")),
            _ => store_failure(e),
        })?;

        counters::check([], &done.counters).map_err(|e| failure(Cause::App, e))?;
        Ok(wire::Done { functions: controls.figures(), ..done })
    }

    /// Runs `work`, but drops it as soon as the attempt is cancelled. Use this only for work that waits for other
    /// nodes. Work on this machine's disk or threads must check the `stop` flag itself, because it has to finish before
    /// the attempt's files are removed.
    async fn unless_stopped<T>(
        &self,
        controls: &Controls,
        work: impl Future<Output = T> + Send,
    ) -> Result<T, wire::Failure> {
        let mut has_cancelled = self.has_cancelled.listen();
        let stopped = async {
            while !controls.stop.load(Relaxed) {
                has_cancelled.wait().await;
            }
        };
        match E::Rt::select2(stopped, work).await {
            Select2::First(()) => Err(failure(Cause::Returned, "the attempt was stopped")),
            Select2::Second(done) => Ok(done),
        }
    }

    /// The job's plan, which is fetched once and cached.
    async fn plan(&self, assignment: &wire::Assignment, task: &wire::Task) -> Result<Arc<Plan>, wire::Failure> {
        let digest = <[u8; 16]>::try_from(&assignment.plan[..]);
        let digest = digest.map_err(|_| failure(Cause::Worker, "the master sent an assignment without a plan"))?;
        if let Some(plan) = self.plans().get(&(task.job, digest)) {
            return Ok(plan.clone());
        }

        let name = commit::plan(assignment.cluster, task.job, &digest);
        let file: wire::PlanFile = objects::message(&self.env, &name, &digest).await.map_err(|e| match e.kind {
            store::Kind::NotFound => {
                let worker = &self.options.name;
                let text =
                    format!("the store of worker {worker} lacks the job's plan; give all nodes the same --store");
                failure(Cause::App, text)
            }
            _ => store_failure(e),
        })?;

        let names = file.objects.iter().map(|object| object.name.clone()).collect();
        let plan = Arc::new(Plan {
            listing: spec::listing(&file),
            names,
            boundaries: Mutex::default(),
            indexes: shuffle::Indexes::default(),
            file,
        });

        // Do not cache the plan if the job was dropped meanwhile, because nothing would remove it.
        if self.attempts().has_job(task.job) {
            self.plans().insert((task.job, digest), plan.clone());
        }
        Ok(plan)
    }

    /// Fetches the ranges that the engine has requested. Returns `true` if there were any, in which case the engine
    /// must run again.
    async fn fetch_inputs(&self, inputs: &Inputs) -> Result<bool, wire::Failure> {
        inputs.fetch(&self.env, &self.inputs, &self.options).await.map_err(store_failure)
    }

    async fn survey(
        &self,
        assignment: &wire::Assignment,
        task: &wire::Task,
        Setup { job, options, plan }: Setup,
    ) -> Result<wire::Done, wire::Failure> {
        let inputs = Inputs::new(&self.env, &plan.file, 0..plan.listing.len() as u32).map_err(store_failure)?;
        inputs.check_files(&self.env).await.map_err(store_failure)?;

        let parts = assignment.reduces;
        let engine_inputs = inputs.clone();
        let survey = Arc::new(move || job.require_tasks()?.survey(&plan.listing, parts, &engine_inputs, &options));
        let keys = loop {
            let survey = survey.clone();
            let data_bytes = 0;
            let keys = self.env.offload(data_bytes, move |_| survey()).await;
            let must_run_again = self.fetch_inputs(&inputs).await?;
            if !must_run_again {
                break keys;
            }
        };

        let keys = keys.ok_or_else(panicked)?.map_err(engine_failure)?;
        let keys = keys.into_iter().map(Into::into).collect();
        let bytes = wire::Boundaries { keys }.encode_to_vec();
        let digest = crate::control::ids::digest(&[&bytes]);
        let length = bytes.len() as u64;
        let name = commit::survey(assignment.cluster, task.job, task.attempt.unwrap_or_default().into());
        objects::put(&self.env, &name, Arc::new(bytes)).await.map_err(store_failure)?;
        Ok(wire::Done { digest: digest.to_vec().into(), length, ..Default::default() })
    }

    /// The keys at which the parts' key ranges begin, as determined by the survey task.
    async fn boundaries(
        &self,
        assignment: &wire::Assignment,
        task: &wire::Task,
        survey: Option<&wire::SurveyResult>,
        plan: &Plan,
    ) -> Result<Boundaries, wire::Failure> {
        let Some(survey) = survey else { return Ok(Arc::default()) };
        let digest = <[u8; 16]>::try_from(&survey.digest[..]);
        let digest = digest.map_err(|_| failure(Cause::Worker, "the master sent a survey result without a digest"))?;
        if let Some((cached_digest, cached)) = &*lock(&plan.boundaries)
            && *cached_digest == digest
        {
            return Ok(cached.clone());
        }

        let name = commit::survey(assignment.cluster, task.job, survey.attempt.unwrap_or_default().into());
        let found: wire::Boundaries = objects::message(&self.env, &name, &digest).await.map_err(store_failure)?;
        let keys: Boundaries = Arc::new(found.keys.into_iter().map(Into::into).collect());
        *lock(&plan.boundaries) = Some((digest, keys.clone()));
        Ok(keys)
    }

    async fn map(
        &self,
        assignment: &wire::Assignment,
        task: &wire::Task,
        map: &wire::MapTask,
        Setup { job, options, plan }: Setup,
        controls: &Controls,
    ) -> Result<wire::Done, wire::Failure> {
        let splitters = self.boundaries(assignment, task, map.survey.as_ref(), &plan).await?;
        let attempt = paths::attempt(task);
        let planned_task = plan.file.maps.get(task.partition as usize);
        let planned = planned_task.map(|task| task.ranges.as_slice()).unwrap_or_default();
        let range =
            |r: &wire::PlannedRange| Range { object: r.object, start: r.start, end: r.start.saturating_add(r.length) };
        let ranges: Vec<Range> = planned.iter().map(range).collect();

        // Each task compares its headers of CSV with that of the job's first input.
        let is_csv = matches!(options.format, Some(Format::Csv(_)));
        let first_input = if is_csv { (0..).zip(plan.listing.iter()).find(|(_, object)| object.len > 0) } else { None };
        let object_numbers = ranges.iter().map(|range| range.object).chain(first_input.map(|(number, _)| number));
        let inputs = Inputs::new(&self.env, &plan.file, object_numbers).map_err(store_failure)?;
        inputs.check_files(&self.env).await.map_err(store_failure)?;
        inputs.want_whole::<E>(&self.inputs, &ranges);
        self.unless_stopped(controls, self.fetch_inputs(&inputs)).await??;

        let bytes: u64 = ranges.iter().map(|r| r.end.saturating_sub(r.start)).sum();
        let parts = assignment.reduces;
        let file = paths::segments(&attempt);
        let scratch = self.env.scratch().clone();
        let stop = controls.stop.clone();
        let span_ppm = 0..MAPPED_PPM;
        let meter = Meter::new(&self.env, controls, span_ppm);
        let job_name = assignment.job_name.clone();
        let number = task.partition;
        let maps = assignment.maps;
        let attempt_number = user_attempt_number(task);

        // A job that folds to few keys gets few, large tasks (see `task_size`), so other slots may have nothing to run.
        // Let this task use the cores of idle slots.
        let folds_to_few_keys = job.require_tasks().map_err(engine_failure)?.folds_to_few_keys();
        let borrows_cores = folds_to_few_keys && bytes > knob!(TASK_BYTES, input / 16);
        let engine_inputs = inputs.clone();
        let work = Arc::new(move |exec: &dyn Exec| {
            let which = TaskInfo { job: &job_name, number, attempt: attempt_number, maps, reduces: parts, keep: false };
            let task =
                MapTask { which, inputs: &plan.listing, ranges: &ranges, parts, splitters: &splitters, file: &file };
            let context = Context { exec, observer: &meter, stop: &stop };
            let min_memory = options.memory.min(MIN_MEMORY);
            let memory = options.memory.saturating_sub(engine_inputs.memory()).max(min_memory);
            let options = Options { memory, ..options.clone() };
            let tasks = job.require_tasks()?;
            match parts {
                0 if task.inputs.is_empty() => {
                    gristmill_engine::task::empty_part((which.number, &file), &scratch, &options).map(MapResult::Part)
                }
                0 => tasks.part_task(task, &engine_inputs, &scratch, &options, &context).map(MapResult::Part),
                _ => tasks.map_task(task, &engine_inputs, &scratch, &options, &context).and_then(|output| {
                    shuffle::append_index(&*scratch, &file, &output.segments)?;
                    Ok(MapResult::Segments(output))
                }),
            }
        });

        let output = loop {
            let work = work.clone();
            let bytes = bytes.min(inputs.bytes());
            let output = if borrows_cores {
                self.env.offload_borrowing(bytes, move |exec| work(exec)).await
            } else {
                self.env.offload(bytes, move |exec| work(exec)).await
            };
            let must_run_again = self.unless_stopped(controls, self.fetch_inputs(&inputs)).await??;
            if !must_run_again {
                break output;
            }
        };

        let output = match output.ok_or_else(panicked)?.map_err(engine_failure)? {
            MapResult::Segments(output) => output,
            MapResult::Part(output) => {
                self.free_slot(controls);
                inputs.check_all(&self.env).await.map_err(store_failure)?;
                return self.put_part(assignment, task, paths::segments(&attempt), output, controls).await;
            }
        };

        self.log_spilled(controls, output.spilled_runs);
        let bad_records = output.bad.as_ref().map_or(0, |bad| bad.records);
        if let Some(bad) = &output.bad {
            let found = counted(bad_records, "bad record");
            let message = format!("found {found}; if the job completes, see _bad/ of its output");
            controls.log.append(self.env.wall_ms(), &message);
            self.put_bad_records(assignment.cluster, task, bad.file.clone(), controls).await?;
        }

        self.put_side_files(assignment.cluster, task, &output.side_files).await?;
        inputs.check_all(&self.env).await.map_err(store_failure)?;
        self.env.reached(Point::Mapped);
        if map.store_segments {
            let stored = self.store_segments(assignment.cluster, task).await;
            stored.map_err(|e| failure(Cause::Worker, e))?;
        }

        Ok(wire::Done {
            digest: output.digest.0.to_vec().into(),
            length: output.segments.iter().map(|segment| segment.len).sum(),
            input_bytes: output.input_bytes,
            spilled_bytes: output.spilled_bytes,
            output_records: output.segments.iter().map(|segment| segment.records).sum(),
            counters: on_wire(output.counters, &controls.log.mask()).collect(),
            bad_records,
            file_digest: if map.store_segments { output.file_digest.0.to_vec().into() } else { Default::default() },
            ..Default::default()
        })
    }

    /// Uploads a map's file of bad records. Returns the number of records.
    async fn put_bad_records(
        &self,
        cluster: u64,
        task: &wire::Task,
        file: String,
        controls: &Controls,
    ) -> Result<u64, wire::Failure> {
        let name = commit::bad_records(cluster, task.job, task.partition, task.attempt.unwrap_or_default().into());
        let lines = spool::map(&self.env, file).await.map_err(scratch_failure)?;
        let mask = controls.log.mask();
        let masked = if mask.is_empty() { lines.clone() } else { Arc::new(mask.bytes(lines.bytes())) };
        objects::put(&self.env, &name, masked).await.map_err(store_failure)?;
        Ok(lines.bytes().iter().filter(|byte| **byte == b'\n').count() as u64)
    }

    fn log_spilled(&self, controls: &Controls, runs: u64) {
        if runs > 0 {
            controls.log.append(
                self.env.wall_ms(),
                &format!("the task did not fit into memory: spilled {} to disk", counted(runs, "sorted run")),
            );
        }
    }

    async fn reduce(
        &self,
        assignment: &wire::Assignment,
        task: &wire::Task,
        reduce: &wire::ReduceTask,
        Setup { job, options, plan }: Setup,
        controls: &Controls,
        begun: Moment<E>,
    ) -> Result<wire::Done, wire::Failure> {
        let segments = if reduce.from_manifest {
            self.unless_stopped(controls, self.gather_stored(task, &plan.file, controls)).await??
        } else {
            let may_merge = job.require_tasks().map_err(engine_failure)?.reads_merged_segments();
            let gathering = self.gather(assignment, task, &plan.indexes, may_merge, controls);
            self.unless_stopped(controls, gathering).await??
        };
        let fetched_after_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.env.reached(Point::Fetched);
        let attempt = paths::attempt(task);
        let file = format!("{attempt}part");
        let part = task.partition;
        let scratch = self.env.scratch().clone();
        let stop = controls.stop.clone();
        let part_file = file.clone();
        let span_ppm = FETCHED_PPM..REDUCED_PPM;
        let meter = Meter::new(&self.env, controls, span_ppm);
        let bytes = segments.iter().map(|segment| segment.len()).sum();
        let job_name = assignment.job_name.clone();
        let maps = assignment.maps;
        let reduces = assignment.reduces;
        let attempt_number = user_attempt_number(task);

        let reducing = self.env.offload(bytes, move |exec| {
            let tasks = job.require_tasks()?;
            let extras = if part == 0 { tasks.extra_files(&plan.names) } else { Vec::new() };
            let which = TaskInfo { job: &job_name, number: part, attempt: attempt_number, maps, reduces, keep: false };
            let task = ReduceTask { which, inputs: &plan.names, part, segments, file: &part_file };
            let context = Context { exec, observer: &meter, stop: &stop };
            tasks.reduce_task(task, &scratch, &options, &context).map(|output| (output, extras))
        });

        let reduced = self.reporting_fetched(reducing).await.ok_or_else(panicked)?;
        let (output, extras) = reduced.map_err(engine_failure)?;
        self.log_spilled(controls, output.spilled_runs);
        if output.bytes >= knob!(OVERLAPPED_PART, 0, 64) {
            self.free_slot(controls);
        }

        // Upload the app's extra files under the prefix that publishing lists. The names need no attempt id, because
        // every attempt writes the same content.
        for (extra, bytes) in extras {
            let name = format!("{}{extra}", commit::extras(assignment.cluster, task.job));
            objects::put(&self.env, &name, Arc::new(bytes)).await.map_err(store_failure)?;
        }

        let done = self.put_part(assignment, task, file, output, controls).await?;
        Ok(wire::Done { fetched_after_ms, ..done })
    }

    /// Frees the slot for its next task while this attempt waits for the store.
    fn free_slot(&self, controls: &Controls) {
        controls.only_waits.store(true, Relaxed);
        self.has_report.raise();
    }

    /// Awaits the work of a reducer. If it takes longer than [`FETCHED_DELAY`], triggers a poll, which reports that all
    /// segments are fetched.
    async fn reporting_fetched<T: Send>(&self, work: impl Future<Output = T> + Send) -> T {
        let mut work = pin!(work);
        if let Select2::First(done) = E::Rt::select2(work.as_mut(), E::Rt::sleep(knob!(FETCHED_DELAY, 0, 10))).await {
            return done;
        }
        self.has_report.raise();
        work.await
    }

    async fn put_side_files(&self, cluster: u64, task: &wire::Task, files: &[SideFile]) -> Result<(), wire::Failure> {
        let folder = commit::side_files(cluster, task.job, task.attempt.unwrap_or_default().into());
        side_files::upload(&self.env, &folder, files).await.map_err(store_failure)
    }

    /// The name under which this dataset part will be published, if the part is worth caching for the next step.
    /// Returns `None` for a part of the job's final output, and if the store is a folder, whose files are read in
    /// place.
    fn name_to_cache(&self, assignment: &wire::Assignment, part: u32) -> Option<String> {
        let spec = JobSpec::decode(assignment.spec.clone()).ok()?;
        let name = commit::dataset_part(assignment.cluster, assignment.parent, &spec.output, part)?;
        let key = Name::new(name.as_str()).ok()?;
        let is_fetched = self.env.store().local_path(&key).is_none();
        if is_fetched && self.attempts().has_job(assignment.parent) { Some(name) } else { None }
    }

    /// Uploads a finished part, and the side files of its task. A part of a dataset is also cached on this worker for
    /// the next step.
    async fn put_part(
        &self,
        assignment: &wire::Assignment,
        task: &wire::Task,
        file: String,
        mut output: PartOutput,
        controls: &Controls,
    ) -> Result<wire::Done, wire::Failure> {
        let cluster = assignment.cluster;
        let name = commit::part(cluster, task.job, task.partition, task.attempt.unwrap_or_default().into());
        let bytes = spool::map(&self.env, file).await.map_err(scratch_failure)?;
        objects::put_intact(&self.env, &name, bytes.clone(), output.digest).await.map_err(store_failure)?;
        if let Some(name) = self.name_to_cache(assignment, task.partition) {
            self.inputs.keep(&self.env, name, bytes).await;
        }

        let bad_file = output.side_files.pop_if(|last| last.name == BAD_RECORDS);
        let bad_records = match bad_file {
            Some(bad) => self.put_bad_records(cluster, task, bad.file, controls).await?,
            None => 0,
        };
        self.put_side_files(cluster, task, &output.side_files).await?;
        self.env.reached(Point::Uploaded);
        let parts = || output.side_files.iter().filter_map(|side| side.part).chain([output.summary]);
        let output_records = parts().map(|part| part.records).sum();
        let output_bytes = parts().map(|part| part.bytes).sum();
        spool::discard(&self.env, paths::attempt(task)).await;
        Ok(wire::Done {
            digest: output.digest.0.to_vec().into(),
            length: output.bytes,
            input_bytes: output.input_bytes,
            spilled_bytes: output.spilled_bytes,
            heaviest: output.heaviest.into_iter().map(|key| masked_heavy_key(key, &controls.log.mask())).collect(),
            output_records,
            output_bytes,
            counters: on_wire(output.counters, &controls.log.mask()).collect(),
            bad_records,
            crc32c: output.summary.crc32c,
            ..Default::default()
        })
    }
}

/// Result of a map task.
enum MapResult {
    Segments(MapOutput),
    Part(PartOutput),
}

pub(super) fn panicked() -> wire::Failure {
    failure(Cause::App, "the app panicked outside of a record; see the worker's log")
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::*;

    #[test]
    fn a_failure_says_who_is_at_fault_and_which_record() {
        let of_read =
            |kind: ErrorKind| engine_failure(Error::Read { name: "in".into(), offset: 0, source: kind.into() });
        let causes = [ErrorKind::InvalidData, ErrorKind::TimedOut].map(|kind| of_read(kind).cause());
        assert_eq!(causes, [Cause::App, Cause::Worker]);
        let (reason, excerpt) = Default::default();
        let bad = engine_failure(Error::BadRecord { name: "in".into(), offset: 7, reason, excerpt });
        assert_eq!((bad.cause(), &*bad.input, bad.offset), (Cause::Record, "in", 7));
    }
}
