//! Broadcast join of pairs: the small side is held in memory. The lookups happen in this program, so all interpreters
//! share one table, and each receives only the pairs that the join keeps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gristmill_engine::error::{Advice, Message};
use gristmill_engine::format::records;
use gristmill_engine::mem::multimap::{Builder, Multimap};

use crate::python::codec::marshal::{Reader, begin, mark};
use crate::python::codec::{key, pairs};

/// Number of keys whose table entries are prefetched together.
pub(super) const AHEAD: usize = 128;
/// The numbers of the small and of the large side in [`KeyTypes`].
const TABLE_SOURCE: usize = 0;
const PROBING_SOURCE: usize = 1;

/// The small side of a join.
pub(crate) struct Table {
    values: Multimap,
    types: KeyTypes,
}

/// Detects a join that finds no match because its sources have keys of different types.
#[derive(Clone, Default)]
pub(crate) struct KeyTypes {
    /// The [family](family_of) and the type of the first key of each source, by the source's number.
    first: BTreeMap<usize, (Option<u8>, String)>,
    /// Whether one source has keys of several types. Its user then means them to differ.
    is_mixed: bool,
    pub(super) has_match: bool,
}

impl KeyTypes {
    /// Whether the key type of this source is still needed: it is unknown, and the join has had no match yet.
    pub(super) fn lacks(&self, source: usize) -> bool {
        !self.has_match && !self.first.contains_key(&source)
    }

    /// Like [`KeyTypes::add`], for a key that is not known to have a match.
    #[inline]
    pub(super) fn add_unmatched(&mut self, source: usize, key: &[u8]) {
        let is_matched = false;
        self.add(source, key, is_matched);
    }

    /// Records the type of a source's key, given in marshal's format. `is_matched` says whether another source has the
    /// same key.
    pub(crate) fn add(&mut self, source: usize, key: &[u8], is_matched: bool) {
        if self.has_match {
            return;
        }
        if !is_matched && let Some((first_family, _)) = self.first.get(&source) {
            let family = family_of(key);
            self.is_mixed |= family.is_some() && family != *first_family;
            return;
        }
        if let Some(name) = key::type_name(key) {
            self.has_match = is_matched;
            self.first.insert(source, (family_of(key), name));
        }
    }

    pub(crate) fn mismatch(&self) -> Option<Message> {
        let types: BTreeSet<_> = self.first.values().map(|(_, name)| name.clone()).collect();
        if self.has_match || self.is_mixed || types.len() <= 1 {
            return None;
        }
        let types = Vec::from_iter(types).join(" and ");
        Some(Message::advised(format!("a join cannot match keys of the types {types}"), Advice::ConvertKeys))
    }
}

/// Tells text, bytes and tuples from numbers by the first byte of a key, which is quicker than naming its type. `None`
/// for Python's None.
fn family_of(key: &[u8]) -> Option<u8> {
    match *key.first()? {
        mark::NONE => None,
        family @ (mark::STR | mark::BYTES | mark::TUPLE) => Some(family),
        _ => Some(mark::INT),
    }
}

/// Builds the lookup table from the parts of a dataset. `None` if they are damaged.
pub(crate) fn table(parts: &[&[u8]]) -> Option<Table> {
    let pairs = parts.iter().map(|part| records::count(part) as usize).sum();
    let bytes = parts.iter().map(|part| part.len()).sum();
    let mut table = Builder::with_capacity(pairs, bytes);
    let mut encoded = Vec::new();
    let mut types = KeyTypes::default();

    for part in parts {
        let mut reader = records::Reader::default();
        reader.push(part, |record| {
            let (key, value) = pairs::split(record)?;
            types.add_unmatched(TABLE_SOURCE, key);
            table.push(comparable(key, &mut encoded), value)
        })?;
        if !reader.is_complete() {
            return None;
        }
    }
    Some(Table { values: table.finish(), types })
}

/// Encodes a key as the shuffle does, so that 1 and 1.0 match.
fn comparable<'e>(key: &[u8], encoded: &'e mut Vec<u8>) -> &'e [u8] {
    encoded.clear();
    let is_encoded = key::encode(key, encoded).is_some();
    if !is_encoded {
        // The key is too large or too deep to encode, so compare its raw bytes. No encoded key begins with 0xff.
        *encoded = [&[u8::MAX], key].concat();
    }
    encoded
}

/// Looks up the keys of a task's pairs.
pub(crate) struct Probe {
    table: Arc<Table>,
    pub(crate) types: KeyTypes,
    keeps_unmatched: bool,
    encoded: Vec<u8>,
}

impl Probe {
    pub(crate) fn new(table: Arc<Table>, keeps_unmatched: bool) -> Self {
        Self { types: table.types.clone(), table, keeps_unmatched, encoded: Vec::new() }
    }

    /// Prefetches the table entries for the first `AHEAD` records in `bytes`, and returns the total length of these
    /// records. If a record is truncated or escaped, its entry is not prefetched, which only makes its lookup slower.
    pub(crate) fn look_ahead(&mut self, bytes: &[u8]) -> usize {
        let mut len = 0;
        let mut ends = [0; AHEAD + 1];
        self.encoded.clear();
        for end in &mut ends[1..] {
            let record = records::first(&bytes[len..]);
            len += record.len();
            if let Some(key) = Reader(record).value() {
                key::encode(key, &mut self.encoded);
            }
            *end = self.encoded.len();
        }

        let keys = ends.windows(2).map(|bounds| &self.encoded[bounds[0]..bounds[1]]);
        self.table.values.prefetch(keys);
        len
    }

    /// Appends a key, its value, and the list of its matches. Returns whether the join keeps the pair.
    pub(crate) fn join(&mut self, key: &[u8], value: &[u8], out: &mut Vec<u8>) -> bool {
        let encoded = comparable(key, &mut self.encoded);
        let matches = self.table.values.values_of(encoded).count();
        self.types.add(PROBING_SOURCE, key, matches > 0);
        if matches == 0 && !self.keeps_unmatched {
            return false;
        }

        out.extend_from_slice(key);
        out.extend_from_slice(value);
        begin(mark::LIST, matches, out);
        for value in self.table.values.values_of(encoded) {
            out.extend_from_slice(value);
        }
        true
    }
}
