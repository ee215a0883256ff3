//! The interface of apps. Users implement [`App`], which works with [`Chunk`], [`Emit`], [`Values`] and [`Output`].
//!
//! The interface works on batches for speed. An app gets a whole chunk and emits borrowed keys, and the engine handles
//! hashing, key storage, batching, prefetching and memory. `map` is compiled once per instruction set with the emitter
//! inlined into it, so that an app runs as fast as a hand-written program.

#![warn(missing_docs)]

use std::fmt::Display;

pub use crate::format::chunk::{Chunk, Csv, Delimiter, Format, InputId, Marks, Records};
pub use crate::format::words::ByteSet;
pub use crate::output::Output;
pub use crate::value::{Bytes, Fixed, Value};

/// How the engine groups the values of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shuffle {
    /// Keeps one accumulator per key. [`App::combine`] merges every value into the accumulator and must always return
    /// `true`. It must be associative and commutative, because threads combine values in no fixed order.
    Fold,
    /// Keeps all values of a key, in input order. [`App::combine`] may merge a value into the previous value, for
    /// example to drop repeated document ids from a list. Which values it gets to see together depends on how the input
    /// was split.
    Group,
    /// Like `Group`, but each part holds a range of keys, so that the concatenated parts are totally ordered. The right
    /// choice when most keys are distinct, as in sorting. Values are not combined.
    Sort,
}

/// The form in which hash tables store the values of app `A`.
pub(crate) type Stored<A> = <<A as App>::Value as Value>::Stored;

/// A MapReduce program.
///
/// ```
/// # use gristmill_engine::app as gristmill;
/// use gristmill::{App, Chunk, Emit, Output, Shuffle, Values};
///
/// struct LineLengths;
///
/// impl App for LineLengths {
///     type Value = u64;
///     const SHUFFLE: Shuffle = Shuffle::Fold;
///
///     fn map<E: Emit<u64>>(&self, chunk: &Chunk<'_>, out: &mut E) {
///         for line in chunk.records() {
///             out.emit(line.len().to_string().as_bytes(), 1);
///         }
///     }
///     fn combine(&self, total: &mut u64, n: u64) -> bool {
///         *total += n;
///         true
///     }
///     fn reduce<V: Values<u64>>(&self, key: &[u8], values: &mut V, out: &mut Output<'_>) {
///         let total = values.iter().sum();
///         out.pair(key, total);
///     }
/// }
/// ```
pub trait App: Send + Sync + 'static {
    /// The type of the values that are emitted with keys: a [`Fixed`] type (an integer, a float, a small tuple),
    /// [`Bytes`], or a pair of a value and [`Bytes`].
    type Value: Value;

    /// How values are grouped. See [`Shuffle`].
    const SHUFFLE: Shuffle;

    /// Whether [`App::partition`] assigns keys to parts. If false, keys are assigned by their stable hash.
    const PARTITIONS: bool = false;

    /// Emits the pairs of one chunk. A chunk holds whole records of one input; the same app maps many chunks at once,
    /// from several threads, and chunks may be cut anywhere between two records.
    fn map<E: Emit<Self::Value>>(&self, chunk: &Chunk<'_>, out: &mut E);

    /// Merges `value` into `acc` and returns `true`, or returns `false` and leaves `acc` unchanged, so that both values
    /// are kept. Never called for [`Shuffle::Sort`], nor for values that are or contain [`Bytes`].
    fn combine(&self, acc: &mut <Self::Value as Value>::Stored, value: <Self::Value as Value>::Stored) -> bool {
        let _ = (acc, value);
        false
    }

    /// Whether the number of distinct keys grows much more slowly than the input, as with words. On a cluster, an app
    /// with [`Shuffle::Fold`] then gets larger map tasks, and their output is not compressed. Do not return true if
    /// most keys occur only once, because these settings would slow the job down.
    #[doc(hidden)]
    fn has_few_keys(&self) -> bool {
        false
    }

    /// Whether [`App::partition`] assigns keys to other parts than the stable hash would. If so, hash tables rescale
    /// each key's hash into the hash range of its part. Must be false if the parts are the same: the hashes are then in
    /// that range already, and rescaling would crowd them into a fraction of it.
    #[doc(hidden)]
    fn has_own_parts(&self) -> bool {
        Self::PARTITIONS
    }

    /// Returns the number of the part that a key belongs to. Results of `parts` or more are clamped to the last part.
    /// The result must depend only on the arguments. Called only if [`App::PARTITIONS`] is set, and never for
    /// [`Shuffle::Sort`].
    fn partition(&self, key: &[u8], parts: u32) -> u32 {
        let _ = (key, parts);
        0
    }

    /// Writes the result for a key and its values. Within a part, keys arrive in the order of their raw bytes. The
    /// result must not depend on which values have already been combined.
    fn reduce<V: Values<Self::Value>>(&self, key: &[u8], values: &mut V, out: &mut Output<'_>);

    /// Whether [`App::reduce`] only passes each value to [`Output::record`], or the key in place of an empty value.
    /// With [`Shuffle::Sort`] the engine may then copy fixed-length records without calling `reduce`, which is faster.
    #[doc(hidden)]
    fn is_identity(&self) -> bool {
        false
    }

    /// Whether the app gets Parquet input as typed rows instead of JSON lines.
    #[doc(hidden)]
    fn takes_batches(&self) -> bool {
        false
    }

    /// Names of the columns of a built-in app, for `--output-format`.
    #[doc(hidden)]
    fn columns(&self) -> &'static [&'static str] {
        &[]
    }

    /// The format of the input's records, unless the user sets one.
    fn format(&self) -> Format {
        Format::Lines
    }

    /// If `Some(n)`, the output is a single part with only the `n` records of the highest [`Output::rank`]. Ties go to
    /// the lower key.
    fn top(&self) -> Option<usize> {
        None
    }

    /// Names and contents of additional output files. Names begin with `_`, so that readers of the parts skip them.
    /// `inputs` holds the names of the inputs, indexed by [`InputId`].
    fn extra_files(&self, inputs: &[String]) -> Vec<(String, Vec<u8>)> {
        let _ = inputs;
        Vec::new()
    }
}

/// Receives the pairs of [`App::map`].
pub trait Emit<V: Value> {
    /// Emits a pair. The key may be up to 1 GiB long. It need not outlive the call, because the engine copies it if
    /// necessary.
    fn emit(&mut self, key: &[u8], value: V::Ref<'_>);

    /// Emits each of [`Chunk::words`] with the same value. Faster than calling [`Emit::emit`] in a loop. Returns
    /// `true` if the search for words has also shown that the chunk is UTF-8.
    #[doc(hidden)]
    #[inline(always)]
    fn emit_words(&mut self, chunk: &Chunk<'_>, value: V::Ref<'_>) -> bool {
        chunk.words(|word| self.emit(word, value));
        false
    }

    /// Whether a bad record is certain to fail the job, so that pairs which were emitted for it do no harm.
    #[doc(hidden)]
    fn fails_at_bad_record(&self) -> bool {
        false
    }

    /// Emits each of [`Chunk::tokens`] with the same value. Faster than calling [`Emit::emit`] in a loop.
    #[doc(hidden)]
    #[inline(always)]
    fn emit_tokens(&mut self, chunk: &Chunk<'_>, set: &ByteSet, value: V::Ref<'_>) {
        chunk.tokens(set, |token| self.emit(token, value));
    }

    /// Adds to a counter of the job, which is reported at its end.
    fn count(&mut self, counter: &'static str, n: u64);

    /// Reports that a record cannot be mapped, and why. Do not emit pairs for such a record. The job fails with the
    /// record's file and offset, unless the user allows skipping bad records. A skipped record is saved next to the
    /// output. `record` must be a slice of the chunk.
    fn bad_record(&mut self, record: &[u8], reason: impl Display);
}

/// The values of one key, in input order. A value is valid only until the next value is requested, because it may point
/// into the read buffer of a spill file.
pub trait Values<V: Value> {
    /// The next value, or `None` after the last.
    fn next(&mut self) -> Option<V::Ref<'_>>;

    /// The values as an iterator, for [`Fixed`] types.
    fn iter(&mut self) -> ValuesIter<'_, Self, V>
    where
        V: Fixed,
        Self: Sized,
    {
        ValuesIter { values: self, value: std::marker::PhantomData }
    }
}

/// [`Values`] of a [`Fixed`] type as an iterator.
pub struct ValuesIter<'a, S, V> {
    values: &'a mut S,
    value: std::marker::PhantomData<V>,
}

impl<V: Fixed, S: Values<V>> Iterator for ValuesIter<'_, S, V> {
    type Item = V;

    #[inline(always)]
    fn next(&mut self) -> Option<V> {
        self.values.next()
    }
}
