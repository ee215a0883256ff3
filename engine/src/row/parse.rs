//! Parses records of JSON into values. Unlike `serde_json::Value`, it keeps the order of fields.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::{MAX_DEPTH, Value};

impl Value<'_> {
    /// Parses a JSON record as a row. A value other than an object becomes the column `value`.
    pub(crate) fn of_json(record: &[u8]) -> serde_json::Result<Self> {
        let mut text = serde_json::Deserializer::from_slice(record);
        let value = Depth(1).deserialize(&mut text)?;
        text.end()?;
        match value {
            Value::Struct(_) => Ok(value),
            _ => Ok(Value::Struct(vec![(b"value".into(), value)])),
        }
    }
}

/// A deserialiser for one value, which tracks the nesting depth in order to limit it.
#[derive(Clone, Copy)]
struct Depth(usize);

impl<'t> DeserializeSeed<'t> for Depth {
    type Value = Value<'static>;

    fn deserialize<D: Deserializer<'t>>(self, text: D) -> Result<Self::Value, D::Error> {
        if self.0 > MAX_DEPTH {
            return Err(Error::custom(format!("it has more than {MAX_DEPTH} levels")));
        }
        text.deserialize_any(self)
    }
}

impl<'t> Visitor<'t> for Depth {
    type Value = Value<'static>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, flag: bool) -> Result<Self::Value, E> {
        Ok(Value::Bool(flag))
    }

    fn visit_i64<E>(self, n: i64) -> Result<Self::Value, E> {
        Ok(Value::Int(n.into()))
    }

    fn visit_u64<E>(self, n: u64) -> Result<Self::Value, E> {
        Ok(Value::Int(n.into()))
    }

    fn visit_f64<E>(self, x: f64) -> Result<Self::Value, E> {
        Ok(Value::Float(x))
    }

    fn visit_str<E>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Value::Text(text.as_bytes().to_vec().into()))
    }

    fn visit_seq<A: SeqAccess<'t>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        let mut values = Vec::new();
        while let Some(value) = items.next_element_seed(Self(self.0 + 1))? {
            values.push(value);
        }
        Ok(Value::List(values))
    }

    fn visit_map<A: MapAccess<'t>>(self, mut fields: A) -> Result<Self::Value, A::Error> {
        let mut entries = Vec::new();
        while let Some(name) = fields.next_key::<String>()? {
            let value = fields.next_value_seed(Self(self.0 + 1))?;
            entries.push((name.into_bytes().into(), value));
        }
        Ok(Value::Struct(entries))
    }
}
