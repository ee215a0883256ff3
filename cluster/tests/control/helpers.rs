//! The leader's calls for help with slow attempts, and for the workers of remote functions.

use gristmill_cluster::control::master::{Effect, Input, Now};
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::{JobSpec, RemoteNeeds};

use super::rules::{settle, started, tasks};
use super::world::{World, spec};

#[test]
fn only_idle_workers_hear_of_a_slow_job_that_runs() {
    let (mut world, job) = started(3, 1, "maps=1 parts=0");
    let (busy, idle): (Vec<usize>, _) = (0..3).partition(|worker| !tasks(&world, *worker).is_empty());
    let incarnations = Vec::from_iter(world.workers.iter().map(|worker| worker.incarnation.unwrap()));
    let own = world.workers[busy[0]].poll(incarnations[busy[0]]);
    let poll = wire::Poll { slow_jobs: vec![job + 100, job], ..own };
    let effects = world.master.handle(Now { mono: world.now, wall_ms: 0 }, Input::Poll(poll));
    let called = effects.iter().flat_map(|effect| match effect {
        Effect::Answer { incarnation, answer } => answer.calls.iter().map(|call| (*incarnation, call.job)).collect(),
        _ => Vec::new(),
    });
    assert_eq!(Vec::from_iter(called), [idle[0], idle[1]].map(|worker| (incarnations[worker], job)));
}

/// A job with a remote function, the worker of its one map, and two workers that could run that function.
fn with_remote_function() -> (World, u64, usize, Vec<usize>) {
    let mut world = World::new(3, 1);
    (0..3).for_each(|worker| world.step(worker));
    let remote_needs = vec![RemoteNeeds::default()];
    let job = world.accepted("ann", "key", JobSpec { remote_needs, ..spec("out/a", "maps=1 parts=0") });
    settle(&mut world);

    let (busy, idle): (Vec<usize>, _) = (0..3).partition(|worker| !tasks(&world, *worker).is_empty());
    (world, job, busy[0], idle)
}

fn service(job: u64, is_ready: bool) -> wire::RemoteService {
    wire::RemoteService { job, remote: 1, is_ready, ..Default::default() }
}

/// Has a worker poll, and returns the number of workers that are called for a remote function.
fn poll(world: &mut World, worker: usize, change: impl FnOnce(&mut wire::Poll)) -> usize {
    let incarnation = world.workers[worker].incarnation.unwrap();
    let mut poll = world.workers[worker].poll(incarnation);
    change(&mut poll);

    let effects = world.master.handle(Now { mono: world.now, wall_ms: 0 }, Input::Poll(poll));
    let is_called = |effect: &&Effect| matches!(effect, Effect::Answer { answer, .. } if !answer.calls.is_empty());
    effects.iter().filter(is_called).count()
}

#[test]
fn a_remote_function_gets_more_workers_only_once_one_has_built_it() {
    let (mut world, job, owner, others) = with_remote_function();
    let called = |world: &mut World, is_ready: Option<bool>, asks| {
        let services = Vec::from_iter(is_ready.map(|is_ready| service(job, is_ready)));
        poll(world, others[0], |poll| poll.services = services);
        poll(world, others[1], |_| {});
        poll(world, owner, |poll| poll.backlogs = vec![wire::RemoteBacklog { job, remote: 1, attempts: 1, asks }])
    };

    assert_eq!(called(&mut world, None, false), 0);
    assert_eq!(called(&mut world, None, true), 1);
    assert_eq!(called(&mut world, Some(false), true), 1);
    assert_eq!(called(&mut world, Some(true), true), 2);
}

#[test]
fn pools_grow_until_each_attempt_that_waits_for_a_remote_function_has_a_slot() {
    let (mut world, job, owner, others) = with_remote_function();
    let waiting = |world: &World| world.master.demand().iter().map(|demand| demand.waiting).sum::<u64>();
    assert_eq!(waiting(&world), 0);

    let backlog = wire::RemoteBacklog { job, remote: 1, attempts: 3, asks: false };
    poll(&mut world, owner, |poll| poll.backlogs = vec![backlog, wire::RemoteBacklog { remote: 2, ..backlog }]);
    assert_eq!(waiting(&world), 3);
    poll(&mut world, others[0], |poll| poll.services = vec![service(job, false)]);
    assert_eq!(waiting(&world), 2);
    poll(&mut world, owner, |_| {});
    assert_eq!(waiting(&world), 0);
}
