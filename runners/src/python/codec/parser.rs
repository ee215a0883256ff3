//! Parses the cells of one CSV column, whose type the user has declared or `inference` has found.

use std::borrow::Cow;

use gristmill_engine::row::{Value, calendar};

use super::cells::{Kind, Spelling};
use super::inference::{Allowed, Inferred};
use super::number::Number;

pub(crate) struct Parser {
    spelling: Spelling,
    /// Set if the type is inferred. A cell must then allow it, because a file may have changed since the inference.
    inferred: Option<Inferred>,
}

impl Parser {
    /// `inferred` applies only if `spelling` asks for inference.
    pub(crate) fn new(mut spelling: Spelling, inferred: Inferred) -> Self {
        if spelling.kind != Kind::Infer {
            return Self { spelling, inferred: None };
        }

        spelling.kind = inferred.kind();
        spelling.first = Some(inferred.first());
        Self { spelling, inferred: Some(inferred) }
    }

    pub(crate) fn kind(&self) -> Kind {
        self.spelling.kind
    }

    pub(crate) fn is_inferred(&self) -> bool {
        self.inferred.is_some()
    }

    #[inline]
    pub(crate) fn allowed_by(&self, cell: &[u8]) -> Allowed {
        Allowed::by_cell(cell, &self.spelling)
    }

    /// See [`Spelling::example`].
    pub(crate) fn example(&self) -> Value<'static> {
        match self.inferred {
            Some(Inferred::Datetime | Inferred::MonthDatetime | Inferred::DayDatetime) => Value::DateTime(0),
            Some(Inferred::Instant) => Value::Instant(0),
            Some(Inferred::NanoDatetime) => Value::DateTime(1),
            Some(Inferred::NanoInstant) => Value::Instant(1),
            _ => self.spelling.example(),
        }
    }

    /// The value of a cell in a column of integers, if it has the usual form.
    #[inline]
    pub(crate) fn usual_int(&self, cell: &[u8]) -> Option<i64> {
        self.number(cell)?.int()
    }

    /// The value of a cell in a column of floats, if it has the usual form.
    #[inline]
    pub(crate) fn usual_float(&self, cell: &[u8]) -> Option<f64> {
        self.number(cell)?.float()
    }

    /// The value of a cell in a column of inferred timestamps, if it has the usual form.
    fn usual_timestamp(&self, cell: &[u8]) -> Option<Value<'static>> {
        let inferred = self.inferred?;
        let (moment, allowed) = Allowed::parse_timestamp(str::from_utf8(cell).ok()?)?;
        if allowed.contains(inferred) { Some(moment) } else { None }
    }

    #[inline]
    fn number(&self, cell: &[u8]) -> Option<Number> {
        let number = self.spelling.number(cell)?;
        if number.is_padded && self.is_inferred() { None } else { Some(number) }
    }

    /// Parses a cell. An empty cell is null, except in a column that is text without inference.
    pub(crate) fn value<'c>(&self, cell: Cow<'c, [u8]>) -> Result<Value<'c>, String> {
        match self.kind() {
            Kind::Str if cell.is_empty() && self.is_inferred() => return Ok(Value::Null),
            Kind::Str => return Ok(Value::Text(cell)),
            Kind::Int if let Some(int) = self.usual_int(&cell) => return Ok(Value::Int(int.into())),
            Kind::Float if let Some(float) = self.usual_float(&cell) => return Ok(Value::Float(float)),
            Kind::Datetime if let Some(moment) = self.usual_timestamp(&cell) => return Ok(moment),
            _ => {}
        }

        if let Some(inferred) = self.inferred
            && !self.allowed_by(&cell).contains(inferred)
        {
            let error = self.spelling.parse_error(&cell);
            return Err(format!("{error}; the file has changed since its types were inferred"));
        }

        let value = self.spelling.value(cell)?;
        if let Value::Instant(nanos) = value {
            calendar(nanos)?;
        }
        Ok(value)
    }
}

/// Asserts that each type that a cell allows does parse the cell.
#[cfg(any(test, feature = "fuzz"))]
pub(crate) fn fuzz(cell: &[u8]) {
    use std::mem::discriminant;

    for marks in [r#"{"kind": "infer"}"#, r#"{"kind": "infer", "decimal": ",", "thousands": "."}"#] {
        let spelling: Spelling = serde_json::from_str(marks).expect("it is a spelling");
        let allowed = Allowed::by_cell(cell, &spelling);
        if let Ok(text) = str::from_utf8(cell.trim_ascii()) {
            assert_eq!(allowed, Allowed::by_text(text, &spelling), "{text:?}");
        }

        for inferred in Inferred::ALL.into_iter().filter(|inferred| allowed.contains(*inferred)) {
            let parser = Parser::new(spelling.clone(), inferred);
            let value = parser.value(cell.into()).expect("an allowed type parses the cell");
            let has_type = discriminant(&value) == discriminant(&parser.example());
            assert!(has_type || cell.trim_ascii().is_empty(), "{inferred:?} gives {value:?}");
        }
    }
}

#[cfg(test)]
mod tests {
    use chrono::{FixedOffset, NaiveDate, NaiveTime, TimeDelta, TimeZone as _};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::python::codec::cells::date_time_value;

    const NUMBERS: &str = " ?[-+]?[0-9]{0,21}[.,]?[0-9]{0,4}([eE][-+]?[0-9]{1,3})? ?";
    const TIMESTAMPS: &str =
        "[0129]{4}-[01][12]-[0-3][01]([T ][012][03]:[0-6]0(:[0-6]0(\\.[01]{1,10})?)?(Z| UTC|[-+]02:00)?)?";
    const EXPORTED: &str = "([0-3]?[129]|2026)[-/.]([01]?[12]|OCT)[-/.]([12]2|2026)( 1?[23]:05(:[06]0)?( PM|\\+01)?)?";

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn allowed_types_parse_their_cells(
            number in NUMBERS, timestamp in TIMESTAMPS, exported in EXPORTED, text in "\\PC{0,14}",
        ) {
            for cell in [number, timestamp, exported, text] {
                fuzz(cell.as_bytes());
            }
        }

        #[test]
        fn timestamps_that_chrono_writes_are_read_back(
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
            let text = zoned.format(&[date_form, time_form].concat()).to_string();

            let spelling: Spelling = serde_json::from_str(r#"{"kind": "datetime"}"#).unwrap();
            prop_assert_eq!(spelling.value(text.as_bytes().into()), Ok(date_time_value(local, Some(offset))));
        }
    }
}
