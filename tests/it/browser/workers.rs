//! The buttons of Workers do what they say. The master creates its pods at a fake API server, so they have the names
//! of real pods.

use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use super::driver::Browser;
use crate::cluster::nodes::Node;
use crate::http::{Answer, Request, listen, serve};
use crate::process::Process;
use crate::program::{Folder, until};

const POOL: &str = "
min: 1
max: 1
template: {spec: {containers: [{name: worker, image: gristmill, args: [worker, --slots=1]}]}}
";

const SEND_ADD_TWICE: &str = "
const form = document.querySelector('form[action$=add]');
const fields = new URLSearchParams(new FormData(form));
const send = () => fetch(form.action, {method: 'POST', body: fields});
return send().then(send).then(() => null);
";

/// A fake API server of Kubernetes. It stores pods, and starts none.
#[derive(Default)]
struct Kubernetes {
    pods: Mutex<Vec<Value>>,
    deleted: Mutex<Vec<String>>,
}

impl Kubernetes {
    /// Starts the server, and writes the file `kubeconfig`.
    fn start(folder: &Folder) -> Arc<Self> {
        let kubernetes = Arc::new(Self::default());
        let server = kubernetes.clone();
        let at = listen(move |stream| serve(stream, |request| server.answer(request)));
        let config = json!({
            "current-context": "fake",
            "contexts": [{"name": "fake", "context": {"cluster": "fake"}}],
            "clusters": [{"name": "fake", "cluster": {"server": format!("http://{at}")}}],
        });
        folder.file("kubeconfig", config.to_string());
        kubernetes
    }

    fn answer(&self, request: &Request) -> Answer {
        let path = request.path();
        let body = match (request.method.as_str(), path.rsplit('/').next().unwrap()) {
            ("GET", "pods") if request.query("watch").is_some() => loop {
                std::thread::park();
            },
            ("GET", "pods") => json!({"metadata": {"resourceVersion": "1"}, "items": *self.pods.lock().unwrap()}),
            ("POST", "pods") => {
                let mut pod: Value = serde_json::from_slice(&request.body).unwrap();
                pod["metadata"]["uid"] = "the-uid".into();
                pod["metadata"]["creationTimestamp"] = jiff::Timestamp::now().to_string().into();
                self.pods.lock().unwrap().push(pod.clone());
                pod
            }
            ("DELETE", name) => {
                self.deleted.lock().unwrap().push(name.into());
                json!({})
            }
            _ => return Answer::of(404),
        };
        Answer { body: body.to_string().into(), ..Answer::of(200) }
    }

    fn pod_names(&self) -> Vec<String> {
        self.pods.lock().unwrap().iter().map(|pod| pod["metadata"]["name"].as_str().unwrap().into()).collect()
    }
}

/// The selector of a button beside a worker.
fn button(worker: &str, action: &str) -> String {
    format!("form[action='/ui/workers/{worker}/{action}'] button")
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn drained_and_removed_workers_finish_their_tasks_and_only_pods_offer_remove() {
    let folder = Folder::new();
    let kubernetes = Kubernetes::start(&folder);
    folder.file("pools/default.yaml", POOL);
    folder.file("store/in.txt", "rye\n");
    let gate = folder.file("gate/closed", "");
    folder.file("wait.sh", format!("#!/bin/sh\nwhile [ -e {} ]; do sleep 0.1; done\ncat\n", gate.display()));

    let mut command = folder.gristmill("master --no-login --data m --store store --listen 127.0.0.1:0 --pools pools");
    command.env("KUBECONFIG", folder.path().join("kubeconfig"));
    let mut master = Process::of(command, folder.path().join("m.log"));
    let at = master.ready();
    until("the pool's pod", || !kubernetes.pod_names().is_empty());
    let pod = kubernetes.pod_names().remove(0);
    assert!(pod.starts_with("gristmill-default-"), "{pod}");

    // The second worker is only named like a member of the pool.
    let workers = [(pod.as_str(), "--pod-uid the-uid"), ("default-1", ""), ("other", "")].map(|(name, uid)| {
        Node::worker(&folder, name, &format!("--masters {at} --name {name} --slots 1 --processes isolated {uid}"))
    });
    let jobs = ["a", "b", "c"].map(|output| {
        let job = format!("streaming -input in.txt -output {output} -mapper wait.sh -file wait.sh -reducer NONE");
        folder.out(&format!("submit {job} --detach --at {at}")).trim().to_string()
    });

    let page = Browser::at(&at);
    page.visit("/ui/workers");
    page.shows("#workers", "3 of 3 slots busy");
    let count = |css: &str| page.run("return document.querySelectorAll(arguments[0]).length", vec![css.into()]);
    assert_eq!((count(&button(&pod, "remove")), count("form[action$='/remove']")), (json!(1), json!(1)));

    page.click(&button("default-1", "drain"));
    page.agrees("Drain default-1? It gets no new tasks, finishes its running ones for up to an hour");
    page.until("one draining worker", |_| count(".badge.draining") == 1);
    page.click(&button(&pod, "remove"));
    page.agrees(&format!("Remove {pod} from pool default?"));
    page.until("two draining workers", |_| count(".badge.draining") == 2);
    folder.out(&format!("worker drain other --at {at}"));
    page.until("three draining workers", |_| count(".badge.draining") == 3);
    page.shows("#workers", "3 of 3 slots busy");

    // No other worker could repeat a task.
    std::fs::remove_file(gate).unwrap();
    for mut worker in workers {
        assert_eq!(worker.wait(), Some(0), "{}", worker.name);
    }
    for job in jobs {
        folder.out(&format!("job watch {job} --at {at}"));
    }
    assert_eq!(["a", "b", "c"].map(|output| folder.read(&format!("store/{output}/part-00000"))), ["rye\t\n"; 3]);
    until("the pod's deletion", || kubernetes.deleted.lock().unwrap().contains(&pod));
    page.shows("#pools", "limits: 0 to 1");

    page.run(SEND_ADD_TWICE, Vec::new());
    let pools: Value = serde_json::from_str(&folder.out(&format!("worker pool ls -o json --at {at}"))).unwrap();
    assert_eq!(pools[0]["min"], 1);
}
