//! A map-only job of native code. The output for each chunk is written to a part, in input order, without a shuffle.
//! Chains use it for their map-only passes.

use std::sync::Arc;

use super::audit::Sample;
use super::local;
use super::tasks::Tasks;
use crate::app::Format;
use crate::error::Error;
use crate::input::Input;
use crate::input::decode::ReadOptions;
use crate::input::load::{Access, Sources};
use crate::job::{Context, Job, Mistake, Options, Plan, Report, Target};
use crate::output::side_files::OnScratch;
use crate::pipeline::even_share;
use crate::pipeline::{MapChunk, MappingPolicy, Shared};
use crate::scratch::{Folder, Scratch};
use crate::task::{self, MapTask, Object, Objects, PartOutput, TaskInput, TaskPlan, plan};

/// Maximum number of parts on one machine.
const MAX_LOCAL_PARTS: u64 = 256;
/// Minimum number of parts of an intermediate dataset, so that several threads have work. Applies only if threads
/// cannot share a part, and the input has at least this many units.
const MIN_HIDDEN_PARTS: u64 = 8;
/// Number of chunks that a small input is cut into, and their minimum size in bytes.
const SMALL_CHUNKS: u64 = 16;
const MIN_CHUNK: u64 = 32 << 10;

pub(crate) struct MapJob {
    /// Format of the input's records, unless the options set one.
    pub(crate) format: Format,
    pub(crate) map: Box<MapChunk>,
    /// Whether the parts are intermediate results that users never see, so that even a small input may be divided into
    /// several parts, for parallelism.
    pub(crate) is_hidden: bool,
    /// See [`App::takes_batches`](crate::app::App::takes_batches).
    pub(crate) takes_batches: bool,
}

impl MapJob {
    fn format(&self, options: &Options) -> Format {
        options.format.unwrap_or(self.format)
    }

    fn reading(&self, options: &Options) -> ReadOptions {
        ReadOptions::new(self.format(options), options).taking_batches(self.takes_batches)
    }

    /// Lays out the inputs for a local run, and chooses the number of parts.
    fn sources(&self, inputs: Vec<Input>, options: &Options) -> Result<(Sources, u32), Error> {
        // Ignore the chunk size in the options: parts consist of whole chunks, and must not depend on an option that
        // only tunes performance.
        let bytes: u64 = inputs.iter().map(|input| input.len).sum();
        let chunk = even_chunk(bytes);
        let reading = self.reading(&Options { chunk, ..options.clone() });
        let mut sources = Sources::new(inputs, reading)?;
        sources.release = sources.mapped_bytes() > options.memory / 4;

        let min_parts = if self.is_hidden && !shares_parts(&sources) { MIN_HIDDEN_PARTS } else { 1 };
        let wanted = bytes.div_ceil(even_share(bytes)).max(min_parts);
        let parts = wanted.min(sources.units()).clamp(1, MAX_LOCAL_PARTS);
        Ok((sources, parts as u32))
    }
}

/// A chunk size in bytes with which even a small input keeps all threads busy.
pub(crate) fn even_chunk(input_bytes: u64) -> usize {
    let wanted = (input_bytes / SMALL_CHUNKS).max(MIN_CHUNK);
    let max_chunk = Options::default().chunk as u64;
    wanted.min(max_chunk) as usize
}

/// Whether several threads may work on one part. Each chunk's output is then buffered until the chunks before it are
/// written, so this is allowed only for small inputs.
fn shares_parts(sources: &Sources) -> bool {
    let is_small = sources.reading.chunk < Options::default().chunk;
    is_small && sources.access.iter().all(|access| *access == Access::Ranges)
}

impl Job for MapJob {
    fn plan(&self, inputs: &[Input], options: &Options, threads: usize) -> Result<Plan, Error> {
        let (sources, parts) = self.sources(inputs.to_vec(), options)?;
        Ok(local::describe(&sources, sources.units(), parts, self.shuffle(), options, threads))
    }

    fn run(
        &self,
        app: &str,
        inputs: Vec<Input>,
        options: &Options,
        target: Target,
        context: &Context<'_>,
    ) -> Result<Report, Error> {
        let (sources, parts) = self.sources(inputs, options)?;
        local::check_limit(parts)?;
        let scratch: Arc<dyn Scratch> = Arc::new(Folder::new(&options.scratch));
        let max_buffered = 0;
        let output = local::Output::begin(target, options, &scratch, max_buffered)?;
        let shared = Shared::new(options, context, &sources, parts, None, scratch);
        let finished = shared.map_only(&output, &self.map, shares_parts(&sources))?;
        drop(shared);

        output.publish(app, Vec::new(), finished, context)
    }

    fn audit(&self, inputs: &[Vec<Input>], options: &Options, context: &Context<'_>) -> Result<Vec<Mistake>, Error> {
        let sample = Sample { inputs: &inputs.concat(), format: self.format(options), options, context };
        let mistake = sample.audit_map(&self.map)?;
        Ok(mistake.into_iter().collect())
    }

    fn writes_only_parts(&self) -> bool {
        true
    }

    fn tasks(&self) -> Option<&dyn Tasks> {
        Some(self)
    }
}

impl Tasks for MapJob {
    fn divide(&self, objects: &[Object], options: &Options, target: u64) -> Result<TaskPlan, Error> {
        let parts = 0;
        let combines_inputs = true;
        plan::plan_splits(objects, self.format(options), parts, combines_inputs, options, target)
    }

    fn part_task(
        &self,
        task: MapTask<'_>,
        objects: &dyn Objects,
        scratch: &Arc<dyn Scratch>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<PartOutput, Error> {
        let reading = self.reading(options);
        let policy = MappingPolicy { release: true, pin: false };
        let mut input = TaskInput::new(objects, task.inputs, task.ranges, reading, policy)?;
        input.find_excerpts()?;
        let (output, side_files) = OnScratch::during(scratch, task.file, |files| {
            task::write_part(task.which.number, task.file, scratch, options, |store| {
                let shared = Shared::new(options, context, &input, 1, None, scratch.clone()).of_task();
                let shares_parts = false;
                let finished = shared.map_only(store, &self.map, shares_parts)?;
                task::keep_bad_records(finished, files)
            })
        })?;
        Ok(PartOutput { side_files, ..output })
    }
}
