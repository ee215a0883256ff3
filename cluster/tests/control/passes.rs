//! Jobs with steps: how the leader starts their passes, and how the end of a job or of its pass propagates to the
//! other.

use std::collections::BTreeMap;
use std::sync::Arc;

use gristmill_cluster::control::apply::Ended;
use gristmill_cluster::control::ids::Stage;
use gristmill_cluster::control::job::{Job, JobState};
use gristmill_cluster::control::master::Proposed;
use gristmill_cluster::control::passes::Steps;
use gristmill_cluster::control::state::State;
use gristmill_cluster::control::{commit, history};
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::job_error::Reason;
use gristmill_proto::v1::job_event::Kind;
use gristmill_proto::v1::{JobError, JobSpec, Phase};
use wire::command::Action;
use wire::reply::Outcome;

use super::world::{CLUSTER, World, spec};

const PASSES: [&str; 4] = ["step a", "step b, round 1", "step b, round 2", "step b, as text"];

fn with_steps(output: &str) -> JobSpec {
    let mut spec = spec(output, "maps=2 parts=1");
    spec.app.get_or_insert_default().steps = r#"{"inputs":[{"name":"in"}],"steps":[
        {"name":"a","sources":[{"name":"in","maps":true}],"reduces":true},
        {"name":"b","sources":[{"name":"a","maps":true}],"reduces":true,"repeat":{"most":2}}]}"#
        .into();
    spec
}

fn pass(world: &World, job: u64) -> Option<Arc<Job>> {
    world.state().pass_of(world.state().job(job)?).cloned()
}

/// Runs until the job's pass has this label and state, and returns the pass. Checks in every iteration that the
/// replicated state survives a snapshot.
fn reach(world: &mut World, job: u64, label: &str, state: JobState) -> Arc<Job> {
    for _ in 0..1000 {
        world.restore();
        match pass(world, job) {
            Some(pass) if pass.state == state && pass.pass.as_ref().unwrap().label == label => return pass,
            _ if !world.proposals.is_empty() => world.propose(Proposed::Applied, true),
            _ if !world.lifecycles.is_empty() => world.job_step(0, false),
            _ => {
                world.step(0);
                world.finish(0, 0);
                world.tick(50);
            }
        }
    }
    panic!("no pass {label} became {state:?}");
}

fn cancel(world: &mut World, job: u64) -> Outcome {
    let outcome = world.commit("ann", Action::CancelJob(wire::CancelJob { job, ..Default::default() }));
    world.pass_changes();
    outcome
}

#[test]
fn passes_run_in_order_as_one_job_of_their_user() {
    let mut world = World::new(1, 2);
    let then = Some(Box::new(JobSpec { inputs: Vec::new(), ..with_steps("out/next") }));
    let job = world.accepted("ann", "k", JobSpec { then, reducers: 7, ..with_steps("out/a") });
    let dataset = |name: &str| format!("{}/{name}", commit::datasets(CLUSTER, job, 0));
    let mut seen = Vec::new();
    for label in PASSES {
        let pass = reach(&mut world, job, label, JobState::Queued);
        assert_eq!((world.state().jobs_of("ann"), world.state().claim("out/a")), (1, Some(job)), "{label}");
        seen.push((pass.spec.inputs.concat(), pass.spec.output.clone(), pass.pass.as_ref().unwrap().obsolete.concat()));
        assert_eq!(pass.spec.reducers, if label == PASSES[3] { 7 } else { 0 });
        world.lead_again();
    }
    let want = [
        ("in/".to_string(), dataset("0-1"), String::new()),
        (dataset("0-1/"), dataset("1-1"), String::new()),
        (dataset("1-1/"), dataset("1-2"), dataset("0-1")),
        (dataset("1-2/"), "out/a".into(), dataset("1-1")),
    ];
    assert_eq!(seen, want);
    reach(&mut world, job, PASSES[3], JobState::Completed);
    let done = world.state().job(job).unwrap().clone();
    let status = world.state().status(&done);
    let steps = Vec::from_iter(status.steps.iter().map(|step| (step.done, step.rounds)));
    assert_eq!((status.state(), status.input_bytes, steps), (JobState::Completed, 20, vec![(true, 1), (true, 2)]));
    let passes = history::events(CLUSTER, &done, 0).into_iter().filter(|event| event.kind() == Kind::Pass);
    assert_eq!(Vec::from_iter(passes.map(|event| event.what)), PASSES);
    // Until its last pass is archived, the job cannot be archived and keeps its claim on the output name.
    let early = world.commit("system", Action::ArchiveJob(wire::ArchiveJob { job, history: vec![7; 16].into() }));
    assert!(matches!(early, Outcome::Refused(_)) && world.state().claim("out/a") == Some(job));
    assert_eq!(reach(&mut world, done.next, PASSES[0], JobState::Queued).spec.inputs, ["out/a/"]);
    world.heal();
    assert_eq!(Vec::from_iter(world.state().archive().map(|row| row.id)), [job, done.next]);
    assert_eq!((world.state().jobs_of("ann"), world.state().claim("out/a")), (0, None));
}

#[test]
fn a_pass_that_is_proposed_again_starts_once() {
    let mut world = World::new(1, 2);
    let job = world.accepted("ann", "k", with_steps("out/a"));
    let first = world.proposals[0].1.clone();
    let running = reach(&mut world, job, PASSES[0], JobState::Completed);
    world.commit("system", Action::ArchiveJob(wire::ArchiveJob { job: running.id, history: vec![7; 16].into() }));
    assert_eq!(world.commit_command(&first), Outcome::Accepted(wire::Accepted { already: true }));
    assert_eq!(pass(&world, job), None);
}

#[test]
fn a_job_and_its_pass_are_cancelled_together_until_the_output_is_decided() {
    for (label, state, of_job, of_pass) in [
        (PASSES[1], JobState::Mapping, JobState::Cancelled, JobState::Cancelled),
        (PASSES[1], JobState::Committing, JobState::Cancelled, JobState::Committing),
        (PASSES[3], JobState::Committing, JobState::Mapping, JobState::Committing),
    ] {
        let mut world = World::new(1, 2);
        let job = world.accepted("ann", "k", with_steps("out/a"));
        let pass = reach(&mut world, job, label, state).id;
        cancel(&mut world, job);
        assert_eq!((world.state_of(job), world.state_of(pass)), (of_job, of_pass), "{label}");
        world.heal();
        assert_eq!(world.state().archived(job).unwrap().state(), of_job.max(JobState::Completed));
    }
    let mut world = World::new(1, 2);
    let job = world.accepted("ann", "k", with_steps("out/a"));
    let pass = reach(&mut world, job, PASSES[0], JobState::Mapping).id;
    cancel(&mut world, pass);
    assert_eq!((world.state_of(job), world.state().claim("out/a")), (JobState::Cancelled, None));
}

#[test]
fn a_job_fails_with_its_pass_or_if_a_kept_output_is_claimed() {
    let mut world = World::new(1, 2);
    let job = world.accepted("ann", "k", with_steps("out/a"));
    let pass = reach(&mut world, job, PASSES[1], JobState::Mapping).id;
    let error = Some(JobError {
        reason: Reason::Input.into(),
        message: "gone".into(),
        next_step: "look".into(),
        ..Default::default()
    });
    world.commit("system", Action::FailJob(wire::FailJob { job: pass, error, unpublishable: false }));
    let error = world.state().job(job).unwrap().error.clone().unwrap();
    assert_eq!((error.reason(), &*error.message, &*error.next_step), (Reason::Input, "step b, round 1: gone", "look"));

    let mut world = World::new(1, 2);
    let other = world.job("kept/a", "maps=1");
    // Drop the other job's planning effect, so that it stays queued and keeps its claim.
    world.lifecycles.clear();
    let job = world.accepted("ann", "k", JobSpec { keep_steps: "kept".into(), ..with_steps("out/a") });
    (0..100).for_each(|_| world.calm_round());
    let row = world.state().archived(job).unwrap();
    assert_eq!(
        (row.state(), row.reason(), world.state().claim("kept/a")),
        (JobState::Failed, Reason::Output, Some(other))
    );
}

#[test]
fn a_restored_job_goes_on_only_with_a_pass_that_has_not_ended() {
    let mut world = World::new(1, 2);
    let job = world.accepted("ann", "k", with_steps("out/a"));
    let running = reach(&mut world, job, PASSES[2], JobState::Queued);
    let restored = |ended: &[u64]| {
        let mut state = world.state().clone();
        let ended = ended.iter().map(|job| (*job, Ended { status: running.status(CLUSTER), history: [7; 16] }));
        state.start_new_cluster(1 << 40, 0, &BTreeMap::from_iter(ended));
        assert_eq!(State::restore(&mut Vec::from_iter(state.snapshot().flatten()).as_slice()).unwrap(), state);
        state
    };
    let rounds =
        |state: &State| state.status(state.job(job).unwrap()).steps.iter().map(|step| step.rounds).sum::<u64>();
    assert_eq!((rounds(&restored(&[])), restored(&[]).jobs().count()), (2, 2));
    assert_eq!((restored(&[job]).jobs().count(), restored(&[job]).jobs_of("ann")), (0, 0));
    let anew = restored(&[running.id]);
    assert_eq!((rounds(&anew), anew.jobs().count(), anew.archive().count()), (0, 1, 0));

    let mut world = World::new(0, 0);
    (world.index, world.replicas) = (anew.applied(), [anew.clone(), anew]);
    world.lead_again();
    world.propose(Proposed::Applied, true);
    assert_eq!(pass(&world, job).unwrap().spec.output, format!("{}/0-1", commit::datasets(CLUSTER, job, 1)));
}

#[test]
fn mistakes_of_a_spec_are_named() {
    let names = |names: &[&str]| names.iter().map(ToString::to_string).collect();
    let mut damaged = with_steps("out");
    damaged.app.get_or_insert_default().steps = "{}".into();
    for (spec, message) in [
        (damaged, "described wrongly"),
        (JobSpec { input_names: names(&["in"]), ..spec("out", "") }, "only a job with steps"),
        (JobSpec { input_names: names(&["other"]), ..with_steps("out") }, "there is no input other"),
        (JobSpec { input_names: names(&["in", "in"]), ..with_steps("out") }, "a name for each input"),
        (JobSpec { phase: Phase::Map.into(), ..with_steps("out") }, "--phase"),
        (JobSpec { keep_steps: "out/kept".into(), ..with_steps("out") }, "outside of the output"),
    ] {
        let e = Steps::of(&spec).err().unwrap();
        assert!(e.contains(message), "{e}");
    }
}

#[test]
fn a_map_runs_on_the_worker_that_wrote_its_part() {
    for (parts, writes) in [("parts=4", Stage::Reduce), ("parts=0", Stage::Map)] {
        let (mut world, mut spec) = (World::new(4, 1), with_steps("out"));
        spec.app.get_or_insert_default().arguments = vec!["maps=4".into(), parts.into()];
        let job = world.accepted("ann", "k", spec);
        // For each pass, the worker of each task.
        let mut passes = BTreeMap::<u64, BTreeMap<_, _>>::new();
        while world.state().job(job).is_some() {
            world.calm_round();
            for (_, task, worker, _) in world.master.running() {
                passes.entry(task.job).or_default().insert((task.stage, task.partition), worker);
            }
        }
        assert_eq!(passes.len(), PASSES.len());
        for (before, pass) in passes.values().zip(passes.values().skip(1)) {
            let is_local = |map: u32| pass[&(Stage::Map, map)] == before[&(writes, 3 - map)];
            assert!((0..4).all(is_local), "{parts}: {passes:?}");
        }
    }
}
