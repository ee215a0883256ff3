//! The outputs of the JSON parser: a pickle, typed rows, or nothing.

use std::borrow::Cow;
use std::collections::BTreeMap;

use gristmill_engine::row::{MAX_DEPTH, Text, Value};

use crate::python::codec::pickle::Pickler;
use crate::python::output::census::UNTYPED;

/// The JSON values that hold other values.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Container {
    Object,
    Array,
}

/// Receives the parser's tokens in the order of the text. The default methods discard them.
pub(super) trait Sink<'t> {
    /// `Null`, a boolean, a 64-bit integer, or a float.
    fn scalar(&mut self, _: Value<'static>) {}
    /// The value of a selected column that the object lacks.
    fn absent(&mut self) {
        self.scalar(Value::Null);
    }
    /// The sign and digits of an integer that needs more than 64 bits.
    fn digits(&mut self, _: &[u8]) {}
    fn text(&mut self, _: Cow<'t, [u8]>) {}
    fn name(&mut self, _: Cow<'t, [u8]>) {}
    fn begin(&mut self, _: Container) {}
    fn end(&mut self, _: Container) {}
}

impl Sink<'_> for () {}

impl<'t> Sink<'t> for Pickler<'_> {
    #[inline(always)]
    fn scalar(&mut self, value: Value<'static>) {
        match value {
            Value::Bool(flag) => self.bool(flag),
            Value::Int(n) => self.int(n),
            Value::Float(x) => self.float(x),
            _ => self.none(),
        }
    }
    fn digits(&mut self, digits: &[u8]) {
        Pickler::digits(self, digits);
    }
    #[inline(always)]
    fn text(&mut self, text: Cow<'t, [u8]>) {
        self.unicode(&text);
    }
    #[inline(always)]
    fn name(&mut self, name: Cow<'t, [u8]>) {
        self.unicode_name(&name);
    }
    fn begin(&mut self, container: Container) {
        match container {
            Container::Object => self.begin_dict(),
            Container::Array => self.begin_list(),
        }
    }
    fn end(&mut self, container: Container) {
        match container {
            Container::Object => self.end_dict(),
            Container::Array => self.end_list(),
        }
    }
}

type Items<'t> = Vec<(Text<'t>, Value<'t>)>;

/// Builds typed rows.
#[derive(Default)]
pub(super) struct Rows<'t> {
    /// The items of the innermost open value (the rows, if none is open), and the name of the next item.
    items: Items<'t>,
    name: Text<'t>,
    /// The saved `name` and `items` of each enclosing value.
    enclosing: Vec<(Text<'t>, Items<'t>)>,
    /// The number of fields that the last row had.
    width: usize,
    /// Whether some value cannot be represented exactly in a typed row, such as a huge integer or an object with a
    /// repeated name.
    is_inexact: bool,
}

impl<'t> Rows<'t> {
    #[inline(always)]
    fn push(&mut self, value: Value<'t>) {
        let name = std::mem::take(&mut self.name);
        self.items.push((name, value));
    }

    /// Returns the current position, for `return_to`. Call this only between two rows.
    pub(super) fn mark(&self) -> usize {
        self.items.len()
    }

    /// Rolls back everything that was added after a mark.
    pub(super) fn return_to(&mut self, mark: usize) {
        self.enclosing.truncate(1);
        if let Some((_, rows)) = self.enclosing.pop() {
            self.items = rows;
        }
        self.items.truncate(mark);
    }

    /// The rows; `None` if `is_inexact` is set or a row is not an object.
    pub(super) fn finish(self) -> Option<Vec<Value<'t>>> {
        let are_rows = !self.is_inexact && self.items.iter().all(|(_, row)| matches!(row, Value::Struct(_)));
        if !are_rows {
            return None;
        }
        Some(self.into_records())
    }

    /// All records, with [`UNTYPED`] in place of each number that is too large and each value that is too deep.
    pub(super) fn into_records(self) -> Vec<Value<'t>> {
        self.items.into_iter().map(|(_, row)| row).collect()
    }
}

/// As in Python, a repeated name keeps its first position and its last value.
#[cold]
fn without_repeats(fields: Items<'_>) -> Items<'_> {
    let mut positions = BTreeMap::new();
    let mut distinct = Items::new();
    for (name, value) in fields {
        let position = *positions.entry(name.clone()).or_insert(distinct.len());
        match distinct.get_mut(position) {
            Some((_, earlier)) => *earlier = value,
            None => distinct.push((name, value)),
        }
    }
    distinct
}

fn repeats_name(fields: &Items<'_>) -> bool {
    /// Up to this many fields, comparing all pairs is faster than sorting.
    const FEW_FIELDS: usize = 16;

    if fields.len() <= FEW_FIELDS {
        // Most names differ in their length or first byte, which are faster to compare.
        let is_same = |a: &[u8], b: &[u8]| a.len() == b.len() && a.first() == b.first() && a == b;
        for (index, (name, _)) in fields.iter().enumerate() {
            if fields[..index].iter().any(|(earlier, _)| is_same(name, earlier)) {
                return true;
            }
        }
        return false;
    }

    let mut names: Vec<&[u8]> = fields.iter().map(|(name, _)| &**name).collect();
    names.sort_unstable();
    names.windows(2).any(|pair| pair[0] == pair[1])
}

impl<'t> Sink<'t> for Rows<'t> {
    #[inline(always)]
    fn scalar(&mut self, value: Value<'static>) {
        self.push(value);
    }
    fn digits(&mut self, digits: &[u8]) {
        let number = str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
        self.is_inexact |= number.is_none();
        self.push(number.map_or(UNTYPED, Value::Int));
    }
    #[inline(always)]
    fn text(&mut self, text: Cow<'t, [u8]>) {
        self.push(Value::Text(text));
    }
    #[inline(always)]
    fn name(&mut self, name: Cow<'t, [u8]>) {
        self.name = name;
    }
    fn begin(&mut self, _: Container) {
        let items = Vec::with_capacity(if self.enclosing.is_empty() { self.width } else { 0 });
        let name = std::mem::take(&mut self.name);
        let outer = std::mem::replace(&mut self.items, items);
        self.enclosing.push((name, outer));
        self.is_inexact |= self.enclosing.len() >= MAX_DEPTH;
    }
    fn end(&mut self, container: Container) {
        let is_object = container == Container::Object;
        let Some((name, outer)) = self.enclosing.pop() else { return };
        let mut items = std::mem::replace(&mut self.items, outer);
        if is_object && repeats_name(&items) {
            self.is_inexact = true;
            items = without_repeats(items);
        }
        if self.enclosing.is_empty() {
            self.width = items.len();
        }

        let value = if self.enclosing.len() >= MAX_DEPTH {
            UNTYPED
        } else if is_object {
            Value::Struct(items)
        } else {
            Value::List(items.into_iter().map(|(_, item)| item).collect())
        };
        self.items.push((name, value));
    }
}
