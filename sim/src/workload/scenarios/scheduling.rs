//! Stories of the scheduler's limits, and of jobs whose calls cost money.

use futures_util::future::join;
use gristmill_proto::v1 as api;

use super::{sleep_ms, with_maps};
use crate::apps::{calls, killer, reference};
use crate::causes::MACHINE_FAULTS;
use crate::harness::Test;
use crate::sweep::Scenario;
use crate::workload::expect::As::Me;
use crate::workload::{Stage, Submission};

pub(super) fn all() -> Vec<Scenario> {
    vec![
        concurrency(),
        task_quota(),
        small_job(),
        helpers(),
        remote(),
        slow_remote(),
        shared_remote(),
        rate(),
        deadly_task(),
    ]
}

/// The story of one job with these settings.
fn one_job(name: &'static str, set: fn(&mut Submission)) -> Scenario {
    Scenario::new(name, move |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let mut submission = stage.submission(0, "out/job");
        set(&mut submission);

        let Some(job) = user.start("job", &submission).await else { return };
        stage.begin();
        user.follow(job, submission).await;
    })
}

/// Three maps take turns with one unit of concurrency, beside an idle worker that could run a backup.
fn concurrency() -> Scenario {
    one_job("concurrency", |job| job.concurrency = 1).job(with_maps(reference::grep("the"), 3))
}

/// A user may run two tasks on four slots. One of the user's two jobs may run only one, and has the higher priority.
fn task_quota() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let mut twin = stage.user(0).await;
        let mut limited = stage.submission(0, "out/limited");
        limited.max_running = 1;
        limited.priority = 100;
        let unlimited = stage.submission(0, "out/unlimited");

        let jobs = join(user.start("limited", &limited), twin.start("unlimited", &unlimited)).await;
        let (Some(first), Some(second)) = jobs else { return };
        stage.begin();
        join(user.follow(first, limited), twin.follow(second, unlimited)).await;
    };

    Scenario::new("task-quota", story).job(with_maps(reference::grep("the"), 2)).plan(|plan| {
        plan.slots = 2;
        plan.cores = 2;
    })
}

/// A job with a map for each of these files, which call a function for each of their lines.
fn with_calls(files: u32, lines: u32, intervals: u32) -> Test {
    let mut test = calls::without_input();
    for file in 0..files {
        let content: String = (0..lines).map(|line| format!("{intervals} quick {file}.{line}\n")).collect();
        test = test.input("calls", content);
    }
    test
}

/// One user's task holds the only slot for seconds. The small job of another user does not wait for it.
fn small_job() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let mut other = stage.user(1).await;
        let long = stage.submission(0, "out/long");
        let Some(job) = user.start("long", &long).await else { return };
        sleep_ms(100).await;

        let small = stage.submission(1, "out/small");
        let Some(small_job) = other.start("small", &small).await else { return };
        stage.begin();
        other.follow(small_job, small).await;
        stage.end();

        let status = user.insist(&Me, api::GetJobRequest { job: job.clone() }).await.unwrap_or_default();
        let has_waited = status.maps.is_some_and(|maps| maps.done > 0);
        let is_excused =
            stage.cluster.causes.touch_now(&MACHINE_FAULTS) || !stage.cluster.moments.delayed_until().is_zero();
        stage.expect(24, "the small job has waited for the long task", has_waited && !is_excused, false);
        user.follow(job, long).await;
    };

    let scenario =
        Scenario::new("small-job", story).job(with_calls(1, 1, 30)).job(with_maps(reference::grep("the"), 1));
    scenario.plan(|plan| plan.users = 2).plan(|plan| plan.workers = 1)
}

/// An idle worker takes over slow calls from a map, which saves the results in a checkpoint.
fn helpers() -> Scenario {
    let set = |job: &mut Submission| {
        job.checkpoint = Some("saved/calls".into());
        job.no_backups = true;
    };
    let scenario = one_job("helpers", set).job(with_calls(1, 4, 4));
    scenario.knob("TICK", 100).knob("INTERVAL", 300).reaches("a helper's result arrives")
}

/// Two maps hand their calls to one of the two workers that may make them, in several messages each.
fn remote() -> Scenario {
    let set = |job: &mut Submission| {
        job.checkpoint = Some("saved/calls".into());
        job.no_backups = true;
        job.is_remote = true;
    };
    let scenario = one_job("remote", set).job(with_calls(2, 2, 2)).plan(|plan| plan.workers = 4);
    scenario.knob("TICK", 100).knob("MAX_BYTES", 10).knob("SMALL", 0).reaches("a remote function's result arrives")
}

/// A map has more lines than its lane may hold, so it waits for its remote function.
fn slow_remote() -> Scenario {
    let set = |job: &mut Submission| {
        job.checkpoint = Some("saved/calls".into());
        job.no_backups = true;
        job.is_remote = true;
    };
    let scenario = one_job("slow-remote", set).job(with_calls(1, 10, 4)).only_races();
    scenario.knob("TICK", 100).knob("LANE_BYTES", 40).knob("SMALL", 0).reaches("a map waits for its remote function")
}

/// The maps of two jobs hold all slots, also on the one worker that may make their calls. Both jobs end.
fn shared_remote() -> Scenario {
    let story = |stage: Stage| async move {
        let mut first = stage.submission(0, "out/first");
        let mut second = stage.submission(0, "out/second");
        first.is_remote = true;
        second.is_remote = true;
        let mut user = stage.user(0).await;
        let mut other = stage.user(1).await;

        stage.begin();
        join(user.run("first", &first), other.run("second", &second)).await;
    };

    let scenario =
        Scenario::new("shared-remote", story).job(with_calls(1, 2, 2)).plan(|plan| plan.users = 2).only_races();
    scenario.knob("TICK", 100).knob("SMALL", 0).reaches("a remote function's result arrives")
}

/// Three maps pace their calls by two shares of a rate, so one share passes on.
fn rate() -> Scenario {
    let scenario = one_job("rate", |job| job.concurrency = 2).job(with_calls(3, 1, 1));
    scenario.knob("SMALL", 0).plan(|plan| plan.workers = 3).reaches("maps divide a rate")
}

/// A task kills each worker on which it runs. Only its own job may fail for that, and not one that shares the worker.
fn deadly_task() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let mut other = stage.user(1).await;
        let deadly = stage.submission(0, "out/deadly");
        let harmless = stage.submission(1, "out/harmless");

        let Some(job) = user.start("deadly", &deadly).await else { return };
        stage.begin();
        let running = stage.race(async move { other.run("harmless", &harmless).await });
        user.follow(job, deadly).await;
        stage.end();
        running.await;
    };

    let scenario = Scenario::new("deadly-task", story).job(with_maps(killer::test(), 1));
    let scenario = scenario.job(with_maps(reference::grep("the"), 1)).plan(|plan| {
        plan.users = 2;
        plan.workers = 1;
        plan.slots = 2;
    });
    scenario.reaches("a job fails because it kills its workers")
}
