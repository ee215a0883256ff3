//! Invariant 25: The cluster's reports are accurate. The `status` of a job agrees with its output and its submission.
//! Its `progress`, `history` and `logs`, and the `notes` for operators, agree with the messages between the nodes.

mod history;
mod logs;
mod notes;
mod progress;
mod status;

pub(crate) use status::is_plausible;

use super::{FinishedRun, Violation, violation};
use crate::timeline::Timeline;

pub(super) fn check(run: &FinishedRun<'_>, timeline: &Timeline) -> Vec<Violation> {
    let mut found = status::check(run);
    for check in [history::check, logs::check, notes::check, progress::check] {
        if let Err(what) = check(run, timeline) {
            found.push(violation(25, what));
        }
    }
    found
}

/// Like `assert_eq!`, but returns a descriptive error from the enclosing function instead of panicking.
macro_rules! same {
    ($reported:expr, $right:expr) => {{
        let (reported, right) = (&$reported, &$right);
        if reported != right {
            return Err(format!("{} is {reported:?} instead of {right:?}", stringify!($reported)));
        }
    }};
}
pub(crate) use same;
