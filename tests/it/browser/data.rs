//! The Data pages: uploads, folders of any size and name, and the rows, download and partitions of tables.
//! `bucket` runs [`check`] on a bucket too.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::driver::Browser;
use super::guarded::asked;
use super::has_joined;
use super::pictures::layout_faults;
use crate::cluster::nodes::{Node, logged_in, users};
use crate::program::Folder;

/// A cluster without logins, as its client sees it.
struct Store<'s> {
    folder: &'s Folder,
    at: &'s str,
}

impl Store<'_> {
    fn out(&self, arguments: &str) -> String {
        self.folder.out(&format!("{arguments} --at {}", self.at))
    }

    #[track_caller]
    fn refuses(&self, arguments: &str, reason: &str) {
        let ended = self.folder.run(&format!("{arguments} --at {}", self.at));
        assert!(ended.code == Some(1) && ended.err.contains(reason), "{arguments}: {ended:?}");
    }

    /// Sends a request to the JSON API, which must succeed.
    #[track_caller]
    fn api(&self, verb: &str, path: &str, body: &str) -> String {
        let (code, _, answer) = asked(self.at, verb, path, "", body);
        assert_eq!(code, 200, "{verb} {path}: {answer}");
        answer
    }

    fn put(&self, name: &str, content: &str) {
        self.api("PUT", &format!("/v1/data/{}", encoded(name)), content);
    }

    fn get(&self, name: &str) -> String {
        self.api("GET", &format!("/v1/data/{}", encoded(name)), "")
    }

    fn page(&self, folder: &str) -> String {
        self.api("GET", &address(folder), "")
    }

    /// Writes these lines of JSON to a table that is partitioned by day. Returns the id of the job.
    fn write(&self, table: &str, input: &str, rows: &[String], flags: &str) -> String {
        let input = format!("{table}-inputs/{input}.jsonl");
        self.put(&input, &rows.join("\n"));
        let job = format!("submit sort {input} --input-format json -o {table} --partition-by day --detach {flags}");
        let id = self.out(&job).trim().to_string();
        self.out(&format!("job watch {id}"));
        id
    }

    /// The rows of a table, and the action of its latest commit.
    fn state(&self, table: &str) -> Value {
        let state: Value = serde_json::from_str(&self.out(&format!("table show {table} -o json"))).unwrap();
        let latest = state["commits"].as_array().unwrap().last().map(|commit| &commit["action"]);
        json!([state["rows"], latest])
    }
}

fn encoded(text: &str) -> String {
    text.bytes().map(|byte| if byte == b'/' { "/".into() } else { format!("%{byte:02X}") }).collect()
}

fn address(folder: &str) -> String {
    format!("/ui/data?below={}", encoded(folder))
}

/// Three rows for each day, with these further fields.
fn rows_of(days: &[u32], more: &str) -> Vec<String> {
    days.iter().flat_map(|day| (1..=3).map(move |n| format!("{{\"day\":{day},\"n\":{n}{more}}}"))).collect()
}

/// The texts of all elements that match.
fn texts(page: &Browser, css: &str) -> Vec<String> {
    let read = "return [...document.querySelectorAll(arguments[0])].map((element) => element.innerText)";
    serde_json::from_value(page.run(read, vec![css.into()])).unwrap()
}

/// What must work on any store, and at any master.
pub(super) fn check(page: &Browser, folder: &Folder, at: &str) {
    let store = Store { folder, at };
    existing_files_are_skipped_or_replaced(page, &store);
    folders_are_created_and_uploaded(page, &store);
    names_are_not_patterns(page, &store);
    each_entry_is_on_one_page(&store);
    a_table_gains_a_column_and_loses_a_partition(page, &store);
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn files_folders_and_tables_are_managed_in_a_browser() {
    let folder = Folder::new();
    let node = Node::start(&folder, "serve", "data", "");
    has_joined(&node);
    let page = Browser::at(&node.address);
    check(&page, &folder, &node.address);

    let store = Store { folder: &folder, at: &node.address };
    results_of_all_formats_show_their_rows(&page, &store);
}

fn existing_files_are_skipped_or_replaced(page: &Browser, store: &Store<'_>) {
    store.put("checked/old/b.txt", "old");
    let choose = |names: [&str; 3]| {
        // The address lacks its last slash.
        page.visit(&address("checked/old"));
        for name in names {
            page.types("[name=files]", store.folder.file(&format!("chosen/{name}"), "new"));
        }
        page.click("[data-upload] button");
        page.shows("#existing", "1 file exists already: b.txt");
    };

    choose(["a.txt", "b.txt", "c.txt"]);
    page.click("#existing [value=skip]");
    page.shows("#uploaded", "Skipped");
    assert_eq!(texts(page, "#uploaded p"), ["Uploaded 2 files: a.txt, c.txt", "Skipped 1 file: b.txt"]);
    assert_eq!(texts(page, "#files td:first-child"), ["a.txt", "b.txt", "c.txt"]);
    assert_eq!(["a", "b", "c"].map(|name| store.get(&format!("checked/old/{name}.txt"))), ["new", "old", "new"]);

    // A file that is refused does not stop the next one.
    choose(["back\\slash.txt", "b.txt", "z.txt"]);
    assert_eq!(layout_faults(page), [""; 0]);
    page.click("#existing [value=replace]");
    page.shows("#uploaded", "Replaced");
    let report = texts(page, "#uploaded p");
    assert_eq!(report[..2], ["Uploaded 1 file: z.txt", "Replaced 1 file: b.txt"]);
    assert!(report[2].starts_with("Not uploaded: back\\slash.txt: ") && report[2].contains("backslash"), "{report:?}");
    assert_eq!(["b", "z"].map(|name| store.get(&format!("checked/old/{name}.txt"))), ["new", "new"]);
}

fn folders_are_created_and_uploaded(page: &Browser, store: &Store<'_>) {
    page.visit(&address("checked/"));
    page.types("[action='/ui/data/folder'] [name=name]", "made & kept");
    page.click("[action='/ui/data/folder'] button");
    page.shows("#files", "This folder is empty.");
    page.visit(&address("checked/"));
    assert!(texts(page, "#files td:first-child").contains(&"made & kept/ 0 files".into()));

    store.folder.file("tree/a/data.txt", "rye");
    store.folder.file("tree/b/data.txt", "corn");
    page.visit(&address("checked/made & kept/"));
    page.types("[name=folder]", store.folder.path().join("tree"));
    page.until("the folder to be read", |page| {
        page.run("return document.querySelector('[name=folder]').files.length", Vec::new()) == 2
    });
    page.click("[data-upload] button");
    page.shows("#uploaded", "Uploaded 2 files");
    assert_eq!(texts(page, "#files td:first-child"), ["tree/ 2 files"]);
    let stored = ["a", "b"].map(|name| store.get(&format!("checked/made & kept/tree/{name}/data.txt")));
    assert_eq!(stored, ["rye", "corn"]);
}

fn names_are_not_patterns(page: &Browser, store: &Store<'_>) {
    // This is what the names would match as globs.
    store.put("checked/odd/da/other.txt", "corn\n");
    for name in ["d{a,b}", "d[", "d*", "d?", "d} #%41+&=\u{e9}"] {
        store.put(&format!("checked/odd/{name}/{name}.txt"), "rye\n");
        page.visit(&address("checked/odd/"));
        let follow = "[...document.querySelectorAll('#files a')].find((a) => a.innerText == arguments[0]).click()";
        page.run(follow, vec![format!("{name}/").into()]);
        page.shows("#files", &format!("{name}.txt"));
        assert_eq!(texts(page, "#files td:first-child"), [format!("{name}.txt")]);

        page.click("#files td a");
        page.shows("#file", "rye");
    }

    for name in ["d{a,b}", "d["] {
        let folder = format!("checked/odd/{name}");
        assert_eq!(store.out(&format!("data ls {folder} -o name")), format!("{folder}/{name}.txt\n"));

        page.visit(&address(&folder));
        page.click("a[href^='/ui/submit?']");
        page.click("#submit button.primary");
        page.shows("#result pre", "rye");
        assert_eq!(page.text("#result pre").trim(), "rye\t1");
    }
    assert_eq!(store.out("data ls checked/odd/d[a-c]/* -o name"), "checked/odd/da/other.txt\n");
}

/// A service sorts the folder `a/` between `a-b` and `a0`.
fn each_entry_is_on_one_page(store: &Store<'_>) {
    for name in ["a-b", "a/1", "a/2/3", "a/4", "a0", "b/1", "c"] {
        store.put(&format!("checked/paged/{name}"), "x");
    }

    for page_size in [1, 2] {
        let mut entries = Vec::new();
        let mut token = String::new();
        loop {
            let query = format!("pattern=checked/paged&one_level=true&page_size={page_size}&page_token={token}");
            let page: Value = serde_json::from_str(&store.api("GET", &format!("/v1/data?{query}"), "")).unwrap();
            for entry in ["files", "folders"].iter().flat_map(|kind| page[kind].as_array().unwrap()) {
                entries.push(format!(
                    "{} {}",
                    &entry["name"].as_str().unwrap()["checked/paged/".len()..],
                    entry["bytes"]
                ));
            }

            token = encoded(page["next_page_token"].as_str().unwrap());
            if token.is_empty() {
                break;
            }
        }
        entries.sort();
        assert_eq!(entries, ["a-b 1", "a/ 3", "a0 1", "b/ 1", "c 1"], "pages of {page_size}");
    }
}

fn a_table_gains_a_column_and_loses_a_partition(page: &Browser, store: &Store<'_>) {
    let table = "checked/sales";
    let flags = "--output-format jsonl --append";
    store.write(table, "first", &rows_of(&[1, 2, 3, 4], ""), flags);
    // The new column is neither in the first rows of the table, nor in the first part of its commit.
    let job = store.write(table, "second", &[rows_of(&[5], ""), rows_of(&[6], ",\"shop\":\"mill\"")].concat(), flags);

    for path in [format!("/ui/jobs/{job}"), address(table)] {
        page.visit(&path);
        assert_eq!(texts(page, "#rows th strong"), ["day", "n", "shop"], "{path}");
        assert_eq!(texts(page, "#rows td:first-child").concat(), "1112223334", "{path}");
    }

    page.click("[value='checked/sales/day=2/'] + button");
    page.agrees("Drop the partition day=2/ with its 3 rows");
    page.shows("#totals", "15 rows");
    assert_eq!(store.state(table), json!([15, "drop"]));
    assert_eq!(texts(page, "#rows td:first-child").concat(), "1113334445");
    assert!(!page.text("#files").contains("day=2"));

    page.click("#folder a[download]");
    let archive = store.folder.file("sales.tar", page.downloaded("sales.tar"));
    let unpacked = store.folder.command("tar").arg("-xOf").arg(archive).output().unwrap();
    let expected = [rows_of(&[1, 3, 4, 5], ""), rows_of(&[6], ",\"shop\":\"mill\"")].concat();
    assert_eq!(String::from_utf8(unpacked.stdout).unwrap().lines().collect::<Vec<_>>(), expected);

    page.visit(&address("checked/sales/day=3"));
    page.shows("#upload", "This partition has 3 rows");
    assert_eq!(texts(page, "#files td.buttons"), ["Download"]);
}

fn results_of_all_formats_show_their_rows(page: &Browser, store: &Store<'_>) {
    for (table, flags, columns) in [
        ("parquet", "--output-format parquet --append", ["n", "shop", "day"]),
        ("csv", "--output-format csv --append --compress gzip", ["day", "n", "shop"]),
    ] {
        store.write(table, "first", &rows_of(&[1, 2, 3], ""), flags);
        let job = store.write(table, "second", &rows_of(&[4], ",\"shop\":\"mill\""), flags);
        for path in [format!("/ui/jobs/{job}"), address(table)] {
            page.visit(&path);
            let shown = texts(page, "#rows th strong");
            assert_eq!(BTreeSet::from_iter(shown.iter().map(String::as_str)), columns.into(), "{path}");

            let cells = |name: &str| {
                let column = shown.iter().position(|other| other == name).unwrap() + 1;
                texts(page, &format!("#rows td:nth-child({column})"))
            };
            assert_eq!(cells("day").concat(), "1112223334", "{path}");
            assert_eq!(cells("shop")[9], "mill", "{path}");
            assert_eq!(texts(page, ".actions a.primary[download]"), ["Download"], "{path}");
        }
    }

    // Most of these parts are empty.
    store.put("few.txt", "rye corn oats\n");
    let job = store.out("submit wordcount few.txt -o few --reducers 40 --compress gzip --detach");
    page.visit(&format!("/ui/jobs/{}", job.trim()));
    page.shows("#result pre", "rye");
    assert_eq!(BTreeSet::from_iter(page.text("#result pre").lines()), ["corn\t1", "oats\t1", "rye\t1"].into());
}

#[test]
fn a_large_folder_has_pages_and_hides_no_neighbour() {
    let folder = Folder::new();
    let first = folder.file("store/big/00000", "x");
    for n in 1..10_500 {
        std::fs::hard_link(&first, folder.path().join(format!("store/big/{n:05}"))).unwrap();
    }
    // With this many neighbours, a folder is not counted to its end.
    for n in 0..20 {
        folder.file(&format!("store/crowded/{n}/a"), "x");
    }
    folder.file("store/later.txt", "x");
    let node = Node::start(&folder, "serve", "data", "");
    let store = Store { folder: &folder, at: &node.address };

    let root = store.page("");
    for text in [">10,500 files<", ">crowded/<", ">20 files<", ">later.txt<"] {
        assert!(root.contains(text), "{text}: {root}");
    }

    let mut names = Vec::new();
    let mut next = Some(address("big"));
    while let Some(path) = next {
        assert!(names.len() < 10_500, "{path} is one page too many");
        let html = store.api("GET", &path, "");
        names.extend(html.split("/ui/data/view?name=big%2F").skip(1).map(|rest| rest[..5].to_string()));
        let link = html.split_once("rel=\"next\" href=\"").and_then(|(_, rest)| rest.split('"').next());
        next = link.map(|link| link.replace("&amp;", "&"));
    }
    assert!(names.into_iter().eq((0..10_500).map(|n| format!("{n:05}"))));

    std::fs::rename(folder.path().join("store/big"), folder.path().join("store/crowded/big")).unwrap();
    let crowded = store.page("crowded");
    assert!(crowded.contains(">at least 4,761 files<") && crowded.matches(">1 file<").count() == 20, "{crowded}");
}

#[test]
fn no_upload_or_removal_makes_a_list_of_parts_wrong() {
    let folder = Folder::new();
    let node = Node::start(&folder, "serve", "data", "");
    has_joined(&node);
    let store = Store { folder: &folder, at: &node.address };
    store.write("t", "first", &rows_of(&[1, 2, 3], ""), "--output-format csv --compress gzip");
    let parts = store.out("data ls t/day=*/* -o name");
    let part = parts.lines().next().unwrap();
    folder.file("other", "day,n\n1,9\n");

    store.refuses(&format!("data rm {part}"), "remove its partition t/day=1/, or all of t/");
    store.refuses(&format!("data rm -r {part}"), "is a part that t/_SUCCESS lists");
    for name in [part, "t/_SUCCESS", "t/more.csv", "t/day=1/part-00007.csv", "t/day=9/a.csv", "t/day=1/_SUCCESS"] {
        store.refuses(&format!("data put other {name} --overwrite"), "would change t, the output of a job");
    }
    store.out("data put other t/_notes");

    // A copy is accepted in any order, and again.
    store.out("data get t/ copy");
    store.out("data put copy/_SUCCESS u/_SUCCESS");
    store.out("data put copy/ u --overwrite");
    store.out("data put copy/ v");
    let rows = folder.out("cat store/t");
    assert_eq!(["u", "v"].map(|copy| folder.out(&format!("cat store/{copy}"))), [&*rows, &*rows]);

    store.out("data rm -r t/day=1");
    assert_eq!(store.state("t"), json!([6, "drop"]));
    folder.file("store/t/day=2/foreign.txt", "x");
    assert_eq!(store.api("DELETE", "/v1/data/t/day=2?recursive=true", "").trim(), r#"{"files":2}"#);
    assert_eq!(folder.out("cat store/t"), "day,n\n3,1\n3,2\n3,3\n");
    assert_eq!(store.out("data ls t/day=*/* -o name").lines().count(), 1);

    store.out("data rm -r t");
    store.refuses("data ls t", "no file in the store matches t");
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn a_user_finds_their_own_and_the_shared_files() {
    let folder = Folder::new();
    folder.file("store/shared/all.txt", "rye");
    folder.file("store/bob/secret.txt", "corn");
    let node = Node::start(&folder, "serve", "data", &users(&folder));
    let at = &node.address;
    has_joined(&node);
    logged_in(&folder, &format!("--at {at}"));
    let add = format!("user add ann --role user --password-stdin --keep-password --at {at}");
    let added = folder.fed(&add, "a password of ann\n");
    assert_eq!(added.code, Some(0), "{added:?}");

    let page = Browser::at(at);
    page.visit("/ui/login");
    page.types("[name=user]", "ann");
    page.types("[name=password]", "a password of ann");
    page.click("#login button");
    page.shows("h1", "Jobs");

    page.visit("/ui/data");
    assert_eq!(texts(&page, "#files td:first-child"), ["ann/ 0 files", "shared/ 1 file"]);
    page.types("[name=files]", folder.file("z.txt", "oats"));
    page.click("[data-upload] button");
    page.shows("#files", "z.txt");
    assert_eq!(folder.read("store/ann/z.txt"), "oats");

    page.click("#folder a[href='/ui/data?below=shared%2F']");
    page.shows("#files", "all.txt");
    assert_eq!(texts(&page, "main form"), [""; 0]);
    page.visit(&address("bob"));
    page.shows("h1", "Permission denied");

    // The user has stored 4 bytes.
    let store = Store { folder: &folder, at };
    store.out("user set-quota ann --stored 10");
    page.visit(&address("ann/"));
    page.types("[name=files]", folder.file("large.txt", "wheat and barley"));
    page.click("[data-upload] button");
    page.shows("#uploaded", "ann/large.txt is larger than 6 bytes, the room that your quota has left");

    // A user whose quota is used up can still drop a partition.
    folder.file("store/rows.jsonl", rows_of(&[1, 2], "").join("\n"));
    store.out("submit sort rows.jsonl --input-format json -o ann/t --output-format jsonl --partition-by day");
    store.out("user set-quota ann --stored 1");
    page.visit(&address("ann/t"));
    page.click("[value='ann/t/day=1/'] + button");
    page.agrees("Drop the partition");
    page.shows("#totals", "3 rows");
}
