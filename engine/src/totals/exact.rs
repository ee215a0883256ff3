//! Exact arithmetic on floats of any magnitude, for the sums that two floats cannot hold.

use num_bigint::{BigInt, BigUint, Sign};

/// Bits of a float's fraction, and the bias of its exponent.
const FRACTION_BITS: u32 = 52;
const EXPONENT_BIAS: i32 = 1023;
/// The exponents of sums of floats and of their squares lie within this distance of zero.
const MAX_EXPONENT: i32 = 4400;

/// The number `mantissa * 2^exponent`.
#[derive(Clone, Debug, Default)]
pub(super) struct Dyadic {
    pub(super) mantissa: BigInt,
    pub(super) exponent: i32,
}

impl Dyadic {
    /// `None` if no sum has such an exponent.
    pub(super) fn new(mantissa: BigInt, exponent: i128) -> Option<Self> {
        let exponent = i32::try_from(exponent).ok()?;
        if (-MAX_EXPONENT..=MAX_EXPONENT).contains(&exponent) { Some(Self { mantissa, exponent }) } else { None }
    }

    pub(super) fn of_integer(n: impl Into<BigInt>) -> Self {
        Self { mantissa: n.into(), exponent: 0 }
    }

    /// The value of a finite float.
    pub(super) fn of_float(x: f64) -> Self {
        if x == 0.0 {
            return Self::default();
        }

        let bits = x.abs().to_bits();
        let biased_exponent = (bits >> FRACTION_BITS) as i32;
        let mut mantissa = (bits & ((1 << FRACTION_BITS) - 1)) as i64;
        if biased_exponent > 0 {
            mantissa |= 1 << FRACTION_BITS;
        }
        if x < 0.0 {
            mantissa = -mantissa;
        }

        // Subnormal floats have the exponent of the smallest normal one.
        let exponent = biased_exponent.max(1) - EXPONENT_BIAS - FRACTION_BITS as i32;
        Self { mantissa: mantissa.into(), exponent }
    }

    pub(super) fn add(&mut self, other: Self) {
        if other.exponent < self.exponent {
            self.mantissa <<= self.exponent - other.exponent;
            self.exponent = other.exponent;
        }
        self.mantissa += other.mantissa << (other.exponent - self.exponent);
    }

    pub(super) fn times(&self, other: &Self) -> Self {
        Self { mantissa: &self.mantissa * &other.mantissa, exponent: self.exponent + other.exponent }
    }

    pub(super) fn negated(self) -> Self {
        Self { mantissa: -self.mantissa, ..self }
    }

    /// The float that is nearest to this number divided by `divisor`, which must not be zero.
    pub(super) fn divided_by(&self, divisor: &BigUint) -> f64 {
        // With this many bits in the quotient, its last bit can stand for the remainder without changing the rounding.
        const QUOTIENT_BITS: i64 = 66;

        let magnitude = self.mantissa.magnitude();
        let shift = QUOTIENT_BITS + divisor.bits() as i64 - magnitude.bits() as i64;
        let dividend = magnitude << shift.max(0);
        let divisor = divisor << (-shift).max(0);
        let quotient = &dividend / &divisor;
        let has_remainder = &quotient * &divisor != dividend;
        let quotient = u128::try_from(quotient).unwrap_or(u128::MAX) | u128::from(has_remainder);

        let nearest = scaled(quotient as f64, i64::from(self.exponent) - shift);
        if self.mantissa.sign() == Sign::Minus { -nearest } else { nearest }
    }

    /// The square root of this number divided by `divisor`. The quotient itself need not be in the range of floats.
    pub(super) fn root_of_quotient(mut self, divisor: &BigUint) -> f64 {
        let half_exponent = (self.mantissa.bits() as i32 + self.exponent).div_euclid(2);
        self.exponent -= 2 * half_exponent;
        scaled(self.divided_by(divisor).sqrt(), half_exponent.into())
    }
}

/// `x * 2^exponent`, for an `x` between 2^-128 and 2^128, or zero.
fn scaled(x: f64, exponent: i64) -> f64 {
    let power = |exponent: i64| f64::from_bits(((exponent + i64::from(EXPONENT_BIAS)) as u64) << FRACTION_BITS);

    // Beyond these exponents the result is zero or infinite anyway. A power of half the exponent is a normal float.
    let exponent = exponent.clamp(-1400, 1400);
    let half = exponent / 2;
    x * power(half) * power(exponent - half)
}

/// The rounded sum and its exact error (Knuth's TwoSum). The error is not finite after an overflow.
#[inline(always)]
pub fn two_sum(a: f64, b: f64) -> (f64, f64) {
    let sum = a + b;
    let rounded_b = sum - a;
    let rounded_a = sum - rounded_b;
    let error = (a - rounded_a) + (b - rounded_b);
    (sum, error)
}
