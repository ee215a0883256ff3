//! Chooses larger map tasks for apps that fold their input into few keys, such as a word count, unless the job sets a
//! task size. In such a job, every map task sorts and writes mostly the same keys, and the reducers merge all the
//! copies. Fewer tasks duplicate less of that work. A job still gets at least one task for each slot of the cluster.
//!
//! Such a plan depends only on the inputs and on its number of tasks, so `debug-task` can recompute it.

use gristmill_engine::knob;
use gristmill_proto::v1::{JobSpec, Phase};

use crate::control::state::State;
use gristmill_engine::error::Error;
use gristmill_engine::job::Options;
use gristmill_engine::job::tasks::Tasks;
use gristmill_engine::task::{Object, TaskPlan};

/// Maximum target size of an enlarged task's input, in bytes. Bounds the work that a failed or slow attempt wastes.
const MAX_TASK_BYTES: u64 = 1 << 30;
/// Like `MAX_TASK_BYTES`, for inputs in a bucket. It is lower because a worker must fetch a task's input before it maps it.
const MAX_FETCHED_BYTES: u64 = 256 << 20;

/// A job with the inputs and options that are needed to divide it into larger tasks.
pub struct Division<'d> {
    pub job: &'d dyn Tasks,
    pub objects: &'d [Object],
    pub options: &'d Options,
}

/// The number of slots that the tasks of a job should fill; `None` if its tasks must not be enlarged.
pub(crate) fn slots(spec: &JobSpec, state: &State) -> Option<u64> {
    // Do not enlarge the tasks of `--phase map`, whose output has one file per task. Nor if the cluster has pools,
    // because pools scale with the number of waiting tasks.
    let has_pools = state.pools().next().is_some();
    let is_whole_job = spec.phase() == Phase::Unspecified;
    let may_enlarge = spec.map_task_bytes == 0 && is_whole_job && !has_pools;
    let slots = state.workers().filter_map(|worker| worker.info.as_ref()).map(|info| u64::from(info.slots)).sum();
    if may_enlarge && slots > 0 { Some(slots) } else { None }
}

impl Division<'_> {
    /// Returns a plan with fewer tasks than `plan`, such that each slot gets the same number of tasks. Returns `plan`
    /// itself if there is no such plan.
    pub(crate) fn for_slots(&self, plan: TaskPlan, slots: u64, is_fetched: bool) -> Result<TaskPlan, Error> {
        let max_bytes = if is_fetched { knob!(MAX_FETCHED_BYTES, input / 2) } else { knob!(MAX_TASK_BYTES, input / 2) };
        let wanted = plan.bytes.div_ceil(max_bytes).next_multiple_of(slots);
        // Input can be split only at chunk boundaries and between compressed files, so the plan may have fewer tasks
        // than `wanted`. Accept up to an eighth fewer, although that leaves some slots idle.
        let min_tasks = wanted - wanted / 8;
        let task_count = self.larger(&plan, wanted)?.map(|larger| larger.tasks.len() as u64);
        match task_count {
            Some(tasks) if tasks >= min_tasks => self.with_tasks(plan, tasks),
            _ => Ok(plan),
        }
    }

    /// Returns a plan with exactly `tasks` tasks. Returns `plan` if there is no such plan, or if `plan` has no more
    /// tasks than that.
    ///
    /// # Errors
    /// Same as [`Tasks::divide`].
    pub fn with_tasks(&self, plan: TaskPlan, tasks: u64) -> Result<TaskPlan, Error> {
        match self.larger(&plan, tasks)? {
            Some(larger) if larger.tasks.len() as u64 == tasks => Ok(larger),
            _ => Ok(plan),
        }
    }

    /// Divides the input into about `tasks` equal tasks. Returns `None` unless the app folds to few keys and `plan` has
    /// more tasks than that.
    fn larger(&self, plan: &TaskPlan, tasks: u64) -> Result<Option<TaskPlan>, Error> {
        let has_fewer_tasks = tasks > 0 && tasks < plan.tasks.len() as u64;
        if !self.job.folds_to_few_keys() || !has_fewer_tasks {
            return Ok(None);
        }
        self.job.divide(self.objects, self.options, plan.bytes.div_ceil(tasks)).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gristmill_engine::apps::WordCount;
    use gristmill_engine::job::AppJob;
    use gristmill_engine::task::plan::TASK_BYTES;

    #[test]
    fn tasks_fill_the_slots_and_follow_from_their_number() {
        const MIB: u64 = 1 << 20;
        let (job, options) = (AppJob(WordCount::default()), Options::default());
        for (inputs, slots, tasks) in [
            (vec![("a", 0)], 2, 0),
            (vec![("a", 100 * MIB)], 2, 2),
            (vec![("a", 1200 * MIB)], 2, 2),
            (vec![("a", 1200 * MIB)], 100, 19),
            (vec![("a", 700 * MIB), ("b", 4300 * MIB)], 4, 8),
            // The compressed file is one task, so larger tasks would leave half of the slots idle.
            (vec![("a.gz", 1280 * MIB), ("b", 1280 * MIB)], 8, 21),
        ] {
            let objects: Vec<Object> = inputs.iter().map(|(name, len)| Object::new(*name, *len)).collect();
            let division = Division { job: &job, objects: &objects, options: &options };
            let plain = job.divide(&objects, &options, TASK_BYTES).unwrap();
            let plan = division.for_slots(plain.clone(), slots, false).unwrap();
            assert_eq!(plan.tasks.len() as u64, tasks, "{inputs:?}");
            assert_eq!(division.with_tasks(plain, tasks).unwrap(), plan, "{inputs:?}");
        }
    }
}
