//! Generates sample values of any serde type, to test how the type behaves before a job runs. The samples depend only
//! on the type, so all machines of a cluster reach the same conclusion.

use serde::de::{self, DeserializeOwned, DeserializeSeed, IntoDeserializer as _, Visitor};

use super::{Error, NEEDS_NAMES};

/// Number of base samples. A sample is a sequence of choices, such as a number, a variant or a length. Further samples
/// are derived from each base by changing one choice at a time.
const BASES: usize = 5;
/// Maximum number of choices within one sample. This ends the recursion for recursive types.
const MAX_CHOICES: usize = 300;
/// Only this many choices at the start of a base sample are varied.
const VARIED: usize = 64;

/// Strings that common custom orders would sort differently from their bytes: by case, spaces, numeric value or path
/// components.
const TEXTS: [&str; 13] = ["", "a", "A", "b", "B", "a ", " a", "ab", "9", "10", "09", "a/b", "a-b"];
const INTEGERS: [i128; 13] = [0, 1, 2, 3, 10, 12, 60, 100, 361, 100_000, 999_999_999, -1, -10];
/// Replaces an integer that is out of range for its type.
const FITS_ALL: i8 = 5;
const LENGTHS: [usize; 3] = [1, 2, 0];
/// The last value, `-0.0`, is used only if `has_two_zeros` is set. The `PartialOrd` test omits it, because `PartialOrd`
/// treats it as equal to `0.0`.
const FLOATS: [f32; 6] = [0.0, 1.0, 1.25, 19.5, -2.5, -0.0];

/// Generates sample values that differ only slightly from each other. `None` if the type rejects a sample, for example
/// because it parses a string.
pub(crate) fn samples<T: DeserializeOwned>(has_two_zeros: bool) -> Option<Vec<T>> {
    let mut values = Vec::new();
    each_sample(has_two_zeros, &mut |sampler| {
        values.push(T::deserialize(sampler)?);
        Ok(())
    })?;
    if values.is_empty() { None } else { Some(values) }
}

fn each_sample(has_two_zeros: bool, make: &mut dyn FnMut(&mut Sampler) -> Result<(), Error>) -> Option<()> {
    let mut sample = |base, changed| {
        let mut sampler = Sampler { base, changed, has_two_zeros, options: Vec::new() };
        let is_made = make(&mut sampler).is_ok();
        let is_too_deep = sampler.options.len() > MAX_CHOICES;
        if is_made || is_too_deep { Some(sampler.options) } else { None }
    };

    for base in 0..BASES {
        let choices = sample(base, None)?;
        for (choice, options) in choices.into_iter().take(VARIED).enumerate() {
            for option in 0..options {
                sample(base, Some((choice, option)))?;
            }
        }
    }
    Some(())
}

struct Sampler {
    base: usize,
    /// The index of the one choice that differs from the base sample, and the option to take for it.
    changed: Option<(usize, usize)>,
    has_two_zeros: bool,
    /// For each choice made so far, the number of options that it had.
    options: Vec<usize>,
}

impl Sampler {
    fn choose<'o, T>(&mut self, options: &'o [T]) -> Result<&'o T, Error> {
        let choice = self.options.len();
        self.options.push(options.len());
        if choice >= MAX_CHOICES {
            return Err(NEEDS_NAMES);
        }

        let option = match self.changed {
            Some((changed, option)) if changed == choice => option,
            _ => self.base * (choice / 3 + 1),
        };
        let index = option % options.len().max(1);
        options.get(index).ok_or(NEEDS_NAMES)
    }

    fn float(&mut self) -> Result<f32, Error> {
        let count = if self.has_two_zeros { FLOATS.len() } else { FLOATS.len() - 1 };
        self.choose(&FLOATS[..count]).copied()
    }
}

macro_rules! integers {
    ($($method:ident $visit:ident),*) => {$(
        fn $method<V: Visitor<'d>>(self, visitor: V) -> Result<V::Value, Error> {
            let chosen = *self.choose(&INTEGERS)?;
            visitor.$visit(chosen.try_into().unwrap_or(FITS_ALL as _))
        }
    )*};
}

impl<'d> de::Deserializer<'d> for &mut Sampler {
    type Error = Error;

    integers!(deserialize_u8 visit_u8, deserialize_u16 visit_u16, deserialize_u32 visit_u32, deserialize_u64 visit_u64);
    integers!(deserialize_i8 visit_i8, deserialize_i16 visit_i16, deserialize_i32 visit_i32, deserialize_i64 visit_i64);
    integers!(deserialize_u128 visit_u128);
    serde::forward_to_deserialize_any!(<V: Visitor<'d>> identifier ignored_any);

    fn is_human_readable(&self) -> bool {
        false
    }
    fn deserialize_any<V: Visitor<'d>>(self, _: V) -> Result<V::Value, Error> {
        Err(NEEDS_NAMES)
    }
    fn deserialize_i128<V: Visitor<'d>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_i128(*self.choose(&INTEGERS)?)
    }
    fn deserialize_f32<V: Visitor<'d>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_f32(self.float()?)
    }
    fn deserialize_f64<V: Visitor<'d>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_f64(self.float()?.into())
    }
    fn deserialize_bool<V: Visitor<'d>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(*self.choose(&[false, true])?)
    }
    fn deserialize_char<V: Visitor<'d>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_char(*self.choose(&['a', 'A', 'b', 'B'])?)
    }
    fn deserialize_str<V: Visitor<'d>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_str(self.choose(&TEXTS)?)
    }
    fn deserialize_string<V: Visitor<'d>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }
    /// Returns 16 bytes, the length of a UUID.
    fn deserialize_bytes<V: Visitor<'d>>(self, visitor: V) -> Result<V::Value, Error> {
        let first_half = [*self.choose(b"aAb\0")?; 8];
        let second_half = [*self.choose(b"aAb\0")?; 8];
        visitor.visit_bytes(&[first_half, second_half].concat())
    }
    fn deserialize_byte_buf<V: Visitor<'d>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }
    fn deserialize_option<V: Visitor<'d>>(self, visitor: V) -> Result<V::Value, Error> {
        let is_some = *self.choose(&[true, false])?;
        if is_some { visitor.visit_some(self) } else { visitor.visit_none() }
    }
    fn deserialize_unit<V: Visitor<'d>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }
    fn deserialize_unit_struct<V: Visitor<'d>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }
    fn deserialize_newtype_struct<V: Visitor<'d>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }
    fn deserialize_seq<V: Visitor<'d>>(self, visitor: V) -> Result<V::Value, Error> {
        let remaining = *self.choose(&LENGTHS)?;
        visitor.visit_seq(Items { remaining, sampler: self })
    }
    fn deserialize_map<V: Visitor<'d>>(self, visitor: V) -> Result<V::Value, Error> {
        let remaining = *self.choose(&LENGTHS)?;
        visitor.visit_map(Items { remaining, sampler: self })
    }
    fn deserialize_tuple<V: Visitor<'d>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Items { remaining: len, sampler: self })
    }
    fn deserialize_tuple_struct<V: Visitor<'d>>(self, _: &str, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }
    fn deserialize_struct<V: Visitor<'d>>(self, _: &str, names: &[&str], visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(names.len(), visitor)
    }
    fn deserialize_enum<V: Visitor<'d>>(self, _: &str, names: &[&str], visitor: V) -> Result<V::Value, Error> {
        let name = self.choose(names)?;
        visitor.visit_enum(Variant { name, sampler: self })
    }
}

/// Yields the given number of sequence items or map entries.
struct Items<'s> {
    remaining: usize,
    sampler: &'s mut Sampler,
}

impl<'d> de::SeqAccess<'d> for Items<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'d>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        if self.remaining == 0 {
            return Ok(None);
        }
        self.remaining -= 1;
        seed.deserialize(&mut *self.sampler).map(Some)
    }
}

impl<'d> de::MapAccess<'d> for Items<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'d>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }
    fn next_value_seed<S: DeserializeSeed<'d>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.sampler)
    }
}

/// Deserializes the enum variant with this name.
struct Variant<'s> {
    name: &'s str,
    sampler: &'s mut Sampler,
}

impl<'d> de::EnumAccess<'d> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'d>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        seed.deserialize(self.name.into_deserializer()).map(|variant| (variant, self))
    }
}

impl<'d> de::VariantAccess<'d> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }
    fn newtype_variant_seed<S: DeserializeSeed<'d>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.sampler)
    }
    fn tuple_variant<V: Visitor<'d>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Items { remaining: len, sampler: self.sampler })
    }
    fn struct_variant<V: Visitor<'d>>(self, names: &[&str], visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Items { remaining: names.len(), sampler: self.sampler })
    }
}
