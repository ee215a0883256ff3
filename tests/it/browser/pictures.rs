//! Takes the pictures of all pages for docs/screenshots, if `GRISTMILL_SCREENSHOTS` names that folder. Also checks the
//! layout on a phone and on wide screens.
//!
//! The pictures need `pngquant` and the font Inter:
//! `GRISTMILL_SCREENSHOTS=$PWD/docs/screenshots cargo test --workspace --tests pages_can -- --ignored`

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use super::driver::Browser;
use super::has_joined;
use super::visits::{Mill, enters};
use crate::cluster::nodes::Node;
use crate::program::Folder;

/// Lists the pages on which each word occurs. In its first seconds it fails for one page and is slow on another, so
/// that the pictures show a failed attempt, and a slow one that a backup overtakes.
const INDEX: &str = r#"import time

from collections import Counter

import gristmill


def map_batch(name, lines):
    begun = time.time()
    time.sleep(0.15 + len(lines) / 150)
    if name.endswith('page-07.txt') and begun < NOW + 5:
        raise ValueError(f'{name} is not complete yet')
    if name.endswith('page-02.txt') and begun < NOW + 5:
        time.sleep(30)
    print('read', len(lines), 'lines of', name)
    words = Counter(word.strip('.,;:!?') for line in lines for word in line.lower().split())
    gristmill.counter('pages', 'read', 1)
    gristmill.counter('words', 'read', sum(words.values()))
    for word, n in words.items():
        yield word, (name.rsplit('/', 1)[-1], n)


def reduce(word, pages):
    return ', '.join(f'{name} ({n})' for name, n in sorted(pages))
"#;

/// Rates reviews with a stand-in for a service, which is slow and refuses some calls.
const REVIEWS: &str = r#"import asyncio
import random

import gristmill as gm


def is_long(review):
    return len(review["text"].split()) > 3


async def sentiment(review):
    await asyncio.sleep(random.uniform(0.05, 0.15))
    if random.random() < 0.06:
        raise ConnectionError("503 Service Unavailable")
    gm.counter("tokens", "sent", len(review["text"].split()))
    return round(random.random(), 2)


gm.connect(at="ADDRESS", python="python3", detach=True)
reviews = gm.read_json("admin/reviews").filter(is_long)
rated = reviews.with_column("sentiment", sentiment, concurrency=24, retries=5)
print(rated.write_parquet("admin/rated", partition_by="day", append=True, only_new=True).job)
"#;

/// Fails for a sale without units.
const PRICES: &str = r#"import gristmill as gm


def unit_price(sale):
    return sale["total"] / sale["units"]


gm.connect(at="ADDRESS", python="python3", detach=True)
sales = gm.read_csv("sales/2026.csv", types="infer")
print(sales.with_column("price", unit_price).write_csv("admin/prices").job)
"#;

/// Uses its input as a counter's name, a key and a log line.
const LONG_NAMES: &str = "import gristmill


def map(key, value):
    gristmill.counter('read', value, 1)
    print(value * 3)
    yield value, 1
    yield value, 1


def reduce(key, values):
    return sum(values)
";

/// Width and height of a window on a desktop, in pixels.
const DESKTOP: (u32, u32) = (1280, 800);
/// A window for pages with few rows.
const LOW: (u32, u32) = (1280, 540);
/// Width and height of a phone, in pixels.
const PHONE: (u32, u32) = (390, 844);

/// Creates chapters of different lengths from the books in examples/.
fn books(folder: &Folder) {
    let books = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/books");
    let mut lines = Vec::new();
    for name in ["the-bakers.txt", "the-ledger.txt", "the-mill.txt"] {
        let text = fs::read_to_string(format!("{books}/{name}")).unwrap();
        lines.extend(text.lines().map(|line| format!("{line}\n")));
    }
    for page in 0..60 {
        let chapter = lines.iter().cycle().skip(page * 5).take(8 + page * 17 % 40 + 90 * usize::from(page == 19));
        folder.file(&format!("store/books/page-{page:02}.txt"), chapter.map(String::as_str).collect::<String>());
    }
}

/// Creates a file of reviews for each of these days, from the lines of a book in examples/.
fn reviews(folder: &Folder, days: std::ops::Range<usize>, per_day: usize) {
    let book = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/books/the-mill.txt")).unwrap();
    for day in days {
        let line = |(n, text): (usize, &str)| format!("{}\n", json!({"id": day * 1000 + n, "day": day, "text": text}));
        let lines: String = book.lines().cycle().take(per_day).enumerate().map(line).collect();
        folder.file(&format!("store/admin/reviews/day-{day}.json"), lines);
    }
}

/// Takes a screenshot in each colour scheme, at the given window size. With `whole`, captures the full page height.
fn drawn(page: &Browser, into: &Path, name: &str, (width, height): (u32, u32), whole: bool) {
    let metrics = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600});
    page.devtools("Emulation.setDeviceMetricsOverride", metrics);
    for scheme in ["light", "dark"] {
        let features = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        page.devtools("Emulation.setEmulatedMedia", features);
        // Changes are drawn with the next frame.
        page.run("return new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))", Vec::new());
        let length = page.run("return document.documentElement.scrollHeight", Vec::new());
        let height = if whole { length } else { height.into() };
        let clip = json!({"x": 0, "y": 0, "width": width, "height": height, "scale": 1});
        let shot = json!({"format": "png", "captureBeyondViewport": true, "clip": clip, "optimizeForSpeed": false});
        let picture = page.devtools("Page.captureScreenshot", shot);
        let picture = STANDARD.decode(picture["data"].as_str().unwrap()).unwrap();
        let file = into.join(format!("{name}-{scheme}.png"));
        fs::write(&file, picture).unwrap();
        // With 64 colours the file is a third as large.
        let squeezed =
            Command::new("pngquant").args(["--force", "--strip", "--ext", ".png", "64", "--"]).arg(&file).status();
        assert!(squeezed.is_ok_and(|status| status.success()), "pngquant must compress the pictures; install it");
    }
}

/// Lists the faults of the open page's layout.
const FAULTS: &str = "const root = document.documentElement;
    const box = (css) => document.querySelector(css).getBoundingClientRect();
    const [main, style] = [box('main'), getComputedStyle(document.querySelector('main'))];
    const isUnmarked = (table) => table.offsetWidth > table.parentElement.clientWidth
      && !getComputedStyle(table.parentElement).backgroundAttachment.includes('local');
    const isCut = (cell) => {
      const text = document.createRange();
      text.selectNodeContents(cell);
      return !cell.querySelector('.cut') && text.getBoundingClientRect().right > arguments[0];
    };
    return Object.entries({
      'a name or a log line leaves the window': [...document.querySelectorAll('tr > :first-child, .log .text')].some(isCut),
      'it is wider than the window': root.scrollWidth > arguments[0],
      'header and content are not in line': Math.abs(box('.brand').left - main.left - parseFloat(style.paddingLeft)) > 1,
      'a table does not show that it goes on': [...document.querySelectorAll('table')].some(isUnmarked),
    }).filter(([, found]) => found).map(([fault]) => fault)";

/// The faults of the open page's layout, on a phone and on wider screens.
pub(super) fn layout_faults(page: &Browser) -> Vec<String> {
    let mut faults = Vec::new();
    for width in [PHONE.0, DESKTOP.0, 1920] {
        let metrics = json!({"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": width < 600});
        page.devtools("Emulation.setDeviceMetricsOverride", metrics);
        let found = page.run(FAULTS, vec![width.into()]);
        faults.extend(found.as_array().unwrap().iter().map(|fault| format!("{} at {width}: {fault}", page.path())));
    }
    faults
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn pages_fit_on_phones_and_wide_screens() {
    let folder = Folder::new();
    books(&folder);
    let long = "long_name_".repeat(12);
    folder.file(&format!("store/{long}/{long}{long}"), format!("{long}\n"));
    folder.file(&format!("{long}.py"), LONG_NAMES);
    let node = Node::start(&folder, "serve", "data", &format!("--name {long} --processes isolated"));
    has_joined(&node);
    let mut page = Browser::at(&node.address);
    let run = |arguments: &str| {
        let job = folder.out(&format!("submit {arguments} --detach --at {}", node.address));
        let job = format!("/ui/jobs/{}", job.trim());
        page.visit(&job);
        page.shows(".badge", "completed");
        job
    };
    let job = run("wordcount books/ -o out/words --reducers 4");
    let named = run(&format!("python {long}.py {long}/ -o out/{long}"));

    let mut faults = Vec::new();
    for path in [
        &named,
        &format!("{named}/log"),
        &format!("{named}/tasks"),
        &format!("/ui/data?below={long}%2F"),
        &format!("/ui/data/view?name={long}%2F{long}{long}"),
        &format!("/ui/submit?below={long}%2F"),
        &format!("/ui/jobs/{long}"),
        &job,
        &format!("{job}/log"),
        &format!("{job}/segments"),
        &format!("{job}/tasks"),
        "/ui/",
        "/ui/login",
        "/ui/password",
        "/ui/submit",
        "/ui/data?below=books%2F",
        "/ui/data/view?name=books%2Fpage-00.txt",
        "/ui/workers",
        "/ui/cluster",
        "/ui/users",
    ] {
        page.visit(path);
        faults.extend(layout_faults(&page));
    }
    assert!(faults.is_empty(), "{faults:#?}");
    page.is_quiet(&[&format!(
        "{long} - Failed to load resource: the server responded with a status of 404 (Not Found)"
    )]);
}

#[test]
#[ignore = "makes the manual's screenshots: name their folder in GRISTMILL_SCREENSHOTS"]
fn pages_can_be_captured_in_screenshots() {
    let into = PathBuf::from(std::env::var_os("GRISTMILL_SCREENSHOTS").expect("GRISTMILL_SCREENSHOTS is set"));
    fs::create_dir_all(&into).unwrap();
    let mill = Mill::with_users(&["stone-1", "stone-2", "stone-3"]);
    books(&mill.folder);
    let page = Browser::at(&mill.master.address);
    page.devtools("Emulation.setTimezoneOverride", json!({"timezoneId": "UTC"}));
    page.devtools("Emulation.setLocaleOverride", json!({"locale": "en-GB"}));
    page.visit("/ui/login");
    drawn(&page, &into, "login", LOW, false);
    enters(&page);
    for (name, role) in [("ann", "user"), ("bea", "operator"), ("carl", "reader")] {
        mill.out(&format!("user add {name} --role {role}"));
    }
    mill.out("submit wordcount books/ -o admin/words --reducers 4");
    mill.out("submit top books/ -o admin/top");
    mill.folder.file("store/sales/2026.csv", "grain,total,units\nrye,32,10\noats,12,0\n");
    let failed = mill.python("prices.py", PRICES);
    page.visit(&format!("/ui/jobs/{failed}"));
    page.shows("#traceback", "unit_price");
    drawn(&page, &into, "job-failed", DESKTOP, false);
    mill.out("submit sort sales/ -o admin/sorted");
    mill.out("submit grep flour books/ -o admin/flour");
    mill.out("submit distinct books/ sales/ -o admin/lines");
    mill.out("submit term-vector books/ -o admin/terms");
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    mill.folder.file("index.py", INDEX.replace("NOW", &now.to_string()));
    let job = mill.out("submit python index.py books/ -o admin/index --reducers 6 --detach");
    let job = job.trim();
    page.visit(&format!("/ui/jobs/{job}"));
    page.shows(".badge", "completed");
    drawn(&page, &into, "job", DESKTOP, true);

    reviews(&mill.folder, 1..3, 100);
    let first_night = mill.python("reviews.py", REVIEWS);
    mill.out(&format!("job watch {first_night}"));
    reviews(&mill.folder, 3..9, 900);
    let second_night = mill.python("reviews.py", REVIEWS);
    page.visit(&format!("/ui/jobs/{second_night}"));
    page.until("two fifths of the reviews", |page| {
        let done = "return Number(document.querySelector('#bars [role=progressbar]').getAttribute('aria-valuenow'))";
        page.run(done, Vec::new()).as_u64() >= Some(40)
    });
    drawn(&page, &into, "job-runs", DESKTOP, false);
    drawn(&page, &into, "job-phone", PHONE, false);
    page.visit("/ui/");
    drawn(&page, &into, "jobs", LOW, false);
    page.visit("/ui/workers");
    drawn(&page, &into, "workers", LOW, false);

    mill.out(&format!("job watch {second_night}"));
    page.visit("/ui/data?below=admin%2Frated%2F");
    drawn(&page, &into, "table", DESKTOP, false);
    page.visit("/ui/submit");
    drawn(&page, &into, "submit", DESKTOP, false);
    for (name, path) in [
        ("data", "/ui/data?below=admin%2F"),
        ("cluster", "/ui/cluster"),
        ("users", "/ui/users"),
        ("tasks", &format!("/ui/jobs/{job}/tasks?by=Took")),
        ("log", &format!("/ui/jobs/{job}/log")),
    ] {
        page.visit(path);
        drawn(&page, &into, name, LOW, false);
    }
}
