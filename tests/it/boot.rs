//! How nodes start and stop: their addresses and folders, masters that form a cluster together, and signals. Jobs on a
//! cluster are tested in `cluster`.

use std::fs;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::nodes::{logged_in, users};
use crate::process::Process;
use crate::program::{Folder, until};

/// A loopback address that no other test uses.
fn address() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let [_, b, c, d] = (std::process::id() * 64 + NEXT.fetch_add(1, Relaxed)).to_be_bytes();
    format!("127.{b}.{c}.{d}:7470")
}

/// Masters `m0` to `m2`, which are peers of each other, and one spare address.
struct Three {
    folder: Folder,
    at: [String; 4],
    nodes: Vec<Process>,
}

impl Three {
    fn new() -> Self {
        Self { folder: Folder::new(), at: std::array::from_fn(|_| address()), nodes: Vec::new() }
    }

    fn start(&mut self, n: usize) -> Process {
        let (at, peers) = (&self.at[n], self.at[..3].join(","));
        let arguments =
            format!("master --data m{n} --store store --listen {at} --peers {peers} --cluster-token t --no-login");
        Process::start(&self.folder, &format!("m{n}"), &arguments)
    }

    /// Starts all three, and waits until they are ready.
    fn ready() -> Self {
        let mut three = Self::new();
        let mut nodes: Vec<Process> = (0..3).map(|n| three.start(n)).collect();
        nodes.iter_mut().for_each(|node| node.says("is ready"));
        three.nodes = nodes;
        three
    }

    /// Whether the master `asked` answers, which requires a quorum, and lists exactly the members at these addresses.
    fn members(&self, asked: usize, at: &[usize]) -> bool {
        let status = self.folder.run(&format!("cluster status -o json --at {}", self.at[asked]));
        let told = |n: usize| status.out.contains(&format!("\"{}\"", self.at[n]));
        status.code == Some(0) && (0..self.at.len()).all(|n| told(n) == at.contains(&n))
    }
}

#[test]
fn masters_form_a_cluster_and_rejoin_it_without_their_folder() {
    let mut three = Three::new();
    let (mut first, mut second) = (three.start(0), three.start(1));
    first.says("waiting for other masters");
    second.says("waiting for other masters");
    assert!(!first.has_said("is ready") && !second.has_said("is ready"), "two of three masters do not form a cluster");
    let mut third = three.start(2);
    [&mut first, &mut second, &mut third].into_iter().for_each(|node| node.says("is ready"));
    until("all three masters to be members", || three.members(1, &[0, 1, 2]));
    let cluster = three.folder.read("m0/cluster");
    // A master without its folder must rejoin the cluster, not create a second one, even if it created the first.
    for n in 0..3 {
        let node = [&mut first, &mut second, &mut third].into_iter().nth(n).unwrap();
        node.kill();
        fs::remove_dir_all(three.folder.path().join(format!("m{n}"))).unwrap();
        *node = three.start(n);
        node.says("is ready");
        assert_eq!(three.folder.read(&format!("m{n}/cluster")), cluster);
        until("the old member to be removed", || {
            let members = three.folder.run(&format!("raft members --at {}", three.at[n])).out;
            three.members(n, &[0, 1, 2]) && members.matches(":7470").count() == 3
        });
    }
}

/// A master knows only the size of its own log, so all masters are asked. A master that is down must not delay the
/// status.
#[test]
fn cluster_status_shows_the_log_size_of_each_master() {
    let mut three = Three::ready();
    let known = |three: &Three| {
        let status = three.folder.run(&format!("cluster status -o json --at {}", three.at[0]));
        let status: Value = serde_json::from_str(&status.out).unwrap_or_default();
        let master = |at: &String| status["masters"].as_array()?.iter().find(|master| master["address"] == **at);
        let figure = |n: usize, field: &str| master(&three.at[n]).map_or(0, |master| master[field].as_u64().unwrap());
        [0, 1, 2].map(|n| {
            let (matched, entries) = (figure(n, "matched"), figure(n, "log_entries"));
            (figure(n, "log_bytes") > 0, entries > 0, matched > 0 && matched <= status["applied"].as_u64().unwrap())
        })
    };
    until("the log sizes of all masters", || known(&three) == [(true, true, true); 3]);
    three.nodes[2].kill();
    until("the status to omit the log of the killed master", || {
        let [first, second, third] = known(&three);
        first == (true, true, true) && second == first && !third.0 && !third.1
    });
    // A master that answers too late has no log size in the table either, so retry.
    until("a table with the log sizes of both running masters", || {
        let table = three.folder.run(&format!("cluster status --at {}", three.at[1])).out;
        table.contains("replicated to entry") && table.matches("entries since snapshot").count() == 2
    });
}

#[test]
fn masters_with_different_peers_form_no_cluster() {
    let mut three = Three::new();
    let mut first = three.start(0);
    let arguments = format!(
        "master --data m1 --no-login --store store --listen {} --peers {}",
        three.at[1],
        three.at[..2].join(",")
    );
    let mut second = Process::start(&three.folder, "m1", &arguments);
    first.says("has different peers or a different token");
    second.says("has different peers or a different token");
    // Masters that wait for others still react to SIGTERM.
    for node in [&mut first, &mut second] {
        node.signal(Signal::TERM);
        assert_eq!(node.ended(), Some(0));
    }
}

/// Kubernetes starts the new masters before it gives the existing one the longer list of peers.
#[test]
fn masters_join_the_cluster_of_a_single_master() {
    let three = Three::new();
    let start = |n: usize, peers: &[String], token: &str| {
        let (at, peers) = (&three.at[n], peers.join(","));
        let arguments = format!(
            "master --data m{n} --no-login --store store --listen {at} --peers {peers} --cluster-token {token}"
        );
        Process::start(&three.folder, &format!("m{n}"), &arguments)
    };
    let mut first = start(0, &three.at[..1], "a");
    first.says("is ready");
    let mut other = start(1, &three.at[..3], "b");
    other.says("has a different token");
    other.kill();
    let mut joined = [1, 2].map(|n| start(n, &three.at[..3], "a"));
    joined.iter_mut().for_each(|node| node.says("is ready"));
    until("all three masters to be members", || three.members(1, &[0, 1, 2]));
}

#[test]
fn a_restarted_master_is_found_at_its_new_address() {
    let mut three = Three::ready();
    three.nodes[2].kill();
    let arguments = format!("master --data m2 --no-login --store store --listen {}", three.at[3]);
    three.nodes[2] = Process::start(&three.folder, "m2", &arguments);
    until("the members to learn the new address", || three.members(0, &[0, 1, 3]));
    // With another master dead, a quorum needs the moved master.
    three.nodes[1].kill();
    until("a quorum that includes the moved master", || three.members(0, &[0, 1, 3]));
}

#[test]
fn a_leader_hands_over_on_sigterm() {
    let mut three = Three::ready();
    let leads = |three: &Three| three.nodes.iter().rposition(|node| node.has_said("became the leader in term"));
    until("a leader", || leads(&three).is_some());
    let n = leads(&three).unwrap();
    three.nodes[n].signal(Signal::TERM);
    assert_eq!(three.nodes[n].ended(), Some(0));
    until("another leader", || three.members((n + 1) % 3, &[0, 1, 2]));
}

#[test]
fn nodes_need_their_own_folder_and_a_reachable_address() {
    let folder = Folder::new();
    let mut node = Process::start(&folder, "serve", "serve --data data --no-login --listen 127.0.0.1:0");
    node.says("is ready");
    let refusals = [
        ("worker --data data --masters 127.0.0.1:1", "another process runs a node on data; stop it"),
        ("master --data m --listen 0.0.0.0:0 --insecure", "name one with --advertise HOST:PORT"),
        (
            "master --data m --no-login --listen 127.0.0.1:0 --peers 127.0.0.1:1,127.0.0.1:2",
            "does not include this master",
        ),
        ("master --data m --listen 127.0.0.1:0 --peers 127.0.0.1:1,127.0.0.1:2", "--node-secret"),
        ("master --data m --join 127.0.0.1:1 --peers 127.0.0.1:1", "cannot be used with"),
    ];
    for (arguments, told) in refusals {
        let mut refused = Process::start(&folder, "refused", arguments);
        refused.says(told);
        assert_ne!(refused.ended(), Some(0), "{arguments}");
    }
    let dead = folder.file("other/store/.gristmill-tmp/dead", "half of an obj");
    let users = users(&folder);
    let arguments = format!("serve --data other --listen 0.0.0.0:0 --advertise localhost:0 --insecure{users}");
    let mut other = Process::start(&folder, "other", &arguments);
    other.says("serve at localhost:");
    assert!(!dead.exists(), "a starting node deletes the temporary files of dead writers");
    folder.file("other/store/in/a.txt", "corn and rye\n");
    let at = other.ready();
    other.says("registered as worker");
    logged_in(&folder, &format!("--at {at}"));
    assert_eq!(folder.run(&format!("submit wordcount in/ -o out --at {at}")).code, Some(0));
}

#[test]
fn a_worker_drains_on_sigterm_and_exits_on_the_second() {
    let folder = Folder::new();
    let at = address();
    let mut master = Process::start(&folder, "m", &format!("master --data m --no-login --store store --listen {at}"));
    master.says("is ready");
    let worker = |name: &str| {
        let arguments = format!("worker --data {name} --store store --masters {at} --name {name} --slots 1");
        let mut node = Process::start(&folder, name, &arguments);
        node.says("registered");
        node
    };
    let (mut one, mut two) = (worker("w1"), worker("w2"));
    one.signal(Signal::TERM);
    assert_eq!(one.ended(), Some(0));
    // Two workers with the same name and different folders.
    let arguments = format!("worker --data w3 --store store --masters {at} --name w2");
    let mut namesake = Process::start(&folder, "w3", &arguments);
    namesake.says("choose another --name");
    namesake.signal(Signal::TERM);
    assert_eq!(namesake.ended(), Some(0), "a worker that was never registered exits at the first SIGTERM");
    master.kill();
    until("another SIGTERM to end the worker", || {
        two.signal(Signal::TERM);
        !two.is_up()
    });
    assert_eq!(two.ended(), Some(143));
}
