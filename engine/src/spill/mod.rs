//! Sorted data on disk: spills of a job that is short of memory, and the map output of a cluster's job.
//!
//! [`segment`] defines the file format. `runs` stores a job's sorted runs in scratch space, and [`merge`] merges them
//! into one sorted sequence. `reduce` spills hash tables and sort buffers, and calls the reducer on the merged runs.

pub(crate) mod batch;
pub mod merge;
pub(crate) mod reduce;
pub(crate) mod runs;
pub mod segment;
