//! An exact sum of cells, whose value does not depend on their order.
//!
//! Most sums fit into 128 bits, or into two floats. A sum that outgrows these, or that mixes types, continues with
//! integers of any size.

use num_bigint::{BigInt, BigUint, Sign};

use super::exact::{Dyadic, two_sum};
use crate::row::Value;

/// Floats hold all integers up to this one exactly.
const MAX_EXACT_INTEGER: u128 = 1 << f64::MANTISSA_DIGITS;
/// Maximum digits of a decimal after its point. Arrow's decimals have at most 76.
const MAX_SCALE: usize = u8::MAX as usize;

#[derive(Clone, Debug, Default)]
pub(super) enum Sum {
    #[default]
    Empty,
    Int(i128),
    /// The digits, and how many of them follow the point.
    Decimal(i128, u8),
    Duration(i128),
    /// A rounded sum and its rounding error.
    Float(f64, f64),
    Wide(Box<Wide>),
    /// Some cells cannot be added.
    Invalid,
}

/// A sum of numbers of any types and sizes.
#[derive(Clone, Debug, Default)]
pub(super) struct Wide {
    /// The sum of the integers and decimals, times ten to the power of `scale`.
    digits: BigInt,
    scale: u8,
    has_decimals: bool,
    /// The sum of the finite floats; `None` if there are no floats at all.
    floats: Option<Dyadic>,
    /// The sum of the infinities and NaNs, or zero.
    non_finite: f64,
}

impl Sum {
    /// Adds a cell that is not null.
    pub(super) fn add(&mut self, cell: &Value<'_>) {
        match cell {
            Value::Float(x) => self.add_float(*x),
            Value::Int(n) if self.try_add_int(*n) => {}
            _ => self.add_other(cell),
        }
    }

    #[inline(always)]
    pub(super) fn add_float(&mut self, x: f64) {
        if !self.try_add_float(x) {
            self.add_other(&Value::Float(x));
        }
    }

    /// Adds to a sum of integers. Returns false, and changes nothing, if the sum needs another form.
    #[inline(always)]
    pub(super) fn try_add_int(&mut self, n: i128) -> bool {
        let Self::Int(sum) = self else { return false };
        let Some(new_sum) = sum.checked_add(n) else { return false };
        *sum = new_sum;
        true
    }

    /// Like [`Sum::try_add_int`], for a sum of floats.
    #[inline(always)]
    pub(super) fn try_add_float(&mut self, x: f64) -> bool {
        let Self::Float(sum, error) = self else { return false };
        let (new_sum, rounded) = two_sum(*sum, x);
        let (new_error, lost) = two_sum(*error, rounded);
        if lost != 0.0 {
            return false;
        }

        *sum = new_sum;
        *error = new_error;
        true
    }

    #[inline(always)]
    pub(super) fn add_decimal(&mut self, digits: i128, scale: u8) {
        match self {
            Self::Decimal(sum, own)
                if *own == scale
                    && let Some(new_sum) = sum.checked_add(digits) =>
            {
                *sum = new_sum
            }
            Self::Empty => *self = Self::Decimal(digits, scale),
            _ => self.add_wide(Wide { digits: digits.into(), scale, has_decimals: true, ..Wide::default() }),
        }
    }

    pub(super) fn add_dyadic(&mut self, number: Dyadic) {
        self.add_wide(Wide { floats: Some(number), ..Wide::default() });
    }

    fn add_other(&mut self, cell: &Value<'_>) {
        let is_small = |n: &i128| n.unsigned_abs() <= MAX_EXACT_INTEGER;
        match (&mut *self, cell) {
            (Self::Invalid, _) => {}
            (_, Value::Bool(flag)) => self.add(&Value::Int((*flag).into())),
            (_, Value::Decimal(text)) => self.add_text_of_decimal(text),

            (Self::Empty, Value::Int(n)) => *self = Self::Int(*n),
            (Self::Empty, Value::Float(x)) if x.is_finite() => *self = Self::Float(*x, 0.0),
            (Self::Empty, Value::Duration(nanos)) => *self = Self::Duration(*nanos),
            (Self::Duration(sum), Value::Duration(nanos)) if let Some(new) = sum.checked_add(*nanos) => *sum = new,

            // JSON often mixes integers with floats.
            (Self::Float(..), Value::Int(n)) if is_small(n) => self.add_float(*n as f64),
            (Self::Int(sum), Value::Float(x)) if is_small(sum) => {
                *self = Self::Float(*sum as f64, 0.0);
                self.add_float(*x);
            }

            (_, Value::Int(n)) => self.add_wide(Wide { digits: (*n).into(), ..Wide::default() }),
            (_, Value::Float(x)) => self.add_wide(Wide::of_float(*x)),
            _ => *self = Self::Invalid,
        }
    }

    fn add_text_of_decimal(&mut self, text: &str) {
        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        if fraction.len() > MAX_SCALE {
            *self = Self::Invalid;
            return;
        }

        let scale = fraction.len() as u8;
        let digits = [whole, fraction].concat();
        if let Ok(small) = digits.parse() {
            return self.add_decimal(small, scale);
        }
        match digits.parse() {
            Ok(digits) => self.add_wide(Wide { digits, scale, has_decimals: true, ..Wide::default() }),
            Err(_) => *self = Self::Invalid,
        }
    }

    fn add_wide(&mut self, other: Wide) {
        *self = match std::mem::take(self).into_wide() {
            Some(mut wide) => {
                wide.add(other);
                Self::Wide(wide)
            }
            None => Self::Invalid,
        };
    }

    /// `None` unless it is a sum of numbers.
    fn into_wide(self) -> Option<Box<Wide>> {
        let wide = match self {
            Self::Wide(wide) => return Some(wide),
            Self::Duration(_) | Self::Invalid => return None,
            Self::Empty => Wide::default(),
            Self::Int(n) => Wide { digits: n.into(), ..Wide::default() },
            Self::Decimal(digits, scale) => {
                Wide { digits: digits.into(), scale, has_decimals: true, ..Wide::default() }
            }
            Self::Float(sum, error) => {
                let mut wide = Wide::of_float(sum);
                wide.add(Wide::of_float(error));
                wide
            }
        };
        Some(Box::new(wide))
    }

    /// Estimated bytes that it has allocated.
    #[inline(always)]
    pub(super) fn heap_bytes(&self) -> usize {
        if let Self::Wide(_) = self { 2 * size_of::<Wide>() } else { 0 }
    }

    /// Appends the sum for [`Sum::merge`].
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Empty => Value::Null.encode(out),
            Self::Invalid => Value::text(b"").encode(out),
            Self::Int(n) => Value::Int(*n).encode(out),
            Self::Duration(nanos) => Value::Duration(*nanos).encode(out),
            Self::Decimal(digits, scale) => {
                Value::Bool(true).encode(out);
                Value::Int(*digits).encode(out);
                Value::Int((*scale).into()).encode(out);
            }
            Self::Float(sum, error) => {
                Value::Float(*sum).encode(out);
                if *error == 0.0 { Value::Null.encode(out) } else { Value::Float(*error).encode(out) }
            }
            Self::Wide(wide) => wide.to_value().encode(out),
        }
    }

    /// Adds a sum that [`Sum::write`] has written. `None` if the bytes are damaged.
    pub(super) fn merge(&mut self, bytes: &mut &[u8]) -> Option<()> {
        match Value::decode_first(bytes)? {
            Value::Null => {}
            Value::Bool(_) => {
                let Value::Int(digits) = Value::decode_first(bytes)? else { return None };
                let Value::Int(scale) = Value::decode_first(bytes)? else { return None };
                self.add_decimal(digits, scale.try_into().ok()?);
            }
            Value::Float(sum) => {
                self.add_float(sum);
                if let Value::Float(error) = Value::decode_first(bytes)? {
                    self.add_float(error);
                }
            }
            Value::Tuple(items) => self.add_wide(Wide::of_items(&items)?),
            other => self.add(&other),
        }
        Some(())
    }

    /// The sum, in the widest type of its cells. `None` if they cannot be added.
    pub(super) fn total(self) -> Option<Value<'static>> {
        Some(match self {
            Self::Empty => Value::Null,
            Self::Int(n) => Value::Int(n),
            Self::Duration(nanos) => Value::Duration(nanos),
            Self::Float(sum, error) => Value::Float(sum + error),
            other => other.into_wide()?.total(),
        })
    }

    /// The mean of `count` cells. `None` if they cannot be added.
    pub(super) fn mean(self, count: u64) -> Option<Value<'static>> {
        const MICROSECOND: i128 = 1000;

        let sum = match self {
            _ if count == 0 => return Some(Value::Null),
            Self::Duration(nanos) => {
                return Some(Value::Duration(nanos / i128::from(count) / MICROSECOND * MICROSECOND));
            }
            Self::Int(n) => n as f64,
            Self::Float(sum, error) => sum + error,
            other => other.into_wide()?.nearest_float(),
        };
        Some(Value::Float(sum / count as f64))
    }

    /// The exact value of a sum of floats. `None` if one of them is not finite.
    pub(super) fn into_dyadic(self) -> Option<Dyadic> {
        let wide = self.into_wide()?;
        if wide.non_finite == 0.0 { Some(wide.floats.unwrap_or_default()) } else { None }
    }
}

fn power_of_ten(exponent: u8) -> BigInt {
    BigInt::from(10).pow(exponent.into())
}

impl Wide {
    fn of_float(x: f64) -> Self {
        if x.is_finite() {
            Self { floats: Some(Dyadic::of_float(x)), ..Self::default() }
        } else {
            Self { floats: Some(Dyadic::default()), non_finite: x, ..Self::default() }
        }
    }

    fn add(&mut self, mut other: Self) {
        if self.scale < other.scale {
            self.digits *= power_of_ten(other.scale - self.scale);
            self.scale = other.scale;
        } else if other.scale < self.scale {
            other.digits *= power_of_ten(self.scale - other.scale);
        }
        self.digits += other.digits;
        self.has_decimals |= other.has_decimals;

        if let Some(floats) = other.floats {
            self.floats.get_or_insert_default().add(floats);
            self.non_finite += other.non_finite;
        }
    }

    fn total(&self) -> Value<'static> {
        if self.floats.is_some() {
            return Value::Float(self.nearest_float());
        }
        if !self.has_decimals
            && let Ok(n) = i128::try_from(&self.digits)
        {
            return Value::Int(n);
        }

        let scale = usize::from(self.scale);
        let mut text = format!("{:0width$}", self.digits.magnitude(), width = scale + 1);
        if scale > 0 {
            text.insert(text.len() - scale, '.');
        }
        if self.digits.sign() == Sign::Minus {
            text.insert(0, '-');
        }
        Value::Decimal(text.into())
    }

    fn nearest_float(&self) -> f64 {
        if self.non_finite.is_nan() {
            // The bits of a NaN depend on the order of the additions that have made it.
            return f64::NAN;
        }
        if self.non_finite != 0.0 {
            return self.non_finite;
        }

        let unit = power_of_ten(self.scale);
        let mut sum = Dyadic::of_integer(self.digits.clone());
        if let Some(floats) = &self.floats {
            sum.add(floats.times(&Dyadic::of_integer(unit.clone())));
        }
        let divisor: &BigUint = unit.magnitude();
        sum.divided_by(divisor)
    }

    fn to_value(&self) -> Value<'static> {
        let bytes = |n: &BigInt| Value::Bytes(n.to_signed_bytes_le().into());
        let mut items = vec![bytes(&self.digits), Value::Int(self.scale.into()), Value::Bool(self.has_decimals)];
        if let Some(floats) = &self.floats {
            items.extend([bytes(&floats.mantissa), Value::Int(floats.exponent.into()), Value::Float(self.non_finite)]);
        }
        Value::Tuple(items)
    }

    /// Reverses [`Wide::to_value`].
    fn of_items(items: &[Value<'_>]) -> Option<Self> {
        let [Value::Bytes(digits), Value::Int(scale), Value::Bool(has_decimals), floats @ ..] = items else {
            return None;
        };
        let digits = BigInt::from_signed_bytes_le(digits);
        let scale = u8::try_from(*scale).ok()?;
        let mut wide = Self { digits, scale, has_decimals: *has_decimals, ..Self::default() };

        if let [Value::Bytes(mantissa), Value::Int(exponent), Value::Float(non_finite)] = floats {
            wide.floats = Some(Dyadic::new(BigInt::from_signed_bytes_le(mantissa), *exponent)?);
            wide.non_finite = *non_finite;
        }
        Some(wide)
    }
}
