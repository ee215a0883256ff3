//! Encodes Python keys as bytes whose byte order is the order of the keys. Types sort as None, numbers, bytes, str,
//! tuples. Keys of one type sort as in Python.
//!
//! Numbers that Python considers equal (1, 1.0, True) have the same encoding, so their type is lost. If decoding would
//! return a different type, `encode` reports this, and the original key is stored in the record's value.
//!
//! A number is encoded as its integer part, truncated towards zero (two bytes for sign and length, then its bytes), and
//! its fraction. A key of any other type is first converted to a tuple that begins with `...` or `StopIteration`.
//! `typed` does this for tagged values (dates, times, Decimals and UUIDs), and `_codec/keys.py` for all others.

mod typed;

use gristmill_engine::row::{Column, Value};

use super::marshal::{Reader, mark, number};
use super::tags::{self, TAGGED};

const NONE: u8 = 0x10;
const NEGATIVE_INFINITY: u8 = 0x1f;
const NUMBER: u8 = 0x20;
const POSITIVE_INFINITY: u8 = 0x21;
const NAN: u8 = 0x22;
const BYTES: u8 = 0x30;
const STR: u8 = 0x40;
const TUPLE: u8 = 0x50;
/// Encodes the `...` that starts the tuple of a typed key. It is the highest type byte, so typed keys sort after all
/// others.
const TYPED: u8 = 0x60;
/// Follows an encoded number to mark a Decimal that is slightly above it: greater than that number, but less than the
/// next integer or float. The Decimal's fractional digits follow.
const ABOVE: u8 = 0xf0;
/// Marshalled prefix of an annotated key, `(StopIteration, key, extra)`. `extra` is the pickled original key, or the
/// fractional digits of a Decimal.
const ANNOTATED: &[u8] = b"(\x03\0\0\0S";
/// Marshalled prefix of a typed key, `(..., type name, sort key)`.
const TYPED_PREFIX: &[u8] = b"(\x03\0\0\0.";
/// The end of a tuple. It sorts before anything that may follow in a longer tuple.
const END: u8 = 0;

/// The two bytes of sign and length for zero. Other integers add their length to it, or subtract it if they are
/// negative.
const ZERO: u16 = 0x8000;
/// Maximum bytes of an integer part.
const MAX_INTEGER_BYTES: usize = 0x4000;
/// Marks a number without a fraction.
const WHOLE: u8 = 0x80;
const NEGATIVE_FRACTION: u8 = WHOLE - 1;
const POSITIVE_FRACTION: u8 = WHOLE + 1;
/// Deepest nesting of tuples.
const MAX_DEPTH: usize = 100;

/// Appends the encoding of a key. Returns whether [`decode`] restores the same key; `None` if `key` is invalid.
pub(crate) fn encode(key: &[u8], out: &mut Vec<u8>) -> Option<bool> {
    let plain = without_original(key);
    let mut reader = Reader(plain);
    let is_restorable = encode_item(&mut reader, out, 0)?;
    if !reader.is_empty() {
        return None;
    }

    let has_original = plain.len() != key.len();
    Some(is_restorable && !has_original)
}

/// Appends bytes for a cell that sort as its key does within a tuple. They cannot be decoded. This is the
/// [`Order`](gristmill_engine::totals::Order) of totals.
pub(crate) fn encode_cell(cell: &Value<'_>, out: &mut Vec<u8>) -> Option<()> {
    // Each type of time gets a byte above `TYPED`, in the order of the types' names.
    let put_time = |rank: u8, number: i128, out: &mut Vec<u8>| {
        out.push(TYPED + rank);
        put_whole(number, out);
    };

    match cell {
        Value::Date(days) => put_time(1, (*days).into(), out),
        Value::DateTime(nanos) => put_time(2, *nanos, out),
        Value::Instant(nanos) | Value::Zoned(nanos, _) => put_time(3, *nanos, out),
        Value::Time(nanos) => put_time(4, (*nanos).into(), out),
        Value::Duration(nanos) => put_time(5, *nanos, out),
        _ => encode_value(cell, out)?,
    }
    Some(())
}

/// Appends what [`encode`] gives for the tuple of a row's cells in these columns.
#[inline]
pub(crate) fn encode_cells(columns: &[Column<'_>], row: usize, out: &mut Vec<u8>) -> Option<()> {
    out.push(TUPLE);
    for column in columns {
        column.with_cell(
            row,
            #[inline(always)]
            |cell| encode_value(cell, out),
        )?;
    }
    out.push(END);
    Some(())
}

/// Appends the encoding of a tuple whose only item `append` encodes.
pub(crate) fn encode_single(out: &mut Vec<u8>, append: impl FnOnce(&mut Vec<u8>) -> Option<()>) -> Option<()> {
    out.push(TUPLE);
    append(out)?;
    out.push(END);
    Some(())
}

/// Appends the encoding of a cell within a tuple.
#[inline(always)]
fn encode_value(cell: &Value<'_>, out: &mut Vec<u8>) -> Option<()> {
    match cell {
        Value::Null => out.push(NONE),
        Value::Int(n) => put_whole(*n, out),
        Value::Float(x) => {
            encode_float(*x, out)?;
        }
        Value::Text(text) => {
            out.push(STR);
            put_escaped(text, out);
        }
        _ => encode_rare_value(cell, out)?,
    }
    Some(())
}

#[inline(never)]
fn encode_rare_value(cell: &Value<'_>, out: &mut Vec<u8>) -> Option<()> {
    if let Some(name) = typed::name(cell) {
        out.extend_from_slice(&[TUPLE, TYPED, STR]);
        put_escaped(name.as_bytes(), out);
        encode_value(&typed::content(cell)?, out)?;
        out.push(END);
        return Some(());
    }

    let mut key = Vec::new();
    tags::write(cell, mark::TUPLE, &mut key);
    let depth = 1;
    encode_item(&mut Reader(&key), out, depth).map(drop)
}

/// Appends the encoding of an integer. It copies a fixed number of bytes, which needs no call of `memcpy`.
#[inline(always)]
fn put_whole(n: i128, out: &mut Vec<u8>) {
    let magnitude = n.unsigned_abs();
    let unused_bytes = magnitude.leading_zeros() / 8;
    let len = (size_of::<u128>() as u32 - unused_bytes) as u16;
    let head = if n < 0 { ZERO - len } else { ZERO + len };
    let [head_high, head_low] = head.to_be_bytes();
    out.extend_from_slice(&[NUMBER, head_high, head_low]);

    let digits = magnitude.checked_shl(8 * unused_bytes).unwrap_or(0);
    let digits = if n < 0 { !digits } else { digits };
    let end = out.len() + usize::from(len);
    out.extend_from_slice(&digits.to_be_bytes());
    out.truncate(end);
    out.push(WHOLE);
}

/// Strips the pickled original from a key, which leaves the part that is compared.
pub(crate) fn without_original(key: &[u8]) -> &[u8] {
    let Some(mut items) = key.strip_prefix(ANNOTATED).map(Reader) else { return key };
    match items.value() {
        Some(plain) if items.0.starts_with(&[mark::BYTES]) => plain,
        _ => key,
    }
}

/// Names the type of a key for messages, such as `tuple(str, number)`. Returns `None` if the key is or contains
/// Python's None, which can occur in a column of any type.
pub(crate) fn type_name(key: &[u8]) -> Option<String> {
    fn name_of(key: &mut Reader<'_>, depth: usize) -> Option<String> {
        let value = key.value()?;
        if depth >= MAX_DEPTH {
            return None;
        }

        Some(match value[0] {
            mark::NONE => return None,
            mark::STR => "str".into(),
            mark::BYTES => "bytes".into(),
            _ if value.starts_with(TAGGED) => {
                let tagged = tags::read_value(&mut Reader(value))?;
                typed::name(&tagged).unwrap_or("number").into()
            }
            _ if value.starts_with(TYPED_PREFIX) => {
                let mut items = Reader(&value[TYPED_PREFIX.len()..]);
                let _type_mark = items.byte()?;
                let name = items.sized()?;
                String::from_utf8_lossy(name).into()
            }
            mark::TUPLE if !value.starts_with(ANNOTATED) => {
                let mut items = Reader(&value[1..]);
                let mut names = Vec::new();
                for _ in 0..items.len()? {
                    names.push(name_of(&mut items, depth + 1)?);
                }
                format!("tuple({})", names.join(", "))
            }
            _ => "number".into(),
        })
    }
    name_of(&mut Reader(without_original(key)), 0)
}

fn encode_item(key: &mut Reader<'_>, out: &mut Vec<u8>, depth: usize) -> Option<bool> {
    if let Some(rest @ [mark::INT | mark::LONG | mark::FLOAT, ..]) = key.0.strip_prefix(ANNOTATED) {
        key.0 = rest;
        encode_item(key, out, depth)?;
        out.push(ABOVE);
        key.byte()?;
        put_escaped(key.sized()?, out);
        return Some(false);
    }

    if key.0.starts_with(TAGGED) {
        let value = tags::read_value(key)?;
        let plain = typed::plain(&value)?;
        encode_item(&mut Reader(&plain), out, depth)?;
        return Some(false);
    }

    let kind = key.byte()?;
    let mut is_restorable = true;
    match kind {
        mark::NONE => out.push(NONE),
        mark::ELLIPSIS => out.push(TYPED),
        mark::TRUE | mark::FALSE => {
            let is_negative = false;
            let magnitude: &[u8] = if kind == mark::TRUE { &[1] } else { &[] };
            put_integer(is_negative, magnitude, out)?;
            out.push(WHOLE);
            is_restorable = false;
        }
        mark::INT => put_whole(key.number()?.into(), out),
        mark::LONG => {
            let digits = key.number()?;
            let bytes = read_magnitude(key, digits)?;
            put_integer(digits < 0, trimmed(&bytes), out)?;
            out.push(WHOLE);
        }
        mark::FLOAT => is_restorable = encode_float(key.float()?, out)?,
        mark::BYTES | mark::STR => {
            let len = key.len()?;
            let bytes = key.take(len)?;
            out.push(if kind == mark::STR { STR } else { BYTES });
            // A key outside of a tuple needs no end mark.
            if depth == 0 { out.extend_from_slice(bytes) } else { put_escaped(bytes, out) }
        }
        mark::TUPLE => {
            if depth == MAX_DEPTH {
                return None;
            }
            out.push(TUPLE);
            for _ in 0..key.len()? {
                is_restorable &= encode_item(key, out, depth + 1)?;
            }
            out.push(END);
        }
        _ => return None,
    }
    Some(is_restorable)
}

/// Appends the encoding of an integer part with this sign and magnitude.
fn put_integer(negative: bool, magnitude: &[u8], out: &mut Vec<u8>) -> Option<()> {
    if magnitude.len() > MAX_INTEGER_BYTES {
        return None;
    }

    let len = magnitude.len() as u16;
    out.push(NUMBER);
    let head = if negative { ZERO - len } else { ZERO + len };
    out.extend_from_slice(&head.to_be_bytes());
    out.extend(magnitude.iter().map(|byte| if negative { !byte } else { *byte }));
    Some(())
}

fn trimmed(bytes: &[u8]) -> &[u8] {
    let leading_zeros = bytes.iter().take_while(|byte| **byte == 0).count();
    &bytes[leading_zeros..]
}

/// Reads the digits of a `LONG` as a big-endian magnitude. The sign of `digit_count` is the sign of the number.
fn read_magnitude(key: &mut Reader<'_>, digit_count: i32) -> Option<Vec<u8>> {
    let len = (digit_count.unsigned_abs() as usize).checked_mul(size_of::<u16>())?;
    from_digits(key.take(len)?)
}

/// Converts Python's 15-bit digits, least significant first, into a big-endian magnitude.
fn from_digits(digits: &[u8]) -> Option<Vec<u8>> {
    if digits.len() > MAX_INTEGER_BYTES {
        return None;
    }

    let mut bytes = Vec::new();
    let mut pending = 0u32;
    let mut bits = 0;
    for digit in digits.as_chunks().0 {
        let digit = u16::from_le_bytes(*digit);
        pending |= u32::from(digit) << bits;
        bits += 15;
        while bits >= 8 {
            bytes.push(pending as u8);
            pending >>= 8;
            bits -= 8;
        }
    }

    bytes.push(pending as u8);
    bytes.reverse();
    Some(bytes)
}

/// Splits the absolute value of a normal float into `mantissa * 2^exponent`.
fn mantissa_and_exponent(x: f64) -> (u64, i32) {
    const FRACTION_BITS: u32 = 52;
    const IMPLICIT_ONE: u64 = 1 << FRACTION_BITS;
    const EXPONENT_MASK: u64 = 0x7ff;
    const EXPONENT_BIAS: i32 = 1023;

    let bits = x.to_bits();
    let fraction = bits & (IMPLICIT_ONE - 1);
    let biased_exponent = ((bits >> FRACTION_BITS) & EXPONENT_MASK) as i32;
    (IMPLICIT_ONE | fraction, biased_exponent - EXPONENT_BIAS - FRACTION_BITS as i32)
}

/// Appends the encoding of the integer part of a finite float, and returns its fraction.
#[inline]
fn put_whole_part(x: f64, out: &mut Vec<u8>) -> Option<f64> {
    /// Floats from here on have no fraction. Those below fit into 64 bits.
    const LARGE: f64 = (1u64 << 62) as f64;

    if x.abs() < LARGE {
        let whole = x as i64;
        put_whole(whole.into(), out);
        out.pop();
        return Some(x - whole as f64);
    }

    // Split the shift into whole bytes and remaining bits.
    let (mantissa, exponent) = mantissa_and_exponent(x);
    let shifted = u128::from(mantissa) << (exponent % 8);
    let mut magnitude = shifted.to_be_bytes().to_vec();
    magnitude.extend(std::iter::repeat_n(0, exponent as usize / 8));
    put_integer(x < 0.0, trimmed(&magnitude), out)?;
    Some(0.0)
}

fn encode_float(x: f64, out: &mut Vec<u8>) -> Option<bool> {
    if x.is_nan() {
        out.push(NAN);
    } else if x.is_infinite() {
        out.push(if x > 0.0 { POSITIVE_INFINITY } else { NEGATIVE_INFINITY });
    } else {
        let fraction = put_whole_part(x, out)?;
        if fraction == 0.0 {
            out.push(WHOLE);
            return Some(false);
        }

        let bytes = fraction.abs().to_be_bytes();
        if fraction > 0.0 {
            out.push(POSITIVE_FRACTION);
            out.extend_from_slice(&bytes);
        } else {
            out.push(NEGATIVE_FRACTION);
            out.extend(bytes.map(|byte| !byte));
        }
    }
    Some(true)
}

/// Escapes bytes so that a string sorts before longer strings that start with it: 0 becomes 0 255, and 0 0 marks the
/// end.
fn put_escaped(bytes: &[u8], out: &mut Vec<u8>) {
    let has_zero = bytes.iter().fold(false, |found, byte| found | (*byte == 0));
    if has_zero {
        for byte in bytes {
            out.push(*byte);
            if *byte == 0 {
                out.push(255);
            }
        }
    } else {
        out.extend_from_slice(bytes);
    }
    out.extend_from_slice(&[0, 0]);
}

/// Decodes a key and appends it in marshal's format. `None` if the bytes are not an encoded key.
pub(crate) fn decode(bytes: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let mut reader = Reader(bytes);
    decode_item(&mut reader, out, 0)?;
    if reader.is_empty() { Some(()) } else { None }
}

/// Formats an encoded key as it appears in an output line: text unchanged, tuples as JSON.
pub(crate) fn written(bytes: &[u8]) -> Vec<u8> {
    let mut marshalled = Vec::new();
    let mut out = Vec::new();
    let formatted = decode(bytes, &mut marshalled).and_then(|()| write(&mut Reader(&marshalled), &mut out, 0));
    match formatted {
        Some(()) => out,
        None => bytes.to_vec(),
    }
}

fn write(key: &mut Reader<'_>, out: &mut Vec<u8>, depth: usize) -> Option<()> {
    if let Some(rest) = key.0.strip_prefix(TYPED_PREFIX) {
        key.0 = rest;
        key.value()?;
        return write(key, out, depth);
    }

    if let Some(rest) = key.0.strip_prefix(ANNOTATED) {
        key.0 = rest;
        write(key, out, depth)?;
        key.value()?;
        return Some(());
    }

    match key.byte()? {
        mark::INT => out.extend_from_slice(key.number()?.to_string().as_bytes()),
        mark::LONG => {
            let digits = key.number()?;
            let magnitude = read_magnitude(key, digits)?;
            let magnitude = trimmed(&magnitude);
            if digits < 0 {
                out.push(b'-');
            }

            // Integers of more than 16 bytes are written in hexadecimal, which needs no arithmetic on large numbers.
            let text = match magnitude.len() {
                ..=16 => magnitude.iter().fold(0u128, |n, byte| n << 8 | u128::from(*byte)).to_string(),
                _ => format!("0x{}", hex::encode(magnitude)),
            };
            out.extend_from_slice(text.as_bytes());
        }
        mark::FLOAT => {
            let x = key.float()?;
            out.extend_from_slice(format!("{x:?}").as_bytes());
        }
        mark::BYTES | mark::STR => {
            let len = key.len()?;
            let text = key.take(len)?;
            if depth == 0 {
                out.extend_from_slice(text);
            } else {
                let json = serde_json::to_vec(&String::from_utf8_lossy(text)).ok()?;
                out.extend_from_slice(&json);
            }
        }
        mark::TUPLE => {
            out.push(b'[');
            for n in 0..key.len()? {
                if n > 0 {
                    out.extend_from_slice(b", ");
                }
                write(key, out, depth + 1)?;
            }
            out.push(b']');
        }
        // `null` in JSON, `None` outside of it.
        _ => out.extend_from_slice(if depth > 0 { b"null" } else { b"None" }),
    }
    Some(())
}

fn decode_item(bytes: &mut Reader<'_>, out: &mut Vec<u8>, depth: usize) -> Option<()> {
    let float = |x: f64, out: &mut Vec<u8>| {
        out.push(mark::FLOAT);
        out.extend_from_slice(&x.to_le_bytes());
    };
    let start = out.len();
    match bytes.byte()? {
        NONE => out.push(mark::NONE),
        TYPED => out.push(mark::ELLIPSIS),
        NEGATIVE_INFINITY => float(f64::NEG_INFINITY, out),
        POSITIVE_INFINITY => float(f64::INFINITY, out),
        NAN => float(f64::NAN, out),
        NUMBER => {
            let head = u16::from_be_bytes(bytes.array()?);
            let negative = head < ZERO;
            let magnitude = bytes.take(usize::from(head.abs_diff(ZERO)))?;
            let magnitude: Vec<u8> = magnitude.iter().map(|byte| if negative { !byte } else { *byte }).collect();
            let kind = bytes.byte()?;
            if kind == WHOLE {
                number(negative, &magnitude, out);
            } else {
                let fraction: [u8; 8] = bytes.array()?;
                let minus = kind < WHOLE;
                let fraction = f64::from_be_bytes(if minus { fraction.map(|byte| !byte) } else { fraction });
                // A float with a fraction has an integer part of at most 53 bits, so this conversion is exact.
                let whole = magnitude.iter().fold(0u64, |n, byte| n << 8 | u64::from(*byte));
                let absolute = whole as f64 + fraction;
                float(if minus { -absolute } else { absolute }, out);
            }
        }
        kind @ (BYTES | STR) => {
            let text = if depth == 0 { bytes.take_rest().to_vec() } else { unescaped(bytes)? };
            let type_mark = if kind == STR { mark::STR } else { mark::BYTES };
            super::marshal::begin(type_mark, text.len(), out);
            out.extend_from_slice(&text);
        }
        TUPLE => {
            let count_offset = out.len() + size_of_val(&mark::TUPLE);
            super::marshal::begin(mark::TUPLE, 0, out);
            let mut n = 0u32;
            while *bytes.0.first()? != END {
                decode_item(bytes, out, depth + 1)?;
                n += 1;
            }
            bytes.byte()?;
            out[count_offset..count_offset + size_of::<u32>()].copy_from_slice(&n.to_le_bytes());
        }
        _ => return None,
    }

    if let Some(rest) = bytes.0.strip_prefix(&[ABOVE]) {
        bytes.0 = rest;
        let fraction = unescaped(bytes)?;
        out.splice(start..start, ANNOTATED.iter().copied());
        super::marshal::begin(mark::STR, fraction.len(), out);
        out.extend_from_slice(&fraction);
    }
    Some(())
}

fn unescaped(bytes: &mut Reader<'_>) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    loop {
        match (bytes.byte()?, bytes.0.first()) {
            (0, Some(0)) => {
                bytes.byte()?;
                return Some(text);
            }
            (0, _) => {
                bytes.byte()?;
                text.push(0);
            }
            (byte, _) => text.push(byte),
        }
    }
}

#[cfg(test)]
mod tests;
