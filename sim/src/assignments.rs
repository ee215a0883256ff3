//! Observes the tasks that the leader assigns. Records the coverage marks that are visible only in messages and job
//! plans, and injects the faults that are scheduled for the start of a step.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use gristmill_cluster::control::commit;
use gristmill_cluster::store::{Name, Store as _};
use gristmill_engine::job::Options;
use gristmill_engine::steps::Pass;
use gristmill_engine::task::Object;
use gristmill_engine::task::plan::{TASK_BYTES, divide};
use gristmill_engine::{app::Format, knob};
use gristmill_proto::internal::v1::{self as wire, Stage, failure::Cause, task_report::End};
use gristmill_proto::v1::JobSpec;
use prost::Message as _;

use crate::apps::script;
use crate::cluster::{CLUSTER, Cluster};
use crate::faults;
use crate::marks::sometimes;
use crate::observation::Observation;
use crate::runtime::now;
use crate::timeline::TaskId;

/// Only this many tasks of each job have their inputs looked up in the job's plan.
const EXAMINED_TASKS: u32 = 64;

/// Only this many lone attempts of a task count as progress. They suffice to find that the task kills its workers.
const MAX_TRIALS: u32 = 6;

#[derive(Default)]
pub(crate) struct Assignments {
    /// When a job or pass last got its first task, or a suspect was last tried alone.
    pub(crate) newest: Duration,
    /// How often each task has run alone as a suspect.
    trials: BTreeMap<TaskId, u32>,
    /// The app build that each job or pass last ran with, by job number.
    builds: BTreeMap<u64, String>,
    /// The version of each input that a worker was last assigned to map, by the worker's incarnation and the input's
    /// name.
    versions: BTreeMap<(u64, String), String>,
}

impl Assignments {
    pub(crate) fn observe(&mut self, observation: &Observation, cluster: &Arc<Cluster>) {
        match observation {
            Observation::Poll(poll) => polled(poll, cluster),
            Observation::Answer(worker, answer) => {
                // The low 16 bits of `list` count how often the current leader has rebuilt the list of segment
                // locations.
                if answer.segments.iter().any(|update| update.list as u16 > 0) {
                    sometimes("a list of maps is rebuilt");
                }
                for assignment in &answer.assignments {
                    self.assigned(*worker, assignment, cluster);
                }
            }
            _ => {}
        }
    }

    /// On a small cluster, each trial waits for the long tasks of other jobs, and then destroys their results.
    fn count_trial(&mut self, task: TaskId) {
        let trials = self.trials.entry(task).or_default();
        *trials += 1;
        if *trials <= MAX_TRIALS {
            self.newest = now();
        }
    }

    fn assigned(&mut self, worker: u64, assignment: &wire::Assignment, cluster: &Arc<Cluster>) -> Option<()> {
        let task = assignment.task?;
        let spec = JobSpec::decode(assignment.spec.clone()).ok()?;
        let app = spec.app.as_ref()?;
        let pass = pass_of(app);
        let step_index = pass.map_or(0, |pass| pass.step);
        faults::begin_step(cluster, 1 + step_index);
        if !self.builds.contains_key(&task.job) {
            self.newest = now();
        }

        for job in [task.job, assignment.parent].into_iter().filter(|job| *job != 0) {
            let previous_build = self.builds.insert(job, app.build.clone());
            if previous_build.is_some_and(|previous| previous != app.build) {
                sometimes("a job begins again on another build");
            }
        }

        if assignment.alone {
            sometimes("a suspect runs alone");
            self.count_trial((task.job, task.stage(), task.partition));
        }
        if assignment.level > cluster.first_level {
            sometimes("the feature level rises");
        }
        let mut input_jobs = spec.inputs.iter().filter_map(|input| commit::job_of(CLUSTER, input));
        if input_jobs.any(|job| job != assignment.parent) {
            sometimes("a retry begins at the failed step");
        }

        if task.partition >= EXAMINED_TASKS {
            return None;
        }

        let digest = assignment.plan[..].try_into().ok()?;
        let name = Name::new(commit::plan(CLUSTER, task.job, &digest)).ok()?;
        let bytes = cluster.store.memory().get(&name, 0..u64::MAX).now_or_never()?.ok()?;
        let plan = wire::PlanFile::decode(&bytes[..]).ok()?;
        if task.stage() != Stage::Map {
            return None;
        }

        let ranges = &plan.maps.get(task.partition as usize)?.ranges;

        for object in ranges.iter().filter_map(|range| plan.objects.get(range.object as usize)) {
            let before = self.versions.insert((worker, object.name.clone()), object.version.clone());
            if before.is_some_and(|before| before != object.version) {
                sometimes("a cached input has changed");
            }
        }

        let starts_within = |input: &str| {
            let mut later_ranges = ranges.iter().filter(|range| range.start > 0);
            later_ranges.any(|range| plan.objects[range.object as usize].name.contains(input))
        };
        if starts_within("in/csv/") {
            sometimes("a task reads a range of CSV");
        }
        if starts_within("in/parquet/") {
            sometimes("a task reads a range of Parquet");
        }
        if app.name == script::NAME && ranges.len() > 1 {
            sometimes("small files share a task");
        }

        let has_default_size = app.name == "wordcount" && spec.map_task_bytes == 0;
        if has_default_size && plan.maps.len() < usual_tasks(&plan) {
            sometimes("a job gets larger tasks");
        }
        Some(())
    }
}

/// The pass that an app's first argument names, if it names one.
pub(crate) fn pass_of(app: &gristmill_proto::v1::App) -> Option<Pass> {
    let flag = app.arguments.first()?;
    flag.strip_prefix("--pass=")?.parse().ok()
}

/// Number of map tasks that the plan's inputs would get with the default task size.
fn usual_tasks(plan: &wire::PlanFile) -> usize {
    let objects: Vec<_> = plan.objects.iter().map(|object| Object::new(object.name.as_str(), object.size)).collect();
    let chunk_bytes = Options::default().chunk as u64;
    let task_bytes = knob!(TASK_BYTES, input / 16);
    divide(&objects, Format::Lines, chunk_bytes, task_bytes).len()
}

fn polled(poll: &wire::Poll, cluster: &Cluster) {
    let running = poll.running.iter().filter(|running| running.progress_ppm < 1_000_000).count();
    if running as u32 + poll.free_slots > cluster.slots {
        sometimes("a slot takes its next task early");
    }

    for report in &poll.reports {
        match &report.end {
            Some(End::Done(done)) if done.spilled_bytes > 0 => sometimes("a task spills"),
            Some(End::Failure(failure)) if failure.cause() == Cause::InputChanged => {
                sometimes("an input changes under a task")
            }
            _ => {}
        }
    }
}
