//! Sorted data on disk: spills of a job that is short of memory, and the map output of a cluster's job.
//!
//! [`segment`] is the format. `runs` keeps a job's segments in scratch space, [`merge`] reads many as one, and `reduce`
//! spills tables and buffers, and reduces the merge.

pub(crate) mod batch;
pub mod merge;
pub(crate) mod reduce;
pub(crate) mod runs;
pub mod segment;
