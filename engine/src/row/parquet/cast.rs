//! Casts columns. `row/casts.rs` converts their cells.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::builder::GenericByteBuilder;
use arrow_array::types::*;
use arrow_array::*;
use arrow_buffer::{ArrowNativeType as _, NullBufferBuilder, OffsetBuffer};
use arrow_schema::{DataType, Field, FieldRef, TimeUnit};

use super::batch::guarded;
use super::dictionary::encoded;
use super::{Batch, NULLABLE, values};
use crate::row::casts::{self, Miss};
use crate::row::{Column, DAY, SECOND, StoredField, Value};

impl Batch {
    /// Gives these columns their new types. `None` if a cell needs a conversion that `casts` lacks, or if `is_strict`
    /// and one does not fit.
    pub(crate) fn cast(&self, types: &BTreeMap<String, StoredField>, is_strict: bool) -> Option<Self> {
        let column = |(field, array): (&FieldRef, &ArrayRef)| {
            let Some(target) = types.get(field.name()) else { return Some((field.clone(), array.clone())) };
            let target = target.field()?.with_name(field.name());
            let cells = guarded(|| Ok(cast_column(field, array, target.data_type(), is_strict))).ok()??;
            Some((target.into(), cells))
        };
        let columns = self.fields_and_arrays().map(column).collect::<Option<_>>()?;
        self.with_columns(columns, self.len()).ok()
    }

    /// Whether those of its columns that have these names have these types.
    pub(crate) fn has_types_of(&self, types: &BTreeMap<String, StoredField>) -> bool {
        let is_same = |found: &Field, wanted: Field| {
            found.data_type() == wanted.data_type() && found.extension_type_name() == wanted.extension_type_name()
        };
        self.fields().iter().all(|found| match types.get(found.name()) {
            Some(wanted) => wanted.field().is_some_and(|wanted| is_same(found, wanted)),
            None => true,
        })
    }

    /// A batch with one column of Arrow's type null.
    pub(crate) fn of_nulls(rows: usize) -> Option<Self> {
        let nulls: ArrayRef = Arc::new(NullArray::new(rows));
        RecordBatch::try_from_iter_with_nullable([("", nulls, NULLABLE)]).ok().map(Self::new)
    }
}

fn cast_column(field: &Field, array: &ArrayRef, to: &DataType, is_strict: bool) -> Option<ArrayRef> {
    let is_plain = field.extension_type_name().is_none();
    match (array.data_type(), to) {
        (from, _) if from == to && is_plain => Some(array.clone()),
        _ if array.logical_null_count() == array.len() => Some(new_null_array(to, array.len())),
        (_, DataType::Dictionary(index, values)) => {
            encoded(&cast_column(field, array, values, is_strict)?, index, None).ok()
        }
        (_, DataType::List(item)) if is_plain => cast_lists::<i32>(array, item, is_strict),
        (_, DataType::LargeList(item)) if is_plain => cast_lists::<i64>(array, item, is_strict),
        (from, _) if from.is_nested() => None,
        (from, _) => {
            let plain_type = if let DataType::Dictionary(_, values) = from { values } else { from };
            let is_narrow_float = matches!(plain_type, DataType::Float16 | DataType::Float32);
            let cells = values::column(field, array).ok()?;
            Cast { cells, len: array.len(), is_narrow_float, is_strict }.into_type(to)
        }
    }
}

fn cast_lists<O: OffsetSizeTrait>(array: &ArrayRef, item: &FieldRef, is_strict: bool) -> Option<ArrayRef> {
    let (DataType::List(old_item) | DataType::LargeList(old_item) | DataType::FixedSizeList(old_item, _)) =
        array.data_type()
    else {
        return None;
    };

    let (offsets, items) = super::lists::plain_parts(array).ok()?;
    let start = offsets[0].as_usize();
    let items = items.slice(start, offsets[array.len()].as_usize() - start);
    let items = cast_column(old_item, &items, item.data_type(), is_strict)?;
    let offsets = OffsetBuffer::<O>::from_lengths(offsets.lengths());
    Some(Arc::new(GenericListArray::try_new(item.clone(), offsets, items, array.nulls().cloned()).ok()?))
}

/// The cells of a column that has no lists.
struct Cast<'c> {
    cells: Column<'c>,
    len: usize,
    /// Whether its floats have fewer than 64 bits.
    is_narrow_float: bool,
    is_strict: bool,
}

fn nanos_in(unit: TimeUnit) -> i128 {
    match unit {
        TimeUnit::Second => SECOND,
        TimeUnit::Millisecond => 1_000_000,
        TimeUnit::Microsecond => 1000,
        TimeUnit::Nanosecond => 1,
    }
}

impl Cast<'_> {
    fn into_type(self, to: &DataType) -> Option<ArrayRef> {
        macro_rules! integers {
            ($type:ty) => {
                self.primitives::<$type>(to, |cell| casts::to_integer(cell)?.try_into().map_err(|_| Miss::Unfit))
            };
        }

        match to {
            DataType::Boolean => {
                let mut flags = Vec::with_capacity(self.len);
                self.each(casts::to_bool, |flag| flags.push(flag))?;
                Some(Arc::new(BooleanArray::from(flags)))
            }
            DataType::Float64 => self.primitives::<Float64Type>(to, casts::to_float),
            DataType::Float32 => self.primitives::<Float32Type>(to, casts::to_narrow_float),
            DataType::Decimal128(precision, scale) => {
                let scale = usize::try_from(*scale).ok()?;
                let limit = 10u128.checked_pow((*precision).into())?;
                self.primitives::<Decimal128Type>(to, |cell| {
                    let digits = casts::to_decimal(cell, self.is_narrow_float, scale)?;
                    if digits.unsigned_abs() < limit { Ok(digits) } else { Err(Miss::Unfit) }
                })
            }
            DataType::Utf8 => Some(Arc::new(StringArray::try_from_binary(self.texts()?).ok()?)),
            DataType::LargeUtf8 => Some(Arc::new(LargeStringArray::try_from_binary(self.texts()?).ok()?)),
            DataType::Binary => self.bytes::<i32>(),
            DataType::LargeBinary => self.bytes::<i64>(),
            DataType::Date32 => self.times::<Date32Type>(to, DAY, casts::to_date),
            DataType::Timestamp(unit, _) => self.times::<Int64Type>(to, nanos_in(*unit), casts::to_timestamp),
            DataType::Duration(unit) => self.times::<Int64Type>(to, nanos_in(*unit), casts::to_duration),
            DataType::Time32(unit) => self.times::<Int32Type>(to, nanos_in(*unit), casts::to_time),
            DataType::Time64(unit) => self.times::<Int64Type>(to, nanos_in(*unit), casts::to_time),
            _ => downcast_integer!(to => (integers), _ => None),
        }
    }

    /// Passes each converted cell to `take`. `None` if the cast is declined.
    #[inline(always)]
    fn each<T>(
        &self,
        mut convert: impl FnMut(&Value<'_>) -> Result<T, Miss>,
        mut take: impl FnMut(Option<T>),
    ) -> Option<()> {
        let converted = self.cells.zip(0..self.len, |cell, _| {
            let result = if matches!(cell, Value::Null) { Ok(None) } else { convert(cell).map(Some) };
            match result {
                Ok(cell) => take(cell),
                Err(Miss::Unfit) if !self.is_strict => take(None),
                Err(miss) => return Err(miss),
            }
            Ok(())
        });
        converted.ok()
    }

    /// A column of the type `to`, which stores its cells as `T` does.
    fn primitives<T: ArrowPrimitiveType>(
        &self,
        to: &DataType,
        convert: impl Fn(&Value<'_>) -> Result<T::Native, Miss>,
    ) -> Option<ArrayRef> {
        let mut numbers = Vec::with_capacity(self.len);
        let mut nulls = NullBufferBuilder::new(self.len);
        self.each(convert, |number| {
            nulls.append(number.is_some());
            numbers.push(number.unwrap_or_default());
        })?;

        let data = PrimitiveArray::<T>::new(numbers.into(), nulls.finish()).into_data();
        Some(make_array(data.into_builder().data_type(to.clone()).build().ok()?))
    }

    /// A column that counts units of so many nanoseconds, rounded down. `convert` gives nanoseconds.
    fn times<T: ArrowPrimitiveType<Native: TryFrom<i128>>>(
        &self,
        to: &DataType,
        unit_nanos: i128,
        convert: fn(&Value<'_>) -> Result<i128, Miss>,
    ) -> Option<ArrayRef> {
        self.primitives::<T>(to, |cell| convert(cell)?.div_euclid(unit_nanos).try_into().map_err(|_| Miss::Unfit))
    }

    /// `None` also if the texts outgrow the type of offsets.
    fn texts<O: OffsetSizeTrait>(&self) -> Option<GenericBinaryArray<O>> {
        let bytes = std::cell::RefCell::new(Vec::new());
        let mut ends = vec![0];
        let mut nulls = NullBufferBuilder::new(self.len);
        let append = |cell: &Value<'_>| casts::append_text(cell, self.is_narrow_float, &mut bytes.borrow_mut());
        self.each(append, |appended| {
            nulls.append(appended.is_some());
            ends.push(bytes.borrow().len());
        })?;

        let offsets: Vec<_> = ends.into_iter().map(O::from_usize).collect::<Option<_>>()?;
        GenericBinaryArray::try_new(OffsetBuffer::new(offsets.into()), bytes.into_inner().into(), nulls.finish()).ok()
    }

    fn bytes<O: OffsetSizeTrait>(&self) -> Option<ArrayRef> {
        let mut builder = GenericByteBuilder::<GenericBinaryType<O>>::new();
        self.each(|cell| casts::to_bytes(cell).map(Vec::from), |bytes| builder.append_option(bytes))?;
        Some(Arc::new(builder.finish()))
    }
}
