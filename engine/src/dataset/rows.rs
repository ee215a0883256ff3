//! Formats the records of a dataset for output, either as typed rows or as lines of tab-separated fields. Enums are
//! represented as in JSON.

use std::borrow::Borrow;

use serde::ser::{self, Serialize, SerializeMap as _};

use super::Item;
use super::binary::{Error, encode, is_hashed};
use crate::row::parquet::parse_moment;
use crate::row::{Text, Value};

/// Appends a record as a line.
#[inline]
pub(super) fn line<T: Serialize + ?Sized>(record: &T, out: &mut Vec<u8>) -> Result<(), Error> {
    let start = out.len();
    record.serialize(Cells { line: Some(out), has_types: false })?;
    // Replace the tab after the last field with a line feed.
    if out.len() > start {
        out.pop();
    }
    out.push(b'\n');
    Ok(())
}

/// Appends an encoded record as a line, for messages.
pub(super) fn shown<T: Item + ?Sized>(_: &[u8], record: &[u8], out: &mut Vec<u8>) {
    let written = T::decode(record).and_then(|record| line::<T>(record.borrow(), out));
    if let Err(e) = written {
        out.extend_from_slice(format!("{e}\n").as_bytes());
    }
}

/// Converts a record to a `Value`.
pub(super) fn value<T: Serialize + ?Sized>(record: &T) -> Cell {
    record.serialize(Cells { line: None, has_types: false })
}

/// Appends a record as an encoded row. See [`Cells`] for the meaning of `has_types`.
pub(super) fn row<T: Serialize + ?Sized>(record: &T, has_types: bool, out: &mut Vec<u8>) -> Result<(), Error> {
    match record.serialize(Cells { line: None, has_types })? {
        row @ Value::Struct(_) => row.encode(out),
        _ => return Err(Error("the columns of a table need names; map the records to a struct".into())),
    }
    Ok(())
}

/// A serializer with two modes. If `line` is `None`, it returns the value as a cell. Otherwise it appends the value's
/// fields to that line, each followed by a tab.
struct Cells<'l> {
    line: Option<&'l mut Vec<u8>>,
    /// Whether dates, times, decimals and UUIDs keep their types instead of becoming text.
    has_types: bool,
}

type Cell = Result<Value<'static>, Error>;

/// Converts the serialized text of a `chrono`, `jiff`, `rust_decimal` or `uuid` type back into a typed value. serde
/// passes only a string for these types, so they are recognised by their type name.
fn typed(type_name: &str, text: &[u8]) -> Option<Cell> {
    let path = type_name.trim_start_matches('&').split('<').next()?;
    let text = || str::from_utf8(text).ok();
    let (crate_name, _) = path.split_once("::")?;
    let (_, name) = path.rsplit_once("::")?;
    match (crate_name, name) {
        ("chrono", "NaiveDate" | "NaiveTime" | "NaiveDateTime" | "DateTime")
        | ("jiff", "Date" | "Time" | "DateTime" | "Timestamp") => {
            let text = text()?;
            let reason = "a date must lie in the years 1 to 9999, and a time must not be a leap second";
            Some(parse_moment(text).ok_or_else(|| Error(format!("cannot write {text}: {reason}").into())))
        }
        ("rust_decimal", "Decimal") => Some(Ok(Value::Decimal(text()?.to_owned().into()))),
        ("uuid", "Uuid") => {
            let hex_digits = text()?.replace('-', "");
            u128::from_str_radix(&hex_digits, 16).ok().map(|number| Ok(Value::Uuid(number)))
        }
        _ => None,
    }
}

impl<'l> Cells<'l> {
    /// Serializes a nested value into a cell.
    #[inline(always)]
    fn inner<T: Serialize + ?Sized>(&self, value: &T) -> Cell {
        let cell = value.serialize(Cells { line: None, has_types: self.has_types })?;
        if self.has_types
            && let Value::Text(text) = &cell
            && let Some(typed) = typed(std::any::type_name::<T>(), text)
        {
            return typed;
        }
        Ok(cell)
    }

    #[inline(always)]
    fn put(self, value: Value<'static>) -> Cell {
        let Some(line) = self.line else { return Ok(value) };
        value.plain(line).map_err(|e| Error(String::from(e).into()))?;
        line.push(b'\t');
        Ok(Value::Null)
    }

    #[inline(always)]
    fn open(self, kind: Kind, variant: Option<&'static str>) -> Result<Parts<'l>, Error> {
        Ok(Parts { outer: self, kind, variant, names: Vec::new(), values: Vec::new() })
    }
}

macro_rules! scalars {
    ($variant:ident: $($method:ident $type:ty),*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Cell {
            self.put(Value::$variant(value.into()))
        }
    )*};
}

impl<'l> ser::Serializer for Cells<'l> {
    type Ok = Value<'static>;
    type Error = Error;
    type SerializeSeq = Parts<'l>;
    type SerializeTuple = Parts<'l>;
    type SerializeTupleStruct = Parts<'l>;
    type SerializeTupleVariant = Parts<'l>;
    type SerializeMap = Parts<'l>;
    type SerializeStruct = Parts<'l>;
    type SerializeStructVariant = Parts<'l>;

    scalars!(Int: serialize_u8 u8, serialize_u16 u16, serialize_u32 u32, serialize_u64 u64);
    scalars!(Int: serialize_i8 i8, serialize_i16 i16, serialize_i32 i32, serialize_i64 i64, serialize_i128 i128);
    scalars!(Float: serialize_f64 f64);
    scalars!(Bool: serialize_bool bool);

    fn serialize_u128(self, value: u128) -> Cell {
        match i128::try_from(value) {
            Ok(value) => self.put(Value::Int(value)),
            Err(_) => self.put(Value::Decimal(value.to_string().into())),
        }
    }
    fn serialize_f32(self, value: f32) -> Cell {
        // Convert through the shortest decimal form: a cast would turn 0.1 into 0.10000000149011612.
        let widened = value.to_string().parse().unwrap_or(value.into());
        self.serialize_f64(widened)
    }
    fn serialize_char(self, value: char) -> Cell {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }
    #[inline]
    fn serialize_str(self, text: &str) -> Cell {
        let Some(line) = self.line else { return Ok(Value::Text(text.as_bytes().to_vec().into())) };
        line.extend_from_slice(text.as_bytes());
        line.push(b'\t');
        Ok(Value::Null)
    }
    fn serialize_bytes(self, bytes: &[u8]) -> Cell {
        self.put(Value::Bytes(bytes.to_vec().into()))
    }
    fn serialize_none(self) -> Cell {
        self.put(Value::Null)
    }
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Cell {
        // Write exactly one field, even for a tuple or a struct, so that `Some` and `None` take the same number of
        // fields.
        let cell = self.inner(value)?;
        self.put(cell)
    }
    fn serialize_unit(self) -> Cell {
        Ok(Value::Null)
    }
    fn serialize_unit_struct(self, _: &str) -> Cell {
        Ok(Value::Null)
    }
    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Cell {
        self.serialize_str(variant)
    }
    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Cell {
        if self.has_types { self.inner(value) } else { value.serialize(self) }
    }
    fn serialize_newtype_variant<T: Serialize + ?Sized>(self, _: &str, _: u32, name: &'static str, value: &T) -> Cell {
        let cell = self.inner(value)?;
        self.put(tagged(name, cell))
    }
    fn serialize_seq(self, _: Option<usize>) -> Result<Parts<'l>, Error> {
        self.open(Kind::List, None)
    }
    fn serialize_map(self, _: Option<usize>) -> Result<Parts<'l>, Error> {
        self.open(Kind::Map, None)
    }
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Cell {
        let mut list = self.open(Kind::List, None)?;
        for item in &in_fixed_order(items) {
            list.push(None, item)?;
        }
        list.close()
    }
    fn collect_map<K: Serialize, V: Serialize, I: IntoIterator<Item = (K, V)>>(self, entries: I) -> Cell {
        let mut map = self.open(Kind::Map, None)?;
        for (key, value) in &in_fixed_order(entries) {
            map.serialize_entry(key, value)?;
        }
        map.close()
    }
    #[inline]
    fn serialize_tuple(self, _: usize) -> Result<Parts<'l>, Error> {
        self.open(Kind::Tuple, None)
    }
    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Parts<'l>, Error> {
        self.open(Kind::Tuple, None)
    }
    fn serialize_struct(self, _: &str, _: usize) -> Result<Parts<'l>, Error> {
        self.open(Kind::Struct, None)
    }
    fn serialize_tuple_variant(self, _: &str, _: u32, name: &'static str, _: usize) -> Result<Parts<'l>, Error> {
        self.open(Kind::Tuple, Some(name))
    }
    fn serialize_struct_variant(self, _: &str, _: u32, name: &'static str, _: usize) -> Result<Parts<'l>, Error> {
        self.open(Kind::Struct, Some(name))
    }
}

/// Collects the items of a collection in a deterministic order. The items of a hash table are sorted by their
/// encodings; encoding errors are ignored.
fn in_fixed_order<I: IntoIterator<Item: Serialize>>(items: I) -> Vec<I::Item> {
    let mut items: Vec<_> = items.into_iter().collect();
    if is_hashed::<I>() {
        items.sort_by_cached_key(|item| {
            let mut bytes = Vec::new();
            let _ = encode(item, &mut bytes);
            bytes
        });
    }
    items
}

fn tagged(variant: &'static str, value: Value<'static>) -> Value<'static> {
    Value::Struct(vec![(variant.as_bytes().into(), value)])
}

#[derive(Clone, Copy)]
enum Kind {
    List,
    Map,
    Tuple,
    Struct,
}

/// Collects the parts of a compound value.
struct Parts<'l> {
    outer: Cells<'l>,
    kind: Kind,
    variant: Option<&'static str>,
    names: Vec<Text<'static>>,
    values: Vec<Value<'static>>,
}

impl Parts<'_> {
    /// Whether the elements are written directly to the line, as separate fields.
    #[inline(always)]
    fn is_flat(&self) -> bool {
        self.outer.line.is_some() && self.variant.is_none() && matches!(self.kind, Kind::Tuple | Kind::Struct)
    }

    #[inline(always)]
    fn push<T: Serialize + ?Sized>(&mut self, name: Option<&'static str>, part: &T) -> Result<(), Error> {
        if self.is_flat() {
            part.serialize(Cells { line: self.outer.line.as_deref_mut(), has_types: false })?;
            return Ok(());
        }

        if let Some(name) = name {
            self.names.push(name.as_bytes().into());
        }

        self.values.push(self.outer.inner(part)?);
        Ok(())
    }

    #[inline(always)]
    fn close(self) -> Cell {
        if self.is_flat() {
            return Ok(Value::Null);
        }

        let value = match self.kind {
            Kind::List => Value::List(self.values),
            Kind::Tuple => Value::Tuple(self.values),
            Kind::Map | Kind::Struct => Value::Struct(self.names.into_iter().zip(self.values).collect()),
        };
        match self.variant {
            Some(variant) => self.outer.put(tagged(variant, value)),
            None => self.outer.put(value),
        }
    }
}

macro_rules! parts {
    ($trait:ident, $method:ident($($name:ident)?) $($more:tt)*) => {
        impl ser::$trait for Parts<'_> {
            type Ok = Value<'static>;
            type Error = Error;

            #[inline(always)]
            fn $method<T: Serialize + ?Sized>(&mut self, $($name: &'static str,)? part: &T) -> Result<(), Error> {
                // Only the methods for structs have a parameter with the name of the field.
                let field_name = None$(.or(Some($name)))?;
                self.push(field_name, part)
            }
            #[inline(always)]
            fn end(self) -> Cell {
                self.close()
            }
            $($more)*
        }
    };
}

parts!(SerializeSeq, serialize_element());
parts!(SerializeTuple, serialize_element());
parts!(SerializeTupleStruct, serialize_field());
parts!(SerializeTupleVariant, serialize_field());
parts!(SerializeStructVariant, serialize_field(name));
parts!(SerializeStruct, serialize_field(name)
    /// Writes an empty field for a skipped field, so that later fields stay in their columns.
    fn skip_field(&mut self, name: &'static str) -> Result<(), Error> {
        self.push(Some(name), &None::<()>)
    }
);
parts!(SerializeMap, serialize_value()
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        let mut name = Vec::new();
        value(key)?.plain(&mut name).map_err(|e| Error(String::from(e).into()))?;
        self.names.push(name.into());
        Ok(())
    }
);
