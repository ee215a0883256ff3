//! Reads Python's `marshal` format, version 2. Supports only what jobs need: finding the end of a value, reading
//! dictionaries and numbers, and the headers of lists and tuples.
//!
//! Source: `Python/marshal.c` of CPython. Version 2 has no references and has not changed since Python 2.5; every
//! Python 3 can write it.

/// The bytes that mark types.
pub(crate) mod mark {
    pub(crate) const NULL: u8 = b'0';
    pub(crate) const NONE: u8 = b'N';
    pub(crate) const ELLIPSIS: u8 = b'.';
    pub(crate) const STOP_ITERATION: u8 = b'S';
    pub(crate) const TRUE: u8 = b'T';
    pub(crate) const FALSE: u8 = b'F';
    pub(crate) const INT: u8 = b'i';
    pub(crate) const LONG: u8 = b'l';
    pub(crate) const FLOAT: u8 = b'g';
    pub(crate) const COMPLEX: u8 = b'y';
    pub(crate) const BYTES: u8 = b's';
    pub(crate) const STR: u8 = b'u';
    pub(crate) const TUPLE: u8 = b'(';
    pub(crate) const LIST: u8 = b'[';
    pub(crate) const DICT: u8 = b'{';
}

/// A cursor over marshalled data: the bytes that are still unread.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'m>(pub(crate) &'m [u8]);

/// Deepest nesting of dictionaries. Anything deeper is treated as damaged.
const MAX_DEPTH: usize = 2000;
/// A `LONG` has digits of this many bits, each stored in two bytes.
const DIGIT_BITS: u32 = 15;
const DIGIT_MASK: u16 = (1 << DIGIT_BITS) - 1;

impl<'m> Reader<'m> {
    pub(crate) fn take(&mut self, n: usize) -> Option<&'m [u8]> {
        let (taken, rest) = self.0.split_at_checked(n)?;
        self.0 = rest;
        Some(taken)
    }

    /// Reads `N` bytes.
    #[inline]
    pub(crate) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*bytes)
    }

    #[inline]
    pub(crate) fn float(&mut self) -> Option<f64> {
        self.array().map(f64::from_le_bytes)
    }

    #[inline]
    pub(crate) fn take_rest(&mut self) -> &'m [u8] {
        std::mem::take(&mut self.0)
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn byte(&mut self) -> Option<u8> {
        Some(self.take(1)?[0])
    }

    /// Reads a signed 32-bit integer.
    pub(crate) fn number(&mut self) -> Option<i32> {
        let (bytes, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(i32::from_le_bytes(*bytes))
    }

    /// Reads a 32-bit length; `None` if it is negative.
    pub(crate) fn len(&mut self) -> Option<usize> {
        usize::try_from(self.number()?).ok()
    }

    /// Reads length-prefixed bytes.
    pub(crate) fn sized(&mut self) -> Option<&'m [u8]> {
        let len = self.len()?;
        self.take(len)
    }

    /// The bytes of the next value.
    pub(crate) fn value(&mut self) -> Option<&'m [u8]> {
        let before = self.0;
        self.skip()?;
        Some(&before[..before.len() - self.0.len()])
    }

    fn skip(&mut self) -> Option<()> {
        // `remaining` is the number of values still to skip in the innermost open dictionary. `enclosing` is a stack of
        // the counts of the enclosing levels, needed because a dictionary has an end mark instead of a length.
        let mut remaining = 1usize;
        let mut enclosing = Vec::new();

        while remaining > 0 || !enclosing.is_empty() {
            let kind = self.byte()?;
            if remaining == 0 && kind == mark::NULL {
                remaining = enclosing.pop()?;
                continue;
            }

            remaining = remaining.saturating_sub(1);
            match kind {
                mark::NONE | mark::TRUE | mark::FALSE | mark::ELLIPSIS | mark::STOP_ITERATION => {}
                mark::INT => drop(self.take(4)?),
                mark::FLOAT => drop(self.take(8)?),
                mark::COMPLEX => drop(self.take(16)?),
                mark::LONG => {
                    let digits = self.number()?.unsigned_abs() as usize;
                    self.take(digits.checked_mul(2)?)?;
                }
                mark::BYTES | mark::STR => drop(self.sized()?),
                mark::TUPLE | mark::LIST => remaining = remaining.checked_add(self.len()?)?,
                mark::DICT if enclosing.len() < MAX_DEPTH => {
                    enclosing.push(remaining);
                    remaining = 0;
                }
                _ => return None,
            }
        }
        Some(())
    }

    /// Calls `visit` with each key of a dictionary, the number of its values, and their bytes. `visit` returns `None`
    /// to stop.
    pub(crate) fn groups(&mut self, mut visit: impl FnMut(&'m [u8], usize, &'m [u8]) -> Option<()>) -> Option<()> {
        if self.byte()? != mark::DICT {
            return None;
        }

        while *self.0.first()? != mark::NULL {
            let key = self.value()?;
            let list = self.value()?;
            match list.split_first()? {
                (&mark::LIST, rest) => {
                    let mut rest = Reader(rest);
                    let n = rest.len()?;
                    visit(key, n, rest.0)?;
                }
                // A pickled list.
                (&mark::BYTES, _) => visit(key, 1, list)?,
                _ => return None,
            }
        }
        Some(())
    }
}

/// Appends the header of a list or tuple with `n` items.
pub(crate) fn begin(kind: u8, n: usize, out: &mut Vec<u8>) {
    out.push(kind);
    out.extend_from_slice(&(n as u32).to_le_bytes());
}

/// Reads a `LONG` integer whose type mark was already consumed; `None` if it has more than 127 bits.
pub(crate) fn long(reader: &mut Reader<'_>) -> Option<i128> {
    let digits = reader.number()?;
    let len = (digits.unsigned_abs() as usize).checked_mul(2)?;
    let (magnitude, _) = reader.take(len)?.as_chunks();

    let mut n = 0i128;
    for digit in magnitude.iter().rev() {
        let would_overflow = n >= 1 << (i128::BITS - 1 - DIGIT_BITS);
        if would_overflow {
            return None;
        }
        let digit = u16::from_le_bytes(*digit) & DIGIT_MASK;
        n = (n << DIGIT_BITS) | i128::from(digit);
    }
    Some(if digits < 0 { -n } else { n })
}

/// Appends an integer in marshal's format.
pub(crate) fn number(negative: bool, magnitude: &[u8], out: &mut Vec<u8>) {
    if magnitude.len() <= size_of::<i32>() {
        let absolute = magnitude.iter().fold(0i64, |n, byte| n << 8 | i64::from(*byte));
        let signed = if negative { -absolute } else { absolute };
        if let Ok(small) = i32::try_from(signed) {
            out.push(mark::INT);
            out.extend_from_slice(&small.to_le_bytes());
            return;
        }
    }

    let digits = to_digits(magnitude);
    let len = digits.len() as i32;
    let signed_len = if negative { -len } else { len };
    out.push(mark::LONG);
    out.extend_from_slice(&signed_len.to_le_bytes());
    for digit in &digits {
        out.extend_from_slice(&digit.to_le_bytes());
    }
}

fn to_digits(magnitude: &[u8]) -> Vec<u16> {
    let mut digits = Vec::new();
    let mut pending = 0u32;
    let mut bits = 0;
    for byte in magnitude.iter().rev() {
        pending |= u32::from(*byte) << bits;
        bits += 8;
        if bits >= DIGIT_BITS {
            digits.push(pending as u16 & DIGIT_MASK);
            pending >>= DIGIT_BITS;
            bits -= DIGIT_BITS;
        }
    }

    digits.push(pending as u16);
    while digits.last() == Some(&0) {
        digits.pop();
    }
    digits
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As `marshal.dumps({"a": [1, -2.5, (None, b"x")], 7: [{True: [2**40]}]}, 2)` writes it.
    const DICT: &[u8] = b"{u\x01\0\0\0a[\x03\0\0\0i\x01\0\0\0g\0\0\0\0\0\0\x04\xc0(\x02\0\0\0Ns\x01\0\0\0x\
        i\x07\0\0\0[\x01\0\0\0{T[\x01\0\0\0l\x03\0\0\0\0\0\0\0\0\x0400";

    #[test]
    fn groups_of_a_dictionary_are_found() {
        let mut got = Vec::new();
        let mut reader = Reader(DICT);
        let group = |key, n, values: &[u8]| {
            got.push((key, n, values.len()));
            Some(())
        };
        reader.groups(group).unwrap();
        assert_eq!(got, [(&b"u\x01\0\0\0a"[..], 3, 5 + 9 + 12), (&b"i\x07\0\0\0"[..], 1, 19)]);
    }

    #[test]
    fn truncated_and_unknown_values_are_rejected() {
        assert_eq!(Reader(DICT).value(), Some(DICT));
        for n in 0..DICT.len() {
            assert_eq!(Reader(&DICT[..n]).value(), None, "{n} bytes");
            assert!(n == DICT.len() - 1 || Reader(&DICT[..n]).groups(|_, _, _| Some(())).is_none(), "{n} bytes");
        }
        assert_eq!(Reader(b"z\x01a").value(), None);
        assert_eq!(Reader(b"(\xff\xff\xff\xff").value(), None);
        assert_eq!(Reader(b"0").value(), None);
        assert_eq!(Reader(&b"[\x01\0\0\0".repeat(3000)).value(), None);
    }
}
