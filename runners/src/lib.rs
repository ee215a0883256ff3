//! Internal to Gristmill: this crate has no stable interface.
//!
//! Runs user code: scripts ([`streaming`]) and Python functions ([`python`]) as processes in a [`sandbox`], and
//! WebAssembly components ([`wasm`]) in this process.
//!
//! Each kind of code has a [`Runner`], wrapped in an app that the command line offers
//! alongside the built-in apps. [`check`] finds mistakes in scripts and Python functions.

// Three modules may use unsafe code: `process::child`, `process::clock` and `wasm::pages`.
#![deny(unsafe_code)]

#[cfg(any(feature = "scripts", feature = "wasm"))]
mod cache;
#[cfg(feature = "scripts")]
pub mod check;
#[cfg(feature = "scripts")]
pub mod process;
#[cfg(feature = "scripts")]
pub mod python;
#[cfg(feature = "scripts")]
pub mod sandbox;
#[cfg(feature = "scripts")]
pub mod streaming;
#[cfg(feature = "scripts")]
mod trial;
#[cfg(feature = "wasm")]
pub mod wasm;

#[cfg(feature = "fuzz")]
pub mod fuzz;

#[cfg(any(feature = "scripts", feature = "wasm"))]
use gristmill_engine::runner::{Reduces, Runner, RunnerJob, Shape};
use gristmill_engine::sizes::Size;

/// A job whose code exchanges packed pairs, with the default number of parts.
#[cfg(any(feature = "scripts", feature = "wasm"))]
fn packed_job(runner: Box<dyn Runner>, reduces: Reduces) -> RunnerJob {
    let parts = None;
    let omits_empty_parts = false;
    RunnerJob::new(runner, Shape::Packed, reduces, parts, omits_empty_parts)
}

/// Returns a task's limit for a resource: `asked`, the value of the job's flag, or by default `maximum`, the worker's
/// maximum per task.
///
/// # Errors
/// Fails if the flag requests more than the worker has.
fn within(flag: &str, asked: Option<Size>, maximum: Size) -> Result<Size, String> {
    match asked {
        Some(asked) if asked.0 > maximum.0 => {
            Err(format!("{flag} {asked} exceeds the {maximum} that this worker allows for a task's code"))
        }
        asked => Ok(asked.unwrap_or(maximum)),
    }
}
