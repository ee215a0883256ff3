//! The shuffle: each worker serves the segments of its maps, and reducers fetch them from workers or from the store.
//!
//! `map_files` reads the segments on this worker's disk, and `serve` sends them. A reducer (`gather`) collects its
//! segments in `lanes`, from workers (`receiver`) and from the store (`stored`).
//!
//! A job has one segment for each pair of a map and a part, often millions. So the shuffle batches them: requests, system calls
//! and thread switches occur per pair of a worker and a part, and per megabyte, never per segment. Only segments in the store
//! cost one call each. Riffle (EuroSys 2018) and Magnet (VLDB 2020) merge map outputs for the same purpose. Merging would write
//! all data again, and a merged file would tie the recovery of one map to that of others.

#[cfg(feature = "fuzz")]
pub(super) mod fuzz;
mod gather;
mod lanes;
mod map_files;
mod receiver;
mod serve;
mod stored;

pub(super) use map_files::{MapFiles, append_index};
pub(super) use serve::serve;
pub(super) use stored::{Indexes, NotStored};
