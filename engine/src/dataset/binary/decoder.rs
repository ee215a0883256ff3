//! A serde deserializer for the record encoding that [`super`] describes.

use std::borrow::Cow;

use serde::de::{self, DeserializeSeed, IntoDeserializer as _, Visitor};

use super::{END, ESCAPED, Error, MISMATCH, NEEDS_NAMES};

pub(super) struct Decoder<'b> {
    pub(super) rest: &'b [u8],
    /// Whether the next value is the whole record. A string that is a whole record has no escapes or terminator.
    is_whole: bool,
    /// Whether all values so far were integers, or tuples and structs of integers.
    pub(super) has_only_integers: bool,
}

impl<'b> Decoder<'b> {
    #[inline(always)]
    pub(super) fn new(bytes: &'b [u8]) -> Self {
        Self { rest: bytes, is_whole: true, has_only_integers: true }
    }

    #[inline(always)]
    fn take<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let Some((bytes, rest)) = self.rest.split_first_chunk() else { return Err(MISMATCH) };
        self.rest = rest;
        Ok(*bytes)
    }

    #[inline(always)]
    fn flag(&mut self) -> Result<bool, Error> {
        match self.take()? {
            [byte @ 0..=1] => Ok(byte == 1),
            _ => Err(MISMATCH),
        }
    }

    /// Records that the next value is neither a top-level string nor made of integers only.
    #[inline(always)]
    fn open(&mut self) -> &mut Self {
        self.is_whole = false;
        self.has_only_integers = false;
        self
    }

    #[inline]
    fn bytes(&mut self) -> Result<Cow<'b, [u8]>, Error> {
        self.has_only_integers = false;
        if self.is_whole {
            return Ok(std::mem::take(&mut self.rest).into());
        }

        let mut unescaped = Vec::new();
        while let Some(zero) = memchr::memchr(0, self.rest) {
            let bytes = &self.rest[..=zero];
            self.rest = &self.rest[zero + 1..];
            match self.take()? {
                [ESCAPED] => unescaped.extend_from_slice(bytes),
                [END] if unescaped.is_empty() => return Ok(bytes[..zero].into()),
                [END] => {
                    let whole = [&unescaped, &bytes[..zero]].concat();
                    return Ok(whole.into());
                }
                _ => break,
            }
        }
        Err(MISMATCH)
    }
}

macro_rules! integers {
    ($($method:ident $visit:ident: $type:ty),*) => {$(
        #[inline(always)]
        fn $method<V: Visitor<'b>>(self, visitor: V) -> Result<V::Value, Error> {
            let stored = <$type>::from_be_bytes(self.take()?);
            // Flips the top bit of a signed integer. `MIN` is 0 for an unsigned one.
            visitor.$visit(stored ^ <$type>::MIN)
        }
    )*};
}

macro_rules! floats {
    ($($method:ident $visit:ident: $type:ty, $bits:ty),*) => {$(
        #[inline(always)]
        fn $method<V: Visitor<'b>>(self, visitor: V) -> Result<V::Value, Error> {
            let bytes = self.open().take()?;
            let bits = <$bits>::from_be_bytes(bytes);
            let sign = (-0.0 as $type).to_bits();
            let bits = if bits & sign == 0 { !bits } else { bits ^ sign };
            visitor.$visit(<$type>::from_bits(bits))
        }
    )*};
}

impl<'b> de::Deserializer<'b> for &mut Decoder<'b> {
    type Error = Error;

    integers!(deserialize_u8 visit_u8: u8, deserialize_u16 visit_u16: u16, deserialize_u32 visit_u32: u32);
    integers!(deserialize_i8 visit_i8: i8, deserialize_i16 visit_i16: i16, deserialize_i32 visit_i32: i32);
    integers!(deserialize_u64 visit_u64: u64, deserialize_u128 visit_u128: u128);
    integers!(deserialize_i64 visit_i64: i64, deserialize_i128 visit_i128: i128);
    floats!(deserialize_f32 visit_f32: f32, u32, deserialize_f64 visit_f64: f64, u64);
    serde::forward_to_deserialize_any!(<V: Visitor<'b>> identifier ignored_any);

    fn is_human_readable(&self) -> bool {
        false
    }
    fn deserialize_any<V: Visitor<'b>>(self, _: V) -> Result<V::Value, Error> {
        Err(NEEDS_NAMES)
    }
    fn deserialize_bool<V: Visitor<'b>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.flag()?)
    }
    fn deserialize_char<V: Visitor<'b>>(self, visitor: V) -> Result<V::Value, Error> {
        let code = u32::from_be_bytes(self.take()?);
        visitor.visit_char(char::from_u32(code).ok_or(MISMATCH)?)
    }
    fn deserialize_str<V: Visitor<'b>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.bytes()? {
            Cow::Borrowed(bytes) => visitor.visit_borrowed_str(str::from_utf8(bytes).map_err(|_| MISMATCH)?),
            Cow::Owned(bytes) => visitor.visit_string(String::from_utf8(bytes).map_err(|_| MISMATCH)?),
        }
    }
    fn deserialize_string<V: Visitor<'b>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }
    fn deserialize_bytes<V: Visitor<'b>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_byte_buf(self.bytes()?.into())
    }
    fn deserialize_byte_buf<V: Visitor<'b>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }
    fn deserialize_option<V: Visitor<'b>>(self, visitor: V) -> Result<V::Value, Error> {
        let is_some = self.open().flag()?;
        if is_some { visitor.visit_some(self) } else { visitor.visit_none() }
    }
    fn deserialize_unit<V: Visitor<'b>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }
    fn deserialize_unit_struct<V: Visitor<'b>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }
    fn deserialize_newtype_struct<V: Visitor<'b>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }
    #[inline(always)]
    fn deserialize_seq<V: Visitor<'b>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Items(self.open()))
    }
    fn deserialize_map<V: Visitor<'b>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(Items(self.open()))
    }
    #[inline(always)]
    fn deserialize_tuple<V: Visitor<'b>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.is_whole = false;
        visitor.visit_seq(self)
    }
    fn deserialize_tuple_struct<V: Visitor<'b>>(self, _: &str, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }
    fn deserialize_struct<V: Visitor<'b>>(self, _: &str, names: &[&str], visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(names.len(), visitor)
    }
    fn deserialize_enum<V: Visitor<'b>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, Error> {
        visitor.visit_enum(self.open())
    }
}

/// Reads the fields of a tuple or a struct. Their number is not encoded, because the type determines it.
impl<'b> de::SeqAccess<'b> for Decoder<'b> {
    type Error = Error;

    #[inline(always)]
    fn next_element_seed<S: DeserializeSeed<'b>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        seed.deserialize(self).map(Some)
    }
}

/// The items of a sequence, or the entries of a map.
struct Items<'d, 'b>(&'d mut Decoder<'b>);

impl<'b> de::SeqAccess<'b> for Items<'_, 'b> {
    type Error = Error;

    #[inline(always)]
    fn next_element_seed<S: DeserializeSeed<'b>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let has_item = self.0.flag()?;
        if !has_item {
            return Ok(None);
        }
        seed.deserialize(&mut *self.0).map(Some)
    }
}

impl<'b> de::MapAccess<'b> for Items<'_, 'b> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'b>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }
    fn next_value_seed<S: DeserializeSeed<'b>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.0)
    }
}

impl<'b> de::EnumAccess<'b> for &mut Decoder<'b> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'b>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let number = u32::from(u16::from_be_bytes(self.take()?));
        seed.deserialize(number.into_deserializer()).map(|variant| (variant, self))
    }
}

impl<'b> de::VariantAccess<'b> for &mut Decoder<'b> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }
    fn newtype_variant_seed<S: DeserializeSeed<'b>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }
    fn tuple_variant<V: Visitor<'b>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self)
    }
    fn struct_variant<V: Visitor<'b>>(self, _: &[&str], visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self)
    }
}
