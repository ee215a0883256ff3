//! Public wrappers around internal parsers of untrusted bytes, for the workspace's fuzz targets. Needs the feature
//! `fuzz`.
//!
//! Each function is a thin wrapper around an internal function. This module is not part of the public interface: it
//! changes with the engine.

use std::io::Read as _;
use std::ops::Range;

use crate::app::{Bytes, Chunk, Format, Value};
use crate::chain::{Table, slices};
use crate::dataset::binary;
use crate::exec::Inline;
use crate::format::json::Relined;
use crate::mem::isa::Isa;
use crate::row;
use crate::spill::segment::{self, merged, sealed};
use crate::totals::trial;

pub use sealed::Block;

/// The value type of the fuzzed dataset: a number and a byte string.
pub type Numbered = (u8, Vec<u8>);
/// A key and its value.
pub type Pair = (Vec<u8>, Numbered);

/// The byte range of the records whose first byte lies in `start..end` of `input`.
pub fn cut(format: Format, input: &[u8], start: usize, end: usize) -> Range<usize> {
    format.cut(input, start, end)
}

/// Length of the whole records at the start of `bytes`, in bytes. `bytes` must begin with a record.
pub fn complete(format: Format, bytes: &[u8]) -> usize {
    format.complete_len(bytes)
}

/// A chunk whose methods use the instructions of `isa`.
pub fn chunk(bytes: &[u8], format: Format, isa: Isa) -> Chunk<'_> {
    Chunk::new_with(bytes, format, 0, "fuzz", isa)
}

/// Reads `bytes` as the result of a chain's step, with values of type `Numbered`. Returns each pair, together with all
/// values that a lookup of its key finds. `None` if the dataset is damaged.
pub fn dataset(bytes: &[u8]) -> Option<Vec<(Pair, Vec<Numbered>)>> {
    let is_valid = |value: &[u8]| <(u8, Bytes)>::decode(value).is_some();
    let table = Table::read(&slices(&[bytes]), is_valid, &Inline)?;
    let lookup = table.typed::<(u8, Bytes)>();
    let owned = |(n, bytes): (u8, &[u8])| (n, bytes.to_vec());
    let found = |(key, value): (&[u8], _)| {
        let pair = (key.to_vec(), owned(value));
        let all_values = lookup.all(key).map(owned).collect();
        (pair, all_values)
    };
    Some(lookup.iter().map(found).collect())
}

/// Decodes the bytes as a record type that combines many kinds of values, and encodes the record again. Returns `None`
/// if decoding or encoding fails.
pub fn record(bytes: &[u8]) -> Option<Vec<u8>> {
    type Record = Vec<Result<(String, Option<char>, bool, i16), (f32, std::ffi::CString, Vec<u128>)>>;
    let record: Record = binary::decode(bytes).ok()?;
    let mut again = Vec::new();
    binary::encode(&record, &mut again).ok()?;
    Some(again)
}

/// Converts JSON of any layout to JSON Lines; `None` if a string or bracket is not closed.
pub fn json_lines(text: &[u8]) -> Option<Vec<u8>> {
    let mut lines = Vec::new();
    let mut relined = Relined::new("fuzz.json", text).ok()?;
    relined.read_to_end(&mut lines).ok()?;
    Some(lines)
}

/// Converts a stored row to JSON; `None` if the row is damaged or JSON cannot represent it.
pub fn row_as_json(stored: &[u8]) -> Option<Vec<u8>> {
    let row = row::Value::decode(stored)?;
    let mut json = Vec::new();
    row::schema::Fields::default().add(&row, true);
    row.json(&mut json).ok()?;
    Some(json)
}

/// Merges `bytes` as the partials of totals, and returns the number of groups. `None` if they are damaged.
pub fn groups_of_totals(bytes: &[u8]) -> Option<usize> {
    let rows = trial::finished(&trial::all_functions(), bytes).ok()?;
    Some(rows.len())
}

/// Builds a segment from `blocks`, with valid checksums. `totals` goes into the footer: the number of records, the
/// number of distinct keys, and the bytes of keys and values.
pub fn segment_of(blocks: &[Block<'_>], totals: [u64; 3]) -> Vec<u8> {
    sealed::segment_of(blocks, totals)
}

/// The bytes of all values in a merged segment; `None` if it is damaged.
pub fn merged_values(bytes: &[u8]) -> Option<usize> {
    let mut maps = merged::Maps::open(bytes, bytes.len() as u64, "fuzz".into()).ok()?;
    let mut sum = 0;
    while maps.advance().ok()?.is_some() {
        let count = |_: &[u8], value: &[u8]| {
            sum += value.len();
            Ok::<_, segment::Error>(())
        };
        maps.for_each(count).ok()?;
    }
    Some(sum)
}
