//! Checks of rights: the masters' Role in the manifests is sufficient and has no excess rights, and tokens are
//! reviewed for their audience.

use std::time::Duration;

use gristmill_cluster::node::pods::{Event, Pods as _};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::authentication::v1::TokenReview;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use k8s_openapi::api::events::v1::Event as PublishedEvent;
use k8s_openapi::api::rbac::v1::Role;
use kube::Api;
use kube::api::{DeleteParams, ListParams, LogParams, Patch, PatchParams, PostParams};
use serde_json::{Value, json};

use crate::world::{WITHIN, World, lead, object, other_pod, pool, publish_in_time, refused, seat, seen, until};

/// The status code of a failed request; 0 if it succeeded.
fn code<T>(result: Result<T, kube::Error>) -> u16 {
    match result {
        Err(kube::Error::Api(status)) => status.code,
        _ => 0,
    }
}

/// The operator's rights are checked in `jobs.rs`, where everything runs with this Role.
pub(crate) async fn the_masters_role_is_sufficient_for_pods(world: &World) {
    let client = world.master().await;
    let masters = world.stateful_set("masters").await;
    // Masters have no right to read StatefulSets. Their own pod names the StatefulSet as its owner.
    let uid = masters.metadata.uid.clone().expect("the object has a UID");
    let owner = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "masters", "uid": uid});
    let own = other_pod("this-master", json!({"ownerReferences": [owner]}));
    world.api::<Pod>().create(&PostParams::default(), &own).await.expect("the master's pod is created");
    let launcher = world.launcher_with(client.clone(), "a", &pool(""), |options| {
        options.owner = Some(("StatefulSet".into(), "masters".into()));
        options.pod = Some("this-master".into());
    });
    assert_eq!(lead(&launcher, 1).await, []);
    assert_eq!(launcher.make(&seat(&launcher, 0), 1).await, Ok(()));
    assert_eq!(launcher.make(&seat(&launcher, 0), 1).await, Ok(()));
    let pod = seen(&launcher, "the pod", WITHIN, |pods| pods.len() == 1).await.remove(0);
    let made = world.api::<Pod>().get(&pod.name).await.expect("the object exists");
    assert_eq!(made.metadata.owner_references.unwrap_or_default()[0].uid, uid);
    // The log is empty because the pod never ran, not because a right is missing.
    assert_eq!(launcher.last_output(&pod.name, &pod.uid, 1_000).await, "");
    let own: Api<Pod> = Api::namespaced(client.clone(), &world.namespace);
    assert_ne!(code(own.logs(&pod.name, &LogParams::default()).await), 403);
    let text = |round: u32| format!("by one, {round}");
    let round = publish_in_time(async |round| {
        for about in [Some((pod.name.clone(), pod.uid.clone())), None] {
            let event = Event { pod: about, reason: "ScaledUp".into(), text: text(round), warning: false };
            for _ in 0..2 {
                launcher.publish_event(&event).await;
            }
        }
    })
    .await;
    until("events are written", WITHIN, async || {
        let all = world.api::<PublishedEvent>().list(&ListParams::default()).await.expect("the objects can be listed");
        let is = |one: &&PublishedEvent| one.reason.as_deref() == Some("ScaledUp") && one.note == Some(text(round));
        let counts: Vec<_> = all.items.iter().filter(is).collect();
        let counted = counts.iter().all(|one| one.series.as_ref().is_some_and(|series| series.count == 2));
        if counts.len() == 2 && counted { Ok(()) } else { Err(format!("{counts:?}")) }
    })
    .await;
    assert_eq!(launcher.delete(&pod.name, &pod.uid).await, Ok(()));
    seen(&launcher, "the deletion", WITHIN, <[_]>::is_empty).await;
}

pub(crate) async fn the_masters_role_has_no_excess_rights(world: &World) {
    let client = world.master().await;
    let elsewhere = world.another(json!({})).await;
    world.stateful_set("masters").await;
    let secret: Secret = object(json!({"metadata": {"name": "s"}, "stringData": {"a": "b"}}));
    world.api().create(&PostParams::default(), &secret).await.expect("the Secret is created");
    let pod = other_pod("p", json!({}));
    world.api::<Pod>().create(&PostParams::default(), &pod).await.expect("the pod is created");
    fn of<K>(client: &kube::Client, namespace: &str) -> Api<K>
    where
        K: kube::Resource<DynamicType = (), Scope = k8s_openapi::NamespaceResourceScope>,
    {
        Api::namespaced(client.clone(), namespace)
    }
    let here = &world.namespace;
    let (post, patch, all) = (PostParams::default(), PatchParams::default(), ListParams::default());
    let status = Patch::Strategic(json!({"status": {"phase": "Running"}}));
    let label = Patch::Merge(json!({"metadata": {"labels": {"a": "b"}}}));
    let map: ConfigMap = object(json!({"metadata": {"name": "m"}, "data": {}}));
    let codes = [
        ("get a Secret", code(of::<Secret>(&client, here).get("s").await)),
        ("list Secrets", code(of::<Secret>(&client, here).list(&all).await)),
        ("get a ConfigMap", code(of::<ConfigMap>(&client, here).get("kube-root-ca.crt").await)),
        ("list ConfigMaps", code(of::<ConfigMap>(&client, here).list(&all).await)),
        ("create a ConfigMap", code(of::<ConfigMap>(&client, here).create(&post, &map).await)),
        ("create pods elsewhere", code(of::<Pod>(&client, &elsewhere).create(&post, &pod).await)),
        ("list pods elsewhere", code(of::<Pod>(&client, &elsewhere).list(&all).await)),
        ("list all pods", code(Api::<Pod>::all(client.clone()).list(&all).await)),
        ("label pods", code(of::<Pod>(&client, here).patch("p", &patch, &label).await)),
        ("write pods' statuses", code(of::<Pod>(&client, here).patch_status("p", &patch, &status).await)),
        ("get a StatefulSet", code(of::<StatefulSet>(&client, here).get("masters").await)),
        (
            "delete a StatefulSet",
            code(of::<StatefulSet>(&client, here).delete("masters", &DeleteParams::default()).await),
        ),
        ("get a Role", code(of::<Role>(&client, here).get("gristmill-master").await)),
    ];
    for (what, code) in codes {
        assert_eq!(code, 403, "masters may {what}: check that this server uses RBAC");
    }
    assert!(world.api::<StatefulSet>().get("masters").await.is_ok());
}

/// Masters with `--kubernetes-tokens` send such reviews for the tokens of their users.
pub(crate) async fn tokens_are_valid_only_for_their_audience(world: &World) {
    world.account_in(&world.namespace, "somebody").await;
    let api: Api<TokenReview> = Api::all(world.client.clone());
    let review = async |token: &str, audience: &str| -> Value {
        let review = object(json!({"spec": {"token": token, "audiences": [audience]}}));
        let done: TokenReview = api.create(&PostParams::default(), &review).await.expect("the token is reviewed");
        serde_json::to_value(done.status.expect("the response has a status")).expect("the object can be serialized")
    };
    let token = world.token("somebody", &["gristmill"]).await;
    let review_status = review(&token, "gristmill").await;
    assert_eq!(
        (&review_status["authenticated"], &review_status["audiences"]),
        (&json!(true), &json!(["gristmill"])),
        "{review_status}"
    );
    assert_eq!(review_status["user"]["username"], format!("system:serviceaccount:{}:somebody", world.namespace));
    // A token for another audience, and two invalid tokens.
    for (token, audience) in [(token.as_str(), "others"), ("a.b.c", "gristmill"), ("nonsense", "gristmill")] {
        let review_status = review(token, audience).await;
        assert!(
            review_status["authenticated"] != true
                && review_status["user"]["username"].as_str().is_none_or(str::is_empty),
            "{review_status}"
        );
    }
    // The API server does not accept a token for another audience either.
    let client = world.client_of(token);
    let status = refused(
        client
            .apiserver_version()
            .await
            .and(Api::<Pod>::namespaced(client.clone(), &world.namespace).list(&ListParams::default()).await),
    );
    assert_eq!(status.code, 401, "{status:?}");
    // Deleting the account invalidates its tokens.
    let token = world.token("somebody", &["gristmill"]).await;
    let accounts = world.api::<k8s_openapi::api::core::v1::ServiceAccount>();
    accounts.delete("somebody", &DeleteParams::default()).await.expect("the object exists");
    until("the token is rejected", Duration::from_secs(60), async || {
        let review_status = review(&token, "gristmill").await;
        if review_status["authenticated"] == true { Err(review_status.to_string()) } else { Ok(()) }
    })
    .await;
}
