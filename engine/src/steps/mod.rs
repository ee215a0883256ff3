//! Jobs of several steps. A [`Graph`] says what each step reads, and whether it is repeated.
//!
//! [`Progress`] turns steps into passes ([`Pass`]), which run one after the other. A pass is an ordinary
//! [`Job`](crate::job::Job), so it runs on one machine (`local`) or on a cluster, with the usual retries and limits.
//! Its output is a dataset: a folder of parts that only later passes read, or parts that stay in memory. [`records`] is
//! the format of datasets that are not text.
//!
//! `lookup` loads the small side of a join into a table that all map tasks share. `flags` has the flags that apps with
//! steps share.

#![warn(missing_docs)]

pub mod flags;
pub mod local;
mod lookup;

pub use crate::format::records;
pub use crate::graph::*;
pub use crate::job::memory_dataset::MemoryDataset;
pub use crate::job::{PassJob, Steps};
pub use lookup::{Load, LookupJob};
