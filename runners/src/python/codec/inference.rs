//! Infers the types of CSV columns, for `types="infer"`.
//!
//! Each cell allows a set of types: those that read it without losing anything. A column gets the first type that all
//! of its cells allow. That is an intersection, so it does not depend on the order of the rows or on their division
//! into tasks. `_plan/inference.py` intersects the results of the tasks.

use std::collections::BTreeMap;

use chrono::Timelike as _;
use gristmill_engine::row::{Value, calendar, iso};
use serde::Deserialize;

use super::cells::{FRACTION_DIGITS, Kind, Spelling, date_time_value};
use super::exported::{self, First};

/// The spellings of floats without digits that programs write. Others, such as `Nan` and `INF`, may be names.
const FLOAT_WORDS: [&str; 5] = ["nan", "NaN", "inf", "Inf", "Infinity"];
const NANOS_PER_MICRO: u32 = 1000;
/// With a plus sign, an integer of so many digits is taken for a phone number.
const PHONE_DIGITS: usize = 8;

/// A type that a column can be given.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Inferred {
    Bool,
    /// Text. Only a plus sign and digits allow it, so a column without any other number is taken for dialling codes.
    Code,
    Int,
    /// The type of a column that allows no other. It also comes before `Float` if all cells look like codes, as `12E3`
    /// and very long integers do.
    #[default]
    Str,
    Float,
    Time,
    Date,
    /// A timestamp without an offset from UTC.
    Datetime,
    /// A timestamp with an offset.
    Instant,
    /// The same two, with digits beyond microseconds.
    NanoDatetime,
    NanoInstant,
    /// Dates and timestamps that begin with the month, or with the day. All others begin with the year.
    MonthDate,
    MonthDatetime,
    DayDate,
    DayDatetime,
}

impl Inferred {
    /// In order of preference.
    pub(super) const ALL: [Self; 15] = [
        Self::Bool,
        Self::Code,
        Self::Int,
        Self::Str,
        Self::Float,
        Self::Time,
        Self::Date,
        Self::Datetime,
        Self::Instant,
        Self::NanoDatetime,
        Self::NanoInstant,
        Self::MonthDate,
        Self::MonthDatetime,
        Self::DayDate,
        Self::DayDatetime,
    ];

    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub(super) fn kind(self) -> Kind {
        match self {
            Self::Bool => Kind::Bool,
            Self::Int => Kind::Int,
            Self::Str | Self::Code => Kind::Str,
            Self::Float => Kind::Float,
            Self::Time => Kind::Time,
            Self::Date | Self::MonthDate | Self::DayDate => Kind::Date,
            Self::Datetime | Self::NanoDatetime | Self::MonthDatetime | Self::DayDatetime => Kind::Datetime,
            Self::Instant | Self::NanoInstant => Kind::Datetime,
        }
    }

    /// The first field of its dates.
    pub(super) fn first(self) -> First {
        match self {
            Self::MonthDate | Self::MonthDatetime => First::Month,
            Self::DayDate | Self::DayDatetime => First::Day,
            _ => First::Year,
        }
    }
}

/// The types that a cell allows, or all cells of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Allowed(u16);

impl Allowed {
    /// What a missing cell allows.
    pub(crate) const ANY: Self = Self(u16::MAX);
    const NONE: Self = Self(0);

    fn only(inferred: Inferred) -> Self {
        Self::NONE.with(inferred)
    }

    fn with(self, inferred: Inferred) -> Self {
        Self(self.0 | 1 << inferred as u8)
    }

    pub(super) fn contains(self, inferred: Inferred) -> bool {
        self.with(inferred) == self
    }

    pub(crate) fn is_empty(self) -> bool {
        self == Self::NONE
    }

    pub(crate) fn intersect(&mut self, other: Self) {
        self.0 &= other.0;
    }

    /// Keeps a cell such as `1.200` from making its column one of floats. Where semicolons separate the cells, the
    /// point may well separate thousands.
    pub(crate) fn doubting_points(self, cell: &[u8]) -> Self {
        let cell = cell.trim_ascii();
        let magnitude = cell.strip_prefix(b"-").unwrap_or(cell);
        match magnitude {
            [b'1'..=b'9', .., b'.', _, _, _] if magnitude.len() <= "999.999".len() => self.with(Inferred::Str),
            _ => self,
        }
    }

    /// `spelling` has the marks of numbers.
    #[inline]
    pub(super) fn by_cell(cell: &[u8], spelling: &Spelling) -> Self {
        if let Some(number) = spelling.number(cell)
            && !number.is_padded
            && number.float().is_some()
        {
            let float = Self::only(Inferred::Float);
            return if number.int().is_some() { float.with(Inferred::Int).with(Inferred::Str) } else { float };
        }

        match str::from_utf8(cell.trim_ascii()) {
            Ok(text) => Self::by_text(text, spelling),
            Err(_) => Self::NONE,
        }
    }

    pub(super) fn by_text(text: &str, spelling: &Spelling) -> Self {
        if text.is_empty() {
            return Self::ANY;
        }
        if text.eq_ignore_ascii_case("true") || text.eq_ignore_ascii_case("false") {
            return Self::only(Inferred::Bool);
        }

        if let Some((_, allowed)) = Self::parse_timestamp(text) {
            return allowed;
        }

        let by_number = spelling.normalized(text).and_then(|number| Self::by_number(&number));
        by_number.unwrap_or_else(|| Self::by_exported_time(text))
    }

    /// `text` has a point as its decimal mark. A needless zero before it makes it a code.
    fn by_number(text: &str) -> Option<Self> {
        let magnitude = text.strip_prefix(['-', '+']).unwrap_or(text);
        if FLOAT_WORDS.contains(&magnitude) {
            return Some(Self::only(Inferred::Float));
        }
        if matches!(magnitude.as_bytes(), [b'0', b'0'..=b'9', ..] | [b'+' | b'-', ..]) {
            return None;
        }

        let float = magnitude.parse::<f64>().ok().filter(|float| float.is_finite())?;
        let mut allowed = Self::NONE;
        let may_be_dialled = text.starts_with('+') && magnitude.bytes().all(|byte| byte.is_ascii_digit());
        if may_be_dialled {
            allowed = allowed.with(Inferred::Code);
        }
        let is_phone_number = may_be_dialled && magnitude.len() >= PHONE_DIGITS;
        if text.parse::<i64>().is_ok() && !is_phone_number {
            allowed = allowed.with(Inferred::Int);
        }
        if magnitude.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            allowed = allowed.with(Inferred::Str);
        }
        if is_faithful(float, magnitude) {
            allowed = allowed.with(Inferred::Float);
        }
        Some(allowed)
    }

    /// A timestamp, and the types that it allows. Accepts only the usual form of ISO 8601, with dashes and colons. Its
    /// other forms look like numbers and codes.
    pub(super) fn parse_timestamp(text: &str) -> Option<(Value<'static>, Self)> {
        let [_, _, _, _, b'-', _, _, b'-', _, _, clock @ ..] = text.as_bytes() else { return None };
        if !matches!(clock, [] | [b'T' | b' ', _, _, b':', ..]) {
            return None;
        }

        let fraction = clock.iter().skip_while(|byte| !matches!(byte, b'.' | b',')).skip(1);
        let mut lost_digits = fraction.take_while(|byte| byte.is_ascii_digit()).skip(FRACTION_DIGITS);
        if lost_digits.any(|digit| *digit != b'0') {
            return Some((Value::Null, Self::NONE));
        }

        let moment = iso::parse_date_time(text)?;
        let allowed = Self::by_moment(&moment);
        Some((moment, if clock.is_empty() { allowed.with(Inferred::Date) } else { allowed }))
    }

    /// For a timestamp that begins with its year.
    fn by_moment(moment: &Value<'_>) -> Self {
        let (nanos, coarse, fine) = match *moment {
            Value::DateTime(nanos) => (nanos, Inferred::Datetime, Inferred::NanoDatetime),
            Value::Instant(nanos) if calendar(nanos).is_ok() => (nanos, Inferred::Instant, Inferred::NanoInstant),
            _ => return Self::NONE,
        };

        // Nanoseconds in 64 bits reach from 1677 to 2262. They are also much quicker to divide.
        match i64::try_from(nanos) {
            Ok(nanos) if nanos % i64::from(NANOS_PER_MICRO) == 0 => Self::only(coarse).with(fine),
            Ok(_) => Self::only(fine),
            Err(_) if nanos % i128::from(NANOS_PER_MICRO) == 0 => Self::only(coarse),
            Err(_) => Self::NONE,
        }
    }

    /// Tries a time of day, and a date in each order of its fields.
    fn by_exported_time(text: &str) -> Self {
        if !text.starts_with(|c: char| c.is_ascii_digit()) {
            return Self::NONE;
        }
        if exported::time(text).is_some_and(|time| time.nanosecond() % NANOS_PER_MICRO == 0) {
            return Self::only(Inferred::Time);
        }

        let mut allowed = Self::NONE;
        for (date, datetime) in [
            (Inferred::Date, Inferred::Datetime),
            (Inferred::MonthDate, Inferred::MonthDatetime),
            (Inferred::DayDate, Inferred::DayDatetime),
        ] {
            let Some(moment) = exported::moment(text, date.first()) else { continue };
            let by_moment = Self::by_moment(&date_time_value(moment.local, moment.offset));
            if date.first() == First::Year {
                allowed.0 |= by_moment.0;
            } else if by_moment.contains(Inferred::Datetime) {
                allowed = allowed.with(datetime);
            }
            if !moment.has_clock {
                allowed = allowed.with(date);
            }
        }
        allowed
    }
}

/// Whether `float`, which was parsed from `text`, differs from it only by rounding a fraction or a mantissa.
fn is_faithful(float: f64, text: &str) -> bool {
    let mantissa = text.split(['e', 'E']).next().unwrap_or(text);
    if float == 0.0 {
        return mantissa.bytes().all(|byte| matches!(byte, b'0' | b'.'));
    }
    if mantissa.len() < text.len() {
        return true;
    }

    let whole = mantissa.split('.').next().unwrap_or(mantissa);
    whole.is_empty() || whole.parse::<i128>().is_ok_and(|whole| whole < i128::MAX && whole as f64 as i128 == whole)
}

/// The types that the columns of one task allow.
#[derive(Default)]
pub(crate) struct Inference {
    /// Has only the columns with a value.
    columns: BTreeMap<String, Allowed>,
}

impl Inference {
    pub(crate) fn allowed(&self, name: &str) -> Allowed {
        self.columns.get(name).copied().unwrap_or(Allowed::ANY)
    }

    pub(crate) fn restrict(&mut self, name: &str, allowed: Allowed) {
        if allowed != Allowed::ANY {
            self.columns.entry(name.into()).or_insert(allowed).intersect(allowed);
        }
    }

    /// A list of pairs: the name of a column, and the names of its types in order of preference.
    pub(crate) fn result(&self) -> Value<'_> {
        let mut pairs = Vec::new();
        for (name, allowed) in &self.columns {
            let types = Inferred::ALL.into_iter().filter(|inferred| allowed.contains(*inferred));
            let names = types.map(|inferred| Value::Text(inferred.name().into_bytes().into()));
            pairs.push(Value::Tuple(vec![Value::text(name.as_bytes()), Value::List(names.collect())]));
        }
        Value::List(pairs)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn allowed_by(text: &str) -> Allowed {
        Allowed::by_cell(text.as_bytes(), &Spelling::default())
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn printed_numbers_allow_their_type(int in any::<i64>(), float in any::<f64>()) {
            let int_text = int.to_string();
            let padded = format!("0{}", int.unsigned_abs());
            let float_text = format!("{float:e}");
            prop_assert!(allowed_by(&int_text).contains(Inferred::Int));
            prop_assert!(allowed_by(&padded).is_empty());
            prop_assert!(allowed_by(&float_text).contains(Inferred::Float));
        }
    }
}
