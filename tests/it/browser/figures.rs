//! Reads the figures and messages of jobs in the HTML of their pages: counts, errors, tracebacks, names and time left.

use serde_json::Value;

use super::guarded::asked;
use super::html::{Site, section, text};
use crate::cluster::nodes::{Node, files};
use crate::program::{CLOCK, Folder, ended, program, until};
use crate::tools;

/// Runs each action on three records in two tasks.
const ACTIONS: &str = r#"
rows = gm.from_list([{"n": 1}, {"n": 2}, {"n": 3}], parts=2).map(lambda row: {"n": row["n"] * 2})
assert rows.count() == 3 and not rows.counters
rows.map(lambda row: row["n"]).mean()
rows.top(1, key="n")
rows.take(1)
rows.collect()
rows.write_parquet("out/rows")
"#;

const FAILING: &str = r#"
password = "not for the cluster"


def unit_price(order):
    return order["total"] / order["units"]


job = gm.from_list([{"total": 9, "units": 0}]).map(lambda order: unit_price(order)).write_text("out/prices")
"#;

/// Its only step after the shuffle takes minutes.
const SLOW: &str = r#"
import time


def slowly(group):
    time.sleep(0.5)
    return group


gm.from_list([(n, n) for n in range(200)], parts=1).group_by_key().map(slowly).write_text("out/groups")
"#;

/// Its only task takes ten minutes.
const TEN_MINUTES: &str = r#"
import time


def slowly(n):
    time.sleep(0.1)
    return n


gm.from_list(list(range(6000)), parts=1).map(slowly).write_text("out/slow")
"#;

/// Writes a message that is longer than the history keeps, and has the separators of the engine's own messages.
const REDUCER: &str = "#!/bin/sh
cat > /dev/null
echo \"no price (rye): failed in a: b; it begins with $(seq -s ' ' 100) the end\" >&2
exit 3
";

/// Runs a Python script after it has connected to the cluster with these further arguments.
fn run_script(site: &Site, name: &str, arguments: &str, script: &str) {
    let at = &site.node.address;
    let head = format!("import gristmill as gm\ngm.connect(at='{at}', python='python3', {arguments})");
    // Workers cannot read the script, as on other machines.
    let run = format!("import runpy; runpy.run_path('{name}', run_name='__main__')");
    site.folder.file(name, head + script);

    let mut command = site.folder.command(tools::python("package"));
    command.args(["-B", "-c", &run]).env("GRISTMILL_PROGRAM", program());
    command.env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/python"));
    let done = ended(command.output().unwrap());
    assert_eq!(done.code, Some(0), "{}", done.err);
}

/// The id of the newest job that a search finds, and the words of its row in the list.
#[track_caller]
fn found(site: &Site, search: &str) -> (String, String) {
    let html = site.page(&format!("/ui/?search={search}"));
    let (_, row) = html.split_once("href=\"/ui/jobs/").unwrap_or_else(|| panic!("no job {search}: {html}"));
    let (id, row) = row.split_once('"').unwrap();
    (id.into(), text(&format!("<a{}", row.split("</tr>").next().unwrap())))
}

fn shown(site: &Site, job: &str, id: &str) -> String {
    text(section(&site.page(&format!("/ui/jobs/{job}")), id))
}

#[test]
#[ignore = "slow"]
fn the_pages_of_datasets_have_their_rows_source_lines_and_time_left() {
    let site = Site::with(&[]);
    run_script(&site, "actions.py", "", ACTIONS);
    for (action, result, records) in [
        ("count", "3 records counted", "3"),
        ("mean", "", ""),
        ("top", "", ""),
        ("take", "1 record,", "1"),
        ("collect", "3 records,", "3"),
        ("write_parquet", "3 records,", "3"),
    ] {
        let (job, row) = found(&site, &format!("actions.py:+{action}"));
        let (before_user, _) = row.split_once(" anonymous ").unwrap();
        let listed = before_user.rsplit(' ').next().filter(|word| word.parse::<u64>().is_ok());
        assert_eq!(listed.unwrap_or_default(), records, "{row}");

        for id in ["result", "steps"] {
            let words = shown(&site, &job, id).replace("stored records", "");
            let numbers_of_records = words.matches(" record").count();
            assert!(words.contains(result) && numbers_of_records == usize::from(!result.is_empty()), "{words}");
        }
    }

    run_script(&site, "prices.py", "detach=True", FAILING);
    let (job, _) = found(&site, "prices.py");
    site.folder.run(&format!("job watch {job} --at {}", site.node.address));
    let trouble = shown(&site, &job, "trouble").replace("&quot;", "\"");
    assert!(trouble.contains(r#"in unit_price return order["total"] / order["units"]"#), "{trouble}");
    assert!(trouble.contains("in &lt;lambda&gt; job = gm.from_list("), "{trouble}");
    for file in files(&site.folder.path().join("store")) {
        let bytes = std::fs::read(&file).unwrap_or_default();
        assert!(!String::from_utf8_lossy(&bytes).contains("not for the cluster"), "{file:?}");
    }

    run_script(&site, "groups.py", "detach=True", SLOW);
    let (job, _) = found(&site, "groups.py");
    until("an estimate for the step after the shuffle", || {
        let (_, _, status) = asked(&site.node.address, "GET", &format!("/v1/jobs/{job}"), "", "");
        let status: Value = serde_json::from_str(&status).unwrap();
        let has_estimate = !shown(&site, &job, "facts").contains("Remaining unknown");
        status["maps"]["done"] == 1 && status["reduces"]["done"] == 0 && has_estimate
    });
}

/// The range of minutes that a job's page shows as its time left.
fn minutes_left(site: &Site, job: &str) -> Option<(u32, u32)> {
    let facts = shown(site, job, "facts");
    let (_, remaining) = facts.split_once("Remaining ")?;
    let (range, _) = remaining.split_once(" min")?;
    let (lower, upper) = range.split_once(" to ")?;
    Some((lower.parse().ok()?, upper.parse().ok()?))
}

/// Waits until the page of [`TEN_MINUTES`] has a range that holds the true time. That is 8 to 10 minutes for as long as
/// a test waits.
#[track_caller]
fn awaits_true_time_left(site: &Site, job: &str) {
    until("a range with the true time left", || {
        minutes_left(site, job).is_some_and(|(lower, upper)| lower <= 8 && (10..=20).contains(&upper))
    });
}

#[test]
#[ignore = "slow"]
fn the_time_left_is_true_after_a_wait_for_a_slot_and_after_a_restart() {
    const TWENTY_MINUTES_MS: u64 = 20 * 60 * 1000;

    let folder = Folder::new();
    folder.file("store/in/a.txt", "rye\n");
    folder.file("wait.sh", "#!/bin/sh\nexec sleep 600\n");
    let node = Node::start(&folder, "serve", "data", "--slots 1 --processes isolated");
    let mut site = Site { node, folder };
    let at = site.node.address.clone();

    let blocker = format!("submit streaming in/ -o out/first -mapper wait.sh -file wait.sh --detach --at {at}");
    let blocker = site.folder.out(&blocker).trim().to_string();
    until("the only slot to be busy", || text(&site.page("/ui/workers")).contains("1 of 1 slot busy"));
    run_script(&site, "waits.py", "detach=True", TEN_MINUTES);
    let (job, _) = found(&site, "waits.py");
    site.folder.file(CLOCK, TWENTY_MINUTES_MS.to_string());
    let facts = shown(&site, &job, "facts");
    assert!(facts.contains("Remaining unknown"), "{facts}");

    site.folder.out(&format!("job cancel {blocker} --at {at}"));
    awaits_true_time_left(&site, &job);

    // The task begins again.
    site.node.kill();
    site.folder.file(CLOCK, (2 * TWENTY_MINUTES_MS).to_string());
    site.node.begin(site.folder.path());
    awaits_true_time_left(&site, &job);
}

#[test]
#[ignore = "slow"]
fn scripts_are_found_by_name_and_fail_with_their_whole_message() {
    let job_file = "import os\n\ndef map(key, value):\n    os.chdir('/')\n    yield value, int(value)\n";
    let site = Site::with(&[("store/in/a.txt", "wheat\n"), ("prices.sh", REDUCER), ("job.py", job_file)]);
    let job = site.ran("streaming in/ -o out/a -mapper cat -reducer prices.sh -file prices.sh --max-attempts 1");
    let (id, row) = found(&site, "PRICES.sh");
    assert!(id == job && row.contains(" streaming cat prices.sh failed"), "{row}");

    let status = site.folder.out(&format!("job show {job} -o json --at {}", site.node.address));
    let status: Value = serde_json::from_str(&status).unwrap();
    let message = status["error"]["message"].as_str().unwrap();
    assert!(message.contains("(last key: wheat): ") && message.ends_with("99 100 the end"), "{message}");
    let trouble = shown(&site, &job, "trouble");
    assert!(trouble.starts_with(&format!("The job failed {message} Correct the cause")), "{trouble}");

    let job = site.ran("python job.py in/ -o out/b --max-attempts 1");
    let trouble = shown(&site, &job, "trouble");
    assert!(trouble.contains("line 5, in map yield value, int(value)"), "{trouble}");
}
