//! Python jobs with steps on a cluster. Their outputs equal those of a local run, even if nodes or the command die.

use std::collections::{BTreeMap, BTreeSet};

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::api::{JSON, http};
use crate::cluster::nodes::{Cluster, parts, run_local};
use crate::code::steps::{RANK, as_lines, links};
use crate::process::Process;
use crate::program::{Folder, ended, until};

const PROCESSES: &str = "--processes isolated";

/// Five steps with three map tasks each, which log their step. Reducers take a while.
const FIVE: &str = "import gristmill, sys, time
def rotate(number):
    def map(key, value):
        gristmill.counter('mapped', 'records')
        words = value.split()
        if int(words[0]) % 50 == 0: print(number, file=sys.stderr)
        yield words[0], ' '.join(words[1:3] + words[:1] + words[3:])
    return map
def keep(key, values):
    if key == '0': time.sleep(0.5)
    for value in values: yield key, value
steps = [step(map=rotate(number), reduce=keep) for number in range(1, 6)]
";

/// The input of [`FIVE`], with this many bytes in each of its 1,000 lines.
fn numbers(folder: &Folder, bytes: usize) {
    let line = |n: usize| format!("{n} {} {} {}\n", n * 7 % 1000, n * 13 % 1000, "x".repeat(bytes));
    folder.file("store/numbers", String::from_iter((0..1000).map(line)));
}

/// Saves the job's file, both beside the store and in it.
fn save(folder: &Folder, code: &str) {
    folder.file("job.py", code);
    folder.file("store/job.py", code);
}

/// Checks that `out` in the store equals the output of a local run, and that no intermediate files remain.
#[track_caller]
fn is_as_local(cluster: &mut Cluster, arguments: &str) {
    run_local(&cluster.folder, &format!("run python job.py {arguments} -o ../local"));
    let [got, want] = ["store/out", "local"].map(|folder| parts(&cluster.folder.path().join(folder)));
    assert!(got == want && !want[0].1.is_empty());
    cluster.wait_until_cleared();
}

fn shown(cluster: &mut Cluster, command: &str) -> Value {
    let done = cluster.ask(&format!("{command} -o json"));
    serde_json::from_str(&done.out).unwrap_or_else(|e| panic!("{e}: {done:?}"))
}

#[test]
#[ignore = "slow"]
fn joins_and_rounds_give_the_bytes_of_a_local_run() {
    let mut cluster = Cluster::with(Folder::new(), 1, 2, PROCESSES);
    save(&cluster.folder, RANK);
    cluster.folder.file("store/links", as_lines(&links(2000)));
    let flags = "--input input=links --reducers 2 --compress gzip";
    let done = cluster.ask(&format!("submit python job.py {flags} -o out --keep-steps kept"));
    assert!(done.code == Some(0) && done.err.contains("step 3: 6,000 records"), "{}", done.err);
    is_as_local(&mut cluster, &format!("{flags} --keep-steps ../kept"));
    for step in ["links", "first", "3"] {
        let kept = |folder: &str| parts(&cluster.folder.path().join(folder).join(step));
        assert!(kept("store/kept") == kept("kept"), "{step}");
    }
}

#[test]
#[ignore = "slow"]
fn a_worker_and_the_leader_die_in_each_step_and_only_lost_maps_run_again() {
    let mut cluster = Cluster::with(Folder::new(), 3, 2, PROCESSES);
    numbers(&cluster.folder, 10_000);
    save(&cluster.folder, FIVE);
    let job = cluster.submit("python job.py numbers -o out --map-task-size 4MiB --no-backups");
    for step in 1..=5 {
        let masters = shown(&mut cluster, "cluster status")["masters"].as_array().unwrap().clone();
        let leader = &masters.iter().find(|master| master["role"] == "leader").unwrap()["address"];
        let leader = cluster.masters.iter().position(|master| master.address == *leader).unwrap();
        until("a finished map of the step", || {
            let now = shown(&mut cluster, &format!("job show {job}"));
            let is_mapped = now["pass"]["label"] == format!("step {step}") && now["maps"]["done"] != 0;
            is_mapped || now["steps"][step - 1]["done"] == true || now["ended_ms"] != 0
        });
        for node in [&mut cluster.workers[0], &mut cluster.masters[leader]] {
            node.kill();
            node.spawn(cluster.folder.path());
        }
    }
    cluster.complete(&job);
    is_as_local(&mut cluster, "numbers");
    assert_eq!(shown(&mut cluster, &format!("job show {job}"))["counters"], json!({"mapped:records": 5000}));
    // The attempts of each map task, ordered by term and counter.
    let mut attempts = BTreeMap::<_, BTreeSet<(Vec<u64>, String)>>::new();
    for line in cluster.ask(&format!("job logs {job} -o json")).out.lines() {
        let line: BTreeMap<String, Value> = serde_json::from_str(line).unwrap();
        let text = |name: &str| line[name].as_str().unwrap().to_string();
        let attempt = text("attempt").split('.').map(|number| number.parse().unwrap()).collect();
        if let Ok(step) = text("line").parse::<u8>() {
            attempts.entry((step, text("task"))).or_default().insert((attempt, text("worker")));
        }
    }
    let lost = Vec::from_iter(attempts.values().flat_map(|all| all.iter().rev().skip(1)));
    println!("{} of {} maps ran again", lost.len(), attempts.len());
    assert!(attempts.len() == 15 && lost.iter().all(|(_, worker)| worker == "w1"), "{attempts:?}");
}

#[test]
#[ignore = "slow"]
fn the_job_outlives_its_command_and_is_listed_once() {
    let mut cluster = Cluster::with(Folder::new(), 1, 1, PROCESSES);
    numbers(&cluster.folder, 1);
    save(&cluster.folder, FIVE);
    let command = format!("submit python job.py numbers -o out --at {}", cluster.masters[0].address);
    let mut submit = Process::start(&cluster.folder, "submit", &command);
    submit.says(": job ");
    submit.signal(Signal::KILL);
    until("the job's end", || shown(&mut cluster, "jobs")[0]["state"] == "completed");
    is_as_local(&mut cluster, "numbers");
    let [job] = &shown(&mut cluster, "jobs").as_array().unwrap().clone()[..] else { panic!("passes are listed") };
    let (job, pass) = (job["id"].as_str().unwrap(), job["pass"]["job"].as_str().unwrap());
    assert_eq!(cluster.ask(&format!("job result {job}")).out, cluster.folder.out("cat local"));
    assert_eq!(shown(&mut cluster, &format!("job show {pass}"))["parent"], job);
    assert!(cluster.ask(&format!("job retry {pass}")).err.contains(&format!("is a pass of job {job}")));
    let page = http(&cluster.masters[0].address, "GET", &format!("/ui/jobs/{job}"), "", "").1;
    assert_eq!(page.matches("class=\"bytes\"").count(), 5, "{page}");
    let steps = shown(&mut cluster, &format!("job show {job}"))["steps"].as_array().unwrap().clone();
    assert!(page.contains(">Time<") && steps.iter().all(|step| step["duration_ms"].as_u64() > Some(0)), "{steps:?}");
}

#[test]
fn a_pushed_app_with_steps_runs_through_the_api_and_after_another_job() {
    let mut cluster = Cluster::with(Folder::new(), 1, 1, PROCESSES);
    let code = "inputs = ['a', 'b']\ndef one(name, line): yield line.split()[0], name\n\
        steps = [step(map=one, reduce=lambda key, a, b: len(a) * 10 + len(b))]";
    cluster.folder.file("apps/both.py", code);
    cluster
        .folder
        .file("job.py", "steps = [step(map=lambda _, line: [(line[0], 1)]), step(reduce=lambda _, n: sum(n))]");
    cluster.folder.file("store/a", "x\ny\nx\n");
    cluster.folder.file("store/b", "y\n");
    assert_eq!(cluster.ask("app push both apps/both.py").code, Some(0));
    let at = cluster.masters[0].address.clone();
    let mut submit = cluster.folder.gristmill(&format!("submit both --input b=b --input a=a -o pushed --at {at}"));
    let done = ended(submit.args(["--then", "python job.py -o then"]).output().unwrap());
    assert_eq!(done.code, Some(0), "{done:?}");
    let pushed: Value = serde_json::from_str(&http(&at, "GET", "/v1/pushed?name=both", "", "").1).unwrap();
    let spec =
        json!({"app": pushed["apps"][0]["app"], "inputs": ["b", "a"], "inputNames": ["b", "a"], "output": "api"});
    let (_, job) = http(&at, "POST", "/v1/jobs", JSON, &json!({"key": "k", "spec": spec}).to_string());
    cluster.complete(serde_json::from_str::<Value>(&job).unwrap()["job"].as_str().expect(&job));
    let outputs = ["pushed", "api", "then"].map(|name| cluster.folder.out(&format!("cat store/{name}")));
    assert_eq!(outputs, ["x\t20\ny\t11\n", "x\t20\ny\t11\n", "x\t1\ny\t1\n"]);

    let mut other = spec;
    other["app"]["steps"] = other["app"]["steps"].as_str().unwrap().replace("\"1\"", "\"2\"").into();
    other["output"] = "other".into();
    let (_, job) = http(&at, "POST", "/v1/jobs", JSON, &json!({"key": "other", "spec": other}).to_string());
    let job = serde_json::from_str::<Value>(&job).unwrap()["job"].as_str().expect(&job).to_string();
    let done = cluster.ask(&format!("job watch {job}"));
    assert!(done.code == Some(3) && done.err.contains("both.py has different steps here"), "{done:?}");
}

#[test]
fn parameters_reach_a_pushed_app_by_submit_the_api_and_the_form() {
    let mut cluster = Cluster::with(Folder::new(), 1, 1, PROCESSES);
    let code = "import gristmill, os\ndef map(_, line): yield gristmill.params['a'], os.environ['B']";
    cluster.folder.file("shown.py", code);
    cluster.folder.file("store/in", "x\n");
    assert_eq!(cluster.ask("app push shown shown.py").code, Some(0));
    assert_eq!(cluster.ask("submit shown in -o submit --param a=1 --env B=2").code, Some(0));
    let at = cluster.masters[0].address.clone();
    let mut app =
        serde_json::from_str::<Value>(&http(&at, "GET", "/v1/pushed", "", "").1).unwrap()["apps"][0]["app"].take();
    app["arguments"].as_array_mut().unwrap().extend([json!("--param=a=1"), json!("--env=B=2")]);
    let request = json!({"key": "api", "spec": {"app": app, "inputs": ["in"], "output": "api"}});
    http(&at, "POST", "/v1/jobs", JSON, &request.to_string());
    let headers = format!("Content-Type: application/x-www-form-urlencoded\r\nOrigin: http://{at}\r\n");
    http(
        &at,
        "POST",
        "/ui/submit",
        &headers,
        "key=k&app=shown%401&inputs=in&output=form&flags=--param+a%3D1+--env+B%3D2",
    );
    for output in ["submit", "api", "form"] {
        until(output, || cluster.folder.run(&format!("cat store/{output}")).out == "1\t2\n");
    }
}

#[test]
#[ignore = "slow"]
fn failures_name_their_step() {
    let mut cluster = Cluster::with(Folder::new(), 1, 1, PROCESSES);
    cluster.folder.file("store/in", "a\n");
    cluster.folder.file("store/taken/file", "");
    cluster.folder.file("store/old/1/file", "");
    let code = "inputs = ['a', 'b']\ndef one(key, line): yield str(line), 1\n\
        steps = [step(inputs='a', map=one), step(name='bad', inputs=['1', 'b'], map=one, reduce=lambda *_: 1 / 0)]";
    save(&cluster.folder, code);
    for (flags, code, message) in [
        ("--input b=none -o out", 1, "no object in the store matches none"),
        ("--input b=in -o taken", 5, "output taken exists"),
        ("--input b=in -o out --keep-steps old", 5, "output old/1 exists"),
        ("--input b=in -o out --keep-steps .gristmill/kept", 1, "is reserved"),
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
}

#[test]
#[ignore = "slow"]
fn a_retry_begins_at_the_failed_step_unless_a_finished_one_is_stale() {
    let mut cluster = Cluster::with(Folder::new(), 1, 1, PROCESSES);
    let code = "inputs = ['a', 'b', 'c']\ndef one(key, line): yield 0, int(line)\ndef add(_, a, b): return sum(a) + sum(b)\n\
        steps = [step(inputs='a', map=one), step(inputs=['1', 'b'], map={'b': one}, reduce=add), \
        step(inputs=['2', 'c'], map={'c': one}, reduce=add)]";
    save(&cluster.folder, code);
    ["a", "b", "c"]
        .iter()
        .zip(["1", "x", "x"])
        .for_each(|(name, text)| drop(cluster.folder.file(&format!("store/{name}"), text)));
    let job = String::from(
        cluster.ask("submit python job.py --input a=a --input b=b --input c=c -o out --attempts 1 --detach").out.trim(),
    );
    // Corrects an input, retries a failed job, and returns the new job and whether it ran each step.
    let mut retry = |job: &str, (name, text): (&str, &str)| {
        cluster.ask(&format!("job watch {job}"));
        cluster.folder.file(&format!("store/{name}"), text);
        let job = String::from(cluster.ask(&format!("job retry {job}")).out.trim());
        cluster.ask(&format!("job watch {job}"));
        let events = cluster.ask(&format!("job events {job}")).out;
        (job, [1, 2, 3].map(|step| events.contains(&format!("step {step}"))))
    };
    let (second, steps) = retry(&job, ("b", "20"));
    assert_eq!(steps, [false, true, true]);
    let (third, steps) = retry(&second, ("a", "44"));
    assert_eq!(steps, [true; 3]);
    assert_eq!(retry(&third, ("c", "300")).1, [false, false, true]);
    assert_eq!(cluster.folder.out("cat store/out"), "0\t364\n");
}
