//! Controls headless Chromium through the WebDriver protocol, and through Chromium's own commands where WebDriver has
//! no equivalent. The browser and its files are removed when the test ends, even if it fails.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use fantoccini::elements::Element;
use fantoccini::wd::WebDriverCompatibleCommand;
use fantoccini::{Client, ClientBuilder, Locator};
use hyper_util::client::legacy::connect::HttpConnector;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use url::{ParseError, Url};

use crate::program::{Folder, PATIENCE};

/// Interval between checks of a page.
const PAUSE: Duration = Duration::from_millis(50);

/// Turns off Chromium's own requests: a test talks only to the node that it started.
const FLAGS: [&str; 7] = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
];

/// The beginning of each page's Content-Security-Policy.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; ";

/// A browser with one window.
pub(super) struct Browser {
    client: Client,
    runtime: Runtime,
    /// The origin of all pages.
    origin: String,
    driver: Driver,
}

/// The chromedriver process, which starts the browser, and the temporary folder that both use.
struct Driver {
    process: Child,
    folder: Folder,
}

impl Drop for Driver {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.process), Signal::KILL);
        let _ = self.process.wait();
        // The browser's processes may still write until they exit, and nothing reports when they do.
        let begun = Instant::now();
        while fs::remove_dir_all(self.folder.path()).is_err() && begun.elapsed() < Duration::from_secs(5) {
            std::thread::sleep(PAUSE);
        }
    }
}

impl Driver {
    /// Starts chromedriver at a free port, and returns its address too.
    fn start() -> (Self, String) {
        let folder = Folder::new();
        let mut command = folder.command("chromedriver");
        command.arg("--port=0").env("TMPDIR", folder.path()).env("HOME", folder.path());
        // The browser is in the same process group, and is killed with it.
        command.process_group(0).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = command.spawn().expect("chromedriver is installed");
        let said = BufReader::new(process.stdout.take().unwrap()).lines().map_while(Result::ok);
        let driver = Self { process, folder };
        let (tell, port) = mpsc::channel();
        // Read all output, so that chromedriver never blocks on a full pipe.
        std::thread::spawn(move || {
            for line in said {
                if let Some((_, port)) = line.split_once("successfully on port ") {
                    let _ = tell.send(port.trim_end_matches('.').to_string());
                }
            }
        });
        let port = port.recv_timeout(PATIENCE).expect("chromedriver prints its port");
        (driver, format!("http://127.0.0.1:{port}"))
    }
}

/// A command of Chromium that WebDriver does not define: the last part of its path, and its parameters.
#[derive(Debug)]
struct Own(&'static str, Value);

impl WebDriverCompatibleCommand for Own {
    fn endpoint(&self, base: &Url, session: Option<&str>) -> Result<Url, ParseError> {
        base.join(&format!("session/{}/{}", session.unwrap_or_default(), self.0))
    }

    fn method_and_body(&self, _: &Url) -> (http::Method, Option<String>) {
        (http::Method::POST, Some(self.1.to_string()))
    }
}

impl Browser {
    /// Starts a browser for the pages of the node at this address.
    pub(super) fn at(address: &str) -> Self {
        let (driver, webdriver) = Driver::start();
        let mut flags: Vec<String> = FLAGS.map(String::from).to_vec();
        flags.push(format!("--user-data-dir={}", driver.folder.path().join("profile").display()));
        // Chromium's sandbox does not work for root.
        flags.extend(rustix::process::geteuid().is_root().then(|| "--no-sandbox".to_string()));
        let wanted = json!({
            "goog:chromeOptions": {"args": flags},
            "goog:loggingPrefs": {"browser": "ALL", "performance": "ALL"},
            // The test itself handles the confirmation dialogs that pages show before they submit a form.
            "unhandledPromptBehavior": "ignore",
        });
        let runtime = Runtime::new().unwrap();
        let client = runtime.block_on(async {
            let mut builder = ClientBuilder::new(HttpConnector::new());
            builder.capabilities(wanted.as_object().unwrap().clone());
            tokio::time::timeout(PATIENCE, builder.connect(&webdriver))
                .await
                .expect("the browser starts in time")
                .unwrap()
        });
        let browser = Self { client, runtime, origin: format!("http://{address}"), driver };
        // The first page of a window is the browser's own, and may load anything: its log is dropped.
        browser.blank();
        browser.log("performance");
        browser
            .devtools("Browser.setDownloadBehavior", json!({"behavior": "allow", "downloadPath": browser.downloads()}));
        browser
    }

    fn wait<T>(&self, what: impl Future<Output = T>) -> T {
        let bounded = async { tokio::time::timeout(PATIENCE, what).await.expect("the browser answers in time") };
        self.runtime.block_on(bounded)
    }

    /// A command of Chromium's DevTools protocol.
    pub(super) fn devtools(&self, name: &str, parameters: Value) -> Value {
        let command = Own("goog/cdp/execute", json!({"cmd": name, "params": parameters}));
        self.wait(self.client.issue_cmd(command)).unwrap_or_else(|e| panic!("{name}: {e}"))
    }

    /// The folder of downloaded files.
    fn downloads(&self) -> PathBuf {
        self.driver.folder.path().join("downloads")
    }

    /// The content of a downloaded file, once it is complete.
    pub(super) fn downloaded(&self, name: &str) -> Vec<u8> {
        let file = self.downloads().join(name);
        // An incomplete download has another name.
        self.until(name, |_| file.exists());
        fs::read(file).unwrap()
    }

    /// The names of all downloaded files.
    pub(super) fn downloaded_names(&self) -> Vec<String> {
        self.driver.folder.names("downloads")
    }

    /// Leaves the node's pages for an empty one.
    pub(super) fn blank(&self) {
        self.wait(self.client.goto("about:blank")).unwrap();
    }

    pub(super) fn visit(&self, path: &str) {
        self.wait(self.client.goto(&format!("{}{path}", self.origin))).unwrap_or_else(|e| panic!("{path}: {e}"));
    }

    /// The path and the query of the page that is open.
    pub(super) fn path(&self) -> String {
        let url = self.wait(self.client.current_url()).unwrap().to_string();
        url.strip_prefix(&self.origin).map(String::from).unwrap_or(url)
    }

    /// Runs the body of a function in the page, and returns its result.
    pub(super) fn run(&self, script: &str, arguments: Vec<Value>) -> Value {
        self.wait(self.client.execute(script, arguments)).unwrap_or_else(|e| panic!("{script}: {e}"))
    }

    /// The visible text of the first element that matches; empty if there is none.
    pub(super) fn text(&self, css: &str) -> String {
        let read = "return document.querySelector(arguments[0])?.innerText ?? ''";
        self.run(read, vec![css.into()]).as_str().unwrap().to_string()
    }

    /// Waits until a condition is true. `what` completes "timed out waiting for".
    #[track_caller]
    pub(super) fn until(&self, what: &str, mut holds: impl FnMut(&Self) -> bool) {
        let begun = Instant::now();
        while !holds(self) {
            assert!(
                begun.elapsed() < PATIENCE,
                "timed out waiting for {what} at {}: {}",
                self.path(),
                self.text("main")
            );
            std::thread::sleep(PAUSE);
        }
    }

    /// Waits until the first element that matches contains this text.
    #[track_caller]
    pub(super) fn shows(&self, css: &str, text: &str) {
        self.until(&format!("'{text}' in {css}"), |page| page.text(css).contains(text));
    }

    /// The first element that matches, once it exists.
    #[track_caller]
    fn element(&self, css: &str) -> Element {
        self.until(css, |page| page.run("return !!document.querySelector(arguments[0])", vec![css.into()]) == true);
        self.wait(self.client.find(Locator::Css(css))).unwrap_or_else(|e| panic!("{css}: {e}"))
    }

    /// Clicks on an element. Pages replace their sections when they update: a click on a replaced element is repeated.
    #[track_caller]
    pub(super) fn click(&self, css: &str) {
        self.until(&format!("a click at {css}"), |page| page.wait(page.element(css).click()).is_ok());
    }

    /// Appends text to an input field, or adds a file to a file input.
    #[track_caller]
    pub(super) fn types(&self, css: &str, text: impl AsRef<Path>) {
        let text = text.as_ref().to_str().unwrap();
        // As with a click, typing is repeated if the element was just replaced.
        self.until(&format!("typing into {css}"), |page| match page.wait(page.element(css).send_keys(text)) {
            Ok(()) => true,
            Err(e) if e.is_stale_element_reference() => false,
            Err(e) => panic!("{css}: {e}"),
        });
    }

    /// Accepts the page's dialog, whose text must contain this.
    #[track_caller]
    pub(super) fn agrees(&self, to: &str) {
        let mut asked = String::new();
        let begun = Instant::now();
        while asked.is_empty() {
            assert!(begun.elapsed() < PATIENCE, "timed out waiting for a dialog");
            asked = self.wait(self.client.get_alert_text()).unwrap_or_default();
        }
        assert!(asked.contains(to), "{asked}");
        self.wait(self.client.accept_alert()).unwrap();
    }

    /// Checks the browser's logs since the last call: the console has no errors except those in `but`, no request went
    /// to another origin, and each page had the Content-Security-Policy header.
    #[track_caller]
    pub(super) fn is_quiet(&mut self, but: &[&str]) {
        let said =
            self.log("browser").into_iter().filter(|entry| entry["level"] != "DEBUG" && entry["level"] != "INFO");
        let said: Vec<String> = said.map(|entry| entry["message"].as_str().unwrap().to_string()).collect();
        let said: Vec<&String> = said.iter().filter(|line| !but.iter().any(|known| line.ends_with(known))).collect();
        assert!(said.is_empty(), "messages on the console: {said:#?}");
        let mut pages = 0;
        for entry in self.log("performance") {
            let event: Value = serde_json::from_str(entry["message"].as_str().unwrap()).unwrap();
            let (name, told) = (&event["message"]["method"], &event["message"]["params"]);
            let (request, response) = (&told["request"]["url"], &told["response"]);
            let url = request.as_str().or(response["url"].as_str()).unwrap_or_default();
            if name != "Network.requestWillBeSent" && name != "Network.responseReceived" {
                continue;
            }
            assert!(url.starts_with(&format!("{}/", self.origin)), "a request to {url}");
            if response["mimeType"] == "text/html" {
                let headers = response["headers"].as_object().unwrap();
                let policy = headers.iter().find(|(name, _)| name.eq_ignore_ascii_case("content-security-policy"));
                assert!(policy.is_some_and(|(_, policy)| policy.as_str().unwrap().starts_with(POLICY)), "{response:#}");
                pages += 1;
            }
        }
        assert!(pages > 0, "the log contains no page");
    }

    fn log(&self, kind: &str) -> Vec<Value> {
        let log = self.wait(self.client.issue_cmd(Own("se/log", json!({"type": kind})))).unwrap();
        log.as_array().unwrap().clone()
    }
}
