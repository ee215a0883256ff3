//! Collects the pairs of rows that a join has matched. Emits them as batches if one side is a table, or else sends them
//! to the interpreter.

use std::collections::{BTreeMap, BTreeSet};

use gristmill_engine::error::Message;
use gristmill_engine::row::{Batch, Value};

use super::shapes;
use super::side::Templates;
use crate::python::codec::marshal::{Reader, begin, mark};
use crate::python::codec::pairs::DAMAGED;
use crate::python::codec::tags;
use crate::python::frame::{self, CACHED, Down};
use crate::python::input::probe::KeyTypes;
use crate::python::input::router::Router;
use crate::python::plan::{ByName, LEFT, RIGHT};

/// A window is full at this many pairs or bytes.
const FULL_PAIRS: usize = 8192;
const FULL_BYTES: usize = 4 << 20;
/// Maximum number of batches into which uneven rows are divided. With more, Python's values are quicker.
const MAX_SHAPES: usize = 256;
/// In a `Matches` frame, each pair is a key, a value, and a list of matches.
const ITEMS_PER_MATCH: usize = 3;
const LOST_TYPES: &str = "a join turns a table's rows into Python's values, and so loses their types, because Arrow would change the \
                          rows of the other side; give those the same fields, each of one plain type";

#[derive(Clone, Copy)]
pub(super) enum Row<'r> {
    /// Placeholder for the missing match of a row.
    Blank,
    /// A row in the format that `side.rs` describes.
    Stored(&'r [u8]),
    /// The index of a row in [`Window::current`], and the bytes that it adds to the window.
    Current(u32, usize),
}

/// How a row is represented. Rows of the same kind can be combined into one batch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Blank,
    Values,
    Current,
    /// Packed rows, with the id of their template.
    Packed(u64),
}

#[derive(Default)]
struct Rows {
    bytes: Vec<u8>,
    /// The end offset of each row in `bytes`. For `Kind::Current`, each row's index in the current batch instead.
    ends: Vec<usize>,
}

impl Rows {
    fn values(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(&0).chain(&self.ends);
        starts.zip(&self.ends).map(|(start, end)| &self.bytes[*start..*end])
    }

    /// The rows with these numbers.
    fn chosen(&self, kind: Kind, numbers: &[usize]) -> Self {
        let mut chosen = Self::default();
        for &number in numbers {
            if kind == Kind::Current {
                chosen.ends.push(self.ends[number]);
                continue;
            }

            let start = if number == 0 { 0 } else { self.ends[number - 1] };
            chosen.bytes.extend_from_slice(&self.bytes[start..self.ends[number]]);
            chosen.ends.push(chosen.bytes.len());
        }
        chosen
    }

    /// The rows as a batch; `None` unless Arrow can hold the values unchanged. With `merges`, a row may get nulls for
    /// the fields that only other rows have.
    fn as_batch(&self, merges: bool) -> Option<Batch> {
        let read_row = |value| tags::read_value(&mut Reader(value)).filter(|row| matches!(row, Value::Struct(_)));
        let rows: Vec<_> = self.values().map(read_row).collect::<Option<_>>()?;
        if merges { Batch::of_unpadded_rows(&rows) } else { Batch::of_exact_rows(&rows) }
    }

    fn of_batch(batch: &Batch) -> Result<Self, Message> {
        let mut rows = Self::default();
        for row in batch.rows() {
            tags::write(&row?, mark::LIST, &mut rows.bytes);
            rows.ends.push(rows.bytes.len());
        }
        Ok(rows)
    }
}

pub(super) struct Window {
    join: ByName,
    pub(super) templates: [Templates; 2],
    pub(super) types: KeyTypes,
    /// In a broadcast join, the batch of the large side whose keys are being looked up.
    pub(super) current: Option<Batch>,
    /// The pairs, grouped by the kinds of their rows, in order of first occurrence.
    groups: Vec<([Kind; 2], [Rows; 2])>,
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

    pub(super) fn is_full(&self) -> bool {
        self.pairs >= FULL_PAIRS || self.bytes >= FULL_BYTES
    }

    /// Adds a left and a right row.
    #[inline]
    pub(super) fn add(&mut self, rows: [Row<'_>; 2]) {
        let parts = rows.map(|row| match row {
            Row::Blank => (Kind::Blank, &[][..]),
            Row::Current(..) => (Kind::Current, &[][..]),
            Row::Stored(bytes) => match bytes.strip_prefix(&[mark::PACKED]).and_then(<[u8]>::split_first_chunk) {
                Some((id, cells)) => (Kind::Packed(u64::from_le_bytes(*id)), cells),
                None => (Kind::Values, bytes),
            },
        });

        let kinds = parts.map(|(kind, _)| kind);
        let count = self.groups.len();
        let is_first_group = self.groups.first().is_some_and(|(first, _)| *first == kinds);
        let number = if is_first_group { 0 } else { *self.numbers.entry(kinds).or_insert(count) };
        if number == count {
            self.groups.push((kinds, Default::default()));
        }

        let (_, group) = &mut self.groups[number];
        for side in [LEFT, RIGHT] {
            let side_rows = &mut group[side];
            let (_, bytes) = parts[side];
            side_rows.bytes.extend_from_slice(bytes);

            let (end, size) = match rows[side] {
                Row::Current(index, size) => (index as usize, size),
                _ => (side_rows.bytes.len(), bytes.len()),
            };
            side_rows.ends.push(end);
            self.bytes += size;
        }

        if let Some(side) = kinds.iter().position(|kind| *kind == Kind::Blank) {
            self.bytes += self.templates[side].blank_size;
        }
        self.pairs += 1;
    }

    /// Emits all pairs, and empties the window.
    pub(super) fn flush(&mut self, router: &mut Router, out: &mut Vec<u8>) -> Result<(), Message> {
        self.has_emitted |= !self.is_empty();
        self.numbers.clear();
        self.pairs = 0;
        self.bytes = 0;

        let left_names = self.join.left_names(&self.templates[LEFT].all);
        for (kinds, rows) in std::mem::take(&mut self.groups) {
            self.emit(kinds, &rows, &left_names, router, out)?;
        }
        Ok(())
    }

    /// Emits a group of pairs, as batches if one side is a table and Arrow can hold the other.
    fn emit(
        &self,
        kinds: [Kind; 2],
        rows: &[Rows; 2],
        left_names: &BTreeSet<String>,
        router: &mut Router,
        out: &mut Vec<u8>,
    ) -> Result<(), Message> {
        let tables = [self.table(LEFT, kinds[LEFT], &rows[LEFT])?, self.table(RIGHT, kinds[RIGHT], &rows[RIGHT])?];
        let has_types = tables.iter().flatten().any(Batch::has_types);
        let batch = |side: usize| match &tables[side] {
            Some(table) => Some(table.clone()),
            None if has_types => rows[side].as_batch(router.merges()),
            None => None,
        };
        if let (Some(left), Some(right)) = (batch(LEFT), batch(RIGHT)) {
            let has_left = kinds[LEFT] != Kind::Blank;
            let joined = self.join.zipped(&[left, right], has_left, left_names)?;
            return router.batch(&joined, out);
        }

        if has_types {
            let side = if kinds[LEFT] == Kind::Values { LEFT } else { RIGHT };
            let alike = shapes::divide(rows[side].values());
            if (2..=MAX_SHAPES).contains(&alike.len()) {
                for numbers in alike {
                    let chosen = [LEFT, RIGHT].map(|side| rows[side].chosen(kinds[side], &numbers));
                    self.emit(kinds, &chosen, left_names, router, out)?;
                }
                return Ok(());
            }
            router.note.get_or_insert(LOST_TYPES);
        }

        let [left, right] = tables.map(|table| table.as_ref().map(Rows::of_batch).transpose());
        let left = left?;
        let right = right?;
        let lefts = left.as_ref().unwrap_or(&rows[LEFT]);
        let rights = right.as_ref().unwrap_or(&rows[RIGHT]);
        send_values(lefts, rights, left_names, router);
        Ok(())
    }

    /// The rows as a batch; `None` for `Kind::Values`.
    fn table(&self, side: usize, kind: Kind, rows: &Rows) -> Result<Option<Batch>, String> {
        Ok(Some(match kind {
            Kind::Values => return Ok(None),
            Kind::Blank => Batch::blank(&self.templates[side].all, rows.ends.len())?,
            Kind::Packed(id) => self.templates[side].get(id)?.unpack(&rows.bytes, &rows.ends)?,
            Kind::Current => {
                let batch = self.current.as_ref().ok_or(DAMAGED)?;
                let is_whole_batch = rows.ends.iter().copied().eq(0..batch.len());
                if is_whole_batch {
                    batch.clone()
                } else {
                    let indexes: Vec<_> = rows.ends.iter().map(|index| *index as u32).collect();
                    batch.take(&indexes)?
                }
            }
        }))
    }

    /// Emits the last pairs. If the join has no results, emits an empty batch, so that the output still has its
    /// columns. Also forwards the metadata of both sides.
    pub(super) fn finish(&mut self, router: &mut Router, out: &mut Vec<u8>) -> Result<(), Message> {
        self.flush(router, out)?;

        let knows_both_schemas = self.templates.iter().all(|side| !side.all.is_empty());
        if !self.has_emitted && knows_both_schemas {
            let [left, right] = self.templates.each_ref().map(|side| Batch::blank(&side.all, 0));
            let has_left = true;
            let left_names = self.join.left_names(&self.templates[LEFT].all);
            let empty = self.join.zipped(&[left?, right?], has_left, &left_names)?;
            router.batch(&empty, out)?;
        }

        let [lefts, rights] = self.templates.each_ref().map(|side| &side.all);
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

/// Sends the pairs to the interpreter as `Matches` frames, in which each left row has exactly one match. The
/// key of a frame's first row is the list of `left_names`, if there are any. All other keys are `None`.
fn send_values(lefts: &Rows, rights: &Rows, left_names: &BTreeSet<String>, router: &mut Router) {
    let mut pairs = lefts.values().zip(rights.values()).peekable();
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
