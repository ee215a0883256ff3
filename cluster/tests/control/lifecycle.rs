//! Planning and publishing: which errors are retried, which errors fail the job, and which operations a new leader
//! repeats. The tests answer the leader's requests themselves, with errors of their choice.

use gristmill_cluster::control::job::JobState;
use gristmill_cluster::control::master::{Effect, EffectError, Input, Proposed};
use gristmill_proto::internal::v1::failure::Cause;
use gristmill_proto::v1::JobError;
use gristmill_proto::v1::job_error::Reason;

use super::rules::{fail, pass, settle, started, tasks};
use super::world::World;

#[test]
fn job_without_suitable_workers_fails_after_a_timeout() {
    let mut world = World::new(1, 1);
    let job = world.job("out", "maps=1 parts=1");
    settle(&mut world);
    world.workers[0].alive = false;
    pass(&mut world, 3_000, &[]);
    assert_eq!(world.state_of(job), JobState::Mapping);
    world.tick(3_600_000);
    settle(&mut world);
    assert_eq!(world.state().archived(job).unwrap().reason(), Reason::NoWorker);
}

#[test]
fn tasks_outlast_an_hour_in_which_their_worker_has_no_store() {
    let (mut world, job) = started(1, 1, "maps=1 parts=1");
    for _ in 0..3_600 / 2 {
        pass(&mut world, 2_000, &[0]);
        if !tasks(&world, 0).is_empty() {
            fail(&mut world, 0, Cause::Worker);
        }
    }
    assert_eq!(world.state_of(job), JobState::Mapping);
}

#[test]
fn planning_is_retried_after_temporary_errors_and_fails_on_permanent_ones() {
    let error = JobError { reason: Reason::Input.into(), message: "in/ matches nothing".into(), ..Default::default() };
    let mut world = World::new(1, 1);
    let job = world.job("out", "maps=1 parts=1");
    assert!(matches!(world.lifecycles.pop_front(), Some(Effect::Plan(_))));
    world.handle(Input::Planned { job, result: Err(EffectError::Later("store".into())) });
    assert!(world.lifecycles.is_empty(), "the retry is delayed");
    world.tick(100);
    assert!(matches!(world.lifecycles.pop_front(), Some(Effect::Plan(_))), "planning is retried after the delay");
    world.handle(Input::Planned { job, result: Err(EffectError::Never(error.clone())) });
    world.propose(Proposed::Applied, true);
    assert_eq!(world.state().job(job).unwrap().error.as_deref(), Some(&error));
}

#[test]
fn job_fails_after_planning_was_retried_for_an_hour() {
    let mut world = World::new(1, 1);
    let job = world.job("out", "maps=1 parts=1");
    let fail = |world: &mut World| {
        // Within an hour, the leader also requests other operations, such as a sweep of the store.
        assert!(world.lifecycles.drain(..).any(|effect| matches!(effect, Effect::Plan(_))));
        world.handle(Input::Planned { job, result: Err(EffectError::Later("no answer".into())) });
    };
    fail(&mut world);
    world.tick(3_500_000);
    fail(&mut world);
    // The previous failure was within the hour, so planning is retried once more.
    world.tick(200_000);
    fail(&mut world);
    settle(&mut world);
    assert_eq!(world.state().archived(job).unwrap().reason(), Reason::Input);
}

#[test]
fn decided_job_is_published_again_by_a_new_leader() {
    let (mut world, job) = started(1, 1, "maps=0 parts=1");
    world.step(0);
    world.finish(0, 0);
    world.step(0);
    assert!(!world.lifecycles.iter().any(|e| matches!(e, Effect::Publish(_))), "the output is not decided yet");
    world.propose(Proposed::Applied, true);
    let publish = |world: &World| {
        world.lifecycles.iter().any(|e| matches!(e, Effect::Publish(p) if p.job == job && p.objects.len() == 1))
    };
    assert!(publish(&world));
    world.lifecycles.clear();
    world.elect(|_| true);
    assert!(publish(&world), "the new leader repeats the publishing");
    settle(&mut world);
    assert_eq!(world.state().archived(job).unwrap().state(), JobState::Completed);
}
