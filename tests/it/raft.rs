//! The replicated log of real masters, and `gristmill raft`: `inspect` checks folders of stopped masters, and the other
//! commands list and change the members of running ones. `raft/tests/it` tests the log itself.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::cluster::nodes::{Cluster, Node};
use crate::program::{Folder, until};

/// All files below a folder, with their contents and modification times.
fn everything(folder: &Path) -> BTreeMap<String, (Vec<u8>, std::time::SystemTime)> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(everything(&path));
        } else {
            let time = path.metadata().unwrap().modified().unwrap();
            found.insert(path.display().to_string(), (fs::read(&path).unwrap(), time));
        }
    }
    found
}

/// Repeats a command until it succeeds, because masters may be electing a leader. Returns what it printed.
fn done(f: &Folder, master: &Node, command: &str) -> String {
    let mut out = String::new();
    until(command, || {
        let ended = f.run(&format!("{command} --at {}", master.address));
        out = ended.out;
        ended.code == Some(0)
    });
    out
}

/// The members of the cluster, as this master sees them.
fn members(f: &Folder, master: &Node) -> Value {
    serde_json::from_str(&done(f, master, "raft members --json")).unwrap()
}

fn id_of(f: &Folder, master: &Node) -> String {
    members(f, master)["asked"]["id"].as_str().unwrap().to_string()
}

/// A killed master and its id. It was restored from a backup, so its folder has a snapshot, and entries after it.
fn stopped_master(f: &Folder) -> (Node, String) {
    let mut first = Node::start(f, "master", "m1", "");
    done(f, &first, "cluster backup");
    first.kill();
    let mut master = Node::start(f, "master", "m2", "--restore");
    done(f, &master, "role put clerk jobs.read");
    let id = id_of(f, &master);
    master.kill();
    (master, id)
}

#[test]
fn acknowledged_writes_survive_the_kill_of_all_masters() {
    let mut cluster = Cluster::of(3, 0);
    let roles = ["clerk", "miller"];
    for role in roles {
        done(&cluster.folder, &cluster.masters[0], &format!("role put {role} jobs.read"));
        cluster.elect_anew();
    }
    until("a list with both roles", || {
        let listed = done(&cluster.folder, &cluster.masters[0], "role ls");
        roles.iter().all(|role| listed.contains(role))
    });
}

#[test]
fn inspect_describes_a_folder_without_writing_to_it() {
    let f = Folder::new();
    let (node, id) = stopped_master(&f);
    let (data, before) = (node.data.display(), everything(&node.data));
    let told = f.out(&format!("raft inspect {data}"));
    for part in [&id, &node.address, "vote ", "log ", "snapshot ", "voter ", "size ", "checks "] {
        assert!(told.contains(part), "{part}: {told}");
    }
    let json: Value = serde_json::from_str(&f.out(&format!("raft inspect {data} --json"))).unwrap();
    assert_eq!((&json["ok"], &json["node"]), (&true.into(), &id.into()), "{json}");
    assert_eq!(json["voters"][0]["address"], node.address, "{json}");
    assert!(json["last"]["index"].as_u64() >= json["snapshot"]["last"]["index"].as_u64(), "{json}");
    assert!(everything(&node.data) == before, "inspect wrote to the folder");
}

#[test]
fn inspect_explains_how_to_replace_a_damaged_node() {
    let f = Folder::new();
    let (node, id) = stopped_master(&f);
    // `inspect` also accepts the log's own folder.
    let log = node.data.join("raft");
    let data = log.display();
    let snapshot =
        fs::read_dir(&log).unwrap().flatten().find(|e| e.file_name().to_string_lossy().starts_with("snapshot-"));
    let snapshot = snapshot.unwrap().path();
    let mut bytes = fs::read(&snapshot).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&snapshot, bytes).unwrap();
    let ended = f.run(&format!("raft inspect {data}"));
    assert_eq!((ended.code, ended.err.lines().count()), (Some(1), 1), "{ended:?}");
    for part in ["expected", "found", &format!("gristmill raft remove {id} --at")] {
        assert!(ended.err.contains(part), "{part}: {ended:?}");
    }
    let ended = f.run(&format!("raft inspect {data} --json"));
    let json: Value = serde_json::from_str(&ended.out).unwrap();
    assert_eq!((ended.code, &json["ok"], &json["node"]), (Some(1), &false.into(), &id.into()), "{json}");
    assert!(
        json["error"].as_str().unwrap().contains("found") && json["rejoin"].as_array().unwrap().len() == 3,
        "{json}"
    );
}

#[test]
fn inspect_needs_the_folder_of_a_stopped_node() {
    let (running, f) = (Folder::new(), Folder::new());
    let master = Node::start(&running, "master", "m1", "");
    let ended = f.run(&format!("raft inspect {}", master.data.display()));
    assert!(ended.code == Some(1) && ended.err.contains("process"), "{ended:?}");
    for (folder, part) in [("nowhere", "nowhere"), (".", "identity")] {
        let ended = f.run(&format!("raft inspect {folder}"));
        assert!(ended.code == Some(1) && ended.err.contains(part), "{ended:?}");
        assert_eq!(f.names("."), [""; 0], "inspect wrote to the folder");
    }
}

#[test]
fn raft_commands_list_and_remove_members_and_transfer_leadership() {
    let mut cluster = Cluster::of(3, 0);
    let f = &cluster.folder;
    let ids = Vec::from_iter(cluster.masters.iter().map(|master| id_of(f, master)));
    let mut leader = None;
    until("a list of all members that marks the leader", || {
        let told = done(f, &cluster.masters[0], "raft members");
        let rows = Vec::from_iter((0..3).map(|n| format!("{}  {}", ids[n], cluster.masters[n].address)));
        leader = rows.iter().position(|row| told.contains(&format!("leader    {row}")));
        leader.is_some() && rows.iter().all(|row| told.contains(row)) && told.matches("voter").count() == 2
    });
    let [follower, other] = [1, 2].map(|n| (leader.unwrap() + n) % 3);
    // Send the request to a follower; the leader carries it out. Retry if an election interrupts it.
    let (heir, id) = (&cluster.masters[follower], &ids[follower]);
    until("the transfer of leadership", || {
        let said = done(f, heir, &format!("raft transfer {id}"));
        assert!(said.contains(id), "{said}");
        members(f, heir)["leader"] == *id
    });
    let at = heir.address.clone();
    let ended = f.run(&format!("raft remove 123 --at {at}"));
    assert!(ended.code == Some(1) && ended.err.contains("node 0000000000000123 is not a member"), "{ended:?}");
    // The two remaining masters can remove a lost master. If an election interrupts this, the outcome is unknown.
    cluster.masters[other].kill();
    let (lost, mut is_unknown) = (&ids[other], false);
    until("the removal", || {
        let ended = f.run(&format!("raft remove {lost} --at {at}"));
        if ended.code == Some(0) {
            assert!(ended.out.contains(lost), "{ended:?}");
            return true;
        }
        is_unknown |= !ended.err.contains("refused:");
        assert!(is_unknown, "{ended:?}");
        ended.err.contains("is not a member")
    });
    until("a list without the removed master", || {
        let json = members(f, &cluster.masters[follower]);
        let left = json["members"].as_array().unwrap();
        left.len() == 2 && left.iter().all(|member| member["id"] != *lost)
    });
}

#[test]
fn unreachable_remote_and_invalid_addresses_have_their_own_errors() {
    let f = Folder::new();
    let cases = [
        ("raft members --at 127.0.0.1:1", 1, "127.0.0.1:1"),
        ("raft members --at 0.0.0.0:1", 1, "--insecure"),
        ("raft members --at nonsense", 1, "HOST:PORT"),
        ("raft remove xyz --at 127.0.0.1:1", 2, "16 hexadecimal digits"),
        ("raft remove 1 --at 127.0.0.1:1 --context prod", 2, "cannot be used with"),
    ];
    for (args, code, part) in cases {
        let ended = f.run(args);
        assert!(ended.code == Some(code) && ended.err.contains(part), "{args}: {ended:?}");
        assert_eq!(ended.err.lines().count(), 1, "{args}: {ended:?}");
    }
}
