//! Finds the columns of a task's input, and how many rows have each, for [`End::Columns`](crate::python::plan::End).
//!
//! The result is the tuple `(rows, templates, untyped, has_opaque)`, or `None` if the columns are too many. A template
//! is an empty batch in Arrow's IPC format, with the name of each field and the number of rows that have it. `untyped`
//! has such a pair for each field whose values Arrow cannot hold. `_plan/probing.py` reads it.

use std::collections::BTreeSet;

use gristmill_engine::row::{Batch, Outline, Value};

use crate::python::codec::marshal::Reader;
use crate::python::codec::pairs::DAMAGED;
use crate::python::codec::{objects, tags};

/// Maximum number of distinct names, and of the fields of all templates together.
const MAX_NAMES: usize = 10_000;
const MAX_FIELDS: usize = 1_000_000;

/// Stands for a cell that no [`Value`] can hold. No Arrow type holds this one either, because it is not UTF-8.
pub(crate) const UNTYPED: Value<'static> = Value::Text(std::borrow::Cow::Borrowed(b"\xff"));

#[derive(Default)]
pub(crate) struct Census {
    max_rows: Option<u64>,
    /// Whether each batch is the schema of a file, and counts as one row.
    counts_files: bool,
    rows: u64,
    templates: Vec<Template>,
    untyped: Vec<(Vec<u8>, u64)>,
    names: BTreeSet<Vec<u8>>,
    field_count: usize,
    has_too_many: bool,
    /// Whether a stored record was no plain dictionary. It may be a pickled row, whose fields cannot be seen.
    has_opaque: bool,
}

struct Template {
    batch: Batch,
    /// For each field, the number of rows that have it.
    counts: Vec<u64>,
    /// Whether its types were inferred from rows. Only such templates are merged if they differ.
    is_inferred: bool,
}

impl Template {
    /// Adds the counts of a template whose names this one has too.
    fn count(&mut self, other: &Self) {
        let names = self.batch.names();
        self.counts.resize(names.len(), 0);
        for (position, (name, count)) in other.batch.names().iter().zip(&other.counts).enumerate() {
            let is_same_position = names.get(position) == Some(name);
            let found = if is_same_position { Some(position) } else { names.iter().position(|known| known == name) };
            if let Some(n) = found {
                self.counts[n] += count;
            }
        }
    }

    /// The columns of both templates, if both were inferred and their types agree.
    fn merged(&self, later: &Self) -> Option<Batch> {
        if !self.is_inferred || !later.is_inferred {
            return None;
        }
        self.batch.evolved(&later.batch).ok()
    }

    /// Whether `later` adds no field and no type.
    fn covers(&self, later: &Self) -> bool {
        let is_same = self.is_inferred == later.is_inferred && self.batch.has_schema_of(&later.batch);
        is_same || self.merged(later).is_some_and(|merged| merged.has_schema_of(&self.batch))
    }
}

impl Census {
    pub(crate) fn new(max_rows: Option<u64>, counts_files: bool) -> Self {
        Self { max_rows, counts_files, ..Self::default() }
    }

    /// The number of further rows that it will look at.
    pub(crate) fn room(&self) -> u64 {
        if self.has_too_many {
            return 0;
        }
        self.max_rows.unwrap_or(u64::MAX) - self.rows
    }

    /// Counts up to `rows` more rows, and returns how many.
    fn take(&mut self, rows: usize) -> usize {
        let taken = self.room().min(rows as u64);
        self.rows += taken;
        taken as usize
    }

    pub(crate) fn batch(&mut self, batch: &Batch) -> Result<(), String> {
        if self.room() == 0 {
            return Ok(());
        }

        let rows = self.take(if self.counts_files { 1 } else { batch.len() });
        let counts = vec![rows as u64; batch.names().len()];
        self.add(Template { batch: batch.template()?, counts, is_inferred: false });
        Ok(())
    }

    /// Adds a block of records. One that is not a struct counts as a row without fields.
    pub(crate) fn rows(&mut self, rows: &[Value<'_>]) {
        let taken = self.take(rows.len());
        let Some(Outline { template, counts, untyped, .. }) = Batch::outline(&rows[..taken]) else {
            self.has_too_many = true;
            return;
        };

        if !counts.is_empty() {
            self.add(Template { batch: template, counts, is_inferred: true });
        }
        for (name, count) in untyped {
            self.add_name(&name);
            match self.untyped.iter_mut().find(|(known, _)| *known == name) {
                Some((_, total)) => *total += count,
                None => self.untyped.push((name, count)),
            }
        }
    }

    /// Adds the values of marshalled keys and values, which alternate.
    pub(crate) fn pairs(&mut self, pairs: &[u8]) -> Result<(), String> {
        let mut reader = Reader(pairs);
        let mut rows = Vec::new();
        while !reader.is_empty() {
            let _key = reader.value().ok_or(DAMAGED)?;
            let value = reader.value().ok_or(DAMAGED)?;
            let row = row_of(value);
            self.has_opaque |= row.is_none();
            rows.push(row.unwrap_or(Value::Null));
        }
        self.rows(&rows);
        Ok(())
    }

    fn add_name(&mut self, name: &[u8]) {
        if !self.names.contains(name) {
            self.names.insert(name.into());
        }
        self.has_too_many |= self.names.len() > MAX_NAMES;
    }

    fn add(&mut self, template: Template) {
        if let Some(known) = self.templates.iter_mut().rev().find(|known| known.covers(&template)) {
            known.count(&template);
            return;
        }

        for name in template.batch.names() {
            self.add_name(name.as_bytes());
        }

        // Only the last template may gain fields, so that the names stay in order of first occurrence.
        if let Some(last) = self.templates.last_mut()
            && let Some(merged) = last.merged(&template)
        {
            self.field_count += merged.names().len() - last.counts.len();
            last.batch = merged;
            last.count(&template);
        } else {
            self.field_count += template.counts.len();
            self.templates.push(template);
        }
        self.has_too_many |= self.field_count > MAX_FIELDS;
    }

    pub(crate) fn result(&self) -> Result<Value<'_>, String> {
        if self.has_too_many {
            return Ok(Value::Null);
        }

        let number = |n: &u64| Value::Int((*n).into());
        let field = |name: &[u8], count| Value::Tuple(vec![Value::Text(name.to_vec().into()), number(count)]);

        let mut templates = Vec::new();
        for Template { batch, counts, .. } in &self.templates {
            let mut stream = Vec::new();
            batch.write_arrow(&mut stream)?;
            let names = batch.names();
            let fields = names.iter().zip(counts).map(|(name, count)| field(name.as_bytes(), count));
            let fields = Value::List(fields.collect());
            let type_names = batch.plain_type_names().into_iter().map(|name| Value::Text(name.as_bytes().into()));
            templates.push(Value::Tuple(vec![Value::Bytes(stream.into()), fields, Value::List(type_names.collect())]));
        }

        let untyped = self.untyped.iter().map(|(name, count)| field(name, count));
        let untyped = Value::List(untyped.collect());
        Ok(Value::Tuple(vec![number(&self.rows), Value::List(templates), untyped, Value::Bool(self.has_opaque)]))
    }
}

/// Reads a marshalled dictionary whose keys are strings. `None` for any other value.
fn row_of<'v>(value: &'v [u8]) -> Option<Value<'v>> {
    let field =
        |(name, cell): (&'v [u8], &'v [u8])| (name.into(), tags::read_value(&mut Reader(cell)).unwrap_or(UNTYPED));
    Some(Value::Struct(objects::fields_of(value)?.into_iter().map(field).collect()))
}
