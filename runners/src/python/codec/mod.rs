//! Serialization of Python values.
//!
//! Plain values use Python's own format (`marshal`), to which `tags` adds dates and Decimals. Only keys are parsed:
//! `key` encodes them as bytes that sort in the same order. `pairs` are the records between steps, and `values` the
//! records of a shuffle. `objects` are the cells that Arrow would change. `pickle` writes rows for Python, `columns`
//! writes batches, and `cells` parses CSV text into typed values.
//! `number` is its shortcut for usual numbers, `exported` reads the dates that are not ISO 8601, `inference` finds the
//! types of CSV columns, and a column's `parser` combines them.

pub(crate) mod cells;
pub(crate) mod columns;
mod exported;
pub(crate) mod inference;
pub(crate) mod key;
pub(crate) mod marshal;
mod number;
pub(crate) mod objects;
pub(crate) mod pairs;
pub(crate) mod parser;
pub(crate) mod pickle;
pub(crate) mod tags;
pub(crate) mod values;
