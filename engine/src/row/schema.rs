//! Infers the type of each column of an output from all of its rows.
//!
//! A type widens to hold each value that is added to it. If it cannot, it stays unchanged, and the writer later rejects
//! the value and reports its row. A type is serialised as an [example value](Type::example), so two types are merged by
//! adding the example of one to the other.

use std::collections::BTreeMap;

use super::{Batch, Value, Zone};

/// Maximum number of columns of an output, and of fields of a nested struct.
pub(crate) const MAX_FIELDS: usize = 10_000;
/// Maximum number of digits of a decimal number, as in DuckDB and Spark.
pub(crate) const MAX_DIGITS: usize = 38;
/// Longest tuple whose items may have different types.
const MAX_TUPLE: usize = 100;

/// Makes [`Fields::add`] infer the types of the fields, besides their names.
pub(crate) const WITH_TYPES: bool = true;

/// The type of a column, or of whole rows.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum Type {
    /// All values were missing.
    #[default]
    Null,
    Bool,
    Int,
    Float,
    /// A decimal with this many digits after the point. Integers beyond 64 bits have this type too.
    Decimal(usize),
    Text,
    Bytes,
    Uuid,
    Date,
    Time(Unit),
    DateTime(Unit),
    /// With the zone that all values share. Without one, the column is in UTC.
    Instant(Unit, Option<Zone>),
    Duration(Unit),
    List(Box<Type>),
    Tuple(Vec<Type>),
    Struct(Fields),
}

/// The precision of a time type, in nanoseconds: 1,000 (microseconds), or 1 if some value needs nanoseconds.
pub(crate) type Unit = i128;
pub(crate) const MICRO: Unit = 1000;

/// The fields of a struct, in the order in which they were first seen.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Fields {
    pub(crate) all: Vec<(Vec<u8>, Type)>,
    numbers: BTreeMap<Vec<u8>, usize>,
}

impl Fields {
    /// The index of a field. Most rows have the same fields, so the index `likely` is tried first.
    pub(crate) fn find(&self, name: &[u8], likely: usize) -> Option<usize> {
        let is_likely = self.all.get(likely).is_some_and(|(field, _)| field == name);
        if is_likely { Some(likely) } else { self.numbers.get(name).copied() }
    }

    /// Like [`Fields::find`], for a field that was added. It is missing only if there were too many.
    pub(crate) fn index_of(&self, name: &[u8], likely: usize) -> Result<usize, String> {
        let too_many = || format!("there are more than {MAX_FIELDS} field names; write such data as a list of pairs");
        self.find(name, likely).ok_or_else(too_many)
    }

    /// The values of a struct, in the order of these fields. Missing fields are null.
    pub(crate) fn arrange<'r, 'v>(&self, row: &'r Value<'v>) -> Result<Vec<&'r Value<'v>>, String> {
        let mut cells = vec![&Value::Null; self.all.len()];
        for (n, (name, value)) in row.fields().iter().enumerate() {
            cells[self.index_of(name, n)?] = value;
        }
        Ok(cells)
    }

    /// Adds the names of a batch's columns, without their types.
    pub(crate) fn add_names(&mut self, batch: &Batch) {
        let nulls = batch.names().into_iter().map(|name| (name.as_bytes().into(), Value::Null));
        self.add(&Value::Struct(nulls.collect()), !WITH_TYPES);
    }

    /// Adds the fields of a struct. Without `has_types`, only their names are kept.
    pub(crate) fn add(&mut self, row: &Value<'_>, has_types: bool) {
        for (n, (name, value)) in row.fields().iter().enumerate() {
            let number = match self.find(name, n) {
                Some(number) => number,
                None if self.all.len() == MAX_FIELDS => continue,
                None => {
                    self.numbers.insert(name.to_vec(), self.all.len());
                    self.all.push((name.to_vec(), Type::Null));
                    self.all.len() - 1
                }
            };

            if has_types {
                let (_, ty) = &mut self.all[number];
                ty.add(value);
            }
        }
    }

    /// Whether these are the fields in which Parquet stores a tuple of `len` items, as in a table that a job appends to.
    fn are_of_tuple(&self, len: usize) -> bool {
        let mut names = self.all.iter().zip(1..);
        len > 0 && self.all.len() == len && names.all(|((name, _), n)| *name == format!("_{n}").as_bytes())
    }

    /// The type of field `n`.
    #[inline]
    pub(crate) fn type_at(&self, n: usize) -> &Type {
        let (_, ty) = &self.all[n];
        ty
    }

    pub(crate) fn example(&self) -> Value<'static> {
        Value::Struct(self.all.iter().map(|(name, ty)| (name.clone().into(), ty.example())).collect())
    }
}

impl Type {
    /// The type of a value, without the types of its items or fields.
    pub(crate) fn of(value: &Value<'_>) -> Self {
        let unit = |nanos: &i128| if nanos % MICRO == 0 { MICRO } else { 1 };
        match value {
            Value::Null => Self::Null,
            Value::Bool(_) => Self::Bool,
            Value::Int(n) if i64::try_from(*n).is_ok() => Self::Int,
            Value::Int(_) => Self::Decimal(0),
            Value::Float(_) => Self::Float,
            Value::Decimal(text) => {
                let places = text.split_once('.').map_or(0, |(_, fraction)| fraction.len());
                Self::Decimal(places.min(MAX_DIGITS))
            }
            Value::Text(_) => Self::Text,
            Value::Bytes(_) => Self::Bytes,
            Value::Uuid(_) => Self::Uuid,
            Value::Date(_) => Self::Date,
            Value::Time(nanos) => Self::Time(unit(&i128::from(*nanos))),
            Value::DateTime(nanos) => Self::DateTime(unit(nanos)),
            Value::Instant(nanos) => Self::Instant(unit(nanos), None),
            Value::Zoned(nanos, zone) => Self::Instant(unit(nanos), Some(zone.clone())),
            Value::Duration(nanos) => Self::Duration(unit(nanos)),
            Value::Tuple(items) if items.len() <= MAX_TUPLE => Self::Tuple(vec![Self::Null; items.len()]),
            Value::List(_) | Value::Tuple(_) => Self::List(Box::default()),
            Value::Struct(_) => Self::Struct(Fields::default()),
        }
    }

    /// Widens the type so that it holds a value, if it can.
    pub(crate) fn add(&mut self, value: &Value<'_>) {
        if matches!(self, Self::Null) {
            *self = Self::of(value);
        }

        match (&mut *self, value) {
            (_, Value::Null) | (Self::Text, _) | (Self::Float, _) => {}
            (Self::Int, Value::Int(n)) if i64::try_from(*n).is_ok() => {}
            (Self::Struct(fields), Value::Struct(_)) => fields.add(value, WITH_TYPES),
            (Self::Struct(fields), Value::Tuple(items)) if fields.are_of_tuple(items.len()) => {
                *self = Self::Tuple(fields.all.iter().map(|(_, ty)| ty.clone()).collect());
                self.add(value);
            }
            (Self::Tuple(types), Value::Tuple(items)) if types.len() == items.len() => {
                for (ty, item) in types.iter_mut().zip(items) {
                    ty.add(item);
                }
            }
            (Self::Tuple(types), Value::Tuple(_) | Value::List(_)) => {
                *self = Self::List(Box::new(Self::common(types)));
                self.add(value);
            }
            (Self::List(ty), Value::List(items) | Value::Tuple(items)) => {
                for item in items {
                    ty.add(item);
                }
            }
            _ => self.widen(Self::of(value)),
        }
    }

    fn widen(&mut self, other: Self) {
        match (&mut *self, &other) {
            (Self::Int, Self::Float | Self::Decimal(_)) => *self = other,
            (Self::Decimal(scale), Self::Decimal(other_scale)) => *scale = *other_scale.max(scale),
            (Self::Time(unit), Self::Time(other_unit))
            | (Self::DateTime(unit), Self::DateTime(other_unit))
            | (Self::Duration(unit), Self::Duration(other_unit)) => *unit = *other_unit.min(unit),
            (Self::Instant(unit, zone), Self::Instant(other_unit, other_zone)) => {
                *unit = *other_unit.min(unit);
                if zone != other_zone {
                    *zone = None;
                }
            }
            _ => {}
        }
    }

    /// Describes the values of this type, for error messages.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Null => "missing values",
            Self::Bool => "booleans",
            Self::Int => "integers",
            Self::Float => "floats",
            Self::Decimal(_) => "Decimals or integers beyond 64 bits",
            Self::Text => "text",
            Self::Bytes => "bytes",
            Self::Uuid => "UUIDs",
            Self::Date => "dates",
            Self::Time(_) => "times of day",
            Self::DateTime(_) => "datetimes without a time zone",
            Self::Instant(..) => "datetimes with a time zone",
            Self::Duration(_) => "durations",
            Self::List(_) => "lists",
            Self::Tuple(_) => "tuples",
            Self::Struct(_) => "dictionaries",
        }
    }

    /// Whether values of this type survive a round trip through Parquet unchanged. Parquet has neither tuples nor empty
    /// structs.
    pub(crate) fn survives_parquet(&self) -> bool {
        match self {
            Self::Tuple(_) => false,
            Self::List(item) => item.survives_parquet(),
            Self::Struct(fields) => !fields.all.is_empty() && fields.all.iter().all(|(_, ty)| ty.survives_parquet()),
            _ => true,
        }
    }

    /// The number of Arrow arrays, including nested ones, that a column of this type needs.
    #[cfg(feature = "parquet")]
    pub(crate) fn arrays(&self) -> usize {
        let nested = match self {
            Self::List(item) => item.arrays(),
            Self::Tuple(types) => types.iter().map(Self::arrays).sum(),
            Self::Struct(fields) => fields.all.iter().map(|(_, ty)| ty.arrays()).sum(),
            _ => 0,
        };
        1 + nested
    }

    /// The common type of `types`. A type that conflicts with earlier ones is ignored.
    pub(crate) fn common(types: &[Self]) -> Self {
        let mut common = Self::Null;
        for ty in types {
            common.add(&ty.example());
        }
        common
    }

    /// A value of exactly this type.
    pub(crate) fn example(&self) -> Value<'static> {
        match self {
            Self::Null => Value::Null,
            Self::Bool => Value::Bool(false),
            Self::Int => Value::Int(0),
            Self::Float => Value::Float(0.0),
            Self::Decimal(scale) => Value::Decimal(format!("{:.scale$}", 0.0).into()),
            Self::Text => Value::text(b""),
            Self::Bytes => Value::Bytes(b"".into()),
            Self::Uuid => Value::Uuid(0),
            Self::Date => Value::Date(0),
            Self::Time(unit) => Value::Time(*unit as i64),
            Self::DateTime(unit) => Value::DateTime(*unit),
            Self::Instant(unit, zone) => Value::instant(*unit, zone.clone()),
            Self::Duration(unit) => Value::Duration(*unit),
            Self::List(item) => Value::List(vec![item.example()]),
            Self::Tuple(types) => Value::Tuple(types.iter().map(Self::example).collect()),
            Self::Struct(fields) => fields.example(),
        }
    }
}
