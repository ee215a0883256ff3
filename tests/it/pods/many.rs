//! Starts 500 workers at once. Measures how long that takes, how many pods are pending at a time, and how many calls
//! the API server gets. Prints figures, and asserts those that do not depend on the machine.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use gristmill::cluster::proto::internal::v1 as wire;
use gristmill::cluster::proto::internal::v1::workers_client::WorkersClient;
use gristmill_k8s_fake::{Kubelet, Server};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use super::harness::{NAMESPACE, name, until};
use crate::process::Process;
use crate::program::Folder;

const PODS: usize = 500;
/// Maximum number of pods whose worker has not registered yet.
const PENDING: usize = 50;
/// Time limit until all pods run.
const PATIENCE: Duration = Duration::from_secs(120);
/// Interval at which a worker polls its master.
const HEARTBEAT: Duration = Duration::from_secs(2);

fn pool() -> String {
    format!(
        "min: {PODS}\nmax: {PODS}\npending: {PENDING}\nslots: 1\n\
         template: {{spec: {{containers: [{{name: worker, image: 'gristmill:test'}}]}}}}\n"
    )
}

/// Simulates a worker, which registers and polls. It registers again if the leader has removed it after a pause.
async fn works(channel: Channel, pod: String, uid: String, index: usize) {
    let mut client = WorkersClient::new(channel);
    let apps = vec![wire::AppOffer { name: "wordcount".into(), build: "a".into() }];
    let register = wire::Register {
        name: pod,
        address: format!("127.0.0.1:{}", 20_000 + index),
        slots: 1,
        apps,
        uid,
        ..Default::default()
    };
    loop {
        let Ok(known) = client.register(register.clone()).await else {
            // There is no leader for a moment.
            tokio::time::sleep(HEARTBEAT).await;
            continue;
        };
        let known = known.into_inner();
        assert!(known.incarnation > 0, "{}", known.refused);
        for sequence in 1.. {
            let poll = wire::Poll { incarnation: known.incarnation, sequence, free_slots: 1, ..Default::default() };
            // The leader holds the call open, so it is replaced by the next poll after a heartbeat.
            match tokio::time::timeout(HEARTBEAT, client.poll(poll)).await {
                Ok(Ok(answer)) if !answer.get_ref().fenced.is_empty() => break,
                Ok(Err(_)) => tokio::time::sleep(HEARTBEAT).await,
                _ => {}
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn five_hundred_workers_start_without_flooding_the_api_server() {
    let (folder, server) = (Folder::new(), Server::start().await);
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}});
    server.apply_yaml(&namespace.to_string(), NAMESPACE).unwrap();
    let _kubelet = Kubelet::of(&server).instant(true).start();
    let config = folder.file("config", server.kubeconfig(NAMESPACE));
    folder.file("pools/many.yaml", pool());
    let master = "master --no-login --data m --store store --listen 127.0.0.1:0 --pools pools --pool-prefix gm";
    let mut command = folder.gristmill(master);
    command.env("KUBECONFIG", config);
    server.forget_calls();
    let begun = Instant::now();
    let mut master = Process::of(command, folder.path().join("m.log"));
    let address = master.ready();
    let channel = Channel::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap();
    let (mut working, mut workers, mut most, mut first) = (BTreeSet::new(), JoinSet::new(), 0, None);
    while working.len() < PODS {
        assert!(begun.elapsed() < PATIENCE, "only {} pods run", working.len());
        let pods = server.list("pods", Some(NAMESPACE));
        if !pods.is_empty() {
            first.get_or_insert_with(Instant::now);
        }
        most = most.max(pods.len() - working.len());
        for pod in pods.iter().filter(|pod| pod["status"]["phase"] == "Running") {
            let uid = pod["metadata"]["uid"].as_str().unwrap().to_string();
            if working.insert(uid.clone()) {
                workers.spawn(works(channel.clone(), name(pod).into(), uid, working.len()));
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let took = first.unwrap().elapsed();
    let listed = || {
        let told = folder.run(&format!("worker pool ls --at {address} -o json")).out;
        // Without a leader there is no answer for a moment.
        serde_json::from_str::<Value>(&told).unwrap_or_default()[0]["ready"].clone()
    };
    until("all workers to register", || listed() == PODS);
    let calls = server.calls();
    let of = |verb: &str, resource: &str| calls.iter().filter(|c| c.verb == verb && c.resource == resource).count();
    println!(
        "{PODS} workers in {:.1} s, at most {most} pods without a worker; {} calls: {} creations, {} lists, {} watches, {} about events",
        took.as_secs_f64(),
        calls.len(),
        of("create", "pods"),
        of("list", "pods"),
        of("watch", "pods"),
        of("create", "events") + of("patch", "events"),
    );
    assert!(most <= PENDING, "{most} pods were pending at a time");
    assert_eq!(of("create", "pods"), PODS, "each pod must be created with one call");
    // The other calls are a few at the start, and events for each batch of pods.
    assert!(calls.len() <= PODS + PODS / PENDING * 4 + 20, "{} calls", calls.len());
    assert!(workers.try_join_next().is_none(), "the master refused a worker");
}
