//! The fuzz targets, one module each. The function `run` of a module panics if it finds a bug.
//!
//! The programs in `fuzz_targets` call `run` with inputs from libFuzzer. `replay` calls it with the files of `corpus`,
//! in the ordinary tests. `bytes` parses inputs, and `memory` measures what a decoder allocates.

#![cfg(any(test, feature = "libfuzzer"))]

mod bytes;
pub mod chunks;
pub mod datasets;
pub mod decompress;
pub mod flags;
mod lz4;
mod memory;
pub mod messages;
#[cfg(test)]
mod replay;
pub mod rows;
pub mod segments;
pub mod tables;

/// Runs a target with one input.
pub type Run = fn(&[u8]);

/// All targets by name.
pub const TARGETS: [(&str, Run); 11] = [
    ("chunks", chunks::run),
    ("datasets", datasets::run),
    ("decompress", decompress::run),
    ("flags", flags::run),
    ("messages", messages::run),
    ("python", gristmill_runners::fuzz::python),
    ("rows", rows::run),
    ("segments", segments::run),
    ("shuffle", gristmill_cluster::node::worker::fuzz_shuffle),
    ("tables", tables::run),
    ("wasm", gristmill_runners::fuzz::wasm),
];
