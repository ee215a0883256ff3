//! Measures the pages of a job with many tasks, and of many jobs. Prints figures, and asserts only that the pages are
//! complete. `GRISTMILL_MANY=15000` sets the number of tasks and submits 10,000 jobs, which takes minutes; the default
//! is small.

use std::fs;
use std::time::{Duration, Instant};

use serde_json::json;

use super::driver::Browser;
use super::guarded::asked;
use super::has_joined;
use crate::cluster::nodes::Node;
use crate::program::Folder;

/// Duration of each measurement of CPU time.
const WHILE: Duration = Duration::from_secs(5);
const JSON: &str = "Content-Type: application/json\r\n";

/// CPU time that a process has used, in seconds.
fn cpu(node: &Node) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{}/stat", node.pid().as_raw_nonzero())).unwrap();
    // The second field, in parentheses, may have spaces.
    let fields: Vec<&str> = stat.rsplit(") ").next().unwrap().split(' ').collect();
    let ticks: u64 = fields[11..13].iter().map(|n| n.parse::<u64>().unwrap()).sum();
    ticks as f64 / rustix::param::clock_ticks_per_second() as f64
}

/// Time that the browser's main thread has worked, in seconds.
fn worked(page: &Browser) -> f64 {
    let metrics = page.devtools("Performance.getMetrics", json!({}));
    let metrics = metrics["metrics"].as_array().unwrap();
    metrics.iter().find(|one| one["name"] == "TaskDuration").unwrap()["value"].as_f64().unwrap()
}

/// Opens a page, and prints when it was answered and first painted.
fn painted(page: &Browser, what: &str, path: &str) {
    page.visit(path);
    let painted = "return performance.getEntriesByName('first-contentful-paint')[0]?.startTime ?? 0";
    page.until("the first paint", |page| page.run(painted, Vec::new()).as_f64() > Some(0.0));
    let answered = page.run("return performance.getEntriesByType('navigation')[0].responseEnd", Vec::new());
    let painted = page.run(painted, Vec::new());
    println!(
        "{what}: answered after {:.0} ms, painted after {:.0} ms",
        answered.as_f64().unwrap(),
        painted.as_f64().unwrap()
    );
}

/// Observes a page that updates itself, and prints what that costs the browser and the node.
fn followed(page: &Browser, node: &Node, what: &str, path: &str) {
    painted(page, what, path);
    page.devtools("Performance.enable", json!({}));
    // The page's first content does not count as an update.
    std::thread::sleep(Duration::from_secs(2));
    page.run(
        "window.updates = 0; window.long = [];
         new MutationObserver(() => { updates += 1; }).observe(document.getElementById('facts'), { childList: true });
         new PerformanceObserver((list) => long.push(...list.getEntries().map((entry) => Math.round(entry.duration))))
           .observe({ type: 'longtask' });",
        Vec::new(),
    );
    let (ours, theirs, begun) = (cpu(node), worked(page), Instant::now());
    std::thread::sleep(WHILE);
    let (ours, theirs, took) = (cpu(node) - ours, worked(page) - theirs, begun.elapsed().as_secs_f64());
    let seen = page.run("return [updates, long]", Vec::new());
    page.blank();
    std::thread::sleep(Duration::from_secs(2));
    let (alone, begun) = (cpu(node), Instant::now());
    std::thread::sleep(WHILE);
    let alone = (cpu(node) - alone) / begun.elapsed().as_secs_f64();
    println!(
        "{what}: {} updates in {took:.0} s, of {:.0} ms of the main thread each, tasks beyond 50 ms: {}; the node took {:.1} % of a \
         core, and {:.1} % without the page",
        seen[0],
        1000.0 * theirs / seen[0].as_f64().unwrap().max(1.0),
        seen[1],
        100.0 * ours / took,
        100.0 * alone
    );
}

/// The number of tasks (one of which never ends) and the number of jobs.
fn numbers() -> (usize, usize) {
    std::env::var("GRISTMILL_MANY").map_or((60, 150), |tasks| (tasks.parse().unwrap(), 10_000))
}

/// Each file is one batch. The batch that contains `sleep` takes an hour.
const CALM: &str = "import time


def map_batch(name, lines):
    if lines[0] == 'sleep':
        time.sleep(3600)
    yield len(lines), 1


def reduce(key, values):
    return len(values)
";

/// Submits jobs, eight at a time. They fail in planning, because their input is not the output of a `--phase map` job.
fn submit(at: &str, jobs: usize) {
    let one = |job: usize| {
        let spec = json!({"app": {"name": "wordcount"}, "inputs": ["in/"], "phase": "PHASE_REDUCE", "output": format!("out/{job}")});
        let (code, head, _) =
            asked(at, "POST", "/v1/jobs", JSON, &json!({"key": format!("{job}"), "spec": spec}).to_string());
        assert_eq!(code, 200, "{head}");
    };
    std::thread::scope(|scope| {
        for first in 0..8 {
            scope.spawn(move || (first..jobs).step_by(8).for_each(one));
        }
    });
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn pages_show_many_tasks_and_many_jobs() {
    let folder = Folder::new();
    let (tasks, jobs) = numbers();
    for task in 1..tasks {
        folder.file(&format!("store/in/{task:06}"), "rye\n");
    }
    folder.file("store/in/last", "sleep\n");
    folder.file("calm.py", CALM);
    let master = Node::start(&folder, "master", "m", "");
    let at = master.address.as_str();
    let worker = Node::start(&folder, "worker", "w", &format!("--masters {at} --slots 4 --processes isolated"));
    has_joined(&worker);
    let mut page = Browser::at(at);
    let job = folder.out(&format!("submit python calm.py in/ -o out/calm --reducers 4 --detach --at {at}"));
    let job = format!("/ui/jobs/{}", job.trim());
    let done = format!("{} of {} done", grouped(tasks - 1), grouped(tasks));
    let begun = Instant::now();
    while !asked(at, "GET", &job, "", "").2.contains(&done) {
        assert!(begun.elapsed() < Duration::from_secs(1200), "timed out waiting for '{done}'");
        std::thread::sleep(Duration::from_millis(500));
    }
    followed(&page, &master, &format!("a job of {tasks} tasks"), &job);
    page.visit(&job);
    page.shows("#bars", &done);
    // The timeline's attempts arrive a moment after the page, and can be selected with the keyboard.
    page.until("an attempt to be selected", |page| {
        page.types("#timeline", "\u{e014}");
        page.text("#timeline-about").contains("on ")
    });

    submit(at, jobs);
    painted(&page, &format!("a list of {jobs} jobs"), "/ui/");
    let rows = "return document.querySelectorAll('#jobs tbody tr').length";
    assert_eq!(page.run(rows, Vec::new()), 100);
    page.click("#jobs > p a");
    page.until("older jobs", |page| page.path().contains("page=") && page.run(rows, Vec::new()).as_u64() > Some(0));
    page.is_quiet(&[]);
}

/// Formats a number as the pages do.
fn grouped(n: usize) -> String {
    if n < 1000 { n.to_string() } else { format!("{},{:03}", n / 1000, n % 1000) }
}
