//! The leader's calls for help with slow attempts.

use gristmill_cluster::control::master::{Effect, Input, Now};
use gristmill_proto::internal::v1 as wire;

use super::rules::{started, tasks};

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
