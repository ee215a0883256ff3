//! Items that earlier releases had in this module, kept for the programs that use them.
//!
//! In earlier releases, the methods of [`Tasks`] belonged to `Job`. `Job` keeps them as hidden methods that forward to
//! `Tasks`. Masters and workers call the methods of `Job`, so that a job which overrides them still runs on a cluster.

use super::tasks::Tasks;
use super::{LiveCounters, Options};
use crate::error::Error;
use crate::task::{Object, TaskPlan};

pub use super::LiveCounters as SoFar;

impl LiveCounters {
    #[doc(hidden)]
    pub fn hear(&mut self, task: &str, counters: &std::collections::BTreeMap<String, i64>, status: Option<&str>) {
        self.update(task, counters, status);
    }
}

/// Placeholder for a job with steps, which has no tasks of its own. Only its passes have tasks.
pub(super) struct NoTasks;

impl Tasks for NoTasks {
    fn divide(&self, _: &[Object], _: &Options, _: u64) -> Result<TaskPlan, Error> {
        Err(Error::Usage("this app has steps, which the cluster's masters do not know; upgrade them".into()))
    }
}

/// Declares the methods of [`Tasks`] in `Job`.
macro_rules! forward_tasks {
    () => {
        compat::forward_tasks! {
            divide(objects: &[Object], options: &Options, target: u64) -> Result<TaskPlan, Error>;
            lines_per_task() -> Option<u64>;
            folds_to_few_keys() -> bool;
            reads_merged_segments() -> bool;
            survey(inputs: &[Object], parts: u32, objects: &dyn Objects, options: &Options)
                -> Result<Vec<Vec<u8>>, Error>;
            map_task(task: MapTask<'_>, objects: &dyn Objects, scratch: &Arc<dyn Scratch>, options: &Options,
                context: &Context<'_>) -> Result<MapOutput, Error>;
            part_task(task: MapTask<'_>, objects: &dyn Objects, scratch: &Arc<dyn Scratch>, options: &Options,
                context: &Context<'_>) -> Result<PartOutput, Error>;
            reduce_task(task: ReduceTask<'_>, scratch: &Arc<dyn Scratch>, options: &Options, context: &Context<'_>)
                -> Result<PartOutput, Error>;
            extra_files(inputs: &[String]) -> Vec<(String, Vec<u8>)>;
        }
    };
    ($($method:ident($($name:ident: $type:ty),*) -> $result:ty;)+) => {$(
        #[doc(hidden)]
        fn $method(&self, $($name: $type),*) -> $result {
            self.tasks().unwrap_or(&compat::NoTasks).$method($($name),*)
        }
    )+};
}
pub(super) use forward_tasks;
