//! Builds the manual's site and uses its search as a reader would. A broken link fails the build.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Stdio};

use serde_json::json;

use super::driver::Browser;
use crate::program::{Folder, ended};
use crate::tools;

/// The dialog of the search is in a shadow tree, which selectors do not enter.
const DIALOG: &str = "[...document.querySelectorAll('body > div')].find(one => one.shadowRoot)?.shadowRoot";
const JOIN: &str = "a[href$='#gristmill.Dataset.join']";

struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Serves the folder `site`, and returns its address.
fn serve(folder: &Folder, python: &Path) -> (Server, String) {
    let mut command = folder.command(python);
    command.args("-u -m http.server --bind 127.0.0.1 --directory site 0".split(' '));
    let mut server = Server(command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap());
    let mut line = String::new();
    BufReader::new(server.0.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    (server, line.split("http://").nth(1).and_then(|rest| rest.split('/').next()).expect(&line).into())
}

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn a_search_for_join_leads_to_the_reference() {
    let python = tools::python("site");
    let (folder, script) = (Folder::new(), concat!(env!("CARGO_MANIFEST_DIR"), "/docs/site/build.py"));
    let built = ended(folder.command(&python).args(["-B", script, "site"]).output().unwrap());
    assert_eq!(built.code, Some(0), "{}{}", built.out, built.err);
    let (_server, address) = serve(&folder, &python);
    let browser = Browser::at(&address);
    browser.devtools(
        "Emulation.setDeviceMetricsOverride",
        json!({"width": 1400, "height": 900, "deviceScaleFactor": 1, "mobile": false}),
    );

    browser.visit("/index.html");
    browser.until("the field of the search", |page| {
        page.run(&format!("return {DIALOG}?.activeElement?.tagName == 'INPUT' || document.querySelector('.md-search__button').click()"), Vec::new()) == true
    });
    browser.devtools("Input.insertText", json!({"text": "join"}));
    browser.until("the method among the results", |page| {
        page.run(
            &format!("const link = {DIALOG}.querySelector(arguments[0]); link?.click(); return !!link"),
            vec![JOIN.into()],
        ) == true
    });
    browser.shows("article", "The inner join of two Datasets");
    assert!(browser.path().starts_with("/reference/dataset.html"), "{}", browser.path());

    for (page, text) in
        [("cli/job", "Usage: gristmill job retry"), ("chart", "masters.volume.size"), ("python", "read_parquet")]
    {
        browser.visit(&format!("/reference/{page}.html"));
        browser.shows("article", text);
    }
    browser.visit("/reference/cli/submit.html");
    browser.shows("#gristmill-submit--require a[href$='#gristmill-submit--require']", "--require <WORD>");
    let foreign =
        "return performance.getEntriesByType('resource').filter(one => !one.name.startsWith(location.origin)).length";
    assert_eq!(browser.run(foreign, Vec::new()), 0);
}
