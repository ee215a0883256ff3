//! A join of two logs. Both may be larger than memory; if one is small, nothing is sorted.

use gristmill::chain::{Chain, Pairs};
use gristmill::{Bytes, Chunk, clap};

/// Join two files of tab-separated lines by their first field
///
/// Prints the key, the rest of a left line and the rest of a right line, for each two lines with the same key.
#[derive(clap::Args)]
pub struct Flags {
    /// Also print the left lines whose key no right line has
    #[arg(long)]
    keep_left: bool,
}

pub fn build(flags: Flags, chain: &mut Chain) {
    let left = chain.input("left").map(by_key);
    let right = chain.input("right").map(by_key);
    if flags.keep_left {
        chain.left_join("joined", left, right, |key, left, right, out: &mut Pairs<(Bytes, Bytes)>| {
            out.emit(key, (left, right.unwrap_or_default()));
        });
    } else {
        chain.inner_join("joined", left, right, |key, left, right, out: &mut Pairs<(Bytes, Bytes)>| {
            out.emit(key, (left, right));
        });
    }
}

fn by_key(chunk: &Chunk<'_>, out: &mut Pairs<Bytes>) {
    for line in chunk.records().filter(|line| !line.is_empty()) {
        match line.iter().position(|byte| *byte == b'\t') {
            Some(tab) => out.emit(&line[..tab], &line[tab + 1..]),
            None => out.bad_record(line, "it has no tab"),
        }
    }
}
