//! Fuzzes the results of steps in Rust: escaped records, length-prefixed keys, and two-part values. A lookup must
//! return the same values as a linear scan of all pairs.
//!
//! Input: a part of a dataset, or a typed record.

use gristmill_engine::fuzz;

/// The byte that ends a record.
const END_OF_RECORD: u8 = 0xf5;

/// Reads the input as a dataset, and looks up each of its keys.
pub fn run(data: &[u8]) {
    // Equal records must have equal bytes, or the engine would treat them as different keys.
    assert!(fuzz::record(data).is_none_or(|again| again == data));

    let Some(pairs) = fuzz::dataset(data) else { return };
    let record_count = data.iter().filter(|byte| **byte == END_OF_RECORD).count();
    assert_eq!(pairs.len(), record_count, "each record is a pair");
    for ((key, _), found) in &pairs {
        let all_pairs = pairs.iter().map(|(pair, _)| pair);
        let values = all_pairs.filter(|(other, _)| other == key).map(|(_, value)| value);
        assert!(values.eq(found), "{key:?}");
    }
}
