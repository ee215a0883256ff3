//! Up to each limit, a cluster keeps the same data as a local run. Beyond it, both fail with the same error.

use rustix::process::Signal;
use serde_json::json;

use super::Both;
use crate::cluster::api::{JSON, http};
use crate::cluster::nodes::{Cluster, manifest};

/// Two jobs that add -1, 0, 1, 2, … to counters. An input line has a group, a number of counters and a name length.
const COUNTING: [&str; 2] =
    ["python count.py --map-only --attempts 1", "streaming -file count.sh -mapper count.sh --max-attempts 1"];
const PYTHON: &str = "import gristmill
def map(_, line):
    group, number, length = line.split()
    for n in range(int(number)): gristmill.counter(group, str(n).ljust(int(length) - 2, 'x'), n - 1)
";
const SCRIPT: &str = r#"#!/bin/sh
awk '{ for (n = 0; n < $2; n++) { name = n; while (length(name) < $3 - 2) name = name "x"
    print "reporter:counter:" $1 "," name "," n - 1 } }' >&2
"#;

/// Writes the code files of [`COUNTING`].
fn counting() -> Both {
    let both = Both::new();
    both.file("count.py", PYTHON);
    both.file("count.sh", SCRIPT);
    both
}

#[test]
#[ignore = "slow"]
fn counters_are_kept_up_to_their_bounds_and_fail_the_job_beyond() {
    let both = counting();
    // The inputs of two map tasks.
    for (n, (lines, error)) in [
        (["a 4999 50", "b 1 1024"], ""),
        (["a 2500 8", "b 2501 8"], "more than 5,000 counters"),
        (["a 6000 8", "a 1 8"], "more than 5,000 counters"),
        (["a 200 1000", "b 200 1000"], "more than 256 KiB together"),
        (["a 1 1025", "a 1 8"], "name has more than 1,024 bytes"),
        (["a 1 5000", "a 1 8"], "name has more than 1,024 bytes"),
    ]
    .into_iter()
    .enumerate()
    {
        lines.iter().zip(["in/1", "in/2"]).for_each(|(line, name)| both.file(name, format!("{line}\n")));
        for (kind, job) in COUNTING.iter().enumerate() {
            let [local, of_cluster] = ["run", "submit"].map(|command| {
                let job = if command == "run" { job.replace(" --max-attempts 1", "") } else { job.to_string() };
                let out = format!("{command}-{n}-{kind}");
                let done = both.ask(&format!("{command} {job} in/ -o {out}"));
                let code = if error.is_empty() { 0 } else { 3 };
                assert!(
                    done.code == Some(code) && done.err.contains(error),
                    "{command} {job} {lines:?}: {:.500}",
                    done.err
                );
                error.is_empty().then(|| manifest(&both.folder.path().join("store").join(out))["counters"].take())
            });
            assert!(local == of_cluster && local.is_none_or(|all| all.as_object().unwrap().len() == 5000), "{job}");
        }
    }
}

#[test]
fn the_counters_of_all_steps_are_bounded_together() {
    let both = Both::new();
    both.file("in", "x\n");
    let code = "import gristmill\ndef count(key, value):\n    for n in range(3000): gristmill.counter(len(value), n)\n    \
        yield key, value + 'x'\nsteps = [step(map=count) for _ in range(3)]";
    both.file("job.py", code);
    for command in ["run", "submit"] {
        let done = both.ask(&format!("{command} python job.py in -o {command}"));
        assert!(done.code == Some(3) && done.err.contains("more than 5,000 counters"), "{command}: {:.500}", done.err);
    }
}

#[test]
fn negative_counters_are_shown_everywhere() {
    let both = counting();
    both.file("in", "a 3 0\n".repeat(1500));
    let done = both.ask("submit python count.py in -o out");
    assert!(done.err.contains("a:0 -1,500, a:1 0, a:2 1,500"), "{done:?}");
    let (status, counters) = (both.latest(), json!({"a:0": -1500, "a:1": 0, "a:2": 1500}));
    let job = status["id"].as_str().unwrap();
    assert_eq!([&status["counters"], &both.json(&format!("job report {job} -o json"))["counters"]], [&counters; 2]);
    let get = |path: &str| http(&both.node.address, "GET", &format!("{path}/{job}"), "", "").1;
    assert_eq!(
        serde_json::from_str::<serde_json::Value>(&get("/v1/jobs")).unwrap()["negative_counters"],
        json!({"a:0": -1500})
    );
    assert!(both.ask(&format!("job show {job}")).out.contains("a:0=-1500"));
    assert!(both.ask(&format!("job report {job}")).out.contains("-1,500"));
    assert!(!cfg!(feature = "ui") || get("/ui/jobs").contains("-1,500"));
}

#[test]
fn skipped_records_are_told() {
    let both = Both::new();
    both.file("in.jsonl", "{}\n{\n");
    both.file("job.py", "def map(key, value):\n    yield 1, 1\n");
    for command in ["run", "submit"] {
        let done = both
            .ask(&format!("{command} python job.py in.jsonl --input-format json --skip-bad-records 1 -o {command}"));
        assert!(done.err.contains(&format!("skipped 1 bad record: see {command}/_bad/records.jsonl")), "{done:?}");
    }
}

/// The specs of these jobs do not fit into one response page.
#[test]
#[ignore = "slow"]
fn jobs_lists_all_pages() {
    let mut cluster = Cluster::of(1, 1);
    let input = vec!["n".repeat(250); 4].join("/");
    cluster.folder.file(&format!("store/{input}"), "");
    cluster.workers[0].signal(Signal::STOP);
    for n in 0..75 {
        let spec = json!({"app": {"name": "wordcount"}, "inputs": vec![&input; 60], "output": format!("out/{n}")});
        let request = json!({"key": n.to_string(), "spec": spec}).to_string();
        assert_eq!(http(&cluster.masters[0].address, "POST", "/v1/jobs", JSON, &request).0, 200);
    }
    let listed = cluster.folder.out(&format!("jobs -o name --at {}", cluster.masters[0].address));
    assert_eq!(listed.lines().count(), 75);
    cluster.workers[0].kill();
}
