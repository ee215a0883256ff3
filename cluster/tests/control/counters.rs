//! Counters and figures in the replicated state: their bounds, their feature levels, and that they survive a snapshot.

use gristmill_cluster::control::ids::Stage;
use gristmill_cluster::control::job::JobState;
use gristmill_cluster::control::limits::{COUNTERS_LEVEL, FIGURES_LEVEL};
use gristmill_engine::stats::counters::{MAX_COUNTERS, MAX_NAMES_BYTES};
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::FunctionFigures;
use wire::command::Action;
use wire::task_change::What;

use super::state::{attempt, bare, change, planned};
use super::world::CLUSTER;

#[test]
fn the_most_counters_fit_into_snapshots_and_one_more_fails_the_job() {
    let mut world = bare(1);
    world.commit("system", Action::RaiseLevel(wire::RaiseLevel { level: COUNTERS_LEVEL }));
    let job = planned(&mut world, "out", "maps=21 parts=1");
    let name = |n: usize| format!("{n:0width$}", width = MAX_NAMES_BYTES / MAX_COUNTERS);
    let done = |first: usize| {
        let counter = |n| wire::Counter { name: name(n), value: (-1i64).cast_unsigned() };
        let counters = (first..first + MAX_COUNTERS).map(counter).collect();
        What::Done(wire::Done { digest: vec![1; 16].into(), counters, ..Default::default() })
    };
    for map in 0..20 {
        change(&mut world, job, Stage::Map, map, attempt(map.into()), 0, done(0));
    }
    world.restore();
    let counters = world.replicas[1].job(job).unwrap().status(CLUSTER).all_counters();
    assert!(counters.len() == MAX_COUNTERS && counters.values().all(|n| *n == -20));
    change(&mut world, job, Stage::Map, 0, attempt(20), 0, done(1));
    assert_eq!(world.state_of(job), JobState::Mapping, "a late attempt does not count");
    change(&mut world, job, Stage::Map, 20, attempt(21), 0, done(1));
    assert!(world.state().job(job).unwrap().error.as_ref().unwrap().message.contains("more than 5,000 counters"));
}

#[test]
fn the_figures_of_each_task_count_once_from_their_feature_level_on() {
    let mut world = bare(1);
    let job = planned(&mut world, "out", "maps=4 parts=1");
    let done = || {
        let functions = vec![FunctionFigures { name: "f".into(), rows_in: 10, ..Default::default() }];
        What::Done(wire::Done { digest: vec![1; 16].into(), functions, ..Default::default() })
    };

    world.commit("system", Action::RaiseLevel(wire::RaiseLevel { level: FIGURES_LEVEL - 1 }));
    change(&mut world, job, Stage::Map, 0, attempt(0), 0, done());
    assert_eq!(world.state().job(job).unwrap().status(CLUSTER).functions, []);

    world.commit("system", Action::RaiseLevel(wire::RaiseLevel { level: FIGURES_LEVEL }));
    for (map, counter) in [(1, 1), (2, 2), (2, 3)] {
        change(&mut world, job, Stage::Map, map, attempt(counter), 0, done());
    }

    world.restore();
    let functions = world.replicas[1].job(job).unwrap().status(CLUSTER).functions;
    assert_eq!(Vec::from_iter(functions.iter().map(|function| function.rows_in)), [20]);
}
