//! [`Test::sweep`]: strikes each operation of a user's job in turn.

use super::{Failure, Test, describe_failure};
use crate::parallel::first_failing;
use crate::sweep::{Scenario, Strike};
use crate::workload::Stage;

/// The input is divided into about this many map tasks and parts, whatever its size, so that a sweep stays small.
const TASKS: u64 = 2;

impl Test {
    /// Runs the job on a simulated cluster once, and then again for each fault that can befall each of its operations
    /// on the store, the disks and the network. Returns the lines of the output, sorted by their bytes.
    ///
    /// Like [`Test::check`], it first looks for mistakes on one machine. The first of [`Test::seeds`] determines the
    /// timing, and the faults of [`Test::in_step`] are not used.
    ///
    /// # Panics
    /// With the [`Failure`] of [`Test::try_sweep`].
    #[track_caller]
    pub fn sweep(&self) -> Vec<String> {
        match self.try_sweep() {
            Ok(lines) => lines,
            Err(failure) => panic!("{failure}"),
        }
    }

    /// Like [`Test::sweep`], but returns the failure instead of panicking.
    ///
    /// # Errors
    /// As [`Test::try_check`] for a wrong function. If a run on the cluster fails, the error names the earliest
    /// operation and fault that make it fail.
    pub fn try_sweep(&self) -> Result<Vec<String>, Failure> {
        self.with_all_inputs(Self::sweep_inputs)
    }

    fn sweep_inputs(&self) -> Result<Vec<String>, Failure> {
        let expected = self.check_locally().map_err(Failure)?;
        let lines = expected.lines.clone().unwrap_or_default();
        let scenario = self.clone().reference(move |_| expected.clone()).into_scenario();
        let seed = self.seeds.start;

        let calm = scenario.run(seed, &[]);
        if calm.has_failed() {
            return Err(describe_failure("the job fails on a cluster".into(), "no fault", &calm.outcome));
        }

        let fails = |strike: &Strike| scenario.run(seed, &[*strike]).has_failed();
        let Some(strike) = first_failing(calm.strikes(), fails) else { return Ok(lines) };
        let operation = &calm.operations[strike.operation].what;
        let headline = format!("the job fails after one fault: {} as {operation}", strike.mishap);
        Err(describe_failure(headline, "this fault", &scenario.run(seed, &[strike]).outcome))
    }

    fn into_scenario(self) -> Scenario {
        let task_bytes = self.bytes().div_ceil(TASKS).max(1);
        let story = |stage: Stage| async move {
            let mut user = stage.user(0).await;
            stage.begin();
            user.run("job", &stage.submission(0, "out/job")).await;
        };

        let scenario = Scenario::new("job", story).job(self);
        scenario.knob("TASK_BYTES", task_bytes).knob("CHUNK", task_bytes).knob("PART_BYTES", task_bytes)
    }
}
