//! The types that a plan names, and those of the totals that follow from them.

use std::collections::BTreeMap;

use arrow_array::RecordBatch;
use arrow_schema::{DECIMAL128_MAX_PRECISION, DECIMAL256_MAX_PRECISION, DataType, Field, FieldRef, Schema, TimeUnit};

use super::{Batch, NULLABLE};
use crate::row::{Derived, StoredField};

impl StoredField {
    pub(super) fn field(&self) -> Option<Field> {
        let alias = match self {
            Self::Alias(alias) => alias,
            Self::Column(batch) => return Some(Field::clone(batch.as_ref()?.fields().first()?)),
        };

        let data_type = match alias.as_str() {
            "string" => DataType::Utf8,
            "binary" => DataType::Binary,
            "bool" => DataType::Boolean,
            "int64" => DataType::Int64,
            "double" => DataType::Float64,
            "date32" => DataType::Date32,
            "time64[us]" => DataType::Time64(TimeUnit::Microsecond),
            "timestamp[us]" => DataType::Timestamp(TimeUnit::Microsecond, None),
            "duration[us]" => DataType::Duration(TimeUnit::Microsecond),
            _ => return None,
        };
        Some(Field::new("", data_type, NULLABLE))
    }
}

/// The field of a column that is derived from `source`. `None` if its type does not allow that.
pub(super) fn derived_field(source: &Field, derived: Derived) -> Option<Field> {
    let mut field = source.clone().with_nullable(NULLABLE);
    // The order of categories is not kept, so their type would claim too much.
    if let DataType::Dictionary(_, values) = source.data_type() {
        field = field.with_data_type(DataType::clone(values)).with_dict_is_ordered(false);
    }

    let data_type = match derived {
        Derived::Cell => return Some(field),
        Derived::List => return Some(Field::new_list("", field.with_name("element"), NULLABLE)),
        _ if field.extension_type_name().is_some() => return None,
        Derived::Sum => type_of_sum(field.data_type())?,
        Derived::Mean => match type_of_sum(field.data_type())? {
            DataType::Duration(_) => DataType::Duration(TimeUnit::Microsecond),
            _ => DataType::Float64,
        },
    };
    Some(Field::new("", data_type, NULLABLE))
}

fn type_of_sum(data_type: &DataType) -> Option<DataType> {
    use DataType::*;
    Some(match data_type {
        UInt64 | Duration(_) | Null => data_type.clone(),
        Boolean => Int64,
        Decimal32(_, scale) | Decimal64(_, scale) | Decimal128(_, scale) => {
            Decimal128(DECIMAL128_MAX_PRECISION, *scale)
        }
        Decimal256(_, scale) => Decimal256(DECIMAL256_MAX_PRECISION, *scale),
        _ if data_type.is_integer() => Int64,
        _ if data_type.is_floating() => Float64,
        _ => return None,
    })
}

impl Batch {
    /// An empty batch with each of these columns whose type can be derived.
    pub(crate) fn of_derived_types(columns: &BTreeMap<&str, (&StoredField, Derived)>) -> Option<Self> {
        let field_of = |(name, (source, derived)): (&&str, &(&StoredField, Derived))| {
            Some(derived_field(&source.field()?, *derived)?.with_name(*name))
        };
        let fields: Vec<_> = columns.iter().filter_map(field_of).collect();
        Some(Self::new(RecordBatch::new_empty(Schema::new(fields).into())))
    }

    /// An empty batch with these columns. `None` unless each has a type.
    pub(crate) fn of_types(names: &[String], types: &BTreeMap<String, StoredField>) -> Option<Self> {
        let field_of = |name: &String| Some(types.get(name)?.field()?.with_name(name));
        let fields: Vec<_> = names.iter().map(field_of).collect::<Option<_>>()?;
        Some(Self::new(RecordBatch::new_empty(Schema::new(fields).into())))
    }

    /// For each column, what `name_of` in `_codec/arrow.py` calls its type. Empty if the type has children, categories,
    /// a zone or metadata, which only pyarrow can tell a plan.
    pub fn plain_type_names(&self) -> Vec<&'static str> {
        let name_of = |field: &FieldRef| match field.data_type() {
            _ if !field.metadata().is_empty() => "",
            DataType::Null => "null",
            DataType::Boolean => "bool",
            DataType::Float32 => "float",
            DataType::Float64 => "double",
            DataType::Utf8 => "string",
            DataType::LargeUtf8 => "large_string",
            DataType::Utf8View => "string_view",
            DataType::Date32 => "date",
            DataType::Timestamp(_, None) => "timestamp",
            other if other.is_signed_integer() => "int",
            other if other.is_unsigned_integer() => "uint",
            _ => "",
        };
        self.fields().iter().map(name_of).collect()
    }
}
