//! A running installation for tests: its fake Kubernetes, its masters, and a client. Tests control the speed of its
//! jobs with `pass`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gristmill_cluster::node::pods::Seat;
use gristmill_k8s::{pod, pool};
use gristmill_k8s_fake::{Jobs, Kubelet, Server, StatefulSets};
use serde_json::{Value, json};

use crate::cluster::api::http;
use crate::cluster::nodes::{Client, first_login};
use crate::program::{Ended, Folder, ended, program, until_every};

pub(super) const NAMESPACE: &str = "mill";
pub(super) const IMAGE: &str = "gristmill:test";
/// A second version, which is the same program.
pub(super) const NEXT_IMAGE: &str = "gristmill:next";
/// Longest wait for any condition.
const PATIENCE: Duration = Duration::from_secs(120);
/// Number of workers whose addresses are in the certificate.
const WORKERS: u32 = 16;

/// The settings of an installation.
#[derive(Clone, Copy)]
pub(super) struct Choice {
    pub(super) masters: u32,
    pub(super) min: u32,
    pub(super) max: u32,
    pub(super) idle: &'static str,
    pub(super) start_within: &'static str,
    pub(super) pending: u32,
    /// Times of nodes, see `server/src/failpoint.rs`.
    pub(super) times: &'static str,
}

impl Choice {
    /// One master, and workers that end when they are idle.
    pub(super) const SMALL: Self = Self {
        masters: 1,
        min: 0,
        max: 3,
        idle: "1s",
        start_within: "1m",
        pending: 10,
        times: "election=300,lease=60000,pause=1000",
    };
    /// Like [`Choice::SMALL`], with a short lease: for workers that are lost without a report to the masters.
    pub(super) const LOSING: Self = Self { times: "election=300,lease=3000,pause=1000", ..Self::SMALL };
}

/// File with the number of texts that may pass the mapper.
const PACE: &str = "pace";
/// More texts than any test has.
pub(super) const ALL: usize = 1_000;

/// A mapper that holds each line until its text may pass, see [`Installation::pass`], so that a job does not end before
/// the test has looked at it. A line ends with the number of its text.
fn mapper(pace: &Path) -> String {
    let pace = pace.display();
    format!(
        "#!/bin/sh\n: <{pace}\nwhile read -r line; do\n  \
         until read -r texts <{pace} && [ \"${{line##* }}\" -lt \"$texts\" ]; do sleep 0.1; done\n  \
         echo \"$line\"\ndone\n"
    )
}

/// An installation. Its fields are dropped in this order.
pub(super) struct Installation {
    client: Client,
    token: String,
    pub(super) kubelet: Kubelet,
    _sets: StatefulSets,
    _jobs: Jobs,
    pub(super) server: Server,
    pub(super) folder: Folder,
    choice: Choice,
}

impl Installation {
    /// Installs, waits until masters are ready, and logs in as the first user.
    pub(super) async fn of(choice: Choice) -> Self {
        let (folder, server) = (Folder::new(), Server::start().await);
        let kubelet = Kubelet::of(&server).image(IMAGE, program()).image(NEXT_IMAGE, program());
        let kubelet = kubelet.env("GRISTMILL_TIMES", choice.times).start();
        let (sets, jobs) = (StatefulSets::start(&server), Jobs::start(&server));
        let masters = choice.masters;
        folder.file(PACE, "0\n");
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}});
        let all = manifests(&folder, choice, IMAGE);
        let next = manifests(&folder, choice, NEXT_IMAGE);
        let secrets = certificates(&folder, &kubelet, &[&all, &next], masters);
        apply(&server, [namespace].into_iter().chain(secrets).chain(all));
        let addresses: Vec<String> =
            (0..masters).map(|n| format!("{}:7070", kubelet.address(NAMESPACE, &format!("gristmill-{n}")))).collect();
        // The name of the Service in front of all masters.
        kubelet.resolve(r"(^|=)gristmill-masters\.mill\.svc:7070", &format!("${{1}}{}", addresses.join(",")));
        let client = Client::of(&folder, addresses, " --tls-ca certs/ca.pem");
        let mut cluster =
            Self { client, token: String::new(), kubelet, _sets: sets, _jobs: jobs, server, folder, choice };
        until("masters that are ready", || cluster.ready_masters() == masters as usize);
        cluster.log_in();
        cluster
    }

    /// Upgrades without Helm: deletes the job of the installation, which cannot be changed, and applies all manifests
    /// with this image, this number of masters, and one more flag for them if given.
    pub(super) fn upgrade(&self, image: &str, masters: u32, flag: Option<&str>) {
        self.delete(&format!("/apis/batch/v1/namespaces/{NAMESPACE}/jobs/gristmill-init"));
        let mut all = manifests(&self.folder, Choice { masters, ..self.choice }, image);
        let set = all.iter_mut().find(|object| object["kind"] == "StatefulSet").unwrap();
        let args = &mut set["spec"]["template"]["spec"]["containers"][0]["args"];
        args.as_array_mut().unwrap().extend(flag.map(Value::from));
        apply(&self.server, all);
    }

    /// Sets how long pods of workers may take to start, in the files of the pools.
    pub(super) fn start_within(&mut self, time: &'static str) {
        self.choice.start_within = time;
        let all = manifests(&self.folder, self.choice, IMAGE).into_iter();
        apply(&self.server, all.filter(|object| object["metadata"]["name"] == "gristmill-pools"));
    }

    /// Like `kubectl scale`.
    pub(super) fn scale(&self, masters: u32) {
        let mut set = self.server.get("statefulsets.apps", NAMESPACE, "gristmill").unwrap();
        set["apiVersion"] = "apps/v1".into();
        set["kind"] = "StatefulSet".into();
        set["spec"]["replicas"] = masters.into();
        apply(&self.server, [set]);
    }

    fn log_in(&mut self) {
        let secret = self.server.get("secrets", NAMESPACE, "gristmill-admin").unwrap();
        let password = STANDARD.decode(secret["data"]["password"].as_str().unwrap()).unwrap();
        let at = format!("--at {} --tls-ca certs/ca.pem", self.client.addresses()[0]);
        self.token = first_login(&self.folder, &at, String::from_utf8(password).unwrap().trim());
        self.client.bears(&self.token);
    }

    pub(super) fn ready_masters(&self) -> usize {
        let masters = self.server.list("pods", Some(NAMESPACE)).into_iter();
        let is = |pod: &Value| pod["metadata"]["labels"]["app.kubernetes.io/component"] == "master" && is_ready(pod);
        masters.filter(is).count()
    }

    /// The pods of workers, including those that have ended.
    pub(super) fn workers(&self) -> Vec<Value> {
        workers(&self.server)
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

    /// The pod of the master that leads.
    pub(super) fn leader(&mut self) -> String {
        let mut found = None;
        until("a leader", || {
            let status = self.json("cluster status");
            let leads = status["masters"].as_array().unwrap().iter().find(|master| master["role"] == "leader").cloned();
            let at = leads.and_then(|leads| leads["address"].as_str().map(String::from));
            let number = self.client.addresses().iter().position(|address| Some(address) == at.as_ref());
            found = number.map(|number| format!("gristmill-{number}"));
            found.is_some()
        });
        found.unwrap()
    }

    /// Waits until a master other than `before` leads. For a moment, the others may still report the old leader.
    pub(super) fn another_leads(&mut self, before: &str) {
        until("another leader", || self.leader() != before);
    }

    /// Runs a command, which must succeed, against a master that answers.
    pub(super) fn done(&mut self, arguments: &str) -> String {
        let ended = self.ask(arguments);
        assert_eq!(ended.code, Some(0), "{arguments}: {ended:?}");
        ended.out
    }

    /// Pauses the pod of a master until [`Kubelet::go_on`].
    pub(super) fn stall(&mut self, master: &str) {
        self.kubelet.stall(NAMESPACE, master);
        self.client.avoid(&format!("{}:7070", self.kubelet.address(NAMESPACE, master)));
    }

    pub(super) fn ask(&mut self, arguments: &str) -> Ended {
        self.client.ask(arguments, Duration::from_secs(20), PATIENCE)
    }

    pub(super) fn json(&mut self, arguments: &str) -> Value {
        let out = self.done(&format!("{arguments} -o json"));
        serde_json::from_str(&out).unwrap_or_else(|e| panic!("{arguments}: {e}: {out}"))
    }

    /// Lets the first `texts` texts pass the mapper of [`Installation::slow`]. Maps of later texts wait.
    pub(super) fn pass(&self, texts: usize) {
        self.folder.file(PACE, format!("{texts}\n"));
    }

    /// Puts small texts into the store, and writes the mapper for them, which lets none pass yet.
    pub(super) fn texts(&mut self, files: usize, lines: usize) {
        for n in 0..files {
            let text: String = (0..lines).map(|line| format!("{} of {n}\n", (n * 31 + line * 7) % 13)).collect();
            self.folder.file(&format!("books/{n:02}.txt"), text);
        }
        self.folder.file("slow.sh", mapper(&self.folder.path().join(PACE)));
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

    /// Lets all texts pass, and waits until a job has completed.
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
            // Once all texts may pass, the mapper does the same as `cat`.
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

    /// Prepares the cluster for MapReduceJobs: adds the user who submits them, and pushes this app, which runs the
    /// mapper of [`Installation::slow`].
    pub(super) fn operates(&mut self, app: &str) {
        self.done("role put objects jobs.submit jobs.read jobs.cancel data.read data.write apps.read apps.read.any");
        self.done("user add kubernetes --role objects");
        let at = format!("--at {} --tls-ca certs/ca.pem", self.client.addresses()[0]);
        let push = format!("app push {app} slow.sh {at} -- streaming -mapper slow.sh -reducer cat");
        until("a leader to accept the app", || {
            let mut push = self.folder.gristmill(&push);
            let pushed = ended(push.env("GRISTMILL_TOKEN", &self.token).output().unwrap());
            // There may be no leader for a moment.
            let again = pushed.code == Some(1) && !pushed.err.contains("refused:");
            assert!(again || pushed.code == Some(0), "{pushed:?}");
            !again
        });
        self.done("data put books kubernetes/books");
    }

    /// A MapReduceJob of this app, as YAML.
    pub(super) fn object(&self, name: &str, app: &str) -> String {
        format!(
            "apiVersion: gristmill.dev/v1alpha1\nkind: MapReduceJob\nmetadata:\n  name: {name}\nspec:\n  \
             app: {{pushed: {app}}}\n  inputs: [kubernetes/books/]\n  output: kubernetes/{name}\n  requires: [scripts]\n"
        )
    }

    /// The phase of a MapReduceJob; empty at first.
    pub(super) fn phase(&self, name: &str) -> String {
        let object = self.server.get("mapreducejobs", NAMESPACE, name).unwrap_or_default();
        object["status"]["phase"].as_str().unwrap_or_default().to_string()
    }

    /// Events about the object of this name.
    pub(super) fn events_of(&self, name: &str) -> Vec<Value> {
        let all = self.server.list("events", Some(NAMESPACE)).into_iter();
        all.filter(|event| event["involvedObject"]["name"] == name || event["regarding"]["name"] == name).collect()
    }

    /// Deletes an object as an administrator.
    pub(super) fn delete(&self, path: &str) {
        let (code, said) = self.call("DELETE", path, "");
        // A pod may have ended meanwhile.
        let is_gone = code == 404 && path.contains("/pods/");
        assert!((200..300).contains(&code) || is_gone, "{code}: {said}");
    }

    /// Calls the API server as an administrator. A body is a merge patch.
    pub(super) fn call(&self, verb: &str, path: &str, body: &str) -> (u16, String) {
        let config = self.server.kubeconfig(NAMESPACE);
        let token = config.lines().find_map(|line| line.trim().strip_prefix("token: ")).unwrap();
        let headers = format!("Authorization: Bearer {token}\r\nContent-Type: application/merge-patch+json\r\n");
        http(self.server.url().trim_start_matches("http://"), verb, path, &headers, body)
    }

    /// Waits until only the minimum of workers is left, and each has its pod.
    pub(super) fn settles(&mut self) {
        let least = self.choice.min as usize;
        until("only the minimum of workers", || {
            let mut pods: Vec<String> = self.workers().iter().map(|pod| name(pod).to_string()).collect();
            let mut workers = self.registered();
            pods.sort();
            workers.sort();
            pods.len() == least && pods == workers
        });
    }
}

impl Drop for Installation {
    /// If the test failed, prints the state of each pod and job, and the pods' last log lines.
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for pod in self.server.list("pods", Some(NAMESPACE)) {
            let container = pod["spec"]["containers"][0]["name"].as_str().unwrap_or_default();
            let said = self.kubelet.logs(NAMESPACE, name(&pod), container);
            let last: Vec<&str> = said.lines().rev().take(15).collect();
            let last: Vec<&str> = last.into_iter().rev().collect();
            let states = &pod["status"]["containerStatuses"][0]["state"];
            eprintln!("--- pod {}: {} {states}\n{}", name(&pod), pod["status"]["phase"], last.join("\n"));
        }
        for object in self.server.list("mapreducejobs", Some(NAMESPACE)) {
            eprintln!("--- job {}: {}", name(&object), object["status"]);
        }
    }
}

pub(super) fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap()
}

pub(super) fn is_ready(pod: &Value) -> bool {
    let conditions = pod["status"]["conditions"].as_array();
    let ready = conditions.into_iter().flatten().find(|condition| condition["type"] == "Ready");
    pod["metadata"]["deletionTimestamp"].is_null() && ready.is_some_and(|ready| ready["status"] == "True")
}

fn workers(server: &Server) -> Vec<Value> {
    let pods = server.list("pods", Some(NAMESPACE)).into_iter();
    pods.filter(|pod| pod["metadata"]["labels"]["gristmill.dev/pool"].is_string()).collect()
}

/// Adapts a manifest to a small machine and a short test, and its pool to scripts, which may read `pace`.
fn fitted(mut object: Value, choice: Choice, pace: &Path) -> Value {
    if object["kind"] == "StatefulSet" {
        let container = &mut object["spec"]["template"]["spec"]["containers"][0];
        container["args"].as_array_mut().unwrap().push("--password-cost=8KiB,1".into());
        for probe in ["startupProbe", "readinessProbe"] {
            container[probe]["periodSeconds"] = json!(1);
        }
        // Keeps the probe's total timeout despite the shorter period, so that a master stays ready while others are
        // paused.
        container["readinessProbe"]["failureThreshold"] = json!(15);
    }
    if object["metadata"]["name"] == "gristmill-pools" {
        let file = &mut object["data"]["default.yaml"];
        let Choice { min, max, idle, start_within, pending, .. } = choice;
        let mut text = file.as_str().unwrap().to_string();
        let flag = text.lines().find(|line| line.contains("- --memory=")).unwrap();
        let indent = " ".repeat(flag.len() - flag.trim_start().len());
        // The second slash keeps the kubelet from replacing /tmp, the mount path of a volume, in this path.
        let pace = format!("/{}", pace.display());
        for (from, to) in [
            ("min: 1\n", format!("min: {min}\n")),
            ("max: 10\n", format!("max: {max}\n")),
            ("idle: 5m\n", format!("idle: {idle}\n")),
            ("pending: 10\n", format!("pending: {pending}\n")),
            ("startWithin: 10m\n", format!("startWithin: {start_within}\n")),
            ("capabilities: []\n", "capabilities: [scripts]\n".into()),
            ("--slots=2", "--slots=1".into()),
            (
                "- --memory=2GiB\n",
                format!("- --memory=64MiB\n{indent}- --processes=isolated\n{indent}- --sandbox-read={pace}\n"),
            ),
        ] {
            assert_eq!(text.matches(from).count(), 1, "{from:?} in {text}");
            text = text.replace(from, &to);
        }
        *file = text.into();
    }
    object
}

/// The manifests that `gristmill k8s manifests` prints, adapted by [`fitted`].
fn manifests(folder: &Folder, choice: Choice, image: &str) -> Vec<Value> {
    let masters = choice.masters;
    let printed = folder.out(&format!("k8s manifests --namespace {NAMESPACE} --image {image} --masters {masters}"));
    let all = serde_saphyr::from_multiple::<Value>(&printed).unwrap();
    let pace = folder.path().join(PACE);
    all.into_iter().map(|object| fitted(object, choice, &pace)).collect()
}

fn apply(server: &Server, objects: impl IntoIterator<Item = Value>) {
    for object in objects {
        server.apply_yaml(&object.to_string(), NAMESPACE).unwrap();
    }
}

/// Secrets with certificates for the addresses of the pods. The job of the installation would create them for DNS names,
/// which do not resolve in these tests. It still creates the remaining Secret, with the first password.
fn certificates(folder: &Folder, kubelet: &Kubelet, versions: &[&[Value]], masters: u32) -> Vec<Value> {
    let workers = versions.iter().flat_map(|all| {
        let pools = all.iter().find(|object| object["metadata"]["name"] == "gristmill-pools").unwrap();
        let file = pool::parse("default", pools["data"]["default.yaml"].as_str().unwrap()).unwrap();
        let seat = move |index| Seat { pool: "default".into(), generation: file.pool.generation, index };
        (0..WORKERS).map(move |n| pod::name("gristmill", &seat(n)).unwrap())
    });
    let pods = (0..masters).map(|n| format!("gristmill-{n}")).chain(workers);
    let names = pods.map(|pod| format!(" --name {}", kubelet.address(NAMESPACE, &pod)));
    folder.out(&format!("certs init certs{}", names.collect::<String>()));
    let secret = |name: &str, files: &[(&str, &str)]| {
        let read = |file: &str| fs::read_to_string(folder.path().join("certs").join(file)).unwrap();
        let data: BTreeMap<&str, String> = files.iter().map(|(key, file)| (*key, read(file))).collect();
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data})
    };
    let of = |role: &str| {
        let (certificate, key) = (format!("{role}.pem"), format!("{role}-key.pem"));
        let files = [("ca.crt", "ca.pem"), ("tls.crt", certificate.as_str()), ("tls.key", key.as_str())];
        secret(&format!("gristmill-{role}-tls"), &files)
    };
    vec![secret("gristmill-ca", &[("ca.crt", "ca.pem"), ("ca.key", "ca-key.pem")]), of("master"), of("worker")]
}

/// Continuously counts the worker pods that have not ended, and checks that no two have the same seat.
pub(super) struct Watched {
    over: Arc<AtomicBool>,
    most: Arc<AtomicUsize>,
    doubled: Arc<Mutex<Vec<String>>>,
    thread: Option<JoinHandle<()>>,
}

impl Watched {
    pub(super) fn of(cluster: &Installation) -> Self {
        let server = cluster.server.clone();
        let (over, most, doubled) = (Arc::default(), Arc::<AtomicUsize>::default(), Arc::<Mutex<Vec<_>>>::default());
        let watched = Self { over, most: most.clone(), doubled: doubled.clone(), thread: None };
        let over = watched.over.clone();
        let look = move || {
            while !over.load(Relaxed) {
                let mut seats = BTreeMap::<String, String>::new();
                let mut live = 0;
                for pod in workers(&server) {
                    let labels = &pod["metadata"]["labels"];
                    let of = |label: &str| labels[format!("gristmill.dev/{label}")].to_string();
                    let seat = [of("cluster"), of("pool"), of("generation"), of("index")].concat();
                    if let Some(other) = seats.insert(seat, name(&pod).into()) {
                        doubled.lock().unwrap().push(format!("{other} and {}", name(&pod)));
                    }
                    let phase = &pod["status"]["phase"];
                    live += usize::from(phase != "Succeeded" && phase != "Failed");
                }
                most.fetch_max(live, Relaxed);
                std::thread::sleep(Duration::from_millis(20));
            }
        };
        Self { thread: Some(std::thread::spawn(look)), ..watched }
    }

    /// Stops, and returns the highest count. Fails if two pods had the same seat.
    pub(super) fn most(mut self) -> usize {
        self.over.store(true, Relaxed);
        self.thread.take().unwrap().join().unwrap();
        assert_eq!(*self.doubled.lock().unwrap(), Vec::<String>::new());
        self.most.load(Relaxed)
    }
}

/// Like [`crate::program::until`], with longer pauses, because most checks run commands.
pub(super) fn until(what: &str, happened: impl FnMut() -> bool) {
    until_every(Duration::from_millis(20), what, happened);
}

/// Measures how long it takes until a condition holds.
pub(super) fn measured(what: &str, happened: impl FnMut() -> bool) -> Duration {
    let begun = Instant::now();
    until(what, happened);
    begun.elapsed()
}
