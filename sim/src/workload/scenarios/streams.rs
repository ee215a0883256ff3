//! Stories of jobs whose parts are read while they run.

use gristmill_proto::v1::{self as api, JobState};

use super::{sleep_ms, with_maps};
use crate::apps::{reference, run_ids};
use crate::cluster::settings;
use crate::sweep::Scenario;
use crate::workload::Stage;

pub(super) fn all() -> Vec<Scenario> {
    vec![stream(), readers(), stream_rerun()]
}

/// A user reads three parts in pieces, and the job stays at most one part ahead.
fn stream() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let mut submission = stage.submission(0, "out/stream");
        submission.reducers = 3;
        submission.read_ahead = 1;

        let Some(job) = user.start("job", &submission).await else { return };
        stage.begin();
        let (state, ..) = user.follow(job, submission).await;
        stage.expect(1, "the state of a stream that is read", state, JobState::Completed);
    };
    let scenario = Scenario::new("stream", story).job(with_maps(reference::word_count(), 1));
    scenario.knob("PIECE", 32).reaches("a stream is read to its end")
}

/// For longer than a stream may stay unread, one reader keeps asking for the first part, and another is gone.
fn readers() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let mut slow = stage.submission(0, "out/slow");
        slow.read_ahead = 1;
        let mut abandoned = stage.submission(0, "out/abandoned");
        abandoned.read_ahead = 1;

        let Some(slow_job) = user.start("slow", &slow).await else { return };
        let Some(abandoned_job) = user.start("abandoned", &abandoned).await else { return };
        for _ in 0..settings::leader().outage.as_secs() + 2 {
            let _ = user.call(api::ReadRequest { job: slow_job.clone(), part: 0, offset: 0 }).await;
            sleep_ms(1_000).await;
        }

        let (state, ..) = user.follow(abandoned_job, abandoned).await;
        stage.expect(1, "the state of a stream without a reader", state, JobState::Failed);
        let (state, ..) = user.follow(slow_job, slow).await;
        stage.expect(1, "the state of a stream with a slow reader", state, JobState::Completed);
    };
    Scenario::new("readers", story).job(with_maps(reference::word_count(), 1))
}

/// The reader takes its time with the first part. If a map is lost meanwhile and gives other results, the job must fail.
fn stream_rerun() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let mut submission = stage.submission(0, "out/stream");
        submission.reducers = 3;
        submission.read_ahead = 3;
        submission.max_running = 1;

        let Some(job) = user.start("job", &submission).await else { return };
        while !matches!(user.read_piece(&job).await, Ok(Some(_))) {}

        stage.begin();
        sleep_ms(1_500).await;
        stage.end();
        user.follow(job, submission).await;
    };
    Scenario::new("stream-rerun", story).job(with_maps(run_ids::test(), 1))
}
