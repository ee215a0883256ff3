//! Runs the steps of a job on this machine. Datasets without side files stay in a [`MemoryDataset`] as long as
//! they fit. Other datasets are files in a temporary folder. These files are never synced, so they stay in the page
//! cache as long as it has room.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use super::flags::KEPT_APART;
use super::{Call, MemoryDataset, Outcome, Progress, Steps, Writes};
use crate::error::{Error, Message};
use crate::graph::conversion::ROWS;
use crate::input::{self, Input, Source};
use crate::job::map_only::even_chunk;
use crate::job::{Job, Target};
use crate::options::{MIN_MEMORY, Options};
use crate::output::commit::{self, Pending};
use crate::pipeline::even_share;
use crate::report::{Context, Report};
use crate::scratch::{TempFolder, remove_folder};
use crate::sort::compact;
use crate::stats::counters;
use crate::sync::lock;

/// Maximum bytes of all datasets in memory: a quarter of the job's memory, if that leaves enough for a pass.
fn dataset_budget(memory: u64) -> u64 {
    (memory / 4).min(memory.saturating_sub(MIN_MEMORY))
}

/// A job with steps, with its inputs and outputs.
pub struct LocalJob<'j> {
    /// The app's name, for manifests.
    pub app: &'j str,
    /// The steps.
    pub steps: &'j Steps,
    /// The files of each of the graph's inputs.
    pub inputs: Vec<Vec<Input>>,
    /// The job's options. Output options apply to the last pass, and input options to the passes that read the job's
    /// inputs.
    pub options: &'j Options,
    /// The folder for the results of the steps, and whether earlier results there may be replaced.
    pub keep: Option<(&'j Path, bool)>,
}

impl LocalJob<'_> {
    /// Runs all steps. The report describes the output of the last pass. Its other statistics are summed over all
    /// passes.
    ///
    /// # Errors
    /// Returns the first error. Errors of user code name their step.
    pub fn run(&self, target: Target, context: &Context<'_>) -> Result<Report, Error> {
        self.check(&target)?;
        // Run the passes on a thread of `exec`. From an outside thread, each phase of a short pass would wait for two
        // thread wake-ups.
        let target = Mutex::new(Some(target));
        let done = Mutex::new(Err(Error::Interrupted));
        context.exec.run(1, &|_| {
            let mut untaken = lock(&target);
            let target = untaken.take();
            let result = self.run_passes(target, context);
            *lock(&done) = result;
        });
        done.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    fn run_passes(&self, target: Option<Target>, context: &Context<'_>) -> Result<Report, Error> {
        let scratch = &self.options.scratch;
        let folder = TempFolder::new(scratch, "steps").map_err(Error::write("create a folder in", scratch))?;

        // The command line defaults to one reducer when it writes to standard output, so in that case only a larger
        // number means that the user chose it.
        let writes_stream = matches!(target, Some(Target::Writer(_)));
        let has_reducers = self.options.reducers.is_some_and(|reducers| reducers > 1 || !writes_stream);
        let mut passes = Passes {
            job: self,
            folder: folder.path(),
            held: BTreeMap::new(),
            bad: Vec::new(),
            target,
            context,
            report: Report::default(),
        };
        let graph = &self.steps.graph;
        let mut progress = Progress::new(self.keep.is_some()).with_reducers(has_reducers);
        context.observer.steps(graph, &progress);

        while let Some(call) = progress.next(graph) {
            // Check the counters before each pass, as a cluster does. After the last pass it is too late to fail,
            // because the output is published.
            counters::check(progress.counters.keys())?;
            for dataset in progress.take_obsolete(graph) {
                passes.held.remove(&dataset);
                // Ignore errors: leftovers are removed with the temporary folder.
                let _ = remove_folder(&folder.path().join(dataset));
            }

            let outcome = passes.run(&call)?;
            progress.advance(graph, &outcome);
            context.observer.steps(graph, &progress);
        }

        for note in progress.notes.values() {
            context.observer.note(note);
        }
        Ok(Report { counters: progress.counters, steps: progress.steps, ..passes.report })
    }

    /// Checks up front for mistakes that would otherwise fail the job only after some steps have run.
    ///
    /// # Errors
    /// Returns the first mistake.
    pub fn check(&self, target: &Target) -> Result<(), Error> {
        let graph = &self.steps.graph;
        for (input, files) in graph.inputs.iter().zip(&self.inputs) {
            let pipe = files.iter().find(|file| !file.source.is_rereadable());
            if let Some(pipe) = pipe
                && graph.readers(&input.name).count() > 1
            {
                let message =
                    format!("several steps read {}, which can be read only once; save it in a file", pipe.name());
                return Err(Error::Usage(message));
            }
        }

        let output = match target {
            Target::Folder { path, overwrite } => {
                commit::check(path, *overwrite)?;
                Some(path)
            }
            Target::Writer(_) | Target::Memory(_) => None,
        };
        let Some((keep, overwrite)) = self.keep else { return Ok(()) };
        let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.into());
        let inputs: Vec<PathBuf> = self.inputs.iter().flatten().map(|input| absolute(&input.path)).collect();

        for folder in graph.kept().iter().map(|step| keep.join(&step.name)) {
            let path = absolute(&folder);
            let is_in_output = output.is_some_and(|output| path.starts_with(absolute(output)));
            let has_inputs = inputs.iter().any(|input| input.starts_with(&path));
            if is_in_output || has_inputs {
                return Err(Error::Usage(KEPT_APART.into()));
            }
            commit::check(&folder, overwrite)?;
        }
        Ok(())
    }
}

/// Runs passes as local jobs.
struct Passes<'p> {
    job: &'p LocalJob<'p>,
    /// The temporary folder for the datasets.
    folder: &'p Path,
    /// The parts of the datasets that were written to a [`MemoryDataset`], by name.
    held: BTreeMap<String, Vec<Input>>,
    /// The bad records that the passes have skipped, one per line.
    bad: Vec<u8>,
    /// The job's output, until the last pass takes it.
    target: Option<Target>,
    context: &'p Context<'p>,
    report: Report,
}

impl Passes<'_> {
    fn pass(&mut self, call: &Call) -> Result<Report, Error> {
        let LocalJob { steps, inputs: job_inputs, options: job_options, keep, .. } = self.job;
        let job = (steps.job)(&call.pass).map_err(Error::Usage)?;
        let skip_bad_records = job_options.skip_bad_records.saturating_sub(self.report.bad_records);
        let mut options = Options { format: None, encoding: None, skip_bad_records, ..Options::clone(job_options) };
        let mut inputs = self.parts(&call.pass.reads)?;
        if let Some(n) = call.input {
            let input_format = steps.graph.inputs[n].format().map_err(Error::Usage)?;
            options.format = input_format.or(job_options.format);
            options.encoding = job_options.encoding;
            inputs.extend_from_slice(&job_inputs[n]);
        }

        let in_memory = self.in_memory();
        let bytes = inputs.iter().map(|input| input.len).sum();
        let room = dataset_budget(job_options.memory).saturating_sub(in_memory);
        options.chunk = options.chunk.min(even_chunk(bytes));

        // Keep the output in memory only if the input would fit: the output of a pass is seldom much smaller.
        let needs_folder = !job.writes_only_parts() || skip_bad_records > 0 || call.folder == ROWS;
        let stays_in_memory = !needs_folder && bytes <= room;
        let part_capacity = bytes.min(even_share(bytes)) as usize;
        let dataset = Arc::new(MemoryDataset::new(self.folder.join(&call.folder), room, part_capacity));
        let final_target = if call.is_last() { self.target.take() } else { None };
        let target = if let Some(target) = final_target {
            target
        } else if call.pass.writes == Writes::Kept
            && let Some((keep, overwrite)) = *keep
        {
            Target::Folder { path: keep.join(&call.folder), overwrite }
        } else if stays_in_memory {
            Target::Memory(dataset.clone())
        } else {
            Target::Folder { path: dataset.folder.clone(), overwrite: false }
        };

        if call.pass.writes != Writes::Output {
            options.reducers = None;
        }
        if call.is_last() {
            options.compress = job_options.compress.or(job.compression());
            options.owns_inputs = call.pass.converts();
        } else {
            options.compress = None;
            options.sync = false;
            options.write_behind = false;
        }

        let is_held = matches!(target, Target::Memory(_));
        options.memory -= in_memory;
        if is_held {
            options.memory -= room;
        }
        let report = self.run_job(&*job, inputs, &options, target)?;
        if report.bad_records > 0 && !call.is_last() {
            let bad = commit::bad_records(&dataset.folder).map_err(Error::write("read", &dataset.folder))?;
            self.bad.extend(bad);
        }

        if is_held {
            self.held.insert(call.folder.clone(), dataset.take());
        }
        Ok(report)
    }

    /// Runs the job of a pass. For the last pass, also adds the bad records of earlier passes to the output.
    fn run_job(&self, job: &dyn Job, inputs: Vec<Input>, options: &Options, target: Target) -> Result<Report, Error> {
        let run = |target| job.run(self.job.app, inputs, options, target, self.context);
        let is_last_pass = self.target.is_none();
        match target {
            Target::Folder { path, overwrite } if is_last_pass && !self.bad.is_empty() => {
                let output = Pending::begin(&path, overwrite)?;
                let report = run(Target::Folder { path: output.inner(), overwrite: false })?;
                output.publish_inner(&self.bad, options.sync)?;
                Ok(report)
            }
            target => run(target),
        }
    }

    /// The parts of these datasets, in the order of [`input::list`].
    fn parts(&self, datasets: &[String]) -> Result<Vec<Input>, Error> {
        let mut parts = Vec::new();
        for name in datasets {
            if let Some(held) = self.held.get(name) {
                parts.extend_from_slice(held);
                continue;
            }

            match input::list(&[self.folder.join(name).into()]) {
                // The dataset is empty, because its pass read an input that had no new files.
                Err(input::Error::EmptyFolder { .. }) => {}
                listed => parts.extend(listed?),
            }
        }

        compact::sort_by(&mut parts, |a, b| a.path.as_os_str().cmp(b.path.as_os_str()));
        Ok(parts)
    }

    /// Bytes of the datasets in memory.
    fn in_memory(&self) -> u64 {
        let parts = self.held.values().flatten();
        let in_memory = parts.filter(|part| matches!(part.source, Source::Memory(_)));
        in_memory.map(|part| part.len).sum()
    }

    /// Runs a pass, and adds it to the report.
    fn run(&mut self, call: &Call) -> Result<Outcome, Error> {
        self.context.observer.step(&call.label);
        let report = self.pass(call).map_err(|e| match e {
            // The engine added these steps itself, so their names would mean nothing to the user. Leave them out of
            // errors.
            e if call.pass.is_whole_job() || call.pass.converts() => e,
            Error::Code(mut failed) => {
                failed.task = format!("{}: {}", call.label, failed.task);
                Error::Code(failed)
            }
            Error::Panic { phase, place, message } => {
                Error::Panic { phase, place: format!("{}, {place}", call.label), message }
            }
            Error::Usage(e) => Error::Usage(format!("{}: {e}", call.label)),
            Error::Setting(e) => Error::Setting(Message::from(format!("{}: ", call.label)) + e),
            e => e,
        })?;

        let total = &mut self.report;
        if call.input.is_some() {
            total.inputs += report.inputs;
            total.input_bytes += report.input_bytes;
        }

        total.emitted += report.emitted;
        total.bad_records += report.bad_records;
        total.spilled_runs += report.spilled_runs;
        total.spilled_bytes += report.spilled_bytes;

        // Overwrite instead of adding, because only the last pass writes the job's output.
        total.output_records = report.output_records;
        total.output_bytes = report.output_bytes;
        total.parts = report.parts;
        if !call.pass.converts() {
            total.heaviest = report.heaviest;
        }

        let Report { input_bytes, output_records: records, output_bytes: bytes, counters, .. } = report;
        Ok(Outcome { input_bytes, records, bytes, counters })
    }
}
