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
//! `gristmill::main(gristmill::apps::all().into_iter().chain([…]))`.
//!
//! This crate lists its whole interface. The crates that it is built from, such as `gristmill-engine`, have no stable
//! interface.

// Only `cli::output::closed_stdout` may use unsafe code.
#![deny(unsafe_code)]
#![warn(missing_docs)]

mod cli;
#[cfg(feature = "cluster")]
pub mod client;

pub use clap;
pub use gristmill_engine::app::{
    App, ByteSet, Bytes, Chunk, Emit, Fixed, Format, InputId, Output, Records, Shuffle, Value, Values, ValuesIter,
};
pub use gristmill_engine::dataset::{Dataset, read_csv, read_json, read_parquet, read_text};
pub use gristmill_engine::error::Error;
pub use gristmill_engine::registry::Entry;

/// The built-in apps.
pub mod apps {
    pub use gristmill_engine::apps::all;
}

/// Jobs of several steps over keys of bytes. A program builds a [`Chain`](chain::Chain) from typed functions, and
/// registers it as one app with [`Entry::chain`].
///
/// ```
/// use gristmill::Bytes;
/// use gristmill::chain::{Chain, Pairs};
///
/// /// For each number of occurrences, how many words have it.
/// fn spectrum(chain: &mut Chain) {
///     let text = chain.input("text");
///     let words = text.map(|chunk, out: &mut Pairs<u64>| chunk.words(|word| out.emit(word, 1)));
///     let counts = chain.fold("counts", words, |sum, n| *sum += n, |word, n, out: &mut Pairs<Bytes>| {
///         out.emit(n.to_string().as_bytes(), word);
///     });
///     chain.reduce("spectrum", counts, |n, words, out: &mut Pairs<u64>| out.emit(n, words.len() as u64));
/// }
/// # spectrum(&mut Chain::default());
/// ```
pub mod chain {
    pub use gristmill_engine::chain::{Chain, Dataset, Group, GroupIter, Input, Lookup, Pairs, Rounds, Show, Source};
}

/// Jobs over records of Rust types. A [`Dataset`] is lazy: its methods add operations, and an action such as
/// [`collect`](Dataset::collect) or [`write`](Dataset::write) runs them on all cores.
///
/// ```
/// use gristmill::read_text;
///
/// let counts = read_text("examples/books").split(char::is_whitespace).count_by_value();
/// assert_eq!(counts.top(1, |(_, n)| *n)?, [("the".to_string(), 45)]);
/// # Ok::<(), gristmill::Error>(())
/// ```
pub mod dataset {
    pub use gristmill_engine::dataset::{
        Dataset, Item, OutputFormat, Record, Rejection, Settings, Table, from_iter, read_csv, read_json, read_parquet,
        read_rows, read_text,
    };
    pub use gristmill_engine::job::{Observer, Options, Phase, Report};
    pub use gristmill_engine::output::PartSummary;
    pub use gristmill_engine::stats::heavy::HeavyKey;
    pub use gristmill_engine::steps::StepReport;
}

/// The causes that an [`Error`] holds.
pub mod error {
    pub use gristmill_engine::error::{Accident, Advice, CodeFailed, Message, Place};
    pub use gristmill_engine::input::Error as InputError;
}

/// The details of a [`Format`], and the encodings and codecs of files.
pub mod format {
    pub use gristmill_engine::app::{Csv, Delimiter, Marks};
    pub use gristmill_engine::codec::Compression;
    pub use gristmill_engine::codec::charset::Encoding;
}

/// Runs the command line with these apps: parses the program's arguments, runs the command, and prints errors.
///
/// Handles signals (SIGINT, SIGTERM, SIGHUP) while a job runs, and installs a panic hook: a panic of an app is reported
/// in one line, with a backtrace only if `RUST_BACKTRACE` is set. Call it once, from `main`.
pub fn main(apps: impl IntoIterator<Item = Entry>) -> std::process::ExitCode {
    cli::main(apps.into_iter().collect())
}
