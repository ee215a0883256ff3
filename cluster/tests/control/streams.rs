//! Jobs whose parts are read while they run.

use gristmill_cluster::control::ids::Stage;
use gristmill_cluster::control::job::JobState;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::JobSpec;
use wire::command::Action;
use wire::reply::Outcome;

use super::rules::{finish_all, pass, settle, tasks};
use super::teams::upgraded;
use super::world::{World, config, spec};

/// Starts a stream that may run two parts ahead of its reader, on one worker with eight slots.
fn stream(flags: &str) -> (World, u64) {
    let mut world = upgraded(1, 8);
    let job = world.accepted("ann", "key", JobSpec { read_ahead: 2, ..spec("out", flags) });
    pass(&mut world, 200, &[0]);
    (world, job)
}

/// Reports that the reader has received this many parts. Returns whether the command was accepted.
fn read(world: &mut World, job: u64, parts: u32) -> bool {
    let outcome = world.commit("ann", Action::ReadParts(wire::ReadParts { job, parts }));
    world.pass_changes();
    matches!(outcome, Outcome::Accepted(_))
}

#[test]
fn tasks_wait_for_the_reader_under_any_leader_and_the_job_ends_with_it() {
    let (mut world, job) = stream("maps=4 parts=0");
    assert_eq!(tasks(&world, 0), [(Stage::Map, 0), (Stage::Map, 1)]);
    assert!(!read(&mut world, job, 1), "part 0 is not done");
    finish_all(&mut world, 0);
    assert!(!read(&mut world, job, 2), "part 0 was not read");
    assert!(read(&mut world, job, 1) && read(&mut world, job, 1));
    world.restore();
    world.elect(|_| true);
    pass(&mut world, 400, &[0]);
    assert_eq!((tasks(&world, 0), world.master.demand().len()), (vec![(Stage::Map, 2)], 0));
    assert!(read(&mut world, job, 2));
    (0..8).for_each(|_| world.calm_round());
    assert_eq!(world.master.status(job).unwrap().notices, ["its reader is at part 2"]);
    assert!(read(&mut world, job, 3) && world.state_of(job) == JobState::Mapping);
    assert!(read(&mut world, job, 4) && world.state_of(job) == JobState::Committing);
}

#[test]
fn a_lost_map_fails_a_stream_only_if_its_result_changes() {
    for (flags, state) in [("maps=2 parts=4", JobState::Reducing), ("maps=2 parts=4 chaotic", JobState::Failed)] {
        let (mut world, job) = stream(flags);
        (0..8).for_each(|_| world.calm_round());
        world.workers[0].restart();
        (0..8).for_each(|_| world.calm_round());
        let found =
            world.state().job(job).map(|job| job.state as i32).or(world.state().archived(job).map(|row| row.state));
        assert_eq!(found, Some(state as i32));
    }
}

#[test]
fn a_stream_fails_without_a_reader_and_in_a_restored_cluster() {
    let (mut world, job) = stream("maps=1 parts=0");
    let mut restored = world.state().clone();
    restored.start_new_cluster(1 << 20, 0, &Default::default());
    assert_eq!(restored.job(job).unwrap().state, JobState::Failed);
    world.tick(config().outage.as_millis() as u64);
    settle(&mut world);
    assert_eq!(world.state().archived(job).unwrap().state(), JobState::Failed);
}
