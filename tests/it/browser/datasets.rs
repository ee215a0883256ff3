//! Watches the jobs of a Python program: one that runs, one that fails, and the table that a job writes.

use serde_json::Value;

use super::driver::Browser;
use super::pictures::layout_faults;
use super::visits::{Mill, SHOP_KEY, enters};

/// Every third order fails once. The job waits at order 60 until the folder `GATE` has the file `go`.
const RUNNING: &str = r#"import os
import time

import gristmill as gm

refused = set()


def price(order):
    while order["n"] == 60 and not os.path.exists("GATE/go"):
        time.sleep(0.05)
    if order["n"] % 30 == 0 and order["n"] not in refused:
        refused.add(order["n"])
        raise ConnectionError("<b>busy</b>")
    gm.counter("orders", "priced")
    return 2.5


gm.connect(at="ADDRESS", python="python3", detach=True)
orders = gm.from_list([{"n": n, "day": n % 2} for n in range(1, 121)], parts=1)
priced = orders.with_column("price", price, retries=1, stateful=False).filter(lambda order: order["n"] > 20)
print(priced.write_parquet("admin/sales", partition_by="day", append=True).job)
"#;

const FAILING: &str = r#"import os

import gristmill as gm


def unit_price(order):
    order["key"] = os.environ["SHOP_KEY"]
    return order["total"] / order["units"]


gm.connect(at="ADDRESS", python="python3", secrets="SHOP_KEY", name="<i>prices", detach=True)
print(gm.from_list([{"item": "<rye>", "total": 9, "units": 0}]).map(unit_price).write_text("admin/prices").job)
"#;

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn the_pages_show_a_running_and_a_failed_dataset() {
    let mill = Mill::with_users(&["stone"]);
    let mut page = Browser::at(&mill.master.address);
    enters(&page);

    let job = mill.python("nightly.py", RUNNING);
    shows_a_running_job(&mill, &page, &job);
    mill.open("go");
    shows_a_completed_job(&mill, &page, &job);

    let job = mill.python("prices.py", FAILING);
    shows_a_failed_job(&page, &job);
    page.is_quiet(&["/ui/login - Failed to load resource: the server responded with a status of 401 (Unauthorized)"]);
}

fn shows_a_running_job(mill: &Mill, page: &Browser, job: &str) {
    page.shows("#jobs", "nightly.py: write_parquet");
    page.shows("#jobs", "failed call");
    page.visit("/ui/workers");
    page.shows("#workers", &format!("#{}", job.rsplit('-').next().unwrap()));
    page.shows("#workers", " core");

    page.visit(&format!("/ui/jobs/{job}"));
    page.shows("#functions", "nightly.py, line 9");
    page.shows("#functions .notice", "calls failed: ConnectionError: <b>busy</b> (nightly.py, line 14)");
    page.shows("#steps", "with_column price");
    assert!(!page.text("main").contains("--plan"), "{}", page.text("main"));

    // The only task has received all of its input, but has finished only half of it.
    let percent = page.run("return Number(document.querySelector('#bars svg').getAttribute('aria-valuenow'))", vec![]);
    assert!(percent.as_u64() < Some(55), "{percent}");
    assert!(mill.out(&format!("job show {job}")).contains("calls failed: ConnectionError: <b>busy</b>"));
    assert_eq!(layout_faults(page), [""; 0]);
}

fn shows_a_completed_job(mill: &Mill, page: &Browser, job: &str) {
    page.shows(".badge", "completed");
    page.shows("#counters", "orders:priced\t120");

    let shown: Value = serde_json::from_str(&mill.out(&format!("job show {job} -o json"))).unwrap();
    let columns = ["rows_in", "rows_out", "calls", "reused", "retried", "failed"];
    let cells =
        "return [...document.querySelectorAll('#functions tbody tr')[arguments[0]].cells].map(cell => cell.innerText)";
    for (row, expected) in [[120, 120, 124, 0, 4, 4], [120, 100, 120, 0, 0, 0]].into_iter().enumerate() {
        assert_eq!(columns.map(|column| shown["functions"][row][column].clone()), expected, "{shown}");
        let cells = page.run(cells, vec![row.into()]);
        assert_eq!([2, 3, 5, 6, 7, 8].map(|cell| cells[cell].clone()), expected.map(|n| n.to_string()), "{cells}");
    }

    page.click("#steps a");
    page.shows("#figures", "Task statistics");

    page.visit(&format!("/ui/jobs/{job}"));
    page.click("#result a");
    page.shows("#totals", "100 rows of parquet");
    page.shows("#rows thead", "price\nfloat64");
    page.shows("#rows tbody", "22\t2.5\t0");
    page.shows("#commits tbody", "append");
    assert_eq!(layout_faults(page), [""; 0]);
}

fn shows_a_failed_job(page: &Browser, job: &str) {
    page.visit(&format!("/ui/jobs/{job}"));
    page.shows(".badge", "failed");
    page.shows("h1", "<i>prices");
    page.shows("#traceback", "line 8, in unit_price");
    page.shows("#record", "{'item': '<rye>', 'total': 9, 'units': 0, 'key': '***'}");
    page.shows("#facts", "Secrets\nSHOP_KEY");

    let text = page.text("main");
    assert!(!text.contains(SHOP_KEY) && !page.text("#traceback").contains("gristmill/"), "{text}");
    assert_eq!(layout_faults(page), [""; 0]);
}
