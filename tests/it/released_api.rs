//! Code as it was written against earlier releases. It must go on compiling, so its paths and names are never updated.

use std::collections::BTreeMap;
use std::sync::Arc;

use gristmill::engine::data::input::Input;
use gristmill::engine::error::Error;
use gristmill::engine::job::{AppJob, Context, Job, Options, Plan, Report, SoFar, Target};
use gristmill::engine::scratch::Scratch;
use gristmill::engine::task::{MapOutput, MapTask, Object, Objects, PartOutput, ReduceTask, TaskPlan};
use gristmill::{Shuffle, apps};

#[expect(unused_imports, reason = "the paths only have to exist")]
mod paths {
    use gristmill::cluster::{
        address, admin, answer, authority, channels, connector, data, finder::Finder, folder, kubernetes, listener,
        peers, raw, restore, roles, services, transport, wire, x509,
    };
    use gristmill::engine::control::{limits::CHAIN, master::StepError};
    use gristmill::engine::data::output::{Output, lock};
    use gristmill::engine::data::segment::{Fault, ReadAt};
    use gristmill::engine::data::words::{ByteSet, Isa};
    use gristmill::engine::data::{
        chunk, commit, compress, digest, encoding, hash, heavy, input::Error, merge, multimap,
    };
    use gristmill::engine::runner::{Bad, Counters, Trouble};
    use gristmill::engine::steps::{Graph, MemoryDataset, Pass, PassJob, Progress, Steps, records};
    use gristmill::engine::task::publish::{Step, steps};
    use gristmill::engine::{job::MIN_MEMORY, memory, side_files};
}

/// Implements and calls all methods that `Job` required.
struct Wrapper(AppJob<apps::WordCount>);

impl Job for Wrapper {
    fn plan(&self, inputs: &[Input], options: &Options, threads: usize) -> Result<Plan, Error> {
        self.0.plan(inputs, options, threads)
    }
    fn run(&self, app: &str, inputs: Vec<Input>, o: &Options, to: Target, c: &Context<'_>) -> Result<Report, Error> {
        self.0.run(app, inputs, o, to, c)
    }
    fn shuffle(&self) -> Shuffle {
        self.0.shuffle()
    }
    fn divide(&self, objects: &[Object], options: &Options, target: u64) -> Result<TaskPlan, Error> {
        self.0.divide(objects, options, target)
    }
    fn survey(&self, inputs: &[Object], parts: u32, objects: &dyn Objects, o: &Options) -> Result<Vec<Vec<u8>>, Error> {
        self.0.survey(inputs, parts, objects, o)
    }
    fn map_task(
        &self,
        task: MapTask<'_>,
        objects: &dyn Objects,
        scratch: &Arc<dyn Scratch>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<MapOutput, Error> {
        self.0.map_task(task, objects, scratch, options, context)
    }
    fn reduce_task(
        &self,
        task: ReduceTask<'_>,
        scratch: &Arc<dyn Scratch>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<PartOutput, Error> {
        self.0.reduce_task(task, scratch, options, context)
    }
    fn extra_files(&self, inputs: &[String]) -> Vec<(String, Vec<u8>)> {
        self.0.extra_files(inputs)
    }
}

#[test]
fn a_job_that_implements_the_methods_of_tasks_itself_is_divided() {
    let job: Box<dyn Job> = Box::new(Wrapper(AppJob(apps::WordCount::default())));
    let plan = job.divide(&[Object::new("a", 3 << 20)], &Options::default(), 1 << 20).unwrap();
    assert_eq!((plan.tasks.len(), job.lines_per_task()), (3, None));
}

#[test]
fn live_counters_have_their_old_names() {
    let (mut so_far, counted) = (SoFar::default(), BTreeMap::from([("lines".to_string(), 5)]));
    so_far.hear("map task 0", &counted, None);
    assert_eq!(so_far.counters(), counted);
}
