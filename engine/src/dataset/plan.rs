//! Turns the operations of a dataset into the steps of a [`Chain`].
//!
//! Planning runs from the result back to the inputs. Each operation gets the function that consumes its records
//! ([`Next`]), composes its own function with it, and passes the composition upstream. In this way, functions are fused
//! into the map function of an input, or into the reduce function of the preceding shuffle. Only the last function of a
//! step encodes records.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::ops::Deref;
use std::panic::Location;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Serialize;

use super::types::{check, refuse, round_trips};
use super::{Dataset, Item, Record, binary, input_name, rows};
use crate::app::{Bytes, Format};
use crate::chain::{self, Chain, Pairs, Source, WriteRecord};
use crate::error::Error;
use crate::scratch::TempFolder;

/// A method of a dataset, and where the user called it.
#[derive(Clone, Copy)]
pub(super) struct Operation {
    name: &'static str,
    place: &'static Location<'static>,
}

impl Operation {
    #[track_caller]
    pub(super) fn here(name: &'static str) -> Self {
        Self { name, place: Location::caller() }
    }
}

impl Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.name, self.place)
    }
}

/// A dataset in the graph of operations, with its type erased. Nodes are identified by their address.
pub(super) struct Node {
    pub(super) operation: Operation,
    pub(super) sources: Vec<Arc<Node>>,
}

/// The remaining fused functions of a step, composed into one function that takes a record and emits the resulting
/// pairs.
pub(super) struct Next<T: Item + ?Sized> {
    take: Arc<Take<T>>,
    /// Set if the function only emits each record as a key with this value. A caller may then emit many records at
    /// once.
    pub(super) under_keys: Option<&'static [u8]>,
}

type Take<T> = dyn Fn(<T as Item>::Arg<'_>, &mut Out<'_, '_>) + Send + Sync;
/// Plans a dataset: adds the steps that compute its records and pass each to the given function.
pub(super) type Lower<T> = Arc<dyn Fn(&mut Planner, Next<T>) -> Stage + Send + Sync>;
/// The result of a step.
pub(super) type Step = chain::Dataset<Bytes>;

pub(super) fn next<T: Item + ?Sized>(f: impl Fn(T::Arg<'_>, &mut Out<'_, '_>) + Send + Sync + 'static) -> Next<T> {
    Next { take: Arc::new(f), under_keys: None }
}

impl<T: Item + ?Sized> Next<T> {
    /// Wraps a function that encodes its records, so that each record is first checked to decode correctly. Types that
    /// are known to round-trip skip the check.
    pub(super) fn checked(self) -> Self {
        if round_trips::<T>() {
            return self;
        }
        next::<T>(move |record, out| {
            check::<T>(record.borrow());
            self(record, out);
        })
    }
}

impl<T: Item + ?Sized> Clone for Next<T> {
    fn clone(&self) -> Self {
        Self { take: self.take.clone(), ..*self }
    }
}

impl<T: Item + ?Sized> Deref for Next<T> {
    type Target = Take<T>;

    #[inline(always)]
    fn deref(&self) -> &Take<T> {
        &*self.take
    }
}

/// Where the pairs that a [`Next`] emits are: still pending in a map function, or stored as the result of a step.
pub(super) enum Stage {
    /// The pairs of a map function that can still be fused into the step that reads them.
    Source(Source<Bytes>),
    Step(Step),
}

impl From<Stage> for Source<Bytes> {
    fn from(stage: Stage) -> Self {
        match stage {
            Stage::Source(source) => source,
            Stage::Step(step) => step.into(),
        }
    }
}

/// Where the functions of a step emit pairs.
pub(super) struct Out<'o, 'p> {
    pub(super) pairs: &'o mut Pairs<'p, Bytes>,
    /// The bytes to show if an error occurs: the current input record in a map, or the current key in a reduce.
    pub(super) record: &'o [u8],
}

impl<'o, 'p> Out<'o, 'p> {
    #[inline(always)]
    pub(super) fn new(pairs: &'o mut Pairs<'p, Bytes>, record: &'o [u8]) -> Self {
        Self { pairs, record }
    }

    #[cold]
    pub(super) fn fail(&mut self, reason: impl Display) {
        self.pairs.bad_record(self.record, reason);
    }

    /// Calls `f` with the value if `result` is `Ok`. Otherwise reports the record as bad.
    #[inline(always)]
    pub(super) fn decoded<T>(&mut self, result: Result<T, impl Display>, f: impl FnOnce(T, &mut Self)) {
        match result {
            Ok(value) => f(value, self),
            Err(e) => self.fail(e),
        }
    }

    /// Emits the pair that `write` encodes into a buffer. `write` returns the length of the key. `T` is the record type
    /// to name if encoding fails.
    #[inline(always)]
    pub(super) fn write<T: ?Sized>(&mut self, write: impl FnOnce(&mut Vec<u8>) -> Result<usize, binary::Error>) {
        let emitted = self.pairs.emit_written(write);
        if let Err(e) = emitted {
            refuse::<T>(&e);
        }
    }

    /// Emits an encoded value under a key.
    #[inline(always)]
    pub(super) fn put<K: Item + ?Sized>(&mut self, key: &K, value: &[u8]) {
        let emitted = binary::with_encoded(
            key,
            #[inline(always)]
            |key| self.pairs.emit(key, value),
        );
        if let Err(e) = emitted {
            refuse::<K>(&e);
        }
    }

    #[inline(always)]
    pub(super) fn pair<V: Serialize + ?Sized>(&mut self, key: &(impl Serialize + ?Sized), value: &V) {
        self.write::<V>(|buffer| {
            binary::encode(key, &mut *buffer)?;
            let key_len = buffer.len();
            binary::encode(value, buffer)?;
            Ok(key_len)
        });
    }
}

/// Emits each record as a value without a key.
pub(super) fn as_values<T: Item + ?Sized>() -> Next<T> {
    next::<T>(|record, out| out.pair(&(), Borrow::<T>::borrow(&record))).checked()
}

/// Emits each record as a key, with `value` as its value.
pub(super) fn as_keys<T: Item + ?Sized>(value: &'static [u8]) -> Next<T> {
    let emit = next::<T>(move |record, out| out.put::<T>(record.borrow(), value));
    Next { under_keys: Some(value), ..emit }.checked()
}

pub(super) fn as_pairs<K: Record, V: Record>() -> Next<(K, V)> {
    next::<(K, V)>(|(key, value), out| out.pair(&key, &value)).checked()
}

/// How a plan will be used.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// An action runs the plan in this process. Inputs are paths.
    Local,
    /// The plan runs as an app. Inputs are names, and the user supplies files for each name.
    App,
    /// Like [`Mode::App`], but each operation gets its own step, so that an audit can name the faulty operation.
    Unfused,
}

/// Builds the steps of a dataset.
pub(super) struct Planner {
    pub(super) chain: Chain,
    pub(super) mode: Mode,
    /// The path and the format of each input of the chain.
    pub(super) inputs: Vec<(PathBuf, Format, chain::Input)>,
    /// Whether one of the inputs is a cache that is empty only because its functions have dropped all records.
    pub(super) has_emptied_cache: bool,
    /// The first error.
    pub(super) failed: Option<Error>,
    /// Temporary input folders that must live as long as this plan.
    pub(super) folders: Vec<TempFolder>,
    /// Number of operations that read each node.
    readers: BTreeMap<*const Node, usize>,
    /// For each node that is already stored, the step that holds its records, in the format of [`as_values`].
    stored: BTreeMap<*const Node, Step>,
    steps: usize,
}

impl Planner {
    /// Plans a job whose last step passes the records to `last`, and writes the emitted pairs with `write`.
    pub(super) fn new<T: Item + ?Sized>(result: &Dataset<T>, mode: Mode, last: Next<T>, write: WriteRecord) -> Self {
        let mut readers = BTreeMap::new();
        let mut unseen = vec![&result.node];
        while let Some(node) = unseen.pop() {
            let count = readers.entry(Arc::as_ptr(node)).or_insert(0);
            *count += 1;
            if *count == 1 {
                unseen.extend(&node.sources);
            }
        }

        let mut planner = Self {
            chain: Chain::default(),
            mode,
            inputs: Vec::new(),
            has_emptied_cache: false,
            failed: None,
            folders: Vec::new(),
            readers,
            stored: BTreeMap::new(),
            steps: 0,
        };

        let stage = (result.lower)(&mut planner, last);
        let step = planner.step(result.node.operation, stage);
        planner.chain.write_as(step, write);
        planner
    }

    /// Adds the steps that compute `records` and call `next` with each. A dataset that several operations read is
    /// stored in a step first, so that it is computed only once.
    pub(super) fn feed<T: Item + ?Sized>(&mut self, records: &Dataset<T>, next: Next<T>) -> Stage {
        let has_one_reader = self.readers.get(&Arc::as_ptr(&records.node)) == Some(&1);
        if has_one_reader && self.mode != Mode::Unfused {
            return (records.lower)(self, next);
        }

        let stored = self.stored(records);
        Stage::Source(stored.map(move |_, value, pairs| {
            let mut out = Out::new(pairs, value);
            out.decoded(T::decode(value), |record, out| next(record, out));
        }))
    }

    /// Returns the step that stores the records of a dataset as values, and adds that step on first use.
    pub(super) fn stored<T: Item + ?Sized>(&mut self, records: &Dataset<T>) -> Step {
        if let Some(step) = self.stored.get(&Arc::as_ptr(&records.node)) {
            return *step;
        }
        let stage = (records.lower)(self, as_values::<T>());
        let step = self.step(records.node.operation, stage);
        self.chain.write_as(step, rows::shown::<T>);
        self.stored.insert(Arc::as_ptr(&records.node), step);
        step
    }

    /// Adds a step that stores the pairs of a dataset under their keys.
    pub(super) fn keyed<K: Record, V: Record>(&mut self, pairs: &Dataset<(K, V)>) -> Step {
        self.emitted(pairs, as_pairs())
    }

    /// Adds a step that stores the pairs that `next` emits for the records of a dataset.
    pub(super) fn emitted<T: Item + ?Sized>(&mut self, records: &Dataset<T>, next: Next<T>) -> Step {
        let stage = self.feed(records, next);
        self.step(records.node.operation, stage)
    }

    pub(super) fn step(&mut self, operation: Operation, stage: Stage) -> Step {
        match stage {
            Stage::Source(source) => self.add(operation, |chain, name| chain.map(name, source)),
            Stage::Step(step) => step,
        }
    }

    /// Generates a unique step name from `operation`, and calls `add` to add the step under that name.
    pub(super) fn add(&mut self, operation: Operation, add: impl FnOnce(&mut Chain, &str) -> Step) -> Step {
        self.steps += 1;
        let step = add(&mut self.chain, &format!("{}-{}", operation.name, self.steps));
        self.chain.attribute(step, operation.to_string());
        step
    }

    /// Returns the chain's input for this path and format, and adds it on first use. In an app, `path` is an input
    /// name.
    pub(super) fn input(&mut self, path: &Path, format: Format) -> chain::Input {
        for (known_path, known_format, input) in &self.inputs {
            if known_path == path && *known_format == format {
                return *input;
            }
        }

        let name = match self.mode {
            Mode::Local => format!("input-{}", self.inputs.len() + 1),
            Mode::App | Mode::Unfused => input_name(path),
        };
        let input = self.chain.input_as(&name, format);
        self.inputs.push((path.into(), format, input));
        input
    }
}
