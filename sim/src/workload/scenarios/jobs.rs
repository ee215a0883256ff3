//! Stories of single jobs: their tasks, their steps, and the publishing of their output.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::join;
use gristmill_proto::v1::{self as api, JobState};

use super::{sleep_ms, text_for, with_maps};
use crate::apps::random_steps::{self, Step};
use crate::apps::{CHANGING, count_without, reference, script};
use crate::cluster::LARGE;
use crate::sweep::Scenario;
use crate::workload::{Phases, Stage};

pub(super) fn all() -> Vec<Scenario> {
    vec![job(), overwrite(), empty_input(), shared_input(), script(), sequence(), retry(), retry_with_bad_records()]
}

/// A job samples its input, maps, shuffles, and renames its output into place. Its user may cancel it at any moment.
fn job() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let mut canceller = stage.user(0).await;
        let mut submission = stage.submission(0, "out/sorted");
        submission.reducers = 2;

        let Some(job) = user.start("job", &submission).await else { return };
        stage.begin();
        let cancelled_job = job.clone();
        let cancelling = stage.race(async move { canceller.cancel(&cancelled_job).await });
        user.follow(job, submission).await;
        stage.end();
        cancelling.await;
    };
    Scenario::new("job", story).job(with_maps(reference::sort(), 2))
}

/// In a bucket, a job that skips bad records replaces an output of more parts. A second user's job wants the same name.
fn overwrite() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let mut other = stage.user(1).await;
        let mut first = stage.submission(0, "out/daily");
        first.reducers = 2;
        user.run("first", &first).await;

        let mut second = stage.submission(1, "out/daily").replacing(&first);
        second.reducers = 1;
        second.skip = 100;
        let third = stage.submission(0, "out/daily").replacing(&first);

        stage.begin();
        let competing = stage.race(async move { other.run("third", &third).await });
        user.run("second", &second).await;
        stage.end();
        competing.await;
    };

    let scenario = Scenario::new("overwrite", story).job(with_maps(reference::word_count(), 1));
    let scenario = scenario.job(with_maps(count_without::test("mill"), 1));
    scenario.plan(|plan| plan.copies = true).plan(|plan| plan.users = 2).reaches("an output replaces another")
}

/// An empty input replaces an output only once its user has said that this is meant.
fn empty_input() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let first = stage.submission(0, "out/daily");
        user.run("first", &first).await;
        let mut empty = stage.submission(1, "out/daily").replacing(&first);

        stage.begin();
        let Some((state, _)) = user.run("refused", &empty).await else { return };
        stage.end();
        stage.expect(2, "the state of a job whose empty input would replace rows", state, JobState::Failed);

        empty.allows_empty = true;
        user.run("meant", &empty).await;
    };

    let scenario = Scenario::new("empty-input", story).job(with_maps(reference::word_count(), 1));
    scenario.job(reference::word_count().input("void", ""))
}

/// Two jobs read the same input on one worker, which fetches it once. The first job may be cancelled meanwhile.
fn shared_input() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let mut other = stage.user(1).await;
        let mut canceller = stage.user(0).await;
        let first = stage.submission(0, "out/first");
        let second = stage.submission(0, "out/second");

        let Some(job) = user.start("first", &first).await else { return };
        stage.begin();
        let cancelled_job = job.clone();
        let cancelling = stage.race(async move {
            // The other job's map begins to wait for the input in this time.
            sleep_ms(100).await;
            canceller.cancel(&cancelled_job).await;
        });
        join(user.follow(job, first), other.run("second", &second)).await;
        stage.end();
        cancelling.await;
    };

    Scenario::new("shared-input", story).job(with_maps(reference::grep("the"), 1)).plan(|plan| {
        plan.users = 2;
        plan.workers = 1;
        plan.slots = 2;
    })
}

/// A script gets its code and a secret, logs, counts, and leaves side files.
fn script() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let mut submission = stage.submission(0, "out/copied");
        submission.has_secret = true;

        stage.begin();
        let Some((_, job)) = user.run("job", &submission).await else { return };
        let _ = user.probe(&job, "job", &submission).await;
    };
    Scenario::new("script", story).job(with_maps(script::test(), 1)).reaches("a task prints a secret")
}

/// One job only maps. The command that completes it creates a second job, which reduces its segments.
fn sequence() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let mut reducing = stage.submission(0, "out/counts");
        reducing.phases = Phases::Reduce;
        let mut mapping = stage.submission(0, "out/segments");
        mapping.phases = Phases::Map;
        mapping.then = Some(reducing.into());

        let Some(job) = user.start("job", &mapping).await else { return };
        stage.begin();
        user.follow(job, mapping).await;
    };
    let scenario = Scenario::new("sequence", story).job(with_maps(reference::word_count(), 1));
    scenario.reaches("a job reduces another job's segments")
}

/// The last step of a job fails while a service is down. The retry begins there, and reads the earlier step's result.
fn retry() -> Scenario {
    retry_after("retry", Step::Merge).reaches("a retry begins at the failed step")
}

/// The same job has skipped bad records, so its retry must run all steps again to list them.
fn retry_with_bad_records() -> Scenario {
    retry_after("retry-skipped", Step::Reject)
}

fn retry_after(name: &'static str, first: Step) -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let mut submission = stage.submission(0, "out/steps");
        submission.max_attempts = 1;
        submission.skip = 100;
        submission.step_needs =
            vec![api::StepNeeds { step: "step-1".into(), requires: vec![LARGE.into()], concurrency: 1 }];
        stage.cluster.is_service_down.store(true, Relaxed);

        let Some(job) = user.start("job", &submission).await else { return };
        stage.begin();
        let (state, job, _) = user.follow(job, submission.clone()).await;
        stage.expect(1, "the state of a job whose service is down", state, JobState::Failed);
        stage.cluster.is_service_down.store(false, Relaxed);

        let mut retry = submission;
        retry.retry_of = job.clone();
        let Some(job) = user.submit("again", &retry, api::RetryJobRequest { job, key: "again".into() }).await else {
            return;
        };
        let (state, ..) = user.follow(job, retry).await;
        stage.expect(1, "the state of the retry", state, JobState::Completed);
    };

    let steps = random_steps::with_steps([first, Step::CallService].into());
    Scenario::new(name, story).job(steps.input(CHANGING, text_for(1)))
}
