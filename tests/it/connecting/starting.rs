//! Commands and nodes that start before their master, and a worker that stops after it.

use rustix::process::Signal;

use super::{PASSWORDS, address, out, patient};
use crate::cluster::nodes::users;
use crate::process::Process;
use crate::program::{COUNTS, Folder, Running, folder};

#[test]
fn commands_wait_for_a_server_that_is_starting() {
    let (folder, at) = (folder(), address());
    folder.file("store/old.txt", "rye\n");
    let start = |arguments: &str| Running::start(patient(&folder, &format!("{arguments} --at {at}")));
    let early = ["data put in.txt in.txt", "submit wordcount old.txt -o old", "jobs", "raft members"].map(start);
    let _node = Process::start(&folder, "node", &format!("serve --no-login --data node --store store --listen {at}"));
    for ended in early.map(Running::wait) {
        assert_eq!(ended.code, Some(0), "{ended:?}");
    }
    out(&folder, &format!("submit wordcount in.txt -o out --at {at}"), "");
    assert_eq!(folder.out("cat store/out"), COUNTS);
}

/// The examples for one machine, all started at once and in reverse order. Only the ports and the password differ.
#[test]
fn the_examples_of_master_and_worker_form_a_cluster_with_logins() {
    let (folder, first, second) = (folder(), address(), address());
    let help = (folder.out("master --help") + &folder.out("worker --help")).replace("\\\n", "");
    let examples = help.lines().filter_map(|line| line.strip_prefix("  gristmill "));
    let examples: Vec<&str> =
        examples.filter(|line| line.contains("--data") && !line.contains("--advertise")).collect();
    assert_eq!(examples.len(), 3, "{examples:?}");
    let start = |(n, example): (usize, &&str)| {
        let mut arguments = example.replace("127.0.0.1:7070", &first).replace("127.0.0.1:7071", &second);
        if n == 0 {
            arguments += &format!(" --listen {first}{}", users(&folder));
        }
        Process::of(patient(&folder, &arguments), folder.path().join(format!("{n}.log")))
    };
    let mut nodes: Vec<Process> = examples.iter().enumerate().rev().map(start).collect();
    // The first login attempt must succeed, although the first user may not exist yet when it starts.
    let mut login = Running::start(patient(&folder, &format!("login admin --password-stdin --at {first}")));
    login.feed(PASSWORDS);
    let login = login.wait();
    assert!(login.err.contains("logged in to"), "{login:?}");
    nodes.iter_mut().for_each(|node| node.says("is ready"));
    nodes[0].says("registered as worker");
}

#[test]
fn an_idle_worker_does_not_wait_for_masters_that_are_gone() {
    // A worker with results would wait for an hour.
    let folder = Folder::timed("election=300,lease=60000,alone=3600000");
    let mut master = Process::start(&folder, "m", "master --no-login --data m --store store --listen 127.0.0.1:0");
    let arguments = format!("worker --data w --store store --masters {}", master.ready());
    let mut worker = Process::start(&folder, "w", &arguments);
    worker.says("registered as worker");
    master.kill();
    worker.signal(Signal::TERM);
    assert_eq!(worker.ended(), Some(0));
}
