//! HTML pages, rendered from messages of the API.
//!
//! This module uses neither the network nor a clock: `web` serves the pages on every master, and the command line
//! serves the page of a local job. A page consists of sections with ids. The same functions render a page and its live
//! updates, and an open page receives only the sections that have changed. All text from users is escaped by `maud`,
//! and `assets/live.js` inserts only whole sections that this module rendered.

pub(crate) mod access;
pub(crate) mod advice;
pub(crate) mod assets;
pub(crate) mod cluster;
pub(crate) mod data;
mod forms;
pub mod job;
pub(crate) mod jobs;
pub(crate) mod log;
pub(crate) mod outage;
pub(crate) mod submit;
pub(crate) mod table;
#[cfg(test)]
mod tests;

use maud::{DOCTYPE, Html, html};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::dates::date;
use gristmill_engine::sizes::Size;

/// The user who is viewing a page.
#[derive(Clone, Debug, Default)]
pub(crate) struct Visitor {
    pub(crate) name: String,
    /// Rights, named as in docs/reference/rights.md.
    pub(crate) rights: Vec<String>,
    /// Prefix of the user's own files.
    pub(crate) prefix: String,
    /// Whether there is a session, so that the user can log out.
    pub(crate) session: bool,
    /// Random text that the forms of this view of a page carry.
    pub(crate) form_key: String,
}

impl Visitor {
    pub(crate) fn may(&self, right: &str) -> bool {
        self.rights.iter().any(|granted| granted == right)
    }

    /// A checksum of what a page depends on besides its content: its user, their rights, and the assets.
    pub(crate) fn fingerprint(&self) -> String {
        let facts = format!("{} {} {} {}", self.name, self.rights.join(","), self.prefix, assets::version());
        format!("{:08x}", crc32c::crc32c(facts.as_bytes()))
    }

    /// Whether the user may use `right` on an object that belongs to `owner`.
    pub(crate) fn may_for_owner(&self, right: &str, owner: &str) -> bool {
        self.may(&format!("{right}.any")) || (self.name == owner && self.may(right))
    }

    /// The tabs that the user has a right to.
    pub(crate) fn tabs(&self) -> impl Iterator<Item = &'static Tab> {
        TABS.iter().filter(|tab| (tab.is_allowed)(self))
    }
}

/// Sections of a page, by the ids of their elements.
pub(crate) type Sections = Vec<(&'static str, Html)>;

pub(crate) struct Page {
    pub(crate) title: String,
    /// Path of the page's entry in the navigation.
    pub(crate) tab: &'static str,
    /// URL from which an open page receives changed sections.
    pub(crate) live: Option<String>,
    pub(crate) sections: Sections,
}

/// An entry of the navigation.
pub(crate) struct Tab {
    pub(crate) path: &'static str,
    name: &'static str,
    is_allowed: fn(&Visitor) -> bool,
}

const TABS: &[Tab] = &[
    Tab { path: "/ui/", name: "Jobs", is_allowed: |user| user.may("jobs.read") || user.may("jobs.read.any") },
    // The form lists the apps that the workers offer.
    Tab { path: "/ui/submit", name: "Submit", is_allowed: |user| user.may("jobs.submit") && user.may("cluster.read") },
    Tab { path: "/ui/data", name: "Data", is_allowed: |user| user.may("data.read") || user.may("data.read.any") },
    Tab { path: "/ui/workers", name: "Workers", is_allowed: |user| user.may("cluster.read") },
    Tab { path: "/ui/cluster", name: "Cluster", is_allowed: |user| user.may("cluster.read") },
    Tab { path: "/ui/users", name: "Users", is_allowed: |user| user.may("users.read") },
];

impl Page {
    /// The `tab` of a page that has no entry in the navigation.
    pub(crate) const NO_TAB: &'static str = "";
    /// Creates a page that does not change while it is open.
    pub(crate) fn fixed(title: &str, tab: &'static str, sections: Sections) -> Self {
        Self { title: title.into(), tab, live: None, sections }
    }

    /// The whole HTML document.
    pub(crate) fn html(&self, visitor: &Visitor) -> String {
        let asset = |name| format!("/ui/assets/{}/{name}", assets::version());
        // A page that does not change still follows its user's login.
        let live = self.live.as_deref().or(visitor.session.then_some("/ui/live/login"));
        let document = html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    (head(&self.title))
                    link rel="icon" type="image/svg+xml" href=(asset("icon.svg"));
                    link rel="stylesheet" href=(asset("style.css"));
                    script type="module" src=(asset("live.js")) {}
                }
                body data-live=[live] data-visitor=(visitor.fingerprint()) {
                    a.skip href="#main" { "Skip to the content" }
                    header { (navigation(self.tab, visitor)) }
                    main #main { (sections(&self.sections)) }
                }
            }
        };
        document.into_string()
    }
}

/// HTML elements in the head of every page.
pub(crate) fn head(title: &str) -> Html {
    html! {
        meta charset="utf-8";
        meta name="viewport" content="width=device-width, initial-scale=1";
        meta name="color-scheme" content="light dark";
        title { (title) " \u{b7} Gristmill" }
    }
}

pub(crate) fn sections(sections: &Sections) -> Html {
    html! {
        @for (id, section) in sections {
            section id=(id) { (section) }
        }
    }
}

fn navigation(tab: &str, visitor: &Visitor) -> Html {
    html! {
        a.brand href="/ui/" { "Gristmill" }
        @if visitor.tabs().next().is_some() {
            nav aria-label="Pages" {
                @for entry in visitor.tabs() {
                    @let current = (entry.path == tab).then_some("page");
                    a href=(entry.path) aria-current=[current] { (entry.name) }
                }
            }
        }
        @if visitor.session {
            div.account {
                a href="/ui/password" { (visitor.name) }
                form method="post" action="/ui/logout" {
                    (visitor.form_key())
                    button.plain { "Log out" }
                }
            }
        }
    }
}

/// Explains why a request failed.
pub(crate) fn trouble(title: &str, message: &str, next_step: &str) -> Html {
    html! {
        h1 { (title) }
        p.trouble role="alert" { (message) }
        @if !next_step.is_empty() {
            p { (next_step) }
        }
        p { a href="/ui/" { "Go to the start page" } }
    }
}

/// Renders a time in UTC. The page's script converts it to the viewer's time zone.
pub(crate) fn time(ms: u64) -> Html {
    let text = date(ms);
    html! {
        @if ms > 0 {
            time datetime=(text.replace(' ', "T") + "Z") { (text) " UTC" }
        }
    }
}

/// Formats a duration in milliseconds for display, as in "1 min 1 s".
pub(crate) fn duration(ms: u64) -> String {
    let total_seconds = ms / 1000;
    let days = total_seconds / 86_400;
    let hours = total_seconds / 3600 % 24;
    let minutes = total_seconds / 60 % 60;
    let seconds = total_seconds % 60;

    if days > 0 {
        format!("{days} d {hours} h")
    } else if hours > 0 {
        format!("{hours} h {minutes} min")
    } else if minutes > 0 {
        format!("{minutes} min {seconds} s")
    } else if seconds >= 10 {
        format!("{seconds} s")
    } else if seconds > 0 {
        let tenths = ms / 100 % 10;
        format!("{seconds}.{tenths} s")
    } else {
        format!("{ms} ms")
    }
}

pub(crate) fn size(bytes: u64) -> String {
    Size(bytes).to_string()
}

/// Escapes text for use as one segment of a URL's path or as one value of its query.
pub(crate) fn encoded(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}
