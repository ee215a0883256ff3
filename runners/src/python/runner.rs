//! Implements the engine's [`Runner`] for the Python functions of a job or of a pass.

use std::path::Path;
use std::sync::Arc;

use gristmill_engine::app::Format;
use gristmill_engine::error::{Error, Message};
use gristmill_engine::job::sharing::{Offers, Prepared, Remote, Sharing};
use gristmill_engine::job::{Context, Job, Observer};
use gristmill_engine::mem::digest::Digest;
use gristmill_engine::operators::Chain;
use gristmill_engine::order::Scatter;
use gristmill_engine::row::{Batch, Rows};
use gristmill_engine::runner::packed::Meaning;
use gristmill_engine::runner::{Attempt, AttemptError, Counters, EncodeBatch, Input, Runner, Session, Stage};
use gristmill_engine::steps::{Join, Pass, Steps, Writes};

use super::calls::actors::Actors;
use super::calls::journal::{self, Entries};
use super::calls::{Calls, Site};
use super::codec::key;
use super::codec::values::Values;
use super::input::description::Settings;
use super::input::feeder::{Feeder, Joining};
use super::input::join::{self, Joiner, Shuffling};
use super::input::probe::{self, Probe};
use super::input::{rows, views};
use super::interpreter::file::File;
use super::interpreter::instances::Instances;
use super::interpreter::reports::{Precaution, failed};
use super::output::outlet::Outlet;
use super::output::packer::Unmapped;
use super::plan::{self, ByName, End, Plan, Route, Sort, Takes, function_name};
use super::steps;
use super::task::delivery::Delivery;
use super::task::limit::{Limit, Limited};
use super::task::precautions::{Guard, Precautions};
use super::task::{Assigned, Task};

/// The small side of a join.
pub(super) enum Table {
    Pairs(Arc<probe::Table>),
    ByName(Arc<join::Table>),
}

/// A broadcast table, with the digests of its parts if the job has a checkpoint.
pub(super) type Broadcast = (Table, Vec<Digest>);

pub(super) struct Functions {
    file: Arc<File>,
    rows: Rows,
    pass: Option<Pass>,
    /// Whether to write the job's output as the pairs of a dataset.
    pairs: bool,
    table: Option<Broadcast>,
    limit: Option<Limit>,
    delivery: Option<Delivery>,
    actors: Actors,
    instances: Instances,
    precautions: Precautions,
    job_of: JobOf,
}

/// Builds the job of a file, or of one of its passes.
type JobOf = fn(Arc<File>, Rows, Option<Pass>) -> Box<dyn Job>;

impl EncodeBatch for Functions {
    fn encode(&self, batch: &Batch, _: &dyn Observer, out: &mut Vec<u8>) -> Result<(), Message> {
        let Route { takes, reads, .. } = self.route(Stage::Map);
        match takes {
            _ if self.join().is_some() => Ok(batch.store(&mut Vec::new(), out)?),
            Takes::Views => views::frame(batch, reads.as_deref(), out),
            _ => {
                let as_arrow = takes == Takes::Tables || self.file.defined().is_some_and(|file| file.arrow);
                rows::of_batch(batch, as_arrow, out)
            }
        }
    }
}

impl Functions {
    pub(super) fn new(
        file: Arc<File>,
        rows: Rows,
        pass: Option<Pass>,
        pairs: bool,
        table: Option<Broadcast>,
        job_of: JobOf,
    ) -> Self {
        let reads_files = pass.as_ref().is_none_or(|pass| pass.reads.is_empty());
        let limit = match file.flags.plan.as_ref().zip(pass.as_ref()) {
            Some((plan, pass)) => plan.limit(pass).map(Limit::of_plan),
            None if reads_files => file.flags.limit.map(|max_records| Limit::new(max_records, Stage::Map)),
            None => None,
        };
        let actors = Actors::new(&file, &function_name(pass.as_ref(), Stage::Map));
        let last_stage = pass.as_ref().and_then(plan::last_stage);
        let delivery = file.flags.deliver.as_ref().zip(last_stage);
        let delivery = delivery.map(|(folder, stage)| Delivery::new(folder, stage));
        let instances = Instances::new(file.interpreters.clone());
        let precautions = Precautions::default();
        Self { file, rows, pass, pairs, table, limit, delivery, actors, instances, precautions, job_of }
    }

    fn plan(&self) -> Option<(&Plan, &Pass)> {
        self.file.flags.plan.as_ref().zip(self.pass.as_ref())
    }

    /// How a Dataset reads the input of this pass.
    fn read(&self) -> Option<&plan::Read> {
        self.plan().and_then(|(plan, pass)| plan.read(pass))
    }

    fn route(&self, stage: Stage) -> Route {
        self.plan().and_then(|(plan, pass)| plan.route(pass, stage)).cloned().unwrap_or_default()
    }

    fn join(&self) -> Option<&ByName> {
        self.plan().and_then(|(plan, pass)| plan.join(pass))
    }

    fn sort(&self) -> Option<&Sort> {
        self.plan().and_then(|(plan, pass)| plan.sort(pass))
    }

    fn joining(&self) -> Option<Joining> {
        let graph = self.file.defined().and_then(|defined| defined.graph.as_ref());
        let step = graph.zip(self.pass.as_ref()).and_then(|(graph, pass)| graph.steps.get(pass.step));
        let keeps_unmatched = step.is_some_and(|step| step.join != Some(Join::Inner));
        let joiner = match &self.table {
            Some((Table::Pairs(table), _)) => return Some(Joining::Pairs(Probe::new(table.clone(), keeps_unmatched))),
            Some((Table::ByName(table), _)) => Joiner::probing(self.join()?, table.clone()),
            None => Joiner::merging(self.join()?),
        };
        Some(Joining::ByName(Box::new(joiner)))
    }

    fn reads_pairs(&self) -> bool {
        let reads_earlier_step = self.pass.as_ref().is_some_and(|pass| !pass.reads.is_empty());
        reads_earlier_step || self.read().is_some_and(|read| read.is_stored)
    }

    fn reads_no_rows(&self) -> bool {
        self.plan().is_some_and(|(plan, pass)| plan.reads_no_rows(pass))
    }

    fn samples(&self) -> bool {
        self.plan().is_some_and(|(plan, _)| plan.samples)
    }

    fn delivery(&self, stage: Stage) -> Option<&Delivery> {
        self.delivery.as_ref().filter(|delivery| delivery.stage == stage)
    }

    /// Whether the tasks of a stage call classes in their own interpreters. A worker has one instance for all its
    /// tasks, and a task that streams could not restart after a crash.
    fn builds_instances(&self, stage: Stage) -> bool {
        self.route(stage).has_classes && self.file.is_here && self.file.shares() && self.delivery(stage).is_none()
    }

    /// Whether the tasks of a stage have a record limit or stream their output, so that their stored output is
    /// incomplete.
    fn is_partial(&self, stage: Stage) -> bool {
        self.limit.as_ref().is_some_and(|limit| limit.stage == stage) || self.delivery(stage).is_some()
    }

    fn limited<'r>(&'r self, attempt: &Attempt<'r>) -> Option<Limited<'r>> {
        let limited = self.limit.as_ref()?.of(attempt)?;
        let finds_columns = matches!(self.route(attempt.stage).end, End::Columns(_));
        Some(if finds_columns { limited.all_or_nothing() } else { limited })
    }

    /// The only fields of JSON that a job file's task needs. A check and a skipped record need whole records.
    fn fields_of_job_file(&self, attempt: &Attempt<'_>) -> Option<&Vec<String>> {
        let maps_json = attempt.stage == Stage::Map && attempt.format == Format::Json && !self.reads_pairs();
        if !maps_json || attempt.skip_bad_records > 0 || !self.file.shares() {
            return None;
        }
        self.file.defined()?.reads.get(&function_name(self.pass.as_ref(), Stage::Map))
    }

    /// Builds the feeder of an attempt. `guard` is `None` when the input is saved to reproduce a failure: that
    /// interpreter will run alone, without helpers.
    fn feeder(&self, attempt: &Attempt<'_>, limited: Option<Limited<'_>>, guard: Option<&Guard<'_>>) -> Feeder {
        let room = limited.map(|limited| limited.room);
        let is_exact = limited.is_some_and(|limited| limited.is_exact);
        let shares = self.file.shares() && guard.is_some_and(|guard| !guard.has(Precaution::NoHelpers));
        let isolates = guard.is_some_and(|guard| guard.has(Precaution::Actors));

        let mut route = self.route(attempt.stage);
        if guard.is_some()
            && room.is_none()
            && let Some(fields) = self.fields_of_job_file(attempt)
        {
            route.takes = Takes::Views;
            route.reads = Some(fields.clone());
        }

        let Route { takes, reads, operators, end, counts_by_task, keeps_empty, descends, needed, doubts, .. } = route;
        let compress = if let End::Table { compress: Some(name), .. } = &end { name.parse().ok() } else { None };
        let is_last = attempt.stage == Stage::Reduce || attempt.reduces == 0;
        let encoder = if self.rows.writes && is_last { self.file.flags.rows.encoder(compress) } else { None };
        let mut outlet = Outlet::new(end, encoder, attempt.task, self.reads_no_rows())
            .for_reader(descends, needed)
            .with_doubts(doubts);
        outlet.reports_count = self.plan().is_some_and(|(plan, _)| plan.reports_count);
        outlet.announced_columns = route.announced_columns;
        outlet.allows_absent_keys = route.allows_absent_keys;
        outlet.counted_task = counts_by_task.then_some(attempt.task);

        let settings = Settings {
            pass: self.pass.as_ref(),
            reads_pairs: self.reads_pairs(),
            rows: self.rows.writes,
            pairs: self.pairs,
            plan: self.file.plan_path(),
            room,
            is_exact,
            shares,
            isolates,
            builds_instances: self.builds_instances(attempt.stage),
            delivers: self.delivery(attempt.stage).is_some(),
            read: self.read(),
            takes,
            is_strict: self.plan().is_some_and(|(plan, _)| plan.is_strict),
        };
        let mut feeder = Feeder::new(attempt, &settings, self.joining(), outlet);
        feeder.router.reads = reads;
        feeder.router.keeps_tables = keeps_empty;
        feeder.router.operators = operators.map(|operators| Chain::new(operators, attempt.task));
        if let Some(sort) = self.sort() {
            feeder.read_sorted(sort.ties);
        }
        if attempt.stage == Stage::Map
            && let Some(results) = self.plan().and_then(|(plan, pass)| plan.results(pass))
        {
            feeder.read_totals(results);
        }
        feeder
    }

    /// The saved calls of an attempt, if its Dataset has a checkpoint.
    fn entries(&self, attempt: &Attempt<'_>, guard: &Guard<'_>) -> Option<Entries> {
        let (plan, pass) = self.plan()?;
        let cannot_restart = self.delivery(attempt.stage).is_some();
        let task = journal::Task {
            file: &self.file,
            plan,
            pass,
            attempt,
            claims_at_once: cannot_restart || guard.has(Precaution::Claims),
            saves_output: attempt.stage == Stage::Map && self.fingerprint(attempt).is_some(),
        };
        task.entries()
    }

    /// Whether the tasks of this pass are sure to need an interpreter.
    fn needs_interpreter(&self) -> bool {
        let Some((plan, pass)) = self.plan() else { return true };
        let stage_needs_one = |stage| !self.route(stage).may_do_without_interpreter();
        let maps_need_one = pass.work.maps() && stage_needs_one(Stage::Map);
        let reducers_need_one = pass.work.shuffles() && stage_needs_one(Stage::Reduce);
        maps_need_one || reducers_need_one || !plan.imports.is_empty()
    }

    /// Whether an attempt needs no interpreter, because it only passes the pairs of a dataset to the shuffle.
    fn is_unmapped(&self, attempt: &Attempt<'_>) -> bool {
        attempt.stage == Stage::Map && self.pass.as_ref().is_some_and(|pass| !pass.work.maps())
    }
}

impl Runner for Functions {
    fn prepare(&self, folder: &Path, context: &Context<'_>) -> Result<(), Error> {
        let name = &self.file.installation.name;
        if let (Some(variable), None) = (self.file.installation.withheld.first(), &self.file.flags.plan) {
            return Err(Error::Usage(format!(
                "{name} would run without {variable}, which is set here; pass it with --env, or unset it"
            )));
        }

        let defined = self.file.load(folder, self.needs_interpreter(), context)?;
        self.file.import_ahead();
        self.actors.set_threads(context.exec.threads());
        if let Some(checkpoint) = &self.file.checkpoint {
            checkpoint.compare(&defined.dependencies, context.observer);
        }

        match (&defined.graph, &self.pass) {
            (Some(_), None) => Err(Error::Usage(format!(
                "{name} has steps that were not found when it was submitted or pushed; write them as steps = \
                 [step(…), …] in that file itself, and use `submit` or `app push`"
            ))),
            (Some(graph), Some(pass)) if pass.graph.is_some_and(|sum| sum != graph.checksum()) => Err(Error::Usage(
                format!("{name} has different steps here than where it was submitted or pushed; make them the same"),
            )),
            (None, Some(_)) => Err(Error::Usage(format!("{name} has no steps"))),
            _ => Ok(()),
        }
    }

    fn steps(&self, folder: &Path, context: &Context<'_>) -> Result<Option<Steps>, Error> {
        let file = self.file.clone();
        // Ignore a read error here. It is reported later, when the file is shipped.
        let text = || {
            let bytes = std::fs::read(&file.flags.script.script).unwrap_or_default();
            String::from_utf8_lossy(&bytes).into_owned()
        };
        let graph = match &file.flags.plan {
            _ if self.pass.is_some() => None,
            Some(plan) => Some(plan.graph.clone()),
            None if steps::may_be_in(&text()) => file.load(folder, self.needs_interpreter(), context)?.graph.clone(),
            None => None,
        };

        let Some(graph) = graph else { return Ok(None) };
        let invalid = |e| Error::Usage(format!("{}: {e}", file.installation.name));
        graph.check().map_err(invalid)?;
        if file.flags.plan.is_none() {
            graph.refuse_concatenation().map_err(invalid)?;
        }
        if file.flags.map_only {
            return Err(Error::Usage("--map-only does not apply to steps; leave reduce out of a step instead".into()));
        }

        let rows = self.rows.clone();
        let job_of = self.job_of;
        let job = Box::new(move |pass: &Pass| Ok(job_of(file.clone(), rows.clone(), Some(pass.clone()))));
        Ok(Some(Steps { graph, job, flags: Vec::new() }))
    }

    fn has(&self, stage: Stage) -> bool {
        // There is no separate combine stage: the interpreter combines its own output.
        stage != Stage::Combine
    }

    fn attempts(&self, _: Stage) -> u32 {
        self.file.flags.attempts
    }

    fn needs_submitter(&self) -> bool {
        self.file.flags.plan.as_ref().is_some_and(|plan| plan.feeds_sink)
    }

    fn parses(&self) -> bool {
        true
    }

    fn reads_partitions(&self) -> bool {
        !self.read().is_some_and(|read| read.is_output)
    }

    fn divides_streams(&self) -> bool {
        // Limits, streaming and sampling identify a task by its number. All slices of a compressed file have the same
        // number, so such jobs must not slice files.
        let needs_unique_numbers = self.is_partial(Stage::Map) || self.samples();
        !needs_unique_numbers && !self.reads_no_rows()
    }

    fn sharing(&self) -> Option<&dyn Sharing> {
        if self.file.shares() { Some(self) } else { None }
    }

    fn batches(&self) -> Option<&dyn EncodeBatch> {
        Some(self)
    }

    fn meaning(&self) -> Meaning {
        if self.join().is_some() || self.sort().is_some() {
            return Meaning::OF_BLOCKS;
        }
        Meaning { key: key::written, values: |value| Values::read(value).map_or(1, |values| values.n as u64) }
    }

    fn fingerprint(&self, attempt: &Attempt<'_>) -> Option<Digest> {
        let route = self.route(attempt.stage);
        if self.is_unmapped(attempt) || self.is_partial(attempt.stage) || route.calls_no_function() {
            return None;
        }

        let flags = &self.file.flags;
        let pass = self.pass.as_ref();
        let name = function_name(pass, attempt.stage);
        let variables = flags.script.variables_without_secrets();
        let functions_digest = self.file.defined()?.fingerprints.get(&name)?;
        let code = (env!("CARGO_PKG_VERSION"), functions_digest, variables);

        let has_fixed_parts = flags.plan.is_none() && pass.is_none_or(|pass| pass.writes != Writes::Dataset);
        let parts = if has_fixed_parts { Some(attempt.reduces) } else { None };
        let seed = if self.samples() { Some(attempt.task) } else { None };
        let place = (parts, seed);

        let table_digests = self.table.as_ref().map(|(_, digests)| digests);
        let input = (attempt.format.to_string(), attempt.skip_bad_records, table_digests);

        // Include the output format, which determines how rows are stored, and the plan's settings, which determine how
        // they are parsed.
        let output_format = if self.rows.writes { Some(&flags.rows) } else { None };
        let settings = (output_format, route, self.read());
        let output = (self.rows.writes, self.pairs, format!("{settings:?}"));
        let description = serde_json::json!([code, place, input, output]).to_string();
        Some(Digest::of(description.as_bytes()))
    }

    fn retries(&self, reason: &str) -> bool {
        journal::is_retried(self.file.flags.plan.as_ref(), reason)
    }

    fn reuses(&self, attempt: &Attempt<'_>, counters: &mut Counters) -> bool {
        let Some((plan, pass)) = self.plan() else { return true };
        let task = journal::Task { file: &self.file, plan, pass, attempt, claims_at_once: false, saves_output: false };
        task.take_calls_of_output(counters)
    }

    fn begin<'r>(&'r self, attempt: &Attempt<'r>) -> Result<Box<dyn Session + 'r>, AttemptError> {
        let file = &*self.file;
        let pass = self.pass.as_ref();
        if self.is_unmapped(attempt) {
            if let Some(sort) = self.sort() {
                return Ok(Box::new(Scatter::new(sort.keys(), attempt.task, attempt.reduces)));
            }

            let side = pass.zip(attempt.split).and_then(|(pass, split)| pass.dataset_of(split.name));
            let side = side.ok_or_else(|| failed("its input is not the result of a step"))?;
            return Ok(match self.join() {
                Some(join) => Box::new(Shuffling::new(join, side, attempt)),
                None => Box::new(Unmapped::new(side, attempt.reduces)),
            });
        }

        let pool = &file.interpreters.pool;
        let limited = self.limited(attempt);
        let route = self.route(attempt.stage);
        let loaded = file.interpreters.loaded.get().ok_or_else(|| failed("the files of its job are missing"))?;
        let must_restart = file.trial.as_ref().is_some_and(|trial| trial.take_restart());
        if must_restart {
            pool.clear();
        }

        let start = move || pool.take().map_or_else(|| file.interpreter(loaded), Ok);
        let is_expected = self.plan().is_some_and(|(plan, pass)| plan.expects(pass, attempt.format));
        let interpreter = if is_expected && route.may_do_without_interpreter() {
            Assigned::Later(Box::new(start))
        } else {
            Assigned::Now(Box::new(start()?))
        };

        let calls_map_function = attempt.stage == Stage::Map && !route.calls_no_function();
        if self.plan().is_some() && calls_map_function {
            // Report progress in records. Bytes read can be a poor measure: a `range` of any length is only a few bytes
            // of input.
            attempt.observer.records(&attempt.progress_name(), 0, Some(0.0));
        }

        if self.builds_instances(attempt.stage) {
            self.instances.expect();
        }

        let guard = self.precautions.guard(attempt, route.may_need_actors && file.shares());
        let feeder = self.feeder(attempt, limited, Some(&guard));
        let entries = self.entries(attempt, &guard);
        let calls = Calls::new(&self.actors, entries, feeder.router.frames.clone());
        let mut task = Task::new(pool, &file.notes, interpreter, attempt.observer, feeder, calls);
        task.has_instances = self.builds_instances(attempt.stage);
        let chunks = self.delivery(attempt.stage).map(|delivery| delivery.begin(attempt));
        Ok(Box::new(task.of_attempt(attempt, guard, limited, chunks)))
    }

    fn precaution(&self, attempt: &Attempt<'_>) -> Option<&'static str> {
        let precaution = self.precautions.after(attempt)?;
        if self.delivery(attempt.stage).is_some_and(|delivery| delivery.has_written(attempt)) {
            let why = "because it has streamed some results; add interpreters=... to that method, or do not stream";
            attempt.observer.note(&format!("{attempt} cannot repeat its calls {precaution}, {why}"));
            return None;
        }
        Some(precaution)
    }

    fn end(&self, context: &Context<'_>) -> Result<(), Error> {
        let freed = self.instances.free(context);
        self.actors.end(context)?;
        freed?;
        journal::tidy(&self.file, context.observer);
        Ok(())
    }

    fn keep(&self, attempt: &Attempt<'_>, input: &mut Input<'_>) -> Option<String> {
        let is_seen = self.file.flags.raises || self.file.flags.debug;
        if is_seen || self.is_unmapped(attempt) {
            return None;
        }

        let loaded = self.file.interpreters.loaded.get()?;
        let folder = loaded.place.files.attempt().ok()?;
        let mut command = self.file.command(loaded, folder.path());
        command.environment.push(("GRISTMILL_AGAIN".into(), "1".into()));

        // Save the input as frames, the form in which an interpreter reads it.
        let mut frames = |writer: &mut dyn std::io::Write| {
            let mut feeder = self.feeder(attempt, self.limited(attempt), None);
            input(&mut Framed { feeder: &mut feeder, writer })?;

            let write_failed = |source| Error::Write { action: "keep", path: "input".into(), source };
            while !feeder.finish(&mut Vec::new()).map_err(|e| write_failed(std::io::Error::other(e)))? {}
            writer.write_all(&feeder.router.frames).map_err(write_failed)
        };

        let kept = loaded.place.files.keep(&command, &mut frames).ok()?;
        Some(format!("sh {}", kept.display()))
    }
}

impl Sharing for Functions {
    fn offers(&self) -> &Offers {
        &self.file.offers
    }

    fn prepare_helper(&self, folder: &Path, context: &Context<'_>) -> bool {
        self.file.prepare_helper(folder, context) && self.actors.prepare_helper(context)
    }

    fn compute(&self, piece: &[u8], context: &Context<'_>) -> Vec<u8> {
        let Some((site, piece)) = piece.split_first() else { return Vec::new() };
        let result = if *site == Site::Helpers as u8 {
            self.file.compute(piece, &self.actors, context)
        } else {
            self.actors.compute(piece, *site == Site::Remote as u8, context.stop)
        };
        result.unwrap_or_default()
    }

    fn remotes(&self) -> &[Remote] {
        &self.file.remotes
    }

    fn prepare_remote(
        &self,
        index: usize,
        slots: usize,
        folder: &Path,
        context: &Context<'_>,
    ) -> Result<Prepared, Error> {
        let needs_interpreter = false;
        self.file.load(folder, needs_interpreter, context)?;
        Ok(self.actors.prepare_remote(index, slots, context))
    }
}

/// A writer that packs its bytes into frames.
struct Framed<'f> {
    feeder: &'f mut Feeder,
    writer: &'f mut dyn std::io::Write,
}

impl std::io::Write for Framed<'_> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let taken = self.feeder.push(bytes, &mut Vec::new()).map_err(std::io::Error::other)?;
        self.writer.write_all(&self.feeder.router.frames)?;
        self.feeder.router.frames.clear();
        Ok(taken)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.writer.flush()
    }
}
