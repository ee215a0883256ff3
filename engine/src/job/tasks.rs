//! The interface that a cluster needs from a job: [`Tasks`] divides the job into tasks, and runs individual tasks.

use std::sync::Arc;

use super::sharing::Sharing;
use crate::error::Error;
use crate::options::Options;
use crate::report::Context;
use crate::scratch::Scratch;
use crate::task::{MapOutput, MapTask, Object, Objects, PartOutput, ReduceTask, TaskPlan};

/// The tasks of a job. Implement the methods for the kinds of task that [`Tasks::divide`] plans; the others are never
/// called.
#[expect(unused_variables, reason = "the names document the parameters")]
pub trait Tasks {
    /// Divides the job over these objects into tasks of about `target` bytes.
    ///
    /// # Errors
    /// Returns the errors that [`Job::run`](super::Job::run) reports before it does any work.
    fn divide(&self, objects: &[Object], options: &Options, target: u64) -> Result<TaskPlan, Error>;

    /// Lines per map task, if the job divides its input by lines. Its plan then needs [`TaskPlan::divide_by_lines`].
    fn lines_per_task(&self) -> Option<u64> {
        None
    }

    /// How the job's attempts share slow work with idle slots, if they do.
    fn sharing(&self) -> Option<&dyn Sharing> {
        None
    }

    /// Whether the job folds its input into few keys, so that large map tasks pay off.
    fn folds_to_few_keys(&self) -> bool {
        false
    }

    /// Whether [`Tasks::reduce_task`] accepts [merged segments](crate::spill::segment::merged).
    fn reads_merged_segments(&self) -> bool {
        false
    }

    /// Samples the input of a sorting job to find the first key of each part except the first. A local run of the job
    /// chooses the same keys.
    ///
    /// # Errors
    /// Fails if the sample cannot be read.
    fn survey(
        &self,
        inputs: &[Object],
        parts: u32,
        objects: &dyn Objects,
        options: &Options,
    ) -> Result<Vec<Vec<u8>>, Error> {
        Err(unplanned("survey"))
    }

    /// Runs one map task. Its files are left on scratch only if it succeeds.
    ///
    /// # Errors
    /// Returns the first error.
    fn map_task(
        &self,
        task: MapTask<'_>,
        objects: &dyn Objects,
        scratch: &Arc<dyn Scratch>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<MapOutput, Error> {
        Err(unplanned("shuffle"))
    }

    /// Runs one task of a job that only maps. Its file is left on scratch only if it succeeds.
    ///
    /// # Errors
    /// Returns the first error.
    fn part_task(
        &self,
        task: MapTask<'_>,
        objects: &dyn Objects,
        scratch: &Arc<dyn Scratch>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<PartOutput, Error> {
        Err(unplanned("map tasks that write parts"))
    }

    /// Runs one reduce task. Its file is left on scratch only if it succeeds.
    ///
    /// # Errors
    /// Returns the first error. For a damaged segment the error has the segment's name and the offset of the damage.
    fn reduce_task(
        &self,
        task: ReduceTask<'_>,
        scratch: &Arc<dyn Scratch>,
        options: &Options,
        context: &Context<'_>,
    ) -> Result<PartOutput, Error> {
        Err(unplanned("reduce tasks"))
    }

    /// The app's additional files for an output over these inputs; see
    /// [`App::extra_files`](crate::app::App::extra_files).
    fn extra_files(&self, inputs: &[String]) -> Vec<(String, Vec<u8>)> {
        Vec::new()
    }
}

fn unplanned(kind_of_task: &str) -> Error {
    Error::Usage(format!("this job has no {kind_of_task}; report this as a bug"))
}
