//! Basic tests of jobs: refused and repeated submissions, retries, and the loss of nodes. `points` and `chaos` test the
//! loss of nodes more systematically.

use std::fs;

use super::nodes::{Cluster, Node, parts, run_local, texts};
use crate::program::{BRIEF, Folder, until};

fn serve(folder: &Folder) -> Node {
    Node::start(folder, "serve", "data", "")
}

#[test]
fn invalid_jobs_are_refused_and_repeated_submissions_run_once() {
    let folder = Folder::new();
    texts(&folder, 10);
    let node = serve(&folder);
    let ask = |arguments: &str| folder.run(&format!("{arguments} --at {}", node.address));
    let done = ask("submit wordcount nothing/ -o out/a");
    assert!(done.code == Some(1) && done.err.contains("no object in the store matches nothing/"), "{done:?}");
    let done = ask("submit grep a( books/ -o out/b");
    assert!(done.code == Some(2) && done.err.contains("a("), "{done:?}");
    let submit = "submit wordcount books/ -o out/c --key k --detach";
    let (first, again) = (ask(submit), ask(submit));
    assert_eq!((first.code, &first.out), (Some(0), &again.out));
    let done = ask("submit wordcount books/0.txt -o out/d --key k --detach");
    assert!(done.code == Some(1) && done.err.contains("the key was used for another job"), "{done:?}");
    let done = ask(&format!("job watch {}", first.out.trim()));
    assert_eq!(done.code, Some(0), "{done:?}");
    let done = ask("submit wordcount books/ -o out/c");
    assert!(done.code == Some(5) && done.err.contains("exists"), "{done:?}");
    let done = ask("submit wordcount out/c -o books --overwrite");
    assert!(done.code == Some(5) && done.err.contains("is not the output of a job"), "{done:?}");
    assert_eq!(ask("jobs -o name").out.lines().count(), 1, "a refused submission must not create a job");
    let done = ask("submit wordcount books/0.txt -o out/c --overwrite");
    assert_eq!(done.code, Some(0), "{done:?}");
    let done = ask("job show 0000000000000001-7");
    assert!(done.code == Some(1) && done.err.contains("does not exist"), "{done:?}");
    wait_until_archived(&folder);
}

/// Waits until only histories, logs and the folder for deleted objects remain in `.gristmill`.
fn wait_until_archived(folder: &Folder) {
    until("all jobs to be archived", || {
        let clusters = fs::read_dir(folder.path().join("store/.gristmill")).unwrap();
        let left = clusters.flat_map(|cluster| fs::read_dir(cluster.unwrap().path())).flatten();
        left.map(|e| e.unwrap().file_name()).all(|name| ["history", "logs", ".ended"].iter().any(|kept| name == *kept))
    });
}

/// The job is already archived when it is retried.
#[test]
fn a_failed_job_can_be_retried_with_a_repaired_input() {
    let folder = Folder::new();
    texts(&folder, 10);
    let node = serve(&folder);
    let ask = |arguments: &str| folder.run(&format!("{arguments} --at {}", node.address));
    folder.file("store/late/a.txt.gz", b"\x1f\x8b\x08\0damaged");
    assert_eq!(ask("submit wordcount late/ -o out").code, Some(3));
    let job = ask("jobs -o name").out.trim().to_string();
    wait_until_archived(&folder);
    fs::remove_file(folder.path().join("store/late/a.txt.gz")).unwrap();
    folder.file("store/late/a.txt", "corn and rye\n");
    let again = ask(&format!("job retry {job}"));
    assert_eq!(again.code, Some(0), "{again:?}");
    assert_eq!(ask(&format!("job watch {}", again.out.trim())).code, Some(0));
    let shown = ask(&format!("job show -o json {}", again.out.trim()));
    assert!(shown.out.contains(&format!("\"retry_of\":\"{job}\"")), "{shown:?}");
    assert_eq!(folder.out("cat store/out"), "and\t1\ncorn\t1\nrye\t1\n");
    let done = ask(&format!("job retry {}", again.out.trim()));
    assert!(done.code == Some(1) && done.err.contains("neither failed nor been cancelled"), "{done:?}");
}

/// A master that was interrupted while it joined a cluster must not start a second cluster with the same id.
#[test]
fn a_master_that_was_joining_does_not_start_a_new_cluster() {
    let folder = Folder::new();
    folder.file("m2/cluster", "00000000000000aa joining\n");
    let done = folder.run("master --data m2 --listen 127.0.0.1:0");
    assert!(done.code == Some(1) && done.err.contains("add --join again"), "{done:?}");
}

/// The leader is killed while the job is mapping. Then a worker that has finished some of the maps is killed.
#[test]
fn a_job_survives_the_loss_of_the_leader_and_a_worker() {
    let mut cluster = Cluster::on(Folder::timed(BRIEF), None, 3, 2);
    texts(&cluster.folder, 25_000);
    cluster.arm("map-reported@3", "kill");
    let job = cluster.submit("index books/ -o out --reducers 4 --map-task-size 100KiB");
    until("the leader to die", || cluster.masters.iter_mut().any(|master| !master.is_up()));
    cluster.workers[0].kill();
    let shown = cluster.ask(&format!("job show {job}"));
    assert_eq!(shown.code, Some(0), "a new leader must answer: {shown:?}");
    cluster.complete(&job);
    run_local(&cluster.folder, "run index books/ --reducers 4 -q -o ../ref");
    let (got, want) = (cluster.folder.path().join("store/out"), cluster.folder.path().join("ref"));
    assert!(parts(&got) == parts(&want), "the output differs from a local run");
}
