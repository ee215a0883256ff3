//! Reads the records of one side of a join: its rows, their keys, and their columns.
//!
//! A key is encoded as in any shuffle, so that 1 and 1.0 match. A row with a missing value in its key has no match. A
//! row that is in no batch is a value in marshal's format.

use std::collections::BTreeSet;

use gristmill_engine::join::NO_KEY;
use gristmill_engine::mem::digest::Digest;
use gristmill_engine::order::Items;
use gristmill_engine::row::{Batch, Column, Value};

use crate::python::codec::marshal::{Reader, begin, mark};
use crate::python::codec::pairs::{self, DAMAGED, TOO_LARGE};
use crate::python::codec::{key, tags};

/// The schemas of a side. Each schema is stored as a template: an empty batch.
#[derive(Clone, Default)]
pub(super) struct Templates {
    pub(super) all: Vec<Batch>,
    /// Size in bytes of an all-null row. Fixed-size lists take space even when they are null.
    pub(super) blank_size: usize,
    digests: BTreeSet<Digest>,
    /// The field names of the rows that are not in a batch.
    fields: BTreeSet<Vec<u8>>,
}

impl Templates {
    /// Adds a template in Arrow's IPC format, and returns whether it is new.
    pub(super) fn add(&mut self, bytes: &[u8]) -> Result<bool, String> {
        let is_new = self.digests.insert(Digest::of(bytes));
        if is_new {
            let template = Batch::read_own_arrow(bytes)?;
            let blank_row = Batch::blank(std::slice::from_ref(&template), 1)?;
            self.blank_size = self.blank_size.max(blank_row.size());
            self.all.push(template);
        }
        Ok(is_new)
    }
}

/// The rows of one record.
#[derive(Default)]
pub(super) struct Rows {
    /// The encoded key of each row.
    pub(super) keys: Items,
    /// The first key, in marshal's format. Used to name the key's type in a message.
    pub(super) example: Vec<u8>,
    /// The record's batch. Without one, `value` holds the record's only row.
    pub(super) batch: Option<Batch>,
    pub(super) value: Vec<u8>,
    /// A template that this record has added, in Arrow's IPC format.
    pub(super) new_template: Option<Vec<u8>>,
}

impl Rows {
    /// Parses a record, replacing the current rows. `names` are the key columns.
    pub(super) fn read(&mut self, record: &[u8], names: &[String], templates: &mut Templates) -> Result<(), String> {
        if Batch::is_stored(record) {
            return self.set_batch(Batch::of_stored(record)?, names, templates);
        }

        self.clear();
        match self.read_pair(record, &mut templates.fields)? {
            Some(template) => self.add_template(&template, templates),
            None => Ok(()),
        }
    }

    /// Replaces the current rows with those of a batch.
    pub(super) fn set_batch(
        &mut self,
        batch: Batch,
        names: &[String],
        templates: &mut Templates,
    ) -> Result<(), String> {
        self.clear();
        if !batch.is_empty() {
            let keys = batch.select(names).ok_or(DAMAGED)?;
            let columns = (0..names.len()).map(|n| keys.column(n)).collect::<Result<Vec<_>, _>>()?;
            for row in 0..batch.len() {
                self.add_cells(&columns, row)?;
            }
        }

        let template = self.batch.insert(batch).template()?;
        self.add_template(&template, templates)
    }

    fn clear(&mut self) {
        self.keys.clear();
        self.example.clear();
        self.value.clear();
        self.batch = None;
        self.new_template = None;
    }

    fn add_template(&mut self, template: &Batch, templates: &mut Templates) -> Result<(), String> {
        let mut bytes = Vec::new();
        template.write_arrow(&mut bytes)?;
        if templates.add(&bytes)? {
            self.new_template = Some(bytes);
        }
        Ok(())
    }

    #[inline]
    fn add_cells(&mut self, columns: &[Column<'_>], row: usize) -> Result<(), &'static str> {
        if columns.iter().any(|column| column.is_null(row)) {
            self.keys.push(NO_KEY);
            return Ok(());
        }

        if self.example.is_empty() {
            let mut key = Vec::new();
            begin(mark::TUPLE, columns.len(), &mut key);
            for column in columns {
                tags::write(&column.cell(row), mark::TUPLE, &mut key);
            }
            self.example.extend_from_slice(unwrap_single_column(&key));
        }
        self.keys.push_with(|bytes| key::encode_cells(columns, row, bytes)).ok_or(TOO_LARGE)
    }

    /// Reads a pair, and returns a template with the row's new fields, if any. A pair without a key is not a row: it
    /// only lists the fields of pickled rows.
    fn read_pair(&mut self, record: &[u8], known: &mut BTreeSet<Vec<u8>>) -> Result<Option<Batch>, String> {
        let (key, row) = pairs::split(record).ok_or(DAMAGED)?;
        if let Some(tuple) = key::without_original(key).strip_prefix(&[mark::TUPLE]) {
            let mut items = Reader(tuple);
            let len = items.len().ok_or(DAMAGED)?;
            let has_null = (0..len).any(|_| items.value() == Some(&[mark::NONE]));
            self.add_key(key, has_null)?;
            self.value.extend_from_slice(row);
        }

        let mut fields = Reader(row.strip_prefix(&[mark::DICT]).unwrap_or_default());
        let mut new_fields = Vec::new();
        while fields.byte() == Some(mark::STR)
            && let Some(name) = fields.sized()
        {
            let _skipped_value = fields.value();
            if !known.contains(name) {
                known.insert(name.into());
                new_fields.push((name.into(), Value::Null));
            }
        }

        if new_fields.is_empty() {
            return Ok(None);
        }
        let batch = Batch::of_rows(&[Value::Struct(new_fields)]).ok_or("the rows of a join have too many fields")?;
        Ok(Some(batch.slice(0, 0)))
    }

    fn add_key(&mut self, key: &[u8], is_incomplete: bool) -> Result<(), String> {
        if is_incomplete {
            self.keys.push(NO_KEY);
            return Ok(());
        }

        self.example.extend_from_slice(unwrap_single_column(key));
        self.keys.push_with(|bytes| key::encode(key, bytes)).ok_or(TOO_LARGE)?;
        Ok(())
    }
}

/// Unwraps a single-column key from its tuple. Returns other keys unchanged.
pub(super) fn unwrap_single_column(key: &[u8]) -> &[u8] {
    const TUPLE_OF_ONE: &[u8] = b"(\x01\0\0\0";
    key.strip_prefix(TUPLE_OF_ONE).unwrap_or(key)
}
