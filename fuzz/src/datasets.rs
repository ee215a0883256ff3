//! Fuzzes the results of steps in Rust: escaped records, length-prefixed keys, and two-part values. A lookup must
//! return the same values as a linear scan of all pairs.
//!
//! Input: a part of a dataset, or a typed record.

use gristmill_engine::fuzz;

/// Reads the input as a dataset, and looks up each of its keys.
pub fn run(data: &[u8]) {
    // Equal records must have equal bytes, or the engine would treat them as different keys.
    assert!(fuzz::record(data).is_none_or(|again| again == data));

    let Some(pairs) = fuzz::dataset(data) else { return };
    assert_eq!(pairs.len(), data.iter().filter(|byte| **byte == 0xf5).count(), "each record is a pair");
    for ((key, _), found) in &pairs {
        let values = pairs.iter().filter(|((other, _), _)| other == key).map(|((_, value), _)| value);
        assert!(values.eq(found), "{key:?}");
    }
}
