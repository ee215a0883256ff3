//! Tests the limits of masters that are too large for the simulator to reach.

use gristmill_cluster::control::commit;
use gristmill_proto::v1 as api;

use super::world::{CLUSTER, Cluster, ann, run};

#[test]
fn a_job_with_more_than_a_million_objects_fails() {
    run(async {
        let cluster = Cluster::steady(1, Default::default()).await;
        for file in 0..4_001 {
            cluster.put(&format!("in/{file}"), "a").await;
        }
        let _worker = cluster.work("w1", 1);
        let app = Some(api::App { name: "wordcount".into(), ..Default::default() });
        let spec = api::JobSpec { app, inputs: vec!["in/".into(); 250], output: "out".into(), ..Default::default() };
        let request = api::SubmitRequest { key: "key".into(), spec: Some(spec) };
        let job = cluster.masters[0].submit(&ann(), request).await.unwrap().job;
        assert_eq!(cluster.ended(&job).await.error.unwrap().message, "the inputs have more than 1000000 objects");
    });
}

#[test]
fn a_master_reads_no_huge_object_into_memory() {
    run(async {
        let cluster = Cluster::steady(1, Default::default()).await;
        cluster.put(&commit::history(CLUSTER, 1), vec![0; 257 << 20]).await;
        let refusal = cluster.masters[0].events(&ann(), "1", 0).await.unwrap_err().to_string();
        assert!(refusal.contains("is larger than 256 MiB"), "{refusal}");
    });
}
