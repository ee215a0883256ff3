//! Collects the pairs of rows that a join has matched. Emits them as batches, which have a mask unless one side is a
//! table. Dictionaries that a function will get are joined by the interpreter.

use std::collections::{BTreeMap, BTreeSet};

use gristmill_engine::error::Message;
use gristmill_engine::join::{LEFT, Pairs, RIGHT};
use gristmill_engine::mem::digest::Digest;
use gristmill_engine::order::{self, Content, HeldRow, Items};
use gristmill_engine::row::{Batch, Mask, Masked, Value};

use super::shapes;
use super::side::{Templates, unwrap_single_column};
use crate::python::codec::marshal::{Reader, begin, mark};
use crate::python::codec::pairs::DAMAGED;
use crate::python::codec::{key, objects, tags};
use crate::python::frame::{self, CACHED, Down};
use crate::python::input::probe::KeyTypes;
use crate::python::input::router::Router;
use crate::python::plan::ByName;

/// A window is full at this many pairs or bytes.
const FULL_PAIRS: usize = 8192;
const FULL_BYTES: usize = 4 << 20;
/// Maximum number of batches into which uneven rows are divided. With more, Python's values are quicker.
const MAX_SHAPES: usize = 256;
/// In a `Matches` frame, each pair is a key, a value, and a list of matches.
const ITEMS_PER_MATCH: usize = 3;
const LOST_TYPES: &str = "a join turns a table's rows into Python's values, and so loses their types, because the rows of the other \
                          side have values that only pickle can store, or hundreds of different sets of fields";

#[derive(Clone, Copy)]
pub(super) enum Row<'r> {
    /// Placeholder for the missing match of a row.
    Blank,
    /// A value in marshal's format.
    Value(&'r [u8]),
    Held(HeldRow<'r>),
    /// The index of a row in [`Window::current`], and the bytes that it adds to the window.
    Current(u32, usize),
}

/// How a row is represented. Rows of the same kind can be combined into one batch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Blank,
    Values,
    Current,
    /// Rows of held batches with this schema.
    Held(Digest),
}

/// The rows of one side in a group of pairs. Their kind decides which field has them.
#[derive(Default)]
struct Rows {
    values: Items,
    current: Vec<u32>,
    held: order::Window,
}

/// The pairs whose rows are of the same kinds.
struct Group {
    kinds: [Kind; 2],
    sides: [Rows; 2],
    len: usize,
}

/// One side of some pairs, once its rows are copied.
enum Side {
    Table(Batch),
    /// Rows in marshal's format.
    Values(Items),
}

impl Side {
    /// The rows with these numbers.
    fn chosen(&self, numbers: &[usize]) -> Result<Self, String> {
        match self {
            Self::Table(batch) => batch.take(&Vec::from_iter(numbers.iter().map(|n| *n as u32))).map(Self::Table),
            Self::Values(values) => {
                let mut chosen = Items::default();
                for number in numbers {
                    chosen.push(values.get(*number));
                }
                Ok(Self::Values(chosen))
            }
        }
    }

    fn has_types(&self) -> bool {
        matches!(self, Self::Table(batch) if batch.has_types())
    }

    /// The rows as a batch; `None` unless Arrow can hold the values unchanged. With `merges`, a row may get nulls for
    /// the fields that only other rows have.
    fn as_batch(&self, merges: bool) -> Option<Batch> {
        let values = match self {
            Self::Table(batch) => return Some(batch.clone()),
            Self::Values(values) => values,
        };

        let rows = read_rows(values)?;
        if merges { Batch::of_unpadded_rows(&rows) } else { Batch::of_exact_rows(&rows) }
    }

    /// The rows as a batch, with objects if [`Side::as_batch`] gives none.
    fn as_any_batch(&self, merges: bool) -> Option<Batch> {
        match self {
            Self::Table(batch) => Some(batch.clone()),
            Self::Values(values) => self.as_batch(merges).or_else(|| objects::batch_of(values)),
        }
    }

    fn as_masked(&self) -> Option<Masked> {
        match self {
            Self::Table(batch) => Some(Masked { batch: batch.clone(), mask: Mask::of_table(batch) }),
            Self::Values(values) => Masked::of_rows(&read_rows(values)?),
        }
    }

    fn into_values(self) -> Result<Items, Message> {
        match self {
            Self::Table(batch) => objects::rows_of(&batch),
            Self::Values(values) => Ok(values),
        }
    }
}

fn read_rows(values: &Items) -> Option<Vec<Value<'_>>> {
    let read_row = |value| tags::read_value(&mut Reader(value)).filter(|row| matches!(row, Value::Struct(_)));
    values.iter().map(read_row).collect()
}

pub(super) struct Window {
    join: ByName,
    pub(super) templates: [Templates; 2],
    pub(super) types: KeyTypes,
    /// In a broadcast join, the batch of the large side whose keys are being looked up.
    pub(super) current: Option<Batch>,
    /// The pairs, grouped by the kinds of their rows, in order of first occurrence.
    groups: Vec<Group>,
    numbers: BTreeMap<[Kind; 2], usize>,
    pairs: usize,
    bytes: usize,
    has_emitted: bool,
}

impl Window {
    pub(super) fn new(join: &ByName) -> Self {
        Self {
            join: join.clone(),
            templates: Default::default(),
            types: KeyTypes::default(),
            current: None,
            groups: Vec::new(),
            numbers: BTreeMap::new(),
            pairs: 0,
            bytes: 0,
            has_emitted: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pairs == 0
    }

    /// Adds a left and a right row.
    #[inline(always)]
    pub(super) fn push(&mut self, mut rows: [Row<'_>; 2]) -> Result<(), String> {
        let mut kinds = [Kind::Blank; 2];
        for (kind, row) in kinds.iter_mut().zip(&mut rows) {
            *kind = match *row {
                Row::Blank => Kind::Blank,
                Row::Value(_) => Kind::Values,
                Row::Current(..) => Kind::Current,
                Row::Held(held) => match held.block.content(held.row) {
                    Content::Row(schema) => Kind::Held(schema),
                    Content::Record(value) => {
                        *row = Row::Value(value);
                        Kind::Values
                    }
                },
            };
        }

        let is_first_group = self.groups.first().is_some_and(|first| first.kinds == kinds);
        let number = if is_first_group { 0 } else { self.number_of(kinds) };
        let group = &mut self.groups[number];
        for side in [LEFT, RIGHT] {
            let chosen = &mut group.sides[side];
            self.bytes += match rows[side] {
                Row::Blank => self.templates[side].blank_size,
                Row::Value(value) => {
                    chosen.values.push(value);
                    value.len()
                }
                Row::Current(index, size) => {
                    chosen.current.push(index);
                    size
                }
                Row::Held(HeldRow { lane, block, row }) => {
                    chosen.held.push(lane, block, row)?;
                    block.row_size(row)
                }
            };
        }

        group.len += 1;
        self.pairs += 1;
        Ok(())
    }

    /// The index of a group, which is added if it is new.
    fn number_of(&mut self, kinds: [Kind; 2]) -> usize {
        *self.numbers.entry(kinds).or_insert_with(|| {
            self.groups.push(Group { kinds, sides: Default::default(), len: 0 });
            self.groups.len() - 1
        })
    }

    /// Emits all pairs, and empties the window.
    pub(super) fn flush(&mut self, router: &mut Router, out: &mut Vec<u8>) -> Result<(), Message> {
        self.has_emitted |= !self.is_empty();
        self.numbers.clear();
        self.pairs = 0;
        self.bytes = 0;

        let left_names = self.join.left_names(&self.templates[LEFT].all);
        for Group { kinds, sides: [left, right], len } in std::mem::take(&mut self.groups) {
            let left = self.copy(LEFT, kinds[LEFT], left, len)?;
            if self.join.how.only_filters() {
                emit_alone(left, router, out)?;
                continue;
            }

            let right = self.copy(RIGHT, kinds[RIGHT], right, len)?;
            self.emit([left, right], kinds[LEFT] != Kind::Blank, &left_names, router, out)?;
        }
        Ok(())
    }

    fn copy(&self, side: usize, kind: Kind, rows: Rows, len: usize) -> Result<Side, String> {
        let batch = match kind {
            Kind::Values => return Ok(Side::Values(rows.values)),
            Kind::Blank => Batch::blank(&self.templates[side].all, len)?,
            Kind::Held(_) => rows.held.batch()?,
            Kind::Current => {
                let batch = self.current.as_ref().ok_or(DAMAGED)?;
                let has_repeats = !rows.current.is_sorted_by(|a, b| a < b);
                if has_repeats { batch.take(&rows.current)? } else { batch.only(&rows.current)? }
            }
        };
        Ok(Side::Table(batch))
    }

    /// Emits some pairs, as batches if one side is a table and Arrow can hold the other. For `has_left`, see
    /// [`ByName::zipped`].
    fn emit(
        &self,
        sides: [Side; 2],
        has_left: bool,
        left_names: &BTreeSet<String>,
        router: &mut Router,
        out: &mut Vec<u8>,
    ) -> Result<(), Message> {
        let has_types = sides.iter().any(Side::has_types);
        let values = sides.iter().find_map(|side| if let Side::Values(values) = side { Some(values) } else { None });
        if (has_types || values.is_none())
            && let Some(left) = sides[LEFT].as_batch(router.merges())
            && let Some(right) = sides[RIGHT].as_batch(router.merges())
        {
            let joined = self.join.zipped(&[left, right], has_left, left_names)?;
            return router.batch(&joined, out);
        }

        if has_types && let Some(values) = values {
            let mut alike = shapes::by_types(values.iter());
            if alike.len() > MAX_SHAPES {
                alike = shapes::by_names(values.iter());
            }
            if (2..=MAX_SHAPES).contains(&alike.len()) {
                for numbers in alike {
                    let chosen = [sides[LEFT].chosen(&numbers)?, sides[RIGHT].chosen(&numbers)?];
                    self.emit(chosen, has_left, left_names, router, out)?;
                }
                return Ok(());
            }

            if let [Some(left), Some(right)] = sides.each_ref().map(|side| side.as_any_batch(router.merges())) {
                let joined = self.join.zipped(&[left, right], has_left, left_names)?;
                return router.batch(&joined, out);
            }
            router.note.get_or_insert(LOST_TYPES);
        } else if router.is_bypassing()
            && let [Some(left), Some(right)] = sides.each_ref().map(Side::as_masked)
            && let Some(joined) = self.join.zipped_masked([left, right], has_left, left_names)
        {
            let is_taken = router.take_masked(joined, out)?;
            if is_taken {
                return Ok(());
            }
        }

        let [left, right] = sides;
        send_values(left.into_values()?.iter().zip(right.into_values()?.iter()), left_names, router);
        Ok(())
    }

    /// Follows the last flush. If the join has no results, emits an empty batch, so that the output still has its
    /// columns. Also forwards the metadata of both sides.
    pub(super) fn finish(&mut self, router: &mut Router, out: &mut Vec<u8>) -> Result<(), Message> {
        if self.join.how.only_filters() {
            self.templates[RIGHT] = Templates::default();
        }

        let [lefts, rights] = self.templates.each_ref().map(|side| &side.all);
        let knows_schemas = !lefts.is_empty() && (!rights.is_empty() || self.join.how.only_filters());
        if !self.has_emitted && knows_schemas {
            let sides = [Batch::blank(lefts, 0)?, Batch::blank(rights, 0)?];
            let has_left = true;
            router.batch(&self.join.zipped(&sides, has_left, &self.join.left_names(lefts))?, out)?;
        }

        for template in lefts.iter().filter(|template| template.is_only_metadata()) {
            router.batch(template, out)?;
        }
        for template in rights.iter().filter(|template| template.is_only_metadata()) {
            // In the result, these names belong to the columns of the left side.
            let mut left_names = self.join.left_names(lefts);
            left_names.extend(lefts.iter().flat_map(Batch::names).map(String::from));
            router.batch(&template.without_labels_of(&left_names), out)?;
        }
        Ok(())
    }
}

impl Pairs for Window {
    fn add_schema(&mut self, side: usize, schema: &[u8]) -> Result<(), String> {
        self.templates[side].add(schema).map(drop)
    }

    #[inline]
    fn note_key(&mut self, side: usize, key: &[u8]) {
        let mut decoded = Vec::new();
        if self.types.lacks(side) && key::decode(key, &mut decoded).is_some() {
            self.types.add_unmatched(side, unwrap_single_column(&decoded));
        }
    }

    #[inline]
    fn note_match(&mut self) {
        self.types.has_match = true;
    }

    fn show_key(&self, key: &[u8]) -> Vec<u8> {
        key::written(key)
    }

    #[inline]
    fn add(&mut self, rows: [Option<HeldRow<'_>>; 2]) -> Result<(), String> {
        self.push(rows.map(|row| row.map_or(Row::Blank, Row::Held)))
    }

    #[inline]
    fn is_full(&self) -> bool {
        self.pairs >= FULL_PAIRS || self.bytes >= FULL_BYTES
    }
}

/// Emits left rows without a partner.
fn emit_alone(rows: Side, router: &mut Router, out: &mut Vec<u8>) -> Result<(), Message> {
    const NO_COLUMNS: &[u8] = &[mark::DICT, mark::NULL];

    match rows {
        Side::Table(batch) => router.batch(&batch, out)?,
        Side::Values(values) => {
            let mut pairs = Vec::new();
            if router.is_bypassing() {
                for row in values.iter() {
                    pairs.push(mark::NONE);
                    pairs.extend_from_slice(row);
                }
            }

            let is_taken = router.take_pairs(&pairs, out)?;
            if !is_taken {
                send_values(values.iter().map(|row| (row, NO_COLUMNS)), &BTreeSet::new(), router);
            }
        }
    }
    Ok(())
}

/// Sends the pairs to the interpreter as `Matches` frames, in which each left row has exactly one match. The
/// key of a frame's first row is the list of `left_names`, if there are any. All other keys are `None`.
fn send_values<'p>(
    pairs: impl Iterator<Item = (&'p [u8], &'p [u8])>,
    left_names: &BTreeSet<String>,
    router: &mut Router,
) {
    let mut pairs = pairs.peekable();
    let mut items = Vec::new();
    while pairs.peek().is_some() {
        let mut count = 0;
        let mut head = Vec::new();
        items.clear();
        while items.len() < CACHED
            && let Some((left, right)) = pairs.next()
        {
            if count == 0 && !left_names.is_empty() {
                write_names(left_names, &mut items);
            } else {
                items.push(mark::NONE);
            }
            items.extend_from_slice(left);
            begin(mark::LIST, 1, &mut items);
            items.extend_from_slice(right);
            count += ITEMS_PER_MATCH;
        }

        begin(mark::LIST, count, &mut head);
        frame::append(Down::Matches, &[&head, &items], router.frames_for_interpreter());
    }
}

fn write_names(names: &BTreeSet<String>, out: &mut Vec<u8>) {
    begin(mark::LIST, names.len(), out);
    for name in names {
        begin(mark::STR, name.len(), out);
        out.extend_from_slice(name.as_bytes());
    }
}
