//! Jobs over records of Rust types. A [`Dataset`] is lazy: its methods add operations, and an action such as
//! [`collect`](Dataset::collect) or [`write`](Dataset::write) runs them on all cores.
//!
//! Datasets run on the ordinary engine: `plan` turns the operations into a [`Chain`](crate::chain::Chain), and fuses
//! adjacent functions. This file has the operations on single records. `read` has the inputs, `by_key` has the
//! shuffles, and `sequence` has the operations that depend on a record's position. `run` has the actions, and
//! `summaries` has shorthands for common ones. `binary` encodes records between steps, and `rows` formats them for
//! output. `types` detects key types that sort differently from their encodings, and `merge` sorts such keys.

#![warn(missing_docs)]

pub(crate) mod binary;
mod by_key;
mod fields;
mod merge;
mod messages;
mod partitions;
mod plan;
mod read;
mod rows;
mod run;
mod sequence;
mod summaries;
mod types;

use std::borrow::Borrow;
use std::marker::PhantomData;
use std::path::Path;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use read::{input_name, read_csv, read_json, read_parquet, read_rows, read_text};
pub(crate) use run::DatasetFlags;
pub use run::Settings;
pub use sequence::from_iter;

pub use crate::row::OutputFormat;

use crate::app::Bytes;
use crate::chain::Lookup;
use plan::{Lower, Node, Operation, Out, Planner, Stage, next};
use types::Order;

/// A type of records, keys or values: numbers, `String`, tuples, collections, and structs and enums that derive serde's
/// traits.
///
/// Keys are compared and sorted with their `Ord`. This is fastest if `Ord` compares the fields in declaration order, as
/// a derived `Ord` does. Other keys, such as chrono's time types, need an extra merge step on one core.
///
/// Between steps, records are stored without field names. A type must be able to deserialize itself from that form. A
/// job fails if it must store a type that cannot, such as `serde_json::Value` or a struct with `#[serde(flatten)]`.
pub trait Record: Serialize + DeserializeOwned + 'static {}

impl<T: Serialize + DeserializeOwned + 'static> Record for T {}

/// The element type of a [`Dataset`]. It is either a [`Record`], which functions get by value, or `str`, which they
/// borrow from the input.
pub trait Item: Serialize + 'static {
    /// The form in which functions get a record.
    type Arg<'a>: Borrow<Self>;
    /// The owned form of a record. Actions return this type, and operations use it when a record becomes a key.
    type Owned: Record + Borrow<Self>;

    #[doc(hidden)]
    fn decode(bytes: &[u8]) -> Result<Self::Arg<'_>, binary::Error>;

    /// The record's encoding, if it can be borrowed from the record without a copy.
    #[doc(hidden)]
    #[inline(always)]
    fn encoded(&self) -> Option<&[u8]> {
        None
    }
}

impl<T: Record> Item for T {
    type Arg<'a> = T;
    type Owned = T;

    #[inline(always)]
    fn decode(bytes: &[u8]) -> Result<T, binary::Error> {
        binary::decode(bytes)
    }
}

impl Item for str {
    type Arg<'a> = &'a str;
    type Owned = String;

    #[inline(always)]
    fn decode(bytes: &[u8]) -> Result<&str, binary::Error> {
        binary::decode(bytes)
    }

    #[inline(always)]
    fn encoded(&self) -> Option<&[u8]> {
        Some(self.as_bytes())
    }
}

/// A lazy collection of records of type `T`, represented by the operations that produce them. Clones share these
/// operations.
///
/// Functions run on several threads at once. On a cluster, they may be called more than once for the same record. Their
/// results must depend only on their arguments. If several operations of a job read the same dataset, it is computed
/// only once.
#[must_use = "a dataset does nothing without an action, such as collect or write"]
pub struct Dataset<T: Item + ?Sized> {
    node: Arc<Node>,
    lower: Lower<T>,
    settings: Option<Arc<Settings>>,
    /// The input's path, if this dataset is the unmodified lines of that input.
    lines_of: Option<Arc<Path>>,
    /// See [`Dataset::allow_empty`].
    allows_empty: bool,
}

impl<T: Item + ?Sized> Clone for Dataset<T> {
    fn clone(&self) -> Self {
        let Self { node, lower, settings, lines_of, allows_empty } = self;
        Self {
            node: node.clone(),
            lower: lower.clone(),
            settings: settings.clone(),
            lines_of: lines_of.clone(),
            allows_empty: *allows_empty,
        }
    }
}

/// Why a function of [`Dataset::try_map`] rejects a record.
pub type Rejection = Box<dyn std::error::Error>;

impl<T: Item + ?Sized> Dataset<T> {
    /// Applies `f` to each record. The result cannot borrow from a `str` record, so copy the parts of a line that you
    /// keep:
    ///
    /// ```
    /// # use gristmill_engine::dataset as gristmill;
    /// let ones = gristmill::read_text("books").map(|line| (line.to_owned(), 1));
    /// ```
    #[track_caller]
    pub fn map<U: Record>(&self, f: impl Fn(T::Arg<'_>) -> U + Send + Sync + 'static) -> Dataset<U> {
        self.fused::<U>(Operation::here("map"), move |record, out, next| next(f(record), out))
    }

    /// Like [`Dataset::map`], but an error marks the record as bad. The job then fails, unless
    /// [`Options::skip_bad_records`](crate::job::Options) allows skipping it. The error names the record's file and
    /// offset if no shuffle precedes this operation.
    #[track_caller]
    pub fn try_map<U: Record>(
        &self,
        f: impl Fn(T::Arg<'_>) -> Result<U, Rejection> + Send + Sync + 'static,
    ) -> Dataset<U> {
        let operation = Operation::here("try_map");
        self.fused::<U>(operation, move |record, out, next| match f(record) {
            Ok(result) => next(result, out),
            Err(e) => out.fail(format_args!("{e} ({operation})")),
        })
    }

    /// The records for which `f` is true.
    #[track_caller]
    pub fn filter(&self, f: impl Fn(&T) -> bool + Send + Sync + 'static) -> Self {
        self.fused::<T>(Operation::here("filter"), move |record, out, next| {
            if f(record.borrow()) {
                next(record, out);
            }
        })
    }

    /// Applies `f` to each record, and flattens the results. The items cannot borrow from a `str` record, so collect
    /// them into owned values, or use [`Dataset::split`].
    #[track_caller]
    pub fn flat_map<I: IntoIterator<Item: Record>>(
        &self,
        f: impl Fn(T::Arg<'_>) -> I + Send + Sync + 'static,
    ) -> Dataset<I::Item> {
        self.fused::<I::Item>(Operation::here("flat_map"), move |record, out, next| {
            for item in f(record) {
                next(item, out);
            }
        })
    }

    /// Like [`Dataset::map`], but `f` can also look up keys in `table`. This joins two datasets without a shuffle.
    ///
    /// Each machine holds all of `table` in memory. The job may fail if the table takes more than a quarter of the
    /// job's memory, and always fails beyond 4 GiB.
    #[track_caller]
    pub fn map_with<K: Record + Ord, V: Record, U: Record>(
        &self,
        table: &Dataset<(K, V)>,
        f: impl Fn(T::Arg<'_>, &Table<'_, K, V>) -> U + Send + Sync + 'static,
    ) -> Dataset<U> {
        let records = self.clone();
        let pairs = table.clone();
        let f = Arc::new(f);
        let operation = Operation::here("map_with");
        let order = Order::by_ord::<K>();
        self.then(operation, Some(&table.node), move |planner, next: plan::Next<U>| {
            let records = planner.stored(&records);
            let mut pairs = planner.keyed(&pairs);
            if let Some(order) = order {
                pairs = planner.ranked(operation, order, pairs);
            }

            let f = f.clone();
            Stage::Source(records.map_batches_with(pairs, move |values, lookup, pairs| {
                let table = Table { lookup, order, types: PhantomData };
                let mut out = Out::new(pairs, &[]);

                // Call `f` for the whole batch in a tight loop, so that the cache misses of its table lookups overlap.
                let mut records = Vec::with_capacity(values.len());
                for value in values {
                    out.decoded(T::decode(value), |record, _| records.push(record));
                }

                let results: Vec<_> = records.into_iter().map(|record| f(record, &table)).collect();
                for (result, value) in results.into_iter().zip(values) {
                    out.record = value;
                    next(result, &mut out);
                }
            }))
        })
    }

    /// Adds an operation that is fused into the surrounding step. `f` passes its results for each record directly to
    /// the next operation.
    fn fused<U: Item + ?Sized>(
        &self,
        operation: Operation,
        f: impl Fn(T::Arg<'_>, &mut Out<'_, '_>, &plan::Next<U>) + Send + Sync + 'static,
    ) -> Dataset<U> {
        let records = self.clone();
        let f = Arc::new(f);
        self.then(operation, None, move |planner, after| {
            let f = f.clone();
            planner.feed(&records, next::<T>(move |record, out| f(record, out, &after)))
        })
    }

    /// Creates the dataset that results from an operation on this dataset and, optionally, on `other`.
    fn then<U: Item + ?Sized>(
        &self,
        operation: Operation,
        other: Option<&Arc<Node>>,
        lower: impl Fn(&mut Planner, plan::Next<U>) -> Stage + Send + Sync + 'static,
    ) -> Dataset<U> {
        let mut sources = vec![self.node.clone()];
        if let Some(other) = other {
            sources.push(other.clone());
        }

        let node = Node { operation, sources };
        Dataset {
            node: Arc::new(node),
            lower: Arc::new(lower),
            settings: self.settings.clone(),
            lines_of: None,
            allows_empty: self.allows_empty,
        }
    }
}

impl<K: Record, V: Record> Dataset<(K, V)> {
    /// Applies `f` to the value of each pair, and keeps the keys.
    #[track_caller]
    pub fn map_values<U: Record>(&self, f: impl Fn(V) -> U + Send + Sync + 'static) -> Dataset<(K, U)> {
        self.fused::<(K, U)>(Operation::here("map_values"), move |(key, value), out, next| next((key, f(value)), out))
    }
}

/// The pairs of a dataset in memory, for [`Dataset::map_with`]. Lookups are quickest if the keys are distinct integers with
/// few gaps, and all values have the same size.
pub struct Table<'t, K, V> {
    lookup: Lookup<'t, Bytes>,
    /// Set if the key type has a custom order. The pairs are then stored in sorted order, and found by binary search.
    order: Option<Order>,
    types: PhantomData<fn(K) -> V>,
}

#[inline(always)]
fn valid<T>(coded: Result<T, binary::Error>) -> T {
    coded.unwrap_or_else(
        #[cold]
        |e| panic!("{e}"),
    )
}

impl<K: Record, V: Record> Table<'_, K, V> {
    /// The first value of a key.
    ///
    /// # Panics
    /// If the key or the value is not a valid [`Record`], which fails the job.
    #[inline(always)]
    pub fn get<Q: Item + ?Sized>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        // The whole lookup is inlined, so that the cache misses of several lookups overlap.
        let found = binary::with_encoded(
            key,
            #[inline(always)]
            |key| match self.order {
                None => self.lookup.get(key),
                Some(order) => merge::search(&self.lookup, order, key),
            },
        );
        let encoded = valid(found)?;
        Some(valid(binary::decode(encoded)))
    }

    /// Number of pairs.
    pub fn len(&self) -> usize {
        self.lookup.len()
    }

    /// Whether there are no pairs.
    pub fn is_empty(&self) -> bool {
        self.lookup.is_empty()
    }
}
