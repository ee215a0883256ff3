//! Mistakes that new users make. Each error message says how to fix the mistake.

use crate::cluster::nodes::{Cluster, Node, REGISTERED};
use crate::program::{Folder, ended, folder, until};

#[test]
fn plausible_commands_lead_to_the_right_ones() {
    let f = folder();
    for (typed, code, advice) in [
        ("run job.py in.txt", 2, "did you mean: gristmill run python job.py"),
        ("wordcount in.txt", 2, "did you mean: gristmill run wordcount"),
        ("job list", 2, "did you mean: gristmill jobs"),
        ("retry 7", 2, "did you mean: gristmill job retry"),
        ("status", 2, "did you mean: gristmill cluster status"),
        ("data cat words", 2, "did you mean: gristmill data get NAME -"),
        ("data put in.txt", 2, "needs a source and then a destination"),
        ("run wordcount in.txt out", 1, "name the output with -o out"),
        ("cat out/words", 1, "use job result JOB"),
    ] {
        let done = f.run(typed);
        assert!(done.code == Some(code) && done.err.contains(advice), "{typed}: {done:?}");
    }
    assert!(!f.run("run wordcount out").err.contains("-o"));
}

#[test]
fn mistakes_in_python_are_named() {
    let f = Folder::new();
    f.file("sales.csv", "city,sold\nOslo,1\n");
    f.file("helper.py", "");
    let run = |code: &str| {
        f.file("job.py", code);
        ended(f.gristmill("run python job.py sales.csv --attempts 1").env("TMPDIR", f.path()).output().unwrap())
    };
    let map = "def map(key, line):\n    yield line, 1\n";
    for (code, advice) in [
        ("def map(key, row):\n    yield row['city'], 1\n".to_string(), "unless you add --input-format csv"),
        (format!("import helper\n{map}"), "ship a module of your own with --file"),
        ("def map(key, line):\n    open('helper.py')\n".to_string(), "only the files that you ship with --file"),
        (format!("{map}def reduce(key, values):\n    sum(values)\n"), "no return or yield in reduce"),
        (format!("{map}def redcue(key, values):\n    return 1\n"), "has redcue but no function reduce"),
    ] {
        let done = run(&code);
        assert_eq!(done.err.matches(advice).count(), 1, "{code}: {done:?}");
        assert!(!done.err.contains("last line of stderr"), "the exception is named twice: {done:?}");
    }
    for right in ["def reduce(key, values):\n    yield 1\n", "def record(line):\n    pass\n"] {
        let done = run(&format!("{map}{right}"));
        assert!(done.code == Some(0) && !done.err.contains("job.py"), "{right}: {done:?}");
    }
}

#[test]
fn failed_jobs_say_that_retries_run_the_old_code() {
    let mut cluster = Cluster::with(Folder::new(), 1, 0, "");
    let (f, at) = (&cluster.folder, cluster.masters[0].address.clone());
    f.file("store/in", "word\n");
    f.file("job.py", "def map(key, line):\n    raise ValueError(line)\n");
    let flags = format!("--masters {at} --name right --processes isolated");
    let right = Node::start(&cluster.folder, "worker", "right", &flags);
    until("the worker to register", || right.has_said(REGISTERED));
    let job = cluster.submit("python job.py in -o coded");
    let failed = cluster.ask(&format!("job watch {job}")).err;
    assert!(failed.contains("a retry runs the old code"), "{failed}");
}
