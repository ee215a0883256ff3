//! Hash tables for jobs that fold or group.
//!
//! `emit` adds the pairs from a map function to a `table` in batches. The table's `slots` hold accumulators or lists of
//! values. If most keys occur only once, keys are moved from the table to the `overflow`. After the map phase, `gather`
//! brings equal keys from all tables together, and `key_sort` sorts them for the reducer.

pub(crate) mod emit;
pub(crate) mod gather;
pub(crate) mod key_sort;
pub(crate) mod overflow;
pub(crate) mod slots;
pub(crate) mod table;
