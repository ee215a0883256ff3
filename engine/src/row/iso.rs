//! Parses dates and times in ISO 8601 with `jiff`, for cells of CSV and for the date types of Rust programs.
//!
//! `jiff` accepts more than it returns: it takes the date out of a timestamp, drops an offset or the name of a zone, and
//! reads a leap second as the second before it. So it gets the local time and the offset apart, each checked to be
//! nothing else.

use jiff::civil::{Date, DateTime, ISOWeekDate, Time};
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::TimeZoneDatabase;

use super::{DAY, SECOND, Value, start_of};

const EPOCH: Date = Date::constant(1970, 1, 1);

/// A calendar date or a week date from the year 1 to 9999, in days since the start of 1970.
pub fn parse_date(text: &str) -> Option<i32> {
    if !has_only_digits_and(b"-W", text) {
        return None;
    }

    let date = if text.contains('W') { text.parse::<ISOWeekDate>().ok()?.date() } else { text.parse().ok()? };
    days_since_epoch(date)
}

/// A time of day without an offset, in nanoseconds since midnight.
pub fn parse_time(text: &str) -> Option<i64> {
    let clock = text.strip_prefix('T').unwrap_or(text);
    if clock_len(clock) < clock.len() || is_leap_second(clock) {
        return None;
    }

    // Without the `T`, `jiff` refuses a time such as 1201, which could also be a month and a day.
    ["T", clock].concat().parse().ok().map(nanos_since_midnight)
}

/// A [`Value::Instant`] if the text has an offset, and otherwise a [`Value::DateTime`]. A date alone means midnight.
pub fn parse_date_time(text: &str) -> Option<Value<'static>> {
    let date_len = text.bytes().take_while(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'W')).count();
    let (date, rest) = text.split_at(date_len);
    if rest.is_empty() {
        return Some(Value::DateTime(start_of(parse_date(date)?)));
    }

    let rest = rest.strip_prefix(['T', 't', ' '])?;
    let (clock, zone) = rest.split_at(clock_len(rest));
    if is_leap_second(clock) {
        return None;
    }

    let (days, nanos) = if date.contains('W') {
        (parse_date(date)?, parse_time(clock)?)
    } else {
        let local: DateTime = text[..text.len() - zone.len()].parse().ok()?;
        (days_since_epoch(local.date())?, nanos_since_midnight(local.time()))
    };
    let local = start_of(days) + i128::from(nanos);
    if zone.is_empty() {
        return Some(Value::DateTime(local));
    }

    let offset = parse_offset(zone.strip_prefix(' ').unwrap_or(zone))?;
    Some(Value::Instant(local - i128::from(offset) * SECOND))
}

fn days_since_epoch(date: Date) -> Option<i32> {
    if date.year() < 1 {
        return None;
    }
    i32::try_from(date.duration_since(EPOCH).as_hours() / 24).ok()
}

fn nanos_since_midnight(time: Time) -> i64 {
    time.duration_since(Time::midnight()).as_nanos() as i64
}

/// Number of leading bytes that may belong to a time of day without an offset.
fn clock_len(text: &str) -> usize {
    text.bytes().take_while(|byte| matches!(byte, b'0'..=b'9' | b':' | b'.' | b',')).count()
}

fn is_leap_second(clock: &str) -> bool {
    let tens_of_seconds = clock.bytes().filter(u8::is_ascii_digit).nth("HHMM".len());
    tens_of_seconds == Some(b'6')
}

/// An offset from UTC of less than a day, in seconds. Databases also write UTC as a word.
pub fn parse_offset(text: &str) -> Option<i32> {
    if matches!(text, "Z" | "UTC" | "GMT") {
        return Some(0);
    }
    if !text.starts_with(['+', '-']) {
        return None;
    }

    let zone = DateTimeParser::new().parse_time_zone_with(&TimeZoneDatabase::none(), text).ok()?;
    let seconds = zone.to_fixed_offset().ok()?.seconds();
    if i128::from(seconds.abs()) * SECOND < DAY { Some(seconds) } else { None }
}

/// A date, a time of day, or a date with a time.
pub fn parse_moment(text: &str) -> Option<Value<'static>> {
    let date = parse_date(text).map(Value::Date);
    date.or_else(|| parse_time(text).map(Value::Time)).or_else(|| parse_date_time(text))
}

fn has_only_digits_and(marks: &[u8], text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit() || marks.contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_dropped_or_rounded() {
        let dates = ["2026-03-01T10:00", "2026-03-01+02:00", "2026-03-01[Asia/Tokyo]", "0000-01-01", "9999-W52-7"];
        for text in dates {
            assert_eq!(parse_date(text), None, "{text}");
        }
        for text in ["10:00+02:00", "10:00Z", "2026-03-01T10:00", "23:59:60", "235960.5", "24:00", "10:30.5"] {
            assert_eq!(parse_time(text), None, "{text}");
        }
        for rest in ["23:59:60Z", "10:00[Asia/Tokyo]", "10:00+09[Asia/Tokyo]", "10:00 CET", "10+24", "10+01:00:00.5"] {
            assert_eq!(parse_date_time(&format!("2026-03-01T{rest}")), None, "{rest}");
        }
    }

    #[test]
    fn a_moment_has_the_type_of_its_form() {
        assert_eq!(parse_moment("1969-12-31"), Some(Value::Date(-1)));
        assert_eq!(parse_moment("00:00:01.000000002"), Some(Value::Time(1_000_000_002)));
        assert_eq!(parse_moment("1970-01-02T00:00:00"), Some(Value::DateTime(DAY)));
        assert_eq!(parse_moment("1970-01-01 00:01:00 +00:01"), Some(Value::Instant(0)));
        assert_eq!(parse_moment("9999-12-31T23:59:59Z"), Some(Value::Instant(253_402_300_799 * SECOND)));
    }
}
