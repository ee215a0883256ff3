//! Follow-up jobs (`then`): when the next job starts, and that it reads the output of the previous job.

use gristmill_cluster::control::ids::Stage;
use gristmill_cluster::control::job::JobState;
use gristmill_proto::internal::v1 as wire;
use wire::command::Action;
use wire::reply::Outcome;

use super::state::{attempt, bare, change, done, planned_spec};
use super::world::spec;

#[test]
fn next_job_of_a_chain_starts_when_the_previous_job_completes() {
    let mut world = bare(1);
    let mut first = spec("out/1", "maps=0 parts=1");
    let mut second = spec("out/2", "maps=0 parts=1");
    second.inputs.clear();
    first.then = Some(Box::new(second));
    let job = planned_spec(&mut world, first);
    change(&mut world, job, Stage::Reduce, 0, attempt(1), 0, done(1));
    world.commit("system", Action::JobPublished(wire::JobPublished { job }));
    let next = world.state().job(world.index).unwrap();
    assert_eq!((next.state, &*next.principal, next.spec.inputs[0].as_str()), (JobState::Queued, "ann", "out/1/"));
    assert_eq!(world.state().job(job).unwrap().next, next.id);
    assert_eq!((world.state().claim("out/1"), world.state().claim("out/2")), (Some(job), Some(next.id)));
}

/// Found by the simulator: the next job failed at once if no worker was registered at that moment.
#[test]
fn next_job_starts_without_workers_but_an_unknown_app_is_refused_on_submission() {
    let mut world = bare(1);
    let (mut first, mut second) = (spec("out/1", "maps=0 parts=1"), spec("out/2", "maps=0 parts=1"));
    second.inputs.clear();
    first.then = Some(Box::new(second.clone()));
    let job = planned_spec(&mut world, first.clone());
    let workers: Vec<u64> = world.state().workers().map(|worker| worker.incarnation).collect();
    change(&mut world, job, Stage::Reduce, 0, attempt(1), 0, done(1));
    for incarnation in workers {
        world.commit("system", Action::RemoveWorker(wire::RemoveWorker { incarnation, ..Default::default() }));
    }
    world.commit("system", Action::JobPublished(wire::JobPublished { job }));
    let next = world.state().job(world.index).unwrap().clone();
    assert_eq!(next.state, JobState::Queued, "{:?}", next.error);
    let build = |spec: &gristmill_proto::v1::JobSpec| spec.app.clone().unwrap_or_default().build;
    assert_eq!(build(&next.spec), build(&world.state().job(job).unwrap().spec), "the build was pinned at submission");

    let mut world = bare(1);
    second.app.get_or_insert_default().name = "wrodcount".into();
    first.then = Some(Box::new(second));
    let submit = wire::SubmitJob { key: "k".into(), spec: Some(first), retry_of: 0 };
    let Outcome::Refused(refused) = world.commit("ann", Action::SubmitJob(submit)) else {
        panic!("a job with an unknown app was accepted")
    };
    assert!(refused.message.contains("wrodcount"), "{}", refused.message);
}
