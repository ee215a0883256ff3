//! Times of logs and listings, in this machine's time zone.

use std::time::SystemTime;

use jiff::ZonedDateTime;

/// Formats a time, as strftime(3) does. A time outside of the range of dates is shown as a dash.
pub(super) fn local(time: SystemTime, format: &str) -> String {
    ZonedDateTime::try_from(time).map_or("-".into(), |time| time.strftime(format).to_string())
}

/// Formats a time in UTC.
pub(super) fn utc(time: SystemTime, format: &str) -> String {
    jiff::Timestamp::try_from(time).map_or("-".into(), |time| time.strftime(format).to_string())
}
