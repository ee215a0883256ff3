//! Order-preserving encodings of keys: bytes that compare like the text or the numbers that they encode. The engine
//! sorts keys by their raw bytes, so any other sort order must be encoded into the keys.
//!
//! No encoding is a prefix of another. Encodings can therefore be concatenated, and inverted for descending order.

/// Encodes text, terminated by a 0 byte. The byte 0 is therefore escaped as `1 1`, and the byte 1 as `1 2`.
pub(crate) fn text(mut key: &[u8], out: &mut Vec<u8>) {
    while let Some(position) = memchr::memchr2(0, 1, key) {
        out.extend_from_slice(&key[..position]);
        out.extend_from_slice(&[1, key[position] + 1]);
        key = &key[position + 1..];
    }
    out.extend_from_slice(key);
    out.push(0);
}

/// Flips all bits of an encoding, which reverses its sort order.
pub(crate) fn invert(encoded: &mut [u8]) {
    for b in encoded {
        *b = !*b;
    }
}

/// The encoding of 0. Positive numbers begin with a higher byte, negative numbers with a lower one.
const ZERO: u8 = 0x80;

/// The decimal number at the start of a text: an optional minus sign, then digits with at most one dot. If there are no
/// digits, the number is 0.
pub(crate) struct Number<'t> {
    pub(crate) negative: bool,
    whole: &'t [u8],
    fraction: &'t [u8],
    /// The text after the number.
    pub(crate) rest: &'t [u8],
}

impl<'t> Number<'t> {
    pub(crate) fn parse(text: &'t [u8]) -> Self {
        let (negative, text) = match text.strip_prefix(b"-") {
            Some(unsigned) => (true, unsigned),
            None => (false, text),
        };
        let (whole, rest) = digits(text);
        let (fraction, rest) = match rest.strip_prefix(b".") {
            Some(after_dot) => digits(after_dot),
            None => (&b""[..], rest),
        };
        Self { negative, whole, fraction, rest }
    }

    /// Number of leading zeros, including those after the dot; `None` if the number is 0.
    fn zeros(&self) -> Option<usize> {
        let mut all_digits = self.whole.iter().chain(self.fraction);
        all_digits.position(|digit| *digit != b'0')
    }

    pub(crate) fn is_zero(&self) -> bool {
        self.zeros().is_none()
    }

    pub(crate) fn is_whole(&self) -> bool {
        self.fraction.iter().all(|b| *b == b'0')
    }

    /// Encodes this number times ten to the power of `exponent`.
    ///
    /// The number is normalised to 0.DIGITS times a power of ten. The encoding consists of the power, the digits and a
    /// 0 byte. For negative numbers, all bits are inverted.
    pub(crate) fn encode(&self, exponent: i64, out: &mut Vec<u8>) {
        let Some(zeros) = self.zeros() else { return out.push(ZERO) };
        let start = out.len();
        let power = self.whole.len() as i64 - zeros as i64 + exponent;
        put_power(power, out);

        let whole_zeros = zeros.min(self.whole.len());
        let fraction_zeros = zeros - whole_zeros;
        out.extend_from_slice(&self.whole[whole_zeros..]);
        out.extend_from_slice(&self.fraction[fraction_zeros..]);
        while out.last() == Some(&b'0') {
            out.pop();
        }

        out.push(0);
        if self.negative {
            invert(&mut out[start..]);
        }
    }
}

/// Encodes an exponent as one byte greater than [`ZERO`]. An exponent outside `-62..=62` takes 8 more bytes.
fn put_power(power: i64, out: &mut Vec<u8>) {
    const BELOW_RANGE: u8 = 0x81;
    const BIAS: i64 = 0xc0;
    const ABOVE_RANGE: u8 = 0xff;

    match power {
        -62..=62 => out.push((BIAS + power) as u8),
        _ => {
            out.push(if power < 0 { BELOW_RANGE } else { ABOVE_RANGE });
            // With the sign bit flipped, the bytes sort like the number.
            let sortable = power ^ i64::MIN;
            out.extend_from_slice(&sortable.to_be_bytes());
        }
    }
}

/// Splits text after the digits at its start.
pub(crate) fn digits(text: &[u8]) -> (&[u8], &[u8]) {
    let digit_count = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    text.split_at(digit_count)
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Asserts that each group of keys sorts before the next one, and that its keys, separated by `|`, are equal.
    #[track_caller]
    pub(crate) fn ascends(encode: impl Fn(&[u8], &mut Vec<u8>), groups: &[&str]) {
        let encoded = |key: &str| {
            let mut out = Vec::new();
            encode(key.as_bytes(), &mut out);
            out
        };
        let equal =
            |group: &&str| group.split('|').map(encoded).reduce(|a, b| if a == b { a } else { panic!("{group}") });
        let keys: Vec<_> = groups.iter().map(equal).collect();
        keys.windows(2).zip(groups.windows(2)).for_each(|(keys, groups)| assert!(keys[0] < keys[1], "{groups:?}"));
    }

    /// A test key: a number in hundredths, how many leading and trailing zeros to pad it with, and a text.
    type Key = (i32, usize, Vec<u8>);

    fn key() -> impl Strategy<Value = Key> {
        let number = prop_oneof![-200..200, -20_000_000..20_000_000];
        (number, 0usize..3, prop::collection::vec(prop_oneof![0u8..3, 253u8..], 0..4))
    }

    fn encoded((hundredths, zeros, key): &Key, exponent: i64) -> Vec<u8> {
        let (sign, n, zeros) = (if *hundredths < 0 { "-" } else { "" }, hundredths.abs(), "0".repeat(*zeros));
        let mut out = Vec::new();
        Number::parse(format!("{sign}{zeros}{}.{:02}{zeros}", n / 100, n % 100).as_bytes()).encode(exponent, &mut out);
        text(key, &mut out);
        out
    }

    proptest! {
        /// Each key has a text after its number, so this also checks that no encoding is a prefix of another.
        #[test]
        fn encodings_compare_like_what_they_encode(
            a in key(),
            b in key(),
            exponent in prop_oneof![-70i64..70, Just(1 << 50)],
        ) {
            let [mut x, mut y] = [&a, &b].map(|key| encoded(key, exponent));
            let want = (a.0, &a.2).cmp(&(b.0, &b.2));
            prop_assert_eq!(x.cmp(&y), want);
            invert(&mut x);
            invert(&mut y);
            prop_assert_eq!(y.cmp(&x), want);
        }
    }
}
