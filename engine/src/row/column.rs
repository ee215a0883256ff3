//! A column whose cells are visited one by one.
//!
//! The most common columns stay in their arrays. A loop over one is compiled for its type, and so builds no [`Value`]
//! in memory.

use std::borrow::Cow;
use std::mem::ManuallyDrop;

use super::Value;

/// The cells of a column. Only [`Column::Values`] has nulls.
#[derive(Clone, Debug)]
pub enum Column<'v> {
    /// Integers.
    Ints(Cow<'v, [i64]>),
    /// Floats.
    Floats(&'v [f64]),
    /// The bytes of all texts, and the offsets of their starts and of the last one's end.
    Texts(&'v [u8], &'v [i32]),
    /// Any other cells.
    Values(Vec<Value<'v>>),
}

impl<'v> Column<'v> {
    /// The cell of a row.
    pub fn cell(&self, row: usize) -> Value<'v> {
        self.with_cell(row, Value::clone)
    }

    /// Whether the cell of a row is null.
    #[inline]
    pub fn is_null(&self, row: usize) -> bool {
        matches!(self, Self::Values(values) if matches!(values[row], Value::Null))
    }

    /// Pairs the cells with `items`, and calls `visit` for each pair. Stops at the first error.
    ///
    /// # Errors
    /// Returns the error of `visit`.
    #[inline(always)]
    pub fn zip<I, E>(
        &self,
        items: impl Iterator<Item = I>,
        mut visit: impl FnMut(&Value<'v>, I) -> Result<(), E>,
    ) -> Result<(), E> {
        match self {
            Self::Ints(ints) => {
                for (n, item) in ints.iter().zip(items) {
                    visit(&ManuallyDrop::new(Value::Int((*n).into())), item)?;
                }
            }
            Self::Floats(floats) => {
                for (x, item) in floats.iter().zip(items) {
                    visit(&ManuallyDrop::new(Value::Float(*x)), item)?;
                }
            }
            Self::Texts(bytes, offsets) => {
                for (ends, item) in offsets.windows(2).zip(items) {
                    let text = &bytes[ends[0] as usize..ends[1] as usize];
                    visit(&ManuallyDrop::new(Value::text(text)), item)?;
                }
            }
            Self::Values(values) => {
                for (value, item) in values.iter().zip(items) {
                    visit(value, item)?;
                }
            }
        }
        Ok(())
    }

    /// Calls `visit` with the cell of a row.
    #[inline(always)]
    pub fn with_cell<T>(&self, row: usize, visit: impl FnOnce(&Value<'v>) -> T) -> T {
        // These values own nothing, which the compiler cannot always prove.
        match self {
            Self::Ints(ints) => visit(&ManuallyDrop::new(Value::Int(ints[row].into()))),
            Self::Floats(floats) => visit(&ManuallyDrop::new(Value::Float(floats[row]))),
            Self::Texts(bytes, offsets) => {
                let text = &bytes[offsets[row] as usize..offsets[row + 1] as usize];
                visit(&ManuallyDrop::new(Value::text(text)))
            }
            Self::Values(values) => visit(&values[row]),
        }
    }
}
