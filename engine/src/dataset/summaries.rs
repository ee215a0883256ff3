//! Sums, extremes, `show` and other shorthands built on the basic operations.

use std::io::{self, Write as _};
use std::iter::Sum;

use super::by_key::{check_sum, greatest, least};
use super::{Dataset, Item, Record, rows};
use crate::error::Error;
use crate::row::display;

impl<T: Item + ?Sized> Dataset<T> {
    /// The first record of [`Dataset::collect`], if there is one.
    pub fn first(&self) -> Result<Option<T::Owned>, Error> {
        Ok(self.take(1)?.pop())
    }

    /// Prints the first `n` records as a table.
    pub fn show(&self, n: usize) -> Result<(), Error> {
        let records = self.take(n.saturating_add(1))?;
        let values: Result<Vec<_>, _> = records.iter().take(n).map(rows::value).collect();
        let values = values.map_err(|e| Error::Usage(e.to_string()))?;

        let text = if records.is_empty() {
            "(no records)\n".into()
        } else if records.len() <= n {
            display::records(&values)
        } else {
            format!("{}(the first {n} records)\n", display::records(&values))
        };
        io::stdout().write_all(text.as_bytes()).map_err(Error::write("write to", "standard output"))
    }
}

impl<T: Record> Dataset<T> {
    /// The sum of the records. The job fails if a sum of primitive integers overflows.
    #[track_caller]
    pub fn sum(&self) -> Result<T, Error>
    where
        T: Sum,
    {
        let total = self.reduce(|a, b| {
            check_sum(&a, &b);
            [a, b].into_iter().sum()
        })?;
        // Without records, the empty sum supplies the zero of `T`.
        Ok(total.into_iter().sum())
    }

    /// The least record, if there is one. If any record is NaN, the result is NaN.
    #[track_caller]
    pub fn min(&self) -> Result<Option<T>, Error>
    where
        T: PartialOrd,
    {
        self.reduce(least)
    }

    /// The greatest record, if there is one. If any record is NaN, the result is NaN.
    #[track_caller]
    pub fn max(&self) -> Result<Option<T>, Error>
    where
        T: PartialOrd,
    {
        self.reduce(greatest)
    }

    /// The mean of the records, if there are any.
    #[track_caller]
    pub fn mean(&self) -> Result<Option<f64>, Error>
    where
        T: Into<f64>,
    {
        let counted = self.map(|record| (record.into(), 1u64));
        let total = counted.reduce(|(sum_a, count_a), (sum_b, count_b)| (sum_a + sum_b, count_a + count_b))?;
        Ok(total.map(|(sum, n)| sum / n as f64))
    }
}

impl<K: Record, V: Record> Dataset<(K, V)> {
    /// The key of each pair.
    #[track_caller]
    pub fn keys(&self) -> Dataset<K> {
        self.map(|(key, _)| key)
    }

    /// The value of each pair.
    #[track_caller]
    pub fn values(&self) -> Dataset<V> {
        self.map(|(_, value)| value)
    }
}

impl<K: Record + Ord, V: Record> Dataset<(K, V)> {
    /// Aggregates the values of each key: `add` adds each value to its own clone of `zero`, and `merge` combines the
    /// results as in [`Dataset::reduce_by_key`].
    #[track_caller]
    pub fn aggregate_by_key<U: Record + Clone + Send + Sync>(
        &self,
        zero: U,
        add: impl Fn(U, V) -> U + Send + Sync + 'static,
        merge: impl Fn(U, U) -> U + Send + Sync + 'static,
    ) -> Dataset<(K, U)> {
        self.map_values(move |value| add(zero.clone(), value)).reduce_by_key(merge)
    }

    /// Keeps the `n` values of each key that have the greatest `rank`, in descending order of rank. Ties are in input
    /// order. The values of one key must fit in memory.
    #[track_caller]
    pub fn top_by_key<R: Ord>(&self, n: usize, rank: impl Fn(&V) -> R + Send + Sync + 'static) -> Dataset<(K, Vec<V>)> {
        self.group_by_key().map_values(move |mut values| {
            values.sort_by_cached_key(|value| std::cmp::Reverse(rank(value)));
            values.truncate(n);
            values
        })
    }
}
