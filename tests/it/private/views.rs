//! No route or page shows a user's data to a role that lacks the right to it.
//!
//! Ann runs jobs whose records, variables and keys contain a mark. Everybody then asks every route of the OpenAPI
//! document, every page that a link leads to, and the streams that update these pages.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use gristmill_cluster::control::rights::{Principal, Right, Rights, outline, visible};
use gristmill_proto::v1 as api;
use regex::Regex;
use serde_json::{Value, json};

use crate::browser::guarded::{FORM, asked, cookie};
use crate::cluster::access::{PASSWORD, ask, bearing, user};
use crate::cluster::api::http;
use crate::cluster::nodes::{Node, logged_in, users};
use crate::program::{Ended, Folder, PATIENCE, ended, program, until};
use crate::tools;

const MARK: &str = "zqmark";
/// How JSON writes bytes that begin with the mark.
const MARK_IN_BASE64: &str = "enFtYXJr";
const RECORD: &str = "zqmark-record";
const VARIABLE: &str = "zqmark-variable";
const KEY: &str = "zqmark-key";

/// Fails where its variable `FAULT` says.
const JOB_FILE: &str = r#"import os

import gristmill

variable = "zqmark-variable"
if "FAULT" == "import":
    raise LookupError(variable)


def map(_, line):
    print(variable, line, flush=True)
    gristmill.status(line)
    gristmill.counter("seen", line, 1)
    if "FAULT" == "map":
        raise LookupError(variable)
    if "FAULT" == "crash":
        os.abort()
    yield "zqmark-key", line
    yield "zqmark-key", line


def reduce(key, lines):
    if "FAULT" == "reduce":
        raise LookupError(variable, list(lines))
    yield key, sum(1 for _ in lines)
"#;

/// Fails after it has printed its input and a variable.
const SCRIPT: &str = r#"cat >&2
echo "reporter:counter:seen,$VARIABLE,1" >&2
echo "$VARIABLE" >&2
exit 3
"#;

const MRJOB: &str = r#"from mrjob.job import MRJob

variable = "zqmark-variable"


class Job(MRJob):
    def mapper(self, _, line):
        yield "zqmark-key", line

    def reducer(self, key, lines):
        raise LookupError(variable, key, list(lines))


if __name__ == "__main__":
    Job.run()
"#;

/// Fails with its input as the message.
#[cfg(feature = "wasm")]
const WASM: &str =
    "(call $log (local.get $at) (local.get $len)) (call $return (i32.const 1) (local.get $at) (local.get $len))";

/// Prints the ids of three jobs: one fails in a function, one in the conversion of its rows, and one skips a record.
const DATASETS: &str = r#"import gristmill as gm

variable = "zqmark-variable"


def zqmark_fail(rows):
    raise LookupError(variable, rows)


def zqmark_skip(row):
    if row["n"] == 1:
        raise LookupError(variable, row["text"])
    return row


gm.connect(at="ADDRESS", python="python3", name=variable, detach=True)
rows = gm.from_list([{"key": "zqmark-key", "text": "zqmark-record", "n": n} for n in (1, 2)], parts=1)
print(rows.group_by("key").map_groups(zqmark_fail).write_json("ann/groups").job)
print(rows.map(lambda row: {variable: [row["n"], row["text"], {row["key"]: 1}]}).write_parquet("ann/mixed").job)
print(rows.map(zqmark_skip, on_error="skip").write_json("ann/table", partition_by="key", append=True).job)
"#;

/// A logged-in user.
struct Person {
    name: &'static str,
    token: String,
    /// The header with the cookie of the pages.
    cookie: String,
}

/// One of Ann's jobs.
struct Job {
    id: String,
    /// The state in which it ends, as in `JOB_STATE_FAILED`.
    state: &'static str,
    /// The marks that Ann sees in its status, events and logs.
    marks: &'static [&'static str],
}

struct Site {
    node: Node,
    folder: Folder,
    admin: String,
}

impl Site {
    fn start() -> Self {
        let folder = Folder::new();
        let flags = format!("--name stone --slots 2 --processes isolated{}", users(&folder));
        let node = Node::start(&folder, "serve", "data", &flags);
        let admin = logged_in(&folder, &format!("--at {}", node.address));
        Self { node, folder, admin }
    }

    fn add_person(&self, name: &'static str, role: &str) -> Person {
        let at = &self.node.address;
        let token = user(at, &self.admin, name, role);
        let form = format!("user={name}&password={}", PASSWORD.replace(' ', "+"));
        let (_, head, _) = asked(at, "POST", "/ui/login", &format!("{FORM}Origin: http://{at}\r\n"), &form);
        Person { name, token, cookie: cookie(&head) }
    }

    /// Adds a user with a role of the same name.
    fn add_person_with(&self, name: &'static str, rights: &[&str]) -> Person {
        ask(&self.node.address, &self.admin, "POST", &format!("/v1/roles/{name}"), json!({"rights": rights}), 200);
        self.add_person(name, name)
    }

    fn run(&self, person: &Person, arguments: &str) -> Ended {
        let mut command = self.folder.gristmill(arguments);
        command.env("GRISTMILL_MASTER", &self.node.address).env("GRISTMILL_TOKEN", &person.token);
        ended(command.output().unwrap())
    }

    #[track_caller]
    fn out(&self, person: &Person, arguments: &str) -> String {
        let done = self.run(person, arguments);
        assert_eq!(done.code, Some(0), "{arguments}: {done:?}");
        done.out.trim().into()
    }

    /// The status code and the body of a route or a page.
    fn request(&self, person: &Person, verb: &str, path: &str) -> (u16, String) {
        let headers = if path.starts_with("/ui/") { person.cookie.clone() } else { bearing(&person.token) };
        let body = if path.ends_with("/retry") { r#"{"key": "again"}"# } else { "{}" };
        let mut answer = (0, String::new());
        until("an available master", || {
            let (code, _, text) =
                asked(&self.node.address, verb, path, &headers, if verb == "GET" { "" } else { body });
            answer = (code, text);
            code != 503
        });
        answer
    }

    #[track_caller]
    fn get(&self, person: &Person, path: &str) -> String {
        let (code, text) = self.request(person, "GET", path);
        assert_eq!(code, 200, "{} at {path}: {text}", person.name);
        text
    }

    /// The events of a page's stream, up to its first content or its refusal. The stream itself never ends.
    fn first_events(&self, person: &Person, path: &str) -> String {
        let at = &self.node.address;
        let mut stream = TcpStream::connect(at).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        // HTTP/1.0, so that the body is not sent in chunks.
        write!(stream, "GET {path} HTTP/1.0\r\nHost: {at}\r\n{}\r\n", person.cookie).unwrap();

        let mut events = String::new();
        let mut previous = String::new();
        for line in BufReader::new(stream).lines() {
            let line = line.unwrap();
            events.push_str(&line);
            events.push('\n');

            let is_refused = previous == "event: trouble" && !line.contains("slow to answer");
            if is_refused || line == "event: current" {
                return events;
            }
            previous = line;
        }
        panic!("{path} has ended for {}: {events}", person.name)
    }

    fn status(&self, person: &Person, job: &str) -> Value {
        serde_json::from_str(&self.get(person, &format!("/v1/jobs/{job}"))).unwrap()
    }

    /// The status, the events and the logs of a job.
    fn all_about(&self, person: &Person, job: &str) -> String {
        ["", "/events", "/logs"].map(|route| self.get(person, &format!("/v1/jobs/{job}{route}"))).concat()
    }

    /// The verb and the path of each route, for each of these jobs.
    fn routes(&self, person: &Person, jobs: &[String]) -> BTreeSet<(String, String)> {
        let document: Value = serde_json::from_str(&self.get(person, "/v1/openapi.json")).unwrap();
        let parameter = Regex::new(r"\{\w+\}").unwrap();
        let mut routes = BTreeSet::new();
        for (path, verbs) in document["paths"].as_object().unwrap() {
            for verb in verbs.as_object().unwrap().keys() {
                let name = if verb == "get" { "ann/in.txt" } else { "nothing" };
                for job in jobs {
                    let path = path.replace("{job}", job);
                    routes.insert((verb.to_uppercase(), parameter.replace_all(&path, name).into_owned()));
                }
            }
        }

        // Later requests need the session.
        routes.retain(|(_, path)| path != "/v1/auth/logout");
        for path in ["/v1/data?pattern=ann/", "/v1/pushed?name=tool", "/metrics"] {
            routes.insert(("GET".into(), path.into()));
        }
        routes
    }

    /// The answers to these routes, by verb and path.
    fn ask_all(&self, person: &Person, routes: &BTreeSet<(String, String)>) -> BTreeMap<String, String> {
        let mut answers = BTreeMap::new();
        for (verb, path) in routes {
            let (code, text) = self.request(person, verb, path);
            if path.ends_with("/retry") {
                assert_ne!(code, 200, "{} retries {path}: {text}", person.name);
            }
            answers.insert(format!("{verb} {path}"), text);
        }
        answers
    }

    /// The pages at these paths, their streams, and all that their links lead to, by path.
    fn crawl(&self, person: &Person, mut paths: Vec<String>) -> BTreeMap<String, String> {
        let link = Regex::new(r##"(?:href|data-live)="(/ui/[^"#]*)"##).unwrap();
        let mut pages = BTreeMap::new();
        while let Some(path) = paths.pop() {
            // A page may repeat its own address. Another order of a table, or the log of one task, adds no text.
            let is_skipped = [MARK, "/assets/", "by=", "task="].iter().any(|part| path.contains(part));
            if is_skipped || pages.contains_key(&path) {
                continue;
            }

            let is_stream = path.starts_with("/ui/live/");
            let html = if is_stream { self.first_events(person, &path) } else { self.request(person, "GET", &path).1 };
            paths.extend(link.captures_iter(&html).map(|found| found[1].replace("&amp;", "&")));
            pages.insert(path, html);
        }
        pages
    }
}

fn is_marked(text: &str) -> bool {
    text.contains(MARK) || text.contains(MARK_IN_BASE64)
}

#[track_caller]
fn assert_unmarked(text: &str, place: &str) {
    assert!(!is_marked(text), "{place} has the mark: {text}");
}

/// Submits a job of each kind, and waits until all have ended.
fn run_jobs(site: &Site, ann: &Person) -> Vec<Job> {
    let folder = &site.folder;
    folder.file("in.txt", format!("{RECORD}\n"));
    folder.file("pairs.txt", format!("{KEY}\t{RECORD}\n"));
    folder.file("store/shared/in.txt", "rye\n");
    for name in ["in.txt", "pairs.txt"] {
        site.out(ann, &format!("data put {name} ann/{name}"));
    }

    for fault in ["map", "reduce", "crash", "none"] {
        folder.file(&format!("{fault}.py"), JOB_FILE.replace("FAULT", fault));
    }
    // `submit` loads the file too, so only the worker's import may fail.
    folder.file("import.py", JOB_FILE.replace(r#""FAULT" == "import""#, r#""GRISTMILL_TOKEN" not in os.environ"#));
    folder.file("fail.sh", SCRIPT);
    folder.file("steps.py", MRJOB);

    let failed = "JOB_STATE_FAILED";
    let completed = "JOB_STATE_COMPLETED";
    let streaming = format!("streaming --files fail.sh --cmdenv VARIABLE={VARIABLE}");
    let mrjob = format!("mrjob --python {} steps.py ann/in.txt", tools::python("mrjob").display());
    let mut table: Vec<(String, &str, &[&str])> = vec![
        ("python import.py ann/in.txt".into(), failed, &[VARIABLE]),
        ("python map.py ann/in.txt".into(), failed, &[RECORD, VARIABLE]),
        ("python reduce.py ann/in.txt".into(), failed, &[RECORD, VARIABLE, KEY]),
        ("python crash.py ann/in.txt".into(), failed, &[RECORD, VARIABLE]),
        ("python none.py ann/in.txt".into(), completed, &[RECORD, VARIABLE, MARK_IN_BASE64]),
        (format!("{streaming} --mapper ./fail.sh ann/in.txt"), failed, &[RECORD, VARIABLE]),
        (format!("{streaming} --mapper cat --reducer ./fail.sh ann/pairs.txt"), failed, &[RECORD, VARIABLE, KEY]),
        // Others may read this input, so only the right to Ann's data keeps them from a retry.
        (format!("{streaming} --mapper ./fail.sh shared/in.txt"), failed, &[VARIABLE]),
        (mrjob, failed, &[RECORD, VARIABLE, KEY]),
        ("reverse-links --edges ann/in.txt".into(), failed, &[RECORD]),
    ];
    #[cfg(feature = "wasm")]
    {
        folder.file("app.wasm", crate::code::wasm::map(WASM));
        table.push(("wasm app.wasm ann/in.txt".into(), failed, &[RECORD]));
    }

    let mut jobs = Vec::new();
    for (number, (job, state, marks)) in table.into_iter().enumerate() {
        let id = site.out(ann, &format!("submit {job} -o ann/{MARK}-{number} --max-attempts 1 --detach"));
        jobs.push(Job { id, state, marks });
    }

    folder.file("wait.sh", "sleep 3600\n");
    let waits = format!("streaming --files wait.sh --cmdenv VARIABLE={VARIABLE} --mapper ./wait.sh ann/in.txt");
    let id = site.out(ann, &format!("submit {waits} -o ann/never --detach"));
    ask(&site.node.address, &ann.token, "POST", &format!("/v1/jobs/{id}/cancel"), json!({"reason": RECORD}), 200);
    jobs.push(Job { id, state: "JOB_STATE_CANCELLED", marks: &[RECORD, VARIABLE] });

    folder.file("datasets.py", DATASETS.replace("ADDRESS", &site.node.address));
    let mut python = folder.command(tools::python("package"));
    python.args(["-B", "datasets.py"]).env("GRISTMILL_PROGRAM", program()).env("GRISTMILL_TOKEN", &ann.token);
    python.env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/python"));
    let done = ended(python.output().unwrap());
    assert_eq!(done.code, Some(0), "{}", done.err);
    let ends: [(&str, &[&str]); 3] =
        [(failed, &[RECORD, VARIABLE, KEY]), (failed, &[VARIABLE]), (completed, &[RECORD, VARIABLE])];
    assert_eq!(done.out.lines().count(), ends.len(), "{done:?}");
    for (id, (state, marks)) in done.out.lines().zip(ends) {
        jobs.push(Job { id: id.into(), state, marks });
    }

    for job in &jobs {
        site.get(ann, &format!("/v1/jobs/{}/watch", job.id));
    }
    jobs
}

/// Ann sees her marks, and so does a reader.
fn check_rightful_views(site: &Site, people: [&Person; 2], jobs: &[Job]) {
    for person in people {
        for job in jobs {
            let status = site.status(person, &job.id);
            assert_eq!(status["state"], job.state, "{status}");
            assert_eq!(status["withheld"], "", "{status}");
            for mark in job.marks {
                // A worker may store the last lines of a log after its report.
                until(&format!("{mark} in {status}"), || site.all_about(person, &job.id).contains(mark));
            }
            assert!(site.get(person, &format!("/ui/jobs/{}", job.id)).contains(MARK), "{status}");
        }
        assert!(site.get(person, "/v1/pushed").contains(VARIABLE));
        assert!(site.get(person, &format!("/ui/?search={MARK}")).contains(&jobs[0].id));
        assert!(site.first_events(person, &format!("/ui/live/?search={MARK}")).contains(&jobs[0].id));
    }
}

/// The search would find a leak: among the answers to those who have the right, it finds the mark in each kind of place.
fn check_search(answers: &BTreeMap<String, String>, job: &str) {
    let places = [
        "/ui/",
        "/ui/jobs/JOB",
        "/ui/jobs/JOB/log",
        "/ui/jobs/JOB/events",
        "/ui/jobs/JOB/report",
        "/ui/live/",
        "/ui/live/jobs/JOB",
        "/ui/live/jobs/JOB/log",
        "GET /v1/jobs",
        "GET /v1/jobs/JOB",
        "GET /v1/jobs/JOB/events",
        "GET /v1/jobs/JOB/logs",
        "GET /v1/jobs/JOB/watch",
        "GET /v1/pushed",
    ];
    for place in places {
        let answer = answers.get(&place.replace("JOB", job));
        assert!(answer.is_some_and(|text| is_marked(text)), "{place} lacks the mark: {answer:?}");
    }
}

/// The operator sees what failed and where, and is told which right shows the rest.
fn check_outline(site: &Site, operator: &Person, job: &str) {
    let status = site.status(operator, job);
    assert_eq!(status["principal"], "ann");
    assert_eq!(status["spec"]["app"]["name"], "python");
    assert_eq!(status["spec"]["app"]["files"], json!([]), "a digest opens its file");
    assert_eq!(status["maps"]["failures"], 1);
    assert_eq!(status["input_bytes"], RECORD.len() + 1);
    assert_eq!(status["error"]["reason"], "REASON_TASK_FAILED");

    let events = site.out(operator, &format!("job events {job}"));
    let failure = events.lines().find(|line| line.contains("map 0 failed")).expect(&events);
    assert!(failure.contains("stone") && failure.contains("the job's code or input is at fault"), "{failure}");
    let page = site.get(operator, &format!("/ui/jobs/{job}"));
    for text in ["stone", "code or input is at fault", "withheld: they need the right data.read.any"] {
        assert!(page.contains(text), "{text}: {page}");
    }
    assert!(!page.contains("/retry") && !page.contains("/log\""), "{page}");
    let tasks = site.get(operator, &format!("/ui/jobs/{job}/tasks"));
    assert!(tasks.contains("stone") && !tasks.contains("/log?"), "{tasks}");
    let stream = site.first_events(operator, &format!("/ui/live/jobs/{job}"));
    assert!(stream.contains("code or input is at fault"), "{stream}");

    for command in ["job show JOB", "job show JOB -o json", "job watch JOB", "job logs JOB", "debug-task JOB map 0"] {
        let done = site.run(operator, &command.replace("JOB", job));
        let printed = done.out + &done.err;
        assert!(printed.contains("data.read.any"), "{command}: {printed}");
        assert_unmarked(&printed, command);
    }

    site.out(operator, &format!("job report {job} -o report.html"));
    assert_unmarked(&site.folder.read("report.html"), "the saved page");
}

#[test]
fn marked_records_variables_and_keys_reach_only_those_with_the_right_to_the_data() {
    let site = Site::start();
    let ann = site.add_person("ann", "user");
    let reader = site.add_person("rita", "reader");
    let operator = site.add_person("olga", "operator");
    let auditor = site.add_person_with("audrey", &["audit.read", "jobs.read.any", "cluster.read"]);
    // With `jobs.submit`, the right `apps.read.any` would run Ann's app.
    let lacking = [Right::DataReadAny.name(), Right::AppsReadAny.name()];
    let other_rights = Vec::from_iter(Rights::ALL.names().filter(|right| !lacking.contains(right)));
    let almighty = site.add_person_with("alma", &other_rights);
    let neighbour = site.add_person("bob", "user");
    let newcomer = site.add_person("noel", "");

    let jobs = run_jobs(&site, &ann);
    site.out(&ann, &format!("app push tool fail.sh -- streaming --mapper ./fail.sh --cmdenv VARIABLE={VARIABLE}"));
    site.out(&ann, &format!("data put in.txt ann/days/key={KEY}/in.txt"));
    let audit_log = || http(&site.node.address, "GET", "/v1/audit", &bearing(&site.admin), "").1;
    until("the partition's name in the audit log", || audit_log().contains(KEY));
    assert!(site.get(&auditor, "/v1/audit").contains(r#""target":"ann/(withheld)""#));

    check_rightful_views(&site, [&ann, &reader], &jobs);

    let pages = site.crawl(&ann, vec!["/ui/".into()]);
    let mut ids = Vec::from_iter(jobs.iter().map(|job| job.id.clone()));
    let passes = pages.keys().filter_map(|path| path.strip_prefix("/ui/jobs/")).filter(|id| !id.contains('/'));
    ids.extend(passes.map(String::from));
    let routes = site.routes(&ann, &ids);

    let mut reading_routes = site.routes(&ann, std::slice::from_ref(&jobs[1].id));
    reading_routes.retain(|(verb, _)| verb == "GET");
    let mut rightful_answers = site.ask_all(&reader, &reading_routes);
    rightful_answers.extend(pages.clone());
    check_search(&rightful_answers, &jobs[1].id);

    for person in [&operator, &auditor, &almighty, &neighbour, &newcomer] {
        let (_, mut found) = site.request(person, "GET", &format!("/ui/?search={MARK}"));
        found.push_str(&site.first_events(person, &format!("/ui/live/?search={MARK}")));
        assert!(!found.contains("/ui/jobs/"), "{} finds jobs by the mark: {found}", person.name);

        let mut answers = site.crawl(person, pages.keys().cloned().collect());
        answers.extend(site.ask_all(person, &routes));
        for (place, text) in answers {
            assert_unmarked(&text, &format!("{place} for {}", person.name));
        }
    }

    assert_unmarked(&site.folder.read("data.log"), "the server's log");
    check_outline(&site, &operator, &jobs[1].id);
}

/// Covers what only a broken store or worker causes.
#[test]
fn troubles_of_the_cluster_are_shown_without_the_names_of_files() {
    let full = "cannot write ann/t/key=zqmark/part-0: No space left on device (os error 28)";
    let pool = "pool cpu: a pod waits: Unschedulable";
    let notices = [
        (format!("retrying map 3: {full}"), "retrying map 3: No space left on device (os error 28)"),
        ("retrying: cannot list ann/t/key=zqmark/".into(), "retrying: (withheld)"),
        ("a new notice: zqmark".into(), "(withheld)"),
        (pool.into(), pool),
    ];
    for (notice, shown) in notices {
        let job = api::JobStatus { notices: vec![notice], ..Default::default() };
        assert_eq!(outline::status(job).notices, [shown]);
    }

    let fields = Some(Box::new(api::MessageFields { path: Some(MARK.into()), ..Default::default() }));
    let error = api::JobError { fields: fields.clone(), next_step_fields: fields.clone(), ..Default::default() };
    let job = outline::status(api::JobStatus { error: Some(error), ..Default::default() });
    assert!(!format!("{job:?}").contains(MARK), "{job:?}");

    let mut failed = api::JobEvent { detail: full.into(), fields, ..Default::default() };
    failed.set_kind(api::job_event::Kind::Failed);
    failed.set_cause(api::job_event::Cause::Worker);
    let operator = Principal::with("olga", "", Rights::from_slice(&[Right::JobsReadAny]));
    let shown = visible::events(&operator, "ann", vec![failed]);
    let detail = "the worker's disk, the store or the network failed: No space left on device (os error 28)";
    assert_eq!(shown[0].detail, detail);
    assert_eq!(shown[0].fields, None);

    assert_eq!(outline::store_error(full), full.replace(MARK, "(withheld)"));
    assert_eq!(outline::store_error("PUT s3/t/key%3Dzqmark/a: 503"), "PUT s3/t/key=(withheld)/a: 503");
}
