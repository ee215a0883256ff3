//! Sort-merge join: both sides are shuffled. For each key, the right rows arrive first and are buffered in a [`Spool`].
//! The left rows are then streamed past them.
//!
//! A record's key is its row's key followed by a byte for its side. Each map task also sends its templates (schemas) to
//! every part, under a key that sorts first. A row can therefore refer to its template by id, and every reducer knows
//! all columns of both sides.

use std::path::PathBuf;

use gristmill_engine::format::records;
use gristmill_engine::runner::packed::{self, HEAD};
use gristmill_engine::runner::{Counters, Failed, Session};

use super::Strategy;
use super::side::{Rows, Templates, unwrap_single_column};
use super::spool::Spool;
use super::window::{Row, Window};
use crate::python::codec::key;
use crate::python::codec::pairs::DAMAGED;
use crate::python::plan::{ByName, LEFT, RIGHT};

/// Reserved key prefixes, which no encoded key starts with. A row that cannot match gets the key `UNMATCHED`, its side
/// and a counter. The counter spreads such rows over all parts.
const TEMPLATE: u8 = 0;
const UNMATCHED: u8 = 1;
const END: u8 = 2;

/// Converts a side to the last byte of a key, or back. The right side sorts first.
fn flipped(side: usize) -> usize {
    side ^ 1
}

/// Formats a shuffle key for a report, without its side byte.
pub(crate) fn written_key(bytes: &[u8]) -> Vec<u8> {
    let key_len = bytes.len().saturating_sub(1);
    key::written(&bytes[..key_len])
}

/// The map side of the join: sends the rows of one source to the shuffle.
pub(crate) struct Shuffling {
    side: usize,
    names: Vec<String>,
    keeps_unmatched: bool,
    parts: u32,
    reader: records::Reader,
    rows: Rows,
    templates: Templates,
    unmatched: u32,
}

impl Shuffling {
    pub(crate) fn new(join: &ByName, side: usize, parts: u32) -> Self {
        Self {
            side,
            names: join.keys[side].clone(),
            keeps_unmatched: join.keeps[side],
            parts,
            reader: records::Reader::default(),
            rows: Rows::default(),
            templates: Templates::default(),
            unmatched: 0,
        }
    }

    fn add(&mut self, record: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        self.rows.read(record, &self.names, &mut self.templates)?;
        let side = self.side;
        let parts = self.parts;
        let mut shuffle_key = Vec::new();
        let mut pack = |part, key: &[u8], value: &[u8]| {
            shuffle_key.clear();
            packed::number(part, parts, &mut shuffle_key);
            shuffle_key.extend_from_slice(key);
            shuffle_key.push(flipped(side) as u8);
            packed::pack(&shuffle_key, value, out);
        };

        if let Some(bytes) = &self.rows.new_template {
            for part in 0..parts {
                pack(part, &[TEMPLATE], bytes);
            }
        }

        self.rows.each(|key, row| {
            if !key.is_empty() {
                pack(packed::part_of(key, parts), key, row);
            } else if self.keeps_unmatched {
                self.unmatched = self.unmatched.wrapping_add(1);
                let key = [&[UNMATCHED, side as u8][..], &self.unmatched.to_be_bytes()].concat();
                pack(self.unmatched % parts, &key, row);
            }
        })
    }
}

impl Session for Shuffling {
    fn exchange(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, Failed> {
        let mut reader = std::mem::take(&mut self.reader);
        let mut what = DAMAGED.to_string();
        let read = reader.push(input, |record| {
            let added = self.add(record, out);
            added.map_err(|reason| what = reason).ok()
        });
        self.reader = reader;
        match read {
            Some(()) => Ok(input.len()),
            None => Err(Failed { what: what.into(), words: Vec::new() }),
        }
    }

    fn finish(&mut self, _: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        if !self.reader.is_complete() {
            return Err(Failed { what: DAMAGED.into(), words: Vec::new() });
        }
        Ok(Some(Counters::new()))
    }
}

/// The reduce side of the join: merges the sorted rows of both sources.
pub(super) struct Merge {
    keeps: [bool; 2],
    /// The bytes of the next record that have arrived so far.
    record: Vec<u8>,
    /// The current key, its right rows, and whether these have been joined.
    key: Vec<u8>,
    rights: Spool,
    are_joined: bool,
    /// The left row that is being joined with `rights`. Empty bytes mean a blank row, for right rows without a match.
    left: Option<Vec<u8>>,
}

fn spool_failed(e: std::io::Error) -> String {
    format!("the rows of a frequent key cannot be kept on disk: {e}")
}

/// Number of bytes still missing from a record, or from its header while that is incomplete.
fn missing_bytes(record: &[u8]) -> usize {
    let Some(head) = record.first_chunk::<HEAD>() else { return HEAD - record.len() };
    let (lengths, _) = head.as_chunks();
    let body: usize = lengths.iter().map(|len| u32::from_le_bytes(*len) as usize).sum();
    HEAD + body - record.len()
}

impl Merge {
    pub(super) fn new(join: &ByName, scratch: PathBuf) -> Self {
        Self {
            keeps: join.keeps,
            record: Vec::new(),
            key: Vec::new(),
            rights: Spool::new(scratch),
            are_joined: false,
            left: None,
        }
    }

    /// Handles the complete record in `self.record`. Returns `false` if the previous key's unmatched right rows must be
    /// emitted first. The caller then calls this again for the same record.
    fn handle(&mut self, window: &mut Window) -> Result<bool, String> {
        let mut parts = None;
        packed::each(&self.record, |key, row| {
            parts = key.split_last().map(|(side_byte, key)| (key, *side_byte, row));
        });

        let (key, side_byte, row) = parts.ok_or(DAMAGED)?;
        let side = flipped(side_byte.into());
        if side > RIGHT {
            return Err(DAMAGED.into());
        }
        if key != self.key {
            let has_unmatched_rights = !self.are_joined && !self.rights.is_empty();
            if self.keeps[RIGHT] && has_unmatched_rights {
                self.left = Some(Vec::new());
                self.are_joined = true;
                return Ok(false);
            }

            key.clone_into(&mut self.key);
            self.rights.clear();
            self.are_joined = false;
            if window.types.lacks(side) {
                let mut decoded = Vec::new();
                let is_row_key = key::decode(key, &mut decoded).is_some();
                if is_row_key {
                    window.types.add_unmatched(side, unwrap_single_column(&decoded));
                }
            }
        }

        match (key, side) {
            ([TEMPLATE], _) => {
                window.templates[side].add(row)?;
            }
            ([END], _) => {}
            (_, RIGHT) => self.rights.push(row).map_err(spool_failed)?,
            _ if !self.rights.is_empty() => {
                self.left = Some(row.into());
                self.are_joined = true;
                window.types.has_match = true;
            }
            _ if self.keeps[LEFT] => window.add([Row::Stored(row), Row::Blank]),
            _ => {}
        }
        Ok(true)
    }
}

impl Strategy for Merge {
    fn take(&mut self, bytes: &[u8], _: &mut Window) -> Result<usize, String> {
        let len = missing_bytes(&self.record).min(bytes.len());
        self.record.extend_from_slice(&bytes[..len]);
        Ok(len)
    }

    fn end(&mut self) -> Result<(), String> {
        if !self.record.is_empty() {
            return Err(DAMAGED.into());
        }
        packed::pack(&[END, 0], &[], &mut self.record);
        Ok(())
    }

    fn resume(&mut self, window: &mut Window) -> Result<bool, String> {
        while !window.is_full() {
            if let Some(left) = &self.left {
                match self.rights.next().map_err(spool_failed)? {
                    Some(right) => {
                        let left = if left.is_empty() { Row::Blank } else { Row::Stored(left) };
                        window.add([left, Row::Stored(right)]);
                    }
                    None => self.left = None,
                }
                continue;
            }

            if missing_bytes(&self.record) > 0 {
                return Ok(true);
            }

            self.rights.rewind();
            let is_handled = self.handle(window)?;
            if is_handled {
                self.record.clear();
            }
        }
        Ok(false)
    }
}
