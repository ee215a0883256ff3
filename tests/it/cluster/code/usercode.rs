//! User code on a cluster: scripts, Python functions and WebAssembly. Their outputs equal those of a local run, even
//! if nodes die. Also tests permissions and limits of user code, and pushed apps.

use std::time::{Duration, SystemTime};

use gristmill_proto::prost::Message as _;
use gristmill_proto::v1 as api;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::cluster::nodes::{Cluster, PATIENCE, manifest, parts, run_local, texts};
use crate::program::{BRIEF, Folder, ended, program, until};

const MAP: &str = "\
#!/usr/bin/env python3
import os, sys
lines = 0
for line in sys.stdin:
    lines += 1
    for word in line.split():
        print(word + '\\t1')
print('reporter:counter:app,lines,%d' % lines, file=sys.stderr)
print('mapped ' + os.environ['mapreduce_map_input_file'], file=sys.stderr)
";

const REDUCE: &str = "\
#!/usr/bin/env python3
import sys
last, n = None, 0
for line in sys.stdin:
    word, one = line.rstrip('\\n').split('\\t')
    if word != last and last is not None:
        print(last + '\\t' + str(n))
        n = 0
    last = word
    n += int(one)
if last is not None:
    print(last + '\\t' + str(n))
";

const WORDS: &str = "\
def map(key, line):
    for word in line.split():
        yield word, 1
def combine(key, values):
    yield key, sum(values)
def reduce(key, values):
    yield key, sum(values)
";

fn cluster(masters: usize, workers: usize, flags: &'static str) -> Cluster {
    with_apps(Cluster::with(Folder::new(), masters, workers, flags))
}

/// Puts inputs into the store, and the apps' files both into the store and beside it.
fn with_apps(cluster: Cluster) -> Cluster {
    texts(&cluster.folder, 20_000);
    for (name, text) in [("map.py", MAP), ("reduce.py", REDUCE), ("words.py", WORDS)] {
        cluster.folder.file(name, text);
        cluster.folder.file(&format!("store/{name}"), text);
    }
    cluster.folder.file("lib/consts.py", "LEAST = 100\n");
    cluster.folder.file("store/lib/consts.py", "LEAST = 100\n");
    let uses = "from lib.consts import LEAST\ndef map(key, line):\n    n = line.rsplit(' ', 1)[1]\n    if int(n) % LEAST == 0: yield n, line\n";
    cluster.folder.file("uses.py", uses);
    cluster.folder.file("store/uses.py", uses);
    cluster
}

/// A module that emits each line as a key without a value, and counts the lines.
pub(crate) fn wasm() -> Vec<u8> {
    let text = r#"(module
        (import "gristmill:app/host@0.1.0" "counter" (func $counter (param i32 i32 i32 i32 i64)))
        (memory (export "memory") 64)
        (global $top (mut i32) (i32.const 4096))
        (data (i32.const 0) "group lines")
        (func (export "cabi_realloc") (param i32 i32 i32 i32) (result i32) (local $at i32)
            (local.set $at (i32.and (i32.add (global.get $top) (i32.const 15)) (i32.const -16)))
            (global.set $top (i32.add (local.get $at) (local.get 3)))
            (local.get $at))
        ;; Each line is the key of a pair; the value is empty.
        (func (export "map") (param $at i32) (param $len i32) (result i32) (local $to i32) (local $begin i32) (local $n i32) (local $head i32)
            (local.set $begin (i32.const 2097152))
            (local.set $to (local.get $begin))
            (block $end (loop $line
                (br_if $end (i32.le_s (local.get $len) (i32.const 0)))
                (local.set $n (i32.const 0))
                (block $found (loop $more
                    (br_if $found (i32.ge_u (local.get $n) (local.get $len)))
                    (br_if $found (i32.eq (i32.const 10) (i32.load8_u (i32.add (local.get $at) (local.get $n)))))
                    (local.set $n (i32.add (local.get $n) (i32.const 1)))
                    (br $more)))
                (i32.store (local.get $to) (local.get $n))
                (i32.store offset=4 (local.get $to) (i32.const 0))
                (memory.copy (i32.add (local.get $to) (i32.const 8)) (local.get $at) (local.get $n))
                (local.set $to (i32.add (i32.add (local.get $to) (i32.const 8)) (local.get $n)))
                (local.set $at (i32.add (local.get $at) (i32.add (local.get $n) (i32.const 1))))
                (local.set $len (i32.sub (local.get $len) (i32.add (local.get $n) (i32.const 1))))
                (call $counter (i32.const 0) (i32.const 5) (i32.const 6) (i32.const 5) (i64.const 1))
                (br $line)))
            (i32.store (i32.const 1024) (i32.const 0))
            (i32.store (i32.const 1028) (local.get $begin))
            (i32.store (i32.const 1032) (i32.sub (local.get $to) (local.get $begin)))
            (global.set $top (i32.const 4096))
            (i32.const 1024)))"#;
    wat::parse_str(text).unwrap()
}

const JOBS: [&str; 7] = [
    "streaming -input books/ -mapper map.py -reducer reduce.py -file map.py -file reduce.py -numReduceTasks 3",
    "streaming -input books/ -mapper map.py -combiner reduce.py -reducer reduce.py -files map.py,reduce.py#reduce.py -numReduceTasks 2 --compress gzip",
    "streaming -input books/ -mapper cat -reducer NONE -D mapreduce.output.textoutputformat.separator=:",
    "streaming -input books/ -mapper cat -numReduceTasks 4 -jobconf mapred.output.compress=true",
    "python words.py books/ --reducers 3",
    "python uses.py books/ --files lib --map-only",
    "wasm lines.wasm books/ --reducers 2",
];

#[test]
#[ignore = "slow"]
fn every_kind_of_user_code_writes_the_same_output_as_a_local_run() {
    let mut cluster = cluster(1, 2, "--processes isolated");
    cluster.folder.file("lines.wasm", wasm());
    cluster.folder.file("store/lines.wasm", wasm());
    cluster.folder.file("store/books/empty.txt", "");
    let output = |what: &str, n: usize, at: &str| match what.starts_with("streaming") {
        true => format!("{what} -output {at}{n}"),
        false => format!("{what} -o {at}{n}"),
    };
    let chosen = [vec![&JOBS[0]], crate::share::share(&JOBS[1..])].concat();
    let jobs: Vec<_> = (0..).zip(&chosen).map(|(n, what)| cluster.submit(&output(what, n, "out/"))).collect();
    for (n, (job, what)) in jobs.iter().zip(chosen).enumerate() {
        run_local(&cluster.folder, &format!("run {} -q", output(what, n, "../ref/")));
        cluster.complete(job);
        let at = |place: &str| cluster.folder.path().join(format!("{place}/{n}"));
        let (got, want) = (at("store/out"), at("ref"));
        assert!(parts(&got) == parts(&want), "the output of {what} differs from a local run");
        assert_eq!(manifest(&got), manifest(&want), "{what}: the counters or parts differ from a local run");
    }
    let shown = cluster.ask(&format!("job show {}", jobs[0])).out;
    assert!(shown.contains("app:lines=100000"), "the job must count each line once: {shown}");
    let said = cluster.ask(&format!("job logs {}", jobs[0])).out;
    assert!(said.contains("mapped books/0.txt"), "{said}");
    cluster.wait_until_cleared();
}

/// Map tasks that begin in the middle of a file also get its header. Bad records are kept, whichever task finds them.
#[test]
fn rows_and_values_are_parsed_in_every_map_task() {
    let mut cluster = cluster(1, 2, "--processes isolated");
    let row = |n: u32| format!("{n};\"{}\n\"\n", "text;\n".repeat(n as usize % 9));
    cluster.folder.file("store/notes.csv", "id;note\n".to_string() + &(0..30_000).map(row).collect::<String>());
    let line = |n: u32| if n == 20_000 { "{\n".into() } else { format!("{{\"id\": \"{n}\", \"note\": \"\\n\"}}\n") };
    cluster.folder.file("store/notes.jsonl", (0..30_000).map(line).collect::<String>());
    cluster.folder.file(
        "sum.py",
        "def map(key, value):\n    yield 'ids', int(value['id'])\n    yield 'lines', value['note'].count('\\n')\n\
         def reduce(key, values):\n    return sum(values)\n",
    );
    let ids: u64 = (0..30_000).sum();
    let lines: u32 = (0..30_000).map(|n| n % 9 + 1).sum();
    for (what, ids, lines) in [
        ("notes.csv --input-format csv", ids, lines),
        ("notes.jsonl --input-format json --skip-bad-records 1", ids - 20_000, 29_999),
    ] {
        let out = format!("out/{ids}");
        let job = cluster.submit(&format!("python sum.py {what} --map-task-size 200KiB -o {out}"));
        cluster.complete(&job);
        let made = parts(&cluster.folder.path().join(format!("store/{out}")));
        assert_eq!(String::from_utf8_lossy(&made[0].1), format!("ids\t{ids}\nlines\t{lines}\n"), "{what}");
    }
    let bad = cluster.folder.read(&format!("store/out/{}/_bad/records.jsonl", ids - 20_000));
    assert!(bad.lines().count() == 1 && bad.contains("notes.jsonl"), "{bad}");
}

/// The reducers write the number of values per key. The job's report must have the same numbers.
#[test]
#[ignore = "slow"]
fn reported_heaviest_keys_match_the_output() {
    let mut cluster = cluster(1, 2, "--processes isolated");
    let count = "\
def map(key, line):
    for word in line.split():
        yield (word, len(word)), 1
def reduce(key, values):
    yield key, sum(1 for _ in values)
";
    cluster.folder.file("count.py", count);
    let backwards = "-D mapreduce.job.output.key.comparator.class=KeyFieldBasedComparator -D mapreduce.partition.keycomparator.options=-r";
    let scripts = "-input books/ -mapper map.py -reducer reduce.py -files map.py,reduce.py";
    let jobs = [
        format!("streaming {scripts} -numReduceTasks 3 -output out/0"),
        format!("streaming {backwards} {scripts} -numReduceTasks 2 -output out/1"),
        "python count.py books/ --reducers 2 -o out/2".into(),
    ];
    for (n, (job, what)) in jobs.each_ref().map(|what| (cluster.submit(what), what)).into_iter().enumerate() {
        cluster.complete(&job);
        let shown: Value = serde_json::from_str(&cluster.ask(&format!("job show {job} -o json")).out).unwrap();
        let output = parts(&cluster.folder.path().join(format!("store/out/{n}")));
        let heaviest = shown["heaviest"].as_array().unwrap();
        assert!(heaviest.len() >= 6 && heaviest[0]["values"].as_u64() > Some(10_000), "{what}: {heaviest:?}");
        for heavy in heaviest {
            let line = format!("{}\t{}\n", heavy["key"].as_str().unwrap(), heavy["values"]);
            let part = String::from_utf8_lossy(&output[heavy["part"].as_u64().unwrap() as usize].1);
            assert!(part.starts_with(&line) || part.contains(&format!("\n{line}")), "{what}: no line {line}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn attempts_of_dead_workers_are_cleaned_up_and_counted_once() {
    let mut cluster = with_apps(Cluster::with(Folder::timed(BRIEF), 3, 3, "--processes isolated"));
    // Tasks sleep until the test wakes them, so that workers die in the middle of them. Each leaves a background
    // process.
    let seconds = 2_000_000 + std::process::id();
    let slow = format!("#!/bin/sh\n(setsid sleep 300 > /dev/null 2>&1 &)\nsleep {seconds}; exec python3 map.py\n");
    cluster.folder.file("slow.sh", slow);
    let job = cluster.submit(
        "streaming -input books/ -output out -mapper slow.sh -reducer reduce.py -files slow.sh,map.py,reduce.py \
         -numReduceTasks 2 --map-task-size 64KiB",
    );
    let path = cluster.folder.path().to_path_buf();
    for worker in &mut cluster.workers {
        let code = worker.data.join("scratch/code");
        until("a script to run on the worker", || !processes_in(&code.to_string_lossy()).is_empty());
        worker.kill();
        worker.begin(&path);
    }
    until("the job to complete", || {
        wake(seconds);
        cluster.ask(&format!("job show {job}")).out.contains("completed")
    });
    run_local(
        &cluster.folder,
        "run streaming -input books/ -output ../ref -mapper map.py -reducer reduce.py -files map.py,reduce.py \
         -numReduceTasks 2 -q",
    );
    let at = |place: &str| cluster.folder.path().join(place);
    assert!(parts(&at("store/out")) == parts(&at("ref")));
    assert_eq!(manifest(&at("store/out"))["counters"]["app:lines"], 100_000);
    // The background processes and the folders of the dead workers' scripts are gone too.
    for worker in &mut cluster.workers {
        worker.signal(Signal::TERM);
        worker.wait();
        let code = worker.data.join("scratch/code");
        let here = code.to_string_lossy().into_owned();
        // The supervisors of a killed worker live until they have ended its scripts.
        until(&format!("{here} to be empty"), || {
            crate::cluster::nodes::files(&code).is_empty() && processes_in(&here).is_empty()
        });
    }
}

/// Processes whose working directory is below a folder.
fn processes_in(folder: &str) -> Vec<String> {
    let all = std::fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path());
    let works = |path: &std::path::PathBuf| {
        std::fs::read_link(path.join("cwd")).is_ok_and(|cwd| cwd.to_string_lossy().starts_with(folder))
    };
    all.filter(works).map(|path| path.display().to_string()).collect()
}

#[test]
#[ignore = "slow"]
fn scripts_and_python_run_only_on_workers_that_allow_them() {
    let mut cluster = cluster(1, 1, "");
    cluster.folder.file("lines.wasm", wasm());
    // Submitted at the same time, because each submission waits a few seconds for a worker that may be starting.
    let ask = |arguments: &'static str| {
        let mut client = cluster.client();
        std::thread::spawn(move || client.ask(arguments, PATIENCE, PATIENCE))
    };
    let refused = [
        (ask("submit streaming -input books/ -output out/a -mapper cat"), "--processes"),
        (ask("submit python words.py books/ -o out/b"), "no worker offers app \"python\""),
    ];
    // WebAssembly needs no permission.
    let done = cluster.ask("submit wasm lines.wasm books/ -o out/wasm");
    assert_eq!(done.code, Some(0), "{done:?}");
    for (told, why) in refused {
        let told = told.join().unwrap();
        assert!(told.code == Some(1) && told.err.contains(why), "{told:?}");
    }
}

#[test]
fn user_code_cannot_leave_the_sandbox() {
    let mut cluster = cluster(1, 1, "--processes isolated --sandbox required --code-memory 200MiB");
    for (flags, why) in [
        ("--sandbox=off", "always runs in the sandbox"),
        ("--sandbox-read /etc/shadow", "--sandbox-read works only with run"),
        ("--sandbox-write /tmp", "--sandbox-write works only with run"),
    ] {
        let told = cluster.ask(&format!("submit streaming -input books/ -output out -mapper cat {flags}"));
        assert!(told.code == Some(1) && told.err.contains("refused") && told.err.contains(why), "{told:?}");
    }
    // Limits that only the worker knows are reported by its tasks.
    for (flags, why) in
        [("--network", "does not allow network access"), ("--task-memory 300MiB", "exceeds the 200 MiB")]
    {
        let told = cluster.ask(&format!("submit streaming -input books/ -output out -mapper cat {flags}"));
        assert!(told.code == Some(3) && told.err.contains(why), "{told:?}");
    }
    // Scripts cannot see the worker's folder, the store or other jobs, not even through paths in their commands and
    // variables.
    cluster.folder.file("secret.txt", "not for scripts\n");
    let folder = cluster.folder.path().display().to_string();
    let spy = format!(
        "#!/bin/sh\ncat > /dev/null\ncat {folder}/secret.txt {folder}/store/books/0.txt 2> /dev/null\nls {folder}/w1 2> /dev/null\nfind {folder} -type f 2> /dev/null | grep -v /attempt-\necho ended\n"
    );
    cluster.folder.file("spy.sh", spy);
    let spies = [
        "-mapper spy.sh".to_string(),
        format!("-mapper spy.sh -cmdenv PYTHONPATH={folder} -cmdenv PATH={folder}:/usr/bin:/bin"),
        format!("-mapper /bin/sh#spy.sh#{folder}/secret.txt").replace('#', "\u{1f}"),
    ];
    for (n, spy) in spies.iter().enumerate() {
        let mut command = cluster.folder.command(program());
        command.args(["submit", "streaming", "-input", "books/0.txt", "-reducer", "NONE", "-file", "spy.sh"]);
        command.args(["-output", &format!("out/{n}"), "--at", &cluster.masters[0].address]);
        command.args(spy.split(' ').map(|word| word.replace('\u{1f}', " ")));
        let done = ended(command.output().unwrap());
        assert_eq!(done.code, Some(0), "{spy}: {}", done.err);
        assert_eq!(cluster.folder.read(&format!("store/out/{n}/part-00000")), "ended\t\n", "{spy}");
    }
    // A task that exceeds its memory fails with that reason.
    let hog = "def map(key, line):\n    x = bytearray(400 << 20)\n    yield line, len(x)\n";
    cluster.folder.file("hog.py", hog);
    let told = cluster.ask("submit python hog.py books/0.txt -o out/hog");
    assert!(told.code == Some(3) && told.err.contains("memory"), "{told:?}");
    let job = cluster.submit("wordcount books/ -o out/after");
    cluster.complete(&job);
}

#[test]
#[ignore = "slow"]
fn apps_are_pushed_in_versions_and_found_by_name() {
    let mut cluster = cluster(1, 1, "--processes isolated");
    let said = cluster.ask("app push words words.py").err;
    assert!(said.contains("words@1 created"), "{said}");
    assert!(cluster.ask("app push words words.py").err.contains("words@1 unchanged"));
    // Everything after `--` belongs to the app, so the address is passed in an environment variable.
    let push = |cluster: &Cluster, what: &str| {
        let mut command = cluster.folder.command(program());
        command.env("GRISTMILL_MASTER", &cluster.masters[0].address);
        ended(command.args(["app", "push"]).args(what.split(' ')).output().unwrap())
    };
    let clicks = "clicks map.py reduce.py -- streaming -mapper map.py -reducer reduce.py -numReduceTasks 2";
    let done = push(&cluster, clicks);
    assert_eq!(done.code, Some(0), "{}", done.err);
    // A version keeps its files as they were when it was pushed.
    cluster.folder.file("words.py", WORDS.replace("yield word, 1", "yield word.upper(), 1"));
    assert!(cluster.ask("app push words words.py").err.contains("words@2"));
    cluster.folder.file("words.py", "raise SystemExit('not this one')\n");
    for (what, n) in [("words@1 books/ -o", 1), ("words books/ -o", 2), ("clicks -input books/ -output", 3)] {
        let done = cluster.ask(&format!("submit {what} out/{n}"));
        assert_eq!(done.code, Some(0), "{what}: {done:?}");
    }
    let text = |n: u32| -> String {
        let all = parts(&cluster.folder.path().join(format!("store/out/{n}")));
        all.into_iter().map(|(_, bytes)| String::from_utf8(bytes).unwrap()).collect()
    };
    assert!(text(1).contains("mill\t") && !text(1).contains("MILL"), "words@1 must run version 1");
    assert!(text(2).contains("MILL\t"), "words must run the newest version");
    let sorted = |text: String| {
        let mut lines: Vec<String> = text.lines().map(String::from).collect();
        lines.sort();
        lines
    };
    assert_eq!(sorted(text(3)), sorted(text(1)));
    let jobs = cluster.ask("jobs").out;
    assert!(jobs.contains("words@1") && jobs.contains("clicks@1"), "{jobs}");
    assert_eq!(cluster.ask("app ls -o name").out, "clicks@1\nwords@2\n");
    assert_eq!(cluster.ask("app show words -o name").out, "words@2\nwords@1\n");
    // Errors are reported before anything is stored.
    for (what, why) in [
        ("1st words.py", "is not a valid app name"),
        ("x map.sh", "after --"),
        ("x absent.py", "absent.py"),
        ("x map.py -- streaming -mapper map.py -file other.py", "other.py, which is not among"),
        ("x map.py -- streaming -mapper map.py --sandbox=off", "--sandbox=off"),
        ("x map.py -- wordcount", "is not a kind of app"),
        ("x map.py -- mrjob map.py", "is not a kind of app"),
        ("x map.py lib/map.py -- streaming -mapper map.py", "map.py and lib/map.py have the same name, map.py"),
    ] {
        let told = push(&cluster, what);
        assert!(told.code != Some(0) && told.err.contains(why), "{what}: {told:?}");
    }
    for (what, why) in [("rm words@7", "app words@7 does not exist"), ("show nothing", "app nothing does not exist")] {
        let told = cluster.ask(&format!("app {what}"));
        assert!(told.code == Some(1) && told.err.contains(why), "{what}: {told:?}");
    }
    assert_eq!(cluster.ask("app rm words").code, Some(0));
    for name in ["words", "words@2"] {
        let told = cluster.ask(&format!("submit {name} books/ -o out/4"));
        assert!(told.code == Some(2) && told.err.contains("unrecognized"), "{name}: {told:?}");
    }
    // Version numbers are never reused, even for the same content.
    assert!(cluster.ask("app push words words.py").err.contains("words@3 created"));
    assert_eq!(cluster.ask("app rm words@3").code, Some(0));
    assert!(cluster.ask("app push words words.py").err.contains("words@4 created"));
    assert_eq!(cluster.ask("app show words -o name").out, "words@4\n");
    assert_eq!(cluster.ask("app ls -o name").out, "clicks@1\nwords@4\n");
    // An unreachable cluster is reported as such.
    let told = cluster.folder.run("submit words books/ -o out/4 --at 127.0.0.1:1");
    assert!(told.code == Some(1) && told.err.contains("the request to the cluster failed"), "{told:?}");
}

#[test]
fn pushed_apps_cannot_upload_files_of_the_submitting_user() {
    let mut cluster = cluster(1, 1, "--processes isolated");
    // Versions that `app push` would refuse to create.
    let versions: [(&str, &[&str], &[&str], &str); 6] = [
        ("takes", &["words.py"], &[], "words.py, which is not among"),
        ("more", &["words.py", "--file=map.py"], &["words.py"], "map.py, which is not among"),
        ("says", &["words.py", "--overwrite"], &["words.py"], "'--overwrite'"),
        ("goes", &["words.py", "--at=127.0.0.1:1"], &["words.py"], "'--at'"),
        ("other", &["books/"], &[], "is not a kind of app"),
        ("twice", &["words.py"], &["words.py", "words.py"], "two files of the app have the same name"),
    ];
    for (name, arguments, files, why) in versions {
        let file = |path: &&str| api::AppFile { path: (*path).into(), digest: vec![0; 32].into(), bytes: 1 };
        let app = api::App {
            name: if name == "other" { "wordcount" } else { "python" }.into(),
            arguments: arguments.iter().map(|flag| (*flag).into()).collect(),
            files: files.iter().map(file).collect(),
            ..Default::default()
        };
        let version =
            api::PushedApp { name: name.into(), version: 1, app: Some(app), pushed_ms: 1, ..Default::default() };
        cluster.folder.file(&format!("store/.gristmill/apps/named/{name}/0000000001"), version.encode_to_vec());
        let told = cluster.ask(&format!("submit {name} books/0.txt -o out/{name}"));
        assert!(told.code != Some(0) && told.err.contains(why), "{name}: {told:?}");
    }
    let files = cluster.folder.path().join("store/.gristmill/apps/files");
    assert!(crate::cluster::nodes::files(&files).is_empty(), "the submissions must not upload files");
    // Files that the submitting user names are uploaded.
    assert_eq!(cluster.ask("app push uses uses.py").code, Some(0));
    let done = cluster.ask("submit uses books/0.txt -o out/uses --files lib,lib/consts.py#more.py --map-only");
    assert_eq!(done.code, Some(0), "{done:?}");
    assert_eq!(crate::cluster::nodes::files(&files).len(), 2);
}

#[test]
fn files_of_apps_are_deleted_once_no_version_uses_them() {
    let mut cluster = cluster(1, 0, "");
    let folder = cluster.folder.path().join("store/.gristmill/apps/files");
    let files = || crate::cluster::nodes::files(&folder);
    let done = |cluster: &mut Cluster, what: &str| assert_eq!(cluster.ask(what).code, Some(0), "{what}");
    let make_old = || {
        let then = SystemTime::now() - Duration::from_secs(48 * 60 * 60);
        let all = files().into_iter().map(|path| std::fs::File::options().write(true).open(path).unwrap());
        all.for_each(|file| file.set_modified(then).unwrap());
    };
    done(&mut cluster, "app push words words.py");
    cluster.folder.file("words.py", WORDS.to_uppercase());
    done(&mut cluster, "app push words words.py");
    assert_eq!(files().len(), 2);
    // A day after their upload, files that no version uses are deleted.
    make_old();
    done(&mut cluster, "app rm words@1");
    assert_eq!(files().len(), 1);
    // A file that `app push` found in the cluster is kept for a while, so that the new version can refer to it.
    done(&mut cluster, "app push others words.py");
    done(&mut cluster, "app rm words");
    done(&mut cluster, "app rm others");
    assert_eq!(files().len(), 1);
    done(&mut cluster, "app push words words.py");
    make_old();
    done(&mut cluster, "app rm words");
    assert_eq!(files().len(), 0);
}

#[test]
fn app_files_changed_in_the_store_are_not_run() {
    let mut cluster = cluster(1, 1, "--processes isolated");
    assert_eq!(cluster.ask("app push words words.py").code, Some(0));
    let files = cluster.folder.path().join("store/.gristmill/apps/files");
    for path in crate::cluster::nodes::files(&files) {
        std::fs::write(path, "print('something else')\n").unwrap();
    }
    let told = cluster.ask("submit words books/0.txt -o out --max-attempts 1 --no-backups --detach");
    assert_eq!(told.code, Some(0), "{told:?}");
    let job = told.out.trim().to_string();
    until("the checksum error in the job's log", || {
        cluster.ask(&format!("job logs {job}")).out.contains("SHA-256 does not match its name")
    });
    assert!(!cluster.folder.path().join("store/out").exists());
}

#[test]
#[ignore = "slow"]
fn debug_task_runs_a_task_again() {
    let mut cluster = cluster(1, 1, "--processes isolated");
    cluster.folder.file(
        "bad.py",
        "def map(key, line):\n    if line.endswith(' 15000') and key.endswith('3.txt'): raise ValueError('no mill')\n    yield line.split()[0], 1\n\
         def reduce(key, values):\n    if key == 'rye': raise KeyError('no rye')\n    yield key, sum(values)\n",
    );
    let told = cluster.ask("submit python bad.py books/ -o out/bad --map-task-size 64KiB");
    assert_eq!(told.code, Some(3), "{told:?}");
    let again =
        told.err.split("gristmill debug-task ").nth(1).expect("the error must name the command").trim().to_string();
    assert!(again.contains(" map ") && told.err.contains("ValueError: no mill"), "{told:?}");
    let done = cluster.ask(&format!("debug-task {again} --keep kept"));
    assert_eq!(done.code, Some(3), "{done:?}");
    assert!(done.err.contains("in books/3.txt near byte") && done.err.contains("ValueError: no mill"), "{done:?}");
    let script =
        done.err.split("repeat it with: sh ").nth(1).expect("the output must name the script").trim().to_string();
    let shell = std::process::Command::new("sh").arg(script).output().unwrap();
    assert!(String::from_utf8_lossy(&shell.stderr).contains("ValueError: no mill"), "{shell:?}");
    // The job runs the code that was submitted, even if the file has changed since.
    cluster.folder.file("bad.py", "");
    let (job, task) = again.split_once(" map ").unwrap();
    let before: u32 = task.parse().unwrap();
    let done = cluster.ask(&format!("debug-task {job} map {}", before - 1));
    assert!(done.code == Some(0) && done.err.contains("succeeds here"), "{done:?}");
    assert!(done.out.lines().count() > 1000 && done.out.lines().all(|line| line.ends_with("\t1")), "{}", done.err);

    for (what, n, words) in
        [("python words.py", 1, "succeeds here"), ("wordcount", 2, "succeeds here"), ("sort", 3, "succeeds here")]
    {
        let done =
            cluster.ask(&format!("submit {what} books/ -o out/{n} --reducers 2 --map-task-size 256KiB --detach"));
        let job = done.out.trim().to_string();
        cluster.complete(&job);
        let done = cluster.ask(&format!("debug-task {job} map 1"));
        assert!(done.code == Some(0) && done.err.contains(words), "{what}: {}", done.err);
        let done = cluster.ask(&format!("debug-task {job} reduce 1"));
        assert!(done.code == Some(0) && done.err.contains(words), "{what}: {}", done.err);
        assert_eq!(done.out, cluster.folder.read(&format!("store/out/{n}/part-00001")), "{what}");
        assert_eq!(cluster.ask(&format!("debug-task {job} map 999")).code, Some(2));
    }
    // The first task's record is far longer than the task's range.
    cluster.folder.file("store/long/a.txt", "x".repeat(20 << 20) + "\n");
    let long = "def map(key, line): yield len(line), 1\ndef reduce(key, values): yield key, sum(values)\n";
    cluster.folder.file("long.py", long);
    let done = cluster.ask("submit python long.py long/ -o out/long --map-task-size 1MiB --detach");
    let long = done.out.trim().to_string();
    cluster.complete(&long);
    let done = cluster.ask(&format!("debug-task {long} map 0"));
    assert_eq!(done.out, format!("{}\t1\n", 20 << 20), "{}", done.err);

    cluster.folder.file("store/books/0.txt", "something else\n");
    let done = cluster.ask(&format!("debug-task {job} map 1"));
    assert!(done.code == Some(3) && done.err.contains("restore them"), "{}", done.err);
}

/// Ends every `sleep` of this many seconds, so that the script that called it continues.
fn wake(seconds: u32) {
    let is_it = |line: &[u8]| line == format!("sleep\0{seconds}\0").as_bytes();
    for process in std::fs::read_dir("/proc").unwrap().flatten() {
        let pid = process.file_name().to_str().and_then(|name| name.parse().ok()).and_then(Pid::from_raw);
        if let Some(pid) = pid
            && std::fs::read(process.path().join("cmdline")).is_ok_and(|line| is_it(&line))
        {
            // The process may have ended already.
            let _ = kill_process(pid, Signal::TERM);
        }
    }
}

#[test]
fn counters_are_shown_while_a_task_runs() {
    let mut cluster = cluster(1, 1, "--processes isolated");
    // Longer than any test, and different from the sleep of any other process: the task runs until the test wakes it.
    let seconds = 1_000_000 + std::process::id();
    let slow = format!(
        "#!/bin/sh\necho reporter:counter:app,seen,3 >&2\necho reporter:status:half way >&2\nsleep {seconds}\ncat\n"
    );
    cluster.folder.file("slow.sh", slow);
    let job = cluster.submit("streaming -input books/0.txt -output out -mapper slow.sh -reducer NONE -file slow.sh");
    until("the counter of a running task", || {
        let shown = cluster.ask(&format!("job show {job}")).out;
        assert!(!shown.contains("completed"), "{shown}");
        shown.contains("app:seen=3")
    });
    // Wake it repeatedly: if the worker's lease expired, the task restarts and sleeps again.
    until("the job to complete", || {
        wake(seconds);
        cluster.ask(&format!("job show {job}")).out.contains("completed")
    });
    assert!(cluster.ask(&format!("job show {job}")).out.contains("app:seen=3"));
    assert!(cluster.ask(&format!("job logs {job}")).out.contains("status: half way"));
}
