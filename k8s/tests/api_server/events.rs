//! Checks of events on pods and MapReduceJobs: each fact has one event, and repetitions increase its count.

use gristmill_cluster::node::pods::{Event, Pods as _};
use gristmill_k8s::crd::MapReduceJob;
use gristmill_k8s::events::{CONTROLLER, EventPublisher};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::api::events::v1::Event as PublishedEvent;
use kube::Resource as _;
use kube::api::{ListParams, PostParams};
use serde_json::json;

use crate::world::{WITHIN, World, lead, object, pool, publish_in_time, seat, seen, until};

/// Waits until the events about an object with this note have these counts, and returns them.
async fn counts(world: &World, uid: &str, note: &str, wanted: &[i32]) -> Vec<PublishedEvent> {
    until(&format!("{note} is counted {wanted:?}"), WITHIN, async || {
        let all = world.api::<PublishedEvent>().list(&ListParams::default()).await.map_err(|e| e.to_string())?;
        let about = |event: &PublishedEvent| event.regarding.as_ref().and_then(|of| of.uid.as_deref()) == Some(uid);
        let is = |event: &PublishedEvent| about(event) && event.note.as_deref() == Some(note);
        let found: Vec<PublishedEvent> = all.items.into_iter().filter(is).collect();
        let counts: Vec<i32> = found.iter().map(|one| one.series.as_ref().map_or(1, |series| series.count)).collect();
        if counts == wanted { Ok(found) } else { Err(format!("{counts:?}")) }
    })
    .await
}

pub(crate) async fn repeated_events_increase_the_count_of_one_event(world: &World) {
    world.define().await;
    let client = world.master().await;
    // Events on a pod.
    let launcher = world.launcher_with(client.clone(), "a", &pool(""), |options| options.pod = Some("gm-0".into()));
    lead(&launcher, 1).await;
    launcher.make(&seat(&launcher, 0), 1).await.expect("the pod is created");
    let pod = seen(&launcher, "the pod", WITHIN, |pods| pods.len() == 1).await.remove(0);
    let event = |text: &str| Event {
        pod: Some((pod.name.clone(), pod.uid.clone())),
        reason: "OOMKilled".into(),
        text: text.into(),
        warning: true,
    };
    let round = publish_in_time(async |round| launcher.publish_event(&event(&format!("one {round}"))).await).await;
    let [first] = &counts(world, &pod.uid, &format!("one {round}"), &[1]).await[..] else {
        panic!("expected one event")
    };
    assert_eq!((first.type_.as_deref(), first.reason.as_deref()), (Some("Warning"), Some("OOMKilled")));
    let regarding = first.regarding.clone().unwrap_or_default();
    assert_eq!((regarding.kind.as_deref(), regarding.name.as_ref()), (Some("Pod"), Some(&pod.name)));
    assert_eq!(
        (first.reporting_controller.as_deref(), first.reporting_instance.as_deref()),
        (Some(CONTROLLER), Some("gm-0"))
    );
    let round = publish_in_time(async |round| {
        for text in ["again", "again", "two", "again"] {
            launcher.publish_event(&event(&format!("{text} {round}"))).await;
        }
    })
    .await;
    // Repetitions of a note increase the count of one event, even if an event with another note comes in between.
    counts(world, &pod.uid, &format!("again {round}"), &[3]).await;
    counts(world, &pod.uid, &format!("two {round}"), &[1]).await;

    // Events on a MapReduceJob.
    let spec = json!({"app": {"name": "grep"}, "inputs": ["in/"], "output": "out"});
    let job = world
        .api()
        .create(&PostParams::default(), &MapReduceJob::new("words", object(spec)))
        .await
        .expect("the object is valid");
    let reference = ObjectReference { resource_version: None, ..job.object_ref(&()) };
    let publisher = EventPublisher::new(client, Some("gm-0"));
    let uid = job.metadata.uid.expect("the object has a UID");
    let round = publish_in_time(async |round| {
        let (runs, long) = (format!("it runs {round}"), format!("{round:02}{}", "ä".repeat(2_000)));
        for text in [&runs, &runs, &long] {
            publisher.publish(async { Some(reference.clone()) }, "Started", text, false).await;
        }
    })
    .await;
    let events = counts(world, &uid, &format!("it runs {round}"), &[2]).await;
    let regarding = events[0].regarding.clone().unwrap_or_default();
    assert_eq!((regarding.kind.as_deref(), regarding.name.as_deref()), (Some("MapReduceJob"), Some("words")));
    assert_eq!((events[0].type_.as_deref(), events[0].reason.as_deref()), (Some("Normal"), Some("Started")));
    // A text that is too long for a note is cut instead of rejected.
    counts(world, &uid, &format!("{round:02}{}", "ä".repeat(511)), &[1]).await;
}
