//! Starts 500 workers at once, with pods that are never scheduled. Measures how long that takes, how
//! many pods are pending at a time, and how many calls the API server gets. Prints figures, and asserts
//! those that do not depend on the machine.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use gristmill_cluster::control::limits::LEVEL;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::workers_client::WorkersClient;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use super::namespace::{Namespace, name, relay, uid, until};
use crate::cluster::nodes::free_port;
use crate::process::Process;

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
         template: {{spec: {{schedulerName: nobody, containers: [{{name: worker, image: 'gristmill:test'}}]}}}}\n"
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
        let mut request = tonic::Request::new(register.clone());
        request.metadata_mut().insert("gristmill-level", LEVEL.into());
        let Ok(known) = client.register(request).await else {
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
#[ignore = "needs Kubernetes: run k8s/tests/cluster/test"]
async fn five_hundred_workers_start_without_flooding_the_api_server() {
    let namespace = Namespace::new();
    let (folder, port) = (&namespace.folder, free_port());
    // `kubectl proxy` adds TLS and credentials, so the master can send plain requests that the relay can read.
    let mut proxy = folder.command("kubectl");
    proxy.args(["proxy", "--port", &port.to_string()]);
    let _proxy = Process::of(proxy, folder.path().join("proxy.log"));
    until("the proxy", || std::net::TcpStream::connect(("127.0.0.1", port)).is_ok());
    let requests = Arc::new(Mutex::new(String::new()));
    let noted = requests.clone();
    let server =
        relay(([127, 0, 0, 1], port).into(), move |sent| *noted.lock().unwrap() += &String::from_utf8_lossy(sent));
    let config = json!({"apiVersion": "v1", "kind": "Config", "current-context": "c",
        "clusters": [{"name": "c", "cluster": {"server": format!("http://{server}")}}], "users": [{"name": "u", "user": {}}],
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u", "namespace": namespace.name}}]});
    let config = folder.file("config", config.to_string());
    namespace.kubectl(&format!("label namespace {} pod-security.kubernetes.io/enforce-", namespace.name));
    folder.file("pools/many.yaml", pool());
    let master = "master --no-login --data m --store store --listen 127.0.0.1:0 --pools pools --pool-prefix gm";
    let mut command = folder.gristmill(master);
    command.env("KUBECONFIG", config);
    let begun = Instant::now();
    let mut master = Process::of(command, folder.path().join("m.log"));
    let address = master.ready();
    let channel = Channel::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap();
    let (mut working, mut workers, mut most, mut first) = (BTreeSet::new(), JoinSet::new(), 0, None);
    while working.len() < PODS {
        assert!(begun.elapsed() < PATIENCE, "only {} pods run", working.len());
        let pods = namespace.list("pods");
        if !pods.is_empty() {
            first.get_or_insert_with(Instant::now);
        }
        most = most.max(pods.len() - working.len());
        for pod in &pods {
            let uid = uid(pod);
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
    let requests = requests.lock().unwrap();
    let calls = requests.matches(" HTTP/1.1\r\n").count();
    let creations = requests.matches(&format!("POST /api/v1/namespaces/{}/pods", namespace.name)).count();
    println!("{PODS} workers in {took:.1?}, at most {most} pods without a worker; {calls} calls");
    assert!(most <= PENDING, "{most} pods were pending at a time");
    assert_eq!(creations, PODS, "each pod must be created with one call");
    // The other calls are a few at the start, and events for each batch of pods.
    assert!(calls <= PODS + PODS / PENDING * 4 + 20, "{calls} calls");
    assert!(workers.try_join_next().is_none(), "the master refused a worker");
}
