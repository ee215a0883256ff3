//! The binary encoding of rows and batches between passes. Each row or batch is one record of a dataset.
//!
//! A value is encoded as a one-byte type tag, followed by its content. Numbers and lengths are LEB128, signed ones
//! after zigzag encoding.

use super::{Batch, MAX_DEPTH, Value, Zone};
use crate::format::chunk::TypedRows;
use crate::format::records;

impl<'v> Value<'v> {
    /// Appends the value as a record of a dataset. `buffer` is overwritten.
    pub fn store(&self, buffer: &mut Vec<u8>, out: &mut Vec<u8>) {
        buffer.clear();
        self.encode(buffer);
        records::write(buffer, out);
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let signed = |tag, n: i128, out: &mut Vec<u8>| write_tagged(tag, to_zigzag(n), out);
        let bytes = |tag, bytes: &[u8], out: &mut Vec<u8>| {
            write_tagged(tag, bytes.len() as u128, out);
            out.extend_from_slice(bytes);
        };

        match self {
            Self::Null => out.push(b'N'),
            Self::Bool(flag) => out.push(if *flag { b'T' } else { b'F' }),
            Self::Int(n) => signed(b'i', *n, out),
            Self::Float(x) => {
                out.push(b'f');
                out.extend_from_slice(&x.to_le_bytes());
            }
            Self::Decimal(digits) => bytes(b'm', digits.as_bytes(), out),
            Self::Text(text) => bytes(b's', text, out),
            Self::Bytes(raw) => bytes(b'b', raw, out),
            Self::Uuid(n) => write_tagged(b'u', *n, out),
            Self::Date(days) => signed(b'd', (*days).into(), out),
            Self::Time(nanos) => signed(b't', (*nanos).into(), out),
            Self::DateTime(nanos) => signed(b'l', *nanos, out),
            Self::Instant(nanos) => signed(b'z', *nanos, out),
            Self::Zoned(nanos, zone) => {
                bytes(b'Z', zone.name().as_bytes(), out);
                write_number(to_zigzag(*nanos), out);
            }
            Self::Duration(nanos) => signed(b'p', *nanos, out),
            Self::List(items) | Self::Tuple(items) => {
                let tag = if matches!(self, Self::List(_)) { b'[' } else { b'(' };
                write_tagged(tag, items.len() as u128, out);
                for item in items {
                    item.encode(out);
                }
            }
            Self::Struct(fields) => {
                write_tagged(STRUCT, fields.len() as u128, out);
                for (name, value) in fields {
                    write_number(name.len() as u128, out);
                    out.extend_from_slice(name);
                    value.encode(out);
                }
            }
        }
    }

    /// Begins the encoding of a list. Its encoded items must follow.
    pub(crate) fn begin_list(len: u64, out: &mut Vec<u8>) {
        write_tagged(b'[', len.into(), out);
    }

    /// Decodes the value at the start of `bytes`, and advances them. `None` if it is invalid.
    pub(crate) fn decode_first(bytes: &mut &'v [u8]) -> Option<Self> {
        let mut reader = Reader { rest: bytes };
        let value = reader.value(0)?;
        *bytes = reader.rest;
        Some(value)
    }

    /// Reverses [`Value::encode`]. `None` if the bytes are not a valid encoding.
    pub(crate) fn decode(mut bytes: &'v [u8]) -> Option<Self> {
        let value = Self::decode_first(&mut bytes)?;
        if bytes.is_empty() { Some(value) } else { None }
    }
}

impl Batch {
    /// Appends the batch as a record of a dataset. `buffer` is overwritten.
    ///
    /// # Errors
    /// See [`Batch::write_arrow`].
    pub fn store(&self, buffer: &mut Vec<u8>, out: &mut Vec<u8>) -> Result<(), String> {
        self.check_depth()?;
        buffer.clear();
        buffer.push(BATCH);
        if self.has_objects() {
            buffer.push(WITH_OBJECTS);
        }
        self.write_arrow(buffer)?;
        records::write(buffer, out);
        Ok(())
    }

    /// Whether a record is a batch.
    pub fn is_stored(record: &[u8]) -> bool {
        record.first() == Some(&BATCH)
    }

    /// Decodes a stored batch.
    ///
    /// # Errors
    /// Fails if it is damaged.
    pub fn of_stored(record: &[u8]) -> Result<Self, String> {
        match record {
            [_, WITH_OBJECTS, stream @ ..] => Self::read_own_arrow(stream),
            _ => Self::read_arrow(record.get(1..).unwrap_or_default()),
        }
    }
}

impl TypedRows for Batch {
    fn bytes(&self) -> usize {
        self.bytes()
    }

    fn json(&self, row: usize) -> Vec<u8> {
        let mut json = Vec::new();
        // Ignore errors: partial JSON is good enough for a message.
        if row < self.len()
            && let Ok(row) = self.row(row)
        {
            let _ = row.json(&mut json);
        }
        json
    }
}

/// First byte of a stored batch. The rest is in Arrow's IPC format.
const BATCH: u8 = b'A';
/// Follows [`BATCH`] if the batch has columns of objects. A user's table is stored without this marker, so it cannot
/// bring in such columns.
const WITH_OBJECTS: u8 = b'O';
/// Tag of a struct, and so the first byte of every row. It is a control character, so that a row is not mistaken for
/// text.
const STRUCT: u8 = 1;

/// Limits the memory that a damaged count of items can reserve.
const MAX_RESERVED_ITEMS: usize = 1024;

/// Maps 0, -1, 1, -2 and so on to 0, 1, 2, 3, so that small magnitudes take few bytes.
#[inline(always)]
fn to_zigzag(n: i128) -> u128 {
    let sign_mask = n >> (i128::BITS - 1);
    ((n << 1) ^ sign_mask) as u128
}

#[inline(always)]
fn from_zigzag(n: u128) -> i128 {
    let sign_mask = -((n & 1) as i128);
    ((n >> 1) as i128) ^ sign_mask
}

fn write_tagged(tag: u8, n: u128, out: &mut Vec<u8>) {
    out.push(tag);
    write_number(n, out);
}

/// Appends a number in LEB128.
pub(super) fn write_number(mut n: u128, out: &mut Vec<u8>) {
    while n >= 0x80 {
        out.push(n as u8 | 0x80);
        n >>= 7;
    }
    out.push(n as u8);
}

struct Reader<'v> {
    rest: &'v [u8],
}

impl<'v> Reader<'v> {
    fn number(&mut self) -> Option<u128> {
        let mut n = 0;
        for shift in (0..128).step_by(7) {
            let byte = *self.rest.split_off_first()?;
            n |= u128::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(n);
            }
        }
        None
    }

    fn signed(&mut self) -> Option<i128> {
        self.number().map(from_zigzag)
    }

    /// Reads a count of bytes or items. `None` if it exceeds the remaining bytes.
    fn len(&mut self) -> Option<usize> {
        let number = self.number()?;
        let len = usize::try_from(number).ok()?;
        if len <= self.rest.len() { Some(len) } else { None }
    }

    fn bytes(&mut self) -> Option<&'v [u8]> {
        let len = self.len()?;
        self.rest.split_off(..len)
    }

    fn items<T>(&mut self, mut item: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let len = self.len()?;
        let mut items = Vec::with_capacity(len.min(MAX_RESERVED_ITEMS));
        for _ in 0..len {
            items.push(item(self)?);
        }
        Some(items)
    }

    fn value(&mut self, depth: usize) -> Option<Value<'v>> {
        let tag = *self.rest.split_off_first()?;
        if depth > MAX_DEPTH {
            return None;
        }

        Some(match tag {
            b'N' => Value::Null,
            b'T' => Value::Bool(true),
            b'F' => Value::Bool(false),
            b'i' => Value::Int(self.signed()?),
            b'f' => {
                let bytes = self.rest.split_off(..size_of::<f64>())?;
                let bytes = bytes.try_into().ok()?;
                Value::Float(f64::from_le_bytes(bytes))
            }
            b'm' => {
                let digits = str::from_utf8(self.bytes()?).ok()?;
                Value::Decimal(digits.into())
            }
            b's' => Value::text(self.bytes()?),
            b'b' => Value::Bytes(self.bytes()?.into()),
            b'u' => Value::Uuid(self.number()?),
            b'd' => Value::Date(self.signed()?.try_into().ok()?),
            b't' => Value::Time(self.signed()?.try_into().ok()?),
            b'l' => Value::DateTime(self.signed()?),
            b'z' => Value::Instant(self.signed()?),
            b'Z' => {
                let name = str::from_utf8(self.bytes()?).ok()?;
                Value::Zoned(self.signed()?, Zone::named(name)?)
            }
            b'p' => Value::Duration(self.signed()?),
            b'[' => Value::List(self.items(|reader| reader.value(depth + 1))?),
            b'(' => Value::Tuple(self.items(|reader| reader.value(depth + 1))?),
            STRUCT => {
                let fields = self.items(|reader| {
                    let name = reader.bytes()?;
                    let value = reader.value(depth + 1)?;
                    Some((name.into(), value))
                })?;
                Value::Struct(fields)
            }
            _ => return None,
        })
    }
}
