//! Stories of two submissions at once, of which at most one may create a job.

use futures_util::future::join;

use super::{SLOW, with_maps};
use crate::apps::reference;
use crate::sweep::Scenario;
use crate::workload::{Stage, Submission, User};

pub(super) fn all() -> Vec<Scenario> {
    vec![
        two_submissions("same-key", "first", "out/first"),
        two_submissions("same-output", "second", "out/first").only_races(),
        two_submissions("job-quota", "second", "out/second").plan(|plan| plan.quota = 1).only_races(),
    ]
}

/// A user submits a job with the key `first` and the output `out/first`, and, from another session, one with this key
/// and this output.
fn two_submissions(name: &'static str, key: &'static str, output: &'static str) -> Scenario {
    let story = move |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let mut twin = stage.user(0).await;
        let first = stage.submission(0, "out/first");
        let second = stage.submission(0, output);

        stage.begin();
        let submitting = stage.race(async move {
            let job = twin.start(key, &second).await;
            (twin, job, second)
        });
        let first_job = user.start("first", &first).await;
        stage.end();

        let following_second = async {
            let (twin, job, second) = submitting.await;
            follow(twin, job, second).await;
        };
        join(follow(user, first_job, first), following_second).await;
    };

    // The job is slow, so that the users see if two jobs run at once.
    Scenario::new(name, story).job(with_maps(reference::word_count(), 1)).plan(|plan| plan.speed = SLOW)
}

async fn follow(mut user: User, job: Option<String>, submission: Submission) {
    if let Some(job) = job {
        user.follow(job, submission).await;
    }
}
