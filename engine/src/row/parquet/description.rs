//! Encodes the schema of a batch compactly. Each partial result of an aggregation carries the encoded schema of its
//! input, its *description*.
//!
//! ```text
//! description: 'r' | (name, 0, type as text, 0 or 1 if nullable)*  or  'A' | an empty batch
//!              or  'x' | length u32 | a list of (column, its metadata, whether it is ordered) as a `Value` | a description
//! ```

use arrow_array::RecordBatch;
use arrow_schema::{Field, Schema};

use super::Batch;
use super::batch::guarded;
use crate::row::Value;

/// The first bytes of the forms of a description.
const PLAIN_TEXT: u8 = b'r';
const ARROW_TEMPLATE: u8 = b'A';
const WITH_EXTRAS: &[u8] = b"x";

/// What the text form of a description cannot express about column `n`.
fn extras_of(n: usize, field: &Field) -> Option<Value<'static>> {
    let is_ordered = field.dict_is_ordered() == Some(true);
    if !is_ordered && field.metadata().is_empty() {
        return None;
    }

    let mut metadata = Vec::new();
    for (key, value) in field.metadata() {
        let key = key.clone().into_bytes();
        metadata.push((key.into(), Value::Bytes(value.as_bytes().to_vec().into())));
    }
    Some(Value::Tuple(vec![Value::Int(n as i128), Value::Struct(metadata), Value::Bool(is_ordered)]))
}

fn add_extras(extras: &Value<'_>, fields: &mut [Field]) -> Option<()> {
    fn bytes<'v>(value: &'v Value<'_>) -> &'v [u8] {
        if let Value::Bytes(raw) = value { raw } else { &[] }
    }

    let Value::Tuple(items) = extras else { return None };
    let [Value::Int(n), metadata, Value::Bool(is_ordered)] = &items[..] else { return None };
    let field = fields.get_mut(usize::try_from(*n).ok()?)?;

    let text = |raw: &[u8]| String::from_utf8_lossy(raw).into_owned();
    let entries = metadata.fields().iter().map(|(key, value)| (text(key), text(bytes(value))));
    *field.metadata_mut() = entries.collect();
    *field = field.clone().with_dict_is_ordered(*is_ordered);
    Some(())
}

/// Removes the bytes up to the first 0 or 1 from `rest`. Returns them as text, and whether the terminator is 1.
fn take_flagged_text<'d>(rest: &mut &'d [u8]) -> Option<(&'d str, bool)> {
    let len = rest.iter().position(|byte| matches!(byte, 0 | 1))?;
    let flagged = rest.split_off(..=len)?;
    let (flag, text) = flagged.split_last()?;
    let text = str::from_utf8(text).ok()?;
    Some((text, *flag == 1))
}

/// Reverses [`describe`], and gives an empty batch.
pub(super) fn parse_description(description: &[u8]) -> Option<Batch> {
    let mut extras = Vec::new();
    let mut rest = description;
    if let Some(after_tag) = rest.strip_prefix(WITH_EXTRAS)
        && let Some((len, after_len)) = after_tag.split_first_chunk()
    {
        let len = u32::from_le_bytes(*len) as usize;
        let (list, after_list) = after_len.split_at_checked(len)?;
        rest = after_list;
        let Value::List(items) = Value::decode(list)? else { return None };
        extras = items;
    }

    let kind = *rest.split_off_first()?;
    if kind == ARROW_TEMPLATE {
        return Batch::read_arrow(rest).ok();
    }

    let mut fields = Vec::new();
    while !rest.is_empty() {
        let (name, _) = take_flagged_text(&mut rest)?;
        let (data_type, is_nullable) = take_flagged_text(&mut rest)?;
        fields.push(Field::new(name, data_type.parse().ok()?, is_nullable));
    }
    for extra in &extras {
        add_extras(extra, &mut fields)?;
    }

    guarded(|| Ok(RecordBatch::new_empty(Schema::new(fields).into()))).ok().map(Batch::new)
}

pub(super) fn describe(schema: Schema) -> Result<Vec<u8>, String> {
    let mut text = Vec::new();
    let extras: Vec<_> = schema.fields().iter().enumerate().filter_map(|(n, field)| extras_of(n, field)).collect();
    if !extras.is_empty() {
        Value::List(extras).encode(&mut text);
        let len = (text.len() as u32).to_le_bytes();
        text = [WITH_EXTRAS, &len, &text].concat();
    }

    text.push(PLAIN_TEXT);
    for field in schema.fields() {
        text.extend_from_slice(format!("{}\0{}", field.name(), field.data_type()).as_bytes());
        text.push(u8::from(field.is_nullable()));
    }

    let is_lossless = parse_description(&text).is_some_and(|template| **template.arrow.schema_ref() == schema);
    if is_lossless {
        return Ok(text);
    }

    let mut bytes = vec![ARROW_TEMPLATE];
    Batch::new(RecordBatch::new_empty(schema.into())).write_arrow(&mut bytes)?;
    Ok(bytes)
}
