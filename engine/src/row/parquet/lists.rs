//! Arrow has three kinds of lists, and libraries choose differently among them. Columns that differ only in that, or in
//! whether inner values may be missing, have a common type that keeps the type of their items.

use arrow_array::cast::AsArray as _;
use arrow_array::{Array, ArrayRef};
use arrow_buffer::OffsetBuffer;
use arrow_schema::{ArrowError, DataType, Field, FieldRef};

/// The common type of two columns, with the names of inner fields that `first` has.
pub(super) fn common_type(first: &DataType, second: &DataType) -> Option<DataType> {
    use DataType::{FixedSizeList, LargeList, List, Struct};
    match (first, second) {
        _ if first == second => Some(first.clone()),
        (FixedSizeList(a, len), FixedSizeList(b, other_len)) if len == other_len => {
            Some(FixedSizeList(common_field(a, b)?, *len))
        }
        (LargeList(a), LargeList(b)) => Some(LargeList(common_field(a, b)?)),
        (List(a) | LargeList(a) | FixedSizeList(a, _), List(b) | LargeList(b) | FixedSizeList(b, _)) => {
            Some(List(common_field(a, b)?))
        }
        (Struct(a), Struct(b)) if a.iter().map(|field| field.name()).eq(b.iter().map(|field| field.name())) => {
            let fields = a.iter().zip(b).map(|(a, b)| common_field(a, b));
            fields.collect::<Option<_>>().map(Struct)
        }
        _ => None,
    }
}

fn common_field(first: &FieldRef, second: &FieldRef) -> Option<FieldRef> {
    if first.metadata() != second.metadata() {
        return None;
    }

    let data_type = common_type(first.data_type(), second.data_type())?;
    let is_nullable = first.is_nullable() || second.is_nullable();
    Some(Field::clone(first).with_data_type(data_type).with_nullable(is_nullable).into())
}

/// The offsets and the items of any kind of list, as a plain list has them.
pub(super) fn plain_parts(lists: &dyn Array) -> Result<(OffsetBuffer<i32>, &ArrayRef), ArrowError> {
    if let Some(plain) = lists.as_list_opt::<i32>() {
        return Ok((plain.offsets().clone(), plain.values()));
    }

    let too_many = |_| ArrowError::InvalidArgumentError("the lists of a batch have too many items".into());
    if let Some(large) = lists.as_list_opt::<i64>() {
        let offsets: Result<Vec<_>, _> = large.offsets().iter().map(|offset| i32::try_from(*offset)).collect();
        return Ok((OffsetBuffer::new(offsets.map_err(too_many)?.into()), large.values()));
    }

    let fixed = lists.as_fixed_size_list();
    i32::try_from(fixed.values().len()).map_err(too_many)?;
    Ok((OffsetBuffer::from_repeated_length(fixed.value_length() as usize, fixed.len()), fixed.values()))
}
