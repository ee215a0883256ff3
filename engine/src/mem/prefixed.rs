//! Length-prefixed byte strings. A length below 255 takes one byte. A longer length is written as the byte 255,
//! followed by the length in 32 bits, little-endian.

use super::hash::pack;

/// Marker byte for lengths of 255 or more. The 32-bit length follows it.
pub(crate) const LONG: u8 = u8::MAX;

/// Appends a string of less than 4 GiB.
#[inline(always)]
pub(crate) fn put(bytes: &[u8], out: &mut Vec<u8>) {
    match u8::try_from(bytes.len()) {
        Ok(len) if len < LONG => {
            out.push(len);
            append(bytes, out);
        }
        _ => put_with(out, |out| out.extend_from_slice(bytes)),
    }
}

/// Appends bytes without their length. Up to 32 bytes are copied with two stores, which avoids calling `memcpy`.
#[inline(always)]
pub(crate) fn append(bytes: &[u8], out: &mut Vec<u8>) {
    if bytes.len() > 32 {
        return out.extend_from_slice(bytes);
    }

    let len = out.len() + bytes.len();
    if let (Some(first), Some(last)) = (bytes.first_chunk::<16>(), bytes.last_chunk::<16>()) {
        out.extend_from_slice(first);
        out.truncate(len - last.len());
        return out.extend_from_slice(last);
    }

    let padded = pack(bytes).map(u64::to_le_bytes);
    out.extend_from_slice(padded.as_flattened());
    out.truncate(len);
}

/// Calls `write` to append a string, and prefixes that string with its length.
#[inline(always)]
pub(crate) fn put_with(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    out.push(LONG);
    let start = out.len();
    write(out);
    match u8::try_from(out.len() - start) {
        Ok(len) if len < LONG => out[start - 1] = len,
        _ => insert_length(out, start),
    }
}

#[cold]
fn insert_length(out: &mut Vec<u8>, start: usize) {
    let len = out.len() - start;
    assert!(u32::try_from(len).is_ok(), "keys and values have less than 4 GiB");
    out.splice(start..start, (len as u32).to_le_bytes());
}

/// Splits `bytes` into its first length-prefixed string and the rest. `None` if that string is truncated.
#[inline(always)]
pub(crate) fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    match bytes.split_first()? {
        (&LONG, rest) => {
            let (len, rest) = rest.split_first_chunk()?;
            rest.split_at_checked(u32::from_le_bytes(*len) as usize)
        }
        (&len, rest) => rest.split_at_checked(usize::from(len)),
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn strings_are_read_back_unless_they_are_cut_short(
            string in prop_oneof![vec(any::<u8>(), 0..35), vec(any::<u8>(), 253..258)],
            rest in vec(any::<u8>(), 0..3),
        ) {
            let mut bytes = vec![7];
            put(&string, &mut bytes);
            prop_assert!((1..bytes.len()).all(|end| split(&bytes[1..end]).is_none()));
            bytes.extend(&rest);
            prop_assert_eq!(split(&bytes[1..]), Some((&string[..], &rest[..])));
        }
    }
}
