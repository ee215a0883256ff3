//! An installation of the chart, and a client of its Service. Tests control the speed of its jobs with `pass`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Deref;
use std::process::Command;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::namespace::{IMAGE, Namespace, name, relay, until};
use crate::cluster::nodes::{Client, first_login};
use crate::program::{Ended, PATIENCE, ended};

pub(super) const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/k8s/deploy/chart");
pub(super) const SMALL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/kubernetes/small.yaml");
/// Argument of [`Installation::pass`] that releases all input files.
pub(super) const ALL: usize = 1_000;

/// Copies its input like `cat`, but blocks on input file N until [`Installation::pass`] has released more than N files, so
/// that a test can look at a running job. Each input line ends with the number of its file.
const MAPPER: &str = r#"#!/bin/sh
while read -r line; do
  until [ -e /srv/gristmill/admin/pace ] && [ "${line##* }" -lt "$(stat -c %s /srv/gristmill/admin/pace)" ]; do sleep 0.3; done
  echo "$line"
done
"#;

/// One master, and up to three workers for scripts and Python, which end when they are idle.
fn values() -> Value {
    json!({
        "image": {"repository": IMAGE},
        "service": {"type": "NodePort"},
        "networkPolicy": {"enabled": false},
        "masters": {
            "replicas": 1,
            "extraArgs": ["--password-cost=8KiB,1"],
            "env": [{"name": "GRISTMILL_TIMES", "value": "pause=1000"}],
        },
        "poolDefaults": {
            "min": 0, "max": 3, "idle": "2s", "capabilities": ["scripts", "python"], "processes": "isolated",
            "image": {"repository": format!("{IMAGE}-python")},
        },
    })
}

/// The release `mill`.
pub(super) struct Installation {
    client: Client,
    /// The local address of a relay to the Service. The relay is needed because the certificates name `localhost`.
    at: String,
    pub(super) token: String,
    namespace: Namespace,
}

impl Deref for Installation {
    type Target = Namespace;

    fn deref(&self) -> &Namespace {
        &self.namespace
    }
}

impl Installation {
    /// Installs with [`values`] and these flags of Helm, and logs in as the first user.
    pub(super) fn of(flags: &str) -> Self {
        let namespace = Namespace::new();
        namespace.done("helm", &format!("install mill {CHART} -f {SMALL} -f - {flags}"), &values().to_string());
        namespace.kubectl("rollout status statefulset/mill --timeout 3m");
        let secret = |name: &str, key: &str| {
            let secret = namespace.get(&format!("secret/{name}"));
            String::from_utf8(STANDARD.decode(secret["data"][key].as_str().unwrap()).unwrap()).unwrap()
        };
        namespace.folder.file("ca.pem", secret("mill-master-tls", "ca.crt"));
        let port = namespace.get("service/mill")["spec"]["ports"][0]["nodePort"].as_u64().unwrap();
        let at = format!("localhost:{}", relay(SocketAddr::new(namespace.node(), port as u16), |_| ()).port());
        let token = first_login(
            &namespace.folder,
            &format!("--at {at} --tls-ca ca.pem"),
            secret("mill-admin", "password").trim(),
        );
        let mut client = Client::of(&namespace.folder, vec![at.clone()], " --tls-ca ca.pem");
        client.bears(&token);
        Self { client, at, token, namespace }
    }

    /// Changes values with these flags of Helm, and waits until all masters have them.
    pub(super) fn upgrade(&self, flags: &str) {
        self.namespace.done("helm", &format!("upgrade mill {CHART} --reset-then-reuse-values {flags}"), "");
        self.rolled_out();
    }

    pub(super) fn rolled_out(&self) {
        self.kubectl("rollout status statefulset/mill --timeout 5m");
    }

    /// A command that uses the default timeouts and is not retried. `AT` in `arguments` expands to the address flags.
    pub(super) fn command(&self, arguments: &str) -> Command {
        let mut command = self.folder.gristmill(&arguments.replace("AT", &format!("--at {} --tls-ca ca.pem", self.at)));
        command.env("GRISTMILL_TOKEN", &self.token).env_remove("GRISTMILL_WAIT").env_remove("GRISTMILL_TIMES");
        command
    }

    /// The pod of the master that leads.
    pub(super) fn leader(&mut self) -> String {
        let mut found = None;
        until("a leader", || {
            let status = self.json("cluster status");
            let leader = status["masters"].as_array().unwrap().iter().find(|master| master["role"] == "leader");
            found = leader.and_then(|leader| leader["address"].as_str()?.split('.').next().map(String::from));
            found.is_some()
        });
        found.unwrap()
    }

    /// Releases the first `texts` input files of [`Installation::slow`]. The map tasks of later files stay blocked.
    pub(super) fn pass(&mut self, texts: usize) {
        // The sandbox lets a program see the size of a file in the store, but not its content.
        self.folder.file("pace", "x".repeat(texts));
        self.done("data put --overwrite pace admin/pace");
    }

    /// Prepares the cluster for MapReduceJobs, and creates one of this name with the mapper of [`Installation::slow`].
    pub(super) fn operate(&mut self, name: &str) {
        self.done("role put objects jobs.submit jobs.read jobs.cancel data.read data.write apps.read apps.read.any");
        self.done("user add kubernetes --role objects");
        self.done("data put books kubernetes/books");
        let pushed =
            ended(self.command("app push slow slow.sh AT -- streaming -mapper slow.sh -reducer cat").output().unwrap());
        assert_eq!(pushed.code, Some(0), "{pushed:?}");
        self.create(name, "");
    }

    /// Creates another MapReduceJob like that of [`Installation::operate`], with one more field.
    pub(super) fn create(&self, name: &str, more: &str) {
        self.apply(&format!(
            "apiVersion: gristmill.dev/v1alpha1\nkind: MapReduceJob\nmetadata:\n  name: {name}\nspec:\n  \
             app: {{pushed: slow}}\n  inputs: [kubernetes/books/]\n  output: kubernetes/{name}\n  requires: [scripts]\n  {more}\n"
        ));
    }

    /// Waits until a MapReduceJob has this phase, and returns its status.
    pub(super) fn reaches(&self, name: &str, phase: &str) -> Value {
        let mut status = Value::Null;
        until(&format!("{name} to be {phase}"), || {
            status = self.get(&format!("mrj/{name}"))["status"].take();
            status["phase"] == phase
        });
        status
    }

    /// Waits until this many workers are left, and each has its pod.
    pub(super) fn settles(&mut self, workers: usize) {
        until(&format!("only {workers} workers"), || {
            let mut pods: Vec<String> = self.pods("worker").iter().map(|pod| name(pod).to_string()).collect();
            let mut registered = self.registered();
            pods.sort();
            registered.sort();
            pods.len() == workers && pods == registered
        });
    }

    /// Waits until a job shows this text among its notices.
    pub(super) fn shows(&mut self, job: &str, text: &str) {
        until(&format!("{text} on the job"), || self.job(job)["notices"].to_string().contains(text));
    }

    /// The names of pods whose workers are ready.
    pub(super) fn registered(&mut self) -> Vec<String> {
        let all = self.json("workers");
        let ready = all.as_array().unwrap().iter().filter(|worker| worker["state"] == "ready");
        ready.map(|worker| worker["name"].as_str().unwrap().to_string()).collect()
    }

    /// Waits until this many workers are ready, and returns their names.
    pub(super) fn registers(&mut self, number: usize) -> Vec<String> {
        let mut names = Vec::new();
        until(&format!("{number} workers"), || {
            names = self.registered();
            names.len() >= number
        });
        names
    }

    /// Waits for a worker that runs a task, and returns its name.
    pub(super) fn busy(&mut self) -> String {
        let mut busy = None;
        until("a worker that runs a task", || {
            let all = self.json("workers");
            let runs = |worker: &&Value| worker["state"] == "ready" && worker["busy_slots"].as_u64() > Some(0);
            busy = all.as_array().unwrap().iter().find(runs).map(|worker| worker["name"].as_str().unwrap().to_string());
            busy.is_some()
        });
        busy.unwrap()
    }

    /// Runs a command, which must succeed, against a master that answers.
    pub(super) fn done(&mut self, arguments: &str) -> String {
        let ended = self.ask(arguments);
        assert_eq!(ended.code, Some(0), "{arguments}: {ended:?}");
        ended.out
    }

    pub(super) fn ask(&mut self, arguments: &str) -> Ended {
        self.client.ask(arguments, Duration::from_secs(20), PATIENCE)
    }

    pub(super) fn json(&mut self, arguments: &str) -> Value {
        let out = self.done(&format!("{arguments} -o json"));
        serde_json::from_str(&out).unwrap_or_else(|e| panic!("{arguments}: {e}: {out}"))
    }

    /// Uploads numbered input files, none of them released yet, and writes [`MAPPER`].
    pub(super) fn texts(&mut self, files: usize, lines: usize) {
        for n in 0..files {
            let text: String = (0..lines).map(|line| format!("{} of {n}\n", (n * 31 + line * 7) % 13)).collect();
            self.folder.file(&format!("books/{n:02}.txt"), text);
        }
        self.folder.file("slow.sh", MAPPER);
        self.pass(0);
        self.done("data put --overwrite books admin/books");
    }

    /// Submits a job with a map task for each text. The tasks wait until [`Installation::pass`] releases them. Returns
    /// the job's id.
    pub(super) fn slow(&mut self, output: &str) -> String {
        self.pass(0);
        self.submit(&format!(
            "streaming -input admin/books -mapper slow.sh -file slow.sh -reducer cat -numReduceTasks 2 \
             --require scripts -output admin/{output}"
        ))
    }

    pub(super) fn submit(&mut self, arguments: &str) -> String {
        self.client.submit(arguments, PATIENCE)
    }

    /// Releases all input files, and waits until a job has completed.
    pub(super) fn ends(&mut self, job: &str) {
        self.pass(ALL);
        self.client.complete(job, PATIENCE);
    }

    /// Like [`Installation::ends`], for a job of [`Installation::slow`]. Also compares its output with that of a local
    /// run.
    pub(super) fn complete(&mut self, job: &str, output: &str) {
        self.ends(job);
        self.done(&format!("data get admin/{output}/ got/{output}"));
        if !self.folder.path().join("expected").exists() {
            // Apart from blocking, the mapper is `cat`.
            self.folder
                .out("run streaming -input books -mapper cat -reducer cat -numReduceTasks 2 -output expected -q");
        }
        let of = |at: &str| -> BTreeMap<String, String> {
            let names = self.folder.names(at).into_iter().filter(|name| name.starts_with("part-"));
            names.map(|name| (name.clone(), self.folder.read(&format!("{at}/{name}")))).collect()
        };
        assert_eq!(of(&format!("got/{output}")), of("expected"), "the output of job {job} differs from a local run");
    }

    pub(super) fn job(&mut self, job: &str) -> Value {
        self.json(&format!("job show {job}"))
    }

    pub(super) fn goes_on(&mut self, job: &str) -> bool {
        self.job(job)["ended_ms"] == 0
    }

    /// The events of a job that have this kind.
    pub(super) fn events(&mut self, job: &str, kind: &str) -> Vec<Value> {
        let all = self.json(&format!("job events {job}"));
        all.as_array().unwrap().iter().filter(|event| event["kind"] == kind).cloned().collect()
    }

    /// Waits until a job has completed this many maps.
    pub(super) fn mapped(&mut self, job: &str, maps: u64) {
        until(&format!("{maps} maps"), || self.job(job)["maps"]["done"].as_u64() >= Some(maps));
    }
}
