//! Fuzzes the results of steps in Rust: escaped records, keys with their lengths, and values of two parts. A lookup must
//! find what a search through all pairs finds.
//!
//! Input: a part of a dataset, or a typed record.

use gristmill_engine::fuzz;

/// Reads the input as a dataset, and looks up each of its keys.
pub fn run(data: &[u8]) {
    // Equal records must have equal bytes, or the engine would take them for two keys.
    assert!(fuzz::record(data).is_none_or(|again| again == data));
    let Some(pairs) = fuzz::dataset(data) else { return };
    assert_eq!(pairs.len(), data.iter().filter(|byte| **byte == 0xf5).count(), "each record is a pair");
    for ((key, _), found) in &pairs {
        let values = pairs.iter().filter(|((other, _), _)| other == key).map(|((_, value), _)| value);
        assert!(values.eq(found), "{key:?}");
    }
}
