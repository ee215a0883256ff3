//! Parses dates and times as databases, spreadsheets and agencies export them, such as `12/31/2025 1:05 PM`. Such a cell
//! does not always show the order of its day, month and year, so `inference` tries each order on the whole column.

use chrono::{Datelike as _, NaiveDate, NaiveDateTime, NaiveTime, Timelike as _};
use gristmill_engine::row::iso;

/// The longest text that is tried, in bytes.
const MAX_LEN: usize = 48;

/// Which field of a date comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum First {
    Year,
    Month,
    Day,
}

/// A date, with its time of day if it has one.
pub(super) struct Moment {
    pub(super) local: NaiveDateTime,
    pub(super) has_clock: bool,
    /// Seconds ahead of UTC.
    pub(super) offset: Option<i32>,
}

pub(super) fn moment(text: &str, first: First) -> Option<Moment> {
    if text.len() > MAX_LEN || !text.starts_with(|c: char| c.is_ascii_digit()) {
        return None;
    }

    let Some((day, clock)) = split_clock(text) else {
        return Some(Moment { local: date(text, first)?.and_time(NaiveTime::MIN), has_clock: false, offset: None });
    };

    let day = date(day, first)?;
    let (clock, zone) = clock.split_at(clock.find(['+', '-', 'Z', 'U', 'G']).unwrap_or(clock.len()));
    let offset = if zone.is_empty() { None } else { Some(iso::parse_offset(zone)?) };
    Some(Moment { local: day.and_time(time(clock.trim())?), has_clock: true, offset })
}

/// Splits a text at the space or the `T` before its time of day.
fn split_clock(text: &str) -> Option<(&str, &str)> {
    let before_hour = text[..text.find(':')?].rfind([' ', 'T'])?;
    Some((&text[..before_hour], &text[before_hour + 1..]))
}

/// Parses a time of day, on a clock of 24 or of 12 hours.
pub(super) fn time(text: &str) -> Option<NaiveTime> {
    // chrono also takes minutes of one digit, but `3:1` is a score or a ratio.
    let (_, minutes) = text.split_once(':')?;
    if text.len() > MAX_LEN || !matches!(minutes.as_bytes(), [b'0'..=b'9', b'0'..=b'9', ..]) {
        return None;
    }

    let formats = ["%T%.f", "%R", "%I:%M:%S%.f %p", "%I:%M %p"];
    let time = formats.iter().find_map(|format| NaiveTime::parse_from_str(text, format).ok())?;
    let is_leap_second = time.nanosecond() >= 1_000_000_000;
    if is_leap_second { None } else { Some(time) }
}

fn date(text: &str, first: First) -> Option<NaiveDate> {
    let mut fields = text.split(['/', '-', '.', ' ']);
    let year = if first == First::Year { fields.next()? } else { fields.nth(2)? };

    // No country writes the month first between points. With a year of two digits, only slashes and the names of months
    // tell a date from a version or a code.
    let formats: &[&str] = match (first, year.len()) {
        (First::Year, 4) => &["%Y/%m/%d", "%Y-%m-%d", "%Y.%m.%d"],
        (First::Year, 2) => &["%y/%m/%d"],
        (First::Month, 4) => &["%m/%d/%Y", "%m-%d-%Y"],
        (First::Month, 2) => &["%m/%d/%y"],
        (First::Day, 4) => &["%d/%m/%Y", "%d-%m-%Y", "%d.%m.%Y", "%d-%B-%Y", "%d %B %Y"],
        (First::Day, 2) => &["%d/%m/%y", "%d-%b-%y"],
        _ => return None,
    };
    let date = formats.iter().find_map(|format| NaiveDate::parse_from_str(text, format).ok())?;

    // Versions such as 2026.1.2 and 1.2.3000 are no dates. Databases write the year 9999 for an open end.
    let may_be_version = text.contains('.') && text.len() < "2026.01.02".len() && first == First::Year;
    let is_likely_year = (1000..=2200).contains(&date.year()) || date.year() == 9999;
    if may_be_version || !is_likely_year { None } else { Some(date) }
}
