//! Reads the records of one side of a join: its rows, their keys, and their columns.
//!
//! A key is encoded as in any shuffle, so that 1 and 1.0 match. A row with a missing value in its key has no match. A
//! row of a batch is serialized as [`mark::PACKED`], the id of its template (its schema), and its cells. Any other row
//! is serialized as a value in marshal's format.

use std::collections::{BTreeMap, BTreeSet};

use gristmill_engine::mem::hash::stable_hash;
use gristmill_engine::row::{Batch, Value};

use crate::python::codec::marshal::{Reader, begin, mark};
use crate::python::codec::pairs::{self, DAMAGED, TOO_LARGE};
use crate::python::codec::{key, tags};

/// The schemas of a side. Each schema is stored as a template: an empty batch, identified by the hash of its bytes.
#[derive(Clone, Default)]
pub(super) struct Templates {
    pub(super) all: Vec<Batch>,
    /// Size in bytes of an all-null row. Fixed-size lists take space even when they are null.
    pub(super) blank_size: usize,
    numbers: BTreeMap<u64, usize>,
    /// The field names of the rows that are not in a batch.
    fields: BTreeSet<Vec<u8>>,
}

impl Templates {
    pub(super) fn get(&self, id: u64) -> Result<&Batch, String> {
        let number = *self.numbers.get(&id).ok_or(DAMAGED)?;
        Ok(&self.all[number])
    }

    /// Adds a template in Arrow's IPC format, and returns its id.
    pub(super) fn add(&mut self, bytes: &[u8]) -> Result<u64, String> {
        let id = stable_hash(bytes);
        if !self.numbers.contains_key(&id) {
            let template = Batch::read_arrow(bytes)?;
            let blank_row = Batch::blank(std::slice::from_ref(&template), 1)?;
            self.blank_size = self.blank_size.max(blank_row.size());
            self.all.push(template);
            self.numbers.insert(id, self.all.len() - 1);
        }
        Ok(id)
    }
}

/// The rows of one record.
#[derive(Default)]
pub(super) struct Rows {
    /// The encoded keys, and the end offset of each. A row that cannot match has an empty key.
    keys: Vec<u8>,
    ends: Vec<usize>,
    /// The first key, in marshal's format. Used to name the key's type in a message.
    pub(super) example: Vec<u8>,
    /// The record's batch with the id of its template. Without a batch, `value` holds the record's only row.
    pub(super) batch: Option<(Batch, u64)>,
    pub(super) value: Vec<u8>,
    /// A template that this record has added, in Arrow's IPC format.
    pub(super) new_template: Option<Vec<u8>>,
}

impl Rows {
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn key(&self, row: usize) -> &[u8] {
        let start = if row == 0 { 0 } else { self.ends[row - 1] };
        &self.keys[start..self.ends[row]]
    }

    /// Parses a record, replacing the current rows. `names` are the key columns.
    pub(super) fn read(&mut self, record: &[u8], names: &[String], templates: &mut Templates) -> Result<(), String> {
        self.keys.clear();
        self.example.clear();
        self.value.clear();
        self.ends.clear();
        self.batch = None;

        let template = if Batch::is_stored(record) {
            let batch = Batch::of_stored(record)?;
            Some(self.read_batch(batch, names)?)
        } else {
            self.read_pair(record, &mut templates.fields)?
        };

        self.new_template = None;
        if let Some(template) = template {
            let known = templates.all.len();
            let mut bytes = Vec::new();
            template.write_arrow(&mut bytes)?;
            let id = templates.add(&bytes)?;
            if let Some((_, template_id)) = &mut self.batch {
                *template_id = id;
            }
            if templates.all.len() > known {
                self.new_template = Some(bytes);
            }
        }
        Ok(())
    }

    fn read_batch(&mut self, batch: Batch, names: &[String]) -> Result<Batch, String> {
        if !batch.is_empty() {
            let keys = batch.select(names).ok_or(DAMAGED)?;
            let columns = (0..names.len()).map(|n| keys.cells(n)).collect::<Result<Vec<_>, _>>()?;
            let mut key = Vec::new();
            for row in 0..batch.len() {
                key.clear();
                begin(mark::TUPLE, names.len(), &mut key);
                for cells in &columns {
                    tags::write(&cells[row], mark::TUPLE, &mut key);
                }
                let has_null = columns.iter().any(|cells| matches!(cells[row], Value::Null));
                self.add_key(&key, has_null)?;
            }
        }

        // `read` fills in the id of the template.
        let (batch, _) = self.batch.insert((batch, 0));
        batch.template()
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
        if !is_incomplete {
            key::encode(key, &mut self.keys).ok_or(TOO_LARGE)?;
            if self.example.is_empty() {
                self.example.extend_from_slice(unwrap_single_column(key));
            }
        }
        self.ends.push(self.keys.len());
        Ok(())
    }

    /// Calls `take` with the key and the bytes of each row.
    pub(super) fn each(&self, mut take: impl FnMut(&[u8], &[u8])) -> Result<(), String> {
        if self.len() == 0 {
            return Ok(());
        }
        let Some((batch, id)) = &self.batch else {
            for row in 0..self.len() {
                take(self.key(row), &self.value);
            }
            return Ok(());
        };

        let mut bytes = [&[mark::PACKED][..], &id.to_le_bytes()].concat();
        let mut row = 0;
        let head = bytes.len();
        batch.pack_cells(&mut |cells| {
            bytes.truncate(head);
            bytes.extend_from_slice(cells);
            take(self.key(row), &bytes);
            row += 1;
        })
    }
}

/// Unwraps a single-column key from its tuple. Returns other keys unchanged.
pub(super) fn unwrap_single_column(key: &[u8]) -> &[u8] {
    const TUPLE_OF_ONE: &[u8] = b"(\x01\0\0\0";
    key.strip_prefix(TUPLE_OF_ONE).unwrap_or(key)
}
