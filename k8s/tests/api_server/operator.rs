//! The operator with the rights of a master: it submits, follows and cancels jobs through injected faults. The cluster behind it
//! is a table of jobs that the tests change by hand.

use std::sync::Arc;
use std::time::Duration;

use gristmill_k8s::crd::{MapReduceJob, MapReduceJobStatus, Phase};
use gristmill_k8s::operator::{self, FINALIZER, Refused, Settings};
use gristmill_proto::v1::{JobSpec, JobState, TaskCounts};
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use kube::{Api, Client, ResourceExt as _};
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::faults::{Fault, Faults};
use crate::world::{WITHIN, World, until};

/// A namespace for MapReduceJobs, an administrator's view of it, and the cluster behind its operators.
struct Objects<'w> {
    world: &'w World,
    /// The operators' client, and its faults.
    master: Client,
    faults: Faults,
    api: Api<MapReduceJob>,
    cluster: Arc<Cluster>,
}

/// A running operator. Dropping this does not stop it; it runs until the test ends.
struct Operator(oneshot::Sender<()>, tokio::task::JoinHandle<()>);

impl Operator {
    async fn stop(self) {
        let _ = self.0.send(());
        self.1.await.unwrap();
    }
}

impl<'w> Objects<'w> {
    async fn new(world: &'w World) -> Self {
        world.define().await;
        let faults = Faults::default();
        Self { world, master: faults.client(world.master().await), faults, api: world.api(), cluster: Arc::default() }
    }

    async fn operator(&self, term: u64) -> Operator {
        self.operator_of(term, self.cluster.clone(), Duration::from_millis(100)).await
    }

    async fn operator_of(&self, term: u64, cluster: Arc<Cluster>, running: Duration) -> Operator {
        let (client, namespace) = (self.master.clone(), self.world.namespace.clone());
        let settings = Settings {
            running,
            otherwise: Duration::from_secs(1),
            instance: Some("master-0".into()),
            cluster: "00000000000000c1".into(),
        };
        let (stop, stopped) = oneshot::channel::<()>();
        let stopped = async {
            if stopped.await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        let task =
            tokio::spawn(async move { operator::run(client, &namespace, cluster, term, settings, stopped).await });
        Operator(stop, task)
    }

    async fn create(&self, name: &str, changes: Value) -> MapReduceJob {
        self.try_create(name, changes).await.unwrap()
    }

    async fn try_create(&self, name: &str, changes: Value) -> Result<MapReduceJob, kube::Error> {
        let mut spec = json!({"app": {"name": "wordcount"}, "inputs": ["in/"], "output": format!("out/{name}")});
        for (field, value) in changes.as_object().unwrap() {
            spec[field] = value.clone();
        }
        let object = MapReduceJob::new(name, serde_json::from_value(spec).unwrap());
        self.api.create(&PostParams::default(), &object).await
    }

    async fn patch(&self, name: &str, spec: Value) -> Result<MapReduceJob, kube::Error> {
        self.api.patch(name, &PatchParams::default(), &Patch::Merge(json!({"spec": spec}))).await
    }

    /// Waits until the status fulfils a condition.
    async fn wait(&self, name: &str, what: &str, is: impl Fn(&MapReduceJobStatus) -> bool) -> MapReduceJobStatus {
        let end = Instant::now() + WITHIN;
        let mut last = None;
        while Instant::now() < end {
            if let Ok(Some(object)) = self.api.get_opt(name).await {
                let status = object.status.unwrap_or_default();
                if is(&status) {
                    return status;
                }
                last = Some(status);
            }
            sleep(Duration::from_millis(30)).await;
        }
        panic!("{name} did not become {what}: {last:?}; log: {:?}", self.cluster.state(|state| state.noted.clone()));
    }

    async fn wait_for(&self, name: &str, phase: Phase) -> MapReduceJobStatus {
        self.wait(name, &format!("{phase:?}"), |status| status.phase == Some(phase)).await
    }

    async fn wait_submitted(&self, name: &str) -> String {
        self.wait(name, "submitted", |status| status.job_id.is_some()).await.job_id.unwrap()
    }

    async fn wait_gone(&self, name: &str) {
        let end = Instant::now() + WITHIN;
        while self.api.get_opt(name).await.unwrap().is_some() {
            assert!(
                Instant::now() < end,
                "{name} was not deleted; log: {:?}",
                self.cluster.state(|state| state.noted.clone())
            );
            sleep(Duration::from_millis(30)).await;
        }
    }

    /// The reasons of all events on an object, once the event `last` exists.
    async fn events(&self, name: &str, last: &str) -> Vec<String> {
        let end = Instant::now() + WITHIN;
        loop {
            let mut all = self.world.events().await;
            let about = |event: &Value| event["involvedObject"]["name"] == name;
            all.retain(about);
            all.sort_by_key(|event| event["metadata"]["name"].as_str().unwrap_or_default().to_string());
            let reasons: Vec<String> = all.iter().map(|event| event["reason"].as_str().unwrap().to_string()).collect();
            if reasons.iter().any(|reason| reason == last) {
                return reasons;
            }
            assert!(Instant::now() < end, "no event {last} among {reasons:?}");
            sleep(Duration::from_millis(30)).await;
        }
    }

    fn status_writes(&self) -> usize {
        self.faults.calls("patch", "/status")
    }
}

fn condition(status: &MapReduceJobStatus, kind: &str) -> (String, String) {
    let found = status.conditions.iter().find(|one| one.type_ == kind);
    found.map(|one| (one.status.clone(), one.reason.clone())).unwrap_or_default()
}

fn is(status: &str, reason: &str) -> (String, String) {
    (status.into(), reason.into())
}

pub(crate) async fn the_status_of_a_completed_job_is_not_written_again(world: &World) {
    let world = Objects::new(world).await;
    let operator = world.operator(1).await;
    let object = world.create("words", json!({"reducers": 7, "app": {"pushed": "mine@2"}})).await;
    let id = world.wait_submitted("words").await;
    assert_eq!(world.cluster.keys(), [format!("mrj/{}", object.uid().unwrap())]);
    let spec = world.cluster.job(&id).spec.unwrap();
    assert_eq!((spec.reducers, spec.app.unwrap().pushed.as_str()), (7, "mine@2"));
    let status = world.wait_for("words", Phase::Pending).await;
    assert_eq!(condition(&status, "Accepted"), is("True", "Submitted"));
    assert!(status.start_time.is_some());
    world.cluster.turn(&id, |job| job.notices = vec!["quota exceeded".into()]);
    world.wait("words", "noticed", |status| status.message.as_deref() == Some("quota exceeded")).await;
    // Set the job's state before its progress, so that the status that shows the progress also shows the state.
    world.cluster.set(&id, JobState::Mapping);
    world.cluster.turn(&id, |job| {
        job.notices.clear();
        job.maps = Some(TaskCounts { total: 20, done: 9, progress_ppm: 450_000, ..TaskCounts::default() });
    });
    world.wait("words", "half done", |status| status.progress.as_deref() == Some("map 45% reduce 0%")).await;
    world.cluster.set(&id, JobState::Completed);
    let status = world.wait_for("words", Phase::Completed).await;
    assert_eq!(condition(&status, "Complete"), is("True", "Completed"));
    assert_eq!(condition(&status, "Running").0, "False");
    assert_eq!((status.observed_generation, status.term, status.submissions), (Some(1), 1, 1));
    assert!(status.completion_time.is_some());
    assert_eq!(world.events("words", "Completed").await, ["Submitted", "Started", "Completed"]);
    // A completed object has no finalizer, so it can be deleted even where no operator runs.
    let none = |object: Option<MapReduceJob>| object.is_some_and(|object| object.finalizers().is_empty());
    tokio::time::timeout(WITHIN, async {
        while !none(world.api.get_opt("words").await.unwrap()) {
            sleep(Duration::from_millis(20)).await;
        }
    })
    .await
    .expect("the finalizer is removed");
    // No operator writes the status of a completed object again, not even that of a later leader.
    operator.stop().await;
    world.operator(2).await;
    let writes = world.status_writes();
    sleep(Duration::from_millis(1_500)).await;
    assert_eq!(world.status_writes(), writes);
}

pub(crate) async fn events_name_the_job_of_their_submission(world: &World) {
    let world = Objects::new(world).await;
    world.operator(1).await;
    world.create("words", json!({})).await;
    let first = world.wait_submitted("words").await;
    world.patch("words", json!({"suspend": true})).await.unwrap();
    world.wait_for("words", Phase::Suspended).await;
    world.patch("words", json!({"suspend": false})).await.unwrap();
    let second = world.wait_submitted("words").await;
    assert_ne!(first, second);
    until("both events are published", WITHIN, async || {
        let all = world.world.events().await;
        let is_named = |job: &String| all.iter().any(|event| event["message"] == format!("job {job}"));
        (is_named(&first) && is_named(&second)).then_some(()).ok_or(format!("{all:?}"))
    })
    .await;
}

/// A master submitted the job and stopped before it wrote the job's id to the status. The object was deleted before the next
/// master took over.
pub(crate) async fn a_job_missing_from_the_status_is_cancelled_with_its_object(world: &World) {
    let world = Objects::new(world).await;
    let mut object = MapReduceJob::new(
        "lost",
        serde_json::from_value(json!({
            "app": {"name": "grep"}, "inputs": ["in/"], "output": "out",
        }))
        .unwrap(),
    );
    object.metadata.finalizers = Some(vec![FINALIZER.into()]);
    let object = world.api.create(&PostParams::default(), &object).await.unwrap();
    let key = format!("mrj/{}", object.uid().unwrap());
    let id = world.cluster.state(|state| state.insert(&key, JobSpec::default()));
    world.api.delete("lost", &DeleteParams::default()).await.unwrap();
    world.operator(1).await;
    world.wait_gone("lost").await;
    assert_eq!(world.cluster.job(&id).state(), JobState::Cancelled);
    assert_eq!(world.cluster.keys().len(), 1, "a deleted object must not submit a job");
}

pub(crate) async fn a_job_that_publishes_its_output_cannot_be_suspended(world: &World) {
    let world = Objects::new(world).await;
    world.operator(1).await;
    world.create("words", json!({})).await;
    let id = world.wait_submitted("words").await;
    world.cluster.set(&id, JobState::Committing);
    world.wait_for("words", Phase::Running).await;
    world.patch("words", json!({"suspend": true})).await.unwrap();
    sleep(Duration::from_millis(500)).await;
    world.cluster.set(&id, JobState::Completed);
    world.wait_for("words", Phase::Completed).await;
    assert_eq!(world.cluster.keys().len(), 1);
}

pub(crate) async fn rejected_jobs_report_the_reason(world: &World) {
    let world = Objects::new(world).await;
    world.operator(1).await;
    let refuse = |retry, reason: &str, message: &str| {
        world
            .cluster
            .state(|state| state.refuses = Some(Refused { retry, reason: reason.into(), message: message.into() }));
    };
    refuse(false, "OutputTaken", "the name out/never is taken: choose another");
    world.create("never", json!({})).await;
    let status = world.wait_for("never", Phase::Failed).await;
    assert_eq!(status.message.as_deref(), Some("the name out/never is taken: choose another"));
    assert_eq!(condition(&status, "Accepted"), is("False", "OutputTaken"));
    assert_eq!(world.events("never", "Failed").await, ["Refused", "Failed"]);
    refuse(true, "TooManyJobs", "the user has 5000 jobs");
    world.create("later", json!({})).await;
    let status = world.wait("later", "refused", |status| status.message.is_some()).await;
    assert_eq!((status.phase, condition(&status, "Accepted")), (Some(Phase::Pending), is("False", "TooManyJobs")));
    world.cluster.state(|state| state.refuses = None);
    world.wait_submitted("later").await;
    // The API server rejects specs that violate the definition's rules, so they never reach the operator.
    let refused = world.try_create("bad", json!({"output": "in/words"})).await.unwrap_err().to_string();
    assert!(refused.contains("lies in one of the inputs"), "{refused}");
    let refused = world.patch("later", json!({"reducers": 3})).await.unwrap_err().to_string();
    assert!(refused.contains("apply a different job under another name"), "{refused}");
    let refused = world.try_create("bad", json!({"reducers": 10_001})).await.unwrap_err().to_string();
    assert!(refused.contains("10000"), "{refused}");
}

pub(crate) async fn the_operator_survives_an_outage_of_the_api_server(world: &World) {
    let world = Objects::new(world).await;
    world.operator(1).await;
    world.create("words", json!({})).await;
    let id = world.wait_submitted("words").await;
    world.faults.inject(Fault::Outage);
    world.cluster.set(&id, JobState::Mapping);
    sleep(Duration::from_millis(700)).await;
    world.cluster.set(&id, JobState::Completed);
    sleep(Duration::from_millis(300)).await;
    world.faults.inject(Fault::None);
    world.wait_for("words", Phase::Completed).await;
    assert_eq!(world.cluster.keys().len(), 1);
    // The operator also survives broken watches and expired resource versions.
    world.faults.inject(Fault::Expired);
    world.create("more", json!({})).await;
    world.wait_submitted("more").await;
}

/// Objects outlive the uninstallation of a cluster, and the next cluster starts with term 1 again.
pub(crate) async fn the_term_of_an_earlier_cluster_is_ignored(world: &World) {
    let world = Objects::new(world).await;
    let before = world.operator(57).await;
    world.create("words", json!({})).await;
    world.wait_submitted("words").await;
    before.stop().await;
    let status = json!({"status": {"cluster": "0000000000000abc", "jobId": "0000000000000abc-1"}});
    world.api.patch_status("words", &PatchParams::default(), &Patch::Merge(status)).await.unwrap();
    world.operator(1).await;
    let status = world.wait("words", "updated by this leader", |status| status.term == 1).await;
    assert_eq!(
        (status.cluster.as_deref(), status.phase),
        (Some("00000000000000c1"), Some(Phase::Failed)),
        "{status:?}"
    );
    world.api.delete("words", &DeleteParams::default()).await.unwrap();
    world.wait_gone("words").await;
}

pub(crate) async fn a_master_of_an_earlier_term_writes_nothing(world: &World) {
    let world = Objects::new(world).await;
    world.operator(2).await;
    world.create("words", json!({})).await;
    let id = world.wait_submitted("words").await;
    // This operator still believes that it leads. It gets a fake cluster of its own, so that the test would notice its
    // submissions.
    let other: Arc<Cluster> = Arc::default();
    world.operator_of(1, other.clone(), Duration::from_millis(50)).await;
    sleep(Duration::from_millis(500)).await;
    world.cluster.set(&id, JobState::Mapping);
    let status = world.wait_for("words", Phase::Running).await;
    assert_eq!((status.term, status.job_id.as_deref()), (2, Some(id.as_str())));
    sleep(Duration::from_millis(500)).await;
    assert_eq!(world.api.get("words").await.unwrap().status.unwrap().term, 2);
    assert_eq!(other.keys().len(), 0, "the earlier leader submitted a job");
    // This operator must not remove the finalizer of an object whose job it does not know.
    world.api.delete("words", &DeleteParams::default()).await.unwrap();
    world.wait_gone("words").await;
    assert_eq!(world.cluster.job(&id).state(), JobState::Cancelled);
}

pub(crate) async fn a_later_leader_takes_over_and_submits_nothing_twice(world: &World) {
    let world = Objects::new(world).await;
    let first = world.operator(1).await;
    world.create("words", json!({})).await;
    world.wait_submitted("words").await;
    // For a while both operators run.
    world.operator(2).await;
    world.wait("words", "taken over", |status| status.term == 2).await;
    first.stop().await;
    let id = world.wait_submitted("words").await;
    world.cluster.set(&id, JobState::Completed);
    let status = world.wait_for("words", Phase::Completed).await;
    assert_eq!((status.term, status.submissions), (2, 1));
    assert_eq!(world.cluster.keys().len(), 1);
}

pub(crate) async fn progress_is_written_at_most_once_per_interval(world: &World) {
    let world = Objects::new(world).await;
    let running = Duration::from_millis(500);
    world.operator_of(1, world.cluster.clone(), running).await;
    world.create("words", json!({})).await;
    let id = world.wait_submitted("words").await;
    world.cluster.set(&id, JobState::Mapping);
    world.wait_for("words", Phase::Running).await;
    let begun = Instant::now();
    let before = world.status_writes();
    for done in 1..=100 {
        let counts = TaskCounts { total: 100, done, progress_ppm: done * 10_000, ..TaskCounts::default() };
        world.cluster.turn(&id, |job| job.maps = Some(counts));
        sleep(Duration::from_millis(20)).await;
    }
    world.wait("words", "mapped", |status| status.progress.as_deref() == Some("map 100% reduce 0%")).await;
    let writes = world.status_writes() - before;
    let max_writes = begun.elapsed().as_millis() / running.as_millis() + 1;
    assert!(
        (1..=usize::try_from(max_writes).unwrap()).contains(&writes),
        "{writes} status writes instead of 1 to {max_writes}"
    );
}

/// In other systems, submissions slow down as jobs accumulate. Here the number of API requests for a submission does not depend on the
/// number of jobs.
pub(crate) async fn requests_per_submission_do_not_grow_with_the_number_of_jobs(world: &World) {
    let world = Objects::new(world).await;
    let _operator = world.operator(1).await;
    let time_of = async |name: &str| {
        world.faults.forget_calls();
        world.create(name, json!({})).await;
        world.wait_for(name, Phase::Pending).await;
        world.events(name, "Submitted").await;
        world.faults.calls("", "") - world.faults.calls("watch", "")
    };
    let alone = time_of("first").await;
    for n in 0..300 {
        world.create(&format!("job-{n}"), json!({})).await;
    }
    // The event is the operator's last request for a new job.
    until("all jobs are submitted", WITHIN, async || {
        let submitted = world.world.events().await.iter().filter(|event| event["reason"] == "Submitted").count();
        (submitted > 300).then_some(()).ok_or(format!("{submitted} are"))
    })
    .await;
    let among = time_of("last").await;
    assert!(alone > 0 && among <= alone + 1, "{alone} calls for the first job, {among} for the last of 300");
}
