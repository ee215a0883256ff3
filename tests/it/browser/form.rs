//! The form for new jobs submits what the user has filled in, once, or says in its own words why it cannot.

use std::fs::File;
use std::time::SystemTime;

use serde_json::{Value, json};
use url::form_urlencoded::Serializer;

use super::driver::Browser;
use super::guarded::{FORM, asked};
use crate::cluster::nodes::{Node, answered};
use crate::program::Folder;

const APP_FILES: &str = "[data-part=app]";
const UPLOADS: &str = "[data-part=input]";

/// A user at the form.
struct User<'u> {
    page: &'u Browser,
    folder: &'u Folder,
    at: &'u str,
}

impl User<'_> {
    fn opens(&self, app: &str) {
        self.page.visit("/ui/submit");
        self.page.click(&format!("[name=app] [value={app}]"));
    }

    fn fills(&self, field: &str, text: &str) {
        let fill = "document.getElementById('submit').elements[arguments[0]].value = arguments[1]";
        self.page.run(fill, vec![field.into(), text.into()]);
    }

    /// Writes a file, and chooses it in a file field. All files have the same time, as in an unpacked archive.
    fn chooses(&self, field: &str, path: &str, text: &str) {
        let path = self.folder.file(&format!("chosen/{path}"), text);
        File::open(&path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        self.page.types(field, path);
    }

    /// Waits until the form lists these files.
    #[track_caller]
    fn sees(&self, names: &[&str]) {
        let listed = "return [...document.querySelectorAll('.chosen span')].map((name) => name.textContent)";
        self.page.until(&format!("the files {names:?}"), |page| page.run(listed, Vec::new()) == json!(names));
    }

    #[track_caller]
    fn is_refused(&self, message: &str) {
        self.page.click("#submit button");
        self.page.shows("[role=alert]", message);
    }

    /// Submits the form, and returns the id of its job once that has completed.
    #[track_caller]
    fn submits(&self) -> String {
        self.page.click("#submit button");
        self.page.shows(".badge", "completed");
        self.page.path().rsplit('/').next().unwrap().to_string()
    }

    #[track_caller]
    fn gets(&self, result: &str) {
        let job = self.submits();
        assert_eq!(self.asks(&format!("job result {job}")), result);
    }

    fn asks(&self, command: &str) -> String {
        let done = answered(|| self.folder.run(&format!("{command} --at {}", self.at)));
        assert_eq!(done.code, Some(0), "{command}: {done:?}");
        done.out
    }

    /// Makes the browser fail the requests to these addresses, as if the connection were lost.
    fn loses(&self, addresses: &[&str]) {
        self.page.devtools("Network.setBlockedURLs", json!({"urls": addresses}));
    }
}

/// Uses the form of a cluster without logins, whose worker runs scripts.
pub(super) fn check(page: &Browser, folder: &Folder, at: &str) {
    let user = User { page, folder, at };
    an_input_counts_once_after_any_mishap(&user);
    inputs_of_one_name_both_count(&user);
    scripts_are_kept_after_a_refusal(&user);
    the_number_of_maps_can_be_chosen(&user);
}

fn an_input_counts_once_after_any_mishap(user: &User<'_>) {
    user.opens("wordcount");
    user.chooses(UPLOADS, "once[1].txt", "rye rye\n");
    user.fills("flags", "--nonsense");
    user.is_refused("unexpected argument '--nonsense'");
    user.fills("flags", "");
    user.gets("rye\t2\n");

    user.page.run("history.back()", Vec::new());
    user.sees(&["once[1].txt"]);
    user.page.types(UPLOADS, user.folder.path().join("chosen/once[1].txt"));
    user.page.shows(".chosen:not(:empty)", "chosen again");
    user.fills("output", "out/after-back");
    user.gets("rye\t2\n");

    user.opens("wordcount");
    user.fills("output", "out/after-losses");
    user.chooses(UPLOADS, "first.txt", "rye\n");
    user.chooses(UPLOADS, "second.txt", "oats\n");
    user.loses(&["*second.txt"]);
    user.is_refused("second.txt: the connection was lost");
    // The cluster accepts the job, but the browser does not learn that.
    user.loses(&["*/ui/jobs/*"]);
    user.is_refused("the connection was lost; submit again");
    user.loses(&[]);
    let jobs = || user.asks("jobs -o name");
    let accepted = jobs();
    user.gets("oats\t1\nrye\t1\n");
    assert_eq!(jobs(), accepted);
}

fn inputs_of_one_name_both_count(user: &User<'_>) {
    user.opens("wordcount");
    user.chooses(UPLOADS, "a/data.txt", "corn\n");
    user.chooses(UPLOADS, "b/data.txt", "oats\n");
    user.gets("corn\t1\noats\t1\n");

    // After a submission, a file of the same name may be a correction.
    user.opens("wordcount");
    user.chooses(UPLOADS, "c/data.txt", "wrong\n");
    user.fills("output", "out/after-back");
    user.is_refused("exists; choose another name, or tick “Replace an existing output”");
    user.chooses(UPLOADS, "c/data.txt", "right\n");
    user.page.click("[name=overwrite]");
    user.is_refused("an earlier input is named data.txt too");
    user.page.click("[value='Replace the earlier file']");
    user.gets("right\t1\n");
}

fn scripts_are_kept_after_a_refusal(user: &User<'_>) {
    user.opens("streaming");
    user.chooses(APP_FILES, "map.sh", "#!/bin/sh\ntr a-z A-Z\n");
    user.chooses(APP_FILES, "reduce.sh", "#!/bin/sh\nexit 1\n");
    user.chooses(APP_FILES, "old/map.sh", "#!/bin/sh\nexit 2\n");
    user.chooses(UPLOADS, "grain.txt", "rye\nrye\n");
    user.page.types("[name=mapper]", "map.sh");
    user.page.types("[name=reducer]", "reduce.sh");
    user.is_refused("two of the “Files of the app” are named map.sh");

    user.page.click("[data-list=app] li:last-child [value=Remove]");
    user.chooses(APP_FILES, "reduce.sh", "#!/bin/sh\nuniq | sed 's/\\t*$/\\tseen/'\n");
    user.page.shows("[data-list=app]", "replaces the earlier file");
    user.sees(&["map.sh", "reduce.sh", "grain.txt"]);
    user.gets("RYE\tseen\n");
}

fn the_number_of_maps_can_be_chosen(user: &User<'_>) {
    user.folder.file("large.txt", format!("{}\n", "x".repeat(1023)).repeat(6 << 10));
    user.asks("data put large.txt large/2026/lines.txt");
    for (field, text, maps) in [("maps", "3", 3), ("flags", "--map-task-size 1MiB", 6)] {
        user.opens("wordcount");
        user.fills("inputs", "large/20*");
        user.fills(field, text);
        let job = user.submits();
        let shown: Value = serde_json::from_str(&user.asks(&format!("job show {job} -o json"))).unwrap();
        assert_eq!(shown["maps"]["total"], maps, "{field}");
    }
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn the_form_submits_each_chosen_file_once() {
    let folder = Folder::new();
    let node = Node::start(&folder, "serve", "data", "--processes isolated");
    check(&Browser::at(&node.address), &folder, &node.address);
}

/// A cluster of one process, whose form is sent without a browser.
struct Site {
    node: Node,
    folder: Folder,
}

impl Site {
    fn start() -> Self {
        let folder = Folder::new();
        folder.file("store/in/a.txt", "rye\n");
        folder.file("store/in/b.txt", "corn\n");
        Self { node: Node::start(&folder, "serve", "data", "--processes isolated"), folder }
    }

    /// Sends `FIELD=VALUE&…`, where `files` has the names of scripts with commas between them.
    /// Returns the job's id, or the refusal.
    fn submit(&self, fields: &str) -> Result<String, String> {
        let at = &self.node.address;
        let headers = format!("{FORM}Origin: http://{at}\r\n");
        let upload = |name| asked(at, "PUT", &format!("/ui/app-files?name={name}"), &headers, "#!/bin/sh\ncat\n").2;

        let mut form = Serializer::new(String::new());
        for (field, value) in fields.split('&').map(|pair| pair.split_once('=').unwrap()) {
            match field {
                "files" => {
                    form.append_pair(field, &format!("[{}]", Vec::from_iter(value.split(',').map(upload)).join(",")))
                }
                _ => form.append_pair(field, value),
            };
        }
        for (field, value) in [("key", "k"), ("inputs", "in/"), ("output", "out")] {
            if !fields.contains(&format!("&{field}=")) {
                form.append_pair(field, value);
            }
        }

        let (_, head, html) = asked(at, "POST", "/ui/submit", &headers, &form.finish());
        match head.lines().find_map(|line| line.strip_prefix("location: /ui/jobs/")) {
            Some(job) => Ok(job.into()),
            None => {
                let (_, alert) = html.split_once("role=\"alert\">").unwrap();
                Err(alert.split('<').next().unwrap().replace("&lt;", "<").replace("&gt;", ">"))
            }
        }
    }

    /// Runs a job to its end, and returns its page.
    #[track_caller]
    fn page_of(&self, fields: &str) -> String {
        let job = self.submit(fields).unwrap();
        self.folder.run(&format!("job watch {job} --at {}", self.node.address));
        asked(&self.node.address, "GET", &format!("/ui/jobs/{job}"), "", "").2
    }
}

#[test]
fn nothing_in_the_form_is_ignored() {
    let site = Site::start();
    site.folder.file("store/taken/notes.txt", "");
    site.folder.file("job.py", "def map(key, value):\n    yield value, 1\n");
    site.folder.out(&format!("app push mine job.py --at {}", site.node.address));

    for (fields, refusal) in [
        ("app=wordcount&files=map.sh", "wordcount does not use map.sh; choose the “App” that runs it"),
        ("app=mine@1&files=job.py", "mine@1 does not use job.py"),
        ("app=wasm&files=notes.txt,app.wasm", "wasm does not use notes.txt"),
        ("app=wordcount&mapper=cat", "“Mapper” is only for streaming, but “App” is wordcount"),
        ("app=streaming", "streaming needs a command in “Mapper”"),
        ("app=python", "python needs its code; choose it with “Files of the app”"),
        ("app=streaming&mapper=cat&flags=-mapper wc", "“Mapper” contradicts --mapper in “Flags”"),
        ("app=streaming&mapper=cat&flags=-file bin/map.sh", "“Flags” names the file bin/map.sh, which is not among"),
        ("app=streaming&mapper=cat&flags=-input more/", "“Flags” has --input; use “Inputs” instead"),
        ("app=python&files=job.py&flags=--keep-steps steps", "--keep-steps, which only the command line takes"),
        ("app=wordcount&flags=--reducers=2", "“Flags” has --reducers; use “Parts of the output” instead"),
        (
            "app=streaming&mapper=cat&reducers=3&flags=-numReduceTasks 2",
            "is 3, but streaming with these “Flags” writes 2",
        ),
        ("app=streaming&mapper=cat&reducers=3&flags=-D mapred.reduce.tasks=2", "is 3, but streaming with these"),
        ("app=top&reducers=3", "“Parts of the output” is 3, but top with these “Flags” writes 1"),
        ("app=python&files=job.py&reducers=3&flags=--map-only", "“Parts of the output” has no effect"),
        ("app=streaming&mapper=cat&reducer=wc&flags=-numReduceTasks 0", "“Reducer” has no effect"),
        ("app=wordcount&reducers=0", "“Parts of the output” must be a whole number from 1 to 10000"),
        ("app=wordcount&maps=2&flags=--map-task-size 1MiB", "“Map tasks” contradicts --map-task-size"),
        ("app=streaming&mapper=cat&maps=2&flags=-D mapreduce.job.maps=4", "“Flags” already says how the inputs are"),
        ("app=wordcount&maps=5", "“Map tasks” is 5, but these inputs make at most 1"),
        ("app=streaming&mapper=wc&maps=1", "“Map tasks” is 1, but these inputs make at least 2"),
        ("app=wordcount&encoding=klingon", "“Encoding”: "),
        ("app=grep", "“Flags” of grep: the following required arguments were not provided: <PATTERN>"),
        ("app=wordcount&inputs=", "name some in “Inputs”, or choose files with “Upload inputs”"),
        ("app=wordcount&inputs=none/", "matches none/; upload the files, or look up their names on the Data page"),
        ("app=wordcount&output=taken&overwrite=on", "so “Replace an existing output” leaves it alone"),
    ] {
        let outcome = site.submit(fields);
        assert!(outcome.as_ref().is_err_and(|message| message.contains(refusal)), "{fields}: {outcome:?}");
    }

    // The command line refuses the same numbers of parts.
    let submit = format!("submit streaming -input in/ -o refused --at {}", site.node.address);
    for command in [submit.as_str(), "run streaming -input store/in"] {
        for (flags, refusal) in [
            ("-numReduceTasks 2", "--reducers is 3, but this app with these flags has 2"),
            ("-D mapred.reduce.tasks=2", "--reducers is 3, but this app with these flags has 2"),
            ("-reducer NONE", "--reducers has no effect"),
        ] {
            let ended = site.folder.run(&format!("{command} -mapper cat --reducers 3 {flags}"));
            assert!(ended.code == Some(2) && ended.err.contains(refusal), "{command} {flags}: {ended:?}");
        }
    }

    // The error of an upload names no flag.
    let origin = format!("Origin: http://{}\r\n", site.node.address);
    let (code, _, error) = asked(&site.node.address, "PUT", "/ui/data/file?name=in%2Fa.txt", &origin, "oats\n");
    assert_eq!((code, error.trim()), (409, r#"{"error":{"message":"a file or folder has this name"}}"#));

    for (fields, command) in [
        ("app=streaming&mapper=cat&reducers=2&flags=-numReduceTasks 2&output=a", "--reducers 2"),
        ("app=streaming&mapper=cat&flags=-D mapreduce.map.maxattempts=9&output=b", "--max-attempts 9"),
        ("app=wordcount&inputs=in/\nin/&output=c", "submit wordcount -o c in/<"),
    ] {
        let html = site.page_of(fields);
        assert!(html.contains("badge completed") && html.contains(command), "{fields}: {html}");
    }
}

#[test]
fn the_error_of_a_job_names_the_field_that_mends_it() {
    let site = Site::start();
    site.folder.file("store/empty/a.txt", "");
    site.folder.file("store/latin/a.csv", b"name\nJos\xE9\n");

    let first = site.submit("app=wordcount&output=a").unwrap();
    site.folder.out(&format!("job watch {first} --at {}", site.node.address));

    let replaces = "app=wordcount&inputs=empty/&output=a&overwrite=on";
    let converts = "app=sort&inputs=latin/&output=b&format=csv&flags=--header --output-format jsonl";
    for (fields, advice, mend) in [
        (replaces, "tick “Allow an empty result” in the form", "allow_empty=on"),
        (converts, "set “Encoding” in the form", "encoding=latin-1"),
    ] {
        let html = site.page_of(fields);
        assert!(html.contains("badge failed") && html.contains(advice), "{fields}: {html}");
        for words in ["--allow-empty", "--encoding", "`gristmill"] {
            assert!(!html.contains(words), "{fields} names {words}: {html}");
        }

        let html = site.page_of(&format!("{fields}&{mend}"));
        assert!(html.contains("badge completed"), "{fields}: {html}");
    }

    let (_, _, html) = asked(&site.node.address, "GET", &format!("/ui/jobs/{first}999"), "", "");
    assert!(html.contains("see the Jobs page"), "{html}");
}
