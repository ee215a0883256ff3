//! The schema that several files have together. Among files that a job reads, columns and struct fields may be added,
//! and a type may become one that holds all of its values, as in Delta Lake's type widening. A table that is appended to
//! gets the types that one job over all of its rows would write.

use std::collections::BTreeMap;

use arrow_array::{RecordBatch, make_array, new_null_array};
use arrow_schema::{DataType, Field, FieldRef, Fields, Schema};

use super::{Batch, Declared, Layout, values};
use crate::row::columns::Columns;
use crate::row::schema::Type;
use crate::row::{Value, Widened};

impl Batch {
    /// The batch's columns, with the types from its schema even if they hold no values. Later rows are converted to
    /// these types.
    pub(crate) fn typed_columns(&self) -> Columns {
        let columns = self.fields_and_arrays();
        let entries =
            columns.map(|(field, array)| (field.name().as_bytes(), example(field), Declared::of(field, array)));
        let has_rows = true;
        Columns::of_batch(entries, has_rows).with_metadata(self.metadata())
    }

    /// An empty batch with this batch's columns, followed by the columns that only `later` has.
    ///
    /// # Errors
    /// Fails if the two batches have incompatible types for a column.
    pub fn evolved(&self, later: &Self) -> Result<Self, String> {
        let earlier = self.arrow.schema_ref();
        let later = later.arrow.schema_ref();
        let fields = evolved_fields(earlier.fields(), later.fields(), "")?;
        let schema = Schema::new_with_metadata(fields, later.metadata.clone());
        Ok(Self::new(RecordBatch::new_empty(schema.into())))
    }

    /// An empty batch with the columns that one job would write for the rows of both batches. Whether each value fits
    /// its new type shows when it is converted.
    ///
    /// # Errors
    /// Fails if no type holds the values of a column in both.
    pub(crate) fn written_with(&self, later: &Self) -> Result<Self, String> {
        let later_columns = later.typed_columns();
        let mut columns = self.typed_columns();
        columns.merge(&later_columns);
        let layout = Layout::of(&columns)?;

        let mut fields = Vec::new();
        for merged in layout.schema.fields() {
            match later.fields().find(merged.name()) {
                Some((_, own)) if own.data_type() == merged.data_type() => {
                    fields.push(Field::clone(own).with_nullable(merged.is_nullable()));
                }
                Some((_, own)) => {
                    let row = Value::Struct(vec![(values::owned_name(own), example(own))]);
                    layout.check(&row).map_err(|why| format!("its {why}"))?;
                    fields.push(Field::clone(merged));
                }
                None => fields.push(Field::clone(merged)),
            }
        }

        let schema = Schema::new_with_metadata(fields, later.arrow.schema_ref().metadata.clone());
        Ok(Self::new(RecordBatch::new_empty(schema.into())))
    }

    /// Whether both batches have the same columns with the same types, in any order.
    pub(crate) fn has_columns_of(&self, other: &Self) -> bool {
        let others: BTreeMap<_, _> = other.fields().iter().map(|field| (field.name(), field)).collect();
        let is_shared = |field: &FieldRef| others.get(field.name()) == Some(&field);
        self.fields().len() == others.len() && self.fields().iter().all(is_shared)
    }

    /// The columns that have a wider type in `later`, which [`Batch::written_with`] has returned.
    pub(crate) fn widened_in(&self, later: &Self) -> Vec<Widened> {
        let later = later.leaves();
        let mut widened = Vec::new();
        for (path, earlier) in self.leaves() {
            if let Some(later) = later.get(&path)
                && *earlier != DataType::Null
                && stored(earlier) != stored(later)
            {
                widened.push(Widened { path });
            }
        }
        widened
    }

    /// The type of each column that has no inner fields, by its path.
    fn leaves(&self) -> BTreeMap<String, &DataType> {
        let mut leaves = BTreeMap::new();
        for field in self.arrow.schema_ref().fields() {
            add_leaves(field.name().clone(), field.data_type(), &mut leaves);
        }
        leaves
    }
}

fn add_leaves<'t>(path: String, data_type: &'t DataType, leaves: &mut BTreeMap<String, &'t DataType>) {
    match data_type {
        DataType::List(item)
        | DataType::LargeList(item)
        | DataType::FixedSizeList(item, _)
        | DataType::Map(item, _) => {
            add_leaves(path, item.data_type(), leaves);
        }
        DataType::Struct(fields) => {
            for field in fields {
                add_leaves(format!("{path}.{}", field.name()), field.data_type(), leaves);
            }
        }
        leaf => {
            leaves.insert(path, leaf);
        }
    }
}

/// Whether `later` is another type that holds all values of `earlier`. For 64-bit integers in a float, that depends on
/// the values, which the caller must check.
fn widens(earlier: &DataType, later: &DataType) -> bool {
    use DataType::{Float16, Float32, Float64, UInt64};
    let is_larger = later.primitive_width() > earlier.primitive_width();
    match (earlier, later) {
        (UInt64, Float64) => false,
        (Float16 | Float32, Float32 | Float64) => is_larger,
        (_, Float64) => earlier.is_integer(),
        _ if earlier.is_integer() && later.is_integer() => {
            is_larger && (later.is_signed_integer() || earlier.is_unsigned_integer())
        }
        _ => match (digits(earlier), digits(later)) {
            (Some(old), Some(new)) => {
                !later.is_integer() && old != new && new.before >= old.before && new.after >= old.after
            }
            _ => false,
        },
    }
}

/// How many decimal digits a number can have before and after its point.
#[derive(PartialEq)]
struct Digits {
    before: i16,
    after: i16,
}

fn digits(data_type: &DataType) -> Option<Digits> {
    use DataType::{
        Decimal32, Decimal64, Decimal128, Decimal256, Int8, Int16, Int32, Int64, UInt8, UInt16, UInt32, UInt64,
    };
    let (precision, scale) = match *data_type {
        Int8 | UInt8 => (3, 0),
        Int16 | UInt16 => (5, 0),
        Int32 | UInt32 => (10, 0),
        Int64 => (19, 0),
        UInt64 => (20, 0),
        Decimal32(precision, scale)
        | Decimal64(precision, scale)
        | Decimal128(precision, scale)
        | Decimal256(precision, scale) => (precision, scale),
        _ => return None,
    };
    Some(Digits { before: i16::from(precision) - i16::from(scale), after: scale.into() })
}

/// An example value of the column's type.
fn example(field: &Field) -> Value<'static> {
    match field.data_type() {
        DataType::Null => Value::Null,
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
            Value::List(vec![example(item)])
        }
        DataType::Struct(children) => {
            let examples = children.iter().map(|child| (values::owned_name(child), example(child)));
            Value::Struct(examples.collect())
        }
        DataType::Map(entry, _) if let DataType::Struct(pair) = entry.data_type() => {
            let key_and_value = pair.iter().map(|child| example(child)).collect();
            Value::List(vec![Value::Tuple(key_and_value)])
        }
        DataType::Dictionary(_, values) => {
            let plain = field.clone().with_data_type(DataType::clone(values));
            example(&plain)
        }
        leaf => {
            // A null is stored as zeros, so dropping the null bitmap turns it into a zero or an empty string.
            let null = new_null_array(leaf, 1).to_data();
            let Ok(zero) = null.into_builder().nulls(None).build() else { return Value::Null };
            let zero = make_array(zero);
            let value = values::example(field, &zero, values::COLUMN_DEPTH);
            Type::of(&value).example()
        }
    }
}

/// Merges the fields of two versions of a struct or schema. `parent` is the path of the struct, for messages.
fn evolved_fields(earlier: &Fields, later: &Fields, parent: &str) -> Result<Fields, String> {
    let mut unmatched: BTreeMap<_, _> = later.iter().map(|field| (field.name(), field)).collect();
    let mut merged = Vec::new();
    for field in earlier {
        let path = if parent.is_empty() { field.name().clone() } else { format!("{parent}.{}", field.name()) };
        match unmatched.remove(field.name()) {
            Some(later) => merged.push(evolved(field, later, &path)?),
            None => merged.push(nullable(field)),
        }
    }

    let added = later.iter().filter(|field| unmatched.contains_key(field.name()));
    merged.extend(added.map(nullable));
    Ok(merged.into())
}

fn nullable(field: &FieldRef) -> FieldRef {
    Field::clone(field).with_nullable(true).into()
}

fn evolved(earlier: &FieldRef, later: &FieldRef, path: &str) -> Result<FieldRef, String> {
    use DataType::{FixedSizeList, LargeList, List, Map, Null, Struct};
    let data_type = match (earlier.data_type(), later.data_type()) {
        (Null, _) => return Ok(nullable(later)),
        (_, Null) => return Ok(nullable(earlier)),
        (Struct(earlier), Struct(later)) => Struct(evolved_fields(earlier, later, path)?),
        (Map(earlier, is_sorted), Map(later, _)) => Map(evolved(earlier, later, path)?, *is_sorted),
        (FixedSizeList(earlier, n), FixedSizeList(later, m)) if n == m => {
            FixedSizeList(evolved(earlier, later, path)?, *n)
        }
        (LargeList(earlier), List(later) | LargeList(later)) => LargeList(evolved(earlier, later, path)?),
        (List(earlier), List(later) | LargeList(later) | FixedSizeList(later, _)) => {
            List(evolved(earlier, later, path)?)
        }
        (earlier, later) if stored(earlier) == stored(later) => earlier.clone(),
        (earlier, later) if widens(earlier, later) => later.clone(),
        (earlier, later) => {
            return Err(format!(
                "its column {path} has the type {earlier}, but the job writes {later}; convert that column"
            ));
        }
    };

    let is_nullable = earlier.is_nullable() || later.is_nullable();
    let field = Field::clone(earlier).with_data_type(data_type).with_nullable(is_nullable);
    Ok(field.into())
}

/// Normalises a type, so that types that Parquet stores in the same way compare equal.
fn stored(data_type: &DataType) -> DataType {
    match data_type {
        DataType::Dictionary(_, values) => stored(values),
        DataType::LargeUtf8 | DataType::Utf8View => DataType::Utf8,
        DataType::LargeBinary | DataType::BinaryView => DataType::Binary,
        DataType::Timestamp(unit, Some(_)) => DataType::Timestamp(*unit, Some("UTC".into())),
        other => other.clone(),
    }
}
