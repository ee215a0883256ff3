//! Tests the web pages in a browser, which Debian's `chromium-driver` controls.
//! The tests need Chromium and chromedriver, so they are ignored by default.
//!
//! `driver` controls the browser. `visits` follows a user through the pages, `datasets` watches the jobs of a Python
//! program, `guarded` sends forged requests and
//! hostile names, `many` measures pages about many tasks and jobs, and `pictures` checks the layout and takes the
//! screenshots in docs/screenshots. `html` needs no browser. `site` searches the manual.

mod accounts;
#[cfg(feature = "objects")]
mod bucket;
mod data;
mod datasets;
mod driver;
mod figures;
mod form;
pub(crate) mod guarded;
pub(crate) mod html;
mod many;
mod pictures;
mod site;
mod stale;
mod visits;
mod workers;

use crate::cluster::nodes::Node;
use crate::program::until;

/// Waits until a worker is registered: before that, jobs are refused because no worker offers their app.
fn has_joined(worker: &Node) {
    until("a worker to register", || worker.has_said("registered as worker"));
}
