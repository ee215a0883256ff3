//! Lets tests kill or stop this process at a chosen point, and change its feature level, clock and timeouts. Only compiled
//! with the feature `failpoints`.
//!
//! `GRISTMILL_FAILPOINT=FILE` names a file in which the test writes `POINT[@N] ACTION`. The first process that reaches this
//! [`Point`] for the N-th time after the file was written deletes the file and performs the action: `kill` (SIGKILL) or
//! `stop` (SIGSTOP).

use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use gristmill_cluster::control::limits;
use gristmill_cluster::node::point::Point;
use rustix::process::Signal;

use super::boot::{Network, Times};
use crate::net::listener::Bounds;

/// Environment variable that overrides the build's feature level.
const LEVEL: &str = "GRISTMILL_LEVEL";
/// Environment variable with the path of a file that contains a clock offset in milliseconds.
const CLOCK: &str = "GRISTMILL_CLOCK";
/// Environment variable with limits of the listener, as in `head=300,idle=500,connections=100`. Times are in
/// milliseconds.
const BOUNDS: &str = "GRISTMILL_BOUNDS";
/// Environment variable with timeouts of a master or worker in milliseconds, as in `lease=2000,alone=3000`: see
/// [`parse_times`].
const TIMES: &str = "GRISTMILL_TIMES";
/// Environment variable with the path of the file that contains the point and the action.
const VARIABLE: &str = "GRISTMILL_FAILPOINT";

/// Parses a point, how many times it has to be reached, and the signal to send.
fn parse(text: &str) -> Option<(Point, u32, Signal)> {
    let (trigger, action) = text.trim().split_once(' ')?;
    let (name, nth) = trigger.split_once('@').unwrap_or((trigger, "1"));
    let signal = match action {
        "kill" => Signal::KILL,
        "stop" => Signal::STOP,
        _ => return None,
    };

    let point = Point::ALL.into_iter().find(|point| point.name() == name)?;
    let nth = nth.parse::<u32>().ok().filter(|nth| *nth > 0)?;
    Some((point, nth, signal))
}

/// Returns the signal to send if this process has reached the point often enough and is the first to delete the file.
fn take_signal(file: &Path, point: Point) -> Option<Signal> {
    /// The file's content at the last read, and how often its point has been reached since that content appeared.
    static SEEN: Mutex<(String, u32)> = Mutex::new((String::new(), 0));
    let text = std::fs::read_to_string(file).ok()?;

    // Panic on an invalid file. Otherwise the test would hang, waiting for a point that does not exist.
    let (armed_point, nth, signal) =
        parse(&text).unwrap_or_else(|| panic!("{}: '{text}' is not a point and an action", file.display()));
    if armed_point != point {
        return None;
    }

    let mut seen = SEEN.lock().unwrap_or_else(PoisonError::into_inner);
    let (last_text, times_reached) = &mut *seen;
    if *last_text != text {
        *last_text = text;
        *times_reached = 0;
    }

    *times_reached += 1;
    if *times_reached != nth {
        return None;
    }

    std::fs::remove_file(file).ok()?;
    Some(signal)
}

/// The feature level that this process understands.
pub(super) fn level() -> u32 {
    let Ok(text) = std::env::var(LEVEL) else { return limits::LEVEL };
    text.parse().unwrap_or_else(|_| panic!("{LEVEL}={text} is not a number"))
}

/// How many milliseconds this process's clock is ahead; negative if it is behind. Read from the file that `GRISTMILL_CLOCK`
/// names.
pub(super) fn ahead_ms() -> i64 {
    static FILE: OnceLock<Option<PathBuf>> = OnceLock::new();
    let file = FILE.get_or_init(|| std::env::var_os(CLOCK).map(PathBuf::from));
    let text = file.as_ref().and_then(|file| std::fs::read_to_string(file).ok());
    text.and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}

/// The limits of this process's listener.
pub(super) fn bounds() -> Bounds {
    let Ok(text) = std::env::var(BOUNDS) else { return Bounds::RELEASED };
    parse_bounds(&text).unwrap_or_else(|| panic!("{BOUNDS}={text}: invalid bounds"))
}

/// Parses settings such as `name=1,other=2`.
fn settings(text: &str) -> Option<Vec<(&str, u64)>> {
    let mut settings = Vec::new();
    for pair in text.split(',') {
        let (name, number) = pair.split_once('=')?;
        settings.push((name, number.parse().ok()?));
    }
    Some(settings)
}

fn parse_bounds(text: &str) -> Option<Bounds> {
    let mut bounds = Bounds::RELEASED;
    for (name, number) in settings(text)? {
        match name {
            "connections" => bounds.connections = usize::try_from(number).ok()?,
            "head" => bounds.head = Duration::from_millis(number),
            "idle" => bounds.idle = Duration::from_millis(number),
            "body" => bounds.body = Duration::from_millis(number),
            "silence" => bounds.silence = Duration::from_millis(number),
            _ => return None,
        }
    }
    Some(bounds)
}

/// The timeouts of this process.
pub(super) fn times() -> Times {
    let Ok(text) = std::env::var(TIMES) else { return Times::released() };
    parse_times(&text).unwrap_or_else(|| panic!("{TIMES}={text}: invalid times"))
}

fn parse_times(text: &str) -> Option<Times> {
    let mut times = Times::released();
    let mut network = Network::default();
    let Times { leader, master_timeout, .. } = &mut times;
    for (name, ms) in settings(text)? {
        let time = Duration::from_millis(ms);
        match name {
            "lease" => network.worker_timeout = Some(time),
            "election" => network.election_timeout = Some(time),
            "level" => leader.level_interval = time,
            "pause" => leader.pool_pause = time,
            "alone" => *master_timeout = time,
            _ => return None,
        }
    }
    Some(times.with(network))
}

/// Called when this process reaches a point. Sends the process its signal if the failpoint triggers.
pub(super) fn reached(point: Point) {
    static FILE: OnceLock<Option<PathBuf>> = OnceLock::new();
    let file = FILE.get_or_init(|| std::env::var_os(VARIABLE).map(PathBuf::from));
    let Some(signal) = file.as_ref().and_then(|file| take_signal(file, point)) else { return };
    // Signal this very thread. After a signal to the process it would run on for a moment, and might stop with a lock.
    let _ = signal_hook::low_level::raise(signal.as_raw());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_timeouts_change() {
        let (released, ms) = (Times::released(), Duration::from_millis);
        let of =
            |times: &Times| (times.leader.lease, times.leader.poll_wait, times.log.election_max, times.master_timeout);
        let brief = parse_times("lease=1500,alone=7").unwrap();
        assert_eq!(of(&brief), (ms(1500), ms(500), released.log.election_max, ms(7)));
        let long = parse_times("lease=60000,election=200").unwrap();
        assert_eq!(of(&long), (ms(60_000), released.leader.poll_wait, ms(300), released.master_timeout));
        for wrong in ["", "lease", "lease=x", "lease=1,other=2"] {
            assert!(parse_times(wrong).is_none(), "{wrong}");
        }
    }

    #[test]
    fn a_failpoint_triggers_once() {
        assert_eq!(parse("planning kill\n"), Some((Point::Planning, 1, Signal::KILL)));
        for wrong in ["planning", "planning die", "nowhere kill", "planning@0 kill", "planning@x kill"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("failpoint");
        assert_eq!(take_signal(&file, Point::PublishCopy), None);
        std::fs::write(&file, "publish-copy@2 stop").unwrap();
        let each = [Point::PublishCopy, Point::PublishPut, Point::PublishCopy, Point::PublishCopy];
        assert_eq!(each.map(|point| take_signal(&file, point)), [None, None, Some(Signal::STOP), None]);
        let mut names: Vec<_> = Point::ALL.map(Point::name).to_vec();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), Point::ALL.len());
    }
}
