//! Attacks through the pages, which must fail: forged requests from other sites, and names that contain markup. The
//! forged requests need no browser.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use super::driver::Browser;
use super::has_joined;
use super::visits::submits;
use crate::cluster::nodes::{Node, users};
use crate::program::{Folder, until};

/// Sends a request as some browser might. Returns the status code, the head and the body.
pub(crate) fn asked(at: &str, verb: &str, path: &str, headers: &str, body: &str) -> (u16, String, String) {
    let mut stream = TcpStream::connect(at).unwrap();
    let length = body.len();
    // HTTP/1.0, so that the body is not sent in chunks.
    write!(stream, "{verb} {path} HTTP/1.0\r\nHost: {at}\r\nContent-Length: {length}\r\n{headers}\r\n{body}").unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    let answer = String::from_utf8_lossy(&answer);
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or_else(|| panic!("not an HTTP response: {answer:?}"));
    (head.split(' ').nth(1).unwrap().parse().unwrap(), head.to_string(), body.to_string())
}

/// A job that takes an hour.
const SLEEPS: &str = "import time


def map(key, value):
    time.sleep(3600)
    yield key, 1
";

pub(crate) const FORM: &str = "Content-Type: application/x-www-form-urlencoded\r\n";

/// Every state-changing request that the pages send. `JOB` is a placeholder for the id of a running job.
const CHANGES: &[(&str, &str, &str)] = &[
    ("POST", "/ui/login", "user=admin&password=the+second+password"),
    ("POST", "/ui/logout", ""),
    ("POST", "/ui/password", "old=the+second+password&new=the+third+password"),
    ("POST", "/ui/submit", "app=wordcount&inputs=in%2F&output=out%2Fforged"),
    ("POST", "/ui/jobs/JOB/cancel", ""),
    ("POST", "/ui/jobs/JOB/retry", ""),
    ("POST", "/ui/data/remove", "name=in%2Fa.txt"),
    ("POST", "/ui/data/remove", "name=in%2F"),
    ("POST", "/ui/data/folder", "below=in%2F&name=forged"),
    ("POST", "/ui/workers/ann/drain", ""),
    ("POST", "/ui/workers/ann/remove", ""),
    ("POST", "/ui/pools/p/set", "min=0&max=0"),
    ("POST", "/ui/pools/p/add", "count=1"),
    ("POST", "/ui/users", "name=eve&role=admin"),
    ("POST", "/ui/users/bea/role", "role=admin"),
    ("POST", "/ui/users/bea/password", ""),
    ("POST", "/ui/users/bea/disable", ""),
    ("POST", "/ui/users/bea/enable", ""),
    ("POST", "/ui/users/bea/remove", ""),
    ("PUT", "/ui/data/file?name=in%2Fforged.txt", "rye"),
    ("PUT", "/ui/app-files?name=job.py", "rye"),
];

/// Origin headers of requests that do not come from the cluster's own pages: none, or wrong ones.
const ELSEWHERE: &[&str] = &[
    "",
    "Origin: null\r\n",
    "Origin: http://\r\n",
    "Origin: http://evil.example\r\n",
    "Origin: http://AT.evil.example\r\n",
    "Origin: http://evil.example\r\nSec-Fetch-Site: same-origin\r\n",
    "Sec-Fetch-Site: cross-site\r\n",
    "Sec-Fetch-Site: same-site\r\n",
    "Sec-Fetch-Site: none\r\n",
];

/// The response's session cookie, as a request header. Asserts that it is `HttpOnly` and `SameSite=Strict`.
pub(crate) fn cookie(head: &str) -> String {
    let line = head.lines().find_map(|line| line.strip_prefix("set-cookie: ")).unwrap_or_else(|| panic!("{head}"));
    let (value, attributes) = line.split_once("; ").unwrap();
    let attributes: Vec<&str> = attributes.split("; ").collect();
    assert!(["HttpOnly", "SameSite=Strict", "Path=/ui"].iter().all(|one| attributes.contains(one)), "{attributes:?}");
    format!("Cookie: {value}\r\n")
}

/// A page without the keys of its forms, which differ each time.
fn without_form_keys(html: &str) -> String {
    let Some((_, rest)) = html.split_once("name=\"once\" value=\"") else { return html.into() };
    let (key, _) = rest.split_once('"').unwrap();
    html.replace(key, "")
}

#[test]
fn forged_requests_from_other_origins_change_nothing() {
    let folder = Folder::new();
    folder.file("store/in/a.txt", "rye\n");
    let node = Node::start(&folder, "serve", "data", &format!("--name ann --processes isolated{}", users(&folder)));
    has_joined(&node);
    let at = node.address.as_str();
    let own = format!("{FORM}Origin: http://{at}\r\n");
    let mut session = String::new();
    until("the first user to log in", || {
        let (code, head, _) = asked(at, "POST", "/ui/login", &own, "user=admin&password=the+first+password");
        session = if code == 303 { cookie(&head) } else { String::new() };
        code == 303
    });
    let done = |session: &str, path: &str, form: &str| {
        let (code, head, body) = asked(at, "POST", path, &format!("{own}{session}"), form);
        assert!(code == 303 || code == 200, "{path}: {head}{body}");
        head
    };
    let changed = done(&session, "/ui/password", "old=the+first+password&new=the+second+password");
    if changed.contains("set-cookie") {
        session = cookie(&changed);
    }
    done(&session, "/ui/users", "name=bea&role=user");
    let kept = asked(at, "PUT", "/ui/app-files?name=job.py", &format!("{own}{session}"), SLEEPS);
    assert_eq!(kept.0, 200, "{kept:?}");
    let files: String = kept.2.bytes().map(|byte| format!("%{byte:02X}")).collect();
    let sent =
        done(&session, "/ui/submit", &format!("key=k&app=python&inputs=in%2F&output=out%2Fa&files=%5B{files}%5D"));
    let job = sent.lines().find_map(|line| line.strip_prefix("location: /ui/jobs/")).unwrap().to_string();

    let page = |path: &str| asked(at, "GET", path, &session, "").2;
    until("the job to run", || page(&format!("/ui/jobs/{job}")).contains("1 running"));
    let all = || ["/ui/users", "/ui/data?below=in%2F"].map(|path| without_form_keys(&page(path)));
    let before = all();
    for (verb, path, body) in CHANGES {
        for from in ELSEWHERE {
            let headers = format!("{FORM}{session}{}", from.replace("AT", at));
            let path = path.replace("JOB", &job);
            let (code, head, answer) = asked(at, verb, &path, &headers, body);
            assert_eq!(code, 403, "{verb} {path} from {from:?}: {head}");
            assert!(!head.contains("set-cookie") && answer.contains("a page of another site"), "{head}{answer}");
        }
    }
    assert_eq!(all(), before);
    // The page of the workers also shows their load, which changes.
    assert!(page("/ui/workers").contains("badge ready"), "a forged request drains no worker");
    let after = page(&format!("/ui/jobs/{job}"));
    assert!(after.contains("1 running") && after.contains("badge mapping"), "{after}");
    assert_eq!(page("/ui/").matches("href=\"/ui/jobs/").count(), 1, "a forged request submits no job");
    // An invalid form is shown again, filled with valid values.
    for key in
        ["", "x", "%C3%A9%C3%A9%C3%A9%C3%A9%C3%A9%C3%A9%C3%A9%C3%A9%C3%A9%C3%A9%C3%A9%C3%A9%C3%A9%C3%A9%C3%A9%C3%A9"]
    {
        let form = format!("key={key}&app=wordcount&inputs=in%2F&output=");
        let (code, _, body) = asked(at, "POST", "/ui/submit", &format!("{own}{session}"), &form);
        assert!(code == 400 && body.contains("value=\"admin/out/"), "{code}: {body}");
    }
    // The same requests from the cluster's own pages succeed.
    done(&session, &format!("/ui/jobs/{job}/cancel"), "");
    until("the job to be cancelled", || page(&format!("/ui/jobs/{job}")).contains("badge cancelled"));
}

/// Names that contain markup, for pages that fail to escape them.
const HOSTILE: [&str; 5] = [
    "<img src=x onerror=ran()>",
    "\"><script>ran()<!--",
    "' onmouseover='ran()",
    "\u{202e}txt.\u{2066}evil&lt;b&gt;",
    "]]>--><svg onload=ran()>",
];

/// Uses each name wherever user code can name something, and then fails with all names in the error.
const NAMES: &str = "import gristmill


def map(key, value):
    for name in NAMES:
        gristmill.counter(name, name, 1)
        gristmill.status(name)
        print(name)
        yield name, name
    if value == 'break':
        raise ValueError(' '.join(NAMES))


def reduce(key, values):
    return values[0]
";

/// Counts elements that only an unescaped name can add to a page.
const MADE: &str =
    "return document.querySelectorAll('main img, main script, [onerror], [onload], [onmouseover]').length";

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn names_from_users_are_escaped_on_every_page() {
    let folder = Folder::new();
    let node = Node::start(&folder, "serve", "data", "--processes isolated");
    has_joined(&node);
    let mut page = Browser::at(&node.address);
    let code =
        format!("NAMES = {HOSTILE:?}\n{NAMES}").replace("\\u{202e}", "\u{202e}").replace("\\u{2066}", "\u{2066}");
    let inputs = |text: &str| HOSTILE.map(|name| (name, text.to_string()));
    let (good, bad) = (inputs("rye\n"), inputs("break\n"));
    let job = submits(&page, &folder, &code, &good);
    page.shows(".badge", "completed");
    // Each submission has its own folder.
    let brought = std::fs::read_dir(folder.path().join("store/uploads")).unwrap().next().unwrap().unwrap().file_name();
    let below = encoded(&format!("uploads/{}/", brought.to_str().unwrap()));
    let failed = submits(&page, &folder, &code, &bad[..1]);
    page.shows(".badge", "failed");
    let word = encoded(HOSTILE[0]);
    for (path, shown) in [
        (format!("/ui/jobs/{job}"), 5),
        (format!("/ui/jobs/{job}/log"), 5),
        (format!("/ui/jobs/{job}/log?task={word}"), 1),
        (format!("/ui/jobs/{job}/segments"), 0),
        (format!("/ui/jobs/{job}/tasks?by={word}"), 0),
        (format!("/ui/jobs/{failed}"), 5),
        (format!("/ui/jobs/{word}"), 1),
        (format!("/ui/{word}"), 0),
        (format!("/ui/data?below={below}"), 5),
        (format!("/ui/data?below={word}%2F"), 1),
        (format!("/ui/data/view?name={below}{word}"), 1),
        (format!("/ui/?user={word}&state={word}"), 0),
        (format!("/ui/?search={word}"), 1),
        (format!("/ui/login?next={word}&user={word}"), 0),
    ] {
        page.visit(&path);
        let text = page.text("main");
        let found = HOSTILE.iter().filter(|name| text.contains(**name)).count();
        assert!(found >= shown, "{path} shows {found} of the names: {text}");
        assert_eq!(page.run(MADE, Vec::new()), 0, "{path}");
    }
    // Some of these pages respond with an error status, because their object does not exist.
    let no = |status: &str| format!("Failed to load resource: the server responded with a status of {status}");
    page.is_quiet(&[&no("404 (Not Found)"), &no("400 (Bad Request)")]);
}

fn encoded(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}
