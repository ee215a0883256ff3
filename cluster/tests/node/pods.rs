//! Information about pods in a job's status and logs: errors of pools, and the last output of a crashed pod.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use gristmill_cluster::node::pods::{Event, Phase, Pod, Pods, Pool, Reason, Refusal, Seat};
use gristmill_raft::runtime::AsyncRuntime as _;

use super::gated::GATES;
use super::world::{Cluster, Rt, Setup, ann, run, until};

/// The name of the only worker, and the name and UID of its pod.
const WORKER: &str = "w";

/// A fake `Pods` with one pod, in a pool whose file has become invalid. When it crashes, two pods without a worker
/// crash too: one of this leader, and one of an earlier leader.
#[derive(Default)]
struct OnePod {
    has_crashed: AtomicBool,
    /// The leader's term.
    term: AtomicU64,
    /// The text of the event about each pod, by the pod's name.
    events: Mutex<BTreeMap<String, String>>,
}

fn reason(word: &str, text: &str) -> Reason {
    Reason { word: word.into(), text: text.into() }
}

impl Pods for OnePod {
    fn pools(&self) -> Result<Vec<Pool>, Reason> {
        let hour = Duration::from_secs(3600);
        Ok(vec![Pool {
            name: "pool".into(),
            min: 1,
            max: 1,
            idle: hour,
            pending: 1,
            start_within: hour,
            slots: 1,
            capabilities: Vec::new(),
            generation: 1,
            priority: 0,
            runs_programs: false,
        }])
    }

    fn trouble(&self) -> Option<Reason> {
        Some(reason("InvalidPool", "max is missing"))
    }

    fn pods(&self) -> Result<Vec<Pod>, Reason> {
        let reason = self.has_crashed.load(SeqCst).then(|| reason("OOMKilled", "exit code 137"));
        let phase = if reason.is_some() { Phase::Ended } else { Phase::Running };
        let seat = Some(Seat { pool: "pool".into(), generation: 1, index: 0 });
        let term = self.term.load(SeqCst);
        let pod = |name: &str, seat: Option<Seat>, term: u64| Pod {
            name: name.into(),
            uid: name.into(),
            seat,
            term,
            created_ms: 0,
            phase,
            leaving: false,
            reason: reason.clone(),
        };

        let mut pods = vec![pod(WORKER, seat, term)];
        if phase == Phase::Ended {
            pods.push(pod("unused", None, term));
            pods.push(pod("inherited", None, term - 1));
        }
        Ok(pods)
    }

    fn changed(&self) -> BoxFuture<'_, ()> {
        Rt::sleep(Duration::from_millis(20)).boxed()
    }

    fn lead(&self, _: u64, term: Option<u64>) {
        if let Some(term) = term {
            self.term.store(term, SeqCst);
        }
    }

    fn make<'s>(&'s self, _: &'s Seat, _: u64) -> BoxFuture<'s, Result<(), Refusal>> {
        async { Ok(()) }.boxed()
    }

    fn delete<'s>(&'s self, _: &'s str, _: &'s str) -> BoxFuture<'s, Result<(), Refusal>> {
        async { Ok(()) }.boxed()
    }

    fn last_output<'s>(&'s self, _: &'s str, _: &'s str, _: u32) -> BoxFuture<'s, String> {
        async { "loading the model\n".into() }.boxed()
    }

    fn publish_event<'s>(&'s self, event: &'s Event) -> BoxFuture<'s, ()> {
        if let Some((name, _)) = &event.pod {
            self.events.lock().unwrap().insert(name.clone(), event.text.clone());
        }
        async {}.boxed()
    }
}

#[test]
fn a_job_shows_the_error_of_its_pool_and_logs_the_last_output_of_its_pod() {
    run(async {
        let (pods, gate) = (Arc::new(OnePod::default()), &GATES[6]);
        let setup = Setup { pods: Some(pods.clone()), election: Duration::from_secs(100), ..Setup::default() };
        let cluster = Cluster::with(1, setup).await;
        // The second map waits for the only slot.
        for name in ["in/a", "in/b"] {
            cluster.put(name, "a word\n".repeat(150_000)).await;
        }
        gate.holds_maps.store(true, SeqCst);
        let _worker = cluster.work(WORKER, 1);
        let job = cluster.submit("gated", &["--gate", "6"], "out").await;
        until(async || gate.has_held_a_map.load(SeqCst)).await;
        until(async || cluster.job(&job).await.notices == ["pools: InvalidPool: max is missing"]).await;

        pods.has_crashed.store(true, SeqCst);
        let status = cluster.job(&job).await;
        let log = async || cluster.masters[0].logs(&ann(), &status, "").unwrap().next().await.unwrap();
        until(async || !log().await.is_empty()).await;
        let lines = log().await;
        gate.holds_maps.store(false, SeqCst);
        assert!(lines.iter().all(|line| line.task == "pod w" && line.time_ms >= status.submitted_ms), "{lines:?}");
        assert!(lines[0].line.contains("OOMKilled") && lines[1].line == "loading the model", "{lines:?}");

        // An event quotes the output only if no job can have printed it.
        until(async || pods.events.lock().unwrap().len() == 3).await;
        let events = pods.events.lock().unwrap().clone();
        assert_eq!(events["unused"], "OOMKilled: exit code 137; its last log line: loading the model");
        assert_eq!(events["inherited"], "OOMKilled: exit code 137");
        assert_eq!(events[WORKER], "OOMKilled: exit code 137");
    });
}
