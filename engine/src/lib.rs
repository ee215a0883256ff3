//! Internal to Gristmill: this crate has no stable interface.
//!
//! The data plane of Gristmill: a MapReduce engine that uses neither the network nor a clock.
//!
//! A [`job::Job`] runs an [`app::App`] over files, on the threads of an [`exec::Exec`]. The crate is
//! synchronous and leaves time, progress display and command lines to its callers.
//!
//! Data flows as follows. [`input`] lists files and loads them, through a [`codec`] if they are compressed. A
//! [`format`](mod@format) cuts each file into chunks of records, which the app maps. The emitted pairs go into the hash
//! tables of `combine` or the buffers of `sort`, and [`spill`] to disk if memory runs short. The app reduces the pairs,
//! and [`output`] writes the result. `pipeline` drives all of this, for a whole [`job`] or for one [`task`] of a
//! cluster. Parquet inputs have typed [`row`]s, and [`convert`] writes rows as JSON Lines, CSV or Parquet.

pub mod app;
pub mod apps;
#[cfg(feature = "bench")]
pub mod bench;
pub mod chain;
pub mod codec;
mod combine;
pub mod convert;
pub mod dataset;
pub mod error;
pub mod exec;
pub mod file_system;
pub mod format;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod graph;
pub mod input;
pub mod job;
pub mod join;
pub mod mem;
pub mod operators;
mod options;
pub mod order;
pub mod output;
mod pipeline;
mod reduce;
pub mod registry;
mod report;
pub mod row;
pub mod runner;
pub mod scratch;
pub mod shrink;
pub mod sizes;
mod sort;
pub mod spill;
pub mod stats;
pub mod steps;
pub mod sync;
pub mod task;
pub mod totals;
mod value;

pub use gristmill_knob::{self as knob, knob};
