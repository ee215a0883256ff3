//! The shuffle: each worker serves the segments of its maps, and reducers fetch them from workers or from the store.
//!
//! `map_files` reads the segments on this worker's disk, and `serve` sends them. A reducer (`gather`) collects its
//! segments in `lanes`, from workers (`receiver`) and from the store (`stored`).
//!
//! A job has one segment for each (map, part) pair, often millions in total, so the shuffle batches them. The number of
//! requests, system calls and thread switches grows with the number of (worker, part) pairs and with the data volume,
//! but not with the number of segments. The exception is segments in the store, which cost one call each.
//!
//! A worker merges small segments as it sends them. Unlike Riffle (EuroSys 2018) and Magnet (VLDB 2020), it keeps no
//! merged file. That would write all data again, and tie the recovery of one map to that of others.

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
