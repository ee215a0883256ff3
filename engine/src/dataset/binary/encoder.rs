//! A serde serializer for the record encoding that [`super`] describes.

use std::io::Write;

use serde::ser::{self, Serialize};

use super::{END, ESCAPED, Error, MISMATCH, NEEDS_NAMES, is_hashed};

pub(super) struct Encoder<W> {
    pub(super) out: W,
    /// Whether the next value is the whole record. A string that is a whole record needs no escapes or terminator.
    pub(super) is_whole: bool,
}

type Done = Result<(), Error>;

/// Precedes the value of a `Some`, and each item of a sequence or map.
const PRESENT: u8 = 1;
/// Stands for `None`, and ends a sequence or map.
const ABSENT: u8 = 0;

impl<W: Write> Encoder<W> {
    /// Writes raw bytes. Fails only if `out` is a fixed-size slice that the value does not fit into.
    #[inline(always)]
    fn put(&mut self, bytes: &[u8]) -> Done {
        self.out.write_all(bytes).map_err(|_| MISMATCH)
    }

    /// Writes the start of a compound value.
    #[inline(always)]
    fn open(&mut self, bytes: &[u8]) -> Result<&mut Self, Error> {
        self.is_whole = false;
        self.put(bytes)?;
        Ok(self)
    }

    /// Writes the items of a sequence, or the entries of a map.
    #[inline(always)]
    fn items(&mut self, mut items: impl Iterator<Item: Serialize>, is_hashed: bool) -> Done {
        if is_hashed {
            let (min_len, _) = items.size_hint();
            let mut encoded = Vec::with_capacity(min_len);
            for item in items {
                let mut encoder = Encoder { out: vec![PRESENT], is_whole: false };
                item.serialize(&mut encoder)?;
                encoded.push(encoder.out);
            }
            self.put_sorted(encoded)?;
        } else {
            items.try_for_each(|item| item.serialize(self.open(&[PRESENT])?))?;
        }
        self.open(&[ABSENT]).map(drop)
    }

    fn put_sorted(&mut self, mut items: Vec<Vec<u8>>) -> Done {
        items.sort_unstable();
        for item in &items {
            self.put(item)?;
        }
        Ok(())
    }

    #[inline(always)]
    fn variant(&mut self, number: u32) -> Result<&mut Self, Error> {
        let number = u16::try_from(number).map_err(|_| Error("an enum has more than 65,536 variants".into()))?;
        self.open(&number.to_be_bytes())
    }
}

macro_rules! integers {
    ($($method:ident: $type:ty),*) => {$(
        #[inline(always)]
        fn $method(self, value: $type) -> Done {
            // Flips the top bit of a signed integer. `MIN` is 0 for an unsigned one.
            let stored = value ^ <$type>::MIN;
            self.put(&stored.to_be_bytes())
        }
    )*};
}

macro_rules! floats {
    ($($method:ident: $type:ty),*) => {$(
        #[inline(always)]
        fn $method(self, value: $type) -> Done {
            let bits = value.to_bits();
            let sign = (-0.0 as $type).to_bits();
            let bits = if bits & sign == 0 { bits ^ sign } else { !bits };
            self.put(&bits.to_be_bytes())
        }
    )*};
}

impl<W: Write> ser::Serializer for &mut Encoder<W> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    integers!(serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64, serialize_u128: u128);
    integers!(serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64, serialize_i128: i128);
    floats!(serialize_f32: f32, serialize_f64: f64);

    fn is_human_readable(&self) -> bool {
        false
    }
    fn serialize_bool(self, value: bool) -> Done {
        self.serialize_u8(value.into())
    }
    fn serialize_char(self, value: char) -> Done {
        self.serialize_u32(value.into())
    }
    fn serialize_str(self, text: &str) -> Done {
        self.serialize_bytes(text.as_bytes())
    }
    fn serialize_bytes(self, mut bytes: &[u8]) -> Done {
        if self.is_whole {
            return self.put(bytes);
        }

        while let Some(zero) = memchr::memchr(0, bytes) {
            self.put(&bytes[..=zero])?;
            self.put(&[ESCAPED])?;
            bytes = &bytes[zero + 1..];
        }

        self.put(bytes)?;
        self.put(&[0, END])
    }
    fn serialize_none(self) -> Done {
        self.put(&[ABSENT])
    }
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Done {
        value.serialize(self.open(&[PRESENT])?)
    }
    fn serialize_unit(self) -> Done {
        Ok(())
    }
    fn serialize_unit_struct(self, _: &str) -> Done {
        Ok(())
    }
    fn serialize_unit_variant(self, _: &str, number: u32, _: &str) -> Done {
        self.variant(number).map(drop)
    }
    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Done {
        value.serialize(self)
    }
    fn serialize_newtype_variant<T: Serialize + ?Sized>(self, _: &str, number: u32, _: &str, value: &T) -> Done {
        value.serialize(self.variant(number)?)
    }
    fn serialize_seq(self, _: Option<usize>) -> Result<Self, Error> {
        self.open(&[])
    }
    fn serialize_map(self, _: Option<usize>) -> Result<Self, Error> {
        self.open(&[])
    }
    #[inline(always)]
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Done {
        self.items(items.into_iter(), is_hashed::<I>())
    }
    fn collect_map<K: Serialize, V: Serialize, I: IntoIterator<Item = (K, V)>>(self, entries: I) -> Done {
        self.items(entries.into_iter(), is_hashed::<I>())
    }
    fn serialize_tuple(self, _: usize) -> Result<Self, Error> {
        self.open(&[])
    }
    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Self, Error> {
        self.open(&[])
    }
    fn serialize_struct(self, _: &str, _: usize) -> Result<Self, Error> {
        self.open(&[])
    }
    fn serialize_tuple_variant(self, _: &str, number: u32, _: &str, _: usize) -> Result<Self, Error> {
        self.variant(number)
    }
    fn serialize_struct_variant(self, _: &str, number: u32, _: &str, _: usize) -> Result<Self, Error> {
        self.variant(number)
    }
}

/// Implements one of serde's traits for compound values. Each method writes the bytes `$before`, and then one element.
macro_rules! parts {
    ($trait:ident, $($method:ident($($name:ty)?) $before:expr),*; $end:expr $(; $skip:ident)?) => {
        impl<W: Write> ser::$trait for &mut Encoder<W> {
            type Ok = ();
            type Error = Error;

            $(
                #[inline(always)]
                fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? part: &T) -> Done {
                    part.serialize(self.open($before)?)
                }
            )*
            $(
                fn $skip(&mut self, _: &'static str) -> Done {
                    Err(NEEDS_NAMES)
                }
            )?
            #[inline(always)]
            fn end(self) -> Done {
                self.put($end)
            }
        }
    };
}

parts!(SerializeSeq, serialize_element() &[PRESENT]; &[ABSENT]);
parts!(SerializeMap, serialize_key() &[PRESENT], serialize_value() &[]; &[ABSENT]);
parts!(SerializeTuple, serialize_element() &[]; &[]);
parts!(SerializeTupleStruct, serialize_field() &[]; &[]);
parts!(SerializeTupleVariant, serialize_field() &[]; &[]);
parts!(SerializeStruct, serialize_field(&'static str) &[]; &[]; skip_field);
parts!(SerializeStructVariant, serialize_field(&'static str) &[]; &[]; skip_field);
