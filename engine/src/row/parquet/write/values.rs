//! Encodes the values of a column chunk, page by page: as indices of a dictionary while that pays, and else plainly.
//!
//! The dictionary of a categorical column is kept whole and in its order, because readers rebuild the categories of
//! pandas from it.

use arrow_array::cast::AsArray as _;
use arrow_array::{Array, ArrayRef};
use arrow_buffer::{ArrowNativeType, BooleanBufferBuilder, ScalarBuffer};
use arrow_schema::DataType;
use parquet::basic::{Encoding, Type as Physical};
use parquet::errors::{ParquetError, Result};

use super::bounds::{Bound, Bounds};
use super::categories::narrow_limit;
use super::interner::{Interner, LENGTH_BYTES, write_text};
use super::{DICTIONARY_BYTES, runs};

/// After each time this many values, the dictionary is checked.
const STRETCH: usize = 4096;
/// A dictionary is given up if fewer than one in this many of a chunk's first values are repeats. It would outgrow
/// [`DICTIONARY_BYTES`].
const MAX_VALUES_PER_REPEAT: usize = 16;

trait Number: ArrowNativeType {
    /// The bytes of its plain encoding, which are the lowest of its `bits`.
    const WIDTH: usize;

    fn bits(self) -> u64;

    fn bound(self) -> Bound;
}

macro_rules! numbers {
    ($variant:ident, $bits:expr, $($type:ty),*) => {$(
        impl Number for $type {
            const WIDTH: usize = size_of::<Self>().next_multiple_of(size_of::<i32>());

            #[inline(always)]
            fn bits(self) -> u64 {
                $bits(self) as u64
            }

            fn bound(self) -> Bound {
                Bound::$variant(self.into())
            }
        }
    )*};
}

numbers!(Int, i128::from, i8, i16, i32, i64, u8, u16, u32, u64);
numbers!(Float, Self::to_bits, f32, f64);

/// Whether [`Values`] can encode a leaf of this type.
pub(super) fn is_supported(data_type: &DataType) -> bool {
    use DataType::*;
    matches!(data_type, Boolean | Float32 | Float64 | Date32 | Time32(_) | Time64(_) | Timestamp(..) | Duration(_))
        || data_type.is_integer()
        || holds_bytes(data_type)
}

pub(super) fn holds_bytes(data_type: &DataType) -> bool {
    data_type.is_string() || matches!(data_type, DataType::Binary | DataType::LargeBinary | DataType::BinaryView)
}

/// What is known about the values of a page.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) count: usize,
    pub(super) bounds: Option<Bounds>,
    pub(super) has_nan: bool,
    /// The bytes of its texts, without their lengths.
    pub(super) text_bytes: usize,
}

/// The dictionary of a chunk, and the values of its open page.
pub(super) struct Values {
    interner: Interner,
    /// Whether the open page has `indices`, and whether an earlier page had.
    uses_dictionary: bool,
    has_used_dictionary: bool,
    indices: Vec<u32>,
    plain: Vec<u8>,
    flags: BooleanBufferBuilder,
    tally: Tally,
}

impl Values {
    pub(super) fn new(physical: Physical) -> Self {
        Self {
            interner: Interner::new(),
            uses_dictionary: physical != Physical::BOOLEAN,
            has_used_dictionary: false,
            indices: Vec::new(),
            plain: Vec::new(),
            flags: BooleanBufferBuilder::new(0),
            tally: Tally::default(),
        }
    }

    /// The dictionary, if a page refers to it.
    pub(super) fn dictionary(&self) -> Option<&Interner> {
        self.has_used_dictionary.then_some(&self.interner)
    }

    pub(super) fn dictionary_bytes(&self) -> usize {
        self.interner.plain().len()
    }

    /// The number of values of the open page.
    pub(super) fn len(&self) -> usize {
        self.tally.count
    }

    /// The bytes of the open page before compression.
    pub(super) fn page_bytes(&self) -> usize {
        let index_bits = self.indices.len() * self.index_width() as usize;
        self.plain.len() + (index_bits + self.flags.len()) / 8
    }

    fn index_width(&self) -> u32 {
        let last_index = self.interner.len().saturating_sub(1);
        runs::bit_width(last_index as u32).max(1)
    }

    /// Adds values, none of which is null.
    pub(super) fn add(&mut self, array: &ArrayRef) -> Result<()> {
        if let DataType::Dictionary(..) = array.data_type() {
            self.tally.count += array.len();
            return self.add_categories(array);
        }

        let mut start = 0;
        while start < array.len() {
            let remaining = array.len() - start;
            let len = if self.uses_dictionary { remaining.min(STRETCH) } else { remaining };
            self.add_stretch(&array.slice(start, len))?;
            self.tally.count += len;
            start += len;

            if self.uses_dictionary && !self.dictionary_pays() {
                self.give_up_dictionary();
            }
        }
        Ok(())
    }

    fn add_stretch(&mut self, array: &ArrayRef) -> Result<()> {
        use DataType::*;
        match array.data_type() {
            Boolean => self.add_flags(array),
            Int8 => self.add_numbers::<i8>(array),
            Int16 => self.add_numbers::<i16>(array),
            Int32 | Date32 | Time32(_) => self.add_numbers::<i32>(array),
            Int64 | Time64(_) | Timestamp(..) | Duration(_) => self.add_numbers::<i64>(array),
            UInt8 => self.add_numbers::<u8>(array),
            UInt16 => self.add_numbers::<u16>(array),
            UInt32 => self.add_numbers::<u32>(array),
            UInt64 => self.add_numbers::<u64>(array),
            Float32 => self.add_numbers::<f32>(array),
            Float64 => self.add_numbers::<f64>(array),
            _ => self.add_texts(&texts_of(array)?),
        }
        Ok(())
    }

    fn add_flags(&mut self, array: &ArrayRef) {
        let flags = array.as_boolean().values();
        self.flags.append_buffer(flags);

        let true_count = flags.count_set_bits();
        let min = Bound::Int((true_count == flags.len()).into());
        let max = Bound::Int((true_count > 0).into());
        Bounds::include(&mut self.tally.bounds, Some(Bounds { min, max }));
    }

    fn add_numbers<T: Number>(&mut self, array: &ArrayRef) {
        let data = array.to_data();
        let numbers = ScalarBuffer::<T>::new(data.buffers()[0].clone(), data.offset(), data.len());
        let Some(&first) = numbers.first() else { return };

        let mut min = first;
        let mut max = first;
        let mut has_nan = false;
        for &number in numbers.iter() {
            min = if number < min { number } else { min };
            max = if number > max { number } else { max };
            has_nan |= number.partial_cmp(&number).is_none();
        }
        self.tally.has_nan |= has_nan;
        Bounds::include(&mut self.tally.bounds, Some(Bounds { min: min.bound(), max: max.bound() }));

        if self.uses_dictionary {
            self.indices.extend(numbers.iter().map(|number| self.interner.number(number.bits(), T::WIDTH)));
            return;
        }

        let start = self.plain.len();
        self.plain.resize(start + numbers.len() * T::WIDTH, 0);
        for (bytes, number) in self.plain[start..].chunks_exact_mut(T::WIDTH).zip(numbers.iter()) {
            bytes.copy_from_slice(&number.bits().to_le_bytes()[..T::WIDTH]);
        }
    }

    fn add_texts(&mut self, texts: &[&[u8]]) {
        let text_bytes: usize = texts.iter().map(|text| text.len()).sum();
        self.tally.text_bytes += text_bytes;
        if self.uses_dictionary {
            self.indices.extend(texts.iter().map(|text| self.interner.text(text)));
            return;
        }

        Bounds::include(&mut self.tally.bounds, Bounds::of_texts(texts.iter().copied()));
        self.plain.reserve(text_bytes + LENGTH_BYTES * texts.len());
        for text in texts {
            write_text(text, &mut self.plain);
        }
    }

    /// Unused values are dropped only if the column's type of index cannot address them all.
    fn add_categories(&mut self, array: &ArrayRef) -> Result<()> {
        let dictionary = array.as_any_dictionary();
        let categories = dictionary.values();
        let texts = texts_of(categories)?;
        let keys = if array.is_empty() { Vec::new() } else { dictionary.normalized_keys() };

        let keeps_unused = narrow_limit(array.data_type()).is_none_or(|limit| texts.len() <= limit);
        let mut is_kept = vec![keeps_unused; texts.len()];
        for key in &keys {
            is_kept[*key] = true;
            self.tally.text_bytes += texts[*key].len();
        }

        let mut indices = vec![0; texts.len()];
        for (key, text) in texts.iter().enumerate() {
            if is_kept[key] && categories.is_valid(key) {
                indices[key] = self.interner.text(text);
            }
        }

        self.indices.extend(keys.iter().map(|key| indices[*key]));
        Ok(())
    }

    fn dictionary_pays(&self) -> bool {
        if self.dictionary_bytes() > DICTIONARY_BYTES {
            return false;
        }

        let is_trial = !self.has_used_dictionary && self.indices.len() >= STRETCH;
        let repeats = self.indices.len().saturating_sub(self.interner.len());
        !is_trial || repeats * MAX_VALUES_PER_REPEAT >= self.indices.len()
    }

    /// Encodes the open page and all later ones plainly.
    fn give_up_dictionary(&mut self) {
        self.add_bounds_of_indices();
        for index in std::mem::take(&mut self.indices) {
            self.plain.extend_from_slice(self.interner.get(index));
        }

        self.uses_dictionary = false;
        if !self.has_used_dictionary {
            self.interner = Interner::new();
        }
    }

    /// Finds the bounds of texts in the dictionary, where each is compared only once. Numbers have theirs already.
    fn add_bounds_of_indices(&mut self) {
        if self.tally.bounds.is_some() {
            return;
        }

        let mut is_used = vec![false; self.interner.len()];
        for index in &self.indices {
            is_used[*index as usize] = true;
        }
        let used = (0..).zip(is_used).filter(|(_, is_used)| *is_used);
        self.tally.bounds = Bounds::of_texts(used.map(|(index, _)| &self.interner.get(index)[LENGTH_BYTES..]));
    }

    /// Appends the values of the open page, and begins another.
    pub(super) fn end_page(&mut self, out: &mut Vec<u8>) -> (Encoding, Tally) {
        if !self.uses_dictionary {
            out.append(&mut self.plain);
            out.extend_from_slice(self.flags.as_slice());
            self.flags.truncate(0);
            return (Encoding::PLAIN, std::mem::take(&mut self.tally));
        }

        self.add_bounds_of_indices();
        let width = self.index_width();
        out.push(width as u8);
        runs::write(&self.indices, width, out);
        self.indices.clear();
        self.has_used_dictionary = true;
        (Encoding::RLE_DICTIONARY, std::mem::take(&mut self.tally))
    }
}

/// The bytes of each cell, whether or not it is null.
fn texts_of(array: &ArrayRef) -> Result<Vec<&[u8]>> {
    fn between<'a, O: ArrowNativeType>(offsets: &[O], bytes: &'a [u8]) -> Vec<&'a [u8]> {
        offsets.array_windows().map(|[start, end]| &bytes[start.as_usize()..end.as_usize()]).collect()
    }

    Ok(match array.data_type() {
        DataType::Utf8 => between(array.as_string::<i32>().offsets(), array.as_string::<i32>().values()),
        DataType::LargeUtf8 => between(array.as_string::<i64>().offsets(), array.as_string::<i64>().values()),
        DataType::Binary => between(array.as_binary::<i32>().offsets(), array.as_binary::<i32>().values()),
        DataType::LargeBinary => between(array.as_binary::<i64>().offsets(), array.as_binary::<i64>().values()),
        DataType::Utf8View => array.as_string_view().bytes_iter().collect(),
        DataType::BinaryView => array.as_binary_view().bytes_iter().collect(),
        other => return Err(ParquetError::NYI(format!("a column of the type {other}"))),
    })
}
