//! Reads and writes typed values in marshal's format. Marshal lacks dates, times, Decimals and UUIDs, so each is
//! written as a tagged tuple, `(..., tag, content)`. The tag is one letter, as bytes, and the content is a number or a
//! string. The other side is `_codec/tags.py`.

use gristmill_engine::row::{MAX_DEPTH, Value, Zone};

use super::marshal::{Reader, begin, long, mark, number};

/// The prefix of a tagged tuple, up to its letter.
pub(crate) const TAGGED: &[u8] = b"(\x03\0\0\0.s\x01\0\0\0";
/// Number of fields that are allocated in advance for a row.
const USUAL_ROW_WIDTH: usize = 8;

/// Like [`read`], for an outermost value, and without the reason of a failure.
#[inline]
pub(crate) fn read_value<'m>(reader: &mut Reader<'m>) -> Option<Value<'m>> {
    let mut ignored_reason = "";
    read(reader, 0, &mut ignored_reason)
}

/// Reads a value. Returns `None` if it is invalid or cannot be stored in a row. In the latter case, `reason` may be set
/// to the reason.
pub(crate) fn read<'m>(reader: &mut Reader<'m>, depth: usize, reason: &mut &'static str) -> Option<Value<'m>> {
    if depth > MAX_DEPTH {
        *reason = "cannot write a record of more than 64 levels";
        return None;
    }

    Some(match reader.byte()? {
        mark::NONE => Value::Null,
        kind @ (mark::TRUE | mark::FALSE) => Value::Bool(kind == mark::TRUE),
        mark::INT => Value::Int(reader.number()?.into()),
        mark::LONG => {
            *reason = "cannot write an integer of more than 38 digits; write it as text";
            Value::Int(long(reader)?)
        }
        mark::FLOAT => Value::Float(reader.float()?),
        mark::STR => Value::text(reader.sized()?),
        mark::BYTES => Value::Bytes(reader.sized()?.into()),
        mark::DICT => {
            let is_row = depth == 0;
            let mut fields = Vec::with_capacity(if is_row { USUAL_ROW_WIDTH } else { 0 });
            loop {
                match reader.byte()? {
                    mark::STR => {}
                    mark::NULL => break,
                    _ => return None,
                }
                let name = reader.sized()?;
                let value = read(reader, depth + 1, reason)?;
                fields.push((name.into(), value));
            }
            Value::Struct(fields)
        }
        mark::TUPLE if let Some(rest) = reader.0.strip_prefix(&TAGGED[1..]) => {
            reader.0 = rest;
            let tag = reader.byte()?;
            if reader.0.starts_with(&[mark::TUPLE]) {
                return None;
            }
            tagged(tag, read(reader, depth, reason)?)?
        }
        kind @ (mark::LIST | mark::TUPLE) => {
            let len = reader.len()?;
            let items = (0..len).map(|_| read(reader, depth + 1, reason)).collect::<Option<_>>()?;
            if kind == mark::LIST { Value::List(items) } else { Value::Tuple(items) }
        }
        _ => return None,
    })
}

/// Builds the typed value from its tag letter and its content.
pub(crate) fn tagged(tag: u8, content: Value<'_>) -> Option<Value<'_>> {
    Some(match (tag, content) {
        (b'm', Value::Text(digits)) => Value::Decimal(String::from_utf8(digits.into()).ok()?.into()),
        (b'u', Value::Bytes(bytes)) => Value::Uuid(u128::from_be_bytes((*bytes).try_into().ok()?)),
        (b'd', Value::Int(days)) => Value::Date(days.try_into().ok()?),
        (b't', Value::Int(nanos)) => Value::Time(nanos.try_into().ok()?),
        (b'l', Value::Int(nanos)) => Value::DateTime(nanos),
        (b'z', Value::Int(nanos)) => Value::Instant(nanos),
        (b'Z', Value::Text(text)) => {
            let (nanos, name) = str::from_utf8(&text).ok()?.split_once(' ')?;
            Value::instant(nanos.parse().ok()?, Zone::named(name))
        }
        (b'p', Value::Int(nanos)) => Value::Duration(nanos),
        _ => return None,
    })
}

/// Appends a value. `list_mark` is the type mark to use for lists. Keys pass `mark::TUPLE`, which also turns a struct
/// into a tuple of its sorted items.
pub(crate) fn write(value: &Value<'_>, list_mark: u8, out: &mut Vec<u8>) {
    let sized = |kind, bytes: &[u8], out: &mut Vec<u8>| {
        begin(kind, bytes.len(), out);
        out.extend_from_slice(bytes);
    };
    let (tag, content) = match value {
        Value::Null => return out.push(mark::NONE),
        Value::Bool(flag) => return out.push(if *flag { mark::TRUE } else { mark::FALSE }),
        Value::Int(n) if let Ok(small) = i32::try_from(*n) => return begin(mark::INT, small as usize, out),
        Value::Int(n) => return number(*n < 0, &n.unsigned_abs().to_be_bytes(), out),
        Value::Float(x) => {
            out.push(mark::FLOAT);
            out.extend_from_slice(&x.to_le_bytes());
            return;
        }
        Value::Text(text) => return sized(mark::STR, text, out),
        Value::Bytes(bytes) => return sized(mark::BYTES, bytes, out),
        Value::List(items) | Value::Tuple(items) => {
            let kind = if let Value::List(_) = value { list_mark } else { mark::TUPLE };
            begin(kind, items.len(), out);
            for item in items {
                write(item, list_mark, out);
            }
            return;
        }
        Value::Struct(fields) if list_mark == mark::TUPLE => {
            let mut sorted: Vec<_> = fields.iter().collect();
            sorted.sort_by_key(|(name, _)| name);
            let pairs = sorted.into_iter().map(|(name, field)| Value::Tuple(vec![Value::text(name), field.clone()]));
            return write(&Value::Tuple(pairs.collect()), list_mark, out);
        }
        Value::Struct(fields) => {
            out.push(mark::DICT);
            for (name, field) in fields {
                sized(mark::STR, name, out);
                write(field, list_mark, out);
            }
            return out.push(mark::NULL);
        }
        Value::Decimal(digits) => (b'm', Value::text(digits.as_bytes())),
        Value::Uuid(n) => (b'u', Value::Bytes(n.to_be_bytes().to_vec().into())),
        Value::Date(days) => (b'd', Value::Int((*days).into())),
        Value::Time(nanos) => (b't', Value::Int((*nanos).into())),
        Value::DateTime(nanos) => (b'l', Value::Int(*nanos)),
        Value::Instant(nanos) => (b'z', Value::Int(*nanos)),
        Value::Zoned(nanos, zone) => (b'Z', Value::Text(format!("{nanos} {}", zone.name()).into_bytes().into())),
        Value::Duration(nanos) => (b'p', Value::Int(*nanos)),
    };

    out.extend_from_slice(TAGGED);
    out.push(tag);
    write(&content, list_mark, out);
}
