//! Opens data that earlier releases stored. This folder has a sample for each format version: the folder of a node, its
//! store, an output and a token. Samples are never changed, and stay for every later release.
//! `python/tests/test_importer.py` checks that their saved calls are reused.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

use serde_json::Value;

use super::nodes::{Node, answered};
use crate::program::{CLOCK, Ended, Folder, ended};

/// A sample, which `serve --name stone-VERSION --processes isolated` created.
struct Sample {
    version: u8,
    /// When it was created, in milliseconds since 1970.
    made_ms: i64,
    /// Where its node listened.
    address: &'static str,
}

const FORMAT_1: Sample = Sample { version: 1, made_ms: 1_797_721_000_000, address: "127.0.0.1:20101" };
const FORMAT_2: Sample = Sample { version: 2, made_ms: 1_798_332_790_000, address: "127.0.0.1:20102" };
const FORMAT_3: Sample = Sample { version: 3, made_ms: 1_798_547_947_000, address: "127.0.0.1:20103" };
const FORMAT_4: Sample = Sample { version: 4, made_ms: 1_798_690_705_000, address: "127.0.0.1:20104" };
const FORMAT_5: Sample = Sample { version: 5, made_ms: 1_798_921_446_000, address: "127.0.0.1:20105" };
const FORMAT_6: Sample = Sample { version: 6, made_ms: 1_799_153_047_000, address: "127.0.0.1:20106" };
/// Serializes the tests that start the nodes of formats 4 to 6, because their addresses are fixed.
#[cfg(feature = "scripts")]
static TURN: std::sync::Mutex<()> = std::sync::Mutex::new(());
/// The password of `admin` in all samples.
const PASSWORD: &str = "compat-admin-password-2";

/// Flags of the sample's node.
fn flags(sample: &Sample) -> String {
    let secret = if sample.version == 5 { "--secret SHOP_KEY,file=shop-key,role=analyst" } else { "" };
    format!("--name stone-{} --processes isolated --password-cost 8KiB,1 {secret}", sample.version)
}

/// Unpacks the sample, and sets the clock back to its time, because its tokens have expired since.
fn unpacked(sample: &Sample) -> Folder {
    let folder = Folder::new();
    let archive =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/it/cluster/released/{}.tar.gz", sample.version));
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(archive).args(["--strip-components=1", "-C"]).arg(folder.path());
    assert!(tar.status().unwrap().success());
    fs::rename(folder.path().join("files"), folder.path().join("store")).unwrap();
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis() as i64;
    folder.file(CLOCK, (sample.made_ms - now).to_string());
    folder
}

/// Runs a command, which must succeed, and returns what it printed.
fn out(folder: &Folder, arguments: &str) -> String {
    let ended = answered(|| folder.run(arguments));
    assert_eq!(ended.code, Some(0), "{arguments}: {ended:?}");
    ended.out
}

fn json(folder: &Folder, arguments: &str) -> Value {
    serde_json::from_str(&out(folder, &format!("{arguments} -o json"))).unwrap()
}

fn login(folder: &Folder, user: &str, password: &str, at: &str) -> Ended {
    answered(|| folder.fed(&format!("login {user} --password-stdin {at}"), format!("{password}\n")))
}

fn token_is_accepted(folder: &Folder, at: &str) {
    let mut by_token = folder.gristmill(&format!("jobs {at} -o json"));
    by_token.env("GRISTMILL_TOKEN", folder.read("token").trim());
    by_token.env("GRISTMILL_CREDENTIALS", folder.path().join("none"));
    assert_eq!(answered(|| ended(by_token.output().unwrap())).code, Some(0));
}

/// Whether `now` contains all values of `then`. A later release may add fields.
fn includes(now: &Value, then: &Value) -> bool {
    match (now, then) {
        (Value::Object(now), Value::Object(then)) => {
            then.iter().all(|(name, value)| now.get(name).is_some_and(|now| includes(now, value)))
        }
        (Value::Array(now), Value::Array(then)) => {
            now.len() == then.len() && now.iter().zip(then).all(|(a, b)| includes(a, b))
        }
        _ => now == then,
    }
}

#[test]
fn a_node_of_format_1_starts_and_runs_jobs() {
    let folder = unpacked(&FORMAT_1);
    let _node = Node::start_at(&folder, FORMAT_1.address, "", "serve", "node", &flags(&FORMAT_1));
    let at = format!("--at {}", FORMAT_1.address);

    // Sessions from before the upgrade are still valid.
    let mut then: Value = serde_json::from_str(&folder.read("jobs.json")).unwrap();
    // That release listed only these fields of an archived job, and left the others empty.
    let listed = ["id", "app", "state", "user", "submitted_ms", "ended_ms"];
    for job in then.as_array_mut().unwrap().iter_mut().filter(|job| job["maps"].is_null()) {
        job.as_object_mut().unwrap().retain(|field, _| listed.contains(&field.as_str()));
    }
    let now = json(&folder, &format!("jobs {at}"));
    assert!(includes(&now, &then), "after the upgrade:\n{now:#}\nbefore it:\n{then:#}");
    token_is_accepted(&folder, &at);

    // Passwords, roles and quotas.
    for (user, password) in [("ann", "compat-ann-password-1"), ("admin", PASSWORD)] {
        let ended = login(&folder, user, password, &at);
        assert_eq!(ended.code, Some(0), "{ended:?}");
    }
    let users = json(&folder, &format!("user list {at}")).to_string();
    assert!(users.contains("\"ann\"") && users.contains("\"admin\""), "{users}");
    assert!(out(&folder, &format!("role list {at}")).contains("loader"));

    // Histories and logs of jobs that ended.
    for job in then.as_array().unwrap() {
        let id = job["id"].as_str().unwrap();
        assert_eq!(json(&folder, &format!("job report {id} {at}"))["state"], job["state"]);
    }
    let failed = then.as_array().unwrap().iter().find(|job| job["state"] == "failed").unwrap();
    let log = out(&folder, &format!("job logs {} {at}", failed["id"].as_str().unwrap()));
    assert!(!log.is_empty());

    // A pushed app runs, and the output of a `--phase map` job can be reduced.
    out(&folder, &format!("submit words@1 books/ -o out/again {at}"));
    assert_eq!(folder.read("store/out/again/part-00000"), folder.read("store/out/pywords/part-00000"));
    out(&folder, &format!("submit wordcount out/half/ --phase reduce -o out/whole {at}"));
    assert_eq!(folder.read("store/out/whole/part-00000"), folder.read("store/out/words/part-00000"));
}

/// Starts the sample's node, and checks that it still has its token, password, jobs and reports. Returns its `--at`.
#[cfg(feature = "scripts")]
fn started(sample: &Sample, folder: &Folder) -> (Node, String) {
    let node = Node::start_at(folder, sample.address, "", "serve", "node", &flags(sample));
    for name in ["node", "store", "store/.gristmill"] {
        let mode = std::os::unix::fs::MetadataExt::mode(&fs::metadata(folder.path().join(name)).unwrap());
        assert_eq!(mode & 0o777, 0o700, "{name} must be closed to other accounts");
    }

    let at = format!("--at {}", sample.address);
    token_is_accepted(folder, &at);
    assert_eq!(login(folder, "admin", PASSWORD, &at).code, Some(0));

    // A master raises an outdated level before it leads.
    let level = json(folder, &format!("cluster status {at}"))["feature_level"].as_u64().unwrap();
    assert!(level >= gristmill_cluster::control::limits::PREVIOUS_LEVEL.into(), "{level}");

    let mut then: Value = serde_json::from_str(&folder.read("jobs.json")).unwrap();
    // Notices are not stored. They depend on the workers that have registered by now.
    for job in then.as_array_mut().unwrap() {
        job.as_object_mut().unwrap().remove("notices");
    }
    let now = json(folder, &format!("jobs {at}"));
    assert!(includes(&now, &then), "after the upgrade:\n{now:#}\nbefore it:\n{then:#}");
    for job in then.as_array().unwrap() {
        assert_eq!(json(folder, &format!("job report {} {at}", job["id"].as_str().unwrap()))["state"], job["state"]);
    }
    (node, at)
}

#[cfg(feature = "scripts")]
#[test]
fn a_node_of_format_2_starts_and_runs_jobs_with_steps() {
    let folder = unpacked(&FORMAT_2);
    let (_node, at) = started(&FORMAT_2, &folder);
    let inputs = "--input users=shop/users.csv --input orders=shop/orders.jsonl";
    out(&folder, &format!("submit cities@1 {inputs} -o out/again {at}"));
    for output in ["cities", "again"] {
        assert_eq!(folder.out(&format!("cat store/out/{output}")), "Lima\t2\nOslo\t13\n");
    }
}

#[cfg(all(feature = "parquet", feature = "scripts"))]
#[test]
fn a_node_of_format_3_starts_and_retries_a_failed_job() {
    let folder = unpacked(&FORMAT_3);
    let (_node, at) = started(&FORMAT_3, &folder);

    // The first step of this job is kept in the store. Its second step fails on purpose, at the first key.
    let failed = "a54af4cdcabf30b5-26";
    assert!(out(&folder, &format!("job logs {failed} {at}")).contains("on purpose"));
    let retry = out(&folder, &format!("job retry {failed} {at}"));
    folder.run(&format!("job watch {} {at}", retry.trim()));
    let error = json(&folder, &format!("job show {} {at}", retry.trim()))["error"]["message"].to_string();
    assert!(error.contains("step 2") && error.contains("at '2026-03-01,1.10'"), "{error}");

    let flags = "--input-format csv --output-format parquet --param times=2";
    out(&folder, &format!("submit python totals.py shop/sales.csv {flags} -o out/again {at}"));
    for output in ["totals", "again"] {
        let rows = folder.out(&format!("cat store/out/{output}"));
        assert_eq!(rows, "{\"day\":\"2026-03-01\",\"total\":\"6.70\"}\n{\"day\":\"2026-03-02\",\"total\":\"8.40\"}\n");
    }
}

/// A later release may discard the checkpoint as stale, but must not fail on it or misread it.
#[cfg(feature = "scripts")]
#[test]
fn a_checkpoint_of_format_3_gives_the_same_output() {
    let folder = unpacked(&FORMAT_3);
    let flags = "--input-format csv --output-format jsonl --checkpoint kept";
    folder.out(&format!("run python totals.py store/shop/sales.csv {flags} -o again"));
    assert_eq!(folder.read("again/part-00000.jsonl"), folder.read("local-totals/part-00000.jsonl"));
}

#[cfg(all(feature = "parquet", feature = "scripts"))]
#[test]
fn a_node_of_format_4_starts_with_its_unfinished_job() {
    let (_turn, folder) = (gristmill_engine::sync::lock(&TURN), unpacked(&FORMAT_4));
    let (_node, at) = started(&FORMAT_4, &folder);
    let by_day = json(&folder, &format!("job show {} {at}", folder.read("by-day.job").trim()));
    assert_eq!((&by_day["bad_records"], &by_day["counters"]["rows:read"]), (&1.into(), &3.into()));
    assert_eq!(json(&folder, &format!("job show {} {at}", folder.read("waited.job").trim()))["state"], "running");
    for output in ["store/out/by-day", "local-by-day"] {
        let rows = folder.out(&format!("run sort {output} -q"));
        assert_eq!(rows.lines().count(), 3, "{rows}");
        assert!(rows.contains(r#"{"item":"barley","total":"2.10","day":"2026-03-02"}"#), "{rows}");
    }
}

/// The unfinished job of the sample is a Dataset that waits for a worker of the pool `big`.
#[cfg(feature = "scripts")]
fn check_old_plan_is_refused(sample: &Sample, worker_flags: &str) {
    let _turn = gristmill_engine::sync::lock(&TURN);
    let mut folder = unpacked(sample);
    // The job restarts on the new build after one lease.
    folder.times = crate::program::BRIEF;
    let _node = Node::start_at(&folder, sample.address, "", "serve", "node", &flags(sample));
    let at = format!("--at {}", sample.address);
    assert_eq!(login(&folder, "admin", PASSWORD, &at).code, Some(0));

    let flags = "--node-secret node/node-secret --processes isolated --capability pool:big";
    let _worker =
        Node::start(&folder, "worker", "big", &format!("--masters {} {flags} {worker_flags}", sample.address));

    let job = folder.read("waited.job").trim().to_string();
    let watched = answered(|| folder.run(&format!("job watch {job} {at}")));
    assert!(watched.code == Some(3) && watched.err.contains("run the script again"), "{watched:?}");

    let jobs = json(&folder, &format!("jobs {at}"));
    let listed = jobs.as_array().unwrap().iter().find(|listed| listed["id"] == job.as_str()).unwrap();
    assert_eq!(listed["state"], "failed");
}

#[cfg(feature = "scripts")]
#[test]
#[ignore = "slow"]
fn an_unfinished_dataset_of_format_4_fails_and_says_to_run_its_script_again() {
    check_old_plan_is_refused(&FORMAT_4, "");
}

#[cfg(all(feature = "parquet", feature = "scripts"))]
#[test]
#[ignore = "slow"]
fn an_unfinished_dataset_of_format_5_fails_and_says_to_run_its_script_again() {
    check_old_plan_is_refused(&FORMAT_5, "--secret SHOP_KEY,file=shop-key");
}

/// Runs a script of a sample with today's package. It must succeed.
#[cfg(all(feature = "parquet", feature = "scripts"))]
fn run_script(folder: &Folder, arguments: &str) -> Ended {
    let mut script = folder.command(crate::tools::python("usual"));
    script.args(arguments.split(' ')).env("GRISTMILL_PROGRAM", crate::program::program());
    script.env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/python"));

    let done = ended(script.output().unwrap());
    assert_eq!(done.code, Some(0), "{done:?}");
    done
}

/// What a script prints that reads the sample's store as the folder `files`.
#[cfg(all(feature = "parquet", feature = "scripts"))]
fn printed_by(folder: &Folder, name: &str) -> String {
    fs::rename(folder.path().join("store"), folder.path().join("files")).unwrap();
    run_script(folder, name).out
}

#[cfg(all(feature = "parquet", feature = "scripts"))]
#[test]
fn a_table_of_format_5_gets_only_the_new_file() {
    let folder = unpacked(&FORMAT_5);
    // The table knows its inputs by the paths that they had when the sample was made.
    let here = folder.path().canonicalize().unwrap();
    let manifest = folder.read("local-sales/_SUCCESS").replace("/tmp/5", here.to_str().unwrap());
    folder.file("local-sales/_SUCCESS", manifest);

    folder.file("logs/2026-03-03.json", r#"{"day": "2026-03-03", "item": "barley", "sold": "6"}"#);
    assert_eq!(printed_by(&folder, "nightly.py"), "barley:6 oats:1 rye:2 wheat:4\n");
}

#[cfg(all(feature = "parquet", feature = "scripts"))]
#[test]
fn a_node_of_format_5_starts_with_its_table_and_its_role() {
    let _turn = gristmill_engine::sync::lock(&TURN);
    let folder = unpacked(&FORMAT_5);
    let (_node, at) = started(&FORMAT_5, &folder);
    assert!(out(&folder, &format!("role list {at}")).contains("analyst"));

    assert_eq!(login(&folder, "ann", "compat-ann-password-1", &at).code, Some(0));
    let jobs = json(&folder, &format!("jobs {at}"));
    let append = jobs.as_array().unwrap().iter().find(|job| job["output"] == "ann/sales").unwrap();
    let rows = out(&folder, &format!("job result {} {at}", append["id"].as_str().unwrap()));
    assert_eq!(rows.lines().count(), 3);
    assert_eq!(rows, folder.out("cat local-sales"));
}

#[cfg(all(feature = "parquet", feature = "scripts"))]
#[test]
fn tables_of_format_6_take_a_new_file_and_a_correction() {
    let folder = unpacked(&FORMAT_6);
    assert_eq!(run_script(&folder, "nightly.py local").out, "oats:2 spelt:4 wheat:3 | oats:4 spelt:8 wheat:6\n");

    // The rows of this input were compacted with those of another.
    folder.file("logs/2.json", r#"{"day": 2, "item": "oats", "sold": 20}"#);
    folder.file("logs/5.json", r#"{"day": 3, "item": "rice", "sold": 5, "shop": "mill"}"#);
    let corrected = run_script(&folder, "nightly.py local redo").out;
    assert_eq!(corrected, "oats:20 rice:5 spelt:4 wheat:3 | oats:40 rice:10 spelt:8 wheat:6\n");
}

#[cfg(all(feature = "parquet", feature = "scripts"))]
#[test]
fn a_node_of_format_6_starts_with_its_tables() {
    let _turn = gristmill_engine::sync::lock(&TURN);
    let folder = unpacked(&FORMAT_6);
    let (_node, at) = started(&FORMAT_6, &folder);
    assert!(out(&folder, &format!("job logs 22cf7891352e04f2-294 {at}")).contains("ZeroDivisionError"));

    for table in ["sales", "doubled"] {
        out(&folder, &format!("submit sort ann/{table} -o out/{table} {at}"));
        let rows = folder.out(&format!("cat store/out/{table}"));
        assert_eq!(rows.lines().count(), 3, "{rows}");
        assert_eq!(rows, folder.out(&format!("run sort local-{table} -q")));
    }
}

#[test]
fn outputs_are_readable() {
    let folder = unpacked(&FORMAT_1);
    assert_eq!(folder.out("cat local-words"), folder.read("local-words/part-00000"));
    let folder = unpacked(&FORMAT_2);
    for output in ["local-by-length", "store/out/by-length"] {
        let parts: String = (3..=6).map(|key| folder.read(&format!("{output}/{key}/part-00000"))).collect();
        assert_eq!(folder.out(&format!("cat {output}")), parts);
    }
    assert_eq!(folder.out("cat store/out/between/joined").lines().count(), 4);
    let folder = unpacked(&FORMAT_3);
    assert_eq!(folder.out("cat local-totals"), folder.read("local-totals/part-00000.jsonl"));
    assert_eq!(folder.out("cat store/out/words"), folder.read("store/out/words/part-00000.csv"));
}

#[test]
fn backups_are_restored() {
    let ann = &[("ann", "compat-ann-password-1")][..];
    let samples =
        [(FORMAT_1, ann), (FORMAT_2, &[]), (FORMAT_3, &[]), (FORMAT_4, &[]), (FORMAT_5, ann), (FORMAT_6, ann)];
    for (sample, others) in samples {
        let folder = unpacked(&sample);
        let node = Node::start(&folder, "serve", "restored", &format!("{} --restore", flags(&sample)));
        let at = format!("--at {}", node.address);
        for (user, password) in others.iter().chain(&[("admin", PASSWORD)]) {
            let ended = login(&folder, user, password, &at);
            assert_eq!(ended.code, Some(0), "{ended:?}");
        }
        let then: Value = serde_json::from_str(&folder.read("jobs.json")).unwrap();
        assert_eq!(json(&folder, &format!("jobs {at}")).as_array().unwrap().len(), then.as_array().unwrap().len());
    }
}
