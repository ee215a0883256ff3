//! Protections for users who share a cluster: against tasks that kill workers, against long jobs that block small ones,
//! and by per-job limits.

use gristmill_cluster::control::history;
use gristmill_cluster::control::ids::Stage;
use gristmill_cluster::control::job::JobState;
use gristmill_cluster::control::limits::{LEVEL, TEAMS_LEVEL};
use gristmill_cluster::control::master::pool::News;
use gristmill_cluster::control::master::{Input, Proposed};
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::JobSpec;
use gristmill_proto::v1::job_event::Kind;
use wire::command::Action;
use wire::reply::Outcome;

use super::rules::{finish_all, pass, settle, tasks};
use super::world::{Worker, World, spec};

pub fn upgraded(workers: usize, slots: u32) -> World {
    at_level(LEVEL, workers, slots)
}

fn at_level(level: u32, workers: usize, slots: u32) -> World {
    let mut world = World::new(workers, slots);
    world.commit("system", Action::RaiseLevel(wire::RaiseLevel { level }));
    world.pass_changes();
    (0..workers).for_each(|worker| world.step(worker));
    world
}

/// Ends the pod of the only worker, and lets the replacement worker take tasks.
fn end_pod(world: &mut World, has_crashed: bool) {
    let incarnation = world.workers[0].incarnation.unwrap();
    world.handle(Input::Pools(News::Gone { incarnation, why: "exit code 137".into(), out_of_memory: has_crashed }));
    settle(world);
    world.workers[0].restart();
    pass(world, 200, &[0]);
}

#[test]
fn a_task_that_kills_its_workers_runs_alone_and_fails_only_its_own_job() {
    let mut world = upgraded(1, 2);
    let jobs = ["killer", "neighbour"].map(|name| world.job(name, "maps=1 parts=1"));
    pass(&mut world, 200, &[0]);
    let mut neighbours = Vec::new();
    while world.state().job(jobs[0]).is_some_and(|job| !job.has_ended()) {
        assert!(neighbours.len() < 10 && !world.task(jobs[0], Stage::Map, 0).is_empty(), "{neighbours:?}");
        neighbours.push(tasks(&world, 0).len() - 1);
        end_pod(&mut world, true);
    }
    assert_eq!(neighbours, [1, 1, 0, 0, 0]);
    assert_eq!(world.state_of(jobs[1]), JobState::Mapping);
    world.heal();
}

#[test]
fn the_history_of_a_killing_task_has_its_last_death() {
    let mut world = upgraded(1, 1);
    let job = world.job("killer", "maps=1 parts=1");
    pass(&mut world, 200, &[0]);
    (0..4).for_each(|_| end_pod(&mut world, true));
    let incarnation = world.workers[0].incarnation.unwrap();
    world.handle(Input::Pools(News::Gone { incarnation, why: "exit code 137".into(), out_of_memory: true }));
    while !world.proposals.is_empty() {
        world.propose(Proposed::Applied, true);
    }
    let events = history::events(0, world.state().job(job).unwrap(), 0);
    let deaths = events.iter().filter(|event| event.kind() == Kind::Gone).count();
    assert_eq!((world.state_of(job), deaths), (JobState::Failed, 5));
}

/// A new reason must get the verdict `Counted`, because only then does the leader update its copy of the job. Otherwise
/// `job events` would show the old reason. Below `TEAMS_LEVEL`, the first reason is kept, as in earlier releases.
#[test]
fn a_later_reason_for_the_loss_of_an_attempt_counts_as_a_change() {
    for (level, is_change) in [(TEAMS_LEVEL - 1, false), (TEAMS_LEVEL, true), (LEVEL, true)] {
        let mut world = at_level(level, 1, 1);
        world.job("out", "maps=1 parts=1");
        pass(&mut world, 200, &[0]);
        let task = world.workers[0].tasks.values().next().map(|running| running.task);
        let counts = ["its worker is ending", "Evicted", "Evicted"].map(|why| {
            let what = Some(wire::task_change::What::Gone(wire::Gone { why: why.into(), worker: "w".into() }));
            let changes = vec![wire::TaskChange { task, what, ..Default::default() }];
            let counted = wire::ChangesCounted { verdicts: vec![wire::Verdict::Counted.into()] };
            world.commit("system", Action::TaskChanges(wire::TaskChanges { changes })) == Outcome::Changes(counted)
        });
        assert_eq!(counts, [true, is_change, false], "level {level}");
    }
}

#[test]
fn reclaimed_nodes_fail_nothing() {
    let mut world = upgraded(1, 2);
    let job = world.job("out", "maps=2 parts=1");
    pass(&mut world, 200, &[0]);
    for _ in 0..20 {
        end_pod(&mut world, false);
        assert_eq!((world.state_of(job), tasks(&world, 0).len()), (JobState::Mapping, 2));
    }
}

#[test]
fn a_small_job_begins_although_another_user_has_all_slots() {
    let mut world = upgraded(1, 2);
    world.job("long", "maps=9 parts=1");
    pass(&mut world, 200, &[0]);
    let jobs = ["ann", "bob", "cid", "dan"].map(|user| world.accepted(user, "key", spec(user, "maps=3 parts=1")));
    pass(&mut world, 200, &[0]);
    let running = |job| world.workers[0].tasks.values().filter(|running| running.task.job == job).count();
    assert_eq!(jobs.map(running), [0, 1, 1, 0], "one for each other user, and two beyond the slots");
    world.heal();
}

#[test]
fn a_job_keeps_within_its_limit_of_running_tasks() {
    let mut world = upgraded(2, 4);
    let job = world.accepted("ann", "key", JobSpec { max_running_tasks: 3, ..spec("out", "maps=9 parts=5") });
    let mut most = 0;
    while world.state().job(job).is_some() {
        pass(&mut world, 100, &[0, 1]);
        most = most.max(world.master.running().count());
        world.calm_round();
    }
    assert_eq!(most, 3);
}

#[test]
fn shares_of_a_concurrency_shrink_as_workers_come_and_outlast_a_leader() {
    let shares = |world: &World| {
        Vec::from_iter(world.workers.iter().flat_map(|worker| worker.tasks.values()).map(|task| task.assignment.share))
    };
    let mut world = upgraded(1, 4);
    world.accepted("ann", "key", JobSpec { concurrency: 42, no_backups: true, ..spec("out", "maps=99 parts=1") });
    pass(&mut world, 200, &[0]);
    assert_eq!(shares(&world), [10, 10, 11, 11]);
    assert_eq!(world.master.demand()[0].waiting, 38, "a pool grows although all units are held");
    world.workers.push(Worker::new("second".into(), 10));
    world.elect(|_| true);
    pass(&mut world, 400, &[0, 1]);
    assert_eq!(shares(&world), [10, 10, 11, 11]);
    finish_all(&mut world, 0);
    pass(&mut world, 400, &[0, 1]);
    let shares = shares(&world);
    assert!(shares.len() == 14 && shares.iter().sum::<u32>() <= 42 && !shares.contains(&0), "{shares:?}");
    world.heal();
}

#[test]
fn a_job_that_begins_again_on_another_build_keeps_no_result() {
    let mut world = upgraded(1, 1);
    let job = world.job("out", "maps=3 parts=1");
    pass(&mut world, 200, &[0]);
    finish_all(&mut world, 0);
    let before = world.state().job(job).unwrap().clone();
    let from = before.spec.app.as_ref().unwrap().build.clone();
    world.commit("system", Action::RestartJob(wire::RestartJob { job, from, to: "other".into() }));
    let after = world.state().job(job).unwrap();
    assert_eq!([before.maps_missing(), after.maps_missing()], [2, 3]);
    assert_eq!(after.epoch, before.epoch + 1, "attempts of the old build must not count");
}
