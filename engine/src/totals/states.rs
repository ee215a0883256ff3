//! What each function remembers about a group: how it adds cells, and how partial states are written and merged.

use std::cmp::Ordering;

use num_bigint::BigUint;

use super::exact::Dyadic;
use super::sum::Sum;
use super::{AHEAD, Aggregate, Function, Order, compare_scalars, put_ordered, shown};
use crate::format::records::DAMAGED;
use crate::mem::huge_pages::reserve_for_random_access;
use crate::mem::prefetch::prefetch;
use crate::row::{Column, Value};

/// Estimated bytes that an allocation takes besides its content.
const ALLOCATION_BYTES: usize = 32;

/// What a state needs in order to add a cell.
pub(super) struct Adding {
    order: Order,
    /// Set if the cells are the digits of decimals with this scale.
    pub(super) scale: Option<u8>,
    is_lenient: bool,
    /// Bytes that the states have allocated.
    heap_bytes: usize,
}

trait State: Default + Send + Sync + 'static {
    fn add(&mut self, cell: &Value<'_>, adding: &mut Adding) -> Result<(), String>;

    fn write(&self, out: &mut Vec<u8>);

    /// Adds the written state of later rows, from the start of `bytes`. `None` if it is damaged.
    fn merge(&mut self, bytes: &mut &[u8], adding: &mut Adding) -> Option<()>;

    /// Appends the result as an encoded value. `None` if the cells cannot be added.
    fn finish(self, out: &mut Vec<u8>) -> Option<()>;
}

/// The states of one aggregate, by the number of their group.
pub(super) trait States: Send + Sync {
    /// Adds each cell to the group with its number. There are now `group_count` groups.
    fn add(&mut self, cells: &Column<'_>, scale: Option<u8>, groups: &[u32], group_count: usize) -> Result<(), String>;

    fn write(&self, group: usize, out: &mut Vec<u8>);

    fn bytes(&self) -> usize;

    fn clear(&mut self);

    /// Merges the states at the start of the partials of one group. Appends the result if `is_last`, and else the state.
    fn merge(&self, partials: &mut [&[u8]], is_last: bool, out: &mut Vec<u8>) -> Result<(), String>;
}

/// The states of an aggregate. `None` for [`Function::CountDistinct`], which keeps its values instead.
pub(super) fn of(aggregate: &Aggregate, order: Order) -> Option<Box<dyn States>> {
    fn boxed<S: State>(adding: Adding) -> Option<Box<dyn States>> {
        Some(Box::new(ByGroup::<S> { states: Vec::new(), adding }))
    }

    let adding = Adding { order, scale: None, is_lenient: aggregate.is_lenient, heap_bytes: 0 };
    match aggregate.function {
        Function::CountDistinct => None,
        Function::Count => boxed::<Count>(adding),
        Function::Sum => boxed::<Sum>(adding),
        Function::Mean => boxed::<Mean>(adding),
        Function::Std => boxed::<Spread>(adding),
        Function::Min => boxed::<Extreme<false>>(adding),
        Function::Max => boxed::<Extreme<true>>(adding),
        Function::First => boxed::<Edge<false>>(adding),
        Function::Last => boxed::<Edge<true>>(adding),
        Function::List => boxed::<List>(adding),
    }
}

struct ByGroup<S> {
    states: Vec<S>,
    adding: Adding,
}

impl<S: State> States for ByGroup<S> {
    fn add(&mut self, cells: &Column<'_>, scale: Option<u8>, groups: &[u32], group_count: usize) -> Result<(), String> {
        reserve_for_random_access(&mut self.states, group_count);
        self.states.resize_with(group_count, S::default);
        self.adding.scale = scale;

        let states = &mut self.states[..];
        let adding = &mut self.adding;
        let later_groups = groups.get(AHEAD..).unwrap_or_default();
        cells.zip(
            groups.iter().enumerate(),
            #[inline(always)]
            |cell, (row, group)| {
                if let Some(later) = later_groups.get(row) {
                    prefetch(states.as_ptr().wrapping_add(*later as usize).addr());
                }
                states[*group as usize].add(cell, adding)
            },
        )
    }

    fn write(&self, group: usize, out: &mut Vec<u8>) {
        self.states[group].write(out);
    }

    fn bytes(&self) -> usize {
        size_of_val(&self.states[..]) + self.adding.heap_bytes
    }

    fn clear(&mut self) {
        self.states.clear();
        self.adding.heap_bytes = 0;
    }

    fn merge(&self, partials: &mut [&[u8]], is_last: bool, out: &mut Vec<u8>) -> Result<(), String> {
        let mut adding = Adding { ..self.adding };
        let mut state = S::default();
        for partial in partials {
            state.merge(partial, &mut adding).ok_or(DAMAGED)?;
        }

        if !is_last {
            state.write(out);
            return Ok(());
        }
        match state.finish(out) {
            Some(()) => {}
            None if adding.is_lenient => Value::Null.encode(out),
            None => return Err("a group has both durations and numbers, which cannot be added".into()),
        }
        Ok(())
    }
}

#[derive(Default)]
struct Count(u64);

impl State for Count {
    #[inline(always)]
    fn add(&mut self, cell: &Value<'_>, _: &mut Adding) -> Result<(), String> {
        self.0 += u64::from(!matches!(cell, Value::Null));
        Ok(())
    }

    fn write(&self, out: &mut Vec<u8>) {
        Value::Int(self.0.into()).encode(out);
    }

    fn merge(&mut self, bytes: &mut &[u8], _: &mut Adding) -> Option<()> {
        let Value::Int(count) = Value::decode_first(bytes)? else { return None };
        self.0 = self.0.checked_add(count.try_into().ok()?)?;
        Some(())
    }

    fn finish(self, out: &mut Vec<u8>) -> Option<()> {
        self.write(out);
        Some(())
    }
}

#[cold]
fn refuse_summand(cell: &Value<'_>, adding: &Adding) -> Result<(), String> {
    let advice = match cell {
        _ if adding.is_lenient => return Ok(()),
        Value::Text(_) => "; convert the text first, with cast or with the types of read_csv",
        _ => "",
    };
    Err(format!("{} cannot be added{advice}", shown(cell)))
}

/// Adds a cell that the sum's own type cannot take, and accounts for the memory that this needs.
#[inline(never)]
fn add_slowly(sum: &mut Sum, cell: &Value<'_>, adding: &mut Adding) -> Result<(), String> {
    let bytes_before = sum.heap_bytes();
    match (cell, adding.scale) {
        (Value::Null, _) => return Ok(()),
        (Value::Int(digits), Some(scale)) => sum.add_decimal(*digits, scale),
        _ => sum.add(cell),
    }

    if let Sum::Invalid = sum {
        return refuse_summand(cell, adding);
    }
    adding.heap_bytes += sum.heap_bytes() - bytes_before;
    Ok(())
}

impl State for Sum {
    #[inline(always)]
    fn add(&mut self, cell: &Value<'_>, adding: &mut Adding) -> Result<(), String> {
        let is_added = match cell {
            Value::Float(x) => self.try_add_float(*x),
            Value::Int(n) => adding.scale.is_none() && self.try_add_int(*n),
            _ => false,
        };
        if is_added { Ok(()) } else { add_slowly(self, cell, adding) }
    }

    fn write(&self, out: &mut Vec<u8>) {
        Sum::write(self, out);
    }

    fn merge(&mut self, bytes: &mut &[u8], _: &mut Adding) -> Option<()> {
        Sum::merge(self, bytes)
    }

    fn finish(self, out: &mut Vec<u8>) -> Option<()> {
        self.total()?.encode(out);
        Some(())
    }
}

#[derive(Default)]
struct Mean {
    count: Count,
    sum: Sum,
}

impl State for Mean {
    #[inline(always)]
    fn add(&mut self, cell: &Value<'_>, adding: &mut Adding) -> Result<(), String> {
        self.count.add(cell, adding)?;
        State::add(&mut self.sum, cell, adding)
    }

    fn write(&self, out: &mut Vec<u8>) {
        self.count.write(out);
        self.sum.write(out);
    }

    fn merge(&mut self, bytes: &mut &[u8], adding: &mut Adding) -> Option<()> {
        self.count.merge(bytes, adding)?;
        self.sum.merge(bytes)
    }

    fn finish(self, out: &mut Vec<u8>) -> Option<()> {
        self.sum.mean(self.count.0)?.encode(out);
        Some(())
    }
}

/// The exact sums of the cells and of their squares, from which the standard deviation follows without cancellation.
#[derive(Default)]
struct Spread {
    count: Count,
    sum: Sum,
    /// The rounded squares, and their rounding errors. Apart, each sum mostly fits into two floats.
    squares: Sum,
    errors: Sum,
}

impl Spread {
    fn sums(&self) -> [&Sum; 3] {
        [&self.sum, &self.squares, &self.errors]
    }

    fn heap_bytes(&self) -> usize {
        self.sums().iter().map(|sum| sum.heap_bytes()).sum()
    }

    fn add_number(&mut self, x: f64) {
        // Within this range, neither a square nor its error overflows or underflows.
        const SAFE: std::ops::Range<f64> = 1e-130..1e150;

        self.sum.add_float(x);
        if SAFE.contains(&x.abs()) {
            let square = x * x;
            self.squares.add_float(square);
            self.errors.add_float(x.mul_add(x, -square));
        } else if x.is_finite() && x != 0.0 {
            let exact = Dyadic::of_float(x);
            self.squares.add_dyadic(exact.times(&exact));
        }
    }

    /// `None` if a cell is not finite.
    fn deviation(self) -> Option<f64> {
        let Count(count) = self.count;
        let sum = self.sum.into_dyadic()?;
        let mut squares = self.squares.into_dyadic()?;
        squares.add(self.errors.into_dyadic()?);

        let mut dividend = squares.times(&Dyadic::of_integer(count));
        dividend.add(sum.times(&sum).negated());
        let divisor = BigUint::from(count) * (count - 1);
        Some(dividend.root_of_quotient(&divisor))
    }
}

impl State for Spread {
    #[inline]
    fn add(&mut self, cell: &Value<'_>, adding: &mut Adding) -> Result<(), String> {
        let number = match cell {
            Value::Null => return Ok(()),
            Value::Float(x) => Some(*x),
            Value::Int(n) => Some(*n as f64),
            Value::Bool(flag) => Some(u8::from(*flag).into()),
            Value::Decimal(digits) => digits.parse().ok(),
            _ => None,
        };
        let Some(number) = number else {
            self.sum = Sum::Invalid;
            return refuse_summand(cell, adding);
        };

        let bytes_before = self.heap_bytes();
        self.count.0 += 1;
        self.add_number(number);
        adding.heap_bytes += self.heap_bytes() - bytes_before;
        Ok(())
    }

    fn write(&self, out: &mut Vec<u8>) {
        self.count.write(out);
        for sum in self.sums() {
            sum.write(out);
        }
    }

    fn merge(&mut self, bytes: &mut &[u8], adding: &mut Adding) -> Option<()> {
        self.count.merge(bytes, adding)?;
        self.sum.merge(bytes)?;
        self.squares.merge(bytes)?;
        self.errors.merge(bytes)
    }

    fn finish(self, out: &mut Vec<u8>) -> Option<()> {
        let result = match self.sum {
            Sum::Invalid => return None,
            _ if self.count.0 < 2 => Value::Null,
            _ => Value::Float(self.deviation().unwrap_or(f64::NAN)),
        };
        result.encode(out);
        Some(())
    }
}

/// The least or the greatest cell. Of equal ones, such as 1 and 1.0, it is the first.
struct Extreme<const IS_MAX: bool>(Value<'static>);

impl<const IS_MAX: bool> Default for Extreme<IS_MAX> {
    fn default() -> Self {
        Self(Value::Null)
    }
}

#[cold]
fn compare_encoded(a: &Value<'_>, b: &Value<'_>, order: Order) -> Result<Ordering, String> {
    let encoded = |cell: &Value<'_>| {
        let mut bytes = Vec::new();
        put_ordered(cell, order, &mut bytes)?;
        Ok::<_, String>(bytes)
    };
    Ok(encoded(a)?.cmp(&encoded(b)?))
}

impl<const IS_MAX: bool> Extreme<IS_MAX> {
    const BETTER: Ordering = if IS_MAX { Ordering::Greater } else { Ordering::Less };

    #[inline(never)]
    fn add_slowly(&mut self, cell: &Value<'_>, adding: &mut Adding) -> Result<(), String> {
        let ordering = match (cell, &self.0) {
            (Value::Null, _) => return Ok(()),
            (_, Value::Null) => Self::BETTER,
            _ if let Some(ordering) = compare_scalars(cell, &self.0) => ordering,
            _ => compare_encoded(cell, &self.0, adding.order)?,
        };

        if ordering == Self::BETTER {
            adding.heap_bytes += cell.heap_bytes();
            self.0 = cell.to_static();
        }
        Ok(())
    }
}

impl<const IS_MAX: bool> State for Extreme<IS_MAX> {
    #[inline(always)]
    fn add(&mut self, cell: &Value<'_>, adding: &mut Adding) -> Result<(), String> {
        match (&mut self.0, cell) {
            (Value::Int(best), Value::Int(n)) => *best = if IS_MAX { *n.max(best) } else { *n.min(best) },
            (Value::Float(best), Value::Float(x)) if !best.is_nan() && !x.is_nan() => {
                let is_better = if IS_MAX { *x > *best } else { *x < *best };
                *best = if is_better { *x } else { *best };
            }
            _ => return self.add_slowly(cell, adding),
        }
        Ok(())
    }

    fn write(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }

    fn merge(&mut self, bytes: &mut &[u8], adding: &mut Adding) -> Option<()> {
        self.add(&Value::decode_first(bytes)?, adding).ok()
    }

    fn finish(self, out: &mut Vec<u8>) -> Option<()> {
        self.write(out);
        Some(())
    }
}

/// The first or the last cell, encoded. It is empty before the group has a row.
#[derive(Default)]
struct Edge<const IS_LAST: bool>(Vec<u8>);

impl<const IS_LAST: bool> State for Edge<IS_LAST> {
    #[inline(always)]
    fn add(&mut self, cell: &Value<'_>, adding: &mut Adding) -> Result<(), String> {
        if self.0.is_empty() {
            adding.heap_bytes += ALLOCATION_BYTES;
        } else if !IS_LAST {
            return Ok(());
        }

        let capacity_before = self.0.capacity();
        self.0.clear();
        cell.encode(&mut self.0);
        adding.heap_bytes += self.0.capacity() - capacity_before;
        Ok(())
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn merge(&mut self, bytes: &mut &[u8], adding: &mut Adding) -> Option<()> {
        self.add(&Value::decode_first(bytes)?, adding).ok()
    }

    fn finish(self, out: &mut Vec<u8>) -> Option<()> {
        self.write(out);
        Some(())
    }
}

/// All cells, encoded one after the other.
#[derive(Default)]
struct List {
    len: Count,
    items: Vec<u8>,
}

impl State for List {
    #[inline(always)]
    fn add(&mut self, cell: &Value<'_>, adding: &mut Adding) -> Result<(), String> {
        if self.items.is_empty() {
            adding.heap_bytes += ALLOCATION_BYTES;
        }

        let capacity_before = self.items.capacity();
        self.len.0 += 1;
        cell.encode(&mut self.items);
        adding.heap_bytes += self.items.capacity() - capacity_before;
        Ok(())
    }

    fn write(&self, out: &mut Vec<u8>) {
        self.len.write(out);
        Value::Bytes(self.items[..].into()).encode(out);
    }

    fn merge(&mut self, bytes: &mut &[u8], adding: &mut Adding) -> Option<()> {
        self.len.merge(bytes, adding)?;
        let Value::Bytes(items) = Value::decode_first(bytes)? else { return None };
        self.items.extend_from_slice(&items);
        Some(())
    }

    fn finish(self, out: &mut Vec<u8>) -> Option<()> {
        Value::begin_list(self.len.0, out);
        out.extend_from_slice(&self.items);
        Some(())
    }
}
