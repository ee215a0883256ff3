//! A join of two logs, in which both sides may be larger than memory.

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
    let (left, right) = (chain.input("left").map(by_key), chain.input("right").map(by_key));
    chain.join("joined", left, right, move |key, lefts, rights, out: &mut Pairs<(Bytes, Bytes)>| {
        for left in lefts {
            rights.iter().for_each(|right| out.emit(key, (left, right)));
            if flags.keep_left && rights.is_empty() {
                out.emit(key, (left, b""));
            }
        }
    });
}

fn by_key(chunk: &Chunk<'_>, out: &mut Pairs<Bytes>) {
    for line in chunk.records().filter(|line| !line.is_empty()) {
        match line.iter().position(|byte| *byte == b'\t') {
            Some(tab) => out.emit(&line[..tab], &line[tab + 1..]),
            None => out.bad_record(line, "it has no tab"),
        }
    }
}
