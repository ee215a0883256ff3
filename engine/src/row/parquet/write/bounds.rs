//! The least and the greatest value of a page or a column chunk, by which readers skip it.
//!
//! Source: `Statistics` and `ColumnOrder` in `parquet.thrift` of the Parquet format.

use parquet::basic::Type as Physical;
use parquet::data_type::ByteArray;
use parquet::file::statistics::{Statistics, ValueStatistics};

use crate::mem::prefix::prefix_of;

/// A longer text is shortened to this many bytes.
const MAX_BYTES: usize = 64;

/// A value. All bounds of a column have the same variant.
#[derive(Clone, PartialEq, PartialOrd)]
pub(super) enum Bound {
    Int(i128),
    Float(f64),
    /// The start of a text. It has more than [`MAX_BYTES`] bytes if the text has.
    Bytes(Vec<u8>),
}

#[derive(Clone)]
pub(super) struct Bounds {
    pub(super) min: Bound,
    pub(super) max: Bound,
}

impl Bounds {
    pub(super) fn of_texts<'t>(mut texts: impl Iterator<Item = &'t [u8]>) -> Option<Self> {
        // The prefix decides most comparisons.
        let first = texts.next()?;
        let mut min = (prefix_of(first), first);
        let mut max = min;
        for text in texts {
            let prefixed = (prefix_of(text), text);
            if prefixed < min {
                min = prefixed;
            } else if prefixed > max {
                max = prefixed;
            }
        }

        let bound = |(_, text): (u64, &[u8])| Bound::Bytes(text[..text.len().min(MAX_BYTES + 1)].into());
        Some(Self { min: bound(min), max: bound(max) })
    }

    /// Widens `known` so that it includes `more`.
    pub(super) fn include(known: &mut Option<Self>, more: Option<Self>) {
        match (known, more) {
            (Some(known), Some(Self { min, max })) => {
                if min < known.min {
                    known.min = min;
                }
                if max > known.max {
                    known.max = max;
                }
            }
            (known @ None, more) => *known = more,
            (Some(_), None) => {}
        }
    }

    /// Both bounds as a file stores them. `None` if no short text is above the greatest value.
    pub(super) fn stored(&self, physical: Physical, is_text: bool) -> Option<[Vec<u8>; 2]> {
        let of_int = |n: i128| match physical {
            Physical::BOOLEAN => vec![n as u8],
            Physical::INT32 => (n as i32).to_le_bytes().into(),
            _ => (n as i64).to_le_bytes().into(),
        };
        // A zero must be stored with the sign that includes both zeros.
        let of_float = |x: f64, zero: f64| {
            let x = if x == 0.0 { zero } else { x };
            if physical == Physical::FLOAT { (x as f32).to_le_bytes().into() } else { x.to_le_bytes().into() }
        };

        match (&self.min, &self.max) {
            (Bound::Int(min), Bound::Int(max)) => Some([of_int(*min), of_int(*max)]),
            (Bound::Float(min), Bound::Float(max)) => Some([of_float(*min, -0.0), of_float(*max, 0.0)]),
            (Bound::Bytes(min), Bound::Bytes(max)) => Some([shortened(min, is_text).into(), above(max, is_text)?]),
            _ => None,
        }
    }
}

impl Bound {
    fn is_exact(&self) -> bool {
        !matches!(self, Self::Bytes(bytes) if bytes.len() > MAX_BYTES)
    }
}

/// The start of a value. A text keeps whole characters.
fn shortened(bytes: &[u8], is_text: bool) -> &[u8] {
    let start = &bytes[..bytes.len().min(MAX_BYTES)];
    match start.utf8_chunks().next() {
        Some(chunk) if is_text => chunk.valid().as_bytes(),
        _ => start,
    }
}

/// A short value that is not less than any that begins with `bytes`.
fn above(bytes: &[u8], is_text: bool) -> Option<Vec<u8>> {
    if bytes.len() <= MAX_BYTES {
        return Some(bytes.into());
    }

    let start = shortened(bytes, is_text);
    if !is_text {
        let last = start.iter().rposition(|byte| *byte < u8::MAX)?;
        return Some([&start[..last], &[start[last] + 1]].concat());
    }

    let text = str::from_utf8(start).ok()?;
    let successor = |(offset, character): (usize, char)| Some((offset, char::from_u32(u32::from(character) + 1)?));
    let (offset, character) = text.char_indices().rev().find_map(successor)?;
    Some(format!("{}{character}", &text[..offset]).into())
}

/// What the statistics of a column chunk say.
pub(super) struct Summary {
    pub(super) physical: Physical,
    pub(super) is_text: bool,
    /// Whether the column's order is that of signed numbers, which the oldest readers assume.
    pub(super) is_signed: bool,
    pub(super) bounds: Option<Bounds>,
    pub(super) null_count: u64,
}

impl Summary {
    /// The statistics of a chunk without a NaN.
    pub(super) fn statistics(&self) -> Statistics {
        let no_nans = Some(0);
        match self.physical {
            Physical::BOOLEAN => self.typed(|bytes| Some(bytes == [1])).into(),
            Physical::INT32 => self.typed(|bytes| bytes.try_into().ok().map(i32::from_le_bytes)).into(),
            Physical::INT64 => self.typed(|bytes| bytes.try_into().ok().map(i64::from_le_bytes)).into(),
            Physical::FLOAT => {
                self.typed(|bytes| bytes.try_into().ok().map(f32::from_le_bytes)).with_nan_count(no_nans).into()
            }
            Physical::DOUBLE => {
                self.typed(|bytes| bytes.try_into().ok().map(f64::from_le_bytes)).with_nan_count(no_nans).into()
            }
            _ => self.typed(|bytes| Some(ByteArray::from(bytes))).into(),
        }
    }

    fn typed<T>(&self, parse: impl Fn(Vec<u8>) -> Option<T>) -> ValueStatistics<T> {
        let distinct_count = None;
        let is_deprecated = false;
        let statistics =
            |min, max| ValueStatistics::new(min, max, distinct_count, Some(self.null_count), is_deprecated);

        if let Some(bounds) = &self.bounds
            && let Some([min, max]) = bounds.stored(self.physical, self.is_text)
        {
            return statistics(parse(min), parse(max))
                .with_min_is_exact(bounds.min.is_exact())
                .with_max_is_exact(bounds.max.is_exact())
                .with_backwards_compatible_min_max(self.is_signed);
        }
        statistics(None, None)
    }
}
