//! Timing: backup attempts for slow tasks, growing pauses for workers that fail, and pauses between batches. All times
//! are simulated.

use std::time::Duration;

use gristmill_cluster::control::ids::Stage;
use gristmill_proto::internal::v1::failure::Cause;
use gristmill_proto::v1::JobState;

use super::rules::{fail, finish_all, pass, settle, started, tasks};
use super::world::World;

/// A job of four maps: three are done, and the fourth takes much longer. Also returns the number of the fourth map.
fn straggling(flags: &str) -> (World, u64, u32) {
    let (mut world, job) = started(2, 2, flags);
    let slow = world.workers[1].tasks.values().next().unwrap().task.partition;
    pass(&mut world, 100, &[0, 1]);
    finish_all(&mut world, 0);
    world.finish(1, 1);
    world.step(1);
    settle(&mut world);
    assert_eq!(world.task(job, Stage::Map, slow).len(), 1);
    pass(&mut world, 600, &[0, 1]);
    (world, job, slow)
}

#[test]
fn all_tasks_of_a_slow_worker_get_backups_at_once() {
    let (mut world, job) = started(3, 2, "maps=6 parts=1");
    let slow: Vec<u32> = tasks(&world, 1).into_iter().map(|(_, map)| map).collect();
    pass(&mut world, 100, &[0, 1, 2]);
    [0, 2].into_iter().for_each(|worker| finish_all(&mut world, worker));
    settle(&mut world);
    pass(&mut world, 1000, &[0, 1, 2]);
    let attempts: Vec<usize> = slow.iter().map(|map| world.task(job, Stage::Map, *map).len()).collect();
    assert_eq!(attempts, [2, 2]);
}

#[test]
fn no_backups_are_started_if_the_job_turns_them_off() {
    let (world, job, slow) = straggling("maps=4 parts=1 no-backups");
    assert_eq!(world.task(job, Stage::Map, slow).len(), 1);
}

#[test]
fn straggler_gets_a_backup_on_another_worker_and_the_first_result_wins() {
    let (mut world, job, slow) = straggling("maps=4 parts=1");
    let attempts = world.task(job, Stage::Map, slow);
    assert_eq!(attempts.len(), 2, "the slow task gets a backup attempt");
    assert_ne!(attempts[0].1, attempts[1].1);
    finish_all(&mut world, 0);
    world.step(1);
    assert!(!tasks(&world, 1).contains(&(Stage::Map, slow)), "the slower attempt is cancelled");
    assert_eq!(world.state().job(job).unwrap().maps_missing(), 0);
}

/// Found by the simulator: a disk that was full for some seconds used up all 64 failures that a task may have.
#[test]
fn lone_worker_with_a_full_disk_is_retried_with_growing_delays() {
    let (mut world, job) = started(1, 1, "maps=1 parts=1");
    let mut failures = 0;
    for _ in 0..1200 {
        pass(&mut world, 50, &[0]);
        if !world.workers[0].tasks.is_empty() {
            fail(&mut world, 0, Cause::Worker);
            failures += 1;
        }
    }
    assert!((5..25).contains(&failures), "{failures} failures in a minute");
    assert_eq!(world.state_of(job), JobState::Mapping);
    world.heal();
    assert_eq!(world.state().archived(job).map(|row| row.state()), Some(JobState::Completed));
}

#[test]
fn batches_in_quick_succession_are_delayed() {
    let (mut world, _) = started(1, 1, "maps=30 parts=1");
    let batch = |world: &mut World| {
        world.finish(0, 0);
        world.step(0);
        let pause = world.pause;
        world.now += pause.max(Duration::from_millis(1));
        settle(world);
        world.step(0);
        pause
    };
    let pauses: Vec<Duration> = (0..25).map(|_| batch(&mut world)).collect();
    assert_eq!(pauses[..5], [Duration::ZERO; 5], "the first batches have no pause: {pauses:?}");
    let ms = Duration::from_millis;
    assert!(
        pauses[12..].iter().all(|pause| (ms(10)..=ms(20)).contains(pause)),
        "steady batches are delayed by 10 to 20 ms: {pauses:?}"
    );
    world.now += Duration::from_secs(1);
    assert_eq!(batch(&mut world), Duration::ZERO, "the first batch after a quiet second has no pause");
}

#[test]
fn batches_are_rare_while_a_job_has_a_backlog() {
    let (mut world, _) = started(1, 1, "maps=40 parts=1");
    let batch = |_| {
        world.now += Duration::from_secs(1);
        world.finish(0, 0);
        world.step(0);
        let pause = world.pause;
        settle(&mut world);
        world.step(0);
        pause.as_millis()
    };
    assert_eq!(Vec::from_iter((0..10).map(batch)), [100, 100, 100, 100, 100, 100, 0, 0, 0, 0]);
}
