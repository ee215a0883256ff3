//! Hash tables for jobs that fold or group.
//!
//! `emit` adds the pairs of a map in batches to a `table`, whose `slots` hold accumulators or lists of values. If most
//! keys are new, they move to the `overflow`. After the maps, `gather` brings equal keys of all tables together, and
//! `key_sort` orders them for the reducer.

pub(crate) mod emit;
pub(crate) mod gather;
pub(crate) mod key_sort;
pub(crate) mod overflow;
pub(crate) mod slots;
pub(crate) mod table;
