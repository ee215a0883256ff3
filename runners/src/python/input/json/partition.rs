//! Adds the cells of partition folders to the objects of a JSON file, while they are parsed.

use std::borrow::Cow;

use gristmill_engine::input::PartitionCell;
use gristmill_engine::row::Value;

use super::parser::{FIELD_DEPTH, Fields, Parser};
use super::sinks::{Container, Sink};

impl<'t> Parser<'t> {
    /// Like `line`, and gives each object the cells of `partition` that it lacks.
    #[inline(always)]
    pub(super) fn line_in(
        &mut self,
        partition: &[PartitionCell],
        fields: Fields<'t>,
        sink: &mut impl Sink<'t>,
    ) -> Result<usize, String> {
        if partition.is_empty() {
            return self.line(fields, sink);
        }

        let appends = matches!(fields, Fields::All);
        let is_stored = vec![false; partition.len()];
        self.line(fields, &mut Completing { sink, partition, appends, is_stored, current: None, depth: 0 })
    }
}

/// Passes tokens on to `sink`, and adds those of the missing cells.
struct Completing<'c, S> {
    sink: &'c mut S,
    partition: &'c [PartitionCell],
    /// Whether missing cells are added at the end of an object. If not, the parser asks for each column that it needs.
    appends: bool,
    /// For each cell, whether the current object has a field of that name.
    is_stored: Vec<bool>,
    /// The number of the cell that has the name of the current field.
    current: Option<usize>,
    /// Number of open objects and arrays.
    depth: usize,
}

fn put_value<'t>(cell: &PartitionCell, sink: &mut impl Sink<'t>) {
    match cell.value() {
        Value::Text(text) => sink.text(text),
        value => sink.scalar(value),
    }
}

impl<'t, S: Sink<'t>> Sink<'t> for Completing<'_, S> {
    fn scalar(&mut self, value: Value<'static>) {
        self.sink.scalar(value);
    }

    fn absent(&mut self) {
        match self.current {
            Some(number) => put_value(&self.partition[number], self.sink),
            None => self.sink.absent(),
        }
    }

    fn digits(&mut self, digits: &[u8]) {
        self.sink.digits(digits);
    }

    fn text(&mut self, text: Cow<'t, [u8]>) {
        self.sink.text(text);
    }

    fn name(&mut self, name: Cow<'t, [u8]>) {
        if self.depth == FIELD_DEPTH {
            self.current = self.partition.iter().position(|cell| cell.column.as_bytes() == &*name);
            if let Some(number) = self.current {
                self.is_stored[number] = true;
            }
        }
        self.sink.name(name);
    }

    fn begin(&mut self, container: Container) {
        self.depth += 1;
        self.sink.begin(container);
    }

    fn end(&mut self, container: Container) {
        self.depth -= 1;
        if self.appends && self.depth == 0 && container == Container::Object {
            for (cell, is_stored) in self.partition.iter().zip(&self.is_stored) {
                if !is_stored {
                    self.sink.name(cell.column.clone().into_bytes().into());
                    put_value(cell, self.sink);
                }
            }
            self.is_stored.fill(false);
        }
        self.sink.end(container);
    }
}
