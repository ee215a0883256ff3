//! Parses the usual form of a number in CSV, such as `-12.50`, in one pass over its bytes. `cells` parses all other
//! forms, and gives the same results for this one.
//!
//! With the number parser of `jiter` in its place, totals over six inferred columns took 1.24 times the processor time,
//! and 2.5 times with decimal commas.

/// So many digits always fit into an `i64`.
const MAX_LEN: usize = 18;
/// A float holds every integer up to this one.
const MAX_EXACT: u64 = 1 << f64::MANTISSA_DIGITS;

/// An optional minus sign and digits, with at most one decimal mark between them.
#[derive(Clone, Copy)]
pub(super) struct Number {
    is_negative: bool,
    /// All digits, as if there were no mark.
    digits: u64,
    /// The number of digits after the mark.
    places: u32,
    /// Whether it begins with a needless zero, as `01234` does.
    pub(super) is_padded: bool,
}

impl Number {
    /// `None` if the text has any other form, or is too long.
    #[inline]
    pub(super) fn parse(text: &[u8], mark: u8) -> Option<Self> {
        let magnitude = text.strip_prefix(b"-").unwrap_or(text);
        if magnitude.len() > MAX_LEN || !magnitude.first()?.is_ascii_digit() {
            return None;
        }

        let mut digits = 0;
        let mut places = 0;
        for (position, byte) in magnitude.iter().enumerate() {
            if byte.is_ascii_digit() {
                digits = 10 * digits + u64::from(byte - b'0');
            } else if *byte == mark && places == 0 && position + 1 < magnitude.len() {
                places = (magnitude.len() - position - 1) as u32;
            } else {
                return None;
            }
        }

        let is_negative = magnitude.len() < text.len();
        let is_padded = matches!(magnitude, [b'0', b'0'..=b'9', ..]);
        Some(Self { is_negative, digits, places, is_padded })
    }

    /// `None` if it has a decimal mark.
    #[inline]
    pub(super) fn int(self) -> Option<i64> {
        if self.places > 0 {
            return None;
        }

        let magnitude = self.digits as i64;
        Some(if self.is_negative { -magnitude } else { magnitude })
    }

    /// The nearest float. `None` if the digits are too many for this method.
    #[inline]
    pub(super) fn float(self) -> Option<f64> {
        if self.digits > MAX_EXACT {
            return None;
        }

        // Both operands are exact, so the division rounds only once.
        let magnitude = self.digits as f64 / 10u64.pow(self.places) as f64;
        Some(if self.is_negative { -magnitude } else { magnitude })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 5000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn numbers_equal_those_of_the_standard_library(text in "-?[0-9]{0,20}[-.]?[0-9]{0,9}[.e]?") {
            let number = Number::parse(text.as_bytes(), b'.');
            if let Some(int) = number.and_then(Number::int) {
                prop_assert_eq!(text.parse::<i64>().ok(), Some(int));
            }
            if let Some(float) = number.and_then(Number::float) {
                prop_assert_eq!(text.parse::<f64>().ok().map(f64::to_bits), Some(float.to_bits()));
            }
        }
    }

    #[test]
    fn the_mark_can_be_chosen() {
        assert_eq!(Number::parse(b"-12,50", b',').and_then(Number::float), Some(-12.5));
        assert!(Number::parse(b"12.50", b',').is_none());
    }
}
