//! Each form has one effect, however often it is sent, and pages offer only what the user's role allows.

use super::driver::Browser;
use super::guarded::{FORM, asked};
use super::visits::{Mill, enters};
use crate::cluster::nodes::{Node, answered, logged_in, users};
use crate::program::Folder;

const PASSWORD: &str = "a password of a user";

/// A browser without scripts.
struct Visitor<'n> {
    at: &'n str,
    /// Header lines with the cookies.
    cookies: String,
}

/// A form of a page, with its hidden fields.
struct Form {
    action: String,
    fields: String,
}

/// The texts between each `start` and the next `end`.
fn between<'t>(text: &'t str, start: &'t str, end: &'t str) -> impl Iterator<Item = &'t str> {
    text.split(start).skip(1).filter_map(move |rest| Some(rest.split_once(end)?.0))
}

fn location(head: &str) -> &str {
    head.lines().find_map(|line| line.strip_prefix("location: ")).unwrap_or_else(|| panic!("no redirect: {head}"))
}

impl<'n> Visitor<'n> {
    fn log_in(at: &'n str, user: &str, password: &str) -> Self {
        let mut visitor = Self { at, cookies: String::new() };
        let fields = format!("user={user}&password={}", password.replace(' ', "+"));
        let (_, head, _) = visitor.send(&Form { action: "/ui/login".into(), fields });
        visitor.keep_cookie(&head);
        visitor
    }

    fn keep_cookie(&mut self, head: &str) {
        let cookie = between(head, "set-cookie: ", ";").next().unwrap_or_else(|| panic!("no cookie: {head}"));
        self.cookies = format!("Cookie: {cookie}\r\n{}", self.cookies);
    }

    #[track_caller]
    fn page(&self, path: &str) -> String {
        let (code, head, html) = asked(self.at, "GET", path, &self.cookies, "");
        if code == 303 {
            return self.page(location(&head));
        }
        assert_eq!(code, 200, "{path}: {html}");
        html
    }

    /// Opens a page, and fills in the form that is sent to `action`.
    #[track_caller]
    fn fill(&self, path: &str, action: &str, fields: &str) -> Form {
        let html = self.page(path);
        let start = format!("action=\"{action}\"");
        let form = between(&html, &start, "</form>").next().unwrap_or_else(|| panic!("no form {action}: {html}"));
        let key = between(form, "name=\"once\" value=\"", "\"").next().unwrap_or_default();
        Form { action: action.into(), fields: format!("once={key}&{fields}") }
    }

    fn send(&self, form: &Form) -> (u16, String, String) {
        let headers = format!("{FORM}Origin: http://{}\r\n{}", self.at, self.cookies);
        asked(self.at, "POST", &form.action, &headers, &form.fields)
    }

    /// Sends a form twice at once, and then once more. All must get the same redirect, whose head is returned.
    #[track_caller]
    fn send_repeatedly(&self, form: &Form) -> String {
        let [first, second] = std::thread::scope(|scope| {
            [(); 2].map(|()| scope.spawn(|| self.send(form))).map(|sender| sender.join().unwrap())
        });
        let effect = |head: &str| (location(head).to_string(), between(head, "set-cookie: ", ";").collect::<String>());
        for (code, head, body) in [&first, &second, &self.send(form)] {
            assert_eq!(*code, 303, "{}: {body}", form.action);
            assert_eq!(effect(head), effect(&first.1), "{}", form.action);
        }
        first.1
    }

    fn tabs(&self) -> Vec<String> {
        let html = self.page("/ui/");
        let navigation = between(&html, "<nav aria-label=\"Pages\">", "</nav>").collect::<String>();
        for path in between(&navigation, "href=\"", "\"") {
            self.page(path);
        }
        between(&navigation, "\">", "</a>").map(String::from).collect()
    }
}

/// A cluster of one process, on which commands run as the administrator.
struct Site {
    node: Node,
    folder: Folder,
}

impl Site {
    fn start() -> Self {
        let folder = Folder::new();
        folder.file("store/shared/in.txt", "rye\n");
        let node = Node::start(&folder, "serve", "data", &format!("--processes isolated{}", users(&folder)));
        logged_in(&folder, &format!("--at {}", node.address));
        Self { node, folder }
    }

    #[track_caller]
    fn run(&self, arguments: &str) -> String {
        let arguments = format!("{arguments} --at {}", self.node.address);
        let ended = answered(|| self.folder.fed(&arguments, format!("{PASSWORD}\n")));
        assert_eq!(ended.code, Some(0), "{arguments}: {ended:?}");
        ended.out.trim().to_string()
    }

    fn admin(&self) -> Visitor<'_> {
        Visitor::log_in(&self.node.address, "admin", "the second password")
    }

    /// Adds a user who is named after the role.
    fn visitor(&self, role: &str) -> Visitor<'_> {
        self.run(&format!("user add {role} --role {role} --password-stdin --keep-password"));
        Visitor::log_in(&self.node.address, role, PASSWORD)
    }

    /// Submits a job that never ends.
    fn endless_job(&self) -> String {
        self.folder.file("hold.sh", "#!/bin/sh\nsleep 1000000\n");
        self.run("submit streaming -input shared/in.txt -output admin/out -mapper hold.sh -file hold.sh -reducer NONE --detach")
    }

    /// How often the cluster has been asked for this action on the user `ann`.
    fn audited(&self, action: &str) -> usize {
        let is_wanted = |event: &&str| event.contains(&format!("\"{action}\"")) && event.contains("\"target\":\"ann\"");
        self.run("audit -o json").lines().filter(is_wanted).count()
    }
}

#[test]
fn a_form_that_is_sent_repeatedly_has_one_effect_and_one_result() {
    let site = Site::start();
    let mut admin = site.admin();

    let mut passwords = Vec::new();
    for (action, fields) in [("/ui/users", "name=ann&role=user"), ("/ui/users/ann/password", "")] {
        let head = admin.send_repeatedly(&admin.fill("/ui/users", action, fields));
        admin.keep_cookie(&head);
        let shown = || between(&admin.page(location(&head)), "id=\"password\">", "<").collect::<String>();
        assert_eq!(shown(), shown(), "a reload shows the same password");
        passwords.push(shown());
    }
    assert_ne!(passwords[0], passwords[1]);
    assert_eq!((site.audited("Users/Add"), site.audited("Users/ResetPassword")), (1, 1));
    assert!(site.admin().page("/ui/users/ann/password").contains("no longer shown"), "only one browser gets it");

    let ann = Visitor::log_in(&site.node.address, "ann", &passwords[1]);
    let fields = format!("old={}&new=the+password+of+ann", passwords[1]);
    ann.send_repeatedly(&ann.fill("/ui/password", "/ui/password", &fields));
    assert!(admin.page("/ui/users/ann/password").contains("no longer shown"), "the user has replaced it");

    // A button of another tab leads to the same result.
    let job = site.endless_job();
    let page = format!("/ui/jobs/{job}");
    admin.send_repeatedly(&admin.fill(&page, &format!("{page}/cancel"), ""));
    let [retry, other_tab] = [(); 2].map(|()| admin.fill(&page, &format!("{page}/retry"), ""));
    let retried = admin.send_repeatedly(&retry);
    assert_eq!(location(&admin.send(&other_tab).1), location(&retried));
    assert_eq!(site.run("jobs -o name").lines().count(), 2);

    site.folder.file("store/ann/notes.txt", "private");
    let [remove, other_tab] = [(); 2].map(|()| admin.fill("/ui/users", "/ui/users/ann/remove", ""));
    admin.send_repeatedly(&remove);
    assert_eq!(admin.send(&other_tab).0, 303);

    // A refused form is not remembered, and says how to go on.
    let namesake = admin.fill("/ui/users", "/ui/users", "name=ann&role=user");
    let (code, _, html) = admin.send(&namesake);
    assert!(code == 400 && html.contains("would own the files") && html.contains("name=\"inherit\""), "{code} {html}");
    assert!(!html.contains("--inherit"), "{html}");
    admin.send_repeatedly(&Form { fields: format!("{}&inherit=on", namesake.fields), ..namesake });

    // A repeat must not remove the user who has been added since.
    assert_eq!(admin.send(&remove).0, 303);
    assert_eq!(site.run("user ls -o name"), "admin\nann");

    for path in ["/ui/users", "/ui/workers", "/ui/data?below=shared%2F", "/ui/password", &page] {
        let html = admin.page(path);
        for form in between(&html, "method=\"post\"", "</form>") {
            assert!(form.contains("name=\"once\""), "a form of {path} has no key: {form}");
        }
    }
}

#[test]
fn a_role_is_offered_only_the_tabs_and_buttons_that_it_can_use() {
    let site = Site::start();
    site.run("role put clerk users.read users.manage");
    site.run("role put auditor audit.read");
    site.run("role put sender jobs.submit jobs.read");
    let [user, operator, reader, clerk, auditor, sender] =
        ["user", "operator", "reader", "clerk", "auditor", "sender"].map(|role| site.visitor(role));

    assert_eq!(site.admin().tabs(), ["Jobs", "Submit", "Data", "Workers", "Cluster", "Users"]);
    assert_eq!(user.tabs(), ["Jobs", "Submit", "Data", "Workers", "Cluster"]);
    assert_eq!(operator.tabs(), ["Jobs", "Workers", "Cluster"]);
    assert_eq!(reader.tabs(), ["Jobs", "Data", "Workers", "Cluster"]);
    assert_eq!(clerk.tabs(), ["Users"]);
    assert_eq!(sender.tabs(), ["Jobs"], "the form needs the list of apps");
    assert!(auditor.tabs().is_empty() && auditor.page("/ui/").contains("Ask an administrator"));

    // An operator may cancel a job, but cannot submit it again.
    let page = format!("/ui/jobs/{}", site.endless_job());
    assert!(!reader.page(&page).contains("/cancel"));
    operator.send_repeatedly(&operator.fill(&page, &format!("{page}/cancel"), ""));
    assert_eq!([&site.admin(), &operator].map(|visitor| visitor.page(&page).contains("/retry")), [true, false]);

    // The last administrator must stay, and nobody changes a user who has other rights.
    let html = site.admin().page("/ui/users");
    assert!(html.contains("/ui/users/reader/remove") && !html.contains("/ui/users/admin/"), "{html}");
    let html = clerk.page("/ui/users");
    assert!(html.contains("/ui/users/clerk/remove") && !html.contains("/ui/users/reader/"), "{html}");
    assert!(html.contains("value=\"clerk\"") && !html.contains("value=\"admin\""), "{html}");
}

/// Clicks a button twice. The second click comes while the first one's request is under way.
const DOUBLE_CLICK: &str = "const button = document.querySelector(arguments[0]);
    button.click();
    setTimeout(() => button.click());";

#[test]
#[ignore = "needs Chromium and chromedriver"]
fn a_double_click_and_a_reload_show_one_password() {
    let mill = Mill::with_users(&[]);
    let mut page = Browser::at(&mill.master.address);
    enters(&page);
    let reload = || {
        page.run("window.isOld = true; location.reload()", Vec::new());
        page.until("the reload", |page| {
            page.run("return !window.isOld && document.readyState == 'complete'", Vec::new()) == true
        });
        page.text("#password")
    };

    page.visit("/ui/users");
    page.types("#add [name=name]", "ann");
    page.run(DOUBLE_CLICK, vec!["#add button".into()]);
    page.shows("h1", "Password of ann");
    let first = page.text("#password");
    assert_eq!(reload(), first);

    page.visit("/ui/users");
    page.click("[action='/ui/users/ann/password'] button");
    page.agrees("Reset the password of ann?");
    page.shows("h1", "Password of ann");
    let second = page.text("#password");
    assert_ne!(second, first);
    assert_eq!(reload(), second);

    let ann = Visitor::log_in(&mill.master.address, "ann", &second);
    assert!(ann.page("/ui/").contains("Change your password"));
    page.is_quiet(&["Failed to load resource: the server responded with a status of 401 (Unauthorized)"]);
}
