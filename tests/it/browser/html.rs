//! Reads the pages as HTML, without a browser: the list of jobs, results, failures, tasks, and the removal of folders.

use super::guarded::{FORM, asked};
use crate::cluster::nodes::Node;
use crate::program::Folder;

/// Fails at one line of its code, with a message that depends on the record.
const BROKEN: &str = "def map(key, value):
    yield value, int(value)
";

/// A cluster of one process, without logins.
pub(super) struct Site {
    pub(super) node: Node,
    pub(super) folder: Folder,
}

impl Site {
    pub(super) fn with(files: &[(&str, &str)]) -> Self {
        let folder = Folder::new();
        for (name, text) in files {
            folder.file(name, text);
        }
        Self { node: Node::start(&folder, "serve", "data", "--name ann --processes isolated"), folder }
    }

    /// Runs a job to its end, and returns its id.
    pub(super) fn ran(&self, job: &str) -> String {
        let at = &self.node.address;
        let id = self.folder.out(&format!("submit {job} --detach --at {at}")).trim().to_string();
        self.folder.run(&format!("job watch {id} --at {at}"));
        id
    }

    #[track_caller]
    pub(super) fn page(&self, path: &str) -> String {
        let (code, _, html) = asked(&self.node.address, "GET", path, "", "");
        assert_eq!(code, 200, "{path}: {html}");
        html
    }

    /// Sends the form that removes a file or a folder. Returns the status code and the head of the answer.
    fn remove(&self, name: &str) -> (u16, String) {
        let at = &self.node.address;
        let headers = format!("{FORM}Origin: http://{at}\r\n");
        let (code, head, _) = asked(at, "POST", "/ui/data/remove", &headers, &format!("name={name}"));
        (code, head)
    }
}

/// The HTML of a page's section.
#[track_caller]
pub(super) fn section<'h>(html: &'h str, id: &str) -> &'h str {
    let (_, rest) = html.split_once(&format!("<section id=\"{id}\">")).unwrap_or_else(|| panic!("no {id}: {html}"));
    rest.split("</section>").next().unwrap()
}

/// The words of some HTML, with one space between them.
pub(super) fn text(html: &str) -> String {
    let between = html.split('<').map(|piece| piece.split_once('>').map_or(piece, |(_, text)| text));
    between.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
}

fn number(id: &str) -> &str {
    id.rsplit('-').next().unwrap()
}

#[test]
fn jobs_are_listed_and_found_by_app_input_output_and_short_id() {
    let site = Site::with(&[("store/in/a.txt", "rye corn\n"), ("store/more/b.txt", "oats\n")]);
    let words = site.ran("wordcount in/ more/ -o out/words");
    let sorted = site.ran("sort more/ -o out/lines");
    let rows = [
        format!("#{} wordcount completed in/ and 1 more out/words 3 ", number(&words)),
        format!("#{} sort completed more/ out/lines 1 ", number(&sorted)),
    ];
    for (query, listed) in [
        ("", [true, true]),
        ("search=WORDC", [true, false]),
        ("search=in%2F", [true, false]),
        ("search=lines", [false, true]),
        (&format!("search=%23{}", number(&sorted)), [false, true]),
        (&format!("search={words}"), [true, false]),
        ("state=completed&search=more", [true, true]),
        ("state=running", [false, false]),
    ] {
        let list = text(section(&site.page(&format!("/ui/?{query}")), "jobs"));
        assert_eq!(rows.each_ref().map(|row| list.contains(row)), listed, "{query}: {list}");
    }
    let (_, head, _) = asked(&site.node.address, "GET", &format!("/ui/jobs/{}", number(&words)), "", "");
    assert!(head.contains(&format!("location: /ui/jobs/{words}")), "{head}");
}

#[test]
fn a_jobs_page_begins_with_its_result() {
    let site = Site::with(&[("store/in/a.txt", "rye\n")]);
    // Only one of the parts has a line.
    let job = site.ran("wordcount in/ -o out/words --reducers 8");
    let path = format!("/ui/jobs/{job}");
    let html = site.page(&path);
    assert!(html.split("<section ").nth(2).unwrap().starts_with("id=\"result\""), "{html}");
    assert_eq!(text(section(&html, "result")), "Result 1 record, 6 bytes, in out/words Files Download rye 1");
    assert_eq!(site.page(&format!("{path}/result")), "rye\t1\n");
    assert!(site.page(&format!("{path}/events")).contains("map 0 done"));
    assert!(site.page(&format!("{path}/report")).contains("id=\"timeline\""));

    for path in [&path, &format!("{path}/tasks"), &format!("{path}/segments"), "/ui/", "/ui/data", "/ui/workers"] {
        let html = site.page(path);
        let tables = html.matches("<table").count();
        assert_eq!(html.matches("<div class=\"scrolls\"><table").count(), tables, "{path}: a table cannot scroll");
        for plural in ["records", "files", "bytes", "tasks", "parts", "attempts", "workers", "slots"] {
            assert!(!text(&html).contains(&format!(" 1 {plural}")), "{path} has '1 {plural}'");
        }
    }

    assert_eq!(site.remove("out%2Fwords%2F").0, 303);
    let result = text(section(&site.page(&path), "result"));
    assert!(result.contains("has been removed") && !result.contains("Download"), "{result}");
}

#[test]
#[ignore = "slow"]
fn one_cause_is_one_failure_with_its_attempts_below_it() {
    let site = Site::with(&[("store/in/a.txt", "rye\n"), ("store/in/b.txt", "corn\n"), ("job.py", BROKEN)]);
    let job = site.ran("python job.py in/a.txt -o out/a --max-attempts 3");
    let html = site.page(&format!("/ui/jobs/{job}"));
    assert!(text(section(&html, "state")).starts_with(&format!("python job.py #{} failed", number(&job))), "{html}");
    assert_eq!(html.matches("invalid literal").count(), 2, "in the error and its traceback: {html}");
    assert_eq!(html.matches(&format!("gristmill debug-task {job} map 0")).count(), 1, "{html}");
    let trouble = text(section(&html, "trouble"));
    assert_eq!(trouble.matches("map 0 Log ann").count(), 3, "{trouble}");

    // The messages of two tasks differ in the record, but come from the same line of the code.
    let job = site.ran("python job.py in/ -o out/b --max-attempts 3");
    let html = site.page(&format!("/ui/jobs/{job}"));
    assert_eq!(html.matches("class=\"failure").count(), 1, "{html}");
    assert!(html.matches("invalid literal").count() <= 3 && !html.contains(" waiting"), "{html}");
}

#[test]
fn tasks_can_be_sorted_by_a_column() {
    let site = Site::with(&[("store/in/a", "rye\n"), ("store/in/b", "rye corn oats\n"), ("store/in/c", "corn\n")]);
    site.folder.file("job.py", "def map(key, value):\n    yield value, 1\n");
    let job = site.ran("python job.py in/ -o out/lines --map-only");
    for (query, want) in [("", "012"), ("?by=Input", "120")] {
        let table = text(section(&site.page(&format!("/ui/jobs/{job}/tasks{query}")), "attempts"));
        let done = table.split("map ").filter_map(|row| row.split_once(" done ann"));
        assert_eq!(done.map(|(task, _)| &task[..1]).collect::<String>(), want, "{table}");
    }
}

#[test]
fn a_folder_is_removed_with_everything_below_it() {
    let names = ["store/out/a/2026/part-00000", "store/out/a/_SUCCESS", "store/out/ab/x", "store/out/b"];
    let site = Site::with(&names.map(|name| (name, "rye\n")));
    assert!(site.page("/ui/data?below=out%2F").contains("name=\"name\" value=\"out/a/\""));
    let left = || names.map(|name| site.folder.path().join(name).exists());
    assert_ne!(site.remove("out%2Fa").0, 303, "the form of a file removes no folder");
    assert_ne!(site.remove("%2F").0, 303);
    assert_eq!(left(), [true; 4]);
    let (code, head) = site.remove("out%2Fa%2F");
    assert!(code == 303 && head.lines().any(|line| line == "location: /ui/data?below=out%2F"), "{head}");
    assert_eq!(left(), [false, false, true, true]);
    assert!(site.page("/ui/submit?below=out%2Fab%2F").contains(">out/ab/</textarea>"));
}
