//! The data plane of Gristmill: MapReduce without network or clock.
//!
//! A [`job::Job`] runs an [`app::App`] over files, on the threads of an [`exec::Exec`]. The crate is
//! synchronous and leaves time, progress display and command lines to its callers.

pub mod app;
pub mod apps;
#[cfg(feature = "bench")]
#[doc(hidden)]
pub mod bench;
pub mod chain;
pub mod data;
pub mod error;
pub mod exec;
#[cfg(feature = "fuzz")]
#[doc(hidden)]
pub mod fuzz;
pub mod job;
mod local;
mod map_only;
pub mod memory;
mod options;
mod pipeline;
pub mod registry;
pub mod runner;
pub mod scratch;
pub mod side_files;
pub mod sizes;
pub mod steps;
pub mod task;
pub mod value;
