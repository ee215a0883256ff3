//! The dataset operations that need a shuffle: aggregates by key, sorts and joins.
//!
//! Fixed-size values without floats are folded in the mappers' hash tables. All other values are grouped, and then
//! reduced in input order, so that a sum of floats has the same digits in each run.
//!
//! Both methods compare keys by their encodings. Keys whose type has a custom [`Order`] are additionally sorted by that
//! order in a merge step.

use std::any::{Any, type_name};
use std::borrow::Borrow;
use std::ops::Add;
use std::sync::Arc;

use super::binary::{self, MAX_FIXED, decode};
use super::merge::each_group;
use super::plan::{Next, Operation, Out, Stage, Step, as_keys, as_pairs, next};
use super::types::{Order, check, refuse, round_trips};
use super::{Dataset, Item, Record};
use crate::app::{Bytes, Fixed};
use crate::chain::{Chain, Group, Pairs, Source, or_none};

pub(super) fn least<V: PartialOrd>(a: V, b: V) -> V {
    if b < a || is_nan(&b) { b } else { a }
}

pub(super) fn greatest<V: PartialOrd>(a: V, b: V) -> V {
    if b > a || is_nan(&b) { b } else { a }
}

/// Panics if `V` is a primitive integer that cannot hold `a + b`. In a release build, `+` would wrap.
#[inline]
pub(super) fn check_sum<V: Any>(a: &V, b: &V) {
    let a: &dyn Any = a;
    let b: &dyn Any = b;
    macro_rules! check {
        ($($integer:ty),*) => {$(
            if let (Some(a), Some(b)) = (a.downcast_ref::<$integer>(), b.downcast_ref::<$integer>()) {
                let name = type_name::<V>();
                assert!(a.checked_add(*b).is_some(), "a sum overflows {name}; convert the values to a wider type first");
            }
        )*};
    }
    check!(u8, u16, u32, u64, u128, usize, i8, i16, i32, i64, i128, isize);
}

impl<K: Record + Ord, V: Record> Dataset<(K, V)> {
    /// Groups the values of each key into a vector, in input order. The values of one key must fit in memory.
    #[track_caller]
    pub fn group_by_key(&self) -> Dataset<(K, Vec<V>)> {
        let operation = Operation::here("group_by_key");
        if let Some(order) = Order::by_ord::<K>() {
            let keeps_order = true;
            return self.regrouped(operation, order, keeps_order, |values| values);
        }

        let commutes = false;
        self.grouped(operation, commutes, |values| {
            let mut decoded = Vec::with_capacity(values.len());
            for value in values {
                decoded.push(decode(value)?);
            }
            Ok(Some(decoded))
        })
    }

    /// Combines the values of each key into one with `f`, which must be associative and commutative.
    #[track_caller]
    pub fn reduce_by_key(&self, f: impl Fn(V, V) -> V + Send + Sync + 'static) -> Self {
        self.reduced(Operation::here("reduce_by_key"), f)
    }

    /// Sums the values of each key. The job fails if a sum of primitive integers overflows.
    #[track_caller]
    pub fn sum_by_key(&self) -> Self
    where
        V: Add<Output = V>,
    {
        self.reduced(Operation::here("sum_by_key"), |a, b| {
            check_sum(&a, &b);
            a + b
        })
    }

    /// Finds the minimum value of each key. If any value is NaN, the result is NaN.
    #[track_caller]
    pub fn min_by_key(&self) -> Self
    where
        V: PartialOrd,
    {
        self.reduced(Operation::here("min_by_key"), least)
    }

    /// Finds the maximum value of each key. If any value is NaN, the result is NaN.
    #[track_caller]
    pub fn max_by_key(&self) -> Self
    where
        V: PartialOrd,
    {
        self.reduced(Operation::here("max_by_key"), greatest)
    }

    /// Counts the values of each key.
    #[track_caller]
    pub fn count_by_key(&self) -> Dataset<(K, u64)> {
        let ones = if round_trips::<K>() {
            next::<(K, V)>(|(key, _), out| out.put(&key, &ONE))
        } else {
            let as_key = as_keys::<K>(&ONE);
            next::<(K, V)>(move |(key, _), out| as_key(key, out))
        };
        self.counted(Operation::here("count_by_key"), Order::by_ord::<K>(), ones)
    }

    /// Inner join: pairs each value of this dataset with each value of `other` that has the same key.
    ///
    /// If the smaller dataset takes at most 64 MiB, it is held in memory, and the result has the order of the larger
    /// dataset. Otherwise both are sorted.
    #[track_caller]
    pub fn join<W: Record>(&self, other: &Dataset<(K, W)>) -> Dataset<(K, (V, W))> {
        self.joined(Operation::here("join"), other, |chain, name, [left, right], next: Next<(K, (V, W))>| {
            chain.inner_join(name, left, right, move |key, left, right, pairs| {
                let values = || Ok((decode(left)?, decode(right)?));
                emit::<K, _>(key, values, pairs, &next);
            })
        })
    }

    /// Like [`Dataset::join`], but also keeps each value of this dataset that has no match. Only `other` can be held in
    /// memory.
    #[track_caller]
    pub fn left_join<W: Record>(&self, other: &Dataset<(K, W)>) -> Dataset<(K, (V, Option<W>))> {
        let operation = Operation::here("left_join");
        self.joined(operation, other, |chain, name, [left, right], next: Next<(K, (V, Option<W>))>| {
            chain.left_join(name, left, right, move |key, left, right: Option<&[u8]>, pairs| {
                let values = || Ok((decode(left)?, right.map(decode).transpose()?));
                emit::<K, _>(key, values, pairs, &next);
            })
        })
    }

    /// Like [`Dataset::join`], but also keeps each value of `other` that has no match.
    #[track_caller]
    pub fn right_join<W: Record>(&self, other: &Dataset<(K, W)>) -> Dataset<(K, (Option<V>, W))> {
        let swapped = other.left_join(self).map_values(|(right, left)| (left, right));
        Dataset { settings: self.settings.clone(), ..swapped }
    }

    /// Like [`Dataset::join`], but also keeps each value of either dataset that has no match. Both datasets are sorted.
    #[track_caller]
    #[expect(clippy::type_complexity, reason = "an alias would hide the records from readers")]
    pub fn full_join<W: Record>(&self, other: &Dataset<(K, W)>) -> Dataset<(K, (Option<V>, Option<W>))> {
        let operation = Operation::here("full_join");
        self.joined(operation, other, |chain, name, [left, right], next: Next<(K, (Option<V>, Option<W>))>| {
            chain.join::<Bytes, Bytes, _>(name, left, right, move |key, lefts, rights, pairs| {
                for left in or_none(lefts.iter()) {
                    for right in or_none(rights.iter()) {
                        let values = || Ok((left.map(decode).transpose()?, right.map(decode).transpose()?));
                        emit::<K, _>(key, values, pairs, &next);
                    }
                }
            })
        })
    }

    fn joined<W: Record, U: Record>(
        &self,
        operation: Operation,
        other: &Dataset<(K, W)>,
        add: impl Fn(&mut Chain, &str, [Step; 2], Next<U>) -> Step + Send + Sync + 'static,
    ) -> Dataset<U> {
        let left = self.clone();
        let right = other.clone();
        let order = Order::by_ord::<K>();
        self.then(operation, Some(&other.node), move |planner, next| {
            let mut sides = [planner.keyed(&left), planner.keyed(&right)];
            if let Some(order) = order {
                sides = planner.with_one_encoding(operation, order, sides);
            }
            let step = planner.add(operation, |chain, name| add(chain, name, sides, next));
            Stage::Step(step)
        })
    }

    /// Calls `reduce` with the encoded values of each key, and pairs the key with the result. If `commutes` is set,
    /// audits check that `reduce` does not depend on the order of the values.
    fn grouped<U: Record>(
        &self,
        operation: Operation,
        commutes: bool,
        reduce: impl Fn(Group<'_, Bytes>) -> Result<Option<U>, binary::Error> + Send + Sync + 'static,
    ) -> Dataset<(K, U)> {
        let pairs = self.clone();
        let reduce = Arc::new(reduce);
        self.then(operation, None, move |planner, next: Next<(K, U)>| {
            let source = planner.feed(&pairs, as_pairs());
            let reduce = reduce.clone();
            let step = planner.add(operation, |chain, name| {
                chain.reduce::<Bytes, _>(name, source, move |key, values, pairs| {
                    if let Some(value) = reduce(values).transpose() {
                        emit::<K, U>(key, || value, pairs, &next);
                    }
                })
            });

            if commutes {
                planner.chain.must_commute(step);
            }
            Stage::Step(step)
        })
    }

    fn reduced(&self, operation: Operation, f: impl Fn(V, V) -> V + Send + Sync + 'static) -> Self {
        let f = Arc::new(f);
        let order = Order::by_ord::<K>();
        let first_f = f.clone();
        let reduced = self.reduced_by_encoding(operation, move |a, b| first_f(a, b));
        reduced.reduced_again(operation, order, move |a, b| f(a, b))
    }

    fn reduced_by_encoding(&self, operation: Operation, f: impl Fn(V, V) -> V + Send + Sync + 'static) -> Self {
        let Some(size) = binary::fixed_size::<V>() else {
            let commutes = true;
            return self.grouped(operation, commutes, move |values| {
                let mut values = values.iter().map(decode::<V>);
                let Some(first) = values.next() else { return Ok(None) };
                let mut total = first?;
                for value in values {
                    total = f(total, value?);
                }
                Ok(Some(total))
            });
        };

        let combine: Combine = Arc::new(move |total, value| {
            let a = decode(&total[..size]).unwrap_or_else(|e| refuse::<V>(&e));
            let b = decode(&value[..size]).unwrap_or_else(|e| refuse::<V>(&e));
            let combined = f(a, b);
            binary::encode(&combined, &mut total[..size]).unwrap_or_else(|e| refuse::<V>(&e));
        });

        let pairs = self.clone();
        self.then(operation, None, move |planner, after: Next<(K, V)>| {
            let padded = next::<(K, V)>(move |(key, value), out| {
                let mut slot = [0; MAX_FIXED];
                let encoded = binary::encode(&value, &mut slot[..size]);
                encoded.unwrap_or_else(|e| refuse::<V>(&e));
                let slot_len = if size <= SMALL { SMALL } else { MAX_FIXED };
                out.put(&key, &slot[..slot_len]);
            });
            let source = planner.feed(&pairs, padded.checked()).into();
            let finish: Finish =
                Box::new(move |key, total, pairs| emit::<K, V>(key, || decode(&total[..size]), pairs, &after));
            let step = planner.add(operation, |chain, name| fold(chain, name, source, size, combine.clone(), finish));
            Stage::Step(step)
        })
    }
}

impl<K: Record, V: Record> Dataset<(K, V)> {
    /// If the key type has a custom `order`, reduces once more, to merge keys that are equal in that order but have
    /// different encodings.
    fn reduced_again(
        self,
        operation: Operation,
        order: Option<Order>,
        f: impl Fn(V, V) -> V + Send + Sync + 'static,
    ) -> Self {
        let Some(order) = order else { return self };
        let keeps_order = false;
        let reduce = move |values: Vec<V>| values.into_iter().reduce(&f).expect("no group is empty");
        self.regrouped(operation, order, keeps_order, reduce)
    }

    /// Groups keys by their custom order, and pairs each key with the result of `f` for its values. The values are in
    /// input order if `keeps_order` is set, and otherwise sorted by the encodings of their keys.
    fn regrouped<U: Record>(
        &self,
        operation: Operation,
        order: Order,
        keeps_order: bool,
        f: impl Fn(Vec<V>) -> U + Send + Sync + 'static,
    ) -> Dataset<(K, U)> {
        let pairs = self.clone();
        let f = Arc::new(f);
        self.then(operation, None, move |planner, next: Next<(K, U)>| {
            let step = planner.keyed(&pairs);
            let f = f.clone();
            Stage::Step(planner.merged(operation, order, step, move |sorted, pairs| {
                each_group(sorted, &mut |key, group| {
                    if !keeps_order {
                        group.sort_unstable();
                    }
                    let values = || {
                        let decoded: Result<Vec<V>, _> = group.iter().map(|(_, value)| decode(value)).collect();
                        decoded.map(&*f)
                    };
                    emit::<K, U>(key, values, pairs, &next);
                });
            }))
        })
    }
}

impl<T: Item + ?Sized> Dataset<T> {
    /// Counts how often each distinct record occurs.
    #[track_caller]
    pub fn count_by_value(&self) -> Dataset<(T::Owned, u64)>
    where
        T: Ord,
    {
        self.counted(Operation::here("count_by_value"), Order::by_ord::<T>(), as_keys(&ONE))
    }

    /// Removes duplicate records.
    #[track_caller]
    pub fn distinct(&self) -> Dataset<T::Owned>
    where
        T: Ord,
    {
        let counts: Dataset<(T::Owned, u64)> =
            self.counted(Operation::here("distinct"), Order::by_ord::<T>(), as_keys(&ONE));
        counts.map(|(record, _)| record)
    }

    /// The records in ascending order of their keys, and in input order where keys are equal. Floats are ordered as by
    /// [`f64::total_cmp`].
    #[track_caller]
    pub fn sort_by<K: Record + PartialOrd>(&self, key: impl Fn(&T) -> K + Send + Sync + 'static) -> Self {
        self.sorted(Operation::here("sort_by"), key, ASCENDING)
    }

    /// Like [`Dataset::sort_by`], in descending order.
    #[track_caller]
    pub fn sort_by_descending<K: Record + PartialOrd>(&self, key: impl Fn(&T) -> K + Send + Sync + 'static) -> Self {
        self.sorted(Operation::here("sort_by_descending"), key, DESCENDING)
    }

    /// The records of both datasets, sorted by their fields in declaration order. [`Dataset::concat`] is faster, and
    /// keeps the records in their original order.
    #[track_caller]
    pub fn union(&self, other: &Self) -> Self {
        let operation = Operation::here("union");
        let sides = [self.clone(), other.clone()];
        self.then(operation, Some(&other.node), move |planner, after: Next<T>| {
            let [left, right] = sides.each_ref().map(|side| planner.emitted(side, as_keys(&[])));
            Stage::Step(planner.add(operation, |chain, name| {
                chain.join::<Bytes, Bytes, _>(name, left, right, move |key, lefts, rights, pairs| {
                    for _ in 0..lefts.len() + rights.len() {
                        let mut out = Out::new(pairs, key);
                        out.decoded(T::decode(key), |record, out| after(record, out));
                    }
                })
            }))
        })
    }

    /// Sorts by encoded keys. Each byte of a key is XORed with `flip`, which is [`ASCENDING`] or [`DESCENDING`].
    fn sorted<K: Record + PartialOrd>(
        &self,
        operation: Operation,
        key: impl Fn(&T) -> K + Send + Sync + 'static,
        flip: u8,
    ) -> Self {
        if let Some(order) = Order::by_partial_ord::<K>() {
            return self.merged(operation, order, key, flip == DESCENDING);
        }

        let records = self.clone();
        let keyed = next::<T>(move |record, out| {
            out.write::<T>(|buffer| {
                let sort_key = key(record.borrow());
                // Wrap the key in a tuple, so that a string key gets a terminator. Without it, "a" would still sort
                // before "ab" after the bytes are flipped.
                binary::encode(&(sort_key,), &mut *buffer)?;
                let key_len = buffer.len();
                for byte in &mut *buffer {
                    *byte ^= flip;
                }

                binary::encode::<T>(record.borrow(), buffer)?;
                Ok(key_len)
            });
        });

        self.then(operation, None, move |planner, after: Next<T>| {
            // Store the keyed records in a step of their own first. A step's output is sorted across all parts only if
            // the step reduces a stored result directly, without a map function.
            let stage = planner.feed(&records, keyed.clone().checked());
            let step = planner.step(operation, stage);
            Stage::Step(planner.add(operation, |chain, name| {
                chain.reduce::<Bytes, _>(name, step, move |key, values, pairs| {
                    let mut out = Out::new(pairs, key);
                    for value in values {
                        out.decoded(T::decode(value), |record, out| after(record, out));
                    }
                })
            }))
        })
    }

    /// Sorts by keys whose order differs from the order of their encodings.
    fn merged<K: Record>(
        &self,
        operation: Operation,
        order: Order,
        key: impl Fn(&T) -> K + Send + Sync + 'static,
        descends: bool,
    ) -> Self {
        let records = self.clone();
        let always_round_trips = round_trips::<K>();
        let keyed = next::<T>(move |record, out| {
            let key = key(record.borrow());
            if !always_round_trips {
                check(&key);
            }
            out.pair::<T>(&key, record.borrow());
        });

        self.then(operation, None, move |planner, after: Next<T>| {
            let step = planner.emitted(&records, keyed.clone().checked());
            Stage::Step(planner.merged(operation, Order { descends, ..order }, step, move |sorted, pairs| {
                for ((key, value), _) in sorted {
                    let mut out = Out::new(pairs, key);
                    out.decoded(T::decode(value), |record, out| after(record, out));
                }
            }))
        })
    }

    /// Counts keys. `ones` must emit the key of each record with the value [`ONE`].
    fn counted<K: Record>(&self, operation: Operation, order: Option<Order>, ones: Next<T>) -> Dataset<(K, u64)> {
        let records = self.clone();
        let counts = self.then(operation, None, move |planner, next: Next<(K, u64)>| {
            let source = planner.feed(&records, ones.clone()).into();
            let finish: Finish<u64> = Box::new(move |key, n, pairs| emit::<K, u64>(key, || Ok(*n), pairs, &next));
            let step = planner.add(operation, |chain, name| count(chain, name, source, finish));
            Stage::Step(step)
        });
        counts.reduced_again(operation, order, u64::add)
    }
}

fn is_nan<V: PartialOrd>(value: &V) -> bool {
    value.partial_cmp(value).is_none()
}

/// Passes a key and its value from a reducer to the next function.
#[inline(always)]
fn emit<K: Record, V: Record>(
    key: &[u8],
    value: impl FnOnce() -> Result<V, binary::Error>,
    pairs: &mut Pairs<'_, Bytes>,
    next: &Next<(K, V)>,
) {
    let pair = decode(key).and_then(|key| Ok((key, value()?)));
    let mut out = Out::new(pairs, key);
    out.decoded(pair, |pair, out| next(pair, out));
}

/// Masks that are XORed with each byte of a sort key.
const ASCENDING: u8 = 0;
const DESCENDING: u8 = u8::MAX;
/// A count of one, as [`Fixed`] encodes it.
const ONE: [u8; 8] = 1_u64.to_le_bytes();
/// Size in bytes of the smaller `Slot`. The larger has `MAX_FIXED` bytes.
const SMALL: usize = 8;

/// Merges the second encoded value into the first.
type Combine = Arc<dyn Fn(&mut [u8], &[u8]) + Send + Sync>;
/// Takes a key and its folded value.
type Finish<V = [u8]> = Box<dyn Fn(&[u8], &V, &mut Pairs<'_, Bytes>) + Send + Sync>;

/// An encoded value, padded with zeros.
#[derive(Clone, Copy)]
struct Slot<const N: usize>([u8; N]);

impl<const N: usize> Fixed for Slot<N> {
    const SIZE: usize = N;

    fn write(self, out: &mut [u8]) {
        out.copy_from_slice(&self.0);
    }

    fn read(bytes: &[u8]) -> Self {
        Self(std::array::from_fn(|n| bytes[n]))
    }
}

// `count` and `fold` are not generic, so that their pipelines are compiled once with this crate, and not in each build
// of a user's program.

fn count(chain: &mut Chain, name: &str, ones: Source<Bytes>, finish: Finish<u64>) -> Step {
    chain.fold(name, ones.retyped::<u64>(), |sum, n| *sum += n, move |key, n, pairs| finish(key, &n, pairs))
}

fn fold(chain: &mut Chain, name: &str, slots: Source<Bytes>, size: usize, combine: Combine, finish: Finish) -> Step {
    fn fold_slots<const N: usize>(
        chain: &mut Chain,
        name: &str,
        slots: Source<Bytes>,
        f: Combine,
        finish: Finish,
    ) -> Step {
        let combine = move |total: &mut Slot<N>, value: Slot<N>| f(&mut total.0, &value.0);
        chain.fold(name, slots.retyped(), combine, move |key, total, pairs| finish(key, &total.0, pairs))
    }

    if size <= SMALL {
        fold_slots::<SMALL>(chain, name, slots, combine, finish)
    } else {
        fold_slots::<MAX_FIXED>(chain, name, slots, combine, finish)
    }
}
