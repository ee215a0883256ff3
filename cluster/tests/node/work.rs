//! Workers: draining, apps that panic, inputs that change, requests for segments, and the events of reducers in the
//! history.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use gristmill_cluster::store::{self, Name, Store as _};
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::{JobEvent, JobState, ListJobsRequest, job_error::Reason, job_event::Kind};
use gristmill_raft::runtime::AsyncRuntime as _;

use super::gated::GATES;
use super::world::{Cluster, Rt, ann, run, until};

/// Lines of each input file, long enough that each file becomes a map task of its own.
const LINES: usize = 20;

async fn files(cluster: &Cluster, files: usize) {
    let text: String = (0..LINES).map(|line| format!("word{line} {}\n", "x".repeat(60_000))).collect();
    for file in 0..files {
        let text = text.clone();
        cluster.put(&format!("in/{file:03}"), text).await;
    }
}

#[test]
fn maps_of_a_drained_worker_do_not_run_again() {
    run(async {
        let (cluster, gate) = (Cluster::of(1).await, &GATES[0]);
        files(&cluster, 12).await;
        gate.holds_reducers.store(true, SeqCst);
        let one = cluster.work("w1", 1);
        let job = cluster.submit("gated", &["--gate", "0"], "out").await;
        until(async || gate.reducers.load(SeqCst) > 0).await;
        one.drain();
        gate.holds_reducers.store(false, SeqCst);
        until(async || cluster.masters[0].workers().await.unwrap().workers.is_empty()).await;
        let before = gate.reducers.load(SeqCst);
        gate.holds_reducers.store(true, SeqCst);
        let _two = cluster.work("w2", 1);
        until(async || gate.reducers.load(SeqCst) > before).await;
        // The worker has read the indexes for its first reducer, and must not read them again.
        let stored = store::list_all(&cluster.store, "").await.unwrap();
        let indexes = Vec::from_iter(stored.iter().filter(|(name, _)| name.as_str().ends_with(".index")));
        assert!(indexes.len() >= 12, "each map has an index");
        for (name, _) in indexes {
            cluster.store.delete(name, None).await.unwrap();
        }
        gate.holds_reducers.store(false, SeqCst);
        let ended = cluster.ended(&job).await;
        assert_eq!(ended.state(), JobState::Completed, "{:?}", ended.error);
        assert_eq!(cluster.output("out").await.len(), LINES);
        assert_eq!(gate.records.load(SeqCst), 12 * LINES as u64, "each map ran once");
    });
}

#[test]
fn app_that_panics_on_its_flags_harms_neither_worker_nor_master() {
    run(async {
        let (cluster, gate) = (Cluster::of(1).await, &GATES[1]);
        files(&cluster, 2).await;
        // This worker offers the app but does not poll, so it gets no tasks.
        let apps = vec![wire::AppOffer { name: "gated".into(), build: "b1".into() }];
        let idle = wire::Register { name: "idle".into(), address: "idle".into(), slots: 1, apps, ..Default::default() };
        cluster.masters[0].register(idle).await.unwrap();
        let job = cluster.submit("gated", &["--gate", "1"], "bad").await;
        until(async || cluster.job(&job).await.maps.is_some_and(|maps| maps.total > 0)).await;
        gate.hopeless.store(true, SeqCst);
        let refused = cluster.try_submit("gated", &["--gate", "1"], "refused").await;
        assert!(refused.unwrap_err().to_string().contains("panicked while it read its flags"));
        let _worker = cluster.work("w", 1);
        let ended = cluster.ended(&job).await;
        assert_eq!(ended.error.as_ref().map(|e| e.reason()), Some(Reason::TaskFailed), "{ended:?}");
        gate.hopeless.store(false, SeqCst);
        let job = cluster.submit("gated", &["--gate", "1"], "good").await;
        assert_eq!(cluster.ended(&job).await.state(), JobState::Completed);
    });
}

#[test]
fn job_fails_if_an_input_changes_while_it_is_mapped() {
    run(async {
        let (cluster, gate) = (Cluster::of(1).await, &GATES[2]);
        // The only map task has already opened the input when the input changes.
        cluster.put("in/000", "word\n").await;
        gate.holds_maps.store(true, SeqCst);
        let _worker = cluster.work("w", 1);
        let job = cluster.submit("gated", &["--gate", "2"], "out").await;
        until(async || gate.maps.load(SeqCst) > 0).await;
        let name = Name::new("in/000").unwrap();
        let version = cluster.store.head(&name).await.unwrap().version;
        cluster.store.replace(&name, &version, Arc::new(b"other\n".to_vec())).await.unwrap();
        gate.holds_maps.store(false, SeqCst);
        let error = cluster.ended(&job).await.error.unwrap_or_default();
        assert_eq!(error.reason(), Reason::Input);
        assert!(error.message.contains("in/000 has changed since the job was planned"), "{error:?}");
    });
}

#[test]
fn a_reducer_asks_another_worker_once_and_keeps_small_segments_in_memory() {
    run(async {
        let cluster = Cluster::of(1).await;
        files(&cluster, 20).await;
        // With so few slots, no reducer starts before all maps are done.
        let (_one, _two) = (cluster.work("w1", 1), cluster.work("w2", 1));
        let job = cluster.submit("gated", &["--gate", "3"], "out").await;
        assert_eq!(cluster.ended(&job).await.state(), JobState::Completed);
        let output = cluster.output("out").await;
        assert!(output.len() == LINES && output.iter().all(|line| line.ends_with("\t20")), "{output:?}");
        let events = cluster.masters[0].events(&ann(), &job, 0).await.unwrap();
        let reducers = events.iter().filter(|event| event.task.starts_with("reduce") && event.kind() == Kind::Given);
        assert!(cluster.fetches().len() <= reducers.count(), "{:?}", cluster.fetches());
        let created = cluster.created.lock().unwrap_or_else(PoisonError::into_inner);
        assert!(!created.iter().any(|name| name.contains("fetched-")), "{created:?}");
    });
}

/// Some maps are done and the other maps are blocked, so the reducers that start early have to wait.
#[test]
fn history_shows_what_reducers_read_and_how_long_they_waited() {
    run(async {
        let (cluster, gate) = (Cluster::of(1).await, &GATES[5]);
        files(&cluster, 12).await;
        gate.mapped_before.store(3 * LINES as u64, SeqCst);
        gate.holds_maps.store(true, SeqCst);
        let _one = cluster.work("w1", 1);
        let job = cluster.submit("gated", &["--gate", "5"], "out").await;
        // The slot of w1 stays taken, so both reducers run on w2 and must fetch.
        until(async || gate.has_held_a_map.load(SeqCst)).await;
        let _two = cluster.work("w2", 30);
        let events = async |from_ms| cluster.masters[0].events(&ann(), &job, from_ms).await.unwrap();
        let of_reduces = |events: Vec<JobEvent>, kind| {
            let wanted = |event: &JobEvent| event.task.starts_with("reduce") && event.kind() == kind;
            events.into_iter().filter(wanted).collect::<Vec<_>>()
        };
        until(async || of_reduces(events(0).await, Kind::Given).len() == 2).await;
        let assigned = of_reduces(events(0).await, Kind::Given);
        assert_eq!(
            of_reduces(events(assigned[1].time_ms).await, Kind::Given).last(),
            assigned.last(),
            "the history must include running attempts"
        );
        assert_eq!(of_reduces(events(assigned[1].time_ms + 1).await, Kind::Given), []);
        // Both reducers have started once each has asked for the finished maps.
        until(async || BTreeSet::from_iter(cluster.fetches().iter().map(|request| request.part)).len() >= 2).await;
        Rt::sleep(Duration::from_millis(300)).await;
        gate.holds_maps.store(false, SeqCst);
        let ended = cluster.ended(&job).await;
        assert_eq!(ended.state(), JobState::Completed);
        let done = of_reduces(events(0).await, Kind::Done);
        let waited = |event: &JobEvent| (300..event.time_ms - event.given_ms + 100).contains(&event.fetched_after_ms);
        assert!(done.len() == 2 && done.iter().all(|event| waited(event) && event.input_bytes > 0), "{done:?}");
        // Each map emits one value for each key.
        let heaviest = ended.heaviest;
        assert!(heaviest.len() == 6 && heaviest.iter().all(|heavy| heavy.values == 12), "{heaviest:?}");
        // The events must stay the same when they are read from the store, after the job was archived.
        let last = events(0).await.last().unwrap().time_ms;
        let listed = async || cluster.masters[0].jobs(&ann(), &ListJobsRequest::default()).await.unwrap().jobs;
        until(async || listed().await[0].spec.as_ref().is_some_and(|spec| spec.output.is_empty())).await;
        let since = events(last).await;
        assert!(!since.is_empty() && since.iter().all(|event| event.time_ms >= last), "{since:?}");
    });
}
