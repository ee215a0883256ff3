//! Deserializes a record from a typed row, with the same conversions as if the row were JSON. Also finds the field
//! names of a record type.

use serde::de::value::{Error, MapDeserializer, SeqDeserializer};
use serde::de::{self, DeserializeOwned, IntoDeserializer, Visitor};

use crate::row::Value;

/// Deserializes a record from a row.
pub(super) fn record<T: DeserializeOwned>(row: &Value<'_>) -> Result<T, String> {
    T::deserialize(Cell(row)).or_else(|_| {
        // Fall back to real JSON. It supports more conversions, such as field names to numeric map keys, and gives the
        // error message if the row does not fit the type.
        let mut json = Vec::new();
        row.json(&mut json)?;
        serde_json::from_slice(&json).map_err(|e| e.to_string())
    })
}

#[derive(Clone, Copy)]
struct Cell<'c>(&'c Value<'c>);

impl Cell<'_> {
    fn is_missing(self) -> bool {
        matches!(self.0, Value::Null) || matches!(self.0, Value::Float(x) if x.is_nan())
    }
}

impl IntoDeserializer<'_> for Cell<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'d> serde::Deserializer<'d> for Cell<'_> {
    type Error = Error;

    serde::forward_to_deserialize_any! {
        <V: Visitor<'d>> bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq
        tuple tuple_struct map struct identifier
    }

    fn deserialize_any<V: Visitor<'d>>(self, visitor: V) -> Result<V::Value, Error> {
        let text = |bytes| str::from_utf8(bytes).map_err(de::Error::custom);
        match self.0 {
            _ if self.is_missing() => visitor.visit_unit(),
            Value::Bool(flag) => visitor.visit_bool(*flag),
            Value::Int(n) if let Ok(n) = u64::try_from(*n) => visitor.visit_u64(n),
            Value::Int(n) => visitor.visit_i64(i64::try_from(*n).map_err(de::Error::custom)?),
            Value::Float(x) if x.is_finite() => visitor.visit_f64(*x),
            Value::Duration(nanos) => visitor.visit_f64(*nanos as f64 / 1e9),
            Value::Text(bytes) => visitor.visit_str(text(bytes)?),
            Value::Decimal(digits) => visitor.visit_str(digits),
            Value::List(items) | Value::Tuple(items) => {
                SeqDeserializer::new(items.iter().map(Cell)).deserialize_any(visitor)
            }
            Value::Struct(fields) => {
                let entries = fields.iter().map(|(name, value)| {
                    let name = str::from_utf8(name).unwrap_or_default();
                    (name, Cell(value))
                });
                MapDeserializer::new(entries).deserialize_any(visitor)
            }
            other => {
                let mut bytes = Vec::new();
                other.plain(&mut bytes).map_err(de::Error::custom)?;
                visitor.visit_string(String::from_utf8(bytes).map_err(de::Error::custom)?)
            }
        }
    }

    fn deserialize_option<V: Visitor<'d>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.is_missing() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'d>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'d>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, Error> {
        let Value::Text(name) = self.0 else { return Err(de::Error::custom("expected a variant name")) };
        let name = str::from_utf8(name).map_err(de::Error::custom)?;
        visitor.visit_enum(name.into_deserializer())
    }

    fn deserialize_ignored_any<V: Visitor<'d>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }
}

/// The field names of a struct, including aliases. Empty for other types.
pub(super) fn names<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut fields: &[&str] = &[];
    // This always fails; it is called only to capture the field names.
    let _ = T::deserialize(FieldNames(&mut fields));
    fields
}

struct FieldNames<'f>(&'f mut &'static [&'static str]);

impl<'d> serde::Deserializer<'d> for FieldNames<'_> {
    type Error = Error;

    serde::forward_to_deserialize_any! {
        <V: Visitor<'d>> bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }

    fn deserialize_any<V: Visitor<'d>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(de::Error::custom("no struct"))
    }
    fn deserialize_struct<V: Visitor<'d>>(
        self,
        _: &str,
        fields: &'static [&str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        *self.0 = fields;
        self.deserialize_any(visitor)
    }
}
