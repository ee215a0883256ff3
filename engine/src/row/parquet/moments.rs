//! Parses dates and times in the form of ISO 8601.

use chrono::{DateTime, FixedOffset, NaiveDate, NaiveDateTime, NaiveTime};

use crate::row::{SECOND, Value};

/// Parses a date, a time of day, or a date with a time.
pub(crate) fn moment(text: &str) -> Option<Value<'static>> {
    if let Ok(date) = text.parse::<NaiveDate>() {
        return Some(Value::Date(date.to_epoch_days()));
    }
    if let Ok(local) = text.parse::<NaiveDateTime>() {
        return Some(Value::DateTime(nanos_since_1970(local)));
    }
    if let Ok(zoned) = text.parse::<DateTime<FixedOffset>>() {
        let utc = zoned.naive_utc();
        return Some(Value::Instant(nanos_since_1970(utc)));
    }

    let time: NaiveTime = text.parse().ok()?;
    let since_midnight = time - NaiveTime::MIN;
    since_midnight.num_nanoseconds().map(Value::Time)
}

fn nanos_since_1970(time: NaiveDateTime) -> i128 {
    let utc = time.and_utc();
    let seconds = i128::from(utc.timestamp());
    seconds * SECOND + i128::from(utc.timestamp_subsec_nanos())
}
