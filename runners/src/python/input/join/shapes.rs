//! Divides uneven rows by their shapes, so that Arrow can hold each part without adding a field or changing a number.

use std::collections::{BTreeMap, BTreeSet};

use gristmill_engine::row::Value;

use crate::python::codec::marshal::Reader;
use crate::python::codec::{objects, tags};

/// The field names of a value at any depth, and where it has floats.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Shape {
    Float,
    List(BTreeSet<Self>),
    Struct(Vec<(Vec<u8>, Self)>),
    /// Any other value, also a missing or a pickled one.
    Other,
}

impl Shape {
    fn of(value: &Value<'_>) -> Self {
        match value {
            Value::Float(_) => Self::Float,
            Value::List(items) => Self::List(items.iter().map(Self::of).collect()),
            Value::Struct(fields) => {
                let shapes = fields.iter().map(|(name, cell)| (name.to_vec(), Self::of(cell)));
                Self::Struct(shapes.collect())
            }
            _ => Self::Other,
        }
    }
}

/// The numbers of the rows of each shape, in the order of first occurrence. The rows are in marshal's format.
pub(super) fn by_types<'r>(rows: impl Iterator<Item = &'r [u8]>) -> Vec<Vec<usize>> {
    let shape_of = |row| tags::read_value(&mut Reader(row)).as_ref().map_or(Shape::Other, Shape::of);
    divide(rows.map(|row| (shape_of(row), names_of(row))))
}

/// Like [`by_types`], but only the names of a row's own fields count.
pub(super) fn by_names<'r>(rows: impl Iterator<Item = &'r [u8]>) -> Vec<Vec<usize>> {
    divide(rows.map(names_of))
}

fn names_of(row: &[u8]) -> Option<Vec<&[u8]>> {
    Some(objects::fields_of(row)?.into_iter().map(|(name, _)| name).collect())
}

fn divide(shapes: impl Iterator<Item: Ord>) -> Vec<Vec<usize>> {
    let mut parts: Vec<Vec<usize>> = Vec::new();
    let mut positions = BTreeMap::new();
    for (number, shape) in shapes.enumerate() {
        let position = *positions.entry(shape).or_insert(parts.len());
        if position == parts.len() {
            parts.push(Vec::new());
        }
        parts[position].push(number);
    }
    parts
}
