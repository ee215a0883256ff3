//! The [`Job`] of a chain, or of one of its passes. A pass that looks up keys gets the parts of that dataset among its
//! inputs. They are loaded into a table here, and only the other inputs are mapped.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use super::Chain;
use super::dataset::{self, DAMAGED};
use super::lookup::{self, Table};
use super::source::Origin;
use crate::app::{Format, Shuffle};
use crate::data::input::Input;
use crate::error::Error;
use crate::job::{Context, Job, Options, Plan, Report, Target};
use crate::map_only::MapJob;
use crate::scratch::{Mapping, Scratch};
use crate::sizes::Size;
use crate::steps::flags::{InputFlags, PassFlags};
use crate::steps::local::LocalJob;
use crate::steps::{Graph, Pass, Steps};
use crate::task::{MapOutput, MapTask, Object, Objects, PartOutput, Range, ReduceTask, TaskPlan};

// No documentation comment: clap would take it for the help of the app.
#[derive(clap::Args)]
pub(crate) struct ChainFlags<F: clap::Args> {
    #[command(flatten)]
    pub(crate) own: F,
    #[command(flatten)]
    _inputs: InputFlags,
    #[command(flatten)]
    pub(crate) passes: PassFlags,
}

#[derive(Clone)]
pub(crate) struct ChainJob {
    chain: Arc<Chain>,
    graph: Graph,
    /// `None` for the whole chain.
    pass: Option<Pass>,
}

impl ChainJob {
    pub(crate) fn new(chain: Chain, pass: Option<Pass>) -> Result<Self, String> {
        Ok(Self { graph: chain.graph()?, chain: Arc::new(chain), pass })
    }

    fn of_pass(&self, table: Table) -> Result<Box<dyn Job>, Error> {
        let e = match &self.pass {
            Some(pass) => match self.chain.job(pass, table) {
                Some(job) => return Ok(job),
                None => "the app has no such step here; run the same program on all machines",
            },
            None => "this app has steps, which the cluster's masters do not know; upgrade them",
        };
        Err(Error::Usage(e.into()))
    }

    /// The step in whose result the pass looks up keys, and the number of that dataset among those that it reads.
    fn lookup(&self) -> Option<(usize, usize)> {
        let pass = self.pass.as_ref().filter(|pass| pass.work.maps())?;
        match self.chain.steps.get(pass.step)?.reads().enumerate().find(|(_, (_, source))| source.is_none())? {
            (dataset, (Origin::Step(step), _)) => Some((step, dataset)),
            (_, (Origin::Input(_), _)) => None,
        }
    }

    /// Tells by its name whether an input is a part of the dataset that is looked up.
    fn is_looked_up(&self) -> impl Fn(&str) -> bool {
        let lookup = self.pass.as_ref().zip(self.lookup());
        move |name| lookup.is_some_and(|(pass, (_, dataset))| pass.dataset_of(name) == Some(dataset))
    }

    /// The job of the pass with its table, if it has one. `parts` are the names and contents of the table's dataset.
    fn loaded<'p>(
        &self,
        parts: impl Iterator<Item = (&'p str, io::Result<Arc<dyn Mapping>>)>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<Box<dyn Job>, Error> {
        let Some((step, _)) = self.lookup() else { return self.of_pass(Table::EMPTY) };
        let code = &self.chain.steps[step];
        let open =
            |(name, part): (&str, io::Result<_>)| part.map_err(|source| Error::Open { name: name.into(), source });
        let mappings: Vec<Arc<dyn Mapping>> = parts.map(open).collect::<Result<_, _>>()?;
        let parts: Vec<&[u8]> = mappings.iter().map(|part| part.bytes()).collect();
        let (bytes, most) =
            (parts.iter().map(|part| part.len() as u64).sum::<u64>(), lookup::MOST_BYTES.min(options.memory / 4));
        let slices = (bytes <= most).then(|| dataset::slices(&parts));
        let Some(slices) = slices.filter(|slices| Table::size(slices) <= most) else {
            let (name, most) = (&code.name, Size(most));
            return Err(Error::Usage(format!(
                "the result of step {name} is too large to look up keys in: it needs more than {most}, a quarter of the \
                 memory and at most 4 GiB; raise --memory, or join it instead"
            )));
        };
        let table = Table::read(&slices, code.result.is_valid, context.exec);
        let table = table.filter(|_| mappings.iter().all(|part| part.is_intact()));
        let damaged = || Error::Open { name: format!("step {}", code.name), source: io::Error::other(DAMAGED) };
        self.of_pass(table.ok_or_else(damaged)?)
    }

    fn for_task(
        &self,
        task: MapTask<'_>,
        objects: &dyn Objects,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<Box<dyn Job>, Error> {
        let is_looked_up = self.is_looked_up();
        let parts = (0..).zip(task.inputs).filter(|(_, object)| is_looked_up(&object.name));
        self.loaded(parts.map(|(n, object)| (object.name.as_str(), objects.map(n))), options, context)
    }

    fn all_steps(&self) -> Steps {
        let whole = self.clone();
        let job = move |pass: &Pass| Ok(Box::new(Self { pass: Some(pass.clone()), ..whole.clone() }) as Box<dyn Job>);
        Steps { graph: self.graph.clone(), job: Box::new(job), flags: Vec::new() }
    }
}

impl Job for ChainJob {
    fn plan(&self, inputs: &[Input], options: &Options, threads: usize) -> Result<Plan, Error> {
        MapJob { format: Format::Lines, map: Box::new(|_, _| ()), is_hidden: false }.plan(inputs, options, threads)
    }

    fn run(
        &self,
        app: &str,
        inputs: Vec<Input>,
        options: &Options,
        target: Target,
        context: &Context<'_>,
    ) -> Result<Report, Error> {
        if self.pass.is_none() {
            let inputs = self.graph.assign(BTreeMap::new(), inputs).map_err(Error::Usage)?;
            return LocalJob { app, steps: &self.all_steps(), inputs, options, keep: None }.run(target, context);
        }
        let is_looked_up = self.is_looked_up();
        let (parts, inputs): (Vec<_>, Vec<_>) = inputs.into_iter().partition(|input| is_looked_up(&input.name()));
        let names: Vec<String> = parts.iter().map(|part| part.name().to_string()).collect();
        let parts = names.iter().zip(&parts).map(|(name, part)| (name.as_str(), part.map()));
        self.loaded(parts, options, context)?.run(app, inputs, options, target, context)
    }

    fn steps(&self, _: &Options, _: &Context<'_>) -> Result<Option<Steps>, Error> {
        Ok(self.pass.is_none().then(|| self.all_steps()))
    }

    fn graph(&self) -> Option<Graph> {
        self.pass.is_none().then(|| self.graph.clone())
    }

    fn writes_only_parts(&self) -> bool {
        true
    }

    fn shuffle(&self) -> Shuffle {
        self.of_pass(Table::EMPTY).map_or(Shuffle::Group, |job| job.shuffle())
    }

    fn divide(&self, objects: &[Object], options: &Options, target: u64) -> Result<TaskPlan, Error> {
        let (is_looked_up, mut mapped) = (self.is_looked_up(), objects.to_vec());
        // Workers fetch the objects of a task's ranges, so each task gets an empty range of those that are looked up.
        let mut fetched = Vec::new();
        for (number, object) in (0..).zip(&mut mapped) {
            if self.pass.as_ref().is_some_and(|pass| !pass.reads.is_empty()) {
                // The first bytes of a dataset may look like text that must be read from its start.
                object.stream = Some(false);
            }
            if is_looked_up(&object.name) {
                fetched.push(Range { object: number, start: 0, end: 0 });
                object.len = 0;
            }
        }
        let mut plan = self.of_pass(Table::EMPTY)?.divide(&mapped, options, target)?;
        plan.tasks.iter_mut().for_each(|ranges| ranges.extend(&fetched));
        Ok(plan)
    }

    fn survey(
        &self,
        inputs: &[Object],
        parts: u32,
        objects: &dyn Objects,
        options: &Options,
    ) -> Result<Vec<Vec<u8>>, Error> {
        self.of_pass(Table::EMPTY)?.survey(inputs, parts, objects, options)
    }

    fn map_task(
        &self,
        task: MapTask<'_>,
        objects: &dyn Objects,
        scratch: &Arc<dyn Scratch>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<MapOutput, Error> {
        self.for_task(task, objects, options, context)?.map_task(task, objects, scratch, options, context)
    }

    fn part_task(
        &self,
        task: MapTask<'_>,
        objects: &dyn Objects,
        scratch: &Arc<dyn Scratch>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<PartOutput, Error> {
        let job = self.for_task(task, objects, options, context)?;
        job.part_task(task, objects, scratch, options, context).map_err(Error::without_skipping)
    }

    fn reduce_task(
        &self,
        task: ReduceTask<'_>,
        scratch: &Arc<dyn Scratch>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<PartOutput, Error> {
        self.of_pass(Table::EMPTY)?.reduce_task(task, scratch, options, context)
    }

    fn extra_files(&self, _: &[String]) -> Vec<(String, Vec<u8>)> {
        Vec::new()
    }
}
