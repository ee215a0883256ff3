//! Collects the cells of one column for [`Batch::of_cells`](super::Batch::of_cells).
//!
//! While all cells have the same common type, they are kept without a [`Value`] for each. Such a column needs neither
//! type inference nor a check of its cells.

use std::borrow::Cow;

use super::Value;

/// The cells of a column. `None` is a missing cell.
#[derive(Clone, Debug)]
pub enum Cells<'v> {
    /// This many cells, all of them missing.
    Nulls(usize),
    /// Integers.
    Ints(Vec<Option<i64>>),
    /// Floats.
    Floats(Vec<Option<f64>>),
    /// Days since 1970-01-01.
    Dates(Vec<Option<i32>>),
    /// Text that may not be UTF-8.
    Texts(Vec<Option<&'v [u8]>>),
    /// Cells of any other type, or of several types.
    Values(Vec<Value<'v>>),
}

impl<'v> Cells<'v> {
    /// Appends a cell. If its type differs from that of the earlier cells, these are converted first.
    pub fn push(&mut self, cell: Value<'v>) {
        match (&mut *self, &cell) {
            (Self::Values(values), _) => values.push(cell),

            (Self::Ints(ints), Value::Int(n)) if let Ok(small) = i64::try_from(*n) => ints.push(Some(small)),
            (Self::Floats(floats), Value::Float(x)) => floats.push(Some(*x)),
            (Self::Dates(dates), Value::Date(days)) => dates.push(Some(*days)),
            (Self::Texts(texts), Value::Text(Cow::Borrowed(text))) => texts.push(Some(*text)),

            (Self::Nulls(count), Value::Null) => *count += 1,
            (Self::Ints(ints), Value::Null) => ints.push(None),
            (Self::Floats(floats), Value::Null) => floats.push(None),
            (Self::Dates(dates), Value::Null) => dates.push(None),
            (Self::Texts(texts), Value::Null) => texts.push(None),

            _ => {
                *self = self.widened_for(&cell);
                self.push(cell);
            }
        }
    }

    /// Makes room for this many more cells of the current type.
    pub fn reserve(&mut self, additional: usize) {
        match self {
            Self::Nulls(_) => {}
            Self::Ints(ints) => ints.reserve(additional),
            Self::Floats(floats) => floats.reserve(additional),
            Self::Dates(dates) => dates.reserve(additional),
            Self::Texts(texts) => texts.reserve(additional),
            Self::Values(values) => values.reserve(additional),
        }
    }

    /// Converts the cells to a variant that may also hold `cell`: a typed one after only nulls, or else `Values`.
    fn widened_for(&self, cell: &Value<'v>) -> Self {
        match (self, cell) {
            (Self::Nulls(count), Value::Int(_)) => Self::Ints(vec![None; *count]),
            (Self::Nulls(count), Value::Float(_)) => Self::Floats(vec![None; *count]),
            (Self::Nulls(count), Value::Date(_)) => Self::Dates(vec![None; *count]),
            (Self::Nulls(count), Value::Text(_)) => Self::Texts(vec![None; *count]),
            _ => Self::Values(self.to_values()),
        }
    }

    /// The cells, each as a `Value`.
    pub fn to_values(&self) -> Vec<Value<'v>> {
        match self {
            Self::Nulls(count) => vec![Value::Null; *count],
            Self::Ints(ints) => values_of(ints, |n| Value::Int(i128::from(n))),
            Self::Floats(floats) => values_of(floats, Value::Float),
            Self::Dates(dates) => values_of(dates, Value::Date),
            Self::Texts(texts) => values_of(texts, Value::text),
            Self::Values(values) => values.clone(),
        }
    }
}

fn values_of<'v, T: Copy>(cells: &[Option<T>], convert: impl Fn(T) -> Value<'v>) -> Vec<Value<'v>> {
    cells.iter().map(|cell| cell.map_or(Value::Null, &convert)).collect()
}
