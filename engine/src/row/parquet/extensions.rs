//! The extension types of Arrow whose values differ from their storage: tensors, and booleans of eight bits. In a row, a
//! tensor is nested lists of its shape. `_codec/tensors.py` does the same in an interpreter.
//!
//! Source: "Canonical Extension Types" in the documentation of Arrow's format.

use arrow_schema::{DataType, Field};
use serde_json::Value as Json;

use crate::row::Value;

/// NumPy before version 2 allows no more, and the lists must stay within [`MAX_DEPTH`](crate::row::MAX_DEPTH).
const MAX_DIMENSIONS: usize = 32;

pub(super) fn is_bool8(field: &Field) -> bool {
    field.extension_type_name() == Some("arrow.bool8")
}

/// A column's cells as its storage type holds them; `None` if they are the same. A cell that does not fit is unchanged.
pub(super) fn storage_cells<'v>(field: &Field, cells: &[&Value<'v>]) -> Option<Vec<Value<'v>>> {
    if is_bool8(field) {
        let number = |cell: &&Value<'v>| match cell {
            Value::Bool(flag) => Value::Int((*flag).into()),
            _ => Value::clone(cell),
        };
        return Some(cells.iter().map(number).collect());
    }

    let tensor = Tensor::of(field)?;
    let flat = |cell: &&Value<'v>| tensor.flat(cell).unwrap_or_else(|| Value::clone(cell));
    Some(cells.iter().map(flat).collect())
}

#[derive(Clone, Copy)]
struct Axis {
    len: usize,
    /// The distance in the storage between two neighbours on this axis, in items.
    stride: usize,
}

/// The layout of the cells of a column of `arrow.fixed_shape_tensor`.
pub(super) struct Tensor {
    /// In their logical order.
    axes: Vec<Axis>,
    item_count: usize,
}

impl Tensor {
    /// `None` for any other column, for a tensor without items, and if the metadata does not describe the storage.
    pub(super) fn of(field: &Field) -> Option<Self> {
        let DataType::FixedSizeList(_, size) = field.data_type() else { return None };
        if field.extension_type_name()? != "arrow.fixed_shape_tensor" {
            return None;
        }

        // The `arrow-schema` crate looks for "permutations", but the specification and pyarrow say "permutation".
        let metadata: Json = serde_json::from_str(field.extension_type_metadata()?).ok()?;
        let shape = numbers(&metadata["shape"])?;
        let stored_order: Vec<_> = (0..shape.len()).collect();
        let permutation = numbers(&metadata["permutation"]).unwrap_or_else(|| stored_order.clone());
        let mut sorted = permutation.clone();
        sorted.sort_unstable();
        if sorted != stored_order || !(1..=MAX_DIMENSIONS).contains(&shape.len()) {
            return None;
        }

        let mut stored_axes = Vec::new();
        let mut item_count = 1usize;
        for len in shape.into_iter().rev() {
            stored_axes.insert(0, Axis { len, stride: item_count });
            item_count = item_count.checked_mul(len)?;
        }
        if item_count == 0 || usize::try_from(*size) != Ok(item_count) {
            return None;
        }

        let axes = permutation.into_iter().map(|n| stored_axes[n]).collect();
        Some(Self { axes, item_count })
    }

    pub(super) fn dimensions(&self) -> usize {
        self.axes.len()
    }

    /// A cell as nested lists. `item` reads the item at a position of the cell's storage.
    pub(super) fn nested<'v, E>(&self, item: impl Fn(usize) -> Result<Value<'v>, E>) -> Result<Value<'v>, E> {
        gather(&self.axes, 0, &item)
    }

    /// Reverses [`Tensor::nested`]. `None` if the cell has another shape.
    fn flat<'v>(&self, cell: &Value<'v>) -> Option<Value<'v>> {
        let mut items = vec![Value::Null; self.item_count];
        scatter(&self.axes, 0, cell, &mut items)?;
        Some(Value::List(items))
    }
}

fn numbers(json: &Json) -> Option<Vec<usize>> {
    let number = |item: &Json| usize::try_from(item.as_u64()?).ok();
    json.as_array()?.iter().map(number).collect()
}

fn gather<'v, E>(axes: &[Axis], start: usize, item: &dyn Fn(usize) -> Result<Value<'v>, E>) -> Result<Value<'v>, E> {
    let Some((axis, inner)) = axes.split_first() else { return item(start) };
    let slices = (0..axis.len).map(|n| gather(inner, start + n * axis.stride, item));
    slices.collect::<Result<_, _>>().map(Value::List)
}

fn scatter<'v>(axes: &[Axis], start: usize, value: &Value<'v>, items: &mut [Value<'v>]) -> Option<()> {
    let Some((axis, inner)) = axes.split_first() else {
        items[start] = value.clone();
        return Some(());
    };

    let Value::List(slices) = value else { return None };
    if slices.len() != axis.len {
        return None;
    }
    for (n, slice) in slices.iter().enumerate() {
        scatter(inner, start + n * axis.stride, slice, items)?;
    }
    Some(())
}
