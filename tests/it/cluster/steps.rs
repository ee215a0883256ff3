//! Python jobs with steps on a cluster. Their outputs equal those of a local run, even if nodes or the command die.

use rustix::process::Signal;

use super::nodes::{Cluster, parts, run_local, texts};
use crate::process::Process;
use crate::program::{BRIEF, Folder};
use crate::steps::{RANK, as_lines, links};

const PROCESSES: &str = "--processes isolated";

/// Five steps, each of which counts its records and takes a while.
const FIVE: &str = "import gristmill, time
def setup(): time.sleep(0.2)
def rotate(key, value):
    gristmill.counter('mapped', 'records')
    words = value.split()
    yield words[0], ' '.join(words[1:] + words[:1])
def some(key, values):
    for value in values[::2]: yield key, value
steps = [step(map=rotate, reduce=some) for _ in range(5)]
";

/// Saves the job's file, both beside the store and in it.
fn save(folder: &Folder, code: &str) {
    folder.file("job.py", code);
    folder.file("store/job.py", code);
}

/// Checks that `out` in the store equals the output of a local run, and that nothing is left of the steps.
#[track_caller]
fn is_as_local(folder: &Folder, arguments: &str) {
    run_local(folder, &format!("run python job.py {arguments} -o ../local"));
    let (got, want) = (parts(&folder.path().join("store/out")), parts(&folder.path().join("local")));
    assert!(got == want && !want[0].1.is_empty());
    is_cleared(folder);
}

#[track_caller]
fn is_cleared(folder: &Folder) {
    let left = super::nodes::files(&folder.path().join("store"));
    assert!(!left.iter().any(|path| path.to_string_lossy().contains("/_steps-")), "{left:?}");
}

fn start(cluster: &Cluster, arguments: &str) -> Process {
    let at = cluster.client().addresses().join(",");
    let mut command = cluster.folder.gristmill(&format!("submit python job.py {arguments} -o out --at {at}"));
    command.env("GRISTMILL_WAIT", "60");
    Process::of(command, cluster.folder.path().join("submit.log"))
}

#[test]
fn joins_and_rounds_give_the_bytes_of_a_local_run() {
    let mut cluster = Cluster::with(Folder::new(), 1, 2, PROCESSES);
    save(&cluster.folder, RANK);
    cluster.folder.file("store/links", as_lines(&links(2000)));
    let flags = "--input input=links --reducers 2 --compress gzip";
    let done = cluster.ask(&format!("submit python job.py {flags} -o out --keep-steps kept"));
    assert!(done.code == Some(0) && done.err.contains("step 3: 6,000 records"), "{}", done.err);
    is_as_local(&cluster.folder, &format!("{flags} --keep-steps ../kept"));
    for step in ["links", "first", "3"] {
        let kept = |folder: &str| parts(&cluster.folder.path().join(folder).join(step));
        assert!(kept("store/kept") == kept("kept"), "{step}");
    }
}

#[test]
fn a_worker_and_the_leader_die_in_each_step() {
    let mut cluster = Cluster::with(Folder::timed(BRIEF), 1, 2, PROCESSES);
    texts(&cluster.folder, 2000);
    save(&cluster.folder, FIVE);
    let mut submit = start(&cluster, "books/");
    for step in 1..=5 {
        submit.says(&format!("step {step}: job"));
        cluster.workers[step % 2].kill();
        cluster.elect_anew();
        cluster.workers[step % 2].spawn(cluster.folder.path());
    }
    assert_eq!(submit.ended(), Some(0), "{}", submit.said());
    is_as_local(&cluster.folder, "books");
    // No step ran twice, and each record counts once.
    assert_eq!(submit.said().matches(": job ").count(), 5, "{}", submit.said());
    let local = cluster.folder.run("run python job.py store/books").err;
    assert!(local.contains("mapped:records") && submit.has_said(local.trim()), "{local}: {}", submit.said());
}

#[test]
fn an_interrupted_command_continues_with_its_key() {
    let cluster = Cluster::with(Folder::new(), 1, 1, PROCESSES);
    texts(&cluster.folder, 100);
    save(&cluster.folder, FIVE);
    let mut first = start(&cluster, "books/");
    first.says("step 3: job");
    first.signal(Signal::INT);
    assert_eq!(first.ended(), Some(130), "{}", first.said());
    let before = first.said();
    let key = before.split("--submission-key ").nth(1).unwrap().lines().next().unwrap();
    let mut second = start(&cluster, &format!("books/ --submission-key {key}"));
    assert_eq!(second.ended(), Some(0), "{}", second.said());
    let jobs = |log: &str| Vec::from_iter(log.lines().filter(|line| line.contains(": job ")).take(3).map(String::from));
    assert_eq!(jobs(&second.said()), jobs(&before));
    is_as_local(&cluster.folder, "books");
}

#[test]
fn failures_name_their_step_and_leave_nothing() {
    let mut cluster = Cluster::with(Folder::new(), 1, 1, PROCESSES);
    cluster.folder.file("store/in", "a\n");
    cluster.folder.file("store/taken/file", "");
    let code = "inputs = ['a', 'b']\ndef one(key, line): yield line, 1\n\
        steps = [step(inputs='a', map=one), step(name='bad', inputs=['1', 'b'], map=one, reduce=lambda *_: 1 / 0)]";
    save(&cluster.folder, code);
    for (flags, code, message) in [
        ("--input b=none -o out", 1, "no object in the store matches none"),
        ("--input b=in -o taken", 5, "output taken exists"),
        ("--input b=in -o out --detach", 2, "cannot --detach"),
        ("-o out", 2, "input b is missing"),
    ] {
        let done = cluster.ask(&format!("submit python job.py --input a=in {flags}"));
        assert!(done.code == Some(code) && done.err.contains(message) && !done.err.contains(": job "), "{done:?}");
    }
    let done = cluster.ask("submit python job.py --input a=in --input b=in -o out --attempts 1");
    assert!(
        done.code == Some(3) && done.err.contains("gristmill: step bad: ") && done.err.contains("ZeroDivision"),
        "{done:?}"
    );
    is_cleared(&cluster.folder);
    assert_eq!(cluster.ask("app push two job.py").code, Some(0));
    let done = cluster.ask("submit two in -o out --max-attempts 1");
    assert!(done.code == Some(3) && done.err.contains("job.py has steps"), "{done:?}");
}
