//! Finds functions of an app that break the rules of [`App`]. The audit calls the app's functions directly, in memory,
//! several times. Each run changes one thing that may also differ in a real job, such as the chunk size or the order of
//! combining. The first run with a different result identifies the faulty function.

use std::collections::BTreeMap;
use std::fmt::Display;

use super::results::are_same;
use crate::app::{App, Chunk, Emit, Format, Output, Shuffle, Value, Values};
use crate::error::Error;
use crate::input::Input;
use crate::input::decode::ReadOptions;
use crate::input::load::{Loader, Sources};
use crate::options::Options;
use crate::pipeline::MapChunk;
use crate::report::Context;
use crate::scratch::Memory;

/// Chunk sizes in bytes. `WHOLE` gives whole files, and `CUTS` gives single records and a few records per chunk.
const WHOLE: usize = 1 << 30;
const CUTS: [usize; 2] = [1, 100];

const HAS_STATE: &str = "returns another result when it is called again: it keeps state, or is random";
pub(crate) const SEES_ORDER: &str = "depends on the order of its values, which earlier shuffles and joins may change";
const SEES_CHUNKS: &str = "depends on where a chunk ends";

/// A function that makes its job give different results for the same input.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Mistake {
    /// Name of the faulty function, such as `combine of Hashtags`.
    pub function: String,
    /// What is wrong with it, such as `is not associative`.
    pub what: &'static str,
    /// The two differing outputs of the step that uses the function, as text.
    pub results: [String; 2],
    /// Whether the job is certainly nondeterministic. If not, the difference may be harmless: a later step may add up
    /// the partial sums that a map computes per chunk, or the values may always arrive in input order.
    pub is_certain: bool,
}

/// Returns a `Mistake` that blames `function` if the two results differ.
fn differs(function: &str, what: &'static str, results: [&[u8]; 2]) -> Option<Mistake> {
    let results = results.map(|result| String::from_utf8_lossy(result).into_owned());
    (!are_same(&results[0], &results[1])).then(|| Mistake {
        function: function.into(),
        what,
        results,
        is_certain: true,
    })
}

/// The inputs of an audit.
pub(super) struct Sample<'s> {
    pub(super) inputs: &'s [Input],
    pub(super) format: Format,
    pub(super) options: &'s Options,
    pub(super) context: &'s Context<'s>,
}

impl Sample<'_> {
    /// Calls `map` with each chunk of this size. Returns the names of the inputs.
    fn chunks(&self, chunk: usize, map: &mut dyn FnMut(&Chunk<'_>)) -> Result<Vec<String>, Error> {
        let options = Options { chunk, ..self.options.clone() };
        let sources = Sources::new(self.inputs.to_vec(), ReadOptions::new(self.format, &options))?;
        let mut loader = Loader::default();
        for unit in 0..sources.units() {
            sources.load(unit, &mut loader, self.context.stop, &mut |loaded| {
                map(&loaded.chunk);
                Ok(())
            })?;
        }
        Ok(sources.names)
    }

    /// Audits a job that only maps.
    pub(super) fn audit_map(&self, map: &MapChunk) -> Result<Option<Mistake>, Error> {
        let result = |chunk| {
            let scratch = Memory::default();
            let mut out = Output::new(&[], self.format.separator(), None, &scratch);
            self.chunks(chunk, &mut |chunk| map(chunk, &mut out))?;
            Ok(out.buf)
        };
        Ok(of_map(&result(WHOLE)?, &result)?.map(|found| Mistake { is_certain: found.what != SEES_CHUNKS, ..found }))
    }

    fn audit(&self, app: &dyn Audited) -> Result<Option<Mistake>, Error> {
        let mapped = |chunk| {
            let mut groups = Groups::new();
            self.chunks(chunk, &mut |chunk| app.map(chunk, &mut groups)).map(|names| (groups, names))
        };
        let (groups, names) = mapped(WHOLE)?;
        let reduce = |groups: &Groups| {
            let scratch = Memory::default();
            let mut out = Output::new(&names, self.format.separator(), None, &scratch);
            for (key, values) in groups.iter() {
                app.reduce(key, values, &mut out);
            }
            out.buf
        };

        let combine = |groups: &Groups, order| each_key(groups, &|values| app.combined(values, order));
        let once = combine(&groups, Order::Forwards);
        let usual = reduce(&once);
        let varied = |function, what, groups: &Groups| differs(function, what, [&usual, &reduce(groups)]);
        let by = |order, what| varied("combine", what, &combine(&groups, order));
        let folds = app.folds();
        let found = varied("reduce", HAS_STATE, &once)
            .or_else(|| by(Order::Forwards, HAS_STATE))
            .or_else(|| by(Order::LaterFirst, "is not associative: its result depends on which values meet first"))
            .or_else(|| folds.then(|| by(Order::Backwards, "is not commutative: it depends on the order of values"))?)
            .or_else(|| varied("reduce", "depends on which of its values were combined before", &groups));
        let reversed = || {
            let groups = each_key(&once, &|values| values.iter().rev().cloned().collect());
            varied("reduce", SEES_ORDER, &groups).map(|found| Mistake { is_certain: false, ..found })
        };

        match found {
            None => {
                Ok(of_map(&usual, &|chunk| Ok(reduce(&combine(&mapped(chunk)?.0, Order::Forwards))))?.or_else(reversed))
            }
            found => Ok(found),
        }
    }
}

/// Audits an app. `format` is the app's default input format, and `name` is the name of its type.
pub(super) fn of_app(
    (app, format, name): (&dyn Audited, Format, &str),
    inputs: &[Vec<Input>],
    options: &Options,
    context: &Context<'_>,
) -> Result<Vec<Mistake>, Error> {
    let found =
        Sample { inputs: &inputs.concat(), format: options.format.unwrap_or(format), options, context }.audit(app)?;
    Ok(Vec::from_iter(found.map(|found| Mistake { function: format!("{} of {name}", found.function), ..found })))
}

/// Audits the map function: runs it again, and then with other chunk sizes. `result` returns the job's output for a
/// chunk size.
fn of_map(usual: &[u8], result: &dyn Fn(usize) -> Result<Vec<u8>, Error>) -> Result<Option<Mistake>, Error> {
    let trials = [(WHOLE, HAS_STATE)].into_iter().chain(CUTS.map(|chunk| (chunk, SEES_CHUNKS)));
    let mut found = trials.map(|(chunk, what)| Ok(differs("map", what, [usual, &result(chunk)?])));
    found.find_map(Result::transpose).transpose()
}

/// The encoded values of each key, in input order.
type Groups = BTreeMap<Vec<u8>, Encoded>;
type Encoded = Vec<Vec<u8>>;

/// A copy of `groups` with `change` applied to the values of each key.
fn each_key(groups: &Groups, change: &dyn Fn(&Encoded) -> Encoded) -> Groups {
    let mut changed = groups.clone();
    for values in changed.values_mut() {
        *values = change(values);
    }
    changed
}

/// An app's functions with their value type erased: they take encoded values, so that the audit is compiled only once.
pub(super) trait Audited {
    fn folds(&self) -> bool;
    fn map(&self, chunk: &Chunk<'_>, groups: &mut Groups);
    /// Combines adjacent values of a key in this order, and returns the values that remain.
    fn combined(&self, values: &[Vec<u8>], order: Order) -> Encoded;
    fn reduce(&self, key: &[u8], values: &[Vec<u8>], out: &mut Output<'_>);
}

impl<A: App> Audited for A {
    fn folds(&self) -> bool {
        A::SHUFFLE == Shuffle::Fold
    }
    fn map(&self, chunk: &Chunk<'_>, groups: &mut Groups) {
        App::map(self, chunk, groups);
    }
    fn combined(&self, values: &[Vec<u8>], order: Order) -> Encoded {
        if const { matches!(A::SHUFFLE, Shuffle::Sort) || A::Value::REFERS } {
            values.to_vec()
        } else {
            combined(self, values, order)
        }
    }
    fn reduce(&self, key: &[u8], values: &[Vec<u8>], out: &mut Output<'_>) {
        App::reduce(self, key, &mut Listed(values.iter()), out);
    }
}

/// Adds a pair to `groups`. Not inlined, to keep the code small: a map function may call `emit` in many places.
#[inline(never)]
fn add(groups: &mut Groups, key: &[u8], value: &[u8]) {
    groups.entry(key.into()).or_default().push(value.into());
}

impl<V: Value> Emit<V> for Groups {
    fn emit(&mut self, key: &[u8], value: V::Ref<'_>) {
        V::with_encoded(value, &mut Vec::new(), |value| add(self, key, value));
    }
    fn count(&mut self, _: &'static str, _: u64) {}
    fn bad_record(&mut self, _: &[u8], _: impl Display) {}
}

struct Listed<'l>(std::slice::Iter<'l, Vec<u8>>);

impl<V: Value> Values<V> for Listed<'_> {
    fn next(&mut self) -> Option<V::Ref<'_>> {
        V::decode(self.0.next()?)
    }
}

/// How the values a, b and c are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// (a + b) + c
    Forwards,
    /// a + (b + c)
    LaterFirst,
    /// (c + b) + a
    Backwards,
}

/// [`Audited::combined`], for values that refer to no other memory.
fn combined<A: App>(app: &A, values: &[Vec<u8>], order: Order) -> Encoded {
    let stored: Option<Vec<_>> = values.iter().map(|value| A::Value::decode_stored(value)).collect();
    let Some(mut stored) = stored else { return values.to_vec() };
    if order != Order::Forwards {
        stored.reverse();
    }

    stored.dedup_by(|next, total| {
        let (mut merged, other) = if order == Order::LaterFirst { (*next, *total) } else { (*total, *next) };
        app.combine(&mut merged, other).then(|| *total = merged).is_some()
    });

    if order != Order::Forwards {
        stored.reverse();
    }

    let encode = |stored| {
        let mut bytes = Vec::new();
        // SAFETY: values of this type refer to no other memory.
        A::Value::encode(unsafe { A::Value::load(stored) }, &mut bytes);
        bytes
    };
    stored.iter().map(encode).collect()
}
