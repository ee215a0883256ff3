//! Applies an operator to rows that differ in their fields. The batch is processed as usual, and the mask is updated.

use std::collections::BTreeSet;

use super::{Operator, Stage, assemble, columns_of};
use crate::row::{Mask, Masked, Shape, Value};

/// `None` if the operator declines the rows, or would give several pieces.
pub(super) fn apply(stage: &mut Stage, rows: &Masked) -> Option<Masked> {
    let Masked { batch, mask } = rows;
    if !mask.has_all(needed_fields(&stage.operator).into_iter()) {
        return None;
    }

    match &stage.operator {
        Operator::Expect { .. } => {
            let batch = stage.piece(rows.as_padded_table()?, 0)?.batch;
            return Some(Masked { mask: Mask::of_table(&batch), batch });
        }
        Operator::Unnest { names, separator, certain_fields } => {
            let unnest_next = |rows: Masked, name: &String| {
                let certain = certain_fields.get(name).map_or(&[][..], Vec::as_slice);
                unnest(&rows, name, certain, separator.as_deref())
            };
            return names.iter().try_fold(rows.clone(), unnest_next);
        }
        _ => {}
    }

    let piece = stage.piece(batch, 0).filter(|piece| piece.is_last)?;
    let mask = match &piece.sources {
        Some(sources) => mask.take(sources),
        None => mask.map(|shape| reshape(&stage.operator, shape)),
    };
    Some(Masked { batch: piece.batch, mask })
}

/// The fields that each row must have.
fn needed_fields(operator: &Operator) -> Vec<&String> {
    match operator {
        Operator::Select { names } | Operator::Explode { names, .. } => names.iter().collect(),
        Operator::Drop { names, is_strict: true } | Operator::Unnest { names, .. } => names.iter().collect(),
        Operator::Rename { names, is_strict: true } => names.keys().collect(),
        Operator::Cast { types, .. } => types.0.keys().collect(),
        _ => Vec::new(),
    }
}

/// The fields of a row after an operator that keeps all rows.
fn reshape(operator: &Operator, shape: &Shape) -> Shape {
    let fields = shape.iter();
    match operator {
        Operator::Select { names } => names.clone(),
        Operator::Drop { names, .. } => fields.filter(|name| !names.contains(*name)).cloned().collect(),
        Operator::Rename { names, .. } => fields.map(|name| names.get(name).unwrap_or(name)).cloned().collect(),
        Operator::Fill { names } => fields.chain(names.iter().filter(|name| !shape.contains(name))).cloned().collect(),
        Operator::RowIndex { name, .. } => std::iter::once(name).chain(fields).cloned().collect(),
        _ => shape.clone(),
    }
}

/// Replaces one column by its fields.
fn unnest(rows: &Masked, name: &String, certain: &[String], separator: Option<&str>) -> Option<Masked> {
    let inner = fields_of(rows, name, certain)?;
    let new_name = |field: &str| separator.map_or_else(|| field.into(), |separator| [name, separator, field].concat());
    let new_names: Vec<_> = inner.batch.names().into_iter().map(new_name).collect();

    let mut columns = columns_of(&rows.batch);
    let position = columns.iter().position(|(known, ..)| known == name)?;
    let new_columns = new_names.iter().enumerate().map(|(index, name)| (name.as_str(), &inner.batch, index));
    columns.splice(position..=position, new_columns);

    let mask = rows.mask.zip(&inner.mask, |outer, inner| {
        let replace = |field: &String| {
            if field == name { inner.iter().map(|field| new_name(field)).collect() } else { vec![field.clone()] }
        };
        outer.iter().flat_map(replace).collect()
    });
    Some(Masked { batch: assemble(rows.batch.len(), &columns)?, mask })
}

/// The structs of a column as rows, which begin with the `certain` fields. A missing struct has no others.
fn fields_of(rows: &Masked, name: &String, certain: &[String]) -> Option<Masked> {
    let column = rows.batch.select(&[name])?;
    if !column.has_nulls(0)
        && let Some(batch) = column.unnest(&BTreeSet::from([name.clone()]), None)
        && batch.names().get(..certain.len()).is_some_and(|first| first == certain)
    {
        return Some(Masked { mask: Mask::of_table(&batch), batch });
    }

    let mut structs = Vec::with_capacity(column.len());
    for cell in column.cells(0).ok()? {
        let own_fields = match cell {
            Value::Struct(fields) => fields,
            Value::Null => Vec::new(),
            _ => return None,
        };

        let mut fields: Vec<_> = certain.iter().map(|name| (name.as_bytes().into(), Value::Null)).collect();
        for field in own_fields {
            match certain.iter().position(|name| name.as_bytes() == &*field.0) {
                Some(position) => fields[position] = field,
                None => fields.push(field),
            }
        }
        structs.push(Value::Struct(fields));
    }
    Masked::of_rows(&structs)
}
