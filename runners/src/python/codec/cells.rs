//! Parses CSV cells into the column types that `read_csv` supports. A cell that does not match its column's type is an
//! error; the parser never guesses.

use std::borrow::Cow;

use chrono::format::{Parsed, StrftimeItems, parse_and_remainder};
use chrono::{Datelike as _, NaiveDate, NaiveDateTime, NaiveTime};
use gristmill_engine::row::{Value, iso};
use serde::Deserialize;

use super::exported::{self, First};
use super::number::Number;

/// Placeholder characters for two format directives that chrono and `strptime` treat differently, and that we parse
/// ourselves: `%f` without a preceding point, and `%Z`.
const FRACTION: char = '\u{1}';
const ZONE_NAME: char = '\u{2}';
/// Unicode's minus, which statistical agencies and some locales write.
const MINUS_SIGN: char = '\u{2212}';
/// Maximum absolute value of a Decimal's exponent.
const MAX_EXPONENT: i32 = 100;
/// Digits of a fraction of a second, down to nanoseconds.
pub(super) const FRACTION_DIGITS: usize = 9;
const NANOS_PER_SECOND: i128 = 1_000_000_000;

/// The type of a column, by its name in Python.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    #[default]
    Str,
    Int,
    Float,
    Decimal,
    Bool,
    Date,
    Time,
    Datetime,
    /// Stands for the kind that [`inference`](super::inference) finds.
    Infer,
}

/// The type of a column and the text format of its cells.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Spelling {
    pub(super) kind: Kind,
    /// For dates and times, a format of `strptime`. By default they follow ISO 8601.
    format: Option<String>,
    /// For numbers, the decimal separator and the thousands separator.
    decimal: Option<char>,
    thousands: Option<char>,
    /// For inferred dates that do not follow ISO 8601, their first field.
    #[serde(skip)]
    pub(super) first: Option<First>,
}

impl Spelling {
    /// Parses a cell. An empty cell is null, except in a text column.
    pub(crate) fn value<'c>(&self, cell: Cow<'c, [u8]>) -> Result<Value<'c>, String> {
        if self.kind == Kind::Str {
            return Ok(Value::Text(cell));
        }

        let parsed = str::from_utf8(&cell).ok().and_then(|text| self.parse(text.trim()));
        parsed.ok_or_else(|| self.parse_error(&cell))
    }

    pub(super) fn parse_error(&self, cell: &[u8]) -> String {
        let shown: String = String::from_utf8_lossy(cell).chars().take(60).collect();
        let kind = format!("{:?}", self.kind).to_lowercase();
        let mut message = format!("cannot parse {shown:?} as {kind}");

        if let Some(format) = &self.format {
            let format = format.replace(FRACTION, "%f").replace(ZONE_NAME, "%Z");
            message += &format!(" with the format {format}");
        }

        let may_mean_null = shown.len() <= 8 && !shown.contains(|c: char| c.is_ascii_digit());
        if may_mean_null {
            message += &format!(" (if it stands for a missing value, add null_values=[{shown:?}])");
        }
        message
    }

    /// A sample value of the column's type, used to give an all-null column that type. Returns null for a datetime
    /// without a format, because only actual cells show whether it has a time zone.
    pub(crate) fn example(&self) -> Value<'static> {
        match self.kind {
            Kind::Str | Kind::Infer => Value::text(b""),
            Kind::Int => Value::Int(0),
            Kind::Float => Value::Float(0.0),
            Kind::Decimal => Value::Decimal("0".into()),
            Kind::Bool => Value::Bool(false),
            Kind::Date => Value::Date(0),
            Kind::Time => Value::Time(0),
            Kind::Datetime => match &self.format {
                Some(format) if format.contains("%#z") => Value::Instant(0),
                Some(_) => Value::DateTime(0),
                None => Value::Null,
            },
        }
    }

    fn parse(&self, text: &str) -> Option<Value<'static>> {
        if text.is_empty() {
            return Some(Value::Null);
        }

        let is_one_of = |words: [&str; 2]| words.iter().any(|word| word.eq_ignore_ascii_case(text));
        match self.kind {
            Kind::Int => parse_integer(&self.normalized(text)?).map(Value::Int),
            Kind::Float => self.normalized(text)?.parse().ok().map(Value::Float),
            Kind::Decimal => {
                let digits = decimal_digits(&self.normalized(text)?)?;
                Some(Value::Decimal(digits.into()))
            }
            Kind::Bool if is_one_of(["true", "1"]) => Some(Value::Bool(true)),
            Kind::Bool if is_one_of(["false", "0"]) => Some(Value::Bool(false)),
            Kind::Bool | Kind::Str | Kind::Infer => None,
            Kind::Date | Kind::Time | Kind::Datetime => match &self.format {
                Some(format) => self.parse_temporal(text, format),
                None => self.parse_iso(text).or_else(|| self.parse_exported(text)),
            },
        }
    }

    /// A cell's number, if it has the usual form.
    #[inline]
    pub(super) fn number(&self, cell: &[u8]) -> Option<Number> {
        let mark = self.decimal.unwrap_or('.');
        if mark.is_ascii() { Number::parse(cell, mark as u8) } else { None }
    }

    /// Normalises a number: uses `-` and `.` as its sign and decimal separator, and removes thousands separators.
    pub(super) fn normalized<'t>(&self, text: &'t str) -> Option<Cow<'t, str>> {
        if let Some(magnitude) = text.strip_prefix(MINUS_SIGN).filter(|rest| !rest.starts_with(MINUS_SIGN)) {
            return Some(format!("-{}", self.normalized(magnitude)?).into());
        }

        let point = self.decimal.unwrap_or('.');
        if point == '.' && self.thousands.is_none() {
            return Some(text.into());
        }

        let (whole, fraction) = match text.split_once(point) {
            Some((whole, fraction)) => (whole, Some(fraction)),
            None => (text, None),
        };

        let mut groups = whole.split(|c| Some(c) == self.thousands);
        let mut normalized = groups.next()?.to_string();
        let first = normalized.trim_start_matches(['+', '-']);
        let is_leading_group = (1..=3).contains(&first.len()) && !first.starts_with('0') && is_digits(first);
        for group in groups {
            let is_three_digits = group.len() == 3 && is_digits(group);
            if !is_leading_group || !is_three_digits {
                return None;
            }
            normalized.push_str(group);
        }

        if normalized.contains('.') {
            return None;
        }
        if let Some(fraction) = fraction {
            normalized.push('.');
            normalized.push_str(fraction);
        }
        Some(normalized.into())
    }

    fn parse_iso(&self, text: &str) -> Option<Value<'static>> {
        match self.kind {
            Kind::Date => iso::parse_date(text).map(Value::Date),
            Kind::Time => iso::parse_time(text).map(Value::Time),
            _ => iso::parse_date_time(text),
        }
    }

    /// Parses what is not ISO 8601, such as `2026/3/1 9:05`.
    fn parse_exported(&self, text: &str) -> Option<Value<'static>> {
        if self.kind == Kind::Time {
            return time_value(exported::time(text)?);
        }

        // Only inference has checked that a column's dates cannot be read in another order.
        let begins_with_year = text.bytes().take_while(u8::is_ascii_digit).count() == "2026".len();
        let first = self.first.or(begins_with_year.then_some(First::Year))?;
        let moment = exported::moment(text, first)?;
        match self.kind {
            Kind::Date if moment.has_clock => None,
            Kind::Date => Some(date_value(moment.local.date())),
            _ => Some(date_time_value(moment.local, moment.offset)),
        }
    }

    fn parse_temporal(&self, text: &str, format: &str) -> Option<Value<'static>> {
        let parsed = with_defaults(fields(text, format)?)?;
        let date = || parsed.to_naive_date().ok().filter(|date| is_full_year(date.year(), text));
        let time = || {
            let is_leap_second = parsed.second() == Some(60);
            if is_leap_second { None } else { parsed.to_naive_time().ok() }
        };

        match self.kind {
            Kind::Date => date().map(date_value),
            Kind::Time => time_value(time()?),
            _ => {
                let local = date()?.and_time(time()?);
                Some(date_time_value(local, parsed.offset()))
            }
        }
    }
}

fn date_value(date: NaiveDate) -> Value<'static> {
    Value::Date(date.to_epoch_days())
}

fn time_value(time: NaiveTime) -> Option<Value<'static>> {
    let since_midnight = time - NaiveTime::MIN;
    since_midnight.num_nanoseconds().map(Value::Time)
}

/// `offset` is the number of seconds by which `local` is ahead of UTC, if it has a time zone.
pub(super) fn date_time_value(local: NaiveDateTime, offset: Option<i32>) -> Value<'static> {
    let nanos = epoch_nanos(local);
    match offset {
        Some(offset) => Value::Instant(nanos - i128::from(offset) * NANOS_PER_SECOND),
        None => Value::DateTime(nanos),
    }
}

/// Whether `year` is in Python's range, and has four digits in `text`. chrono's `%Y` also accepts fewer, and would read
/// "26" as the year 26.
fn is_full_year(year: i32, text: &str) -> bool {
    match year {
        1000..=9999 => true,
        1..1000 => text.contains(&format!("{year:04}")),
        _ => false,
    }
}

fn epoch_nanos(date_time: NaiveDateTime) -> i128 {
    let utc = date_time.and_utc();
    i128::from(utc.timestamp()) * NANOS_PER_SECOND + i128::from(utc.timestamp_subsec_nanos())
}

/// Parses a date or a time into its fields.
fn fields(mut text: &str, format: &str) -> Option<Parsed> {
    let mut parsed = Parsed::new();
    for piece in format.split_inclusive([FRACTION, ZONE_NAME]) {
        let items = StrftimeItems::new(piece.trim_end_matches([FRACTION, ZONE_NAME]));
        text = parse_and_remainder(&mut parsed, text, items).ok()?;

        if piece.ends_with(FRACTION) {
            let len = text.bytes().take(FRACTION_DIGITS).take_while(u8::is_ascii_digit).count();
            let (digits, rest) = text.split_at(len);
            let missing_digits = (FRACTION_DIGITS - len) as u32;
            let nanos = digits.parse::<i64>().ok()? * 10i64.pow(missing_digits);
            parsed.set_nanosecond(nanos).ok()?;
            text = rest;
        } else if piece.ends_with(ZONE_NAME) {
            text = text.strip_prefix("UTC").or_else(|| text.strip_prefix("GMT"))?;
        }
    }
    if text.is_empty() { Some(parsed) } else { None }
}

/// Fills in missing fields as `strptime` does, from 1900-01-01 00:00:00. Two-digit years range from 1969 to 2068.
fn with_defaults(mut parsed: Parsed) -> Option<Parsed> {
    match (parsed.year().or(parsed.isoyear()), parsed.year_mod_100()) {
        (None, None) => parsed.set_year(1900).ok()?,
        (None, Some(69)) => parsed.set_year_div_100(19).ok()?,
        _ => {}
    }

    let day_or_week_of_year = [parsed.ordinal(), parsed.week_from_sun(), parsed.week_from_mon(), parsed.isoweek()];
    if day_or_week_of_year.iter().all(Option::is_none) {
        parsed.set_month(parsed.month().unwrap_or(1).into()).ok()?;
        parsed.set_day(parsed.day().unwrap_or(1).into()).ok()?;
    }

    let is_pm = parsed.hour_div_12() == Some(1);
    let hour_on_clock = match parsed.hour_mod_12() {
        None | Some(0) => 12,
        Some(hour) => hour,
    };
    parsed.set_ampm(is_pm).ok()?;
    parsed.set_hour12(hour_on_clock.into()).ok()?;
    parsed.set_minute(parsed.minute().unwrap_or(0).into()).ok()?;
    parsed.set_second(parsed.second().unwrap_or(0).into()).ok()?;
    Some(parsed)
}

/// Parses an integer. Also accepts a zero fraction, as in `3.0`: pandas writes integers that way if their column has
/// missing values.
fn parse_integer(text: &str) -> Option<i128> {
    let (digits, fraction) = text.split_once('.').unwrap_or((text, "0"));
    if fraction.is_empty() || fraction.bytes().any(|digit| digit != b'0') {
        return None;
    }
    digits.parse().ok()
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Normalises a number to the form of [`Value::Decimal`].
fn decimal_digits(text: &str) -> Option<String> {
    let (text, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let exponent = exponent.parse().ok().filter(|n| (-MAX_EXPONENT..=MAX_EXPONENT).contains(n))?;
    let (sign, magnitude) = match text.strip_prefix('-') {
        Some(rest) => ("-", rest),
        None => ("", text.strip_prefix('+').unwrap_or(text)),
    };
    let (whole, fraction) = magnitude.split_once('.').unwrap_or((magnitude, ""));
    let has_only_digits = is_digits(whole) && is_digits(fraction);
    let is_empty = whole.is_empty() && fraction.is_empty();
    if !has_only_digits || is_empty {
        return None;
    }

    let zeros = |n: i32| "0".repeat(n.max(0) as usize);
    let padded;
    let (whole, fraction) = if exponent == 0 {
        (whole, fraction)
    } else {
        let leading_zeros = zeros(-exponent);
        let trailing_zeros = zeros(exponent - fraction.len() as i32);
        padded = [&leading_zeros, whole, fraction, &trailing_zeros].concat();
        let point_position = whole.len() + exponent.max(0) as usize;
        padded.split_at(point_position)
    };

    let point = if fraction.is_empty() { "" } else { "." };
    Some(format!("{sign}{:0>1}{point}{fraction}", whole.trim_start_matches('0')))
}

/// Parses a text as a cell of each type.
#[cfg(feature = "fuzz")]
pub(crate) fn fuzz(bytes: &[u8]) {
    for kind in [Kind::Int, Kind::Float, Kind::Decimal, Kind::Date, Kind::Time, Kind::Datetime] {
        for format in [None, Some(format!("%y %j %I{FRACTION} {ZONE_NAME}"))] {
            let _ = Spelling { kind, format, decimal: Some(','), thousands: Some('\u{a0}'), first: None }
                .value(bytes.into());
        }
    }
}
