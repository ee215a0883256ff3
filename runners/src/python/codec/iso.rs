//! Parses the forms of ISO 8601 that `fromisoformat` of Python 3.11 reads: calendar dates and week dates, times down to
//! any field, and offsets, each with or without separators.

use chrono::{NaiveDate, NaiveDateTime, NaiveTime, Timelike as _, Weekday};

/// Digits of a fraction of a second, down to nanoseconds.
pub(super) const FRACTION_DIGITS: usize = 9;

pub(super) fn date(text: &str) -> Option<NaiveDate> {
    let mut cursor = Cursor(text);
    let date = cursor.date()?;
    cursor.end(date)
}

pub(super) fn time(text: &str) -> Option<NaiveTime> {
    let mut cursor = Cursor(text);
    cursor.consume('T');
    let time = cursor.time()?;
    cursor.end(time)
}

/// The local time, and its offset from UTC in seconds if it has one. A date alone means midnight.
pub(super) fn date_time(text: &str) -> Option<(NaiveDateTime, Option<i32>)> {
    let mut cursor = Cursor(text);
    let date = cursor.date()?;
    if cursor.0.is_empty() {
        return Some((date.and_time(NaiveTime::MIN), None));
    }

    // Python takes any character as the separator, and so reads the offset of `2026-03-01+02:00` as the time.
    cursor.0 = cursor.0.strip_prefix(|c: char| !c.is_ascii_digit() && c != '+' && c != '-')?;
    let local = date.and_time(cursor.time()?);
    if cursor.0.is_empty() {
        return Some((local, None));
    }

    let offset = cursor.offset()?;
    cursor.end((local, Some(offset)))
}

/// An offset from UTC in seconds.
pub(super) fn offset(text: &str) -> Option<i32> {
    let mut cursor = Cursor(text);
    let offset = cursor.offset()?;
    cursor.end(offset)
}

/// The text that is still unread.
struct Cursor<'t>(&'t str);

impl Cursor<'_> {
    fn end<T>(&self, value: T) -> Option<T> {
        if self.0.is_empty() { Some(value) } else { None }
    }

    /// Consumes `expected` if it comes next. Returns whether it did.
    fn consume(&mut self, expected: char) -> bool {
        let Some(rest) = self.0.strip_prefix(expected) else { return false };
        self.0 = rest;
        true
    }

    /// Reads a number of exactly `len` digits.
    fn number(&mut self, len: usize) -> Option<u32> {
        let (digits, rest) = self.0.split_at_checked(len)?;
        if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        self.0 = rest;
        digits.parse().ok()
    }

    /// Reads a field with the separator before it, if there is one. Consumes nothing unless the field is there.
    fn field(&mut self, separator: Option<char>, len: usize) -> Option<u32> {
        let mut ahead = Cursor(self.0);
        if let Some(separator) = separator {
            ahead.0 = ahead.0.strip_prefix(separator)?;
        }
        let number = ahead.number(len)?;
        self.0 = ahead.0;
        Some(number)
    }

    fn date(&mut self) -> Option<NaiveDate> {
        let year = self.number(4).filter(|year| *year > 0)? as i32;
        let separator = self.consume('-').then_some('-');
        if self.consume('W') {
            let week = self.number(2)?;
            let day = self.field(separator, 1).unwrap_or(1);
            let weekday = Weekday::try_from(day.checked_sub(1)? as u8).ok()?;
            return NaiveDate::from_isoywd_opt(year, week, weekday);
        }

        let month = self.number(2)?;
        let day = self.field(separator, 2)?;
        NaiveDate::from_ymd_opt(year, month, day)
    }

    fn time(&mut self) -> Option<NaiveTime> {
        let hour = self.number(2)?;
        let separator = self.0.starts_with(':').then_some(':');
        let Some(minute) = self.field(separator, 2) else { return NaiveTime::from_hms_opt(hour, 0, 0) };
        let Some(second) = self.field(separator, 2) else { return NaiveTime::from_hms_opt(hour, minute, 0) };

        let has_fraction = self.consume('.') || self.consume(',');
        let nanos = if has_fraction { self.nanos()? } else { 0 };
        NaiveTime::from_hms_nano_opt(hour, minute, second, nanos)
    }

    /// Reads the digits of a fraction. Those beyond nanoseconds are dropped.
    fn nanos(&mut self) -> Option<u32> {
        let len = self.0.bytes().take(FRACTION_DIGITS).take_while(u8::is_ascii_digit).count();
        let fraction = self.number(len)?;
        self.0 = self.0.trim_start_matches(|c: char| c.is_ascii_digit());

        let missing_digits = (FRACTION_DIGITS - len) as u32;
        Some(fraction * 10u32.pow(missing_digits))
    }

    /// Reads an offset from UTC, in whole seconds. Databases also write UTC as a word.
    fn offset(&mut self) -> Option<i32> {
        self.consume(' ');
        if let Some(rest) = ["Z", "UTC", "GMT"].iter().find_map(|name| self.0.strip_prefix(name)) {
            self.0 = rest;
            return Some(0);
        }

        let is_negative = self.consume('-');
        if !is_negative && !self.consume('+') {
            return None;
        }
        let span = self.time().filter(|span| span.nanosecond() == 0)?;
        let seconds = span.num_seconds_from_midnight() as i32;
        Some(if is_negative { -seconds } else { seconds })
    }
}

#[cfg(test)]
mod tests {
    use chrono::{FixedOffset, TimeDelta, TimeZone as _};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 1000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn what_chrono_writes_is_read_back(
            days in 0..3_000_000i64,
            nanos in 0..86_400_000_000_000i64,
            offset_minutes in -1439..1440i32,
            date_form in prop::sample::select(&["%Y-%m-%d", "%Y%m%d", "%G-W%V-%u", "%GW%V%u"][..]),
            time_form in prop::sample::select(&["T%H:%M:%S%.f%:z", " %H%M%S,%9f%z"][..]),
        ) {
            let first = NaiveDate::from_ymd_opt(1000, 1, 1).unwrap().and_time(NaiveTime::MIN);
            let local = first + TimeDelta::days(days) + TimeDelta::nanoseconds(nanos);
            let offset = offset_minutes * 60;
            let zoned = FixedOffset::east_opt(offset).unwrap().from_local_datetime(&local).unwrap();

            let date_text = zoned.format(date_form).to_string();
            let text = format!("{date_text}{}", zoned.format(time_form));
            prop_assert_eq!(date(&date_text), Some(local.date()));
            prop_assert_eq!(date_time(&text), Some((local, Some(offset))));
            prop_assert_eq!(date(&text), None);
        }
    }
}
