//! Pre-aggregates the numbers of each key within a task, for the sums, minima and maxima of Datasets, so that a reducer
//! gets only a few values per key.
//!
//! Sums are exact. An integer that would overflow the sum is emitted as an extra value of the key, and so is the
//! rounding error of a float sum. The reducer adds these values up. Tuples of numbers are added item by item.

use std::hash::BuildHasher as _;
use std::ops::Range;

use gristmill_engine::row::Value;
use gristmill_engine::totals::two_sum;
use hashbrown::{DefaultHashBuilder, HashMap, HashTable};

use crate::python::codec::marshal::{self, Reader, begin, mark};
use crate::python::codec::{pairs, tags};

/// The table is flushed once its keys and entries take this many bytes.
const MAX_BYTES: usize = 16 << 20;
/// Estimated bytes of an entry of [`Tuples`], besides its key and its numbers.
const ENTRY_OVERHEAD: usize = 4 * size_of::<Vec<u8>>();

/// Callback that receives a pair in marshal's format, and the length of its key.
pub(crate) type Emit<'e> = dyn FnMut(&[u8], usize) -> Option<()> + 'e;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Number {
    Int(i64),
    /// A rounded sum and its rounding error.
    Float(f64, f64),
}

/// The running aggregate of each key, in order of first appearance. A key's integers and floats have separate entries.
#[derive(Default)]
pub(crate) struct Fold {
    keys: Vec<u8>,
    entries: Vec<(Range<usize>, Number)>,
    /// The hash and the index of each entry.
    table: HashTable<(u32, u32)>,
    hasher: DefaultHashBuilder,
    pair: Vec<u8>,
    tuples: Tuples,
}

impl Fold {
    /// Folds a list of pairs with the operation `+`, `<` or `>`. `None` if the list is invalid, or `emit` fails.
    pub(crate) fn push(&mut self, operation: u8, list: &[u8], emit: &mut Emit<'_>) -> Option<()> {
        pairs::each(list, |pair, key_len| {
            let (key, value) = pair.split_at(key_len);
            let Some(number) = Number::read(value) else {
                return self.tuples.add(key, value, emit);
            };
            match self.add(operation, key, number) {
                Some(remainder) => emit_pair(key, remainder, &mut self.pair, emit),
                None => Some(()),
            }
        })?;

        let bytes = self.keys.len() + size_of_val(&self.entries[..]) + self.tuples.bytes;
        if bytes > MAX_BYTES {
            self.flush(emit)?;
        }
        Some(())
    }

    /// Folds a number into its key's entry. Returns a remainder that must be emitted separately.
    fn add(&mut self, operation: u8, key: &[u8], number: Number) -> Option<Number> {
        let Self { keys, entries, table, hasher, .. } = self;
        let hash = hasher.hash_one(key) as u32;
        // The table uses both the high and the low bits of a 64-bit hash.
        let widen = |hash: u32| (u64::from(hash) << 32) | u64::from(hash);
        let is_same = |(other_hash, index): &(u32, u32)| {
            if *other_hash != hash {
                return false;
            }
            let (range, current) = &entries[*index as usize];
            keys[range.clone()] == *key && std::mem::discriminant(current) == std::mem::discriminant(&number)
        };

        if let Some((_, index)) = table.find(widen(hash), is_same) {
            let (_, current) = &mut entries[*index as usize];
            return current.fold(operation, number);
        }

        let index = entries.len() as u32;
        table.insert_unique(widen(hash), (hash, index), |(hash, _)| widen(*hash));
        entries.push((keys.len()..keys.len() + key.len(), number));
        keys.extend_from_slice(key);
        None
    }

    /// Emits all pairs, and clears the table.
    pub(crate) fn flush(&mut self, emit: &mut Emit<'_>) -> Option<()> {
        for (range, number) in self.entries.drain(..) {
            emit_pair(&self.keys[range], number, &mut self.pair, emit)?;
        }
        self.keys.clear();
        self.table.clear();
        self.tuples.flush(emit)
    }
}

/// The running sums of tuple values, in order of their keys' first appearance.
#[derive(Default)]
struct Tuples {
    /// The index of each entry, keyed by the record's key and the types of the tuple's items.
    numbers: HashMap<Vec<u8>, usize>,
    entries: Vec<(Vec<u8>, Vec<Number>)>,
    bytes: usize,
    typed_key: Vec<u8>,
    items: Vec<Number>,
}

impl Tuples {
    /// Adds a tuple of numbers to its key's sum. Any other value is emitted unchanged.
    #[inline(never)]
    fn add(&mut self, key: &[u8], value: &[u8], emit: &mut Emit<'_>) -> Option<()> {
        let is_tuple_of_numbers = self.read(value).is_some();
        if !is_tuple_of_numbers {
            return emit(&[key, value].concat(), key.len());
        }

        self.typed_key.clear();
        self.typed_key.extend_from_slice(key);
        let item_types = self.items.iter().map(|item| u8::from(matches!(item, Number::Int(_))));
        self.typed_key.extend(item_types);
        let Some(n) = self.numbers.get(&self.typed_key) else {
            // An estimate: the key is stored in both `numbers` and `entries`.
            let key_bytes = 2 * self.typed_key.len();
            self.bytes += key_bytes + size_of_val(&self.items[..]) + ENTRY_OVERHEAD;
            self.numbers.insert(self.typed_key.clone(), self.entries.len());
            self.entries.push((key.into(), self.items.clone()));
            return Some(());
        };

        // Each item is replaced by the remainder that its sum could not absorb.
        let (_, sums) = &mut self.entries[*n];
        for (current, item) in sums.iter_mut().zip(&mut self.items) {
            *item = current.fold(b'+', *item).unwrap_or(Number::Int(0));
        }
        emit_remainders(key, &self.items, emit)
    }

    fn read(&mut self, value: &[u8]) -> Option<()> {
        let mut reader = Reader(value.strip_prefix(&[mark::TUPLE])?);
        self.items.clear();
        for _ in 0..reader.len()? {
            self.items.push(Number::read(reader.value()?)?);
        }
        Some(())
    }

    fn flush(&mut self, emit: &mut Emit<'_>) -> Option<()> {
        let error = |sum: &Number| match sum {
            Number::Float(_, error) if *error != 0.0 => Number::of(*error),
            _ => Number::Int(0),
        };

        let tuples = std::mem::take(self);
        for (key, sums) in &tuples.entries {
            emit_tuple(key, sums, emit)?;
            let errors: Vec<_> = sums.iter().map(error).collect();
            emit_remainders(key, &errors, emit)?;
        }
        Some(())
    }
}

/// Emits the remainders that could not be added, unless all are zero.
fn emit_remainders(key: &[u8], remainders: &[Number], emit: &mut Emit<'_>) -> Option<()> {
    if remainders.iter().all(|rest| *rest == Number::Int(0)) { Some(()) } else { emit_tuple(key, remainders, emit) }
}

fn emit_tuple(key: &[u8], items: &[Number], emit: &mut Emit<'_>) -> Option<()> {
    let mut pair = key.to_vec();
    begin(mark::TUPLE, items.len(), &mut pair);
    for item in items {
        item.write(&mut pair);
    }
    emit(&pair, key.len())
}

fn emit_pair(key: &[u8], number: Number, pair: &mut Vec<u8>, emit: &mut Emit<'_>) -> Option<()> {
    pair.clear();
    pair.extend_from_slice(key);
    number.write(pair);
    emit(pair, key.len())?;
    match number {
        Number::Float(_, error) if error != 0.0 => emit_pair(key, Number::Float(error, 0.0), pair, emit),
        _ => Some(()),
    }
}

impl Number {
    /// Parses a marshalled number. `None` for other types, integers beyond 64 bits, infinities and NaN.
    fn read(value: &[u8]) -> Option<Self> {
        let mut reader = Reader(value);
        match reader.byte()? {
            mark::INT => Some(Self::Int(reader.number()?.into())),
            mark::LONG => Some(Self::Int(marshal::long(&mut reader)?.try_into().ok()?)),
            mark::FLOAT => {
                let x = reader.float()?;
                if x.is_finite() { Some(Self::of(x)) } else { None }
            }
            _ => None,
        }
    }

    /// Appends the number without its rounding error.
    fn write(self, out: &mut Vec<u8>) {
        let value = match self {
            Self::Int(n) => Value::Int(n.into()),
            Self::Float(x, _) => Value::Float(x),
        };
        tags::write(&value, mark::TUPLE, out);
    }

    fn of(x: f64) -> Self {
        Self::Float(x, 0.0)
    }

    /// Folds `other` into this number. Returns any part that cannot be absorbed: all of `other` if the sum would
    /// overflow, or else the residue that is too small for the error term.
    fn fold(&mut self, operation: u8, other: Self) -> Option<Self> {
        match (operation, &mut *self, other) {
            (b'<', Self::Int(current), Self::Int(n)) => *current = n.min(*current),
            (b'>', Self::Int(current), Self::Int(n)) => *current = n.max(*current),
            (b'<', Self::Float(current, _), Self::Float(x, _)) => *current = if x < *current { x } else { *current },
            (b'>', Self::Float(current, _), Self::Float(x, _)) => *current = if x > *current { x } else { *current },
            (b'+', Self::Int(current), Self::Int(n)) if let Some(sum) = current.checked_add(n) => *current = sum,
            (b'+', Self::Float(current, error), Self::Float(x, _)) => {
                let (sum, rounded) = two_sum(*current, x);
                let (errors, rest) = two_sum(*error, rounded);
                if !rest.is_finite() {
                    return Some(other);
                }
                *current = sum;
                *error = errors;
                if rest != 0.0 {
                    return Some(Self::of(rest));
                }
            }
            _ => return Some(other),
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::Number::Int;
    use super::*;

    /// Folds the numbers under one key, and returns the emitted values.
    fn folded(operation: u8, numbers: &[Number]) -> Vec<Number> {
        let (mut list, mut all) = (Vec::new(), Vec::new());
        begin(mark::LIST, 2 * numbers.len(), &mut list);
        for number in numbers {
            let mut append = |pair: &[u8], _| {
                list.extend_from_slice(pair);
                Some(())
            };
            emit_pair(&[mark::NONE], *number, &mut Vec::new(), &mut append).unwrap();
        }
        let mut emit = |pair: &[u8], len| Number::read(&pair[len..]).map(|number| all.push(number));
        let mut fold = Fold::default();
        fold.push(operation, &list, &mut emit).and_then(|()| fold.flush(&mut emit)).unwrap();
        all
    }

    #[test]
    fn nothing_is_lost_to_overflow_or_rounding() {
        let of = Number::of;
        assert_eq!(folded(b'+', &[Int(i64::MAX), Int(1), Int(-3)]), [Int(1), Int(i64::MAX - 3)]);
        assert_eq!(folded(b'+', &[Int(i64::MIN), of(0.5), of(0.25)]), [Int(i64::MIN), of(0.75)]);
        assert_eq!(folded(b'+', &[of(1e100), of(1.0), of(1e-100)]), [of(1e-100), of(1e100), of(1.0)]);
        assert_eq!(folded(b'+', &[of(f64::MAX), of(f64::MAX)]), [of(f64::MAX); 2]);
        assert_eq!(folded(b'<', &[Int(2), of(1.5), Int(-7), of(2.5)]), [Int(-7), of(1.5)]);
        assert_eq!(folded(b'>', &[Int(2), of(1.5), Int(-7), of(2.5)]), [Int(2), of(2.5)]);
    }
}
