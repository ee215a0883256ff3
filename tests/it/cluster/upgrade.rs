//! A rolling upgrade: masters of an old and a new build in one cluster, while jobs run. The new build is the same
//! program with a higher feature level.

use gristmill_cluster::control::limits::{LEVEL, PREVIOUS_LEVEL};
use rustix::process::Signal;

use super::nodes::{Cluster, Node, parts, run_local, texts};
use super::outputs::Watch;
use crate::program::{Folder, until};
#[cfg(feature = "scripts")]
use crate::{
    process::Process,
    program::{BRIEF, program},
};

const JOB: &str = "index books/ --reducers 3 --map-task-size 1MiB";

fn level(cluster: &mut Cluster) -> u64 {
    let shown = cluster.ask("cluster status -o json").out;
    let shown: serde_json::Value = serde_json::from_str(&shown).unwrap_or_else(|e| panic!("{e}: {shown}"));
    shown["feature_level"].as_u64().unwrap_or_else(|| panic!("{shown}"))
}

#[test]
#[ignore = "slow"]
fn the_feature_level_rises_with_the_last_master_and_locks_out_old_builds() {
    let folder = Folder::timed("election=300,lease=10000,level=500");
    let mut cluster = Cluster::on(folder, None, 3, 2);
    let (old, new) = (u64::from(LEVEL), u64::from(LEVEL) + 1);
    texts(&cluster.folder, 60_000);
    run_local(&cluster.folder, "run index books/ --reducers 3 -q -o ../ref");
    let (store, folder) = (cluster.folder.path().join("store"), cluster.folder.path().to_path_buf());
    let watch = Watch::of(store.join("out"));
    let mut jobs = Vec::new();
    for master in 0..3 {
        assert_eq!(level(&mut cluster), old, "before master {master} is upgraded");
        jobs.push(cluster.submit(&format!("{JOB} -o out/{master}")));
        cluster.masters[master].signal(Signal::TERM);
        assert_eq!(cluster.masters[master].wait(), Some(0), "a master must exit with 0 after SIGTERM");
        cluster.masters[master].set("GRISTMILL_LEVEL", &new.to_string());
        cluster.masters[master].begin(&folder);
    }
    until("the new feature level", || level(&mut cluster) == new);
    jobs.push(cluster.submit(&format!("{JOB} -o out/3")));
    for (n, job) in jobs.iter().enumerate() {
        cluster.complete(job);
        assert!(
            parts(&store.join(format!("out/{n}"))) == parts(&folder.join("ref")),
            "the output of job {n} differs from a local run"
        );
    }
    // The old build must refuse to start, and say why.
    cluster.masters[2].kill();
    cluster.masters[2].set("GRISTMILL_LEVEL", &old.to_string());
    cluster.masters[2].spawn(&folder);
    assert_eq!(cluster.masters[2].wait(), Some(1));
    assert!(
        cluster.masters[2]
            .has_said(&format!("needs feature level {new}, but this release has {old}; run a newer release"))
    );
    cluster.masters[2].set("GRISTMILL_LEVEL", &new.to_string());
    cluster.masters[2].begin(&folder);
    cluster.wait_until_cleared();
    watch.end();
}

#[test]
#[ignore = "slow"]
fn a_cluster_two_levels_behind_is_upgraded_only_as_a_whole() {
    let mut cluster = Cluster::on(Folder::timed("election=300,lease=10000,level=500"), None, 3, 1);
    let folder = cluster.folder.path().to_path_buf();
    let new = LEVEL + 2;

    cluster.masters[0].kill();
    cluster.masters[0].set("GRISTMILL_LEVEL", &new.to_string());
    cluster.masters[0].spawn(&folder);
    assert_eq!(cluster.masters[0].wait(), Some(1));
    assert!(cluster.masters[0].has_said("stop all masters and workers, upgrade them, and start them again"));
    assert_eq!(level(&mut cluster), u64::from(LEVEL));

    for master in &mut cluster.masters[1..] {
        master.kill();
        master.set("GRISTMILL_LEVEL", &new.to_string());
    }
    // The third master is still down, and may come back with the previous release.
    for master in &mut cluster.masters[..2] {
        master.begin(&folder);
    }
    until("the level of the previous release", || level(&mut cluster) == u64::from(new - 1));

    cluster.masters[2].begin(&folder);
    until("the new feature level", || level(&mut cluster) == u64::from(new));
    texts(&cluster.folder, 100);
    let job = cluster.submit("wordcount books/ -o out");
    cluster.complete(&job);
}

/// Masters of the previous release would ignore the flag, so the refusal must come from the client.
#[test]
fn a_job_is_refused_below_its_feature_level() {
    let folder = Folder::new();
    let mut node = Node::start(&folder, "serve", "data", "");
    node.kill();
    std::fs::remove_dir_all(&node.data).unwrap();
    node.set("GRISTMILL_LEVEL", &PREVIOUS_LEVEL.to_string());
    node.begin(folder.path());
    folder.file("store/in", "a\n");

    let done = folder.run(&format!("submit wordcount in -o out --allow-empty --at {}", node.address));
    let refusal = format!("needs feature level {LEVEL}, but the cluster has {PREVIOUS_LEVEL}");
    assert!(done.code == Some(1) && done.err.contains(&refusal), "{done:?}");
}

/// Two steps. The second waits while the file GATE exists.
#[cfg(feature = "scripts")]
const GATED: &str = "import os, time
def words(key, value):
    for word in value.split(): yield word, 1
def count(key, values): return sum(values)
def turn(word, count):
    while os.path.exists('GATE'): time.sleep(0.05)
    yield count, 1
steps = [step(map=words, reduce=count), step(map=turn, reduce=count)]
";

#[cfg(feature = "scripts")]
#[test]
#[ignore = "slow"]
fn a_job_begins_again_on_another_build_when_its_own_is_gone() {
    let mut cluster = Cluster::with(Folder::timed(BRIEF), 1, 1, "--processes isolated");
    texts(&cluster.folder, 2_000);
    let gate = cluster.folder.file("gate", "");
    cluster.folder.file("job.py", GATED.replace("GATE", gate.to_str().unwrap()));
    let job = cluster.submit("python job.py books/ --reducers 2 -o out --keep-steps kept");
    until("the first step to be kept", || cluster.folder.path().join("store/kept/1/_SUCCESS").exists());
    cluster.workers[0].kill();
    until("the job to say what it waits for", || cluster.ask(&format!("job show {job}")).out.contains("has build"));
    // Copy the program with a different build ID. The ID follows the name `GNU` in its ELF note.
    let mut bytes = std::fs::read(program()).unwrap();
    let note = bytes.windows(8).position(|note| note == b"\x03\0\0\0GNU\0").unwrap();
    bytes[note + 8] ^= 1;
    let next = cluster.folder.file("next", bytes);
    // Another process writes the executable. A child of this one could inherit the open file, causing ETXTBSY.
    assert!(cluster.folder.command("install").args(["next", "next-build"]).status().unwrap().success());
    let mut worker = cluster.folder.command(next.with_file_name("next-build"));
    let flags = "worker --data w2 --store store --listen 127.0.0.1:0 --processes isolated --memory 256MiB --masters";
    worker.args(flags.split(' ')).arg(&cluster.masters[0].address);
    let _worker = Process::of(worker, cluster.folder.path().join("w2.log"));
    std::fs::remove_file(gate).unwrap();
    cluster.complete(&job);
    assert!(cluster.ask(&format!("job events {job}")).out.contains("began again"));
    run_local(&cluster.folder, "run python ../job.py books/ --reducers 2 -q -o ../ref");
    assert!(parts(&cluster.folder.path().join("store/out")) == parts(&cluster.folder.path().join("ref")));
}
