//! The types that `read_csv` can give a column, and the parsing of its cells. A cell that does not fit is refused, never guessed.

use std::borrow::Cow;

use chrono::format::{Parsed, StrftimeItems, parse};
use chrono::{Datelike as _, NaiveDateTime, NaiveTime};
use gristmill_engine::row::Value;
use serde::Deserialize;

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

/// How the cells of a column are written.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Spelling {
    kind: Kind,
    /// For dates and times, a format of `strptime`. By default they follow ISO 8601.
    format: Option<String>,
    /// For numbers, the signs before the fraction and between groups of three digits.
    decimal: Option<char>,
    thousands: Option<char>,
}

impl Spelling {
    /// The value of a cell. One that is empty is missing, unless the column has text.
    pub(crate) fn value<'c>(&self, cell: Cow<'c, [u8]>) -> Result<Value<'c>, String> {
        if self.kind == Kind::Str {
            return Ok(Value::Text(cell));
        }
        let parsed = str::from_utf8(&cell).ok().and_then(|text| self.parse(text.trim()));
        parsed.ok_or_else(|| {
            let shown: String = String::from_utf8_lossy(&cell).chars().take(60).collect();
            let form = self.format.as_ref().map(|format| format!(" of the form {format}")).unwrap_or_default();
            format!("{shown:?} is no {}{form}", format!("{:?}", self.kind).to_lowercase())
        })
    }

    fn parse(&self, text: &str) -> Option<Value<'static>> {
        let is = |words: [&str; 2]| words.iter().any(|word| word.eq_ignore_ascii_case(text));
        Some(match self.kind {
            _ if text.is_empty() => Value::Null,
            Kind::Int => Value::Int(self.plain(text)?.parse().ok()?),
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

    /// A number with a point before its fraction, and without groups.
    fn plain<'t>(&self, text: &'t str) -> Option<Cow<'t, str>> {
        let point = self.decimal.unwrap_or('.');
        if point == '.' && self.thousands.is_none() {
            return Some(text.into());
        }
        let (whole, fraction) =
            text.split_once(point).map_or((text, None), |(whole, fraction)| (whole, Some(fraction)));
        let mut groups = whole.split(|c| Some(c) == self.thousands);
        let mut plain = groups.next()?.to_string();
        let first = plain.trim_start_matches(['+', '-']);
        let may_go_on = (1..=3).contains(&first.len()) && !first.starts_with('0') && is_digits(first);
        for group in groups {
            (may_go_on && group.len() == 3 && is_digits(group)).then(|| plain.push_str(group))?;
        }
        (!plain.contains('.')).then_some(())?;
        plain.extend(fraction.into_iter().flat_map(|fraction| [".", fraction]));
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
        let mut parsed = Parsed::new();
        parse(&mut parsed, text, StrftimeItems::new(format)).ok()?;
        // chrono reads `%Y` from fewer than four digits too, so that 26 would be the year 26.
        let is_whole = |year: i32| (1..=9999).contains(&year) && (year >= 1000 || text.contains(&format!("{year:04}")));
        let date = || parsed.to_naive_date().ok().filter(|date| is_whole(date.year()));
        let time = || parsed.to_naive_time().ok().filter(|_| parsed.second() != Some(60));
        let nanos = |at: NaiveDateTime| {
            i128::from(at.and_utc().timestamp()) * 1_000_000_000 + i128::from(at.and_utc().timestamp_subsec_nanos())
        };
        Some(match self.kind {
            Kind::Date => Value::Date(date()?.to_epoch_days()),
            Kind::Time => Value::Time((time()? - NaiveTime::MIN).num_nanoseconds()?),
            _ => {
                let is_midnight = parsed.hour_mod_12().is_none() && parsed.minute().is_none();
                let local = nanos(date()?.and_time(if is_midnight { NaiveTime::MIN } else { time()? }));
                parsed
                    .offset()
                    .map_or(Value::DateTime(local), |offset| Value::Instant(local - i128::from(offset) * 1_000_000_000))
            }
        })
    }
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// A number without an exponent, in the form of [`Value::Decimal`].
fn digits(text: &str) -> Option<String> {
    let (sign, magnitude) =
        text.strip_prefix('-').map_or(("", text.strip_prefix('+').unwrap_or(text)), |rest| ("-", rest));
    let (whole, fraction) = magnitude.split_once('.').unwrap_or((magnitude, ""));
    (is_digits(whole) && is_digits(fraction) && whole.len() + fraction.len() > 0).then_some(())?;
    let point = if fraction.is_empty() { "" } else { "." };
    Some(format!("{sign}{:0>1}{point}{fraction}", whole.trim_start_matches('0')))
}

/// Parses a text as a cell of each type.
#[cfg(feature = "fuzz")]
pub(crate) fn fuzz(bytes: &[u8]) {
    for kind in [Kind::Int, Kind::Float, Kind::Decimal, Kind::Date, Kind::Time, Kind::Datetime] {
        let _ = Spelling { kind, format: None, decimal: Some(','), thousands: Some('\u{a0}') }.value(bytes.into());
    }
}
