//! The state of a backup becomes the initial state of a new cluster: old workers are gone, jobs continue, and new ids
//! must not repeat old ones.

use std::collections::BTreeMap;

use gristmill_cluster::control::apply::Ended;
use gristmill_cluster::control::ids::job_name;
use gristmill_cluster::control::job::JobState;
use gristmill_cluster::control::state::State;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::JobStatus;
use wire::command::Action;
use wire::reply::Outcome;

use super::world::{CLUSTER, World, spec};

const FIRST: u64 = 1 << 40;

fn ended(state: JobState, next: u64) -> Ended {
    let next = if next == 0 { String::new() } else { job_name(CLUSTER, next) };
    let status = JobStatus { state: state.into(), next, submitted_ms: 5, ended_ms: 9, ..Default::default() };
    Ended { status, history: [7; 16] }
}

/// A state with three jobs, and the ids of these jobs. Two more jobs are chained after the second one.
fn backup() -> (State, [u64; 3]) {
    let mut world = World::new(2, 1);
    let alone = world.job("out/alone", "maps=1");
    let mut chained = spec("out/first", "maps=1");
    let mut second = spec("out/second", "maps=1");
    second.then = Some(Box::new(spec("out/third", "maps=1")));
    chained.then = Some(Box::new(second));
    let chained = world.accepted("ann", "chained", chained);
    let waits = world.job("out/waits", "maps=1");
    (world.state().clone(), [alone, chained, waits])
}

/// Checks that the state, including all derived fields, equals a state restored from its snapshot.
fn is_whole(state: &State) {
    let chunks: Vec<Vec<u8>> = state.snapshot().collect();
    assert_eq!(State::restore(&mut chunks.concat().as_slice()).unwrap(), *state);
}

#[test]
fn old_workers_are_removed_and_jobs_stay_queued() {
    let (before, jobs) = backup();
    let mut state = before.clone();
    assert_eq!(state.start_new_cluster(FIRST, 9_000_000, &BTreeMap::new()), FIRST);
    assert_eq!((state.workers().count(), state.applied(), state.now_ms()), (0, FIRST, 9_000_000));
    assert!(jobs.iter().all(|job| state.job(*job).is_some_and(|job| job.state == JobState::Queued)));
    assert_eq!(state.access(), before.access());
    is_whole(&state);
    // The clock of the machine that restores the backup may be behind.
    let mut state = before.clone();
    state.start_new_cluster(FIRST, 0, &BTreeMap::new());
    assert_eq!(state.now_ms(), before.now_ms());
}

#[test]
fn jobs_that_ended_after_the_backup_are_archived() {
    let (mut state, [alone, chained, waits]) = backup();
    let (second, third) = (waits + 10, waits + 20);
    let all = [
        (alone, ended(JobState::Failed, 0)),
        (chained, ended(JobState::Completed, second)),
        (second, ended(JobState::Completed, third)),
        (third, ended(JobState::Cancelled, 0)),
    ];
    assert_eq!(state.start_new_cluster(FIRST, 0, &BTreeMap::from(all)), FIRST);
    let rows = [(alone, JobState::Failed), (chained, JobState::Completed), (third, JobState::Cancelled)];
    for (job, how) in rows {
        let row = state.archived(job).unwrap();
        assert_eq!((row.state(), row.principal.as_str(), &row.history[..]), (how, "ann", &[7; 16][..]));
        assert!(state.job(job).is_none());
    }
    assert!(state.archived(second).is_some() && state.job(waits).is_some());
    assert_eq!(state.jobs_of("ann"), 1);
    assert_eq!(state.claim("out/waits"), Some(waits));
    for free in ["out/alone", "out/first", "out/second", "out/third"] {
        assert_eq!(state.claim(free), None, "{free}");
    }
    is_whole(&state);
}

/// The old cluster had started the next job of the sequence, but the job had not ended. It starts again, under a new
/// id.
#[test]
fn next_job_of_a_chain_starts_again() {
    let (mut state, [_, chained, waits]) = backup();
    let all = BTreeMap::from([(chained, ended(JobState::Completed, waits + 10))]);
    assert_eq!(state.start_new_cluster(FIRST, 0, &all), FIRST + 1);
    let next = state.job(FIRST + 1).unwrap();
    assert_eq!((next.spec.output.as_str(), &next.spec.inputs), ("out/second", &vec!["in/".to_string()]));
    assert_eq!((state.claim("out/second"), state.claim("out/third")), (Some(FIRST + 1), Some(FIRST + 1)));
    assert_eq!((state.applied(), state.jobs_of("ann")), (FIRST + 1, 3));
    is_whole(&state);
}

/// New ids must be higher than any id of the old cluster.
#[test]
fn new_ids_follow_the_first_index() {
    let (mut state, _) = backup();
    let last = state.start_new_cluster(FIRST, 0, &BTreeMap::new());
    let (name, address, slots) = ("w0".to_string(), "w0:1".to_string(), 1);
    let apps = vec![wire::AppOffer { name: "words".into(), build: "b1".into() }];
    let register = wire::Register { name, address, slots, apps, ..Default::default() };
    let command =
        |action| wire::Command { principal: "ann".into(), level: 1, action: Some(action), ..Default::default() };
    let mut apply = |index, action| {
        use prost::Message as _;
        state.apply(index, &command(action).encode_to_vec()).unwrap().reply.outcome.unwrap()
    };
    let Outcome::Registered(worker) = apply(last + 1, Action::RegisterWorker(register)) else { panic!() };
    let submit = wire::SubmitJob { key: "new".into(), spec: Some(spec("out/new", "maps=1")), retry_of: 0 };
    let Outcome::Submitted(job) = apply(last + 2, Action::SubmitJob(submit)) else { panic!() };
    assert_eq!((worker.incarnation, job.job), (FIRST + 1, FIRST + 2));
}
