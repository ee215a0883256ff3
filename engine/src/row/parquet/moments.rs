//! Parses dates and times in the form of ISO 8601.

use chrono::{DateTime, FixedOffset, NaiveDate, NaiveDateTime, NaiveTime};

use crate::row::{SECOND, Value};

/// Parses a date, a time of day, or a date with a time.
pub(crate) fn moment(text: &str) -> Option<Value<'static>> {
    let nanos = |time: NaiveDateTime| {
        i128::from(time.and_utc().timestamp()) * SECOND + i128::from(time.and_utc().timestamp_subsec_nanos())
    };
    let date = || Some(Value::Date(text.parse::<NaiveDate>().ok()?.to_epoch_days()));
    let local = || Some(Value::DateTime(nanos(text.parse().ok()?)));
    let instant = || Some(Value::Instant(nanos(text.parse::<DateTime<FixedOffset>>().ok()?.naive_utc())));
    let time = || Some(Value::Time((text.parse::<NaiveTime>().ok()? - NaiveTime::MIN).num_nanoseconds()?));
    date().or_else(local).or_else(instant).or_else(time)
}
