//! Conditions on the columns of Parquet files, with the semantics of pyarrow's `filters=`: a comparison with a missing
//! value is false, and `not in` is the negation of `in`.

use std::cmp::Ordering;

use super::schema::Type;
use super::{Value, start_of};

/// A partition column, parsed from a folder name such as `year=2026`: its name, its value, and whether it is numeric.
pub(crate) type FolderColumn = (String, Value<'static>, bool);

/// How a job of user code reads its Parquet inputs. Columns are selected separately.
#[derive(Clone, Debug, Default)]
pub struct Scan {
    /// The filter, as an OR of ANDs: a row is read if it meets all conditions of at least one inner list. If the filter
    /// is empty, all rows are read.
    pub filter: Vec<Vec<Condition>>,
    /// Whether only the number of rows is needed. Batches then have no columns.
    pub only_counts: bool,
    /// Requested number of rows per batch. Batches have fewer if the rows are large. If `None`, batches are sized by
    /// bytes. With 0, no rows are read, and of a CSV input only the header.
    pub batch_rows: Option<u64>,
    /// Whether batches without rows are passed on, so that an empty input has columns.
    pub keeps_empty: bool,
}

/// How a cell is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
#[expect(missing_docs, reason = "their spellings say it")]
pub enum Operator {
    #[serde(rename = "==", alias = "=")]
    Equal,
    #[serde(rename = "!=")]
    NotEqual,
    #[serde(rename = "<")]
    Less,
    #[serde(rename = "<=")]
    AtMost,
    #[serde(rename = ">")]
    Greater,
    #[serde(rename = ">=")]
    AtLeast,
    #[serde(rename = "in")]
    In,
    #[serde(rename = "not in")]
    NotIn,
}

/// A comparison of a column with one value, or for `in` with several.
#[derive(Clone, Debug)]
pub struct Condition {
    pub(crate) column: String,
    operator: Operator,
    /// The values to compare with, in ascending order. Null and NaN are left out, and recorded in the flags below.
    values: Vec<Value<'static>>,
    has_null: bool,
    has_nan: bool,
}

fn is_nan(value: &Value<'_>) -> bool {
    matches!(value, Value::Float(x) if x.is_nan())
}

impl Condition {
    /// # Errors
    /// Fails if the values cannot be compared with each other.
    pub fn new(column: String, operator: Operator, mut values: Vec<Value<'static>>) -> Result<Self, String> {
        let has_null = values.contains(&Value::Null);
        let has_nan = values.iter().any(is_nan);
        values.retain(|value| *value != Value::Null && !is_nan(value));

        let is_incomparable = |value: &&Value<'_>| !is_alike(value, &values[0]) || compare(value, value).is_none();
        if let Some(other) = values.iter().find(is_incomparable) {
            let first_type = Type::of(&values[0]).name();
            let other_type = Type::of(other).name();
            return Err(format!("the filter of column {column} cannot compare {first_type} with {other_type}"));
        }

        values.sort_by(|a, b| compare(a, b).unwrap_or(Ordering::Equal));
        Ok(Self { column, operator, values, has_null, has_nan })
    }

    /// Whether a cell meets the condition. Fails if the cell's type cannot be compared with the condition's values.
    pub(crate) fn holds(&self, cell: &Value<'_>) -> Result<bool, String> {
        let is_equality = matches!(self.operator, Operator::Equal | Operator::NotEqual);
        let is_member = match cell {
            Value::Null if !matches!(self.operator, Operator::In | Operator::NotIn) => return Ok(false),
            Value::Null => self.has_null,
            _ if is_nan(cell) => self.has_nan && !is_equality,
            _ => {
                let Some(first) = self.values.first() else {
                    return Ok(match self.operator {
                        Operator::NotIn => true,
                        Operator::NotEqual => self.has_nan,
                        _ => false,
                    });
                };
                let order = compare(cell, first).ok_or_else(|| {
                    let cell_type = Type::of(cell).name();
                    let filter_type = Type::of(first).name();
                    format!("column {} has {cell_type}, but its filter has {filter_type}", self.column)
                })?;

                match self.operator {
                    Operator::Less => return Ok(order.is_lt()),
                    Operator::AtMost => return Ok(order.is_le()),
                    Operator::Greater => return Ok(order.is_gt()),
                    Operator::AtLeast => return Ok(order.is_ge()),
                    _ => order.is_eq() || self.contains(cell),
                }
            }
        };

        Ok(match self.operator {
            Operator::Equal | Operator::In => is_member,
            Operator::NotEqual => !is_member && !self.has_null,
            Operator::NotIn => !is_member,
            _ => false,
        })
    }

    /// Whether one of the condition's values equals `cell`.
    #[inline]
    fn contains(&self, cell: &Value<'_>) -> bool {
        let Some(nearest) = self.first_from(cell) else { return false };
        compare(nearest, cell) == Some(Ordering::Equal)
    }

    /// The smallest of the condition's values that is at least `bound`.
    fn first_from(&self, bound: &Value<'_>) -> Option<&Value<'static>> {
        let smaller = self.values.partition_point(|value| compare(value, bound) == Some(Ordering::Less));
        self.values.get(smaller)
    }

    /// Whether the condition might hold for a column whose cells lie between `min` and `max`, or are null or NaN. A
    /// null or NaN bound is treated as unknown.
    #[cfg_attr(not(feature = "parquet"), expect(dead_code, reason = "only Parquet has statistics"))]
    pub(crate) fn may_hold(&self, min: &Value<'_>, max: &Value<'_>) -> bool {
        // Such bounds come from a writer that compares in the wrong order, as signed decimals by unsigned bytes.
        if compare(min, max) == Some(Ordering::Greater) {
            return true;
        }

        let is_unknown = |bound: &Value<'_>| *bound == Value::Null || is_nan(bound);
        let holds = |bound: &Value<'_>| is_unknown(bound) || self.holds(bound) != Ok(false);
        match self.operator {
            Operator::Less | Operator::AtMost => holds(min),
            Operator::Greater | Operator::AtLeast => holds(max),
            Operator::Equal | Operator::In if !self.has_null && !self.has_nan => {
                self.first_from(min).is_some_and(|value| compare(value, max) != Some(Ordering::Greater))
            }
            _ => true,
        }
    }
}

/// Whether two values can be sorted together: they have the same type, or each is an integer or a float.
fn is_alike(a: &Value<'_>, b: &Value<'_>) -> bool {
    let is_number = |value: &Value<'_>| matches!(value, Value::Int(_) | Value::Float(_));
    let are_numbers = is_number(a) && is_number(b);
    let have_same_type = std::mem::discriminant(a) == std::mem::discriminant(b);
    have_same_type || are_numbers
}

/// Compares two values. Returns `None` for NaN and for incomparable types. Folder names hold dates as text, so text in
/// the form of a date can be compared with dates.
fn compare(a: &Value<'_>, b: &Value<'_>) -> Option<Ordering> {
    Some(match (a, b) {
        (Value::Int(a), Value::Int(b))
        | (Value::DateTime(a), Value::DateTime(b))
        | (Value::Instant(a) | Value::Zoned(a, _), Value::Instant(b) | Value::Zoned(b, _))
        | (Value::Duration(a), Value::Duration(b)) => a.cmp(b),
        (Value::Text(a), Value::Text(b)) | (Value::Bytes(a), Value::Bytes(b)) => a.cmp(b),
        (Value::Float(a), Value::Float(b)) => a.partial_cmp(b)?,
        (Value::Date(a), Value::Date(b)) => a.cmp(b),
        (Value::Time(a), Value::Time(b)) => a.cmp(b),
        (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
        (Value::Uuid(a), Value::Uuid(b)) => a.cmp(b),
        (Value::Int(n), Value::Float(x)) => {
            // Large integers are rounded as floats, so break a tie by comparing integers.
            let as_floats = (*n as f64).partial_cmp(x)?;
            as_floats.then_with(|| n.cmp(&(*x as i128)))
        }
        (Value::Decimal(a), Value::Decimal(b)) => compare_digits(a, b),
        (Value::Decimal(digits), Value::Int(n)) => compare_digits(digits, &n.to_string()),
        (Value::Decimal(digits), Value::Float(x)) => digits.parse::<f64>().ok()?.partial_cmp(x)?,
        (Value::Date(days), Value::DateTime(nanos)) => start_of(*days).cmp(nanos),
        (Value::Text(text), Value::Date(_)) => {
            let mut date = Vec::new();
            b.plain(&mut date).ok()?;

            let fits = |(byte, model): (&u8, &u8)| if *model == b'-' { byte == model } else { byte.is_ascii_digit() };
            let is_date = text.len() == date.len() && text.iter().zip(&date).all(fits);
            if !is_date {
                return None;
            }
            (**text).cmp(&date[..])
        }
        (Value::Float(_), Value::Int(_))
        | (Value::Int(_) | Value::Float(_), Value::Decimal(_))
        | (Value::DateTime(_), Value::Date(_))
        | (Value::Date(_), Value::Text(_)) => compare(b, a)?.reverse(),
        _ => return None,
    })
}

/// Compares the digits of two [`Value::Decimal`]s.
fn compare_digits(a: &str, b: &str) -> Ordering {
    /// The sign, and a sort key for the magnitude.
    fn parts(digits: &str) -> (i8, (usize, &str, &str)) {
        let magnitude = digits.trim_start_matches('-');
        let (whole, fraction) = magnitude.split_once('.').unwrap_or((magnitude, ""));
        let whole = whole.trim_start_matches('0');
        let fraction = fraction.trim_end_matches('0');
        let sign = if whole.is_empty() && fraction.is_empty() {
            0
        } else if digits.starts_with('-') {
            -1
        } else {
            1
        };
        (sign, (whole.len(), whole, fraction))
    }

    let (a_sign, a) = parts(a);
    let (b_sign, b) = parts(b);
    let by_magnitude = if a_sign < 0 { b.cmp(&a) } else { a.cmp(&b) };
    a_sign.cmp(&b_sign).then(by_magnitude)
}

impl Scan {
    /// Whether the scan may be able to skip most of a file.
    pub(crate) fn is_selective(&self) -> bool {
        let skips_all_cells = self.only_counts || self.batch_rows == Some(0);
        skips_all_cells || !self.filter.is_empty()
    }

    /// Whether the partition values in `folders` alone fail the filter, so that no row of the file can pass.
    pub(crate) fn excludes(&self, folders: &[(String, Value<'_>, bool)]) -> bool {
        let fails = |condition: &Condition| {
            folders.iter().any(|(name, value, _)| *name == condition.column && condition.holds(value) == Ok(false))
        };
        let any_fails = |conditions: &Vec<Condition>| conditions.iter().any(fails);
        !self.filter.is_empty() && self.filter.iter().all(any_fails)
    }
}
