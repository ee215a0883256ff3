//! Reports of workers that could not fetch the segments of finished maps. `rules` tests how many reports it takes to
//! run a map again.

use std::ops::Range;
use std::sync::Arc;

use gristmill_cluster::control::ids::Stage;
use gristmill_cluster::control::task::{self, Place};
use gristmill_proto::internal::v1 as wire;
use wire::command::Action;
use wire::task_change::What;

use super::rules::{finish_all, pass, settle, started, tasks};
use super::world::World;

/// Maximum number of missing maps that the leader remembers.
const MAX_MISSING: u32 = 10_000;

/// If the leader kept the reports, they would fill its memory permanently, and a reducer that misses other segments
/// would wait forever.
#[test]
fn unrepeated_reports_of_missing_segments_are_forgotten() {
    let (mut world, job) = started(3, 1, &format!("maps={} parts=1", MAX_MISSING + 1));
    let worker = world.workers[0].incarnation.unwrap();
    let attempt = |map: u32| Some(wire::Attempt { term: 9, counter: map.into() });
    let done = |partition: u32| {
        let stage = wire::Stage::Map.into();
        let task = wire::Task { job, stage, epoch: 0, partition, attempt: attempt(partition) };
        let done = wire::Done { digest: vec![1; 16].into(), ..Default::default() };
        wire::TaskChange { task: Some(task), worker, what: Some(What::Done(done)), ..Default::default() }
    };
    let all: Vec<wire::TaskChange> = (0..=MAX_MISSING).map(done).collect();
    all.iter().for_each(|change| world.ledger.assigned(change.task.as_ref().unwrap()));
    for changes in all.chunks(1_000) {
        world.commit("system", Action::TaskChanges(wire::TaskChanges { changes: changes.to_vec() }));
    }
    world.pass_changes();
    let missing = |world: &World| world.state().job(job).unwrap().maps_missing();
    let say = |world: &mut World, maps: Range<u32>| {
        let report = |map| ((job, map), wire::Missing { job, epoch: 0, map, attempt: attempt(map) });
        world.workers[1].missing = maps.map(report).collect();
        world.step(1);
        world.workers[1].missing.clear();
        settle(world);
    };
    (0..MAX_MISSING).step_by(1_000).for_each(|from| say(&mut world, from..from + 1_000));
    pass(&mut world, 1_500, &[0, 1, 2]);
    assert_eq!(missing(&world), 0, "one report per map is not enough");
    say(&mut world, MAX_MISSING..MAX_MISSING + 1);
    pass(&mut world, 500, &[0, 1, 2]);
    say(&mut world, MAX_MISSING..MAX_MISSING + 1);
    assert_eq!(missing(&world), 1, "the worker reported this map during half a lease");
}

/// Lets these workers report the segments of map 0 as missing.
fn report_missing(world: &mut World, job: u64, reporters: &[usize]) {
    for &worker in reporters {
        let attempt = Some(result_of_map(world, job).attempt.into());
        world.workers[worker].missing.insert((job, 0), wire::Missing { job, epoch: 0, map: 0, attempt });
        world.step(worker);
        world.workers[worker].missing.clear();
    }
    settle(world);
}

fn result_of_map(world: &World, job: u64) -> Arc<task::Result> {
    world.state().job(job).unwrap().maps[0].result.clone().unwrap()
}

/// Lets the holder of segments upload what it was asked to.
fn upload(world: &mut World, holder: usize) {
    pass(world, 100, &[holder]);
    world.work(holder);
    world.step(holder);
    pass(world, 100, &[holder]);
}

/// Found by a sweep. Over a link that drops all packets, a lone reducer's reports are too far apart to count.
#[test]
fn segments_that_a_reducer_cannot_fetch_move_to_the_store() {
    let (mut world, job) = started(2, 1, "maps=1 parts=1");
    finish_all(&mut world, 0);
    pass(&mut world, 100, &[0]);

    report_missing(&mut world, job, &[1]);
    upload(&mut world, 0);
    assert_eq!(result_of_map(&world, job).place, Place::Store);
}

#[test]
fn a_map_does_not_keep_running_again_on_workers_that_nobody_reaches() {
    let (mut world, job) = started(3, 1, "maps=1 parts=2");
    finish_all(&mut world, 0);
    report_missing(&mut world, job, &[1, 2]);
    assert_eq!(result_of_map(&world, job).place, Place::Lost);

    pass(&mut world, 500, &[0, 1, 2]);
    let holder = (0..3).find(|worker| tasks(&world, *worker) == [(Stage::Map, 0)]).expect("the map runs again");
    finish_all(&mut world, holder);
    pass(&mut world, 100, &[holder]);

    report_missing(&mut world, job, &[(holder + 1) % 3, (holder + 2) % 3]);
    upload(&mut world, holder);
    assert_eq!(result_of_map(&world, job).place, Place::Store);
}
