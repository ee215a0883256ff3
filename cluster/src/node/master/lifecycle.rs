//! The operations of a job that the leader carries out in the store: planning, publishing, archiving. Each operation is
//! idempotent, even if several masters carry it out at the same time. `control/master/lifecycle.rs` decides which
//! operation is next.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use gristmill_engine::error::{Advice, Message};
use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::{JobError, Phase, job_error::Reason};
use gristmill_raft::runtime::AsyncRuntime as _;
use prost::Message as _;
use rand::Rng as _;

use super::MasterEnv;
use super::inputs::append::table_failed;
use super::operations::{Operations, later, never, step_failed};
use super::split_phases::{MAX_SEGMENTS, segments_name};
use crate::control::commit::{self, Publication};
use crate::control::history;
use crate::control::ids::{self, Digest};
use crate::control::job::Job;
use crate::control::master::{EffectError, Plan};
use crate::control::message::job_error;
use crate::node::env::Note;
use crate::node::point::Point;
use crate::node::task_size::{self, Division};
use crate::node::{objects, side_files, spec};
use crate::publish;
use crate::store::{self, Kind, Name, Store as _};
use gristmill_engine::codec::HEAD;
use gristmill_engine::job::Options;
use gristmill_engine::output::PartSummary;
use gristmill_engine::output::commit::{Manifest, PartEntry, part_name};
use gristmill_engine::registry::Files;
use gristmill_engine::stats::counters::from_bits;
use gristmill_engine::task::plan::TASK_BYTES;
use gristmill_engine::task::{self, Object, Range, TaskPlan};

/// Maximum number of concurrent reads or deletions in the store while one job is planned.
const MAX_CALLS: usize = 64;
/// Maximum input size in bytes for a job that gives each map task a fixed number of lines. To plan such a job, the
/// leader reads its whole input into memory.
const MAX_LINE_SPLIT_INPUT_BYTES: u64 = 256 << 20;
/// Task memory passed to the engine for planning. It does not affect the plan.
const PLANNING_MEMORY: u64 = 1 << 30;

fn indivisible(e: gristmill_engine::error::Error) -> EffectError {
    never(Reason::Input, e.message(), "")
}

impl<E: MasterEnv> Operations<E> {
    /// Lists the inputs, divides them into map tasks, and stores the plan.
    pub(super) async fn plan(&self, job: &Job) -> Result<Plan, EffectError> {
        self.env.reached(Point::Planning);
        for dataset in job.pass.iter().flat_map(|pass| &pass.obsolete) {
            // Ignore errors, because leftover objects are deleted when the whole job ends.
            let _ = self.delete_folder(dataset).await;
        }

        let file = match job.phase() {
            Phase::Reduce => self.plan_reduce_phase(job).await?,
            _ => self.plan_whole(job).await?,
        };
        let segment_count = file.maps.len() as u64 * u64::from(file.reduces);
        if job.phase() == Phase::Map && segment_count > MAX_SEGMENTS {
            let maps = file.maps.len();
            let parts = file.reduces;
            let message = format!("{maps} map tasks with {parts} parts each have more than {MAX_SEGMENTS} segments");
            return Err(never(Reason::Input, message, "make map tasks larger, or use fewer reducers"));
        }

        let bytes = file.encode_to_vec();
        let digest = ids::digest(&[&bytes]);
        let name = commit::plan(self.state().cluster(), job.id, &digest);
        objects::put(&self.env, &name, Arc::new(bytes)).await.map_err(step_failed(Reason::Output))?;
        self.env.reached(Point::PlanStored);
        Ok(plan_of(&file, digest))
    }

    async fn delete_folder(&self, folder: &str) -> Result<(), store::Error> {
        let objects = store::list_all(self.env.store(), &format!("{folder}/")).await?;
        let deletions: Vec<_> = objects.iter().map(|(name, _)| self.env.store().delete(name, None)).collect();
        stream::iter(deletions).buffer_unordered(knob!(MAX_CALLS, 1, 2)).try_collect().await
    }

    async fn plan_whole(&self, job: &Job) -> Result<wire::PlanFile, EffectError> {
        let mut file = wire::PlanFile { objects: self.inputs(job).await?, ..Default::default() };
        let mut divided = self.divide(job, &file).await?;

        // With `only_new`, there may be no input objects at all. A job without reducers still needs one map task,
        // because an output must have at least one part.
        if divided.tasks.is_empty() && divided.parts == 0 {
            divided.tasks.push(Vec::new());
        }

        let range = |r: &Range| wire::PlannedRange { object: r.object, start: r.start, length: r.end - r.start };
        let task = |ranges: &Vec<Range>| wire::PlannedTask { ranges: ranges.iter().map(range).collect() };
        file.maps = divided.tasks.iter().map(task).collect();
        file.reduces = divided.parts;
        file.survey = divided.survey;

        let state = self.state();
        let has_pools = state.pools().next().is_some();
        let stays_on_one_worker = !has_pools && state.workers().count() == 1;
        file.plain_segments = job.phase() != Phase::Map && stays_on_one_worker;
        Ok(file)
    }

    /// Divides the inputs into map tasks. This runs the app's own code, which may panic.
    async fn divide(&self, job: &Job, file: &wire::PlanFile) -> Result<TaskPlan, EffectError> {
        let bad_arguments = |e: String| never(Reason::Arguments, e, Advice::SeeAppHelp);
        let app = job.spec.app.clone().unwrap_or_default();
        if !self.env.apps().has(&app.name) {
            // The job was accepted by a master with a different build. Treat this as temporary, because a later leader
            // may have the app.
            return Err(EffectError::Later(format!(
                "this master's build has no app '{}'; transfer leadership to a master that has it",
                app.name
            )));
        }

        let options = spec::options(&job.spec, PLANNING_MEMORY).map_err(bad_arguments)?;
        let target = if job.spec.map_task_bytes == 0 { knob!(TASK_BYTES, input / 16) } else { job.spec.map_task_bytes };
        let mut listing = spec::listing(file);
        let env = self.env.clone();
        self.detect_contents(&mut listing, &options, target).await;

        let planning = options.clone();
        let slots = task_size::slots(&job.spec, &self.state());
        let is_fetched = Name::new(commit::ROOT).is_ok_and(|root| env.store().local_path(&root).is_none());

        let data_bytes = 0;
        let divided = self.env.offload(data_bytes, move |_| {
            let app_job = env.apps().job(&app.name, &app.arguments, Files::Elsewhere).map_err(bad_arguments)?;
            let tasks = app_job.require_tasks().map_err(indivisible)?;
            let mut divided = tasks.divide(&listing, &planning, target).map_err(indivisible)?;
            if let Some(slots) = slots {
                let division = Division { job: tasks, objects: &listing, options: &planning };
                divided = division.for_slots(divided, slots, is_fetched).map_err(indivisible)?;
            }

            divided.share_tasks(target);
            Ok((divided, tasks.lines_per_task()))
        });

        let panicked = || {
            Err(never(
                Reason::Arguments,
                "the app panicked while its job was planned; see the master's log",
                "check the app's flags",
            ))
        };
        let (mut divided, lines) = divided.await.unwrap_or_else(panicked)?;

        let Some(lines) = lines else { return Ok(divided) };
        let contents = self.contents(file, divided.bytes).await?;
        let divided = self
            .env
            .offload(data_bytes, move |_| divided.divide_by_lines(&contents, lines, &options).map(|()| divided));
        let lost = || EffectError::Later("the division of the input into lines was interrupted".into());
        divided.await.ok_or_else(lost)?.map_err(indivisible)
    }

    /// Reads the names and contents of all inputs. `bytes` is their total size.
    async fn contents(&self, file: &wire::PlanFile, bytes: u64) -> Result<Vec<(String, Vec<u8>)>, EffectError> {
        if bytes > MAX_LINE_SPLIT_INPUT_BYTES {
            let max_mib = MAX_LINE_SPLIT_INPUT_BYTES >> 20;
            let message = format!("a job with a number of lines for each map task may read at most {max_mib} MiB");
            return Err(never(Reason::Input, message, "leave NLineInputFormat out, or select less input"));
        }

        let mut contents = Vec::new();
        for object in &file.objects {
            let content = objects::whole(&self.env, &object.name).await.map_err(step_failed(Reason::Input))?;
            contents.push((object.name.clone(), content));
        }
        Ok(contents)
    }

    /// Reads the first bytes of each object that is large enough for several tasks, to detect content that cannot be
    /// split, such as compressed data. If the read fails, the object's format is inferred from its name. The result is
    /// correct even if that guess is wrong: one task then reads the whole object, and the tasks for its other ranges
    /// read nothing.
    async fn detect_contents(&self, listing: &mut [Object], options: &Options, target: u64) {
        let mut heads = Vec::new();
        for (number, object) in listing.iter().enumerate() {
            if object.len <= target {
                continue;
            }
            let Ok(name) = Name::new(object.name.as_str()) else { continue };
            heads.push(async move {
                let head = self.env.store().get(&name, 0..HEAD as u64).await;
                (number, head)
            });
        }

        let mut heads = stream::iter(heads).buffer_unordered(knob!(MAX_CALLS, 1, 2));
        while let Some((number, head)) = heads.next().await {
            if let Ok(head) = head {
                listing[number].detect_stream(&head, options);
            }
        }
    }

    pub(super) async fn load_plan(&self, job: &Job) -> Result<Plan, EffectError> {
        let file = self.plan_file(job).await?;
        let digest = job.plan.as_ref().and_then(|plan| Digest::try_from(&plan.plan[..]).ok());
        Ok(plan_of(&file, digest.unwrap_or_default()))
    }

    /// Stores the history of an ended job, then deletes the objects that it has left in the store, unless a retry can
    /// use them.
    pub(super) async fn retire(&self, job: &Job) -> Result<Digest, EffectError> {
        let cluster = self.state().cluster();
        let status = Some(job.status(cluster));
        let from_ms = 0;
        let events = history::events(cluster, job, from_ms);
        let history = wire::HistoryFile { status, events }.encode_to_vec();
        let digest = ids::digest(&[&history]);
        objects::put(&self.env, &commit::history(cluster, job.id), Arc::new(history)).await.map_err(later)?;
        self.env.reached(Point::HistoryStored);

        let is_kept = self.keep_for_retry(cluster, job).await.map_err(later)?;
        if is_kept {
            return Ok(digest);
        }

        let id = ids::job_name(cluster, job.id);
        let cluster = format!("{cluster:016x}");
        let store = self.env.store();
        objects::with_retries::<E::Rt, _, _>(|| publish::clear(store, &cluster, &id)).await.map_err(later)?;
        self.env.reached(Point::Cleared);
        Ok(digest)
    }

    /// Deletes objects that late attempts wrote after their job was archived.
    pub(super) async fn sweep(&self, upto: u64, keep: &BTreeSet<u64>) {
        let cluster = self.state().cluster();
        // List only the scratch prefixes. The cluster's folder also holds histories and logs, which may be numerous.
        for root in commit::all_scratch(cluster) {
            let listed = objects::with_retries::<E::Rt, _, _>(|| store::list_all(self.env.store(), &root)).await;
            let swept = match listed {
                Ok(found) => self.sweep_found(cluster, found, upto, keep).await,
                Err(e) => Err(e),
            };
            if let Err(e) = swept {
                self.env.note(Note::Trouble {
                    what: format!("cannot delete leftover objects of ended jobs from the store: {e}"),
                });
            }
        }
    }

    async fn sweep_found(
        &self,
        cluster: u64,
        found: Vec<(Name, store::Meta)>,
        upto: u64,
        keep: &BTreeSet<u64>,
    ) -> Result<(), store::Error> {
        let keep = keep | &self.kept_for_retries(&found);
        for (name, _) in &found {
            let job = commit::job_of(cluster, name.as_str());
            if job.is_some_and(|job| job <= upto && !keep.contains(&job)) {
                objects::with_retries::<E::Rt, _, _>(|| self.env.store().delete(name, None)).await?;
            }
        }
        Ok(())
    }

    /// Builds the error for a job that has too many bad records. The message is the same as in a local run.
    pub(super) async fn judge(&self, job: &Job) -> Result<JobError, EffectError> {
        let bad_records = self.read_all(&commit::all_bad_records(self.state().cluster(), job)).await?;
        let error = task::too_many_bad_records(bad_records.iter().map(Vec::as_slice), job.spec.skip_bad_records);
        let unreadable = || {
            EffectError::Later("the stored bad records do not exceed the job's limit, but the reported ones do".into())
        };
        let message = error.ok_or_else(unreadable)?.message();
        Ok(job_error(Reason::BadRecord, message, ""))
    }

    /// Reads whole objects, in order.
    async fn read_all(&self, names: &[String]) -> Result<Vec<Vec<u8>>, EffectError> {
        let mut contents = Vec::new();
        for name in names {
            contents.push(objects::whole(&self.env, name).await.map_err(step_failed(Reason::Output))?);
        }
        Ok(contents)
    }

    /// Publishes the output of a committing job.
    pub(super) async fn publish(&self, publication: &Publication) -> Result<(), EffectError> {
        self.env.reached(Point::Publishing);
        self.refuse_accident(publication).await?;
        let cluster = self.state().cluster();
        let decision = self.decision(cluster, publication).await?;
        let before = |operation: &publish::Operation| self.env.reached(Point::before(operation));

        let ended = || EffectError::Later("the job has ended".into());
        let appends = self.state().job(publication.job).map(|job| crate::control::spec::appends(&job.spec));
        if appends.ok_or_else(ended)? {
            let lost = || never(Reason::Output, "what the job has read of its table is lost", "retry the job");
            let begun = self.begun(publication.owner).await?.ok_or_else(lost)?;
            let offload = |work: publish::Work| self.env.blocking(work);
            let appended = publish::append_with(self.env.store(), &decision, &begun.append, offload, before).await;
            appended.map_err(table_failed(&publication.output))?;
            self.env.reached(Point::Published);
            return Ok(());
        }

        let call_id = format!("{:016x}", E::Rt::thread_rng().next_u64());
        let published = publish::publish_stepwise(self.env.store(), &decision, &call_id, before).await;
        if published.is_ok() {
            self.env.reached(Point::Published);
        }

        published.map_err(|e| match e.kind {
            Kind::Retryable => later(e),
            kind => {
                let taken = Message::from(Advice::ResubmitOrOverwrite);
                let advice = if kind == Kind::AlreadyExists { taken } else { Message::default() };
                never(Reason::Output, Message::from("the output cannot be published: ") + e.text, advice)
            }
        })
    }

    /// Collects bad records across the passes of a job. `records` holds the bad records of the pass being published.
    /// For the last pass, prepends the bad records of all earlier passes to `records`, and returns how many were added.
    /// For any other pass, saves `records` in the store and returns 0.
    async fn pass_on_bad_records(
        &self,
        cluster: u64,
        publication: &Publication,
        records: &mut Vec<Vec<u8>>,
    ) -> Result<u64, EffectError> {
        let state = self.state();
        let Some(parent) = state.job(publication.owner) else { return Ok(0) };
        if publication.job == parent.id || parent.spec.skip_bad_records == 0 {
            return Ok(0);
        }

        let folder = commit::bad_records_of_passes(cluster, parent);
        let failed = step_failed(Reason::Output);
        let is_last_pass = publication.output == parent.spec.output.trim_end_matches('/');
        if !is_last_pass {
            if !records.is_empty() {
                let name = format!("{folder}{:020}", publication.job);
                objects::put(&self.env, &name, Arc::new(records.concat())).await.map_err(failed)?;
            }
            return Ok(0);
        }

        let listed = objects::with_retries::<E::Rt, _, _>(|| store::list_all(self.env.store(), &folder))
            .await
            .map_err(failed)?;
        let names: Vec<_> = listed.iter().map(|(name, _)| name.to_string()).collect();
        let earlier = self.read_all(&names).await?;
        let count = earlier.iter().flatten().filter(|byte| **byte == b'\n').count();
        records.splice(..0, earlier);
        Ok(count as u64)
    }

    /// Collects the parts of an output, its other files and its manifest.
    async fn decision(&self, cluster: u64, publication: &Publication) -> Result<publish::Decision, EffectError> {
        let Publication { job, owner, output, overwrite, app, counters, compress, objects, bad, segments, attempts } =
            publication;
        let invalid_name = |e: store::Error| never(Reason::Output, e.to_string(), "");
        let compress = spec::compression(*compress);
        let part = |(n, object): (usize, &commit::Object)| PartEntry {
            name: if *segments { segments_name(n) } else { part_name(n, compress) },
            summary: PartSummary { records: object.records, bytes: object.bytes, crc32c: object.crc32c },
        };

        let mut parts: Vec<_> = objects.iter().enumerate().map(part).collect();
        let source = |object: &commit::Object| {
            let len = object.length;
            let digest = gristmill_engine::mem::digest::Digest(object.digest);
            Name::new(object.from.as_str()).map(|key| publish::Source { key, len, digest })
        };
        let mut sources = objects.iter().map(source).collect::<Result<Vec<_>, _>>().map_err(invalid_name)?;

        let prefix = commit::extras(cluster, *job);
        let extras = objects::with_retries::<E::Rt, _, _>(|| store::list_all(self.env.store(), &prefix)).await;
        let side_prefix = commit::all_side_files(cluster, *job);
        let extras = extras.map_err(step_failed(Reason::Output))?.into_iter().map(|(name, _)| name.to_string());
        let (listed, extras): (BTreeSet<_>, _) = extras.partition(|name| name.starts_with(&side_prefix));

        let mut files = Vec::new();
        for name in extras {
            let bytes = objects::whole(&self.env, &name).await.map_err(step_failed(Reason::Output))?;
            files.push((name[prefix.len()..].to_string(), bytes));
        }

        let side = side_files::collect(&self.env, cluster, *job, attempts, &listed).await;
        let side = side.map_err(step_failed(Reason::Output))?;
        if !side.parts.is_empty() {
            (parts, sources) = side.parts.into_iter().unzip();
        }
        if *segments {
            files.push(self.index_of(publication).await?);
        }

        let (bad_objects, bad_count) = bad;
        let mut bad_records = self.read_all(bad_objects).await?;
        let earlier = self.pass_on_bad_records(cluster, publication, &mut bad_records).await?;
        if let Some(file) = task::bad_records(bad_records.iter().map(Vec::as_slice)) {
            files.push(file);
        }
        let manifest = Manifest::new(app, parts, from_bits(counters.clone()), bad_count + earlier);
        let mark =
            self.state().job(*owner).ok_or_else(|| EffectError::Later("the job has ended".into()))?.spec.mark.clone();
        let manifest = Manifest { job: Some(ids::job_name(cluster, *owner)), segments: *segments, mark, ..manifest };

        Ok(publish::Decision {
            cluster: format!("{cluster:016x}"),
            job: ids::job_name(cluster, *job),
            output: Name::new(output.as_str()).map_err(invalid_name)?,
            overwrite: *overwrite,
            parts: sources,
            copies: side.files,
            files: files.into_iter().map(|(name, bytes)| (name, bytes.into())).collect(),
            manifest,
        })
    }
}

fn plan_of(file: &wire::PlanFile, digest: Digest) -> Plan {
    let range = |planned: &wire::PlannedRange| {
        let object = file.objects.get(planned.object as usize).cloned().unwrap_or_default();
        wire::InputRange {
            name: object.name,
            version: object.version,
            input: planned.object,
            start: planned.start,
            end: planned.start.saturating_add(planned.length),
            size: object.size,
        }
    };

    let maps = file.maps.iter().map(|task| task.ranges.iter().map(range).collect()).collect();
    let stored = file.segments.iter().flat_map(|segments| &segments.slots).map(|slot| slot.length);
    let object_sizes = file.objects.iter().map(|object| object.size);
    let input_bytes = object_sizes.chain(stored).fold(0, u64::saturating_add);
    Plan { digest, maps, reduces: file.reduces, survey: file.survey, input_bytes }
}
