//! Jobs that are certain to fail are rejected when they are submitted, with the cause.

use gristmill_proto::v1 as api;

use super::world::{Cluster, ann, run};

#[test]
fn a_rejection_names_the_wrong_flag() {
    run(async {
        let cluster = Cluster::steady(1, Default::default()).await;
        let refusal = cluster.try_submit("wordcount", &["--nonsense"], "out").await.unwrap_err().to_string();
        assert!(refusal.contains("app wordcount: unexpected argument '--nonsense'"), "{refusal}");
    });
}

#[test]
fn an_input_that_matches_no_object_is_rejected() {
    run(async {
        let cluster = Cluster::steady(1, Default::default()).await;
        cluster.put("in/books.txt", "a word\n").await;
        for input in ["in/*.csv", "in/book", "other/"] {
            let app = Some(api::App { name: "wordcount".into(), ..Default::default() });
            let spec = api::JobSpec { app, inputs: vec![input.into()], output: "out".into(), ..Default::default() };
            let request = api::SubmitRequest { key: "key".into(), spec: Some(spec) };
            let refusal = cluster.masters[0].submit(&ann(), request).await.unwrap_err().to_string();
            assert!(refusal.contains(&format!("no object in the store matches {input}")), "{refusal}");
        }
    });
}
