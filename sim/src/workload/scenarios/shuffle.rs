//! Stories of the way from maps to reducers.

use gristmill_cluster::control::limits::WHOLE_PPM;
use gristmill_proto::v1 as api;

use super::{sleep_ms, with_maps};
use crate::apps::{in_order, reference, run_ids};
use crate::faults::inject;
use crate::plan::{Death, Fault};
use crate::sweep::Scenario;
use crate::workload::Stage;
use crate::workload::expect::As::Me;

pub(super) fn all() -> Vec<Scenario> {
    vec![rerun(), merged_fetch(), spared_map()]
}

/// Three reducers take turns. A map gives other results each time it runs, so a lost one must restart all reducers.
fn rerun() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let mut submission = stage.submission(0, "out/runs");
        submission.reducers = 3;

        let Some(job) = user.start("job", &submission).await else { return };
        stage.begin();
        user.follow(job, submission).await;
    };
    Scenario::new("rerun", story).job(with_maps(run_ids::test(), 2))
}

/// A worker merges the small segments of several maps, and sends them in pieces to a reducer that needs them in order.
fn merged_fetch() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let mut submission = stage.submission(0, "out/ordered");
        submission.reducers = 1;

        let Some(job) = user.start("job", &submission).await else { return };
        stage.wait_until(|| stage.cluster.workers().map(|worker| worker.outputs().len()).sum::<usize>() >= 4).await;
        stage.begin();
        user.follow(job, submission).await;
    };

    let scenario = Scenario::new("merged-fetch", story).job(with_maps(in_order::test(), 5));
    let scenario = scenario.knob("MIN_MERGED", 2).knob("EARLY_PERCENT", 0);
    scenario
        .knob("self.options.task_memory / IN_MEMORY", 0)
        .plan(|plan| plan.piece = 150)
        .reaches("small segments are merged")
}

/// A map's worker restarts after the only reducer has fetched its segment. The map must run again only if that reducer
/// does not finish.
fn spared_map() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let mut administrator = stage.administrator().await;
        let mut submission = stage.submission(0, "out/counts");
        submission.reducers = 1;
        submission.no_backups = true;

        let Some(job) = user.start("job", &submission).await else { return };
        let request = api::GetJobRequest { job: job.clone() };
        while user.insist(&Me, request.clone()).await.is_ok_and(|status| status.shuffle_ppm < WHOLE_PPM) {
            sleep_ms(100).await;
        }

        let workers = administrator.insist(&Me, api::WorkersRequest {}).await.unwrap_or_default().workers;
        let is_idle = |name: &str| workers.iter().any(|worker| worker.name == name && worker.busy_slots == 0);
        let Some(idle) = stage.cluster.workers().find(|worker| is_idle(&worker.address)) else { return };
        inject(&stage.cluster, Fault::Kill { who: stage.cluster.target_of(idle.node), death: Death::Process, down: 1 });

        stage.begin();
        user.follow(job, submission).await;
    };

    let scenario = Scenario::new("spared-map", story).job(with_maps(reference::word_count(), 2));
    scenario.knob("EARLY_PERCENT", 0).plan(|plan| plan.speed = 100)
}
