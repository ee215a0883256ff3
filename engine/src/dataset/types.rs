//! Detects and handles record types whose encoding does not preserve their values or their order.
//!
//! Most types are *plain*: they decode to the value that was encoded, and their encodings sort in the same order as the
//! values. There is no way to know whether serde's traits and `Ord` were derived, so each type is tested on
//! [`samples`]. If a type fails the round-trip test, each of its records is checked when it is stored. If it fails the
//! order test, its keys are decoded and compared with a custom [`Order`].

use std::any::{Any, TypeId, type_name};
use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::panic::catch_unwind;
use std::sync::Mutex;

use super::Item;
use super::binary::{self, MISMATCH, samples};
use crate::sort::compact;
use crate::sync::lock;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Trial {
    RoundTrip,
    Ord,
    PartialOrd,
}

/// Runs a test on a type and caches the result, so that it runs once per type. A panic counts as a failure.
fn passes(type_: TypeId, trial: Trial, run: fn() -> bool) -> bool {
    static RESULTS: Mutex<BTreeMap<(TypeId, Trial), bool>> = Mutex::new(BTreeMap::new());
    let run_caught = || catch_unwind(run).unwrap_or(false);
    let mut results = lock(&RESULTS);
    *results.entry((type_, trial)).or_insert_with(run_caught)
}

/// Whether the records of a type need no [`check`].
pub(super) fn round_trips<T: Item + ?Sized>() -> bool {
    passes(TypeId::of::<T>(), Trial::RoundTrip, || {
        let has_two_zeros = true;
        let Some(values) = samples::<T::Owned>(has_two_zeros) else { return false };
        values.iter().all(|value| round_trip::<T>(value.borrow()).is_ok())
    })
}

/// Fails the job unless the record survives encoding and decoding unchanged.
#[inline(never)]
pub(super) fn check<T: Item + ?Sized>(record: &T) {
    round_trip(record).unwrap_or_else(|e| refuse::<T>(&e));
}

fn round_trip<T: Item + ?Sized>(record: &T) -> Result<(), binary::Error> {
    let mut first = Vec::new();
    let mut second = Vec::new();
    binary::encode(record, &mut first)?;
    let decoded = T::decode(&first)?;
    binary::encode::<T>(decoded.borrow(), &mut second)?;
    drop(decoded);
    if first != second {
        // Decoding may have reordered a collection, so sort the bytes of both encodings before comparing them.
        first.sort_unstable();
        second.sort_unstable();
    }
    if first == second { Ok(()) } else { Err(MISMATCH) }
}

#[cold]
pub(super) fn refuse<T: ?Sized>(reason: &dyn Display) -> ! {
    fail(format!("cannot store or write {}: {reason}", type_name::<T>()))
}

/// Fails the job because a record type is unusable. Unlike a bad record, this error cannot be skipped.
pub(super) fn fail(message: String) -> ! {
    if cfg!(panic = "abort") {
        panic!("{message}");
    }
    // Unwind without calling the panic hook, so that nothing is printed. The pipeline catches the panic and reports the
    // message.
    std::panic::resume_unwind(Box::new(message))
}

/// A decoded key.
pub(super) type Key = Box<dyn Any>;

/// Compares keys of a type whose order differs from the order of its encodings.
#[derive(Clone, Copy)]
pub(super) struct Order {
    pub(super) decode: fn(&[u8]) -> Key,
    pub(super) ascending: fn(&Key, &Key) -> Ordering,
    pub(super) descends: bool,
}

impl Order {
    pub(super) fn compare(&self, a: &Key, b: &Key) -> Ordering {
        if self.descends { (self.ascending)(b, a) } else { (self.ascending)(a, b) }
    }

    /// The custom order given by `T`'s `Ord`, or `None` if the encodings of `T` already sort in that order.
    pub(super) fn by_ord<T: Item + Ord + ?Sized>() -> Option<Self> {
        let is_plain = passes(TypeId::of::<T>(), Trial::Ord, || {
            let has_two_zeros = true;
            sorts_as_encoded(has_two_zeros, T::cmp)
        });
        if is_plain {
            return None;
        }
        Some(Self { descends: false, decode: decoded::<T>, ascending: |a, b| typed::<T>(a).cmp(typed(b)) })
    }

    /// Like `by_ord`, for `PartialOrd`.
    pub(super) fn by_partial_ord<T: Item + PartialOrd + ?Sized>() -> Option<Self> {
        let is_plain = passes(TypeId::of::<T>(), Trial::PartialOrd, || {
            let has_two_zeros = false;
            sorts_as_encoded(has_two_zeros, total_cmp::<T>)
        });
        if is_plain {
            return None;
        }
        Some(Self { descends: false, decode: decoded::<T>, ascending: |a, b| total_cmp::<T>(typed(a), typed(b)) })
    }
}

/// Extends `PartialOrd` to a total order: incomparable keys, such as NaN, come last.
fn total_cmp<T: PartialOrd + ?Sized>(a: &T, b: &T) -> Ordering {
    let is_nan = |key: &T| key.partial_cmp(key).is_none();
    a.partial_cmp(b).unwrap_or_else(|| is_nan(a).cmp(&is_nan(b)))
}

fn decoded<T: Item + ?Sized>(bytes: &[u8]) -> Key {
    Box::new(binary::decode::<T::Owned>(bytes).unwrap_or_else(|e| refuse::<T>(&e)))
}

fn typed<T: Item + ?Sized>(key: &Key) -> &T {
    key.downcast_ref::<T::Owned>().expect("an order compares only the keys that it has decoded").borrow()
}

fn sorts_as_encoded<T: Item + ?Sized>(has_two_zeros: bool, compare: fn(&T, &T) -> Ordering) -> bool {
    let Some(values) = samples::<T::Owned>(has_two_zeros) else { return false };

    let mut encoded = vec![Vec::new(); values.len()];
    for (value, bytes) in values.iter().zip(&mut encoded) {
        let written = binary::encode(value, bytes);
        if written.is_err() {
            return false;
        }
    }
    is_sorted(&encoded, &|a, b| compare(values[a].borrow(), values[b].borrow()))
}

/// Whether `compare`, which takes the indices of two values, agrees with the order of their encodings.
fn is_sorted(encoded: &[Vec<u8>], compare: &dyn Fn(usize, usize) -> Ordering) -> bool {
    let mut numbers: Vec<_> = (0..encoded.len()).collect();
    compact::sort_by(&mut numbers, |a, b| encoded[*a].cmp(&encoded[*b]));
    numbers.is_sorted_by(|a, b| encoded[*a] == encoded[*b] || compare(*a, *b).is_lt())
}

#[cfg(test)]
mod tests {
    use std::cmp::Reverse;
    use std::collections::{BTreeSet, HashMap};
    use std::path::PathBuf;

    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    enum Tree {
        Pair(Box<Tree>, Box<Tree>),
        #[serde(alias = "leaf")]
        Leaf {
            name: Option<String>,
            marks: BTreeSet<(char, i8)>,
        },
    }

    #[test]
    fn derived_types_are_plain_and_so_stay_quick() {
        assert!(round_trips::<str>() && round_trips::<(Tree, f64)>() && round_trips::<HashMap<String, Vec<u64>>>());
        assert!(
            Order::by_ord::<str>().is_none() && Order::by_ord::<()>().is_none() && Order::by_ord::<Tree>().is_none()
        );
        assert!(Order::by_partial_ord::<(f64, String)>().is_none());
        assert!(Order::by_ord::<PathBuf>().is_some() && Order::by_ord::<(String, Option<Reverse<u8>>)>().is_some());
    }
}
