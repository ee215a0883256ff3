//! Several failures at once: the leader, a worker and the API server are lost while a job runs, or two masters both
//! believe that they lead. No work is lost, and no pod is left over or created twice.

use super::harness::{Choice, IMAGE, Installation, NAMESPACE, Watched, until};
use crate::cluster::api::http;

const WORKERS: usize = 3;

async fn mill() -> Installation {
    Installation::of(Choice { masters: 3, min: 1, max: WORKERS as u32, ..Choice::LOSING }).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_completes_while_the_leader_a_worker_and_the_api_server_are_killed() {
    let mut cluster = mill().await;
    let watched = Watched::of(&cluster);
    cluster.texts(20, 10);
    let job = cluster.slow("out");
    cluster.registers(WORKERS);
    cluster.pass(6);
    cluster.mapped(&job, 2);
    let leader = cluster.leader();
    // Keeps the killed master from restarting before another one leads.
    cluster.kubelet.bad_image(IMAGE);
    cluster.kubelet.kill(NAMESPACE, &leader);
    // The next leader cannot resume the old watch, because its events are compacted.
    cluster.server.compact();
    cluster.server.drop_watches();
    cluster.another_leads(&leader);
    cluster.kubelet.good_image(IMAGE);
    let worker = cluster.busy();
    cluster.kubelet.kill(NAMESPACE, &worker);
    cluster.server.stop();
    let done = cluster.job(&job)["maps"]["done"].as_u64().unwrap();
    cluster.pass(16);
    cluster.mapped(&job, done + 2);
    cluster.server.gone_by_status(true);
    cluster.server.compact();
    cluster.server.start_again().await;
    // The worker that was killed while the API server was down is replaced.
    cluster.registers(WORKERS);
    cluster.server.gone_by_status(false);
    cluster.server.compact();
    cluster.server.drop_watches();
    cluster.complete(&job, "out");
    until("the killed master to be ready again", || cluster.ready_masters() == 3);
    cluster.settles();
    assert!((2..=WORKERS).contains(&watched.most()));
    assert_eq!(cluster.events(&job, "failed").len(), 0, "lost nodes must not count as failed attempts");
}

#[tokio::test(flavor = "multi_thread")]
async fn two_masters_that_believe_they_lead_create_each_pod_once() {
    let mut cluster = Installation::of(Choice { masters: 3, max: WORKERS as u32, ..Choice::SMALL }).await;
    let watched = Watched::of(&cluster);
    let refused = |cluster: &Installation| {
        let calls = cluster.server.calls().into_iter();
        calls.filter(|call| call.verb == "create" && call.resource == "pods" && call.status == 409).count()
    };
    // After one job, the masters know the owner of the pods, and do not ask for it again.
    cluster.texts(3, 1);
    let job = cluster.slow("before");
    cluster.ends(&job);
    cluster.settles();
    cluster.texts(12, 4);
    let leader = cluster.leader();
    // The old leader's requests are delayed until the new leader has created the pods.
    cluster.server.hold("create", "pods", WORKERS);
    let job = cluster.slow("out");
    until("the leader to send its calls", || cluster.server.held() == WORKERS);
    cluster.stall(&leader);
    cluster.another_leads(&leader);
    cluster.registers(WORKERS);
    assert_eq!(refused(&cluster), 0);
    cluster.server.release();
    until("the old leader's calls to be refused", || refused(&cluster) >= WORKERS);
    // When the old leader resumes, it still believes that it leads. If it creates superfluous pods, they must be
    // deleted.
    cluster.kubelet.go_on(NAMESPACE, &leader);
    cluster.complete(&job, "out");
    let first = format!("{}:7072", cluster.kubelet.address(NAMESPACE, &leader));
    until("masters that are ready", || cluster.ready_masters() == 3);
    until("the old leader to follow the new one", || http(&first, "GET", "/readyz", "", "").0 == 200);
    cluster.settles();
    assert!(watched.most() <= WORKERS);
}
