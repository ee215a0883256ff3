//! The rules of the leader, one test for each, in a simulated cluster. Other test modules use the helper functions at
//! the top as well.

use std::sync::Arc;
use std::time::Duration;

use gristmill_cluster::control::ids::{AttemptId, Stage};
use gristmill_cluster::control::job::JobState;
use gristmill_cluster::control::master::pool::News;
use gristmill_cluster::control::master::{Effect, Input, Master, Now, Proposed};
use gristmill_cluster::control::state::State;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::job_error::Reason;
use wire::command::Action;
use wire::failure::Cause;

use super::world::{World, config, spec};

/// Commits all proposals and carries out all effects. Meanwhile, workers neither poll nor run tasks.
pub fn settle(world: &mut World) {
    while !world.proposals.is_empty() || world.lifecycles.iter().any(|e| !matches!(e, Effect::Sweep { .. })) {
        (0..world.lifecycles.len()).for_each(|_| world.job_step(0, false));
        while !world.proposals.is_empty() {
            world.propose(Proposed::Applied, true);
        }
    }
}

/// A world in which a job is planned and workers poll.
pub fn started(workers: usize, slots: u32, flags: &str) -> (World, u64) {
    let mut world = World::new(workers, slots);
    (0..workers).for_each(|worker| world.step(worker));
    let job = world.job("out", flags);
    settle(&mut world);
    (world, job)
}

pub fn tasks(world: &World, worker: usize) -> Vec<(Stage, u32)> {
    world.workers[worker].tasks.values().map(|r| (r.task.stage(), r.task.partition)).collect()
}

pub fn finish_all(world: &mut World, worker: usize) {
    for nth in (0..world.workers[worker].tasks.len()).rev() {
        world.finish(worker, nth);
    }
    world.step(worker);
    settle(world);
}

pub fn fail(world: &mut World, worker: usize, cause: Cause) {
    let attempt = *world.workers[worker].tasks.keys().next().unwrap();
    world.workers[worker].fail(attempt, wire::Failure { cause: cause.into(), ..Default::default() });
    world.step(worker);
    settle(world);
}

/// Advances the time, tick by tick, while only the workers with the indices in `polling` poll.
pub fn pass(world: &mut World, ms: u64, polling: &[usize]) {
    for _ in 0..ms / 50 {
        world.tick(50);
        polling
            .iter()
            .filter(|w| !world.workers[**w].waits)
            .copied()
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|w| world.step(w));
        settle(world);
    }
}

#[test]
fn waiting_poll_is_answered_as_soon_as_there_is_work() {
    let (world, job) = started(2, 2, "maps=3 parts=1");
    // The polls were answered without a tick. Workers get tasks in turn.
    assert_eq!((world.workers[0].tasks.len(), world.workers[1].tasks.len()), (2, 1));
    assert_eq!(world.state_of(job), JobState::Mapping);
    let assignment = &world.workers[0].tasks.values().next().unwrap().assignment;
    assert_eq!((assignment.maps, assignment.reduces), (3, 1));
    assert_eq!(assignment.job_name, format!("0000000000c0ffee-{job}"));
}

#[test]
fn poll_without_news_is_answered_before_its_time_limit_and_a_stale_poll_at_once() {
    let mut world = World::new(1, 1);
    world.step(0);
    assert!(world.workers[0].waits);
    world.tick(150);
    assert!(world.workers[0].waits);
    world.tick(50);
    assert!(!world.workers[0].waits);
    let now = Now { mono: world.now, wall_ms: 0 };
    let incarnation = world.workers[0].incarnation.unwrap();
    let mut old = world.workers[0].poll(incarnation);
    old.sequence = 1;
    let effects = world.master.handle(now, Input::Poll(old));
    assert!(matches!(&effects[..], [Effect::Answer { answer, .. }] if answer.sequence == 1), "{effects:?}");
}

/// The master ends a long poll early only once for each cancellation. Otherwise the worker would busy-poll until the task stops.
#[test]
fn cancelled_task_that_still_runs_causes_only_one_early_answer() {
    let (mut world, job) = started(1, 1, "maps=1 parts=1");
    let incarnation = world.workers[0].incarnation.unwrap();
    let running = world.workers[0].poll(incarnation).running;
    world.commit("ann", Action::CancelJob(wire::CancelJob { job, reason: String::new() }));
    world.pass_changes();
    let mut answers = |ms| {
        let poll = wire::Poll { running: running.clone(), ..world.workers[0].poll(incarnation) };
        let now = Now { mono: world.now + Duration::from_millis(ms), wall_ms: 0 };
        let effects = world.master.handle(now, Input::Poll(poll));
        let cancels = |effect: &Effect| matches!(effect, Effect::Answer { answer, .. } if answer.cancel.len() == 1);
        effects.iter().filter(|effect| cancels(effect)).count()
    };
    assert_eq!([answers(1), answers(2), answers(3)], [1, 0, 0]);
}

#[test]
fn users_share_slots_evenly_and_priorities_order_their_jobs() {
    let mut world = World::new(1, 4);
    let ann = world.accepted("ann", "1", spec("a", "maps=9 parts=1"));
    let low = world.accepted("bob", "2", spec("b", "maps=9 parts=1"));
    let mut high = spec("c", "maps=1 parts=1");
    high.priority = 1;
    let high = world.accepted("bob", "3", high);
    settle(&mut world);
    world.step(0);
    let jobs: Vec<u64> = world.workers[0].tasks.values().map(|r| r.task.job).collect();
    let of = |job: u64| jobs.iter().filter(|of| **of == job).count();
    assert_eq!((of(ann), of(low), of(high)), (2, 1, 1));
}

#[test]
fn worker_gets_maps_of_the_input_that_it_has_cached() {
    // Two maps read each input.
    let (mut world, _) = started(2, 1, "maps=4 parts=1");
    assert_eq!((tasks(&world, 0), tasks(&world, 1)), (vec![(Stage::Map, 0)], vec![(Stage::Map, 2)]));
    finish_all(&mut world, 1);
    assert_eq!(tasks(&world, 1), [(Stage::Map, 3)]);
}

#[test]
fn running_tasks_and_finished_maps_of_a_dead_worker_run_again_after_its_lease() {
    let (mut world, job) = started(2, 1, "maps=3 parts=1");
    finish_all(&mut world, 0);
    world.workers[0].alive = false;
    pass(&mut world, 900, &[1]);
    assert_eq!(world.state().workers().count(), 2, "the worker's lease has not expired yet");
    pass(&mut world, 200, &[1]);
    assert_eq!(world.state().workers().count(), 1);
    assert_eq!(world.state().job(job).unwrap().maps_missing(), 3);
    for _ in 0..5 {
        finish_all(&mut world, 1);
    }
    assert_eq!(world.state().archived(job).unwrap().state(), JobState::Completed);
}

#[test]
fn new_leader_takes_over_running_attempts() {
    let (mut world, job) = started(2, 1, "maps=2 parts=1");
    let before = [world.task(job, Stage::Map, 0), world.task(job, Stage::Map, 1)];
    world.elect(|_| true);
    settle(&mut world);
    world.step(0);
    world.tick(50);
    assert_eq!(world.task(job, Stage::Map, 1), [], "the leader waits until the other worker has polled");
    world.step(1);
    assert_eq!([world.task(job, Stage::Map, 0), world.task(job, Stage::Map, 1)], before);
    // The leader waits for a silent worker no longer than its lease.
    world.elect(|_| true);
    settle(&mut world);
    world.workers[1].alive = false;
    finish_all(&mut world, 0);
    pass(&mut world, 950, &[0]);
    assert_eq!(tasks(&world, 0), []);
    pass(&mut world, 150, &[0]);
    assert_eq!(tasks(&world, 0), [(Stage::Map, 1)]);
}

#[test]
fn attempt_ids_are_unique_across_leaders() {
    let (mut world, _) = started(1, 1, "maps=4 parts=1");
    for _ in 0..4 {
        world.elect(|_| true);
        settle(&mut world);
        world.workers[0].tasks.clear();
        world.step(0);
        pass(&mut world, 100, &[0]);
        assert_eq!(world.workers[0].tasks.len(), 1);
    }
}

#[test]
fn failed_task_is_retried_on_another_worker_first() {
    let (mut world, job) = started(2, 1, "maps=2 parts=1");
    fail(&mut world, 0, Cause::App);
    assert_eq!(world.task(job, Stage::Map, 0), [], "the task avoids the worker on which it failed");
    finish_all(&mut world, 1);
    assert_eq!(world.task(job, Stage::Map, 0)[0].1, world.workers[1].incarnation.unwrap());
    fail(&mut world, 1, Cause::App);
    pass(&mut world, 400, &[0, 1]);
    assert_eq!(world.task(job, Stage::Map, 0).len(), 1, "the task avoids the worker only for a while");
}

#[test]
fn report_with_an_invalid_digest_is_a_failure() {
    let (mut world, job) = started(1, 1, "maps=1 parts=1");
    let (attempt, running) = world.workers[0].tasks.pop_first().unwrap();
    let done = wire::Done { digest: vec![1; 15].into(), ..Default::default() };
    let end = Some(wire::task_report::End::Done(done));
    world.workers[0].reports.push(wire::TaskReport { task: Some(running.task), end, given_ms: 0 });
    world.step(0);
    settle(&mut world);
    assert!(world.state().job(job).unwrap().maps[0].has_failed(attempt));
    world.step(0);
    assert_eq!(tasks(&world, 0), [(Stage::Map, 0)], "the only worker gets the failed task again");
}

#[test]
fn a_worker_on_which_tasks_keep_failing_is_set_aside() {
    let (mut world, _) = started(4, 3, "maps=20 parts=1");
    for _ in 0..3 {
        fail(&mut world, 0, Cause::Worker);
    }
    pass(&mut world, 2_000, &[0, 1, 2, 3]);
    assert_eq!(tasks(&world, 0), [], "the worker is set aside after three failures");
    for _ in 0..3 {
        fail(&mut world, 1, Cause::Worker);
    }
    assert_eq!(tasks(&world, 1), [], "the worker gets no tasks during its pause");
    pass(&mut world, 2_000, &[0, 1, 2, 3]);
    assert_ne!(tasks(&world, 1), [], "at most a third of the workers is set aside");
    pass(&mut world, 60_000, &[0, 1, 2, 3]);
    assert_ne!(tasks(&world, 0), [], "the worker gets tasks again after a minute");
}

#[test]
fn worker_is_set_aside_only_after_app_failures_in_three_jobs() {
    let mut world = World::new(4, 1);
    (0..4).for_each(|worker| world.step(worker));
    for job in 0..3 {
        world.accepted("ann", &format!("{job}"), spec(&format!("out{job}"), "maps=20 parts=1"));
    }
    settle(&mut world);
    let aside = |world: &World| world.master.worker(world.workers[0].incarnation.unwrap()).unwrap().set_aside;
    let job_of = |world: &World| world.workers[0].tasks.values().next().unwrap().task.job;
    let first = job_of(&world);
    for _ in 0..4 {
        assert_eq!(job_of(&world), first);
        fail(&mut world, 0, Cause::App);
        world.step(0);
    }
    assert!(!aside(&world), "all failures belong to one job");
    while !aside(&world) {
        let job = job_of(&world);
        world.commit("ann", Action::CancelJob(wire::CancelJob { job, ..Default::default() }));
        world.pass_changes();
        settle(&mut world);
        // The worker learns that its task is cancelled, then gets another task.
        world.step(0);
        world.step(0);
        assert!(!world.workers[0].tasks.is_empty(), "the worker still gets tasks");
        fail(&mut world, 0, Cause::App);
        world.step(0);
    }
    let seen = world.master.worker(world.workers[0].incarnation.unwrap()).unwrap();
    assert_eq!((seen.done, seen.failed), (0, 6));
}

/// Each of the three maps has one bad record.
#[test]
fn job_fails_only_with_more_bad_records_than_it_allows() {
    for (allowed, state) in [(0, JobState::Failed), (2, JobState::Failed), (3, JobState::Completed)] {
        let mut world = World::new(2, 1);
        (0..2).for_each(|worker| world.step(worker));
        let mut spoilt = spec("out", "maps=3 parts=1 spoilt");
        spoilt.skip_bad_records = allowed;
        let job = world.accepted("ann", "1", spoilt);
        world.heal();
        let row = world.state().archived(job).unwrap();
        let reason = if state == JobState::Failed { Reason::BadRecord } else { Reason::Unspecified };
        assert_eq!((row.state(), row.reason()), (state, reason), "{allowed}");
    }
}

#[test]
fn reducers_begin_early_but_leave_slots_to_maps() {
    let (mut world, job) = started(2, 4, "maps=16 parts=8");
    let reducers = |world: &World| world.master.running().filter(|(_, task, ..)| task.stage == Stage::Reduce).count();
    assert_eq!(reducers(&world), 0, "reducers wait for the first finished map");
    world.finish(0, 0);
    world.finish(0, 0);
    world.step(0);
    settle(&mut world);
    while world.state().job(job).unwrap().maps_missing() > 2 {
        let w = (0..2).find(|w| tasks(&world, *w).iter().any(|(stage, _)| *stage == Stage::Map)).unwrap();
        let nth = tasks(&world, w).iter().position(|(stage, _)| *stage == Stage::Map).unwrap();
        world.finish(w, nth);
        world.step(w);
        settle(&mut world);
        world.step(0);
        world.step(1);
        assert!(reducers(&world) <= 2, "early reducers get at most a quarter of the slots");
    }
    assert_eq!(reducers(&world), 2);
    assert_eq!(world.master.metrics().waiting, 0, "reducers that wait for maps do not wait for slots");
    assert!(
        world.workers.iter().flat_map(|w| w.places.get(&job)).any(|places| places.len() > 4),
        "reducers already know finished maps"
    );
}

#[test]
fn map_lost_late_takes_a_slot_from_a_reducer() {
    let (mut world, job) = started(1, 1, "maps=1 parts=1");
    finish_all(&mut world, 0);
    world.step(0);
    assert_eq!(tasks(&world, 0), [(Stage::Reduce, 0)]);
    world.workers[0].segments.clear();
    world.work(0);
    world.step(0);
    settle(&mut world);
    assert_eq!(world.state().job(job).unwrap().maps_missing(), 1, "one report by the segments' worker is enough");
    pass(&mut world, 500, &[0]);
    assert_eq!(tasks(&world, 0), [(Stage::Map, 0)]);
    world.heal();
}

/// Found by the model of the MapReduce paper's cluster: when many workers were killed, lost maps took the slots of
/// nearly all reducers, which then had to fetch all their segments again.
#[test]
fn many_lost_maps_take_few_slots_from_reducers() {
    let (mut world, job) = started(2, 10, "maps=20 parts=20");
    (0..2).for_each(|worker| finish_all(&mut world, worker));
    (0..2).for_each(|worker| world.step(worker));
    let reducers =
        |world: &World| (0..2).flat_map(|w| tasks(world, w)).filter(|(stage, _)| *stage == Stage::Reduce).count();
    assert_eq!(reducers(&world), 20, "reducers hold all slots");
    let lost = (0..20).map(|map| {
        let result = world.state().job(job).unwrap().maps[map as usize].result.clone().unwrap();
        let (attempt, stage) = (Some(result.attempt.into()), Stage::Map.into());
        let task = Some(wire::Task { job, stage, epoch: 0, partition: map, attempt });
        let what = Some(wire::task_change::What::Lost(wire::Lost {}));
        wire::TaskChange { task, what, ..Default::default() }
    });
    let changes = lost.collect();
    world.commit("system", Action::TaskChanges(wire::TaskChanges { changes }));
    world.pass_changes();
    assert_eq!(world.state().job(job).unwrap().maps_missing(), 20);
    pass(&mut world, 1_000, &[0, 1]);
    assert_eq!(reducers(&world), 18);
    world.heal();
}

#[test]
fn segments_are_lost_after_reports_from_two_workers_or_for_half_a_lease() {
    let missing = |world: &mut World, job: u64, reporters: &[usize]| {
        for w in reporters {
            let attempt = world.state().job(job).unwrap().maps[0].result.as_ref().unwrap().attempt;
            let missing = wire::Missing { job, epoch: 0, map: 0, attempt: Some(attempt.into()) };
            world.workers[*w].missing.insert((job, 0), missing);
            world.step(*w);
        }
        settle(world);
        world.state().job(job).unwrap().maps_missing()
    };
    let (mut world, job) = started(4, 1, "maps=1 parts=3");
    finish_all(&mut world, 0);
    assert_eq!(missing(&mut world, job, &[1]), 0);
    assert_eq!(missing(&mut world, job, &[1]), 0, "a second report by the same worker is not enough");
    assert_eq!(missing(&mut world, job, &[1, 2]), 1, "reports by two workers are enough");
    let (mut world, job) = started(4, 1, "maps=1 parts=3");
    finish_all(&mut world, 0);
    assert_eq!(missing(&mut world, job, &[1]), 0);
    pass(&mut world, 500, &[0, 1, 2, 3]);
    assert_eq!(missing(&mut world, job, &[1]), 1, "one worker is enough if it reports for half a lease");
}

#[test]
fn lost_map_does_not_run_again_if_all_reducers_have_its_segments() {
    let (mut world, job) = started(2, 1, "maps=2 parts=1");
    finish_all(&mut world, 0);
    finish_all(&mut world, 1);
    let reducer = (0..2).find(|w| tasks(&world, *w) == [(Stage::Reduce, 0)]).unwrap();
    let other = 1 - reducer;
    world.work(reducer);
    world.step(reducer);
    settle(&mut world);
    assert_eq!(world.state_of(job), JobState::Reducing, "a reducer has fetched all segments");
    let incarnation = world.workers[other].incarnation.unwrap();
    world.commit("system", Action::RemoveWorker(wire::RemoveWorker { incarnation, ..Default::default() }));
    world.pass_changes();
    world.workers[other].restart();
    world.step(other);
    pass(&mut world, 300, &[0, 1]);
    assert_eq!(world.state().job(job).unwrap().maps_missing(), 1);
    // The lost map has the same number as its worker.
    assert_eq!(world.task(job, Stage::Map, u32::try_from(other).unwrap()), []);
    finish_all(&mut world, reducer);
    assert!(world.state().archived(job).is_some());
}

#[test]
fn tasks_in_a_lost_answer_get_a_new_attempt() {
    let mut world = World::new(1, 1);
    let job = world.job("out", "maps=1 parts=1");
    settle(&mut world);
    world.lose_answers = true;
    world.step(0);
    let lost = world.task(job, Stage::Map, 0);
    assert_eq!((lost.len(), tasks(&world, 0).len()), (1, 0));
    world.step(0);
    let again = world.task(job, Stage::Map, 0);
    assert_eq!((again.len(), tasks(&world, 0).len()), (1, 1));
    assert_ne!(lost, again, "the task gets a new attempt");
}

#[test]
fn proposal_with_an_unknown_outcome_is_repeated() {
    for applied in [false, true] {
        let (mut world, job) = started(1, 1, "maps=1 parts=1");
        world.finish(0, 0);
        world.step(0);
        world.propose(Proposed::Unknown, applied);
        assert_eq!(world.state().job(job).unwrap().maps_missing(), u32::from(!applied));
        assert_eq!(world.proposals.len(), 1, "the leader must repeat the proposal");
        settle(&mut world);
        assert_eq!(world.state().job(job).unwrap().maps_missing(), 0);
        world.step(0);
        assert_eq!(world.workers[0].reports.len(), 0, "the worker must drop its settled report");
    }
}

#[test]
fn reports_are_batched_while_a_proposal_is_under_way() {
    let (mut world, _) = started(3, 4, "maps=12 parts=1");
    for worker in 0..3 {
        (0..4).for_each(|_| world.finish(worker, 0));
        world.step(worker);
        world.step(worker);
    }
    assert_eq!(world.proposals.len(), 1);
    world.propose(Proposed::Applied, true);
    let [(_, command)] = world.proposals.iter().collect::<Vec<_>>()[..] else { panic!("expected one more proposal") };
    let Some(Action::TaskChanges(changes)) = &command.action else { panic!() };
    assert_eq!(changes.changes.len(), 8, "each report is proposed once");
}

#[test]
fn draining_worker_uploads_its_segments_and_no_map_runs_twice() {
    let (mut world, job) = started(2, 1, "maps=2 parts=1");
    world.workers[0].draining = true;
    let before: Vec<AttemptId> = world.workers[0].tasks.keys().copied().collect();
    finish_all(&mut world, 0);
    pass(&mut world, 100, &[1]);
    assert_eq!(tasks(&world, 0), [], "a draining worker gets no tasks");
    for _ in 0..4 {
        world.work(0);
        world.step(0);
        settle(&mut world);
    }
    assert!(world.workers[0].drained);
    assert_eq!(world.state().drained().count(), 1);
    finish_all(&mut world, 1);
    finish_all(&mut world, 1);
    pass(&mut world, 100, &[1]);
    let counted = world.state().job(job).map(|job| job.maps[0].result.as_ref().unwrap().attempt);
    assert!(counted.is_none_or(|attempt| before.contains(&attempt)), "no map ran again");
    world.heal();
}

/// A worker whose process is asked to stop drains by itself, often before the leader learns the reason from Kubernetes.
#[test]
fn history_says_why_a_draining_worker_leaves() {
    let (mut world, job) = started(2, 1, "maps=4 parts=1");
    world.workers[0].draining = true;
    // The worker has returned its tasks.
    world.workers[0].tasks.clear();
    world.step(0);
    let incarnation = world.workers[0].incarnation.unwrap();
    let why = "PreemptionByScheduler: for a pod that matters more".to_string();
    world.handle(Input::Pools(News::Leaves { incarnation, why: why.clone() }));
    settle(&mut world);
    let job = world.state().job(job).unwrap();
    let leaving = |incident: &&Arc<wire::Incident>| incident.kind() == wire::incident::Kind::WorkerLeaves;
    let leaving: Vec<_> = job.incidents.iter().filter(leaving).map(|incident| incident.detail.clone()).collect();
    assert_eq!(leaving, [why]);
}

#[test]
fn drain_order_reaches_the_worker_through_its_poll() {
    let mut world = World::new(1, 1);
    world.step(0);
    let incarnation = world.workers[0].incarnation.unwrap();
    world.commit("ann", Action::DrainWorker(wire::DrainWorker { incarnation, ..Default::default() }));
    world.pass_changes();
    settle(&mut world);
    assert!(world.workers[0].draining, "the answer to a waiting poll orders the drain");
    world.step(0);
    settle(&mut world);
    world.step(0);
    assert!(world.workers[0].drained);
}

/// A world whose only worker runs the first of two maps, and was asked to drain.
fn draining_with_a_task() -> (World, u64) {
    let (mut world, job) = started(1, 1, "maps=2 parts=1");
    let incarnation = world.workers[0].incarnation.unwrap();
    world.commit("ann", Action::DrainWorker(wire::DrainWorker { incarnation, ..Default::default() }));
    world.pass_changes();
    (world, job)
}

#[test]
fn draining_worker_finishes_its_task_even_under_a_new_leader() {
    let (mut world, job) = draining_with_a_task();
    pass(&mut world, 500, &[0]);
    world.elect(|_| true);
    world.tick(50);
    settle(&mut world);
    pass(&mut world, 500, &[0]);
    assert_eq!(tasks(&world, 0), [(Stage::Map, 0)]);
    assert!(!world.workers[0].draining && !world.workers[0].drained, "it was told to stop its task");

    finish_all(&mut world, 0);
    pass(&mut world, 500, &[0]);
    assert_eq!(world.state().job(job).unwrap().maps_missing(), 1);
    assert_eq!((tasks(&world, 0), world.workers[0].draining), (Vec::new(), true));
}

#[test]
fn draining_worker_hands_its_task_back_at_the_bound_or_when_its_pod_ends() {
    let (mut world, _) = draining_with_a_task();
    pass(&mut world, config().drain.as_millis() as u64 - 500, &[0]);
    assert!(!world.workers[0].draining);
    pass(&mut world, 1_000, &[0]);
    assert!(world.workers[0].draining);

    let (mut world, _) = draining_with_a_task();
    let incarnation = world.workers[0].incarnation.unwrap();
    world.handle(Input::Pools(News::Leaves { incarnation, why: "Evicted".into() }));
    pass(&mut world, 500, &[0]);
    assert!(world.workers[0].draining);
}

#[test]
fn leader_that_steps_down_and_leads_again_in_the_same_term_keeps_attempts() {
    let (mut world, job) = started(2, 2, "maps=4 parts=2");
    let running = |world: &World| {
        let of = |w: usize| world.workers[w].tasks.keys().copied().collect::<Vec<AttemptId>>();
        [of(0), of(1)]
    };
    let before = running(&world);
    world.lead_again();
    pass(&mut world, 200, &[0, 1]);
    assert_eq!(running(&world), before, "attempts are neither cancelled nor assigned again");
    // The leader still knows which attempts it assigned and gave up, so their ids are not reused.
    let given_up = before[0][0];
    world.commit("ann", Action::CancelJob(wire::CancelJob { job, ..Default::default() }));
    world.pass_changes();
    pass(&mut world, 200, &[0, 1]);
    assert!(running(&world).concat().is_empty());
    let later = world.job("later", "maps=1 parts=1");
    pass(&mut world, 200, &[0, 1]);
    assert!(running(&world).concat().iter().all(|attempt| *attempt > given_up), "attempt ids are not reused");
    assert_eq!(world.state_of(later), JobState::Mapping);
}

/// The reducer fetches and ends between two polls. Updates for it would make its worker poll without a pause until the
/// result is settled.
#[test]
fn finished_reducer_gets_no_segment_updates() {
    let (mut world, _) = started(1, 1, "maps=1 parts=1");
    finish_all(&mut world, 0);
    assert_eq!(tasks(&world, 0), [(Stage::Reduce, 0)]);
    world.step(0);
    world.finish(0, 0);
    // Workers report known segments only for running reducers.
    world.workers[0].known.clear();
    world.step(0);
    assert!(world.workers[0].waits && !world.proposals.is_empty(), "the poll must wait until the result is settled");
    settle(&mut world);
    assert!(!world.workers[0].waits);
}

#[test]
fn unknown_worker_is_fenced() {
    let (mut master, _) = Master::lead(Now::default(), 1, State::default(), config());
    let effects =
        master.handle(Now::default(), Input::Poll(wire::Poll { incarnation: 5, sequence: 1, ..Default::default() }));
    assert!(matches!(&effects[..], [Effect::Answer { answer, .. }] if !answer.fenced.is_empty()), "{effects:?}");
}

#[test]
fn job_status_counts_running_tasks() {
    let (world, job) = started(2, 2, "maps=6 parts=1");
    let maps = world.master.status(job).unwrap().maps.unwrap();
    assert_eq!((maps.total, maps.running, maps.done), (6, 4, 0));
    assert!(world.now < Duration::from_secs(1));
}
