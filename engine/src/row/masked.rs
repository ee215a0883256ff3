//! Rows that need not have the same fields, such as those of JSON, as a batch with a mask.
//!
//! The batch has a column for each name, with nulls where a row lacks the field, and opaque wherever no type would keep
//! the cells unchanged. The mask gives each row its *shape*: the names of its fields, in their order.

use std::collections::{BTreeMap, BTreeSet};

use super::schema::MAX_FIELDS;
use super::{Batch, Value};
use crate::error::Message;

/// Maximum cells of a batch, the absent ones included.
const MAX_CELLS: usize = 1 << 20;

/// The names of a row's fields.
pub type Shape = Vec<String>;

/// The shape of each row.
#[derive(Clone, Debug)]
pub struct Mask {
    /// The shapes that `rows` refers to by index. After rows are dropped, some may be unused.
    shapes: Vec<Shape>,
    rows: Vec<u32>,
}

impl Mask {
    /// The mask of a batch whose rows have all its columns.
    pub fn of_table(batch: &Batch) -> Self {
        let shape = batch.names().into_iter().map(String::from).collect();
        Self { shapes: vec![shape], rows: vec![0; batch.len()] }
    }

    /// Whether each row has all these fields.
    pub fn has_all<'n>(&self, mut names: impl Iterator<Item = &'n String>) -> bool {
        names.all(|name| self.shapes.iter().all(|shape| shape.contains(name)))
    }

    /// Changes the shape of each row.
    pub(crate) fn map(&self, change: impl Fn(&Shape) -> Shape) -> Self {
        Self { shapes: self.shapes.iter().map(change).collect(), rows: self.rows.clone() }
    }

    /// The mask of the rows with these numbers.
    pub(crate) fn take(&self, rows: &[u32]) -> Self {
        Self { shapes: self.shapes.clone(), rows: rows.iter().map(|row| self.rows[*row as usize]).collect() }
    }

    /// Combines two masks row by row: `combine` gets a row's shape in each, and returns its new shape.
    pub fn zip(&self, other: &Self, combine: impl Fn(&Shape, &Shape) -> Shape) -> Self {
        let mut shapes = Vec::new();
        let mut numbers = BTreeMap::new();
        let number_of = |(first, second): (&u32, &u32)| {
            *numbers.entry((*first, *second)).or_insert_with(|| {
                shapes.push(combine(&self.shapes[*first as usize], &other.shapes[*second as usize]));
                shapes.len() as u32 - 1
            })
        };

        let rows = self.rows.iter().zip(&other.rows).map(number_of).collect();
        Self { shapes, rows }
    }
}

/// A batch, and the fields that each of its rows has.
#[derive(Clone, Debug)]
pub struct Masked {
    /// The cells.
    pub batch: Batch,
    /// The fields of each row. Each is a column of the batch.
    pub mask: Mask,
}

impl Masked {
    /// Builds the columns of structs whose names are distinct. `None` for any other value, for a name that is not
    /// UTF-8, and beyond the limits of a batch.
    pub fn of_rows(rows: &[Value<'_>]) -> Option<Self> {
        let mut builder = Builder { row_count: rows.len(), ..Builder::default() };
        for row in rows {
            builder.push(row)?;
        }

        let Builder { names, columns, shapes, rows, .. } = builder;
        let batch = Batch::of_exact_cells(&names, &columns, rows.len())?;
        let with_names = |positions: &Vec<usize>| positions.iter().map(|position| names[*position].into()).collect();
        Some(Self { batch, mask: Mask { shapes: shapes.iter().map(with_names).collect(), rows } })
    }

    /// The rows, each with only its own fields.
    ///
    /// # Errors
    /// Fails if a column has an Arrow type that [`Value`] cannot represent.
    pub fn rows(&self) -> Result<Vec<Value<'_>>, Message> {
        let names = self.batch.names();
        let mut columns = (0..names.len()).map(|n| self.batch.cells(n)).collect::<Result<Vec<_>, _>>()?;

        let positions: BTreeMap<_, _> = names.iter().copied().zip(0..).collect();
        let mut shapes = Vec::new();
        for shape in &self.mask.shapes {
            let found: Option<Vec<usize>> = shape.iter().map(|name| positions.get(name.as_str()).copied()).collect();
            shapes.push(found.ok_or("a mask names a column that its batch lacks")?);
        }

        let build_row = |(row, shape): (usize, &u32)| {
            let mut take_field = |position: &usize| {
                let cell = std::mem::replace(&mut columns[*position][row], Value::Null);
                (names[*position].as_bytes().into(), cell)
            };
            Value::Struct(shapes[*shape as usize].iter().map(&mut take_field).collect())
        };
        Ok(self.mask.rows.iter().enumerate().map(build_row).collect())
    }

    /// Returns the batch if each row has all its columns, in their order, and each column has an Arrow type.
    pub fn as_table(&self) -> Option<&Batch> {
        let names = self.batch.names();
        let is_table = self.mask.shapes.iter().all(|shape| *shape == names) && !self.batch.has_opaque_values();
        is_table.then_some(&self.batch)
    }

    /// Returns the batch if it equals the table that a writer would build from the rows. That table has the fields in
    /// the order in which they first occur, and nulls for absent ones.
    pub(crate) fn as_padded_table(&self) -> Option<&Batch> {
        let mut seen_shapes = BTreeSet::new();
        let mut seen_names = BTreeSet::new();
        let shapes = self.mask.rows.iter().filter(|shape| seen_shapes.insert(**shape));
        let names = shapes.flat_map(|shape| &self.mask.shapes[*shape as usize]).filter(|name| seen_names.insert(*name));

        let is_table = names.eq(self.batch.names()) && !self.batch.has_opaque_values();
        is_table.then_some(&self.batch)
    }
}

/// Divides the cells of rows among columns.
#[derive(Default)]
struct Builder<'r, 'v> {
    row_count: usize,
    names: Vec<&'r str>,
    positions: BTreeMap<&'r [u8], usize>,
    columns: Vec<Vec<&'r Value<'v>>>,
    /// Each shape as a list of column positions. `numbers` finds the index of such a list.
    shapes: Vec<Vec<usize>>,
    numbers: BTreeMap<Vec<usize>, u32>,
    rows: Vec<u32>,
}

impl<'r, 'v> Builder<'r, 'v> {
    #[inline]
    fn push(&mut self, row: &'r Value<'v>) -> Option<()> {
        let Value::Struct(fields) = row else { return None };
        let names = || fields.iter().map(|(name, _)| &**name);
        let has_these_names = |shape: &&u32| {
            let positions = self.shapes[**shape as usize].iter();
            positions.map(|position| self.names[*position].as_bytes()).eq(names())
        };

        let shape = match self.rows.last().filter(has_these_names) {
            Some(previous) => *previous,
            None => self.shape_of(names())?,
        };
        for (position, (_, cell)) in self.shapes[shape as usize].iter().zip(fields) {
            self.columns[*position][self.rows.len()] = cell;
        }
        self.rows.push(shape);
        Some(())
    }

    /// The number of a shape, which is added if it is new.
    fn shape_of(&mut self, names: impl Iterator<Item = &'r [u8]>) -> Option<u32> {
        let positions: Vec<_> = names.map(|name| self.position_of(name)).collect::<Option<_>>()?;
        let number = self.numbers.entry(positions).or_insert_with_key(|positions| {
            self.shapes.push(positions.clone());
            self.shapes.len() as u32 - 1
        });
        Some(*number)
    }

    /// The position of a column, which is added if it is new.
    fn position_of(&mut self, name: &'r [u8]) -> Option<usize> {
        if let Some(position) = self.positions.get(name) {
            return Some(*position);
        }

        let position = self.names.len();
        if position >= MAX_FIELDS || (position + 1) * self.row_count > MAX_CELLS {
            return None;
        }
        self.names.push(str::from_utf8(name).ok()?);
        self.positions.insert(name, position);
        self.columns.push(vec![&Value::Null; self.row_count]);
        Some(position)
    }
}
