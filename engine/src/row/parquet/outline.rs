//! Finds the columns that a batch of some rows would have, without building its arrays.

use arrow_array::RecordBatch;
use arrow_schema::Schema;

use super::{Batch, build};
use crate::row::schema::{Fields, Type, WITH_TYPES};
use crate::row::{Outline, Value};

impl Batch {
    /// The columns of struct rows, with the types that [`Batch::of_rows`] gives them. `None` if they are too many.
    pub fn outline(rows: &[Value<'_>]) -> Option<Outline> {
        let mut fields = Fields::default();
        for row in rows {
            fields.add(row, WITH_TYPES);
        }

        let mut counts = vec![0; fields.all.len()];
        let mut are_typed: Vec<_> = fields.all.iter().map(|(_, ty)| ty.survives_parquet()).collect();
        for row in rows {
            for (position, (name, cell)) in row.fields().iter().enumerate() {
                let n = fields.find(name, position)?;
                counts[n] += 1;
                are_typed[n] = are_typed[n] && build::check(fields.type_at(n), cell).is_ok();
            }
        }

        let mut arrow_fields = Vec::new();
        let mut typed_counts = Vec::new();
        let mut untyped = Vec::new();
        for (n, (name, ty)) in fields.all.iter().enumerate() {
            let Ok(text) = str::from_utf8(name) else {
                untyped.push((name.clone(), counts[n]));
                continue;
            };

            let (ty, count) = if are_typed[n] {
                (ty, counts[n])
            } else {
                untyped.push((name.clone(), counts[n]));
                (&Type::Null, 0)
            };
            let (field, _) = build::column(text, ty, &[]).ok()?;
            arrow_fields.push(field);
            typed_counts.push(count);
        }

        let template = Self::new(RecordBatch::new_empty(Schema::new(arrow_fields).into()));
        Some(Outline { template, counts: typed_counts, untyped })
    }

    /// Whether both batches have the same columns and the same metadata.
    pub fn has_schema_of(&self, other: &Self) -> bool {
        self.arrow.schema_ref() == other.arrow.schema_ref()
    }
}
