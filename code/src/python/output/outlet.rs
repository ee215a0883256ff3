//! The end of a task: turns its rows, batches and pairs into the records that the next pass or the caller reads.

use gristmill_engine::convert::Encoder;
use gristmill_engine::format::records;
use gristmill_engine::row::{Batch, Value};

use super::rows::{INVALID, rows_of_frame};
use super::views::View;
use crate::python::codec::marshal::{Reader, begin, mark};
use crate::python::codec::{pairs, tags};
use crate::python::plan::End;

/// A frame of [`End::Stream`] begins at a multiple of this many bytes, and so does its content, as Arrow recommends.
const ALIGNMENT: usize = 64;

#[derive(Default)]
pub(crate) struct Outlet {
    end: End,
    /// Set if the task writes a table.
    encoder: Option<Encoder>,
    /// The number of records for [`End::Count`], and the state of the generator for [`End::Shuffle`].
    number: u64,
    record: Vec<u8>,
}

impl Outlet {
    /// `task` is the number of the task.
    pub(crate) fn new(end: End, encoder: Option<Encoder>, task: u32) -> Self {
        let number = if let End::Shuffle(seed) = end { mixed(mixed(seed) ^ u64::from(task)) } else { 0 };
        Self { end, encoder, number, record: Vec::new() }
    }

    /// The columns that a row or a batch must have.
    fn needed(&self) -> &[String] {
        match &self.end {
            End::Table { columns, .. } | End::Keys(columns) => columns,
            _ => &[],
        }
    }

    fn packs(&self) -> bool {
        matches!(self.end, End::Rows | End::Keys(_) | End::Shuffle(_))
    }

    /// Whether rows with different columns end up with the same.
    pub(crate) fn merges(&self) -> bool {
        matches!(self.end, End::Stream | End::Count)
            || self.encoder.as_ref().is_some_and(|own| !own.shows_missing_fields())
    }

    /// Whether [`Outlet::batch`] takes a batch.
    pub(crate) fn accepts(&self, batch: &Batch) -> bool {
        (self.needed().is_empty() || batch.select(self.needed()).is_some()) && (!self.packs() || batch.can_be_packed())
    }

    pub(crate) fn batch(&mut self, batch: &Batch, out: &mut Vec<u8>) -> Result<(), String> {
        let needed = match self.needed() {
            [] => None,
            names => Some(batch.select(names).ok_or(INVALID)?),
        };
        match (&mut self.encoder, &self.end) {
            (Some(encoder), _) => encoder.batch(needed.as_ref().unwrap_or(batch), out),
            (_, End::Count) => {
                self.number += batch.len() as u64;
                Ok(())
            }
            (_, End::Stream) => streamed(b'Z', out, |out| batch.write_arrow(out)),
            (_, End::Rows | End::Keys(_) | End::Shuffle(_)) => {
                let columns = needed.iter().flat_map(|keys| (0..keys.names().len()).map(|n| keys.cells(n)));
                let columns = columns.collect::<Result<Vec<_>, _>>()?;
                self.pack(batch, |outlet, row| outlet.begin_pair(columns.iter().map(|column| &column[row])), out)
            }
            _ => batch.store(&mut self.record, out),
        }
    }

    /// Takes the rows of a view: as a batch, unless a column has no one type.
    pub(crate) fn view(&mut self, view: &View<'_>, out: &mut Vec<u8>) -> Result<(), String> {
        match (view.batch().filter(|batch| self.accepts(batch)), &view.keys) {
            (Some(batch), None) => return self.batch(&batch, out),
            (Some(batch), Some(keys)) => {
                return self.pack(&batch, |outlet, row| keys[row].clone_into(&mut outlet.record), out);
            }
            (None, _) => {}
        }
        let (rows, mut list) = (view.rows()?, Vec::new());
        if view.keys.is_none() && self.take_rows(&rows, out)? {
            return Ok(());
        }
        begin(mark::LIST, 2 * rows.len(), &mut list);
        for (n, row) in rows.iter().enumerate() {
            list.extend_from_slice(view.keys.as_ref().map_or(&[mark::NONE], |keys| keys[n]));
            tags::write(row, mark::LIST, &mut list);
        }
        Ok(self.pairs(&list, out).ok_or(INVALID)?)
    }

    /// Appends a pair for each row of a batch. `key` begins `record` with the key of a row.
    fn pack(&mut self, batch: &Batch, key: impl Fn(&mut Self, usize), out: &mut Vec<u8>) -> Result<(), String> {
        let mut row = 0;
        batch.pack(&mut |[head, cells]| {
            // The pair that stands for a batch without rows has no key.
            if batch.is_empty() {
                self.record = vec![mark::NONE];
            } else {
                key(self, row);
            }
            begin(mark::PACKED, head.len() + cells.len(), &mut self.record);
            self.record.extend_from_slice(head);
            self.record.extend_from_slice(cells);
            records::write(&self.record, out);
            row += 1;
        })
    }

    /// Begins `record` with the next key, which may consist of these cells.
    fn begin_pair<'c>(&mut self, cells: impl ExactSizeIterator<Item = &'c Value<'c>>) {
        self.record.clear();
        match self.end {
            End::Keys(_) => {
                begin(mark::TUPLE, cells.len(), &mut self.record);
                cells.for_each(|cell| tags::write(cell, mark::TUPLE, &mut self.record));
            }
            End::Shuffle(_) => {
                self.number = self.number.wrapping_add(0x9e37_79b9_7f4a_7c15);
                begin(mark::BYTES, 8, &mut self.record);
                self.record.extend_from_slice(&mixed(self.number).to_le_bytes());
            }
            _ => self.record.push(mark::NONE),
        }
    }

    /// Takes rows that have passed no interpreter, unless one of them has to.
    pub(crate) fn take_rows(&mut self, rows: &[Value<'_>], out: &mut Vec<u8>) -> Result<bool, String> {
        let needed = self.needed().to_vec();
        if !rows.iter().all(|row| needed.iter().all(|name| row.field(name).is_some())) {
            return Ok(false);
        }
        match (&mut self.encoder, &self.end) {
            (Some(encoder), _) if needed.is_empty() => encoder.rows(rows, out)?,
            (Some(encoder), _) => {
                let selected = rows.iter().map(|row| {
                    Value::Struct(
                        needed
                            .iter()
                            .filter_map(|name| Some((name.as_bytes().into(), row.field(name)?.clone())))
                            .collect(),
                    )
                });
                encoder.rows(&Vec::from_iter(selected), out)?;
            }
            (_, End::Count) => self.number += rows.len() as u64,
            (_, End::Stream) => {
                return Batch::of_rows(rows).map_or(Ok(false), |batch| self.batch(&batch, out).map(|()| true));
            }
            _ => {
                for row in rows {
                    self.begin_pair(needed.iter().map(|name| row.field(name).unwrap_or(&Value::Null)));
                    tags::write(row, mark::LIST, &mut self.record);
                    records::write(&self.record, out);
                }
            }
        }
        Ok(true)
    }

    /// Takes the keys and values of pairs that have passed no interpreter, unless one of them has to.
    pub(crate) fn take_pairs(&mut self, pairs: &[u8], out: &mut Vec<u8>) -> Result<bool, String> {
        let (mut reader, mut values) = (Reader(pairs), Vec::new());
        if self.encoder.is_some() {
            let mut rows = Vec::new();
            while let Some(key) = reader.byte() {
                match tags::read(&mut reader, 0, &mut "").filter(|_| key == mark::NONE) {
                    Some(row @ Value::Struct(_)) => rows.push(row),
                    _ => return Ok(false),
                }
            }
            return self.take_rows(&rows, out);
        }
        while let Some(key) = reader.byte() {
            let Some(value) = reader.value().filter(|_| key == mark::NONE) else { return Ok(false) };
            values.push(value);
        }
        match self.end {
            End::Keys(_) | End::Stream => return Ok(false),
            End::Count => self.number += values.len() as u64,
            _ => values.into_iter().for_each(|value| self.value(value, out)),
        }
        Ok(true)
    }

    /// Appends the pair of a value that has no key of its own.
    fn value(&mut self, value: &[u8], out: &mut Vec<u8>) {
        self.begin_pair(std::iter::empty());
        self.record.extend_from_slice(value);
        records::write(&self.record, out);
    }

    /// Takes an interpreter's list of pairs. `None` if it is invalid.
    pub(crate) fn pairs(&mut self, list: &[u8], out: &mut Vec<u8>) -> Option<()> {
        match self.end {
            End::Stream => streamed(b'W', out, |out| {
                out.extend_from_slice(list);
                Some(())
            }),
            End::Shuffle(_) => pairs::each(list, |pair, key| {
                self.value(&pair[key..], out);
                Some(())
            }),
            _ => pairs::write(list, out),
        }
    }

    /// Takes an interpreter's frame of rows.
    pub(crate) fn rows(&mut self, frame: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        self.encoder.as_mut().ok_or(INVALID)?.rows(&rows_of_frame(frame)?, out)
    }

    /// Appends the last records.
    pub(crate) fn finish(&mut self, out: &mut Vec<u8>) -> Result<(), String> {
        if self.end == End::Count {
            let mut count = Vec::new();
            tags::write(&Value::Int(self.number.into()), mark::LIST, &mut count);
            self.value(&count, out);
        }
        self.encoder.as_mut().map_or(Ok(()), |encoder| encoder.finish(out))
    }
}

/// Appends a frame of [`End::Stream`]: the length of its content in 64 bits, its kind, and the content.
fn streamed<T>(kind: u8, out: &mut Vec<u8>, content: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    let start = out.len();
    out.resize(start + ALIGNMENT, 0);
    let done = content(out);
    let len = out.len() - start - ALIGNMENT;
    out[start..][..8].copy_from_slice(&(len as u64).to_le_bytes());
    out[start + 8] = kind;
    out.resize(start + ALIGNMENT + len.next_multiple_of(ALIGNMENT), 0);
    done
}

/// The output function of SplitMix64 (Steele, Lea and Flood, OOPSLA 2014). It must never change: seeds repeat an order.
fn mixed(state: u64) -> u64 {
    let z = (state ^ state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ z >> 31
}
