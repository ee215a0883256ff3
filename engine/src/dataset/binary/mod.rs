//! The encoding of records between the steps of a dataset. The encoded bytes sort in the same order as the values, so
//! that the engine can sort keys of any type. They contain neither field names nor types.
//!
//! | value | bytes |
//! |---|---|
//! | integer, `char`, `bool` | big-endian in its own width; a signed one with the top bit flipped |
//! | float | big-endian bits, with the top bit flipped; all bits are flipped if the float is negative |
//! | string, bytes | each 0 byte escaped as 0 255, then the terminator 0 0; raw bytes if it is the whole record |
//! | `Option` | 0, or 1 and the value |
//! | sequence, map | 1 before each item or entry, and 0 at the end; the entries of a hash table are sorted |
//! | tuple, struct | its fields |
//! | enum | the number of the variant in two bytes, and its fields |

mod decoder;
mod encoder;
mod samples;

use std::borrow::Cow;
use std::fmt::Display;
use std::io::Write;

use serde::{Deserialize, Serialize};

use super::{Item, Record};
use decoder::Decoder;
use encoder::Encoder;
pub(super) use samples::samples;

/// Maximum bytes of a value with a [`fixed_size`].
pub(super) const MAX_FIXED: usize = 32;
/// The byte after a 0 in an encoded string: `ESCAPED` for a literal 0, `END` for the end of the string.
const ESCAPED: u8 = u8::MAX;
const END: u8 = 0;

/// Why a record cannot be encoded or decoded.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(pub(super) Cow<'static, str>);

/// The error for bytes that do not decode to a value of the type.
pub(super) const MISMATCH: Error = Error(Cow::Borrowed(
    "it does not deserialize what it has serialized, as with `deserialize_with` alone or a skipped variant; map it to a \
     plain struct or tuple first",
));
/// The error for types that need field names to be stored, which this encoding omits.
const NEEDS_NAMES: Error = Error(Cow::Borrowed(
    "records between steps have no field names, but it is untagged or dynamic, or flattens or omits fields; map it to \
     a plain struct or tuple first",
));

impl serde::ser::Error for Error {
    fn custom<T: Display>(message: T) -> Self {
        Self(message.to_string().into())
    }
}

impl serde::de::Error for Error {
    fn custom<T: Display>(message: T) -> Self {
        Self(message.to_string().into())
    }
}

/// Whether the collection type `I` is a hash table, whose iteration order differs from run to run.
#[inline(always)]
pub(super) fn is_hashed<I: IntoIterator>() -> bool {
    // The size check is a compile-time constant that is false for vectors, so they skip the comparison of type names.
    if size_of::<I::IntoIter>() <= 2 * size_of::<usize>() {
        return false;
    }

    let name = std::any::type_name::<I>().split('<').next().unwrap_or_default();
    name.ends_with("HashSet") || name.ends_with("HashMap")
}

/// Writes a value.
#[inline(always)]
pub(crate) fn encode<T: Serialize + ?Sized>(value: &T, out: impl Write) -> Result<(), Error> {
    value.serialize(&mut Encoder { out, is_whole: true })
}

/// Calls `f` with the encoding of a value. Short encodings use a buffer on the stack.
#[inline(always)]
pub(super) fn with_encoded<T: Item + ?Sized, R>(value: &T, f: impl FnOnce(&[u8]) -> R) -> Result<R, Error> {
    const SHORT: usize = 64;
    if let Some(bytes) = value.encoded() {
        return Ok(f(bytes));
    }

    let mut short = [0; SHORT];
    let mut room = &mut short[..];
    if encode(value, &mut room).is_ok() {
        let len = SHORT - room.len();
        return Ok(f(&short[..len]));
    }

    let mut long = Vec::with_capacity(4 * SHORT);
    encode(value, &mut long)?;
    Ok(f(&long))
}

/// Reads a value from exactly the bytes that [`encode`] wrote.
#[inline(always)]
pub(crate) fn decode<'b, T: Deserialize<'b>>(bytes: &'b [u8]) -> Result<T, Error> {
    let mut decoder = Decoder::new(bytes);
    let value = T::deserialize(&mut decoder)?;
    if decoder.rest.is_empty() { Ok(value) } else { Err(MISMATCH) }
}

/// The encoded size of a type that consists only of integers. `None` for other types, and above [`MAX_FIXED`] bytes.
pub(super) fn fixed_size<T: Record>() -> Option<usize> {
    let mut decoder = Decoder::new(&[0; MAX_FIXED]);
    T::deserialize(&mut decoder).ok()?;
    if !decoder.has_only_integers {
        return None;
    }
    Some(MAX_FIXED - decoder.rest.len())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    enum Shape {
        Unit,
        Name(String),
        Pair(i8, Option<bool>),
        Fields { list: Vec<String>, map: BTreeMap<i64, char>, wide: (i128, u16) },
    }

    fn text() -> impl Strategy<Value = String> {
        "[\0\u{1}aÿ]{0,3}"
    }

    fn shape() -> impl Strategy<Value = Shape> {
        let wide = (prop_oneof![-1..2_i128, any::<i128>()], any::<u16>());
        prop_oneof![
            Just(Shape::Unit),
            text().prop_map(Shape::Name),
            (-2..2_i8, any::<Option<bool>>()).prop_map(|(a, b)| Shape::Pair(a, b)),
            (vec(text(), 0..2), btree_map(-2..2_i64, any::<char>(), 0..2), wide)
                .prop_map(|(list, map, wide)| Shape::Fields { list, map, wide }),
        ]
    }

    fn encoded(value: &impl Serialize) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode(value, &mut bytes).unwrap();
        bytes
    }

    proptest! {
        #[test]
        fn encodings_round_trip_and_sort_like_values(a in (shape(), text()), b in (shape(), text())) {
            prop_assert_eq!(&decode::<(Shape, String)>(&encoded(&a)).unwrap(), &a);
            prop_assert_eq!(encoded(&a).cmp(&encoded(&b)), a.cmp(&b));
            prop_assert_eq!(encoded(&a.1).cmp(&encoded(&b.1)), a.1.cmp(&b.1));
        }

        #[test]
        fn floats_keep_their_bits_and_sort_totally([a, b] in any::<[u64; 2]>().prop_map(|bits| bits.map(f64::from_bits))) {
            prop_assert_eq!(decode::<f64>(&encoded(&a)).unwrap().to_bits(), a.to_bits());
            prop_assert_eq!(encoded(&a).cmp(&encoded(&b)), a.total_cmp(&b));
            let (a, b) = (a as f32, b as f32);
            prop_assert_eq!(decode::<f32>(&encoded(&a)).unwrap().to_bits(), a.to_bits());
            prop_assert_eq!(encoded(&a).cmp(&encoded(&b)), a.total_cmp(&b));
        }

        #[test]
        fn a_truncated_or_extended_encoding_is_rejected(value in shape(), cut in any::<prop::sample::Index>()) {
            let bytes = encoded(&value);
            prop_assert!(decode::<Shape>(&bytes[..cut.index(bytes.len())]).is_err());
            prop_assert!(decode::<Shape>(&[&bytes[..], &[0]].concat()).is_err());
        }
    }

    #[test]
    fn only_small_types_of_integers_have_a_fixed_size() {
        assert_eq!([fixed_size::<()>(), fixed_size::<(u8, [i32; 2], bool)>()], [Some(0), Some(10)]);
        let others = [fixed_size::<(u8, f64)>(), fixed_size::<Option<u8>>(), fixed_size::<(String,)>()];
        let more = [fixed_size::<String>(), fixed_size::<Vec<u8>>(), fixed_size::<Shape>(), fixed_size::<[u64; 5]>()];
        assert_eq!((others, more), ([None; 3], [None; 4]));
    }

    #[test]
    fn types_that_need_the_names_of_fields_are_rejected() {
        #[derive(Serialize)]
        struct Sparse {
            #[serde(skip_serializing_if = "Option::is_none")]
            field: Option<u8>,
        }
        assert_eq!(encode(&Sparse { field: None }, Vec::new()).unwrap_err().0, NEEDS_NAMES.0);
        assert_eq!(decode::<serde_json::Value>(&encoded(&serde_json::json!(1))).unwrap_err().0, NEEDS_NAMES.0);
    }
}
