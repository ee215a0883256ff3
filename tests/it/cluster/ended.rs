//! What a cluster reports about jobs that have ended: the job list, logs of failed tasks, and `debug-task`.

use serde_json::Value;

use super::api::http;
use super::nodes::{Node, answered};
use crate::program::{Ended, Folder, ended, until};

fn serve(folder: &Folder) -> Node {
    folder.file("store/in/a", "one\ntwo\nthree\n");
    Node::start(folder, "serve", "data", if cfg!(feature = "scripts") { "--processes isolated" } else { "" })
}

/// Runs a command whose temporary files stay in the test's folder.
fn ask(folder: &Folder, node: &Node, arguments: &str) -> Ended {
    let arguments = format!("{arguments} --at {}", node.address);
    answered(|| ended(folder.gristmill(&arguments).env("TMPDIR", folder.path()).output().unwrap()))
}

/// Runs a job that must end with this exit code, and returns its id.
fn submit(folder: &Folder, node: &Node, arguments: &str, code: i32) -> String {
    let done = ask(folder, node, &format!("submit {arguments}"));
    assert_eq!(done.code, Some(code), "{done:?}");
    ask(folder, node, "jobs -o name").out.lines().next().unwrap().to_string()
}

#[test]
fn the_list_has_the_whole_status_of_archived_jobs() {
    let folder = Folder::new();
    let mut node = serve(&folder);
    // These long names make the job's status too large for the first read of its history file.
    let names: Vec<String> = (0..30).map(|n| format!("long/{n:0>200}")).collect();
    names.iter().for_each(|name| drop(folder.file(&format!("store/{name}"), "word\n")));
    // A job can take over the output only after the previous job is archived, so the first three get archived.
    let [short, long, lost, _] = ["in/", &names.join(" "), "in/", "in/"]
        .map(|inputs| submit(&folder, &node, &format!("wordcount {inputs} -o out --overwrite"), 0));
    // Restart the node to clear its cache.
    node.kill();
    let (cluster, number) = lost.split_once('-').unwrap();
    std::fs::remove_file(folder.path().join(format!("store/.gristmill/{cluster}/history/{number}"))).unwrap();
    node.begin(folder.path());

    let get = |path: &str| serde_json::from_str::<Value>(&http(&node.address, "GET", path, "", "").1).unwrap();
    let whole = [&long, &short].map(|job| get(&format!("/v1/jobs/{job}")));
    assert_eq!((&whole[0]["output_records"], &whole[1]["output_records"]), (&1.into(), &3.into()));
    until("whole statuses in the list", || get("/v1/jobs")["jobs"].as_array().is_some_and(|jobs| jobs[2..] == whole));
    let row = &get("/v1/jobs")["jobs"][1];
    assert_eq!((&row["id"], &row["state"]), (&lost.into(), &"JOB_STATE_COMPLETED".into()), "a job without a history");
    let table = ask(&folder, &node, "jobs -o wide").out;
    let cells: Vec<&str> = table.lines().last().unwrap().split_whitespace().collect();
    assert_eq!((&cells[..4], &cells[6..]), (&[&short, "wordcount", "completed", "1/1"][..], &["out", "3"][..]));
}

#[cfg(feature = "scripts")]
#[test]
fn a_failed_python_task_leaves_its_traceback_and_can_be_repeated() {
    let folder = Folder::new();
    let node = serve(&folder);
    folder.file("bad.py", "def check(line): raise ValueError('no mill')\ndef map(key, line): yield check(line), 1\n");
    let job = submit(&folder, &node, "python bad.py in/ -o out --attempts 1", 3);
    let mut logs = String::new();
    until("the task's error in the logs", || {
        logs = ask(&folder, &node, &format!("job logs {job}")).out;
        logs.contains("map task 0 failed")
    });
    assert!(logs.contains("] Traceback (most recent call last):\n") && logs.contains("line 2, in map\n"), "{logs}");

    let again = ask(&folder, &node, &format!("debug-task {job} map 0"));
    assert_eq!((again.code, again.err.matches("Traceback").count()), (Some(3), 1), "{again:?}");
    let script = again.err.split("repeat it with: sh ").nth(1).unwrap().trim();
    let shell = ended(folder.command("sh").arg(script).output().unwrap());
    assert!(shell.err.contains("ValueError: no mill"), "{shell:?}");

    folder.file("store/in/a", "changed\n");
    let changed = ask(&folder, &node, &format!("debug-task {job} map 0"));
    assert!(changed.err.contains("they had 14 bytes for 1 map task, and now"), "{changed:?}");
}

#[cfg(feature = "scripts")]
#[test]
fn debug_task_divides_by_lines_and_prints_parts_by_key() {
    let folder = Folder::new();
    let node = serve(&folder);
    folder.file("store/in/empty", "");
    let by_lines = "-inputformat NLineInputFormat -D mapreduce.input.lineinputformat.linespermap=2";
    let job = submit(&folder, &node, &format!("streaming -mapper cat -reducer NONE {by_lines} -input in/ -o lines"), 0);
    for (task, lines) in [(0, "0\tone\n4\ttwo\n"), (1, "8\tthree\n")] {
        let again = ask(&folder, &node, &format!("debug-task {job} map {task}"));
        assert_eq!(again.out, lines, "{again:?}");
    }
    folder.file("keys.py", "def map(key, line): yield line, 1\ndef reduce(key, values): yield key, sum(values)\n");
    let job = submit(&folder, &node, "python keys.py in/a -o keys --split-by-key --reducers 1", 0);
    let again = ask(&folder, &node, &format!("debug-task {job} reduce 0"));
    assert!(again.out.lines().count() == 3 && again.err.contains("succeeds here: 3 records"), "{again:?}");

    // A text is a glob only if nothing has that name.
    for name in ["odd/d[a]/x", "odd/da/x", "odd/f[", "odd/g[a]", "odd/ga"] {
        folder.file(&format!("store/{name}"), format!("{name}\n"));
    }
    folder.file("lines.py", "def map(key, line): yield None, line\n");
    let cases =
        [("odd/d[a]", "odd/d[a]/x"), ("odd/f[", "odd/f["), ("odd/g[a]", "odd/g[a]"), ("odd/d[a-c]", "odd/da/x")];
    for (input, file) in cases {
        let job = submit(&folder, &node, &format!("python lines.py {input} -o copy --overwrite --map-only"), 0);
        let again = ask(&folder, &node, &format!("debug-task {job} map 0"));
        assert_eq!(again.out, format!("{file}\n"), "{input}: {again:?}");
    }
}

#[cfg(feature = "wasm")]
#[test]
fn a_task_logs_that_it_compiles_its_app() {
    let folder = Folder::new();
    let node = serve(&folder);
    folder.file("app.wasm", b"\0asm\x01\0\0\0");
    let job = submit(&folder, &node, "wasm app.wasm in/ -o out --attempts 1", 3);
    until("the status in the logs", || {
        ask(&folder, &node, &format!("job logs {job}")).out.contains("status: compiling app.wasm\n")
    });
}
