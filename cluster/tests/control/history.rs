//! The history of a job: it is complete, equal on all masters, and limited in size. Most tests compare the texts of
//! events as users see them.

use gristmill_cluster::control::history;
use gristmill_cluster::control::ids::Stage;
use gristmill_cluster::control::job::JobState;
use gristmill_cluster::control::limits;
use gristmill_cluster::control::master::{Effect, Input, Proposed};
use gristmill_cluster::control::message;
use gristmill_engine::error::{Advice, Message, Place};
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::job_event::Kind;
use gristmill_proto::v1::{FunctionFigures, JobEvent};
use wire::command::Action;
use wire::failure::Cause;

use super::rules::{finish_all, pass, settle, started};
use super::world::{CLUSTER, World};

/// The history of a job that has not been archived. Checks that all masters derive the same history, and that clients
/// that request events from a later time get exactly the events since then.
fn events(world: &World, job: u64) -> Vec<JobEvent> {
    let from = |from_ms| {
        let [here, there] = [0, 1].map(|n| history::events(CLUSTER, world.replicas[n].job(job).unwrap(), from_ms));
        assert_eq!(here, there, "both replicas must derive the same history");
        here
    };
    let all = from(0);
    for at in all.iter().step_by(1 + all.len() / 64).flat_map(|event| [event.time_ms, event.time_ms + 1]) {
        let since: Vec<JobEvent> = all.iter().filter(|event| event.time_ms >= at).cloned().collect();
        assert_eq!(from(at), since, "events requested from {at} ms on");
    }
    all
}

/// Events for the assignment of running attempts, as the leader reports them.
fn assignments(world: &World, job: u64) -> Vec<JobEvent> {
    let assignments = world.master.assignment_events(job, 0);
    for event in &assignments {
        let since = world.master.assignment_events(job, event.time_ms);
        assert!(since.contains(event) && since.iter().all(|later| later.time_ms >= event.time_ms), "{since:?}");
        assert!(!world.master.assignment_events(job, event.time_ms + 1).contains(event), "{event:?}");
    }
    assignments
}

/// Texts of the events of these kinds, without times.
fn texts(events: &[JobEvent], kinds: &[Kind]) -> Vec<String> {
    let of_kind = |event: &&JobEvent| kinds.contains(&event.kind());
    let line = |event: &JobEvent| format!("{} [{}] {}", event.what, event.worker, event.detail).trim().to_string();
    events.iter().filter(of_kind).map(line).collect()
}

#[test]
fn history_lists_each_failed_attempt_with_its_reason() {
    let (mut world, job) = started(1, 1, "maps=1 parts=1");
    for _ in 0..limits::ATTEMPTS {
        pass(&mut world, 500, &[0]);
        let attempt = *world.workers[0].tasks.keys().next().unwrap();
        let message = format!("attempt {} broke", attempt.counter);
        world.workers[0].fail(attempt, wire::Failure { cause: Cause::App.into(), message, ..Default::default() });
        world.step(0);
        while !world.proposals.is_empty() {
            world.propose(gristmill_cluster::control::master::Proposed::Applied, true);
        }
    }
    assert_eq!(world.state_of(job), JobState::Failed);
    let events = events(&world, job);
    let failed: Vec<String> = (1..=4).map(|n| format!("map 0 failed [w0] attempt {n} broke")).collect();
    assert_eq!(texts(&events, &[Kind::Failed]), failed);
    let assignments = texts(&events, &[Kind::Given]);
    assert_eq!((assignments.len(), assignments[0].as_str()), (4, "map 0 assigned [w0]"));
    assert_eq!(texts(&events, &[Kind::Submitted]), ["submitted [] by ann"]);
    assert_eq!(texts(&events, &[Kind::Planned]), ["planned [] map tasks: 1, parts: 1, bytes of input: 10"]);
    let last = events.last().unwrap();
    assert!(last.kind() == Kind::FailedJob && last.detail.contains("attempt 4 broke"), "{last:?}");
    assert!(events.is_sorted_by_key(|event| event.time_ms));
}

/// Masters of the previous release drop the fields, so no replica may keep them during a rolling upgrade.
#[test]
fn failures_keep_their_advice_and_place_from_their_feature_level_on() {
    let broke = Message::advised("it broke", Advice::AllowNetwork).at(Place::of_path("in/0"));
    for level in [limits::FIELDS_LEVEL - 1, limits::FIELDS_LEVEL] {
        let (mut world, job) = started(1, 1, "maps=1 parts=1");
        world.commit("system", Action::RaiseLevel(wire::RaiseLevel { level }));
        pass(&mut world, 500, &[0]);
        let attempt = *world.workers[0].tasks.keys().next().unwrap();
        let cause = Cause::InputChanged.into();
        let fields = message::fields(&broke);
        world.workers[0]
            .fail(attempt, wire::Failure { cause, message: broke.to_string(), fields, ..Default::default() });
        world.step(0);
        while !world.proposals.is_empty() {
            world.propose(Proposed::Applied, true);
        }
        world.restore();

        let events = events(&world, job);
        if level < limits::FIELDS_LEVEL {
            assert!(events.iter().all(|event| event.fields.is_none()), "{events:?}");
            continue;
        }

        let of_kind = |kind| events.iter().find(|event| event.kind() == kind).unwrap();
        let failed = of_kind(Kind::Failed);
        assert_eq!(message::read(&failed.detail, &failed.fields), broke);

        let ended = of_kind(Kind::FailedJob);
        let error = message::read(&ended.detail, &ended.fields);
        assert_eq!(error.worded(|_| Some("X")), "map 0 cannot read its input as planned: it broke; X");
        let task = Some("map 0".into());
        assert_eq!(
            error.place(),
            Some(&Place { task, attempt: Some(failed.attempt.clone()), ..Place::of_path("in/0") })
        );
    }
}

#[test]
fn history_lists_plan_assignments_and_results_in_order() {
    let (mut world, job) = started(1, 1, "maps=1 parts=1 survey");
    let mut last = Vec::new();
    while let Some(now) = world.state().job(job).cloned() {
        pass(&mut world, 50, &[]);
        last = history::events(CLUSTER, world.state().job(job).unwrap_or(&now), 0);
        finish_all(&mut world, 0);
        world.step(0);
    }
    // `last` was taken before the job ended.
    let kinds: Vec<Kind> = last.iter().map(|event| event.kind()).collect();
    assert_eq!(kinds[..6], [Kind::Submitted, Kind::Planned, Kind::Given, Kind::Done, Kind::Given, Kind::Done]);
    let done = last.iter().filter(|event| event.kind() == Kind::Done).collect::<Vec<_>>();
    assert!(done.iter().all(|event| event.given_ms > 0 && event.given_ms <= event.time_ms), "{done:?}");
}

#[test]
fn history_shows_backup_attempts_and_attempts_stopped_by_them() {
    let (mut world, job) = started(2, 2, "maps=4 parts=1");
    let slow = world.workers[1].tasks.values().next().unwrap().task.partition;
    pass(&mut world, 100, &[0, 1]);
    finish_all(&mut world, 0);
    world.finish(1, 1);
    world.step(1);
    settle(&mut world);
    pass(&mut world, 600, &[0, 1]);
    assert_eq!(world.task(job, Stage::Map, slow).len(), 2);
    let running = assignments(&world, job);
    let backups = |events: &[JobEvent]| events.iter().filter(|e| e.backup && e.kind() == Kind::Given).count();
    assert_eq!(backups(&running), 1, "the leader reports the running backup attempt");
    finish_all(&mut world, 0);
    let events = events(&world, job);
    assert_eq!(backups(&events), 1);
    let stopped = format!("map {slow} stopped: another attempt finished first [w1]");
    assert_eq!(texts(&events, &[Kind::Stopped]), [stopped]);
}

#[test]
fn history_lists_the_results_and_attempts_lost_with_a_worker() {
    let (mut world, job) = started(2, 1, "maps=3 parts=1");
    finish_all(&mut world, 0);
    world.workers[0].alive = false;
    pass(&mut world, 1_100, &[1]);
    let events = events(&world, job);
    assert_eq!(texts(&events, &[Kind::WorkerLost]), ["worker lost; its finished map tasks: 1 [w0] its lease expired"]);
    let gone = texts(&events, &[Kind::Gone]);
    assert_eq!(gone.len(), 1);
    assert!(gone[0].ends_with("was abandoned [w0] its worker is gone"), "{gone:?}");
}

#[test]
fn start_time_of_an_attempt_survives_a_change_of_leader() {
    let (mut world, job) = started(1, 1, "maps=1 parts=1");
    let given_ms = assignments(&world, job).last().unwrap().time_ms;
    pass(&mut world, 200, &[]);
    world.elect(|_| true);
    world.step(0);
    finish_all(&mut world, 0);
    let events = events(&world, job);
    let done = events.iter().find(|event| event.kind() == Kind::Done).unwrap();
    assert!(done.given_ms == given_ms && done.time_ms >= given_ms + 200, "{done:?}");
}

#[test]
fn only_the_newest_incidents_are_kept() {
    let (mut world, job) = started(1, 1, "maps=40 parts=1");
    let incarnation = world.workers[0].incarnation.unwrap();
    for n in 0..limits::INCIDENTS as u64 + 10 {
        let task = wire::Task {
            job,
            stage: Stage::Map.into(),
            partition: (n % 40) as u32,
            attempt: Some(wire::Attempt { term: 9, counter: n }),
            ..Default::default()
        };
        let message = format!("{n} {}", "x".repeat(1_000));
        let failure = wire::Failure { cause: Cause::Worker.into(), message, ..Default::default() };
        let what = Some(wire::task_change::What::Failure(failure));
        let change = wire::TaskChange { task: Some(task), worker: incarnation, what, ..Default::default() };
        world.commit("system", Action::TaskChanges(wire::TaskChanges { changes: vec![change] }));
    }
    world.restore();
    let events = events(&world, job);
    let failed = texts(&events, &[Kind::Failed]);
    assert_eq!(failed.len(), limits::INCIDENTS);
    assert!(failed[0].contains("[w0] 10 x"), "{}", failed[0]);
    assert_eq!(texts(&events, &[Kind::LeftOut]), ["earlier events left out: 10 []"]);
    assert!(events.iter().all(|event| event.detail.len() <= limits::INCIDENT_BYTES));
}

#[test]
fn history_says_who_cancelled_a_job_and_why() {
    let (mut world, job) = started(1, 1, "maps=1 parts=1");
    let reason = "the input is old".to_string();
    world.commit("bob", Action::CancelJob(wire::CancelJob { job, reason }));
    assert_eq!(texts(&events(&world, job), &[Kind::Cancelled]), ["cancelled [] cancelled by bob: the input is old"]);
}

#[test]
fn a_cancelled_job_keeps_the_attempts_and_figures_that_were_running() {
    let (mut world, job) = started(1, 1, "maps=1 parts=1");
    world.commit("system", Action::RaiseLevel(wire::RaiseLevel { level: limits::INTERRUPTED_LEVEL }));
    pass(&mut world, 500, &[0]);
    let incarnation = world.workers[0].incarnation.unwrap();
    let mut poll = world.workers[0].poll(incarnation);
    poll.running[0].functions = vec![FunctionFigures { name: "price".into(), rows_in: 60, ..Default::default() }];
    world.handle(Input::Poll(poll));

    world.commit("bob", Action::CancelJob(wire::CancelJob { job, ..Default::default() }));
    world.pass_changes();
    let stopped = ["map 0 stopped: the job has ended [w0]"];
    let of_leader = history::events(CLUSTER, &world.master.job(job).unwrap(), 0);
    assert_eq!(texts(&of_leader, &[Kind::Stopped]), stopped, "the leader answers before the log has the attempt");
    assert_eq!(world.master.status(job).unwrap().functions[0].rows_in, 60);
    assert!(!world.lifecycles.iter().any(|effect| matches!(effect, Effect::Retire(_))), "the history waits for it");

    // Applied twice, the command counts once.
    let (_, command) = world.proposals.back().unwrap().clone();
    world.commit_command(&command);
    world.propose(Proposed::Applied, true);
    world.restore();
    assert_eq!(texts(&events(&world, job), &[Kind::Stopped]), stopped);
    assert_eq!(world.state().job(job).unwrap().status(CLUSTER).functions[0].rows_in, 60);
    world.heal();
}
