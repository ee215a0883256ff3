//! Finds out whether a job writes the number of parts that its user asks for. An app or its flags may set another.

use super::{Job, Options};
use crate::task::plan::TASK_BYTES;
use crate::task::{Object, TaskPlan};

/// Length of the made-up input whose plans show which settings an app follows. It fills many tasks of the default size.
pub const TRIAL_BYTES: u64 = 4_000_000_000;

/// Why a job would not write the wanted number of parts.
#[derive(Debug, thiserror::Error)]
pub enum Overridden {
    /// The app or its flags set another number.
    #[error("--reducers is {wanted}, but this app with these flags has {fixed}; leave --reducers out")]
    Fixed {
        /// The number that the user asks for.
        wanted: u32,
        /// The number that the job would write.
        fixed: u32,
    },
    /// The job is map-only.
    #[error("--reducers has no effect, because this app with these flags has no reducers; leave --reducers out")]
    NoReducers,
}

/// The job's plan for a made-up input. `None` for a job with steps, or with settings that it does not accept.
pub fn trial_plan(job: &dyn Job, reducers: Option<u32>, task_bytes: u64) -> Option<TaskPlan> {
    let options = Options { reducers, ..Options::default() };
    job.tasks()?.divide(&[Object::new("trial", TRIAL_BYTES)], &options, task_bytes).ok()
}

/// Checks the number of parts that the user asks for, if any. No code of the user's scripts runs.
///
/// # Errors
/// Fails if the job would write another number.
pub fn check(job: &dyn Job, wanted: Option<u32>) -> Result<(), Overridden> {
    let Some(wanted) = wanted else { return Ok(()) };
    let plan = trial_plan(job, Some(wanted), TASK_BYTES).or_else(|| trial_plan(job, None, TASK_BYTES));
    match plan.map(|plan| plan.parts) {
        Some(0) => Err(Overridden::NoReducers),
        Some(fixed) if fixed != wanted => Err(Overridden::Fixed { wanted, fixed }),
        _ => Ok(()),
    }
}
