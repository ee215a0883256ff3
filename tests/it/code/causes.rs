//! Errors of Python functions and scripts name their cause, and code that works outside of the sandbox works in it.

use crate::program::{Ended, Folder, ended};

/// Runs statements as a Python function and as a script, both with the environment variable `setting` and with `flags`.
fn both(f: &Folder, statements: &str, setting: (&str, &str), flags: &str) -> [Ended; 2] {
    let body = statements.replace('\n', "\n    ");
    f.file("in", "x\n");
    f.file("job.py", format!("def work():\n    {body}\ndef map(key, line):\n    yield work(), None\n"));
    f.file("script.py", format!("#!/usr/bin/env python3\ndef work():\n    {body}\nprint(work())\n"));
    let script = "streaming -input in -mapper script.py -reducer NONE -D mapreduce.map.maxattempts=1";
    ["python job.py in --attempts 1", script].map(|job| {
        let mut command = f.gristmill(&format!("run {job} {flags}"));
        ended(command.env("TMPDIR", f.path()).env(setting.0, setting.1).output().unwrap())
    })
}

const NOTHING: (&str, &str) = ("PYTHONPATH", "");

#[track_caller]
fn all_fail(all: [Ended; 2], message: &str) {
    for done in all {
        let last = done.err.lines().last().unwrap_or_default();
        assert!(done.code == Some(3) && last.contains(message), "{message}: {done:?}");
    }
}

#[track_caller]
fn all_print(all: [Ended; 2], text: &str) {
    for done in all {
        assert_eq!((done.code, done.out.trim_end()), (Some(0), text), "{}", done.err);
    }
}

#[test]
#[ignore = "slow"]
fn denials_name_the_path_and_the_flag() {
    let f = Folder::new();
    f.file("rates", "7");
    f.file("shipped", "");
    f.file("library/prices.py", "");
    let at = f.path().canonicalize().unwrap().display().to_string();
    for (statements, flags, message) in [
        ("open('@/rates')", "", "the sandbox denies @/rates: add --sandbox-read @/rates"),
        ("open('@/log', 'w')", "", "the sandbox denies creating @/log: add --sandbox-write @;"),
        ("open('@/rates', 'a')", "--sandbox-read rates", "denies writing @/rates: add --sandbox-write @/rates"),
        ("open('shipped', 'a')", "--file shipped", "the sandbox keeps shipped files read-only"),
        ("import subprocess; subprocess.check_call(['cat', '@/rates'])", "", "add --sandbox-read @/rates"),
        ("import sys; sys.path.append('@/library'); import prices", "", "add --sandbox-read @/library"),
        ("import socket; socket.socket()", "", "the sandbox denies the network: add --network"),
        ("import socket; socket.socket(socket.AF_UNIX)", "", "the sandbox may be the cause"),
        ("import sqlite3; sqlite3.connect('@/rates')", "", "the sandbox may be the cause"),
        ("import multiprocessing as m; m.get_context('spawn').Pool(1)", "", "the sandbox denies shared memory"),
    ] {
        all_fail(both(&f, &statements.replace('@', &at), NOTHING, flags), &message.replace('@', &at));
    }
    all_print(both(&f, &format!("return open('{at}/rates').read()"), NOTHING, "--sandbox-read rates"), "7");
}

#[test]
fn pools_of_threads_and_of_forked_processes_work() {
    let statements = "import multiprocessing.dummy
with multiprocessing.dummy.Pool(2) as threads, multiprocessing.get_context('fork').Pool(2) as processes:
    return sum(threads.map(abs, [-1, -2]) + processes.map(abs, range(-100, 0), 1))";
    all_print(both(&Folder::new(), statements, NOTHING, ""), "5053");
}

#[test]
fn a_crash_has_its_python_line() {
    let [function, script] = both(&Folder::new(), "import ctypes\nctypes.memset(8, 0, 1)", NOTHING, "");
    assert!(function.err.contains("(SIGSEGV) (job.py, line 3, in work)"), "{}", function.err);
    assert!(script.err.contains("(SIGSEGV) (script.py, line 4, in work)"), "{}", script.err);
}

#[test]
fn modules_are_found_in_pythonpath() {
    let f = Folder::new();
    f.file("src/units.py", "import sys\nNAME = 'bushel' + sys.mark\n");
    f.file("src/sitecustomize.py", "import sys\nsys.mark = '!'\n");
    all_print(both(&f, "import units\nreturn units.NAME", ("PYTHONPATH", "none:src"), ""), "bushel!");
}

#[test]
fn variables_are_passed_or_their_absence_is_refused() {
    let f = Folder::new();
    let read = |name: &str| format!("import os\nreturn os.getenv('{name}', 'none')");
    all_print(both(&f, &read("MKL_NUM_THREADS"), ("MKL_NUM_THREADS", "3"), ""), "3");
    let given = both(&f, &read("GRAIN"), ("GRAIN", "rye"), "--cmdenv GRAIN=oats");
    assert!(!given[0].err.contains("GRAIN"), "{}", given[0].err);
    all_print(given, "oats");
    let [function, _] = both(&f, &read("GRAIN"), ("GRAIN", "rye"), "");
    assert!(function.out.is_empty() && function.err.contains("would run without GRAIN"), "{function:?}");
    all_print(both(&f, &read("GRAIN"), NOTHING, ""), "none");
    let [function, _] = both(&f, &read("OMP_NUM_THREADS"), NOTHING, "");
    assert_eq!(function.out.trim_end(), std::env::var("OMP_NUM_THREADS").unwrap_or("1".into()));
}

#[test]
fn functions_of_a_job_do_not_hide_those_of_python() {
    let f = Folder::new();
    f.file("in", "2 3\n4\n");
    let functions = "from functools import reduce
def map(key, line):
    yield 'product', max(map(int, line.split()))
def reduce(key, values):
    return reduce(lambda a, b: a * b, values)
";
    for steps in ["", "steps = [step(map=map, reduce=reduce)]"] {
        f.file("job.py", format!("{functions}{steps}"));
        assert_eq!(f.out("run python job.py in"), "product\t12\n");
    }
}
