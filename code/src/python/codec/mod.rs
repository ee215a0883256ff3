//! Python's values as bytes.
//!
//! Plain values are in Python's own format (`marshal`), to which `tags` adds dates and Decimals. Only keys are decoded: `key`
//! encodes them as bytes that sort in the same order. `pairs` are the records between steps, and `values` those of a shuffle.
//! `pickle` writes rows for an interpreter, and `cells` gives types to the text of CSV.

pub(crate) mod cells;
pub(crate) mod key;
pub(crate) mod marshal;
pub(crate) mod pairs;
pub(crate) mod pickle;
pub(crate) mod tags;
pub(crate) mod values;
