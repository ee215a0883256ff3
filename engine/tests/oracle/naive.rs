//! The oracle: the simplest MapReduce that gives the right output. It uses vectors and maps in memory, one thread, and
//! no limits.

use std::collections::BTreeMap;

use gristmill_engine::app::Format;

/// A record with the number of its input and its offset there.
#[derive(Clone, Copy, Debug)]
pub struct Record<'i> {
    pub input: u32,
    pub offset: u64,
    pub bytes: &'i [u8],
}

/// The records of all inputs, in order.
pub fn records(format: Format, inputs: &[Vec<u8>]) -> Vec<Record<'_>> {
    let mut all = Vec::new();
    for (input, bytes) in inputs.iter().enumerate() {
        let mut offset = 0;
        while offset < bytes.len() {
            let rest = &bytes[offset..];
            let (len, step) = match format {
                Format::Whole => (rest.len(), rest.len()),
                Format::Fixed(n) => (n, n),
                Format::Lines | Format::Json => ended_by(b'\n', rest),
                Format::Nul => ended_by(0, rest),
                Format::Delimited(delimiter) => {
                    let end = delimiter.as_bytes();
                    let len = rest.windows(end.len()).position(|at| at == end).unwrap_or(rest.len());
                    (len, len + end.len())
                }
                // Tests compare jobs in these formats with each other. The naive parsers are in the fuzz target `rows`.
                Format::Csv(_) | Format::Marked(_) => unreachable!("no test asks for records of format {format}"),
            };
            let mut record = &rest[..len];
            if format == Format::Lines && rest[..step.min(rest.len())].ends_with(b"\r\n") {
                record = &record[..len - 1];
            }
            all.push(Record { input: input as u32, offset: offset as u64, bytes: record });
            offset += step;
        }
    }
    all
}

fn ended_by(separator: u8, bytes: &[u8]) -> (usize, usize) {
    let len = memchr::memchr(separator, bytes).unwrap_or(bytes.len());
    (len, len + 1)
}

/// The part that a key belongs to: the top 56 bits of its hash, in equal ranges.
pub fn part_of(key: &[u8], parts: u32) -> usize {
    let hash = u128::from(gristmill_engine::mem::hash::stable_hash(key) >> 8);
    (hash * u128::from(parts) / (1 << 56)) as usize
}

/// The expected parts, from each key's output. The stable hash assigns keys to parts.
pub fn hashed_parts(parts: u32, keys: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>) -> Vec<Vec<u8>> {
    let mut all = vec![Vec::new(); parts as usize];
    for (key, bytes) in keys.into_iter().collect::<BTreeMap<_, _>>() {
        all[part_of(&key, parts)].extend(bytes);
    }
    all
}

/// Groups pairs by key. The values of a key stay in order.
pub fn grouped<V>(pairs: impl IntoIterator<Item = (Vec<u8>, V)>) -> BTreeMap<Vec<u8>, Vec<V>> {
    let mut all: BTreeMap<Vec<u8>, Vec<V>> = BTreeMap::new();
    for (key, value) in pairs {
        all.entry(key).or_default().push(value);
    }
    all
}
