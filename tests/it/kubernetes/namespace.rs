//! A test's own namespace in the cluster of KUBECONFIG, used through kubectl and Helm.

use std::fs;
use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::http::listen;
use crate::program::{Ended, Folder, Running, until_every};

/// The repository of the images. Their tags are the program's version and [`NEXT`].
pub(super) const IMAGE: &str = "registry.example.com/gristmill";
/// The tag of the same program with another build ID.
pub(super) const NEXT: &str = "NEW";

pub(super) struct Namespace {
    pub(super) name: String,
    pub(super) folder: Folder,
}

impl Namespace {
    /// Creates a namespace that enforces Pod Security `restricted`.
    pub(super) fn new() -> Self {
        let folder = Folder::new();
        let random = folder.path().file_name().unwrap().to_string_lossy().replace('.', "").to_lowercase();
        let namespace = Self::absent(format!("gristmill-{random}"), folder);
        namespace.kubectl(&format!("create namespace {}", namespace.name));
        namespace.kubectl(&format!("label namespace {} pod-security.kubernetes.io/enforce=restricted", namespace.name));
        namespace
    }

    /// A namespace that the test will create. It must not exist, because it is deleted afterwards.
    pub(super) fn absent(name: String, folder: Folder) -> Self {
        assert!(std::env::var_os("KUBECONFIG").is_some(), "KUBECONFIG is not set: run k8s/tests/cluster/test");
        let found = folder.command("kubectl").args(["get", "namespace", &name, "--ignore-not-found"]).output().unwrap();
        assert!(found.status.success() && found.stdout.is_empty(), "cannot use the namespace {name}: {found:?}");
        Self { name, folder }
    }

    /// Runs kubectl or Helm in the namespace, with arguments that are separated by spaces.
    pub(super) fn run(&self, tool: &str, arguments: &str, input: &str) -> Ended {
        let mut command = self.folder.command(tool);
        command.args(["--namespace", &self.name]).args(arguments.split_whitespace());
        self.folder.file("input", input);
        command.stdin(fs::File::open(self.folder.path().join("input")).unwrap());
        crate::program::ended(command.output().unwrap())
    }

    #[track_caller]
    pub(super) fn done(&self, tool: &str, arguments: &str, input: &str) -> String {
        let ended = self.run(tool, arguments, input);
        assert_eq!(ended.code, Some(0), "{tool} {arguments}: {}{}", ended.out, ended.err);
        ended.out
    }

    #[track_caller]
    pub(super) fn kubectl(&self, arguments: &str) -> String {
        self.done("kubectl", arguments, "")
    }

    pub(super) fn apply(&self, objects: &str) {
        self.done("kubectl", "apply -f -", objects);
    }

    /// The object `KIND/NAME`; null if there is none.
    pub(super) fn get(&self, object: &str) -> Value {
        serde_json::from_str(&self.kubectl(&format!("get {object} --ignore-not-found -o json"))).unwrap_or_default()
    }

    /// The objects of a kind. `kind` may be followed by a selector.
    pub(super) fn list(&self, kind: &str) -> Vec<Value> {
        self.get(kind)["items"].as_array().cloned().unwrap_or_default()
    }

    /// The pods of a component, such as `master`, including those that have ended.
    pub(super) fn pods(&self, component: &str) -> Vec<Value> {
        self.list(&format!("pods -l app.kubernetes.io/component={component}"))
    }

    /// The address of a node.
    pub(super) fn node(&self) -> IpAddr {
        self.list("nodes")[0]["status"]["addresses"][0]["address"].as_str().unwrap().parse().unwrap()
    }

    /// Sends a signal to the processes of a pod from its node: nothing inside of a container can kill its first process.
    pub(super) fn signal(&self, pod: &str, signal: Signal) {
        let variable = format!("POD_UID={}", uid(&self.get(&format!("pod/{pod}"))));
        let is_in_pod = |pid: &i32| {
            let variables = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            variables.split(|byte| *byte == 0).any(|found| found == variable.as_bytes())
        };
        let all = fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        let signalled =
            all.filter(is_in_pod).filter_map(Pid::from_raw).filter(|pid| kill_process(*pid, signal).is_ok());
        assert_ne!(signalled.count(), 0, "pod {pod} has no process on this machine");
    }

    /// Starts `kubectl port-forward`, and returns its local port.
    pub(super) fn port_forward(&self, to: &str, port: u16) -> (Running, u16) {
        let (local, mut command) = (crate::cluster::nodes::free_port(), self.folder.command("kubectl"));
        command.args(["--namespace", &self.name, "port-forward", to, &format!("{local}:{port}")]);
        let forward = Running::start(command);
        until("the port to be forwarded", || TcpStream::connect(("127.0.0.1", local)).is_ok());
        (forward, local)
    }
}

impl Drop for Namespace {
    /// If the test failed, first prints the pods with their last log lines.
    fn drop(&mut self) {
        let kubectl = |arguments: &str| self.run("kubectl", arguments, "").out;
        if std::thread::panicking() {
            eprintln!("{}{}", kubectl("get pods -o wide"), kubectl("get events --field-selector type=Warning"));
            eprintln!("{}", kubectl("logs -l app.kubernetes.io/name=gristmill --prefix --tail 25 --ignore-errors"));
        }
        for job in kubectl("get mapreducejobs -o name").lines() {
            kubectl(&format!(r#"patch {job} --type merge -p {{"metadata":{{"finalizers":null}}}}"#));
        }
        kubectl("delete statefulsets,pods --all --grace-period 1 --wait=false");
        kubectl(&format!("delete namespace {} --wait=false", self.name));
    }
}

pub(super) fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap()
}

pub(super) fn uid(object: &Value) -> String {
    object["metadata"]["uid"].as_str().unwrap().into()
}

/// Listens on a new local address and forwards its connections to `to`. Calls `sent` with the bytes that clients send.
pub(super) fn relay(to: SocketAddr, sent: impl Fn(&[u8]) + Send + Sync + 'static) -> SocketAddr {
    listen(move |mut client| {
        let mut server = TcpStream::connect_timeout(&to, Duration::from_secs(2))?;
        [&client, &server].into_iter().try_for_each(|stream| stream.set_nodelay(true))?;
        let (mut from, mut back) = (server.try_clone()?, client.try_clone()?);
        std::thread::spawn(move || (io::copy(&mut from, &mut back), back.shutdown(Shutdown::Both)));
        let mut bytes = vec![0; 64 << 10];
        while let Ok(len @ 1..) = io::Read::read(&mut client, &mut bytes) {
            sent(&bytes[..len]);
            io::Write::write_all(&mut server, &bytes[..len])?;
        }
        server.shutdown(Shutdown::Both)
    })
}

/// Like [`crate::program::until`], with longer pauses, because most checks run commands.
pub(super) fn until(what: &str, happened: impl FnMut() -> bool) {
    until_every(Duration::from_millis(700), what, happened);
}
