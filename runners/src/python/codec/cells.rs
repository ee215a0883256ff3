//! Parses CSV cells into the column types that `read_csv` supports. A cell that does not match its column's type is an
//! error; the parser never guesses.

use std::borrow::Cow;

use chrono::format::{Parsed, StrftimeItems, parse_and_remainder};
use chrono::{Datelike as _, NaiveDateTime, NaiveTime};
use gristmill_engine::row::Value;
use serde::Deserialize;

/// Placeholder characters for two format directives that chrono and `strptime` treat differently, and that we parse
/// ourselves: `%f` without a preceding point, and `%Z`.
const FRACTION: char = '\u{1}';
const ZONE_NAME: char = '\u{2}';
/// Maximum absolute value of a Decimal's exponent.
const MAX_EXPONENT: i32 = 100;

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
}

/// The type of a column and the text format of its cells.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Spelling {
    kind: Kind,
    /// For dates and times, a format of `strptime`. By default they follow ISO 8601.
    format: Option<String>,
    /// For numbers, the decimal separator and the thousands separator.
    decimal: Option<char>,
    thousands: Option<char>,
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

    fn parse_error(&self, cell: &[u8]) -> String {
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
            Kind::Str => Value::text(b""),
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
        let is = |words: [&str; 2]| words.iter().any(|word| word.eq_ignore_ascii_case(text));
        Some(match self.kind {
            _ if text.is_empty() => Value::Null,
            Kind::Int => Value::Int(whole(&self.plain(text)?)?),
            Kind::Float => Value::Float(self.plain(text)?.parse().ok()?),
            Kind::Decimal => Value::Decimal(digits(&self.plain(text)?)?.into()),
            Kind::Bool if is(["true", "1"]) => Value::Bool(true),
            Kind::Bool if is(["false", "0"]) => Value::Bool(false),
            Kind::Bool | Kind::Str => return None,
            Kind::Date | Kind::Time | Kind::Datetime => match &self.format {
                Some(format) => self.moment(text, format)?,
                None => self.iso_formats().iter().find_map(|format| self.moment(text, format))?,
            },
        })
    }

    /// Normalises a number: uses `.` as the decimal separator, and removes thousands separators.
    fn plain<'t>(&self, text: &'t str) -> Option<Cow<'t, str>> {
        let point = self.decimal.unwrap_or('.');
        if point == '.' && self.thousands.is_none() {
            return Some(text.into());
        }

        let (whole, fraction) = match text.split_once(point) {
            Some((whole, fraction)) => (whole, Some(fraction)),
            None => (text, None),
        };

        let mut groups = whole.split(|c| Some(c) == self.thousands);
        let mut plain = groups.next()?.to_string();
        let first = plain.trim_start_matches(['+', '-']);
        let may_go_on = (1..=3).contains(&first.len()) && !first.starts_with('0') && is_digits(first);
        for group in groups {
            if !may_go_on || group.len() != 3 || !is_digits(group) {
                return None;
            }
            plain.push_str(group);
        }

        if plain.contains('.') {
            return None;
        }
        if let Some(fraction) = fraction {
            plain.push('.');
            plain.push_str(fraction);
        }
        Some(plain.into())
    }

    fn iso_formats(&self) -> &'static [&'static str] {
        match self.kind {
            Kind::Date => &["%F"],
            Kind::Time => &["%T%.f", "%R"],
            _ => &["%FT%T%.f", "%F %T%.f", "%FT%T%.f%#z", "%F %T%.f%#z", "%FT%R", "%F %R"],
        }
    }

    fn moment(&self, text: &str, format: &str) -> Option<Value<'static>> {
        let parsed = with_defaults(fields(text, format)?)?;
        // chrono's `%Y` also accepts fewer than four digits, and would read "26" as the year 26.
        let is_whole = |year: i32| (1..=9999).contains(&year) && (year >= 1000 || text.contains(&format!("{year:04}")));
        let date = || parsed.to_naive_date().ok().filter(|date| is_whole(date.year()));
        let time = || if parsed.second() == Some(60) { None } else { parsed.to_naive_time().ok() };
        let nanos = |at: NaiveDateTime| {
            i128::from(at.and_utc().timestamp()) * 1_000_000_000 + i128::from(at.and_utc().timestamp_subsec_nanos())
        };

        Some(match self.kind {
            Kind::Date => Value::Date(date()?.to_epoch_days()),
            Kind::Time => Value::Time((time()? - NaiveTime::MIN).num_nanoseconds()?),
            _ => {
                let local = nanos(date()?.and_time(time()?));
                match parsed.offset() {
                    Some(offset) => Value::Instant(local - i128::from(offset) * 1_000_000_000),
                    None => Value::DateTime(local),
                }
            }
        })
    }
}

/// Parses a date or a time into its fields.
fn fields(mut text: &str, format: &str) -> Option<Parsed> {
    let mut parsed = Parsed::new();
    for piece in format.split_inclusive([FRACTION, ZONE_NAME]) {
        let items = StrftimeItems::new(piece.trim_end_matches([FRACTION, ZONE_NAME]));
        text = parse_and_remainder(&mut parsed, text, items).ok()?;

        if piece.ends_with(FRACTION) {
            let len = text.bytes().take(9).take_while(u8::is_ascii_digit).count();
            let (digits, rest) = text.split_at(len);
            let nanos = digits.parse::<i64>().ok()? * 10i64.pow(9 - len as u32);
            parsed.set_nanosecond(nanos).ok()?;
            text = rest;
        } else if piece.ends_with(ZONE_NAME) {
            text = text.strip_prefix("UTC").or_else(|| text.strip_prefix("GMT"))?;
        }
    }
    text.is_empty().then_some(parsed)
}

/// Fills in missing fields as `strptime` does, from 1900-01-01 00:00:00. Two-digit years range from 1969 to 2068.
fn with_defaults(mut parsed: Parsed) -> Option<Parsed> {
    match (parsed.year().or(parsed.isoyear()), parsed.year_mod_100()) {
        (None, None) => parsed.set_year(1900).ok()?,
        (None, Some(69)) => parsed.set_year_div_100(19).ok()?,
        _ => {}
    }

    if [parsed.ordinal(), parsed.week_from_sun(), parsed.week_from_mon(), parsed.isoweek()] == [None; 4] {
        parsed.set_month(parsed.month().unwrap_or(1).into()).ok()?;
        parsed.set_day(parsed.day().unwrap_or(1).into()).ok()?;
    }

    parsed.set_ampm(parsed.hour_div_12() == Some(1)).ok()?;
    parsed.set_hour12(parsed.hour_mod_12().filter(|hour| *hour > 0).unwrap_or(12).into()).ok()?;
    parsed.set_minute(parsed.minute().unwrap_or(0).into()).ok()?;
    parsed.set_second(parsed.second().unwrap_or(0).into()).ok()?;
    Some(parsed)
}

/// Parses an integer. Also accepts a zero fraction, as in `3.0`: pandas writes integers that way if their column has
/// missing values.
fn whole(text: &str) -> Option<i128> {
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
fn digits(text: &str) -> Option<String> {
    let (text, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let exponent = exponent.parse().ok().filter(|n| (-MAX_EXPONENT..=MAX_EXPONENT).contains(n))?;
    let (sign, magnitude) = match text.strip_prefix('-') {
        Some(rest) => ("-", rest),
        None => ("", text.strip_prefix('+').unwrap_or(text)),
    };
    let (whole, fraction) = magnitude.split_once('.').unwrap_or((magnitude, ""));
    if !is_digits(whole) || !is_digits(fraction) || whole.len() + fraction.len() == 0 {
        return None;
    }

    let zeros = |n: i32| "0".repeat(n.max(0) as usize);
    let moved;
    let (whole, fraction) = if exponent == 0 {
        (whole, fraction)
    } else {
        moved = [&zeros(-exponent), whole, fraction, &zeros(exponent - fraction.len() as i32)].concat();
        moved.split_at(whole.len() + exponent.max(0) as usize)
    };

    let point = if fraction.is_empty() { "" } else { "." };
    Some(format!("{sign}{:0>1}{point}{fraction}", whole.trim_start_matches('0')))
}

/// Parses a text as a cell of each type.
#[cfg(feature = "fuzz")]
pub(crate) fn fuzz(bytes: &[u8]) {
    for kind in [Kind::Int, Kind::Float, Kind::Decimal, Kind::Date, Kind::Time, Kind::Datetime] {
        for format in [None, Some(format!("%y %j %I{FRACTION} {ZONE_NAME}"))] {
            let _ = Spelling { kind, format, decimal: Some(','), thousands: Some('\u{a0}') }.value(bytes.into());
        }
    }
}
