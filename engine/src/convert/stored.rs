//! The records of the dataset that a conversion reads. The first byte of a record identifies its kind: a row, a batch,
//! a piece of a Parquet file, or the end of such a file.

use std::io::{self, Write};

use super::trail::Trail;
use crate::codec::Compression;
use crate::format::records;
use crate::row::columns::Columns;
use crate::row::{Batch, Value};
use crate::scratch::Mapping;

const FILE: u8 = b'P';
const ENDING: u8 = b'E';
/// Maximum number of bytes of a Parquet file that one record holds.
const PIECE: usize = 256 << 10;

pub(super) enum Record<'r> {
    Row(Value<'r>),
    Batch(Batch),
    File(&'r [u8]),
    Ending(Ending),
}

/// The record that follows the last piece of a Parquet file, and summarises that file.
pub(super) struct Ending {
    pub(super) columns: Columns,
    pub(super) rows: u64,
    pub(super) compress: Option<Compression>,
}

impl<'r> Record<'r> {
    /// Decodes a record; `None` if it is damaged.
    pub(super) fn of(record: &'r [u8]) -> Option<Self> {
        match record.split_first()? {
            (&FILE, bytes) => Some(Self::File(bytes)),
            (&ENDING, bytes) => Ending::of(bytes).map(Self::Ending),
            _ if Batch::is_stored(record) => Batch::of_stored(record).ok().map(Self::Batch),
            _ => Value::decode(record).map(Self::Row),
        }
    }
}

/// Skips the leading records that hold bytes of a Parquet file.
pub(super) fn after_file(mut bytes: &[u8]) -> &[u8] {
    while bytes.first() == Some(&FILE) {
        let record = records::first(bytes);
        bytes = &bytes[record.len()..];
    }
    bytes
}

/// Stores the bytes of a Parquet file as records.
#[derive(Default)]
pub(super) struct FileRecords(Vec<u8>);

impl FileRecords {
    /// Takes over the records of `out`, so that the next ones are not copied. [`FileRecords::give_back`] must follow.
    pub(super) fn borrow_from(&mut self, out: &mut Vec<u8>) {
        out.append(&mut self.0);
        std::mem::swap(out, &mut self.0);
    }

    pub(super) fn give_back(&mut self, out: &mut Vec<u8>) {
        std::mem::swap(out, &mut self.0);
    }
}

impl Write for FileRecords {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(PIECE)];
        records::write_fields([&[FILE], piece, &[], &[]], &mut self.0);
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Ending {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let codec = match self.compress {
            Some(codec) => Value::Text(codec.to_string().into_bytes().into()),
            None => Value::Null,
        };
        let fields = vec![self.columns.to_value(), Value::Int(self.rows.into()), codec];

        let mut record = vec![ENDING];
        Value::Tuple(fields).encode(&mut record);
        records::write(&record, out);
    }

    fn of(bytes: &[u8]) -> Option<Self> {
        let Value::Tuple(items) = Value::decode(bytes)? else { return None };
        let [columns, Value::Int(rows), codec] = &items[..] else { return None };
        let compress = match codec {
            Value::Text(name) => {
                let name = str::from_utf8(name).ok()?;
                Some(name.parse().ok()?)
            }
            _ => None,
        };
        let columns = Columns::of_value(columns)?;
        let rows = u64::try_from(*rows).ok()?;
        Some(Self { columns, rows, compress })
    }

    /// If the part consists of exactly one Parquet file, returns that file's ending.
    pub(super) fn of_only_file(part: &dyn Mapping) -> Option<Self> {
        let bytes = part.bytes();
        let mut trail = Trail::new(part);
        let mut file_len = 0;
        while bytes.get(file_len) == Some(&FILE) {
            file_len += records::first(&bytes[file_len..]).len();
            trail.reach(file_len);
        }

        let rest = &bytes[file_len..];
        let has_file = file_len > 0;
        if !has_file {
            return None;
        }

        let is_one_record = records::first(rest).len() == rest.len();
        if !is_one_record {
            return None;
        }

        let mut found = None;
        records::read(rest, |record| {
            found = Self::of(record.strip_prefix(&[ENDING])?);
            Some(())
        })?;
        found
    }
}
