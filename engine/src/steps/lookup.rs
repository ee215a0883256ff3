//! The [`Job`] of a pass that looks up keys in a dataset. The job's inputs include the parts of that dataset. These
//! parts are loaded into a lookup table, and only the other inputs are mapped.

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use super::Pass;
use crate::app::Shuffle;
use crate::error::Error;
use crate::exec::Exec;
use crate::format::records::DAMAGED;
use crate::input::Input;
use crate::job::sharing::Sharing;
use crate::job::tasks::Tasks;
use crate::job::{Context, Job, Mistake, Options, Plan, Report, Target};
use crate::scratch::{Mapping, Scratch};
use crate::task::{MapOutput, MapTask, Object, Objects, PartOutput, Range, ReduceTask, TaskPlan};

/// Builds the job that looks up keys in these parts of a dataset. `None` if they are damaged.
pub type Load = Box<dyn Fn(&[&[u8]], &Options, &dyn Exec) -> Result<Option<Box<dyn Job>>, Error> + Send + Sync>;

/// The job of a pass that looks up keys.
pub struct LookupJob {
    pass: Pass,
    /// Index into [`Pass::reads`] of the dataset in which keys are looked up.
    dataset: usize,
    /// The same job with an empty table, used for planning and reducing.
    unloaded: Box<dyn Job>,
    load: Load,
    /// The job with its table loaded. All map tasks on a worker share it.
    loaded: OnceLock<Box<dyn Job>>,
}

impl LookupJob {
    /// The job of a pass that looks up keys in one of [`Pass::reads`]. `unloaded` is that job with an empty table.
    pub fn new(pass: &Pass, dataset: usize, unloaded: Box<dyn Job>, load: Load) -> Self {
        Self { pass: pass.clone(), dataset, unloaded, load, loaded: OnceLock::new() }
    }

    fn is_looked_up(&self, part: &str) -> bool {
        // A streamed input may lie in a folder with the name of a dataset, whose parts have no extension.
        self.pass.dataset_of(part) == Some(self.dataset) && Path::new(part).extension().is_none()
    }

    /// Loads the table from the dataset's parts, each given as its name and content. Returns the job that uses the
    /// table.
    fn load(
        &self,
        parts: impl Iterator<Item = (String, io::Result<Arc<dyn Mapping>>)>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<Box<dyn Job>, Error> {
        let parts = parts.map(|(name, part)| part.map_err(|source| Error::Open { name, source }));
        let parts: Vec<Arc<dyn Mapping>> = parts.collect::<Result<_, _>>()?;
        let contents: Vec<&[u8]> = parts.iter().map(|part| part.bytes()).collect();

        match (self.load)(&contents, options, context.exec)? {
            Some(job) if parts.iter().all(|part| part.is_intact()) => Ok(job),
            _ => Err(Error::Open { name: "the pairs to look up".into(), source: io::Error::other(DAMAGED) }),
        }
    }

    /// Loads the table. Returns the job that uses it, and the remaining inputs, which the job maps.
    fn for_inputs(
        &self,
        inputs: Vec<Input>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<(Box<dyn Job>, Vec<Input>), Error> {
        let (parts, inputs): (Vec<_>, Vec<_>) = inputs.into_iter().partition(|input| self.is_looked_up(&input.name()));
        let parts = parts.iter().map(|part| (part.name().to_string(), part.map()));
        Ok((self.load(parts, options, context)?, inputs))
    }

    /// Loads the table, unless it is already loaded. Returns the job that uses it, and the ranges that the task maps.
    fn for_task(
        &self,
        task: MapTask<'_>,
        objects: &dyn Objects,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<(&dyn Job, Vec<Range>), Error> {
        let is_mapped = |range: &Range| match task.inputs.get(range.object as usize) {
            Some(object) => !self.is_looked_up(&object.name),
            None => true,
        };
        let ranges = task.ranges.iter().copied().filter(is_mapped).collect();
        if let Some(job) = self.loaded.get() {
            return Ok((&**job, ranges));
        }

        // Tasks that start together each load the table instead of waiting for one another. A waiting task could block
        // a thread that the loading task needs.
        let looked_up = (0..).zip(task.inputs).filter(|(_, object)| self.is_looked_up(&object.name));
        let parts = looked_up.map(|(number, object)| (object.name.clone(), objects.map(number)));
        let job = self.load(parts, options, context)?;
        let shared = self.loaded.get_or_init(|| job);
        Ok((shared.as_ref(), ranges))
    }
}

impl Job for LookupJob {
    fn plan(&self, inputs: &[Input], options: &Options, threads: usize) -> Result<Plan, Error> {
        self.unloaded.plan(inputs, options, threads)
    }

    fn run(
        &self,
        app: &str,
        inputs: Vec<Input>,
        options: &Options,
        target: Target,
        context: &Context<'_>,
    ) -> Result<Report, Error> {
        let (job, inputs) = self.for_inputs(inputs, options, context)?;
        job.run(app, inputs, options, target, context)
    }

    fn audit(&self, inputs: &[Vec<Input>], options: &Options, context: &Context<'_>) -> Result<Vec<Mistake>, Error> {
        let (job, inputs) = self.for_inputs(inputs.concat(), options, context)?;
        job.audit(&[inputs], options, context)
    }

    fn writes_only_parts(&self) -> bool {
        self.unloaded.writes_only_parts()
    }

    fn attempts(&self) -> Option<u32> {
        self.unloaded.attempts()
    }

    fn shuffle(&self) -> Shuffle {
        self.unloaded.shuffle()
    }

    fn tasks(&self) -> Option<&dyn Tasks> {
        Some(self)
    }
}

impl Tasks for LookupJob {
    fn divide(&self, objects: &[Object], options: &Options, target: u64) -> Result<TaskPlan, Error> {
        let mut looked_up_numbers = Vec::new();
        let mut mapped_numbers = Vec::new();
        let mut listing = Vec::new();
        for (number, object) in (0..).zip(objects) {
            if self.is_looked_up(&object.name) {
                looked_up_numbers.push(number);
            } else {
                mapped_numbers.push(number);
                listing.push(object.clone());
            }
        }
        let mut plan = self.unloaded.require_tasks()?.divide(&listing, options, target)?;
        if plan.tasks.is_empty() && plan.parts == 0 {
            // An output has at least one part, and its task loads the table like any other.
            plan.tasks.push(Vec::new());
        }

        for ranges in &mut plan.tasks {
            for range in ranges.iter_mut() {
                range.object = mapped_numbers[range.object as usize];
            }
            // A worker fetches only objects that a task's ranges name, so add an empty range for each part of the table.
            for &object in &looked_up_numbers {
                ranges.push(Range { object, start: 0, end: 0 });
            }
        }
        Ok(plan)
    }

    fn sharing(&self) -> Option<&dyn Sharing> {
        self.unloaded.tasks()?.sharing()
    }

    fn map_task(
        &self,
        task: MapTask<'_>,
        objects: &dyn Objects,
        scratch: &Arc<dyn Scratch>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<MapOutput, Error> {
        let (job, ranges) = self.for_task(task, objects, options, context)?;
        job.require_tasks()?.map_task(MapTask { ranges: &ranges, ..task }, objects, scratch, options, context)
    }

    fn part_task(
        &self,
        task: MapTask<'_>,
        objects: &dyn Objects,
        scratch: &Arc<dyn Scratch>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<PartOutput, Error> {
        let (job, ranges) = self.for_task(task, objects, options, context)?;
        job.require_tasks()?.part_task(MapTask { ranges: &ranges, ..task }, objects, scratch, options, context)
    }

    fn reads_merged_segments(&self) -> bool {
        self.unloaded.tasks().is_some_and(Tasks::reads_merged_segments)
    }

    fn reduce_task(
        &self,
        task: ReduceTask<'_>,
        scratch: &Arc<dyn Scratch>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<PartOutput, Error> {
        self.unloaded.require_tasks()?.reduce_task(task, scratch, options, context)
    }
}
