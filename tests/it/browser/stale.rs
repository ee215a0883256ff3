//! An open page never shows old state as current: it follows its job, says when the masters have no majority or do not
//! answer, and gives way to the login page when the login ends.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;

use super::driver::Browser;
use super::guarded::asked;
use super::visits::{Mill, enters};
use crate::cluster::nodes::{Node, answered, secret, users};
use crate::program::{CLOCK, Folder, until, until_every};

/// Each attempt waits at order 60 until the folder `GATE` gets another file, and then fails.
const ORDERS: &str = r#"import os
import time

import gristmill as gm

at_start = {}


def price(order):
    files = at_start.setdefault("files", os.listdir("GATE"))
    if order["n"] == 60:
        while os.listdir("GATE") == files:
            time.sleep(0.05)
        at_start.clear()
        raise ValueError("no price")
    return 2.5


gm.connect(at="ADDRESS", python="python3", detach=True)
orders = gm.from_list([{"n": n} for n in range(1, 121)], parts=1)
print(orders.with_column("price", price, stateful=False).write_json("admin/NAME").job)
"#;

/// Waits until the folder `GATE` has a file that the line names.
const GATED: &str = "import os
import time


def map(key, value):
    while not os.path.exists('GATE/' + value):
        time.sleep(0.05)
    yield value, 1


def reduce(key, values):
    return sum(values)
";

/// Default number of attempts after which a task fails its job.
const ATTEMPTS: u32 = 4;
const NO_MAJORITY: &str = "no majority: this master reaches only 1 of 3 masters";

/// Marks the open page, for [`is_same_page`].
fn mark(page: &Browser) {
    page.run("window.isMarked = true", Vec::new());
}

/// Whether the page of [`mark`] is still open, and was not loaded again.
fn is_same_page(page: &Browser) -> bool {
    page.run("return window.isMarked === true", Vec::new()) == true
}

fn count(page: &Browser, css: &str) -> u64 {
    page.run("return document.querySelectorAll(arguments[0]).length", vec![css.into()]).as_u64().unwrap()
}

#[track_caller]
fn awaits_current_masters(page: &Browser) {
    page.until("three masters, of which one leads", |page| {
        let has_all_masters = count(page, "#masters .voter") == 2 && count(page, "#masters .leader") == 1;
        has_all_masters && count(page, "#masters .silent, .lost, .outdated") == 0
    });
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn the_cluster_page_says_when_the_masters_have_no_majority_or_do_not_answer() {
    let folder = Folder::new();
    let flags = users(&folder) + &secret(&folder);
    let own = Node::start(&folder, "master", "m1", &flags);
    until("the first user", || own.has_said("the first user is admin"));
    let join = format!("--join {}{flags}", own.address);
    let mut others = ["m2", "m3"].map(|name| Node::start(&folder, "master", name, &join));
    let page = Browser::at(&own.address);
    enters(&page);
    let at = format!("--at {}", own.address);
    answered(|| folder.fed(&format!("login admin --password-stdin {at}"), "the second password\n"));
    let leads = |page: &Browser| page.text("#masters tr:has(.leader)").contains(&own.address);

    page.visit("/ui/cluster");
    for is_leader in [true, false] {
        awaits_current_masters(&page);
        until_every(Duration::from_secs(1), "the leader to change", || {
            let is_as_wanted = leads(&page) == is_leader;
            if !is_as_wanted {
                let successor = if is_leader { &own.address } else { &others[0].address };
                let id = page.text(&format!("#masters tbody tr:nth-child({}) td:last-child", row_of(&page, successor)));
                folder.run(&format!("raft transfer {id} {at}"));
            }
            is_as_wanted
        });

        mark(&page);
        others.iter_mut().for_each(Node::kill);
        page.shows(".outdated .lost", NO_MAJORITY);
        for master in &others {
            page.shows("#masters", &format!("{}\tno answer", master.address));
        }
        assert_eq!(count(&page, "#masters .leader"), 0);

        if !is_leader {
            page.visit("/ui/cluster");
            page.shows("main", NO_MAJORITY);
        }
        others.iter_mut().for_each(|master| master.spawn(folder.path()));
        awaits_current_masters(&page);
        assert_eq!(is_same_page(&page), is_leader);
    }

    // A paused master keeps the connection open, and sends nothing.
    own.signal(Signal::STOP);
    page.shows(".outdated .lost", "the server does not answer");
    own.signal(Signal::CONT);
    awaits_current_masters(&page);
}

/// The number of a master's row, from 1.
fn row_of(page: &Browser, address: &str) -> usize {
    1 + page.text("#masters tbody").lines().take_while(|row| !row.contains(address)).count()
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn open_pages_follow_their_job_and_their_login() {
    let mill = Mill::with_users(&["stone"]);
    let page = Browser::at(&mill.master.address);
    enters(&page);

    tasks_and_segments_update(&mill, &page);
    a_cancelled_dataset_keeps_its_attempts_and_rows(&mill, &page);
    a_failed_dataset_keeps_its_rows(&mill, &page);
    pages_follow_the_rights_of_their_user(&mill, &page);
    an_ended_login_is_never_saved_as_a_download(&mill, &page);
}

fn tasks_and_segments_update(mill: &Mill, page: &Browser) {
    let gate = mill.folder.path().join("gate");
    mill.folder.file("gated.py", GATED.replace("GATE", &gate.display().to_string()));
    mill.folder.file("store/in/a", "first\n");
    mill.folder.file("store/in/b", "second\n");
    let job = mill.out("submit python gated.py in/ -o admin/gated --reducers 1 --no-backups --detach");

    page.visit(&format!("/ui/jobs/{}/segments", job.trim()));
    assert_eq!(count(page, "#segments tbody tr"), 0);
    mill.open("first");
    page.shows("#segments tbody", "map 0\tstone");

    page.visit(&format!("/ui/jobs/{}/tasks", job.trim()));
    page.shows("#attempts", "map 1\trunning");
    page.shows("#state", "Cancel");
    mill.open("second");
    page.shows("#state .badge", "completed");
    page.shows("#attempts", "reduce 0\tdone");
    assert_eq!(count(page, "#attempts .running, form[action$=cancel]"), 0);
}

/// The rows that the function of [`ORDERS`] has received.
fn rows_in(page: &Browser) -> u64 {
    page.text("#functions tbody td:nth-of-type(2)").parse().unwrap_or(0)
}

/// Starts [`ORDERS`], opens its page, and waits until that shows rows. Returns the page's path, and those rows.
fn watch_orders(mill: &Mill, page: &Browser, name: &str) -> (String, u64) {
    let job = mill.python("orders.py", &ORDERS.replace("NAME", name));
    let path = format!("/ui/jobs/{job}");
    page.visit(&path);
    page.until("rows", |page| rows_in(page) > 0);
    (path, rows_in(page))
}

fn a_cancelled_dataset_keeps_its_attempts_and_rows(mill: &Mill, page: &Browser) {
    let (path, rows) = watch_orders(mill, page, "never");
    page.click("form[action$=cancel] button");
    page.agrees("Cancel this job?");
    page.shows("#state .badge", "cancelled");
    assert!(rows_in(page) >= rows, "{}", page.text("main"));

    page.click("#steps a");
    page.shows("#facts", "Pass of");
    page.click(".tabs a[href$=tasks]");
    page.shows("#attempts", "map 0\tstopped\tstone");
    page.visit(&format!("{path}/tasks"));
    page.shows("#attempts", "map 0\tstopped\tstone");
    page.visit(&path);
    assert!(rows_in(page) >= rows, "{}", page.text("main"));
}

fn a_failed_dataset_keeps_its_rows(mill: &Mill, page: &Browser) {
    watch_orders(mill, page, "broken");
    for failures in 0..ATTEMPTS {
        page.until("the rows of the next attempt", |page| {
            let is_next = failures == 0 || page.text("#bars").contains(&format!("{failures} failed attempt"));
            is_next && rows_in(page) > 0
        });
        mill.open(&format!("break-{failures}"));
    }
    page.shows("#state .badge", "failed");
    assert!(rows_in(page) > 0, "{}", page.text("main"));
    page.click(".tabs a[href$=tasks]");
    page.shows("#attempts", "map 0\tfailed\tstone");
}

fn logs_in_as_ann(page: &Browser) {
    page.types("[name=user]", "ann");
    page.types("[name=password]", "the password of ann");
    page.click("#login button");
    page.shows(".account", "ann");
}

fn pages_follow_the_rights_of_their_user(mill: &Mill, page: &Browser) {
    mill.out("role put clerk data.read data.write cluster.read");
    let add = format!("user add ann --role clerk --password-stdin --keep-password --at {}", mill.master.address);
    assert_eq!(mill.folder.fed(&add, "the password of ann\n").code, Some(0));
    page.visit("/ui/login?next=workers");
    logs_in_as_ann(page);
    page.shows("#workers", "stone");

    // The open page renews its expired token, and goes on.
    mark(page);
    mill.folder.file(CLOCK, (31 * 60 * 1000).to_string());
    page.run("document.getElementById('workers').replaceChildren()", Vec::new());
    page.shows("#workers", "stone");
    assert!(is_same_page(page));

    mill.out("role put clerk data.read data.write");
    page.shows("h1", "Permission denied");
    assert!(!page.text("body").contains("stone"), "{}", page.text("body"));
}

fn an_ended_login_is_never_saved_as_a_download(mill: &Mill, page: &Browser) {
    mill.folder.file("store/ann/a.txt", "rye\n");
    let folder = "/ui/data?below=ann%2F";
    page.visit(folder);
    mill.out("user disable ann");
    page.shows("h1", "Log in");
    mill.out("user enable ann");
    logs_in_as_ann(page);
    assert_eq!(page.path(), folder);

    // A page with a filled form stays open, so its Download can be clicked without a login.
    page.types("input[type=file]", mill.folder.file("b.txt", "corn\n"));
    mill.out("user disable ann");
    page.shows(".outdated .lost", "your login has ended");
    assert_eq!(page.path(), folder);
    let fetch = "return fetch(document.querySelector('#files a[download]').href).then((answer) => answer.status)";
    assert_eq!(page.run(fetch, Vec::new()), json!(401));
    page.click("#files a[download]");

    // Without TLS, browsers on other machines do not say that a request is a download.
    for path in ["data/file?name=a", "data/output?below=a", "jobs/1/result", "jobs/1/events", "jobs/1/report"] {
        let (code, head, _) = asked(&mill.master.address, "GET", &format!("/ui/{path}"), "", "");
        assert_eq!(code, 401, "{path}: {head}");
    }

    // A later download is the only one.
    mill.out("user enable ann");
    page.visit("/ui/login?next=data%3Fbelow%3Dann%252F");
    logs_in_as_ann(page);
    page.click("#files a[download]");
    assert_eq!(page.downloaded("a.txt"), b"rye\n");
    assert_eq!(page.downloaded_names(), ["a.txt"]);
}
