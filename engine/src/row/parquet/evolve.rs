//! Evolves the schema of a table when files are added. Columns and struct fields may be added, but types may not
//! change.

use arrow_array::{RecordBatch, make_array, new_null_array};
use arrow_schema::{DataType, Field, FieldRef, Fields, Schema};

use super::{Batch, Declared, values};
use crate::row::Value;
use crate::row::columns::Columns;
use crate::row::schema::Type;

impl Batch {
    /// The batch's columns, with the types from its schema even if they hold no values. Later rows are converted to
    /// these types.
    pub(crate) fn typed_columns(&self) -> Columns {
        let all = self.0.schema_ref().fields().iter().zip(self.0.columns());
        let all = all.map(|(field, array)| (field.name().as_bytes(), example(field), Declared::of(field, array)));
        Columns::of_batch(all, true).with_metadata(self.metadata())
    }

    /// An empty batch with this batch's columns, followed by the columns that only `later` has. Fails if the two
    /// batches have incompatible types for a column.
    pub(crate) fn evolved(&self, later: &Self) -> Result<Self, String> {
        let own = self.0.schema_ref();
        let later = later.0.schema_ref();
        let schema = Schema::new_with_metadata(all_evolved(own.fields(), later.fields(), "")?, later.metadata.clone());
        Ok(Self::new(RecordBatch::new_empty(schema.into())))
    }
}

/// An example value of the column's type.
fn example(field: &Field) -> Value<'static> {
    match field.data_type() {
        DataType::Null => Value::Null,
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
            Value::List(vec![example(item)])
        }
        DataType::Struct(all) => {
            Value::Struct(all.iter().map(|one| (one.name().clone().into_bytes().into(), example(one))).collect())
        }
        DataType::Map(entry, _) if let DataType::Struct(pair) = entry.data_type() => {
            Value::List(vec![Value::Tuple(pair.iter().map(|one| example(one)).collect())])
        }
        DataType::Dictionary(_, values) => example(&field.clone().with_data_type(DataType::clone(values))),
        leaf => {
            // A null is stored as zeros, so dropping the null bitmap turns it into a zero or an empty string.
            let zero = new_null_array(leaf, 1).to_data().into_builder().nulls(None).build().map(make_array);
            zero.map_or(Value::Null, |zero| Type::of(&values::example(field, &zero, 1)).example())
        }
    }
}

/// Merges the fields of two versions of a struct or schema. `above` is the path of the struct, for messages.
fn all_evolved(own: &Fields, later: &Fields, above: &str) -> Result<Fields, String> {
    let mut others = std::collections::BTreeMap::from_iter(later.iter().map(|field| (field.name(), field)));
    let mut all = Vec::new();
    for field in own {
        let path = [above, field.name()].join(if above.is_empty() { "" } else { "." });
        all.push(
            others.remove(field.name()).map_or_else(|| Ok(nullable(field)), |later| evolved(field, later, &path))?,
        );
    }

    all.extend(later.iter().filter(|field| others.contains_key(field.name())).map(nullable));
    Ok(all.into())
}

fn nullable(field: &FieldRef) -> FieldRef {
    Field::clone(field).with_nullable(true).into()
}

fn evolved(own: &FieldRef, later: &FieldRef, path: &str) -> Result<FieldRef, String> {
    use DataType::{FixedSizeList, LargeList, List, Map, Null, Struct};
    let of = match (own.data_type(), later.data_type()) {
        (Null, _) => return Ok(nullable(later)),
        (_, Null) => return Ok(nullable(own)),
        (Struct(own), Struct(later)) => Struct(all_evolved(own, later, path)?),
        (Map(own, is_sorted), Map(later, _)) => Map(evolved(own, later, path)?, *is_sorted),
        (FixedSizeList(own, n), FixedSizeList(later, m)) if n == m => FixedSizeList(evolved(own, later, path)?, *n),
        (LargeList(own), List(later) | LargeList(later)) => LargeList(evolved(own, later, path)?),
        (List(own), List(later) | LargeList(later) | FixedSizeList(later, _)) => List(evolved(own, later, path)?),
        (own, later) if stored(own) == stored(later) => own.clone(),
        (own, later) => {
            return Err(format!(
                "its column {path} has the type {own}, but the job writes {later}; convert that column"
            ));
        }
    };
    Ok(Field::clone(own).with_data_type(of).with_nullable(own.is_nullable() || later.is_nullable()).into())
}

/// Normalises a type, so that types that Parquet stores in the same way compare equal.
fn stored(of: &DataType) -> DataType {
    match of {
        DataType::Dictionary(_, values) => stored(values),
        DataType::LargeUtf8 | DataType::Utf8View => DataType::Utf8,
        DataType::LargeBinary | DataType::BinaryView => DataType::Binary,
        DataType::Timestamp(unit, Some(_)) => DataType::Timestamp(*unit, Some("UTC".into())),
        other => other.clone(),
    }
}
