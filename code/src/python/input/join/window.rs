//! Collects the pairs of rows that a join has matched. Emits them as batches if one side is a table, or else sends them
//! to the interpreter.

use std::collections::BTreeMap;

use gristmill_engine::row::{Batch, Value};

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
        std::iter::once(&0).chain(&self.ends).zip(&self.ends).map(|(start, end)| &self.bytes[*start..*end])
    }

    /// The rows as a batch; `None` unless Arrow can hold the values unchanged.
    fn as_batch(&self) -> Option<Batch> {
        let row = |value| tags::read(&mut Reader(value), 0, &mut "").filter(|row| matches!(row, Value::Struct(_)));
        Batch::of_exact_rows(&self.values().map(row).collect::<Option<Vec<_>>>()?)
    }

    fn of_batch(batch: &Batch) -> Result<Self, String> {
        let mut own = Self::default();
        for row in batch.rows() {
            tags::write(&row?, mark::LIST, &mut own.bytes);
            own.ends.push(own.bytes.len());
        }
        Ok(own)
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
    has_given: bool,
}

impl Window {
    pub(super) fn new(join: &ByName) -> Self {
        let (templates, types, current, groups, numbers, pairs, bytes, has_given) = Default::default();
        Self { join: join.clone(), templates, types, current, groups, numbers, pairs, bytes, has_given }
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
        let number = if self.groups.first().is_some_and(|(first, _)| *first == kinds) {
            0
        } else {
            *self.numbers.entry(kinds).or_insert(count)
        };
        if number == count {
            self.groups.push((kinds, Default::default()));
        }

        for ((own, row), (_, bytes)) in self.groups[number].1.iter_mut().zip(rows).zip(parts) {
            own.bytes.extend_from_slice(bytes);
            let (end, size) =
                if let Row::Current(n, size) = row { (n as usize, size) } else { (own.bytes.len(), bytes.len()) };
            own.ends.push(end);
            self.bytes += size;
        }

        if let Some(side) = kinds.iter().position(|kind| *kind == Kind::Blank) {
            self.bytes += self.templates[side].blank_size;
        }
        self.pairs += 1;
    }

    /// Emits all pairs, and empties the window.
    pub(super) fn give(&mut self, to: &mut Router, out: &mut Vec<u8>) -> Result<(), String> {
        self.has_given |= !self.is_empty();
        (self.numbers, self.pairs, self.bytes) = Default::default();
        for (kinds, rows) in std::mem::take(&mut self.groups) {
            let tables = [self.table(LEFT, kinds[LEFT], &rows[LEFT])?, self.table(RIGHT, kinds[RIGHT], &rows[RIGHT])?];
            let has_types = tables.iter().flatten().any(Batch::has_types);
            let batch = |side: usize| tables[side].clone().or_else(|| has_types.then(|| rows[side].as_batch())?);
            if let (Some(left), Some(right)) = (batch(LEFT), batch(RIGHT)) {
                to.batch(&self.join.zipped(&[left, right], kinds[LEFT] != Kind::Blank)?, out)?;
                continue;
            }

            to.note = to.note.or(has_types.then_some(LOST_TYPES));
            let [left, right] = tables.map(|table| table.as_ref().map(Rows::of_batch).transpose());
            give_values(left?.as_ref().unwrap_or(&rows[LEFT]), right?.as_ref().unwrap_or(&rows[RIGHT]), to);
        }
        Ok(())
    }

    /// The rows as a batch; `None` for `Kind::Values`.
    fn table(&self, side: usize, kind: Kind, rows: &Rows) -> Result<Option<Batch>, String> {
        Ok(Some(match kind {
            Kind::Values => return Ok(None),
            Kind::Blank => Batch::blank(&self.templates[side].all, rows.ends.len())?,
            Kind::Packed(id) => self.templates[side].get(id)?.unpack(&rows.bytes, &rows.ends)?,
            Kind::Current => match self.current.as_ref().ok_or(DAMAGED)? {
                all if rows.ends.iter().copied().eq(0..all.len()) => all.clone(),
                all => all.take(&Vec::from_iter(rows.ends.iter().map(|n| *n as u32)))?,
            },
        }))
    }

    /// Emits the last pairs. If the join has no results, emits an empty batch, so that the output still has its
    /// columns. Also forwards the metadata of both sides.
    pub(super) fn finish(&mut self, to: &mut Router, out: &mut Vec<u8>) -> Result<(), String> {
        self.give(to, out)?;
        let all = || self.templates.iter().flat_map(|own| &own.all);
        if !self.has_given && self.templates.iter().all(|own| !own.all.is_empty()) {
            let [left, right] = self.templates.each_ref().map(|own| Batch::blank(&own.all, 0));
            to.batch(&self.join.zipped(&[left?, right?], true)?, out)?;
        }
        all().filter(|template| template.is_only_metadata()).try_for_each(|template| to.batch(template, out))
    }
}

/// Sends the pairs to the interpreter as `Matches` frames, in which each left row has exactly one match.
fn give_values(lefts: &Rows, rights: &Rows, to: &mut Router) {
    let mut pairs = lefts.values().zip(rights.values()).peekable();
    let mut items = Vec::new();
    while pairs.peek().is_some() {
        let mut count = 0;
        let mut head = Vec::new();
        items.clear();
        while let Some((left, right)) = pairs.next_if(|_| items.len() < CACHED) {
            items.push(mark::NONE);
            items.extend_from_slice(left);
            begin(mark::LIST, 1, &mut items);
            items.extend_from_slice(right);
            count += 3;
        }

        begin(mark::LIST, count, &mut head);
        frame::append(Down::Matches, &[&head, &items], to.for_code());
    }
}
