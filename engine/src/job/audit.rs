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

/// Chunk sizes in bytes. `WHOLE` gives whole files, and `SMALL_CHUNKS` gives single records and a few records per
/// chunk.
const WHOLE: usize = 1 << 30;
const SMALL_CHUNKS: [usize; 2] = [1, 100];

const HAS_STATE: &str = "returns a different result when it is called again: it keeps state, or is random";
pub(crate) const SEES_ORDER: &str = "depends on the order of its values, which earlier shuffles and joins may change";
const SEES_CHUNKS: &str = "depends on where a chunk ends";
const NOT_ASSOCIATIVE: &str = "is not associative: its result depends on which values meet first";
const NOT_COMMUTATIVE: &str = "is not commutative: it depends on the order of values";

/// A function that makes its job give different results for the same input.
#[derive(Clone, Debug, PartialEq, Eq)]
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
    if are_same(&results[0], &results[1]) {
        return None;
    }
    Some(Mistake { function: function.into(), what, results, is_certain: true })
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
    fn chunks(&self, chunk_size: usize, map: &mut dyn FnMut(&Chunk<'_>)) -> Result<Vec<String>, Error> {
        let options = Options { chunk: chunk_size, ..self.options.clone() };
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
        let result = |chunk_size| {
            let scratch = Memory::default();
            let mut out = Output::new(&[], self.format.separator(), None, &scratch);
            self.chunks(chunk_size, &mut |chunk| map(chunk, &mut out))?;
            Ok(out.buf)
        };

        let usual = result(WHOLE)?;
        let found = find_map_mistake(&usual, &result)?;
        Ok(found.map(|found| Mistake { is_certain: found.what != SEES_CHUNKS, ..found }))
    }

    fn audit(&self, app: &dyn Audited) -> Result<Option<Mistake>, Error> {
        let mapped = |chunk_size| {
            let mut groups = Groups::new();
            let names = self.chunks(chunk_size, &mut |chunk| app.map(chunk, &mut groups))?;
            Ok::<_, Error>((groups, names))
        };
        let (groups, names) = mapped(WHOLE)?;
        let reduce = |groups: &Groups| {
            let scratch = Memory::default();
            let mut out = Output::new(&names, self.format.separator(), None, &scratch);
            for (key, values) in groups {
                app.reduce(key, values, &mut out);
            }
            out.buf
        };

        let combine = |groups: &Groups, order| each_key(groups, &|values| app.combined(values, order));
        let combined = combine(&groups, Order::Forwards);
        let usual = reduce(&combined);
        let check = |function, flaw, groups: &Groups| differs(function, flaw, [&usual, &reduce(groups)]);
        let check_combine = |order, flaw| check("combine", flaw, &combine(&groups, order));

        if let Some(mistake) = check("reduce", HAS_STATE, &combined) {
            return Ok(Some(mistake));
        }
        if let Some(mistake) = check_combine(Order::Forwards, HAS_STATE) {
            return Ok(Some(mistake));
        }
        if let Some(mistake) = check_combine(Order::LaterFirst, NOT_ASSOCIATIVE) {
            return Ok(Some(mistake));
        }
        if app.folds()
            && let Some(mistake) = check_combine(Order::Backwards, NOT_COMMUTATIVE)
        {
            return Ok(Some(mistake));
        }
        if let Some(mistake) = check("reduce", "depends on which of its values were combined before", &groups) {
            return Ok(Some(mistake));
        }

        let result = |chunk_size| {
            let (groups, _) = mapped(chunk_size)?;
            let combined = combine(&groups, Order::Forwards);
            Ok(reduce(&combined))
        };
        if let Some(mistake) = find_map_mistake(&usual, &result)? {
            return Ok(Some(mistake));
        }

        let reversed = each_key(&combined, &|values| values.iter().rev().cloned().collect());
        let found = check("reduce", SEES_ORDER, &reversed);
        Ok(found.map(|found| Mistake { is_certain: false, ..found }))
    }
}

/// Audits an app. `format` is the app's default input format, and `name` is the name of its type.
pub(super) fn audit_app(
    app: &dyn Audited,
    format: Format,
    name: &str,
    inputs: &[Vec<Input>],
    options: &Options,
    context: &Context<'_>,
) -> Result<Vec<Mistake>, Error> {
    let sample = Sample { inputs: &inputs.concat(), format: options.format.unwrap_or(format), options, context };
    let Some(mistake) = sample.audit(app)? else { return Ok(Vec::new()) };
    Ok(vec![Mistake { function: format!("{} of {name}", mistake.function), ..mistake }])
}

/// Audits the map function: runs it again, and then with other chunk sizes. `result` returns the job's output for a
/// chunk size.
fn find_map_mistake(usual: &[u8], result: &dyn Fn(usize) -> Result<Vec<u8>, Error>) -> Result<Option<Mistake>, Error> {
    if let Some(mistake) = differs("map", HAS_STATE, [usual, &result(WHOLE)?]) {
        return Ok(Some(mistake));
    }

    for chunk_size in SMALL_CHUNKS {
        if let Some(mistake) = differs("map", SEES_CHUNKS, [usual, &result(chunk_size)?]) {
            return Ok(Some(mistake));
        }
    }
    Ok(None)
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
        let mut merged = *total;
        let mut other = *next;
        if order == Order::LaterFirst {
            std::mem::swap(&mut merged, &mut other);
        }
        let is_merged = app.combine(&mut merged, other);
        if is_merged {
            *total = merged;
        }
        is_merged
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
