//! Hashtags: a custom app in its own crate, with the complete command line of Gristmill.
//!
//! ```text
//! $ cargo run --release -p wordfreq -- run hashtags --min-length 3 posts/ -o out/
//! $ cargo run --release -p wordfreq -- cat out/ | head -2
//! #mapreduce      7
//! #rust   12
//! ```
//!
//! To begin a crate like this: `cargo new mine`, `cargo add gristmill --git URL` with the URL of this repository, and
//! write `src/main.rs` as below.

use std::process::ExitCode;

// The derive macro of `clap::Args` refers to `clap` by name. Gristmill re-exports it, so there is no other dependency.
use gristmill::clap;
use gristmill::{App, Chunk, Emit, Entry, Output, Shuffle, Values};

/// Count hashtags
///
/// A hashtag is a '#' and the letters, digits and underscores behind it. Prints hashtag, TAB, count.
#[derive(clap::Args)]
struct Hashtags {
    /// Pass over hashtags of fewer characters, not counting the '#'
    #[arg(long, value_name = "N", default_value_t = 1)]
    min_length: usize,
}

impl App for Hashtags {
    /// The value that is emitted with each key: here, a count.
    type Value = u64;
    /// Only one count is kept for each key, however often the key is emitted.
    const SHUFFLE: Shuffle = Shuffle::Fold;

    /// Called with pieces of the input, from several threads at once. Pieces are whole lines, so no hashtag is cut in
    /// two.
    fn map<E: Emit<u64>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        for line in chunk.records() {
            for (start, byte) in line.iter().enumerate() {
                if *byte != b'#' {
                    continue;
                }

                let rest = &line[start + 1..];
                let len = rest.iter().position(|b| !b.is_ascii_alphanumeric() && *b != b'_').unwrap_or(rest.len());
                if len >= self.min_length.max(1) {
                    out.emit(&line[start..=start + len], 1);
                }
            }
        }
    }

    /// Adds up two counts of the same hashtag.
    fn combine(&self, total: &mut u64, n: u64) -> bool {
        *total += n;
        true
    }

    /// Called with each hashtag, in order, to write its line of the result.
    fn reduce<V: Values<u64>>(&self, hashtag: &[u8], counts: &mut V, out: &mut Output<'_>) {
        out.pair(hashtag, counts.iter().sum());
    }
}

fn main() -> ExitCode {
    gristmill::main([Entry::new::<Hashtags>("hashtags").with_example("posts/ -o out/")])
}
