//! MapReduce that needs no other services. This crate provides the command line on top of the engine, for the built-in
//! apps and for your own.
//!
//! A [`Dataset`] is a job over records of Rust types, which any program can run:
//!
//! ```no_run
//! let counts = gristmill::read_text("books/").split(|c| !c.is_alphanumeric()).count_by_value();
//! println!("{:?}", counts.top(3, |(_, n)| *n)?);
//! counts.write("words")?;
//! # Ok::<(), gristmill::Error>(())
//! ```
//!
//! [`main`] gives a program every command of `gristmill` (`run`, `cat`, `apps`, `completions`) for its own apps. An app
//! is a dataset ([`Entry::dataset`]), a [`chain`], or, for maximum speed, an [`App`], whose fields are its flags and
//! whose documentation comment is its help:
//!
//! ```no_run
//! use gristmill::clap; // the derive of clap::Args looks for this name
//! use gristmill::{App, Chunk, Emit, Entry, Output, Shuffle, Values};
//!
//! /// Count lines by their length
//! #[derive(clap::Args)]
//! struct LineLengths {
//!     /// Skip lines with fewer bytes
//!     #[arg(long, default_value_t = 0)]
//!     min: usize,
//! }
//!
//! impl App for LineLengths {
//!     type Value = u64;
//!     const SHUFFLE: Shuffle = Shuffle::Fold;
//!
//!     fn map<E: Emit<u64>>(&self, chunk: &Chunk<'_>, out: &mut E) {
//!         for line in chunk.records().filter(|line| line.len() >= self.min) {
//!             out.emit(line.len().to_string().as_bytes(), 1);
//!         }
//!     }
//!     fn combine(&self, total: &mut u64, n: u64) -> bool {
//!         *total += n;
//!         true
//!     }
//!     fn reduce<V: Values<u64>>(&self, length: &[u8], counts: &mut V, out: &mut Output<'_>) {
//!         out.pair(length, counts.iter().sum());
//!     }
//! }
//!
//! fn main() -> std::process::ExitCode {
//!     gristmill::main([Entry::new::<LineLengths>("line-lengths")])
//! }
//! ```
//!
//! `examples/wordfreq` is such a crate, with its test. To add your apps to the built-in ones, write
//! `gristmill::main(gristmill::apps::all().into_iter().chain([…]))`. To run an app without a command line, use
//! [`engine::job`].

// Only `cli::output::closed_stdout` may use unsafe code.
#![deny(unsafe_code)]
#![warn(missing_docs)]

mod cli;
#[cfg(feature = "cluster")]
pub mod client;

/// Everything below the command line. [`job`](engine::job) runs jobs without one.
pub mod engine {
    #[cfg(feature = "cluster")]
    #[doc(hidden)]
    pub use gristmill_cluster::{auth, control, node, store};
    pub use gristmill_engine::*;

    /// Single tasks of a cluster's job.
    #[cfg(feature = "cluster")]
    pub mod task {
        #[doc(hidden)]
        pub use gristmill_cluster::publish;
        pub use gristmill_engine::task::*;
    }
}

pub use clap;
pub use gristmill_engine::app::{
    App, ByteSet, Bytes, Chunk, Emit, Fixed, Format, InputId, Output, Shuffle, Value, Values,
};
pub use gristmill_engine::dataset::{Dataset, read_csv, read_json, read_parquet, read_text};
pub use gristmill_engine::error::Error;
pub use gristmill_engine::registry::Entry;
pub use gristmill_engine::{apps, chain, dataset};
#[cfg(feature = "cluster")]
#[doc(hidden)]
pub use gristmill_server as cluster;

/// Runs the command line with these apps: parses the program's arguments, runs the command, and prints errors.
///
/// Handles signals (SIGINT, SIGTERM, SIGHUP) while a job runs, and installs a panic hook: a panic of an app is reported
/// in one line, with a backtrace only if `RUST_BACKTRACE` is set. Call it once, from `main`.
pub fn main(apps: impl IntoIterator<Item = Entry>) -> std::process::ExitCode {
    cli::main(apps.into_iter().collect())
}
