//! Starts nodes and clusters. A node can be killed, and started again with its old folder and address. Also arms
//! failpoints, and finds temporary files that are left.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use std::time::{Duration, Instant};

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};
use rustix::process::{Pid, Signal};

use super::faults::net::Net;
use crate::process::{Process, is_stopped};
use crate::program::{CLOCK, Ended, Folder, NO_BUCKETS, Running, program, until};

/// Longest wait for an answer, for the end of a small job, and for the deletion of its temporary files.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);
/// The file beside the store that arms a failpoint in the nodes.
const FAILPOINT: &str = "failpoint";
/// Log line of a worker once a master has registered it.
pub(crate) const REGISTERED: &str = "registered as worker";
/// Errors from masters that are electing a leader or were paused for a second. A retry may succeed.
const TRANSIENT: [&str; 5] =
    ["cannot check permissions", "no quorum within", "is not the leader", "leadership change", "no connection within"];

/// A node and its folder, with or without a running process.
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) address: String,
    /// The node's data folder.
    pub(crate) data: PathBuf,
    /// The program and its arguments.
    command: Vec<String>,
    environment: BTreeMap<String, String>,
    process: Option<Process>,
    log: PathBuf,
}

impl Node {
    /// Runs `gristmill ROLE` with these arguments, and waits until it is ready.
    pub(crate) fn start(folder: &Folder, role: &str, name: &str, arguments: &str) -> Self {
        let address = format!("127.0.0.1:{}", free_port());
        Self::start_at(folder, &address, "", role, name, arguments)
    }

    /// Runs a worker until a master has registered it. Before that, jobs are refused because no worker offers their app.
    pub(crate) fn worker(folder: &Folder, name: &str, arguments: &str) -> Self {
        let mut node = Self::start(folder, "worker", name, arguments);
        node.says(REGISTERED);
        node
    }

    /// Like [`Node::start`], but does not wait until the node is ready, because the ready line depends on the log
    /// format.
    pub(super) fn spawned(folder: &Folder, role: &str, name: &str, arguments: &str) -> Self {
        let mut node = Self::at(folder, &format!("127.0.0.1:{}", free_port()), "", role, name, arguments);
        node.spawn(folder.path());
        node
    }

    /// Like [`Node::start`], but listens at `address` and prefixes the command line with `before`.
    pub(crate) fn start_at(
        folder: &Folder,
        address: &str,
        before: &str,
        role: &str,
        name: &str,
        arguments: &str,
    ) -> Self {
        let mut node = Self::at(folder, address, before, role, name, arguments);
        node.begin(folder.path());
        node
    }

    /// A node without a process.
    fn at(folder: &Folder, address: &str, before: &str, role: &str, name: &str, arguments: &str) -> Self {
        let program = program();
        let program = program.display();
        let users = if role == "worker" || arguments.contains("password") { "" } else { "--no-login" };
        let command =
            format!("{before} {program} {role} {users} --data {name} --store store --listen {address} {arguments}");
        Self {
            name: name.to_string(),
            address: address.to_string(),
            data: folder.path().join(name),
            command: command.split_whitespace().map(String::from).collect(),
            environment: BTreeMap::from([("GRISTMILL_TIMES".to_string(), folder.times.to_string())]),
            process: None,
            log: folder.path().join(format!("{name}.log")),
        }
    }

    /// Starts a stopped node with its old folder and address, and waits until it is ready. `serve` then has a leader
    /// and a registered worker.
    pub(crate) fn begin(&mut self, folder: &Path) {
        self.spawn(folder);
        self.process.as_mut().map(Process::ready);
        if self.command.iter().any(|word| word == "serve") {
            self.says(REGISTERED);
        }
    }

    /// Like [`Node::begin`], without waiting.
    pub(crate) fn spawn(&mut self, folder: &Path) {
        assert!(self.process.is_none(), "{} is already running", self.name);
        // Tests wait for lines of the new process, so the log of the previous one is moved away.
        if self.log.exists() {
            fs::rename(&self.log, self.before()).unwrap();
        }
        let mut command = Command::new(&self.command[0]);
        command.args(&self.command[1..]).current_dir(folder).env("NO_COLOR", "1").envs(NO_BUCKETS);
        command.env("GRISTMILL_FAILPOINT", folder.join(FAILPOINT)).env("GRISTMILL_CLOCK", folder.join(CLOCK));
        command.envs(&self.environment);
        self.process = Some(Process::of(command, self.log.clone()));
    }

    /// The log of the node's previous process.
    fn before(&self) -> PathBuf {
        self.log.with_extension("log.before")
    }

    /// Sets an environment variable for later processes of the node.
    pub(crate) fn set(&mut self, variable: &str, value: &str) {
        self.environment.insert(variable.to_string(), value.to_string());
    }

    /// Waits until its running process has logged this text.
    pub(super) fn says(&mut self, what: &str) {
        self.process.as_mut().expect("the node must be running").says(what);
    }

    /// Whether its process has logged this text since it was started.
    pub(crate) fn has_said(&self, what: &str) -> bool {
        fs::read_to_string(&self.log).unwrap_or_default().contains(what)
    }

    /// Whether its process runs.
    pub(crate) fn is_up(&mut self) -> bool {
        self.process.as_mut().is_some_and(Process::is_up)
    }

    /// The id of its process, which must be running.
    pub(crate) fn pid(&self) -> Pid {
        self.process.as_ref().expect("the node must be running").pid()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.process.iter().for_each(|process| process.signal(signal));
    }

    /// Sends SIGKILL, and waits for the end of the process.
    pub(crate) fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.wait();
    }

    /// Waits for the end of its process. Returns the exit code, or the signal that ended it as a negative number.
    pub(crate) fn wait(&mut self) -> Option<i32> {
        self.process.take().and_then(|mut process| process.ended())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Ok(before) = fs::read_to_string(self.before())
        {
            eprintln!("--- {} at {}, before:\n{before}", self.name, self.address);
        }
    }
}

/// A free port outside the ephemeral range, so that a restarted node can bind it again.
pub(crate) fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // Other test processes begin at other ports.
    let first = (std::process::id() % 200) as u16 * 100;
    loop {
        // Ports from 20,000 on belong to the samples of `released/`.
        let port = 10_000 + (first + NEXT.fetch_add(1, Relaxed)) % 10_000;
        if is_free(port) {
            return port;
        }
    }
}

/// Whether a port is free. Binds without listening: a child that another thread forks meanwhile inherits the socket
/// until it calls `exec`, and a listening socket would prevent the node from binding the port.
fn is_free(port: u16) -> bool {
    let socket = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None).unwrap();
    sockopt::set_socket_reuseaddr(&socket, true).unwrap();
    bind(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, port)).is_ok()
}

/// Whether an error contains one of the texts in [`TRANSIENT`].
pub(crate) fn is_transient(error: &str) -> bool {
    TRANSIENT.iter().any(|words| error.contains(words))
}

/// Runs a command, and repeats it after a transient error.
pub(crate) fn answered(mut run: impl FnMut() -> Ended) -> Ended {
    let begun = Instant::now();
    loop {
        let ended = run();
        if ended.code != Some(1) || !is_transient(&ended.err) || begun.elapsed() > PATIENCE {
            return ended;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Arms a failpoint: the next process at this point performs `action`. `publish-copy@2` means the second time that the
/// process reaches the point.
pub(super) fn arm(folder: &Folder, point: &str, action: &str) {
    // Replaced atomically, because nodes may read it at any time.
    let new = folder.file("failpoint.new", format!("{point} {action}"));
    fs::rename(new, folder.path().join(FAILPOINT)).unwrap();
}

/// Whether a process has reached the armed failpoint.
pub(super) fn has_fired(folder: &Folder) -> bool {
    !folder.path().join(FAILPOINT).exists()
}

/// A client of a cluster, which tries its masters in turn.
#[derive(Clone)]
pub(crate) struct Client {
    folder: PathBuf,
    /// The addresses of all masters.
    addresses: Vec<String>,
    flags: &'static str,
    /// An administrator's token, if the cluster requires logins.
    token: Option<String>,
    turn: usize,
}

impl Client {
    /// A client of these masters, in this folder, with these flags and without a token.
    pub(crate) fn of(folder: &Folder, addresses: Vec<String>, flags: &'static str) -> Self {
        Self { folder: folder.path().into(), addresses, flags, token: None, turn: 0 }
    }

    /// Uses this token for later requests.
    pub(crate) fn bears(&mut self, token: &str) {
        self.token = Some(token.into());
    }

    /// Sends no further requests to this master, which is paused.
    pub(crate) fn avoid(&mut self, address: &str) {
        while self.addresses[self.turn % self.addresses.len()] == address {
            self.turn += 1;
        }
    }

    /// Runs a command against each master in turn until it reaches the cluster. Each attempt times out after `each`.
    pub(crate) fn ask(&mut self, arguments: &str, each: Duration, within: Duration) -> Ended {
        let begun = Instant::now();
        loop {
            let at = &self.addresses[self.turn % self.addresses.len()];
            let mut command = Command::new(program());
            let all = format!("{arguments} --at {at}{}", self.flags);
            command.current_dir(&self.folder).args(all.split_whitespace()).env("NO_COLOR", "1");
            command.env("GRISTMILL_WAIT", "0").envs(self.token.iter().map(|token| ("GRISTMILL_TOKEN", token)));
            let ended = Running::start(command).wait_within(each);
            match ended {
                Some(ended) if ended.code != Some(1) || ended.err.contains("refused:") => return ended,
                ended => assert!(begun.elapsed() < within, "{arguments}: no answer within {within:?}; last: {ended:?}"),
            }
            self.turn += 1;
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Submits a job, which must be accepted, and returns its id.
    pub(crate) fn submit(&mut self, arguments: &str, within: Duration) -> String {
        static KEYS: AtomicU16 = AtomicU16::new(0);
        let key = KEYS.fetch_add(1, Relaxed);
        let arguments = format!("submit {arguments} --submission-key key-{key} --detach");
        let begun = Instant::now();
        loop {
            let done = self.ask(&arguments, Duration::from_secs(5), within);
            // Workers that were paused longer than their lease are lost until they register again.
            if !done.err.contains("no worker offers") || begun.elapsed() > within {
                assert_eq!(done.code, Some(0), "{arguments}: {done:?}");
                return done.out.trim().to_string();
            }
        }
    }

    /// Waits for the end of a job, which must complete.
    pub(crate) fn complete(&mut self, job: &str, within: Duration) {
        let done = self.ask(&format!("job watch {job}"), Duration::from_secs(10), within);
        assert_eq!(done.code, Some(0), "job {job}: {done:?}");
    }
}

/// Flags of a master whose users must log in, with the cheapest hashing of passwords.
pub(crate) fn users(folder: &Folder) -> String {
    folder.file("first-password", "the first password\n");
    " --admin-password-file first-password --password-cost 8KiB,1".to_string()
}

/// The flag of nodes that authenticate each other with a secret.
pub(crate) fn secret(folder: &Folder) -> String {
    folder.file("nodes", "what nodes alone know\n");
    " --node-secret nodes".to_string()
}

/// Waits for the first user, logs in as that user and changes the password. Returns a token for machines.
pub(crate) fn logged_in(folder: &Folder, at: &str) -> String {
    first_login(folder, at, "the first password")
}

/// Like [`logged_in`], with this initial password.
pub(crate) fn first_login(folder: &Folder, at: &str, password: &str) -> String {
    let passwords = format!("{password}\nthe second password\n");
    until("the first user", || folder.fed(&format!("login admin --password-stdin {at}"), &passwords).code == Some(0));
    let token = answered(|| folder.run(&format!("token create {at}")));
    assert_eq!(token.code, Some(0), "{token:?}");
    token.out.trim().to_string()
}

/// Masters and workers over one store.
pub(crate) struct Cluster {
    // Nodes must end before their folder is deleted.
    pub(crate) masters: Vec<Node>,
    pub(crate) workers: Vec<Node>,
    pub(crate) folder: Folder,
    pub(crate) net: Option<Net>,
    client: Client,
}

impl Cluster {
    /// Masters that form one cluster, and workers that know all of them, on the loopback interface.
    pub(crate) fn of(masters: usize, workers: usize) -> Self {
        Self::on(Folder::new(), None, masters, workers)
    }

    /// Like [`Cluster::of`], in this folder, with more flags for the workers.
    pub(crate) fn with(folder: Folder, masters: usize, workers: usize, of_workers: &'static str) -> Self {
        Self::made(folder, None, masters, (workers, of_workers))
    }

    /// Like [`Cluster::of`], in this folder. With `net`, each node runs on its own host, masters first, and
    /// connections can be cut.
    pub(crate) fn on(folder: Folder, net: Option<Net>, masters: usize, workers: usize) -> Self {
        Self::made(folder, net, masters, (workers, ""))
    }

    fn made(folder: Folder, net: Option<Net>, masters: usize, (workers, more): (usize, &str)) -> Self {
        let flags = if net.is_some() { " --insecure" } else { "" };
        let client = Client::of(&folder, Vec::new(), flags);
        let mut cluster = Self { masters: Vec::new(), workers: Vec::new(), folder, net, client };
        for n in 1..=masters {
            let join = cluster.masters.first().map(|first| format!("--join {}", first.address));
            let users =
                if cluster.net.is_some() { users(&cluster.folder) + &secret(&cluster.folder) } else { String::new() };
            let master = cluster.start("master", &format!("m{n}"), &format!("{}{users}", join.unwrap_or_default()));
            cluster.client.addresses.push(master.address.clone());
            cluster.masters.push(master);
            if n == 1 && cluster.net.is_some() {
                let at = format!("--at {}{flags}", cluster.masters[0].address);
                cluster.client.token = Some(logged_in(&cluster.folder, &at));
            }
        }
        for n in 1..=workers {
            let all = cluster.client.addresses.join(",");
            let known = if cluster.net.is_some() { secret(&cluster.folder) } else { String::new() };
            let worker = format!("--masters {all} --name w{n} --slots 2 --memory 256MiB {more}{known}");
            let mut worker = cluster.start("worker", &format!("w{n}"), &worker);
            worker.says(REGISTERED);
            cluster.workers.push(worker);
        }
        cluster
    }

    fn start(&self, role: &str, name: &str, arguments: &str) -> Node {
        let Some(net) = &self.net else { return Node::start(&self.folder, role, name, arguments) };
        let host = self.masters.len() + self.workers.len();
        let (address, before) = (format!("{}:7070", net.host(host)), net.run_at(host));
        Node::start_at(&self.folder, &address, &before, role, name, &format!("{arguments}{}", self.client.flags))
    }

    /// Masters, then workers.
    pub(crate) fn nodes(&mut self) -> impl Iterator<Item = &mut Node> {
        self.masters.iter_mut().chain(&mut self.workers)
    }

    /// A client of this cluster.
    pub(crate) fn client(&self) -> Client {
        self.client.clone()
    }

    /// Waits until a master is paused, and sends later requests to a running master.
    pub(crate) fn avoid_stopped(&mut self) {
        let stopped = |master: &&Node| is_stopped(master.pid());
        until("a master to be paused", || self.masters.iter().any(|master| stopped(&master)));
        self.masters.iter().filter(stopped).for_each(|master| self.client.avoid(&master.address));
    }

    /// Runs a command against a master that answers.
    pub(crate) fn ask(&mut self, arguments: &str) -> Ended {
        self.client.ask(arguments, PATIENCE, PATIENCE)
    }

    /// Submits a job, which must be accepted, and returns its id. The leader may die meanwhile.
    pub(crate) fn submit(&mut self, arguments: &str) -> String {
        self.client.submit(arguments, PATIENCE)
    }

    /// Waits for the end of a job, which must complete.
    pub(crate) fn complete(&mut self, job: &str) {
        self.client.complete(job, PATIENCE);
    }

    /// Kills all masters and starts them again.
    pub(crate) fn elect_anew(&mut self) {
        self.masters.iter_mut().for_each(Node::kill);
        // No master is ready until others run, so this does not wait.
        self.masters.iter_mut().for_each(|master| master.spawn(self.folder.path()));
    }

    /// Arms a failpoint in the nodes of this cluster.
    pub(crate) fn arm(&self, point: &str, action: &str) {
        arm(&self.folder, point, action);
    }

    /// Disarms the failpoint.
    pub(crate) fn disarm(&self) {
        let _ = fs::remove_file(self.folder.path().join(FAILPOINT));
    }

    /// Whether a process has reached the armed failpoint.
    pub(crate) fn has_fired(&self) -> bool {
        has_fired(&self.folder)
    }

    /// Waits until the jobs' temporary files are gone from the store and from the workers' disks.
    ///
    /// A worker or leader that was paused may write after its job was cleaned up. A new leader deletes such files at
    /// once, an existing leader only every ten minutes. So if a master has reported such a pause, the masters are
    /// restarted halfway.
    pub(crate) fn wait_until_cleared(&mut self) {
        let (begun, mut elected) = (Instant::now(), false);
        loop {
            let mut left = temporaries(&self.folder.path().join("store"));
            left.extend(self.workers.iter().flat_map(|worker| files(&worker.data.join("scratch"))));
            // Workers keep the files of apps for later jobs.
            left.retain(|path| !path.to_string_lossy().contains("/scratch/apps/"));
            if left.is_empty() {
                return;
            }
            assert!(begun.elapsed() < PATIENCE, "temporary files remain: {left:#?}");
            let late = |master: &Node| master.has_said("no longer leads") || master.has_said(" was lost");
            if !elected && begun.elapsed() > PATIENCE / 2 && self.masters.iter().any(late) {
                elected = true;
                self.elect_anew();
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

/// Files of a store that are neither inputs, nor outputs, nor records of ended jobs.
fn temporaries(store: &Path) -> Vec<PathBuf> {
    let all = files(store).into_iter();
    let hidden = |path: &Path| path.components().any(|part| part.as_os_str().as_encoded_bytes().starts_with(b"."));
    let kept = |path: &Path| {
        path.components()
            .nth(2)
            .is_some_and(|part| ["history", "logs", "files", "named"].iter().any(|k| part.as_os_str() == *k))
    };
    let within = |path: &PathBuf| {
        path.strip_prefix(store).is_ok_and(|path| hidden(path) && !kept(path) && !path.ends_with("store-id"))
    };
    all.filter(within).collect()
}

/// All files below a folder; none if it does not exist.
pub(crate) fn files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders = vec![folder.to_path_buf()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            match entry.file_type() {
                Ok(kind) if kind.is_dir() => folders.push(entry.path()),
                _ => found.push(entry.path()),
            }
        }
    }
    found
}

/// The files of an output except `_SUCCESS`: its parts, and further files of the app.
pub(crate) fn parts(folder: &Path) -> Vec<(String, Vec<u8>)> {
    let mut all: Vec<_> = fs::read_dir(folder).unwrap().map(|e| e.unwrap().path()).collect();
    all.sort();
    let name = |path: &Path| path.file_name().unwrap().to_string_lossy().into_owned();
    all.retain(|path| path.is_file() && name(path) != "_SUCCESS");
    all.into_iter().map(|path| (name(&path), fs::read(&path).unwrap())).collect()
}

/// The content of an output's `_SUCCESS`, without the job's id.
pub(crate) fn manifest(folder: &Path) -> serde_json::Value {
    let text = fs::read_to_string(folder.join("_SUCCESS")).unwrap();
    let mut manifest: serde_json::Value = serde_json::from_str(&text).unwrap();
    manifest.as_object_mut().unwrap().remove("job");
    manifest
}

/// Runs the program in the store's folder, because some apps write the names of their inputs.
pub(crate) fn run_local(folder: &Folder, arguments: &str) {
    let done = folder.gristmill(arguments).current_dir(folder.path().join("store")).output().unwrap();
    assert!(done.status.success(), "{arguments}: {}", String::from_utf8_lossy(&done.stderr));
}

/// Puts a few texts into the store.
pub(crate) fn texts(folder: &Folder, lines: usize) {
    let words = ["the", "mill", "grinds", "corn", "and", "rye", "<a href=\"x.html\">x</a>", "for", "bread"];
    for file in 0..5 {
        let line = |n: usize| format!("{} {} {n}\n", words[(n * 7 + file) % 9], words[(n * n + 3 * file) % 9]);
        folder.file(&format!("store/books/{file}.txt"), (0..lines).map(line).collect::<String>());
    }
}
