//! Follows a user through the pages, from login to logout: a job is submitted, watched, downloaded, cancelled and
//! retried.

use serde_json::Value;

use super::driver::Browser;
use super::has_joined;
use crate::cluster::nodes::{Node, secret, users};
use crate::program::{Folder, ended, program, until};
use crate::tools;

/// Counts words. A line `when NAME` waits until the folder `GATE` has a file of that name.
const GATED: &str = "import os
import time

import gristmill


def map(key, value):
    if value.startswith('when '):
        while not os.path.exists('GATE/' + value[5:]):
            time.sleep(0.05)
        return
    for word in value.split():
        gristmill.counter('words', 'read', 1)
        yield word, 1


def reduce(key, values):
    return sum(values)
";

const BROKEN: &str = "def map(key, value):
    print('about to look at', value)
    raise ValueError('no such grain: ' + value)


def reduce(key, values):
    return sum(values)
";

/// The value of the secret that the cluster provides for jobs.
pub(super) const SHOP_KEY: &str = "a-made-up-key";

/// A cluster on which commands run as the administrator.
pub(super) struct Mill {
    pub(super) master: Node,
    pub(super) workers: Vec<Node>,
    pub(super) folder: Folder,
}

impl Mill {
    /// Starts a cluster whose users must log in, and whose workers run programs of jobs.
    pub(super) fn with_users(workers: &[&str]) -> Self {
        let folder = Folder::new();
        let key = folder.file("keys/shop", SHOP_KEY);
        let shared = format!("{} --secret SHOP_KEY,file={}", secret(&folder), key.display());
        let gate = folder.path().join("gate");
        std::fs::create_dir(&gate).unwrap();
        let master = Node::start(&folder, "master", "m", &(users(&folder) + &shared));
        let worker = |name: &&str| {
            let at = &master.address;
            let code = format!("--processes isolated --sandbox-read {}", gate.display());
            let more = format!("--masters {at} --name {name} --slots 2 {code} --memory 256MiB{shared}");
            Node::start(&folder, "worker", name, &more)
        };
        let workers: Vec<Node> = workers.iter().map(worker).collect();
        workers.iter().for_each(has_joined);
        until("the first user", || master.has_said("the first user is admin"));
        Self { master, workers, folder }
    }

    /// Releases the maps of [`GATED`] that wait for this name.
    pub(super) fn open(&self, name: &str) {
        self.folder.file(&format!("gate/{name}"), "");
    }

    /// Runs a command as the administrator, who has logged in on a page before, and returns what it prints.
    pub(super) fn out(&self, arguments: &str) -> String {
        let at = &self.master.address;
        if !self.folder.path().join("credentials.json").exists() {
            let entered = self.folder.fed(&format!("login admin --password-stdin --at {at}"), "the second password\n");
            assert_eq!(entered.code, Some(0), "{entered:?}");
        }
        self.folder.out(&format!("{arguments} --at {at}"))
    }

    /// Runs a Python script as the administrator, after it has connected to the cluster. Returns what it prints.
    pub(super) fn python(&self, name: &str, script: &str) -> String {
        self.out("whoami");
        let gate = self.folder.path().join("gate");
        let script = script.replace("GATE", &gate.display().to_string()).replace("ADDRESS", &self.master.address);

        let mut command = self.folder.command(tools::python("package"));
        self.folder.file(name, script);
        // With `runpy`, tracebacks name the script without its temporary folder.
        let run_script = format!("import runpy; runpy.run_path('{name}', run_name='__main__')");
        command.args(["-B", "-c", &run_script]).env("GRISTMILL_PROGRAM", program());
        command.env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/python"));
        let done = ended(command.output().unwrap());
        assert_eq!(done.code, Some(0), "{}", done.err);
        done.out.trim().into()
    }
}

/// Logs in for the first time, which requires a new password.
pub(super) fn enters(page: &Browser) {
    page.visit("/");
    assert!(page.path().starts_with("/ui/login"), "{}", page.path());
    page.types("[name=user]", "admin");
    page.types("[name=password]", "not the password");
    page.click("#login button");
    page.shows("[role=alert]", "password");
    page.types("[name=password]", "the first password");
    page.click("#login button");
    page.shows("h1", "Change your password");
    // No other page is allowed before the password is changed.
    page.visit("/ui/submit");
    page.types("[name=old]", "the first password");
    page.types("[name=new]", "the second password");
    page.click("#password button");
    page.shows("h1", "Jobs");
}

/// Submits a Python job with these inputs through the form, and returns its id.
pub(super) fn submits(page: &Browser, folder: &Folder, code: &str, inputs: &[(&str, String)]) -> String {
    page.visit("/ui/submit");
    page.run("document.querySelector('[name=app]').value = 'python'", Vec::new());
    page.types("[data-part=app]", folder.file("up/job.py", code));
    for (name, text) in inputs {
        page.types("[data-part=input]", folder.file(&format!("up/{name}"), text));
    }
    page.click("#submit button");
    page.until("the job's page", |page| page.path().starts_with("/ui/jobs/"));
    page.path().rsplit('/').next().unwrap().to_string()
}

/// Small texts, each of which becomes a map task.
fn texts() -> Vec<(&'static str, String)> {
    let names = ["a", "b", "c", "d", "e", "f"];
    names.into_iter().enumerate().map(|(n, name)| (name, "rye corn oats\n".repeat(20 + n))).collect()
}

/// Records every width that the map progress bar takes, until the page is reloaded.
const WATCH: &str = "window.widths = [];
    const look = () => {
      const width = document.querySelector('#bars .done').getAttribute('width');
      if (widths.at(-1) !== width) widths.push(width);
    };
    look();
    new MutationObserver(look).observe(document.getElementById('bars'), { childList: true });";

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn users_can_submit_watch_cancel_and_retry_jobs_in_the_browser() {
    let mut mill = Mill::with_users(&["ann", "bob"]);
    let mut page = Browser::at(&mill.master.address);
    enters(&page);
    let gated = GATED.replace("GATE", &mill.folder.path().join("gate").display().to_string());
    let halves = ["first", "first", "first", "second", "second", "second"].into_iter().zip(texts());
    let halves: Vec<_> = halves.map(|(when, (name, text))| (name, format!("when {when}\n{text}"))).collect();
    let job = submits(&page, &mill.folder, &gated, &halves);
    page.shows("#bars", "0 of 6 done");
    page.run(WATCH, Vec::new());
    mill.open("first");
    page.shows("#bars", "3 of 6 done");
    mill.open("second");
    page.shows(".badge", "completed");
    let widths = page.run("return widths", Vec::new());
    let widths: Vec<u32> = widths.as_array().unwrap().iter().map(|w| w.as_str().unwrap().parse().unwrap()).collect();
    assert!(widths.len() > 2 && widths.is_sorted() && widths.last() == Some(&1000), "{widths:?}");

    has_the_figures_of(&page, &mill.out(&format!("job show {job} -o json")));
    let result = mill.out(&format!("job result {job}"));
    assert_eq!(page.text("#result .preview"), result);
    page.click("#result a[download]");
    assert_eq!(page.downloaded(&format!("{job}-result")), result.as_bytes());

    submits(&page, &mill.folder, BROKEN, &texts()[..1]);
    page.shows(".badge", "failed");
    page.shows("#trouble", "ValueError: no such grain: rye corn oats (job.py, line 3, in map)");
    page.click("#trouble a");
    page.shows("#log", "about to look at rye corn oats");
    page.shows("#log", "ValueError: no such grain");

    // One task waits forever while the others complete.
    let slow = submits(&page, &mill.folder, &gated, &[&texts()[..5], &[("f", "when never\n".into())]].concat());
    page.shows("#bars", "5 of 6 done");
    page.click("form[action$=cancel] button");
    page.agrees("Cancel this job?");
    page.shows(".badge", "cancelled");
    page.click("form[action$=retry] button");
    page.shows("#facts", &format!("Retry of\n#{}", slow.rsplit('-').next().unwrap()));
    page.shows("#bars", "5 of 6 done");
    // Kill a worker that has completed a task. The other worker may not have completed any.
    let again = page.path().rsplit('/').next().unwrap().to_string();
    let events: Value = serde_json::from_str(&mill.out(&format!("job events {again} -o json"))).unwrap();
    let done = events.as_array().unwrap().iter().find(|event| event["kind"] == "done").unwrap();
    let worker = done["worker"].as_str().unwrap();
    mill.workers.iter_mut().find(|node| node.name == worker).unwrap().kill();
    page.shows("#events", "worker lost; its finished map tasks");
    page.shows("#events", worker);
    page.shows("#timeline-workers", worker);

    page.visit("/ui/data?below=admin%2F");
    page.click("[value='admin/out/'] + button");
    page.agrees("Remove the folder admin/out/ and everything in it?");
    page.until("the folder to be gone", |page| {
        page.text("#files").contains("uploads/") && !page.text("#files").contains("out/")
    });

    page.click("form[action='/ui/logout'] button");
    page.shows("h1", "Log in");
    page.visit(&format!("/ui/jobs/{job}"));
    page.shows("h1", "Log in");
    page.is_quiet(&["/ui/login - Failed to load resource: the server responded with a status of 401 (Unauthorized)"]);
}

/// Checks that the page of a job shows the figures of `job show`.
fn has_the_figures_of(page: &Browser, shown: &str) {
    let shown: Value = serde_json::from_str(shown).unwrap();
    let read = |css: &str| page.text(css).replace(',', "");
    let (bars, written) = (read("#bars"), page.text("#written"));
    for stage in ["maps", "reduces"] {
        let counts = &shown[stage];
        assert!(bars.contains(&format!("{} of {} done", counts["done"], counts["total"])), "{stage}: {bars} {shown}");
    }
    let output = shown["output"].as_str().unwrap();
    assert_eq!(written, format!("{} records, {} bytes, in {output}", shown["output_records"], shown["output_bytes"]));
    let counters = shown["counters"].as_object().unwrap();
    let counters: String = counters.iter().map(|(name, n)| format!("\n{name}\t{n}")).collect();
    assert_eq!(read("#counters"), format!("Counter\tTotal{counters}"));
    assert!(read("#events").contains(&format!("bytes of input: {}", shown["input_bytes"])), "{shown}");
}
