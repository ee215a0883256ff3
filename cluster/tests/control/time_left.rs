//! The leader's estimate of the time left, on the world's clock.

use std::time::Duration;

use gristmill_proto::internal::v1 as wire;
use wire::command::Action;

use super::rules::{finish_all, pass, settle, started};
use super::world::World;

/// Lets the running tasks of the only worker end after two seconds.
fn run_wave(world: &mut World) {
    pass(world, 2_000, &[0]);
    finish_all(world, 0);
    world.step(0);
}

fn seconds_left(world: &World, job: u64) -> Option<u32> {
    world.master.status(job).unwrap().maps.unwrap().seconds_left
}

#[test]
fn neither_the_wait_for_a_slot_nor_an_outage_slows_the_estimate() {
    let (mut world, earlier) = started(1, 2, "maps=2 parts=1");
    let job = world.job("other", "maps=20 parts=1");
    settle(&mut world);
    pass(&mut world, 40_000, &[0]);
    assert_eq!(seconds_left(&world, job), None);

    world.commit("ann", Action::CancelJob(wire::CancelJob { job: earlier, reason: String::new() }));
    world.pass_changes();
    while world.master.status(job).unwrap().maps.unwrap().running < 2 {
        pass(&mut world, 50, &[0]);
    }
    run_wave(&mut world);
    assert_eq!(seconds_left(&world, job), Some(18), "nine more waves");

    // The second wave ends while there is no leader.
    world.now += Duration::from_secs(300);
    world.elect(|_| true);
    settle(&mut world);
    finish_all(&mut world, 0);
    while world.workers[0].tasks.len() < 2 {
        pass(&mut world, 50, &[0]);
    }
    assert_eq!(seconds_left(&world, job), None);
    run_wave(&mut world);
    assert_eq!(seconds_left(&world, job), Some(14), "seven more waves");
}
