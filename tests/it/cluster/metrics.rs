//! Monitoring of nodes: metrics for Prometheus, their values and who may read them. Also logs in JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::access::{ask, user};
use super::api::http;
use super::nodes::{Node, free_port, logged_in, texts, users};
use crate::program::{BRIEF, Folder, until};

/// The metrics of a node, by name with labels.
fn told(at: &str) -> BTreeMap<String, f64> {
    let (code, text) = http(at, "GET", "/metrics", "", "");
    assert_eq!(code, 200, "{at}: {text}");
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines
        .map(|line| line.rsplit_once(' ').map(|(name, value)| (name.into(), value.parse().unwrap())).unwrap())
        .collect()
}

/// A free address for metrics that need no login, and the flag that serves them there.
fn open() -> (String, String) {
    let at = format!("127.0.0.1:{}", free_port());
    (at.clone(), format!(" --metrics {at}"))
}

/// The table in docs/reference/metrics.md: the names of metrics, and the role that exports each.
fn documented() -> BTreeMap<String, String> {
    let text = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/metrics.md")).unwrap();
    let rows = text.lines().filter_map(|line| line.strip_prefix("| `")?.split_once("` | "));
    let named = rows.filter(|(name, _)| name.starts_with("gristmill_") || name.starts_with("process_"));
    named.map(|(name, rest)| (name.to_string(), rest.split(" | ").nth(2).unwrap().to_string())).collect()
}

#[test]
fn metrics_of_every_role_are_documented() {
    check_metrics_of_every_role(|_| ());
}

#[test]
#[ignore = "needs promtool, from Debian's package prometheus"]
fn metrics_of_every_role_are_valid() {
    check_metrics_of_every_role(|text| {
        let mut check = Command::new("promtool");
        check.args(["check", "metrics"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut check = check.spawn().unwrap();
        check.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
        let done = check.wait_with_output().unwrap();
        let said = [done.stdout, done.stderr].map(|said| String::from_utf8(said).unwrap()).concat();
        assert!(done.status.success() && said.is_empty(), "{said}\n{text}");
    });
}

/// Compares the metrics of a master, a worker and `serve` with the manual, and passes the text of each to `check`.
fn check_metrics_of_every_role(check: impl Fn(&str)) {
    let folder = Folder::new();
    texts(&folder, 20);
    let [(master_at, of_master), (worker_at, of_worker), (serve_at, of_serve)] = [open(), open(), open()];
    let master = Node::start(&folder, "master", "m1", &of_master);
    let _worker = Node::worker(&folder, "w1", &format!("--masters {}{of_worker}", master.address));
    let serve = Node::start(&folder, "serve", "s", &of_serve);
    for (at, output) in [(&master.address, "a"), (&serve.address, "b")] {
        folder.out(&format!("submit wordcount books/ -o out/{output} --at {at}"));
        // Also submit a job that fails.
        let failed = folder.run(&format!("submit wordcount books/ --phase reduce -o out/{output}-none --at {at}"));
        assert_ne!(failed.code, Some(0));
    }
    let known = documented();
    assert!(known.len() > 30, "{known:?}");
    for (at, roles) in [
        (&master_at, &["node", "master", "leader"][..]),
        (&worker_at, &["node", "worker"]),
        (&serve_at, &["node", "master", "leader", "worker"]),
    ] {
        let mut text = String::new();
        until("metrics of the jobs", || {
            text = http(at, "GET", "/metrics", "", "").1;
            let has = |name: &str| text.lines().any(|line| !line.starts_with('#') && line.contains(name));
            // A leader that was paused exports no metrics of the cluster until it leads again.
            (has("attempt") || has("jobs_ended")) && (has("gristmill_slots") || !roles.contains(&"leader"))
        });
        check(&text);
        let names: BTreeSet<&str> =
            text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()).collect();
        for name in &names {
            let of = known.get(*name).unwrap_or_else(|| panic!("docs/reference/metrics.md does not list {name}"));
            assert!(
                roles.contains(&of.as_str()),
                "{roles:?} export {name}, but docs/reference/metrics.md lists it for {of}"
            );
        }
        // This cluster has no pools and no certificates, and perhaps had no failures and errors.
        let may_lack = |name: &str| ["_pool_", "_tls_", "failures", "errors"].iter().any(|part| name.contains(part));
        let all = known.iter().filter(|(name, of)| roles.contains(&of.as_str()) && !may_lack(name));
        let missing: Vec<&String> = all.map(|(name, _)| name).filter(|name| !names.contains(name.as_str())).collect();
        assert!(missing.is_empty(), "{roles:?} do not export {missing:?}");
    }
}

#[test]
fn metrics_count_jobs_attempts_and_calls() {
    let folder = Folder::new();
    texts(&folder, 30);
    let (at, flag) = open();
    let node = Node::start(&folder, "serve", "data", &format!("{flag} --slots 2"));
    let done = |name: &str| told(&at).get(name).copied();
    assert_eq!(
        done("gristmill_jobs_submitted_total"),
        Some(0.0),
        "a counter must start at 0, or its first increase is lost"
    );
    until("the worker to register", || {
        done("gristmill_workers{state=\"ready\"}") == Some(1.0) && done("gristmill_slots") == Some(2.0)
    });
    assert_eq!(done("gristmill_worker_slots"), Some(2.0));
    for n in 0..3 {
        // Backup attempts would be counted as well.
        let job = format!("submit wordcount books/ -o out/{n} --reducers 2 --no-backups --at {}", node.address);
        folder.out(&job);
    }
    let failed = folder.run(&format!("submit wordcount books/ --phase reduce -o out/none --at {}", node.address));
    assert_ne!(failed.code, Some(0), "{failed:?}");
    let mut all = BTreeMap::new();
    until("a leader that has counted all jobs", || {
        all = told(&at);
        all.get("gristmill_jobs_ended_total{reason=\"input\",state=\"failed\"}") == Some(&1.0)
            && all.contains_key("gristmill_slots")
    });
    let is = |name: &str, value: f64| assert_eq!(all.get(name), Some(&value), "{name} of {all:#?}");
    is("gristmill_jobs_submitted_total", 4.0);
    is("gristmill_jobs_ended_total{reason=\"none\",state=\"completed\"}", 3.0);
    is("gristmill_job_duration_seconds_count{state=\"completed\"}", 3.0);
    // The failed job had no tasks.
    is("gristmill_job_start_delay_seconds_count", 3.0);
    is("gristmill_worker_attempt_duration_seconds_count{outcome=\"done\",stage=\"reduce\"}", 6.0);
    is("gristmill_api_calls_total{call=\"Jobs/Submit\",code=\"Ok\"}", 4.0);
    is("gristmill_api_call_duration_seconds_count{call=\"Jobs/Submit\"}", 4.0);
    is("gristmill_raft_is_leader", 1.0);
    is("gristmill_raft_voters", 1.0);
    is("gristmill_jobs{state=\"mapping\"}", 0.0);
    let some = |name: &str| assert!(all.get(name).is_some_and(|value| *value > 0.0), "{name} of {all:#?}");
    some("gristmill_raft_fsync_duration_seconds_count");
    some("gristmill_store_call_duration_seconds_count{call=\"put\"}");
    some("gristmill_raft_log_size_bytes");
    some("gristmill_worker_shuffle_bytes_total");
    some("process_cpu_seconds_total");
    some("process_open_fds");
    assert!(all["gristmill_disk_available_bytes"] < all["gristmill_disk_size_bytes"]);
    // An error is counted once with its code, also if the request came over JSON.
    assert_eq!(http(&node.address, "GET", "/v1/jobs/0-0", "", "").0, 404);
    until("the error to be counted", || {
        done("gristmill_api_calls_total{call=\"Jobs/Get\",code=\"NotFound\"}") == Some(1.0)
    });
}

#[test]
fn metrics_need_a_right_except_at_their_own_address() {
    let folder = Folder::new();
    let (open_at, flag) = open();
    let master = Node::start(&folder, "master", "m1", &format!("{}{flag}", users(&folder)));
    let at = master.address.as_str();
    let admin = logged_in(&folder, &format!("--at {at}"));
    let get = |at: &str, token: &str| http(at, "GET", "/metrics", &format!("Authorization: Bearer {token}\r\n"), "");
    let (code, why) = http(at, "GET", "/metrics", "", "");
    assert!(code == 401 && why.contains("the request is not authenticated"), "{code}: {why}");
    assert_eq!(get(at, "none").0, 401);
    assert!(get(at, &admin).1.contains("gristmill_raft_is_leader"));
    ask(at, &admin, "POST", "/v1/roles/blind", json!({"rights": ["jobs.submit"]}), 200);
    let (code, why) = get(at, &user(at, &admin, "bob", "blind"));
    assert!(code == 403 && why.contains("cluster.read"), "{code}: {why}");
    assert_eq!(get(at, &user(at, &admin, "ann", "reader")).0, 200);
    // The unauthenticated address serves only metrics and health checks.
    until("the master to be ready", || http(&open_at, "GET", "/readyz", "", "").0 == 200);
    for (path, code) in
        [("/metrics", 200), ("/healthz", 200), ("/readyz", 200), ("/v1/jobs", 404), ("/v1/openapi.json", 404)]
    {
        assert_eq!(http(&open_at, "GET", path, "", "").0, code, "{path}");
    }
    let lone = Node::start(&folder, "worker", "w1", "--masters 127.0.0.1:1");
    let (code, why) = http(&lone.address, "GET", "/metrics", "", "");
    assert!(code == 403 && why.contains("--metrics ADDRESS"), "{code}: {why}");
    let alone = Node::start(&folder, "master", "m2", "");
    assert_eq!(http(&alone.address, "GET", "/metrics", "", "").0, 200, "without logins, everybody may read metrics");
}

#[test]
fn json_logs_contain_the_events_of_jobs_and_workers() {
    let folder = Folder::timed(BRIEF);
    texts(&folder, 20);
    folder.file("fails.sh", "#!/bin/sh\necho the secret of a script >&2\nexit 3\n");
    let mut master = Node::spawned(&folder, "master", "m1", "--log-format json");
    let lines = |node: &Node| -> Vec<Value> {
        let said = std::fs::read_to_string(folder.path().join(format!("{}.log", node.name))).unwrap();
        // The last line may be incomplete.
        let whole = said.rsplit_once('\n').map_or("", |(whole, _)| whole);
        whole.lines().map(|line| serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}"))).collect()
    };
    let says = |node: &Node, message: &str| {
        let mut found = None;
        until(message, || {
            found = lines(node).into_iter().find(|line| line["message"] == message);
            found.is_some()
        });
        found.unwrap()
    };
    assert_eq!(says(&master, "ready")["role"], "master");
    // A leader logs only workers that register after it has read the state. It may be ready before that.
    says(&master, "leads");
    let mut worker = Node::spawned(
        &folder,
        "worker",
        "w1",
        &format!("--masters {} --log-format json --processes isolated --sandbox auto --name w1", master.address),
    );
    assert!(says(&worker, "registered")["incarnation"].as_u64() > Some(0));
    assert_eq!(says(&master, "worker joined")["worker"], "w1");
    let at = &master.address;
    let failed = folder.run(&format!(
        "submit streaming -input books -mapper fails.sh -file fails.sh -reducer cat -output out --max-attempts 1 --at {at}"
    ));
    assert_ne!(failed.code, Some(0), "{failed:?}");
    let ended = says(&master, "job ended");
    let submitted = says(&master, "job submitted");
    let attempt = says(&master, "attempt failed");
    assert_eq!(
        (&ended["state"], &ended["reason"], &ended["level"]),
        (&json!("failed"), &json!("task_failed"), &json!("warn"))
    );
    assert!(submitted["job"].is_string() && submitted["job"] == ended["job"] && attempt["job"] == ended["job"]);
    assert_eq!((&attempt["worker"], &attempt["cause"]), (&json!("w1"), &json!("app")));
    assert!(
        attempt["task"].as_str().unwrap().starts_with("map ") && attempt["attempt"].as_str().unwrap().contains('.')
    );
    assert!(submitted["time"].as_str().unwrap().ends_with('Z') && submitted["app"] == "streaming");
    worker.kill();
    assert_eq!(says(&master, "worker lost")["worker"], "w1");
    for line in lines(&master) {
        assert!(
            !line.to_string().contains("secret of a script"),
            "output of user code must be only in its job's log: {line}"
        );
    }
    master.signal(rustix::process::Signal::TERM);
    assert_eq!(master.wait(), Some(0));
    // The reason why a node does not start is logged as JSON, too.
    let taken = folder
        .run("master --no-login --data m3 --store store --listen 127.0.0.1:1 --advertise nowhere --log-format json");
    let line: Value = serde_json::from_str(&taken.err).unwrap_or_else(|e| panic!("{e}: {taken:?}"));
    assert!(taken.code == Some(1) || taken.code == Some(4), "{taken:?}");
    assert_eq!(line["level"], "error");
}
